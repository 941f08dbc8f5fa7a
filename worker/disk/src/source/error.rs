//! Errors while a disk is read.

use std::borrow::Cow;
use std::io;
use std::path::{Path, PathBuf};

use tresor_vocabulary::failure::Kind;

use super::{DiskFormat, Likeness};
use crate::qemu::QemuError;

/// Why a disk could not be read.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    /// There is no such file.
    #[error("{} does not exist", .0.display())]
    Missing(PathBuf),
    /// No permission.
    #[error("could not {operation} {}: permission denied", path.display())]
    Denied {
        /// `open`, `read`, …
        operation: &'static str,
        /// The file.
        path: PathBuf,
    },
    /// A folder, socket or pipe.
    #[error("{} is neither a file nor a block device", .0.display())]
    NotADisk(PathBuf),
    /// It has no bytes.
    #[error("{} is empty", .0.display())]
    Empty(PathBuf),
    /// Larger than a recipe can name.
    #[error("{} has {size} bytes, but the largest possible disk has {max}", path.display())]
    TooLarge {
        /// The path.
        path: PathBuf,
        /// Bytes of it.
        size: u64,
        /// The bound.
        max: u64,
    },
    /// Somebody writes to it.
    #[error("{} is in use: {why}", path.display())]
    InUse {
        /// The file or device.
        path: PathBuf,
        /// How that is known.
        why: Cow<'static, str>,
    },
    /// The file became shorter than it was when it was opened.
    #[error("{} now ends at byte {at}, but had {size} bytes when it was opened", path.display())]
    Shrunk {
        /// The file.
        path: PathBuf,
        /// Where a read found its end.
        at: u64,
        /// Its size when it was opened.
        size: u64,
    },
    /// Not an image of its format, or a damaged one.
    #[error("{} is not a valid {format} image: {why}", path.display())]
    Malformed {
        /// The image.
        path: PathBuf,
        /// As which it was read.
        format: &'static str,
        /// What is wrong.
        why: String,
    },
    /// The end of the image is missing.
    #[error("{} is incomplete: at least {missing} bytes are missing at its end", path.display())]
    Cut {
        /// The image, or a part of it.
        path: PathBuf,
        /// Bytes that its tables refer to behind its end.
        missing: u64,
    },
    /// A form of image that is not read.
    #[error("cannot read {}: {why}", path.display())]
    Unsupported {
        /// The image.
        path: PathBuf,
        /// What it is.
        why: &'static str,
        /// What a person can do about it.
        remedy: Option<&'static str>,
    },
    /// Nothing says how to read the file, and it begins like something else than a disk.
    #[error("{} would be stored as a raw disk, but begins like {likeness}", path.display())]
    Undeclared {
        /// The file.
        path: PathBuf,
        /// What it begins like.
        likeness: Likeness,
    },
    /// A restore in place has begun to write it, and did not finish.
    #[error("{} is unfinished: a restore of point {point} began to write it at {since}", path.display())]
    Unfinished {
        /// The disk.
        path: PathBuf,
        /// What it was to become.
        point: String,
        /// When that began.
        since: String,
    },
    /// The image does not say how the one below it is to be read.
    #[error("{} needs {base:?}, but does not name the format of that file", path.display())]
    UndeclaredBase {
        /// The image.
        path: PathBuf,
        /// The image below as this one names it.
        base: String,
    },
    /// The image names another file that it may not name.
    #[error("{} refers to {refers_to:?}: {why}", path.display())]
    Reference {
        /// The image.
        path: PathBuf,
        /// The other file as the image has it.
        refers_to: String,
        /// Why it is not followed.
        why: &'static str,
        /// Whether the caller may permit it (`allow_backing`).
        permissible: bool,
    },
    /// A range outside the disk was asked for.
    #[error("bytes {offset}+{length} are not inside a disk of {size} bytes")]
    Range {
        /// Where it starts.
        offset: u64,
        /// How long it is.
        length: u64,
        /// Size of the disk.
        size: u64,
    },
    /// The operating system.
    #[error("could not {operation} {}", path.display())]
    Io {
        /// `read`, …
        operation: &'static str,
        /// The file.
        path: PathBuf,
        /// What it said.
        source: io::Error,
    },
    /// The program that reads the image.
    #[error("could not read image {}", path.display())]
    Qemu {
        /// The image.
        path: PathBuf,
        /// What went wrong.
        source: QemuError,
    },
}

impl SourceError {
    /// What helps.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Missing { .. } => Kind::Missing,
            Self::Denied { .. } => Kind::Denied,
            Self::NotADisk { .. }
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

    /// What a person can do.
    pub fn hint(&self) -> Option<&'static str> {
        match self {
            Self::InUse { .. } => Some(
                "stop the machine, back up a snapshot of the disk, or use --allow-live, which marks the point as live",
            ),
            Self::Shrunk { .. } => {
                Some("another program shortened the file during the backup; stop that program and back up again")
            }
            Self::Denied { .. } => Some("run the command as a user who may read the disk"),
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
                "write the format into the image while no machine uses it: `qemu-img rebase -u -b BASE -F FORMAT IMAGE`, with BASE exactly as in the image (without -b the image would lose its base)",
            ),
            Self::Unfinished { .. } => {
                Some("restore it again: `tresor restore POINT --to PATH --in-place` goes on where it ended")
            }
            Self::Qemu { source, .. } => source.hint(),
            _ => None,
        }
    }

    /// The option of `tresor backup` and `tresor item protect` with which a person can answer.
    pub fn option(&self) -> Option<&'static str> {
        match self {
            Self::InUse { .. } => Some("--allow-live"),
            Self::Reference { permissible: true, .. } => Some("--allow-backing"),
            Self::Undeclared { likeness, .. } => Some(match likeness {
                Likeness::Image(DiskFormat::Qcow2) => "--source-format qcow2",
                Likeness::Image(DiskFormat::Vhd | DiskFormat::VhdFixed) => "--source-format vhd",
                Likeness::Image(DiskFormat::Vdi) => "--source-format vdi",
                Likeness::Image(DiskFormat::Vhdx) => "--source-format vhdx",
                Likeness::Image(DiskFormat::Vmdk) => "--source-format vmdk",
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

/// What helps against an error of the operating system.
pub fn io_kind(error: &io::Error) -> Kind {
    match error.kind() {
        io::ErrorKind::FileTooLarge => Kind::Full,
        io::ErrorKind::AlreadyExists | io::ErrorKind::InvalidInput | io::ErrorKind::InvalidFilename => Kind::Invalid,
        io::ErrorKind::ResourceBusy => Kind::Fenced,
        _ => Kind::of_system(error).unwrap_or(Kind::Retry),
    }
}
