//! The worker's clock for a lease. Pure: callers pass instants of the monotonic clock.
//!
//! The coordinator counts a lease from when it *received* the last renewal. The worker counts from when it *sent* the renewal, which is earlier.
//! So the lease ends first on the worker, however long the reply took. The worker also leaves the last tenth of the term unused.
//! That margin covers clock drift (under 1 % unless a clock is broken) and disk writes in flight.
//!
//! When this clock says that the lease has expired, the next step depends on what the attempt changes:
//! - **A backup, a verify, a catalogue and most garbage collection steps continue.** They change only the store, and their object names contain
//!   a unique number. Their result counts only if the log accepts the lease's epoch. So the log fences an attempt that lost its lease, whatever
//!   any clock says. Stopping it would only waste its work when a coordinator was unreachable for a minute.
//! - **A restore and a claim stop.** The log cannot fence a disk write. When the coordinator ends the lease, the next attempt may finish the same
//!   disk, and the VM may start. A later write of the first attempt would corrupt that VM. (Concurrent writes do no harm, because both attempts
//!   restore the same bytes.) A store cannot fence a claim either. A late claim would lock out the cluster for which the next attempt claimed it.
//! - **A deletion stops too**, including that of garbage collection. After the next attempt, somebody may create another vault at the same location.
//!
//! One case remains: a suspended host or a paused VM does not count the time, and continues where it stopped. Its first heartbeat tells it that
//! the lease is gone. A write in flight almost always goes to a disk of the same host, because a restore is bound to its host.
//! On one host, the process stops the older attempt and waits for it. A lock on its directory excludes other processes.

use std::time::Duration;

use tokio::time::Instant;

/// The safety margin is the term divided by this.
const KEPT_BACK: u32 = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LeaseClock {
    /// When the request that obtained or renewed the lease was sent.
    since: Instant,
    term: Duration,
}

impl LeaseClock {
    /// A lease granted for a request sent at `asked`. The long poll counts as part of the term, so renew the lease as soon as it arrives.
    pub(super) fn granted(asked: Instant, term: Duration) -> Self {
        Self { since: asked, term }
    }

    /// Records that the coordinator renewed the lease for a heartbeat sent at `sent`. Replies may arrive in any order.
    pub(super) fn renewed(&mut self, sent: Instant) {
        self.since = self.since.max(sent);
    }

    /// The instant from which another worker may have the job.
    pub(super) fn end(&self) -> Instant {
        self.since + self.term - self.term / KEPT_BACK
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TERM: Duration = Duration::from_secs(30);

    fn after(start: Instant, seconds: u64) -> Instant {
        start + Duration::from_secs(seconds)
    }

    #[test]
    fn a_lease_counts_from_the_request_and_ends_before_its_term() {
        let start = Instant::now();
        let clock = LeaseClock::granted(start, TERM);
        assert_eq!(clock.end(), after(start, 27));
    }

    #[test]
    fn a_renewal_counts_from_when_it_was_sent_however_late_it_is_answered() {
        let start = Instant::now();
        let mut clock = LeaseClock::granted(start, TERM);
        // Sent after 10 s, answered after 26: the answer gives 11 s more, not 27.
        clock.renewed(after(start, 10));
        assert_eq!(clock.end(), after(start, 37));
    }

    #[test]
    fn an_answer_that_comes_late_takes_nothing_back() {
        let start = Instant::now();
        let mut clock = LeaseClock::granted(start, TERM);
        clock.renewed(after(start, 20));
        clock.renewed(after(start, 10));
        assert_eq!(clock.end(), after(start, 47));
    }

    #[test]
    fn a_lease_that_was_lost_by_the_clock_is_held_again_when_the_coordinator_says_so() {
        // A new leader gives every lease a full term, so an attempt that continued is not lost.
        let start = Instant::now();
        let mut clock = LeaseClock::granted(start, TERM);
        assert!(clock.end() <= after(start, 40));
        clock.renewed(after(start, 41));
        assert!(clock.end() > after(start, 42));
    }

    #[test]
    fn the_holders_end_comes_before_the_coordinators_for_any_delay() {
        let start = Instant::now();
        for sent in [0, 7, 13] {
            for delay in [0, 1, 5, 12] {
                let mut clock = LeaseClock::granted(start, TERM);
                clock.renewed(after(start, sent));
                // The coordinator counts from when the beat reached it.
                let theirs = after(start, sent + delay) + TERM;
                assert!(clock.end() + TERM / KEPT_BACK <= theirs, "sent {sent}, delay {delay}");
            }
        }
    }
}
