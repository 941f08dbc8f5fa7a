//! Backup copies: backs up a point of one vault into another.
//!
//! The vaults have different keys, so their ids cannot be compared. Each copy therefore stores the leaf ids that its disks have in the source.
//! The next copy reads only the segments whose id differs. It needs no older point of the source, which may have expired long ago.

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tresor_storage::FormatError;
use tresor_storage::bounds::SEGMENT;
use tresor_storage::manifest::{Manifest, ManifestDisk};
use tresor_storage::recipe::Tree;
use tresor_storage::vault::VaultReader;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::ids::PointId;
use tresor_worker_disk::source::buffer;
use tresor_worker_host::extent::Extent;

use super::point_source::PointSource;
use super::{BackupDisk, BackupRequest, Changes, attachments, point_source};
use crate::error::WorkerError;
use crate::point_disk::{Piece, PointDisk};

/// The frame cache for the source. Leaves are read twice, up to 2 GiB of the disk apart.
pub const SOURCE_CACHE_BYTES: usize = 32 << 20;
/// The names of the attachments that describe a copy begin with this.
const PREFIX: &str = "copy/";
/// The attachment with the ids of the vault, item and point that were copied.
pub const ORIGIN: &str = "copy/origin.json";
/// The stored bytes of a leaf id. Ids are keyed hashes, so a guest cannot search for a collision.
const ID_BYTES: usize = 16;
/// Points with more segments get no lists, because a manifest's attachments are bounded. These are 64 TiB.
const SEGMENTS_MAX: u64 = 1 << 24;
/// The segments whose leaves are looked up at once.
const WINDOW: u64 = 4096;
/// The segments that a verification compares at once.
const COMPARED_AT_ONCE: usize = 4;

/// The request that copies `origin`. The caller sets the target's item. Every error comes from the source vault.
pub async fn request(
    source: &Arc<VaultReader>,
    origin: &Manifest,
    id: PointId,
    target: &VaultReader,
    parent: Option<Manifest>,
) -> Result<BackupRequest, WorkerError> {
    // ◆ If the origin is a copy itself, its lists describe a third vault.
    let mut plain = origin.clone();
    plain.attachments.retain(|part| !part.name.starts_with(PREFIX));
    let mut request = point_source::request(source, &plain, id).await?;
    let ids = serde_json::json!({ "vault": origin.vault.to_string(), "item": origin.item.to_string(), "point": origin.point.to_string() });
    request.files.push((ORIGIN.to_owned(), ids.to_string().into()));

    if origin.disks.iter().map(|disk| disk.root.segments()).sum::<u64>() <= SEGMENTS_MAX {
        for (disk, stored) in request.disks.iter_mut().zip(&origin.disks) {
            let (name, leaves) = (format!("{PREFIX}leaves/{}", disk.name), leaf_ids(source, stored).await?);
            if let Some(before) = earlier_leaf_ids(target, parent.as_ref(), &name).await {
                let changed = changed_segments(&before, &leaves, stored.root.size);
                let segments = changed.iter().map(|extent| extent.offset / SEGMENT).collect();
                disk.source = Arc::new(PointSource::new(source, origin, stored, Some(segments)));
                disk.changes = Changes::Only(changed);
            }
            request.files.push((name, leaves));
        }
    }
    // A point never changes, so the copy may wait for chunks that another job is storing.
    Ok(BackupRequest {
        parent,
        allow_live: origin.live,
        ..request
    })
}

fn tree(reader: &Arc<VaultReader>, disk: &ManifestDisk) -> Tree {
    Tree::new(disk.root, reader.vault().ids.clone(), Arc::clone(reader) as _)
}

/// The id of each segment's leaf, in disk order. A hole has zeros. This reads only the nodes above the leaves.
async fn leaf_ids(reader: &Arc<VaultReader>, disk: &ManifestDisk) -> Result<Bytes, WorkerError> {
    let (tree, segments) = (tree(reader, disk), disk.root.segments());
    let mut ids = vec![[0; ID_BYTES]; segments as usize];
    for first in (0..segments).step_by(WINDOW as usize) {
        for (segment, leaf) in tree.present(first..first + WINDOW).await? {
            ids[segment as usize].copy_from_slice(&leaf.id.0[..ID_BYTES]);
        }
    }
    Ok(ids.into_flattened().into())
}

async fn earlier_leaf_ids(target: &VaultReader, parent: Option<&Manifest>, name: &str) -> Option<Vec<u8>> {
    attachments::read(target, parent?, name).await.unwrap_or_else(|error| {
        tracing::warn!(
            error = chain(&error),
            "cannot read the leaf ids of the last copy; reading the whole disk"
        );
        None
    })
}

/// One extent for each segment whose id differs, in disk order.
fn changed_segments(before: &[u8], after: &[u8], size: u64) -> Vec<Extent> {
    let mut before = before.chunks(ID_BYTES);
    let changed = (0..)
        .zip(after.chunks(ID_BYTES))
        .filter(|(_, id)| before.next() != Some(id));
    changed.map(|(segment, _)| extent_of(segment, size)).collect()
}

fn extent_of(segment: u64, size: u64) -> Extent {
    Extent::between(segment * SEGMENT, size.min((segment + 1) * SEGMENT))
}

/// Reads a copy back through `target`, and compares it with the sources of its request.
///
/// If the parent was verified in this way, an unchanged segment that has the parent's stored leaf is not read again.
pub async fn verify(
    request: &BackupRequest,
    target: &Arc<VaultReader>,
    copy: &Manifest,
    is_parent_verified: bool,
) -> Result<(), WorkerError> {
    for (name, file) in &request.files {
        check_equal(attachments::read(target, copy, name).await?.unwrap_or_default() == *file)?;
    }
    check_equal(request.disks.len() == copy.disks.len())?;
    let parent = request.parent.as_ref().filter(|_| is_parent_verified);
    for (disk, stored) in request.disks.iter().zip(&copy.disks) {
        check_equal(disk.name == stored.name && disk.source.size() == stored.root.size)?;
        let verified = parent.and_then(|parent| parent.disks.iter().find(|known| known.name == disk.name));
        let segments = unverified_segments(target, disk, stored, verified).await?;
        let copied = PointDisk::new(Arc::clone(target), stored.root);
        stream::iter(segments)
            .map(Ok)
            .try_for_each_concurrent(COMPARED_AT_ONCE, |segment| compare(disk, &copied, segment))
            .await?;
    }
    Ok(())
}

async fn unverified_segments(
    target: &Arc<VaultReader>,
    disk: &BackupDisk,
    stored: &ManifestDisk,
    verified: Option<&ManifestDisk>,
) -> Result<Vec<u64>, WorkerError> {
    let all = 0..stored.root.segments();
    let (Changes::Only(changed), Some(verified)) = (&disk.changes, verified) else {
        return Ok(all.collect());
    };
    let (new, old, mut segments) = (tree(target, stored), tree(target, verified), Vec::new());
    for segment in all {
        let is_changed = changed
            .binary_search_by_key(&(segment * SEGMENT), |extent| extent.offset)
            .is_ok();
        if is_changed || new.child(0, segment).await? != old.child(0, segment).await? {
            segments.push(segment);
        }
    }
    Ok(segments)
}

async fn compare(disk: &BackupDisk, copied: &PointDisk, segment: u64) -> Result<(), WorkerError> {
    let failed = |source| WorkerError::Source {
        disk: disk.name.clone(),
        source,
    };
    let extent = extent_of(segment, copied.size());
    let pieces = copied.read(extent.offset, extent.length).await?;
    if matches!(pieces[..], [Piece::Hole(_)]) && disk.source.allocated(extent).await.map_err(failed)?.is_empty() {
        return Ok(());
    }
    let mut expected = disk
        .source
        .read(extent.offset, buffer(extent.length as usize))
        .await
        .map_err(failed)?;
    for piece in pieces {
        check_equal(match piece {
            Piece::Data(bytes) => expected.split_to(bytes.len()) == bytes,
            Piece::Hole(length) => expected.split_to(length as usize).iter().all(|byte| *byte == 0),
        })?;
    }
    Ok(())
}

fn check_equal(is_equal: bool) -> tresor_storage::Result<()> {
    is_equal
        .then_some(())
        .ok_or_else(|| FormatError::Malformed("backup copy", "differs from its origin").into())
}
