//! Measures how long a request has made no progress. After some time the store counts as unreachable.
//!
//! Waiting for throttles does not count, because the store does not cause it. A separate task sends a request's body.
//! So the clock is task-local at first, and is then passed on with the body.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

tokio::task_local! {
    static CURRENT: Arc<Progress>;
}

#[derive(Debug)]
pub(crate) struct Progress {
    clock: Mutex<Clock>,
    /// The clock of the whole retry loop, if this clock is for one try.
    around: Option<Arc<Self>>,
}

#[derive(Debug)]
struct Clock {
    /// When bytes moved last, or the request began.
    since: Instant,
    /// The time since `since` that does not count as idle.
    left_out: Duration,
    /// The number of transfers that wait for throttles, and since when at least one has waited.
    waiting: Option<(usize, Instant)>,
}

impl Clock {
    fn idle(&self) -> Duration {
        let waiting = self.waiting.map_or(Duration::ZERO, |(_, since)| since.elapsed());
        self.since.elapsed().saturating_sub(self.left_out + waiting)
    }
}

impl Progress {
    /// Starts the clock of a new request, nested in the task's current clock if there is one.
    pub(crate) fn begin() -> Arc<Self> {
        Arc::new(Self {
            clock: Mutex::new(Clock {
                since: Instant::now(),
                left_out: Duration::ZERO,
                waiting: None,
            }),
            around: Self::current(),
        })
    }

    /// The clock of this task's current request.
    pub(crate) fn current() -> Option<Arc<Self>> {
        CURRENT.try_with(Arc::clone).ok()
    }

    /// Runs a request under this clock.
    pub(crate) async fn scope<T>(self: Arc<Self>, request: impl Future<Output = T>) -> T {
        CURRENT.scope(self, request).await
    }

    /// Records that bytes were sent or received. The retry loop's clock also excludes their time, because a slow link is not an outage.
    pub(crate) fn moved(&self) {
        let took = {
            let mut clock = self.clock.lock().unwrap_or_else(PoisonError::into_inner);
            let (took, now) = (clock.idle(), Instant::now());
            clock.since = now;
            clock.left_out = Duration::ZERO;
            clock.waiting = clock.waiting.map(|(count, _)| (count, now));
            took
        };
        if let Some(around) = &self.around {
            around.clock.lock().unwrap_or_else(PoisonError::into_inner).left_out += took;
        }
    }

    /// How long nothing has moved.
    pub(crate) fn idle(&self) -> Duration {
        self.clock.lock().unwrap_or_else(PoisonError::into_inner).idle()
    }

    /// Pauses the clock for a throttling wait, until the guard is dropped.
    pub(super) fn wait(self: &Arc<Self>) -> WaitGuard {
        let mut clock = self.clock.lock().unwrap_or_else(PoisonError::into_inner);
        clock.waiting = match clock.waiting {
            None => Some((1, Instant::now())),
            Some((count, since)) => Some((count + 1, since)),
        };
        WaitGuard {
            of: Arc::clone(self),
            _around: self.around.as_ref().map(|around| Box::new(around.wait())),
        }
    }
}

pub(super) struct WaitGuard {
    of: Arc<Progress>,
    _around: Option<Box<WaitGuard>>,
}

impl Drop for WaitGuard {
    fn drop(&mut self) {
        let mut clock = self.of.clock.lock().unwrap_or_else(PoisonError::into_inner);
        match clock.waiting {
            Some((1, since)) => {
                clock.left_out += since.elapsed();
                clock.waiting = None;
            }
            Some((count, since)) => clock.waiting = Some((count - 1, since)),
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::StreamExt as _;

    use super::*;
    use crate::throttle::ThrottleChain;

    async fn pass(seconds: u64) {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn what_moves_or_waits_for_throttles_is_not_idle() {
        let progress = Progress::begin();
        pass(5).await;
        assert_eq!(progress.idle().as_secs(), 5);
        let (first, second) = (progress.wait(), progress.wait());
        pass(7).await;
        drop(first);
        pass(7).await;
        assert_eq!(progress.idle().as_secs(), 5);
        progress.moved();
        pass(7).await;
        assert_eq!(progress.idle().as_secs(), 0, "it waits still");
        drop(second);
        pass(3).await;
        assert_eq!(progress.idle().as_secs(), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_moves_whenever_more_of_it_is_taken() {
        let progress = Progress::begin();
        let taken = async {
            let body = vec![Bytes::from(vec![0; 2 << 20]), Bytes::from(vec![0; 100])];
            let mut slices = std::pin::pin!(ThrottleChain::default().of_request().stream(body));
            let mut count = 0;
            while slices.next().await.is_some() {
                assert_eq!(progress.idle().as_secs(), 0);
                pass(20).await;
                count += 1;
            }
            count
        };
        assert_eq!(Arc::clone(&progress).scope(taken).await, 9);
        pass(3).await;
        assert_eq!(progress.idle().as_secs(), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn all_tries_together_are_idle_while_none_moves_anything() {
        let all = Progress::begin();
        for _ in 0..2 {
            let inner = async {
                let one = Progress::begin();
                pass(4).await;
                let waiting = one.wait();
                pass(100).await;
                drop(waiting);
                one.moved();
                pass(2).await;
                assert_eq!(one.idle().as_secs(), 2);
            };
            Arc::clone(&all).scope(inner).await;
            pass(10).await;
        }
        assert_eq!(all.idle().as_secs(), 24);
    }
}
