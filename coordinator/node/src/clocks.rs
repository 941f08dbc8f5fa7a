//! This process's clocks, and the cluster time derived from them.

use std::sync::LazyLock;
use std::time::Instant;

use tresor_coordinator_state::State;
use tresor_coordinator_state::entry::Time;

pub trait Clock: Send + Sync {
    /// Milliseconds since some moment before the first call. [`Presence`](tresor_coordinator_leader::presence::Presence) uses this time base.
    fn monotonic_ms(&self) -> u64;

    /// The wall clock, for display and for token expiry. Log entries get their timestamps from the node instead.
    fn wall(&self) -> Time;

    /// Whether the node runs in standalone mode. Its wall clock is then the only one: it needs no confirmation, and overdue items follow it at once.
    fn is_of_home(&self) -> bool {
        false
    }

    /// Approximates the cluster time: the later of the newest entry's timestamp and the wall clock, because there may be no recent entry.
    /// While a cluster's clock alarm waits for confirmation, only the timestamp counts.
    fn now(&self, state: &State) -> Time {
        if state.marks().clock_is_doubted() && !self.is_of_home() {
            state.now()
        } else {
            state.now().max(self.wall())
        }
    }
}

/// The monotonic clock of this process, in milliseconds. Leases are timed with it.
pub fn monotonic_ms() -> u64 {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    u64::try_from(START.elapsed().as_millis()).unwrap_or(u64::MAX)
}

/// The host's clocks, which the node uses too.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemClock {
    /// Whether the node runs in standalone mode.
    pub is_of_home: bool,
}

impl Clock for SystemClock {
    fn monotonic_ms(&self) -> u64 {
        monotonic_ms()
    }

    fn wall(&self) -> Time {
        jiff::Timestamp::now().into()
    }

    fn is_of_home(&self) -> bool {
        self.is_of_home
    }
}
