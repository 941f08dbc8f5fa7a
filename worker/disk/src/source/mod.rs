//! Sources of disks: raw files, block devices, images of Hyper-V, and images of other formats through QEMU.
//!
//! Read [`DiskSource`], then `format` (what decides how an image is read) and `format_hint` (when a person is asked for
//! that). Then read `raw`, `hyperv` and `image`.

mod above;
mod cached;
mod change_check;
pub(crate) mod device_users;
mod error;
mod first_sector;
mod format;
mod format_hint;
mod header;
mod hyperv;
mod image;
pub mod in_use;
mod raw;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::blocking::blocking;
use async_trait::async_trait;
use bytes::{Buf, BytesMut};

pub use crate::extent::Extent;
pub(crate) use above::{Above, image_above};
pub use error::SourceError;
pub use error::io_kind;
pub(crate) use first_sector::first_sector;
pub use format::{DiskFormat, UnknownFormat, other_by_name};
pub use format_hint::Likeness;
pub use header::qcow2::{DATA_FILE, ENCRYPTED, EXTENSION_FILLED};
pub(crate) use hyperv::widen_sectors;
use image::ImageSource;
pub use image::{Chain, examine};

/// What a qcow2 image stands on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Below {
    /// Another image or disk, by the name that the image has of it.
    Named(String),
    /// Nothing, and it is complete by itself. That is durable.
    Nothing,
    /// Nothing, although not all data were moved into it that are to be there: see [`EXTENSION_FILLED`].
    Torn,
}

/// Looks what a qcow2 image stands on.
///
/// ◆ It asks the file alone. What a running QEMU has in memory does not count, and would be lost with it.
pub fn look_below(image: &Path) -> Result<Below, SourceError> {
    let (file, size, facts) = examined(image)?;
    if let Some(backing) = &facts.backing {
        return Ok(Below::Named(backing.name.clone()));
    }
    Ok(match has_filled(image, &file, size, &facts)? {
        true => Below::Nothing,
        false => Below::Torn,
    })
}

/// Whether a qcow2 image that was made above a recovery point has all data of that by itself, durably. So it loses nothing when it lets the point go. It costs a look at all
/// of its tables.
pub fn is_filled(image: &Path) -> Result<bool, SourceError> {
    let (file, size, facts) = examined(image)?;
    has_filled(image, &file, size, &facts)
}

fn examined(image: &Path) -> Result<(File, u64, header::Facts), SourceError> {
    let failed = |source| SourceError::from_io("read", image, source);
    let file = File::open(image).map_err(failed)?;
    let size = file.metadata().map_err(failed)?.len();
    let facts = header::examine(&file, size, DiskFormat::Qcow2);
    let facts = facts.map_err(|error| image::named_error(image, DiskFormat::Qcow2, error))?;
    Ok((file, size, facts))
}

fn has_filled(image: &Path, file: &File, size: u64, facts: &header::Facts) -> Result<bool, SourceError> {
    let is_filled = header::has_filled(file, size, facts);
    let is_filled = is_filled.map_err(|error| image::named_error(image, DiskFormat::Qcow2, error))?;
    if is_filled {
        // ◆ After the look: QEMU writes data before the tables that name them, so all that was seen is durable now.
        file.sync_all()
            .map_err(|source| SourceError::from_io("sync", image, source))?;
    }
    Ok(is_filled)
}

/// Gives bytes to the parsers of all image formats. For fuzzing; no part of the interface.
#[doc(hidden)]
pub fn parse_foreign(bytes: &[u8]) {
    header::parse_foreign(bytes);
    hyperv::parse_foreign(bytes);
}

/// What a disk is read from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum SourceKind {
    /// A file.
    File,
    /// A block device.
    BlockDevice,
    /// The export of an NBD server that another program has started.
    Nbd,
}

/// What a source is, for manifests and messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceDescription {
    /// What it is read from.
    pub kind: SourceKind,
    /// How its bytes lie.
    pub format: DiskFormat,
    /// Where it is.
    pub path: PathBuf,
    /// What it looks like instead, of a file that is read as a raw disk because nothing said how to read it.
    pub looks_like: Option<Likeness>,
}

/// Which disk to read, and what is permitted.
#[derive(Debug, Clone)]
pub struct SourceSpec {
    /// The file or device.
    pub path: PathBuf,
    /// Its format; by extension if none.
    pub format: Option<DiskFormat>,
    /// Reads it although somebody else may write to it.
    pub allow_live: bool,
    /// Follows references of the image to files outside its folder.
    pub allow_backing: bool,
}

impl SourceSpec {
    /// A disk by its extension, with nothing permitted.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self {
            path: path.into(),
            format: None,
            allow_live: false,
            allow_backing: false,
        }
    }

    /// The format in which it is read.
    pub fn format(&self) -> DiskFormat {
        self.format.unwrap_or_else(|| DiskFormat::of_path(&self.path))
    }
}

impl SourceDescription {
    fn of(spec: &SourceSpec, is_device: bool, looks_like: Option<Likeness>) -> Self {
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

/// Whether what was read was one state of the disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Steadiness {
    /// Nobody wrote meanwhile, as far as one can tell.
    Steady,
    /// Somebody wrote, or could have: what was read may mix states.
    Changed {
        /// How that is known: a phrase such as `its modification time changed`.
        why: String,
    },
}

/// A disk to be read, of a size fixed when it was opened.
///
/// Calls may run side by side; each is one task's. A dropped future may leave its read running in the background for a
/// moment, which nobody notices but the disk.
#[async_trait]
pub trait DiskSource: Send + Sync + 'static {
    /// Bytes of the disk, any number above zero.
    fn size(&self) -> u64;

    /// What it is.
    fn description(&self) -> &SourceDescription;

    /// Bytes of a logical sector as the guest sees it, if the image or the machine says so.
    fn sector_size(&self) -> Option<u32> {
        None
    }

    /// Extents inside `within` that may hold something else than zeros: ascending, disjoint, none adjacent. Everything else reads as zeros.
    ///
    /// `within` is cut at the disk's end. Costs a few calls per extent: ask for large ranges (a GiB) at once.
    async fn allocated(&self, within: Extent) -> Result<Vec<Extent>, SourceError>;

    /// Fills the whole buffer (its `len`, up to 32 MiB) with the bytes at `offset` and gives it back; an error drops it.
    ///
    /// # Errors
    /// [`SourceError::Range`] if it reaches beyond the size; those of the disk, by kind.
    async fn read(&self, offset: u64, buffer: BytesMut) -> Result<BytesMut, SourceError>;

    /// Whether the host has most of the disk in its page cache, so that [`read_cached`](Self::read_cached) is worth a try.
    fn is_cached(&self) -> bool {
        false
    }

    /// Fills the whole buffer from the page cache, and never waits. False: it could not, and the buffer may have changed. [`read`](Self::read) tells of errors.
    fn read_cached(&self, _offset: u64, _buffer: &mut [u8]) -> bool {
        false
    }

    /// Tells, after the last read, whether all that was read was one state of the disk.
    async fn finish(&self) -> Result<Steadiness, SourceError>;
}

/// Makes a buffer of `length` zeros for [`DiskSource::read`], at the start of a page.
///
/// Allocators put large buffers some bytes behind it, and to such places the kernel of an AMD Zen machine copies five times slower (1.5 instead of 8 GB/s).
/// Keep buffers and use them again: fresh memory costs as much as the copy.
pub fn buffer(length: usize) -> BytesMut {
    let mut buffer = BytesMut::zeroed(length + PAGE);
    buffer.advance(buffer.as_ptr().align_offset(PAGE).min(PAGE));
    buffer.truncate(length);
    buffer
}

/// Of every platform that matters here; where pages are larger it is still far enough from the start of one.
const PAGE: usize = 4096;

/// A disk that is read without QEMU, by calls that block. They are as those of [`DiskSource`].
trait Direct: Send + Sync + 'static {
    fn size(&self) -> u64;
    fn allocated(&self, within: Extent) -> Result<Vec<Extent>, SourceError>;
    fn read(&self, offset: u64, buffer: &mut [u8]) -> Result<(), SourceError>;
    fn steadiness(&self) -> Result<Steadiness, SourceError>;

    fn sector_size(&self) -> Option<u32> {
        None
    }

    fn is_cached(&self) -> bool {
        false
    }

    fn read_cached(&self, _offset: u64, _buffer: &mut [u8]) -> bool {
        false
    }
}

struct DirectSource<D> {
    disk: Arc<D>,
    description: SourceDescription,
}

#[async_trait]
impl<D: Direct> DiskSource for DirectSource<D> {
    fn size(&self) -> u64 {
        self.disk.size()
    }

    fn description(&self) -> &SourceDescription {
        &self.description
    }

    fn sector_size(&self) -> Option<u32> {
        self.disk.sector_size()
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

    async fn finish(&self) -> Result<Steadiness, SourceError> {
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

/// Opens a disk.
///
/// # Errors
/// By cause; [`SourceError::Reference`] if an image refers to what it may not, and [`SourceError::InUse`] unless live sources are allowed.
pub async fn open(spec: &SourceSpec) -> Result<Arc<dyn DiskSource>, SourceError> {
    let asked = spec.clone();
    match spec.format() {
        DiskFormat::Raw => blocking(move || raw::open(&asked)).await,
        DiskFormat::Vhd | DiskFormat::VhdFixed | DiskFormat::Vhdx => blocking(move || hyperv::open(&asked)).await,
        _ => Ok(Arc::new(ImageSource::open(spec).await?)),
    }
}

/// Looks at a disk that is to be protected: refuses one that its first backup would refuse for its looks. What cannot be looked at is for the backup to
/// tell of.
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
