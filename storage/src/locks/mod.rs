//! Object locks and versions, which let a vault survive somebody who has the store's credentials.
//!
//! The promise: what a store had whole at some time stays readable for the lock period. Puts lock new data, and `round` extends the locks.
//!
//! Garbage collection deletes by name, as in any other store. So the current versions always form a consistent vault, and no other code knows
//! of locks. `needs` tells our deletions from an intruder's, and the round purges only ours.
//!
//! `as_of` reads the surviving versions, and `proof` finds those that one point needs.

mod as_of;
#[doc(hidden)]
pub mod divided;
mod needs;
mod proof;
mod round;

use bytes::Bytes;
use futures::TryStreamExt as _;
use tresor_vocabulary::ids::{VaultId, hex, random_bytes};
use tresor_vocabulary::lock::LockPolicy;
use tresor_vocabulary::rule::{Rule, holds};

use crate::backend::{BackendError, History, Lock, Version, Versions};
use crate::bounds::{KEY_REVISION_MAX, PACK_MAX};
use crate::keys::{ObjectHash, named_header};
use crate::pack::PackShape;
use crate::vault::header::header_hash;
use crate::vault::names;
use crate::verify::small;

pub use as_of::AsOf;
pub use needs::Needs;
pub use proof::Prover;
pub use round::{Round, RoundTotals, Survey};

const PROBE: &str = "probe/lock-";

/// Concurrent requests. A petabyte needs 50 extensions a second.
const IN_FLIGHT: usize = 16;
/// So many versions of key revisions are asked for the header's hash. One intact version suffices.
const REVISIONS_READ: usize = 8;

/// Whether a put locks this object. Catalogues change too often, so only the round locks them.
/// Index segments and pack lists are locked, because a verify reports their loss, and readers find duplicates through the segments.
/// The header is locked, because a repair writes it again between two rounds.
pub fn is_locked_at_put(name: &str) -> bool {
    [
        names::HEADER,
        names::PACKS,
        names::INDEX,
        names::MOVED,
        names::POINTS,
        names::KEYS,
        names::LISTS,
        PROBE,
    ]
    .iter()
    .any(|folder| name.starts_with(folder))
}

/// Reads a version, if its checksums are right.
async fn read_intact(store: &dyn Versions, vault: VaultId, version: &Version) -> Result<Option<Bytes>, BackendError> {
    if version.length > PACK_MAX.max(small::LENGTH_MAX) as u64 {
        return Ok(None);
    }
    let bytes = store.read_version(version, 0..version.length).await?;
    let name = version.name.as_str();
    let is_intact = match names::parse_pack(name) {
        Some(pack) => PackShape::check(vault, pack, &bytes).is_ok(),
        None if small::check(vault, name, &bytes).is_err() => false,
        None if names::parse_key_revision(name).is_some() => named_header(vault, name, &bytes).is_some(),
        None => true,
    };
    Ok(is_intact.then_some(bytes))
}

/// The hashes of the headers that the oldest key revisions name. An intruder can add any number of later ones.
async fn named_headers(store: &dyn Versions, vault: VaultId) -> Result<Vec<ObjectHash>, BackendError> {
    let is_revision = |version: &&Version| {
        names::parse_key_revision(&version.name).is_some() && version.length <= KEY_REVISION_MAX as u64
    };
    let (mut histories, mut oldest) = (History::list(store, names::KEYS), Vec::new());
    while let Some(history) = histories.try_next().await? {
        oldest.extend(history.versions().filter(is_revision).cloned());
        oldest.sort_by_key(|version| version.created);
        oldest.truncate(REVISIONS_READ);
    }
    let mut named = Vec::new();
    for version in &oldest {
        match store.read_version(version, 0..version.length).await {
            Ok(bytes) => named.extend(named_header(vault, &version.name, &bytes)),
            Err(error @ BackendError::Unavailable(..)) => return Err(error),
            Err(_) => {}
        }
    }
    Ok(named)
}

/// The oldest intact version, or else the oldest. Anybody can forge a checksum, but nobody can add an older version.
async fn original<'a>(
    store: &dyn Versions,
    vault: VaultId,
    history: &'a History,
) -> Result<Option<&'a Version>, BackendError> {
    let versions = Vec::from_iter(history.versions());
    if versions.len() > 1 {
        // ◆ A header has no checksum, and a flipped bit may leave it readable. Only the key revisions have its hash.
        let hashes = match history.name == names::HEADER {
            true => named_headers(store, vault).await?,
            false => Vec::new(),
        };
        let is_named = |bytes: Bytes| hashes.is_empty() || hashes.contains(&header_hash(&bytes));
        for version in &versions {
            if read_intact(store, vault, version).await?.is_some_and(is_named) {
                return Ok(Some(version));
            }
        }
    }
    Ok(versions.first().copied())
}

/// Returns false if a lock or a missing permission keeps the version.
async fn try_delete(store: &dyn Versions, version: &Version) -> Result<bool, BackendError> {
    match store.delete_version(version).await {
        Err(BackendError::Denied(..) | BackendError::Refused(..)) => Ok(false),
        deleted => deleted.map(|()| true),
    }
}

/// ◆ A refusal counts only if the store shows a stronger lock. Otherwise a lost permission would pass for a longer lock.
async fn extend(store: &dyn Versions, version: &Version, lock: Lock) -> Result<(), BackendError> {
    let refusal = match store.set_lock(version, lock).await {
        Err(refusal @ (BackendError::Denied(..) | BackendError::Refused(..))) => refusal,
        extended => return extended,
    };
    match store.lock_of(version).await? {
        _ if !holds(Rule::LockRefusal) => Ok(()),
        Some(present) if present.with(lock) == present => Ok(()),
        // The mode has changed since the version was locked.
        Some(present) if present.with(lock) != lock => store.set_lock(version, present.with(lock)).await,
        // The round fails, but the weaker lock must not end meanwhile.
        Some(present) if present.is_governance && !lock.is_governance => store
            .set_lock(
                version,
                Lock {
                    is_governance: true,
                    ..lock
                },
            )
            .await
            .and(Err(refusal)),
        _ => Err(refusal),
    }
}

/// Puts the likely cause in front of a store's refusal.
fn because<T>(result: Result<T, BackendError>, name: &str, cause: &str) -> Result<T, BackendError> {
    result.map_err(|error| match error {
        BackendError::Denied(..) | BackendError::Refused(..) => {
            let why = format!("{cause} ({})", tresor_vocabulary::causes::innermost(&error));
            BackendError::refused("lock", name, why)
        }
        other => other,
    })
}

/// ◆ Checks that the store locks a put, extends that lock, deletes by name, and then keeps the version. Some stores ignore the headers.
/// Only a governance lock tests the full period, so that the bucket's owner can always delete the probe's objects soon.
pub async fn probe(store: &dyn Versions, policy: LockPolicy) -> Result<(), BackendError> {
    if !holds(Rule::LockProbe) {
        return Ok(());
    }
    probe_lock(
        store,
        true,
        LockPolicy {
            is_governance: true,
            ..policy
        },
        "the workers' policy must allow the period plus nine days",
    )
    .await?;
    let (now, header) = (store.now().await?, History::of(store, names::HEADER).await?);
    let header = header
        .entries
        .first()
        .ok_or_else(|| BackendError::NotFound(names::HEADER.into()))?;
    let has_governance = policy.is_governance
        || store
            .lock_of(header)
            .await?
            .is_some_and(|lock| lock.is_governance && lock.until > now);
    probe_lock(
        store,
        has_governance,
        LockPolicy { period: 120, ..policy },
        "only the bucket's owner may turn its governance locks into compliance locks",
    )
    .await
}

/// `cause` is the likely one if the extension to `policy` is refused.
async fn probe_lock(
    store: &dyn Versions,
    is_governance: bool,
    policy: LockPolicy,
    cause: &str,
) -> Result<(), BackendError> {
    let name = format!("{PROBE}{}", hex(&random_bytes::<8>()));
    let check = |is_so: bool, why: &str| {
        is_so
            .then_some(())
            .ok_or_else(|| BackendError::refused("lock", &name, why))
    };
    let put = store
        .put_version(
            &name,
            Bytes::from_static(b"lock"),
            Some(LockPolicy {
                period: 60,
                is_governance,
            }),
        )
        .await;
    because(
        put,
        &name,
        "the bucket needs object lock, and workers must be allowed to set locks",
    )?;
    let (now, history) = (store.now().await?, History::of(store, &name).await?);
    let version = history.current().ok_or_else(|| BackendError::NotFound(name.clone()))?;
    let at_put = store.lock_of(version).await?;
    check(
        at_put.is_some_and(|lock| lock.until > now),
        "it shows no lock; the bucket needs object lock, and workers must be allowed to read locks",
    )?;
    let lock = Lock::at(now, policy);
    because(extend(store, version, lock).await, &name, cause)?;
    check(
        store
            .lock_of(version)
            .await?
            .is_some_and(|present| present.with(lock) == present),
        "it ignores extensions",
    )?;
    // ◆ The version must no longer be current, because Azure refuses to delete a current one even without a lock.
    let is_deleted = because(
        store.delete_by_name(&name, policy).await,
        &name,
        "garbage collection could not delete; the bucket needs versioning and no default retention, and workers must be allowed to delete",
    )?;
    let version = Version {
        is_current: !is_deleted,
        ..version.clone()
    };
    let is_refused = !try_delete(store, &version).await?;
    let is_kept = History::of(store, &name)
        .await?
        .versions()
        .any(|kept| kept.id == version.id);
    check(is_refused && is_kept, "it has deleted a locked version")
}
