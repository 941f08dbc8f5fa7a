//! Reads all key revisions in a store, opens them, and changes them.

use bytes::Bytes;
use futures::TryStreamExt as _;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::VaultId;

use super::claim::{ListedClaim, check_standing, put_whole};
use super::{VaultError, names};
use crate::backend::{Backend, BackendError, delete_if_allowed};
use crate::bounds::{KEY_REVISION_MAX, KEY_REVISIONS_MAX};
use crate::error::{ErrorContext, FormatError, Result};
use crate::keys::{
    Change, Draft, IgnoredRevision, KeyError, ObjectHash, OpenedKeys, Revision, RevisionObject, Stamp, Unlock,
    open_revisions,
};
use crate::tasks::finished;

/// The most names that a listing of `keys/` may have.
const NAMES_MAX: usize = 4096;
/// How often `keys/` is listed if a listed revision disappears before it is read.
const LISTINGS_MAX: u32 = 3;

/// The objects in `keys/`, the newest first, and objects there that are not revisions.
#[derive(Debug, Clone, Default)]
pub struct Revisions {
    /// Objects named like revisions; not validated yet.
    pub objects: Vec<RevisionObject>,
    /// Objects skipped for their name, size or number.
    pub ignored: Vec<IgnoredRevision>,
}

/// Reads the objects of `keys/`, normally one. Fails with [`VaultError::TooMany`] if the listing is too long.
pub async fn read_revisions(backend: &dyn Backend) -> Result<Revisions> {
    let mut listings = 0;
    'list: loop {
        listings += 1;
        let mut found = Revisions::default();
        let mut numbered = Vec::new();
        let mut listing = backend.list(names::KEYS);
        while let Some(object) = listing
            .try_next()
            .await
            .doing(|| String::from("list the key revisions"))?
        {
            if numbered.len() + found.ignored.len() >= NAMES_MAX {
                return Err(VaultError::TooMany(names::KEYS, NAMES_MAX).into());
            }
            match names::parse_key_revision(&object.name) {
                Some((number, _)) => numbered.push((number, object.name)),
                None => found.ignored.push(IgnoredRevision {
                    name: object.name,
                    why: FormatError::Malformed("object in keys/", "its name is not that of a revision"),
                }),
            }
        }
        numbered.sort_by(|a, b| b.cmp(a));
        for (_, name) in numbered.split_off(numbered.len().min(KEY_REVISIONS_MAX)) {
            let why = FormatError::too_large("number of objects in keys/", KEY_REVISIONS_MAX + 1, KEY_REVISIONS_MAX);
            found.ignored.push(IgnoredRevision { name, why });
        }
        for (_, name) in numbered {
            match backend.read(&name, KEY_REVISION_MAX).await {
                Ok(bytes) => found.objects.push(RevisionObject { name, bytes }),
                // A newer revision replaced it, and it was deleted after the listing. The newer one may be missing in the listing.
                Err(BackendError::NotFound(..)) if listings < LISTINGS_MAX => continue 'list,
                Err(BackendError::TooLarge(_, length, max)) => {
                    let why = FormatError::too_large("key revision (bytes)", length, max);
                    found.ignored.push(IgnoredRevision { name, why });
                }
                Err(error) => return Err(error).doing(|| format!("read {name}")),
            }
        }
        return Ok(found);
    }
}

/// Opens the keys of a vault. A passphrase is hashed on a blocking thread.
pub async fn open_keys(
    backend: &dyn Backend,
    vault: VaultId,
    header_hash: &ObjectHash,
    unlock: &Unlock,
) -> Result<OpenedKeys> {
    open_keys_in(read_revisions(backend).await?, vault, header_hash, unlock).await
}

/// As [`open_keys`], from revisions that were read already.
pub async fn open_keys_in(
    revisions: Revisions,
    vault: VaultId,
    header_hash: &ObjectHash,
    unlock: &Unlock,
) -> Result<OpenedKeys> {
    let (unlock, header_hash) = (unlock.clone(), *header_hash);
    let Revisions { objects, mut ignored } = revisions;
    let opened = blocking(move || open_revisions(vault, Some(&header_hash), &objects, &unlock)).await;
    let mut opened = opened.doing(|| format!("open the keys of vault {vault}"))?;
    opened.ignored.append(&mut ignored);
    Ok(opened)
}

/// Opens the keys with the first credential that fits. If none does, returns the first error.
pub async fn open_with_any(
    revisions: &Revisions,
    vault: VaultId,
    header_hash: &ObjectHash,
    unlocks: &[Unlock],
) -> Result<(OpenedKeys, Unlock)> {
    let mut refused = None;
    for unlock in unlocks {
        match open_keys_in(revisions.clone(), vault, header_hash, unlock).await {
            Ok(keys) => return Ok((keys, unlock.clone())),
            Err(error) if error.kind() == Kind::Denied => drop(refused.get_or_insert(error)),
            Err(error) => return Err(error),
        }
    }
    Err(refused.unwrap_or_else(|| KeyError::None(vault.to_string(), String::from("none was given")).into()))
}

/// Drafts the next revision without writing it. Fails with [`KeyError::Wrong`] unless `proof` opens it, so no revision has a wrong new secret.
pub async fn draft_change(
    opened: &OpenedKeys,
    stamp: &Stamp,
    proof: &Unlock,
    change: &Change,
) -> Result<RevisionObject> {
    let (opened, stamp, proof, change) = (opened.clone(), stamp.clone(), proof.clone(), change.clone());
    let draft = blocking(move || {
        let draft = opened.change(&stamp, &change)?;
        draft.check_read_back(&draft.object.bytes, &proof)?;
        Ok(draft.object)
    });
    draft.await.doing(|| String::from("change the keys"))
}

/// Writes a revision from [`draft_change`], and then deletes the revisions that it supersedes. `unlock` opens the vault as it is now.
///
/// Old revisions are deleted only after the new one was read back and our claim was checked again. So after an interruption the store
/// has the old revision, the new one, or both. If it has both, the new one counts.
///
/// # Errors
/// Errors of the store and of [`OpenedKeys::check_next`], and [`VaultError::TakenOver`]. In the last case the revision may exist, and no pack may use its keys.
pub async fn put_change(
    backend: &dyn Backend,
    vault: VaultId,
    header_hash: &ObjectHash,
    ours: ListedClaim,
    unlock: &Unlock,
    next: &RevisionObject,
) -> Result<()> {
    check_standing(backend, vault, ours).await?;
    Box::pin(super::spares::repair_originals(backend, header_hash)).await?;
    let opened = open_keys(backend, vault, header_hash, unlock).await?;
    let name = &next.name;
    let revision = opened.check_next(next).doing(|| format!("check {name}"))?;
    put_whole(backend, name, next.bytes.clone(), KEY_REVISION_MAX).await?;
    let there = backend.read(name, KEY_REVISION_MAX).await;
    if there.doing(|| format!("read back {name}"))? != next.bytes {
        return Err(VaultError::Collision(name.clone()).into());
    }
    check_standing(backend, vault, ours).await?;
    delete_superseded(backend, &revision).await
}

/// Writes a revision, reads it back and unwraps it. Only then may its keys be used.
pub async fn store_revision(backend: &dyn Backend, draft: &Draft, proof: &Unlock) -> Result<OpenedKeys> {
    let name = &draft.object.name;
    put_whole(backend, name, draft.object.bytes.clone(), KEY_REVISION_MAX).await?;
    let bytes: Bytes = backend
        .read(name, KEY_REVISION_MAX)
        .await
        .doing(|| format!("read back {name}"))?;
    let (draft, proof) = (draft.clone(), proof.clone());
    let checked = blocking(move || draft.check_read_back(&bytes, &proof)).await;
    checked.doing(|| format!("check {name} after it was written"))
}

/// Deletes superseded revisions, so that old secrets open nothing. If an immutable store refuses, logs a warning; the key change still counts.
/// Leftovers are deleted the next time.
pub async fn delete_superseded(backend: &dyn Backend, current: &Revision) -> Result<()> {
    super::spares::delete_before(backend, current.number(), current.header_hash()).await?;
    let revisions = read_revisions(backend).await?;
    for name in &current.superseded(&revisions.objects) {
        let is_gone = delete_if_allowed(backend, name).await;
        if !is_gone.doing(|| format!("delete {name}"))? {
            tracing::warn!(
                object = name,
                "the store does not delete old key revisions, so a removed key still opens older backups"
            );
            break;
        }
    }
    Ok(())
}

/// Deletes the revisions of losing attempts to create this vault ([`OpenedKeys::strays`]). They are never used, so leftovers are harmless.
pub async fn delete_strays(backend: &dyn Backend, opened: &OpenedKeys) {
    for name in &opened.strays {
        if let Err(error) = backend.delete(name).await {
            tracing::warn!(object = name, %error, "could not delete the key revision of an unfinished vault");
        }
    }
}

/// Runs work that may hash a passphrase on a blocking thread.
pub(super) async fn blocking<T: Send + 'static>(
    act: impl FnOnce() -> Result<T, KeyError> + Send + 'static,
) -> Result<T, KeyError> {
    let done = finished(tresor_runtime::spawn_blocking(act).await);
    done.unwrap_or_else(|| Err(KeyError::Slot(String::from("the program is stopping"))))
}
