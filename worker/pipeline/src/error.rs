//! Errors of a job.

use std::error::Error;
use std::fmt;

use tresor_vocabulary::failure::Kind;

use crate::control::ControlError;
use crate::home::HomeError;
use crate::index::OpenError;
use crate::sink::SinkError;
use crate::source::SourceError;

/// Why a job failed.
#[derive(Debug, thiserror::Error)]
pub enum WorkerError {
    /// The store or what is in it.
    #[error(transparent)]
    Storage(#[from] tresor_storage::Error),
    /// The disk that is read.
    #[error("could not read disk {disk}")]
    Source {
        /// Its name.
        disk: String,
        /// What happened.
        source: SourceError,
    },
    /// The disk that is written.
    #[error("could not write disk {disk}")]
    Sink {
        /// Its name.
        disk: String,
        /// What happened.
        source: SinkError,
    },
    /// Who decides.
    #[error(transparent)]
    Control(#[from] ControlError),
    /// The home and its vaults.
    #[error(transparent)]
    Home(#[from] HomeError),
    /// An error of a crate that builds on the pipelines. [`Self::component`] returns it by its type.
    #[error(transparent)]
    Component(ComponentError),
    /// The disk was written to while it was read.
    #[error("disk {disk} changed while it was read: {why}")]
    Changed {
        /// Its name.
        disk: String,
        /// How that is known.
        why: String,
    },
    /// The system gives no more threads.
    #[error("could not start threads: {0}")]
    Threads(String),
    /// Told to stop.
    #[error("interrupted")]
    Interrupted,
}

/// The error of a component, such as the hypervisor or garbage collection. It passes through the pipelines, which do not know its type.
#[derive(Debug)]
pub struct ComponentError {
    kind: Kind,
    error: Box<dyn Error + Send + Sync>,
}

impl fmt::Display for ComponentError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.error.fmt(f)
    }
}

impl Error for ComponentError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.error.source()
    }
}

impl WorkerError {
    /// What helps.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Storage(e) => e.kind(),
            Self::Source { source, .. } => source.kind(),
            Self::Sink { source, .. } => source.kind(),
            Self::Control(e) => e.kind(),
            Self::Home(e) => e.kind(),
            Self::Component(e) => e.kind,
            Self::Changed { .. } => Kind::Invalid,
            Self::Threads(_) | Self::Interrupted => Kind::Retry,
        }
    }

    /// Wraps the error of a component.
    pub fn of_component(kind: Kind, error: impl Error + Send + Sync + 'static) -> Self {
        let error = Box::new(error);
        Self::Component(ComponentError { kind, error })
    }

    /// The wrapped error of a component, if it has this type.
    pub fn component<E: Error + 'static>(&self) -> Option<&E> {
        match self {
            Self::Component(component) => component.error.downcast_ref(),
            _ => None,
        }
    }

    pub fn sink(disk: &str, source: SinkError) -> Self {
        Self::Sink {
            disk: disk.to_owned(),
            source,
        }
    }
}

/// What went wrong in the storage, without what was being done.
pub fn cause(error: &tresor_storage::Error) -> &tresor_storage::Error {
    match error {
        tresor_storage::Error::While(_, source) => cause(source),
        error => error,
    }
}

impl From<OpenError> for WorkerError {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::Files(error) => Self::Control(error),
            OpenError::Storage(error) => Self::Storage(error),
        }
    }
}

/// Errors that become one of `$to` as another one that does.
#[macro_export]
macro_rules! from_through {
    ($to:ty, $through:ty: $($kind:ty),+) => {$(
        impl From<$kind> for $to {
            fn from(error: $kind) -> Self {
                <$through>::from(error).into()
            }
        }
    )+};
}
pub use from_through;

from_through!(WorkerError, tresor_storage::Error: tresor_storage::FormatError, tresor_storage::keys::KeyError);
