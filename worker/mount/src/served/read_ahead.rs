//! Plans read-ahead. Pure.
//!
//! Clients read a disk in several sequential runs at once: a copy uses several connections, and a VM reads several files.
//! A read that begins where a run ends extends that run. The longer a run is, the more is prefetched.

use std::ops::Range;

/// Most runs that are tracked.
const RUNS: usize = 16;
/// How far from the end of a run a read may begin, since a client's requests arrive out of order.
const NEAR: u64 = 2 << 20;
/// The initial read-ahead window in bytes. It doubles with each further fetch.
const FIRST: u64 = 1 << 20;
/// The largest window of a run. A quarter of a disk's memory is enough to keep some frames in flight.
const MOST: u64 = 32 << 20;
/// A run of this length is a copy of the disk: a boot reads no file that large.
const COPY: u64 = 64 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Run {
    start: u64,
    end: u64,
    /// The end of the prefetched range.
    fetched: u64,
    /// The read-ahead window in bytes.
    window: u64,
    /// When the run was last read, for LRU eviction.
    turn: u64,
}

/// The runs of all clients of a disk.
#[derive(Debug, Default)]
pub(super) struct ReadAheadPlanner {
    runs: Vec<Run>,
    turn: u64,
}

/// The read-ahead decision for one read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ReadAheadDecision {
    /// What to fetch now. It may reach beyond the disk.
    pub(super) fetch: Range<u64>,
    /// The read belongs to a copy of the disk.
    pub(super) is_copy: bool,
}

impl ReadAheadPlanner {
    pub(super) fn note(&mut self, read: &Range<u64>) -> ReadAheadDecision {
        self.turn += 1;
        let goes_on = |run: &&mut Run| read.start.abs_diff(run.end) <= NEAR;
        // Take the nearest run, as two may be adjacent.
        let runs = self.runs.iter_mut().filter(goes_on);
        if let Some(run) = runs.min_by_key(|run| read.start.abs_diff(run.end)) {
            run.turn = self.turn;
            let is_copy = run.end - run.start >= COPY;
            if read.end <= run.end {
                return ReadAheadDecision { fetch: 0..0, is_copy };
            }
            run.end = read.end;
            let from = run.fetched.max(run.end);
            // Fetch again when half of the window was read.
            if from - run.end > run.window / 2 {
                return ReadAheadDecision { fetch: 0..0, is_copy };
            }
            run.window = (run.window * 2).clamp(FIRST, MOST);
            run.fetched = run.end + run.window;
            return ReadAheadDecision {
                fetch: from..run.fetched.max(from),
                is_copy,
            };
        }
        if self.runs.len() == RUNS {
            let oldest = (0..RUNS).min_by_key(|at| self.runs[*at].turn);
            self.runs.swap_remove(oldest.expect("there are some"));
        }
        self.runs.push(Run {
            start: read.start,
            end: read.end,
            fetched: read.end,
            window: 0,
            turn: self.turn,
        });
        ReadAheadDecision {
            fetch: 0..0,
            is_copy: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const READ: u64 = 256 << 10;

    /// Reads in turn. Returns what was fetched, in the order of the reads.
    fn fetched(starts: impl IntoIterator<Item = u64>) -> Vec<Range<u64>> {
        let mut ahead = ReadAheadPlanner::default();
        let noted = starts.into_iter().map(|start| ahead.note(&(start..start + READ)).fetch);
        noted.filter(|range| !range.is_empty()).collect()
    }

    #[test]
    fn a_run_is_fetched_ahead_without_gaps_and_ever_more_of_it() {
        let fetched = fetched((0..800).map(|number| number * READ));
        assert_eq!(fetched[0], 2 * READ..2 * READ + FIRST);
        for pair in fetched.windows(2) {
            assert_eq!(pair[0].end, pair[1].start);
        }
        let last = fetched.last().map_or(0, |last| last.end);
        assert!(last > 800 * READ && last <= 800 * READ + MOST);
        assert!(fetched.len() < 40, "few of them: {}", fetched.len());
    }

    #[test]
    fn reads_here_and_there_fetch_nothing() {
        assert!(fetched((0..100).map(|number| number * number % 101 * (50 << 20))).is_empty());
    }

    #[test]
    fn requests_that_overtake_each_other_and_runs_side_by_side_are_runs() {
        let (first, second) = (0, 10 << 30);
        let order = [1, 0, 3, 2, 5, 4, 7, 6, 9, 8];
        let both = order.iter().flat_map(|at| [first + at * READ, second + at * READ]);
        let fetched = fetched(both);
        assert!(fetched.iter().any(|range| range.start < second));
        assert!(fetched.iter().any(|range| range.start >= second));
    }

    #[test]
    fn a_copy_of_the_disk_is_known_as_one() {
        let mut ahead = ReadAheadPlanner::default();
        let copies = |ahead: &mut ReadAheadPlanner, start: u64| ahead.note(&(start..start + READ)).is_copy;
        assert!(!copies(&mut ahead, 0));
        let is_copy: Vec<bool> = (1..300).map(|number| copies(&mut ahead, number * READ)).collect();
        assert!(!is_copy[10] && is_copy[298]);
        assert!(!copies(&mut ahead, 50 << 30), "another read beside it is none");
    }
}
