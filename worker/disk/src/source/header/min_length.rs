//! Computes the minimum length of an image's file from its tables. Pure.
//!
//! QEMU reads zeros beyond the end of a file. So a backup of a truncated image would silently store zeros instead of data.
//! QEMU checks this only for Hyper-V images. So we read all tables first. They have a ten-thousandth of the data's size, and QEMU needs them, too.
//!
//! Sources: `docs/interop/qcow2.rst` of QEMU; VMware's *Virtual Disk Format 5.0*; `block/vmdk.c` of QEMU for the extents that ESXi writes,
//! and its `block/vdi.c`.

use super::{HeaderError, array, be32, be64, le16, le32, le64};

/// Reads up to a number of bytes at an offset.
pub(super) type Read<'a> = &'a dyn Fn(u64, usize) -> Result<Vec<u8>, HeaderError>;

pub(super) const SECTOR: u64 = 512;
/// The most tables in one file. QEMU accepts 4 million in a qcow2 image, and the largest ESXi disk has as many.
const TABLES_MAX: u64 = 8 << 20;

/// A first-level table: the offsets of second-level tables of equal length.
struct Directory {
    /// Bytes of the file that the directory and all tables need.
    end: u64,
    /// The number and offset of each table that lies inside the file.
    inside: Vec<(u64, u64)>,
}

impl Directory {
    /// `places` are the tables' offsets in order; 0 means none. Overlapping tables are refused, because a small file could then take days to scan.
    fn new(places: impl Iterator<Item = u64>, end: u64, length: u64, size: u64) -> Result<Self, HeaderError> {
        let mut directory = Self {
            end,
            inside: Vec::new(),
        };
        for (number, place) in (0..).zip(places).filter(|(_, place)| *place != 0) {
            let behind = place.saturating_add(length);
            directory.end = directory.end.max(behind);
            if behind <= size {
                directory.inside.push((number, place));
            }
            if directory.inside.len() as u64 > size / length.max(1) {
                return Err(HeaderError::Malformed("its tables overlap"));
            }
        }
        Ok(directory)
    }
}

pub(super) const COMPRESSED: u64 = 1 << 62;
pub(super) const READS_AS_ZEROS: u64 = 1;
pub(super) const OFFSET: u64 = 0x00ff_ffff_ffff_fe00;
const EXTENDED_L2: u64 = 1 << 4;
const SUBCLUSTERS: u64 = 32;

/// The cluster layout of a qcow2 image.
struct Clusters {
    /// log2 of the cluster size.
    bits: u32,
    /// Bytes of the disk.
    disk: u64,
    is_extended: bool,
    directory: Directory,
}

impl Clusters {
    fn read(read: Read<'_>, size: u64) -> Result<Self, HeaderError> {
        let head = read(0, 104)?;
        let bits = be32(&head, 20)?;
        if !(9..=21).contains(&bits) {
            return Err(HeaderError::Malformed("its cluster size is invalid"));
        }
        let (place, tables) = (be64(&head, 40)?, u64::from(be32(&head, 36)?));
        check_count(tables)?;
        let end = place.saturating_add(tables * 8);
        let directory = if end > size {
            let inside = Vec::new();
            Directory { end, inside }
        } else {
            let table = read(place, tables as usize * 8)?;
            let places = table.chunks_exact(8).map(|word| be64(word, 0).unwrap_or(0) & OFFSET);
            Directory::new(places, end, 1 << bits, size)?
        };
        Ok(Self {
            bits,
            disk: be64(&head, 24)?,
            is_extended: be32(&head, 4)? >= 3 && be64(&head, 72)? & EXTENDED_L2 != 0,
            directory,
        })
    }

    /// Bytes of a cluster, and of its entry in a table.
    fn lengths(&self) -> (u64, u64) {
        (1 << self.bits, if self.is_extended { 16 } else { 8 })
    }
}

/// The minimum file length of a qcow2 image. [`qcow2::parse`](super::qcow2::parse) has accepted its header; `size` is the actual length.
pub(super) fn qcow2(read: Read<'_>, size: u64) -> Result<u64, HeaderError> {
    let clusters = Clusters::read(read, size)?;
    let (cluster, entry) = clusters.lengths();
    let mut end = clusters.directory.end;
    for (number, place) in &clusters.directory.inside {
        let first = number.saturating_mul(cluster / entry);
        let table = read(*place, cluster as usize)?;
        for (index, entry) in (first..).zip(table.chunks_exact(entry as usize)) {
            let left = clusters.disk.saturating_sub(index.saturating_mul(cluster));
            end = end.max(cluster_end(entry, clusters.bits, left, clusters.is_extended)?);
        }
    }
    Ok(end)
}

/// Whether a qcow2 image has a table entry, for data or zeros, for every cluster in the first `bytes` of its disk.
pub(super) fn has_first(read: Read<'_>, size: u64, bytes: u64) -> Result<bool, HeaderError> {
    let clusters = Clusters::read(read, size)?;
    let (cluster, entry) = clusters.lengths();
    let mut left = bytes.min(clusters.disk).div_ceil(cluster);
    for (next, (number, place)) in (0..).zip(&clusters.directory.inside) {
        if left == 0 || *number != next {
            break;
        }
        let wanted = left.min(cluster / entry);
        let table = read(*place, cluster as usize)?;
        let entries = table.chunks_exact(entry as usize).take(wanted as usize);
        if entries.filter(|entry| entry.iter().any(|byte| *byte != 0)).count() as u64 != wanted {
            break;
        }
        left -= wanted;
    }
    Ok(left == 0)
}

/// The file offset at which a cluster ends; 0 if it is unallocated. `left` is the number of disk bytes from the cluster's start on.
fn cluster_end(entry: &[u8], bits: u32, left: u64, is_extended: bool) -> Result<u64, HeaderError> {
    let (word, cluster) = (be64(entry, 0)?, 1_u64 << bits);
    if word & COMPRESSED != 0 {
        // The number of further sectors is rounded up, and at least one byte of the last sector exists.
        let shift = 62 - (bits - 8);
        let place = word & ((1 << shift) - 1);
        let sectors = (word & (COMPRESSED - 1)) >> shift;
        return Ok((place / SECTOR * SECTOR + sectors * SECTOR).max(place) + 1);
    }
    let place = word & OFFSET;
    if place == 0 {
        return Ok(0);
    }
    if is_extended {
        // The lower half has a bit for each allocated subcluster.
        let there = u64::from(be32(entry, 12)?);
        let parts = u64::from(u64::BITS - there.leading_zeros());
        return Ok(if there == 0 {
            0
        } else {
            place + parts * (cluster / SUBCLUSTERS)
        });
    }
    if word & READS_AS_ZEROS != 0 {
        return Ok(0);
    }
    // Programs other than QEMU may truncate the last cluster at the end of the disk.
    Ok(place + left.min(cluster))
}

fn check_count(tables: u64) -> Result<(), HeaderError> {
    if tables > TABLES_MAX {
        return Err(HeaderError::Malformed("it has more tables than it can have"));
    }
    Ok(())
}

/// The VDI block size. QEMU itself refuses other sizes.
pub(super) const VDI_BLOCK: u64 = 1 << 20;
/// Blocks of the largest disk that is backed up, which has 64 TiB.
const VDI_BLOCKS_MAX: u64 = 64 << 20;
/// Entries of this value and above mark unallocated blocks.
pub(super) const VDI_FREE: u32 = 0xffff_fffe;
const VDI_ENTRIES_AT_ONCE: u64 = 256 << 10;

/// The minimum file length of a VDI image whose header was accepted.
pub(super) fn vdi(read: Read<'_>) -> Result<u64, HeaderError> {
    let head = read(0, SECTOR as usize)?;
    let (table, data) = (u64::from(le32(&head, 0x154)?), u64::from(le32(&head, 0x158)?));
    let (disk, block) = (le64(&head, 0x170)?, u64::from(le32(&head, 0x178)?));
    let count = disk.div_ceil(VDI_BLOCK);
    if block != VDI_BLOCK {
        return Ok(0);
    }
    if count > VDI_BLOCKS_MAX {
        return Err(HeaderError::Malformed("it has more blocks than it can have"));
    }
    let mut end = table + count * 4;
    for start in (0..count).step_by(VDI_ENTRIES_AT_ONCE as usize) {
        let length = (count - start).min(VDI_ENTRIES_AT_ONCE) as usize * 4;
        let entries = read(table + start * 4, length)?;
        for (number, entry) in (start..).zip(entries.chunks_exact(4)) {
            let place = le32(entry, 0)?;
            if place < VDI_FREE {
                // Programs other than QEMU may truncate the last block at the end of the disk.
                let needs = (disk - number * VDI_BLOCK).min(VDI_BLOCK);
                end = end.max(data + u64::from(place) * VDI_BLOCK + needs);
            }
        }
        if entries.len() < length {
            break;
        }
    }
    Ok(end)
}

/// Flag of a hosted sparse extent: an entry of 1 is a grain of zeros.
const ZERO_GRAINS: u32 = 1 << 2;
/// Flag: grains have a marker that tells their length.
const MARKERS: u32 = 1 << 17;
const DEFLATE: u16 = 1;
/// The directory offset which means that the footer has the real one.
const AT_END: u64 = u64::MAX;
const FOOTER: u32 = 3;
/// The largest grain that QEMU accepts.
const GRAIN_MAX: u64 = 1 << 30;

/// A sparse extent of a VMDK. Lengths and offsets are in bytes.
#[derive(Debug)]
struct Sparse {
    capacity: u64,
    grain: u64,
    directory: u64,
    tables: u64,
    /// Entries of a table.
    entries: u64,
    kind: Kind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// Hosted sparse extents, and ESXi's older `COWD`: 4-byte entries are sector offsets.
    Plain { has_zero_grains: bool, packing: Packing },
    /// `seSparse` of ESXi: entries of 8 bytes are numbers of tables and grains, which begin at these sectors.
    Numbered { tables: u64, grains: u64 },
}

/// How a grain's length in the file is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Packing {
    /// Uncompressed, so it has the grain size.
    None,
    /// Compressed, with the length in a preceding marker.
    Marked,
    /// Compressed, with no recorded length.
    Unmarked,
}

/// The minimum file length of a sparse VMDK extent; `size` is the actual length.
pub(super) fn sparse_extent(read: Read<'_>, size: u64) -> Result<u64, HeaderError> {
    let sparse = Sparse::of(read, size)?;
    let width = sparse.width();
    check_count(sparse.tables)?;
    let length = sparse.tables * width;
    let end = sparse.directory.saturating_add(length);
    if end > size {
        return Ok(end);
    }
    let directory = read(sparse.directory, length as usize)?;
    let places = directory
        .chunks_exact(width as usize)
        .map(|entry| sparse.table(number(entry)));
    let table_length = sparse.entries * width;
    let directory = Directory::new(places, end, table_length, size)?;
    let (mut end, mut last) = (directory.end, 0);
    for (table, place) in directory.inside {
        let first = table.saturating_mul(sparse.entries);
        let table = read(place, table_length as usize)?;
        for (index, entry) in (first..).zip(table.chunks_exact(width as usize)) {
            let Some(place) = sparse.grain(number(entry)) else {
                continue;
            };
            last = last.max(place);
            let left = sparse.capacity.saturating_sub(index.saturating_mul(sparse.grain));
            let needs = if sparse.packing() == Packing::None {
                left.min(sparse.grain)
            } else {
                1
            };
            end = end.max(place.saturating_add(needs));
        }
    }
    if sparse.packing() == Packing::Marked && last != 0 && end <= size {
        // The length matters only for the last grain, and its marker has it.
        let marker = read(last, 12)?;
        end = end.max(
            last.saturating_add(12)
                .saturating_add(u64::from(le32(&marker, 8).unwrap_or(0))),
        );
    }
    Ok(end)
}

/// Decodes a little-endian entry of 4 or 8 bytes.
fn number(entry: &[u8]) -> u64 {
    entry
        .iter()
        .rev()
        .fold(0, |number, byte| (number << 8) | u64::from(*byte))
}

impl Sparse {
    fn of(read: Read<'_>, size: u64) -> Result<Self, HeaderError> {
        let head = read(0, 512)?;
        match &array::<4>(&head, 0)? {
            b"KDMV" if le64(&head, 56)? == AT_END => {
                // A stream-optimized image is written in one pass, so its footer has the real header.
                let gone = HeaderError::Malformed("its end is missing, so it was not copied completely");
                let Some(place) = size.next_multiple_of(SECTOR).checked_sub(3 * SECTOR) else {
                    return Err(gone);
                };
                let foot = read(place, 2 * SECTOR as usize)?;
                match foot.get(SECTOR as usize..) {
                    Some(head) if head.starts_with(b"KDMV") && le32(&foot, 12)? == FOOTER => Self::hosted(head),
                    _ => Err(gone),
                }
            }
            b"KDMV" => Self::hosted(&head),
            b"COWD" => Self::checked(Self {
                capacity: u64::from(le32(&head, 12)?) * SECTOR,
                grain: u64::from(le32(&head, 16)?) * SECTOR,
                directory: u64::from(le32(&head, 20)?) * SECTOR,
                tables: u64::from(le32(&head, 24)?),
                entries: 4096,
                kind: Kind::Plain {
                    has_zero_grains: false,
                    packing: Packing::None,
                },
            }),
            b"\xbe\xba\xfe\xca" => Self::checked(Self {
                capacity: le64(&head, 16)?.saturating_mul(SECTOR),
                grain: le64(&head, 24)?.saturating_mul(SECTOR),
                directory: le64(&head, 128)?.saturating_mul(SECTOR),
                tables: le64(&head, 136)?.saturating_mul(SECTOR / 8),
                entries: le64(&head, 32)?.saturating_mul(SECTOR / 8),
                kind: Kind::Numbered {
                    tables: le64(&head, 144)?,
                    grains: le64(&head, 192)?,
                },
            }),
            _ => Err(HeaderError::Malformed("a part of it does not begin like one")),
        }
    }

    fn hosted(head: &[u8]) -> Result<Self, HeaderError> {
        let flags = le32(head, 8)?;
        let (capacity, grain) = (le64(head, 12)?, le64(head, 20)?);
        let entries = u64::from(le32(head, 44)?);
        let covered = grain.saturating_mul(entries);
        Self::checked(Self {
            capacity: capacity.saturating_mul(SECTOR),
            grain: grain.saturating_mul(SECTOR),
            directory: le64(head, 56)?.saturating_mul(SECTOR),
            tables: capacity.div_ceil(covered.max(1)),
            entries,
            kind: Kind::Plain {
                has_zero_grains: flags & ZERO_GRAINS != 0,
                packing: match le16(head, 77)? {
                    DEFLATE if flags & MARKERS != 0 => Packing::Marked,
                    DEFLATE => Packing::Unmarked,
                    _ => Packing::None,
                },
            },
        })
    }

    fn checked(self) -> Result<Self, HeaderError> {
        let is_sound = (SECTOR..=GRAIN_MAX).contains(&self.grain) && (64..=4096).contains(&self.entries);
        if is_sound {
            Ok(self)
        } else {
            Err(HeaderError::Malformed("the lengths in its header are invalid"))
        }
    }

    /// Bytes of an entry.
    fn width(&self) -> u64 {
        match self.kind {
            Kind::Plain { .. } => 4,
            Kind::Numbered { .. } => 8,
        }
    }

    fn packing(&self) -> Packing {
        match self.kind {
            Kind::Plain { packing, .. } => packing,
            Kind::Numbered { .. } => Packing::None,
        }
    }

    /// The table offset for a directory entry; 0 if there is no table.
    fn table(&self, entry: u64) -> u64 {
        match self.kind {
            Kind::Plain { .. } => entry * SECTOR,
            Kind::Numbered { .. } if entry == 0 => 0,
            Kind::Numbered { tables, .. } => {
                let inside = (entry & u64::from(u32::MAX)) * self.entries * 8;
                tables.saturating_mul(SECTOR).saturating_add(inside)
            }
        }
    }

    /// The grain offset for a table entry, if the grain is allocated.
    fn grain(&self, entry: u64) -> Option<u64> {
        match self.kind {
            Kind::Plain { has_zero_grains, .. } => {
                (entry != 0 && !(entry == 1 && has_zero_grains)).then_some(entry * SECTOR)
            }
            Kind::Numbered { grains, .. } => {
                // The upper four bits say whether the grain exists (3). The next twelve are the lowest bits of its number.
                let index = ((entry >> 48) & 0xfff) | ((entry & 0xffff_ffff_ffff) << 12);
                let place = grains
                    .saturating_mul(SECTOR)
                    .saturating_add(index.saturating_mul(self.grain));
                (entry >> 60 == 3).then_some(place)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
    use super::*;

    fn put(image: &mut [u8], at: usize, bytes: &[u8]) {
        image[at..at + bytes.len()].copy_from_slice(bytes);
    }

    fn reach(image: &[u8], of: fn(Read<'_>, u64) -> Result<u64, HeaderError>) -> Result<u64, HeaderError> {
        let read = |offset: u64, length: usize| -> Result<Vec<u8>, HeaderError> {
            let start = offset.min(image.len() as u64) as usize;
            Ok(image[start..image.len().min(start.saturating_add(length))].to_vec())
        };
        of(&read, image.len() as u64)
    }

    /// Clusters of 512 bytes, one table in the third of them, and the given entries in it.
    fn qcow2_with(entries: &[u64], version: u32, features: u64) -> Vec<u8> {
        let mut image = vec![0; 2048];
        put(&mut image, 0, b"QFI\xfb");
        put(&mut image, 4, &version.to_be_bytes());
        put(&mut image, 20, &9_u32.to_be_bytes());
        put(&mut image, 24, &(1_u64 << 20).to_be_bytes());
        put(&mut image, 36, &1_u32.to_be_bytes());
        put(&mut image, 40, &512_u64.to_be_bytes());
        put(&mut image, 72, &features.to_be_bytes());
        put(&mut image, 512, &(1024_u64 | (1 << 63)).to_be_bytes());
        for (i, entry) in entries.iter().enumerate() {
            put(&mut image, 1024 + 8 * i, &entry.to_be_bytes());
        }
        image
    }

    #[test]
    fn a_qcow2_image_reaches_to_its_last_cluster() {
        // The table itself ends at 1536.
        for (entries, version, features, end) in [
            (&[0_u64, 0][..], 3, 0, 1536),
            (&[(1 << 63) | 4096], 3, 0, 4096 + 512),
            // A cluster that reads as zeros needs no data.
            (&[(1 << 63) | 8192 | 1], 3, 0, 1536),
            // Compressed, of two sectors: of the second there is a byte.
            (&[COMPRESSED | (1 << 61) | 4096], 3, 0, 4096 + 512 + 1),
            // The first three of 32 subclusters are allocated.
            (&[4096, 0b111], 3, EXTENDED_L2, 4096 + 3 * 16),
            (&[4096, 0], 3, EXTENDED_L2, 1536),
        ] {
            let image = qcow2_with(entries, version, features);
            assert_eq!(reach(&image, qcow2).unwrap(), end, "{entries:x?}");
        }
        // The last cluster of the disk may end with it.
        let mut image = qcow2_with(&[4096], 2, 0);
        put(&mut image, 24, &100_u64.to_be_bytes());
        assert_eq!(reach(&image, qcow2).unwrap(), 4196);
        // Tables that are gone, and a table that is there a thousand times.
        let mut image = qcow2_with(&[], 3, 0);
        put(&mut image, 512, &65536_u64.to_be_bytes());
        assert_eq!(reach(&image, qcow2).unwrap(), 65536 + 512);
        put(&mut image, 36, &50_u32.to_be_bytes());
        (0..50).for_each(|i| put(&mut image, 512 + 8 * i, &1024_u64.to_be_bytes()));
        assert!(matches!(reach(&image, qcow2), Err(HeaderError::Malformed(_))));
    }

    #[test]
    fn a_qcow2_image_is_complete_when_its_tables_name_all_clusters() {
        let has = |image: &[u8], bytes| {
            let read = |offset: u64, length: usize| -> Result<Vec<u8>, HeaderError> {
                let start = offset as usize;
                Ok(image[start..image.len().min(start + length)].to_vec())
            };
            has_first(&read, image.len() as u64, bytes).unwrap()
        };
        // The second cluster reads as zeros, and nobody has written the third one.
        let image = qcow2_with(&[(1 << 63) | 512, 1], 3, 0);
        assert_eq!(
            [512, 513, 1024, 1025].map(|bytes| has(&image, bytes)),
            [true, true, true, false]
        );
        // A whole table, and none behind it.
        let image = qcow2_with(&[1; 64], 3, 0);
        assert_eq!([64 * 512, 64 * 512 + 1].map(|bytes| has(&image, bytes)), [true, false]);
        // The disk has become shorter.
        let mut image = qcow2_with(&[1], 3, 0);
        put(&mut image, 24, &512_u64.to_be_bytes());
        assert!(has(&image, 1 << 20));
    }

    /// A sparse extent with one table of 512 entries in its third sector; grains of 4 KiB.
    fn hosted(flags: u32, compression: u16, entries: &[u32]) -> Vec<u8> {
        let mut image = vec![0; 12 << 9];
        put(&mut image, 0, b"KDMV");
        put(&mut image, 8, &flags.to_le_bytes());
        put(&mut image, 12, &20_u64.to_le_bytes());
        put(&mut image, 20, &8_u64.to_le_bytes());
        put(&mut image, 44, &512_u32.to_le_bytes());
        put(&mut image, 56, &1_u64.to_le_bytes());
        put(&mut image, 77, &compression.to_le_bytes());
        put(&mut image, 512, &2_u32.to_le_bytes());
        for (i, entry) in entries.iter().enumerate() {
            put(&mut image, 1024 + 4 * i, &entry.to_le_bytes());
        }
        image
    }

    #[test]
    fn a_sparse_vmdk_reaches_to_its_last_grain() {
        for (flags, compression, entries, end) in [
            (0, 0, &[0_u32, 0][..], 6 << 9),
            (0, 0, &[100], 108 << 9),
            // The disk ends in its third grain.
            (0, 0, &[0, 0, 100], 104 << 9),
            (ZERO_GRAINS, 0, &[1], 6 << 9),
            (MARKERS, DEFLATE, &[10], (10 << 9) + 12 + 77),
            (MARKERS, DEFLATE, &[100], (100 << 9) + 1),
        ] {
            let mut image = hosted(flags, compression, entries);
            put(&mut image, (10 << 9) + 8, &77_u32.to_le_bytes());
            assert_eq!(reach(&image, sparse_extent).unwrap(), end, "{entries:?}");
        }
    }

    #[test]
    fn a_stream_without_its_footer_was_cut() {
        let whole = hosted(MARKERS, DEFLATE, &[10]);
        let mut stream = whole.clone();
        put(&mut stream, 56, &AT_END.to_le_bytes());
        assert!(matches!(reach(&stream, sparse_extent), Err(HeaderError::Malformed(_))));
        let mut marker = vec![0; 512];
        put(&mut marker, 12, &FOOTER.to_le_bytes());
        stream.extend(marker);
        stream.extend(&whole[..512]);
        stream.extend([0; 512]);
        assert_eq!(reach(&stream, sparse_extent).unwrap(), (10 << 9) + 12);
        stream.truncate(stream.len() - 512);
        assert!(matches!(reach(&stream, sparse_extent), Err(HeaderError::Malformed(_))));
    }

    #[test]
    fn extents_of_esxi_have_tables_of_their_own() {
        let mut delta = vec![0; 5 << 9];
        put(&mut delta, 0, b"COWD");
        for (at, value) in [(12, 2048_u32), (16, 1), (20, 4), (24, 1)] {
            put(&mut delta, at, &value.to_le_bytes());
        }
        assert_eq!(reach(&delta, sparse_extent).unwrap(), (4 << 9) + 4);
        put(&mut delta, 4 << 9, &100_u32.to_le_bytes());
        assert_eq!(reach(&delta, sparse_extent).unwrap(), (100 << 9) + 4 * 4096);

        let mut sparse = vec![0; 80 << 9];
        put(&mut sparse, 0, b"\xbe\xba\xfe\xca");
        for (at, value) in [
            (16, 32768_u64),
            (24, 8),
            (32, 64),
            (128, 1),
            (136, 1),
            (144, 8),
            (192, 80),
        ] {
            put(&mut sparse, at, &value.to_le_bytes());
        }
        put(&mut sparse, 512, &(1_u64 << 60).to_le_bytes());
        assert_eq!(reach(&sparse, sparse_extent).unwrap(), 72 << 9);
        // Grain 5 of the file: the lowest twelve bits of its number lie above the others.
        put(&mut sparse, 8 << 9, &((3_u64 << 60) | (5 << 48)).to_le_bytes());
        assert_eq!(reach(&sparse, sparse_extent).unwrap(), (80 + 6 * 8) << 9);
    }
}
