//! Exponential backoff with jitter, for retries.
//!
//! The span of a pause doubles with each failure, up to a bound. The pause itself is drawn from the upper half of its
//! span ("equal jitter": M. Brooker, Exponential Backoff And Jitter, 2015). So callers that failed together do not come
//! back together, and no run of short pauses uses up their tries.

use std::time::Duration;

use crate::ids::random_bytes;

#[doc(hidden)]
pub use crate::released::pauses::*;

/// The bounds of an exponential backoff.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BackoffBounds {
    /// The span after the first failure.
    pub first: Duration,
    /// The longest span.
    pub longest: Duration,
}

impl BackoffBounds {
    /// The longest pause after this many consecutive failures.
    pub fn span(self, failures: u32) -> Duration {
        let doubled = 1_u32.checked_shl(failures.saturating_sub(1)).unwrap_or(u32::MAX);
        self.first.saturating_mul(doubled).min(self.longest)
    }

    /// The pause after this many consecutive failures. `random` chooses it between half of [`Self::span`] and all of it.
    pub fn after(self, failures: u32, random: u64) -> Duration {
        let half = self.span(failures) / 2;
        let nanos = u64::try_from(half.as_nanos()).unwrap_or(u64::MAX);
        // The upper 64 bits of the product are at most `nanos`, and spread as evenly as `random` is.
        let drawn = (u128::from(random) * (u128::from(nanos) + 1)) >> 64;
        half + Duration::from_nanos(u64::try_from(drawn).unwrap_or(nanos))
    }
}

/// Counts failures in a row, and says how long to pause after each.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    pauses: BackoffBounds,
    failures: u32,
}

impl Backoff {
    /// Starts with no failures.
    pub const fn new(pauses: BackoffBounds) -> Self {
        Self { pauses, failures: 0 }
    }

    /// Counts one more failure, and draws the pause after it.
    pub fn pause(&mut self) -> Duration {
        self.failures = self.failures.saturating_add(1);
        self.pauses.after(self.failures, u64::from_le_bytes(random_bytes()))
    }

    /// Restarts from the first pause; call it after a success.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAUSES: BackoffBounds = BackoffBounds {
        first: Duration::from_millis(500),
        longest: Duration::from_secs(30),
    };

    #[test]
    fn pauses_double_up_to_a_bound_and_are_never_short_for_all() {
        let after = |random| {
            let pauses = (1..10).map(|failures| PAUSES.after(failures, random).as_millis());
            pauses.collect::<Vec<_>>()
        };
        assert_eq!(after(0), [250, 500, 1000, 2000, 4000, 8000, 15000, 15000, 15000]);
        assert_eq!(
            after(u64::MAX),
            [500, 1000, 2000, 4000, 8000, 16000, 30000, 30000, 30000]
        );
        assert_eq!(PAUSES.after(u32::MAX, 0), Duration::from_secs(15));
    }

    #[test]
    fn what_worked_once_is_tried_again_as_soon_as_at_first() {
        let mut backoff = Backoff::new(PAUSES);
        for _ in 0..5 {
            backoff.pause();
        }
        let sixth = backoff.pause();
        assert!((8000..=16000).contains(&sixth.as_millis()), "{sixth:?}");
        backoff.reset();
        let first = backoff.pause();
        assert!((250..=500).contains(&first.as_millis()), "{first:?}");
    }
}
