//! Writes an object into an unnamed or staged file, syncs it, and gives it its name.

use std::fs::File;
use std::io::Write as _;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::sync::PoisonError;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use rustix::fs::{AtFlags, CWD, Mode, OFlags, RenameFlags};
use rustix::io::Errno;
use tresor_vocabulary::ids::{hex, random_bytes};

use super::{BackendError, FILE_MODE, FOLDER, FOLDER_MODE, Root, STAGING, lock, split, sync_folder};

/// Minimum length of a direct write (`O_DIRECT`). Each one waits for the disk, so shorter ones would be slow.
const DIRECT_MIN: usize = 1 << 20;
/// Alignment of direct writes, in the file and in memory. A disk with larger blocks rejects them.
const BLOCK: usize = 4096;

#[derive(Debug)]
pub(super) struct PendingPut {
    /// The object's directory; `None` is the root.
    folder: Option<OwnedFd>,
    file: File,
    staged: Option<Staged>,
    /// Whether to replace an existing object.
    overwrites: bool,
}

/// A file in the staging directory, locked while open and removed on drop.
/// An unlocked staged file belongs to a killed process. The next process that opens the store removes it.
#[derive(Debug)]
struct Staged {
    folder: OwnedFd,
    name: String,
}

impl Drop for Staged {
    fn drop(&mut self) {
        // Ignore errors: after a rename, the staged name no longer exists.
        let _ = rustix::fs::unlinkat(&self.folder, &self.name, AtFlags::empty());
    }
}

impl PendingPut {
    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<(), Errno> {
        let written = self.write_past_cache(bytes)?;
        self.file
            .write_all(&bytes[written..])
            .map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::IO))
    }

    /// Writes the leading whole blocks of a large buffer with `O_DIRECT`. Returns the bytes written, or 0 if the file system refuses.
    ///
    /// Nobody reads a pack soon, so caching it would only evict guests' data. Filling the cache also costs up to a twelfth of a first backup's work.
    /// This write alone is not durable. The file is still synced before it gets its name.
    fn write_past_cache(&self, bytes: &[u8]) -> Result<usize, Errno> {
        let fits = bytes.len() >= DIRECT_MIN && bytes.as_ptr().addr().is_multiple_of(BLOCK);
        if !fits || rustix::fs::fcntl_setfl(&self.file, OFlags::DIRECT).is_err() {
            return Ok(0);
        }
        let written = rustix::io::write(&self.file, &bytes[..bytes.len() / BLOCK * BLOCK]);
        rustix::fs::fcntl_setfl(&self.file, OFlags::empty())?;
        match written {
            // A failed write does not move the file's position, so the next one begins at the same place.
            Err(Errno::INVAL | Errno::INTR) => Ok(0),
            written => written,
        }
    }

    /// Checks whether the file got its name although the call failed.
    /// NFS retransmits a call whose reply was lost, and the repeat fails because the first one succeeded (link(2) and rename(2), BUGS).
    fn has_name(&self, folder: BorrowedFd<'_>, leaf: &str, errno: Errno) -> Result<(), Errno> {
        let ours = rustix::fs::fstat(&self.file)?;
        match rustix::fs::statat(folder, leaf, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(there) if (there.st_dev, there.st_ino) == (ours.st_dev, ours.st_ino) => Ok(()),
            _ => Err(errno),
        }
    }

    fn folder<'a>(&'a self, root: &'a Root) -> BorrowedFd<'a> {
        self.folder.as_ref().map_or(root.fd.as_fd(), AsFd::as_fd)
    }
}

pub(super) enum PutFailure {
    /// Restart the put: the directory vanished, or the file system lacks `O_TMPFILE`.
    Again,
    Error(BackendError),
}

impl Root {
    /// Opens the temporary file for a new object.
    pub(super) fn begin(&self, name: &str, overwrites: bool) -> Result<PendingPut, PutFailure> {
        let begun = self.try_begin(name, overwrites);
        begun.map_err(|errno| self.failed(name, errno))
    }

    fn try_begin(&self, name: &str, overwrites: bool) -> Result<PendingPut, Errno> {
        let (folder, leaf) = split(name);
        let folder = self.make_folder(folder)?;
        let at = folder.as_ref().map_or(self.fd.as_fd(), AsFd::as_fd);
        // The link decides. This check only avoids writing a whole object in vain.
        if !overwrites && rustix::fs::statat(at, leaf, AtFlags::SYMLINK_NOFOLLOW).is_ok() {
            return Err(Errno::EXIST);
        }
        // A link cannot replace an existing name, so an overwrite is staged and renamed.
        if !overwrites && self.unnamed.load(Relaxed) {
            let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
            match rustix::fs::openat(at, ".", flags, FILE_MODE) {
                Ok(fd) => {
                    return Ok(PendingPut {
                        folder,
                        file: File::from(fd),
                        staged: None,
                        overwrites,
                    });
                }
                // The file system lacks `O_TMPFILE`, so use staged files from now on.
                Err(errno) if is_unable(errno) => self.unnamed.store(false, Relaxed),
                Err(errno) => return Err(errno),
            }
        }
        let (file, staged) = self.stage()?;
        Ok(PendingPut {
            folder,
            file,
            staged: Some(staged),
            overwrites,
        })
    }

    /// Creates a file with a random name in the staging directory.
    fn stage(&self) -> Result<(File, Staged), Errno> {
        match rustix::fs::mkdirat(&self.fd, STAGING, FOLDER_MODE) {
            Ok(()) | Err(Errno::EXIST) => {}
            Err(errno) => return Err(errno),
        }
        let folder = rustix::fs::openat(&self.fd, STAGING, FOLDER, Mode::empty())?;
        let name = hex(&random_bytes::<16>());
        let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::openat(&folder, &name, flags, FILE_MODE)?);
        // If the file system has no locks, the cleanup cannot lock the file either, so it never removes it.
        let _ = lock(file.as_fd());
        Ok((file, Staged { folder, name }))
    }

    /// Syncs a completely written object and gives it its name, durably.
    pub(super) fn end(&self, name: &str, writing: &PendingPut) -> Result<(), PutFailure> {
        let (_, leaf) = split(name);
        match &writing.staged {
            Some(staged) => self.move_staged(writing, staged, leaf),
            None => match self.link_unnamed(writing, leaf) {
                // The file cannot get a name here (no /proc, no links), so use staged files from now on.
                Err(errno) if is_unable(errno) || (errno == Errno::NOENT && !Path::new("/proc/self/fd").is_dir()) => {
                    self.unnamed.store(false, Relaxed);
                    return Err(PutFailure::Again);
                }
                result => result,
            },
        }
        .map_err(|errno| self.failed(name, errno))
    }

    fn link_unnamed(&self, writing: &PendingPut, leaf: &str) -> Result<(), Errno> {
        sync(&writing.file)?;
        let folder = writing.folder(self);
        let unnamed = format!("/proc/self/fd/{}", writing.file.as_raw_fd());
        let linked = rustix::fs::linkat(CWD, unnamed, folder, leaf, AtFlags::SYMLINK_FOLLOW);
        linked.or_else(|errno| writing.has_name(folder, leaf, errno))?;
        // The link also changed the inode. Most file systems write it together with the directory, so this usually costs nothing.
        rustix::fs::fsync(&writing.file)?;
        sync_folder(folder)
    }

    /// Renames a staged file to the object's name. Replaces an existing object only for an overwrite.
    fn move_staged(&self, writing: &PendingPut, staged: &Staged, leaf: &str) -> Result<(), Errno> {
        sync(&writing.file)?;
        let folder = writing.folder(self);
        let flags = match writing.overwrites {
            true => RenameFlags::empty(),
            false => RenameFlags::NOREPLACE,
        };
        let moved = match rustix::fs::renameat_with(&staged.folder, &staged.name, folder, leaf, flags) {
            // Older systems lack `renameat2`.
            Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) if writing.overwrites => {
                rustix::fs::renameat(&staged.folder, &staged.name, folder, leaf)
            }
            Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => {
                // The complete object then has two names. Dropping `Staged`, or the next cleanup, removes the staged one.
                let linked = rustix::fs::linkat(&staged.folder, &staged.name, folder, leaf, AtFlags::empty());
                // We own this file, so EPERM means that the file system has no hard links, as with FUSE and FAT.
                linked.map_err(|errno| if errno == Errno::PERM { Errno::OPNOTSUPP } else { errno })
            }
            moved => moved,
        };
        moved.or_else(|errno| writing.has_name(folder, leaf, errno))?;
        rustix::fs::fsync(&writing.file)?;
        sync_folder(folder)
    }

    /// Classifies a put's error. Between two steps, another process may have removed the emptied directory, or our staged file.
    pub(super) fn failed(&self, name: &str, errno: Errno) -> PutFailure {
        if errno == Errno::NOENT && !self.is_removed() {
            self.synced.lock().unwrap_or_else(PoisonError::into_inner).clear();
            return PutFailure::Again;
        }
        PutFailure::Error(match errno {
            Errno::EXIST => BackendError::Exists(name.into()),
            // For a file that could be written, only linking and renaming return these errors.
            Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL | Errno::MLINK => {
                BackendError::refused("put", name, crate::backend::RefusalCause::NoLinks)
            }
            errno => self.error("put", name, errno),
        })
    }
}

/// Whether an error means that the file system lacks `O_TMPFILE` or hard links.
fn is_unable(errno: Errno) -> bool {
    matches!(
        errno,
        Errno::OPNOTSUPP | Errno::ISDIR | Errno::INVAL | Errno::NOSYS | Errno::PERM | Errno::XDEV | Errno::MLINK
    )
}

/// Syncs a file before it gets its name, so that every named object is complete, even after a power failure.
fn sync(file: &File) -> Result<(), Errno> {
    file.sync_all()
        .map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::IO))
}

/// The write position in an object's buffers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct BufferCursor {
    pub(super) buffer: usize,
    pub(super) byte: usize,
}

impl BufferCursor {
    /// Returns the next bytes, at most `max`, and the position after them. `None` at the end.
    pub(super) fn next(self, buffers: &[Bytes], max: usize) -> Option<(&[u8], Self)> {
        let mut at = self;
        loop {
            let buffer = buffers.get(at.buffer)?;
            if at.byte < buffer.len() {
                let end = buffer.len().min(at.byte + max);
                let next = Self {
                    buffer: at.buffer,
                    byte: end,
                };
                return Some((&buffer[at.byte..end], next));
            }
            at = Self {
                buffer: at.buffer + 1,
                byte: 0,
            };
        }
    }
}
