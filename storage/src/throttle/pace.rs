//! The throttles that one job's transfers have to pass.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use futures::Stream;
use tokio::sync::Mutex;

use super::concurrency::InFlightRequest;
use super::progress::Progress;
use super::{Direction, REQUEST, Rates, SLICE_MAX, Throttle};

/// The throttles of one job. Clones share the job's queues.
#[derive(Clone, Default)]
pub struct ThrottleChain {
    /// The job's own throttle first, then the shared ones, because data that have passed a shared one are sent at once.
    throttles: Arc<[Arc<Throttle>]>,
    /// One queue each for uploads, downloads and requests. Only the lock's holder competes with other jobs.
    /// The value is the job's unused credit from each throttle.
    turns: Arc<[Mutex<Vec<u64>>; 3]>,
    /// The idle clock of the request that this clone belongs to.
    progress: Option<Arc<Progress>>,
    /// Only held, never read: see [`Self::keeping`].
    _kept: Option<Arc<dyn Send + Sync>>,
}

impl fmt::Debug for ThrottleChain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pace")
            .field("throttles", &self.throttles.len())
            .finish_non_exhaustive()
    }
}

/// Counts a running request against the concurrency limits until it is dropped.
#[must_use]
#[derive(Debug)]
pub struct Permit {
    _under_way: Vec<InFlightRequest>,
}

impl ThrottleChain {
    /// Chains a job's own throttle with those that it shares with other jobs.
    pub fn new(own: Arc<Throttle>, shared: impl IntoIterator<Item = Arc<Throttle>>) -> Self {
        Self {
            throttles: std::iter::once(own).chain(shared).collect(),
            turns: Arc::default(),
            progress: None,
            _kept: None,
        }
    }

    /// Keeps a value alive until the last clone is dropped, when the last transfer has ended.
    #[must_use]
    pub fn keeping(self, kept: Arc<dyn Send + Sync>) -> Self {
        Self {
            _kept: Some(kept),
            ..self
        }
    }

    /// A clone for this task's current request. Throttling then does not count towards the request's timeout, whichever task waits.
    pub(crate) fn of_request(&self) -> Self {
        Self {
            progress: Progress::current(),
            ..self.clone()
        }
    }

    /// Records that the request sent or received bytes, so its store is responsive.
    pub(crate) fn moved(&self) {
        if let Some(progress) = &self.progress {
            progress.moved();
        }
    }

    /// Whether the job has limits of its own. Then it must not hold resources that other jobs wait for.
    pub(crate) fn is_own(&self) -> bool {
        self.throttles.first().is_some_and(|own| own.rates() != Rates::NONE)
    }

    #[cfg(test)]
    pub(super) fn own_passed(&self) -> super::ThrottleCounters {
        self.throttles.first().map(|own| own.passed()).unwrap_or_default()
    }

    /// Whether any throttle currently has a limit of 0, of any kind.
    pub fn is_stopped(&self) -> bool {
        self.throttles.iter().any(|throttle| throttle.rates().is_stopped())
    }

    /// Whether nothing limits a direction now, and nothing limits requests.
    pub fn is_free(&self, direction: Direction) -> bool {
        let lets_ask = |rates: Rates| rates.requests.is_none() && rates.concurrency.is_none();
        self.is_open(direction) && self.throttles.iter().all(|throttle| lets_ask(throttle.rates()))
    }

    /// Whether nothing limits a direction now.
    pub fn is_open(&self, direction: Direction) -> bool {
        self.throttles.iter().all(|throttle| throttle.lane(direction).is_open())
    }

    /// Bytes to take at once.
    pub fn slice(&self, direction: Direction) -> usize {
        let slices = self.throttles.iter().map(|throttle| throttle.lane(direction).slice());
        slices.min().unwrap_or(SLICE_MAX)
    }

    /// Takes a slice only if no limit applies, for callers on a thread that must not wait.
    pub fn try_take(&self, direction: Direction, bytes: usize) -> bool {
        let is_open = self.is_open(direction);
        if is_open {
            for throttle in self.throttles.iter() {
                throttle.lane(direction).count(bytes as u64);
            }
        }
        is_open
    }

    /// Waits in turn until so many bytes may pass, slice by slice.
    pub async fn take(&self, direction: Direction, bytes: usize) {
        let mut left = bytes;
        while left > 0 {
            let slice = left.min(self.slice(direction));
            if !self.try_take(direction, slice) {
                self.wait(direction, slice).await;
            }
            left -= slice;
        }
    }

    async fn wait(&self, direction: Direction, slice: usize) {
        let _waiting = self.progress.as_ref().map(Progress::wait);
        let mut left = self.turns[direction as usize].lock().await;
        left.resize(self.throttles.len(), 0);
        for (at, (throttle, left)) in self.throttles.iter().zip(left.iter_mut()).enumerate() {
            let (lane, wanted) = (throttle.lane(direction), slice as u64);
            if at == 0 || lane.is_open() {
                lane.take(wanted).await;
                continue;
            }
            // When this job's turn comes, it takes a whole slice from the shared limit. So a job whose own limit makes its
            // slices small gets as many bytes in a turn as the others. It keeps at most one slice of the present rate.
            let whole = lane.slice() as u64;
            *left = (*left).min(whole);
            if *left < wanted {
                let taken = whole.max(wanted - *left);
                lane.take(taken).await;
                *left += taken;
            }
            *left -= wanted;
        }
    }

    /// Waits until a request may begin; it has ended when the permit is dropped.
    pub async fn request(&self) -> Permit {
        let mut under_way = Vec::with_capacity(self.throttles.len());
        for throttle in self.throttles.iter() {
            under_way.push(InFlightRequest::take(throttle).await);
        }
        let is_open = self.throttles.iter().all(|throttle| throttle.requests.is_open());
        let _turn = match is_open {
            true => None,
            false => Some(self.turns[2].lock().await),
        };
        for throttle in self.throttles.iter() {
            throttle.requests.take(REQUEST).await;
        }
        Permit { _under_way: under_way }
    }

    /// Yields the buffers in throttled slices. Each poll counts as progress, because the consumer has sent the earlier slices or has them in flight.
    #[doc(hidden)]
    pub fn stream(self, buffers: Vec<Bytes>) -> impl Stream<Item = Bytes> + Send {
        let mut buffers = buffers;
        buffers.reverse();
        futures::stream::unfold((self, buffers), |(pace, mut buffers)| async move {
            pace.moved();
            let mut buffer = buffers.pop()?;
            let slice = buffer.len().min(pace.slice(Direction::Upload));
            let rest = buffer.split_off(slice);
            if !rest.is_empty() {
                buffers.push(rest);
            }
            pace.take(Direction::Upload, buffer.len()).await;
            Some((buffer, (pace, buffers)))
        })
    }
}
