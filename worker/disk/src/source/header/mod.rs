//! Parses image headers for backing files, extent files, and features that QEMU would misread. Pure.
//!
//! QEMU reads the images. These parsers run first, because QEMU follows references unchecked, and mistakes some
//! differencing images for complete ones. The data is untrusted, so everything has a limit.

mod min_length;
pub(super) mod qcow2;
pub(super) mod sector_offset;
mod vdi;
mod vmdk;
mod writing;

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use super::{DiskFormat, hyperv};
use crate::qemu::VhdSize;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Backing {
    /// The name as stored in the image.
    pub(super) name: String,
    /// The declared format, by QEMU's name.
    pub(super) format: Option<String>,
}

/// A file that holds an extent of a VMDK: a part of its disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ExtentFile {
    /// The name as stored in the image.
    pub(super) name: String,
    /// The byte range of a flat extent in the file. `None` for a sparse extent, which has tables.
    pub(super) flat: Option<Range<u64>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct HeaderInfo {
    pub(super) backing: Option<Backing>,
    pub(super) parts: Vec<ExtentFile>,
    /// Set for a VHD whose size QEMU must be told.
    pub(super) vhd: Option<VhdSize>,
    /// For an overlay on a recovery point: the bytes that it must hold itself once it has no backing file.
    pub(super) filled: Option<u64>,
    pub(super) is_luks: bool,
}

#[derive(Debug)]
pub(super) enum HeaderError {
    Malformed(&'static str),
    /// Valid, but not supported by Tresor.
    Unsupported(&'static str),
    /// Valid, and readable once the user applies the remedy.
    Mendable {
        why: &'static str,
        remedy: &'static str,
    },
    /// Truncated by at least this many bytes.
    Cut(u64),
    Io(io::Error),
}

impl From<io::Error> for HeaderError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

fn mendable(why: &'static str, remedy: &'static str) -> HeaderError {
    HeaderError::Mendable { why, remedy }
}

pub(super) fn examine(file: &File, size: u64, format: DiskFormat) -> Result<HeaderInfo, HeaderError> {
    match format {
        DiskFormat::Raw => Ok(HeaderInfo::default()),
        DiskFormat::Qcow2 => qcow2::parse(&read_up_to(file, 0, qcow2::HEAD_MAX)?),
        DiskFormat::Vhd | DiskFormat::VhdFixed | DiskFormat::Vhdx => {
            let image = hyperv::parse(format, size, &|offset, length| Ok(read_up_to(file, offset, length)?))?;
            if image.parent.is_some() {
                return Err(HeaderError::Unsupported(
                    "it is a differencing disk, which Tresor cannot write to or read below an image of another format",
                ));
            }
            Ok(HeaderInfo {
                vhd: image.vhd(),
                ..HeaderInfo::default()
            })
        }
        DiskFormat::Vdi => vdi::parse(&read_up_to(file, 0, vdi::HEADER)?),
        DiskFormat::Vmdk => {
            let head = read_up_to(file, 0, vmdk::DESCRIPTOR_MAX)?;
            match vmdk::descriptor_place(&head)? {
                Some((offset, length)) => vmdk::parse(&read_up_to(file, offset, length)?, true),
                None if size > vmdk::DESCRIPTOR_MAX as u64 => Err(vmdk::no_description()),
                None => vmdk::parse(&head, false),
            }
        }
    }
}

/// Checks that the file holds all data that its tables refer to. [`examine`] has accepted the image.
pub(super) fn check_whole(file: &File, size: u64, format: DiskFormat) -> Result<(), HeaderError> {
    let read = |offset: u64, length: usize| -> Result<Vec<u8>, HeaderError> { Ok(read_up_to(file, offset, length)?) };
    match format {
        DiskFormat::Qcow2 => check_end(file, min_length::qcow2(&read, size)?),
        DiskFormat::Vmdk if read(0, 4)? == b"KDMV" => check_end(file, min_length::sparse_extent(&read, size)?),
        DiskFormat::Vdi => check_end(file, min_length::vdi(&read)?),
        // Hyper-V images have their own reader. A VMDK that is only a descriptor has its data in other files.
        _ => Ok(()),
    }
}

/// Whether an overlay has all data that was copied into it. If QEMU dies at the end of the copy, it has no backing file and lacks unflushed tables.
pub(super) fn has_filled(file: &File, size: u64, facts: &HeaderInfo) -> Result<bool, HeaderError> {
    let read = |offset: u64, length: usize| -> Result<Vec<u8>, HeaderError> { Ok(read_up_to(file, offset, length)?) };
    facts
        .filled
        .map_or(Ok(true), |bytes| min_length::has_first(&read, size, bytes))
}

/// Checks that an extent file of `size` bytes is complete.
pub(super) fn check_extent(file: &File, size: u64, extent: &ExtentFile) -> Result<(), HeaderError> {
    let read = |offset: u64, length: usize| -> Result<Vec<u8>, HeaderError> { Ok(read_up_to(file, offset, length)?) };
    let end = match &extent.flat {
        Some(place) => place.end,
        None => {
            vmdk::check_size(&read_up_to(file, 0, 512)?)?;
            min_length::sparse_extent(&read, size)?
        }
    };
    check_end(file, end)
}

/// Larger than the file of any supported disk. An offset beyond it means corruption, not truncation.
const FILE_MAX: u64 = 1 << 50;

/// Refuses an image of `size` bytes if `end`, the furthest offset in its tables, lies beyond it.
pub(super) fn check_reach(end: u64, size: u64) -> Result<(), HeaderError> {
    if end > FILE_MAX {
        return Err(HeaderError::Malformed("its tables name places that no file can have"));
    }
    if end > size {
        return Err(HeaderError::Cut(end - size));
    }
    Ok(())
}

/// Refuses a file that ends before `end`. Measures it now, because a file in use may have grown since its tables were read.
fn check_end(file: &File, end: u64) -> Result<(), HeaderError> {
    let size = rustix::fs::seek(file, rustix::fs::SeekFrom::End(0)).map_err(io::Error::from)?;
    check_reach(end, size)
}

/// Feeds arbitrary bytes to the parsers of all formats, for fuzzing.
pub(super) fn parse_foreign(bytes: &[u8]) {
    let _ = qcow2::parse(&bytes[..bytes.len().min(qcow2::HEAD_MAX)]);
    let _ = vdi::parse(bytes);
    let read = |offset: u64, length: usize| -> Result<Vec<u8>, HeaderError> {
        let start = bytes.len().min(usize::try_from(offset).unwrap_or(usize::MAX));
        Ok(bytes[start..bytes.len().min(start.saturating_add(length))].to_vec())
    };
    let _ = min_length::qcow2(&read, bytes.len() as u64);
    let _ = min_length::has_first(&read, bytes.len() as u64, u64::MAX);
    let _ = min_length::sparse_extent(&read, bytes.len() as u64);
    let _ = min_length::vdi(&read);
    let _ = [sector_offset::qcow2, sector_offset::vdi, sector_offset::sparse_extent].map(|place| place(&read));
    match vmdk::descriptor_place(bytes) {
        Ok(Some((offset, length))) => {
            let start = bytes.len().min(usize::try_from(offset).unwrap_or(usize::MAX));
            let _ = vmdk::parse(&bytes[start..bytes.len().min(start.saturating_add(length))], true);
        }
        _ => {
            let _ = vmdk::parse(bytes, false);
        }
    }
}

/// Reads up to `length` bytes at `offset`, fewer at the end.
pub(super) fn read_up_to(file: &File, offset: u64, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length];
    let mut have = 0;
    while have < length {
        match file.read_at(&mut bytes[have..], offset.saturating_add(have as u64)) {
            Ok(0) => break,
            Ok(count) => have += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    bytes.truncate(have);
    Ok(bytes)
}

pub(super) fn array<const N: usize>(bytes: &[u8], at: usize) -> Result<[u8; N], HeaderError> {
    bytes
        .get(at..)
        .and_then(|rest| rest.first_chunk::<N>())
        .copied()
        .ok_or(HeaderError::Malformed("it is incomplete"))
}

pub(super) fn be32(bytes: &[u8], at: usize) -> Result<u32, HeaderError> {
    array(bytes, at).map(u32::from_be_bytes)
}

pub(super) fn be64(bytes: &[u8], at: usize) -> Result<u64, HeaderError> {
    array(bytes, at).map(u64::from_be_bytes)
}

pub(super) fn le16(bytes: &[u8], at: usize) -> Result<u16, HeaderError> {
    array(bytes, at).map(u16::from_le_bytes)
}

pub(super) fn le32(bytes: &[u8], at: usize) -> Result<u32, HeaderError> {
    array(bytes, at).map(u32::from_le_bytes)
}

pub(super) fn le64(bytes: &[u8], at: usize) -> Result<u64, HeaderError> {
    array(bytes, at).map(u64::from_le_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn no_bytes_make_a_parser_panic(mut bytes in prop::collection::vec(any::<u8>(), 0..700), magic in 0..5usize) {
            let magics: [&[u8]; 5] = [b"QFI\xfb\0\0\0\x03", b"<<< Oracle VM VirtualBox Disk Image >>>\n", b"KDMV", b"# Disk DescriptorFile\n", b""];
            let start = magics[magic];
            if bytes.len() >= start.len() {
                bytes[..start.len()].copy_from_slice(start);
            }
            let _ = qcow2::parse(&bytes);
            let _ = vdi::parse(&bytes);
            let _ = vmdk::descriptor_place(&bytes);
            let _ = vmdk::parse(&bytes, true);
            let _ = vmdk::parse(&bytes, false);
            let read = |offset: u64, length: usize| -> Result<Vec<u8>, HeaderError> {
                let start = ((offset % 640) as usize).min(bytes.len());
                Ok(bytes[start..bytes.len().min(start + length)].to_vec())
            };
            for size in [bytes.len() as u64, u64::MAX] {
                let _ = min_length::qcow2(&read, size);
                let _ = min_length::sparse_extent(&read, size);
            }
            let _ = min_length::vdi(&read);
            let _ = [sector_offset::qcow2, sector_offset::vdi, sector_offset::sparse_extent].map(|place| place(&read));
        }
    }
}
