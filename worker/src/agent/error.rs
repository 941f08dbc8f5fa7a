//! Errors that keep an agent from starting, or end an ephemeral one.

use std::path::PathBuf;

use tresor_vocabulary::failure::Kind;
use tresor_worker_pipeline::control::ControlError;

/// Why an agent cannot start. A running agent ends only on request, and waits for unreachable coordinators.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// The worker's directory is unusable, or another process has locked it.
    #[error("could not use directory {} for the worker", path.display())]
    Folder {
        /// The worker's directory.
        path: PathBuf,
        /// The I/O or lock error.
        source: ControlError,
    },
    /// The number of permits is out of range.
    #[error("a worker runs 1 to {max} jobs at a time, not {permits}")]
    Permits {
        /// The configured number.
        permits: u32,
        /// The highest allowed number.
        max: u32,
    },
    /// The server for other workers cannot start.
    #[error("could not answer other workers")]
    Slots(#[source] tresor_worker_peers::slots::ServeError),
    /// An ephemeral worker has not reached the cluster for so long that it was removed.
    #[error(
        "the cluster has not answered this ephemeral worker for ten minutes; start it again, so that it joins anew"
    )]
    Forgotten,
}

impl AgentError {
    /// Classifies the error by its remedy.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Folder { source, .. } => source.kind(),
            Self::Permits { .. } | Self::Slots(_) => Kind::Invalid,
            Self::Forgotten => Kind::Retry,
        }
    }
}
