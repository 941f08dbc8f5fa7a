//! Errors of a job.

use std::error::Error;
use std::fmt;

use tresor_vocabulary::failure::Kind;
use tresor_worker_disk::sink::SinkError;
use tresor_worker_disk::source::SourceError;

use crate::control::ControlError;
use crate::home::HomeError;
use crate::index::OpenError;

#[derive(Debug, thiserror::Error)]
pub enum WorkerError {
    #[error(transparent)]
    Storage(#[from] tresor_storage::Error),
    #[error("could not read disk {disk}")]
    Source { disk: String, source: SourceError },
    #[error("could not write disk {disk}")]
    Sink { disk: String, source: SinkError },
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error(transparent)]
    Home(#[from] HomeError),
    /// An error of a crate that builds on the pipelines. [`Self::component`] returns it by its type.
    #[error(transparent)]
    Component(ComponentError),
    #[error("disk {disk} changed while it was read: {why}")]
    Changed { disk: String, why: String },
    #[error("could not start threads: {0}")]
    Threads(String),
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

/// The storage error without its `While` context.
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

/// Implements `From<$kind>` for `$to` by converting through `$through`.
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
