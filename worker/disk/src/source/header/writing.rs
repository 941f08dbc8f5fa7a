//! Recognises images that QEMU can read but would damage by writing. Pure, except for the reading of tables.
//!
//! QEMU itself refuses to write to most of them. According to its `block/vmdk.c`, it does not refuse these VMDKs:
//! - If a table of grains is missing, QEMU does not make it. It writes the data to the start of the file, over the header. ESXi makes
//!   these tables when it needs them, so each of its snapshots lacks some. Programs that write streams leave out tables of zeros.
//! - Snapshots of ESXi count their free sectors in the header. QEMU does not change this number, so ESXi would write over the restored data.
//! - In a compressed image, only new grains can be written.
//! - Some versions, such as 8.2, rewrite the first 10 KiB of a descriptor, and truncate it there.

use std::io;

use super::{DiskFormat, HeaderError, le16, le32, le64, read_up_to};
use crate::source::image::Chain;

/// Reads up to a number of bytes at a file offset.
type Read<'a> = dyn Fn(u64, usize) -> Result<Vec<u8>, HeaderError> + 'a;

/// How many bytes of a descriptor are examined.
const HEAD: usize = 1 << 20;
/// The longest descriptor that no version of QEMU truncates.
const DESCRIPTION_MAX: usize = (10 << 10) - 1;
const HAS_SECOND_DIRECTORY: u32 = 1 << 1;
const IS_COMPRESSED: u32 = 1 << 16;
/// The directory offset which means that the grain directory is at the end of the file.
const AT_END: u64 = u64::MAX;
/// The most directory entries that QEMU accepts.
const ENTRIES_MAX: u64 = 32 << 20;
const ENTRIES_AT_ONCE: u64 = 64 << 10;

impl Chain {
    /// Why QEMU cannot write to this image; none if it can, or refuses by itself before anything is written.
    pub(crate) fn why_not_written(&self) -> io::Result<Option<&'static str>> {
        if self.node.format != DiskFormat::Vmdk {
            return Ok(None);
        }
        let reads: Vec<_> = self
            .files
            .iter()
            .map(|watched| {
                move |offset: u64, length: usize| -> Result<Vec<u8>, HeaderError> {
                    Ok(read_up_to(&watched.file, offset, length)?)
                }
            })
            .collect();
        let reads: Vec<&Read<'_>> = reads.iter().map(|read| read as &Read<'_>).collect();
        match why_not_vmdk(&reads) {
            Err(HeaderError::Malformed(why) | HeaderError::Unsupported(why) | HeaderError::Mendable { why, .. }) => {
                Ok(Some(why))
            }
            Err(HeaderError::Cut(_)) => Ok(Some("it is incomplete")),
            Err(HeaderError::Io(error)) => Err(error),
            Ok(why) => Ok(why),
        }
    }
}

/// Why QEMU cannot write to a VMDK. `files` are the image and then its extent files, in order.
fn why_not_vmdk(files: &[&Read<'_>]) -> Result<Option<&'static str>, HeaderError> {
    let Some((image, parts)) = files.split_first() else {
        return Ok(None);
    };
    let head = image(0, HEAD)?;
    if head.starts_with(b"KDMV") {
        return why_not_sparse(image);
    }
    let end = head.iter().position(|byte| *byte == 0).unwrap_or(head.len());
    if end > DESCRIPTION_MAX {
        return Ok(Some("its description is longer than QEMU can write"));
    }
    // A restore writes only to the image and its extents, which come first. The files of backing images follow them.
    let text = String::from_utf8_lossy(&head[..end]);
    for (kind, part) in text.lines().filter_map(kind).zip(parts) {
        let why = match kind {
            "FLAT" | "VMFS" => None,
            "SPARSE" => why_not_sparse(part)?,
            _ => Some("it is a snapshot of ESXi, which only VMware can write to"),
        };
        if why.is_some() {
            return Ok(why);
        }
    }
    Ok(None)
}

/// The extent type in a line such as `RW 4192256 SPARSE "web-s001.vmdk"`.
fn kind(line: &str) -> Option<&str> {
    let mut words = line.split_ascii_whitespace();
    words
        .next()
        .filter(|access| matches!(*access, "RW" | "RDONLY" | "NOACCESS"))?;
    words.nth(1)
}

/// Why QEMU cannot write to a hosted sparse extent (VMware, *Virtual Disk Format 5.0*).
fn why_not_sparse(read: &Read<'_>) -> Result<Option<&'static str>, HeaderError> {
    let head = read(0, 512)?;
    if !head.starts_with(b"KDMV") {
        return Ok(Some("it is a snapshot of ESXi, which only VMware can write to"));
    }
    let flags = le32(&head, 8)?;
    let (second, first) = (le64(&head, 48)?, le64(&head, 56)?);
    if flags & IS_COMPRESSED != 0 || le16(&head, 77)? != 0 || first == AT_END {
        return Ok(Some("it is compressed (streamOptimized)"));
    }
    let covered = le64(&head, 20)?.saturating_mul(u64::from(le32(&head, 44)?));
    if covered == 0 {
        return Err(HeaderError::Malformed("its grain size is missing"));
    }
    let entries = le64(&head, 12)?.div_ceil(covered);
    if entries > ENTRIES_MAX {
        return Err(HeaderError::Malformed("its directory is too long"));
    }
    let directories = [Some(first), Some(second).filter(|_| flags & HAS_SECOND_DIRECTORY != 0)];
    for directory in directories.into_iter().flatten() {
        for start in (0..entries).step_by(ENTRIES_AT_ONCE as usize) {
            let length = (entries - start).min(ENTRIES_AT_ONCE) as usize * 4;
            let place = directory.saturating_mul(512).saturating_add(start * 4);
            let table = read(place, length)?;
            if table.len() < length || table.chunks_exact(4).any(|entry| entry == [0; 4]) {
                return Ok(Some("it lacks tables, and QEMU does not add them"));
            }
        }
    }
    Ok(None)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    /// Why a VMDK of these files is not written to.
    fn why(files: &[Vec<u8>]) -> Option<&'static str> {
        let reads: Vec<_> = files
            .iter()
            .map(|bytes| {
                move |offset: u64, length: usize| -> Result<Vec<u8>, HeaderError> {
                    let start = (offset as usize).min(bytes.len());
                    Ok(bytes[start..bytes.len().min(start.saturating_add(length))].to_vec())
                }
            })
            .collect();
        let reads: Vec<&Read<'_>> = reads.iter().map(|read| read as &Read<'_>).collect();
        why_not_vmdk(&reads).unwrap()
    }

    /// An extent of 64 MiB, which has two tables in each of two directories.
    fn sparse() -> Vec<u8> {
        let mut file = vec![0; 64 << 10];
        file[..4].copy_from_slice(b"KDMV");
        file[8..12].copy_from_slice(&3_u32.to_le_bytes());
        for (at, value) in [(12, 131_072_u64), (20, 128), (28, 1), (36, 20), (48, 21), (56, 30)] {
            file[at..at + 8].copy_from_slice(&value.to_le_bytes());
        }
        file[44..48].copy_from_slice(&512_u32.to_le_bytes());
        for directory in [21, 30] {
            file[directory * 512] = 40;
            file[directory * 512 + 4] = 44;
        }
        file
    }

    fn description(extent: &str) -> Vec<u8> {
        format!("# Disk DescriptorFile\nversion=1\nCID=1\ncreateType=\"x\"\nRW 131072 {extent} \"part.vmdk\"\n")
            .into_bytes()
    }

    #[test]
    fn a_sparse_image_is_written_to_if_it_has_all_of_its_tables() {
        assert_eq!(why(&[sparse()]), None);
        for directory in [21, 30] {
            let mut lacks = sparse();
            lacks[directory * 512 + 4] = 0;
            assert!(why(&[lacks]).unwrap().contains("lacks tables"), "{directory}");
        }
        assert!(why(&[sparse()[..30 * 512].to_vec()]).is_some(), "it is cut");
    }

    #[test]
    fn compressed_images_and_snapshots_of_esxi_are_not_written_to() {
        let mut compressed = sparse();
        compressed[10] = 1;
        assert!(why(&[compressed]).unwrap().contains("streamOptimized"));
        for kind in ["VMFSSPARSE", "SESPARSE"] {
            let files = [description(kind), b"COWD\x01\0\0\0".to_vec()];
            assert!(why(&files).unwrap().contains("ESXi"), "{kind}");
        }
        assert!(
            why(&[description("SPARSE"), b"COWD".to_vec()])
                .unwrap()
                .contains("ESXi")
        );
    }

    #[test]
    fn what_a_guest_writes_into_a_flat_part_decides_nothing() {
        for kind in ["FLAT", "VMFS"] {
            assert_eq!(why(&[description(kind), b"COWD".to_vec()]), None, "{kind}");
        }
        assert_eq!(why(&[description("SPARSE"), sparse()]), None);
    }

    #[test]
    fn a_long_description_is_left_as_it_is() {
        let mut long = description("FLAT");
        long.extend("# x\n".repeat(4096).into_bytes());
        assert!(why(&[long, Vec::new()]).unwrap().contains("description"));
    }
}
