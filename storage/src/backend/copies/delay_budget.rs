//! Measures how long each store has delayed an attempt. Pure.
//!
//! A store delays it while a caller waits for a request that other stores have answered, and the fastest store has no request in flight.
//! So a slightly slower store stays, however much is written. A hung store is dropped once it has used up [`PATIENCE`].

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// Total delay that one store may cause in an attempt.
pub(super) const PATIENCE: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct DelayTracker {
    /// Blocked callers.
    waiting: u32,
    /// Requests that no store has answered yet.
    open: u32,
    late: BTreeMap<u16, StoreDelay>,
}

/// A store with pending requests that other stores have answered.
#[derive(Debug, Default)]
struct StoreDelay {
    questions: u32,
    /// Start of the current delay.
    since: Option<Instant>,
    spent: Duration,
}

impl DelayTracker {
    fn change(&mut self, now: Instant, change: impl FnOnce(&mut Self)) {
        for late in self.late.values_mut() {
            late.spent += late.since.take().map_or(Duration::ZERO, |since| now - since);
        }
        change(self);
        let is_held = self.waiting > 0 && self.open == 0;
        for late in self.late.values_mut().filter(|late| is_held && late.questions > 0) {
            late.since = Some(now);
        }
    }

    /// Adds an earlier delay to a store's total.
    pub(super) fn add(&mut self, store: u16, spent: Duration) {
        self.late.entry(store).or_default().spent += spent;
    }

    pub(super) fn begin_to_wait(&mut self, now: Instant) {
        self.change(now, |all| all.waiting += 1);
    }

    /// A caller stops waiting.
    pub(super) fn go_on(&mut self, now: Instant) {
        self.change(now, |all| all.waiting -= 1);
    }

    /// A request goes out to the stores.
    pub(super) fn ask(&mut self, now: Instant) {
        self.change(now, |all| all.open += 1);
    }

    /// The first store has answered, or the request was cancelled. `late` are the stores that are still pending.
    pub(super) fn answer(&mut self, now: Instant, late: impl IntoIterator<Item = u16>) {
        self.change(now, |all| {
            all.open -= 1;
            for store in late {
                all.late.entry(store).or_default().questions += 1;
            }
        });
    }

    /// A late store has answered, or its request was cancelled.
    pub(super) fn settle(&mut self, now: Instant, store: u16) {
        self.change(now, |all| {
            if let Some(late) = all.late.get_mut(&store) {
                late.questions -= 1;
            }
        });
    }

    /// The store's remaining delay budget.
    pub(super) fn left(&self, now: Instant, store: u16) -> Duration {
        let spent = self.late.get(&store).map_or(Duration::ZERO, |late| {
            late.spent + late.since.map_or(Duration::ZERO, |since| now - since)
        });
        PATIENCE.saturating_sub(spent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_time_counts_in_which_somebody_waits_for_late_stores_alone() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut holdup = DelayTracker::default();
        let spent = |holdup: &DelayTracker, seconds| (PATIENCE - holdup.left(at(seconds), 2)).as_secs();
        holdup.ask(at(0));
        holdup.answer(at(1), [2]);
        assert_eq!(spent(&holdup, 3), 0, "nobody waits");
        holdup.begin_to_wait(at(3));
        assert_eq!(spent(&holdup, 5), 2);
        // Another request goes to the fastest store.
        holdup.ask(at(5));
        assert_eq!(spent(&holdup, 9), 2);
        // The delays of two concurrent late requests count once.
        holdup.answer(at(9), [2]);
        assert_eq!(spent(&holdup, 10), 3);
        holdup.settle(at(10), 2);
        assert_eq!(spent(&holdup, 12), 5);
        holdup.settle(at(12), 2);
        assert_eq!(spent(&holdup, 20), 5);
        assert_eq!(holdup.left(at(20), 1), PATIENCE, "another store");
        holdup.ask(at(20));
        holdup.answer(at(20), [2]);
        assert_eq!(holdup.left(at(60), 2), Duration::ZERO);
        holdup.go_on(at(60));
    }

    #[test]
    fn what_a_store_took_before_counts_too() {
        let (now, mut holdup) = (Instant::now(), DelayTracker::default());
        holdup.add(2, Duration::from_secs(4));
        assert_eq!(holdup.left(now, 2), PATIENCE - Duration::from_secs(4));
    }
}
