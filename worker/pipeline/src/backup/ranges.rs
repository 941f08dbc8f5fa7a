//! Divides a disk into ranges of segments. Other workers may read some of them.
//!
//! This worker takes ranges from the front, in order, and helpers take them from the back.
//! A range enters the recipe when all earlier ones have. So the helpers' results wait here as briefly as possible.

use std::ops::Range;
use std::sync::{Mutex, MutexGuard};

use tokio::sync::Notify;
use tresor_storage::recipe::RangeLeaf;

/// Segments in the smallest range that is worth a remote call: 1 GiB, one node of the recipe.
const RANGE_MIN: u64 = 256;
/// Segments in the largest range: 8 GiB, whose leaves take half a megabyte.
const RANGE_MAX: u64 = 2048;
/// Approximate ranges per worker. The final wait for a helper then lasts at most a quarter of its share.
const RANGES_EACH: u64 = 4;

#[derive(Debug)]
enum RangeState {
    Free,
    /// Being read locally, or finished.
    Taken,
    /// Being read by a helper.
    Away,
    Made(Vec<RangeLeaf>),
}

#[derive(Debug)]
struct State {
    ranges: Vec<(Range<u64>, RangeState)>,
    /// The first range that has not entered the recipe.
    next: usize,
}

#[derive(Debug)]
pub(super) enum Next {
    /// A range to read locally.
    Read(Range<u64>),
    /// The leaves of a range that a helper has read.
    Made(Vec<RangeLeaf>),
    End,
}

#[derive(Debug)]
pub(super) struct Ranges {
    state: Mutex<State>,
    news: Notify,
}

impl Ranges {
    /// A single range, as a helper has.
    pub(super) fn only(segments: Range<u64>) -> Self {
        Self::of(vec![segments])
    }

    pub(super) fn of_disk(segments: u64, helpers: usize) -> Self {
        let readers = helpers as u64 + 1;
        let each = (segments / (readers * RANGES_EACH)).clamp(RANGE_MIN, RANGE_MAX) / RANGE_MIN * RANGE_MIN;
        if helpers == 0 || segments < 2 * each {
            return Self::only(0..segments);
        }
        let ranges = (0..segments.div_ceil(each)).map(|range| range * each..((range + 1) * each).min(segments));
        Self::of(ranges.collect())
    }

    fn of(ranges: Vec<Range<u64>>) -> Self {
        let ranges = ranges.into_iter().filter(|range| !range.is_empty());
        Self {
            state: Mutex::new(State {
                ranges: ranges.map(|range| (range, RangeState::Free)).collect(),
                next: 0,
            }),
            news: Notify::new(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic while held")
    }

    /// Returns the next range, and waits if a helper is still reading it. Only one task may call this.
    pub(super) async fn next(&self) -> Next {
        loop {
            {
                let mut state = self.state();
                let at = state.next;
                let Some((range, standing)) = state.ranges.get_mut(at) else {
                    return Next::End;
                };
                match std::mem::replace(standing, RangeState::Taken) {
                    RangeState::Away => *standing = RangeState::Away,
                    RangeState::Made(leaves) => {
                        state.next += 1;
                        return Next::Made(leaves);
                    }
                    RangeState::Free | RangeState::Taken => {
                        let range = range.clone();
                        state.next += 1;
                        return Next::Read(range);
                    }
                }
            }
            // `notify_one` stores a permit, so a notification just before this wait is not lost.
            self.news.notified().await;
        }
    }

    /// The number of free ranges, not counting the next one.
    pub(super) fn spare(&self) -> usize {
        let state = self.state();
        let free = |(_, standing): &&(Range<u64>, RangeState)| matches!(standing, RangeState::Free);
        state.ranges[state.next..].iter().skip(1).filter(free).count()
    }

    /// Takes the last free range for a helper. The next range is always left to this worker.
    pub(super) fn take_last(&self) -> Option<(usize, Range<u64>)> {
        let mut state = self.state();
        let first = state.next + 1;
        let free = |(_, standing): &(Range<u64>, RangeState)| matches!(standing, RangeState::Free);
        let at = state.ranges.iter().rposition(free).filter(|at| *at >= first)?;
        let (range, standing) = &mut state.ranges[at];
        *standing = RangeState::Away;
        Some((at, range.clone()))
    }

    /// Frees a range that a helper did not finish.
    pub(super) fn give_back(&self, at: usize) {
        self.state().ranges[at].1 = RangeState::Free;
        self.news.notify_one();
    }

    pub(super) fn made(&self, at: usize, leaves: Vec<RangeLeaf>) {
        self.state().ranges[at].1 = RangeState::Made(leaves);
        self.news.notify_one();
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    async fn read(ranges: &Ranges) -> Range<u64> {
        match ranges.next().await {
            Next::Read(range) => range,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_disk_is_cut_at_nodes_of_its_recipe_and_a_small_one_is_not_cut() {
        let count = |segments, helpers| Ranges::of_disk(segments, helpers).state().ranges.len();
        assert_eq!(count(10_000, 0), 1);
        assert_eq!(count(511, 3), 1);
        assert_eq!(count(512, 3), 2);
        assert_eq!(count(0, 3), 0);
        // 4 TiB for four readers: the largest ranges.
        assert_eq!(count(1 << 20, 3), 512);
        for (range, _) in &Ranges::of_disk(5000, 1).state().ranges {
            assert_eq!(range.start % RANGE_MIN, 0);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_ranges_come_in_order_whoever_read_them() {
        let ranges = Ranges::of_disk(1024, 1);
        assert_eq!(read(&ranges).await, 0..256);
        let (last, range) = ranges.take_last().unwrap();
        assert_eq!(range, 768..1024);
        let (third, range) = ranges.take_last().unwrap();
        assert_eq!(range, 512..768);
        assert_eq!(ranges.take_last(), None, "the next one is this worker's");
        ranges.made(last, vec![RangeLeaf::Hole; 256]);
        assert_eq!(read(&ranges).await, 256..512);
        // A helper has the third range, so the last one waits for it.
        let waited = tokio::time::timeout(std::time::Duration::from_millis(20), ranges.next()).await;
        assert!(waited.is_err());
        ranges.made(third, vec![RangeLeaf::Hole; 256]);
        assert!(matches!(ranges.next().await, Next::Made(_)));
        assert!(matches!(ranges.next().await, Next::Made(_)));
        assert!(matches!(ranges.next().await, Next::End));
    }

    #[tokio::test]
    async fn a_range_that_another_worker_gave_back_is_read_here() {
        let ranges = Ranges::of_disk(512, 1);
        let (at, range) = ranges.take_last().unwrap();
        assert_eq!(read(&ranges).await, 0..256);
        ranges.give_back(at);
        assert_eq!(read(&ranges).await, range);
        assert!(matches!(ranges.next().await, Next::End));
    }
}
