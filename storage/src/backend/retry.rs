//! Retries failed requests with jittered backoff, within limits on the number of tries and their time.
//!
//! Only [`BackendError::Unavailable`] is retried. A put that failed in this way may have succeeded. So if its retry gets the answer
//! "exists", the object is compared with ours. For packs that means length, header and trailer (the trailer has a hash of everything before
//! it), and for others the whole object. If the first try gets "exists", the object is never ours, because each name is used only once.

use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use tokio::time::Instant;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::pauses::BackoffBounds;

use super::metered::Counters;
use super::random::Random;
use super::{Backend, BackendError, ListedObject, delete_each};
use crate::bounds;
use crate::throttle::Progress;
use crate::vault::names;

/// Limits and backoff of retries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetryPolicy {
    /// Maximum number of tries; 1 means no retry.
    pub attempts_max: u32,
    /// Maximum time without progress, over all tries. The last try starts when it is reached.
    pub time_max: Duration,
    /// How long to wait between tries.
    pub pauses: BackoffBounds,
}

impl Default for RetryPolicy {
    /// Retries for four minutes: longer than a store's failover, shorter than an operator would wait. Immediate errors give about 17 tries.
    fn default() -> Self {
        Self {
            attempts_max: 21,
            time_max: Duration::from_secs(240),
            pauses: BackoffBounds {
                first: Duration::from_millis(200),
                longest: Duration::from_secs(30),
            },
        }
    }
}

impl RetryPolicy {
    /// Never retries.
    pub const NEVER: Self = Self {
        attempts_max: 1,
        time_max: Duration::ZERO,
        pauses: BackoffBounds {
            first: Duration::ZERO,
            longest: Duration::ZERO,
        },
    };
}

/// Returns the backoff after `attempt` failed tries (from 1) and `idle` without progress. `None` means to give up.
pub fn plan_retry(attempt: u32, idle: Duration, policy: &RetryPolicy, random: u64) -> Option<Duration> {
    let left = policy.time_max.saturating_sub(idle);
    if attempt >= policy.attempts_max || left.is_zero() {
        return None;
    }
    Some(policy.pauses.after(attempt, random).min(left))
}

/// Warn about a store that has made no progress for this long, at most once a minute.
const TOLD_AFTER: Duration = Duration::from_secs(10);
const TOLD_EVERY: Duration = Duration::from_secs(60);

/// The retry policy of one store, with its counters and the time of its last warning.
#[derive(Debug)]
pub(super) struct Retrier {
    pub(super) policy: RetryPolicy,
    random: Mutex<Random>,
    counters: Option<Arc<Counters>>,
    told: Mutex<Option<Instant>>,
}

impl Retrier {
    pub(super) fn new(policy: RetryPolicy, counters: Option<Arc<Counters>>) -> Self {
        Self::drawing(Random::new(), policy, counters)
    }

    fn drawing(random: Random, policy: RetryPolicy, counters: Option<Arc<Counters>>) -> Self {
        Self {
            policy,
            random: Mutex::new(random),
            counters,
            told: Mutex::default(),
        }
    }

    pub(super) fn tries(&self) -> RetryState<'_> {
        RetryState {
            of: self,
            progress: Progress::begin(),
            attempt: 1,
        }
    }

    /// Logs a rate-limited warning. Otherwise the operator would see nothing happen for minutes.
    fn tell(&self, idle: Duration, error: &BackendError) {
        if idle < TOLD_AFTER {
            return;
        }
        let mut told = self.told.lock().unwrap_or_else(PoisonError::into_inner);
        if told.is_some_and(|told| told.elapsed() < TOLD_EVERY) {
            return;
        }
        *told = Some(Instant::now());
        tracing::warn!(
            for_s = idle.as_secs(),
            given_up_after_s = self.policy.time_max.as_secs(),
            error = %chain(error),
            "a request to the store failed; trying again"
        );
    }
}

pub(super) struct RetryState<'a> {
    of: &'a Retrier,
    progress: Arc<Progress>,
    attempt: u32,
}

impl RetryState<'_> {
    fn is_first(&self) -> bool {
        self.attempt == 1
    }

    async fn run<T>(&self, request: impl Future<Output = T>) -> T {
        Arc::clone(&self.progress).scope(request).await
    }

    /// Waits before the next try. Returns the error if there is no next one.
    pub(super) async fn again(&mut self, error: BackendError) -> Result<(), BackendError> {
        if !matches!(error, BackendError::Unavailable(..)) {
            return Err(error);
        }
        let random = self.of.random.lock().unwrap_or_else(PoisonError::into_inner).next();
        let idle = self.progress.idle();
        let Some(wait) = plan_retry(self.attempt, idle, &self.of.policy, random) else {
            return Err(error);
        };
        tracing::debug!(attempt = self.attempt, wait_ms = wait.as_millis() as u64, error = %chain(&error), "repeating a request to the store");
        self.of.tell(idle, &error);
        if let Some(counters) = &self.of.counters {
            counters.now().retried = Some((tokio::time::Instant::now(), chain(&error)));
        }
        tokio::time::sleep(wait).await;
        self.attempt += 1;
        if let Some(counters) = &self.of.counters {
            counters.now().traffic.retries += 1;
        }
        Ok(())
    }
}

/// Retries transient failures of the wrapped store.
pub struct Retrying<B> {
    inner: B,
    patience: Retrier,
}

impl<B: Backend> Retrying<B> {
    /// Wraps a store, with randomly seeded jitter.
    pub fn new(inner: B, policy: RetryPolicy) -> Self {
        Self {
            inner,
            patience: Retrier::new(policy, None),
        }
    }

    /// Wraps a store, with reproducible jitter.
    pub fn seeded(inner: B, policy: RetryPolicy, seed: u64) -> Self {
        Self {
            inner,
            patience: Retrier::drawing(Random::seeded(seed), policy, None),
        }
    }

    /// Counts retries in `counters`.
    pub fn counting(mut self, counters: Arc<Counters>) -> Self {
        self.patience.counters = Some(counters);
        self
    }

    async fn retry<T, F>(&self, mut request: impl FnMut() -> F + Send) -> Result<T, BackendError>
    where
        F: Future<Output = Result<T, BackendError>> + Send,
        T: Send,
    {
        let mut tries = self.patience.tries();
        loop {
            match tries.run(request()).await {
                Ok(value) => return Ok(value),
                Err(error) => tries.again(error).await?,
            }
        }
    }

    /// Whether the existing object is ours, from a put whose response was lost.
    async fn is_ours(&self, name: &str, buffers: &[Bytes]) -> Result<bool, BackendError> {
        let length: u64 = buffers.iter().map(|buffer| buffer.len() as u64).sum();
        if self.inner.length(name).await? != length {
            return Ok(false);
        }
        for range in plan_compare(name, length) {
            let stored = self.inner.read_range(name, range.clone()).await?;
            if !equals(buffers, range.start, &stored) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Bytes of a pack's header, which is not encrypted.
const PACK_HEADER: u64 = 96;
/// Bytes of a pack's trailer, which ends with a hash of everything before.
const PACK_TRAILER: u64 = 64;

/// Returns the ranges to compare in order to tell whether an object is ours.
fn plan_compare(name: &str, length: u64) -> Vec<Range<u64>> {
    if name.starts_with(names::PACKS) && length >= PACK_HEADER + PACK_TRAILER {
        return vec![0..PACK_HEADER, length - PACK_TRAILER..length];
    }
    let step = bounds::READ_REQUEST_MAX;
    (0..length.div_ceil(step))
        .map(|i| i * step..length.min((i + 1) * step))
        .collect()
}

/// Whether the buffers, joined, hold `bytes` at `offset`.
pub(super) fn equals(buffers: &[Bytes], offset: u64, mut bytes: &[u8]) -> bool {
    let mut skip = offset;
    for buffer in buffers {
        let length = buffer.len() as u64;
        if skip >= length {
            skip -= length;
            continue;
        }
        // `skip` is less than the buffer's length, so it fits `usize`.
        let buffer = &buffer[skip as usize..];
        skip = 0;
        let both = buffer.len().min(bytes.len());
        if buffer[..both] != bytes[..both] {
            return false;
        }
        bytes = &bytes[both..];
        if bytes.is_empty() {
            return true;
        }
    }
    bytes.is_empty()
}

#[async_trait]
impl<B: Backend> Backend for Retrying<B> {
    async fn create(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
        let mut tries = self.patience.tries();
        loop {
            let error = match tries.run(self.inner.create(name, buffers)).await {
                Ok(()) => return Ok(()),
                Err(error @ BackendError::Exists(..)) if !tries.is_first() => {
                    match self.is_ours(name, buffers).await {
                        Ok(true) => return Ok(()),
                        Ok(false) => return Err(error),
                        // The object was deleted meanwhile, or is not visible yet. Retry the put, within the limits.
                        Err(source @ BackendError::NotFound(..)) => BackendError::unavailable("put", name, source),
                        Err(error) => error,
                    }
                }
                Err(error) => error,
            };
            tries.again(error).await?;
        }
    }

    async fn overwrite(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
        self.retry(|| self.inner.overwrite(name, buffers)).await
    }

    async fn read(&self, name: &str, max: usize) -> Result<Bytes, BackendError> {
        self.retry(|| self.inner.read(name, max)).await
    }

    async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, BackendError> {
        self.retry(|| self.inner.read_range(name, range.clone())).await
    }

    async fn length(&self, name: &str) -> Result<u64, BackendError> {
        self.retry(|| self.inner.length(name)).await
    }

    /// Retries only until the first name is returned. A listing has no order, so a restart could not skip the names that the caller has seen.
    /// Stores with sorted listings resume by themselves after a failed page ([`super::ObjectBackend`]).
    fn list(&self, prefix: &str) -> BoxStream<'_, Result<ListedObject, BackendError>> {
        let prefix = prefix.to_owned();
        enum State<'a> {
            Begin(String),
            Given(BoxStream<'a, Result<ListedObject, BackendError>>),
        }
        futures::stream::unfold(State::Begin(prefix), move |state| async move {
            let prefix = match state {
                State::Begin(prefix) => prefix,
                State::Given(mut listed) => return listed.next().await.map(|item| (item, State::Given(listed))),
            };
            let mut tries = self.patience.tries();
            loop {
                let mut listed = self.inner.list(&prefix);
                match listed.next().await {
                    None => return None,
                    Some(Ok(item)) => return Some((Ok(item), State::Given(listed))),
                    Some(Err(error)) => {
                        if let Err(error) = tries.again(error).await {
                            return Some((Err(error), State::Given(futures::stream::empty().boxed())));
                        }
                    }
                }
            }
        })
        .boxed()
    }

    async fn delete(&self, name: &str) -> Result<(), BackendError> {
        self.retry(|| self.inner.delete(name)).await
    }

    fn deletes_at_once(&self) -> usize {
        self.inner.deletes_at_once()
    }

    async fn delete_many(&self, names: &[String]) -> Result<(), BackendError> {
        let at_once = self.deletes_at_once();
        if at_once <= 1 {
            return delete_each(self, names).await;
        }
        for names in names.chunks(at_once) {
            self.retry(|| self.inner.delete_many(names)).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    use super::*;
    use crate::backend::faulty::{CallKind, Fault, Faulty, Rule};
    use crate::backend::{Bounded, FlightBounds, Memory, Metered};
    use crate::throttle::ThrottleChain;
    use proptest::prelude::*;

    fn bytes(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    fn retrying(faulty: Faulty<Memory>) -> (Retrying<Metered<Faulty<Memory>>>, Arc<Counters>) {
        let counters = Arc::new(Counters::default());
        let metered = Metered::new(faulty, counters.clone());
        (
            Retrying::seeded(metered, RetryPolicy::default(), 1).counting(counters.clone()),
            counters,
        )
    }

    proptest! {
        #[test]
        fn a_plan_stays_within_its_policy(attempt in 1_u32..100, idle in 0_u64..400, random: u64) {
            let policy = RetryPolicy::default();
            let idle = Duration::from_secs(idle);
            if let Some(wait) = plan_retry(attempt, idle, &policy, random) {
                prop_assert!(attempt < policy.attempts_max);
                prop_assert!(wait <= policy.pauses.longest);
                prop_assert!(wait <= policy.pauses.first * 2_u32.pow(attempt - 1));
                prop_assert!(idle + wait <= policy.time_max);
            } else {
                prop_assert!(attempt >= policy.attempts_max || idle >= policy.time_max);
            }
        }
    }

    #[test]
    fn waits_double_up_to_their_bound_and_are_drawn_from_the_upper_half() {
        let policy = RetryPolicy::default();
        let wait = |attempt, random| {
            plan_retry(attempt, Duration::ZERO, &policy, random)
                .unwrap()
                .as_millis()
        };
        let longest = |attempt| wait(attempt, u64::MAX);
        assert_eq!(
            (1..11).map(longest).collect::<Vec<_>>(),
            [200, 400, 800, 1600, 3200, 6400, 12800, 25600, 30000, 30000]
        );
        assert_eq!(wait(3, 0), 400);
        assert_eq!(plan_retry(21, Duration::ZERO, &policy, 0), None);
        assert_eq!(plan_retry(1, Duration::ZERO, &RetryPolicy::NEVER, 0), None);
        // The last try begins at the deadline, not before.
        let late = Duration::from_secs(239);
        assert_eq!(plan_retry(15, late, &policy, 0), Some(Duration::from_secs(1)));
        assert_eq!(plan_retry(15, policy.time_max, &policy, 0), None);
    }

    #[test]
    fn packs_are_compared_at_their_ends_and_others_whole() {
        assert_eq!(plan_compare("packs/00/w/1", 1000), [0..96, 936..1000]);
        assert_eq!(plan_compare("packs/00/w/1", 100), vec![0..100]);
        assert_eq!(plan_compare("index/w/1", 0), Vec::<Range<u64>>::new());
        let step = bounds::READ_REQUEST_MAX;
        assert_eq!(plan_compare("index/w/1", step + 1), [0..step, step..step + 1]);
    }

    #[test]
    fn buffers_are_compared_over_their_joints() {
        let buffers = [bytes("abc"), Bytes::new(), bytes("defg")];
        assert!(equals(&buffers, 0, b"abcdefg"));
        assert!(equals(&buffers, 2, b"cde"));
        assert!(equals(&buffers, 3, b"defg"));
        assert!(equals(&buffers, 7, b""));
        assert!(!equals(&buffers, 2, b"cdf"));
        assert!(!equals(&buffers, 6, b"gh"));
        assert!(!equals(&buffers, 8, b"x"));
    }

    #[tokio::test(start_paused = true)]
    async fn only_what_may_work_later_is_asked_again() {
        let memory = Memory::new();
        memory.replace("a", "x");
        let (store, counters) = retrying(
            Faulty::new(memory.clone(), 1)
                .rule(Rule::call(0, Fault::Unavailable))
                .rule(Rule::call(1, Fault::Unavailable)),
        );
        assert_eq!(store.read("a", 9).await.unwrap(), "x");
        assert_eq!((counters.snapshot().gets, counters.snapshot().retries), (3, 2));

        for fault in [Fault::Denied, Fault::NotFound, Fault::Full, Fault::Refused] {
            let (store, counters) = retrying(Faulty::new(memory.clone(), 1).rule(Rule::call(0, fault)));
            store.read("a", 9).await.unwrap_err();
            assert_eq!(counters.snapshot().gets, 1, "{fault:?} was asked again");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_store_that_refuses_every_connection_at_once_is_asked_for_four_minutes() {
        for seed in 0..20 {
            let faulty = Faulty::new(Memory::new(), 1).rule(Rule::always(Fault::Unavailable));
            let counters = Arc::new(Counters::default());
            let store = Retrying::seeded(Metered::new(faulty, counters.clone()), RetryPolicy::default(), seed);
            let began = Instant::now();
            assert!(matches!(store.length("a").await, Err(BackendError::Unavailable(..))));
            assert_eq!(began.elapsed().as_secs(), 240, "seed {seed}");
            let tries = counters.snapshot().heads;
            assert!((14..21).contains(&tries), "seed {seed}: {tries} tries");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_put_that_broke_off_after_minutes_of_a_slow_line_is_repeated() {
        /// Each put takes ten minutes, and the first three then fail.
        struct Slow(Memory, AtomicUsize);

        #[async_trait]
        impl Backend for Slow {
            async fn create(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
                let pace = ThrottleChain::default().of_request();
                for _ in 0..60 {
                    tokio::time::sleep(Duration::from_secs(10)).await;
                    pace.moved();
                }
                if self.1.fetch_add(1, SeqCst) < 3 {
                    return Err(BackendError::unavailable("put", name, "connection reset"));
                }
                self.0.create(name, buffers).await
            }
            async fn read(&self, name: &str, max: usize) -> Result<Bytes, BackendError> {
                self.0.read(name, max).await
            }
            async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, BackendError> {
                self.0.read_range(name, range).await
            }
            async fn length(&self, name: &str) -> Result<u64, BackendError> {
                self.0.length(name).await
            }
            fn list(&self, prefix: &str) -> BoxStream<'_, Result<ListedObject, BackendError>> {
                self.0.list(prefix)
            }
            async fn delete(&self, name: &str) -> Result<(), BackendError> {
                self.0.delete(name).await
            }
        }

        let slow = Bounded::new(Slow(Memory::new(), AtomicUsize::new(0)), FlightBounds::default());
        let store = Retrying::seeded(slow, RetryPolicy::default(), 1);
        store.create("a", &[bytes("x")]).await.unwrap();
        assert_eq!(store.length("a").await.unwrap(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_lost_answer_to_our_own_put_is_success() {
        for name in ["packs/00/w/00000000", "index/w/00000000"] {
            let memory = Memory::new();
            let (store, counters) = retrying(Faulty::new(memory.clone(), 1).rule(Rule::call(0, Fault::LostAnswer)));
            let buffers = [Bytes::from(vec![1; 1000]), Bytes::from(vec![2; 1000])];
            store.create(name, &buffers).await.unwrap();
            assert_eq!(counters.snapshot().puts, 2);
            assert_eq!(memory.objects()[name].len(), 2000);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn exists_after_an_unclear_failure_is_told_when_the_bytes_differ() {
        let ours = Bytes::from(vec![1; 1000]);
        let mut other_end = ours.to_vec();
        other_end[999] = 2;
        let mut other_middle = ours.to_vec();
        other_middle[500] = 2;
        // A difference is detected in a pack's header or trailer, and anywhere in other objects. The trailer's hash covers the rest of a pack.
        for (name, stored) in [
            ("packs/00/w/00000000", other_end.clone()),
            ("packs/00/w/00000000", ours[..999].to_vec()),
            ("points/i/p.pb", other_middle),
            ("points/i/p.pb", Vec::new()),
        ] {
            let memory = Memory::new();
            memory.replace(name, stored);
            let (store, _) = retrying(Faulty::new(memory, 1).rule(Rule::call(0, Fault::Unavailable)));
            let error = store.create(name, std::slice::from_ref(&ours)).await.unwrap_err();
            assert!(matches!(error, BackendError::Exists(..)), "{error:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn exists_at_the_first_try_is_not_ours_even_when_equal() {
        let memory = Memory::new();
        memory.replace("a", "x");
        let (store, counters) = retrying(Faulty::new(memory, 1));
        assert!(matches!(
            store.create("a", &[bytes("x")]).await,
            Err(BackendError::Exists(..))
        ));
        assert_eq!(counters.snapshot().requests(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn an_unclear_failure_while_comparing_is_asked_again() {
        let memory = Memory::new();
        let faulty = Faulty::new(memory, 1)
            .rule(Rule::call(0, Fault::LostAnswer))
            .rule(Rule::call(2, Fault::Unavailable));
        let (store, counters) = retrying(faulty);
        store.create("a", &[bytes("x")]).await.unwrap();
        assert_eq!(counters.snapshot().puts, 3);
    }

    #[tokio::test(start_paused = true)]
    async fn a_listing_begins_again_only_while_nothing_was_given() {
        let memory = Memory::new();
        for i in 0..5 {
            memory.replace(&format!("a/{i}"), "x");
        }
        let (store, counters) = retrying(Faulty::new(memory.clone(), 1).rule(Rule::call(0, Fault::Unavailable)));
        let listed: Vec<_> = store.list("a/").collect().await;
        assert_eq!(listed.len(), 5);
        assert!(listed.iter().all(Result::is_ok));
        assert_eq!(counters.snapshot().lists, 2);

        let (store, counters) =
            retrying(Faulty::new(memory, 1).rule(Rule::call(0, Fault::LostAnswer).on(CallKind::List)));
        let listed: Vec<_> = store.list("a/").collect().await;
        assert_eq!(listed.iter().filter(|item| item.is_ok()).count(), 2);
        assert!(listed.last().unwrap().is_err(), "a listing cut short must say so");
        assert_eq!(counters.snapshot().lists, 1);
    }
}
