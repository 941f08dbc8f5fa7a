//! Joins a cluster as a coordinator.

use jiff::Timestamp;
use tresor_coordinator_raft::store::rocks::Rocks;
use tresor_coordinator_raft::store::{Membership, Stamp, Store};
use tresor_coordinator_security::ClusterKey;
use tresor_proto::tls::{self, CaCertificate, Connector, Identity, IdentityError, PrivateKey, Role};
use tresor_proto::token::JoinToken;
use tresor_proto::v1;
use tresor_proto::v1::join_client::JoinClient;
use tresor_vocabulary::ids::{MemberId, random_bytes};

use super::bootstrap_cluster::MakeError;
use super::folder::Folder;

/// Timeout for joining. A membership change has to wait for a majority.
const PATIENCE: std::time::Duration = std::time::Duration::from_secs(60);

/// The settings for joining a cluster.
#[derive(Debug)]
pub struct Joining {
    /// Addresses of the cluster's coordinators.
    pub addresses: Vec<String>,
    /// Authorises the join, and pins the cluster's CA.
    pub token: JoinToken,
    /// The new coordinator's name.
    pub name: String,
    /// `host:port` where others reach it.
    pub address: String,
}

/// Joins with an empty directory, and returns the member id. The coordinator takes part once it is started.
/// After an error, the directory may hold a partial coordinator and must be emptied.
pub async fn join(folder: &Folder, joining: Joining) -> Result<MemberId, MakeError> {
    folder.prepare()?;
    let contact = tls::first_contact(&joining.addresses, joining.token.ca).await?;
    let connector = Connector::new(joining.addresses.clone(), contact.trust())?;
    let key = PrivateKey::generate().map_err(IdentityError::from)?;
    let request = v1::JoinRequest {
        token: joining.token.reveal().to_string(),
        csr: key.request().map_err(IdentityError::from)?.into(),
        name: joining.name,
        address: joining.address,
        idempotency_key: random_bytes::<16>().to_vec().into(),
        ephemeral: false,
        expected_role: Role::Coordinator.to_string(),
    };
    let answer = tokio::time::timeout(PATIENCE, async {
        loop {
            match JoinClient::new(connector.channel()).join(request.clone()).await {
                Ok(answer) => return Ok(answer.into_inner()),
                // There is no leader, or another membership change is in progress. Retry with the same idempotency key.
                Err(status) if status.code() == tonic::Code::Unavailable => {
                    connector.skip();
                    tokio::time::sleep(std::time::Duration::from_millis(500)).await;
                }
                Err(status) => return Err(MakeError::Refused(Box::new(status))),
            }
        }
    });
    let late = "the cluster did not accept it in time; check that a majority of its coordinators runs";
    let answer = answer.await.map_err(|_| MakeError::Answer(late))??;
    if answer.role != Role::Coordinator.as_str() {
        let why = "this token is for a worker; make one for a coordinator";
        return Err(MakeError::Answer(why));
    }
    let incomplete = |_| MakeError::Answer("the cluster's answer is incomplete");
    let cluster = <[u8; 16]>::try_from(answer.cluster.as_ref()).map_err(incomplete)?;
    let secret = <[u8; 32]>::try_from(answer.cluster_key.as_ref()).map_err(incomplete)?;
    ClusterKey::from_bytes(&secret).create(&folder.key_path())?;
    let me = MemberId(answer.id);
    let others = answer
        .members
        .into_iter()
        .filter(|member| member.id != me.0)
        .map(|member| (MemberId(member.id), member.address.into_bytes()));
    let membership = Membership::joining(others);
    let path = folder.raft_path();
    let stamp = Stamp { node: me, cluster };
    let store =
        tresor_runtime::spawn_blocking(move || Store::create(Rocks::create(&path)?, stamp, membership).map(drop));
    store
        .await
        .map_err(|_| MakeError::Answer("making the store panicked"))??;
    let ca = CaCertificate::from_der(&answer.ca_certificate).map_err(IdentityError::from)?;
    Identity::new(&key, &answer.certificate, ca)?.save(&folder.identity_path())?;
    tracing::info!(member = %me, at = %Timestamp::now(), "joined the cluster");
    Ok(me)
}
