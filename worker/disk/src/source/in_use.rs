//! Checks whether another process uses a disk.
//!
//! QEMU marks images by locks on single bytes of the open file (`block/file-posix.c`). It locks byte 100+n while it
//! uses permission n, and byte 200+n while nobody else may use it. Permission 0 is to read, 1 to write, and 3 to change
//! the size. A backup only tests these locks, so a VM can start meanwhile. A restore takes them, as QEMU would.

use std::fs::File;
use std::io;
use std::ops::RangeInclusive;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use rustix::fs::{FileType, OFlags};
use tresor_worker_host::byte_locks::{self, ByteLockMode};

use super::DiskFormat;

/// The bytes whose locks mean that the disk may change or must not be read, and the meaning of each.
const LOCKS: [(i64, &str); 3] = [
    (101, "a QEMU process writes to it"),
    (103, "a QEMU process may change its size"),
    (200, "a QEMU process uses it exclusively"),
];
/// Locks of a reader that allows no writer: a VM that uses the image as a backing file. A backup allows writers, and locks only byte 100.
const NO_WRITERS: RangeInclusive<i64> = 201..=203;
/// Locks of every reader. On a raw backing file a VM holds only these, and raw disks are backed up without QEMU.
const READS: RangeInclusive<i64> = 100..=100;
/// Locks of an exclusive writer.
const OURS: [RangeInclusive<i64>; 2] = [100..=101, 200..=203];

/// Describes the lock that shows a writer on this file or device, if any. A file system without locks reports none.
pub fn writer(file: &File) -> io::Result<Option<&'static str>> {
    for (byte, why) in LOCKS {
        if byte_locks::is_locked(file, &(byte..=byte))? {
            return Ok(Some(why));
        }
    }
    Ok(None)
}

/// Why writing to this file or device is unsafe: it has a writer already, or it is the backing file of a running VM. `None` if it is safe.
pub fn user(file: &File, format: DiskFormat) -> io::Result<Option<&'static str>> {
    let readers = if format == DiskFormat::Raw { &READS } else { &NO_WRITERS };
    match writer(file)? {
        None if byte_locks::is_locked(file, readers)? => {
            Ok(Some("a QEMU process reads it, perhaps below another image"))
        }
        found => Ok(found),
    }
}

/// Locks a disk while `file` is open, so that QEMU starts no VM with it. Returns any existing user, like [`user`].
pub fn mark(file: &File, format: DiskFormat) -> io::Result<Option<&'static str>> {
    // Lock first and check afterwards, as QEMU does. If two processes race, at least one sees the other.
    for bytes in &OURS {
        // A failure to lock does not stop the restore.
        let _ = byte_locks::lock(file, bytes, ByteLockMode::Shared);
    }
    user(file, format)
}

/// Whether a block device is mounted or part of another device. Regular files are not checked.
/// The probe opens the device exclusively and closes it at once, so that it blocks no other user.
pub(crate) fn device_holder(path: &Path, kind: FileType) -> io::Result<Option<&'static str>> {
    if kind != FileType::BlockDevice {
        return Ok(None);
    }
    match File::options()
        .read(true)
        .custom_flags((OFlags::EXCL | OFlags::NONBLOCK).bits() as i32)
        .open(path)
    {
        Ok(_) => Ok(None),
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
            Ok(Some("it is mounted or part of another device"))
        }
        Err(error) => Err(error),
    }
}
