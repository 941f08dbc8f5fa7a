//! Throttles a store that cannot pace its own transfers. A put waits before it starts, and a read waits before it returns its data.

use std::ops::Range;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;

use super::{Backend, BackendError, ListedObject};
use crate::throttle::{Direction, ThrottleChain};

/// Applies a job's bandwidth limits to the wrapped store, one whole object at a time.
pub struct Paced<B> {
    inner: B,
    pace: ThrottleChain,
}

impl<B: Backend> Paced<B> {
    /// Wraps a store with the throttles of a job.
    pub fn new(inner: B, pace: ThrottleChain) -> Self {
        Self { inner, pace }
    }

    async fn got(&self, bytes: Bytes) -> Bytes {
        self.pace.of_request().take(Direction::Download, bytes.len()).await;
        bytes
    }
}

#[async_trait]
impl<B: Backend> Backend for Paced<B> {
    async fn create(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
        let length = buffers.iter().map(Bytes::len).sum();
        self.pace.of_request().take(Direction::Upload, length).await;
        self.inner.create(name, buffers).await
    }

    async fn overwrite(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
        let length = buffers.iter().map(Bytes::len).sum();
        self.pace.of_request().take(Direction::Upload, length).await;
        self.inner.overwrite(name, buffers).await
    }

    async fn read(&self, name: &str, max: usize) -> Result<Bytes, BackendError> {
        let bytes = self.inner.read(name, max).await?;
        Ok(self.got(bytes).await)
    }

    async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, BackendError> {
        let bytes = self.inner.read_range(name, range).await?;
        Ok(self.got(bytes).await)
    }

    async fn length(&self, name: &str) -> Result<u64, BackendError> {
        self.inner.length(name).await
    }

    fn list(&self, prefix: &str) -> BoxStream<'_, Result<ListedObject, BackendError>> {
        self.inner.list(prefix)
    }

    async fn delete(&self, name: &str) -> Result<(), BackendError> {
        self.inner.delete(name).await
    }
}
