//! Adapts a backup's compression level. A higher level is free while the disk, the network or a limit is the bottleneck, because cores are idle.

use std::time::{Duration, Instant};

use tresor_storage::vault::UploadPressure;

struct Level {
    zstd: i32,
    /// Relative CPU time. The first level takes 10.
    time: u64,
    /// MiB per core.
    memory: usize,
}

const fn level(zstd: i32, time: u64, memory: usize) -> Level {
    Level { zstd, time, memory }
}

/// Levels that are worth their time, the quickest first.
const LEVELS: [Level; 4] = [level(1, 10, 1), level(3, 16, 1), level(6, 40, 3), level(8, 65, 6)];
/// Memory for all cores, MiB.
const MEMORY_MAX: usize = 96;
/// The interval for sampling CPU utilisation.
const LOOK: Duration = Duration::from_millis(250);
/// One hung upload must not freeze the level for long. At 100 Mbit/s, two packs take 5.4 s.
const LOOK_MAX: Duration = Duration::from_secs(10);
/// Target CPU utilisation, in thousandths. The rest is a margin for estimation errors.
const BUSY_MAX: u64 = 850;
/// From this utilisation on, the CPU is the bottleneck.
const BUSY_ALWAYS: u64 = 950;

/// Chooses the level of each frame.
pub(super) struct LevelChooser {
    /// The configured level, if any.
    fixed: Option<i32>,
    /// A position in [`LEVELS`].
    level: usize,
    highest: usize,
    cores: usize,
    looked: Instant,
    /// The total CPU time at `looked`.
    worked: Duration,
    /// The time from `looked` to the next sample.
    pause: Duration,
}

impl LevelChooser {
    /// `worked` is the total CPU time of all cores until `now`.
    pub(super) fn new(fixed: Option<i32>, cores: usize, now: Instant, worked: Duration) -> Self {
        let fits = |level: &Level| level.memory * cores <= MEMORY_MAX;
        Self {
            fixed,
            level: 0,
            highest: LEVELS.iter().rposition(fits).unwrap_or(0),
            cores,
            looked: now,
            worked,
            pause: LOOK,
        }
    }

    /// Returns the zstd level for the next frame.
    pub(super) fn next(&mut self, now: Instant, worked: Duration, store: UploadPressure) -> i32 {
        if let Some(level) = self.fixed {
            return level;
        }
        let passed = now.saturating_duration_since(self.looked);
        if passed >= self.pause {
            let busy = busy(worked.saturating_sub(self.worked), passed, self.cores);
            self.level = choose(self.level, busy, store.is_behind).min(self.highest);
            (self.looked, self.worked) = (now, worked);
            // With a slow store, cores fill a pack in a burst and then wait. A sample shorter than one upload would overrate their load.
            self.pause = store.put_time.clamp(LOOK, LOOK_MAX);
        }
        LEVELS[self.level].zstd
    }
}

/// CPU utilisation, in thousandths.
fn busy(worked: Duration, passed: Duration, cores: usize) -> u64 {
    let all = passed.as_micros() * cores.max(1) as u128;
    let busy = worked.as_micros() * 1000 / all.max(1);
    u64::try_from(busy).unwrap_or(1000).min(1000)
}

/// The level that follows `now`. It assumes that all CPU time goes to compression.
fn choose(now: usize, busy: u64, store_is_behind: bool) -> usize {
    // If uploads are the bottleneck, they take longer than the second level does.
    let lowest = usize::from(store_is_behind);
    if busy >= BUSY_ALWAYS {
        return lowest;
    }
    let fits = |level: &usize| busy * LEVELS[*level].time <= BUSY_MAX * LEVELS[now].time;
    let next = (now + 1).min(LEVELS.len() - 1);
    (0..=next).rev().find(fits).unwrap_or(0).max(lowest)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// The level that the chooser converges to, given the CPU utilisation at the first level.
    fn settles_at(busy_at_first: u64) -> i32 {
        let (mut now, mut seen) = (0, Vec::new());
        while !seen.contains(&now) {
            seen.push(now);
            let busy = busy_at_first * LEVELS[now].time / LEVELS[0].time;
            now = choose(now, busy.min(1000), false);
        }
        assert_eq!(seen.last(), Some(&now), "it does not go back and forth: {seen:?}");
        LEVELS[now].zstd
    }

    #[test]
    fn idle_cores_compress_harder_and_busy_ones_do_not() {
        let levels: Vec<i32> = [0, 100, 200, 500, 600, 1000].into_iter().map(settles_at).collect();
        assert_eq!(levels, [8, 8, 6, 3, 1, 1]);
    }

    #[test]
    fn cores_that_became_busy_go_back_to_the_first_level_at_once() {
        assert_eq!(choose(3, 1000, false), 0);
        assert_eq!(choose(3, 1000, true), 1, "the store would be waited for anyway");
        assert_eq!(choose(0, 1000, true), 1);
    }

    #[test]
    fn time_is_shared_by_all_cores() {
        let second = Duration::from_secs(1);
        assert_eq!(busy(second, second, 4), 250);
        assert_eq!(busy(5 * second, second, 4), 1000, "long work counts when it ends");
        assert_eq!(busy(second, Duration::ZERO, 4), 1000);
    }

    #[test]
    fn a_level_that_a_person_set_stays() {
        let (begin, store) = (Instant::now(), UploadPressure::default());
        let mut chooser = LevelChooser::new(Some(19), 1, begin, Duration::ZERO);
        assert_eq!(chooser.next(begin + 2 * LOOK, Duration::ZERO, store), 19);
        let mut chooser = LevelChooser::new(None, 1, begin, Duration::ZERO);
        assert_eq!(chooser.next(begin, Duration::ZERO, store), 1);
        assert_eq!(chooser.next(begin + 2 * LOOK, Duration::ZERO, store), 3);
    }

    /// The levels of all frames of the last packs. One core fills a pack in 0.4 s at the first level, and then waits until the store has taken another one.
    fn levels_before_a_store(put_time: Duration) -> BTreeSet<i32> {
        const FRAMES: u32 = 100;
        let (mut now, mut worked) = (Instant::now(), Duration::ZERO);
        let mut chooser = LevelChooser::new(None, 1, now, worked);
        let (mut levels, mut is_behind) = (BTreeSet::new(), false);
        for pack in 0..20 {
            let taken = now + put_time;
            for _ in 0..FRAMES {
                let level = chooser.next(now, worked, UploadPressure { is_behind, put_time });
                levels.extend(Some(level).filter(|_| pack >= 10));
                let took = Duration::from_millis(40 * LEVELS[chooser.level].time) / FRAMES;
                (now, worked) = (now + took, worked + took);
            }
            is_behind = taken > now;
            now = now.max(taken);
        }
        levels
    }

    #[test]
    fn a_slow_store_gets_the_highest_level_that_keeps_it_busy_although_cores_work_in_bursts() {
        let levels = |ms| levels_before_a_store(Duration::from_millis(ms));
        assert_eq!(levels(5000), BTreeSet::from([8]));
        assert_eq!(levels(2700), BTreeSet::from([6]));
        assert_eq!(levels(1000), BTreeSet::from([3]));
        assert_eq!(levels(100), BTreeSet::from([1]));
    }
}
