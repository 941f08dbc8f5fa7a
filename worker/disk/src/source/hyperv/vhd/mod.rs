//! Reads the structures of VHD images, after Microsoft's *Virtual Hard Disk Image Format Specification*. Pure.

mod blocks;

#[cfg(test)]
pub(super) mod build;

pub(super) use self::blocks::Blocks;

use tresor_storage::bounds::DISK_SIZE_MAX;

use super::parent::{self, Parent};
use super::{Identity, Image, Overlay, Read, Table, read_all};
use crate::source::header::{HeaderError, array, be32, be64};

const SECTOR: u64 = 512;
const FOOTER: usize = 512;
/// Very old images have a footer without its last byte.
const FOOTER_MIN: usize = FOOTER - 1;
const CHECKSUM: std::ops::Range<usize> = 64..68;
const HEADER: usize = 1024;

const NO_FOOTER: HeaderError = HeaderError::Malformed("its end is missing or damaged, because there is no footer");

const FIXED: u32 = 2;
const DYNAMIC: u32 = 3;
const DIFFERENCING: u32 = 4;

/// Programs whose disks have the size of their geometry: Virtual PC, and QEMU until 2015.
const SIZED_BY_GEOMETRY: [&[u8; 4]; 2] = [b"vpc ", b"qemu"];
/// Sectors of the largest geometry. With this value, the footer's size field counts instead.
const GEOMETRY_MAX: u64 = 65535 * 16 * 255;

const PARENT_NAME: std::ops::Range<usize> = 64..576;
const LOCATORS: usize = 8;
/// The longest parent path that is read, in bytes; this is Windows' limit.
const PATH_MAX: u32 = 64 << 10;

#[derive(Debug, PartialEq, Eq)]
struct Footer {
    kind: u32,
    /// Bytes of the disk.
    size: u64,
    is_sized_by_geometry: bool,
    identity: Identity,
    /// The header's offset, in images that are not fixed.
    header: u64,
    /// The checksum is right.
    is_sound: bool,
}

impl Footer {
    /// Parses a footer at the start of `bytes`, if there is one.
    fn parse(bytes: &[u8]) -> Option<Self> {
        let sum = |bytes: &[u8]| bytes.iter().map(|byte| u32::from(*byte)).sum::<u32>();
        if !bytes.starts_with(b"conectix") || bytes.len() < FOOTER_MIN {
            return None;
        }
        let heads_and_sectors = u64::from(bytes[58]) * u64::from(bytes[59]);
        let geometry = u64::from(u16::from_be_bytes(array(bytes, 56).ok()?)) * heads_and_sectors;
        let is_sized_by_geometry = SIZED_BY_GEOMETRY.contains(&&array(bytes, 28).ok()?) && geometry != GEOMETRY_MAX;
        Some(Self {
            kind: be32(bytes, 60).ok()?,
            size: match is_sized_by_geometry {
                true => geometry * SECTOR,
                false => be64(bytes, 48).ok()?,
            },
            is_sized_by_geometry,
            identity: array(bytes, 68).ok()?,
            header: be64(bytes, 16).ok()?,
            is_sound: be32(bytes, CHECKSUM.start).ok()? == !(sum(bytes) - sum(&bytes[CHECKSUM])),
        })
    }
}

/// Finds the authoritative footer.
///
/// The end of the file decides. The start of a fixed image belongs to the guest, who may write something there that
/// looks like a footer. Other images have a copy there. The answer also says whether only this copy was found.
fn footer(size: u64, read: &Read<'_>) -> Result<(Footer, bool), HeaderError> {
    let end = read(size.saturating_sub(FOOTER as u64), FOOTER)?;
    let last = Footer::parse(&end).or_else(|| Footer::parse(end.get(1..)?));
    let last = match last {
        Some(last) if last.is_sound => return Ok((last, false)),
        last => last,
    };
    let first = Footer::parse(&read(0, FOOTER)?).filter(|first| first.kind != FIXED);
    match (last, first) {
        // Some programs compute the checksum differently. Then the file's length or the copy confirms the footer.
        (Some(last), _) if last.kind == FIXED && last.size.saturating_add(FOOTER as u64) == size => Ok((last, false)),
        (Some(last), Some(first)) if first == last => Ok((last, false)),
        (_, Some(first)) if first.is_sound => Ok((first, true)),
        _ => Err(NO_FOOTER),
    }
}

/// Parses the metadata of an image in a file of `size` bytes.
pub(super) fn parse(size: u64, read: &Read<'_>) -> Result<Image, HeaderError> {
    let (footer, is_copy) = footer(size, read)?;
    let (parent, table) = match footer.kind {
        FIXED => {
            let end = footer.size.saturating_add(FOOTER_MIN as u64);
            if end > size {
                return Err(HeaderError::Cut(end - size));
            }
            (None, Table::Whole)
        }
        DYNAMIC | DIFFERENCING => {
            let header = read_all(read, footer.header, HEADER)?;
            if !header.starts_with(b"cxsparse") {
                return Err(HeaderError::Malformed("its header is damaged"));
            }
            let has_parent = footer.kind == DIFFERENCING;
            let parent = has_parent.then(|| parse_parent(&header, read)).transpose()?;
            (parent, Table::Vhd(Blocks::parse(&header, &footer, has_parent)?))
        }
        _ => return Err(HeaderError::Unsupported("its type is unknown")),
    };
    let image = Image {
        attributes: super::DiskAttributes::default(),
        size: footer.size,
        identity: footer.identity,
        parent,
        table,
        overlay: Overlay::default(),
    };
    // The guest of a fixed image may have written an image to the start of its disk. If the file's end is missing, only that
    // image would be read, and the rest of the disk would become zeros. So nothing may follow that is not a part of it.
    // A larger disk is refused later. Its table could take hours to read.
    if let Table::Vhd(blocks) = &image.table
        && is_copy
        && image.size <= DISK_SIZE_MAX
        && size > blocks.end_max(image.end(read)?)
    {
        return Err(NO_FOOTER);
    }
    Ok(image)
}

/// Parses the parent's id and locators.
fn parse_parent(header: &[u8], read: &Read<'_>) -> Result<Parent, HeaderError> {
    // Bytes that are not text name no file.
    let text = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let units = bytes.as_chunks().0.iter().map(|bytes| unit(*bytes));
        String::from_utf16(&units.take_while(|unit| *unit != 0).collect::<Vec<_>>()).ok()
    };
    let mut relative = Vec::new();
    let mut absolute: Vec<String> = text(&header[PARENT_NAME], u16::from_be_bytes).into_iter().collect();
    for at in (0..LOCATORS).map(|number| PARENT_NAME.end + number * 24) {
        let paths = match &array(header, at)? {
            b"W2ru" => &mut relative,
            b"W2ku" => &mut absolute,
            _ => continue,
        };
        let length = be32(header, at + 8)?;
        if length > PATH_MAX {
            return Err(HeaderError::Malformed("the path of its parent is too long"));
        }
        paths.extend(text(
            &read(be64(header, at + 16)?, length as usize)?,
            u16::from_le_bytes,
        ));
    }
    let names = parent::names(&relative, &absolute);
    if names.is_empty() {
        return Err(HeaderError::Malformed("it needs another image, but does not name it"));
    }
    Ok(Parent {
        identities: vec![array(header, 40)?],
        names,
    })
}

/// For fuzzing: parses `bytes` as a file, after appending its leading footer with a correct checksum.
pub(super) fn parse_foreign(bytes: &[u8]) {
    let mut file = bytes.to_vec();
    if let Some(mut footer) = bytes.first_chunk::<FOOTER>().copied() {
        seal(&mut footer);
        file.extend(footer);
    }
    let read = |offset: u64, length: usize| -> Result<Vec<u8>, HeaderError> {
        let start = file.len().min(usize::try_from(offset).unwrap_or(usize::MAX));
        Ok(file[start..file.len().min(start.saturating_add(length))].to_vec())
    };
    if let Ok(image) = parse(file.len() as u64, &read) {
        let _ = image.spans(tresor_worker_host::extent::Extent::new(0, 1 << 20), &read);
    }
}

/// Writes the checksum of a footer into it.
fn seal(footer: &mut [u8; FOOTER]) {
    footer[CHECKSUM].fill(0);
    let sum: u32 = footer.iter().map(|byte| u32::from(*byte)).sum();
    footer[CHECKSUM].copy_from_slice(&(!sum).to_be_bytes());
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
    use super::build::{differencing, footer};
    use super::*;
    use crate::qemu::VhdSize;

    const SIZE: u64 = 8 << 20;

    fn look(file: &[u8]) -> Result<Image, HeaderError> {
        parse(file.len() as u64, &|offset, length| {
            let start = file.len().min(offset as usize);
            Ok(file[start..file.len().min(start + length)].to_vec())
        })
    }

    /// A disk that begins with some bytes, and its footer.
    fn fixed(head: &[u8], footer: &[u8]) -> Vec<u8> {
        let mut disk = vec![0; SIZE as usize];
        disk[..head.len()].copy_from_slice(head);
        [&disk, footer].concat()
    }

    #[test]
    fn a_fixed_disk_has_the_size_that_its_footer_names() {
        let image = look(&fixed(b"", &footer(FIXED, b"vbox", SIZE))).unwrap();
        assert_eq!((image.size, image.vhd()), (SIZE, Some(VhdSize::Fixed(SIZE))));
        let old = &footer(FIXED, b"win ", SIZE)[..FOOTER - 1];
        assert_eq!(look(&fixed(b"", old)).unwrap().size, SIZE);
        let cut = look(&fixed(b"", &footer(FIXED, b"vbox", SIZE + 101)));
        assert!(matches!(cut, Err(HeaderError::Cut(100))));
    }

    #[test]
    fn disks_of_virtual_pc_have_the_size_of_their_geometry() {
        for creator in [b"vpc ", b"qemu"] {
            let image = look(&fixed(b"", &footer(FIXED, creator, SIZE))).unwrap();
            assert_eq!(image.size, 240 * 4 * 17 * SECTOR);
        }
    }

    #[test]
    fn what_a_guest_writes_into_its_first_sector_decides_nothing() {
        let guest = footer(DIFFERENCING, b"win ", SIZE);
        let image = look(&fixed(&guest, &footer(FIXED, b"win ", SIZE))).unwrap();
        assert!(image.parent.is_none() && image.size == SIZE);
    }

    #[test]
    fn a_disk_without_its_end_is_not_taken_for_an_image_that_its_guest_wrote() {
        let guest = differencing(footer(DYNAMIC, b"win ", SIZE), &[0; 16], "", &[const { None }; 8]);
        let mut whole = fixed(&guest, &footer(FIXED, b"win ", SIZE));
        assert!(matches!(look(&whole).unwrap().table, Table::Whole));
        for missing in [2, FOOTER, 1 << 20] {
            let cut = look(&whole[..whole.len() - missing]);
            assert!(matches!(cut, Err(HeaderError::Malformed(_))), "{missing}: {cut:?}");
        }
        // A footer with a differently computed checksum, in a file of the right length.
        let checksum = SIZE as usize + CHECKSUM.start;
        whole[checksum] ^= 1;
        assert!(matches!(look(&whole).unwrap().table, Table::Whole));

        // The guest's image by itself has all of its disk without its footer.
        let alone = look(&guest[..guest.len() - FOOTER]).unwrap();
        assert!(matches!(alone.table, Table::Vhd(_)) && alone.size == SIZE);
    }

    #[test]
    fn a_wrong_checksum_is_damage_where_something_else_is_wrong_as_well() {
        let mut damaged = footer(FIXED, b"win ", SIZE);
        damaged[64] ^= 1;
        assert_eq!(look(&fixed(b"", &damaged)).unwrap().size, SIZE);
        // The size.
        damaged[52] ^= 1;
        let refused = look(&fixed(&footer(FIXED, b"win ", SIZE), &damaged));
        assert!(matches!(refused, Err(HeaderError::Malformed(_))));
    }
}
