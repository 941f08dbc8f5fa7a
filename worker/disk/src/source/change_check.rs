//! Checks whether a file or block device stayed the same.

use std::borrow::Cow;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{FileType, Stat};

use super::device_users::{self, Users};
use super::{ReadStability, SourceError, in_use};
use crate::device;
use crate::nfs;

/// A snapshot of the metadata of a file or device.
#[derive(Debug, Clone, PartialEq, Eq)]
struct StatSnapshot {
    device: u64,
    inode: u64,
    size: u64,
    modified: (i64, i64),
    changed: (i64, i64),
    /// Sectors ever written to a block device.
    sectors_written: Option<u64>,
}

/// An open file or device, with its metadata at the time of opening.
#[derive(Debug)]
pub struct WatchedFile {
    pub path: PathBuf,
    pub file: File,
    pub kind: FileType,
    pub size: u64,
    first: StatSnapshot,
    /// How a writer was detected at opening, if there was one.
    live: Option<Cow<'static, str>>,
}

impl WatchedFile {
    /// Opens a file or block device for reading.
    pub fn open(path: &Path, allow_live: bool) -> Result<Self, SourceError> {
        let failed = |operation| move |source| SourceError::from_io(operation, path, source);
        // Opening a FIFO would block, so check the file type first.
        let found = rustix::fs::stat(path).map_err(|e| failed("open")(e.into()))?;
        let kind = FileType::from_raw_mode(found.st_mode);
        if !matches!(kind, FileType::RegularFile | FileType::BlockDevice) {
            return Err(SourceError::NotADisk(path.to_owned()));
        }
        let file = nfs::open(path).map_err(failed("open"))?;
        let stat = rustix::fs::fstat(&file).map_err(|e| failed("open")(e.into()))?;
        if FileType::from_raw_mode(stat.st_mode) != kind {
            return Err(SourceError::NotADisk(path.to_owned()));
        }
        let mut live = in_use::device_holder(path, kind)
            .map_err(failed("open"))?
            .map(Cow::from);
        if live.is_none() {
            live = writer(&file, kind).map_err(failed("look for locks of"))?;
        }
        if let Some(why) = &live
            && !allow_live
        {
            return Err(SourceError::InUse {
                path: path.to_owned(),
                why: why.clone(),
            });
        }
        if kind == FileType::BlockDevice {
            // This also syncs earlier writes, which must not look like writes during the backup.
            device::drop_cache(&file).map_err(failed("drop the page cache of"))?;
        }
        let size = size_of(&file, &stat).map_err(failed("find the size of"))?;
        let first = look(&stat, size);
        Ok(Self {
            path: path.to_owned(),
            file,
            kind,
            size,
            first,
            live,
        })
    }

    pub(super) fn try_clone(&self) -> io::Result<Self> {
        Ok(Self {
            path: self.path.clone(),
            file: self.file.try_clone()?,
            first: self.first.clone(),
            live: self.live.clone(),
            ..*self
        })
    }

    /// The device and inode numbers.
    pub fn identity(&self) -> (u64, u64) {
        (self.first.device, self.first.inode)
    }

    /// A text that differs after any later write to the file. `None` for a device, and for a file that was just written:
    /// with coarse timestamps, the next write could get the same time.
    pub fn stamp(&self) -> Option<String> {
        const SETTLED_SECONDS: i64 = 3;
        let StatSnapshot {
            device,
            inode,
            size,
            modified,
            changed,
            ..
        } = self.first;
        let is_settled = jiff::Timestamp::now().as_second() - changed.0 >= SETTLED_SECONDS;
        (self.kind == FileType::RegularFile && is_settled).then(|| {
            format!(
                "{device}:{inode}:{size}:{}.{}:{}.{}",
                modified.0, modified.1, changed.0, changed.1
            )
        })
    }

    /// Checks for writers, and for changes since the file was opened.
    pub(crate) fn steadiness(&self) -> Result<ReadStability, SourceError> {
        let failed = |source| SourceError::from_io("look at", &self.path, source);
        let changed = |why: &str| {
            Ok(ReadStability::Changed {
                why: format!("{}: {why}", self.path.display()),
            })
        };
        if let Some(why) = &self.live {
            return changed(why);
        }
        if let Some(why) = writer(&self.file, self.kind).map_err(failed)? {
            return changed(&why);
        }
        if self.kind == FileType::BlockDevice {
            // Writes through the page cache count when they reach the device. Devices that cannot be synced have nothing to sync.
            let _ = rustix::fs::fsync(&self.file);
        }
        let stat = rustix::fs::fstat(&self.file).map_err(|e| failed(e.into()))?;
        let now = look(&stat, size_of(&self.file, &stat).map_err(failed)?);
        if now.size != self.first.size {
            return changed(&format!(
                "its size changed from {} to {} bytes",
                self.first.size, now.size
            ));
        }
        if now.sectors_written != self.first.sectors_written {
            return changed("somebody wrote to the device");
        }
        if self.kind == FileType::BlockDevice {
            // The times of a device node say nothing about the device.
            return Ok(ReadStability::Steady);
        }
        // Another file may have that name now. The open file does not show that.
        match rustix::fs::stat(&self.path) {
            Ok(named) if (named.st_dev, named.st_ino) == (stat.st_dev, stat.st_ino) => {}
            _ => return changed("another file took its place"),
        }
        if now.modified != self.first.modified {
            return changed("somebody wrote to it");
        }
        if now.changed != self.first.changed {
            return changed("its status changed");
        }
        Ok(ReadStability::Steady)
    }
}

pub(super) fn all_steady<'a>(files: impl IntoIterator<Item = &'a WatchedFile>) -> Result<ReadStability, SourceError> {
    for file in files {
        let steadiness = file.steadiness()?;
        if steadiness != ReadStability::Steady {
            return Ok(steadiness);
        }
    }
    Ok(ReadStability::Steady)
}

/// Describes a current writer of this file or device, if one is detected.
///
/// Without access to other processes, this misses a VM that uses the device through another node. But its
/// writes during the backup are noticed ([`WatchedFile::steadiness`]), so the backup shows one state of the disk.
fn writer(file: &File, kind: FileType) -> io::Result<Option<Cow<'static, str>>> {
    let locked = in_use::writer(file)?;
    if locked.is_some() || kind != FileType::BlockDevice {
        return Ok(locked.map(Cow::from));
    }
    Ok(match device_users::look(rustix::fs::fstat(file)?.st_rdev) {
        Users::Writer(why) => Some(why.into()),
        Users::None | Users::Unknown => None,
    })
}

fn size_of(file: &File, stat: &Stat) -> io::Result<u64> {
    match FileType::from_raw_mode(stat.st_mode) {
        FileType::BlockDevice => Ok(rustix::fs::seek(file, rustix::fs::SeekFrom::End(0))?),
        _ => Ok(u64::try_from(stat.st_size).unwrap_or(0)),
    }
}

fn look(stat: &Stat, size: u64) -> StatSnapshot {
    StatSnapshot {
        device: stat.st_dev,
        inode: stat.st_ino,
        size,
        modified: (stat.st_mtime, stat.st_mtime_nsec as i64),
        changed: (stat.st_ctime, stat.st_ctime_nsec as i64),
        sectors_written: match FileType::from_raw_mode(stat.st_mode) {
            FileType::BlockDevice => sectors_written(stat.st_rdev),
            _ => None,
        },
    }
}

/// The seventh number of a device's statistics (`Documentation/block/stat.rst` of Linux).
fn sectors_written(device: u64) -> Option<u64> {
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let text = fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat")).ok()?;
    text.split_ascii_whitespace().nth(6)?.parse().ok()
}
