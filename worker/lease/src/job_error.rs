//! Errors that end an attempt.

use tresor_vocabulary::failure::Kind;
use tresor_worker_pipeline::control::ControlError;
use tresor_worker_pipeline::error::{WorkerError, from_through};

use super::port::CallError;

#[derive(Debug, thiserror::Error)]
#[error("no coordinator has sent the list of index slots yet")]
pub struct NoMap;

#[derive(Debug, thiserror::Error)]
pub enum JobError {
    #[error(transparent)]
    Worker(#[from] WorkerError),
    #[error("this worker cannot use the lease: {0}")]
    Lease(String),
    #[error("could not {doing}, because the cluster refused: {why}")]
    Refused {
        doing: &'static str,
        kind: Kind,
        why: String,
        /// What to do; may be empty.
        hint: String,
    },
    #[error(transparent)]
    NoMap(#[from] NoMap),
    #[error("could not {doing}")]
    Call { doing: &'static str, source: CallError },
    #[error("the vault header at {url} has the BLAKE3 hash {found}, but the cluster expects {expected}")]
    Header {
        url: String,
        expected: String,
        found: String,
    },
    #[error("the vault at {url} was made earlier, and {what}")]
    NotAsMade { url: String, what: String },
    #[error("{url} contains vault {found}, not {expected}")]
    OtherVault {
        url: String,
        expected: String,
        found: String,
    },
    #[error("point {point} is damaged: {what}")]
    Damaged { point: String, what: String },
    #[error("the vault has {0} of a newer version")]
    Newer(String),
    #[error("the vault has catalogue {there} of this cluster, which is newer than this lease ({ours})")]
    LaterCatalogue { there: u64, ours: u64 },
    #[error("the store at {0} does not answer")]
    Slow(String),
    #[error("cannot reach the store at {url}: {why}")]
    Unreachable { url: String, why: String },
    /// ◆ The job deletes nothing in that store.
    #[error("the stores {0} and {1} are the same place, so nothing was deleted")]
    SamePlace(String, String),
    #[error("store {0} does not answer, and may be the same place, so nothing was deleted yet")]
    Undecided(String),
    /// ◆ The job deletes nothing more in that store.
    #[error("store {url} may have the last copy, so it is not emptied: {why}")]
    LastCopy { url: String, why: String },
    #[error("an earlier job still uses the index of the vault")]
    IndexBusy,
    #[error("this worker cannot do a job of the kind {0}")]
    Unable(&'static str),
    #[error("the process that serves the point {0}")]
    Server(String),
    #[error("{0}")]
    DrillFailed(String),
    #[error("{0}")]
    Recovery(String),
    /// A task of a recovery plan failed.
    #[error("{why}")]
    Site {
        kind: Kind,
        why: String,
        /// The hypervisor or a local disk failed, and not a store.
        of_host: bool,
    },
    /// ◆ A VM reads its disks from the point, so its job must go on.
    #[error("{0}")]
    Streaming(String),
    #[error("the VM needs longer than its neighbours should wait, so it gets a job of its own")]
    TimeSliceOver,
    #[error("the job crashed: {0}")]
    Panicked(String),
    /// A backup copy could not read its origin. This says nothing about the lease's own vault.
    #[error("could not read the point in vault {vault}: {why}")]
    CopySource { vault: String, kind: Kind, why: String },
}

impl JobError {
    pub fn kind(&self) -> Kind {
        match self {
            Self::Worker(e) => e.kind(),
            Self::Lease(_) | Self::NotAsMade { .. } | Self::SamePlace(..) | Self::LastCopy { .. } => Kind::Invalid,
            Self::Refused { kind, .. } | Self::Site { kind, .. } | Self::CopySource { kind, .. } => *kind,
            Self::Call { source, .. } => source.kind(),
            Self::Header { .. } | Self::OtherVault { .. } | Self::Damaged { .. } => Kind::Corrupt,
            Self::Newer(_) | Self::Unable(_) => Kind::Unsupported,
            Self::LaterCatalogue { .. } => Kind::Fenced,
            Self::IndexBusy | Self::NoMap(_) | Self::Slow(_) | Self::Undecided(_) | Self::Server(_) => Kind::Retry,
            Self::Streaming(_) | Self::Unreachable { .. } => Kind::Retry,
            Self::TimeSliceOver => Kind::Cancelled,
            Self::DrillFailed(_) | Self::Recovery(_) => Kind::Invalid,
            Self::Panicked(_) => Kind::Bug,
        }
    }

    /// Downcasts to a component's error type.
    pub fn component<E: std::error::Error + 'static>(&self) -> Option<&E> {
        match self {
            Self::Worker(error) => error.component(),
            _ => None,
        }
    }

    pub fn of_call(doing: &'static str, error: CallError) -> Self {
        match error {
            CallError::Refused { kind, why, hint } => Self::Refused { doing, kind, why, hint },
            source => Self::Call { doing, source },
        }
    }
}

from_through!(
    JobError, tresor_storage::Error:
    tresor_storage::backend::BackendError, tresor_storage::vault::VaultError, tresor_storage::index::IndexError
);
from_through!(
    JobError, WorkerError:
    tresor_storage::Error, tresor_storage::FormatError, tresor_storage::keys::KeyError, ControlError,
    tresor_worker_pipeline::home::HomeError, tresor_worker_pipeline::index::OpenError
);
