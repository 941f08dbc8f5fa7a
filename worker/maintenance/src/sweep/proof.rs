//! The one way in which garbage collection deletes packs: in the main store or a replica, by a pack list or in a full store.
//!
//! ◆ A pack goes only if nothing was moved out of it, or if all its moved pieces were just read at their new locations in the same store.
//! Otherwise the pack may have the only intact copy, and restores fall back to it. Each later run tries again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::try_join_all;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tresor_proto::damage::{Damage, FrameAt};
use tresor_storage::backend::uncached;
use tresor_storage::ids::{Location, PackId};
use tresor_storage::sweep::{List, read_moved};
use tresor_storage::vault::{Vault, VaultReader, names};
use tresor_storage::{Error, ErrorContext as _};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::rule::{Rule, holds};
use tresor_worker_pipeline::damage::frame_of;
use tresor_worker_pipeline::error::{WorkerError, cause};

use super::SweepError;
use super::deleting::{BATCH, DeletionTarget, IN_FLIGHT, delete_all};

/// Concurrent frame reads.
const READS: usize = 8;
/// A new frame has pieces of many old packs, so its result is kept. This many results take about 20 MB.
const FRAMES_KEPT: usize = 1 << 18;

/// Evidence that a store can do without some packs. Only [`prove`] makes one, and only in this store can it delete.
pub(crate) struct DeletionProof {
    here: Arc<Vault>,
    packs: BTreeSet<PackId>,
}

impl DeletionProof {
    pub(crate) fn is_empty(&self) -> bool {
        self.packs.is_empty()
    }

    /// Deletes the packs, and returns those that are gone. The store may keep some, for example under an object lock.
    pub(crate) async fn delete_if_allowed(self, store: &dyn DeletionTarget) -> Result<BTreeSet<PackId>, WorkerError> {
        assert!(
            Arc::ptr_eq(&self.here.backend, &store.here().backend),
            "a proof holds only for its own store"
        );
        let mut deleted = BTreeSet::new();
        for batch in Vec::from_iter(self.packs).chunks(BATCH) {
            let objects = Vec::from_iter(batch.iter().copied().map(names::pack));
            let kept = delete_all(store, &objects).await?;
            deleted.extend(batch.iter().filter(|pack| !kept.contains(&names::pack(**pack))));
        }
        Ok(deleted)
    }

    /// As [`Self::delete_if_allowed`], but fails with [`SweepError::Undeletable`] if the store keeps all packs.
    pub(crate) async fn delete(self, store: &dyn DeletionTarget) -> Result<BTreeSet<PackId>, WorkerError> {
        let has_packs = !self.is_empty();
        let deleted = self.delete_if_allowed(store).await?;
        if has_packs && deleted.is_empty() {
            return Err(SweepError::Undeletable.into());
        }
        Ok(deleted)
    }
}

/// Finds the `released` packs that a store may delete. `here` is the vault in that store, and `damage` is what no store has intact.
/// `source` is the store whose redirects this one has copied.
///
/// ◆ Marking must have found each released pack unused, or its redirect must be in the store.
pub(crate) async fn prove(
    here: &Arc<Vault>,
    source: Option<&Vault>,
    list: Option<&List>,
    damage: &Damage,
    released: Vec<PackId>,
) -> Result<DeletionProof, WorkerError> {
    let reader = VaultReader::new(Arc::clone(here), None);
    let mut redirected = BTreeSet::new();
    for store in source.into_iter().chain([&**here]).filter(|_| !released.is_empty()) {
        let mut listing = store.backend.list(names::MOVED);
        while let Some(object) = listing.try_next().await.doing(|| String::from("list the redirects"))? {
            redirected.extend(names::parse_moved(&object.name));
        }
    }
    let (mut packs, mut is_intact) = (BTreeSet::new(), BTreeMap::new());
    for batch in released.chunks(IN_FLIGHT) {
        if is_intact.len() > FRAMES_KEPT {
            is_intact.clear();
        }
        let searches = batch
            .iter()
            .map(|pack| survivors(here, &redirected, list, damage, *pack));
        let survivors = try_join_all(searches).await?;
        let mut unread = Frames::from_iter(survivors.iter().flatten().flatten().map(|(frame, at)| (*frame, *at)));
        unread.retain(|frame, _| !is_intact.contains_key(frame));
        let reads = Vec::from_iter(unread.into_values().map(|at| check(&reader, at)));
        let read: Vec<(FrameAt, bool)> = stream::iter(reads).buffer_unordered(READS).try_collect().await?;
        is_intact.extend(read);
        for (pack, frames) in batch.iter().zip(survivors) {
            if frames.is_some_and(|frames| frames.keys().all(|frame| is_intact[frame])) {
                packs.insert(*pack);
            }
        }
    }
    Ok(DeletionProof {
        here: Arc::clone(here),
        packs,
    })
}

/// Frames, each with one location in it.
type Frames = BTreeMap<FrameAt, Location>;

/// The frames that have a pack's moved pieces now. `None` if a redirect is unreadable, or leads into known damage.
/// `redirected` are the packs whose redirects a listing has shown.
async fn survivors(
    here: &Vault,
    redirected: &BTreeSet<PackId>,
    list: Option<&List>,
    damage: &Damage,
    pack: PackId,
) -> Result<Option<Frames>, Error> {
    let mut frames = Frames::new();
    // Released packs with the pieces to follow through them. `None` stands for all pieces.
    let mut hops: Vec<(PackId, Option<Vec<Location>>)> = vec![(pack, None)];
    let mut seen = BTreeSet::new();
    while let Some((released, pieces)) = hops.pop() {
        let moved = match read_moved(here, released).await {
            Ok(moved) => moved,
            // ◆ No piece of this pack is needed. One answer would not prove that, so the listing must agree.
            Err(error) if error.is_missing() && !redirected.contains(&released) => continue,
            Err(error) if error.is_lost() => {
                tracing::warn!(error = chain(&error), "cannot read a redirect, so its old pack stays");
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        let targets: Vec<Location> = match pieces {
            None => moved.places().collect(),
            Some(pieces) => pieces.into_iter().filter_map(|at| moved.get(at)).collect(),
        };
        let mut moved_again: BTreeMap<PackId, Vec<Location>> = BTreeMap::new();
        for at in targets {
            if damage.has(frame_of(&at)) {
                return Ok(None);
            }
            if list.is_none_or(|list| !list.explains_absence(at.pack)) {
                frames.insert(frame_of(&at), at);
            } else if seen.insert(at) {
                moved_again.entry(at.pack).or_default().push(at);
            }
        }
        hops.extend(moved_again.into_iter().map(|(pack, pieces)| (pack, Some(pieces))));
    }
    Ok(Some(frames))
}

/// Whether a frame is intact. An outage is an error.
async fn check(reader: &VaultReader, at: Location) -> Result<(FrameAt, bool), Error> {
    let is_archived = |error: &Error| matches!(cause(error), Error::Backend(error) if error.is_archived());
    let is_intact = match uncached(reader.check_frame(at)).await {
        Ok(()) => true,
        Err(_) if !holds(Rule::RedirectTarget) => true,
        Err(error) if error.is_lost() || is_archived(&error) => {
            tracing::warn!(error = chain(&error), "cannot read moved data, so their old packs stay");
            // The reader has reported corruption itself.
            if error.is_missing() {
                reader.vault().note_loss("moved data", &error);
            }
            false
        }
        Err(error) => return Err(error),
    };
    Ok((frame_of(&at), is_intact))
}
