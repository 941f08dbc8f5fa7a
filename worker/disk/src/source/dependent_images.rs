//! Finds images that use a file as their backing file or extent file. Writing to that file would damage them.
//!
//! It searches only the file's own directory, because tools put the images of one chain there. It trusts headers regardless of file names, because
//! overlays can have any name. A guest can forge a header in its own disk. Then a restore is refused, naming that disk, and nothing is damaged.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;

use super::header::{self, HeaderError, HeaderInfo};
use super::{DiskFormat, hyperv};
use crate::nfs;

/// The magic bytes of image formats.
const BEGINNINGS: [(&[u8], DiskFormat); 5] = [
    (b"QFI\xfb", DiskFormat::Qcow2),
    (b"KDMV", DiskFormat::Vmdk),
    (b"# Disk DescriptorFile", DiskFormat::Vmdk),
    (b"vhdxfile", DiskFormat::Vhdx),
    (b"conectix", DiskFormat::Vhd),
];

/// An image that depends on the target file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DependentImage {
    pub path: PathBuf,
    /// The target is one of its extent files, not its backing file.
    pub(crate) has_part: bool,
}

/// The first image in `target`'s directory that depends on it. Unreadable images are skipped.
pub(crate) fn image_above(target: &Path) -> io::Result<Option<DependentImage>> {
    let target = target.canonicalize()?;
    let wanted = identity(&target.metadata()?);
    let Some(folder) = target.parent() else {
        return Ok(None);
    };
    let is_target = |name: &String| {
        folder
            .join(name)
            .metadata()
            .is_ok_and(|found| identity(&found) == wanted)
    };
    // Hyper-V images also identify their parent by id, so parse the target's own header.
    let base = open_image(&target).and_then(|(file, format)| hyperv_image(&file, format));
    let entries = nfs::as_owner(folder, || folder.read_dir().map(|all| Vec::from_iter(all.flatten())))?;
    for entry in entries {
        let path = entry.path();
        let is_other = entry
            .metadata()
            .is_ok_and(|found| found.is_file() && identity(&found) != wanted);
        let Some((file, format)) = is_other.then(|| open_image(&path)).flatten() else {
            continue;
        };
        let Some((below, parts)) = needs(&file, format, base.as_ref()) else {
            continue;
        };
        let has_part = parts.iter().any(is_target);
        let below = below.iter().find(|name| folder.join(name).exists());
        if has_part || below.is_some_and(is_target) {
            return Ok(Some(DependentImage { path, has_part }));
        }
    }
    Ok(None)
}

fn identity(found: &Metadata) -> (u64, u64) {
    (found.dev(), found.ino())
}

/// Opens a file that starts with an image's magic bytes.
fn open_image(path: &Path) -> Option<(File, DiskFormat)> {
    // The entry may have become a pipe since.
    let flags = OFlags::NONBLOCK.bits() as i32;
    let file = nfs::as_owner(path, || File::options().read(true).custom_flags(flags).open(path)).ok()?;
    let head = header::read_up_to(&file, 0, 32).ok()?;
    let (_, format) = BEGINNINGS.iter().find(|(beginning, _)| head.starts_with(beginning))?;
    Some((file, *format))
}

fn hyperv_image(file: &File, format: DiskFormat) -> Option<hyperv::Image> {
    if !matches!(format, DiskFormat::Vhd | DiskFormat::Vhdx) {
        return None;
    }
    let read = |offset: u64, length: usize| header::read_up_to(file, offset, length).map_err(HeaderError::Io);
    hyperv::parse(format, file.metadata().ok()?.len(), &read).ok()
}

/// The candidate names of an image's backing file, of which the first existing one counts, and the names of its extent files.
/// `base` is the parsed target, if that is a Hyper-V image.
fn needs(file: &File, format: DiskFormat, base: Option<&hyperv::Image>) -> Option<(Vec<String>, Vec<String>)> {
    if let Some(image) = hyperv_image(file, format) {
        return Some((image.names_below(base).to_vec(), Vec::new()));
    }
    let size = file.metadata().ok()?.len();
    let HeaderInfo { backing, parts, .. } = header::examine(file, size, format).ok()?;
    Some((
        backing.into_iter().map(|backing| backing.name).collect(),
        parts.into_iter().map(|part| part.name).collect(),
    ))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn who_stands_on_a_file_is_found_whatever_it_is_called() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        let mut overlay = vec![0; 1024];
        overlay[..4].copy_from_slice(b"QFI\xfb");
        overlay[7] = 3;
        overlay[8..16].copy_from_slice(&512_u64.to_be_bytes());
        overlay[19] = 8;
        overlay[23] = 16;
        overlay[103] = 104;
        overlay[512..520].copy_from_slice(b"web.base");
        let vmdk =
            "# Disk DescriptorFile\nversion=1\nCID=1\ncreateType=\"monolithicFlat\"\nRW 8 FLAT \"a-flat.vmdk\" 0\n";
        for (name, bytes) in [
            ("web.base", vec![1; 4096]),
            ("other.base", vec![1; 4096]),
            ("web.snap1", overlay),
            ("a-flat.vmdk", vec![0; 4096]),
            ("a.vmdk", vmdk.as_bytes().to_vec()),
        ] {
            std::fs::write(at(name), bytes).unwrap();
        }
        let above = |name: &str| {
            image_above(&at(name))
                .unwrap()
                .map(|above| (above.path, above.has_part))
        };
        assert_eq!(above("web.base"), Some((at("web.snap1"), false)));
        assert_eq!(above("a-flat.vmdk"), Some((at("a.vmdk"), true)));
        for free in ["other.base", "web.snap1", "a.vmdk"] {
            assert_eq!(above(free), None, "{free}");
        }
        // Through another path to the same file.
        std::os::unix::fs::symlink(at("web.base"), at("link")).unwrap();
        assert_eq!(above("link"), Some((at("web.snap1"), false)));
    }
}
