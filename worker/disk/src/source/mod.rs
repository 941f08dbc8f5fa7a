//! Sources of disks: raw files, block devices, images of Hyper-V, and images of other formats through QEMU.
//!
//! Start with [`DiskSource`], then `format` (how the format is chosen) and `format_hint` (when the user must name it). Then read `raw`,
//! `hyperv`, `image` and `mapped`.

mod attributes;
mod cached;
mod change_check;
mod dependent_images;
pub(crate) mod device_users;
mod error;
mod first_sector;
mod format;
mod format_hint;
mod header;
mod hyperv;
mod image;
pub mod in_use;
mod mapped;
mod nbd;
mod raw;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::qemu::Secret;
use async_trait::async_trait;
use bytes::{Buf, BytesMut};
use tresor_worker_host::blocking::blocking;

use crate::nfs;
pub use attributes::DiskAttributes;
pub(crate) use dependent_images::{DependentImage, image_above};
pub use error::SourceError;
pub use error::io_kind;
pub(crate) use first_sector::first_sector;
pub use format::{DiskFormat, UnknownFormat, other_by_name};
pub use format_hint::FormatHint;
pub use header::qcow2::{DATA_FILE, ENCRYPTED, EXTENSION_FILLED};
pub(crate) use hyperv::VhdxPatch;
use image::ImageSource;
pub use image::{Chain, examine, examine_encrypted};
pub use nbd::{NbdSource, is_nbd, parse_address};
pub use raw::check_size;
pub(crate) use raw::data_extents;
pub use tresor_worker_host::extent::Extent;

#[doc(hidden)]
pub use crate::released::source::*;

/// The backing state of a qcow2 image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackingState {
    /// The backing file, as the header names it.
    Named(String),
    /// No backing file. The image is complete and durable.
    Nothing,
    /// No backing file, but some data of the recovery point were never copied in: see [`EXTENSION_FILLED`].
    Torn,
}

/// Reads the backing state of a qcow2 image.
///
/// ◆ Only the file is read. State in the memory of a running QEMU does not count, because it would be lost with the process.
pub fn look_below(image: &Path) -> Result<BackingState, SourceError> {
    let (file, size, facts) = examined(image)?;
    if let Some(backing) = &facts.backing {
        return Ok(BackingState::Named(backing.name.clone()));
    }
    Ok(match has_filled(image, &file, size, &facts)? {
        true => BackingState::Nothing,
        false => BackingState::Torn,
    })
}

/// Whether a qcow2 overlay durably holds all data of its recovery point, so that it can drop its backing file. Scans all of its tables.
pub fn is_filled(image: &Path) -> Result<bool, SourceError> {
    let (file, size, facts) = examined(image)?;
    has_filled(image, &file, size, &facts)
}

/// Whether a qcow2 image is encrypted.
pub fn is_luks(image: &Path) -> Result<bool, SourceError> {
    Ok(examined(image)?.2.is_luks)
}

fn examined(image: &Path) -> Result<(File, u64, header::HeaderInfo), SourceError> {
    let failed = |source| SourceError::from_io("read", image, source);
    let file = nfs::open(image).map_err(failed)?;
    let size = file.metadata().map_err(failed)?.len();
    let facts = header::examine(&file, size, DiskFormat::Qcow2);
    let facts = facts.map_err(|error| image::named_error(image, DiskFormat::Qcow2, error))?;
    Ok((file, size, facts))
}

fn has_filled(image: &Path, file: &File, size: u64, facts: &header::HeaderInfo) -> Result<bool, SourceError> {
    let is_filled = header::has_filled(file, size, facts);
    let is_filled = is_filled.map_err(|error| image::named_error(image, DiskFormat::Qcow2, error))?;
    if is_filled {
        // ◆ Sync after the scan. QEMU writes data before the tables that refer to them, so everything scanned is durable now.
        file.sync_all()
            .map_err(|source| SourceError::from_io("sync", image, source))?;
    }
    Ok(is_filled)
}

/// Fuzz entry point for the parsers of all image formats. Not part of the API.
#[doc(hidden)]
pub fn parse_foreign(bytes: &[u8]) {
    header::parse_foreign(bytes);
    hyperv::parse_foreign(bytes);
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum SourceKind {
    File,
    BlockDevice,
    /// The export of an NBD server that another program has started.
    Nbd,
}

/// Describes a source for manifests and messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceDescription {
    pub kind: SourceKind,
    pub format: DiskFormat,
    pub path: PathBuf,
    /// The format that the content suggests, for a file that is read as raw only because no format was given.
    pub looks_like: Option<FormatHint>,
}

/// Which disk to read, and what is permitted.
#[derive(Debug, Clone)]
pub struct SourceSpec {
    pub path: PathBuf,
    /// `None` takes the format from the extension.
    pub format: Option<DiskFormat>,
    /// Reads the disk even if another process may write to it.
    pub allow_live: bool,
    /// Follows the image's references to files outside its directory.
    pub allow_backing: bool,
}

impl SourceSpec {
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self {
            path: path.into(),
            format: None,
            allow_live: false,
            allow_backing: false,
        }
    }

    pub fn format(&self) -> DiskFormat {
        self.format.unwrap_or_else(|| DiskFormat::of_path(&self.path))
    }
}

impl SourceDescription {
    fn of(spec: &SourceSpec, is_device: bool, looks_like: Option<FormatHint>) -> Self {
        Self {
            kind: if is_device {
                SourceKind::BlockDevice
            } else {
                SourceKind::File
            },
            format: spec.format(),
            path: spec.path.clone(),
            looks_like,
        }
    }
}

/// Whether the reads saw one consistent state of the disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadStability {
    /// No write was detected during the read.
    Steady,
    /// The disk was or may have been written to, so the data may be inconsistent.
    Changed {
        /// The evidence, as a phrase such as `its modification time changed`.
        why: String,
    },
}

/// A readable disk whose size is fixed when it is opened.
///
/// Calls may run concurrently. A dropped future may leave its read running briefly in the background, which only costs I/O.
#[async_trait]
pub trait DiskSource: Send + Sync + 'static {
    /// Size in bytes; never zero.
    fn size(&self) -> u64;

    fn description(&self) -> &SourceDescription;

    /// The guest's logical sector size in bytes, if the image or the VM states it.
    fn sector_size(&self) -> Option<u32> {
        None
    }

    /// The further attributes that the image states.
    fn attributes(&self) -> DiskAttributes {
        DiskAttributes::default()
    }

    /// Whether this is the disk of a recovery point, which no restore can be writing to.
    #[doc(hidden)]
    fn is_point(&self) -> bool {
        false
    }

    /// Extents inside `within` that may hold non-zero data: ascending, disjoint, none adjacent. Everything else reads as zeros.
    ///
    /// `within` is cut at the disk's end. Costs a few calls per extent: ask for large ranges (a GiB) at once.
    async fn allocated(&self, within: Extent) -> Result<Vec<Extent>, SourceError>;

    /// Fills the whole buffer (its `len`, up to 32 MiB) from `offset` and returns it; an error drops it.
    /// Fails with [`SourceError::Range`] if the range ends beyond the disk.
    async fn read(&self, offset: u64, buffer: BytesMut) -> Result<BytesMut, SourceError>;

    /// Whether the host has most of the disk in its page cache, so that [`read_cached`](Self::read_cached) is worth a try.
    fn is_cached(&self) -> bool {
        false
    }

    /// Fills the whole buffer from the page cache without blocking. On `false` the buffer may have changed; [`read`](Self::read) reports errors.
    fn read_cached(&self, _offset: u64, _buffer: &mut [u8]) -> bool {
        false
    }

    /// Reports, after the last read, whether the disk changed during the reads.
    async fn finish(&self) -> Result<ReadStability, SourceError>;
}

/// Allocates a page-aligned buffer of `length` zeros for [`DiskSource::read`].
///
/// Allocators start large buffers a few bytes past a page boundary. On AMD Zen the kernel copies there five times slower (1.5 instead of 8 GB/s).
/// Reuse buffers: fresh memory costs as much as the copy.
pub fn buffer(length: usize) -> BytesMut {
    let mut buffer = BytesMut::zeroed(length + PAGE);
    buffer.advance(buffer.as_ptr().align_offset(PAGE).min(PAGE));
    buffer.truncate(length);
    buffer
}

/// The page size of all relevant platforms. With larger pages, this alignment still avoids the slow offsets just past a boundary.
const PAGE: usize = 4096;

/// The blocking counterpart of [`DiskSource`], for disks that are read without QEMU.
trait BlockingDisk: Send + Sync + 'static {
    fn size(&self) -> u64;
    fn allocated(&self, within: Extent) -> Result<Vec<Extent>, SourceError>;
    fn read(&self, offset: u64, buffer: &mut [u8]) -> Result<(), SourceError>;
    fn steadiness(&self) -> Result<ReadStability, SourceError>;

    fn sector_size(&self) -> Option<u32> {
        None
    }

    fn attributes(&self) -> DiskAttributes {
        DiskAttributes::default()
    }

    fn is_cached(&self) -> bool {
        false
    }

    fn read_cached(&self, _offset: u64, _buffer: &mut [u8]) -> bool {
        false
    }
}

struct BlockingDiskSource<D> {
    disk: Arc<D>,
    description: SourceDescription,
}

#[async_trait]
impl<D: BlockingDisk> DiskSource for BlockingDiskSource<D> {
    fn size(&self) -> u64 {
        self.disk.size()
    }

    fn description(&self) -> &SourceDescription {
        &self.description
    }

    fn sector_size(&self) -> Option<u32> {
        self.disk.sector_size()
    }

    fn attributes(&self) -> DiskAttributes {
        self.disk.attributes()
    }

    async fn allocated(&self, within: Extent) -> Result<Vec<Extent>, SourceError> {
        let disk = Arc::clone(&self.disk);
        blocking(move || disk.allocated(within)).await
    }

    async fn read(&self, offset: u64, mut buffer: BytesMut) -> Result<BytesMut, SourceError> {
        check_range(offset, buffer.len() as u64, self.size())?;
        let disk = Arc::clone(&self.disk);
        blocking(move || disk.read(offset, &mut buffer).map(|()| buffer)).await
    }

    fn is_cached(&self) -> bool {
        self.disk.is_cached()
    }

    fn read_cached(&self, offset: u64, buffer: &mut [u8]) -> bool {
        check_range(offset, buffer.len() as u64, self.size()).is_ok() && self.disk.read_cached(offset, buffer)
    }

    async fn finish(&self) -> Result<ReadStability, SourceError> {
        let disk = Arc::clone(&self.disk);
        blocking(move || disk.steadiness()).await
    }
}

pub fn check_range(offset: u64, length: u64, size: u64) -> Result<(), SourceError> {
    match offset.checked_add(length) {
        Some(end) if end <= size => Ok(()),
        _ => Err(SourceError::Range { offset, length, size }),
    }
}

/// Opens a disk. Fails with [`SourceError::Reference`] for a forbidden reference, and with [`SourceError::InUse`] unless `allow_live` is set.
pub async fn open(spec: &SourceSpec) -> Result<Arc<dyn DiskSource>, SourceError> {
    open_encrypted(spec, Vec::new()).await
}

/// As [`open`], with the secret of each image in the chain, from the top.
pub async fn open_encrypted(
    spec: &SourceSpec,
    secrets: Vec<Option<Secret>>,
) -> Result<Arc<dyn DiskSource>, SourceError> {
    let (asked, is_plain) = (spec.clone(), secrets.iter().all(Option::is_none));
    match spec.format() {
        _ if is_nbd(&spec.path) => Ok(Arc::new(Box::pin(NbdSource::open(spec)).await?)),
        DiskFormat::Raw if is_plain => blocking(move || raw::open(&asked)).await,
        DiskFormat::Vhd | DiskFormat::VhdFixed | DiskFormat::Vhdx => blocking(move || hyperv::open(&asked, &[])).await,
        _ => Ok(Arc::new(ImageSource::open(spec, secrets).await?)),
    }
}

/// As [`open`], with the files of a VHDX's or VHD's ancestors, the nearest first. They replace the Windows paths in the images.
pub async fn open_with_parents(spec: &SourceSpec, parents: Vec<PathBuf>) -> Result<Arc<dyn DiskSource>, SourceError> {
    let asked = spec.clone();
    match spec.format() {
        _ if parents.is_empty() => open(spec).await,
        DiskFormat::Vhd | DiskFormat::VhdFixed | DiskFormat::Vhdx => {
            blocking(move || hyperv::open(&asked, &parents)).await
        }
        _ => Err(SourceError::Unsupported {
            path: asked.path,
            why: "only a VHDX or VHD can have a list of parents",
            remedy: None,
        }),
    }
}

/// Refuses a disk to be protected if its content suggests an undeclared format, as its first backup would. The backup reports any I/O error.
pub fn look(spec: &SourceSpec) -> Result<(), SourceError> {
    match raw::likeness(spec) {
        Ok(Some(likeness)) => Err(SourceError::Undeclared {
            path: spec.path.clone(),
            likeness,
        }),
        Ok(None) | Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_start_with_a_page_and_keep_to_it_when_they_are_used_again() {
        for length in [0, 1, 4096, 4 << 20, (4 << 20) + 1] {
            let mut buffer = buffer(length);
            assert_eq!(buffer.len(), length);
            assert_eq!(buffer.as_ptr() as usize % PAGE, 0, "{length}");
            assert!(buffer.iter().all(|b| *b == 0));
            buffer.clear();
            buffer.resize(length, 1);
            assert_eq!(buffer.as_ptr() as usize % PAGE, 0, "{length} again");
        }
    }
}
