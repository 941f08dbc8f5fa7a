//! Targets for disks: raw files, block devices, and images of other formats through QEMU.
//!
//! Read [`DiskSink`], then `raw` and `image`. `new_file` makes files that get their names at the end, and `clone` begins one with what is there.

mod above;
mod clone;
mod error;
mod image;
mod new_file;
mod owner;
mod raw;
mod warnings;
mod writeback;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};

use crate::blocking::blocking;
pub use crate::extent::Extent;
use crate::source::DiskFormat;
use crate::source::device_users::{self, Users};
pub use clone::{has_room, would_be as would_be_cloned};
pub use error::SinkError;
use image::ImageSink;
use new_file::NewFile;
use raw::RawSink;
pub use raw::is_device;
use warnings::Warnings;

/// Which disk to write, and how.
#[derive(Debug, Clone)]
pub struct SinkSpec {
    /// The file or device.
    pub path: PathBuf,
    /// Its format; by extension if none.
    pub format: Option<DiskFormat>,
    /// Bytes of the disk.
    pub size: u64,
    /// Replaces what is at the path (a new file only; a block device is always overwritten and needs it too).
    pub overwrite: bool,
    /// Finishes only when everything is on the disk, and lets few dirty pages gather on the way. Without it the system writes when it likes.
    pub durable: bool,
    /// Bytes of a logical sector, if known. Only a new VHDX records them.
    pub sector_size: Option<u32>,
}

impl SinkSpec {
    /// A new, durable disk by its extension that replaces nothing.
    pub fn new(path: impl Into<PathBuf>, size: u64) -> Self {
        Self {
            path: path.into(),
            format: None,
            size,
            overwrite: false,
            durable: true,
            sector_size: None,
        }
    }

    /// Whether a new image gets sectors of 4 KiB.
    pub fn has_wide_sectors(&self) -> bool {
        self.format() == DiskFormat::Vhdx && self.sector_size == Some(4096) && self.size.is_multiple_of(4096)
    }

    /// The format in which it is written.
    pub fn format(&self) -> DiskFormat {
        self.format.unwrap_or_else(|| DiskFormat::of_path(&self.path))
    }
}

/// A disk to be written, of a size fixed when it was opened.
///
/// Calls may run side by side on ranges that do not overlap. If a future is dropped, its write may go on in the background.
/// If a sink is dropped without [`finish`](Self::finish), no new file remains, and a disk in place keeps what was written.
#[async_trait]
pub trait DiskSink: Send + Sync + 'static {
    /// Bytes of the disk.
    fn size(&self) -> u64;

    /// Whether everything not written yet is known to read as zeros, so that zeros need no call.
    fn is_zeroed(&self) -> bool;

    /// Writes the pieces one behind the other from `offset`, a multiple of 512. Together at most 32 MiB; the end is a multiple of 512 or the disk's.
    ///
    /// # Errors
    /// [`SinkError::Range`] if it reaches beyond the size; those of the disk, by kind.
    async fn write(&self, offset: u64, data: Vec<Bytes>) -> Result<(), SinkError>;

    /// Writes several runs, each as [`write`](Self::write) would; handing over many at once saves what handing over costs.
    ///
    /// # Errors
    /// As for `write`; runs before the failed one may have been written.
    async fn write_runs(&self, runs: Vec<(u64, Vec<Bytes>)>) -> Result<(), SinkError> {
        for (offset, data) in runs {
            self.write(offset, data).await?;
        }
        Ok(())
    }

    /// Makes an extent read as zeros, as a hole where possible.
    async fn zero(&self, extent: Extent) -> Result<(), SinkError>;

    /// Fills the whole buffer with the bytes at `offset`: a restore in place compares first.
    async fn read(&self, offset: u64, buffer: BytesMut) -> Result<BytesMut, SinkError>;

    /// Makes everything that was written until now durable. More can be written afterwards.
    async fn sync(&self) -> Result<(), SinkError>;

    /// Makes everything that was written durable and looks whether it can be finished, so that [`finish`](Self::finish) takes but a moment. Nothing can be written
    /// afterwards.
    async fn settle(&self) -> Result<(), SinkError> {
        Ok(())
    }

    /// Makes everything durable and, if it is a new file, visible under its name. Nothing can be written afterwards. If the future is dropped it may go on
    /// in the background, until [`abandon`](Self::abandon) returns.
    ///
    /// # Errors
    /// As for `write`; [`SinkError::Exists`] if somebody made the target meanwhile.
    async fn finish(&self) -> Result<(), SinkError>;

    /// What people should know of the target though it is written to.
    fn warnings(&self) -> Vec<String> {
        Vec::new()
    }

    /// Gives up. When this returns, no more writes of this sink reach the disk, not even those whose future was dropped. A new file is gone unless it was
    /// finished, and a disk in place keeps what was written. This waits until the system has finished its writes. Nothing can be written afterwards.
    async fn abandon(&self);
}

/// Makes a new disk, or takes a block device that may be overwritten.
///
/// # Errors
/// By cause: what exists at the target, who uses it, which images need it, and what the format can contain.
pub async fn create(spec: &SinkSpec) -> Result<Arc<dyn DiskSink>, SinkError> {
    match spec.format() {
        DiskFormat::Raw => {
            let spec = spec.clone();
            Ok(Arc::new(blocking(move || RawSink::create(&spec)).await?))
        }
        _ => Ok(Arc::new(ImageSink::create(spec).await?)),
    }
}

/// Makes a new file with what `write` writes into it. It gets its name when it is complete and durable.
///
/// # Errors
/// [`SinkError::Exists`] if something has the name, also if that came meanwhile; those of the disk.
pub fn make_file(path: &Path, write: impl FnOnce(&File) -> std::io::Result<()>) -> Result<(), SinkError> {
    let new = NewFile::create(&SinkSpec::new(path, 0))?;
    write(&new.file).map_err(|source| SinkError::from_io("write", path, source))?;
    new.publish(true, &AtomicBool::new(false))
}

/// Clones an existing disk of the same size. The clone is written where it differs, and takes the disk's place when it is finished. None if that cannot be:
/// then [`open_in_place`] is left.
///
/// # Errors
/// As for [`open_in_place`].
pub async fn open_clone(spec: &SinkSpec) -> Result<Option<Arc<dyn DiskSink>>, SinkError> {
    let asked = spec.clone();
    match spec.format() {
        DiskFormat::Raw => {
            let sink = blocking(move || RawSink::open_clone(&asked)).await?;
            Ok(sink.map(|sink| Arc::new(sink) as Arc<dyn DiskSink>))
        }
        _ => {
            let sink = ImageSink::open_clone(spec).await?;
            Ok(sink.map(|sink| Arc::new(sink) as Arc<dyn DiskSink>))
        }
    }
}

/// Opens an existing disk of the same size, to write where it differs.
///
/// # Errors
/// By cause: what exists at the target, who uses it, which images need it, and its size.
pub async fn open_in_place(spec: &SinkSpec) -> Result<Arc<dyn DiskSink>, SinkError> {
    match spec.format() {
        DiskFormat::Raw => {
            let spec = spec.clone();
            Ok(Arc::new(blocking(move || RawSink::open_in_place(&spec)).await?))
        }
        _ => Ok(Arc::new(ImageSink::open_in_place(spec).await?)),
    }
}

/// Refuses a block device that another process has open for writing, whichever way it came to it. Warns where not all processes can be
/// seen.
fn look_for_users(spec: &SinkSpec, file: &File, warnings: &Warnings) -> Result<(), SinkError> {
    let path = spec.path.clone();
    let stat = rustix::fs::fstat(file).map_err(|error| SinkError::from_io("look at", &path, error.into()))?;
    match device_users::look(stat.st_rdev) {
        Users::None => Ok(()),
        Users::Writer(why) => Err(SinkError::InUse { path, why: why.into() }),
        Users::Unknown => {
            warnings.add(format!(
                "this process may not see the open files of others, so it cannot know whether a running machine uses {}",
                path.display()
            ));
            Ok(())
        }
    }
}

fn check_range(offset: u64, length: u64, size: u64) -> Result<(), SinkError> {
    match offset.checked_add(length) {
        Some(end) if end <= size => Ok(()),
        _ => Err(SinkError::Range { offset, length, size }),
    }
}
