//! Decides whether, when and where a failed attempt is tried again.
//!
//! Only the kind of the failure decides, never its text. Delays double up to a limit. Each is drawn from the upper half of
//! its range, so that jobs that failed together do not retry together ("equal jitter": M. Brooker, Exponential Backoff
//! And Jitter, 2015). The jitter is derived from the job and the attempt, so a new leader waits as long as the old one would have.

use std::time::Duration;

use jiff::Timestamp;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::pauses::BackoffBounds;

use super::draw;

/// The retry rule for a kind of failure, or `None` if it is not retried.
fn rule_of(kind: Kind) -> Option<Rule> {
    let rule = |attempts_max, first_s, longest_s, elsewhere_after| Rule {
        attempts_max,
        pauses: BackoffBounds {
            first: Duration::from_secs(first_s),
            longest: Duration::from_secs(longest_s),
        },
        elsewhere_after,
    };
    match kind {
        // Half an hour to an hour in total, which is longer than most outages of a store. After a second failure, the worker itself may be the reason.
        Kind::Retry => Some(rule(8, 30, 30 * 60, 2)),
        // The worker's host may be down for long. If a job loses five workers, the job is the reason.
        Kind::Lost => Some(rule(5, 5, 5 * 60, 1)),
        // The VM may have moved to another host, an object may not be listed yet, or a mount is missing.
        Kind::Missing => Some(rule(3, 60, 10 * 60, 1)),
        // Each worker has its own credentials, keys and paths.
        Kind::Denied => Some(rule(3, 60, 10 * 60, 1)),
        // The damage is recorded by now, so the next attempt stores the data again. It runs elsewhere, because bad memory may be the reason.
        Kind::Corrupt => Some(rule(2, 30, 30, 1)),
        // During an upgrade, another worker may have the newer version.
        Kind::Unsupported => Some(rule(3, 60, 10 * 60, 1)),
        // The holder finishes, or its lease runs out after 30 s.
        Kind::Fenced => Some(rule(6, 30, 10 * 60, u32::MAX)),
        // Operators and garbage collection free space, and both are slow. Perhaps only the worker's own disk is full.
        Kind::Full => Some(rule(4, 10 * 60, 60 * 60, 1)),
        // Try once more: the error may come from one worker's state.
        Kind::Bug => Some(rule(2, 60, 60, 1)),
        Kind::Invalid | Kind::Cancelled => None,
    }
}

struct Rule {
    /// Includes the first attempt.
    attempts_max: u32,
    pauses: BackoffBounds,
    /// After this many failures, another worker is preferred.
    elsewhere_after: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retry {
    pub at: Timestamp,
    /// Whether to prefer another worker than the last one.
    pub elsewhere: bool,
}

/// When to retry a job, or `None` if it has failed permanently. `attempts` counts all attempts, and the last one failed at `failed_at`.
///
/// `seed` is the job's id. Failures of all kinds count together, so that a job that fails in many ways ends too.
pub fn retry_at(attempts: u32, failed_at: Timestamp, kind: Kind, seed: &[u8]) -> Option<Retry> {
    let rule = rule_of(kind)?;
    if attempts >= rule.attempts_max {
        return None;
    }
    let half = rule.pauses.span(attempts) / 2;
    let delay = half + draw::span("tresor backoff", i128::from(attempts), seed, half);
    Some(Retry {
        at: failed_at.saturating_add(delay).unwrap_or(failed_at),
        elsewhere: attempts >= rule.elsewhere_after,
    })
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    use proptest::prelude::*;

    fn failed_at() -> Timestamp {
        "2026-11-20T02:00:00Z".parse().unwrap()
    }

    fn delays(kind: Kind) -> Vec<f64> {
        (1..)
            .map_while(|attempts| retry_at(attempts, failed_at(), kind, b"job"))
            .map(|retry| retry.at.duration_since(failed_at()).as_secs_f64())
            .collect()
    }

    #[test]
    fn delays_double_up_to_a_cap_and_stay_in_the_upper_half_of_their_span() {
        let spans = [30.0, 60.0, 120.0, 240.0, 480.0, 960.0, 1800.0];
        let delays = delays(Kind::Retry);
        assert_eq!(delays.len(), spans.len());
        for (delay, span) in delays.iter().zip(spans) {
            assert!((span / 2.0..span).contains(delay), "{delays:?}");
        }
    }

    #[test]
    fn each_kind_has_its_number_of_attempts_and_says_where_the_next_one_runs() {
        let table: Vec<(Kind, usize, Option<bool>, Option<bool>)> = Kind::ALL
            .into_iter()
            .map(|kind| {
                let elsewhere = |attempts| retry_at(attempts, failed_at(), kind, b"job").map(|retry| retry.elsewhere);
                (kind, delays(kind).len(), elsewhere(1), elsewhere(2))
            })
            .collect();
        use Kind::*;
        assert_eq!(
            table,
            [
                (Retry, 7, Some(false), Some(true)),
                (Invalid, 0, None, None),
                (Missing, 2, Some(true), Some(true)),
                (Corrupt, 1, Some(true), None),
                (Fenced, 5, Some(false), Some(false)),
                (Full, 3, Some(true), Some(true)),
                (Denied, 2, Some(true), Some(true)),
                (Bug, 1, Some(true), None),
                (Lost, 4, Some(true), Some(true)),
                (Cancelled, 0, None, None),
                (Unsupported, 2, Some(true), Some(true)),
            ]
        );
    }

    #[test]
    fn jobs_that_failed_together_come_back_apart() {
        let at = |job: u32| {
            let retry = retry_at(5, failed_at(), Kind::Retry, &job.to_le_bytes()).unwrap();
            retry.at.duration_since(failed_at()).as_secs() / 48
        };
        // A span of 480 s: the upper half has five parts of 48 s.
        let parts: std::collections::BTreeSet<i64> = (0..100).map(at).collect();
        assert_eq!(parts, (5..10).collect());
    }

    proptest! {
        #[test]
        fn a_retry_is_later_than_its_failure_and_the_same_each_time(attempts in 0u32.., kind in 0usize..11, seed: [u8; 16]) {
            let kind = Kind::ALL[kind];
            let retry = retry_at(attempts, failed_at(), kind, &seed);
            prop_assert_eq!(retry, retry_at(attempts, failed_at(), kind, &seed));
            if let Some(retry) = retry {
                prop_assert!(retry.at > failed_at() && attempts < 8);
                prop_assert!(retry.at.duration_since(failed_at()).as_secs() <= 3600);
            }
        }
    }
}
