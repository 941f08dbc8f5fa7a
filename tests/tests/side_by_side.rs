//! Disks of one item are read side by side, and a chunk that two of them have is stored once all the same.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::BytesMut;
use tokio::sync::Semaphore;
use tresor_storage::bounds::{DISKS_AT_ONCE, SEGMENT};
use tresor_testkit::wait::{Wait, limit};
use tresor_tests::disk::{Disk, MemorySource};
use tresor_tests::random::Random;
use tresor_tests::vault::Stage;
use tresor_worker::backup::{BackupDisk, BackupOutcome, Changes};
use tresor_worker::error::WorkerError;
use tresor_worker::extent::Extent;
use tresor_worker::source::{DiskSource, ReadStability, SourceDescription, SourceError};

const PATIENCE: Duration = Duration::from_secs(60);
/// Reads of each disk besides its segments: a backup looks whether a restore has left it half written.
const LOOKS: u32 = 1;

/// A disk whose reads wait for what others have read.
struct Gated {
    disk: Arc<MemorySource>,
    /// One permit a read; none: it never waits.
    gate: Option<Arc<Semaphore>>,
    /// Opened by each read.
    opens: Option<Arc<Semaphore>>,
    reading: Arc<AtomicUsize>,
    segments: Arc<AtOnce>,
}

/// Reads of whole segments. The looks do not count: those of all disks begin together, and take one sector each.
#[derive(Default)]
struct AtOnce {
    now: AtomicUsize,
    most: AtomicUsize,
}

#[async_trait]
impl DiskSource for Gated {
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
        self.reading.fetch_add(1, Ordering::SeqCst);
        let segments = usize::from(buffer.len() as u64 == SEGMENT);
        let at_once = self.segments.now.fetch_add(segments, Ordering::SeqCst) + segments;
        self.segments.most.fetch_max(at_once, Ordering::SeqCst);
        if let Some(gate) = &self.gate {
            gate.acquire().await.unwrap().forget();
        }
        let read = self.disk.read(offset, buffer).await;
        if let Some(opens) = &self.opens {
            opens.add_permits(1);
        }
        self.segments.now.fetch_sub(segments, Ordering::SeqCst);
        self.reading.fetch_sub(1, Ordering::SeqCst);
        read
    }

    async fn finish(&self) -> Result<ReadStability, SourceError> {
        self.disk.finish().await
    }
}

/// A disk of bytes that do not compress, without holes: each segment is one read.
fn noise(random: &mut Random, segments: u64) -> Disk {
    let size = (segments * SEGMENT) as usize;
    let mut disk = Disk::empty(size);
    disk.bytes = random.bytes(size);
    disk
}

async fn back_up(stage: &Stage, disks: Vec<BackupDisk>) -> Result<BackupOutcome, WorkerError> {
    tokio::time::timeout(limit(PATIENCE), stage.back_up_sources(disks, None))
        .await
        .expect("disks wait for each other")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_hangs_keeps_no_other_disk_of_the_item_waiting() {
    let stage = Stage::new().await;
    let random = &mut Random::seeded(1);
    let (slow, fast) = (noise(random, 6), noise(random, 9));
    // The first disk gives its first byte only when the second was read to its end.
    let gate = Arc::new(Semaphore::new(0));
    let released = Arc::clone(&gate);
    let read = Arc::new(Semaphore::new(0));
    let was_read = Arc::clone(&read);
    let reading = Arc::new(AtomicUsize::new(0));
    let is_reading = Arc::clone(&reading);
    let waited = tokio::spawn(async move {
        was_read.acquire_many(9 + LOOKS).await.unwrap().forget();
        let reads = is_reading.load(Ordering::SeqCst);
        released.add_permits(6 + LOOKS as usize);
        reads
    });
    let disks = [
        (&slow, Some(gate), None, reading),
        (&fast, None, Some(read), Arc::default()),
    ];
    let disks = disks
        .into_iter()
        .enumerate()
        .map(|(number, (disk, gate, opens, reading))| BackupDisk {
            follows: None,
            sector_size: None,
            name: format!("vd{number}"),
            source: Arc::new(Gated {
                disk: disk.source(),
                gate,
                opens,
                reading,
                segments: Arc::default(),
            }),
            changes: Changes::Unknown,
        });
    let point = back_up(&stage, disks.collect()).await.unwrap().manifest;
    assert_eq!(
        waited.await.unwrap(),
        LOOKS as usize,
        "a disk is read only when it is known to be whole"
    );
    stage
        .expect_restores(&point, &[("vd0", &slow.bytes), ("vd1", &fast.bytes)], "side by side")
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_clones_read_side_by_side_are_stored_once() {
    let stage = Stage::new().await;
    let disk = noise(&mut Random::seeded(2), 24);
    let names: Vec<String> = (0..2 * DISKS_AT_ONCE).map(|number| format!("vd{number}")).collect();
    let segments = Arc::new(AtOnce::default());
    let disks = names.iter().map(|name| BackupDisk {
        follows: None,
        sector_size: None,
        name: name.clone(),
        source: Arc::new(Gated {
            disk: disk.source(),
            gate: None,
            opens: None,
            reading: Arc::default(),
            segments: Arc::clone(&segments),
        }),
        changes: Changes::Unknown,
    });
    let made = back_up(&stage, disks.collect()).await.unwrap();
    assert_eq!(
        made.counts.bytes_new,
        24 * SEGMENT,
        "each chunk once, whichever disk came to it first"
    );
    // Two segments of each disk that is being read.
    let most = segments.most.load(Ordering::SeqCst);
    assert!((1..=2 * DISKS_AT_ONCE).contains(&most), "{most} reads at once");
    let roots: Vec<_> = made.manifest.disks.iter().map(|disk| disk.root.id).collect();
    assert!(
        roots.windows(2).all(|two| two[0] == two[1]),
        "equal disks have equal roots"
    );
    let expected: Vec<(&str, &[u8])> = names
        .iter()
        .map(|name| (name.as_str(), disk.bytes.as_slice()))
        .collect();
    stage.expect_restores(&made.manifest, &expected, "clones").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_that_lie_far_apart_are_read_at_the_same_time() {
    let stage = Stage::new().await;
    let mut disk = Disk::empty(12 * SEGMENT as usize);
    disk.bytes[..4096].fill(1);
    let first = stage.back_up(&[("vda", &disk)], None).await.unwrap().manifest;
    let changes = [1, 11].map(|segment| Extent::new(segment * SEGMENT, 4096));
    for change in changes {
        disk.bytes[change.offset as usize..change.end() as usize].fill(2);
    }
    let (gate, reading) = (Arc::new(Semaphore::new(LOOKS as usize)), Arc::new(AtomicUsize::new(0)));
    let gated = BackupDisk {
        follows: None,
        sector_size: None,
        name: String::from("vda"),
        source: Arc::new(Gated {
            disk: disk.source(),
            gate: Some(Arc::clone(&gate)),
            opens: None,
            reading: Arc::clone(&reading),
            segments: Arc::default(),
        }),
        changes: Changes::Only(changes.into()),
    };
    let opening = async {
        let wait = Wait::begin();
        while reading.load(Ordering::SeqCst) < changes.len() {
            wait.tick("both changes are being read").await;
        }
        gate.add_permits(1000);
    };
    let (second, ()) = tokio::join!(stage.back_up_sources(vec![gated], Some(&first)), opening);
    stage
        .expect_restores(&second.unwrap().manifest, &[("vda", &disk.bytes)], "scattered changes")
        .await;
}
