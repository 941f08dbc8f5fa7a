//! Copies a whole vault from one store to another, without keys. So a replica can be seeded by shipping a disk.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use tresor_vocabulary::ids::VaultId;

use super::{CopyOutcome, Sources};
use crate::backend::{Backend, BackendError};
use crate::error::{ErrorContext, Result};
use crate::vault::create::{exists, open_header};
use crate::vault::names;
use crate::vault::spares::Spare;
use crate::verify::{Phase, Progress};

/// Packs and index segments that are copied at the same time.
const LARGE_AT_ONCE: usize = 4;
/// Other objects that are copied at the same time.
const SMALL_AT_ONCE: usize = 16;
/// Maximum rounds of listing and copying. Another round follows if objects disappeared during one.
const ROUNDS_MAX: u32 = 5;
/// Prefixes in copy order. ◆ An object is copied after those that it needs: points after packs, and catalogues after lists.
const FOLDERS: [(&str, usize); 10] = [
    (names::CLUSTER, SMALL_AT_ONCE),
    (names::KEYS, SMALL_AT_ONCE),
    (names::PACKS, LARGE_AT_ONCE),
    (names::INDEX, LARGE_AT_ONCE),
    (names::MOVED, SMALL_AT_ONCE),
    (names::CYCLES, SMALL_AT_ONCE),
    (names::LISTS, SMALL_AT_ONCE),
    (names::SLOTS, SMALL_AT_ONCE),
    (names::POINTS, SMALL_AT_ONCE),
    (names::CATALOGUE, SMALL_AT_ONCE),
];

/// The result of seeding a store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SeedReport {
    /// The vault that was copied.
    pub vault: VaultId,
    /// Objects written.
    pub objects: u64,
    /// Bytes written.
    pub bytes: u64,
    /// Objects that the destination already had.
    pub there: u64,
    /// Objects that are damaged in the source, and were skipped.
    pub damaged: Vec<String>,
    /// The copy ran to its end without being stopped.
    pub is_complete: bool,
}

/// Copies all objects of a vault. A repeated run copies only the missing ones.
/// Fails with `NoVault` if `from` has no vault, and with `VaultExists` if `to` has another one.
pub async fn seed(from: &Arc<dyn Backend>, to: &dyn Backend, progress: &Progress) -> Result<SeedReport> {
    let spare = Box::pin(Spare::if_needed(from.as_ref())).await;
    let (header, _) = match &spare {
        Some(spare) => spare.header()?,
        None => open_header(from.as_ref(), "the first store").await?,
    };
    match open_header(to, "the other store").await {
        Ok((there, _)) if there == header => {}
        Err(error) if error.is_missing() => {}
        Ok(_) => return Err(exists(to, "the other store").await.into()),
        Err(error) => return Err(error),
    }
    let sources = Sources {
        vault: header.vault,
        stores: std::slice::from_ref(from),
    };
    let mut seeded = SeedReport {
        vault: header.vault,
        objects: 0,
        bytes: 0,
        there: 0,
        damaged: Vec::new(),
        is_complete: false,
    };
    for _ in 0..ROUNDS_MAX {
        seeded.damaged.clear();
        seeded.there = 0;
        let all = list(from.as_ref()).await?;
        // ◆ If an object disappeared, points may now need its unlisted replacement. So points wait for a round in which nothing disappeared.
        let mut has_gone = has_moved_since(from.as_ref(), &all[names::MOVED]).await?;
        let objects = all.values().map(|listed| listed.len() as u64).sum();
        let bytes = all.values().flatten().map(|(_, length)| length).sum();
        progress.begin(Phase::Objects, objects, bytes);
        for (folder, at_once) in FOLDERS {
            if has_gone && [names::POINTS, names::CATALOGUE].contains(&folder) {
                break;
            }
            let copies = all[folder].iter().map(|(name, length)| async move {
                let copy = sources.object(to, name, None).await;
                copy.map(|copy| (name, *length, copy))
            });
            let mut copies = stream::iter(copies.collect::<Vec<_>>()).buffer_unordered(at_once);
            while let Some((name, length, copy)) = copies.try_next().await? {
                progress.add_done(1, length);
                match copy {
                    CopyOutcome::Put(bytes) => {
                        seeded.objects += 1;
                        seeded.bytes += bytes;
                    }
                    CopyOutcome::There => seeded.there += 1,
                    CopyOutcome::Missing => has_gone = true,
                    CopyOutcome::Damaged => seeded.damaged.push(name.clone()),
                }
                if progress.is_stopped() {
                    return Ok(seeded);
                }
            }
        }
        if !has_gone && let Some(spare) = &spare {
            Box::pin(spare.write_originals(to)).await?;
            seeded.damaged.retain(|name| !name.starts_with(names::KEYS));
            seeded.is_complete = true;
            return Ok(seeded);
        }
        if !has_gone {
            let header = sources.object(to, names::HEADER, None).await?;
            seeded.is_complete = matches!(header, CopyOutcome::Put(_) | CopyOutcome::There);
            return Ok(seeded);
        }
    }
    let why = "objects go there all the time; copy it when garbage collection is not running";
    Err(BackendError::unavailable("copy", "the vault", why).into())
}

/// Lists all objects by prefix, with their lengths. ◆ Dependents are listed first, so everything that a listed point needs is listed, too.
async fn list(from: &dyn Backend) -> Result<BTreeMap<&'static str, Vec<(String, u64)>>> {
    let mut all = BTreeMap::new();
    for (folder, _) in FOLDERS.into_iter().rev() {
        // ◆ One listing may omit names.
        let mut listed = BTreeMap::from_iter(list_folder(from, folder).await?);
        listed.extend(list_folder(from, folder).await?);
        all.insert(folder, Vec::from_iter(listed));
    }
    Ok(all)
}

async fn list_folder(from: &dyn Backend, folder: &str) -> Result<Vec<(String, u64)>> {
    let listed = from.list(folder).map_ok(|listed| (listed.name, listed.length));
    let listed: Vec<(String, u64)> = listed.try_collect().await.doing(|| format!("list {folder}"))?;
    let known = listed.into_iter().filter(|(name, _)| names::is_known(name));
    Ok(known.collect())
}

/// Whether garbage collection has moved pieces since `moved/` was listed.
///
/// ◆ It may have deleted a pack before packs were listed. Then neither the pack nor its `moved/` object was listed, and a point may need both.
async fn has_moved_since(from: &dyn Backend, listed: &[(String, u64)]) -> Result<bool> {
    let known: BTreeSet<&str> = listed.iter().map(|(name, _)| name.as_str()).collect();
    let now = list_folder(from, names::MOVED).await?;
    Ok(now.iter().any(|(name, _)| !known.contains(name.as_str())))
}
