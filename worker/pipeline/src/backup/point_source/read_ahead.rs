//! Reads a point's disk from start to end, with the requests that a restore would plan.
//!
//! A backup needs the segments in order, but one frame may serve segments that lie far apart. So a fetched frame's chunks wait in memory
//! for their segments. This is only an optimisation: the caller reads a segment chunk by chunk if it is incomplete here.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use tresor_storage::Result;
use tresor_storage::bounds::SEGMENT;
use tresor_storage::ids::PackId;
use tresor_storage::recipe::{Root, Tree};
use tresor_storage::seal::FrameKind;
use tresor_storage::vault::{VaultReader, open_pieces};
use tresor_worker_host::blocking::blocking;

use crate::restore::MERGE_GAP_REMOTE;
use crate::restore::pipeline::{check_wants, lead_on, wants_of};
use crate::restore::plan::{PackRead, WantedChunk, plan_reads};

/// The plaintext that the concurrently read disks of a point may hold together. Half of it is fetched at once.
pub(super) const MEMORY: u64 = 96 << 20;
/// The segments with data whose chunks are known in advance: 1 GiB.
const SEGMENTS_AHEAD: usize = 256;
/// A backup reads several segments at once, and some of them twice.
const SEGMENTS_BEHIND: usize = 4;
const REQUESTS: usize = 8;

/// Verified data, each with its offset on the disk.
pub(super) type Parts = Vec<(u64, Bytes)>;

#[derive(Default)]
struct Segment {
    missing: Vec<WantedChunk>,
    parts: Parts,
}

pub(super) struct ReadAhead {
    reader: Arc<VaultReader>,
    tree: Tree,
    /// The segments that will be read. `None`: all.
    only: Option<BTreeSet<u64>>,
    memory: u64,
    segments: BTreeMap<u64, Segment>,
    /// The first segment whose leaf was not read, and the first whose chunks were not requested.
    unplanned: u64,
    unfetched: u64,
}

impl ReadAhead {
    pub(super) fn new(reader: &Arc<VaultReader>, root: Root, only: Option<BTreeSet<u64>>, memory: u64) -> Self {
        Self {
            reader: Arc::clone(reader),
            tree: Tree::new(root, reader.vault().ids.clone(), Arc::clone(reader) as _),
            only,
            memory,
            segments: BTreeMap::new(),
            unplanned: 0,
            unfetched: 0,
        }
    }

    /// Frees all memory. The next read may begin at the disk's start again.
    pub(super) fn rewind(&mut self) {
        (self.segments, self.unplanned, self.unfetched) = (BTreeMap::new(), 0, 0);
    }

    /// All data of a segment, or `None` if some are not at hand. Damage is no error here, because other copies may exist.
    pub(super) async fn segment(&mut self, number: u64) -> Result<Option<Parts>> {
        let first_kept = self.segments.range(..number).nth_back(SEGMENTS_BEHIND - 1);
        if let Some(first_kept) = first_kept.map(|(number, _)| *number) {
            self.segments = self.segments.split_off(&first_kept);
        }
        if number >= self.unfetched && self.only.as_ref().is_none_or(|only| only.contains(&number)) {
            self.plan(number).await?;
            self.fetch(number).await?;
        }
        let segment = self.segments.get(&number).filter(|segment| segment.missing.is_empty());
        Ok(segment.map(|segment| segment.parts.clone()))
    }

    /// Reads the leaves of the segments that follow `first`.
    async fn plan(&mut self, first: u64) -> Result<()> {
        let end = self.tree.root().segments();
        while self.unplanned < end && self.segments.range(first..).count() < SEGMENTS_AHEAD {
            let numbers = self.unplanned..end.min(self.unplanned + SEGMENTS_AHEAD as u64);
            if self
                .only
                .as_ref()
                .is_none_or(|only| only.range(numbers.clone()).next().is_some())
            {
                let planned = unless_lost(self.wants(numbers.clone()).await)?;
                for want in planned {
                    self.segments
                        .entry(want.offset / SEGMENT)
                        .or_default()
                        .missing
                        .push(want);
                }
            }
            self.unplanned = numbers.end;
        }
        Ok(())
    }

    async fn wants(&self, numbers: Range<u64>) -> Result<Vec<WantedChunk>> {
        let mut present = self.tree.present(numbers).await?;
        present.retain(|(number, _)| self.only.as_ref().is_none_or(|only| only.contains(number)));
        let read = |(number, child)| async move { (number, self.tree.read_leaf(number, child).await) };
        let mut leaves = stream::iter(Vec::from_iter(present.into_iter().map(read))).buffered(2 * REQUESTS);
        let mut wants = Vec::new();
        while let Some((number, leaf)) = leaves.next().await {
            wants.extend(wants_of(number, &leaf?.entries));
        }
        lead_on(&self.reader, &mut wants).await?;
        Ok(wants)
    }

    /// Fetches the frames of the next segments, from `first` on.
    async fn fetch(&mut self, first: u64) -> Result<()> {
        // Concurrent reads arrive a little out of order.
        let start = self.unfetched.max(first.saturating_sub(SEGMENTS_BEHIND as u64));
        let (end, wants) = next_batch(self.segments.range(start..), first, self.memory);
        let reads = plan_reads(&wants, MERGE_GAP_REMOTE).into_iter();
        let reads = Vec::from_iter(reads.map(|read| fetch(Arc::clone(&self.reader), read)));
        let mut reads = stream::iter(reads).buffer_unordered(REQUESTS);
        let mut fetched = BTreeMap::new();
        while let Some(parts) = reads.next().await {
            fetched.extend(unless_lost(parts)?);
        }
        for (_, segment) in self.segments.range_mut(start..) {
            let take = |want: &WantedChunk| fetched.remove_entry(&want.offset);
            segment.parts.extend(segment.missing.iter().filter_map(take));
            segment.parts.sort_by_key(|(offset, _)| *offset);
            let parts = &segment.parts;
            let is_there = |want: &WantedChunk| parts.binary_search_by_key(&want.offset, |(offset, _)| *offset).is_ok();
            segment.missing.retain(|want| !is_there(want));
        }
        self.unfetched = end;
        Ok(())
    }
}

/// The segment at which the next batch ends, and its chunks. It reaches beyond `first`, and fills half the `memory`.
/// Later segments get their chunks from the same frames, as far as the other half lasts.
fn next_batch<'a>(
    segments: impl Iterator<Item = (&'a u64, &'a Segment)> + Clone,
    first: u64,
    memory: u64,
) -> (u64, Vec<WantedChunk>) {
    let frame = |want: &WantedChunk| -> (PackId, u32) { (want.part.hint.pack, want.part.hint.frame_offset) };
    let parts = segments.clone().flat_map(|(_, segment)| &segment.parts);
    let mut held: u64 = parts.map(|(_, data)| data.len() as u64).sum();
    let (mut end, mut batch) = (first + 1, 0);
    let (mut wants, mut frames) = (Vec::new(), BTreeSet::new());
    for (number, segment) in segments {
        let is_in_batch = *number <= first || batch < memory / 2;
        if is_in_batch {
            end = end.max(number + 1);
            frames.extend(segment.missing.iter().map(frame));
        }
        for want in &segment.missing {
            if is_in_batch || held < memory && frames.contains(&frame(want)) {
                held += want.bytes();
                batch += want.bytes();
                wants.push(*want);
            }
        }
    }
    (end, wants)
}

/// The wanted chunks of a request, without those of damaged frames. They are copies, so that their frames can be freed.
async fn fetch(reader: Arc<VaultReader>, read: PackRead) -> Result<Parts> {
    let (keys, bytes) = reader.part(read.pack, read.range.clone()).await?;
    let open = move || {
        let mut parts = Parts::new();
        for frame in &read.frames {
            let start = (u64::from(frame.at.frame_offset) - read.range.start) as usize;
            let sealed = &bytes[start..start + frame.at.frame_length as usize];
            let checked = open_pieces(&keys, FrameKind::Data, sealed)
                .and_then(|pieces| check_wants(&reader, &pieces, frame, &mut BTreeSet::new()));
            let copy = |(offset, data): (u64, Bytes)| (offset, Bytes::copy_from_slice(&data));
            parts.extend(checked.into_iter().flatten().map(copy));
        }
        parts
    };
    Ok(blocking(open).await)
}

fn unless_lost<T: Default>(read: Result<T>) -> Result<T> {
    match read {
        Err(error) if error.is_lost() || error.is_unseen() => Ok(T::default()),
        read => read,
    }
}
