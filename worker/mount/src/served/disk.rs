//! A disk as it is served: what clients will read is fetched before they ask.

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
use tresor_vocabulary::pauses::{Backoff, Pauses};

use super::ahead::Ahead;
use super::asking::Asking;
use super::trace::{self, Recording, Replay};
use crate::blocking::{blocking, lock};
use crate::nbd::server::{ExportError, Exported};
use crate::point_disk::{Piece, PointDisk, Stretch};

/// Fetches that run beside the reads of clients.
const FETCHES: usize = 16;
/// Bytes of one of them. Each is done by a task of its own, so that all cores open frames.
const FETCH: u64 = 1 << 20;
/// How soon a read is tried again if the store does not answer, and then at most how long later.
const PAUSES: Pauses = Pauses {
    first: Duration::from_millis(500),
    longest: Duration::from_secs(15),
};
/// How long a store may not answer until a worker is asked whether the vault has others.
const PATIENCE: Duration = Duration::from_secs(60);

struct Plans {
    ahead: Ahead,
    recording: Recording,
    replay: Replay,
    /// When the first read came.
    begun: Option<Instant>,
}

/// A disk of a point, for clients that wait for each read.
pub(super) struct ServedDisk {
    root: Root,
    pub(super) sector_size: Option<u32>,
    /// Where it is read now.
    disk: RwLock<Arc<PointDisk>>,
    asking: Option<Arc<Asking>>,
    plans: Mutex<Plans>,
    fetches: Arc<Semaphore>,
    /// Where the trace of the last boot is.
    trace: Option<PathBuf>,
}

impl ServedDisk {
    /// Begins to fetch what the last boot needed, if there is a trace of it. `asking`: somebody may know of other keys and stores.
    pub(super) async fn new(
        reader: Arc<VaultReader>,
        root: Root,
        trace: Option<PathBuf>,
        asking: Option<Arc<Asking>>,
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
                ahead: Ahead::default(),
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

    /// Reads the same disk from here on in another way. Clients that wait notice it at their next try.
    pub(super) fn read_with(&self, reader: Arc<VaultReader>) {
        let disk = Arc::new(PointDisk::new(reader, self.root));
        *self.disk.write().unwrap_or_else(PoisonError::into_inner) = disk;
    }

    /// Fetches something beside whatever else is going on.
    fn fetch(&self, range: Range<u64>) {
        let range = range.start..range.end.min(self.root.size);
        let mut at = range.start;
        while at < range.end {
            let end = (at + FETCH).min(range.end);
            let (disk, fetches, part) = (self.disk(), Arc::clone(&self.fetches), at..end);
            let fetching = async move {
                let _permit = fetches.acquire().await;
                // Whoever reads it hears of the error.
                if let Err(error) = disk.fetch(part).await {
                    tracing::debug!(error = chain(&error), "could not fetch a part of the disk ahead");
                }
            };
            drop(tokio::spawn(fetching.in_current_span()));
            at = end;
        }
    }

    /// Notes a read, and begins to fetch what comes after it.
    fn note(&self, read: &Range<u64>) {
        let (fetch, trace) = {
            let mut plans = lock(&self.plans);
            let plans = &mut *plans;
            let noted = plans.ahead.note(read);
            let mut fetch = vec![noted.fetch];
            // A copy of the disk tells nothing of a boot.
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

    /// Keeps what a boot has read, for the next one.
    fn keep(&self, trace: Vec<u8>) -> impl Future<Output = ()> + Send + use<> {
        let path = self.trace.clone();
        async move {
            let Some(path) = path else { return };
            if let Err(error) = blocking(move || trace::save(&path, &trace)).await {
                tracing::debug!(%error, "could not keep what a boot reads");
            }
        }
    }

    /// Nobody reads the disk here any more. A machine that starts at once may have all of its data before its boot counts as over, so the trace is kept now.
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
    /// Reads until it is done. A machine may run on the disk, and an I/O error would harm its file systems. So only damage is one. Everything else may pass: the
    /// store is away, or the vault has got other keys or stores.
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
                Err(error) if is_lasting(&disk, &error).await => return Err(error.into()),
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
        // If the whole vault is missing, somebody has unmounted its disk.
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
