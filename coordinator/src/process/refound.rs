//! Founds a cluster again from the remains of a lost one. [`crate::state::Refounding`] says what it takes from them.
//!
//! The authority and all certificates are new, so nodes of the lost cluster have to join again. The cluster key stays,
//! because it opens the keys of the vaults.

use jiff::Timestamp;
use tresor_proto::tls::{Fingerprint, PeerName, Role};
use tresor_proto::token::ApiToken;

use super::folder::Folder;
use super::found::{MakeError, first_administrator, write};
use super::salvage::Remains;
use crate::security::{Authority, Purpose};
use crate::state;
use crate::state::command::MemberSpec;
use tresor_vocabulary::ids::{MemberId, random_bytes};

/// What is founded.
#[derive(Debug, Clone)]
pub struct Refounding {
    /// The cluster's name, for people; none: as it was.
    pub cluster: Option<String>,
    /// The coordinator's name.
    pub name: String,
    /// `host:port` where other coordinators and workers reach it.
    pub address: String,
}

/// A cluster just founded again.
#[derive(Debug)]
pub struct Refounded {
    /// Its identity, in every certificate.
    pub cluster: [u8; 16],
    /// Its name.
    pub name: String,
    /// What people pin when they log in.
    pub fingerprint: Fingerprint,
    /// The first administrator's token: shown once.
    pub admin: ApiToken,
    /// Vaults that workers will claim.
    pub vaults: u64,
    /// Jobs of the lost cluster that waited or ran.
    pub jobs: u64,
}

/// Founds a cluster in an empty folder from the remains of a lost one, with this coordinator as its first. The identity
/// is written last, when everything else is durable. Waits for the disk.
///
/// # Errors
/// `MakeError`; after one the folder may have a part of a coordinator, and is to be emptied.
pub fn refound(folder: &Folder, remains: Remains, refounding: Refounding) -> Result<Refounded, MakeError> {
    let Remains {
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
    let founding = state::Refounding {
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
    Ok(Refounded {
        cluster,
        name: state.cluster().map(|row| row.name.clone()).unwrap_or_default(),
        fingerprint: authority.fingerprint(),
        admin,
        vaults: begun.vaults,
        jobs: begun.jobs,
    })
}
