//! Bootstraps a cluster: creates its CA, its key, its first coordinator and its first administrator's token.

use jiff::Timestamp;
use tresor_coordinator_node::node::NodeError;
use tresor_coordinator_raft::store::rocks::Rocks;
use tresor_coordinator_raft::store::{Membership, Row, Stamp, Store, StoreError};
use tresor_coordinator_security::{Authority, AuthorityError, ClusterKey, Purpose, TokenHash, WrapError};
use tresor_coordinator_state::command::{ApiTokenSpec, Command, MemberSpec};
use tresor_coordinator_state::entry::{Actor, Entry};
use tresor_coordinator_state::reply::Refusal;
use tresor_coordinator_state::{State, command};
use tresor_proto::tls::{ConnectError, Fingerprint, Identity, IdentityError, PeerName, Role};
use tresor_proto::token::{ApiToken, TokenError};
use tresor_vocabulary::ids::{MemberId, random_bytes};

use super::folder::{Folder, FolderError};

/// The settings for bootstrapping a cluster.
#[derive(Debug, Clone)]
pub struct Founding {
    /// The cluster's display name.
    pub cluster: String,
    /// The coordinator's name.
    pub name: String,
    /// `host:port` where other coordinators and workers reach it.
    pub address: String,
    /// Whether to create an administrator's token. A node that serves only its local socket needs none.
    pub wants_admin: bool,
}

/// The result of bootstrapping a cluster.
#[derive(Debug)]
pub struct Founded {
    /// The cluster's id, which every certificate contains.
    pub cluster: [u8; 16],
    /// The CA's fingerprint, which users pin when they log in.
    pub fingerprint: Fingerprint,
    /// The first administrator's token: shown once.
    pub admin: Option<ApiToken>,
}

/// Why bootstrapping, recovering or joining a cluster failed.
#[derive(Debug, thiserror::Error)]
pub enum MakeError {
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The state salvaged from a lost cluster cannot start a new one.
    #[error("{0}")]
    Remains(Refusal),
    #[error(transparent)]
    Authority(#[from] AuthorityError),
    #[error(transparent)]
    Key(#[from] WrapError),
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("make the coordinator's store")]
    Store(#[from] StoreError),
    #[error("write the first entry of the log")]
    Node(#[from] NodeError),
    /// The cluster is unreachable, or is not the expected one.
    #[error("reach the cluster")]
    Connect(#[from] ConnectError),
    #[error("the cluster refused it: {}", .0.message())]
    Refused(Box<tonic::Status>),
    #[error("{0}")]
    Answer(&'static str),
}

/// Bootstraps a cluster in an empty directory, with this coordinator as its only member. The identity is written last, when everything
/// else is durable. After an error, the directory may hold a partial coordinator and must be emptied.
pub async fn found(folder: &Folder, founding: Founding) -> Result<Founded, MakeError> {
    folder.prepare()?;
    let now = Timestamp::now();
    let cluster = random_bytes();
    let authority = Authority::create(cluster, now.as_second())?;
    let name = PeerName {
        cluster,
        role: Role::Coordinator,
        id: 1,
    };
    let identity = authority.identity(name, now.as_second())?;
    let key = ClusterKey::random()?;
    let admin = founding.wants_admin.then(ApiToken::random).transpose()?;
    let command = Command::Found(command::BootstrapSpec {
        cluster,
        name: founding.cluster,
        ca_certificate: authority.certificate().der().to_vec(),
        ca_key: key.wrap_for_log(Purpose::Authority, &authority.encode()?)?,
        member: MemberSpec {
            member: MemberId(name.id),
            name: founding.name,
            address: founding.address,
            token: None,
        },
        admin: admin.as_ref().map(first_administrator),
    });
    let entry = Entry {
        now: now.into(),
        actor: Actor::Founder,
        key: None,
        command,
    };
    let mut state = State::default();
    // This entry is in no log. Joining members get its effects from a snapshot, as with any compacted entry.
    state.apply(1, &entry).accepted().map_err(NodeError::from)?;
    let folder = folder.clone();
    let written = tresor_runtime::spawn_blocking(move || write(&folder, &key, &identity, &state));
    written
        .await
        .map_err(|_| MakeError::Answer("making the store panicked"))??;
    Ok(Founded {
        cluster,
        fingerprint: authority.fingerprint(),
        admin,
    })
}

/// Writes a cluster's only coordinator and its state into an empty directory. The log continues after the last applied entry.
/// The identity is written last, when everything else is durable. Blocks on disk I/O.
pub(super) fn write(folder: &Folder, key: &ClusterKey, identity: &Identity, state: &State) -> Result<(), MakeError> {
    key.create(&folder.key_path())?;
    let name = identity.name();
    let stamp = Stamp {
        node: MemberId(name.id),
        cluster: name.cluster,
    };
    let members = state.members().iter().filter(|(id, _)| **id == stamp.node);
    let membership = Membership::founding(members.map(|(id, row)| (*id, row.address.clone().into_bytes())));
    let rows = state.all_rows().into_iter().map(|row| Row {
        table: row.table,
        key: row.key,
        value: row.value.unwrap_or_default(),
    });
    let tables = Rocks::create(&folder.raft_path())?;
    drop(Store::create_with(
        tables,
        stamp,
        &membership,
        state.marks().applied,
        rows,
    )?);
    Ok(identity.save(&folder.identity_path())?)
}

pub(super) fn first_administrator(token: &ApiToken) -> ApiTokenSpec {
    ApiTokenSpec {
        token: token.id,
        name: String::from("first administrator"),
        role: String::from("admin"),
        hash: TokenHash::of(token.id, &token.secret).to_bytes(),
        expires: None,
    }
}
