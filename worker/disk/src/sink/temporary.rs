//! Names, finds and removes the temporary files of new disks.
//!
//! A temporary file is called `.<name>.tresor-<16 digits>.new`, in the directory of its target. Its writer holds a lock on one byte far
//! beyond its end. A file without that lock is left over from an earlier process or attempt.
//!
//! This is not `flock`, because over NFS that becomes a lock on all bytes (flock(2), NOTES). QEMU locks some of these
//! bytes itself, and then could not make an image.

use std::ffi::OsString;
use std::fs::{File, Metadata};
use std::io;
use std::ops::RangeInclusive;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, OFlags};
use tresor_vocabulary::durable::folder_of;
use tresor_vocabulary::ids::{hex, random_bytes};
use tresor_worker_host::byte_locks::{self, ByteLockMode};

use super::SinkSpec;
use crate::nfs;
use crate::source::in_use;

/// How many bytes of the target's name the temporary name keeps. File names have at most 255.
const NAME_KEPT: usize = 200;
/// The suffix of temporary names. Earlier versions locked files without this suffix by `flock`, and would mistake ours for abandoned.
const ENDING: &[u8] = b".new";
/// A disk contains secrets, so its owner decides who else may read it.
pub(super) const MODE: u32 = 0o600;
/// The byte that the writer locks; it lies beyond the end of any disk.
const WORKED_ON: RangeInclusive<i64> = 1 << 62..=1 << 62;

/// The first eight digits of a temporary name. A restore adopts only a file with its own tag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Tag([u8; 4]);

impl Tag {
    pub(super) fn random() -> Self {
        Self(random_bytes())
    }

    /// The tag of the files that this host writes for a target, with the code that `writer` names.
    ///
    /// ◆ The host is part of it, because a network file system may not show the locks of other hosts.
    pub(super) fn of(spec: &SinkSpec, writer: &str) -> Self {
        let host = rustix::system::uname();
        let (format, is_encrypted) = (spec.format(), spec.secret.is_some());
        let layout = (host.nodename(), spec.path.file_name(), writer, format.name());
        let text = format!("{layout:?} {} {is_encrypted}", spec.size);
        Self(crc32c::crc32c(text.as_bytes()).to_be_bytes())
    }
}

fn prefix(target: &Path) -> Vec<u8> {
    let name = target.file_name().unwrap_or_default().as_bytes();
    [b".", &name[..name.len().min(NAME_KEPT)], b".tresor-"].concat()
}

/// A new temporary name for a target.
pub(super) fn name(target: &Path, tag: Tag) -> OsString {
    let digits = hex(&tag.0) + &hex(&random_bytes::<4>());
    OsString::from_vec([&prefix(target), digits.as_bytes(), ENDING].concat())
}

/// Takes the writer's lock. Fails on a file system without locks.
pub(super) fn lock(file: &File) -> io::Result<bool> {
    byte_locks::lock(file, &WORKED_ON, ByteLockMode::Alone)
}

/// Whether a path refers to this file's inode.
pub(super) fn is_at(file: &File, path: &Path) -> bool {
    let identity = |found: Metadata| (found.dev(), found.ino());
    let ours = file.metadata().map(identity);
    let there = std::fs::symlink_metadata(path).map(identity);
    matches!((ours, there), (Ok(ours), Ok(there)) if ours == there)
}

/// A temporary file in a target's directory.
struct Listed {
    path: PathBuf,
    digits: Vec<u8>,
    /// An earlier version of the program made it.
    uses_flock: bool,
}

fn list(target: &Path) -> Vec<Listed> {
    let prefix = prefix(target);
    let entries = std::fs::read_dir(folder_of(target)).into_iter().flatten().flatten();
    let listed = entries.filter_map(|entry| {
        let name = entry.file_name();
        let rest = name.as_bytes().strip_prefix(prefix.as_slice())?;
        let digits = rest.strip_suffix(ENDING).unwrap_or(rest);
        (digits.len() == 16 && digits.iter().all(u8::is_ascii_hexdigit)).then(|| Listed {
            path: entry.path(),
            digits: digits.to_vec(),
            uses_flock: digits.len() == rest.len(),
        })
    });
    listed.collect()
}

/// Opens a file to write. A file that is open only for reading cannot get an exclusive lock, and over NFS not even by `flock`.
fn open(path: &Path) -> io::Result<File> {
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK;
    let mut options = File::options();
    let options = options.read(true).write(true).custom_flags(flags.bits() as i32);
    options.open(path)
}

fn space_of(path: &Path) -> u64 {
    std::fs::symlink_metadata(path).map_or(0, |found| found.blocks() * 512)
}

/// The space that a target's temporary files take. Its next restore adopts or removes them.
#[doc(hidden)]
pub fn space_of_temporary_files(target: &Path) -> u64 {
    nfs::as_owner(target, || list(target))
        .iter()
        .map(|listed| space_of(&listed.path))
        .sum()
}

/// Locks and returns the largest leftover file with this tag.
///
/// ◆ Nobody else may be able to write to it. So it must be private, have one name, and have neither our lock nor one of QEMU.
pub(super) fn adopt(spec: &SinkSpec, target: &Path, tag: Tag) -> Option<(File, PathBuf)> {
    let digits = hex(&tag.0);
    let mut found = list(target);
    found.retain(|listed| !listed.uses_flock && listed.digits.starts_with(digits.as_bytes()));
    found.sort_by_cached_key(|listed| space_of(&listed.path));
    found.into_iter().rev().find_map(|Listed { path, .. }| {
        let file = open(&path).ok()?;
        let is_free = lock(&file).ok()? && is_at(&file, &path) && in_use::user(&file, spec.format()).ok()?.is_none();
        let stat = file.metadata().ok()?;
        let is_private = stat.is_file() && stat.nlink() == 1 && stat.mode() & 0o7777 == MODE;
        (is_free && is_private && is_owned(&stat, target)).then_some((file, path))
    })
}

/// Whether a file has the owner that our new files get. An NFS server may map our user to another one.
fn is_owned(stat: &Metadata, target: &Path) -> bool {
    if stat.uid() == rustix::process::geteuid().as_raw() {
        return true;
    }
    let probe = folder_of(target).join(name(target, Tag::random()));
    let made = File::options().write(true).create_new(true).mode(MODE).open(&probe);
    let owner = made.and_then(|file| file.metadata()).map(|made| made.uid());
    let _ = std::fs::remove_file(&probe);
    owner.is_ok_and(|owner| owner == stat.uid())
}

/// Removes a target's leftover files, unless another user owns them. Errors are ignored.
pub(super) fn remove_abandoned(target: &Path) {
    for listed in list(target) {
        let Ok(file) = open(&listed.path) else { continue };
        if !file.metadata().is_ok_and(|stat| is_owned(&stat, target)) {
            continue;
        }
        let is_abandoned = match listed.uses_flock {
            true => rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive).is_ok(),
            false => matches!(lock(&file), Ok(true)),
        };
        if is_abandoned && std::fs::remove_file(&listed.path).is_ok() {
            tracing::info!(path = %listed.path.display(), "removed the partial file of an earlier restore");
        }
    }
}

/// Removes a temporary file that this process has closed, unless another restore has adopted it since.
#[doc(hidden)]
pub fn remove_partial_file(path: &Path) {
    // Nothing is ever adopted on a file system without locks.
    let remove = || open(path).is_ok_and(|file| lock(&file).unwrap_or(true) && std::fs::remove_file(path).is_ok());
    if nfs::as_owner(path, remove) {
        tracing::debug!(path = %path.display(), "removed a partial file");
    }
}

/// Whether a restore writes this temporary file now.
pub(crate) fn has_writer(file: &File) -> bool {
    byte_locks::is_locked(file, &WORKED_ON).unwrap_or(false)
}
