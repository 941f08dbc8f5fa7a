//! Continues the partial files of an interrupted restore, and decides whether they outlast the next interruption.
//!
//! ◆ No note of progress exists. Every range that may hold data is read, and compared with the point.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use tresor_storage::bounds::SEGMENT;
use tresor_storage::chunk::is_zero;
use tresor_storage::vault::VaultReader;
use tresor_vocabulary::durable::folder_of;
use tresor_vocabulary::failure::Kind;
use tresor_worker_disk::sink::{self, DiskSink, PartialFile, SinkError};
use tresor_worker_disk::unfinished::UnfinishedDisks;
use tresor_worker_host::blocking::{blocking, lock};
use tresor_worker_host::extent::Extent;

use super::compare::{SegmentState, differences_where, is_equal};
use super::pending::PendingFrames;
use super::pipeline::{Content, write};
use super::place::{Existing, PlacedDisk, spec_of};
use super::{RestoreOutcome, RestoreRequest};
use crate::cores::Cores;
use crate::error::WorkerError;
use tresor_worker_disk::nfs;

/// Makes the new files of a restore resumable.
#[derive(Clone, Copy)]
pub struct Resumption<'a> {
    /// Whether a person has ended the restore. It then leaves no partial file.
    pub is_cancelled: &'a (dyn Fn() -> bool + Sync),
    /// An earlier attempt may have completed some files without reporting that. An existing file that equals its disk then counts as restored.
    pub is_repeated: bool,
}

/// Whether the same restore may succeed later, after this error.
pub(super) fn may_pass(error: &WorkerError) -> bool {
    match error {
        WorkerError::Interrupted => true,
        WorkerError::Storage(error) => matches!(error.kind(), Kind::Retry | Kind::Denied),
        _ => false,
    }
}

/// The partial files of one restore, by the index of their disks.
pub(super) struct PartialFiles {
    files: Vec<(usize, PartialFile)>,
    list: UnfinishedDisks,
}

impl PartialFiles {
    pub(super) fn new(list: &UnfinishedDisks) -> Self {
        Self {
            files: Vec::new(),
            list: list.clone(),
        }
    }

    /// Opens the new file of a disk.
    pub(super) async fn open(
        &mut self,
        at: usize,
        placed: &PlacedDisk<'_>,
        existing: Existing,
    ) -> Result<Arc<dyn DiskSink>, WorkerError> {
        let spec = spec_of(placed, existing == Existing::Overwrite);
        let opened = Box::pin(sink::create_or_resume(&spec)).await;
        let (sink, partial) = opened.map_err(|source| WorkerError::sink(&placed.disk.name, source))?;
        if let Some(partial) = partial {
            if !partial.adopted.is_empty() {
                tracing::info!(path = %partial.path.display(), "continuing the partial file of an earlier restore");
            }
            let (list, path) = (self.list.clone(), partial.path.clone());
            self.files.push((at, partial));
            let target = path.with_file_name(spec.path.file_name().unwrap_or_default());
            blocking(move || list.enter_partial_file(&path, &target)).await;
        }
        Ok(sink)
    }

    /// The ranges of a disk that an earlier restore may have written.
    pub(super) fn adopted(&self, at: usize) -> &[Extent] {
        let file = self.files.iter().find(|(disk, _)| *disk == at);
        file.map_or(&[], |(_, file)| &file.adopted)
    }

    /// Closes the files. Those without their final name are removed, unless `keeps` is set and they have data.
    pub(super) async fn close(self, sinks: &[Arc<dyn DiskSink>], keeps: bool, has_written: bool) {
        let mut removed: Vec<PathBuf> = Vec::new();
        for (at, file) in self.files {
            if let Some(sink) = sinks.get(at) {
                sink.abandon().await;
            }
            if keeps && (has_written || !file.adopted.is_empty()) && file.path.exists() {
                let path = file.path.display();
                tracing::warn!("the partial file {path} stays, and the next restore to its target continues it");
            } else {
                removed.push(file.path);
            }
        }
        let list = self.list;
        let remove = move || {
            for path in removed {
                sink::remove_partial_file(&path);
                list.leave_partial_file(&path);
            }
        };
        blocking(remove).await;
    }
}

/// Collects the segments of an adopted file that need a second comparison.
///
/// A recipe has no hash for a part of a chunk. So the first pass leaves such parts alone where the file has data. The second pass
/// compares the fingerprints of their segments, and fetches the parts only where these differ.
#[derive(Debug, Default)]
pub(super) struct Adopted {
    defers_parts: bool,
    deferred: Mutex<BTreeSet<u64>>,
}

impl Adopted {
    /// Whether the part of a chunk, for which the file has `data`, waits for the second pass.
    pub(super) fn defers(&self, segment: u64, data: &[u8]) -> bool {
        let defers = self.defers_parts && !is_zero(data);
        if defers {
            lock(&self.deferred).insert(segment);
        }
        defers
    }
}

/// Writes what an adopted file lacks. `ranges` are those that may hold data.
pub(super) async fn write_rest(
    reader: &Arc<VaultReader>,
    request: &RestoreRequest,
    cores: Arc<Cores>,
    pending: &Arc<PendingFrames>,
    ranges: &[Extent],
) -> Result<RestoreOutcome, WorkerError> {
    let mut request = RestoreRequest {
        in_place: true,
        ..request.clone()
    };
    let unwritten = |segment: u64| {
        let next = ranges.partition_point(|range| range.end() <= segment * SEGMENT);
        let has_data = ranges
            .get(next)
            .is_some_and(|range| range.offset < (segment + 1) * SEGMENT);
        (!has_data).then_some(SegmentState::Unwritten)
    };
    // A segment with damage never has the point's fingerprint, so a second pass would report that damage twice.
    let adopted = Arc::new(Adopted {
        defers_parts: !request.allow_damage,
        ..Adopted::default()
    });
    let content = Content {
        differences: Some(Arc::new(
            differences_where(reader, &request, Arc::clone(&cores), &unwritten).await?,
        )),
        adopted: Some(Arc::clone(&adopted)),
    };
    let mut outcome = write(reader, &request, Arc::clone(&cores), pending, content).await?;
    let deferred = std::mem::take(&mut *lock(&adopted.deferred));
    if deferred.is_empty() || !outcome.damage.is_empty() {
        return Ok(outcome);
    }

    request.progress = Arc::default();
    let settled = |segment: u64| (!deferred.contains(&segment)).then_some(SegmentState::Equal);
    let content = Content {
        differences: Some(Arc::new(
            differences_where(reader, &request, Arc::clone(&cores), &settled).await?,
        )),
        adopted: Some(Arc::default()),
    };
    let second = write(reader, &request, cores, pending, content).await?;
    outcome.bytes_written += second.bytes_written;
    outcome.bytes_equal = outcome.bytes_equal.saturating_sub(second.bytes_written);
    outcome.bytes_fetched += second.bytes_fetched;
    outcome.requests += second.requests;
    outcome.chunks += second.chunks;
    outcome.damage = second.damage;
    Ok(outcome)
}

/// Accepts an existing file as the work of an earlier attempt, or fails with [`SinkError::Exists`].
pub(super) async fn accept_complete(
    reader: &Arc<VaultReader>,
    placed: &PlacedDisk<'_>,
    cores: Arc<Cores>,
) -> Result<RestoreOutcome, WorkerError> {
    let failed = |source| WorkerError::sink(&placed.disk.name, source);
    let path = placed.target.path.clone();
    let is_file = std::fs::symlink_metadata(&path).is_ok_and(|found| found.is_file());
    if !is_file || !Box::pin(is_equal(reader, placed, cores)).await? {
        return Err(failed(SinkError::Exists(path)));
    }
    // ◆ The attempt may have been killed before it synced the directory.
    let synced = blocking(move || {
        nfs::open(&path)?.sync_all()?;
        nfs::open(folder_of(&path))?.sync_all()
    });
    let synced = synced.await;
    synced.map_err(|source| failed(SinkError::from_io("sync", &placed.target.path, source)))?;
    Ok(RestoreOutcome {
        bytes_equal: placed.disk.root.size,
        ..RestoreOutcome::default()
    })
}
