//! The port that decides which session may write, and when a recovery point counts.
//!
//! The pipelines ask only this port. Its implementation uses a lease and the coordinator's log (`agent`).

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
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{ItemId, PointId, SessionId};

use crate::error::cause;

/// Points of a vault that are listed at all: the bound of a cluster's state, too.
pub const POINTS_MAX: usize = 3_000_000;

/// What a session is for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenSession {
    /// Points that stay while the session is open: parents of a backup, or what a reader reads.
    pub pins: Vec<PointId>,
    /// Whether it writes; else it only pins.
    pub writes: bool,
}

/// A point whose manifest and all that it needs are durable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Commit {
    /// The session that made it.
    pub session: SessionId,
    /// Its item.
    pub item: ItemId,
    /// The point.
    pub point: PointId,
    /// BLAKE3 of the manifest object.
    pub manifest_hash: [u8; 32],
    /// When reading began, RFC 3339 in UTC.
    pub time: String,
    /// How consistent it is.
    pub consistency: Consistency,
    /// Its disks, in order.
    pub disks: Vec<ManifestDisk>,
    /// Whether a disk changed while it was read.
    pub live: bool,
    /// What a person should look at, a sentence each.
    pub warnings: Vec<String>,
    /// What it took.
    pub counts: Counts,
}

/// Why a decision was not made as asked.
#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    /// Somebody else may write now.
    #[error("{holder} took the vault over at {since}")]
    Fenced {
        /// Their host.
        holder: String,
        /// When.
        since: String,
    },
    /// This cluster has put something that is newer than the lease. Either another lease has just done so, or the log was set back to an older state.
    #[error(
        "the vault has {there} of this cluster, which is newer than this lease ({ours}); the cluster may have been set back to an older state"
    )]
    OldLog {
        /// The object's name.
        there: String,
        /// The lease's session.
        ours: SessionId,
    },
    /// This cluster has put a list of packs that its log does not know, and never will.
    #[error(
        "the vault has {there} of this cluster, which the cluster does not know: it was set back to an older state of itself"
    )]
    LostLog {
        /// The list's name.
        there: String,
    },
    /// One of several stores lacks a pack that it had. Nobody relies on that store until it was compared with the others.
    #[error("store {store} of the vault lacks pack {pack}, which it had; somebody has set it back")]
    SetBack {
        /// Its number.
        store: u16,
        /// The pack.
        pack: PackId,
    },
    /// Another process of this home writes.
    #[error("{holder} is using this home")]
    Busy {
        /// Process, command and host.
        holder: String,
    },
    /// The home lies elsewhere than where it claimed the vault: a copy, or moved.
    #[error("home {home} was copied or moved; it claimed the vault at {was}")]
    Copied {
        /// Where it is.
        home: String,
        /// Where it claimed.
        was: String,
    },
    /// The session is not open, or does not write.
    #[error("session {0} is not open for writing")]
    Closed(SessionId),
    /// The home's own files.
    #[error("{what} {path}")]
    Home {
        /// `could not write`, …
        what: &'static str,
        /// The file.
        path: String,
        /// What the system said.
        source: std::io::Error,
    },
    /// A file of the home is not what was written there.
    #[error("{path}: {why}")]
    Damaged {
        /// The file.
        path: String,
        /// What is wrong.
        why: String,
    },
    /// Who decides refused it for ever.
    #[error("the cluster refused: {why}")]
    Refused {
        /// What helps.
        kind: Kind,
        /// Why.
        why: String,
        /// What to do; may be empty.
        hint: String,
    },
    /// Shares of the index got other owners since they answered. Ask them again, and then repeat the same commit.
    #[error("slots of the index have moved meanwhile: {0}")]
    Moved(String),
    /// Who decides did not answer: whether it was taken is not known.
    #[error("the cluster did not answer: {0}")]
    Unanswered(String),
    /// The point does not count here, and who holds the vault now may count on it: its manifest stays.
    #[error("{holder} took the vault over at {since}, and now owns the point")]
    Left {
        /// Their host.
        holder: String,
        /// When.
        since: String,
    },
    /// Something was asked of a lease that it is not for.
    #[error("the lease does not allow that: {0}")]
    NotLeased(String),
    /// The store.
    #[error(transparent)]
    Storage(#[from] tresor_storage::Error),
}

impl ControlError {
    /// What helps.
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

    /// Whether a commit with this error does not count and never will. Then what it acknowledged has to be deleted. For all other errors this is unknown.
    pub fn is_refusal(&self) -> bool {
        matches!(self, Self::Fenced { .. } | Self::Refused { .. } | Self::Moved(_))
    }
}

/// Tells that somebody took over from other trouble.
pub fn fenced(error: tresor_storage::Error) -> ControlError {
    match cause(&error) {
        tresor_storage::Error::Vault(VaultError::TakenOver(holder, since)) => ControlError::Fenced {
            holder: holder.clone(),
            since: since.clone(),
        },
        _ => error.into(),
    }
}

/// Who decides. A session that is dropped without a commit leaves garbage only.
#[async_trait]
pub trait Control: Send + Sync + 'static {
    /// Opens a session. The number is used up, durably, before this returns.
    ///
    /// # Errors
    /// [`ControlError::Fenced`]; others by cause.
    async fn open_session(&self, request: OpenSession) -> Result<Session, ControlError>;

    /// Makes a point count. Call it after the manifest is durably put; only when this returns may the point be called done.
    ///
    /// # Errors
    /// By cause. Of a refusal ([`ControlError::is_refusal`]) the point does not count and its manifest is to be deleted.
    async fn commit(&self, commit: Commit) -> Result<(), ControlError>;

    /// Whether the log has a point although it refused the commit. A cycle that frees space takes in manifests of sessions that are over.
    ///
    /// # Errors
    /// When that is not known.
    async fn has(&self, _point: PointId) -> Result<bool, ControlError> {
        Ok(false)
    }

    /// Points that open sessions hold.
    async fn pins(&self) -> Vec<PointId>;

    /// Ends a session, committed or not; its pins go.
    async fn close_session(&self, session: SessionId);
}
