//! The log's records of the stores of a replicated vault. `store_membership` changes them, `store_roles` chooses the ones that backups
//! write to, and `backlog` tracks what each still lacks.
//!
//! A vault with one store has only `VaultSpec::url`. The first `Command::AddStore` creates its row here.
//!
//! - Backups write to synchronous (**direct**) stores. Copy jobs replicate the backlog to the asynchronous ones, which **follow**.
//! - A store is trusted (it **counts**) while the log's records of it are reliable. ◆ A store that is new or may have lost data is
//!   **doubted**. No point is complete there until a resync has compared it with the others.
//! - The **main** store is the one whose URL is in the vault's row. Programs and messages that know only one store use it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tresor_proto::damage::Damage;
use tresor_vocabulary::ids::SessionId;
use tresor_vocabulary::level::Level;

use super::entry::Time;
use super::rows::{JobFailure, VerifyRecord};

/// The first log version with replication.
pub const STORES_FORM: u16 = 7;
/// Default interval between full reads of a store: 30 days, in milliseconds.
pub(crate) const READ_EVERY: i64 = 30 * 24 * 3600 * 1000;
/// The number of a vault's original store.
pub const FIRST_STORE: u16 = 0;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreSpec {
    /// An object_store URL without secrets.
    pub url: String,
    /// May be empty.
    pub region: String,
    /// Asynchronous: copy jobs write to the store, and backups do not.
    pub follows: bool,
    /// The store that this one replaces once it has caught up.
    pub replaces: Option<u16>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoreChange {
    /// Asynchronous: copy jobs write to the store, and backups do not.
    Follows(bool),
    /// The store takes no new data. It needs a resync when it does again.
    Drained(bool),
    /// The store has been unreachable for a while, so no job waits for it.
    Away(bool),
    /// Interval between full reads, milliseconds. 0: only on request.
    ReadEvery(i64),
    /// Undoes a removal that would delete the store's data. The store needs a resync.
    Kept,
    /// Like `ReadEvery`, for a vault's only store.
    ReadAloneEvery(i64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum StoreTask {
    /// Replicates the backlog and deletions. Resyncs a doubted store first.
    Copy,
    Verify(Level),
    /// Checks that the newest point of some item can be restored from this store alone.
    Test,
    /// Deletes all of the vault's objects there.
    Empty,
    /// Finds the points that this store cannot restore alone, before another copy is removed.
    Check,
    /// As `Check`, and reads all data.
    FullCheck,
}

impl StoreTask {
    #[doc(hidden)]
    pub fn is_check(self) -> bool {
        matches!(self, Self::Check | Self::FullCheck)
    }
}

/// A pack's name: its writer and its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackName {
    /// The cluster or home.
    pub cluster: u64,
    pub session: SessionId,
    /// The process's share of the session.
    pub part: u64,
    /// The pack's sequence number within its writer.
    pub pack: u32,
}

/// How far the log trusts a store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaState {
    /// Trusted: the store has matched the log's records continuously since the entry `since`.
    Counts { since: u64 },
    /// The store needs a resync.
    Doubted {
        /// The entry that requested the resync. ◆ A resync that began earlier does not satisfy it.
        at: u64,
        since: Time,
        /// Why the store may lack data; empty: it is new.
        why: String,
    },
    /// The store takes no new data, but serves reads.
    Drained,
    /// The store was removed, and its objects are being deleted.
    Going,
}

/// A series of failed copy jobs to a store.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReplicationFailure {
    /// The first failure since a copy job last reported progress.
    pub since: Time,
    pub newest: JobFailure,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Store {
    pub url: String,
    /// May be empty.
    pub region: String,
    /// Asynchronous: copy jobs write to the store, and backups do not.
    pub follows: bool,
    pub standing: ReplicaState,
    /// Since when the store has been unreachable.
    pub away: Option<Time>,
    /// The backlog is replicated up to this entry.
    pub done: u64,
    /// Every point up to this entry is complete and visible in the store.
    pub level: u64,
    /// ◆ The newest pack list that made a copy job skip a pack, by the entry at which it took effect. Backlog rows up to that entry have
    /// the pack's moved data. So the store shows no further point until it has replicated them.
    pub passed: u64,
    /// The newest pack list that the store has deleted by, as the entry at which it took effect.
    pub swept: u64,
    /// The newest pack that is known to be there. ◆ If it is missing, the store was rolled back.
    pub last: Option<PackName>,
    pub added: Time,
    /// When a copy job last reported on the store. None: nothing was written there yet.
    pub heard: Option<Time>,
    /// When a restore test from this store alone last ran.
    pub tested: Option<Time>,
    /// Set while copy jobs fail without reporting progress.
    pub failing: Option<ReplicationFailure>,
    /// When a verify job on the store last failed.
    pub unread: Option<Time>,
    /// Interval between full reads, milliseconds. 0: only on request.
    pub read_every: i64,
    /// The store that this one replaces once it has caught up.
    pub replaces: Option<u16>,
    /// Verifies of the whole store, the newest last.
    pub looks: Vec<VerifyRecord>,
    /// The damage that a copy job repairs, according to the damage table.
    pub damage: Damage,
}

impl Store {
    pub fn new(spec: &StoreSpec, standing: ReplicaState, index: u64, now: Time) -> Self {
        Self {
            url: spec.url.clone(),
            region: spec.region.clone(),
            follows: spec.follows,
            standing,
            away: None,
            done: index,
            level: index,
            passed: 0,
            swept: 0,
            last: None,
            added: now,
            heard: None,
            tested: None,
            failing: None,
            unread: None,
            read_every: READ_EVERY,
            replaces: spec.replaces,
            looks: Vec::new(),
            damage: Damage::default(),
        }
    }

    /// Whether the log trusts its records of the store.
    pub fn counts(&self) -> bool {
        matches!(self.standing, ReplicaState::Counts { .. })
    }

    /// A number that changes whenever `standing` changes or another resync is requested.
    pub fn stands_since(&self) -> u64 {
        match self.standing {
            ReplicaState::Counts { since } => since,
            ReplicaState::Doubted { at, .. } => at,
            ReplicaState::Drained => u64::MAX,
            ReplicaState::Going => u64::MAX - 1,
        }
    }

    /// Whether the store is trusted and not known to be unreachable.
    pub fn is_present(&self) -> bool {
        self.counts() && self.away.is_none()
    }

    /// Whether the store may have lost data. False for a new store.
    pub fn is_in_doubt(&self) -> bool {
        matches!(&self.standing, ReplicaState::Doubted { why, .. } if !why.is_empty())
    }

    /// Whether the store is meant to receive every point eventually.
    pub fn takes(&self) -> bool {
        matches!(
            self.standing,
            ReplicaState::Counts { .. } | ReplicaState::Doubted { .. }
        )
    }

    /// When the store was last read in full.
    pub fn read_at(&self) -> Option<Time> {
        let looks = self.looks.iter().filter(|look| look.level.reads());
        looks.map(|look| look.verified.at).max()
    }

    /// Whether the store is not being emptied.
    pub fn stays(&self) -> bool {
        self.standing != ReplicaState::Going
    }
}

/// The row of a vault that has, or had, several stores.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Stores {
    /// The entry that added a second store. Older sessions know only one.
    pub since: u64,
    pub stores: BTreeMap<u16, Store>,
    /// The next store's number. Numbers are never reused.
    pub next: u16,
    /// The store whose URL is in the vault's row.
    pub main: u16,
    /// The entry that chose `main`. Older sessions used a former main store.
    pub main_since: u64,
    /// The write quorum: the number of stores that must have a point before it commits.
    pub least: u16,
    /// The targets of a pending failover. Backups wait until they have caught up and become synchronous.
    pub turning: Vec<u16>,
    /// ◆ A pack list whose moved data may be lost, as the entry at which it took effect. Nothing is deleted by it. The next run treats
    /// its gone packs as condemned, and moves their live data again.
    pub behind_list: u64,
    /// The pack list that the main store has deleted by, and the entry up to which that deleted the data of purged points.
    pub cleaned: (u64, u64),
}

impl Stores {
    /// Stores that are meant to receive every point eventually.
    pub fn taking(&self) -> impl Iterator<Item = (u16, &Store)> {
        let all = self.stores.iter().map(|(number, store)| (*number, store));
        all.filter(|(_, store)| store.takes())
    }

    /// The other trusted stores.
    pub fn others(&self, number: u16) -> impl Iterator<Item = (u16, &Store)> {
        self.taking()
            .filter(move |(other, store)| *other != number && store.counts())
    }

    /// The stores that a backup writes to, the main store first. It may be asynchronous while no synchronous store has caught up.
    pub fn writing(&self) -> Vec<u16> {
        let writes = |number: u16, store: &Store| store.is_present() && (number == self.main || !store.follows);
        let all = self.taking().filter(|(number, store)| writes(*number, store));
        let mut all: Vec<u16> = all.map(|(number, _)| number).collect();
        all.sort_by_key(|number| *number != self.main);
        if all.is_empty() {
            // The main store may be reachable again.
            all.push(self.main);
        }
        all
    }

    /// How many stores a backup writes to if all are reachable. Without a synchronous store, one other store takes the backups.
    pub fn written(&self, is_direct: impl Fn(u16, &Store) -> bool) -> usize {
        let direct = self
            .taking()
            .filter(|(number, store)| store.counts() && is_direct(*number, store));
        direct.count().max(1)
    }

    pub fn is_alone(&self) -> bool {
        self.stores.len() < 2
    }

    /// Clamps all times to `to` when the cluster's clock is set back.
    pub fn turn_back(&mut self, to: Time) {
        for store in self.stores.values_mut() {
            let doubted = match &mut store.standing {
                ReplicaState::Doubted { since, .. } => Some(since),
                _ => None,
            };
            let failing = store.failing.iter_mut();
            let failing = failing.flat_map(|failing| [&mut failing.since, &mut failing.newest.time]);
            let looks = store.looks.iter_mut().map(|look| &mut look.verified.at);
            let others = std::iter::once(&mut store.added).chain(&mut store.heard);
            let others = others
                .chain(&mut store.tested)
                .chain(&mut store.away)
                .chain(&mut store.unread);
            for at in looks.chain(others).chain(doubted).chain(failing) {
                *at = (*at).min(to);
            }
        }
    }
}
