//! A vault with several stores: what leases say of each store, and the jobs that see to one of them. `copies` copies to a store.

use std::sync::Arc;

use tresor_proto::damage::Damage;
use tresor_proto::v1;
use tresor_storage::backend::Placed;
use tresor_storage::ids::PackId;
use tresor_vocabulary::ids::PointId;
use tresor_vocabulary::level::Level;

use super::LoggedPoint;

/// One of several stores of a vault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VaultStore {
    /// Its number in the vault.
    pub number: u16,
    /// Where it is.
    pub url: String,
    /// Its region; may be empty.
    pub region: String,
    /// Backups write to it. If all stores are away, one of them is tried all the same.
    pub is_direct: bool,
    /// What the log thinks of it.
    pub standing: StoreStanding,
    /// The entry of the log since which that is so.
    pub since: u64,
    /// It has not answered for a while.
    pub is_away: bool,
    /// The newest pack that it has for sure; none: none is known.
    pub last: Option<PackId>,
    /// Of a lease that makes a point: the parent is whole there.
    pub has_parent: bool,
    /// Where damage was found in it.
    pub damage: Arc<Damage>,
    /// Workers that pass its objects on, because this one does not reach it.
    pub relays: Vec<v1::Helper>,
    /// Of a lease that makes a point: the log takes the point only if it is whole in as many stores as have this.
    pub is_needed: bool,
}

impl VaultStore {
    /// Whether an attempt writes to it.
    pub fn is_written(&self) -> bool {
        self.is_direct && self.standing == StoreStanding::Counts
    }
}

/// What the log thinks of a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreStanding {
    /// It has what the log says.
    Counts,
    /// Nothing was put there yet.
    New,
    /// It is to be compared with the others.
    Doubted,
    /// It takes nothing new.
    Drained,
    /// Its objects are being deleted.
    Going,
}

impl StoreStanding {
    const WORDS: [(Self, &'static str); 5] = [
        (Self::Counts, "counts"),
        (Self::New, "new"),
        (Self::Doubted, "doubted"),
        (Self::Drained, "drained"),
        (Self::Going, "going"),
    ];

    /// What a word means; none: one of a later version.
    pub fn of(word: &str) -> Option<Self> {
        let known = Self::WORDS.iter().find(|(_, known)| *known == word);
        known.map(|(standing, _)| *standing)
    }
}

/// A job that sees to one store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreWork {
    /// [`VaultStore::number`].
    pub store: u16,
    /// What it does there.
    pub task: StoreTask,
}

/// What a job does in a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreTask {
    /// Brings what it lacks, and deletes what went.
    Copy {
        /// How far the store is.
        from: Reached,
        /// ◆ Nothing is deleted there now: what the newest list of packs moved may be lost.
        keeps: bool,
    },
    /// Proves what is there.
    Verify(Level),
    /// Proves that the newest point of some item can be restored from this store alone: of another item each time.
    Test,
    /// Deletes all of the vault's objects.
    Empty,
    /// Finds the points that this store alone cannot restore. Mends nothing.
    Check,
}

/// How far a store is, in entries of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Reached {
    /// What is owed up to here is there.
    pub done: u64,
    /// Every point up to here is whole there, and shown.
    pub level: u64,
    /// ◆ The newest list of packs that made a copy job pass over a pack, by the entry that counted the list; 0: none did. Where else that pack's data are follows
    /// from rows up to there.
    pub passed: u64,
    /// The newest list of packs by which the store has deleted, by the entry that counted it.
    pub swept: u64,
}

/// An entry of the log that made something count before the store had it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwedRow {
    /// The entry.
    pub index: u64,
    /// Points whose manifests are to be shown.
    pub points: Vec<LoggedPoint>,
    /// What was put, and on which packs it relies.
    pub placed: Placed,
    /// A list of packs counts since then.
    pub is_list: bool,
}

/// What a copy job has done.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Copied {
    /// How far the store is now.
    pub reached: Reached,
    /// It was compared with the other stores, and lacks nothing up to `reached.done`.
    pub is_compared: bool,
    /// The newest pack that it got.
    pub last: Option<PackId>,
    /// What no store has whole.
    pub lost: Damage,
    /// Points that need some of that. They are not shown there.
    pub harmed: Vec<PointId>,
    /// Of the damage that [`VaultStore::damage`] named: what is whole there again.
    pub mended: Damage,
}
