//! Errors while a disk is written.

use std::borrow::Cow;
use std::io;
use std::path::{Path, PathBuf};

use tresor_vocabulary::failure::Kind;

use crate::qemu::QemuError;
use crate::source::{DiskFormat, ENCRYPTED, SourceError, io_kind};

#[derive(Debug, thiserror::Error)]
pub enum SinkError {
    #[error("{} exists", .0.display())]
    Exists(PathBuf),
    #[error("{} does not exist", .0.display())]
    Missing(PathBuf),
    /// The directory of a new target does not exist.
    #[error("{} does not exist", .0.display())]
    NoFolder(PathBuf),
    #[error("could not {operation} {}: permission denied", path.display())]
    Denied { operation: &'static str, path: PathBuf },
    /// The file system is read-only, or is mounted read-only in this process's systemd unit or container.
    #[error("could not {operation} {}: the file system is read-only", path.display())]
    ReadOnly { operation: &'static str, path: PathBuf },
    #[error("could not {operation} {}: no space left", path.display())]
    Full { operation: &'static str, path: PathBuf },
    #[error("{} has too little space: the restore writes {need} bytes there, but only {free} are free", path.display())]
    NoRoom {
        path: PathBuf,
        /// The bytes to write, including those of other disks on the same file system.
        need: u64,
        free: u64,
    },
    #[error("{} is neither a file nor a block device", .0.display())]
    NotADisk(PathBuf),
    #[error("{} is in use: {why}", path.display())]
    InUse {
        path: PathBuf,
        /// How the use was detected.
        why: Cow<'static, str>,
    },
    /// Other images depend on the target.
    #[error("{} {} {}", above.display(), if *is_part { "consists of" } else { "needs" }, path.display())]
    Below {
        path: PathBuf,
        above: PathBuf,
        /// The target is an extent file of `above`, not its backing file.
        is_part: bool,
    },
    /// The image can be read, but not modified.
    #[error("cannot write to {} in place: {why}", path.display())]
    NotWritable { path: PathBuf, why: &'static str },
    #[error("{} has {have} bytes, but the disk has {need}", path.display())]
    Size { path: PathBuf, have: u64, need: u64 },
    /// The format cannot hold this disk, or the target cannot have this format.
    #[error("{} cannot have the format {format}: {why}", path.display())]
    Unsupported {
        path: PathBuf,
        format: &'static str,
        why: &'static str,
    },
    /// The file's extension suggests a format that cannot be written.
    #[error("{} has the name of {what}, which chooses no format; the formats are {}", path.display(), DiskFormat::names())]
    OtherFormat { path: PathBuf, what: &'static str },
    #[error("bytes {offset}+{length} are not inside a disk of {size} bytes")]
    Range { offset: u64, length: u64, size: u64 },
    #[error("{} is finished", .0.display())]
    Finished(PathBuf),
    /// The existing image cannot be opened for writing.
    #[error("could not open the target")]
    Image { source: Box<SourceError> },
    #[error("could not {operation} {}", path.display())]
    Io {
        operation: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("could not write image {}", path.display())]
    Qemu { path: PathBuf, source: QemuError },
}

impl SinkError {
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

    pub fn hint(&self) -> Option<&'static str> {
        match self {
            Self::Exists(_) => Some("use --overwrite to replace it, or --in-place to write only the differences"),
            Self::Missing { .. } => Some("leave out --in-place to make a new file"),
            Self::NoFolder(_) => Some("make the directory, or name another target"),
            Self::Denied { .. } => Some(
                "run the command as a user who may write there; a service needs `tresor setup --restore-dir DIR`, and for NFS also --nfs",
            ),
            Self::ReadOnly { .. } => Some(
                "a service may write only to its home; allow the directory with `tresor setup --restore-dir DIR`, or in the drop-in restore-here.conf (in Kubernetes: workers.restorePaths)",
            ),
            Self::Full { .. } | Self::NoRoom { .. } => Some("free space at the target, or restore elsewhere"),
            Self::InUse { .. } => Some("stop the VM, or unmount the device first"),
            Self::Below { is_part: false, .. } => Some(
                "restore to the newest image of the chain or to another file; move images that nobody needs to another directory",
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
            // The source error's hints are about backups, so they do not fit here.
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
