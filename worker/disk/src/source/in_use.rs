//! Checks whether somebody else uses a disk.
//!
//! QEMU marks images by locks on single bytes of the open file (`block/file-posix.c`). It locks byte 100+n while it
//! uses permission n, and byte 200+n while nobody else may use it. Permission 0 is to read, 1 to write, and 3 to change
//! the size. A backup only looks at these locks, so a machine can start meanwhile. A restore takes them, as QEMU would.

use std::fs::File;
use std::io;
use std::ops::RangeInclusive;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use rustix::fs::{FileType, OFlags};

use super::DiskFormat;
use crate::byte_locks::{self, Beside};

/// The bytes whose locks mean that the disk may change or must not be read, and the meaning of each.
const LOCKS: [(i64, &str); 3] = [
    (101, "a QEMU process writes to it"),
    (103, "a QEMU process may change its size"),
    (200, "a QEMU process uses it exclusively"),
];
/// A process with these locks reads an image and allows no writer: a machine whose own image is above it. A backup allows writers, and locks only byte 100.
const NO_WRITERS: RangeInclusive<i64> = 201..=203;
/// The locks of every reader. On a raw disk such a machine has only these, and raw disks are backed up without QEMU.
const READS: RangeInclusive<i64> = 100..=100;
/// The locks of a writer: it reads and writes, and nobody else may do anything.
const OURS: [RangeInclusive<i64>; 2] = [100..=101, 200..=203];

/// How it is known that somebody writes to this file or device, if anybody does.
///
/// # Errors
/// Those of the operating system; a file system without locks has nobody.
pub fn writer(file: &File) -> io::Result<Option<&'static str>> {
    for (byte, why) in LOCKS {
        if byte_locks::is_locked(file, &(byte..=byte))? {
            return Ok(Some(why));
        }
    }
    Ok(None)
}

/// Why another writer to this file or device would harm somebody: there is a writer already, or a machine whose own
/// image is above it. None if nobody would be harmed.
pub fn user(file: &File, format: DiskFormat) -> io::Result<Option<&'static str>> {
    let readers = if format == DiskFormat::Raw { &READS } else { &NO_WRITERS };
    match writer(file)? {
        None if byte_locks::is_locked(file, readers)? => {
            Ok(Some("a QEMU process reads it, perhaps below another image"))
        }
        found => Ok(found),
    }
}

/// Marks a disk as used by us while `file` is open, so that QEMU starts no machine with it. Returns who uses it already, like [`user`].
pub fn mark(file: &File, format: DiskFormat) -> io::Result<Option<&'static str>> {
    // Lock first and look then, as QEMU does. If two come at once, at least one sees the other.
    for bytes in &OURS {
        // If the file cannot be locked, the restore may write to it in spite of that.
        let _ = byte_locks::lock(file, bytes, Beside::Shared);
    }
    user(file, format)
}

/// Whether a block device is mounted or a part of another device. Files are not asked.
///
/// The device is opened exclusively and closed at once, so that nobody else is kept from it.
///
/// # Errors
/// Those of opening the device, other than that it is busy.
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
