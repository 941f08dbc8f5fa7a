//! Timeouts and backoff for retrying calls to a cluster, and the notice that the user sees meanwhile.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tresor_vocabulary::human;
use tresor_vocabulary::pauses::{Backoff, BackoffBounds};

use crate::screen::Screen;

/// The timeout of one attempt. A change waits for the disks of a quorum. A request that takes longer counts as lost.
const TRY_TIME: Duration = Duration::from_secs(15);
/// The timeout of one attempt if a worker has to probe disks first. The coordinators wait almost as long for that worker.
const LONG_TRY_TIME: Duration = Duration::from_secs(28);
/// The backoff between attempts. An election takes a second or two, and a user is waiting.
const PAUSES: BackoffBounds = BackoffBounds {
    first: Duration::from_millis(200),
    longest: Duration::from_secs(3),
};

/// The retry state of one call.
pub(super) struct RetryBudget<'a> {
    whole: Duration,
    of_one: Duration,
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
            cluster,
            screen,
            began: Instant::now(),
            backoff: Backoff::new(PAUSES),
            told: false,
        }
    }

    /// Uses the longer timeout, for a call whose response needs a worker.
    pub(super) fn of_long_tries(self) -> Self {
        Self {
            of_one: LONG_TRY_TIME,
            ..self
        }
    }

    /// The timeout of the next attempt: at most the remaining time, but at least a second.
    pub(super) fn of_one_try(&self) -> Duration {
        let left = self.whole.saturating_sub(self.began.elapsed());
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
