//! Stores only the changed grains of a segment, in a vault of format 2. Where that is not possible, the caller cuts the whole segment.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use tresor_storage::bounds::GRAIN;
use tresor_storage::chunk::Fingerprint;
use tresor_storage::recipe::{Child, Leaf};
use tresor_vocabulary::counts::Counts;

use super::DiskContext;
use crate::backup::grain_cache::GrainPrints;
use crate::backup::patch::{self, ChangedGrain};
use crate::backup::scrambled;
use crate::backup::step::{NewLeaf, Run, Step};
use crate::error::WorkerError;

/// The result of [`DiskContext::patch_whole`].
pub(super) enum Patched {
    Done(Step),
    /// The caller cuts the segment, and caches these fingerprints for the next backup.
    Not {
        prints: GrainPrints,
        /// Whether the ransomware signal has the changes within earlier patches already.
        has_counted_patches: bool,
    },
}

/// A segment as it is now.
struct Change {
    print: Fingerprint,
    prints: GrainPrints,
    grains: Vec<ChangedGrain>,
}

impl DiskContext {
    /// Patches a segment that was read in full.
    pub(super) async fn patch_whole(
        &self,
        segment: u64,
        child: Child,
        data: &Bytes,
        counts: &mut Counts,
    ) -> Result<Patched, WorkerError> {
        let (keys, all, trusted) = (self.prints.clone(), data.clone(), self.trusted_print(child));
        let compare = move || {
            let print = keys.of(&all);
            (trusted != Some(print)).then(|| (print, keys.of_grains(&all)))
        };
        let differs = self.cores.run(compare).await;
        self.was_unchanged.store(differs.is_none(), Ordering::Relaxed);
        let Some((print, prints)) = differs else {
            return Ok(Patched::Done(self.inherited(segment, child, counts)));
        };
        let is_same = [print, self.prints.of(prints.as_flattened())]
            .map(Some)
            .contains(&child.print);
        let before = match is_same {
            true => Some(prints.clone()),
            false => self.cached_prints(segment, child).await,
        };
        let mut has_counted_patches = false;
        if let Some(before) = before && let Some(parent) = self.parents_leaf(segment, Some(child)).await
            // ◆ A patch inherits the parent's hints, so none may lead to known damage.
            && self.damage.harmed(&parent.hints(), &self.reader).await.is_empty()
        {
            let grains = Vec::from_iter(differing(0, &before, &prints, data));
            let in_patches = scrambled::count_grains(&parent, &grains, |entry| entry.part() != entry.whole_chunk());
            let change = Change {
                print,
                prints: prints.clone(),
                grains,
            };
            if let Some(step) = self.patch(segment, (child, parent), change, counts).await? {
                return Ok(Patched::Done(step));
            }
            // The caller counts the rest.
            counts.bytes_scrambled += in_patches;
            has_counted_patches = true;
        }
        Ok(Patched::Not {
            prints,
            has_counted_patches,
        })
    }

    /// Patches a segment after reading only its dirty grains. The caller has checked the parent for known damage.
    pub(super) async fn patch_dirty(
        &self,
        segment: u64,
        (child, parent): (Child, Leaf),
        dirty: &[Range<u32>],
        counts: &mut Counts,
    ) -> Result<Option<Step>, WorkerError> {
        let Some(mut prints) = self.cached_prints(segment, child).await else {
            return Ok(None);
        };
        let (mut grains, mut end) = (Vec::new(), 0);
        for range in dirty {
            // Two extents may share a grain.
            let range = range.start.max(end)..range.end;
            if range.is_empty() {
                continue;
            }
            end = range.end;
            let before = &mut prints[range.start as usize..range.end as usize];
            let data = self.read_grains(segment, range.clone(), counts).await?.freeze();
            let now = self.prints.of_grains(&data);
            grains.extend(differing(range.start as usize, before, &now, &data));
            before.copy_from_slice(&now);
        }
        let print = self.prints.of(prints.as_flattened());
        let change = Change { print, prints, grains };
        self.patch(segment, (child, parent), change, counts).await
    }

    async fn cached_prints(&self, segment: u64, child: Child) -> Option<GrainPrints> {
        let cache = self.grain_cache.as_ref()?;
        cache.get(segment, child.id, self.grains(segment)).await
    }

    async fn patch(
        &self,
        segment: u64,
        (child, parent): (Child, Leaf),
        change: Change,
        counts: &mut Counts,
    ) -> Result<Option<Step>, WorkerError> {
        let Change { print, prints, grains } = change;
        if grains.is_empty() {
            return Ok(Some(self.inherited(segment, child, counts)));
        }
        let (vault, cutter) = (Arc::clone(&self.vault), self.cutter.clone());
        let build = move || {
            let (leaf, runs) = patch::build(&vault.ids, &cutter, &parent, &grains)?;
            Some((
                leaf.id(&vault.ids),
                leaf,
                runs,
                scrambled::count_grains(&parent, &grains, |entry| entry.part().is_some()),
            ))
        };
        let (Some((id, leaf, mut runs, scrambled)), Some(cache)) = (self.cores.run(build).await, &self.grain_cache)
        else {
            return Ok(None);
        };
        cache.put(segment, id, &prints).await;
        counts.bytes_scrambled += scrambled;
        // The counts need the length of all holes.
        let grains = leaf.by_grain().filter(Option::is_none).count() as u16;
        runs.push(Run::Hole { grains });
        let new = NewLeaf {
            id,
            print: Some(print),
            runs,
            patched: Some(leaf),
            is_update: true,
        };
        self.rewrite_or_look_up(segment, new, counts).await.map(Some)
    }
}

/// The grains of `data` whose fingerprints have changed. `first` is the number of its first grain.
fn differing(first: usize, before: &[[u8; 16]], now: &[[u8; 16]], data: &Bytes) -> impl Iterator<Item = ChangedGrain> {
    let grains = data.chunks(GRAIN as usize).enumerate();
    let changed = grains.filter(|(at, _)| before[*at] != now[*at]);
    changed.map(move |(at, grain)| (first + at, data.slice_ref(grain)))
}
