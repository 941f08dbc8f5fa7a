//! Throttles failed tokens by client address.
//!
//! A token has 256 random bits, so nobody can guess one. This only keeps the attempts from filling the log and the cores. People
//! behind one gateway share an address. So a token that recently worked from an address keeps working there, whatever others do.

use std::collections::BTreeMap;

use tresor_vocabulary::ids::TokenId;
use tresor_vocabulary::login_throttle::{ClientNetwork, Failures, note};

/// Failures without a wait: somebody may paste the wrong token a few times.
const FREE: u64 = 10;
/// After those, ten tokens a minute are checked.
const WEIGHT_MS: u64 = 6_000;
/// How long a good token is remembered: a day, so that daily users are never locked out.
const GOOD_MS: u64 = 24 * 3600 * 1000;

#[derive(Debug, Clone, Default)]
pub(crate) struct LoginThrottle {
    failures: Failures<FREE, WEIGHT_MS, { FREE * WEIGHT_MS }>,
    /// When a token last worked from a network.
    good: BTreeMap<(ClientNetwork, TokenId), u64>,
}

impl LoginThrottle {
    pub(crate) fn wait(&self, network: ClientNetwork, now: u64) -> Option<u64> {
        self.failures.wait(network, now)
    }

    pub(crate) fn is_known(&self, network: ClientNetwork, token: TokenId, now: u64) -> bool {
        let worked = self.good.get(&(network, token));
        worked.is_some_and(|at| now.saturating_sub(*at) < GOOD_MS)
    }

    pub(crate) fn failed(&mut self, network: ClientNetwork, now: u64) {
        self.failures.failed(network, now);
    }

    pub(crate) fn succeeded(&mut self, network: ClientNetwork, token: TokenId, now: u64) {
        note(&mut self.good, (network, token), now);
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use std::net::IpAddr;

    use tresor_vocabulary::login_throttle::TRACKED_MAX;

    use super::*;

    const TOKEN: TokenId = TokenId([1; 16]);

    fn place(text: &str) -> ClientNetwork {
        ClientNetwork::of(text.parse().unwrap())
    }

    #[test]
    fn a_few_failures_are_free_and_then_they_cost_time() {
        let mut guesses = LoginThrottle::default();
        let here = place("192.0.2.1");
        for _ in 0..FREE {
            guesses.failed(here, 1000);
            assert_eq!(guesses.wait(here, 1000), None);
        }
        guesses.failed(here, 1000);
        assert_eq!(guesses.wait(here, 1000), Some(WEIGHT_MS));
        assert_eq!(guesses.wait(here, 1000 + WEIGHT_MS), None);
        assert_eq!(
            guesses.wait(place("192.0.2.2"), 1000),
            None,
            "others are not asked to wait"
        );
    }

    #[test]
    fn in_the_long_run_ten_a_minute_are_looked_at() {
        let mut guesses = LoginThrottle::default();
        let here = place("192.0.2.1");
        let mut looked_at = 0;
        for now in (0..3_600_000).step_by(100) {
            if guesses.wait(here, now).is_none() {
                guesses.failed(here, now);
                looked_at += 1;
            }
        }
        assert!((600..=612).contains(&looked_at), "{looked_at}");
    }

    #[test]
    fn nobody_waits_for_longer_than_a_minute_however_often_they_failed() {
        let mut guesses = LoginThrottle::default();
        let here = place("192.0.2.1");
        for _ in 0..10_000 {
            guesses.failed(here, 0);
        }
        assert_eq!(guesses.wait(here, 0), Some(FREE * WEIGHT_MS));
    }

    #[test]
    fn one_network_of_ipv6_is_one_place_and_a_mapped_address_is_the_other_one() {
        assert_eq!(place("2001:db8::1"), place("2001:db8::ffff:1:2:3"));
        assert_ne!(place("2001:db8::1"), place("2001:db8:0:1::1"));
        assert_eq!(place("::ffff:192.0.2.1"), place("192.0.2.1"));
    }

    #[test]
    fn a_token_that_was_good_here_is_known_here_for_a_day() {
        let mut guesses = LoginThrottle::default();
        let here = place("192.0.2.1");
        guesses.succeeded(here, TOKEN, 5);
        assert!(guesses.is_known(here, TOKEN, 6));
        assert!(!guesses.is_known(here, TokenId([2; 16]), 6));
        assert!(!guesses.is_known(place("192.0.2.2"), TOKEN, 6));
        assert!(!guesses.is_known(here, TOKEN, 5 + GOOD_MS));
    }

    #[test]
    fn both_tables_are_bounded_and_keep_the_newest() {
        let mut guesses = LoginThrottle::default();
        for n in 0..2 * u32::try_from(TRACKED_MAX).unwrap() {
            let place = ClientNetwork::of(IpAddr::V4(n.into()));
            guesses.failed(place, u64::from(n));
            guesses.succeeded(place, TOKEN, u64::from(n));
        }
        assert_eq!(guesses.failures.drained_at.len(), TRACKED_MAX);
        assert_eq!(guesses.good.len(), TRACKED_MAX);
        let last = ClientNetwork::of(IpAddr::V4((2 * u32::try_from(TRACKED_MAX).unwrap() - 1).into()));
        assert!(guesses.failures.drained_at.contains_key(&last) && guesses.is_known(last, TOKEN, 10_000));
    }
}
