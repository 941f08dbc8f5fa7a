//! Stores objects as files in one directory: `file://`.
//!
//! After a power failure, a disk loses everything that was not synced. So:
//!
//! 1. An object appears atomically. It is written to an unnamed file (`O_TMPFILE`), synced, and then linked to its name.
//!    A killed process leaves nothing behind. Without `O_TMPFILE` support, a staging directory is used (see [`Root::stage`]).
//! 2. Linking refuses a name that exists. The kernel guarantees that, also between processes and over NFS.
//! 3. `create` returns after the file, its directory entry, and the entries of all ancestor directories were synced.
//!    The object's directory and its parent are synced every time, and higher ones once per process.
//!    Otherwise, if another process made a directory and died before syncing it, the object could vanish with the directory.
//! 4. Deletions are synced, too, because a revoked key slot must not come back.
//! 5. The root directory stays open. So if a disk is unmounted or the directory is replaced, a running process never sees an empty vault.
//!
//! All calls run on blocking threads (`threads`), and run to completion even if cancelled.
//! A throttled put or read releases its thread while it waits. If it is cancelled then, it leaves nothing behind. See `transfer`.

mod errors;
mod media;
mod opening;
pub(super) mod page_cache;
mod put;
mod threads;
mod transfer;
mod walk;

use std::collections::HashSet;
use std::fs::File;
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError};

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use rustix::fs::{AtFlags, CWD, Dir, FileType, FlockOperation, Mode, OFlags, Stat};
use rustix::io::Errno;
use tokio::sync::mpsc;

use self::errors::map_errno;
use self::opening::OPENING_MAX;
use self::threads::Threads;
use self::transfer::Buffers;
use self::walk::LIST_BATCHES;
use super::{Backend, BackendError, ListedObject, check_name, check_prefix, range_length};
use crate::throttle::ThrottleChain;

/// Directory of staged objects. No object name contains `#`.
const STAGING: &str = "#staging";

/// A store in a directory.
#[derive(Debug, Clone)]
pub struct FileBackend {
    root: Arc<Root>,
    pace: ThrottleChain,
    buffers: Arc<Buffers>,
}

#[derive(Debug)]
struct Root {
    fd: OwnedFd,
    path: PathBuf,
    threads: Threads,
    /// Directories whose entries this process has synced.
    synced: Mutex<HashSet<String>>,
    /// The file system supports `O_TMPFILE` and linking such files.
    unnamed: AtomicBool,
}

impl FileBackend {
    /// Opens the directory. With `create`, makes it and any missing parents. Blocks for a minute at most.
    /// Fails with `NotFound` if the directory is missing, and with `TimedOut` if it does not respond.
    pub fn open(path: &Path, create: bool) -> std::io::Result<Self> {
        let root = opening::in_time(path, OPENING_MAX, move |path| Root::open(path, create))?;
        Ok(Self {
            root: Arc::new(root),
            pace: ThrottleChain::default(),
            buffers: Buffers::new(),
        })
    }

    /// Whether the path no longer leads to the open directory, because it was moved, replaced or unmounted.
    pub(super) async fn is_displaced(&self) -> bool {
        let root = Arc::clone(&self.root);
        let identity = |stat: Stat| (stat.st_dev, stat.st_ino);
        let differs = move || rustix::fs::stat(&root.path).map(identity) != rustix::fs::fstat(&root.fd).map(identity);
        self.root.threads.run(differs).await.unwrap_or(true)
    }

    pub(super) fn paced(&self, pace: ThrottleChain) -> Self {
        Self {
            root: Arc::clone(&self.root),
            pace,
            buffers: Arc::clone(&self.buffers),
        }
    }

    async fn run<T: Send + 'static>(
        &self,
        operation: &'static str,
        name: &str,
        call: impl FnOnce(&Root, &str) -> Result<T, BackendError> + Send + 'static,
    ) -> Result<T, BackendError> {
        check_name(operation, name)?;
        let root = self.root.clone();
        let owned = name.to_owned();
        let called = self.root.threads.run(move || call(&root, &owned)).await;
        called.unwrap_or_else(|error| Err(BackendError::refused(operation, name, error)))
    }
}

const FOLDER: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);
// Without `O_NONBLOCK`, opening a stray FIFO would wait for a writer.
const FILE: OFlags = OFlags::RDONLY.union(OFlags::CLOEXEC).union(OFlags::NONBLOCK);
// The user's umask decides, as for any file. The contents are encrypted.
const FILE_MODE: Mode = Mode::from_raw_mode(0o666);
const FOLDER_MODE: Mode = Mode::from_raw_mode(0o777);

/// Creates the root durably: syncs every directory that gets a new entry.
fn make_root(path: &Path) -> std::io::Result<()> {
    let path = std::path::absolute(path)?;
    let existing = path
        .ancestors()
        .find(|folder| folder.is_dir())
        .unwrap_or(Path::new("/"));
    std::fs::create_dir_all(&path)?;
    for folder in path.ancestors().skip(1) {
        if !folder.starts_with(existing) {
            break;
        }
        File::open(folder)?.sync_all()?;
    }
    Ok(())
}

/// Tries to lock a file exclusively, without blocking.
fn lock(file: BorrowedFd<'_>) -> Result<(), Errno> {
    rustix::fs::flock(file, FlockOperation::NonBlockingLockExclusive)
}

fn split(name: &str) -> (Option<&str>, &str) {
    name.rsplit_once('/')
        .map_or((None, name), |(folder, leaf)| (Some(folder), leaf))
}

impl Root {
    fn open(path: &Path, create: bool) -> std::io::Result<Self> {
        if create {
            make_root(path)?;
        }
        let fd = rustix::fs::openat(CWD, path, FOLDER, Mode::empty())?;
        let root = Self {
            threads: Threads::of(fd.as_fd()),
            fd,
            path: path.to_owned(),
            synced: Mutex::default(),
            unnamed: AtomicBool::new(true),
        };
        root.clear_staging(lock);
        Ok(root)
    }

    fn error(&self, operation: &'static str, name: &str, errno: Errno) -> BackendError {
        // If the root itself was removed, do not report its objects as missing.
        if errno == Errno::NOENT && rustix::fs::fstat(&self.fd).is_ok_and(|stat| stat.st_nlink == 0) {
            return BackendError::refused(operation, name, "the store's directory was removed");
        }
        map_errno(operation, name, errno)
    }

    fn is_removed(&self) -> bool {
        rustix::fs::fstat(&self.fd).is_ok_and(|stat| stat.st_nlink == 0)
    }

    /// Removes the staged files of killed processes. A failure here only wastes space.
    fn clear_staging(&self, lock: impl Fn(BorrowedFd<'_>) -> Result<(), Errno>) {
        let Ok(staging) = rustix::fs::openat(&self.fd, STAGING, FOLDER, Mode::empty()) else {
            return;
        };
        let Ok(entries) = Dir::read_from(&staging) else { return };
        for entry in entries
            .flatten()
            .filter(|entry| entry.file_type() != FileType::Directory)
        {
            // Prefer write access, which an exclusive lock needs over NFS (flock(2)). Another user's file may be read-only.
            let opened = [OFlags::RDWR, OFlags::RDONLY].into_iter().find_map(|access| {
                rustix::fs::openat(&staging, entry.file_name(), FILE.union(access), Mode::empty()).ok()
            });
            let Some(file) = opened else { continue };
            if lock(file.as_fd()).is_ok() {
                let _ = rustix::fs::unlinkat(&staging, entry.file_name(), AtFlags::empty());
            }
        }
    }

    /// Opens an object's directory, and creates it durably if needed. `None` is the root.
    fn make_folder(&self, folder: Option<&str>) -> Result<Option<OwnedFd>, Errno> {
        let Some(folder) = folder else { return Ok(None) };
        let mut above: Option<OwnedFd> = None;
        let ends = folder.match_indices('/').map(|(at, _)| at).chain([folder.len()]);
        let mut start = 0;
        for end in ends {
            let (path, part) = (&folder[..end], &folder[start..end]);
            start = end + 1;
            let parent = above.as_ref().map_or(self.fd.as_fd(), AsFd::as_fd);
            let next = match rustix::fs::openat(parent, part, FOLDER, Mode::empty()) {
                Err(Errno::NOENT) => {
                    match rustix::fs::mkdirat(parent, part, FOLDER_MODE) {
                        Ok(()) | Err(Errno::EXIST) => {}
                        Err(errno) => return Err(errno),
                    }
                    rustix::fs::openat(parent, part, FOLDER, Mode::empty())?
                }
                result => result?,
            };
            // Another process may have removed and recreated the object's directory, so always sync its entry.
            if path.len() == folder.len() {
                sync_folder(parent)?;
            } else if !self
                .synced
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .contains(path)
            {
                sync_folder(parent)?;
                self.synced
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .insert(path.into());
            }
            above = Some(next);
        }
        Ok(above)
    }

    fn open_file(&self, name: &str) -> Result<(OwnedFd, u64), BackendError> {
        let fd =
            rustix::fs::openat(&self.fd, name, FILE, Mode::empty()).map_err(|errno| self.error("read", name, errno))?;
        let stat = rustix::fs::fstat(&fd).map_err(|errno| self.error("read", name, errno))?;
        Ok((fd, file_length("read", name, &stat)?))
    }

    fn delete(&self, name: &str) -> Result<(), Errno> {
        let (folder, leaf) = split(name);
        let opened = match folder {
            Some(folder) => Some(rustix::fs::openat(&self.fd, folder, FOLDER, Mode::empty())?),
            None => None,
        };
        let parent = opened.as_ref().map_or(self.fd.as_fd(), AsFd::as_fd);
        rustix::fs::unlinkat(parent, leaf, AtFlags::empty())?;
        sync_folder(parent)?;
        // Remove the directory if empty, because each writer has its own. Keep the top level, whose entries are cached as synced.
        if let Some(folder) = folder.filter(|folder| folder.contains('/')) {
            let _ = rustix::fs::unlinkat(&self.fd, folder, AtFlags::REMOVEDIR);
        }
        Ok(())
    }
}

/// Syncs a directory. Some file systems, mostly network ones, reject this because they persist entries themselves; that is no error.
fn sync_folder(folder: BorrowedFd<'_>) -> Result<(), Errno> {
    match rustix::fs::fsync(folder) {
        Err(Errno::INVAL | Errno::OPNOTSUPP | Errno::NOSYS) => Ok(()),
        result => result,
    }
}

fn file_length(operation: &'static str, name: &str, stat: &Stat) -> Result<u64, BackendError> {
    match FileType::from_raw_mode(stat.st_mode) {
        FileType::RegularFile => Ok(u64::try_from(stat.st_size).unwrap_or_default()),
        // A directory is not an object, as in an object store.
        FileType::Directory => Err(BackendError::NotFound(name.into())),
        _ => Err(BackendError::refused(operation, name, "not a regular file")),
    }
}

#[async_trait]
impl Backend for FileBackend {
    async fn create(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
        self.put(name, buffers, false).await
    }

    async fn overwrite(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
        self.put(name, buffers, true).await
    }

    async fn read(&self, name: &str, max: usize) -> Result<Bytes, BackendError> {
        let open = move |root: &Root, name: &str| {
            let (fd, length) = root.open_file(name)?;
            BackendError::check_length(name, length, max)?;
            Ok((fd, 0..length))
        };
        self.fetch_confirmed(name, open).await
    }

    async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, BackendError> {
        range_length(name, &range)?;
        let open = move |root: &Root, name: &str| {
            let (fd, length) = root.open_file(name)?;
            if range.end > length {
                return Err(BackendError::Range(name.into(), range.end));
            }
            Ok((fd, range))
        };
        self.fetch_confirmed(name, open).await
    }

    async fn length(&self, name: &str) -> Result<u64, BackendError> {
        self.run("read", name, |root, name| {
            let stat = rustix::fs::statat(&root.fd, name, AtFlags::empty())
                .map_err(|errno| root.error("read", name, errno))?;
            file_length("read", name, &stat)
        })
        .await
    }

    fn list(&self, prefix: &str) -> BoxStream<'_, Result<ListedObject, BackendError>> {
        if let Err(error) = check_prefix(prefix) {
            return futures::stream::iter([Err(error)]).boxed();
        }
        let prefix = prefix.to_owned();
        futures::stream::once(async move {
            let (out, batches) = mpsc::channel(LIST_BATCHES);
            let (root, asked) = (self.root.clone(), self.root.clone());
            let look = move || {
                let _ = asked.is_removed();
            };
            let walk = move || root.walk(&prefix, &out);
            let walk = self.root.threads.begin_to_list(look, walk).await;
            futures::stream::unfold((batches, Some(walk)), |(mut batches, walk)| async move {
                if let Some(batch) = batches.recv().await {
                    let items = match batch {
                        Ok(batch) => batch.into_iter().map(Ok).collect(),
                        Err(error) => vec![Err(error)],
                    };
                    return Some((futures::stream::iter(items), (batches, walk)));
                }
                // A failed walk must not look like a complete listing.
                let error = walk?.await.err()?;
                let error = BackendError::refused("list", "", error);
                Some((futures::stream::iter(vec![Err(error)]), (batches, None)))
            })
            .flatten()
        })
        .flatten()
        .boxed()
    }

    async fn delete(&self, name: &str) -> Result<(), BackendError> {
        self.run("delete", name, |root, name| match root.delete(name) {
            Ok(()) => Ok(()),
            Err(Errno::NOENT) if !root.is_removed() => Ok(()),
            Err(errno) => Err(root.error("delete", name, errno)),
        })
        .await
    }
}

#[cfg(test)]
mod tests;
