//! Applies a host's limit to the data that are read from its disks and written to them.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use tresor_storage::throttle::{Direction, ThrottleChain};
use tresor_worker_disk::sink::{DiskSink, SinkError};
use tresor_worker_disk::source::{DiskAttributes, DiskSource, ReadStability, SourceDescription, SourceError};
use tresor_worker_host::extent::Extent;

/// Throttled reads are split at multiples of this, to stay aligned to sectors and pages.
const GRAIN: usize = 4096;

struct PacedSource {
    inner: Arc<dyn DiskSource>,
    pace: ThrottleChain,
}

/// Throttles the reads of a disk.
pub fn paced_source(inner: Arc<dyn DiskSource>, pace: ThrottleChain) -> Arc<dyn DiskSource> {
    Arc::new(PacedSource { inner, pace })
}

#[async_trait]
impl DiskSource for PacedSource {
    fn size(&self) -> u64 {
        self.inner.size()
    }

    fn description(&self) -> &SourceDescription {
        self.inner.description()
    }

    fn sector_size(&self) -> Option<u32> {
        self.inner.sector_size()
    }

    fn attributes(&self) -> DiskAttributes {
        self.inner.attributes()
    }

    async fn allocated(&self, within: Extent) -> Result<Vec<Extent>, SourceError> {
        self.inner.allocated(within).await
    }

    async fn read(&self, offset: u64, buffer: BytesMut) -> Result<BytesMut, SourceError> {
        let _permit = self.pace.request().await;
        if self.pace.try_take(Direction::Upload, buffer.len()) {
            return self.inner.read(offset, buffer).await;
        }
        // These are parts of one buffer, so joining them copies nothing.
        let mut rest = buffer;
        let mut whole = rest.split_to(0);
        while !rest.is_empty() {
            let slice = self.pace.slice(Direction::Upload).next_multiple_of(GRAIN);
            let part = rest.split_to(slice.min(rest.len()));
            self.pace.take(Direction::Upload, part.len()).await;
            let at = offset + whole.len() as u64;
            whole.unsplit(self.inner.read(at, part).await?);
        }
        Ok(whole)
    }

    /// Under a limit, all reads go through `read`, where they can wait.
    fn is_cached(&self) -> bool {
        self.pace.is_free(Direction::Upload) && self.inner.is_cached()
    }

    fn read_cached(&self, offset: u64, buffer: &mut [u8]) -> bool {
        self.inner.read_cached(offset, buffer) && self.pace.try_take(Direction::Upload, buffer.len())
    }

    async fn finish(&self) -> Result<ReadStability, SourceError> {
        self.inner.finish().await
    }
}

struct PacedSink {
    inner: Arc<dyn DiskSink>,
    pace: ThrottleChain,
}

/// Throttles the writes to a disk.
pub fn paced_sink(inner: Arc<dyn DiskSink>, pace: ThrottleChain) -> Arc<dyn DiskSink> {
    Arc::new(PacedSink { inner, pace })
}

#[async_trait]
impl DiskSink for PacedSink {
    fn size(&self) -> u64 {
        self.inner.size()
    }

    fn is_zeroed(&self) -> bool {
        self.inner.is_zeroed()
    }

    fn set_attributes(&self, attributes: DiskAttributes) -> bool {
        self.inner.set_attributes(attributes)
    }

    async fn write(&self, offset: u64, data: Vec<Bytes>) -> Result<(), SinkError> {
        let _permit = self.pace.request().await;
        let length = data.iter().map(Bytes::len).sum();
        self.pace.take(Direction::Download, length).await;
        self.inner.write(offset, data).await
    }

    async fn write_runs(&self, runs: Vec<(u64, Vec<Bytes>)>) -> Result<(), SinkError> {
        let length = runs.iter().flat_map(|(_, data)| data).map(Bytes::len).sum();
        if self.pace.try_take(Direction::Download, length) {
            let _permit = self.pace.request().await;
            return self.inner.write_runs(runs).await;
        }
        for (offset, data) in runs {
            self.write(offset, data).await?;
        }
        Ok(())
    }

    async fn zero(&self, extent: Extent) -> Result<(), SinkError> {
        self.inner.zero(extent).await
    }

    async fn read(&self, offset: u64, buffer: BytesMut) -> Result<BytesMut, SinkError> {
        self.inner.read(offset, buffer).await
    }

    async fn sync(&self) -> Result<(), SinkError> {
        self.inner.sync().await
    }

    async fn settle(&self) -> Result<(), SinkError> {
        self.inner.settle().await
    }

    fn warnings(&self) -> Vec<String> {
        self.inner.warnings()
    }

    async fn finish(&self) -> Result<(), SinkError> {
        self.inner.finish().await
    }

    async fn abandon(&self) {
        self.inner.abandon().await;
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use tresor_storage::throttle::{Rates, Throttle};

    use super::*;
    use tresor_worker_disk::source::{self, SourceSpec};

    #[tokio::test]
    async fn no_read_from_the_cache_gets_past_a_limit() {
        let disk = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(disk.path(), [7; GRAIN]).unwrap();
        let inner = source::open(&SourceSpec::new(disk.path())).await.unwrap();
        let paced = |upload, requests, concurrency| {
            let rates = Rates {
                upload,
                download: Some(1),
                requests,
                concurrency,
            };
            paced_source(
                Arc::clone(&inner),
                ThrottleChain::new(Arc::new(Throttle::new(rates)), []),
            )
        };
        assert_eq!(paced(None, None, None).is_cached(), inner.is_cached());
        assert!(!paced(Some(1), None, None).is_cached());
        assert!(!paced(None, Some(1), None).is_cached());
        assert!(!paced(None, None, Some(1)).is_cached());
        assert!(!paced(Some(1), None, None).read_cached(0, &mut [0; GRAIN]));
    }
}
