//! Reads Hyper-V images without QEMU. QEMU supports neither differencing disks nor 4 KiB sectors, and refuses images that were not closed.
//!
//! A disk is a chain of images, and unallocated ranges come from the parent. Read `span` (where the bytes are), `vhdx` and `vhd`
//! (the formats), then `chain`, which reads them. `parent` lists the candidate files for a parent. Only `chain` and this file do I/O.

mod chain;
mod overlay;
mod parent;
mod span;
mod vhd;
mod vhdx;

#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::Arc;

use rustix::fs::FileType;
use tresor_vocabulary::ids::random_bytes;
use tresor_worker_host::extent::Extent;

use self::chain::Chain;
use self::overlay::Overlay;
use self::parent::Parent;
use self::span::{PartialBlock, Span, SpanLocation};
use super::header::HeaderError;
use super::{BlockingDiskSource, DiskAttributes, DiskFormat, DiskSource, SourceDescription, SourceError, SourceSpec};
use crate::qemu::VhdSize;

/// Reads up to a number of bytes at a file offset, fewer at the end of the file.
type Read<'a> = dyn Fn(u64, usize) -> Result<Vec<u8>, HeaderError> + 'a;

/// Bytes of a disk that are mapped at once. The result has at most one extent per block.
const WINDOW: u64 = 1 << 30;
const SECTOR: u64 = 512;

/// The id by which a child refers to its parent.
type Identity = [u8; 16];

/// The parsed metadata of an image.
#[derive(Debug)]
pub(super) struct Image {
    /// Bytes of its disk.
    size: u64,
    /// The id that children refer to. It changes whenever the image is written.
    identity: Identity,
    pub(super) parent: Option<Parent>,
    attributes: DiskAttributes,
    table: Table,
    /// Journal entries that are not applied to the file yet.
    overlay: Overlay,
}

/// The block allocation table of an image.
#[derive(Debug)]
enum Table {
    /// No table: the file begins with the whole disk.
    Whole,
    Vhd(vhd::Blocks),
    Vhdx(vhdx::Blocks),
}

impl Image {
    /// Maps `within` to spans: ascending, without gaps, and clipped at the disk's end.
    fn spans(&self, within: Extent, read: &Read<'_>) -> Result<Vec<Span>, HeaderError> {
        let within = within.clip(Extent::new(0, self.size));
        if within.is_empty() {
            return Ok(Vec::new());
        }
        match &self.table {
            Table::Whole => Ok(vec![Span {
                extent: within,
                place: SpanLocation::File(within.offset),
            }]),
            Table::Vhd(blocks) => blocks.spans(within, read),
            Table::Vhdx(blocks) => blocks.spans(within, read),
        }
    }

    /// Where the last data of the disk ends in the file. Reads the whole table.
    fn end(&self, read: &Read<'_>) -> Result<u64, HeaderError> {
        let (mut at, mut end) = (0, 0);
        while at < self.size {
            for span in self.spans(Extent::new(at, WINDOW), read)? {
                if let SpanLocation::File(start) | SpanLocation::Mixed(PartialBlock { data: start, .. }) = span.place {
                    end = end.max(start + span.extent.length);
                }
            }
            at += WINDOW;
        }
        Ok(end)
    }

    /// The parent's candidate names, relative to this image's directory; the first existing one counts. Empty if a given `base` is not the parent.
    pub(super) fn names_below(&self, base: Option<&Self>) -> &[String] {
        match &self.parent {
            Some(parent) if base.is_none_or(|base| parent.identities.contains(&base.identity)) => &parent.names,
            _ => &[],
        }
    }

    /// How QEMU must size this image, if it is a VHD that needs that.
    pub(super) fn vhd(&self) -> Option<VhdSize> {
        match &self.table {
            Table::Whole => Some(VhdSize::Fixed(self.size)),
            Table::Vhd(blocks) if !blocks.is_sized_by_geometry => Some(VhdSize::Named),
            Table::Vhd(_) | Table::Vhdx(_) => None,
        }
    }
}

/// Parses the metadata of an image in a file of `size` bytes. Damage gives `Malformed`, truncation `Cut`, and an unknown feature `Unsupported`.
pub(super) fn parse(format: DiskFormat, size: u64, read: &Read<'_>) -> Result<Image, HeaderError> {
    match format {
        DiskFormat::Vhd | DiskFormat::VhdFixed => vhd::parse(size, read),
        _ => vhdx::parse(size, read),
    }
}

/// What QEMU cannot give a new VHDX. It creates only 512-byte sectors, and draws the disk's id.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct VhdxPatch {
    /// The logical sectors have 4 KiB.
    pub(crate) has_wide_sectors: bool,
    pub(crate) attributes: DiskAttributes,
}

impl VhdxPatch {
    /// Patches a VHDX that QEMU has just created and closed. The file must still be unpublished.
    pub(crate) fn apply(self, file: &std::fs::File) -> std::io::Result<()> {
        use std::os::unix::fs::FileExt as _;
        let read = |offset: u64, length: usize| {
            let mut bytes = vec![0; length];
            file.read_exact_at(&mut bytes, offset).map_err(HeaderError::Io)?;
            Ok(bytes)
        };
        let serial = u128::from_le_bytes(random_bytes());
        let writes = vhdx::plan_patch(self, serial, file.metadata()?.len(), &read).map_err(|error| match error {
            HeaderError::Io(error) => error,
            _ => std::io::Error::other("QEMU has made an unexpected image"),
        })?;
        writes
            .iter()
            .try_for_each(|(offset, bytes)| file.write_all_at(bytes, *offset))
    }
}

/// The first sector of a disk, if the image itself holds it; otherwise empty.
pub(super) fn first_sector(format: DiskFormat, size: u64, read: &Read<'_>) -> Result<Vec<u8>, HeaderError> {
    let image = parse(format, size, read)?;
    let read = |offset: u64, length: usize| image.overlay.read(read, offset, length);
    match image.spans(Extent::new(0, SECTOR), &read)?.first() {
        Some(Span {
            place: SpanLocation::File(at),
            ..
        }) => read(*at, SECTOR as usize),
        _ => Ok(Vec::new()),
    }
}

/// Reads exactly `length` bytes. A short read means that the image is truncated.
fn read_all(read: &Read<'_>, offset: u64, length: usize) -> Result<Vec<u8>, HeaderError> {
    let bytes = read(offset, length)?;
    match length - bytes.len() {
        0 => Ok(bytes),
        missing => Err(HeaderError::Cut(missing as u64)),
    }
}

/// Feeds arbitrary bytes to the parsers, for fuzzing.
pub(super) fn parse_foreign(bytes: &[u8]) {
    vhd::parse_foreign(bytes);
    vhdx::parse_foreign(bytes);
}

/// Opens a Hyper-V image with all its ancestors.
pub(super) fn open(spec: &SourceSpec, parents: &[PathBuf]) -> Result<Arc<dyn DiskSource>, SourceError> {
    let chain = Chain::open(spec, parents)?;
    Ok(Arc::new(BlockingDiskSource {
        description: SourceDescription::of(spec, chain.kind() == FileType::BlockDevice, None),
        disk: Arc::new(chain),
    }))
}
