//! Joins a worker to a cluster, and renews its certificate.
//!
//! ```text
//! identity/      the certificate, its private key, the authority (see [`tresor_proto::tls::Identity`])
//! cluster.json   the cluster's name and where its coordinators are
//! joining        while it joins: the private key and the number of the attempt (0600)
//! another/       while it joins another cluster: the same files, which then take the place of those above
//! ephemeral/     the same files of an ephemeral worker, which joins anew at each start
//! ```
//! The process saves its key and number before the first request. So an interrupted join can be repeated, and creates only one node.
//! The process sends the token only to servers with a certificate from the CA whose fingerprint is in the token.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use tresor_proto::tls::{
    CaCertificate, CertificateError, ConnectError, Connector, Identity, IdentityError, KeyError, NothingRevoked,
    PrivateKey, Role, SharedIdentity, Trust, first_contact,
};
use tresor_proto::token::JoinToken;
use tresor_proto::v1::join_client::JoinClient;
use tresor_proto::v1::{JoinRequest, JoinResponse, RenewRequest};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{hex, random_bytes, unhex};
use tresor_vocabulary::pauses::Backoff;
use tresor_worker_pipeline::control::ControlError;
use tresor_worker_pipeline::files;
use tresor_worker_pipeline::home::lock::{Holder, Lock};
use zeroize::Zeroizing;

use super::calls::{CallRetryPolicy, PAUSES, repeat};
use super::client::{Client, answered};
use super::coordinators::{Coordinators, StoredCluster};
use super::port::CallError;

pub(super) const IDENTITY: &str = "identity";
const JOINING: &str = "joining";
const ANOTHER: &str = "another";
const EPHEMERAL: &str = "ephemeral";
const VERSION: u32 = 1;
/// Request timeout. A request waits for a log entry to commit.
const CALL: Duration = Duration::from_secs(20);
/// How often to check whether the certificate needs renewal. A host that was off for long may get the correct time only seconds after
/// this process starts. Only then does its certificate appear expired.
const LOOK: Duration = Duration::from_secs(60);
/// Pause after a renewal. If a clock is wrong, another certificate would be no better.
const RENEWED: Duration = Duration::from_secs(3600);

/// Why joining a cluster, or loading or renewing a membership, failed.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The directory already belongs to a node.
    #[error("this directory already belongs to {who} of cluster {cluster}")]
    Joined {
        /// The node's name.
        who: String,
        /// The cluster's name.
        cluster: String,
    },
    /// The worker's files cannot be read, written or locked.
    #[error(transparent)]
    Files(#[from] ControlError),
    /// The worker's identity is invalid, or cannot be loaded or saved.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// No trusted coordinator is reachable.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The private key cannot be generated or used.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The coordinator did not answer, or refused.
    #[error("could not {doing}")]
    Call {
        /// The action that failed.
        doing: &'static str,
        /// The error of the call.
        source: CallError,
    },
    /// The coordinator's reply is not a valid membership.
    #[error("the coordinator gave an invalid answer: {0}")]
    Answer(String),
}

impl JoinError {
    /// Classifies the error by its remedy.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Joined { .. } => Kind::Invalid,
            Self::Files(error) => error.kind(),
            Self::Identity(IdentityError::File { .. }) => Kind::Retry,
            Self::Identity(_) | Self::Answer { .. } => Kind::Corrupt,
            Self::Connect(error) => match tresor_proto::tls::refusal(error) {
                Some(_) => Kind::Denied,
                None => Kind::Retry,
            },
            Self::Key(_) => Kind::Bug,
            Self::Call { source, .. } => source.kind(),
        }
    }
}

impl From<CertificateError> for JoinError {
    fn from(error: CertificateError) -> Self {
        Self::Answer(error.to_string())
    }
}

/// A worker's identity in a cluster, and its connection to the coordinators.
#[derive(Debug, Clone)]
pub struct Membership {
    /// The certificate and key, which are renewed while the worker runs.
    pub identity: SharedIdentity,
    /// The cluster's name.
    pub cluster_name: String,
    /// Connects to any coordinator of the cluster.
    pub connector: Connector,
}

/// The state that is saved before the join request is sent.
struct JoinProgress {
    /// The token's id. A different token starts a new join.
    token: String,
    number: [u8; 16],
    key: PrivateKey,
}

#[derive(Serialize, Deserialize)]
struct StoredJoining {
    version: u32,
    token: String,
    number: String,
    key: String,
}

impl Membership {
    /// Loads the membership from a worker's directory. Returns `None` if the worker has not joined, and fails if the files are damaged.
    pub fn load(folder: &Path) -> Result<Option<Self>, JoinError> {
        let loaded = Self::load_stored(folder)?;
        loaded
            .map(|(identity, stored)| Self::new(identity, stored.name, stored.coordinators))
            .transpose()
    }

    fn load_stored(folder: &Path) -> Result<Option<(Identity, StoredCluster)>, JoinError> {
        let Some(identity) = Identity::load(&folder.join(IDENTITY))? else {
            return Ok(None);
        };
        let stored = StoredCluster::load(folder)?;
        Ok(Some((identity, stored)))
    }

    /// Whether the token belongs to this membership's cluster.
    pub fn is_of(&self, token: &JoinToken) -> bool {
        self.identity.current().ca().fingerprint() == token.ca
    }

    /// Moves a worker's directory to another cluster. A recovered cluster has a new CA, so its workers must join again.
    /// The old membership stays until the new one exists, so a token of a missing cluster does no harm.
    ///
    /// Fails like [`join`](Self::join), and with [`JoinError::Files`] while a worker runs in the directory. It can be repeated with the same token.
    pub async fn join_another(
        folder: &Path,
        addresses: Vec<String>,
        token: &JoinToken,
        name: &str,
    ) -> Result<Self, JoinError> {
        // Take the lock, because a running worker would keep its old identity while its directory has a new one.
        files::make_folder(folder)?;
        let _lock = Lock::take(&folder.join("lock"), &Holder::this("worker start"), Duration::ZERO)?;
        let aside = folder.join(ANOTHER);
        let of_token = |(identity, _): &(Identity, StoredCluster)| identity.ca().fingerprint() == token.ca;
        if !Self::load_stored(&aside)?.as_ref().is_some_and(of_token) {
            if Identity::load(&aside.join(IDENTITY))?.is_some() {
                remove_folder(&aside)?;
            }
            Self::join(&aside, addresses, token, name).await?;
        }
        let (identity, stored) = Self::load_stored(&aside)?
            .ok_or_else(|| JoinError::Answer(String::from("the membership that was just kept is gone")))?;
        let membership = Self::new(identity, stored.name, stored.coordinators.clone())?;
        membership.keep(folder, stored.coordinators)?;
        remove_folder(&aside)?;
        Ok(membership)
    }

    fn new(identity: Identity, cluster_name: String, coordinators: Vec<String>) -> Result<Self, JoinError> {
        let trust = Trust::any_coordinator(identity.ca().clone(), identity.name().cluster);
        let identity = SharedIdentity::new(identity);
        let connector = Connector::with_identity(coordinators, trust, identity.clone(), Arc::new(NothingRevoked))?;
        Ok(Self {
            identity,
            cluster_name,
            connector,
        })
    }

    /// Joins the cluster at `addresses`, and saves the membership in the worker's directory. `name` is the worker's name, usually the host name.
    ///
    /// Fails with [`JoinError::Joined`] if the directory has a membership. A failed join can be repeated with the same token.
    pub async fn join(folder: &Path, addresses: Vec<String>, token: &JoinToken, name: &str) -> Result<Self, JoinError> {
        Self::join_as(folder, addresses, token, name, false).await
    }

    /// Joins as a new ephemeral worker, which the cluster forgets after it has left. Also returns the directory with its membership.
    ///
    /// Fails with [`JoinError::Joined`] if `folder` belongs to a worker that is not ephemeral.
    pub async fn join_ephemeral(
        folder: &Path,
        addresses: Vec<String>,
        token: &JoinToken,
        name: &str,
    ) -> Result<(Self, PathBuf), JoinError> {
        files::make_folder(folder)?;
        let _lock = Lock::take(&folder.join("lock"), &Holder::this("worker start"), Duration::ZERO)?;
        Self::check_vacant(folder)?;
        let own = folder.join(EPHEMERAL);
        if own.exists() {
            remove_folder(&own)?;
        }
        Ok((Self::join_as(&own, addresses, token, name, true).await?, own))
    }

    fn check_vacant(folder: &Path) -> Result<(), JoinError> {
        Self::load(folder)?.map_or(Ok(()), |there| {
            Err(JoinError::Joined {
                who: there.identity.current().name().short(),
                cluster: there.cluster_name,
            })
        })
    }

    async fn join_as(
        folder: &Path,
        addresses: Vec<String>,
        token: &JoinToken,
        name: &str,
        ephemeral: bool,
    ) -> Result<Self, JoinError> {
        Self::check_vacant(folder)?;
        files::make_folder(folder)?;
        let joining = JoinProgress::begin(&folder.join(JOINING), token)?;
        let contact = first_contact(&addresses, token.ca).await?;
        let connector = Connector::new(addresses.clone(), contact.trust())?;
        let request = JoinRequest {
            token: token.reveal().as_str().to_owned(),
            csr: joining.key.request()?.into(),
            name: name.to_owned(),
            address: String::new(),
            expected_role: Role::Worker.to_string(),
            idempotency_key: joining.number.to_vec().into(),
            ephemeral,
        };
        let answer = call(&connector, "join the cluster", || async {
            join_client(&connector).join(timed(request.clone())).await
        })
        .await?;
        if ephemeral && !answer.ephemeral {
            return Err(JoinError::Answer(format!(
                "it knows no ephemeral workers; run `tresor worker remove {name}`, and upgrade all coordinators"
            )));
        }
        let identity = identity_of(&joining.key, &answer, &contact.ca, contact.server.name.cluster)?;
        let coordinators = if answer.coordinators.is_empty() {
            addresses
        } else {
            answer.coordinators
        };
        // Check this before saving anything. An unusable identity would prevent every later start.
        let membership = Self::new(identity, answer.cluster_name, coordinators.clone())?;
        membership.keep(folder, coordinators)?;
        files::remove(&folder.join(JOINING))?;
        Ok(membership)
    }

    /// Saves the identity last, because its presence marks the join as complete.
    fn keep(&self, folder: &Path, coordinators: Vec<String>) -> Result<(), JoinError> {
        StoredCluster::new(&self.cluster_name, coordinators).save(folder)?;
        self.identity.current().save(&folder.join(IDENTITY))?;
        Ok(())
    }

    /// The client for [`super::run`]. It uses the saved coordinators and the `given` ones (`host:port`), and tries the given ones first until
    /// the cluster reports its coordinators. An invalid address gives [`JoinError::Connect`].
    pub fn client(&self, folder: &Path, given: Vec<String>) -> Result<Client<Coordinators>, JoinError> {
        let heard = StoredCluster::load(folder)?.coordinators;
        if !given.is_empty() {
            let others = heard.iter().filter(|address| !given.contains(address)).cloned();
            self.connector
                .set_addresses(given.iter().cloned().chain(others).collect())?;
        }
        let coordinators = Coordinators::new(self.connector.clone(), folder, &self.cluster_name, heard, given);
        Ok(Client::new(coordinators))
    }

    /// Renews the certificate whenever a third of its lifetime is left, until `shutdown`. Retries failed requests, because days remain.
    /// Also renews an expired certificate, which coordinators accept for that purpose.
    pub async fn keep_renewed(&self, folder: &Path, shutdown: CancellationToken) {
        let mut backoff = Backoff::new(PAUSES);
        loop {
            let wait = if self.is_renewal_due() {
                match self.renew(folder).await {
                    Ok(()) => {
                        backoff.reset();
                        tracing::info!(
                            until = self.identity.current().validity().not_after,
                            "renewed this worker's certificate"
                        );
                        RENEWED
                    }
                    Err(error) => {
                        let wait = backoff.pause();
                        tracing::warn!(
                            error = chain(&error),
                            wait_ms = wait.as_millis(),
                            "could not renew this worker's certificate yet"
                        );
                        wait
                    }
                }
            } else {
                LOOK
            };
            tokio::select! {
                () = tokio::time::sleep(wait) => {}
                () = shutdown.cancelled() => return,
            }
        }
    }

    fn is_renewal_due(&self) -> bool {
        let now = jiff::Timestamp::now().as_second();
        self.identity.current().validity().is_renewal_due(now)
    }

    /// Requests a certificate for a new key, and saves both. On error the current certificate stays in use.
    pub async fn renew(&self, folder: &Path) -> Result<(), JoinError> {
        let key = PrivateKey::generate()?;
        let request = RenewRequest {
            csr: key.request()?.into(),
        };
        let answer = call(&self.connector, "renew the certificate", || async {
            join_client(&self.connector).renew(timed(request.clone())).await
        })
        .await?;
        let current = self.identity.current();
        if answer.ca_certificate != current.ca().der().as_ref() {
            return Err(JoinError::Answer(String::from("it comes with another CA")));
        }
        let identity = Identity::new(&key, &answer.certificate, current.ca().clone())?;
        if identity.name() != current.name() {
            return Err(JoinError::Answer(format!("it is for {}", identity.name())));
        }
        // Save first. If the process dies in between, it has the old or the new certificate, and both are valid.
        identity.save(&folder.join(IDENTITY))?;
        self.identity.replace(identity)?;
        Ok(())
    }
}

fn remove_folder(folder: &Path) -> Result<(), JoinError> {
    std::fs::remove_dir_all(folder).map_err(|source| files::trouble("could not remove", folder, source).into())
}

fn join_client(connector: &Connector) -> JoinClient<Channel> {
    JoinClient::new(connector.channel())
}

fn timed<M>(message: M) -> tonic::Request<M> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(CALL);
    request
}

/// Calls with retries, and switches to another coordinator after each failure.
async fn call<T, F>(connector: &Connector, doing: &'static str, ask: impl Fn() -> F) -> Result<T, JoinError>
where
    F: Future<Output = Result<tonic::Response<T>, tonic::Status>>,
{
    let answer = repeat(doing, CallRetryPolicy::WORKING, &CancellationToken::new(), || async {
        let answer = answered(CALL, ask()).await;
        if answer.is_err() {
            connector.skip();
        }
        answer
    })
    .await;
    answer.result.map_err(|source| JoinError::Call { doing, source })
}

/// Builds the identity from the reply and our key. Fails unless it belongs to a worker of the joined cluster.
fn identity_of(
    key: &PrivateKey,
    answer: &JoinResponse,
    ca: &CaCertificate,
    cluster: [u8; 16],
) -> Result<Identity, JoinError> {
    let wrong = |why: &str| JoinError::Answer(why.to_owned());
    if answer.ca_certificate != ca.der().as_ref() {
        return Err(wrong("it comes from a different CA than the one in the token"));
    }
    let identity = Identity::new(
        key,
        &answer.certificate,
        CaCertificate::from_der(&answer.ca_certificate)?,
    )?;
    let name = identity.name();
    if name.role != Role::Worker {
        return Err(wrong(
            "this token is for a coordinator; use it with `tresor coordinator start`",
        ));
    }
    if name.cluster != cluster || answer.cluster != cluster.as_slice() || name.id != answer.id {
        return Err(wrong("its certificate belongs to another host"));
    }
    Ok(identity)
}

impl JoinProgress {
    /// Resumes the join that was begun with this token, or begins and saves a new one.
    fn begin(path: &Path, token: &JoinToken) -> Result<Self, JoinError> {
        let of = token.id.to_string();
        if let Some(text) = files::read(path)?.map(Zeroizing::new) {
            match Self::parse(&text) {
                Some(begun) if begun.token == of => return Ok(begun),
                // The file belongs to another token. That join created a node that never connected, and the cluster can remove it.
                Some(_) => {}
                None => return Err(files::damaged(path, "damaged; remove it to join again").into()),
            }
        }
        let begun = Self {
            token: of,
            number: random_bytes(),
            key: PrivateKey::generate()?,
        };
        let stored = StoredJoining {
            version: VERSION,
            token: begun.token.clone(),
            number: hex(&begun.number),
            key: hex(&begun.key.to_pkcs8()?),
        };
        let text = serde_json::to_string(&stored)
            .map(Zeroizing::new)
            .map_err(|error| files::trouble("could not write", path, std::io::Error::other(error)))?;
        drop(Zeroizing::new(stored.key));
        files::replace(path, text.as_bytes())?;
        Ok(begun)
    }

    fn parse(text: &str) -> Option<Self> {
        let stored: StoredJoining = serde_json::from_str(text).ok()?;
        let key = Zeroizing::new(stored.key);
        if stored.version != VERSION || !key.is_ascii() || !key.len().is_multiple_of(2) {
            return None;
        }
        let bytes: Option<Vec<u8>> = (0..key.len() / 2)
            .map(|at| unhex::<1>(&key[at * 2..at * 2 + 2]).map(|[byte]| byte))
            .collect();
        let bytes = Zeroizing::new(bytes?);
        Some(Self {
            token: stored.token,
            number: unhex(&stored.number)?,
            key: PrivateKey::from_pkcs8(&bytes).ok()?,
        })
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;
    use tresor_proto::tls::Fingerprint;

    #[test]
    fn a_join_that_was_cut_off_goes_on_with_its_key_and_number() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("joining");
        let token = JoinToken::random(Fingerprint([1; 32])).unwrap();
        let first = JoinProgress::begin(&path, &token).unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let again = JoinProgress::begin(&path, &token).unwrap();
        assert_eq!(again.number, first.number);
        assert_eq!(again.key.public_key().unwrap(), first.key.public_key().unwrap());
        let other = JoinToken::random(Fingerprint([1; 32])).unwrap();
        let other = JoinProgress::begin(&path, &other).unwrap();
        assert_ne!(other.number, first.number);
        let secret = hex(&token.secret.expose()[..8]);
        assert!(
            !std::fs::read_to_string(&path).unwrap().contains(&secret),
            "the token is kept nowhere"
        );
        for damaged in [
            "",
            "{}",
            "{\"version\":1,\"token\":\"a\",\"number\":\"b\",\"key\":\"ää\"}",
        ] {
            std::fs::write(&path, damaged).unwrap();
            assert!(
                matches!(JoinProgress::begin(&path, &token), Err(JoinError::Files(_))),
                "{damaged:?}"
            );
        }
    }

    #[tokio::test]
    async fn another_cluster_is_not_joined_with_the_folder_of_a_worker_that_runs() {
        let folder = tempfile::tempdir().unwrap();
        let running = Lock::take(
            &folder.path().join("lock"),
            &Holder::this("worker start"),
            Duration::ZERO,
        )
        .unwrap();
        let token = JoinToken::random(Fingerprint([1; 32])).unwrap();
        let join = || Membership::join_another(folder.path(), vec![String::from("127.0.0.1:9")], &token, "w1");
        let refused = join().await.unwrap_err();
        assert!(
            matches!(
                &refused,
                JoinError::Files(tresor_worker_pipeline::control::ControlError::Busy { .. })
            ),
            "{refused:?}"
        );
        assert!(!folder.path().join(ANOTHER).exists(), "nothing was begun");
        drop(running);
        // Without the lock, the join proceeds, and fails because no coordinator listens.
        assert!(!matches!(join().await.unwrap_err(), JoinError::Files(_)));
    }

    #[test]
    fn a_folder_without_an_identity_has_not_joined_and_half_a_membership_is_damage() {
        let folder = tempfile::tempdir().unwrap();
        assert!(Membership::load(folder.path()).unwrap().is_none());
        std::fs::create_dir(folder.path().join(IDENTITY)).unwrap();
        std::fs::write(folder.path().join(IDENTITY).join("ca.crt"), "x").unwrap();
        assert!(Membership::load(folder.path()).is_err());
    }
}
