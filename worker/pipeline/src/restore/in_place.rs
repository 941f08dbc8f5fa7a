//! Restores in place: opens what is there, compares it, and chooses how each disk is written.
//!
//! Where the file system can clone a file, and has room for all that differs, a clone is written. It takes the disk's place when it is complete, and the disk is whole until
//! then. Elsewhere the disk itself is written, under guard ([`super::guarded`]).

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;

use tresor_storage::chunk::IdKeys;
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::VaultReader;

use super::RestoreRequest;
use super::compare::{Differences, differences};
use super::guarded::{Note, guarded};
use super::place::{Placed, spec_of};
use crate::blocking::blocking;
use crate::cores::Cores;
use crate::error::WorkerError;
use crate::sink::{self, DiskSink, SinkError};
use crate::unfinished::{Entry, Mark, Unfinished};

/// A disk that is there, opened.
pub(super) struct Opened {
    pub(super) sink: Arc<dyn DiskSink>,
    pub(super) is_clone: bool,
    /// An earlier restore has begun it.
    is_marked: bool,
}

/// How a disk is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Way {
    /// A clone, if there can be one.
    Beside,
    /// What is there.
    Itself,
}

pub(super) async fn open(
    placed: &Placed<'_>,
    (ids, point, list): (&IdKeys, &Manifest, &Unfinished),
    way: Way,
) -> Result<Opened, WorkerError> {
    let failed = |source| WorkerError::sink(&placed.disk.name, source);
    let spec = spec_of(placed, false);
    let clone = match way {
        Way::Beside => sink::open_clone(&spec).await.map_err(failed)?,
        Way::Itself => None,
    };
    let is_clone = clone.is_some();
    let inner = match clone {
        Some(clone) => clone,
        None => sink::open_in_place(&spec).await.map_err(failed)?,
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
    Ok(Opened {
        sink,
        is_clone,
        is_marked,
    })
}

impl Opened {
    /// Whether there is nothing to do.
    pub(super) fn is_same(&self, differences: &Differences) -> bool {
        !self.is_marked && differences.bytes() == 0
    }
}

/// Leaves a disk that has all already. A clone of it takes nobody's place.
///
/// ◆ An earlier restore may have been killed right after its last write, which is in the system's memory alone. So the disk is made durable.
pub(super) async fn leave(placed: &Placed<'_>, sink: &dyn DiskSink) -> Result<(), WorkerError> {
    sink.abandon().await;
    let path = placed.target.path.clone();
    let synced = blocking(move || File::open(&path)?.sync_all()).await;
    synced.map_err(|source| {
        let path = &placed.target.path;
        WorkerError::sink(&placed.disk.name, SinkError::from_io("sync", path, source))
    })
}

/// Room that clones were promised, by file system.
#[derive(Debug, Default)]
pub(super) struct Promised(BTreeMap<u64, u64>);

impl Promised {
    /// Whether the file system has room for all that differs of one more disk, so many bytes.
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

/// Compares a disk again that was opened otherwise. Its progress was counted before.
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
