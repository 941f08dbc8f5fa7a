//! Limits concurrent requests to a store, and times out stalled requests.
//!
//! A request acquires a byte permit, then a request permit, and then waits for the job's limits. Waiting is FIFO.
//! Permits are released on completion or drop. The timeout counts only time without progress, so a slow link does no harm.
//! Waiting for limits and permits does not count, because the store does not cause it.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::{Backend, BackendError, ListedObject, delete_each};
use crate::bounds;
use crate::throttle::{Progress, ThrottleChain};

/// Concurrency limits and the timeout of one store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FlightBounds {
    /// Requests in flight.
    pub requests: usize,
    /// Bytes of reads in flight.
    pub read_bytes: usize,
    /// Bytes of puts in flight.
    pub put_bytes: usize,
    /// How long a store may take to respond, and how long a transfer may stall.
    pub deadline: Duration,
    /// The slowest supported link, in bytes per second. It sets the extra time for draining send buffers.
    pub speed_min: u64,
}

/// Bytes of a request that send buffers may hold: the HTTP client's (400 kB and a slice) and the kernel's.
const BUFFERED_MAX: u64 = 1 << 20;

impl Default for FlightBounds {
    fn default() -> Self {
        Self {
            requests: bounds::REQUESTS_IN_FLIGHT,
            read_bytes: bounds::READ_FLIGHT_BYTES,
            put_bytes: bounds::PACKS_IN_FLIGHT * bounds::PACK_MAX,
            deadline: Duration::from_secs(30),
            speed_min: 32 << 10,
        }
    }
}

impl FlightBounds {
    /// How long a request of `bytes` in total may make no progress.
    pub fn silence_max(&self, bytes: u64) -> Duration {
        let buffered = Duration::from_secs(bytes.min(BUFFERED_MAX) / self.speed_min.max(1));
        self.deadline.saturating_add(buffered)
    }
}

/// Initial byte permit for a read of unknown size. Many small objects can be read at once, and a large one costs a second request.
const READ_FIRST: usize = 1 << 20;

/// Names per page of a listing. S3, Azure and Google return a thousand or more.
const LISTED_PER_REQUEST: usize = 1000;

/// The available permits.
#[derive(Debug)]
pub(super) struct FlightPermits {
    requests: Semaphore,
    reads: Semaphore,
    puts: Semaphore,
}

impl FlightPermits {
    pub(super) fn new(bounds: FlightBounds) -> Self {
        Self {
            requests: Semaphore::new(bounds.requests.max(1)),
            reads: Semaphore::new(bounds.read_bytes.clamp(1, u32::MAX as usize)),
            puts: Semaphore::new(bounds.put_bytes.clamp(1, u32::MAX as usize)),
        }
    }
}

/// Keeps the wrapped store within [`FlightBounds`].
pub struct Bounded<B> {
    inner: B,
    bounds: FlightBounds,
    shared: Arc<FlightPermits>,
    /// Separate permits for a job with its own limits. Such a job may be slow, and must not hold permits that other jobs wait for.
    own: FlightPermits,
    pace: ThrottleChain,
}

impl<B: Backend> Bounded<B> {
    /// Wraps a store with private permits, which other wrappers of that store do not share.
    pub fn new(inner: B, bounds: FlightBounds) -> Self {
        Self::sharing(
            inner,
            bounds,
            Arc::new(FlightPermits::new(bounds)),
            ThrottleChain::default(),
        )
    }

    /// Wraps a store with shared permits, for a job with these throttles.
    pub(super) fn sharing(inner: B, bounds: FlightBounds, shared: Arc<FlightPermits>, pace: ThrottleChain) -> Self {
        Self {
            inner,
            bounds,
            shared,
            own: FlightPermits::new(bounds),
            pace,
        }
    }

    fn flight(&self) -> &FlightPermits {
        match self.pace.is_own() {
            true => &self.own,
            false => &self.shared,
        }
    }

    async fn within<T>(
        &self,
        operation: &'static str,
        name: &str,
        bytes: u64,
        request: impl Future<Output = Result<T, BackendError>> + Send,
    ) -> Result<T, BackendError> {
        let _permit = take(&self.flight().requests, 1, 1).await;
        let _permit = self.pace.request().await;
        self.timed(operation, name, bytes, request).await?
    }

    async fn timed<T>(
        &self,
        operation: &'static str,
        name: &str,
        bytes: u64,
        request: impl Future<Output = T> + Send,
    ) -> Result<T, BackendError> {
        let silence_max = self.bounds.silence_max(bytes);
        let progress = Progress::begin();
        let mut request = std::pin::pin!(Arc::clone(&progress).scope(request));
        let mut left = silence_max;
        while !left.is_zero() {
            tokio::select! {
                biased;
                answer = &mut request => return Ok(answer),
                () = tokio::time::sleep(left) => {}
            }
            left = silence_max.saturating_sub(progress.idle());
        }
        Err(BackendError::unavailable(
            operation,
            name,
            format!("no answer within {} s", silence_max.as_secs_f32()),
        ))
    }

    async fn read_at_most(&self, name: &str, max: usize) -> Result<Bytes, BackendError> {
        let _bytes = take(&self.flight().reads, max, self.bounds.read_bytes).await;
        self.within("read", name, max as u64, self.inner.read(name, max)).await
    }
}

/// Acquires `count` permits in FIFO order. A request for more than `total` takes all of them.
async fn take(permits: &Semaphore, count: usize, total: usize) -> SemaphorePermit<'_> {
    let count = count.min(total).clamp(1, u32::MAX as usize) as u32;
    permits
        .acquire_many(count)
        .await
        .expect("the semaphores are never closed")
}

#[async_trait]
impl<B: Backend> Backend for Bounded<B> {
    async fn create(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
        let length: usize = buffers.iter().map(Bytes::len).sum();
        let _bytes = take(&self.flight().puts, length, self.bounds.put_bytes).await;
        self.within("put", name, length as u64, self.inner.create(name, buffers))
            .await
    }

    async fn overwrite(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
        let length: usize = buffers.iter().map(Bytes::len).sum();
        let _bytes = take(&self.flight().puts, length, self.bounds.put_bytes).await;
        self.within("put", name, length as u64, self.inner.overwrite(name, buffers))
            .await
    }

    async fn read(&self, name: &str, max: usize) -> Result<Bytes, BackendError> {
        match self.read_at_most(name, max.min(READ_FIRST)).await {
            // The body was not read. Retry with a permit for the length that is now known.
            Err(BackendError::TooLarge(_, length, ..)) => {
                BackendError::check_length(name, length, max)?;
                self.read_at_most(name, length as usize).await
            }
            result => result,
        }
    }

    async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, BackendError> {
        let length = super::range_length(name, &range)?;
        let _bytes = take(&self.flight().reads, length, self.bounds.read_bytes).await;
        self.within("read", name, length as u64, self.inner.read_range(name, range))
            .await
    }

    async fn length(&self, name: &str) -> Result<u64, BackendError> {
        self.within("read", name, 0, self.inner.length(name)).await
    }

    /// Holds a permit only while it polls the store. Otherwise a caller that reads the listed objects could deadlock.
    fn list(&self, prefix: &str) -> BoxStream<'_, Result<ListedObject, BackendError>> {
        let prefix = prefix.to_owned();
        let listed = self.inner.list(&prefix);
        futures::stream::unfold(Some((listed, prefix, 0)), move |state| async move {
            let (mut listed, prefix, count) = state?;
            let _permit = take(&self.flight().requests, 1, 1).await;
            let _permit = match count % LISTED_PER_REQUEST {
                0 => Some(self.pace.request().await),
                _ => None,
            };
            match self.timed("list", &prefix, 0, listed.next()).await {
                Ok(item) => item.map(|item| (item, Some((listed, prefix, count + 1)))),
                Err(error) => Some((Err(error), None)),
            }
        })
        .boxed()
    }

    async fn delete(&self, name: &str) -> Result<(), BackendError> {
        self.within("delete", name, 0, self.inner.delete(name)).await
    }

    fn deletes_at_once(&self) -> usize {
        self.inner.deletes_at_once()
    }

    async fn delete_many(&self, names: &[String]) -> Result<(), BackendError> {
        match names {
            [first, _, ..] if self.deletes_at_once() > 1 => {
                self.within("delete", first, 0, self.inner.delete_many(names)).await
            }
            _ => delete_each(self, names).await,
        }
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    use futures::future::join_all;
    use tokio::time::Instant;

    use super::*;
    use crate::backend::faulty::{Fault, Faulty, Rule};
    use crate::backend::{Counters, Memory, Metered};

    /// Records the peak number of requests and of read bytes in flight.
    #[derive(Default)]
    struct Watched {
        memory: Memory,
        now: AtomicUsize,
        most: AtomicUsize,
        bytes_now: AtomicUsize,
        bytes_most: AtomicUsize,
    }

    impl Watched {
        async fn watch(&self, bytes: usize) {
            // Real time: none. Only tests with paused time use this store.
            let now = self.now.fetch_add(1, SeqCst) + 1;
            self.most.fetch_max(now, SeqCst);
            let bytes_now = self.bytes_now.fetch_add(bytes, SeqCst) + bytes;
            self.bytes_most.fetch_max(bytes_now, SeqCst);
            tokio::time::sleep(Duration::from_millis(10)).await;
            self.now.fetch_sub(1, SeqCst);
            self.bytes_now.fetch_sub(bytes, SeqCst);
        }
    }

    #[async_trait]
    impl Backend for Watched {
        async fn create(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
            self.watch(buffers.iter().map(Bytes::len).sum()).await;
            self.memory.create(name, buffers).await
        }
        async fn read(&self, name: &str, max: usize) -> Result<Bytes, BackendError> {
            let bytes = self.memory.read(name, max).await?;
            self.watch(bytes.len()).await;
            Ok(bytes)
        }
        async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, BackendError> {
            self.watch((range.end - range.start) as usize).await;
            self.memory.read_range(name, range).await
        }
        async fn length(&self, name: &str) -> Result<u64, BackendError> {
            self.watch(0).await;
            self.memory.length(name).await
        }
        fn list(&self, prefix: &str) -> BoxStream<'_, Result<ListedObject, BackendError>> {
            self.memory.list(prefix)
        }
        async fn delete(&self, name: &str) -> Result<(), BackendError> {
            self.watch(0).await;
            self.memory.delete(name).await
        }
    }

    fn small() -> FlightBounds {
        FlightBounds {
            requests: 4,
            read_bytes: 1000,
            put_bytes: 500,
            ..FlightBounds::default()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn requests_in_flight_are_bounded_and_the_bound_is_used() {
        let watched = Arc::new(Watched::default());
        watched.memory.replace("a", "x");
        let store = Bounded::new(watched.clone(), small());
        for result in join_all((0..40).map(|_| store.length("a"))).await {
            result.unwrap();
        }
        assert_eq!(watched.most.load(SeqCst), 4);
    }

    #[tokio::test(start_paused = true)]
    async fn bytes_of_reads_and_of_puts_are_bounded() {
        let watched = Arc::new(Watched::default());
        watched.memory.replace("a", vec![0; 5000]);
        let store = Bounded::new(watched.clone(), small());
        for result in join_all((0..20).map(|i| store.read_range("a", i * 10..i * 10 + 400))).await {
            result.unwrap();
        }
        assert_eq!(watched.bytes_most.load(SeqCst), 800);
        // A request that is larger than the bound runs alone.
        for result in join_all((0..3).map(|_| store.read_range("a", 0..5000))).await {
            result.unwrap();
        }
        assert_eq!(watched.bytes_most.swap(0, SeqCst), 5000);

        let buffer = Bytes::from(vec![0; 200]);
        let names: Vec<_> = (0..10).map(|i| format!("b/{i}")).collect();
        for result in join_all(
            names
                .iter()
                .map(|name| store.create(name, std::slice::from_ref(&buffer))),
        )
        .await
        {
            result.unwrap();
        }
        assert_eq!(watched.bytes_most.load(SeqCst), 400);
    }

    #[tokio::test(start_paused = true)]
    async fn a_dropped_request_gives_its_permits_back() {
        let store = Bounded::new(
            Faulty::new(Memory::new(), 1)
                .rule(Rule::call(0, Fault::Hang))
                .rule(Rule::call(1, Fault::Hang)),
            FlightBounds { requests: 1, ..small() },
        );
        for _ in 0..2 {
            tokio::time::timeout(Duration::from_secs(1), store.read_range("a", 0..1000))
                .await
                .unwrap_err();
        }
        assert!(matches!(
            store.read_range("a", 0..1000).await,
            Err(BackendError::NotFound(..))
        ));
    }

    #[tokio::test(start_paused = true)]
    async fn a_store_that_does_not_answer_is_unavailable_after_a_time() {
        let store = Bounded::new(
            Faulty::new(Memory::new(), 1).rule(Rule::always(Fault::Hang)),
            FlightBounds::default(),
        );
        let began = Instant::now();
        assert!(matches!(store.length("a").await, Err(BackendError::Unavailable(..))));
        assert_eq!(began.elapsed().as_secs(), 30);
        let began = Instant::now();
        let error = store.create("a", &[Bytes::from(vec![0; 8 << 20])]).await.unwrap_err();
        assert!(matches!(error, BackendError::Unavailable("put", ..)));
        assert_eq!(began.elapsed().as_secs(), 62);
        let listed: Vec<_> = store.list("a/").collect().await;
        assert!(matches!(listed.as_slice(), [Err(BackendError::Unavailable(..))]));
    }

    /// Transfers one slice per interval, and stalls after a given number.
    struct Slow {
        memory: Memory,
        pause: Duration,
        slices_max: usize,
    }

    impl Slow {
        async fn transfer(&self) {
            // Real time: none. Only tests with paused time use this store.
            let pace = ThrottleChain::default().of_request();
            for _ in 0..self.slices_max {
                tokio::time::sleep(self.pause).await;
                pace.moved();
            }
        }
    }

    #[async_trait]
    impl Backend for Slow {
        async fn create(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
            self.transfer().await;
            if self.slices_max < 100 {
                std::future::pending::<()>().await;
            }
            self.memory.create(name, buffers).await
        }
        async fn read(&self, name: &str, max: usize) -> Result<Bytes, BackendError> {
            self.transfer().await;
            self.memory.read(name, max).await
        }
        async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, BackendError> {
            self.memory.read_range(name, range).await
        }
        async fn length(&self, name: &str) -> Result<u64, BackendError> {
            self.memory.length(name).await
        }
        fn list(&self, prefix: &str) -> BoxStream<'_, Result<ListedObject, BackendError>> {
            self.memory.list(prefix)
        }
        async fn delete(&self, name: &str) -> Result<(), BackendError> {
            self.memory.delete(name).await
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_transfer_over_a_slow_line_is_not_given_up_while_it_moves() {
        // 32 MiB in slices of 256 KiB at a megabit a second, which other transfers share.
        let slow = |slices_max| {
            let memory = Memory::new();
            let pause = Duration::from_secs(20);
            Bounded::new(
                Slow {
                    memory,
                    pause,
                    slices_max,
                },
                FlightBounds::default(),
            )
        };
        let pack = [Bytes::from(vec![0; 32 << 20])];
        let (store, began) = (slow(128), Instant::now());
        store.create("a", &pack).await.unwrap();
        assert_eq!(store.read("a", usize::MAX).await.unwrap().len(), 32 << 20);
        assert!(began.elapsed() > Duration::from_secs(5000));

        let (store, began) = (slow(10), Instant::now());
        let error = store.create("a", &pack).await.unwrap_err();
        assert!(matches!(error, BackendError::Unavailable("put", ..)));
        assert_eq!(
            began.elapsed().as_secs(),
            200 + 62,
            "it stood still since the tenth slice"
        );
    }

    #[tokio::test]
    async fn a_small_object_is_one_request_and_a_large_one_is_not_read_twice() {
        let counters = Arc::new(Counters::default());
        let memory = Memory::new();
        memory.replace("small", vec![0; READ_FIRST]);
        memory.replace("large", vec![0; READ_FIRST + 1]);
        let store = Bounded::new(Metered::new(memory, counters.clone()), FlightBounds::default());
        assert_eq!(store.read("small", usize::MAX).await.unwrap().len(), READ_FIRST);
        assert_eq!(counters.snapshot().gets, 1);
        assert_eq!(store.read("large", 2 * READ_FIRST).await.unwrap().len(), READ_FIRST + 1);
        assert_eq!(
            (counters.snapshot().gets, counters.snapshot().bytes_got),
            (3, 2 * READ_FIRST as u64 + 1)
        );
        let error = store.read("large", 10).await.unwrap_err();
        assert!(matches!(error, BackendError::TooLarge(_, length, 10) if length == READ_FIRST as u64 + 1));
    }

    #[tokio::test(start_paused = true)]
    async fn what_waits_for_a_limit_is_not_given_up_and_holds_nobody_up() {
        use crate::backend::Paced;
        use crate::throttle::{Rates, Throttle};

        let rates = Rates {
            upload: Some(10_000),
            ..Rates::NONE
        };
        let (memory, bounds) = (Memory::new(), FlightBounds::default());
        let flight = Arc::new(FlightPermits::new(bounds));
        let of_job = |pace: ThrottleChain| {
            let paced = Paced::new(memory.clone(), pace.clone());
            Bounded::sharing(paced, bounds, Arc::clone(&flight), pace)
        };
        let slow = of_job(ThrottleChain::new(Arc::new(Throttle::new(rates)), []));
        let buffer = [Bytes::from(vec![0; 10_000_000])];
        let (other, began) = (of_job(ThrottleChain::default()), Instant::now());
        let puts: Vec<String> = (0..20).map(|i| format!("slow/{i}")).collect();
        let mut slow_puts = std::pin::pin!(join_all(puts.iter().map(|name| slow.create(name, &buffer))));
        tokio::select! {
            _ = &mut slow_puts => panic!("20000 s of bytes were put at once"),
            put = other.create("a", &buffer) => put.unwrap(),
        }
        assert!(
            began.elapsed() < Duration::from_secs(1),
            "another job waited for the slow one"
        );
        for put in slow_puts.await {
            put.unwrap();
        }
        assert!(began.elapsed() > Duration::from_secs(19_000));
    }

    #[tokio::test(start_paused = true)]
    async fn a_listing_holds_no_permit_while_its_caller_works() {
        let memory = Memory::new();
        for i in 0..10 {
            memory.replace(&format!("a/{i}"), "x");
        }
        let store = Bounded::new(memory, FlightBounds { requests: 1, ..small() });
        let mut listed = store.list("a/");
        let mut count = 0;
        while let Some(item) = listed.next().await {
            store.length(&item.unwrap().name).await.unwrap();
            count += 1;
        }
        assert_eq!(count, 10);
    }
}
