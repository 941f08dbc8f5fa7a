//! The chunk index: which chunks and recipe nodes a vault has, and where.
//!
//! It is only a cache of what the stores contain. Losing it costs a rebuild or duplicates.
//! Workers that share an index by slots use the same interface, so it has sessions.
//!
//! Garbage collection writes a pack list ([`ActivePackList`]). An index answers only with packs that the list calls good.
//! So entries of deleted packs need no removal, and garbage collection never writes to an index.
//!
//! Read the interface below, then the rules (`entry`), then the maps (`memory`, `rocks`). `segment` and `checkpoint`
//! are objects in the store from which `rebuild` makes an index. `slot` divides ids among workers.

pub mod checkpoint;
pub mod conformance;
pub mod entry;
mod memory;
pub mod rebuild;
#[cfg(feature = "rocks")]
pub mod rocks;
pub(crate) mod runs;
pub mod segment;
#[doc(hidden)]
pub mod segment_repair;
pub mod slot;

pub use entry::{Entry, RebuiltEntry};
pub use memory::MemoryIndex;
#[cfg(feature = "rocks")]
pub use rocks::{RocksIndex, SlotRow, Stamp};

use std::sync::{Arc, PoisonError, RwLock};

use async_trait::async_trait;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::SessionId;
use tresor_vocabulary::rule::{Rule, holds};

use crate::ids::{ChunkId, ClusterId, Location, PackId};
use crate::sweep::List;

#[doc(hidden)]
pub use crate::released::index::*;

/// The session on whose behalf an index is queried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IndexSession {
    /// Sessions are compared only within one cluster id.
    pub cluster: ClusterId,
    /// The session's id within its cluster.
    pub session: SessionId,
    /// The number of the newest pack list when the session was opened, or 0 if there was none.
    pub start_epoch: u64,
}

/// The pack list that an index uses.
#[derive(Debug, Clone)]
pub struct ActivePackList {
    /// The index of the log entry that reported or adopted the list. It only grows.
    pub number: u64,
    /// The states of the packs.
    pub list: Arc<List>,
}

impl ActivePackList {
    /// Whether an index may answer a session with a pack.
    ///
    /// ◆ The list must call the pack good, and be no older than the newest list when the session opened.
    /// Otherwise the session could rely on a pack that was condemned before it opened, and garbage collection would not wait for it.
    pub fn answers(&self, session: &IndexSession, pack: PackId) -> bool {
        let is_new_enough = self.number >= session.start_epoch || !holds(Rule::Newer);
        is_new_enough && (self.list.is_good(pack) || !holds(Rule::Good))
    }
}

/// An index's current pack list. Without a list every pack is good, but only for sessions that know of no list.
#[derive(Debug, Default)]
struct PackListCell(RwLock<Option<Arc<ActivePackList>>>);

impl PackListCell {
    fn set(&self, list: Option<Arc<ActivePackList>>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = list;
    }

    fn now(&self) -> Option<Arc<ActivePackList>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Whether an index with this pack list may answer a session with a pack.
fn may_answer(by: Option<&ActivePackList>, session: &IndexSession, pack: PackId) -> bool {
    match by {
        Some(by) => by.answers(session, pack),
        None => session.start_epoch == 0 || !holds(Rule::Newer),
    }
}

/// Whether a rebuild prefers this pack. Condemned and gone packs are useless to writers.
fn is_preferred(by: Option<&ActivePackList>, pack: PackId) -> bool {
    by.is_none_or(|by| by.list.is_good(pack))
}

/// The result of looking up one id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LookupResult {
    /// The vault has no reliable copy: store the piece.
    New,
    /// Another open session is storing the piece now: defer it, then ask again.
    Reserved,
    /// The piece is stored at this location.
    Known(Location),
}

/// Why the index did not answer.
#[derive(Debug, thiserror::Error)]
pub enum IndexError {
    /// A database error: the operation, and the error's kind (`Retry`, `Full` or `Denied`).
    #[error("index database: {0}")]
    Database(&'static str, Kind, #[source] Box<dyn std::error::Error + Send + Sync>),
    /// The index belongs to another vault or claim, or is newer than the vault: rebuild it.
    #[error("the index does not fit the vault's present state: {0}")]
    Stale(String),
    /// Another process has the index open.
    #[error("another process uses the index")]
    Locked,
    /// The session belongs to another cluster than the index, so its numbers and epochs mean nothing here.
    #[error("the index belongs to cluster {0}, not to {1}")]
    Foreign(ClusterId, ClusterId),
    /// A row that cannot be read.
    #[error("a row of the index is damaged")]
    Malformed,
}

impl IndexError {
    /// Wraps a database error from the operation `what`.
    pub fn database(
        what: &'static str,
        kind: Kind,
        source: impl Into<Box<dyn std::error::Error + Send + Sync>>,
    ) -> Self {
        Self::Database(what, kind, source.into())
    }

    /// The operation was cancelled, because the runtime is shutting down.
    pub(crate) fn given_up(what: &'static str) -> Self {
        Self::database(what, Kind::Retry, "it was given up")
    }

    /// Classifies the error by its remedy.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Database(_, kind, ..) => *kind,
            Self::Stale(..) | Self::Malformed => Kind::Corrupt,
            Self::Locked | Self::Foreign(..) => Kind::Fenced,
        }
    }
}

/// The chunk index of one vault.
#[async_trait]
pub trait ChunkIndex: Send + Sync + 'static {
    /// Answers for each id, in order. Accepts any number of ids. Callers that write treat an error as [`LookupResult::New`].
    ///
    /// ◆ It answers `Known` only with packs that are good in a pack list no older than the session's ([`ActivePackList::answers`]).
    async fn lookup(&self, session: IndexSession, ids: &[ChunkId]) -> Result<Vec<LookupResult>, IndexError>;

    /// Records the locations of pieces whose pack is already durable. The entries are durable when this returns.
    ///
    /// The first good location wins. A new location replaces one that is lost or in a condemned pack. The caller reports a failure at its commit.
    async fn insert(&self, session: IndexSession, entries: &[(ChunkId, Location)]) -> Result<(), IndexError>;

    /// Flags entries as lost where they still are at that location: lookups answer `New` until another location is inserted.
    async fn mark_lost(&self, entries: &[(ChunkId, Location)]) -> Result<(), IndexError>;

    /// Finds ids whose hints are outdated or damaged, also in condemned packs. Leaves out lost entries.
    ///
    /// ◆ Restores treat an id that is not found as damaged, and garbage collection may delete its only good copy.
    /// So an index that is partly offline or incomplete must fail, and must not return `None`.
    async fn locate(&self, ids: &[ChunkId]) -> Result<Vec<Option<Location>>, IndexError>;

    /// Notes damage at a frame (or, without an offset, a whole pack), so that no later backup inherits hints into it.
    async fn add_damage(&self, pack: PackId, frame_offset: Option<u32>) -> Result<(), IndexError>;

    /// All damage noted and not cleared by a rebuild.
    async fn damage(&self) -> Result<Vec<(PackId, Option<u32>)>, IndexError>;

    /// Number of entries, possibly an estimate.
    async fn count(&self) -> Result<u64, IndexError>;
}
