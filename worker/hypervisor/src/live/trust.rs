//! Safeguards against a wrong dirty bitmap, so that it costs extra reads but never data. Pure.
//!
//! A disk may be shrunk and regrown between two backups. Its bitmap then says "clean" where the data is gone. So every backup rechecks clean
//! ranges ([`UntrustedRanges`]). A second writer on shared storage also escapes the bitmap. So every backup compares [`samples`], and every
//! n-th one reads and compares everything ([`lies`]).

use std::ops::Range;

use tresor_storage::bounds::{GRAIN, SEGMENT};
use tresor_worker_host::extent::{self, Extent};

#[doc(hidden)]
pub use crate::released::live_trust::*;

/// The percentage and the maximum number of unchanged segments to compare. Six of seven backups detect a bitmap that misses 3 % of a large disk.
const SAMPLES_PERCENT: usize = 3;
const SAMPLES_MAX: usize = 64;

/// Collects the ranges to read although the bitmap marks them clean. Windows of the disk must be added in order.
///
/// ◆ Two kinds of segments are read again:
/// 1. Segments that are all zeros now, while the parent point has data there. A correct bitmap would mark them dirty.
/// 2. The last segment with clean data, and all later segments with data. Past its smallest size, a regrown disk has only zeros and new writes.
///    So any loss short of a full zero segment lies here, including the rest of the cluster at the smallest size.
#[derive(Debug, Default)]
pub struct UntrustedRanges {
    found: Vec<Extent>,
    /// Segments with data since the last clean data, that one included.
    tail: Vec<Extent>,
}

impl UntrustedRanges {
    /// Adds a window that is aligned to segments or ends with the disk. `allocated` and `changed` are sets.
    /// `parents` are the window's segments in which the parent point has data, in order.
    pub fn add(&mut self, window: Extent, allocated: &[Extent], changed: &[Extent], parents: &[u64]) {
        let (allocated, changed) = (within(allocated, window), within(changed, window));
        for segment in parents {
            let all = Extent::new(segment * SEGMENT, SEGMENT).clip(window);
            if !touches(&allocated, all) {
                self.found.push(all);
            }
        }
        let clean = extent::intersect(&allocated, &extent::complement(&changed, window));
        // In whole segments: the last one with clean data, and what has data behind it.
        let with_data = extent::align(&extent::union(&allocated, &changed), SEGMENT, window.end());
        let from = match clean.last() {
            Some(last) => {
                self.tail.clear();
                (last.end() - 1) / SEGMENT * SEGMENT
            }
            None => window.offset,
        };
        self.tail
            .extend(within(&with_data, Extent::between(from, window.end())));
    }

    /// The extents to read in addition to the changes, as a set.
    pub fn finish(self) -> Vec<Extent> {
        extent::normalise([self.found, self.tail].concat())
    }
}

fn within(set: &[Extent], window: Extent) -> Vec<Extent> {
    extent::intersect(set, &extent::normalise(vec![window]))
}

/// Whether a set overlaps an extent.
fn touches(set: &[Extent], of: Extent) -> bool {
    let first = set.partition_point(|extent| extent.end() <= of.offset);
    set.get(first).is_some_and(|extent| extent.offset < of.end())
}

/// The last complete segment in which the parent point has data, and which counts as unchanged.
///
/// ◆ QEMU caches where a raw file has data, and keeps that cache when the file shrinks. [`UntrustedRanges`] then sees no zeros.
/// But a shrunk disk has lost its end. So every backup compares this segment, and reads the parent's later ones in full.
pub fn last_clean(parents: &[u64], changed: &[Extent], size: u64) -> Option<u64> {
    parents
        .iter()
        .copied()
        .rfind(|segment| is_clean(*segment, changed, size))
}

fn is_clean(segment: u64, changed: &[Extent], size: u64) -> bool {
    segment < size / SEGMENT && !touches(changed, Extent::new(segment * SEGMENT, SEGMENT))
}

/// Chooses segments to compare with the parent point, spread evenly over the unchanged ones with data. `size` is the smaller of both disk sizes.
/// `draw` is random, so that each backup looks elsewhere.
pub fn samples(parents: &[u64], changed: &[Extent], size: u64, draw: u64) -> Vec<u64> {
    let clean: Vec<u64> = parents
        .iter()
        .copied()
        .filter(|segment| is_clean(*segment, changed, size))
        .collect();
    let count = (clean.len() * SAMPLES_PERCENT / 100).min(SAMPLES_MAX);
    let first = draw.checked_rem(clean.len() as u64).unwrap_or(0) as usize;
    (0..count)
        .map(|at| clean[(first + at * clean.len() / count) % clean.len()])
        .collect()
}

/// The ranges that a bitmap missed: a full read found them different from the parent point, but they are entirely clean.
/// `sizes` are the disk's old and new size. After a resize no bitmap is relied on from the smaller size's last segment on, so that part is ignored.
///
/// Differences are known per chunk. One changed byte changes its chunk and may shift later ones in its segment. So a partly dirty range passes.
pub fn lies(differing: &[Extent], changed: &[Extent], sizes: (u64, u64)) -> Vec<Extent> {
    let (before, now) = sizes;
    let end = match before == now {
        true => now,
        false => before.min(now) / SEGMENT * SEGMENT,
    };
    let named = extent::align(changed, u64::from(GRAIN), end);
    let in_segments = differing.iter().flat_map(|range| {
        let segments = range.offset / SEGMENT..range.end().min(end).div_ceil(SEGMENT);
        segments.map(move |segment| range.clip(Extent::between(segment * SEGMENT, ((segment + 1) * SEGMENT).min(end))))
    });
    extent::normalise(in_segments.filter(|range| !touches(&named, *range)).collect())
}

/// Splits a disk into windows of 1 GiB, one for each allocation query.
pub fn windows(size: u64) -> impl Iterator<Item = (Extent, Range<u64>)> {
    const WINDOW: u64 = 256;
    let segments = size.div_ceil(SEGMENT);
    (0..segments).step_by(WINDOW as usize).map(move |first| {
        let range = first..(first + WINDOW).min(segments);
        let extent = Extent::between(range.start * SEGMENT, (range.end * SEGMENT).min(size));
        (extent, range)
    })
}

/// The clean segments whose turn falls into these Unix seconds. Frequent backups thus compare the whole disk once in 30 days.
pub fn slice(parents: &[u64], changed: &[Extent], size: u64, seconds: Range<i64>) -> Vec<u64> {
    const PASS: i64 = 30 * 24 * 3600;
    let turn = |segment: u64| segment as i64 * PASS / size.div_ceil(SEGMENT).max(1) as i64;
    let is_due = |segment: &u64| (turn(*segment) - seconds.start).rem_euclid(PASS) < seconds.end - seconds.start;
    parents
        .iter()
        .copied()
        .filter(is_due)
        .filter(|segment| is_clean(*segment, changed, size))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const KIB: u64 = 1024;

    fn segment(number: u64) -> Extent {
        Extent::new(number * SEGMENT, SEGMENT)
    }

    /// Looks at a whole disk in one window.
    fn look(size: u64, allocated: &[Extent], changed: &[Extent], parents: &[u64]) -> Vec<Extent> {
        let mut suspicion = UntrustedRanges::default();
        suspicion.add(Extent::new(0, size), allocated, changed, parents);
        suspicion.finish()
    }

    #[test]
    fn what_was_lost_by_shrinking_and_growing_is_found() {
        // Ten segments of data. The disk was shrunk to three and a half, and grown. Then the guest wrote into the eighth.
        let size = 10 * SEGMENT;
        let written = Extent::new(7 * SEGMENT + 64 * KIB, 64 * KIB);
        let allocated = [Extent::new(0, 3 * SEGMENT + SEGMENT / 2), written];
        let parents: Vec<u64> = (0..10).collect();
        let found = look(size, &allocated, &[written], &parents);
        assert_eq!(
            found,
            [Extent::between(3 * SEGMENT, size)],
            "all from the smallest size's segment on"
        );
    }

    #[test]
    fn an_honest_bitmap_costs_one_segment_and_holes_of_the_parent_cost_nothing() {
        let size = 1000 * SEGMENT;
        let allocated = [segment(0), segment(5), Extent::new(20 * SEGMENT, 100)];
        assert_eq!(look(size, &allocated, &[], &[0, 5, 20]), [segment(20)]);
        assert_eq!(look(size, &[], &[], &[]), [], "an empty disk");
    }

    #[test]
    fn the_last_stretch_is_found_over_many_windows() {
        let mut suspicion = UntrustedRanges::default();
        let window = |number: u64| Extent::new(number * 4 * SEGMENT, 4 * SEGMENT);
        suspicion.add(window(0), &[segment(1)], &[], &[1]);
        suspicion.add(window(1), &[segment(6)], &[segment(6)], &[6]);
        suspicion.add(window(2), &[], &[], &[]);
        assert_eq!(suspicion.finish(), [segment(1), segment(6)]);
    }

    #[test]
    fn only_a_difference_that_no_bitmap_named_is_a_lie() {
        let size = 8 * SEGMENT;
        let changed = [Extent::new(100, 10)];
        // Its chunk has others in it.
        let chunk = Extent::new(0, 8 * u64::from(GRAIN));
        assert_eq!(lies(&[chunk], &changed, (size, size)), []);
        assert_eq!(lies(&[segment(2)], &changed, (size, size)), [segment(2)]);
        // Grown from within the third segment: from there on it was read anyway.
        let grown = lies(&[segment(1), segment(2), segment(7)], &[], (2 * SEGMENT + 5, size));
        assert_eq!(grown, [segment(1)]);
    }

    #[test]
    fn the_last_clean_segment_is_complete_and_untouched() {
        let changed = [Extent::new(5 * SEGMENT + 1, 1)];
        assert_eq!(last_clean(&[0, 3, 5, 6], &changed, 7 * SEGMENT - 1), Some(3));
        assert_eq!(last_clean(&[5], &changed, 7 * SEGMENT), None);
    }

    #[test]
    fn samples_cost_a_small_share_and_in_time_cover_all_unchanged_segments() {
        let all = |count: u64| (0..count).collect::<Vec<_>>();
        let changed = [Extent::new(7 * SEGMENT + 5, 1)];
        for (segments, count) in [(0, 0), (30, 0), (225, 6), (100_000, SAMPLES_MAX)] {
            assert_eq!(samples(&all(segments), &changed, segments * SEGMENT, 9).len(), count);
        }
        // The last segment is incomplete.
        let seen = (0..40).flat_map(|draw| samples(&all(225), &changed, 225 * SEGMENT - 1, draw));
        let seen: std::collections::BTreeSet<u64> = seen.collect();
        assert!(seen.into_iter().eq((0..224).filter(|segment| *segment != 7)));
    }

    #[test]
    fn windows_cover_a_disk_without_gaps() {
        for size in [1, SEGMENT, 256 * SEGMENT, 600 * SEGMENT + 7] {
            let mut at = 0;
            for (extent, segments) in windows(size) {
                assert_eq!((extent.offset, segments.start * SEGMENT), (at, at));
                at = extent.end();
            }
            assert_eq!(at, size);
        }
    }

    proptest! {
        #[test]
        fn nothing_that_shrinking_lost_is_inherited(
            parents in prop::collection::btree_set(0..12u64, 0..12),
            smallest in 0..12 * 16u64,
            written in prop::collection::vec((0..12 * 16u64, 1..40u64), 0..6),
        ) {
            let (size, unit) = (12 * SEGMENT, SEGMENT / 16);
            let smallest = smallest * unit;
            let full = extent::normalise(parents.iter().map(|number| segment(*number)).collect());
            let changed = written.iter().map(|(at, length)| Extent::between(at * unit, ((at + length) * unit).min(size)));
            let changed = extent::normalise(changed.collect());
            let kept = extent::intersect(&full, &extent::normalise(vec![Extent::between(0, smallest)]));
            let allocated = extent::union(&kept, &changed);
            let parents: Vec<u64> = parents.into_iter().collect();
            let read = extent::union(&changed, &look(size, &allocated, &changed, &parents));
            let lost = extent::intersect(&full, &extent::complement(&allocated, Extent::new(0, size)));
            prop_assert_eq!(extent::intersect(&lost, &read), lost);
        }
    }

    #[test]
    fn the_slices_of_thirty_days_cover_each_segment_once() {
        let all: Vec<u64> = (0..100).collect();
        let ticks = (0..30 * 24 * 12).map(|tick| 1_800_000_123 + tick * 300);
        let mut seen: Vec<u64> = ticks
            .flat_map(|at| slice(&all, &[], 100 * SEGMENT, at..at + 300))
            .collect();
        seen.sort_unstable();
        assert_eq!(seen, all);
    }
}
