//! Targets for disks: raw files, block devices, new qcow2 images, and other images through QEMU.
//!
//! Read [`DiskSink`], then `raw`, `qcow2` and `image`. `new_file` publishes files by a final rename, and `clone` starts one as a reflink of the target.
//! `resume` continues the temporary file of an interrupted restore.

mod access;
mod clone;
mod dependent_images;
mod direct;
mod error;
mod existing;
mod image;
mod new_file;
mod owner;
mod qcow2;
mod raw;
mod resume;
mod temporary;
mod warnings;
mod writeback;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use tresor_worker_host::blocking::blocking;

use crate::qemu::Secret;
use crate::source::device_users::{self, Users};
use crate::source::{DiskAttributes, DiskFormat};
#[doc(hidden)]
pub use access::check_writable;
pub use clone::{has_room, would_be as would_be_cloned};
pub use error::SinkError;
#[doc(hidden)]
pub use existing::DiskAccess;
use image::ImageSink;
use new_file::NewFile;
use qcow2::Qcow2Sink;
use raw::RawSink;
pub use raw::is_device;
#[doc(hidden)]
pub use resume::{PartialFile, create_or_resume};
pub(crate) use temporary::has_writer;
#[doc(hidden)]
pub use temporary::{remove_partial_file, space_of_temporary_files};
pub use tresor_worker_host::extent::Extent;
use warnings::Warnings;

/// Which disk to write, and how.
#[derive(Debug, Clone)]
pub struct SinkSpec {
    /// The file or device.
    pub path: PathBuf,
    /// Its format; by extension if none.
    pub format: Option<DiskFormat>,
    pub size: u64,
    /// Replaces what is at the path (a new file only; a block device is always overwritten and needs it too).
    pub overwrite: bool,
    /// Syncs before finishing, and limits dirty pages meanwhile. Without it, the kernel decides when to write.
    pub durable: bool,
    /// Bytes of a logical sector, if known. Only a new VHDX records them.
    pub sector_size: Option<u32>,
    /// The LUKS passphrase of a raw or qcow2 target.
    pub secret: Option<Secret>,
}

impl SinkSpec {
    /// A new, durable disk that replaces nothing. Its extension chooses the format.
    pub fn new(path: impl Into<PathBuf>, size: u64) -> Self {
        Self {
            path: path.into(),
            format: None,
            size,
            overwrite: false,
            durable: true,
            sector_size: None,
            secret: None,
        }
    }

    /// Whether a new image gets sectors of 4 KiB.
    pub fn has_wide_sectors(&self) -> bool {
        self.format() == DiskFormat::Vhdx && self.sector_size == Some(4096) && self.size.is_multiple_of(4096)
    }

    pub fn format(&self) -> DiskFormat {
        self.format.unwrap_or_else(|| DiskFormat::of_path(&self.path))
    }
}

/// A disk to be written, of a size fixed when it was opened.
///
/// Calls may run concurrently on ranges that do not overlap. If a future is dropped, its write may go on in the background.
/// If a sink is dropped without [`finish`](Self::finish), no new file remains, and a disk in place keeps what was written.
#[async_trait]
pub trait DiskSink: Send + Sync + 'static {
    fn size(&self) -> u64;

    /// Whether unwritten ranges are known to read as zeros, so that zeroing can be skipped.
    fn is_zeroed(&self) -> bool;

    /// Gives the disk the attributes of its original, before it is settled. Returns whether the target records them, as a new VHDX does.
    fn set_attributes(&self, _attributes: DiskAttributes) -> bool {
        false
    }

    /// Writes the pieces consecutively from `offset`, a multiple of 512. They total at most 32 MiB, and end at a multiple of 512 or the disk's end.
    /// Fails with [`SinkError::Range`] beyond the size.
    async fn write(&self, offset: u64, data: Vec<Bytes>) -> Result<(), SinkError>;

    /// Writes several runs like [`write`](Self::write), with less overhead per run. After an error, earlier runs may have been written.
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

    /// Syncs all writes and checks that the sink can finish, so that [`finish`](Self::finish) is quick. Nothing can be written afterwards.
    async fn settle(&self) -> Result<(), SinkError> {
        Ok(())
    }

    /// Makes everything durable and, if it is a new file, visible under its name. Nothing can be written afterwards. If the future is dropped it may go on
    /// in the background, until [`abandon`](Self::abandon) returns.
    /// Fails with [`SinkError::Exists`] if another process created the target meanwhile.
    ///
    /// On success the target is closed, because Windows renames no directory with an open file.
    async fn finish(&self) -> Result<(), SinkError>;

    /// Warnings about the target that did not stop the restore.
    fn warnings(&self) -> Vec<String> {
        Vec::new()
    }

    /// Aborts, and waits for writes in flight. Afterwards no write of this sink reaches the disk, not even one whose future was dropped.
    /// A new file is removed unless it was finished, and a disk in place keeps what was written.
    async fn abandon(&self);
}

/// Creates a new disk, or opens a block device that may be overwritten. Refuses targets that are in use or that other images need.
pub async fn create(spec: &SinkSpec) -> Result<Arc<dyn DiskSink>, SinkError> {
    match spec.format() {
        DiskFormat::Raw if spec.secret.is_none() => {
            let spec = spec.clone();
            Ok(Arc::new(blocking(move || RawSink::create(&spec)).await?))
        }
        DiskFormat::Qcow2 => {
            let asked = spec.clone();
            match blocking(move || Qcow2Sink::create(&asked)).await? {
                Some(sink) => Ok(Arc::new(sink)),
                None => Ok(Arc::new(ImageSink::create(spec).await?)),
            }
        }
        _ => Ok(Arc::new(ImageSink::create(spec).await?)),
    }
}

/// Creates a file with the content from `write`, and names it once it is complete and durable.
/// Fails with [`SinkError::Exists`] if the name is taken, even if that happened meanwhile.
pub fn make_file(path: &Path, write: impl FnOnce(&File) -> std::io::Result<()>) -> Result<(), SinkError> {
    let new = NewFile::create(&SinkSpec::new(path, 0))?;
    write(&new.file).map_err(|source| SinkError::from_io("write", path, source))?;
    new.publish(true, &AtomicBool::new(false))
}

/// Clones an existing disk of the same size. The clone is written where it differs, and replaces the disk when finished.
/// `None` if cloning is not possible; fall back to [`open_in_place`] then.
pub async fn open_clone(spec: &SinkSpec) -> Result<Option<Arc<dyn DiskSink>>, SinkError> {
    DiskAccess::default().open_clone(spec).await
}

/// Opens an existing disk of the same size, to write where it differs. Refuses targets that are in use or that other images need.
pub async fn open_in_place(spec: &SinkSpec) -> Result<Arc<dyn DiskSink>, SinkError> {
    DiskAccess::default().open_in_place(spec).await
}

/// Refuses a block device that another process has open for writing, through any device node. Warns if not all processes are visible.
fn look_for_users(spec: &SinkSpec, file: &File, warnings: &Warnings) -> Result<(), SinkError> {
    let path = spec.path.clone();
    let stat = rustix::fs::fstat(file).map_err(|error| SinkError::from_io("look at", &path, error.into()))?;
    match device_users::look(stat.st_rdev) {
        Users::None => Ok(()),
        Users::Writer(why) => Err(SinkError::InUse { path, why: why.into() }),
        Users::Unknown => {
            warnings.add(format!(
                "this process may not see the open files of others, so it cannot know whether a running VM uses {}",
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
