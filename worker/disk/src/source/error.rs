//! Errors while a disk is read.

use std::borrow::Cow;
use std::io;
use std::path::{Path, PathBuf};

use tresor_vocabulary::failure::Kind;

use super::{DiskFormat, FormatHint};
use crate::qemu::QemuError;

#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    #[error("{} does not exist", .0.display())]
    Missing(PathBuf),
    #[error("could not {operation} {}: permission denied", path.display())]
    Denied { operation: &'static str, path: PathBuf },
    #[error("{} is neither a file nor a block device", .0.display())]
    NotADisk(PathBuf),
    #[error("{} is empty", .0.display())]
    Empty(PathBuf),
    #[error("cannot use the NBD address {}: {why}", path.display())]
    Address { path: PathBuf, why: &'static str },
    /// Larger than a recipe can describe.
    #[error("{} has {size} bytes, but the largest possible disk has {max}", path.display())]
    TooLarge { path: PathBuf, size: u64, max: u64 },
    /// Another process writes to it.
    #[error("{} is in use: {why}", path.display())]
    InUse {
        path: PathBuf,
        /// How the writer was detected.
        why: Cow<'static, str>,
    },
    #[error("{} now ends at byte {at}, but had {size} bytes when it was opened", path.display())]
    Shrunk { path: PathBuf, at: u64, size: u64 },
    #[error("{} is not a valid {format} image: {why}", path.display())]
    Malformed {
        path: PathBuf,
        format: &'static str,
        why: String,
    },
    /// The image is truncated.
    #[error("{} is incomplete: at least {missing} bytes are missing at its end", path.display())]
    Cut {
        /// The image, or one of its extent files.
        path: PathBuf,
        /// How far its tables point beyond the end of the file, in bytes.
        missing: u64,
    },
    #[error("cannot read {}: {why}", path.display())]
    Unsupported {
        path: PathBuf,
        why: &'static str,
        remedy: Option<&'static str>,
    },
    /// No format was declared, and the file's first bytes do not look like a raw disk.
    #[error("{} would be stored as a raw disk, but begins like {likeness}", path.display())]
    Undeclared { path: PathBuf, likeness: FormatHint },
    /// An in-place restore to this disk began, and did not finish.
    #[error("{} is unfinished: a restore of point {point} began to write it at {since}", path.display())]
    Unfinished {
        path: PathBuf,
        point: String,
        since: String,
    },
    /// The image does not declare the format of its backing file.
    #[error("{} needs {base:?}, but does not name the format of that file", path.display())]
    UndeclaredBase {
        path: PathBuf,
        /// The backing file's name, as stored in the image.
        base: String,
    },
    /// The image refers to a file that may not be followed.
    #[error("{} refers to {refers_to:?}: {why}", path.display())]
    Reference {
        path: PathBuf,
        /// The other file's name, as stored in the image.
        refers_to: String,
        why: &'static str,
        /// Whether the caller may permit it (`allow_backing`).
        permissible: bool,
    },
    #[error("bytes {offset}+{length} are not inside a disk of {size} bytes")]
    Range { offset: u64, length: u64, size: u64 },
    #[error("could not {operation} {}", path.display())]
    Io {
        operation: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("could not read image {}", path.display())]
    Qemu { path: PathBuf, source: QemuError },
}

impl SourceError {
    pub fn kind(&self) -> Kind {
        match self {
            Self::Missing { .. } => Kind::Missing,
            Self::Denied { .. } => Kind::Denied,
            Self::NotADisk { .. }
            | Self::Address { .. }
            | Self::Empty { .. }
            | Self::TooLarge { .. }
            | Self::Reference { .. }
            | Self::Undeclared { .. }
            | Self::UndeclaredBase { .. } => Kind::Invalid,
            Self::InUse { .. } | Self::Unfinished { .. } => Kind::Fenced,
            Self::Shrunk { .. } | Self::Malformed { .. } | Self::Cut { .. } => Kind::Corrupt,
            Self::Unsupported { .. } => Kind::Unsupported,
            Self::Range { .. } => Kind::Bug,
            Self::Io { source, .. } => io_kind(source),
            Self::Qemu { source, .. } => source.kind(),
        }
    }

    pub fn hint(&self) -> Option<&'static str> {
        match self {
            Self::InUse { .. } => {
                Some("stop the VM, back up a snapshot of the disk, or use --allow-live, which marks the point as live")
            }
            Self::Shrunk { .. } => {
                Some("another program shortened the file during the backup; stop that program and back up again")
            }
            Self::Denied { .. } => {
                Some("run the command as a user who may read the disk; for NFS, a service needs `tresor setup --nfs`")
            }
            Self::Reference { permissible: true, .. } => Some("use --allow-backing if you trust the image"),
            Self::Malformed { .. } => {
                // Do not suggest to store it as a raw disk. With an incomplete image, that gives a backup that nobody can use.
                Some(
                    "check that it was copied completely, and compare it with the original; `qemu-img info IMAGE` shows which format QEMU sees",
                )
            }
            Self::Cut { .. } => Some("copy it again, and compare its size with that of the original"),
            Self::Unsupported { remedy, .. } => *remedy,
            Self::Undeclared { likeness, .. } => Some(likeness.advice()),
            Self::UndeclaredBase { .. } => Some(
                "write the format into the image while no VM uses it: `qemu-img rebase -u -b BASE -F FORMAT IMAGE`, with BASE exactly as in the image (without -b the image would lose its base)",
            ),
            Self::Unfinished { .. } => {
                Some("restore it again: `tresor restore POINT --to PATH --in-place` goes on where it ended")
            }
            Self::Qemu { source, .. } => source.hint(),
            _ => None,
        }
    }

    /// The option of `tresor backup` and `tresor item protect` that resolves this error.
    pub fn option(&self) -> Option<&'static str> {
        match self {
            Self::InUse { .. } => Some("--allow-live"),
            Self::Reference { permissible: true, .. } => Some("--allow-backing"),
            Self::Undeclared { likeness, .. } => Some(match likeness {
                FormatHint::Image(DiskFormat::Qcow2) => "--source-format qcow2",
                FormatHint::Image(DiskFormat::Vhd | DiskFormat::VhdFixed) => "--source-format vhd",
                FormatHint::Image(DiskFormat::Vdi) => "--source-format vdi",
                FormatHint::Image(DiskFormat::Vhdx) => "--source-format vhdx",
                FormatHint::Image(DiskFormat::Vmdk) => "--source-format vmdk",
                _ => "--source-format raw",
            }),
            _ => None,
        }
    }

    pub fn from_io(operation: &'static str, path: &Path, source: io::Error) -> Self {
        let path = path.to_owned();
        match source.kind() {
            io::ErrorKind::NotFound => Self::Missing(path),
            io::ErrorKind::PermissionDenied => Self::Denied { operation, path },
            _ => Self::Io {
                operation,
                path,
                source,
            },
        }
    }
}

/// Classifies an operating system error by its remedy.
pub fn io_kind(error: &io::Error) -> Kind {
    match error.kind() {
        io::ErrorKind::FileTooLarge => Kind::Full,
        io::ErrorKind::AlreadyExists | io::ErrorKind::InvalidInput | io::ErrorKind::InvalidFilename => Kind::Invalid,
        io::ErrorKind::ResourceBusy => Kind::Fenced,
        _ => Kind::of_system(error).unwrap_or(Kind::Retry),
    }
}
