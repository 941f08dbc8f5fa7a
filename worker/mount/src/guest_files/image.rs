//! Finds the boot image that reads guest file systems. It ships in a separate package.

use std::io;
use std::path::{Path, PathBuf};

use super::error::FilesError;
use super::vm;

/// Where the package installs the image.
const FOLDER: &str = "/usr/lib/tresor/files-image";
/// Overrides the directory, for example with the output of `make files-image`.
const VARIABLE: &str = "TRESOR_FILES_IMAGE";

/// A kernel and its initrd.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Image {
    pub(super) kernel: PathBuf,
    pub(super) tools: PathBuf,
}

/// Finds the image and QEMU on this host. This also serves as a check long before a file-level restore is needed.
pub fn image() -> Result<Image, FilesError> {
    let folder = std::env::var_os(VARIABLE).map_or_else(|| PathBuf::from(FOLDER), PathBuf::from);
    let image = Image::in_folder(&folder).ok_or(FilesError::NoImage)?;
    vm::program()?;
    Ok(image)
}

impl Image {
    /// The image in a directory. None if one of its files is missing.
    pub fn in_folder(folder: &Path) -> Option<Self> {
        let image = Self {
            kernel: folder.join("vmlinuz"),
            tools: folder.join("initrd"),
        };
        (image.kernel.is_file() && image.tools.is_file()).then_some(image)
    }

    /// Copies the image into a directory, for a user who may be unable to read the original.
    pub(super) fn copied(&self, folder: &Path) -> io::Result<Self> {
        let copy = Self {
            kernel: folder.join("vmlinuz"),
            tools: folder.join("initrd"),
        };
        std::fs::copy(&self.kernel, &copy.kernel)?;
        std::fs::copy(&self.tools, &copy.tools)?;
        Ok(copy)
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn half_an_image_is_none() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("vmlinuz"), "").unwrap();
        assert_eq!(Image::in_folder(folder.path()), None);
        std::fs::write(folder.path().join("initrd"), "").unwrap();
        assert!(Image::in_folder(folder.path()).is_some());
    }
}
