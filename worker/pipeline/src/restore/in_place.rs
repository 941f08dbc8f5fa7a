//! In-place restore: opens the existing disks, compares them, and chooses how to write each.
//!
//! If the file system supports reflinks and has space for all differences, a clone is written. It replaces the intact disk when complete.
//! Otherwise the disk is written directly, under guard ([`super::guarded`]).

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;

use tresor_storage::chunk::IdKeys;
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::VaultReader;
use tresor_worker_disk::sink::{self, DiskAccess, DiskSink, SinkError};
use tresor_worker_disk::unfinished::{Entry, Mark, UnfinishedDisks};
use tresor_worker_host::blocking::blocking;

use super::RestoreRequest;
use super::compare::{Differences, differences};
use super::guarded::{Note, guarded};
use super::place::{PlacedDisk, spec_of};
use crate::cores::Cores;
use crate::error::WorkerError;
use tresor_worker_disk::nfs;

/// An open in-place target.
pub(super) struct InPlaceTarget {
    pub(super) sink: Arc<dyn DiskSink>,
    pub(super) is_clone: bool,
    /// An earlier restore left it unfinished.
    is_marked: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum InPlaceMode {
    /// Write a clone, if possible.
    Beside,
    /// Write the disk directly.
    Itself,
}

pub(super) async fn open(
    (placed, access): (&PlacedDisk<'_>, &DiskAccess),
    (ids, point, list): (&IdKeys, &Manifest, &UnfinishedDisks),
    way: InPlaceMode,
) -> Result<InPlaceTarget, WorkerError> {
    let failed = |source| WorkerError::sink(&placed.disk.name, source);
    let spec = spec_of(placed, false);
    let clone = match way {
        InPlaceMode::Beside => access.open_clone(&spec).await.map_err(failed)?,
        InPlaceMode::Itself => None,
    };
    let is_clone = clone.is_some();
    let inner = match clone {
        Some(clone) => clone,
        None => access.open_in_place(&spec).await.map_err(failed)?,
    };
    let path = std::path::absolute(&spec.path).unwrap_or(spec.path);
    let note = Note {
        entry: Entry {
            mark: Mark::new(point.point, ids),
            path: path.to_string_lossy().into_owned(),
            format: placed.target.format.name().to_owned(),
            disk: placed.disk.name.clone(),
            item: point.item_name.clone(),
        },
        list: list.clone(),
    };
    let (sink, is_marked) = guarded(inner, note, is_clone).await.map_err(failed)?;
    Ok(InPlaceTarget {
        sink,
        is_clone,
        is_marked,
    })
}

impl InPlaceTarget {
    /// Whether there is nothing to do.
    pub(super) fn is_same(&self, differences: &Differences) -> bool {
        !self.is_marked && differences.bytes() == 0
    }

    /// Finishes a disk that already matches the point, and discards any clone of it.
    ///
    /// ◆ An earlier restore may have been killed right after its last write, which is then only in the page cache. So the disk is synced.
    pub(super) async fn leave(&self, placed: &PlacedDisk<'_>) -> Result<(), WorkerError> {
        let failed = |source| WorkerError::sink(&placed.disk.name, source);
        if !self.is_clone {
            return self.sink.finish().await.map_err(failed);
        }
        self.sink.abandon().await;
        let path = placed.target.path.clone();
        let synced = blocking(move || nfs::open(&path)?.sync_all()).await;
        synced.map_err(|source| failed(SinkError::from_io("sync", &placed.target.path, source)))
    }
}

/// Bytes reserved for clones, by file system.
#[derive(Debug, Default)]
pub(super) struct CloneReservations(BTreeMap<u64, u64>);

impl CloneReservations {
    /// Reserves `bytes` for one more clone. Returns false if the file system lacks the space.
    pub(super) async fn takes(&mut self, path: &Path, bytes: u64) -> bool {
        let path = path.to_owned();
        let device = std::fs::metadata(&path).map_or(0, |found| found.dev());
        let promised = self.0.entry(device).or_default();
        let all = *promised + bytes;
        let takes = blocking(move || sink::has_room(&path, all)).await;
        if takes {
            *promised = all;
        }
        takes
    }
}

/// Compares a reopened disk again, without counting its progress twice.
pub(super) async fn compare_again(
    reader: &Arc<VaultReader>,
    disk: &RestoreRequest,
    cores: Arc<Cores>,
) -> Result<Differences, WorkerError> {
    let uncounted = RestoreRequest {
        progress: Arc::default(),
        ..disk.clone()
    };
    differences(reader, &uncounted, cores).await
}
