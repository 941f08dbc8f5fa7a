//! Rebuilds slots for a new owner. It uses the newest checkpoints of these slots, and then the packs that those checkpoints lack.
//!
//! The rebuild is correct for these reasons:
//! 1. *The pack listing is newer than the grant.* A pack that was written before the listing is in it. So the
//!    checkpoint has it, or its footer is read. If a pack was written later, its entries will still be inserted. Its session needs
//!    an acknowledgement under a grant that is current when it commits, and that is ours or a later one. So no pack is missed.
//! 2. *Inserts go on meanwhile.* Both sides change an entry under the index's lock, and the rebuild never replaces what
//!    a session did ([`super::super::entry::decide_fill`]). A session may have stored an id again because it asked too
//!    early. Then the first good location stays, and the duplicate's space is eventually freed.
//! 3. *An entry counts only if its pack is listed and not dead.* So entries of deleted packs never come back, even from an
//!    older checkpoint. After a store was rolled back, a checkpoint knows no more than the store. A checkpoint
//!    may be newer than the listing. Entries of unlisted packs then belong to sessions that insert them again (1).
//! 4. *A footer gives entries only to slots whose checkpoint lacks the pack.* Others have them. Slots that are not being rebuilt get nothing.
//! 5. *A checkpoint that cannot be read completely does not count.* The next older one is tried, and finally the slots start without one.
//!    Entries that were added before the error were authenticated, and stay because of (3).
//! 6. *Checkpoints of other clusters are not read*, because sessions of another log decided what they marked as lost.
//! 7. *Entries in known damage are added as lost*, whatever their source. A footer says what a frame should contain, but not
//!    whether it is readable. So another copy wins, or the next backup stores the chunk again.
//!
//! Memory: the list, 8 B for each pack and 64 checkpoints, and 60 MB for a piece of a checkpoint and the entries of a
//! file. All rebuilds of a process together use at most twice that in addition.

mod checkpoints;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt, stream};
use tokio::sync::Semaphore;

use self::checkpoints::{Checkpoints, GROUPS_AHEAD};
use super::packs::PackList;
use super::{
    FOOTERS_AHEAD, ListedPack, Loss, Packs, Report, SEGMENTS_AHEAD, Target, add, check_inside, read_segment, stops,
    take_frames, take_segment, went_meanwhile,
};
use crate::error::{ErrorContext, Result};
use crate::ids::{ChunkId, Location, PackId, Writer};
use crate::index::checkpoint::PackSet;
use crate::index::rocks::SlotRebuild;
use crate::index::slot::{SlotSet, groups_in, slot_of};
use crate::index::{ChunkIndex, IndexError, RebuiltEntry};
use crate::sweep::ExpectedAbsences;
use crate::vault::{Vault, names};

/// Read a writer's segments if they have at most this many packs per needed one. A footer costs requests; a segment costs bytes for all its packs.
const SEGMENT_WORTH: usize = 8;
/// Up to this many writers, segments are listed per writer. For more, all segments are listed at once.
const LISTED_ALONE_MAX: usize = 64;
/// Packs per batch that is reported to the index as completely indexed.
const PACKS_AT_ONCE: usize = 1 << 14;

/// What a rebuild of slots did.
#[derive(Debug, Default)]
pub struct SlotReport {
    /// The slots that were filled: the requested ones that were begun but not complete.
    pub slots: SlotSet,
    /// Slots for which no checkpoint could be read.
    pub slots_bare: u64,
    /// Checkpoints that were read completely.
    pub checkpoints_read: u64,
    /// Checkpoint objects read.
    pub checkpoint_pieces_read: u64,
    /// Entries taken from checkpoints.
    pub checkpoint_entries: u64,
    /// Entries of checkpoints that were left out, because their pack is dead or not in the list.
    pub entries_left_out: u64,
    /// Listed packs that are being deleted.
    pub packs_dead: u64,
    /// Listed packs that the checkpoints cover for all slots.
    pub packs_in_checkpoints: u64,
    /// Packs that are now completely indexed in these slots.
    pub packs_whole: u64,
    /// The findings, and the reads other than checkpoints. `packs_listed` is the length of the given listing.
    pub read: Report,
}

impl SlotReport {
    /// Adds the checkpoint counts and findings of some of the slots.
    fn add(&mut self, of_some: Self) {
        self.slots_bare += of_some.slots_bare;
        self.checkpoints_read += of_some.checkpoints_read;
        self.checkpoint_pieces_read += of_some.checkpoint_pieces_read;
        self.checkpoint_entries += of_some.checkpoint_entries;
        self.entries_left_out += of_some.entries_left_out;
        self.read.add_findings(of_some.read);
    }
}

/// Fills new slots from the store. After a success, [`SlotRebuild::complete`] must complete them.
/// After an error, they are rebuilt with another listing, and the entries added so far do no harm.
///
/// ◆ `packs` must be listed after `filling` was issued. Then it has all packs that nobody will insert here any more, or the slots have restarted.
///
/// `dead` says whether a pack is being deleted. Condemned packs are not dead: the index hides them from writers, and readers may still need them.
/// `damaged` says whether a piece is in known damage. `progress` is called after each group's checkpoints, each segment and each pack.
/// Segments, footers and checkpoints need `K_meta`. Scanning a pack with an unreadable footer also needs `K_data`.
/// Without that key, such a pack is reported and skipped.
///
/// Cancel safety: entries in flight are still added, unless the slots are complete or have restarted by then.
///
/// # Errors
/// Store errors other than missing or incomplete objects, index errors, and [`Kind::Unsupported`](tresor_vocabulary::failure::Kind::Unsupported).
pub async fn rebuild_slots(
    vault: &Arc<Vault>,
    filling: &SlotRebuild,
    packs: &PackList,
    dead: &(dyn Fn(PackId) -> bool + Send + Sync),
    damaged: &(dyn Fn(&Location) -> bool + Send + Sync),
    progress: &mut (dyn FnMut(&SlotReport) + Send),
) -> Result<SlotReport> {
    let mut rebuild = Rebuild {
        vault,
        filling,
        list: packs,
        dead,
        damaged,
        bases: Bases::new(packs),
        report: SlotReport {
            slots: filling.slots(),
            ..SlotReport::default()
        },
    };
    rebuild.report.read.packs_listed = packs.len() as u64;
    rebuild.take_checkpoints(progress).await?;
    rebuild.take_packs(progress).await?;
    Ok(rebuild.report)
}

struct Rebuild<'a> {
    vault: &'a Arc<Vault>,
    filling: &'a SlotRebuild,
    list: &'a PackList,
    dead: &'a (dyn Fn(PackId) -> bool + Send + Sync),
    damaged: &'a (dyn Fn(&Location) -> bool + Send + Sync),
    bases: Bases,
    report: SlotReport,
}

/// The starting points of a rebuild: groups of slots with the same checkpoint, or without one, and the packs that the checkpoint lacks.
struct Bases {
    slots: Vec<SlotSet>,
    /// The position of each writer's first pack in the listing.
    starts: BTreeMap<Writer, usize>,
    /// For each listed pack, a bitmap of the bases that lack it, `words` words long.
    lacking: Vec<u64>,
    words: usize,
    packs: usize,
}

impl Bases {
    fn new(list: &PackList) -> Self {
        let mut starts = BTreeMap::new();
        let mut at = 0;
        for (writer, packs) in list.writers() {
            starts.insert(writer, at);
            at += packs.len();
        }
        Self {
            slots: Vec::new(),
            starts,
            lacking: Vec::new(),
            words: 0,
            packs: at,
        }
    }

    /// Adds a base that lacks all packs.
    fn add(&mut self, slots: SlotSet) -> usize {
        let base = self.slots.len();
        self.slots.push(slots);
        if base / 64 >= self.words {
            let mut wider = vec![0; self.packs * (self.words + 1)];
            for pack in 0..self.packs {
                let (to, from) = (pack * (self.words + 1), pack * self.words);
                wider[to..to + self.words].copy_from_slice(&self.lacking[from..from + self.words]);
            }
            self.lacking = wider;
            self.words += 1;
        }
        for pack in 0..self.packs {
            self.lacking[pack * self.words + base / 64] |= 1 << (base % 64);
        }
        base
    }

    /// Records that a base has all packs of a set.
    fn has(&mut self, base: usize, set: &PackSet, list: &PackList) {
        for (writer, first, last) in set.ranges() {
            let (Some(start), Some(packs)) = (self.starts.get(&writer), list.of(writer)) else {
                continue;
            };
            let from = packs.partition_point(|(seq, _)| *seq < first);
            let to = packs.partition_point(|(seq, _)| *seq <= last);
            for pack in start + from..start + to {
                self.lacking[pack * self.words + base / 64] &= !(1 << (base % 64));
            }
        }
    }

    /// The slots that lack the `at`-th pack.
    fn lacking(&self, at: usize) -> SlotSet {
        let words = &self.lacking[at * self.words..(at + 1) * self.words];
        let mut slots = SlotSet::new();
        for (base, of_base) in self.slots.iter().enumerate() {
            if words[base / 64] >> (base % 64) & 1 == 1 {
                slots = slots.union(of_base);
            }
        }
        slots
    }

    fn is_lacking(&self, at: usize) -> bool {
        self.lacking[at * self.words..(at + 1) * self.words]
            .iter()
            .any(|word| *word != 0)
    }

    /// The position of a pack in the listing.
    fn place(&self, pack: PackId, list: &PackList) -> Option<usize> {
        let packs = list.of(pack.writer)?;
        let at = packs.binary_search_by_key(&pack.seq, |(seq, _)| *seq).ok()?;
        Some(self.starts.get(&pack.writer)? + at)
    }
}

impl Rebuild<'_> {
    /// Finds a base for each slot.
    async fn take_checkpoints(&mut self, progress: &mut (dyn FnMut(&SlotReport) + Send)) -> Result<()> {
        let checkpoints = Checkpoints {
            vault: self.vault,
            filling: self.filling,
            list: self.list,
            dead: self.dead,
            damaged: self.damaged,
            first: Semaphore::new(1),
            has_failed: AtomicBool::new(false),
        };
        let groups = groups_in(self.filling.slots().groups());
        let takes: Vec<_> = groups.map(|group| checkpoints.take(group)).collect();
        let mut takes = stream::iter(takes).buffered(GROUPS_AHEAD);
        let mut failed = None;
        while let Some(taken) = takes.next().await {
            match taken {
                Ok(Some(taken)) if failed.is_none() => {
                    for (slots, packs) in taken.bases {
                        let base = self.bases.add(slots);
                        for set in &packs {
                            self.bases.has(base, set, self.list);
                        }
                    }
                    self.report.add(taken.report);
                    progress(&self.report);
                }
                // If another group fails, wait for what is being added, so that nothing is added after this has returned.
                Ok(_) => {}
                Err(error) => failed = failed.or(Some(error)),
            }
        }
        failed.map_or(Ok(()), Err)
    }

    /// Indexes the packs that some base lacks, and tells the index which packs are completely indexed.
    async fn take_packs(&mut self, progress: &mut (dyn FnMut(&SlotReport) + Send)) -> Result<()> {
        let mut whole = Vec::new();
        let mut lacking = Packs::default();
        for (at, (pack, length)) in self.list.iter().enumerate() {
            if (self.dead)(pack) {
                self.report.packs_dead += 1;
            } else if self.bases.is_lacking(at) {
                let listed = ListedPack { length, done: false };
                lacking.0.entry(pack.writer).or_default().insert(pack.seq, listed);
            } else {
                self.report.packs_in_checkpoints += 1;
                whole.push(pack);
            }
            if whole.len() == PACKS_AT_ONCE {
                self.are_whole(std::mem::take(&mut whole)).await?;
            }
        }
        self.take_segments(&mut lacking, &mut whole, progress).await?;
        self.take_footers(lacking, &mut whole, progress).await?;
        self.are_whole(whole).await
    }

    /// Marks packs as completely indexed. This follows all their entries, so that a crash never leaves the mark without them.
    async fn are_whole(&mut self, packs: Vec<PackId>) -> Result<()> {
        self.report.packs_whole += packs.len() as u64;
        Ok(self.filling.add_packs(packs).await?)
    }

    /// Reads the index segments that save reading many footers of missing packs.
    ///
    /// A writer's segments list its packs roughly in order, and the missing ones were written last, after a checkpoint.
    /// So segments are read from the newest back, until one has no missing pack.
    async fn take_segments(
        &mut self,
        lacking: &mut Packs,
        whole: &mut Vec<PackId>,
        progress: &mut (dyn FnMut(&SlotReport) + Send),
    ) -> Result<()> {
        let is_worth = |(writer, packs): (&Writer, &BTreeMap<u32, ListedPack>)| {
            let in_segments = self
                .list
                .of(*writer)
                .map_or(0, <[_]>::len)
                .min(crate::bounds::INDEX_SEGMENT_PACKS_MAX);
            (packs.len() * SEGMENT_WORTH >= in_segments).then_some(*writer)
        };
        let writers: BTreeSet<Writer> = lacking.0.iter().filter_map(is_worth).collect();
        if writers.is_empty() {
            return Ok(());
        }
        let mut segments: BTreeMap<Writer, Vec<PackId>> = BTreeMap::new();
        for id in self.list_segments(&writers).await? {
            segments.entry(id.writer).or_default().push(id);
        }
        let reads = segments.into_iter().map(|(writer, mut ids)| {
            let vault = Arc::clone(self.vault);
            // The newest one is read ahead, and the others when they are needed.
            ids.sort_unstable();
            let newest = ids.pop();
            async move {
                match newest {
                    Some(id) => (writer, ids, Some((id, read_segment(&vault, id).await))),
                    None => (writer, ids, None),
                }
            }
        });
        let mut reads = stream::iter(reads.collect::<Vec<_>>()).buffered(SEGMENTS_AHEAD);
        while let Some((writer, mut older, mut read)) = reads.next().await {
            while let Some((id, entries)) = read.take() {
                let taken = match entries {
                    Ok(entries) => {
                        self.report.read.segments_read += 1;
                        let before = self.report.read.packs_in_segments;
                        let listed: Vec<PackId> = entries.iter().map(|entry| entry.pack).collect();
                        // Take only packs that a base lacks. An unlisted pack was dead and is deleted, or a full rebuild reports it.
                        let wanted = entries
                            .into_iter()
                            .filter(|entry| lacking.get(entry.pack).is_some())
                            .collect();
                        let target = MissingSlotsTarget {
                            filling: self.filling,
                            bases: &self.bases,
                            list: self.list,
                            damaged: self.damaged,
                        };
                        take_segment(&target, lacking, &mut self.report.read, id, wanted).await?;
                        whole.extend(listed.into_iter().filter(|pack| lacking.take_done(*pack)));
                        self.report.read.packs_in_segments > before
                    }
                    Err(error) if stops(&error) => return Err(error),
                    Err(error) => {
                        self.report.read.find(names::index_segment(id), error, Loss::Nothing);
                        true
                    }
                };
                progress(&self.report);
                let is_left = lacking.0.get(&writer).is_some_and(|packs| !packs.is_empty());
                if let Some(next) = older.pop().filter(|_| taken && is_left) {
                    read = Some((next, read_segment(self.vault, next).await));
                }
            }
        }
        Ok(())
    }

    async fn list_segments(&mut self, writers: &BTreeSet<Writer>) -> Result<Vec<PackId>> {
        if writers.len() > LISTED_ALONE_MAX {
            let mut all = super::list_segments(self.vault, &mut self.report.read).await?;
            all.retain(|id| writers.contains(&id.writer));
            return Ok(all);
        }
        let mut segments = Vec::new();
        for writer in writers {
            let folder = format!("{}{writer}/", names::INDEX);
            let mut list = self.vault.backend.list(&folder);
            while let Some(listed) = list.try_next().await.doing(|| "list index segments".into())? {
                segments.extend(names::parse_index_segment(&listed.name));
            }
        }
        self.report.read.segments_listed += segments.len() as u64;
        Ok(segments)
    }

    /// Reads the footers of packs that no segment covered, and scans packs whose footer is unreadable.
    async fn take_footers(
        &mut self,
        lacking: Packs,
        whole: &mut Vec<PackId>,
        progress: &mut (dyn FnMut(&SlotReport) + Send),
    ) -> Result<()> {
        let mut absences = ExpectedAbsences::default();
        let rest: Vec<(PackId, u64)> = lacking.into_rest().collect();
        let reads = rest.into_iter().map(|(id, length)| {
            let vault = Arc::clone(self.vault);
            async move {
                let footer = vault.footer(id, Some(length)).await;
                (id, length, footer)
            }
        });
        let mut reads = stream::iter(reads).buffered(FOOTERS_AHEAD);
        while let Some((id, length, read)) = reads.next().await {
            let read = read.and_then(|(_, footer, _)| Ok((check_inside(&footer, length)?, footer)));
            let target = MissingSlotsTarget {
                filling: self.filling,
                bases: &self.bases,
                list: self.list,
                damaged: self.damaged,
            };
            match read {
                Ok(((), footer)) => {
                    self.report.read.footers_read += 1;
                    add(&target, &mut self.report.read, footer.entries(id).collect()).await?;
                    whole.push(id);
                }
                Err(error) if stops(&error) => return Err(error),
                Err(error) => {
                    // An unreadable pack never counts as complete, so the next owner tries it again.
                    if !went_meanwhile(self.vault, &mut absences, id, &error).await
                        && take_frames(self.vault, &target, &mut self.report.read, id, error).await? == Loss::Nothing
                    {
                        whole.push(id);
                    }
                }
            }
            if whole.len() >= PACKS_AT_ONCE {
                self.are_whole(std::mem::take(whole)).await?;
            }
            progress(&self.report);
        }
        Ok(())
    }
}

/// Adds a pack's pieces only to the slots that lack the pack.
struct MissingSlotsTarget<'a> {
    filling: &'a SlotRebuild,
    bases: &'a Bases,
    list: &'a PackList,
    damaged: &'a (dyn Fn(&Location) -> bool + Send + Sync),
}

#[async_trait]
impl Target for MissingSlotsTarget<'_> {
    async fn add(&self, entries: Vec<(ChunkId, Location)>) -> Result<(), IndexError> {
        let mut of: Option<(PackId, SlotSet)> = None;
        let mut found = Vec::new();
        for (id, location) in entries {
            if of.as_ref().is_none_or(|(pack, _)| *pack != location.pack) {
                let at = self.bases.place(location.pack, self.list);
                of = Some((location.pack, at.map_or_else(SlotSet::new, |at| self.bases.lacking(at))));
            }
            if of.as_ref().is_some_and(|(_, slots)| slots.contains(slot_of(&id))) {
                found.push(RebuiltEntry {
                    id,
                    location,
                    is_lost: (self.damaged)(&location),
                });
            }
        }
        self.filling.add(found).await
    }

    async fn add_damage(&self, pack: PackId) -> Result<(), IndexError> {
        self.filling.index().add_damage(pack, None).await
    }
}

#[cfg(test)]
mod tests;
