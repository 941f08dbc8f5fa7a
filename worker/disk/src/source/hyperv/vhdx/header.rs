//! Headers (2.2.2) and region tables (2.2.3). They say where the parts of an image are.

use tresor_worker_host::extent::Extent;

use super::{Identity, Read, identity};
use crate::source::header::{HeaderError, array, le16, le32, le64};

/// Offsets of the two header copies. The newer copy is the current one.
const HEADERS: [u64; 2] = [64 << 10, 128 << 10];
const HEADER: usize = 4096;
const REGION_TABLES: [u64; 2] = [192 << 10, 256 << 10];
const REGION_TABLE: usize = 64 << 10;
const REGIONS_MAX: u32 = 2047;
const REGION_ENTRY: usize = 32;
/// Size of the header section at the start of the file.
pub(super) const HEAD: u64 = 1 << 20;

const BLOCK_TABLE: Identity = identity(0x2dc2_7766_f623_4200_9d64_115e_9bfd_4a08);
const METADATA: Identity = identity(0x8b7c_a206_4790_4b9a_b8fe_575f_050f_886e);

const CHECKSUM: std::ops::Range<usize> = 4..8;

/// CRC-32C of a structure, computed with its checksum field (bytes 4 to 7) set to zero.
pub(super) fn checksum(bytes: &[u8]) -> u32 {
    let (head, rest) = bytes.split_at(CHECKSUM.end.min(bytes.len()));
    let crc = crc32c::crc32c(&head[..CHECKSUM.start.min(head.len())]);
    crc32c::crc32c_append(crc32c::crc32c_append(crc, &[0; 4]), rest)
}

/// Whether the structure has the right length, signature and checksum.
fn is_sound(bytes: &[u8], length: usize, signature: &[u8; 4]) -> bool {
    bytes.len() == length && bytes.starts_with(signature) && le32(bytes, CHECKSUM.start).ok() == Some(checksum(bytes))
}

/// Writes the checksum of a structure into it.
pub(super) fn seal(bytes: &mut [u8]) {
    let checksum = checksum(bytes);
    if let Some(place) = bytes.get_mut(CHECKSUM) {
        place.copy_from_slice(&checksum.to_le_bytes());
    }
}

#[derive(Debug)]
pub(super) struct Header {
    /// `DataWriteGuid`, which changes when the disk is written to.
    pub(super) identity: Identity,
    /// The journal's id and file range, if it may need a replay.
    pub(super) journal: Option<(Identity, Extent)>,
}

impl Header {
    pub(super) fn current(read: &Read<'_>) -> Result<Self, HeaderError> {
        let mut newest: Option<(u64, Vec<u8>)> = None;
        for at in HEADERS {
            let header = read(at, HEADER)?;
            if !is_sound(&header, HEADER, b"head") {
                continue;
            }
            let number = le64(&header, 8)?;
            match &newest {
                Some((known, other)) if *known == number && *other != header => {
                    return Err(HeaderError::Malformed("its two headers contradict each other"));
                }
                Some((known, _)) if *known >= number => {}
                _ => newest = Some((number, header)),
            }
        }
        let (_, header) = newest.ok_or(HeaderError::Malformed("both of its headers are damaged"))?;
        if le16(&header, 66)? != 1 {
            return Err(HeaderError::Unsupported("it has an unknown version"));
        }
        let journal: Identity = array(&header, 48)?;
        let journal = if journal == Identity::default() {
            None
        } else if le16(&header, 64)? != 0 {
            return Err(HeaderError::Unsupported("its journal has an unknown version"));
        } else {
            Some((journal, Extent::new(le64(&header, 72)?, u64::from(le32(&header, 68)?))))
        };
        Ok(Self {
            identity: array(&header, 32)?,
            journal,
        })
    }
}

#[derive(Debug)]
pub(super) struct Regions {
    /// The block table.
    pub(super) table: Extent,
    pub(super) metadata: Extent,
}

impl Regions {
    /// Reads the first valid copy of the region table.
    pub(super) fn parse(read: &Read<'_>) -> Result<Self, HeaderError> {
        for at in REGION_TABLES {
            let table = read(at, REGION_TABLE)?;
            if is_sound(&table, REGION_TABLE, b"regi") {
                return Self::of_table(&table);
            }
        }
        Err(HeaderError::Malformed("both of its region tables are damaged"))
    }

    fn of_table(table: &[u8]) -> Result<Self, HeaderError> {
        let count = le32(table, 8)?;
        if count > REGIONS_MAX {
            return Err(HeaderError::Malformed("its region table is too long"));
        }
        let (mut blocks, mut metadata) = (None, None);
        for at in (0..count as usize).map(|number| 16 + number * REGION_ENTRY) {
            let region = Extent::new(le64(table, at + 16)?, u64::from(le32(table, at + 24)?));
            if region.offset < HEAD || region.offset.checked_add(region.length).is_none() {
                return Err(HeaderError::Malformed("one of its regions has an impossible place"));
            }
            let place = match array(table, at)? {
                BLOCK_TABLE => &mut blocks,
                METADATA => &mut metadata,
                _ if le32(table, at + 28)? & 1 == 0 => continue,
                _ => return Err(HeaderError::Unsupported("one of its regions has an unknown kind")),
            };
            if place.replace(region).is_some() {
                return Err(HeaderError::Malformed("its region table names a region twice"));
            }
        }
        match (blocks, metadata) {
            (Some(table), Some(metadata)) => Ok(Self { table, metadata }),
            _ => Err(HeaderError::Malformed("its region table lacks a region")),
        }
    }
}
