//! The only place where tests of the gate use real time. `tests/tests/tidy/real_time.rs` enforces that.
//!
//! A time limit only catches a hang, except in the suite `deadlines`. `tests/suites.toml` lists the tests whose deadlines count there.

use std::fmt::Display;
use std::time::{Duration, Instant};

use crate::tier::{Tier, is_long};

/// A step that takes this long hangs. The steps of tests take seconds, also on a busy machine.
pub const HANG: Duration = Duration::from_secs(180);

/// A time limit: `deadline` in the suite `deadlines`, and at least [`HANG`] elsewhere.
pub fn limit(deadline: Duration) -> Duration {
    match Tier::current() {
        Tier::Deadlines => deadline,
        Tier::Gate | Tier::Long | Tier::Soak => deadline.max(HANG),
    }
}

/// The pauses and the time limit of a polling loop.
#[derive(Debug)]
pub struct Wait {
    begun: Instant,
    limit: Duration,
    pause: Duration,
}

impl Wait {
    /// Begins a wait that only a hang fails.
    pub fn begin() -> Self {
        Self::within(HANG)
    }

    /// Begins a wait whose time limit is [`limit`] of `deadline`.
    pub fn within(deadline: Duration) -> Self {
        Self {
            begun: Instant::now(),
            limit: limit(deadline),
            pause: Duration::from_millis(10),
        }
    }

    /// Sets the pause between two polls.
    pub fn every(self, pause: Duration) -> Self {
        Self { pause, ..self }
    }

    /// Whether the time limit has passed.
    pub fn is_over(&self) -> bool {
        self.begun.elapsed() >= self.limit
    }

    /// Fails the test if the time limit has passed.
    #[track_caller]
    pub fn check(&self, what: impl Display) {
        assert!(!self.is_over(), "timeout after {:?}: {what}", self.limit);
    }

    /// Checks the time limit, and pauses the task.
    #[track_caller]
    pub fn tick(&self, what: impl Display) -> tokio::time::Sleep {
        self.check(what);
        tokio::time::sleep(self.pause)
    }

    /// Checks the time limit, and pauses the thread.
    #[track_caller]
    pub fn block(&self, what: impl Display) {
        self.check(what);
        std::thread::sleep(self.pause);
    }

    /// Polls on this thread until there is an answer.
    #[track_caller]
    pub fn poll<T>(self, what: impl Display, mut look: impl FnMut() -> Option<T>) -> T {
        loop {
            match look() {
                Some(seen) => return seen,
                None => self.block(&what),
            }
        }
    }
}

/// Polls on this thread until a condition holds.
#[track_caller]
pub fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let wait = Wait::begin().every(Duration::from_millis(20));
    wait.poll(what, || holds().then_some(()));
}

/// Polls in this task until a condition holds.
pub async fn until_async(what: &str, mut holds: impl FnMut() -> bool) {
    let wait = Wait::begin();
    while !holds() {
        wait.tick(what).await;
    }
}

/// How long a test watches for something that must not happen. The gate does not watch, so nothing may depend on this time.
pub fn observation(period: Duration) -> Duration {
    if is_long() { period } else { Duration::ZERO }
}

/// Pauses the task for an [`observation`].
pub async fn observe(period: Duration) {
    tokio::time::sleep(observation(period)).await;
}

/// Pauses the thread for an [`observation`].
pub fn observe_blocking(period: Duration) {
    std::thread::sleep(observation(period));
}
