//! Timeouts and backoff for retrying calls to a cluster, and the notice that the user sees meanwhile.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tresor_vocabulary::human;
use tresor_vocabulary::pauses::{Backoff, BackoffBounds};

use crate::screen::Screen;

/// The timeout of one attempt. A change waits for the disks of a quorum. A request that takes longer counts as lost.
const TRY_TIME: Duration = Duration::from_secs(15);
/// The timeout of a slow call's attempt. A key manager has 20 s each to wrap and to unwrap, and coordinators end any call after 60 s.
const LONG_TRY_TIME: Duration = Duration::from_secs(58);
/// The backoff between attempts. An election takes a second or two, and a user is waiting.
const PAUSES: BackoffBounds = BackoffBounds {
    first: Duration::from_millis(200),
    longest: Duration::from_secs(3),
};

/// The retry state of one call.
pub(super) struct RetryBudget<'a> {
    whole: Duration,
    of_one: Duration,
    /// When the last attempt must end, counted from `began`.
    deadline: Duration,
    cluster: &'a str,
    screen: &'a Screen,
    began: Instant,
    backoff: Backoff,
    told: bool,
}

impl<'a> RetryBudget<'a> {
    pub(super) fn new(whole: Duration, cluster: &'a str, screen: &'a Screen) -> Self {
        Self {
            whole,
            of_one: TRY_TIME,
            deadline: whole,
            cluster,
            screen,
            began: Instant::now(),
            backoff: Backoff::new(PAUSES),
            told: false,
        }
    }

    /// Uses the longer timeout, for a call whose response needs a worker or an outside service.
    pub(super) fn of_long_tries(self) -> Self {
        Self {
            of_one: LONG_TRY_TIME,
            deadline: self.whole.saturating_mul(2),
            ..self
        }
    }

    /// The timeout of the next attempt: at most the remaining time, but at least a second.
    pub(super) fn of_one_try(&self) -> Duration {
        let left = self.deadline.saturating_sub(self.began.elapsed());
        self.of_one.min(left.max(Duration::from_secs(1)))
    }

    pub(super) fn renew(&mut self) {
        self.began = Instant::now();
    }

    /// Waits before the next attempt, and prints the reason before the first wait. Returns false at once if the wait would pass the timeout.
    pub(super) async fn wait(&mut self, why: &str) -> bool {
        let wait = self.backoff.pause();
        if self.began.elapsed() + wait >= self.whole {
            return false;
        }
        tracing::info!(why, "the cluster does not answer, trying again");
        if !std::mem::replace(&mut self.told, true) {
            self.screen.note(&format!(
                "cluster {} does not answer ({}); trying again for {} s",
                human::plain(self.cluster),
                human::plain(why),
                self.whole.as_secs()
            ));
        }
        sleep(wait).await;
        true
    }
}

#[cfg(test)]
mod tests {
    use tresor_vocabulary::key_manager::KeyManagers;

    use super::*;

    #[test]
    fn a_slow_call_outlasts_two_calls_of_a_key_manager() {
        let screen = Screen::new(true, false);
        let budget = RetryBudget::new(crate::config::PATIENCE, "prod", &screen).of_long_tries();
        assert!(budget.of_one.min(budget.deadline) > 2 * KeyManagers::default().timeout);
    }
}
