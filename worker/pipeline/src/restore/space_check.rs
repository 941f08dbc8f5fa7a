//! Checks whether a restore fits into the free space. Otherwise it might run for hours and fail at the last byte.
//!
//! **It refuses a restore only if it certainly does not fit**, because the user may have no other target:
//! - Only file systems that store data unchanged count. Others may compress data, and so may the server of a network file system.
//! - Only data count, without holes and without the metadata of the image or the file system.
//! - An in-place target has its space already. A replaced file stays until the new one is complete, so its space does not count as free.
//! - The partial file of an earlier restore is adopted or removed, so its space counts as free.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;

use tresor_storage::bounds::SEGMENT;
use tresor_storage::recipe::{NodeSource, Root, Tree};
use tresor_storage::vault::VaultReader;
use tresor_worker_disk::sink::{self, SinkError};
use tresor_worker_host::blocking::blocking;

use super::place::{Existing, PlacedDisk};
use super::scan::preview;
use crate::error::WorkerError;

/// File systems that neither compress nor share data, by their numbers in statfs(2): ext2 to ext4, XFS and tmpfs.
const PLAIN: [u32; 3] = [0xef53, 0x5846_5342, 0x0102_1994];
/// Segments whose nodes are read at once: their names fill some hundred kilobytes.
const SEGMENTS_AT_ONCE: u64 = 4096;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct TargetSpace {
    /// Identifies the file system.
    device: u64,
    /// In bytes.
    free: u64,
    /// Bytes that the target already occupies.
    taken: u64,
}

/// Estimates of a disk's space. Each costs more than the one before, and gives a tighter upper bound.
#[derive(Debug, Clone, Copy)]
enum Measure {
    Size,
    /// Segments with data, from the recipe's upper nodes.
    Segments,
    /// Bytes of data, from the whole recipe.
    Data,
}

impl Measure {
    async fn of(self, reader: &Arc<VaultReader>, root: Root) -> Result<u64, WorkerError> {
        match self {
            Self::Size => Ok(root.size),
            Self::Segments => {
                let source: Arc<dyn NodeSource> = Arc::clone(reader) as _;
                let tree = Tree::new(root, reader.vault().ids.clone(), source);
                let (mut at, mut found) = (0, 0);
                while at < root.segments() {
                    let present = tree.present(at..at + SEGMENTS_AT_ONCE).await?;
                    found += present.len() as u64;
                    at += SEGMENTS_AT_ONCE;
                }
                Ok(found * SEGMENT)
            }
            // It does not matter here how the data would be fetched.
            Self::Data => Ok(Box::pin(preview(reader, root, 0)).await?.bytes_data.min(root.size)),
        }
    }
}

/// The first disk that does not fit, with the needed and the free bytes. None if everything fits, or if that is unknown.
/// Call it after opening the targets, which removes the leftovers of killed restores, and before writing.
pub async fn lacking(
    reader: &Arc<VaultReader>,
    disks: &[PlacedDisk<'_>],
    existing: Existing,
) -> Option<(String, SinkError)> {
    let mut places: BTreeMap<u64, Vec<(&PlacedDisk<'_>, TargetSpace)>> = BTreeMap::new();
    for placed in disks {
        let path = placed.target.path.clone();
        if let Some(room) = blocking(move || room(&path, existing)).await {
            places.entry(room.device).or_default().push((placed, room));
        }
    }
    for together in places.into_values() {
        if let Some(need) = needed(reader, &together).await {
            let (placed, room) = together.first()?;
            let source = SinkError::NoRoom {
                path: placed.target.path.clone(),
                need,
                free: room.free,
            };
            return Some((placed.disk.name.clone(), source));
        }
    }
    None
}

/// The bytes that disks on one file system need, if that exceeds its free space.
async fn needed(reader: &Arc<VaultReader>, disks: &[(&PlacedDisk<'_>, TargetSpace)]) -> Option<u64> {
    let free = disks.first()?.1.free;
    let mut need = 0;
    for measure in [Measure::Size, Measure::Segments, Measure::Data] {
        need = 0;
        for (placed, room) in disks {
            // An unreadable recipe is damage. The restore reports it, and may go on.
            let bytes = measure.of(reader, placed.disk.root).await.ok()?;
            need += bytes.saturating_sub(room.taken);
        }
        if need <= free {
            return None;
        }
    }
    Some(need)
}

/// The free bytes at a target. None if they are unknown, and for devices.
pub fn free(path: &Path, existing: Existing) -> Option<u64> {
    room(path, existing).map(|room| match existing {
        Existing::InPlace => room.free,
        Existing::Refuse | Existing::Overwrite => room.free + room.taken,
    })
}

/// The free space for a disk at a path. None if it is unknown, and for devices.
fn room(path: &Path, existing: Existing) -> Option<TargetSpace> {
    if sink::is_device(path) {
        return None;
    }
    let place = match existing {
        Existing::InPlace => path.to_owned(),
        Existing::Refuse | Existing::Overwrite => {
            let path = std::path::absolute(path).ok()?;
            // The target's directory may not exist until the restore begins.
            path.ancestors().skip(1).find(|folder| folder.is_dir())?.to_owned()
        }
    };
    let found = std::fs::metadata(&place).ok()?;
    let kind = rustix::fs::statfs(&place).ok()?.f_type as u32;
    if !PLAIN.contains(&kind) {
        return None;
    }
    let seen = rustix::fs::statvfs(&place).ok()?;
    // Some blocks are reserved for root.
    let blocks = match rustix::process::geteuid().is_root() {
        true => seen.f_bfree,
        false => seen.f_bavail,
    };
    Some(TargetSpace {
        device: found.dev(),
        free: blocks.saturating_mul(seen.f_frsize),
        taken: match found.is_file() {
            true => found.blocks() * 512,
            false => sink::space_of_temporary_files(path),
        },
    })
}
