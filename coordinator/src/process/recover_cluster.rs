//! Recovers a cluster from the salvaged state of a lost one. [`tresor_coordinator_state::RecoverySpec`] says what is kept.
//!
//! The CA and all certificates are new, so the lost cluster's nodes must join again. The cluster key stays, as it unwraps the vault keys.

use jiff::Timestamp;
use tresor_coordinator_security::{Authority, Purpose};
use tresor_coordinator_state as state;
use tresor_coordinator_state::command::MemberSpec;
use tresor_proto::tls::{Fingerprint, PeerName, Role};
use tresor_proto::token::ApiToken;

use super::bootstrap_cluster::{MakeError, first_administrator, write};
use super::folder::Folder;
use super::salvage::SalvagedState;
use tresor_vocabulary::ids::{MemberId, random_bytes};

/// The settings for recovering a cluster.
#[derive(Debug, Clone)]
pub struct RecoverySettings {
    /// The cluster's display name. None keeps the old name.
    pub cluster: Option<String>,
    /// The coordinator's name.
    pub name: String,
    /// `host:port` where other coordinators and workers reach it.
    pub address: String,
}

/// The result of recovering a cluster.
#[derive(Debug)]
pub struct RecoveredCluster {
    /// The new cluster id, which every certificate contains.
    pub cluster: [u8; 16],
    /// The cluster's display name.
    pub name: String,
    /// The CA's fingerprint, which users pin when they log in.
    pub fingerprint: Fingerprint,
    /// The first administrator's token: shown once.
    pub admin: ApiToken,
    /// The number of vaults that workers will claim.
    pub vaults: u64,
    /// The number of jobs that were queued or running in the lost cluster.
    pub jobs: u64,
}

/// Recovers a lost cluster into an empty directory, with this coordinator as its first member. Blocks on disk I/O. The identity is
/// written last, when everything else is durable. After an error, the directory may hold a partial coordinator and must be emptied.
pub fn refound(
    folder: &Folder,
    remains: SalvagedState,
    refounding: RecoverySettings,
) -> Result<RecoveredCluster, MakeError> {
    let SalvagedState {
        mut state,
        applied,
        key,
        from,
        is_whole: _,
    } = remains;
    let clock = Timestamp::now();
    let now = clock.as_second();
    let cluster = random_bytes();
    let authority = Authority::create(cluster, now)?;
    let ca_key = key.wrap_for_log(Purpose::Authority, &authority.encode()?)?;
    let admin = ApiToken::random()?;
    let founding = state::RecoverySpec {
        cluster,
        name: refounding.cluster,
        ca_certificate: authority.certificate().der().to_vec(),
        ca_key,
        member: MemberSpec {
            member: MemberId(0),
            name: refounding.name,
            address: refounding.address,
            token: None,
        },
        admin: Some(first_administrator(&admin)),
        now: clock.into(),
        from,
    };
    let begun = state.refound(applied, &founding).map_err(MakeError::Remains)?;
    let identity = authority.identity(
        PeerName {
            cluster,
            role: Role::Coordinator,
            id: begun.member.0,
        },
        now,
    )?;
    folder.prepare()?;
    write(folder, &key, &identity, &state)?;
    Ok(RecoveredCluster {
        cluster,
        name: state.cluster().map(|row| row.name.clone()).unwrap_or_default(),
        fingerprint: authority.fingerprint(),
        admin,
        vaults: begun.vaults,
        jobs: begun.jobs,
    })
}
