//! A token bucket as a pure value. The caller passes the time.

use std::time::Duration;

/// The credit that an idle bucket builds up: 1 % of the ten-second averaging window. It makes up for timers that fire late on a busy host.
pub const BURST: Duration = Duration::from_millis(100);

/// A token bucket with a rate in units per second. All calls must count time from the same origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bucket {
    /// `None` is unlimited, and 0 stops.
    rate: Option<u64>,
    /// The time at which the debt for all taken units is paid off.
    paid_at: Duration,
}

/// Why nothing can be taken yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NotYet {
    /// Retry at this time, if the rate stays the same.
    Until(Duration),
    /// The rate is 0. Retry when it changes.
    Stopped,
}

impl Bucket {
    /// Creates a bucket without debt.
    pub fn new(rate: Option<u64>) -> Self {
        Self {
            rate,
            paid_at: Duration::ZERO,
        }
    }

    /// Units a second; none: unlimited.
    pub fn rate(&self) -> Option<u64> {
        self.rate
    }

    /// Changes the rate, and grants no credit. Outstanding debt is paid at the new rate, but any debt beyond [`BURST`] is forgiven.
    /// That debt arose under a higher limit, and would block all transfers under a far lower one.
    pub fn set(&mut self, rate: Option<u64>, now: Duration) {
        let debt = self.paid_at.saturating_sub(now).as_nanos();
        let debt = match (self.rate, rate) {
            (Some(before), Some(after)) if after > 0 => {
                (debt.saturating_mul(u128::from(before)) / u128::from(after)).min(BURST.as_nanos())
            }
            // Stopping or resuming clears the debt, so that work continues as soon as the bucket opens.
            _ => 0,
        };
        self.rate = rate;
        self.paid_at = now.saturating_add(nanos(debt));
    }

    /// Takes any number of units on credit, so that the next caller waits until they are paid. Fails while earlier debt is unpaid.
    pub fn take(&mut self, units: u64, now: Duration) -> Result<(), NotYet> {
        let rate = match self.rate {
            None => return Ok(()),
            Some(0) => return Err(NotYet::Stopped),
            Some(rate) => rate,
        };
        if self.paid_at > now {
            return Err(NotYet::Until(self.paid_at));
        }
        let cost = (u128::from(units) * 1_000_000_000).div_ceil(u128::from(rate));
        self.paid_at = self.paid_at.max(now.saturating_sub(BURST)).saturating_add(nanos(cost));
        Ok(())
    }
}

fn nanos(nanos: u128) -> Duration {
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Takes slices as soon as they can be had from `from` to `to`; how much that was.
    fn drain(bucket: &mut Bucket, slice: u64, from: Duration, to: Duration) -> u64 {
        let (mut now, mut sum) = (from, 0);
        while now < to {
            match bucket.take(slice, now) {
                Ok(()) => sum += slice,
                Err(NotYet::Until(at)) => now = at,
                Err(NotYet::Stopped) => break,
            }
        }
        sum
    }

    proptest! {
        #[test]
        fn any_ten_seconds_have_what_the_rate_allows(rate in 100_000_u64..10_000_000_000, idle in 0_u64..100, slices in 20_u64..2000) {
            let mut bucket = Bucket::new(Some(rate));
            let slice = (rate / slices).max(1);
            let from = SECOND * u32::try_from(idle).unwrap();
            let sum = drain(&mut bucket, slice, from, from + SECOND * 10) as f64;
            let allowed = rate as f64 * 10.0;
            prop_assert!(sum >= allowed * 0.99, "{sum} of {allowed}");
            prop_assert!(sum <= allowed * 1.02, "{sum} of {allowed}");
        }
    }

    #[test]
    fn without_a_rate_nothing_waits_and_with_none_left_everything_does() {
        let mut bucket = Bucket::new(None);
        assert_eq!(bucket.take(u64::MAX, SECOND), Ok(()));
        bucket.set(Some(0), SECOND);
        assert_eq!(bucket.take(1, SECOND * 1000), Err(NotYet::Stopped));
        bucket.set(Some(10), SECOND * 1000);
        assert_eq!(bucket.take(1, SECOND * 1000), Ok(()));
    }

    #[test]
    fn a_debt_is_paid_at_the_new_rate_and_for_no_longer_than_is_saved_up() {
        let mut bucket = Bucket::new(Some(10));
        bucket.take(100, SECOND).unwrap();
        assert_eq!(bucket.take(1, SECOND * 2), Err(NotYet::Until(SECOND * 11 - BURST)));
        bucket.set(Some(1000), SECOND);
        assert_eq!(bucket.take(1, SECOND * 2), Ok(()));
        let mut bucket = Bucket::new(Some(1000));
        bucket.take(1000, SECOND).unwrap();
        bucket.set(Some(10), SECOND);
        assert_eq!(bucket.take(1, SECOND), Err(NotYet::Until(SECOND + BURST)));
        assert_eq!(bucket.take(1, SECOND + BURST), Ok(()));
    }

    #[test]
    fn little_is_saved_up() {
        let mut bucket = Bucket::new(Some(1000));
        let sum = drain(&mut bucket, 1, SECOND * 1000, SECOND * 1000 + Duration::from_nanos(1));
        assert_eq!(sum, 101, "a tenth of a second, and what begins the next");
    }
}
