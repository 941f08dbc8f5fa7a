//! The block allocation table (BAT, 2.5). It maps the blocks of the disk to offsets in the file.

use super::header::HEAD;
use super::metadata::Metadata;
use super::{Extent, HeaderError, Read};
use crate::source::header::le64;
use crate::source::hyperv::read_all;
use crate::source::hyperv::span::{FirstBit, PartialBlock, Span, SpanLocation, push};

/// Entry size in bytes.
const ENTRY: u64 = 8;
/// Bits in a sector bitmap. The blocks that one bitmap covers form a chunk.
const CHUNK_SECTORS: u64 = 8 << 20;

/// The table of an image. Only the needed entries are read each time, because a large disk has a large table.
#[derive(Debug)]
pub(in crate::source::hyperv) struct Blocks {
    /// File offset of the table.
    table: u64,
    /// Disk, block and sector sizes in bytes.
    size: u64,
    block: u64,
    pub(in crate::source::hyperv) sector: u64,
    has_parent: bool,
    /// File ranges that no block may overlap.
    taken: [Extent; 3],
}

impl Blocks {
    pub(super) fn new(table: Extent, metadata: &Metadata, taken: [Extent; 3]) -> Result<Self, HeaderError> {
        let blocks = Self {
            table: table.offset,
            size: metadata.size,
            block: metadata.block,
            sector: metadata.sector,
            has_parent: metadata.parent.is_some(),
            taken,
        };
        let last = blocks.size.div_ceil(blocks.block).saturating_sub(1);
        let last = match blocks.has_parent {
            true => blocks.bitmap_entry(last),
            false => blocks.entry(last),
        };
        if (last + 1) * ENTRY > table.length {
            return Err(HeaderError::Malformed("its block table is too short for its disk"));
        }
        Ok(blocks)
    }

    /// Blocks per chunk. The entry of the chunk's bitmap follows their entries.
    fn chunk(&self) -> u64 {
        CHUNK_SECTORS * self.sector / self.block
    }

    fn entry(&self, block: u64) -> u64 {
        block + block / self.chunk()
    }

    /// Index of the entry for the sector bitmap that covers `block`.
    fn bitmap_entry(&self, block: u64) -> u64 {
        (block / self.chunk() + 1) * (self.chunk() + 1) - 1
    }

    /// Rebuilds the table for a larger sector size. A chunk then has more blocks, so the bitmap entries move. Without a parent they are empty.
    pub(super) fn for_sectors(&self, sector: u64, read: &Read<'_>) -> Result<Vec<u8>, HeaderError> {
        let (wider, blocks) = (Self { sector, ..*self }, self.size.div_ceil(self.block));
        let old = read_all(read, self.table, ((self.entry(blocks - 1) + 1) * ENTRY) as usize)?;
        let mut new = vec![0; old.len()];
        for block in 0..blocks {
            let [from, to] = [self, &wider].map(|table| (table.entry(block) * ENTRY) as usize);
            new[to..to + ENTRY as usize].copy_from_slice(&old[from..from + ENTRY as usize]);
        }
        Ok(new)
    }

    /// Maps a non-empty range of the disk to its locations. Reads 8 bytes of the table per block.
    pub(in crate::source::hyperv) fn spans(&self, within: Extent, read: &Read<'_>) -> Result<Vec<Span>, HeaderError> {
        let mut spans = Vec::new();
        let blocks = within.offset / self.block..within.end().div_ceil(self.block);
        let (first, last) = (self.entry(blocks.start), self.entry(blocks.end - 1));
        let entries = read_all(read, self.table + first * ENTRY, ((last - first + 1) * ENTRY) as usize)?;
        for block in blocks {
            let entry = le64(&entries, ((self.entry(block) - first) * ENTRY) as usize)?;
            let whole = Extent::new(block * self.block, self.block);
            let extent = whole.clip(within);
            let start = extent.offset - whole.offset;
            // The states of 2.5.1.1. Undefined, unmapped (3, or 5 in the first version of the format) and missing blocks read as zeros.
            let place = match entry & 7 {
                0 if self.has_parent => SpanLocation::Below,
                0..=3 | 5 => SpanLocation::Zeros,
                6 => SpanLocation::File(self.data(entry, whole)? + start),
                7 if self.has_parent => SpanLocation::Mixed(PartialBlock {
                    data: self.data(entry, whole)? + start,
                    start,
                    bitmap: self.bitmap(block, read)?,
                    sector: self.sector,
                    first_bit: FirstBit::Lowest,
                }),
                _ => {
                    return Err(HeaderError::Malformed(
                        "its block table is damaged: a block has an unknown state",
                    ));
                }
            };
            push(&mut spans, Span { extent, place });
        }
        Ok(spans)
    }

    /// File offset of a block's data.
    fn data(&self, entry: u64, block: Extent) -> Result<u64, HeaderError> {
        let used = block.clip(Extent::new(0, self.size)).length;
        self.place(entry, used)
    }

    /// File offset of a block's bits in the sector bitmap.
    fn bitmap(&self, block: u64, read: &Read<'_>) -> Result<u64, HeaderError> {
        let at = self.table + self.bitmap_entry(block) * ENTRY;
        let entry = le64(&read_all(read, at, ENTRY as usize)?, 0)?;
        if entry & 7 != 6 {
            return Err(HeaderError::Malformed(
                "its block table is damaged: a bitmap of sectors is missing",
            ));
        }
        let bits = self.block / self.sector / 8;
        Ok(self.place(entry, CHUNK_SECTORS / 8)? + block % self.chunk() * bits)
    }

    /// The validated file offset in an entry. The upper 44 bits hold the offset in MiB.
    fn place(&self, entry: u64, length: u64) -> Result<u64, HeaderError> {
        let place = Extent::new(entry >> 20 << 20, length);
        let is_free = self.taken.iter().all(|taken| taken.clip(place).is_empty());
        if place.offset < HEAD || place.end() > i64::MAX as u64 || !is_free {
            return Err(HeaderError::Malformed(
                "its block table is damaged: a block has an impossible place",
            ));
        }
        Ok(place.offset)
    }
}
