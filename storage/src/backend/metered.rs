//! Counts the requests to a store, for metrics, costs, and tests that count instead of measuring time.

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use tracing::{Instrument as _, Span};
use tresor_vocabulary::counts::Requests;
use tresor_vocabulary::lock::StoreTime;

use super::{Backend, BackendError, ListedObject, delete_each};

/// Live request counters of a store. [`Counters::snapshot`] reads them.
#[derive(Debug, Default)]
pub struct Counters(Mutex<Counts>);

#[derive(Debug, Default)]
pub(super) struct Counts {
    pub(super) traffic: Traffic,
    times: RequestTimes,
    pub(super) lifecycle: Lifecycle,
    /// The newest `Date` header, and when it arrived.
    pub(super) date: Option<(StoreTime, Instant)>,
    /// The latest error after which a request was repeated, and when it came.
    pub(super) retried: Option<(tokio::time::Instant, String)>,
}

/// A bucket's versioning and lifecycle rules, as its response headers show them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lifecycle {
    /// The bucket keeps versions, so a deletion frees no space.
    pub has_versions: bool,
    /// The date on which a lifecycle rule deletes an object, as the store formats it.
    pub expiry: Option<String>,
}

/// Selects the count and the total duration for one kind of request.
type Kind = fn(&mut Counts) -> (&mut u64, &mut u64);

const PUTS: Kind = |counts| (&mut counts.traffic.puts, &mut counts.times.put_micros);
const GETS: Kind = |counts| (&mut counts.traffic.gets, &mut counts.times.get_micros);
const HEADS: Kind = |counts| (&mut counts.traffic.heads, &mut counts.times.head_micros);
const DELETES: Kind = |counts| (&mut counts.traffic.deletes, &mut counts.times.delete_micros);

/// Durations of finished requests, and the number still running. Listings are not timed, because their consumer sets the pace.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RequestTimes {
    /// Requests in flight now.
    pub in_flight: u64,
    /// Total microseconds of puts.
    pub put_micros: u64,
    /// Total microseconds of reads.
    pub get_micros: u64,
    /// Total microseconds of length (HEAD) requests.
    pub head_micros: u64,
    /// Total microseconds of deletes.
    pub delete_micros: u64,
}

/// A snapshot of a store's request counters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Puts sent, including retries.
    pub puts: u64,
    /// Whole and ranged reads sent.
    pub gets: u64,
    /// Length (HEAD) requests sent.
    pub heads: u64,
    /// Listings started, regardless of their number of pages.
    pub lists: u64,
    /// Delete requests sent. One request may cover many objects.
    pub deletes: u64,
    /// Bytes of puts that succeeded.
    pub bytes_put: u64,
    /// Bytes of reads that succeeded.
    pub bytes_got: u64,
    /// Requests repeated after an error.
    pub retries: u64,
    /// Requests that timed out or were cancelled before a response.
    pub abandoned: u64,
    /// Failed requests, by cause.
    pub errors: Errors,
}

/// Counts of failed requests, by cause.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Errors {
    /// No such object.
    pub missing: u64,
    /// The object already exists.
    pub exists: u64,
    /// The object is shorter or larger than requested.
    pub malformed: u64,
    /// No permission.
    pub denied: u64,
    /// The subset of `denied` in which the object is archived.
    pub archived: u64,
    /// No space.
    pub full: u64,
    /// Transient errors.
    pub unavailable: u64,
    /// Permanent errors.
    pub refused: u64,
}

impl Traffic {
    /// Total number of requests sent.
    pub fn requests(&self) -> u64 {
        self.puts + self.gets + self.heads + self.lists + self.deletes
    }
}

impl From<Traffic> for Requests {
    fn from(traffic: Traffic) -> Self {
        Self {
            put: traffic.puts,
            get: traffic.gets,
            head: traffic.heads,
            list: traffic.lists,
            delete: traffic.deletes,
        }
    }
}

impl Counters {
    pub(super) fn now(&self) -> MutexGuard<'_, Counts> {
        // A panic elsewhere cannot leave a number half written.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the current counts. A request in flight is already counted, but not yet its bytes or its error.
    pub fn snapshot(&self) -> Traffic {
        self.now().traffic
    }

    /// Takes what the responses have shown of the bucket since the last call.
    pub fn take_lifecycle(&self) -> Lifecycle {
        std::mem::take(&mut self.now().lifecycle)
    }

    /// ◆ The time by the store's own clock. A local clock that is a month behind would make locks that end at once.
    pub(super) fn store_time(&self) -> Option<StoreTime> {
        let (date, arrived) = self.now().date?;
        date.after(arrived.elapsed())
    }

    /// Counts a request for versions or locks.
    pub(super) fn count_call(&self, method: &http::Method) {
        let traffic = &mut self.now().traffic;
        match *method {
            http::Method::GET => traffic.lists += 1,
            http::Method::HEAD => traffic.heads += 1,
            http::Method::PUT => traffic.puts += 1,
            _ => traffic.deletes += 1,
        }
    }

    /// The latest error after which a request was repeated, and when it came.
    #[doc(hidden)]
    pub fn retried_error(&self) -> Option<(tokio::time::Instant, String)> {
        self.now().retried.clone()
    }

    /// Records an error after which a request is repeated.
    #[doc(hidden)]
    pub fn note_retried(&self, error: String) {
        self.now().retried = Some((tokio::time::Instant::now(), error));
    }

    /// How long requests took.
    pub fn times(&self) -> RequestTimes {
        self.now().times
    }

    /// Counts an error, and returns its label.
    fn count_error(&self, error: &BackendError) -> &'static str {
        let mut now = self.now();
        let errors = &mut now.traffic.errors;
        errors.archived += u64::from(error.is_archived());
        let (word, count) = match error {
            BackendError::NotFound(..) => ("missing", &mut errors.missing),
            BackendError::Exists(..) => ("exists", &mut errors.exists),
            BackendError::Range(..) | BackendError::TooLarge(..) | BackendError::Unreadable(..) => {
                ("malformed", &mut errors.malformed)
            }
            BackendError::Denied(..) => ("denied", &mut errors.denied),
            BackendError::Full(..) => ("full", &mut errors.full),
            BackendError::Unavailable(..) | BackendError::Unseen(..) => ("unavailable", &mut errors.unavailable),
            BackendError::Refused(..) | BackendError::Configuration(..) | BackendError::NoFolder(..) => {
                ("refused", &mut errors.refused)
            }
        };
        *count += 1;
        word
    }
}

/// A request in flight. If it is dropped before it ends, it counts as abandoned.
struct Pending<'a> {
    counters: &'a Counters,
    has_ended: bool,
}

impl<'a> Pending<'a> {
    fn begin(counters: &'a Counters) -> Self {
        counters.now().times.in_flight += 1;
        Self {
            counters,
            has_ended: false,
        }
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        let mut now = self.counters.now();
        now.times.in_flight -= 1;
        now.traffic.abandoned += u64::from(!self.has_ended);
    }
}

/// Counts each request that reaches the wrapped store.
pub struct Metered<B> {
    inner: B,
    counters: Arc<Counters>,
    has_spans: bool,
}

impl<B: Backend> Metered<B> {
    /// Counts into `counters`.
    pub fn new(inner: B, counters: Arc<Counters>) -> Self {
        Self {
            inner,
            counters,
            has_spans: true,
        }
    }

    /// Counts the requests to a store that is metered already, and so has its spans.
    #[doc(hidden)]
    pub fn again(inner: B, counters: Arc<Counters>) -> Self {
        Self {
            inner,
            counters,
            has_spans: false,
        }
    }

    fn span(&self, kind: &'static str, name: &str) -> Span {
        if self.has_spans { span(kind, name) } else { Span::none() }
    }

    async fn count<T>(
        &self,
        span: Span,
        kind: Kind,
        request: impl Future<Output = Result<T, BackendError>> + Send,
    ) -> Result<T, BackendError> {
        *kind(&mut self.counters.now()).0 += 1;
        let mut pending = Pending::begin(&self.counters);
        let began = Instant::now();
        let result = request.instrument(span.clone()).await;
        pending.has_ended = true;
        *kind(&mut self.counters.now()).1 += u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
        let outcome = result
            .as_ref()
            .map_or_else(|error| self.counters.count_error(error), |_| "done");
        span.record("outcome", outcome);
        result
    }

    async fn put(
        &self,
        name: &str,
        buffers: &[Bytes],
        request: impl Future<Output = Result<(), BackendError>> + Send,
    ) -> Result<(), BackendError> {
        let length: usize = buffers.iter().map(Bytes::len).sum();
        let span = self.span("put", name);
        span.record("bytes", length);
        self.count(span, PUTS, request).await?;
        self.counters.now().traffic.bytes_put += length as u64;
        Ok(())
    }
}

/// Creates a request's span, with its kind and object class, but never a name or an address. Without a subscriber there is no span.
fn span(kind: &'static str, name: &str) -> Span {
    tracing::debug_span!(
        "store",
        kind,
        class = class(name),
        bytes = tracing::field::Empty,
        outcome = tracing::field::Empty
    )
}

/// The first segment of an object's name: `packs`, `points`, …
fn class(name: &str) -> &str {
    name.split_once('/').map_or(name, |(class, _)| class)
}

#[async_trait]
impl<B: Backend> Backend for Metered<B> {
    async fn create(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
        self.put(name, buffers, self.inner.create(name, buffers)).await
    }

    async fn overwrite(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
        self.put(name, buffers, self.inner.overwrite(name, buffers)).await
    }

    async fn read(&self, name: &str, max: usize) -> Result<Bytes, BackendError> {
        let span = self.span("get", name);
        let bytes = self.count(span.clone(), GETS, self.inner.read(name, max)).await?;
        span.record("bytes", bytes.len());
        self.counters.now().traffic.bytes_got += bytes.len() as u64;
        Ok(bytes)
    }

    async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, BackendError> {
        let span = self.span("get", name);
        let read = self.inner.read_range(name, range);
        let bytes = self.count(span.clone(), GETS, read).await?;
        span.record("bytes", bytes.len());
        self.counters.now().traffic.bytes_got += bytes.len() as u64;
        Ok(bytes)
    }

    async fn length(&self, name: &str) -> Result<u64, BackendError> {
        let span = self.span("head", name);
        self.count(span, HEADS, self.inner.length(name)).await
    }

    fn list(&self, prefix: &str) -> BoxStream<'_, Result<ListedObject, BackendError>> {
        let mut begun = false;
        let listed = self.inner.list(prefix);
        // Count the listing at its first poll, because it sends no request before.
        futures::stream::unfold(listed, move |mut listed| {
            if !std::mem::replace(&mut begun, true) {
                self.counters.now().traffic.lists += 1;
            }
            async move {
                let item = listed.next().await?;
                if let Err(error) = &item {
                    self.counters.count_error(error);
                }
                Some((item, listed))
            }
        })
        .boxed()
    }

    async fn delete(&self, name: &str) -> Result<(), BackendError> {
        let span = self.span("delete", name);
        self.count(span, DELETES, self.inner.delete(name)).await
    }

    fn deletes_at_once(&self) -> usize {
        self.inner.deletes_at_once()
    }

    async fn delete_many(&self, names: &[String]) -> Result<(), BackendError> {
        match names {
            [first, _, ..] if self.deletes_at_once() > 1 => {
                let span = self.span("delete", first);
                self.count(span, DELETES, self.inner.delete_many(names)).await
            }
            _ => delete_each(self, names).await,
        }
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::backend::Memory;
    use crate::backend::faulty::{Fault, Faulty, Rule};

    #[tokio::test]
    async fn every_request_and_byte_is_counted() {
        let counters = Arc::new(Counters::default());
        let store = Metered::new(Memory::new(), counters.clone());
        store
            .create("a/b", &[Bytes::from_static(b"one"), Bytes::from_static(b"two!")])
            .await
            .unwrap();
        store.create("a/b", &[]).await.unwrap_err();
        assert_eq!(store.read("a/b", 100).await.unwrap().len(), 7);
        store.read("a/b", 3).await.unwrap_err();
        assert_eq!(store.read_range("a/b", 1..3).await.unwrap().len(), 2);
        store.length("a/b").await.unwrap();
        store.length("a/c").await.unwrap_err();
        assert_eq!(store.list("a/").collect::<Vec<_>>().await.len(), 1);
        drop(store.list("a/"));
        store.delete("a/b").await.unwrap();
        let traffic = counters.snapshot();
        assert_eq!(
            traffic,
            Traffic {
                puts: 2,
                gets: 3,
                heads: 2,
                lists: 1,
                deletes: 1,
                bytes_put: 7,
                bytes_got: 9,
                errors: Errors {
                    missing: 1,
                    exists: 1,
                    malformed: 1,
                    ..Errors::default()
                },
                ..Traffic::default()
            }
        );
        assert_eq!(traffic.requests(), 9);
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_given_up_is_counted_as_sent_and_abandoned() {
        let counters = Arc::new(Counters::default());
        let store = Metered::new(
            Faulty::new(Memory::new(), 1).rule(Rule::always(Fault::Hang)),
            counters.clone(),
        );
        tokio::time::timeout(std::time::Duration::from_secs(1), store.length("a"))
            .await
            .unwrap_err();
        let traffic = counters.snapshot();
        assert_eq!((traffic.heads, traffic.abandoned), (1, 1));
        assert_eq!(
            counters.times(),
            RequestTimes::default(),
            "what was given up took no time that means something"
        );
    }

    #[tokio::test]
    async fn a_request_is_on_its_way_until_its_end_and_takes_time() {
        let counters = Arc::new(Counters::default());
        let slow = Faulty::new(Memory::new(), 1).rule(Rule::always(Fault::Hang));
        let store = Metered::new(slow, counters.clone());
        let mut hanging = Box::pin(store.length("a"));
        assert!(futures::poll!(&mut hanging).is_pending());
        assert_eq!(counters.times().in_flight, 1);
        drop(hanging);
        assert_eq!(counters.times().in_flight, 0);
        let store = Metered::new(Memory::new(), counters.clone());
        for n in 0..1000 {
            store.create(&format!("a/{n}"), &[]).await.unwrap();
        }
        assert!(counters.times().put_micros > 0, "a thousand puts take a microsecond");
    }
}
