//! Creates a new file as a reflink clone of another, on file systems such as XFS and btrfs.

use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags};

use super::new_file::NewFile;
use super::{SinkError, SinkSpec};
use crate::nfs;
use crate::source::in_use;
use crate::space::Space;

/// One part in this many of a file system stays free, because a VM stops when its writes find no space.
const KEPT_FREE: u64 = 20;

/// Clones the target file, if the file system can. The clone replaces the file when it is published. Until then, the file is marked as in use.
/// Fails if the file is in use, or another image needs it.
pub(super) fn of(spec: &SinkSpec) -> Result<Option<NewFile>, SinkError> {
    let path = spec.path.as_path();
    if !can_be_replaced(path) || !has_room(path, 0) {
        return Ok(None);
    }
    let asked = SinkSpec {
        overwrite: true,
        ..spec.clone()
    };
    let mut new = match NewFile::create(&asked) {
        Ok(new) => new,
        // No file can be created in its directory.
        Err(SinkError::Denied { .. } | SinkError::ReadOnly { .. } | SinkError::Full { .. }) => return Ok(None),
        Err(error) => return Err(error),
    };
    let failed = |source| SinkError::from_io("open", path, source);
    let old = nfs::as_owner(path, || File::options().read(true).write(true).open(path)).map_err(failed)?;
    if let Some(why) = in_use::mark(&old, spec.format()).map_err(failed)? {
        return Err(SinkError::InUse {
            path: path.to_owned(),
            why: why.into(),
        });
    }
    if let Err(error) = rustix::fs::ioctl_ficlone(&new.file, &old) {
        tracing::debug!(path = %path.display(), %error, "the file system does not clone this file");
        return Ok(None);
    }
    new.replaces = Some(old);
    Ok(Some(new))
}

/// Predicts, without trying, whether the file at a path would be cloned.
pub fn would_be(path: &Path) -> bool {
    /// XFS and btrfs.
    const CLONES: [u32; 2] = [0x5846_5342, 0x9123_683e];
    let is_known = rustix::fs::statfs(path).is_ok_and(|found| CLONES.contains(&(found.f_type as u32)));
    is_known && can_be_replaced(path) && has_room(path, 0)
}

/// Whether a rename can replace this file for all its users: it has no other hard links, and is not a mount point.
fn can_be_replaced(path: &Path) -> bool {
    let has_one_name = std::fs::symlink_metadata(path).is_ok_and(|found| found.is_file() && found.nlink() == 1);
    let found = rustix::fs::statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::BASIC_STATS);
    has_one_name && found.is_ok_and(|found| !found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

/// Whether a file system has `room` bytes for writes to clones, beyond its reserve.
pub fn has_room(path: &Path, room: u64) -> bool {
    Space::at(path).is_some_and(|space| space.free.saturating_sub(space.size / KEPT_FREE) >= room)
}
