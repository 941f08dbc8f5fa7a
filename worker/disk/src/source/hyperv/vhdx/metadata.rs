//! The metadata region (2.6). It has sizes, and the parent of a differencing disk.

use tresor_worker_host::extent::Extent;

use super::{Identity, Read, identity};
use crate::source::DiskAttributes;
use crate::source::header::{HeaderError, array, le16, le32, le64};
use crate::source::hyperv::parent::{self, Parent};
use crate::source::hyperv::read_all;

const TABLE: usize = 64 << 10;
const ITEMS_MAX: u16 = 2047;
const ENTRY: usize = 32;
/// The limit in the specification.
const ITEM_MAX: u32 = 1 << 20;
/// Bytes to read at least: the size of the longest numeric item.
const ITEM_MIN: usize = 8;

const PARAMETERS: Identity = identity(0xcaa1_6737_fa36_4d43_b3b6_33f0_aa44_e76b);
const DISK_SIZE: Identity = identity(0x2fa5_4224_cd1b_4876_b211_5dbe_d83b_f4b8);
pub(super) const SECTOR_SIZE: Identity = identity(0x8141_bf1d_a96f_4709_ba47_f233_a8fa_ab5f);
const PARENT: Identity = identity(0xa8d3_5f2d_b30b_454d_abf7_d3d8_4834_ab0c);
pub(super) const DISK_ID: Identity = identity(0xbeca_12ab_b2e6_4523_93ef_c309_e000_c746);
pub(super) const PHYSICAL_SECTOR_SIZE: Identity = identity(0xcda3_48c7_445d_4471_9cc9_e988_5251_c556);
/// The only kind of parent that is defined: another VHDX.
const PARENT_IS_VHDX: Identity = identity(0xb04a_efb7_d19e_4a81_b789_25b8_e944_5913);

const HAS_PARENT: u32 = 1 << 1;
const MUST_BE_KNOWN: u32 = 1 << 2;

#[derive(Debug)]
pub(super) struct Metadata {
    /// Virtual disk size in bytes.
    pub(super) size: u64,
    /// Bytes of a block: a power of two from 1 to 256 MiB.
    pub(super) block: u64,
    /// Bytes of a sector: 512 or 4096.
    pub(super) sector: u64,
    pub(super) attributes: DiskAttributes,
    pub(super) parent: Option<Parent>,
}

impl Metadata {
    pub(super) fn parse(region: Extent, read: &Read<'_>) -> Result<Self, HeaderError> {
        let table = read_all(read, region.offset, TABLE)?;
        let count = le16(&table, 10)?;
        if !table.starts_with(b"metadata") || count > ITEMS_MAX {
            return Err(HeaderError::Malformed("its metadata table is damaged"));
        }
        let (mut parameters, mut size, mut sector, mut locator) = (None, None, None, None);
        for at in (0..usize::from(count)).map(|number| 32 + number * ENTRY) {
            let item = match array(&table, at)? {
                PARAMETERS => &mut parameters,
                DISK_SIZE => &mut size,
                SECTOR_SIZE => &mut sector,
                PARENT => &mut locator,
                DISK_ID | PHYSICAL_SECTOR_SIZE => continue,
                _ if le32(&table, at + 24)? & MUST_BE_KNOWN == 0 => continue,
                _ => return Err(HeaderError::Unsupported("some of its metadata has an unknown kind")),
            };
            let (offset, length) = (le32(&table, at + 16)?, le32(&table, at + 20)?);
            if length > ITEM_MAX || item.is_some() {
                return Err(HeaderError::Malformed("its metadata table is damaged"));
            }
            // QEMU ignores these lengths, so images may have wrong ones.
            let place = region.offset.saturating_add(u64::from(offset));
            *item = Some(read_all(read, place, (length as usize).max(ITEM_MIN))?);
        }
        let (Some(parameters), Some(size), Some(sector)) = (parameters, size, sector) else {
            return Err(HeaderError::Malformed(
                "its metadata does not describe the disk completely",
            ));
        };
        let (block, flags) = (u64::from(le32(&parameters, 0)?), le32(&parameters, 4)?);
        let (size, sector) = (le64(&size, 0)?, u64::from(le32(&sector, 0)?));
        let is_block = block.is_power_of_two() && (1 << 20..=256 << 20).contains(&block);
        if !is_block || !matches!(sector, 512 | 4096) {
            return Err(HeaderError::Malformed(
                "the size of its disk, blocks or sectors is invalid",
            ));
        }
        let parent = match (flags & HAS_PARENT, locator) {
            (0, _) => None,
            (_, Some(locator)) => Some(parse_parent(&locator)?),
            (_, None) => {
                return Err(HeaderError::Malformed("it needs another image, but does not name it"));
            }
        };
        Ok(Self {
            size: size - size % sector,
            block,
            sector,
            attributes: parse_attributes(region, &table, read)?,
            parent,
        })
    }
}

/// Reads the disk's attributes. The data is readable without them, so a missing or invalid one is no error.
fn parse_attributes(region: Extent, table: &[u8], read: &Read<'_>) -> Result<DiskAttributes, HeaderError> {
    let item = |kind, length| match find_item(region, table, kind)? {
        Some(place) => read(place, length),
        None => Ok(Vec::new()),
    };
    let physical = le32(&item(PHYSICAL_SECTOR_SIZE, 4)?, 0).ok();
    Ok(DiskAttributes {
        physical_sector_size: physical.filter(|size| matches!(size, 512 | 4096)),
        id: item(DISK_ID, 16)?.try_into().ok(),
    })
}

/// The file offset of an item that must exist.
pub(super) fn item_offset(region: Extent, kind: Identity, read: &Read<'_>) -> Result<u64, HeaderError> {
    let table = read_all(read, region.offset, TABLE)?;
    find_item(region, &table, kind)?.ok_or(HeaderError::Malformed("its metadata lacks an item"))
}

fn find_item(region: Extent, table: &[u8], kind: Identity) -> Result<Option<u64>, HeaderError> {
    for at in (0..usize::from(le16(table, 10)?)).map(|number| 32 + number * ENTRY) {
        let found: Identity = array(table, at)?;
        if found == kind {
            return Ok(Some(region.offset.saturating_add(le32(table, at + 16)?.into())));
        }
    }
    Ok(None)
}

/// Reads a parent locator (2.6.2.6): names and values anywhere in the item, as UTF-16.
fn parse_parent(locator: &[u8]) -> Result<Parent, HeaderError> {
    if array(locator, 0)? != PARENT_IS_VHDX {
        return Err(HeaderError::Unsupported("it needs a disk that is not a VHDX"));
    }
    let text = |at: usize, length: usize| {
        let (start, length) = (le32(locator, at)? as usize, usize::from(le16(locator, length)?));
        let bytes = locator.get(start..start + length);
        let units: Vec<u16> = bytes
            .map(|bytes| {
                bytes
                    .as_chunks()
                    .0
                    .iter()
                    .map(|unit| u16::from_le_bytes(*unit))
                    .collect()
            })
            .ok_or(HeaderError::Malformed("the description of its parent is incomplete"))?;
        String::from_utf16(&units).map_err(|_| HeaderError::Malformed("the description of its parent is not text"))
    };
    let (mut identities, mut relative, mut absolute) = (Vec::new(), Vec::new(), Vec::new());
    for at in (0..usize::from(le16(locator, 18)?)).map(|number| 20 + number * 12) {
        let value = text(at + 4, at + 10)?;
        match text(at, at + 8)?.as_str() {
            // A second linkage exists while the child is merged into the parent.
            "parent_linkage" | "parent_linkage2" => {
                let digits = value.replace(['{', '}', '-'], "");
                let written = u128::from_str_radix(&digits, 16);
                identities.push(identity(
                    written.map_err(|_| HeaderError::Malformed("the id of its parent is invalid"))?,
                ));
            }
            "relative_path" => relative.push(value),
            "volume_path" | "absolute_win32_path" => absolute.push(value),
            _ => {}
        }
    }
    let names = parent::names(&relative, &absolute);
    if identities.is_empty() || names.is_empty() {
        return Err(HeaderError::Malformed("it needs another image, but does not name it"));
    }
    Ok(Parent { identities, names })
}
