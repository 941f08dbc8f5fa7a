//! What workers have found out about the stores of a vault, beyond the points that these hold.
//!
//! Only entries of [`CONDITIONS_FORM`] make a row. Older entries change a row that exists, so members of both versions agree as long as there is none.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tresor_proto::damage::Damage;
use tresor_vocabulary::ids::{PointId, SessionId, VaultId};

use super::State;
use super::entry::Time;
use super::reply::{Refusal, Reply};
use super::stores::FIRST_STORE;
use super::texts::shortened;

/// The form of entries that knows conditions of stores.
pub const CONDITIONS_FORM: u16 = 12;
/// Longest text that is kept, bytes.
const TEXT_MAX: usize = 512;

/// Why the cluster cannot use a store, as its claims show.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fault {
    /// It has a higher claim.
    TakenOver,
    /// It answers, and our claim is gone.
    Lost,
    /// It does not answer.
    Away,
}

impl Fault {
    pub const ALL: [Self; 3] = [Self::TakenOver, Self::Lost, Self::Away];

    pub fn word(self) -> &'static str {
        match self {
            Self::TakenOver => "taken over",
            Self::Lost => "lost",
            Self::Away => "away",
        }
    }
}

/// What a worker reports of a store.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum StoreFinding {
    /// What its claims show, and why. None: ours ranks first.
    Access(Option<(Fault, String)>),
    /// What the bucket does by itself.
    Lifecycle(Lifecycle),
    /// A job met a loss, in this point if it read one. A verify has to find out what is harmed.
    Suspicion(String, Option<PointId>),
    /// Nobody can read these packs.
    Unreadable(Damage),
    /// A cycle is about to delete these packs without a list.
    Evicting(Damage),
    /// That has freed so many bytes.
    Evicted(u64),
}

/// What a bucket does with objects by itself.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Lifecycle {
    /// A deletion leaves the old version, and frees no space.
    pub has_versions: bool,
    /// When a rule deletes an object, in the store's words; empty: there is no such rule.
    pub expiry: String,
}

/// A loss that no verify has looked into yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspicion {
    /// The entry that noted it.
    pub at: u64,
    pub since: Time,
    pub why: String,
    pub point: Option<PointId>,
}

/// What is known of one store.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Condition {
    /// Since when, and why.
    pub fault: Option<(Fault, Time, String)>,
    pub lifecycle: Lifecycle,
    /// The oldest first, each of another point.
    pub suspicions: Vec<Suspicion>,
}

impl Condition {
    /// Whether a suspicion of this point, or of none, would add nothing.
    pub fn suspects(&self, point: Option<PointId>) -> bool {
        // After so many corrupt points the verdict is "damaged" in any case.
        const SUSPICIONS_MAX: usize = 32;
        self.suspicions.len() >= SUSPICIONS_MAX || self.suspicions.iter().any(|known| known.point == point)
    }
}

/// The row of a vault.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Conditions {
    stores: BTreeMap<u16, Condition>,
    /// The part of the vault's known damage that is none: evicted packs, which no list hides yet.
    evicted: Damage,
    /// The entry that fenced packs last. 0: none has.
    evicted_at: u64,
    /// What cycles have put when they moved data, bytes.
    bytes_moved: u64,
    /// While the vault has one store: every byte is read within this time, milliseconds. 0: nobody does that by itself.
    read_every: i64,
}

impl State {
    /// The stores of a vault by number, with their URLs. Those whose data are being deleted are left out.
    pub fn stores_of(&self, id: VaultId) -> Vec<(u16, &str)> {
        match self.stores.get(&id) {
            Some(row) => {
                let staying = row.stores.iter().filter(|(_, store)| store.stays());
                staying.map(|(number, store)| (*number, store.url.as_str())).collect()
            }
            None => Vec::from_iter(self.vaults.get(&id).map(|row| (FIRST_STORE, row.spec.url.as_str()))),
        }
    }

    pub fn condition(&self, id: VaultId, number: u16) -> Option<&Condition> {
        self.conditions.get(&id)?.stores.get(&number)
    }

    /// URLs of the vault's stores whose lifecycle is so, also while their data are being deleted.
    pub fn stores_with(&self, id: VaultId, is_so: impl Fn(&Lifecycle) -> bool) -> Vec<String> {
        let going = self.stores.get(&id).into_iter().flat_map(|row| &row.stores);
        let going = going
            .filter(|(_, store)| !store.stays())
            .map(|(number, store)| (*number, store.url.as_str()));
        let all = self.stores_of(id).into_iter().chain(going);
        let chosen = all.filter(|(number, _)| self.condition(id, *number).is_some_and(|known| is_so(&known.lifecycle)));
        chosen.map(|(_, url)| url.to_owned()).collect()
    }

    /// The time within which every byte of a vault's only store is read, milliseconds. 0: nobody does that by itself.
    pub fn read_alone_every(&self, id: VaultId) -> i64 {
        self.conditions.get(&id).map_or(0, |row| row.read_every)
    }

    /// ◆ A higher claim in any of several stores fences the cluster. Its holder never learns of later points, and its cycles would let their data go.
    ///
    /// Each job reads the claims of a vault's only store by itself.
    pub fn check_not_fenced(&self, id: VaultId) -> Result<(), Refusal> {
        let stores = self.stores_of(id);
        for (number, url) in stores.iter().filter(|_| stores.len() > 1) {
            if let Some((Fault::TakenOver, _, why)) = self.condition(id, *number).and_then(|known| known.fault.as_ref())
            {
                return Err(Refusal::fenced(format!("in store {url}, {why}")));
            }
        }
        Ok(())
    }

    pub(super) fn note_store(&mut self, id: VaultId, number: u16, finding: &StoreFinding) -> Result<Reply, Refusal> {
        self.lasting_vault(id)?;
        if !self.stores_of(id).iter().any(|(known, _)| *known == number) {
            return Err(Refusal::missing("store", number));
        }
        let (at, now) = (self.clock.applied, self.clock.now);
        let mut row = self.conditions.get(&id).cloned().unwrap_or_default();
        let known = row.stores.entry(number).or_default();
        match finding {
            // ◆ A store that falls silent still has the higher claim.
            StoreFinding::Access(Some(_)) if matches!(known.fault, Some((Fault::TakenOver, ..))) => {}
            StoreFinding::Access(fault) => {
                known.fault = fault
                    .as_ref()
                    .map(|(fault, why)| (*fault, now, shortened(why, TEXT_MAX)));
            }
            StoreFinding::Lifecycle(lifecycle) => {
                known.lifecycle = Lifecycle {
                    has_versions: lifecycle.has_versions,
                    expiry: shortened(&lifecycle.expiry, TEXT_MAX),
                };
            }
            StoreFinding::Suspicion(_, point) if known.suspects(*point) => {}
            StoreFinding::Suspicion(why, point) => known.suspicions.push(Suspicion {
                at,
                since: now,
                why: shortened(why, TEXT_MAX),
                point: *point,
            }),
            StoreFinding::Unreadable(packs) => self.lose(id, packs),
            StoreFinding::Evicting(packs) => {
                // ◆ The same holds it up as a list.
                self.check_no_doubt(id)?;
                if self
                    .sweeps
                    .get(&id)
                    .is_none_or(|row| row.is_paused || row.cycle.is_none())
                {
                    return Err(Refusal::held("no cycle frees space in this vault now"));
                }
                (row.evicted, row.evicted_at) = (row.evicted.with(packs), at);
                self.note_rests(id);
                self.lose(id, packs);
                self.void_cycle(id);
            }
            StoreFinding::Evicted(bytes) => {
                self.sweeps
                    .change(&id, |row| row.bytes_freed = row.bytes_freed.saturating_add(*bytes));
            }
        }
        self.conditions.insert(id, row);
        Ok(Reply::Done)
    }

    pub(super) fn set_read_alone_every(&mut self, id: VaultId, every: i64) {
        let mut row = self.conditions.get(&id).cloned().unwrap_or_default();
        row.read_every = every;
        self.conditions.insert(id, row);
    }

    /// A job has found our claim in a store. None: in all stores, because the vault has a new claim.
    pub(super) fn clear_fault(&mut self, id: VaultId, store: Option<u16>) {
        self.change_conditions(id, store, |known| known.fault = None);
    }

    /// A verify has ended that ran under `session`. `covers` says whether it has looked at a suspected point.
    pub(super) fn clear_suspicion(
        &mut self,
        (id, store): (VaultId, Option<u16>),
        session: SessionId,
        covers: impl Fn(Option<PointId>) -> bool,
    ) {
        let suspected = self.conditions.get(&id).into_iter().flat_map(|row| row.stores.values());
        let suspected = suspected
            .flat_map(|known| &known.suspicions)
            .filter_map(|known| known.point);
        let left: Vec<PointId> = suspected.filter(|point| self.points.contains(point)).collect();
        self.change_conditions(id, store, |known| {
            let is_settled = |suspicion: &Suspicion| {
                suspicion.at < session.0 && covers(suspicion.point.filter(|point| left.contains(point)))
            };
            known.suspicions.retain(|suspicion| !is_settled(suspicion));
        });
    }

    /// Packs that are fenced for an eviction, and may be gone.
    pub fn evicted(&self, id: VaultId) -> Damage {
        self.conditions
            .get(&id)
            .map(|row| row.evicted.clone())
            .unwrap_or_default()
    }

    /// Whether a session began before an eviction, and may rely on evicted packs.
    pub fn precedes_eviction(&self, id: VaultId, session: SessionId) -> bool {
        self.conditions.get(&id).is_some_and(|row| session.0 < row.evicted_at)
    }

    /// An eviction deletes the recipes of forgotten points. Then no cycle finds their chunks in packs that stay, and the audit trail has to say so.
    fn note_rests(&mut self, id: VaultId) {
        const RESTS: &str = "the store was full, so chunks may stay in packs of other points: ";
        let rows = self
            .forgotten
            .iter()
            .filter(|(_, row)| row.vault == id && !row.what.starts_with(RESTS));
        for entry in rows.map(|(entry, _)| *entry).collect::<Vec<_>>() {
            self.forgotten.change(&entry, |row| row.what.insert_str(0, RESTS));
        }
    }

    /// A list counts that was made after an eviction. It hides the evicted packs from all later backups.
    pub(super) fn forget_evicted(&mut self, id: VaultId) {
        let mut evicted = Damage::default();
        self.conditions
            .change(&id, |row| evicted = std::mem::take(&mut row.evicted));
        self.forget_damage(id, &evicted);
    }

    /// A cycle has deleted by the newest list. What it moved first is no gain.
    pub(super) fn note_moved(&mut self, id: VaultId) {
        let list = self.sweeps.get(&id).and_then(|row| row.list.as_ref());
        let moved = list.map_or(0, |list| list.said.moved);
        self.conditions
            .change(&id, |row| row.bytes_moved = row.bytes_moved.saturating_add(moved));
    }

    /// By how much cycles have made a vault smaller, bytes.
    pub fn bytes_gained(&self, id: VaultId) -> u64 {
        let freed = self.sweeps.get(&id).map_or(0, |row| row.bytes_freed);
        freed.saturating_sub(self.conditions.get(&id).map_or(0, |row| row.bytes_moved))
    }

    pub(super) fn forget_condition(&mut self, id: VaultId, number: u16) {
        self.conditions.change(&id, |row| drop(row.stores.remove(&number)));
    }

    fn change_conditions(&mut self, id: VaultId, store: Option<u16>, change: impl Fn(&mut Condition)) {
        let Some(mut row) = self.conditions.get(&id).cloned() else {
            return;
        };
        let chosen = row
            .stores
            .iter_mut()
            .filter(|(number, _)| store.is_none_or(|store| store == **number));
        chosen.for_each(|(_, known)| change(known));
        if self.conditions.get(&id) != Some(&row) {
            self.conditions.insert(id, row);
        }
    }
}
