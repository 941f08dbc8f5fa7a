//! Screens index segments, and the packs that they list.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tokio::sync::Semaphore;
use tresor_vocabulary::level::Level;

use super::ranges::pack_key;
use super::{Screened, divide};
use crate::batches::messages::{ScreenedSegment, SegmentsResult, SegmentsTask};
use crate::batches::{
    BATCH_PACKS_MAX, DividedWork, RunBy, Task, TaskResult, WRONG_KIND, batch_size, decode_ids, encode_ids, encode_list,
};
use crate::error::{Error, FormatError, Result};
use crate::ids::{PackId, Writer};
use crate::index::rebuild::PackList;
use crate::index::runs::Runs;
use crate::index::segment::IndexSegmentEntry;
use crate::pack::Footer;
use crate::vault::{Vault, names};
use crate::verify::examine::{Depth, Verdict};
use crate::verify::scan::{PACKS_AT_ONCE, SMALL, SMALL_AT_ONCE, Scan, check_pack};
use crate::verify::{FindingKind, Phase, Progress, Target, small};

/// The most index segments in a batch. Its result names up to 256 packs for each.
const BATCH_SEGMENTS_MAX: usize = 64;
/// A task names the existing packs of a writer up to this number. Of a larger writer, the batch also asks for deleted packs.
const NAMED_PACKS_MAX: usize = 16_384;
/// From this multiple of the divider's minimum on, level `names` trusts the pack list: 16,384 packs, or 512 GiB.
const LIST_FACTOR: usize = 128;

impl Scan<'_> {
    /// Continues where an earlier attempt has stopped, and screens the remaining index segments.
    pub(in crate::verify) async fn screen_segments(&mut self, level: Level) -> Result<()> {
        let Some(divider) = self.divider else { return Ok(()) };
        if let Some(store) = &self.target.resumes_in
            && let (checkpoint, results) = divider.earlier_progress().await
            && let Some(screened) = Screened::from_checkpoint(checkpoint, store)
        {
            self.names.screened = screened;
            for result in results {
                match result {
                    TaskResult::Segments(result) => drop(self.accept_segments(&result)?),
                    TaskResult::Items(result) => self.accept_walked(&result)?,
                    TaskResult::Copy(_) | TaskResult::Versions(_) => {}
                }
            }
        }
        if level == Level::Names && self.names.pack_count() >= LIST_FACTOR * divider.packs_min {
            self.screen_by_pack_list();
        }
        let (all, done) = (self.names.pack_totals(|_| true), self.screened_packs());
        self.progress.begin(Phase::Objects, all.0, all.1);
        self.progress.skip(done.0, done.1);
        let (target, progress) = (self.target, self.progress);
        let next = self.names.segments().next().map(|(segment, _)| segment);
        let mut work = SegmentsWork {
            packs: (all.0 - done.0) as usize,
            next,
            scan: self,
            level,
        };
        divide(divider, target, progress, &mut work).await
    }

    /// The number and the bytes of the intact packs.
    pub(in crate::verify) fn screened_packs(&self) -> (u64, u64) {
        self.names.pack_totals(|pack| self.names.screened.has_pack(pack))
    }

    /// Skips the writers that had ended before the pack list, if the store has all their packs that the list keeps.
    /// Their index segments could name no missing pack, because the list explains the absence of all others.
    fn screen_by_pack_list(&mut self) {
        let Some(lists) = &self.absences else { return };
        // The list has no lengths. An empty pack, as a crashed file system leaves it, needs none.
        let missing = lists
            .kept()
            .filter(|pack| self.names.pack_length(*pack).is_none_or(|length| length == 0));
        let incomplete: BTreeSet<Writer> = missing.map(|pack| pack.writer).collect();
        let mut screened = std::mem::take(&mut self.names.screened);
        for writer in self.names.writers_with_segments() {
            if lists.cover(writer) && !incomplete.contains(&writer) {
                // A range from the writer's first number joins the range of the writer before it.
                let (first, last) = (PackId::new(writer, 0), PackId::new(writer, u32::MAX));
                let end = |next: Option<PackId>| Some(pack_key(next.unwrap_or(last)));
                screened.packs.insert(pack_key(first), end(self.names.pack_after(last)));
                screened
                    .segments
                    .insert(pack_key(first), end(self.names.segment_after(last)));
            }
        }
        self.names.screened = screened;
    }

    /// Compares a batch's result with the listing. Returns the number and the bytes of its intact packs.
    fn accept_segments(&mut self, result: &SegmentsResult) -> Result<(u64, u64), FormatError> {
        let (mut packs, mut bytes) = (0, 0);
        for found in &result.segments {
            let (mut others, mut is_new) = (decode_ids(&found.others)?, false);
            for (pack, length) in PackList::decode(&found.intact)?.iter() {
                if self.names.pack_length(pack) != Some(length.into()) {
                    others.push(pack);
                } else if !self.names.screened.has_pack(pack) {
                    let next = self.names.pack_after(pack).map(pack_key);
                    self.names.screened.packs.insert(pack_key(pack), next);
                    (packs, bytes, is_new) = (packs + 1, bytes + u64::from(length), true);
                }
            }
            if is_new {
                self.names.screened.totals.frames += found.frames;
                self.names.screened.totals.pieces += found.pieces;
            }
            let spanned = others
                .iter()
                .filter(|pack| self.names.pack_length(**pack).is_some() && self.names.screened.has_pack(**pack));
            let spanned = Vec::from_iter(spanned.copied());
            self.names.screened.doubted.extend(spanned);
            let is_collected = |pack: &PackId| self.names.pack_length(*pack).is_none() && self.let_go().has(*pack);
            if others.iter().all(is_collected) {
                for segment in decode_ids(&found.segment)? {
                    let next = self.names.segment_after(segment).map(pack_key);
                    self.names.screened.segments.insert(pack_key(segment), next);
                }
            }
        }
        Ok((packs, bytes))
    }
}

struct SegmentsWork<'a, 's> {
    scan: &'a mut Scan<'s>,
    level: Level,
    /// The packs that this attempt has to screen.
    packs: usize,
    next: Option<PackId>,
}

impl DividedWork for SegmentsWork<'_, '_> {
    fn next_task(&mut self, workers: usize) -> Option<Task> {
        let names = &self.scan.names;
        let packs_max = if self.level.reads() {
            BATCH_PACKS_MAX
        } else {
            usize::MAX
        };
        let size = batch_size(self.packs, workers, packs_max);
        let (mut segments, mut packs) = (Vec::new(), 0);
        while let Some(segment) = self.next.filter(|_| !self.scan.progress.is_stopped()) {
            if !names.screened.has_segment(segment) {
                packs += names.packs_per_segment(segment.writer);
                if packs > size && !segments.is_empty() || segments.len() == BATCH_SEGMENTS_MAX {
                    break;
                }
                segments.push((segment, names.segment_length(segment)));
            }
            self.next = names.segment_after(segment);
        }
        let mut present = Runs::default();
        for writer in BTreeSet::from_iter(segments.iter().map(|(segment, _)| segment.writer)) {
            let packs = Vec::from_iter(names.packs_of(writer).take(NAMED_PACKS_MAX));
            if self.level.reads() && packs.len() < NAMED_PACKS_MAX {
                assert!(
                    packs.into_iter().all(|pack| present.push(pack)),
                    "the listing is sorted"
                );
            }
        }
        let mut encoded = Vec::new();
        present.encode(&mut encoded);
        (!segments.is_empty()).then(|| {
            Task::Segments(SegmentsTask {
                level: self.level.word().to_owned(),
                segments: encode_list(segments),
                present: encoded.into(),
            })
        })
    }

    fn accept(&mut self, result: TaskResult, by: RunBy) -> Result<(), FormatError> {
        let TaskResult::Segments(result) = result else {
            return Err(WRONG_KIND);
        };
        let (packs, bytes) = self.scan.accept_segments(&result)?;
        if by == RunBy::Helper || !self.level.reads() {
            self.scan.progress.skip(packs, bytes);
        }
        Ok(())
    }

    fn checkpoint(&self) -> Option<Bytes> {
        Some(
            self.scan
                .names
                .screened
                .to_checkpoint(self.scan.target.resumes_in.as_ref()?),
        )
    }
}

/// Runs one batch.
pub(super) async fn run(
    target: &Target,
    vault: &Vault,
    task: &SegmentsTask,
    progress: &Progress,
) -> Result<SegmentsResult> {
    let batch = &SegmentsBatch {
        target,
        vault,
        level: Level::of(&task.level).ok_or(WRONG_KIND)?,
        present: Runs::decode(&mut &task.present[..], "batch")?,
        reading: Semaphore::new(PACKS_AT_ONCE),
        progress,
    };
    let segments = Vec::from_iter(PackList::decode(&task.segments)?.iter());
    let are_small = segments.iter().all(|(_, length)| u64::from(*length) <= SMALL);
    let screened = stream::iter(segments).map(|(segment, _)| batch.segment(segment));
    let screened: Vec<_> = screened
        .buffer_unordered(if are_small { SMALL_AT_ONCE } else { 2 })
        .try_collect()
        .await?;
    Ok(SegmentsResult {
        segments: screened.into_iter().flatten().collect(),
    })
}

struct SegmentsBatch<'a> {
    target: &'a Target,
    vault: &'a Vault,
    level: Level,
    present: Runs,
    /// Bounds the packs in memory.
    reading: Semaphore,
    progress: &'a Progress,
}

impl SegmentsBatch<'_> {
    /// `None` if the index segment itself is not intact.
    async fn segment(&self, id: PackId) -> Result<Option<ScreenedSegment>> {
        let name = names::index_segment(id);
        let read = self.target.backend.read(&name, small::LENGTH_MAX).await;
        let entries = read.map_err(Error::from).and_then(|bytes| {
            small::check(self.vault.id, &name, &bytes)?;
            let entries = small::open_segment(self.vault, &name, &bytes)?;
            for entry in entries.iter().filter(|_| self.level.opens()) {
                Footer::decode(&entry.footer)?;
            }
            Ok(entries)
        });
        let Some(entries) = unless_damaged(entries)? else {
            return Ok(None);
        };
        let (mut intact, mut others, mut screened) = (Vec::new(), Vec::new(), ScreenedSegment::default());
        let check = |entry: IndexSegmentEntry| async move { (entry.pack, entry.length, self.pack(entry).await) };
        let mut checks = stream::iter(entries).map(check).buffer_unordered(PACKS_AT_ONCE);
        while let Some((pack, length, verdict)) = checks.next().await {
            match verdict?.filter(|verdict| verdict.faults.is_empty() && !verdict.segment_differs) {
                Some(verdict) => {
                    intact.push((pack, length));
                    screened.frames += verdict.frames;
                    screened.pieces += verdict.pieces;
                }
                None => others.push(pack),
            }
        }
        Ok(Some(ScreenedSegment {
            segment: encode_ids([id]),
            intact: encode_list(intact),
            others: encode_ids(others),
            ..screened
        }))
    }

    /// `None` if the pack cannot be read.
    async fn pack(&self, entry: IndexSegmentEntry) -> Result<Option<Verdict>> {
        if !self.level.reads() {
            return Ok(Some(Verdict::default()));
        }
        if !self.present.contains(entry.pack) && self.present.iter().any(|(writer, _)| writer == entry.pack.writer) {
            return Ok(None);
        }
        let _permit = self.reading.acquire().await;
        let depth = if self.level.opens() {
            Depth::Contents
        } else {
            Depth::Checks
        };
        let verdict = check_pack(self.target, entry.pack, entry.length, depth, Some(entry.footer)).await;
        unless_damaged(verdict.inspect(|_| self.progress.add_done(1, entry.length)))
    }
}

/// An unreadable object fails the batch. Otherwise a helper with a bad link would take all batches, and leave their objects to the job.
fn unless_damaged<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if FindingKind::of(&error).is_some_and(|kind| kind != FindingKind::Unreadable) => Ok(None),
        result => result.map(Some),
    }
}
