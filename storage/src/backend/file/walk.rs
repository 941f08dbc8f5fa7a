//! Lists a directory recursively.

use std::os::fd::OwnedFd;

use rustix::fs::{AtFlags, FileType, Mode, RawDir};
use rustix::io::Errno;
use tokio::sync::mpsc;

use super::{FOLDER, Root};
use crate::backend::{BackendError, ListedObject, is_name};

/// Maximum depth of a listing. The format has four directory levels, and a symlink to an ancestor would loop forever.
const DEPTH_MAX: usize = 16;
/// Objects per batch, and batches queued for the caller.
pub(super) const LIST_BATCH: usize = 512;
pub(super) const LIST_BATCHES: usize = 2;
/// Bytes of directory entries per system call.
const ENTRIES_BYTES: usize = 32 << 10;

impl Root {
    /// Sends all objects below `prefix`. Stops when the receiver is dropped.
    pub(super) fn walk(&self, prefix: &str, out: &mpsc::Sender<Result<Vec<ListedObject>, BackendError>>) {
        let mut batch = Vec::with_capacity(LIST_BATCH);
        let walked = self.walk_folder(prefix, &mut batch, out);
        let _ = out.blocking_send(Ok(batch));
        if let Err(error) = walked {
            let _ = out.blocking_send(Err(error));
        }
    }

    /// Whether an open directory was removed, as happens with the deletion of its last object.
    fn was_unlinked(&self, folder: &OwnedFd, path: &str) -> bool {
        rustix::fs::fstat(folder).is_ok_and(|stat| stat.st_nlink == 0)
            || matches!(rustix::fs::statat(&self.fd, path, AtFlags::empty()), Err(Errno::NOENT))
    }

    /// Returns `false` if the receiver was dropped.
    fn walk_folder(
        &self,
        folder: &str,

        batch: &mut Vec<ListedObject>,
        out: &mpsc::Sender<Result<Vec<ListedObject>, BackendError>>,
    ) -> Result<bool, BackendError> {
        let fail = |errno| self.error("list", folder, errno);
        let path = if folder.is_empty() { "." } else { folder };
        let fd = match rustix::fs::openat(&self.fd, path, FOLDER, Mode::empty()) {
            Ok(fd) => fd,
            // The directory never existed, or disappeared after its parent was read.
            Err(Errno::NOENT) if !self.is_removed() => return Ok(true),
            Err(errno) => return Err(fail(errno)),
        };
        // ◆ `Dir` would take ENOENT for the directory's end. SMB mounts have answered so in the middle of a directory.
        let mut buffer = Vec::with_capacity(ENTRIES_BYTES);
        let mut entries = RawDir::new(&fd, buffer.spare_capacity_mut());
        while let Some(entry) = entries.next() {
            let entry = match entry {
                Ok(entry) => entry,
                Err(Errno::INTR) => continue,
                Err(Errno::NOENT) if self.was_unlinked(&fd, path) && !self.is_removed() => break,
                Err(Errno::NOENT) => return Err(BackendError::unavailable("list", folder, "the listing is truncated")),
                Err(errno) => return Err(fail(errno)),
            };
            // Staged files and foreign names are not objects. Foreign directories may not even be readable.
            let name = entry.file_name().to_str().ok();
            let Some(name) = name.filter(|name| is_name(&format!("{folder}{name}"))) else {
                continue;
            };
            let stat = match rustix::fs::statat(&fd, name, AtFlags::empty()) {
                Ok(stat) => stat,
                Err(Errno::NOENT | Errno::LOOP) => continue,
                Err(errno) => return Err(fail(errno)),
            };
            match FileType::from_raw_mode(stat.st_mode) {
                FileType::Directory => {
                    if folder.matches('/').count() >= DEPTH_MAX {
                        let source = "directories are nested too deeply (a link to a directory above?)";
                        return Err(BackendError::refused("list", folder, source));
                    }
                    // A queue of directories would grow with the vault.
                    if !self.walk_folder(&format!("{folder}{name}/"), batch, out)? {
                        return Ok(false);
                    }
                }
                FileType::RegularFile => {
                    let length = u64::try_from(stat.st_size).unwrap_or_default();
                    batch.push(ListedObject {
                        name: format!("{folder}{name}"),
                        length,
                    });
                    if batch.len() == LIST_BATCH {
                        let full = std::mem::replace(batch, Vec::with_capacity(LIST_BATCH));
                        if out.blocking_send(Ok(full)).is_err() {
                            return Ok(false);
                        }
                    }
                }
                _ => {}
            }
        }
        Ok(true)
    }
}
