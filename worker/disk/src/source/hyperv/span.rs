//! Describes where the bytes of a disk are. Pure.

use tresor_worker_host::extent::Extent;

use super::{Read, read_all};
use crate::source::header::HeaderError;

/// A range of a disk with a single location.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) extent: Extent,
    pub(super) place: SpanLocation,
}

/// Where an image stores a range of its disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum SpanLocation {
    Zeros,
    /// In its file, at this offset.
    File(u64),
    /// In the parent image.
    Below,
    /// Some sectors in its file, the others in the parent.
    Mixed(PartialBlock),
}

/// A range of a partly present block. Each present sector is at the offset that it would have in a full block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PartialBlock {
    /// Where the part begins in the file.
    pub(super) data: u64,
    /// Where the part begins in the block.
    pub(super) start: u64,
    /// The file offset of the block's sector bitmap. A set bit means that the image has the sector.
    pub(super) bitmap: u64,
    pub(super) sector: u64,
    pub(super) first_bit: FirstBit,
}

/// Which bit of a bitmap byte stands for its first sector.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FirstBit {
    /// As in VHDX.
    Lowest,
    /// As in VHD.
    Highest,
}

impl PartialBlock {
    /// Splits this range, which is `extent` of the disk, into spans in the file and spans in the parent.
    pub(super) fn split(&self, extent: Extent, read: &Read<'_>) -> Result<Vec<Span>, HeaderError> {
        let end = self.start + extent.length;
        let sectors = self.start / self.sector..end.div_ceil(self.sector);
        let (from, to) = (sectors.start / 8, sectors.end.div_ceil(8));
        let bits = read_all(read, self.bitmap + from, (to - from) as usize)?;
        let mut spans = Vec::new();
        for sector in sectors {
            let byte = bits[(sector / 8 - from) as usize];
            let bit = match self.first_bit {
                FirstBit::Lowest => sector % 8,
                FirstBit::Highest => 7 - sector % 8,
            };
            // The caller may need only a part of the first and the last sector.
            let inside = Extent::new(sector * self.sector, self.sector).clip(Extent::between(self.start, end));
            let at = inside.offset - self.start;
            let place = match byte >> bit & 1 {
                0 => SpanLocation::Below,
                _ => SpanLocation::File(self.data + at),
            };
            let extent = Extent::new(extent.offset + at, inside.length);
            push(&mut spans, Span { extent, place });
        }
        Ok(spans)
    }
}

/// Appends a span, and merges it with the last one if they are contiguous.
pub(super) fn push(spans: &mut Vec<Span>, span: Span) {
    if let Some(last) = spans.last_mut() {
        let goes_on = match (&last.place, &span.place) {
            (SpanLocation::Zeros, SpanLocation::Zeros) | (SpanLocation::Below, SpanLocation::Below) => true,
            (SpanLocation::File(at), SpanLocation::File(next)) => at + last.extent.length == *next,
            _ => false,
        };
        if goes_on && last.extent.end() == span.extent.offset {
            last.extent.length += span.extent.length;
            return;
        }
    }
    spans.push(span);
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
    use super::*;
    use proptest::prelude::*;

    const SECTOR: u64 = 16;
    /// Where the bitmap and the block begin in the file, and the block on the disk.
    const BITMAP: u64 = 100;
    const DATA: u64 = 5000;
    const BLOCK: u64 = 70_000;

    proptest! {
        #[test]
        fn every_byte_of_a_mixed_block_is_where_the_bit_of_its_sector_says(
            bits in prop::collection::vec(any::<u8>(), 8),
            start in 0..64 * SECTOR,
            length in 1..64 * SECTOR,
            first_bit in prop_oneof![Just(FirstBit::Lowest), Just(FirstBit::Highest)],
        ) {
            let length = length.min(64 * SECTOR - start);
            let mixed = PartialBlock {
                data: DATA + start,
                start,
                bitmap: BITMAP,
                sector: SECTOR,
                first_bit,
            };
            let read = |offset: u64, length: usize| {
                let from = (offset - BITMAP) as usize;
                Ok(bits[from..from + length].to_vec())
            };
            let spans = mixed.split(Extent::new(BLOCK + start, length), &read).unwrap();
            let mut at = start;
            for span in spans {
                prop_assert_eq!(span.extent.offset, BLOCK + at);
                for byte in at..at + span.extent.length {
                    let sector = byte / SECTOR;
                    let of_eight = bits[(sector / 8) as usize];
                    let is_here = match first_bit {
                        FirstBit::Lowest => of_eight >> (sector % 8) & 1 == 1,
                        FirstBit::Highest => of_eight << (sector % 8) & 0x80 == 0x80,
                    };
                    let place = match span.place {
                        SpanLocation::File(place) => Some(place + byte - at),
                        _ => None,
                    };
                    prop_assert_eq!(place, is_here.then_some(DATA + byte));
                }
                at += span.extent.length;
            }
            prop_assert_eq!(at, start + length);
        }
    }
}
