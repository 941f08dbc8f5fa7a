//! Errors of file-level restore.

use std::io;

use tresor_vocabulary::failure::Kind;
use tresor_worker_disk::qemu::QemuError;
use tresor_worker_pipeline::error::WorkerError;

use super::path::{GuestPath, PathError};
use super::wire::ProtocolError;

#[derive(Debug, thiserror::Error)]
pub enum FilesError {
    #[error("the image that reads guest files is not installed")]
    NoImage,
    #[error(transparent)]
    Qemu(#[from] QemuError),
    /// The image did not boot, or has exited.
    #[error("the image that reads the files has ended{}", said(.0))]
    Ended(String),
    #[error("the image that reads the files does not answer")]
    Silent,
    #[error(transparent)]
    ProtocolError(#[from] ProtocolError),
    #[error("the point has {0} disks, and files can be read of {most} at most", most = super::DISKS_MAX)]
    Disks(usize),
    #[error("the point has no disk or volume {0}")]
    Volume(String),
    #[error(transparent)]
    Path(#[from] PathError),
    #[error("there is no {0} at this point")]
    Missing(GuestPath),
    #[error("{0} is no file")]
    NoFile(GuestPath),
    #[error("the links on the way to {0} lead in a circle")]
    Circle(GuestPath),
    #[error("some files could not be read: {0}")]
    Incomplete(String),
    /// The contents are in a cloud, or in a Windows format that the image does not know.
    #[error("only Windows can read {0}")]
    OnlyWindows(String),
    #[error("{0} exists")]
    Exists(String),
    #[error("the archive has a file outside of its directory: {0}")]
    Outside(String),
    #[error("{folder} has too little space: the files take {need} bytes, but only {free} are free")]
    Full {
        folder: String,
        /// Bytes allocated in the guest's file system.
        need: u64,
        free: u64,
    },
    #[error("could not write {path}")]
    Write {
        /// Escaped for display.
        path: String,
        source: io::Error,
    },
    /// An I/O error of this host while it runs the image.
    #[error("could not prepare to read files")]
    Host(#[from] io::Error),
    /// The job that opens the point has not started on this worker, or has ended.
    #[error("the worker does not have the point open")]
    NotOpen,
    #[error("the worker that has the files does not answer: {0}")]
    Unreachable(String),
    /// An error from the worker that has the point open.
    #[error("{message}")]
    Worker {
        kind: Kind,
        message: String,
        /// Usually empty.
        hint: String,
    },
}

/// The image's last console line, after a colon.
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
    pub fn kind(&self) -> Kind {
        match self {
            Self::NoImage | Self::Missing(_) | Self::Volume(_) => Kind::Missing,
            Self::Qemu(error) => error.kind(),
            Self::Ended(_) | Self::Silent | Self::NotOpen | Self::Unreachable(_) => Kind::Retry,
            Self::Incomplete(_) | Self::OnlyWindows(_) => Kind::Corrupt,
            Self::Full { .. } => Kind::Full,
            Self::Write { source, .. } | Self::Host(source) => tresor_worker_disk::source::io_kind(source),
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

    /// Whether the cause is on this host, rather than in the point or in the worker that serves its files.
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

    pub fn hint(&self) -> Option<&str> {
        match self {
            Self::NoImage => Some("install the package tresor-files-image; `make files-image` builds it"),
            Self::Qemu(error) => error.hint(),
            Self::Volume(_) => Some("`tresor files volumes POINT` lists them"),
            Self::Full { .. } => {
                Some("free space there, or use another directory; `tresor files tar` does not look at the space")
            }
            Self::Exists(_) => Some("use --overwrite, or another directory"),
            Self::Incomplete(_) => Some("`tresor vault verify` says whether the backup is damaged"),
            Self::OnlyWindows(_) => Some(
                "look in the cloud of their owner, or start the VM from this point: `tresor restore --help` has --start-now",
            ),
            Self::Worker { hint, .. } => Some(hint.as_str()).filter(|hint| !hint.is_empty()),
            _ => None,
        }
    }
}
