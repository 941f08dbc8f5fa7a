//! A test store with latency, which counts sequential round trips.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use tokio::time::sleep;

use super::{Backend, BackendError, ListedObject};

/// Latency of each request. Requests that start within this time count as concurrent.
const TURN: Duration = Duration::from_millis(30);

/// Adds latency to a store.
#[derive(Debug, Clone)]
pub struct HighLatency<B> {
    store: B,
    turns: Arc<AtomicU64>,
}

impl<B> HighLatency<B> {
    /// Wraps a store, with the count at zero.
    pub fn new(store: B) -> Self {
        let turns = Arc::default();
        Self { store, turns }
    }

    /// The length of the longest chain of requests in which each began after the previous one ended.
    pub fn turns(&self) -> u64 {
        self.turns.load(Ordering::Relaxed)
    }

    async fn take_turn(&self) {
        let turn = self.turns() + 1;
        sleep(TURN).await;
        self.turns.fetch_max(turn, Ordering::Relaxed);
    }
}

#[async_trait]
impl<B: Backend> Backend for HighLatency<B> {
    async fn create(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
        self.take_turn().await;
        self.store.create(name, buffers).await
    }

    async fn read(&self, name: &str, max: usize) -> Result<Bytes, BackendError> {
        self.take_turn().await;
        self.store.read(name, max).await
    }

    async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, BackendError> {
        self.take_turn().await;
        self.store.read_range(name, range).await
    }

    async fn length(&self, name: &str) -> Result<u64, BackendError> {
        self.take_turn().await;
        self.store.length(name).await
    }

    fn list(&self, prefix: &str) -> BoxStream<'_, Result<ListedObject, BackendError>> {
        let listed = self.store.list(prefix);
        let later = async move {
            self.take_turn().await;
            listed
        };
        stream::once(later).flatten().boxed()
    }

    async fn delete(&self, name: &str) -> Result<(), BackendError> {
        self.take_turn().await;
        self.store.delete(name).await
    }
}
