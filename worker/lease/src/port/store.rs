//! Replicated vaults: what a lease says about each store, and the jobs that maintain one store. `copies` does the replication.

use std::sync::Arc;

use tresor_proto::damage::Damage;
use tresor_proto::v1;
use tresor_storage::backend::AttemptPlacement;
use tresor_storage::ids::PackId;
use tresor_vocabulary::ids::PointId;
use tresor_vocabulary::level::Level;

use super::LoggedPoint;

#[doc(hidden)]
pub use crate::released::port_store::*;

/// One of several stores of a vault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VaultStore {
    pub number: u16,
    pub url: String,
    /// May be empty.
    pub region: String,
    /// A synchronous replica: backups write to it. If all stores are unreachable, one of them is tried anyway.
    pub is_direct: bool,
    pub standing: LeaseStoreState,
    /// The log index at which `standing` last changed.
    pub since: u64,
    /// The store has not answered for a while.
    pub is_away: bool,
    /// The newest pack that the store certainly has, if one is known.
    pub last: Option<PackId>,
    /// In backup leases: the parent point is complete in this store.
    pub has_parent: bool,
    /// Known damage in this store.
    pub damage: Arc<Damage>,
    /// Workers that relay the store's objects, because this worker cannot reach it.
    pub relays: Vec<v1::Helper>,
    /// In backup leases: the number of stores with this flag is the write quorum. The log accepts only a point that is complete in that many.
    pub is_needed: bool,
}

impl VaultStore {
    /// Whether attempts write to this store.
    pub fn is_written(&self) -> bool {
        self.is_direct && self.standing == LeaseStoreState::Counts
    }
}

/// A store's state according to the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseStoreState {
    /// The store has everything that the log says it has.
    Counts,
    /// Nothing was written to the store yet.
    New,
    /// The store needs a resync with the others.
    Doubted,
    /// The store accepts no new data.
    Drained,
    /// The store's objects are being deleted.
    Going,
}

impl LeaseStoreState {
    const WORDS: [(Self, &'static str); 5] = [
        (Self::Counts, "counts"),
        (Self::New, "new"),
        (Self::Doubted, "doubted"),
        (Self::Drained, "drained"),
        (Self::Going, "going"),
    ];

    /// Parses the wire name. Returns `None` for a state from a later version.
    pub fn of(word: &str) -> Option<Self> {
        let known = Self::WORDS.iter().find(|(_, known)| *known == word);
        known.map(|(standing, _)| *standing)
    }
}

/// A job that maintains one store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreWork {
    /// [`VaultStore::number`].
    pub store: u16,
    pub task: StoreTask,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreTask {
    /// Copies missing objects to the store, and replicates deletions.
    Copy {
        /// The store's replication progress so far.
        from: ReplicaProgress,
        /// ◆ Delete nothing in the store for now, because data that the newest pack list moved may be lost.
        keeps: bool,
        /// A term, and a Unix time in milliseconds. No older point of that term is a branch point.
        superseded: (u64, i64),
    },
    Verify(Level),
    /// Checks that this store alone can restore the newest point of an item. The item varies between runs.
    Test,
    /// Deletes all of the vault's objects.
    Empty,
    /// Finds the points that this store alone cannot restore. Repairs nothing.
    Check,
}

/// A store's replication progress, in log indexes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ReplicaProgress {
    /// The backlog is copied up to this index.
    pub done: u64,
    /// Every point up to this index is complete and visible in the store.
    pub level: u64,
    /// ◆ The log index that committed the newest pack list that made a copy job skip a pack; 0 if none did.
    /// The backlog rows up to this index say where else that pack's data is.
    pub passed: u64,
    /// The log index that committed the newest pack list whose deletions the store has applied.
    pub swept: u64,
}

/// A backlog row: a log entry that committed something before the store had it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseBacklogRow {
    /// The log index.
    pub index: u64,
    /// Points whose manifests the store must publish.
    pub points: Vec<LoggedPoint>,
    /// The objects that the session wrote, and the packs on which it relies.
    pub placed: AttemptPlacement,
    /// This entry committed a pack list.
    pub is_list: bool,
}

/// The result of a copy job.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CopyJobResult {
    pub reached: ReplicaProgress,
    /// The store was compared with the others, and lacks nothing up to `reached.done`.
    pub is_compared: bool,
    /// The newest pack that the store received.
    pub last: Option<PackId>,
    /// Data that no store has intact.
    pub lost: Damage,
    /// Points that need lost data. They are not published in this store.
    pub harmed: Vec<PointId>,
    /// The part of [`VaultStore::damage`] that is repaired.
    pub mended: Damage,
}
