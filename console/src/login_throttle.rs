//! Throttles failed sign-ins by client address.
//!
//! The cluster sees only the console's address, which all users share. Throttling here keeps one attacker from locking out the others.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Instant;

use tresor_vocabulary::ids::TokenId;
use tresor_vocabulary::login_throttle::{ClientNetwork, Failures, note};

/// The third failure blocks an address.
const FREE: u64 = 2;
const WEIGHT_MS: u64 = 60_000;
/// Concurrent attempts all pass the check before any is counted. So a burst must cost its full time.
const WAIT_MAX_MS: u64 = 30 * 24 * 3600 * 1000;

#[derive(Debug, Default)]
pub(crate) struct SignInThrottle {
    start: OnceLock<Instant>,
    wrong: Mutex<Failures<FREE, WEIGHT_MS, WAIT_MAX_MS>>,
    /// Valid tokens. When such a token's session expires, that is no failure.
    right: Mutex<BTreeMap<TokenId, u64>>,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl SignInThrottle {
    fn ms(&self, now: Instant) -> u64 {
        let since = now.saturating_duration_since(*self.start.get_or_init(|| now));
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }

    /// Whether this client may try this token against the cluster.
    pub(crate) fn may(&self, address: IpAddr, token: TokenId, now: Instant) -> bool {
        let wait = locked(&self.wrong).wait(ClientNetwork::of(address), self.ms(now));
        wait.is_none() || locked(&self.right).contains_key(&token)
    }

    /// Records whether the cluster accepted the token.
    pub(crate) fn heard(&self, address: IpAddr, token: TokenId, is_right: bool, now: Instant) {
        let mut right = locked(&self.right);
        if is_right {
            note(&mut right, token, self.ms(now));
        } else if right.remove(&token).is_none() {
            locked(&self.wrong).failed(ClientNetwork::of(address), self.ms(now));
        }
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use std::time::Duration;

    use tresor_vocabulary::login_throttle::TRACKED_MAX;

    use super::*;

    #[test]
    fn somebody_who_guesses_has_to_wait_and_nobody_else() {
        let (tries, start) = (SignInThrottle::default(), Instant::now());
        let (guesser, other) = ("2001:db8::1".parse().unwrap(), "192.0.2.1".parse().unwrap());
        let (member, guess) = (TokenId([1; 16]), TokenId([2; 16]));
        tries.heard(guesser, member, true, start);
        for _ in 0..=FREE {
            assert!(tries.may(guesser, guess, start));
            tries.heard(guesser, guess, false, start);
        }
        assert!(!tries.may(guesser, guess, start) && tries.may(other, guess, start));
        let neighbour = "2001:db8::ffff".parse().unwrap();
        assert!(!tries.may(neighbour, guess, start), "one network has them all");
        assert!(tries.may(guesser, member, start), "who is signed in stays so");
        let later = start + Duration::from_millis(WEIGHT_MS);
        assert!(tries.may(guesser, guess, later));
        tries.heard(guesser, member, false, later);
        assert!(tries.may(guesser, guess, later), "a session that ends is no guess");
        tries.heard(guesser, guess, false, later);
        assert!(!tries.may(guesser, guess, later));
    }

    #[test]
    fn a_burst_of_guesses_costs_a_minute_each() {
        let (throttle, start) = (SignInThrottle::default(), Instant::now());
        let (address, guess) = (IpAddr::from([192, 0, 2, 1]), TokenId([1; 16]));
        for _ in 0..100 {
            throttle.heard(address, guess, false, start);
        }
        let may_after = |minutes: u64| throttle.may(address, guess, start + Duration::from_secs(60 * minutes));
        assert!(!may_after(97) && may_after(98));
    }

    #[test]
    fn guesses_take_no_more_memory_than_they_may() {
        let (tries, now) = (SignInThrottle::default(), Instant::now());
        for number in 0..2 * TRACKED_MAX as u32 {
            let token = TokenId(u128::from(number).to_be_bytes());
            tries.heard(IpAddr::V4(number.into()), token, false, now);
            tries.heard(IpAddr::V4(number.into()), token, true, now);
        }
        assert_eq!(
            (locked(&tries.wrong).drained_at.len(), locked(&tries.right).len()),
            (TRACKED_MAX, TRACKED_MAX)
        );
    }
}
