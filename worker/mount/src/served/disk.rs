//! An exported disk, with prefetching.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tracing::Instrument as _;
use tresor_storage::recipe::Root;
use tresor_storage::vault::{VaultReader, names};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::pauses::{Backoff, BackoffBounds};
use tresor_worker_host::blocking::{blocking, lock};
use tresor_worker_nbd::server::{ExportError, Exported};
use tresor_worker_pipeline::point_disk::{Piece, PointDisk, Stretch};

use super::read_ahead::ReadAheadPlanner;
use super::trace::{self, Recording, Replay};
use super::worker_requests::WorkerRequests;

/// Concurrent prefetches.
const FETCHES: usize = 16;
/// Bytes of one prefetch. Each is a separate task, so that all cores decode frames.
const FETCH: u64 = 1 << 20;
/// Backoff for reads while the store does not answer.
const PAUSES: BackoffBounds = BackoffBounds {
    first: Duration::from_millis(500),
    longest: Duration::from_secs(15),
};
/// How long a store may fail before a worker is asked for other stores.
const PATIENCE: Duration = Duration::from_secs(60);

struct Plans {
    ahead: ReadAheadPlanner,
    recording: Recording,
    replay: Replay,
    begun: Option<Instant>,
}

/// A disk of a point, for clients that block on each read.
pub(super) struct ServedDisk {
    root: Root,
    pub(super) sector_size: Option<u32>,
    /// The current reader, which `read_with` replaces.
    disk: RwLock<Arc<PointDisk>>,
    asking: Option<Arc<WorkerRequests>>,
    plans: Mutex<Plans>,
    fetches: Arc<Semaphore>,
    /// The file with the trace of the last boot.
    trace: Option<PathBuf>,
}

impl ServedDisk {
    /// Starts prefetching along the last boot's trace, if there is one. `asking` can request other keys and stores.
    pub(super) async fn new(
        reader: Arc<VaultReader>,
        root: Root,
        trace: Option<PathBuf>,
        asking: Option<Arc<WorkerRequests>>,
    ) -> Self {
        let replay = match trace.clone() {
            Some(path) => blocking(move || Replay::load(&path)).await,
            None => Replay::default(),
        };
        let served = Self {
            root,
            sector_size: None,
            disk: RwLock::new(Arc::new(PointDisk::new(reader, root))),
            asking,
            plans: Mutex::new(Plans {
                ahead: ReadAheadPlanner::default(),
                recording: Recording::default(),
                replay,
                begun: None,
            }),
            fetches: Arc::new(Semaphore::new(FETCHES)),
            trace,
        };
        let first = lock(&served.plans).replay.begin();
        first.into_iter().for_each(|range| served.fetch(range));
        served
    }

    fn disk(&self) -> Arc<PointDisk> {
        Arc::clone(&self.disk.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Switches to another reader. Waiting clients use it on their next retry.
    pub(super) fn read_with(&self, reader: Arc<VaultReader>) {
        let disk = Arc::new(PointDisk::new(reader, self.root));
        *self.disk.write().unwrap_or_else(PoisonError::into_inner) = disk;
    }

    /// Prefetches a range in the background.
    fn fetch(&self, range: Range<u64>) {
        let range = range.start..range.end.min(self.root.size);
        let mut at = range.start;
        while at < range.end {
            let end = (at + FETCH).min(range.end);
            let (disk, fetches, part) = (self.disk(), Arc::clone(&self.fetches), at..end);
            let fetching = async move {
                let _permit = fetches.acquire().await;
                // A client that reads this range gets the error itself.
                if let Err(error) = disk.fetch(part).await {
                    tracing::debug!(error = chain(&error), "could not fetch a part of the disk ahead");
                }
            };
            drop(tokio::spawn(fetching.in_current_span()));
            at = end;
        }
    }

    /// Records a read, and starts the prefetches that follow from it.
    fn note(&self, read: &Range<u64>) {
        let (fetch, trace) = {
            let mut plans = lock(&self.plans);
            let plans = &mut *plans;
            let noted = plans.ahead.note(read);
            let mut fetch = vec![noted.fetch];
            // Reads of a disk copy do not belong in the boot trace.
            let is_copy = plans.recording.is_copy(read) || noted.is_copy;
            if !is_copy {
                fetch.extend(plans.replay.note(read));
                plans.begun.get_or_insert_with(Instant::now);
            }
            let since = plans.begun.map(|begun| begun.elapsed());
            let trace = since.and_then(|since| plans.recording.finish(since, &plans.replay));
            if !is_copy {
                plans.recording.note(read);
            }
            (fetch, trace)
        };
        fetch.into_iter().for_each(|range| self.fetch(range));
        if let Some(trace) = trace {
            drop(tokio::spawn(self.keep(trace).in_current_span()));
        }
    }

    /// Saves the boot trace for the next boot.
    fn keep(&self, trace: Vec<u8>) -> impl Future<Output = ()> + Send + use<> {
        let path = self.trace.clone();
        async move {
            let Some(path) = path else { return };
            if let Err(error) = blocking(move || trace::save(&path, &trace)).await {
                tracing::debug!(%error, "could not keep what a boot reads");
            }
        }
    }

    /// Saves the trace when the export ends. With instant recovery, the VM may have all its data before its boot counts as over.
    pub(super) async fn close(&self) {
        let trace = {
            let mut plans = lock(&self.plans);
            let plans = &mut *plans;
            plans.recording.cut_short(&plans.replay)
        };
        if let Some(trace) = trace {
            self.keep(trace).await;
        }
    }
}

impl ServedDisk {
    /// Retries a read until it succeeds, because an I/O error would harm the file systems of a VM on this disk. Only damage is an error.
    /// Other failures may pass: the store is offline, or the vault has new keys or stores.
    async fn patiently<T, F>(&self, read: impl Fn(Arc<PointDisk>) -> F) -> Result<T, ExportError>
    where
        F: Future<Output = tresor_storage::Result<T>>,
    {
        let mut backoff = Backoff::new(PAUSES);
        let mut failing: Option<Instant> = None;
        loop {
            let disk = self.disk();
            let error = match read(Arc::clone(&disk)).await {
                Ok(read) => return Ok(read),
                Err(error) if is_lasting(&disk, &error).await => {
                    disk.vault().note_loss("an export", &error);
                    return Err(error.into());
                }
                Err(error) => error,
            };
            if failing.is_none() {
                tracing::warn!(error = chain(&error), "cannot read the backup now; its client waits");
            }
            let since = failing.get_or_insert_with(Instant::now).elapsed();
            if let Some(asking) = &self.asking
                && (error.kind() == Kind::Denied || since >= PATIENCE)
            {
                asking.ask_access();
            }
            tokio::time::sleep(backoff.pause()).await;
        }
    }
}

async fn is_lasting(disk: &PointDisk, error: &tresor_storage::Error) -> bool {
    match error.kind() {
        Kind::Corrupt | Kind::Unsupported => true,
        // If the vault's header is missing too, the store's disk was unmounted.
        Kind::Missing => disk.vault().backend.length(names::HEADER).await.is_ok(),
        _ => false,
    }
}

#[async_trait]
impl Exported for ServedDisk {
    fn size(&self) -> u64 {
        self.root.size
    }

    fn sector_size(&self) -> Option<u32> {
        self.sector_size
    }

    async fn read(&self, offset: u64, length: u64) -> Result<Vec<Piece>, ExportError> {
        self.note(&(offset..offset + length));
        self.patiently(|disk| async move { disk.read(offset, length).await })
            .await
    }

    async fn stretches(&self, range: Range<u64>) -> Result<Vec<Stretch>, ExportError> {
        self.patiently(|disk| {
            let range = range.clone();
            async move { disk.stretches(range).await }
        })
        .await
    }
}
