//! The block table of dynamic and differencing images. It says which blocks of the disk the image has, and where.

use tresor_worker_host::extent::Extent;

use super::{Footer, HeaderError, Read, SECTOR, be32, be64};
use crate::source::hyperv::read_all;
use crate::source::hyperv::span::{FirstBit, PartialBlock, Span, SpanLocation, push};

/// Bytes of an entry. An entry is the file sector of a block's bitmap, which the block's data follows.
const ENTRY: u64 = 4;
const NOT_THERE: u32 = u32::MAX;
/// How much larger a volume can be than the image that was copied into it: one LVM extent.
const PADDING_MAX: u64 = 4 << 20;

/// The table of an image. Only the needed entries are read each time.
#[derive(Debug)]
pub(in crate::source::hyperv) struct Blocks {
    table: Extent,
    /// Bytes of a block.
    block: u64,
    has_parent: bool,
    /// The disk's size comes from the geometry, not from the footer's size field.
    pub(in crate::source::hyperv) is_sized_by_geometry: bool,
}

impl Blocks {
    pub(super) fn parse(header: &[u8], footer: &Footer, has_parent: bool) -> Result<Self, HeaderError> {
        let (count, block) = (u64::from(be32(header, 28)?), u64::from(be32(header, 32)?));
        let table = Extent::new(be64(header, 16)?, count * ENTRY);
        if !block.is_power_of_two() || block < SECTOR || count * block < footer.size || table.end() == u64::MAX {
            return Err(HeaderError::Malformed(
                "the size of its disk, blocks or table is invalid",
            ));
        }
        Ok(Self {
            table,
            block,
            has_parent,
            is_sized_by_geometry: footer.is_sized_by_geometry,
        })
    }

    /// Where the bytes of a part of the disk are. Reads 4 bytes of the table for each block.
    pub(in crate::source::hyperv) fn spans(&self, within: Extent, read: &Read<'_>) -> Result<Vec<Span>, HeaderError> {
        let first = within.offset / self.block;
        let count = within.end().div_ceil(self.block).saturating_sub(first);
        let entries = read_all(read, self.table.offset + first * ENTRY, (count * ENTRY) as usize)?;
        let mut spans = Vec::new();
        for number in 0..count {
            let whole = Extent::new((first + number) * self.block, self.block);
            let extent = whole.clip(within);
            let place = match be32(&entries, (number * ENTRY) as usize)? {
                NOT_THERE if self.has_parent => SpanLocation::Below,
                NOT_THERE => SpanLocation::Zeros,
                sector => self.place(u64::from(sector) * SECTOR, extent.offset - whole.offset)?,
            };
            push(&mut spans, Span { extent, place });
        }
        Ok(spans)
    }

    /// The maximum length of a file without a footer. The disk's last data ends at `end`, and one more block may be partly written.
    pub(super) fn end_max(&self, end: u64) -> u64 {
        let end = end.max(self.table.end());
        end.saturating_add(self.bitmap() + self.block + PADDING_MAX)
    }

    /// The length of a block's bitmap in the file.
    fn bitmap(&self) -> u64 {
        (self.block / SECTOR).div_ceil(8).next_multiple_of(SECTOR)
    }

    /// Locates a block's data from `start` on. `bitmap` is the file offset of the block's bitmap.
    fn place(&self, bitmap: u64, start: u64) -> Result<SpanLocation, HeaderError> {
        let bits = self.bitmap();
        if bitmap < SECTOR || !self.table.clip(Extent::new(bitmap, bits + self.block)).is_empty() {
            return Err(HeaderError::Malformed(
                "its block table is damaged: a block has an impossible place",
            ));
        }
        let data = bitmap + bits + start;
        Ok(match self.has_parent {
            true => SpanLocation::Mixed(PartialBlock {
                data,
                start,
                bitmap,
                sector: SECTOR,
                first_bit: FirstBit::Highest,
            }),
            // Unwritten sectors are zeros in the file, too.
            false => SpanLocation::File(data),
        })
    }
}
