//! Throttles failed sign-ins by client address.
//!
//! The cluster sees only the console's address, which all users share. Throttling here keeps one attacker from locking out the others.

use std::collections::HashMap;
use std::hash::Hash;
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tresor_vocabulary::ids::TokenId;

/// Failures that an address may have before it is blocked.
const FREE: u32 = 3;
/// One failure expires per interval.
const PAUSE: Duration = Duration::from_secs(60);
/// Tracked addresses. The oldest entry is evicted first.
const ADDRESSES_MAX: usize = 4096;

/// Remembered valid tokens. When such a token's session expires, that does not count as a failure.
const RIGHT_MAX: usize = 4096;

#[derive(Debug, Default)]
pub(crate) struct Tries {
    wrong: Mutex<HashMap<IpAddr, (u32, Instant)>>,
    right: Mutex<HashMap<TokenId, Instant>>,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Evicts the oldest entry if the map is full.
fn trim<K: Copy + Eq + Hash, V>(map: &mut HashMap<K, V>, most: usize, time: fn(&V) -> Instant) {
    if map.len() >= most
        && let Some(oldest) = map.iter().min_by_key(|(_, value)| time(value)).map(|(key, _)| *key)
    {
        map.remove(&oldest);
    }
}

/// Groups IPv6 addresses by /64, because one client can use the whole prefix.
fn key(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V6(v6) if v6.to_ipv4_mapped().is_none() => {
            let [a, b, c, d, ..] = v6.segments();
            IpAddr::from([a, b, c, d, 0, 0, 0, 0])
        }
        other => other.to_canonical(),
    }
}

impl Tries {
    /// Whether this client may try this token against the cluster.
    pub(crate) fn may(&self, address: IpAddr, token: TokenId, now: Instant) -> bool {
        if locked(&self.right).contains_key(&token) {
            return true;
        }
        let mut wrong = locked(&self.wrong);
        let Some((count, since)) = wrong.get_mut(&key(address)) else {
            return true;
        };
        let forgotten = now.duration_since(*since).as_secs() / PAUSE.as_secs();
        let forgotten = u32::try_from(forgotten).unwrap_or(u32::MAX);
        if forgotten > 0 {
            (*count, *since) = (count.saturating_sub(forgotten), now);
        }
        *count < FREE
    }

    /// Records whether the cluster accepted the token.
    pub(crate) fn heard(&self, address: IpAddr, token: TokenId, is_right: bool, now: Instant) {
        let mut right = locked(&self.right);
        if is_right {
            if !right.contains_key(&token) {
                trim(&mut right, RIGHT_MAX, |since| *since);
            }
            right.insert(token, now);
        } else if right.remove(&token).is_none() {
            let (mut wrong, address) = (locked(&self.wrong), key(address));
            if !wrong.contains_key(&address) {
                trim(&mut wrong, ADDRESSES_MAX, |(_, since)| *since);
            }
            wrong.entry(address).or_insert((0, now)).0 += 1;
        }
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn somebody_who_guesses_has_to_wait_and_nobody_else() {
        let (tries, start) = (Tries::default(), Instant::now());
        let (guesser, other) = ("2001:db8::1".parse().unwrap(), "192.0.2.1".parse().unwrap());
        let (member, guess) = (TokenId([1; 16]), TokenId([2; 16]));
        tries.heard(guesser, member, true, start);
        for _ in 0..FREE {
            assert!(tries.may(guesser, guess, start));
            tries.heard(guesser, guess, false, start);
        }
        assert!(!tries.may(guesser, guess, start) && tries.may(other, guess, start));
        let neighbour = "2001:db8::ffff".parse().unwrap();
        assert!(!tries.may(neighbour, guess, start), "one network has them all");
        assert!(tries.may(guesser, member, start), "who is signed in stays so");
        let later = start + PAUSE;
        assert!(tries.may(guesser, guess, later));
        tries.heard(guesser, member, false, later);
        assert!(tries.may(guesser, guess, later), "a session that ends is no guess");
        tries.heard(guesser, guess, false, later);
        assert!(!tries.may(guesser, guess, later));
    }

    #[test]
    fn guesses_take_no_more_memory_than_they_may() {
        let (tries, now) = (Tries::default(), Instant::now());
        for number in 0..2 * ADDRESSES_MAX as u32 {
            let token = TokenId(u128::from(number).to_be_bytes());
            tries.heard(IpAddr::V4(number.into()), token, false, now);
            tries.heard(IpAddr::V4(number.into()), token, true, now);
        }
        assert_eq!(
            (locked(&tries.wrong).len(), locked(&tries.right).len()),
            (ADDRESSES_MAX, RIGHT_MAX)
        );
    }
}
