//! Retries calls to a coordinator, with backoff.
//!
//! A read-only call has a limited number of tries. An attempt's report is retried until the coordinator answers or the caller gives up.
//! The report is idempotent.

use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tresor_vocabulary::pauses::{Backoff, BackoffBounds};

use super::port::{CallError, Coordinator, LeaseId};

/// Backoff between tries. The first pause covers an election. A cluster that comes back hears from every worker within half a minute.
pub const PAUSES: BackoffBounds = BackoffBounds {
    first: Duration::from_millis(500),
    longest: Duration::from_secs(30),
};

/// Tries to send an attempt's log, and the longest pause between them. They cover a leader election.
const LOG_TRIES: u32 = 3;
const LOG_PAUSE: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CallRetryPolicy {
    tries: u32,
    pauses: BackoffBounds,
}

impl CallRetryPolicy {
    /// For the calls of a running job: about three minutes, longer than a coordinator takes to restart.
    pub const WORKING: Self = Self {
        tries: 10,
        pauses: PAUSES,
    };
    /// For reports that must arrive.
    pub const ENDLESS: Self = Self {
        tries: u32::MAX,
        pauses: PAUSES,
    };
}

#[derive(Debug, PartialEq, Eq)]
pub struct RetriedResult<T> {
    pub result: Result<T, CallError>,
    /// An earlier try got no answer, but the coordinator may have applied it.
    pub was_unclear: bool,
}

/// Sends an attempt's log, best effort.
pub async fn send_log(coordinator: Arc<dyn Coordinator>, id: LeaseId, log: Vec<u8>) {
    let mut backoff = Backoff::new(PAUSES);
    for _ in 0..LOG_TRIES {
        match coordinator.report_log(id, log.clone()).await {
            Err(CallError::Unanswered(_)) => {}
            Ok(()) => return,
            Err(error) => {
                tracing::debug!(lease = %id, %error, "the cluster refused the log of an attempt");
                return;
            }
        }
        tokio::time::sleep(backoff.pause().min(LOG_PAUSE)).await;
    }
    tracing::debug!(lease = %id, "could not report the log of an attempt");
}

/// Retries until an answer arrives, the tries are used up, or `give_up` is cancelled.
pub async fn repeat<T, F>(
    what: &'static str,
    patience: CallRetryPolicy,
    give_up: &CancellationToken,
    call: impl Fn() -> F,
) -> RetriedResult<T>
where
    F: Future<Output = Result<T, CallError>>,
{
    let mut backoff = Backoff::new(patience.pauses);
    let mut unclear = None;
    let mut tried = 0;
    loop {
        tried += 1;
        let result = tokio::select! {
            result = call() => result,
            () = give_up.cancelled() => {
                // The coordinator may have received the call that was dropped.
                let why = unclear.unwrap_or_else(|| String::from("nobody waits for the answer any more"));
                return RetriedResult { result: Err(CallError::Unanswered(why)), was_unclear: true };
            }
        };
        match result {
            Err(CallError::Unanswered(why)) if tried < patience.tries => {
                let wait = backoff.pause();
                tracing::debug!(
                    what,
                    why,
                    wait_ms = wait.as_millis(),
                    "no coordinator answered; trying again later"
                );
                unclear = Some(why);
                tokio::select! {
                    () = tokio::time::sleep(wait) => {}
                    // The next try then returns at once, with the reason.
                    () = give_up.cancelled() => {}
                }
            }
            result => {
                return RetriedResult {
                    result,
                    was_unclear: unclear.is_some(),
                };
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU32, Ordering};
    use tresor_vocabulary::failure::Kind;

    fn unanswered() -> CallError {
        CallError::Unanswered(String::from("away"))
    }

    const QUICK: CallRetryPolicy = CallRetryPolicy {
        tries: 10,
        pauses: BackoffBounds {
            first: Duration::from_millis(2),
            longest: Duration::from_millis(4),
        },
    };

    #[tokio::test]
    async fn what_was_not_answered_is_asked_again_and_that_is_known_afterwards() {
        let asked = AtomicU32::new(0);
        let answer = repeat("test", QUICK, &CancellationToken::new(), || async {
            match asked.fetch_add(1, Ordering::Relaxed) {
                0..3 => Err(unanswered()),
                count => Ok(count),
            }
        })
        .await;
        let known = RetriedResult {
            result: Ok(3),
            was_unclear: true,
        };
        assert_eq!(answer, known);
    }

    #[tokio::test]
    async fn tries_end_and_a_refusal_is_not_repeated() {
        let asked = AtomicU32::new(0);
        let answer = repeat("test", QUICK, &CancellationToken::new(), || async {
            asked.fetch_add(1, Ordering::Relaxed);
            Err::<(), _>(unanswered())
        })
        .await;
        assert_eq!((answer.result, asked.load(Ordering::Relaxed)), (Err(unanswered()), 10));

        let refused = CallError::Refused {
            kind: Kind::Fenced,
            why: String::from("over"),
            hint: String::new(),
        };
        let answer = repeat("test", QUICK, &CancellationToken::new(), || async {
            asked.fetch_add(1, Ordering::Relaxed);
            Err::<(), _>(refused.clone())
        })
        .await;
        assert_eq!(asked.load(Ordering::Relaxed), 11);
        assert!(!answer.was_unclear, "the only try was answered");
    }

    #[tokio::test]
    async fn who_gives_up_does_not_know_what_became_of_it() {
        let give_up = CancellationToken::new();
        let endless = CallRetryPolicy {
            tries: u32::MAX,
            ..QUICK
        };
        let asked = AtomicU32::new(0);
        let answer = repeat("test", endless, &give_up, || async {
            if asked.fetch_add(1, Ordering::Relaxed) == 20 {
                give_up.cancel();
            }
            Err::<(), _>(unanswered())
        })
        .await;
        assert!(answer.was_unclear);
        assert!(matches!(answer.result, Err(CallError::Unanswered(_))));
    }
}
