//! Reads the first sector of a disk without QEMU, even while a VM uses the disk. That costs a few reads of its image.

use std::fs::File;
use std::io;
use std::path::Path;

use rustix::fs::SeekFrom;

use super::header::{self, ExtentFile, HeaderError, read_up_to, sector_offset};
use super::{DiskFormat, hyperv};
use crate::nfs;

const SECTOR: usize = 512;

/// The first sector of a disk. Empty if its image has no data there, or if the file is no image of this format.
pub(crate) fn first_sector(path: &Path, format: DiskFormat) -> io::Result<Vec<u8>> {
    match look(path, format) {
        Err(HeaderError::Io(error)) => Err(error),
        found => Ok(found.unwrap_or_default()),
    }
}

fn look(path: &Path, format: DiskFormat) -> Result<Vec<u8>, HeaderError> {
    let file = nfs::open(path)?;
    let size = rustix::fs::seek(&file, SeekFrom::End(0)).map_err(io::Error::from)?;
    let read = reader(&file);
    let header::HeaderInfo { parts, is_luks, .. } = header::examine(&file, size, format)?;
    if is_luks || read(0, 6)? == b"LUKS\xba\xbe" {
        return Err(io::Error::from(io::ErrorKind::Unsupported).into());
    }
    let place = match format {
        DiskFormat::Raw => Some(0),
        DiskFormat::Qcow2 => sector_offset::qcow2(&read)?,
        DiskFormat::Vdi => sector_offset::vdi(&read)?,
        DiskFormat::Vhd | DiskFormat::VhdFixed | DiskFormat::Vhdx => return hyperv::first_sector(format, size, &read),
        DiskFormat::Vmdk => match parts.first() {
            None => sector_offset::sparse_extent(&read)?,
            Some(part) => return look_at_part(path, part),
        },
    };
    place.map_or_else(|| Ok(Vec::new()), |place| read(place, SECTOR))
}

/// Reads the first sector from an image's first extent file.
fn look_at_part(image: &Path, part: &ExtentFile) -> Result<Vec<u8>, HeaderError> {
    // The name is untrusted. With a slash, it could lead to any file of this host.
    if part.name.contains('/') {
        return Err(io::Error::from(io::ErrorKind::Unsupported).into());
    }
    let file = nfs::open(&image.with_file_name(&part.name))?;
    let read = reader(&file);
    let place = match &part.flat {
        Some(place) => Some(place.start),
        None => sector_offset::sparse_extent(&read)?,
    };
    place.map_or_else(|| Ok(Vec::new()), |place| read(place, SECTOR))
}

fn reader(file: &File) -> impl Fn(u64, usize) -> Result<Vec<u8>, HeaderError> {
    move |offset, length| match i64::try_from(offset) {
        Ok(_) => Ok(read_up_to(file, offset, length)?),
        // No file is that long, and the kernel would reject the offset.
        Err(_) => Ok(Vec::new()),
    }
}
