//! A session has reserved chunks and died. A backup waits for them, and then reads and stores them itself.

use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use bytes::BytesMut;
use tresor_storage::bounds::SEGMENT;
use tresor_storage::ids::{ChunkId, Location, PackId};
use tresor_storage::index::{ChunkIndex, IndexError, IndexSession, LookupResult, MemoryIndex};
use tresor_tests::disk::{Disk, MemorySource};
use tresor_tests::random::Random;
use tresor_tests::vault::Stage;
use tresor_worker::backup::{BackupDisk, BackupOutcome, Changes, Engine};
use tresor_worker::error::WorkerError;
use tresor_worker::extent::Extent;
use tresor_worker::source::{DiskSource, ReadStability, SourceDescription, SourceError};

const SEGMENTS: u64 = 3;
/// Reads of a disk when nothing is deferred: the look at its first sector, and its segments.
const FIRST_READS: u64 = 1 + SEGMENTS;

/// An index in which a dead session has reserved everything that is not stored. Half of what is stored seems to arrive between two questions.
struct Abandoned {
    index: Arc<MemoryIndex>,
    asked: Mutex<HashSet<ChunkId>>,
}

#[async_trait]
impl ChunkIndex for Abandoned {
    async fn lookup(&self, session: IndexSession, ids: &[ChunkId]) -> Result<Vec<LookupResult>, IndexError> {
        let answers = self.index.lookup(session, ids).await?;
        let mut asked = self.asked.lock().unwrap();
        let answers = ids.iter().zip(answers).map(|(id, answer)| {
            let is_late = id.0[0].is_multiple_of(2) && asked.insert(*id);
            match answer {
                LookupResult::Known(_) if !is_late => answer,
                _ => LookupResult::Reserved,
            }
        });
        Ok(answers.collect())
    }

    async fn insert(&self, session: IndexSession, entries: &[(ChunkId, Location)]) -> Result<(), IndexError> {
        self.index.insert(session, entries).await
    }

    async fn mark_lost(&self, entries: &[(ChunkId, Location)]) -> Result<(), IndexError> {
        self.index.mark_lost(entries).await
    }

    async fn locate(&self, ids: &[ChunkId]) -> Result<Vec<Option<Location>>, IndexError> {
        self.index.locate(ids).await
    }

    async fn add_damage(&self, pack: PackId, frame_offset: Option<u32>) -> Result<(), IndexError> {
        self.index.add_damage(pack, frame_offset).await
    }

    async fn damage(&self) -> Result<Vec<(PackId, Option<u32>)>, IndexError> {
        self.index.damage().await
    }

    async fn count(&self) -> Result<u64, IndexError> {
        self.index.count().await
    }
}

/// A disk that counts its reads, and has other bytes after the first ones.
struct Twice {
    first: Arc<MemorySource>,
    later: Arc<MemorySource>,
    reads: AtomicU64,
}

impl Twice {
    fn new(first: &Disk, later: &Disk) -> Arc<Self> {
        Arc::new(Self {
            first: first.source(),
            later: later.source(),
            reads: AtomicU64::new(0),
        })
    }
}

#[async_trait]
impl DiskSource for Twice {
    fn size(&self) -> u64 {
        self.first.size()
    }

    fn description(&self) -> &SourceDescription {
        self.first.description()
    }

    async fn allocated(&self, within: Extent) -> Result<Vec<Extent>, SourceError> {
        self.first.allocated(within).await
    }

    async fn read(&self, offset: u64, buffer: BytesMut) -> Result<BytesMut, SourceError> {
        match self.reads.fetch_add(1, Ordering::Relaxed) < FIRST_READS {
            true => self.first.read(offset, buffer).await,
            false => self.later.read(offset, buffer).await,
        }
    }

    async fn finish(&self) -> Result<ReadStability, SourceError> {
        self.first.finish().await
    }
}

async fn back_up(stage: &Stage, source: Arc<dyn DiskSource>) -> Result<BackupOutcome, WorkerError> {
    let engine = Engine {
        index: Arc::new(Abandoned {
            index: Arc::clone(&stage.index),
            asked: Mutex::default(),
        }),
        ..stage.engine()
    };
    let disk = BackupDisk {
        follows: None,
        sector_size: None,
        name: String::from("vda"),
        source,
        changes: Changes::Unknown,
    };
    stage.back_up_with(&engine, vec![disk], None).await
}

/// A disk without holes, which ends within a grain.
fn noise() -> Disk {
    let size = (SEGMENTS * SEGMENT) as usize - 512;
    let mut disk = Disk::empty(size);
    disk.bytes = Random::seeded(1).bytes(size);
    disk
}

#[tokio::test]
async fn abandoned_chunks_that_follow_one_another_take_one_read() {
    let (stage, disk) = (Stage::new().await, noise());
    let source = Twice::new(&disk, &disk);
    let made = back_up(&stage, source.clone()).await.unwrap();
    assert_eq!(source.reads.load(Ordering::Relaxed), FIRST_READS + SEGMENTS);
    assert_eq!(made.counts.bytes_read, 2 * disk.bytes.len() as u64);
    stage
        .expect_restores(&made.manifest, &[("vda", &disk.bytes)], "abandoned")
        .await;
}

#[tokio::test]
async fn abandoned_chunks_between_holes_and_known_chunks_come_back_in_their_places() {
    let (stage, random) = (Stage::new().await, &mut Random::seeded(2));
    let mut disk = Disk::random(random, (SEGMENTS * SEGMENT) as usize);
    stage.back_up(&[("vda", &disk)], None).await.unwrap();
    for _ in 0..20 {
        disk.scribble(random);
    }
    let made = back_up(&stage, disk.source()).await.unwrap();
    assert!(made.counts.chunks_new > 0 && made.counts.chunks_known > 0);
    stage
        .expect_restores(&made.manifest, &[("vda", &disk.bytes)], "between others")
        .await;
    let again = back_up(&stage, disk.source()).await.unwrap();
    assert_eq!(
        again.counts.bytes_new, 0,
        "a chunk that has arrived is not stored again"
    );
}

#[tokio::test]
async fn an_abandoned_chunk_that_has_changed_meanwhile_fails_the_backup() {
    let (stage, disk) = (Stage::new().await, noise());
    let mut changed = disk.clone();
    changed.bytes[(SEGMENT + SEGMENT / 2) as usize] ^= 1;
    let failed = back_up(&stage, Twice::new(&disk, &changed)).await.unwrap_err();
    assert!(matches!(failed, WorkerError::Changed { .. }), "{failed}");
}
