//! Divides the verify of a large vault. Batches screen its objects, and report the intact ones.
//!
//! ◆ The job then verifies every listed object that no batch has found intact. So a lost batch or a gap between ranges hides no damage,
//! and all findings come from the same code as in a small vault.
//!
//! `segments` screens index segments and their packs. `items` screens manifests and recipes.

mod items;
mod ranges;
mod segments;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use futures::FutureExt as _;
use prost::Message as _;
use tresor_vocabulary::ids::ItemId;

use super::{FindingKind, Progress, Target, VerifyTotals};
use crate::batches::messages::{ItemsResult, SegmentsResult, VerifyCheckpoint};
use crate::batches::{DividedWork, Divider, Task, TaskResult, WRONG_KIND};
use crate::error::Result;
use crate::ids::PackId;
use ranges::{KeyRanges, pack_key};

/// After this many consecutive unreadable batches, the store counts as unavailable.
const UNREADABLE_MAX: u32 = 8;

/// What batches have found intact. It is empty in a verify that is not divided.
#[derive(Debug, Default)]
pub(super) struct Screened {
    /// These packs match their index segments, and have passed the checks of the verify's level.
    packs: KeyRanges,
    /// ◆ Packs that the job must check, although a range may span them. An earlier listing may have omitted them.
    pub(super) doubted: BTreeSet<PackId>,
    /// All packs of these index segments are intact, or were garbage collected.
    segments: KeyRanges,
    /// The manifests of these items open, and their roots exist. No suspect writer made one.
    manifests: BTreeSet<ItemId>,
    /// The recipes of these items meet no damage.
    walked: KeyRanges,
    /// ◆ The hash of the damage that `walked` was checked against. Other damage may affect those items.
    walk: Bytes,
    /// Only frames, pieces, disks and chunks. The listing gives the other totals.
    pub(super) totals: VerifyTotals,
}

impl Screened {
    pub(super) fn has_pack(&self, pack: PackId) -> bool {
        self.packs.contains(&pack_key(pack)) && !self.doubted.contains(&pack)
    }

    pub(super) fn has_segment(&self, segment: PackId) -> bool {
        self.segments.contains(&pack_key(segment))
    }

    pub(super) fn has_manifests(&self, item: ItemId) -> bool {
        self.manifests.contains(&item)
    }

    fn to_checkpoint(&self, store: &str) -> Bytes {
        let checkpoint = VerifyCheckpoint {
            store: store.to_owned(),
            packs: self.packs.to_borders(),
            segments: self.segments.to_borders(),
            walked_items: self.walked.to_borders(),
            walk: self.walk.clone(),
            frames: self.totals.frames,
            pieces: self.totals.pieces,
            disks: self.totals.disks,
            chunks: self.totals.chunks,
        };
        checkpoint.encode_to_vec().into()
    }

    /// ◆ `None` for the checkpoint of another store, which the vault has left since.
    fn from_checkpoint(bytes: Bytes, store: &str) -> Option<Self> {
        let checkpoint = VerifyCheckpoint::decode(bytes)
            .ok()
            .filter(|checkpoint| checkpoint.store == store)?;
        Some(Self {
            packs: KeyRanges::from_borders(&checkpoint.packs),
            segments: KeyRanges::from_borders(&checkpoint.segments),
            manifests: BTreeSet::new(),
            doubted: BTreeSet::new(),
            walked: KeyRanges::from_borders(&checkpoint.walked_items),
            walk: checkpoint.walk,
            totals: VerifyTotals {
                frames: checkpoint.frames,
                pieces: checkpoint.pieces,
                disks: checkpoint.disks,
                chunks: checkpoint.chunks,
                ..VerifyTotals::default()
            },
        })
    }
}

/// Runs one batch of a verify. Damage is no error: the result leaves the damaged object out.
pub async fn run_batch(target: &Target, task: Task, progress: &Progress) -> Result<TaskResult> {
    let vault = target.vault.as_ref().ok_or(WRONG_KIND)?;
    match task {
        Task::Segments(task) => segments::run(target, vault, &task, progress)
            .boxed()
            .await
            .map(TaskResult::Segments),
        Task::Items(task) => items::run(target, vault, &task).boxed().await.map(TaskResult::Items),
        Task::Copy(_) | Task::Versions(_) => Err(WRONG_KIND.into()),
    }
}

/// Runs a phase. If the store refuses an object, nothing of that batch counts as intact, and the job names the object later.
async fn divide(divider: &Divider, target: &Target, progress: &Progress, work: &mut dyn DividedWork) -> Result<()> {
    let unreadable = &AtomicU32::new(0);
    let run_here = |task: Task| async move {
        let nothing = match task {
            Task::Segments(_) => TaskResult::Segments(SegmentsResult::default()),
            _ => TaskResult::Items(ItemsResult::default()),
        };
        let result = run_batch(target, task, progress).await;
        if result.as_ref().err().and_then(FindingKind::of).is_none() {
            unreadable.store(0, Ordering::Relaxed);
        } else if unreadable.fetch_add(1, Ordering::Relaxed) < UNREADABLE_MAX {
            return Ok(nothing);
        }
        result
    };
    divider.run(work, &|task| run_here(task).boxed()).await
}
