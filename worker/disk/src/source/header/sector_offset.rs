//! Finds the file offset of a disk's first sector in its image, with a few reads. Pure.
//!
//! [`examine`](super::examine) has accepted the image. The sources are those of [`min_length`](super::min_length).

use super::min_length::{COMPRESSED, OFFSET, READS_AS_ZEROS, Read, SECTOR, VDI_BLOCK, VDI_FREE};
use super::{HeaderError, be64, le32, le64};

/// For a qcow2 image. `None` if the sector is compressed, reads as zeros, or is in the backing file.
pub(in crate::source) fn qcow2(read: Read<'_>) -> Result<Option<u64>, HeaderError> {
    let directory = be64(&read(40, 8)?, 0)?;
    let table = be64(&read(directory, 8)?, 0)? & OFFSET;
    if table == 0 {
        return Ok(None);
    }
    let cluster = be64(&read(table, 8)?, 0)?;
    let place = cluster & OFFSET;
    let is_there = place != 0 && cluster & (COMPRESSED | READS_AS_ZEROS) == 0;
    Ok(is_there.then_some(place))
}

/// For a VDI image. `None` if the sector reads as zeros.
pub(in crate::source) fn vdi(read: Read<'_>) -> Result<Option<u64>, HeaderError> {
    let places = read(0x154, 8)?;
    let (table, data) = (u64::from(le32(&places, 0)?), u64::from(le32(&places, 4)?));
    let block = le32(&read(table, 4)?, 0)?;
    Ok((block < VDI_FREE).then(|| data + u64::from(block) * VDI_BLOCK))
}

/// For a sparse VMDK extent, as QEMU writes them. `None` if the sector reads as zeros.
pub(in crate::source) fn sparse_extent(read: Read<'_>) -> Result<Option<u64>, HeaderError> {
    let directory = le64(&read(56, 8)?, 0)?.saturating_mul(SECTOR);
    let table = u64::from(le32(&read(directory, 4)?, 0)?) * SECTOR;
    if table == 0 {
        return Ok(None);
    }
    // 1 stands for zeros.
    let grain = u64::from(le32(&read(table, 4)?, 0)?);
    Ok((grain > 1).then_some(grain * SECTOR))
}
