//! Why files of a point cannot be had.

use std::io;

use tresor_vocabulary::failure::Kind;

use super::path::{GuestPath, PathError};
use super::wire::ProtocolError;
use crate::error::WorkerError;
use crate::qemu::QemuError;

/// Why files of a point cannot be had.
#[derive(Debug, thiserror::Error)]
pub enum FilesError {
    /// The package with the image is missing.
    #[error("files of recovery points are read by an image that is not installed")]
    NoImage,
    /// QEMU, which runs the image.
    #[error(transparent)]
    Qemu(#[from] QemuError),
    /// The image did not begin, or ended.
    #[error("the image that reads the files has ended{}", said(.0))]
    Ended(String),
    /// The image takes too long.
    #[error("the image that reads the files does not answer")]
    Silent,
    /// The image says something that cannot be.
    #[error(transparent)]
    ProtocolError(#[from] ProtocolError),
    /// It has more disks than the image takes.
    #[error("the point has {0} disks, and files can be read of {most} at most", most = super::DISKS_MAX)]
    Disks(usize),
    /// No disk or volume has that name.
    #[error("the point has no disk or volume {0}")]
    Volume(String),
    /// The path is none.
    #[error(transparent)]
    Path(#[from] PathError),
    /// There is no such file.
    #[error("there is no {0} at this point")]
    Missing(GuestPath),
    /// Only files have contents.
    #[error("{0} is no file")]
    NoFile(GuestPath),
    /// Links lead in a circle.
    #[error("the links on the way to {0} lead in a circle")]
    Circle(GuestPath),
    /// Some of what was asked for could not be read.
    #[error("some files could not be read: {0}")]
    Incomplete(String),
    /// Their contents are in a cloud, or in a form of Windows that the image does not know.
    #[error("only Windows can read {0}")]
    OnlyWindows(String),
    /// Something is there already.
    #[error("{0} exists")]
    Exists(String),
    /// The archive has a path that leads out of its folder.
    #[error("the archive has a file outside of its folder: {0}")]
    Outside(String),
    /// They do not fit here.
    #[error("{folder} has too little space: the files take {need} bytes, but only {free} are free")]
    Full {
        /// Where they were to be written.
        folder: String,
        /// What they take where they are, bytes.
        need: u64,
        /// What is free, bytes.
        free: u64,
    },
    /// A file cannot be written here.
    #[error("could not write {path}")]
    Write {
        /// Which, escaped.
        path: String,
        /// What the system said.
        source: io::Error,
    },
    /// Something of this host that the image needs.
    #[error("could not prepare to read files")]
    Host(#[from] io::Error),
    /// The job that opens the point has not begun there, or is over.
    #[error("the worker does not have the point open")]
    NotOpen,
    /// No worker answers there.
    #[error("the worker that has the files does not answer: {0}")]
    Unreachable(String),
    /// The worker that has the point said this.
    #[error("{message}")]
    Worker {
        /// What helps.
        kind: Kind,
        /// In words.
        message: String,
        /// What a person can do; mostly empty.
        hint: String,
    },
}

/// The last words of the image, behind a colon.
fn said(words: &str) -> String {
    match words.is_empty() {
        true => String::new(),
        false => format!(": {words}"),
    }
}

impl From<FilesError> for WorkerError {
    fn from(error: FilesError) -> Self {
        Self::of_component(error.kind(), error)
    }
}

impl FilesError {
    /// What helps.
    pub fn kind(&self) -> Kind {
        match self {
            Self::NoImage | Self::Missing(_) | Self::Volume(_) => Kind::Missing,
            Self::Qemu(error) => error.kind(),
            Self::Ended(_) | Self::Silent | Self::NotOpen | Self::Unreachable(_) => Kind::Retry,
            Self::Incomplete(_) | Self::OnlyWindows(_) => Kind::Corrupt,
            Self::Full { .. } => Kind::Full,
            Self::Write { source, .. } | Self::Host(source) => crate::source::io_kind(source),
            Self::Worker { kind, .. } => *kind,
            Self::ProtocolError(_)
            | Self::Disks(_)
            | Self::Path(_)
            | Self::NoFile(_)
            | Self::Circle(_)
            | Self::Exists(_)
            | Self::Outside(_) => Kind::Invalid,
        }
    }

    /// Whether it is about this host, and neither about the point nor about whoever hands its files over.
    pub fn is_of_machine(&self) -> bool {
        matches!(
            self,
            Self::NoImage
                | Self::Qemu(_)
                | Self::Ended(_)
                | Self::Silent
                | Self::Full { .. }
                | Self::Write { .. }
                | Self::Host(_)
        )
    }

    /// What a person can do.
    pub fn hint(&self) -> Option<&str> {
        match self {
            Self::NoImage => Some("install the package tresor-files-image; `make files-image` builds it"),
            Self::Qemu(error) => error.hint(),
            Self::Volume(_) => Some("`tresor files volumes POINT` lists them"),
            Self::Full { .. } => {
                Some("free space there, or use another folder; `tresor files tar` does not look at the space")
            }
            Self::Exists(_) => Some("use --overwrite, or another folder"),
            Self::Incomplete(_) => Some("`tresor vault verify` says whether the backup is damaged"),
            Self::OnlyWindows(_) => Some(
                "look in the cloud of their owner, or start the machine from this point: `tresor restore --help` has --start-now",
            ),
            Self::Worker { hint, .. } => Some(hint.as_str()).filter(|hint| !hint.is_empty()),
            _ => None,
        }
    }
}
