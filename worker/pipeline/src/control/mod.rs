//! The interface through which pipelines open sessions and commit points. `agent` implements it with a lease and the coordinator's log.

pub mod catalogue;
pub mod lists;
pub mod manifests;
pub mod stores;

use async_trait::async_trait;
use tresor_storage::ids::PackId;
pub use tresor_storage::index::IndexSession as Session;
use tresor_storage::manifest::ManifestDisk;
use tresor_storage::vault::VaultError;
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{ItemId, PointId, SessionId};

use crate::error::cause;

#[doc(hidden)]
pub use crate::released::control::*;
// A released version had this path.
#[doc(hidden)]
pub use tresor_vocabulary::counts::Counts;

/// Most points of a vault that are listed. The cluster's state has the same bound.
pub const POINTS_MAX: usize = 3_000_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenSession {
    /// Points that are kept while the session is open: a backup's parents, or the points being read.
    pub pins: Vec<PointId>,
    /// If false, the session only pins.
    pub writes: bool,
}

/// A point whose manifest and all that it needs are durable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Commit {
    pub session: SessionId,
    pub item: ItemId,
    pub point: PointId,
    /// BLAKE3 of the manifest object.
    pub manifest_hash: [u8; 32],
    /// When reading began, RFC 3339 in UTC.
    pub time: String,
    pub consistency: Consistency,
    pub disks: Vec<ManifestDisk>,
    /// Whether a disk changed while it was read.
    pub live: bool,
    /// One sentence each, for the operator.
    pub warnings: Vec<String>,
    pub counts: Counts,
}

#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    #[error("{holder} took the vault over at {since}")]
    Fenced {
        /// The new holder's host.
        holder: String,
        since: String,
    },
    /// The vault has an object of this cluster that is newer than the lease. Either a newer lease wrote it, or the log was rolled back.
    #[error(
        "the vault has {there} of this cluster, which is newer than this lease ({ours}); the cluster may have been set back to an older state"
    )]
    OldLog {
        /// The object's name.
        there: String,
        /// The lease's session.
        ours: SessionId,
    },
    /// The vault has a pack list of this cluster that the log does not know, and never will.
    #[error(
        "the vault has {there} of this cluster, which the cluster does not know: it was set back to an older state of itself"
    )]
    LostLog {
        /// The list's name.
        there: String,
    },
    /// A store lacks a pack that it had. It is not trusted until it has been resynced with the other stores.
    #[error("a store of the vault lacks pack {pack}, which it had; somebody has set it back")]
    SetBack { store: u16, pack: PackId },
    #[error("{holder} is using this home")]
    Busy { holder: String },
    #[error("home {home} was copied or moved; it claimed the vault at {was}")]
    Copied { home: String, was: String },
    #[error("session {0} is not open for writing")]
    Closed(SessionId),
    /// An I/O error on a file of the home.
    #[error("{what} {path}")]
    Home {
        /// `could not write`, …
        what: &'static str,
        path: String,
        source: std::io::Error,
    },
    /// A file of the home is corrupt.
    #[error("{path}: {why}")]
    Damaged { path: String, why: String },
    /// The cluster's refusal is final.
    #[error("the cluster refused: {why}")]
    Refused {
        kind: Kind,
        why: String,
        /// May be empty.
        hint: String,
    },
    /// Index slots changed owners since they answered. Revalidate them, then retry the same commit.
    #[error("slots of the index have moved meanwhile: {0}")]
    Moved(String),
    /// The request may or may not have been applied.
    #[error("the cluster did not answer: {0}")]
    Unanswered(String),
    /// The point is not committed here, but the vault's new holder may rely on it. So its manifest stays.
    #[error("{holder} took the vault over at {since}, and now owns the point")]
    Left { holder: String, since: String },
    #[error("the lease does not allow that: {0}")]
    NotLeased(String),
    #[error(transparent)]
    Storage(#[from] tresor_storage::Error),
}

impl ControlError {
    pub fn kind(&self) -> Kind {
        match self {
            Self::Fenced { .. }
            | Self::Left { .. }
            | Self::Busy { .. }
            | Self::Copied { .. }
            | Self::LostLog { .. } => Kind::Fenced,
            Self::Closed(_) | Self::NotLeased(_) => Kind::Bug,
            Self::Refused { kind, .. } => *kind,
            Self::Unanswered(_) | Self::OldLog { .. } | Self::Moved(_) | Self::SetBack { .. } => Kind::Retry,
            Self::Home { source, .. } => Kind::of_system(source).unwrap_or(Kind::Invalid),
            Self::Damaged { .. } => Kind::Corrupt,
            Self::Storage(e) => e.kind(),
        }
    }

    /// Whether a commit has definitely failed, so that its manifest must be deleted. After any other error the outcome is unknown.
    pub fn is_refusal(&self) -> bool {
        matches!(self, Self::Fenced { .. } | Self::Refused { .. } | Self::Moved(_))
    }
}

/// Maps a takeover to `Fenced`, and wraps other errors.
pub fn fenced(error: tresor_storage::Error) -> ControlError {
    match cause(&error) {
        tresor_storage::Error::Vault(VaultError::TakenOver(holder, since)) => ControlError::Fenced {
            holder: holder.clone(),
            since: since.clone(),
        },
        _ => error.into(),
    }
}

/// Opens sessions and commits points. A session that is dropped without a commit leaves only garbage.
#[async_trait]
pub trait Control: Send + Sync + 'static {
    /// Opens a session. Its number is durably allocated before this returns.
    async fn open_session(&self, request: OpenSession) -> Result<Session, ControlError>;

    /// Commits a point. Call it after the manifest is durable, and report success only after it returns.
    /// After a refusal ([`ControlError::is_refusal`]) the caller must delete the manifest.
    async fn commit(&self, commit: Commit) -> Result<(), ControlError>;

    /// Whether the log has a point although it refused the commit: garbage collection adopts manifests of ended sessions. Fails if that is unknown.
    async fn has(&self, _point: PointId) -> Result<bool, ControlError> {
        Ok(false)
    }

    /// Whether a backup may store fragmented segments again. ◆ An older worker's garbage collection would leave such a copy after `--forget`.
    #[doc(hidden)]
    fn allows_rewrites(&self) -> bool {
        true
    }

    /// The points that open sessions pin.
    async fn pins(&self) -> Vec<PointId>;

    /// Ends a session, committed or not, and releases its pins.
    async fn close_session(&self, session: SessionId);
}
