//! Errors that keep an agent from starting.

use std::path::PathBuf;

use tresor_vocabulary::failure::Kind;

use crate::control::ControlError;

/// Why an agent does not start. Once it runs it ends only when it is told to: a coordinator that is away is waited for.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// Its folder cannot be used, or another process of this machine has it.
    #[error("could not use directory {} for the worker", path.display())]
    Folder {
        /// The folder.
        path: PathBuf,
        /// What is wrong with it.
        source: ControlError,
    },
    /// It may run no jobs.
    #[error("a worker runs 1 to {max} jobs at a time, not {permits}")]
    Permits {
        /// As configured.
        permits: u32,
        /// The bound.
        max: u32,
    },
    /// It cannot answer other workers.
    #[error("could not answer other workers")]
    Slots(#[source] crate::slots::ServeError),
}

impl AgentError {
    /// What helps.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Folder { source, .. } => source.kind(),
            Self::Permits { .. } | Self::Slots(_) => Kind::Invalid,
        }
    }
}
