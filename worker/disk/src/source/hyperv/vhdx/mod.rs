//! Parses VHDX images as specified in Microsoft's `[MS-VHDX]`. Pure.
//!
//! The format requires this order: first the headers, then the journal, and then everything else with the journal's changes.

mod blocks;
mod header;
mod journal;
mod metadata;

#[cfg(test)]
pub(super) mod build;

pub(super) use self::blocks::Blocks;

use tresor_worker_host::extent::Extent;

use self::header::{Header, Regions};
use self::metadata::Metadata;
use super::{Identity, Image, Overlay, Read, Table, VhdxPatch, read_all};
use crate::source::header::HeaderError;

/// Size limit for a journal, which is read in one piece. Hyper-V creates journals of 1 MiB.
const JOURNAL_MAX: u64 = 64 << 20;
/// File offset of the name of the program that created the image (2.2.1).
const CREATOR: u64 = 8;

/// Parses the image in a file of `size` bytes.
pub(super) fn parse(size: u64, read: &Read<'_>) -> Result<Image, HeaderError> {
    if read(0, 8)? != *b"vhdxfile" {
        return Err(HeaderError::Malformed("it does not begin like one"));
    }
    if size < header::HEAD {
        return Err(HeaderError::Cut(header::HEAD - size));
    }
    let header = Header::current(read)?;
    let overlay = match &header.journal {
        None => Overlay::default(),
        Some((_, place)) if place.length > JOURNAL_MAX => {
            return Err(HeaderError::Unsupported("its journal has more than 64 MiB"));
        }
        Some((id, place)) => {
            let journal = read_all(read, place.offset, place.length as usize)?;
            journal::replay(&journal, id, size)?
        }
    };
    let (metadata, blocks) = {
        let read = |offset: u64, length: usize| overlay.read(read, offset, length);
        let regions = Regions::parse(&read)?;
        let metadata = Metadata::parse(regions.metadata, &read)?;
        let taken = [
            regions.metadata,
            regions.table,
            header.journal.map_or(Extent::new(0, 0), |(_, place)| place),
        ];
        let blocks = Blocks::new(regions.table, &metadata, taken)?;
        (metadata, blocks)
    };
    Ok(Image {
        size: metadata.size,
        identity: header.identity,
        parent: metadata.parent,
        attributes: metadata.attributes,
        table: Table::Vhdx(blocks),
        overlay,
    })
}

/// Plans the writes (offset, bytes) that patch a new image. No checksum covers these bytes. `serial` must be unique.
/// Fails if the image was not closed or has a parent.
pub(super) fn plan_patch(
    patch: VhdxPatch,
    serial: u128,
    size: u64,
    read: &Read<'_>,
) -> Result<Vec<(u64, Vec<u8>)>, HeaderError> {
    const SECTOR: u32 = 4096;
    let (Table::Vhdx(blocks), None, None) =
        parse(size, read).and_then(|image| Ok((image.table, image.parent, Header::current(read)?.journal)))?
    else {
        return Err(HeaderError::Unsupported("its sectors cannot be changed"));
    };
    let regions = Regions::parse(read)?;
    let item = |kind| metadata::item_offset(regions.metadata, kind, read);
    let mut writes = Vec::new();
    if patch.has_wide_sectors {
        writes.push((regions.table.offset, blocks.for_sectors(SECTOR.into(), read)?));
        writes.push((item(metadata::SECTOR_SIZE)?, SECTOR.to_le_bytes().to_vec()));
    }
    if patch.has_wide_sectors || patch.attributes.physical_sector_size == Some(SECTOR) {
        writes.push((item(metadata::PHYSICAL_SECTOR_SIZE)?, SECTOR.to_le_bytes().to_vec()));
    }
    if let Some(id) = patch.attributes.id {
        writes.push((item(metadata::DISK_ID)?, id.to_vec()));
        // ◆ This file may replace its original, whose tracked changes do not apply to it. Hyper-V's provider tells them apart by this name.
        let creator = format!("Tresor {serial:032x}\0");
        writes.push((CREATOR, creator.encode_utf16().flat_map(u16::to_le_bytes).collect()));
    }
    Ok(writes)
}

/// Converts a GUID from its written form to its on-disk bytes, where the first three groups are little-endian.
const fn identity(written: u128) -> Identity {
    let [a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p] = written.to_be_bytes();
    [d, c, b, a, f, e, h, g, i, j, k, l, m, n, o, p]
}

/// Fuzz entry point: feeds `bytes` to each parser, with valid checksums so that parsing goes on.
pub(super) fn parse_foreign(bytes: &[u8]) {
    let read = |offset: u64, length: usize| -> Result<Vec<u8>, HeaderError> {
        let start = bytes.len().min(usize::try_from(offset).unwrap_or(usize::MAX));
        Ok(bytes[start..bytes.len().min(start.saturating_add(length))].to_vec())
    };
    let _ = parse(bytes.len() as u64, &read);
    let padded = |offset: u64, length: usize| -> Result<Vec<u8>, HeaderError> {
        let mut part = read(offset, length)?;
        part.resize(length, 0);
        Ok(part)
    };
    let _ = Regions::parse(&|_, length| {
        let mut table = padded(0, length)?;
        header::seal(&mut table);
        Ok(table)
    });
    let whole = Extent::new(0, bytes.len() as u64);
    if let Ok(metadata) = Metadata::parse(whole, &padded)
        && let Ok(blocks) = Blocks::new(Extent::new(0, 1 << 30), &metadata, [Extent::new(0, 0); 3])
        && metadata.size > 0
    {
        let _ = blocks.spans(Extent::new(0, metadata.size.min(1 << 30)), &padded);
    }
    journal::parse_foreign(bytes);
}
