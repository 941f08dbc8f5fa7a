//! A disk in the host's page cache is compared with its parent there. Only the segments that differ are read into memory of the backup.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use async_trait::async_trait;
use bytes::BytesMut;
use tresor_storage::bounds::SEGMENT;
use tresor_tests::disk::MemorySource;
use tresor_tests::random::Random;
use tresor_tests::vault::Stage;
use tresor_worker::backup::{BackupDisk, Changes};
use tresor_worker::extent::Extent;
use tresor_worker::source::{DiskSource, ReadStability, SourceDescription, SourceError};

const SEGMENTS: u64 = 24;
/// The last segment is short, and ends within a grain.
const SIZE: u64 = SEGMENTS * SEGMENT - 70_000;
/// So many segments are in work at once, at most. They begin before the backup knows that the segment before them is unchanged.
const AHEAD: u64 = 4;

struct Cached {
    disk: Arc<MemorySource>,
    bytes: Vec<u8>,
    /// What the cache lacks.
    evicted: Range<u64>,
}

#[async_trait]
impl DiskSource for Cached {
    fn size(&self) -> u64 {
        self.disk.size()
    }

    fn description(&self) -> &SourceDescription {
        self.disk.description()
    }

    async fn allocated(&self, within: Extent) -> Result<Vec<Extent>, SourceError> {
        self.disk.allocated(within).await
    }

    async fn read(&self, offset: u64, buffer: BytesMut) -> Result<BytesMut, SourceError> {
        self.disk.read(offset, buffer).await
    }

    fn is_cached(&self) -> bool {
        true
    }

    fn read_cached(&self, offset: u64, buffer: &mut [u8]) -> bool {
        buffer.copy_from_slice(&self.bytes[offset as usize..][..buffer.len()]);
        !self.evicted.contains(&offset)
    }

    async fn finish(&self) -> Result<ReadStability, SourceError> {
        self.disk.finish().await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unchanged_segments_stay_in_the_cache_and_each_changed_bit_is_found() {
    let stage = Stage::new().await;
    // Each segment has a hole in it.
    let mut segment = Random::seeded(1).bytes(SEGMENT as usize);
    segment[1 << 20..2 << 20].fill(0);
    let mut bytes = segment.repeat(SEGMENTS as usize);
    bytes.truncate(SIZE as usize);
    let back_up = async |bytes: &[u8], evicted, parent| {
        let disk = MemorySource::new(bytes.to_vec());
        let source = Cached {
            disk: Arc::clone(&disk),
            bytes: bytes.to_vec(),
            evicted,
        };
        let disks = vec![BackupDisk {
            follows: None,
            sector_size: None,
            name: String::from("vda"),
            source: Arc::new(source),
            changes: Changes::Unknown,
        }];
        let made = Box::pin(stage.back_up_sources(disks, parent)).await.unwrap();
        (made, disk.read.load(Ordering::Relaxed))
    };
    let (first, _) = back_up(&bytes, 0..0, None).await;

    let (same, read) = back_up(&bytes, 0..0, Some(&first.manifest)).await;
    assert!(read <= AHEAD * SEGMENT, "{read} bytes");
    assert_eq!(same.counts.bytes_read, first.counts.bytes_read);
    assert_eq!(same.counts.segments_inherited, SEGMENTS);

    // One bit is in a hole, one in a segment that is not cached, and one in the last byte.
    for at in [7 * SEGMENT + (3 << 19), 15 * SEGMENT + 5, SIZE - 1] {
        bytes[at as usize] ^= 1;
    }
    let (changed, _) = back_up(&bytes, 15 * SEGMENT..16 * SEGMENT, Some(&same.manifest)).await;
    assert_eq!(changed.counts.segments_inherited, SEGMENTS - 3);
    stage
        .expect_restores(&changed.manifest, &[("vda", &bytes)], "of a cached disk")
        .await;
}
