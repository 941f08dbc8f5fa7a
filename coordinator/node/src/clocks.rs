//! This process's clocks, and the cluster's time that follows from them.

use std::sync::LazyLock;
use std::time::Instant;

use crate::state::State;
use crate::state::entry::Time;

/// The clocks of this process.
pub trait Clock: Send + Sync {
    /// Milliseconds since some moment before the first call: what [`Presence`](crate::lead::presence::Presence) counts in.
    fn monotonic_ms(&self) -> u64;

    /// The wall clock. It is for people, and decides how long a token is valid. The node stamps the log's entries.
    fn wall(&self) -> Time;

    /// Whether this is the node of a home. Its wall clock is the only one, so nobody has to confirm it, and late items follow it at once.
    fn is_of_home(&self) -> bool {
        false
    }

    /// The cluster's present time, roughly. It is the stamp of the newest entry, or the wall clock if that is later,
    /// because there may be no recent entry. While a person is asked about the clock, only stamps count.
    fn now(&self, state: &State) -> Time {
        if state.marks().clock_is_doubted() && !self.is_of_home() {
            state.now()
        } else {
            state.now().max(self.wall())
        }
    }
}

/// The monotonic clock of this process, milliseconds: what leases are counted with.
pub fn monotonic_ms() -> u64 {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    u64::try_from(START.elapsed().as_millis()).unwrap_or(u64::MAX)
}

/// The machine's clocks: the same as the node's.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemClock {
    /// Whether this is the node of a home.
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
