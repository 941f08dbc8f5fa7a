//! Stores of a vault that lies in several places, as the log knows them. `store_membership` changes them, `store_roles` says which ones backups write to, and `backlog` has what
//! each of them still lacks.
//!
//! A vault with one store has no row here: its place is [`VaultSpec::url`](super::command::VaultSpec::url). The first [`Command::AddStore`] makes the row.
//!
//! - Backups write to **direct** stores. The others **follow**: copy jobs bring them what they are owed.
//! - A store **counts** as long as the log may believe what it says of it. ◆ One that is new, or that may have lost something, is doubted. No point is whole there
//!   until it was compared with the others.
//! - The **main** store is the one whose URL the vault's row has. Programs and messages that know one store use it.
//!
//! [`Command::AddStore`]: super::command::Command::AddStore

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tresor_proto::damage::Damage;
use tresor_vocabulary::ids::SessionId;
use tresor_vocabulary::level::Level;

use super::entry::Time;
use super::rows::FailedAt;
use super::verify_results::Look;

/// The form of entries that knows vaults with several stores.
pub const STORES_FORM: u16 = 7;
/// Every byte of a store is read within this time, unless somebody says another one: 30 days, in milliseconds.
const READ_EVERY: i64 = 30 * 24 * 3600 * 1000;
/// The store with which a vault began.
pub const FIRST_STORE: u16 = 0;

/// A store to be added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreSpec {
    /// Where it is: one object_store URL without secrets.
    pub url: String,
    /// Its region; may be empty.
    pub region: String,
    /// Copy jobs write to it, and not backups.
    pub follows: bool,
    /// It takes the place of this store as soon as it has everything.
    pub replaces: Option<u16>,
}

/// What changes in a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoreChange {
    /// Copy jobs write to it, and not backups.
    Follows(bool),
    /// It takes nothing new. When it does again, it is compared first.
    Drained(bool),
    /// It has not answered for a while, so nobody waits for it.
    Away(bool),
    /// Every byte of it is read within this time, milliseconds. 0: nobody does that by itself.
    ReadEvery(i64),
    /// Its data were to be deleted, and stay in the vault instead. It is compared first.
    Kept,
    /// As `ReadEvery`, of a vault's only store.
    ReadAloneEvery(i64),
}

/// What a job does in a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum StoreTask {
    /// Brings what it is owed, and deletes what went. A store in doubt is compared first.
    Copy,
    /// Proves what is there.
    Verify(Level),
    /// Proves that the newest point of some item can be restored from there alone.
    Test,
    /// Deletes all of the vault's objects there.
    Empty,
    /// Finds the points that it cannot restore alone, before another copy is given up.
    Check,
}

/// A pack by its name: who wrote it, and its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackName {
    /// The cluster or home.
    pub cluster: u64,
    /// The session.
    pub session: SessionId,
    /// The process's share of the session.
    pub part: u64,
    /// Its number among those of this writer.
    pub pack: u32,
}

/// What the log thinks of a store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Standing {
    /// It has what the log says, without a break since that entry.
    Counts {
        /// The entry.
        since: u64,
    },
    /// It is to be compared with the others.
    Doubted {
        /// The entry that says so. ◆ A compare that began before it says nothing of this doubt.
        at: u64,
        /// When that was.
        since: Time,
        /// What it may lack; empty: it is new.
        why: String,
    },
    /// It takes nothing new, and readers may use it.
    Drained,
    /// It is taken out, and its objects are being deleted.
    Going,
}

/// Copies to a store fail.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Failing {
    /// Since when none has said anything.
    pub since: Time,
    /// The newest failure.
    pub newest: FailedAt,
}

/// A store of a vault.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Store {
    /// Where it is.
    pub url: String,
    /// Its region; may be empty.
    pub region: String,
    /// Copy jobs write to it, and not backups.
    pub follows: bool,
    /// Whether the log believes what it says of it.
    pub standing: Standing,
    /// Since when it has not answered.
    pub away: Option<Time>,
    /// What was owed up to this entry is there.
    pub done: u64,
    /// Every point up to this entry is whole there, and shown.
    pub level: u64,
    /// ◆ The newest list of packs that made a copy job pass over a pack, by the entry that counted the list. Where else that pack's data are follows from rows up
    /// to there. So the store shows no further point before it has worked them off.
    pub passed: u64,
    /// The newest list of packs by which it has deleted, by the entry that counted it.
    pub swept: u64,
    /// The newest pack that it has for sure. ◆ If this one is missing, somebody has set the store back.
    pub last: Option<PackName>,
    /// When it was added.
    pub added: Time,
    /// When a copy job said something of it last. None: nothing was put there yet.
    pub heard: Option<Time>,
    /// When its newest point was proven from this store alone.
    pub tested: Option<Time>,
    /// Copies fail since the last one that said something.
    pub failing: Option<Failing>,
    /// When a verify of it failed last.
    pub unread: Option<Time>,
    /// Every byte of it is read within this time, milliseconds. 0: nobody does that by itself.
    pub read_every: i64,
    /// It takes the place of this store as soon as it has everything.
    pub replaces: Option<u16>,
    /// Verifies of all of it, the newest last.
    pub looks: Vec<Look>,
    /// Where damage was found in it. A copy job mends it.
    pub damage: Damage,
}

impl Store {
    pub(super) fn new(spec: &StoreSpec, standing: Standing, index: u64, now: Time) -> Self {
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

    /// Whether the log believes what it says of it.
    pub fn counts(&self) -> bool {
        matches!(self.standing, Standing::Counts { .. })
    }

    /// A number that is another one when the store stands otherwise, or may have lost something since.
    pub fn stands_since(&self) -> u64 {
        match self.standing {
            Standing::Counts { since } => since,
            Standing::Doubted { at, .. } => at,
            Standing::Drained => u64::MAX,
            Standing::Going => u64::MAX - 1,
        }
    }

    /// Whether it counts, and answers as far as anybody knows.
    pub fn is_present(&self) -> bool {
        self.counts() && self.away.is_none()
    }

    /// Whether it may lack something that it had.
    pub fn is_in_doubt(&self) -> bool {
        matches!(&self.standing, Standing::Doubted { why, .. } if !why.is_empty())
    }

    /// Whether it is to have every point in the end.
    pub fn takes(&self) -> bool {
        matches!(self.standing, Standing::Counts { .. } | Standing::Doubted { .. })
    }

    /// When every byte of it was read last.
    pub fn read_at(&self) -> Option<Time> {
        let looks = self.looks.iter().filter(|look| look.level.reads());
        looks.map(|look| look.verified.at).max()
    }

    /// Whether its objects are not being deleted as a whole.
    pub fn stays(&self) -> bool {
        self.standing != Standing::Going
    }
}

/// Where a vault lies that has, or had, several stores.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Stores {
    /// The entry that added another one to the only one. Sessions that opened before know one store.
    pub since: u64,
    /// By number.
    pub stores: BTreeMap<u16, Store>,
    /// The number of the next one: none is used twice.
    pub next: u16,
    /// The one whose URL the vault's row has.
    pub main: u16,
    /// The entry that chose it. Sessions that opened before worked with a former one.
    pub main_since: u64,
    /// In how many stores a point has to be whole to count.
    pub least: u16,
    /// Backups wait until these stores are level. Then these become the direct ones.
    pub turning: Vec<u16>,
    /// ◆ A list of packs, by the entry that counted it, if what it moved may be lost. Nobody deletes by it. The next cycle takes the packs that it lets go for
    /// struck ones, and moves again what points need.
    pub behind_list: u64,
    /// By which list of packs the main store has deleted, and up to which entry the data of forgotten points are gone there since.
    pub cleaned: (u64, u64),
}

impl Stores {
    /// Stores that are to have every point in the end.
    pub fn taking(&self) -> impl Iterator<Item = (u16, &Store)> {
        let all = self.stores.iter().map(|(number, store)| (*number, store));
        all.filter(|(_, store)| store.takes())
    }

    /// Other stores that count.
    pub fn others(&self, number: u16) -> impl Iterator<Item = (u16, &Store)> {
        self.taking()
            .filter(move |(other, store)| *other != number && store.counts())
    }

    /// Stores to which a backup writes, the main one first: it may be a follower while no direct store has everything.
    pub fn writing(&self) -> Vec<u16> {
        let writes = |number: u16, store: &Store| store.is_present() && (number == self.main || !store.follows);
        let all = self.taking().filter(|(number, store)| writes(*number, store));
        let mut all: Vec<u16> = all.map(|(number, _)| number).collect();
        all.sort_by_key(|number| *number != self.main);
        if all.is_empty() {
            // Perhaps it answers again.
            all.push(self.main);
        }
        all
    }

    /// To how many stores backups write when all of them answer, if these are the direct ones. Where none is, another one takes the backups.
    pub fn written(&self, is_direct: impl Fn(u16, &Store) -> bool) -> usize {
        let direct = self
            .taking()
            .filter(|(number, store)| store.counts() && is_direct(*number, store));
        direct.count().max(1)
    }

    /// Whether it lies in one place.
    pub fn is_alone(&self) -> bool {
        self.stores.len() < 2
    }

    /// The cluster's clock goes back: nothing here is later than it.
    pub(super) fn turn_back(&mut self, to: Time) {
        for store in self.stores.values_mut() {
            let doubted = match &mut store.standing {
                Standing::Doubted { since, .. } => Some(since),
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
