//! Tracks the segments that are in flight.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard};

#[derive(Debug, Default)]
struct State {
    next: u64,
    flying: BTreeSet<u64>,
}

/// Numbers a backup's segments in start order. A segment is in flight until it passes the frame builder.
#[derive(Debug, Default)]
pub(super) struct Flight(Mutex<State>);

impl Flight {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no panic while held")
    }

    /// Registers a segment. Call this before its first lookup.
    pub(super) fn start(&self) -> u64 {
        let mut state = self.state();
        let number = state.next;
        state.next += 1;
        state.flying.insert(number);
        number
    }

    pub(super) fn pass(&self, number: u64) {
        self.state().flying.remove(&number);
    }

    /// Every number below this was started.
    pub(super) fn started(&self) -> u64 {
        self.state().next
    }

    /// Every segment with a number below this has passed.
    pub(super) fn passed(&self) -> u64 {
        let state = self.state();
        state.flying.first().copied().unwrap_or(state.next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_segment_keeps_all_that_were_started_after_it_from_counting_as_passed() {
        let flight = Flight::default();
        let (slow, fast, last) = (flight.start(), flight.start(), flight.start());
        assert_eq!(flight.passed(), slow);
        flight.pass(fast);
        flight.pass(last);
        assert_eq!(flight.passed(), slow, "two have passed, but not the first");
        flight.pass(slow);
        assert_eq!(flight.passed(), flight.started());
        let next = flight.start();
        assert_eq!(flight.passed(), next);
    }
}
