//! Reads images of Hyper-V without QEMU. QEMU knows neither differencing disks nor sectors of 4 KiB, and refuses images that were not closed.
//!
//! A disk is a chain of images. If one has no data for a place, the image below it counts. Read `span` (where the bytes are), `vhdx` and `vhd`
//! (how an image says so), then `chain`, which reads them. `parent` says to which file an image may lead. Only `chain` and this file touch files.

mod chain;
mod overlay;
mod parent;
mod span;
mod vhd;
mod vhdx;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use rustix::fs::FileType;

use self::chain::Chain;
use self::overlay::Overlay;
use self::parent::Parent;
use self::span::{Mixed, Place, Span};
use super::header::HeaderError;
use super::{DirectSource, DiskFormat, DiskSource, SourceDescription, SourceError, SourceSpec};
use crate::extent::Extent;
use crate::qemu::VhdSize;

/// Gives a parser up to so many bytes at an offset of a file, fewer at its end.
type Read<'a> = dyn Fn(u64, usize) -> Result<Vec<u8>, HeaderError> + 'a;

/// So much of a disk is asked for at once: the answer has an extent for each block at most.
const WINDOW: u64 = 1 << 30;
const SECTOR: u64 = 512;

/// The 16 bytes by which images know one another.
type Identity = [u8; 16];

/// What an image says of itself.
#[derive(Debug)]
pub(super) struct Image {
    /// Bytes of its disk.
    size: u64,
    /// What a child knows it by: another one after each time that somebody wrote to it.
    identity: Identity,
    /// The image below, if it has one.
    pub(super) parent: Option<Parent>,
    table: Table,
    /// What its journal has still to write into the file.
    overlay: Overlay,
}

/// Where an image says which bytes it has.
#[derive(Debug)]
enum Table {
    /// The file begins with the whole disk.
    Whole,
    Vhd(vhd::Blocks),
    Vhdx(vhdx::Blocks),
}

impl Image {
    /// Where the bytes of the disk inside `within` are: ascending, without gaps, cut at the disk's end.
    fn spans(&self, within: Extent, read: &Read<'_>) -> Result<Vec<Span>, HeaderError> {
        let within = within.clip(Extent::new(0, self.size));
        if within.is_empty() {
            return Ok(Vec::new());
        }
        match &self.table {
            Table::Whole => Ok(vec![Span {
                extent: within,
                place: Place::File(within.offset),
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
                if let Place::File(start) | Place::Mixed(Mixed { data: start, .. }) = span.place {
                    end = end.max(start + span.extent.length);
                }
            }
            at += WINDOW;
        }
        Ok(end)
    }

    /// The names that the image below may have, seen from the folder of this one; the first that is there counts. None if `base` is known and is another image than
    /// the one on which this one was made.
    pub(super) fn names_below(&self, base: Option<&Self>) -> &[String] {
        match &self.parent {
            Some(parent) if base.is_none_or(|base| parent.identities.contains(&base.identity)) => &parent.names,
            _ => &[],
        }
    }

    /// The size of a VHD's disk, where QEMU is to be told.
    pub(super) fn vhd(&self) -> Option<VhdSize> {
        match &self.table {
            Table::Whole => Some(VhdSize::Fixed(self.size)),
            Table::Vhd(blocks) if !blocks.is_sized_by_geometry => Some(VhdSize::Named),
            Table::Vhd(_) | Table::Vhdx(_) => None,
        }
    }
}

/// Reads what an image in a file of `size` bytes says of itself.
///
/// # Errors
/// `Malformed` if it is damaged, `Cut` if its end is missing, `Unsupported` if it needs something unknown, and errors of `read`.
pub(super) fn parse(format: DiskFormat, size: u64, read: &Read<'_>) -> Result<Image, HeaderError> {
    match format {
        DiskFormat::Vhd | DiskFormat::VhdFixed => vhd::parse(size, read),
        _ => vhdx::parse(size, read),
    }
}

/// Gives sectors of 4 KiB to a VHDX that QEMU has just made and closed. Nobody else may see the file yet.
pub(crate) fn widen_sectors(file: &std::fs::File) -> std::io::Result<()> {
    use std::os::unix::fs::FileExt as _;
    let read = |offset: u64, length: usize| {
        let mut bytes = vec![0; length];
        file.read_exact_at(&mut bytes, offset).map_err(HeaderError::Io)?;
        Ok(bytes)
    };
    let writes = vhdx::widening(file.metadata()?.len(), &read).map_err(|error| match error {
        HeaderError::Io(error) => error,
        _ => std::io::Error::other("QEMU has made an unexpected image"),
    })?;
    writes
        .iter()
        .try_for_each(|(offset, bytes)| file.write_all_at(bytes, *offset))
}

/// The first sector of a disk, if the image has it by itself. Else nothing.
pub(super) fn first_sector(format: DiskFormat, size: u64, read: &Read<'_>) -> Result<Vec<u8>, HeaderError> {
    let image = parse(format, size, read)?;
    let read = |offset: u64, length: usize| image.overlay.read(read, offset, length);
    match image.spans(Extent::new(0, SECTOR), &read)?.first() {
        Some(Span {
            place: Place::File(at), ..
        }) => read(*at, SECTOR as usize),
        _ => Ok(Vec::new()),
    }
}

/// Reads bytes that are there in every image that was copied to its end.
fn read_all(read: &Read<'_>, offset: u64, length: usize) -> Result<Vec<u8>, HeaderError> {
    let bytes = read(offset, length)?;
    match length - bytes.len() {
        0 => Ok(bytes),
        missing => Err(HeaderError::Cut(missing as u64)),
    }
}

/// Gives bytes to the parsers, as an image could hold them.
pub(super) fn parse_foreign(bytes: &[u8]) {
    vhd::parse_foreign(bytes);
    vhdx::parse_foreign(bytes);
}

/// Opens a disk in images of Hyper-V, with all that are below the newest one.
pub(super) fn open(spec: &SourceSpec) -> Result<Arc<dyn DiskSource>, SourceError> {
    let chain = Chain::open(spec)?;
    Ok(Arc::new(DirectSource {
        description: SourceDescription::of(spec, chain.kind() == FileType::BlockDevice, None),
        disk: Arc::new(chain),
    }))
}
