//! Decides what to do with each segment of a disk. Pure.

use std::ops::Range;

use tresor_storage::bounds::{GRAIN, SEGMENT};
use tresor_worker_host::extent::Extent;

use super::Changes;

/// Unallocated gaps shorter than this are read through: one long read is cheaper than two short ones.
const GAP_READ_THROUGH: u64 = 64 << 10;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum SegmentAction {
    Inherit,
    Hole,
    /// Read these ranges (bytes from the segment's start, ascending, disjoint); the rest reads as zeros.
    Read(Vec<Range<u64>>),
    /// The parent's segment with these ranges of grains changed.
    Recut(Vec<Range<u32>>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Planned {
    Segment(u64, SegmentAction),
    /// Consecutive unallocated segments. A large empty disk has millions, and none is worth a task.
    Holes(Range<u64>),
}

/// Merges consecutive holes. `todos` are in disk order.
pub(super) fn join_holes(todos: Vec<(u64, SegmentAction)>) -> Vec<Planned> {
    let mut joined: Vec<Planned> = Vec::new();
    for (segment, todo) in todos {
        match (joined.last_mut(), todo) {
            (Some(Planned::Holes(segments)), SegmentAction::Hole) => segments.end = segment + 1,
            (_, SegmentAction::Hole) => joined.push(Planned::Holes(segment..segment + 1)),
            (_, todo) => joined.push(Planned::Segment(segment, todo)),
        }
    }
    joined
}

/// Ranges of `extents` (ascending, disjoint) inside a segment, from the segment's start.
fn inside(extents: &[Extent], segment: u64, length: u64) -> impl Iterator<Item = Range<u64>> + '_ {
    let start = segment * SEGMENT;
    let first = extents.partition_point(move |e| e.offset + e.length <= start);
    extents[first..]
        .iter()
        .take_while(move |e| e.offset < start + length)
        .map(move |e| e.offset.max(start) - start..(e.offset + e.length).min(start + length) - start)
}

/// Plans a segment of `length` bytes for a read of all that is allocated.
pub(super) fn plan_read(allocated: &[Extent], segment: u64, length: u64) -> SegmentAction {
    let mut reads: Vec<Range<u64>> = Vec::new();
    for range in inside(allocated, segment, length) {
        match reads.last_mut() {
            Some(last) if range.start - last.end < GAP_READ_THROUGH => last.end = range.end,
            _ => reads.push(range),
        }
    }
    if reads.is_empty() {
        SegmentAction::Hole
    } else {
        SegmentAction::Read(reads)
    }
}

/// Plans a segment of `length` bytes if the disk's changes are known. The parent had `parent_size` bytes. `None` means to read it.
pub(super) fn plan_changed(changed: &[Extent], segment: u64, length: u64, parent_size: u64) -> Option<SegmentAction> {
    // The disk has another size, so its old last segment is another one. Inherit a segment only if the parent's has this length.
    if parent_size.saturating_sub(segment * SEGMENT).min(SEGMENT) != length {
        return None;
    }
    let grain = u64::from(GRAIN);
    let grains: Vec<_> = inside(changed, segment, length)
        .map(|range| (range.start / grain) as u32..range.end.div_ceil(grain) as u32)
        .collect();
    Some(if grains.is_empty() {
        SegmentAction::Inherit
    } else {
        SegmentAction::Recut(grains)
    })
}

/// The changed extents, if they are known and there is a parent to apply them to.
pub(super) fn usable_changes(changes: &Changes, has_parent: bool) -> Option<Vec<Extent>> {
    match changes {
        Changes::Only(extents) if has_parent => Some(tresor_worker_host::extent::normalise(extents.clone())),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn extent(offset: u64, length: u64) -> Extent {
        Extent { offset, length }
    }

    #[test]
    fn only_what_is_allocated_is_read_and_short_gaps_are_read_through() {
        let allocated = [
            extent(4096, 4096),
            extent(12288, 4096),
            extent(1 << 20, 4096),
            extent(SEGMENT - 10, 20),
        ];
        assert_eq!(
            plan_read(&allocated, 0, SEGMENT),
            SegmentAction::Read(vec![4096..16384, 1 << 20..(1 << 20) + 4096, SEGMENT - 10..SEGMENT])
        );
        assert_eq!(plan_read(&allocated, 1, SEGMENT), SegmentAction::Read(vec![0..10]));
        assert_eq!(plan_read(&allocated, 2, SEGMENT), SegmentAction::Hole);
    }

    #[test]
    fn neighbours_with_nothing_in_them_are_done_together() {
        let read = || SegmentAction::Read(vec![0..4096]);
        let todos = [
            SegmentAction::Hole,
            SegmentAction::Hole,
            read(),
            SegmentAction::Hole,
            SegmentAction::Inherit,
            read(),
        ];
        assert_eq!(
            join_holes((7..).zip(todos).collect()),
            [
                Planned::Holes(7..9),
                Planned::Segment(9, read()),
                Planned::Holes(10..11),
                Planned::Segment(11, SegmentAction::Inherit),
                Planned::Segment(12, read()),
            ]
        );
    }

    #[test]
    fn changes_become_grains_and_untouched_segments_are_inherited() {
        let size = 3 * SEGMENT;
        let changed = [extent(100, 1), extent(SEGMENT - 1, 2)];
        assert_eq!(
            plan_changed(&changed, 0, SEGMENT, size),
            Some(SegmentAction::Recut(vec![0..1, 1023..1024]))
        );
        assert_eq!(
            plan_changed(&changed, 1, SEGMENT, size),
            Some(SegmentAction::Recut(vec![0..1]))
        );
        assert_eq!(plan_changed(&changed, 2, SEGMENT, size), Some(SegmentAction::Inherit));
    }

    #[test]
    fn from_the_old_ends_segment_on_a_resized_disk_is_read() {
        // Grown: the old last segment was shorter.
        assert_eq!(plan_changed(&[], 1, SEGMENT, SEGMENT + 4096), None);
        assert_eq!(
            plan_changed(&[], 0, SEGMENT, SEGMENT + 4096),
            Some(SegmentAction::Inherit)
        );
        // Shrunk: the last segment is shorter than the parent's.
        assert_eq!(plan_changed(&[], 1, 4096, 2 * SEGMENT), None);
        // The same size, whole grains or not.
        assert_eq!(plan_changed(&[], 1, 4096, SEGMENT + 4096), Some(SegmentAction::Inherit));
        assert_eq!(plan_changed(&[], 1, 100, SEGMENT + 100), Some(SegmentAction::Inherit));
        assert_eq!(plan_changed(&[], 1, 104, SEGMENT + 100), None);
    }
}
