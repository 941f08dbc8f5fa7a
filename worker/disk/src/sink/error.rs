//! Errors while a disk is written.

use std::borrow::Cow;
use std::io;
use std::path::{Path, PathBuf};

use tresor_vocabulary::failure::Kind;

use crate::qemu::QemuError;
use crate::source::{DiskFormat, ENCRYPTED, SourceError, io_kind};

/// Why a disk could not be written.
#[derive(Debug, thiserror::Error)]
pub enum SinkError {
    /// There is something at the target already.
    #[error("{} exists", .0.display())]
    Exists(PathBuf),
    /// The target is not there.
    #[error("{} does not exist", .0.display())]
    Missing(PathBuf),
    /// The folder of a new target is not there.
    #[error("{} does not exist", .0.display())]
    NoFolder(PathBuf),
    /// No permission.
    #[error("could not {operation} {}: permission denied", path.display())]
    Denied {
        /// `create`, `write`, …
        operation: &'static str,
        /// The target.
        path: PathBuf,
    },
    /// Nobody can write there; or this process cannot, because its unit or container shows it the folder read-only.
    #[error("could not {operation} {}: the file system is read-only", path.display())]
    ReadOnly {
        /// `create`, `write`, …
        operation: &'static str,
        /// The target.
        path: PathBuf,
    },
    /// No space.
    #[error("could not {operation} {}: no space left", path.display())]
    Full {
        /// `write`, …
        operation: &'static str,
        /// The target.
        path: PathBuf,
    },
    /// Less space than will be written.
    #[error("{} has too little space: the restore writes {need} bytes there, but only {free} are free", path.display())]
    NoRoom {
        /// The target.
        path: PathBuf,
        /// The bytes to write, including those of other disks on the same file system.
        need: u64,
        /// What is free there, bytes.
        free: u64,
    },
    /// A folder, socket or pipe.
    #[error("{} is neither a file nor a block device", .0.display())]
    NotADisk(PathBuf),
    /// Somebody else uses it.
    #[error("{} is in use: {why}", path.display())]
    InUse {
        /// The target.
        path: PathBuf,
        /// How that is known.
        why: Cow<'static, str>,
    },
    /// Other images need what is there.
    #[error("{} {} {}", above.display(), if *is_part { "consists of" } else { "needs" }, path.display())]
    Below {
        /// The target.
        path: PathBuf,
        /// One of these images.
        above: PathBuf,
        /// The target is a part of it.
        is_part: bool,
    },
    /// It is read, and cannot be changed.
    #[error("cannot write to {} in place: {why}", path.display())]
    NotWritable {
        /// The target.
        path: PathBuf,
        /// Why.
        why: &'static str,
    },
    /// The target is not of the disk's size.
    #[error("{} has {have} bytes, but the disk has {need}", path.display())]
    Size {
        /// The target.
        path: PathBuf,
        /// Its bytes.
        have: u64,
        /// Bytes of the disk.
        need: u64,
    },
    /// The format cannot hold this disk, or the target cannot have this format.
    #[error("{} cannot have the format {format}: {why}", path.display())]
    Unsupported {
        /// The target.
        path: PathBuf,
        /// The format.
        format: &'static str,
        /// Why.
        why: &'static str,
    },
    /// By its name it would be something else.
    #[error("{} has the name of {what}, which chooses no format; the formats are {}", path.display(), DiskFormat::names())]
    OtherFormat {
        /// The target.
        path: PathBuf,
        /// What a file of this name is taken for.
        what: &'static str,
    },
    /// A range outside the disk was to be written.
    #[error("bytes {offset}+{length} are not inside a disk of {size} bytes")]
    Range {
        /// Where it starts.
        offset: u64,
        /// How long it is.
        length: u64,
        /// Size of the disk.
        size: u64,
    },
    /// It was finished before.
    #[error("{} is finished", .0.display())]
    Finished(PathBuf),
    /// The image that is there cannot be written to.
    #[error("could not open the target")]
    Image {
        /// What is wrong with it.
        source: Box<SourceError>,
    },
    /// The operating system.
    #[error("could not {operation} {}", path.display())]
    Io {
        /// `write`, …
        operation: &'static str,
        /// The target.
        path: PathBuf,
        /// What it said.
        source: io::Error,
    },
    /// The program that writes the image.
    #[error("could not write image {}", path.display())]
    Qemu {
        /// The target.
        path: PathBuf,
        /// What went wrong.
        source: QemuError,
    },
}

impl SinkError {
    /// What helps.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Exists(_)
            | Self::NotADisk(_)
            | Self::Size { .. }
            | Self::Below { .. }
            | Self::NotWritable { .. }
            | Self::Unsupported { .. }
            | Self::OtherFormat { .. } => Kind::Invalid,
            Self::Missing { .. } | Self::NoFolder(_) => Kind::Missing,
            Self::Denied { .. } | Self::ReadOnly { .. } => Kind::Denied,
            Self::Full { .. } | Self::NoRoom { .. } => Kind::Full,
            Self::InUse { .. } => Kind::Fenced,
            Self::Range { .. } | Self::Finished(_) => Kind::Bug,
            Self::Io { source, .. } => io_kind(source),
            Self::Qemu { source, .. } => source.kind(),
            Self::Image { source } => source.kind(),
        }
    }

    /// What a person can do.
    pub fn hint(&self) -> Option<&'static str> {
        match self {
            Self::Exists(_) => Some("use --overwrite to replace it, or --in-place to write only the differences"),
            Self::Missing { .. } => Some("leave out --in-place to make a new file"),
            Self::NoFolder(_) => Some("make the folder, or name another target"),
            Self::Denied { .. } => Some("run the command as a user who may write there"),
            Self::ReadOnly { .. } => Some(
                "a service may write only to its home; restore there, or name the folder in its drop-in restore-here.conf (in Kubernetes: workers.restorePaths)",
            ),
            Self::Full { .. } | Self::NoRoom { .. } => Some("free space at the target, or restore elsewhere"),
            Self::InUse { .. } => Some("stop the machine, or unmount the device first"),
            Self::Below { is_part: false, .. } => Some(
                "restore to the newest image of the chain or to another file; move images that nobody needs to another folder",
            ),
            Self::Below { is_part: true, .. } => Some("restore to the image itself, or to another file"),
            Self::NotWritable { .. } => Some("use --overwrite to replace it, or restore to another file"),
            Self::OtherFormat { .. } => {
                Some("choose one with --format, or with a name that ends with .raw, .qcow2, .vhdx, .vhd or .vmdk")
            }
            Self::Size { .. } => Some("restore to a target of the disk's size, or to a new file"),
            Self::Qemu { source, .. } => source.hint(),
            Self::Image { source } if matches!(**source, SourceError::Unsupported { why: ENCRYPTED, .. }) => Some(
                "restore to a new file, and copy that into the image with `qemu-img convert -n` and the image's secret",
            ),
            // The remedies of the source are about backups.
            Self::Image { source } if matches!(**source, SourceError::Cut { .. } | SourceError::Unsupported { .. }) => {
                Some("use --overwrite instead of --in-place")
            }
            Self::Image { source } => source.hint(),
            _ => None,
        }
    }

    pub fn from_io(operation: &'static str, path: &Path, source: io::Error) -> Self {
        let path = path.to_owned();
        match source.kind() {
            io::ErrorKind::NotFound => Self::Missing(path),
            io::ErrorKind::AlreadyExists => Self::Exists(path),
            io::ErrorKind::PermissionDenied => Self::Denied { operation, path },
            io::ErrorKind::ReadOnlyFilesystem => Self::ReadOnly { operation, path },
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::Full { operation, path },
            io::ErrorKind::ResourceBusy => Self::InUse {
                path,
                why: "the system says that it is busy".into(),
            },
            _ => Self::Io {
                operation,
                path,
                source,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_may_not_write_because_of_its_unit_is_told_what_to_do() {
        let refused = io::Error::from(io::ErrorKind::ReadOnlyFilesystem);
        let error = SinkError::from_io("create", Path::new("/tmp/web.raw"), refused);
        assert_eq!(error.kind(), Kind::Denied);
        assert_eq!(
            error.to_string(),
            "could not create /tmp/web.raw: the file system is read-only"
        );
        assert!(error.hint().is_some_and(|hint| hint.contains("restore-here.conf")));
    }
}
