//! Handles disks without a declared format that are read as raw, but look like another format.
//!
//! libvirt names snapshot overlays `web.snap1`, and OpenStack names every disk `disk`. Stored as raw, such an image lacks its backing file,
//! so its restore is useless. But a guest can write any header into its own disk. So content never selects the format; it only prompts the user:
//! - The first backup of such a file is refused, and asks for the format.
//! - If the disk was stored as raw before, later backups continue with a warning. Otherwise a guest could stop its own backups
//!   by writing a header. They also continue if an earlier point is unreadable.
//! - A user may switch a disk's path to an overlay, as for a snapshot. Then both size and header change. A guest can change only the header.

use std::sync::Arc;

use tresor_storage::recipe::{NodeSource, Root, Tree};
use tresor_worker_disk::source::{DiskFormat, FormatHint, SourceError};

use super::pipeline::parents_disk;
use super::{BackupDisk, BackupRequest, Engine};
use crate::error::WorkerError;

/// Refuses disks whose format the user must declare. Returns warnings for doubtful disks that are stored anyway.
pub(super) async fn check(engine: &Engine, request: &BackupRequest) -> Result<Vec<String>, WorkerError> {
    let mut warnings = Vec::new();
    for disk in &request.disks {
        let description = disk.source.description();
        let Some(likeness) = description.looks_like else {
            continue;
        };
        if !was_stored_so(engine, request, disk, likeness).await {
            return Err(WorkerError::Source {
                disk: disk.name.clone(),
                source: SourceError::Undeclared {
                    path: description.path.clone(),
                    likeness,
                },
            });
        }
        let warning = format!(
            "disk {} begins like {likeness}, but is stored as a raw disk, as before; {}",
            disk.name,
            likeness.advice()
        );
        tracing::warn!("{warning}");
        warnings.push(warning);
    }
    Ok(warnings)
}

/// Whether this disk was stored as a raw one before.
async fn was_stored_so(engine: &Engine, request: &BackupRequest, disk: &BackupDisk, likeness: FormatHint) -> bool {
    let Some(parent) = &request.parent else {
        // A point that is pinned but was not passed on is unreadable.
        return !engine.control.pins().await.is_empty();
    };
    let Some(before) = parents_disk(parent, &request.disks, disk) else {
        return false;
    };
    before.source_format == DiskFormat::Raw.name()
        && (before.root.size == disk.source.size() || began_like(engine, before.root, likeness).await)
}

/// Whether the stored disk began with the same format's header. Unreadable data counts as a match.
async fn began_like(engine: &Engine, root: Root, likeness: FormatHint) -> bool {
    let tree = Tree::new(
        root,
        engine.vault.ids.clone(),
        Arc::clone(&engine.reader) as Arc<dyn NodeSource>,
    );
    let start = async {
        let leaf = tree.leaf(0).await?;
        match leaf.as_ref().and_then(|leaf| leaf.entries.first()?.part()) {
            Some(part) => engine.reader.chunk_part(part).await.map(Some),
            None => Ok(None),
        }
    };
    match start.await {
        Ok(start) => start.is_some_and(|start| {
            // Drop the padding of a small disk's last grain.
            let end = start.len().min(usize::try_from(root.size).unwrap_or(usize::MAX));
            FormatHint::of(&start[..end]) == Some(likeness)
        }),
        Err(error) => {
            tracing::warn!(%error, "cannot read the beginning of the disk in its newest point");
            true
        }
    }
}
