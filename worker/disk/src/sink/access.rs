//! Asks the kernel whether this process may write somewhere, without writing.

use std::path::Path;

use rustix::fs::{Access, AtFlags, CWD, Mode, OFlags, accessat, open};
use rustix::io::Errno;

use super::SinkError;
use crate::nfs;

/// Fails if this process may not write `path`. If that does not exist yet, the nearest directory above it counts.
///
/// The kernel considers read-only mounts, capabilities and a unit's device policy. Without an answer from it, the path counts as writable.
pub fn check_writable(path: &Path) -> Result<(), SinkError> {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let existing = path.ancestors().find(|above| above.exists()).unwrap_or(&path);
    // Before Linux 5.8 the answer ignores capabilities. So a real open must confirm a denial; a file without a name leaves nothing.
    let unnamed = if existing.is_dir() {
        OFlags::TMPFILE
    } else {
        OFlags::NONBLOCK
    };
    let confirm = |_| open(existing, OFlags::WRONLY | OFlags::CLOEXEC | unnamed, Mode::RUSR).map(drop);
    match nfs::as_owner(existing, || {
        accessat(CWD, existing, Access::WRITE_OK, AtFlags::EACCESS).or_else(confirm)
    }) {
        Err(error @ (Errno::ACCESS | Errno::PERM | Errno::ROFS)) => {
            Err(SinkError::from_io("write to", &path, error.into()))
        }
        _ => Ok(()),
    }
}
