//! How long to repeat a call to a cluster that cannot answer now, and what the person at the terminal reads meanwhile.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tresor_vocabulary::pauses::{Backoff, Pauses};

use crate::human;
use crate::screen::Screen;

/// The time limit of one try. A change waits for the disks of a majority. If it takes longer, the request is lost.
const TRY_TIME: Duration = Duration::from_secs(15);
/// The same where a worker looks at disks first. The coordinators wait for it almost as long.
const LONG_TRY_TIME: Duration = Duration::from_secs(28);
/// The pause between two tries. A new leader needs a second or two, and a person is waiting.
const PAUSES: Pauses = Pauses {
    first: Duration::from_millis(200),
    longest: Duration::from_secs(3),
};

/// One call, repeated until it is answered or the patience ends.
pub(super) struct Patience<'a> {
    whole: Duration,
    of_one: Duration,
    cluster: &'a str,
    screen: &'a Screen,
    began: Instant,
    backoff: Backoff,
    told: bool,
}

impl<'a> Patience<'a> {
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

    /// Of a call whose answer needs a worker.
    pub(super) fn of_long_tries(self) -> Self {
        Self {
            of_one: LONG_TRY_TIME,
            ..self
        }
    }

    /// The time limit of the next try: the time that is left, but at least a second.
    pub(super) fn of_one_try(&self) -> Duration {
        let left = self.whole.saturating_sub(self.began.elapsed());
        self.of_one.min(left.max(Duration::from_secs(1)))
    }

    pub(super) fn renew(&mut self) {
        self.began = Instant::now();
    }

    /// Waits before the next try, and tells the person the reason before the first wait. Returns false at once if the patience would end meanwhile.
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
