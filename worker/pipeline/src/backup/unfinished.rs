//! Refuses disks with an unfinished in-place restore, because they mix old and new data.

use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared, try_join_all};
use tresor_storage::chunk::IdKeys;
use tresor_worker_disk::source::{DiskSource, SourceError, buffer};
use tresor_worker_disk::unfinished::{HEAD, Mark, SECTOR, TAIL, are_blank};

use super::BackupDisk;
use crate::error::WorkerError;

/// The check whether a restore has left a disk unfinished. Clones share one check.
pub(super) type UnfinishedCheck = Shared<BoxFuture<'static, Option<Mark>>>;

/// Reads one sector of a disk, or a little more if that has a mark.
pub(super) fn look(ids: &IdKeys, disk: &BackupDisk) -> UnfinishedCheck {
    let (ids, source) = (ids.clone(), Arc::clone(&disk.source));
    // The backup itself reports read errors.
    let looking = async move { mark_of(&ids, source.as_ref()).await.unwrap_or_default() };
    looking.boxed().shared()
}

/// Refuses unfinished disks. ◆ No point may be made before this returns.
pub(super) async fn refuse(disks: &[BackupDisk], looks: Vec<UnfinishedCheck>) -> Result<(), WorkerError> {
    let looks = disks.iter().zip(looks).map(|(disk, look)| async move {
        let Some(mark) = look.await else { return Ok(()) };
        Err(WorkerError::Source {
            disk: disk.name.clone(),
            source: SourceError::Unfinished {
                path: disk.source.description().path.clone(),
                point: mark.point,
                since: mark.since,
            },
        })
    });
    let looks: Vec<_> = looks.collect();
    try_join_all(looks).await.map(drop)
}

async fn mark_of(ids: &IdKeys, source: &dyn DiskSource) -> Result<Option<Mark>, SourceError> {
    let size = source.size();
    if size < HEAD + TAIL || source.is_point() {
        return Ok(None);
    }
    let Some(mark) = Mark::of(&source.read(0, buffer(SECTOR)).await?) else {
        return Ok(None);
    };
    if mark.is_of(ids) {
        return Ok(Some(mark));
    }
    let head = source.read(0, buffer(HEAD as usize)).await?;
    let tail = source.read(size - TAIL, buffer(TAIL as usize)).await?;
    Ok(Some(mark).filter(|_| are_blank(&head, &tail)))
}
