//! Collects the ranges of a disk that a restore could not write. They come in any order. Pure.

use super::Damage;

/// Most ranges kept. Beyond this, a new range is merged with its neighbour, including the intact data between them.
const RANGES_MAX: usize = 10_000;

/// Adds a range. Ranges stay in disk order, and adjacent ones with the same reason are merged.
pub(super) fn add(known: &mut Vec<Damage>, new: Damage) {
    let at = known.partition_point(|range| range.offset <= new.offset);
    known.insert(at, new);
    join_if_alike(known, at);
    if at > 0 {
        join_if_alike(known, at - 1);
    }
    if known.len() > RANGES_MAX {
        join(known, at.saturating_sub(1));
    }
}

fn join_if_alike(known: &mut Vec<Damage>, at: usize) {
    if let [first, next, ..] = &known[at..]
        && first.offset + first.length >= next.offset
        && first.why == next.why
    {
        join(known, at);
    }
}

/// Merges the range at `at` with the next one.
fn join(known: &mut Vec<Damage>, at: usize) {
    let next = known.remove(at + 1);
    let first = &mut known[at];
    first.length = first.length.max(next.offset + next.length - first.offset);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn collect(ranges: impl IntoIterator<Item = (u64, &'static str)>) -> Vec<Damage> {
        let mut known = Vec::new();
        for (offset, why) in ranges {
            let (length, why) = (10, why.to_owned());
            add(&mut known, Damage { offset, length, why });
        }
        known
    }

    proptest! {
        #[test]
        fn the_order_in_which_cores_find_damage_does_not_matter(
            found in Just(vec![(0, "a"), (10, "a"), (20, "a"), (30, "b"), (40, "b"), (60, "b")]).prop_shuffle(),
        ) {
            let known = collect(found);
            let known: Vec<_> = known.iter().map(|range| (range.offset, range.length, range.why.as_str())).collect();
            prop_assert_eq!(known, [(0, 30, "a"), (30, 20, "b"), (60, 10, "b")]);
        }
    }

    #[test]
    fn too_many_ranges_become_fewer_that_cover_them_all() {
        let first = (1..=RANGES_MAX as u64).map(|number| number * 100);
        let offsets: Vec<u64> = first.chain([0, 550, 530, 5_000_000]).collect();
        let known = collect(offsets.iter().map(|offset| (*offset, "a")));
        assert_eq!(known.len(), RANGES_MAX);
        for offset in offsets {
            let range = &known[known.partition_point(|range| range.offset <= offset) - 1];
            assert!(offset + 10 <= range.offset + range.length, "{offset}");
        }
    }
}
