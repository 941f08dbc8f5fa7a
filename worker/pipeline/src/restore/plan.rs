//! Decides which bytes of which packs to fetch. Pure.

use std::collections::BTreeMap;
use std::ops::Range;

use tresor_storage::bounds::{GRAIN, READ_REQUEST_MAX, SEGMENT};
use tresor_storage::ids::{Location, PackId};
use tresor_storage::recipe::{Child, Entry, Part};
use tresor_worker_host::extent::Extent;

/// A gap up to this length is always read through, because a request's own bytes and time cost as much.
const GAP_MIN: u64 = 16 << 10;
/// A plan may have one request for so many restored bytes, beside each pack's first. With headers and recipes, a GiB then takes under 1,000.
const BYTES_FOR_A_REQUEST: u64 = 3 << 19;

/// A chunk, or a part of one, to restore at a disk offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WantedChunk {
    pub(crate) offset: u64,
    pub(crate) part: Part,
}

impl WantedChunk {
    pub(crate) fn bytes(&self) -> u64 {
        u64::from(self.part.grains) * u64::from(GRAIN)
    }
}

/// A frame with the chunks wanted from it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FrameRead {
    pub(crate) at: Location,
    /// Ascending by disk offset.
    pub(crate) wants: Vec<WantedChunk>,
    /// Set while `PendingFrames` holds the wanted chunks.
    pub(super) ticket: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PackRead {
    pub(crate) pack: PackId,
    pub(crate) range: Range<u64>,
    /// Ascending, inside the range.
    pub(crate) frames: Vec<FrameRead>,
}

/// Groups the wanted chunks by pack and frame. Joins frames into one request if their gap is short, and never above `merge_gap`.
/// Requests follow the order in which the disk first needs their packs, so a target is written roughly from start to end.
pub(crate) fn plan_reads(wants: &[WantedChunk], merge_gap: u64) -> Vec<PackRead> {
    let mut packs: BTreeMap<PackId, (usize, BTreeMap<u32, FrameRead>)> = BTreeMap::new();
    for (position, want) in wants.iter().enumerate() {
        let (_, frames) = packs
            .entry(want.part.hint.pack)
            .or_insert_with(|| (position, BTreeMap::new()));
        let frame = frames.entry(want.part.hint.frame_offset).or_insert_with(|| FrameRead {
            at: want.part.hint,
            wants: Vec::new(),
            ticket: None,
        });
        frame.wants.push(*want);
    }
    let mut ordered: Vec<_> = packs
        .into_iter()
        .map(|(pack, (first, frames))| (first, pack, frames))
        .collect();
    ordered.sort_by_key(|(first, ..)| *first);
    // Requests to a local store are cheap, and shorter ones save memory.
    let is_local = merge_gap == super::MERGE_GAP_LOCAL;
    let request_max = READ_REQUEST_MAX / if is_local { 2 } else { 1 };
    let merge_gap = match is_local {
        true => merge_gap,
        false => {
            let gaps = ordered.iter().flat_map(|(.., frames)| gaps_between(frames));
            let bytes: u64 = wants.iter().map(WantedChunk::bytes).sum();
            longest_gap_to_read(gaps.collect(), bytes / BYTES_FOR_A_REQUEST).min(merge_gap)
        }
    };
    let mut reads: Vec<PackRead> = Vec::new();
    for (_, pack, frames) in ordered {
        let mut open: Option<PackRead> = None;
        for frame in frames.into_values() {
            let start = u64::from(frame.at.frame_offset);
            let end = start + u64::from(frame.at.frame_length);
            match &mut open {
                Some(read)
                    if start <= read.range.end.saturating_add(merge_gap)
                        && end.max(read.range.end) - read.range.start <= request_max =>
                {
                    read.range.end = read.range.end.max(end);
                    read.frames.push(frame);
                }
                _ => reads.extend(open.replace(PackRead {
                    pack,
                    range: start..end,
                    frames: vec![frame],
                })),
            }
        }
        reads.extend(open);
    }
    reads
}

/// The bytes between neighbouring frames of a pack.
fn gaps_between(frames: &BTreeMap<u32, FrameRead>) -> impl Iterator<Item = u64> + '_ {
    let neighbours = frames.values().zip(frames.keys().skip(1));
    neighbours.map(|(frame, next)| u64::from(next - frame.at.frame_offset).saturating_sub(frame.at.frame_length.into()))
}

/// Spends the `requests` on skipping the longest gaps. That fetches the fewest bytes for this number of requests.
fn longest_gap_to_read(mut gaps: Vec<u64>, requests: u64) -> u64 {
    gaps.sort_unstable();
    let longest = gaps.into_iter().rev().nth(requests as usize);
    longest.unwrap_or(0).max(GAP_MIN)
}

/// The first `frames_max` frames that hold these leaves, and the number of leaves before the next frame.
/// A frame holds many leaves. Without read-ahead, each frame would cost a round trip to the store.
pub(super) fn first_frames(leaves: &[(u64, Option<Child>)], frames_max: usize) -> (Vec<Location>, usize) {
    let mut frames: Vec<Location> = Vec::new();
    for (count, (_, child)) in leaves.iter().enumerate() {
        let Some(Child { hint, .. }) = child else { continue };
        let is_same = |frame: &Location| (frame.pack, frame.frame_offset) == (hint.pack, hint.frame_offset);
        if frames.iter().any(is_same) {
            continue;
        }
        if frames.len() == frames_max {
            return (frames, count);
        }
        frames.push(*hint);
    }
    (frames, leaves.len())
}

/// Holes of a segment, cut at the disk's end.
pub(super) fn holes_of(segment: u64, length: u64, entries: &[Entry]) -> Vec<Extent> {
    let mut at = 0;
    let mut holes = Vec::new();
    for entry in entries {
        let end = at + u64::from(entry.grains()) * u64::from(GRAIN);
        if let Entry::Hole { .. } = entry {
            holes.push(Extent {
                offset: segment * SEGMENT + at,
                length: end.min(length) - at,
            });
        }
        at = end;
    }
    holes
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tresor_storage::ids::{ClusterId, PartId, Writer};
    use tresor_vocabulary::ids::SessionId;

    use super::*;
    use tresor_storage::ids::ChunkId;

    #[test]
    fn a_frame_that_another_read_has_decoded_is_not_fetched_again() {
        let pending = crate::restore::pending::PendingFrames::default();
        let (inbox, receiver) = tokio::sync::mpsc::channel(1);
        let mut reads = plan_reads(&[want(0, 0, 0), want(0, 1, 4096)], u64::MAX);
        pending.add(&mut reads, &inbox);
        drop(inbox);
        let [first, second] = [0, 1].map(|at| reads[0].frames[at].clone());
        let taken = pending.claim_others(first.at);
        assert_eq!(taken[0].0.wants, [want(0, 0, 0)]);
        assert_eq!(pending.claim(first), None);
        assert!(pending.claim_others(second.at).is_empty(), "the inbox is full");
        let rest = pending.narrow(reads.remove(0)).expect("one frame is left");
        assert_eq!(rest.range.start, u64::from(second.at.frame_offset));
        assert!(pending.claim(second).is_some() && !receiver.is_closed());
        drop(taken);
        assert!(receiver.is_closed());
    }

    #[test]
    fn requests_to_a_local_store_are_shorter() {
        let wants = Vec::from_iter((0..80).map(|frame| want(0, frame * 100_000, u64::from(frame) << 20)));
        assert_eq!(plan_reads(&wants, crate::restore::MERGE_GAP_REMOTE).len(), 1);
        assert_eq!(plan_reads(&wants, crate::restore::MERGE_GAP_LOCAL).len(), 2);
    }

    fn want(seq: u32, frame: u32, offset: u64) -> WantedChunk {
        let writer = Writer {
            cluster: ClusterId(1),
            session: SessionId(1),
            part: PartId(1),
        };
        let hint = Location {
            pack: PackId { writer, seq },
            frame_offset: frame,
            frame_length: 100_000,
            place: 0,
        };
        WantedChunk {
            offset,
            part: Part {
                of: 4,
                from: 0,
                grains: 4,
                id: ChunkId([0; 32]),
                hint,
            },
        }
    }

    proptest! {
        #[test]
        fn every_want_is_in_exactly_one_request_that_covers_it(
            wanted in prop::collection::vec((0..4_u32, 0..300_u32, 0..1_000_000_u64), 0..200),
            gap in 0..3_000_000_u64,
        ) {
            let wants: Vec<_> = wanted.iter().map(|(seq, frame, offset)| want(*seq, frame * 100_000, *offset)).collect();
            let reads = plan_reads(&wants, gap);
            let mut found: Vec<WantedChunk> = Vec::new();
            for read in &reads {
                prop_assert!(read.range.end - read.range.start <= READ_REQUEST_MAX);
                for frame in &read.frames {
                    let (start, end) = (u64::from(frame.at.frame_offset), u64::from(frame.at.frame_offset + frame.at.frame_length));
                    prop_assert!(read.range.start <= start && end <= read.range.end);
                    prop_assert!(frame.wants.iter().all(|w| w.part.hint.pack == read.pack && w.part.hint.frame_offset == frame.at.frame_offset));
                    found.extend(&frame.wants);
                }
            }
            let key = |w: &WantedChunk| (w.part.hint, w.offset);
            let mut expected = wants.clone();
            expected.sort_by_key(key);
            found.sort_by_key(key);
            prop_assert_eq!(found, expected);
        }
    }

    #[test]
    fn leaves_are_read_as_far_as_their_first_frames_go() {
        let leaf = |segment, frame| {
            let Part { id, hint, .. } = want(0, frame, 0).part;
            (segment, Some(Child { id, hint, print: None }))
        };
        let leaves = [
            leaf(0, 7),
            leaf(1, 7),
            (2, None),
            leaf(3, 8),
            leaf(4, 7),
            leaf(5, 9),
            leaf(6, 8),
        ];
        let frames = |max| {
            let (frames, count) = first_frames(&leaves, max);
            let frames: Vec<u32> = frames.iter().map(|frame| frame.frame_offset).collect();
            (frames, count)
        };
        assert_eq!(frames(1), (vec![7], 3));
        assert_eq!(frames(2), (vec![7, 8], 5));
        assert_eq!(frames(9), (vec![7, 8, 9], 7));
    }

    #[test]
    fn the_requests_that_the_data_allow_skip_the_longest_gaps() {
        let frames = [0, 200_000, 900_000, 1_300_000];
        let fetched = |chunks_a_frame: u64| {
            let wants = frames.map(|frame| (0..chunks_a_frame).map(move |chunk| want(0, frame, chunk)));
            let reads = plan_reads(
                &Vec::from_iter(wants.into_iter().flatten()),
                crate::restore::MERGE_GAP_REMOTE,
            );
            Vec::from_iter(reads.into_iter().map(|read| read.range))
        };
        assert_eq!(fetched(1).len(), 1);
        assert_eq!(fetched(24), [0..300_000, 900_000..1_400_000]);
        assert_eq!(fetched(100).len(), 4);
    }

    #[test]
    fn neighbours_are_fetched_together_and_far_ones_apart() {
        let wants = [want(0, 0, 0), want(0, 100_000, 1), want(0, 5_000_000, 2), want(1, 0, 3)];
        let reads = plan_reads(&wants, 1000);
        let ranges: Vec<_> = reads.iter().map(|r| (r.pack.seq, r.range.clone())).collect();
        assert_eq!(ranges, [(0, 0..200_000), (0, 5_000_000..5_100_000), (1, 0..100_000)]);
    }
}
