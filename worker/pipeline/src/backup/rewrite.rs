//! Decides which segments a backup stores again as a whole, so that the newest point stays cheap to read.
//!
//! Each night's changes go into new frames, and leave dead data in old ones. A restore fetches whole frames, so it grows slower by the night.
//! A backup has the disk at hand, and can restore the order without a download. It pays with space and uploads.
//! Lillibridge, Eshghi and Bhagwat describe that trade: "Improving Restore Speed for Backup Systems that Use Inline Chunk-Based
//! Deduplication", FAST 2013.
//!
//! Only changed segments are candidates, because the backup reads their leaves anyway. Age is no reason: it would multiply a quiet disk's space.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use jiff::Timestamp;
use tokio::sync::OnceCell;
use tresor_runtime::is_simulated;
use tresor_storage::ids::Location;
use tresor_storage::recipe::{NOWHERE, Tree};

use super::step::{NewLeaf, Run};

/// What each further frame costs a reader, in grains: a share of a request, and the dead data of other segments.
const FRAME_COST: u32 = 4;
/// A segment that wastes fewer grains is never costly, however little data it has.
const WASTE_MIN: u32 = 64;
/// A day's backups store at most one of so many segments again.
const SEGMENTS_FOR_ONE: i128 = 25;
/// The disks of the simulation have one short segment. It is stored again from its third frame on, without a budget.
const WASTE_IN_SIMULATION: u32 = 2 * FRAME_COST;
const DAY_SECONDS: i64 = 24 * 3600;
/// Segments whose presence is read at once: 16 GiB.
const WINDOW: u64 = 4096;

/// Whether a restore would fetch more than twice the segment's data.
pub(super) fn is_costly(leaf: &NewLeaf) -> bool {
    let data = leaf.data_grains();
    let cost = match &leaf.patched {
        Some(patched) => {
            let stored = patched.chunks().filter(|chunk| chunk.hint != NOWHERE);
            grains_to_read(stored.map(|chunk| (chunk.hint, chunk.of)))
        }
        None => grains_to_read(leaf.runs.iter().filter_map(|run| match run {
            Run::Stored { at, grains, .. } => Some((*at, *grains)),
            _ => None,
        })),
    };
    let waste_max = if is_simulated() {
        WASTE_IN_SIMULATION
    } else {
        data.max(WASTE_MIN)
    };
    cost + leaf.new_grains() > data + waste_max
}

/// Estimates the cost of reading chunks. Each frame counts from the first of them to the last; the rest may serve other segments.
fn grains_to_read(chunks: impl Iterator<Item = (Location, u8)>) -> u32 {
    let mut frames: BTreeMap<_, Range<u32>> = BTreeMap::new();
    for (at, grains) in chunks {
        let end = at.place + u32::from(grains);
        let span = frames.entry((at.pack, at.frame_offset)).or_insert(at.place..end);
        *span = span.start.min(at.place)..span.end.max(end);
    }
    frames.values().map(|span| span.end - span.start + FRAME_COST).sum()
}

/// How many of a disk's `segments` a backup may store again. `period` is the time since the parent, in Unix seconds.
///
/// Rounding the running total makes the shares of frequent backups add up, even if each is a fraction of a segment.
fn allowance(segments: u64, period: &Range<i64>) -> u64 {
    let earned =
        |time: i64| (i128::from(time) * i128::from(segments)).div_euclid(SEGMENTS_FOR_ONE * i128::from(DAY_SECONDS));
    let start = period.start.max(period.end - DAY_SECONDS);
    u64::try_from(earned(period.end) - earned(start)).unwrap_or(0)
}

/// The segments of one disk that a backup may still store again.
pub(super) struct RewriteBudget {
    parent: Arc<Tree>,
    period: Range<i64>,
    /// Computed on first use, because it reads all upper nodes of the parent.
    allowance: OnceCell<u64>,
    used: AtomicU64,
}

impl RewriteBudget {
    /// Both times are RFC 3339. Returns `None` if one does not parse.
    pub(super) fn new(parent: Arc<Tree>, parent_time: &str, time: &str) -> Option<Self> {
        let seconds = |text: &str| text.parse().ok().map(Timestamp::as_second);
        Some(Self {
            parent,
            period: seconds(parent_time)?..seconds(time)?,
            allowance: OnceCell::new(),
            used: AtomicU64::new(0),
        })
    }

    /// Returns whether the budget had room for one more segment.
    pub(super) async fn take(&self) -> bool {
        let compute = || async { allowance(self.segments_with_data().await, &self.period) };
        let allowance = *self.allowance.get_or_init(compute).await;
        let take = |used: u64| (used < allowance || is_simulated()).then_some(used + 1);
        self.used
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, take)
            .is_ok()
    }

    pub(super) fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// Segments below an unreadable node do not count. The backup stores them anyway.
    async fn segments_with_data(&self) -> u64 {
        let mut count = 0;
        for first in (0..self.parent.root().segments()).step_by(WINDOW as usize) {
            let present = self.parent.present(first..first + WINDOW).await;
            count += present.map_or(0, |present| present.len() as u64);
        }
        count
    }
}

#[cfg(test)]
mod tests {
    use tresor_storage::ids::ChunkId;

    use super::*;

    /// A leaf whose chunks have 8 grains each, at these frames and places.
    fn leaf(chunks: impl Iterator<Item = (u32, u32)>) -> NewLeaf {
        let runs = chunks.map(|(frame_offset, place)| Run::Stored {
            grains: 8,
            id: ChunkId([0; 32]),
            at: Location {
                frame_offset,
                place,
                ..NOWHERE
            },
        });
        NewLeaf {
            id: ChunkId([0; 32]),
            print: None,
            runs: runs.collect(),
            patched: None,
            is_update: true,
        }
    }

    #[test]
    fn a_segment_is_costly_if_its_frames_are_mostly_dead() {
        assert!(!is_costly(&leaf((0..128).map(|chunk| (chunk / 24, chunk % 24 * 8)))));
        assert!(is_costly(&leaf((0..128).map(|chunk| (chunk / 8, chunk % 8 * 24)))));
        assert!(!is_costly(&leaf([(0, 0), (0, 40)].into_iter())), "it wastes little");
    }

    #[test]
    fn a_day_allows_four_percent_however_many_backups_it_has() {
        let begin = 1_800_000_123;
        for interval in [30, 3600, DAY_SECONDS] {
            let starts = (begin..begin + DAY_SECONDS).step_by(interval as usize);
            let allowed: u64 = starts.map(|start| allowance(1000, &(start..start + interval))).sum();
            assert_eq!(allowed, 40, "every {interval} s");
        }
        assert_eq!(allowance(1000, &(begin..begin + 7 * DAY_SECONDS)), 40);
        assert_eq!(allowance(1000, &(begin..begin - DAY_SECONDS)), 0, "the clock went back");
    }
}
