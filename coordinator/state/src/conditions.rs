//! Store conditions that workers report: claim faults, bucket lifecycle settings, suspected losses and evictions.
//!
//! Only entries of [`CONDITIONS_FORM`] create a row. Older entries only change existing rows, so members of both versions agree until then.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::shortened;
use tresor_proto::damage::Damage;
use tresor_proto::stored_texts;
use tresor_vocabulary::ids::{PointId, SessionId, VaultId};
use tresor_vocabulary::rule::{Rule, holds};
use tresor_vocabulary::values::{ClaimState, StoreState};

use super::State;
use super::damage::{Cause, Event};
use super::entry::Time;
use super::stores::FIRST_STORE;

/// Why the cluster cannot use a store, as its claims show.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fault {
    /// It has a higher claim.
    TakenOver,
    /// The store responds, but our claim is gone.
    Lost,
    /// The store is unreachable.
    Away,
}

impl Fault {
    pub const ALL: [Self; 3] = [Self::TakenOver, Self::Lost, Self::Away];

    pub fn word(self) -> &'static str {
        StoreState::from(self).word()
    }

    /// The fault that a worker's report shows.
    pub fn of(claim: ClaimState) -> Option<Self> {
        match claim {
            ClaimState::Ours => None,
            ClaimState::TakenOver => Some(Self::TakenOver),
            ClaimState::Lost => Some(Self::Lost),
            ClaimState::Away => Some(Self::Away),
        }
    }
}

impl From<Fault> for StoreState {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::TakenOver => Self::TakenOver,
            Fault::Lost => Self::Lost,
            Fault::Away => Self::Away,
        }
    }
}

/// What a worker reports of a store.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum StoreFinding {
    /// The result of a claim check, with its reason. `None`: our claim ranks first.
    Access(Option<(Fault, String)>),
    Lifecycle(Lifecycle),
    /// A job hit a data loss, in this point if it read one. A verify has to find the extent.
    Suspicion(String, Option<PointId>),
    /// Nobody can read these packs.
    Unreadable(Damage),
    /// Garbage collection is about to delete these packs without a pack list.
    Evicting(Damage),
    /// The eviction freed this many bytes.
    Evicted(u64),
    /// A reader has found these frames or packs corrupt twice.
    Corrupt(Damage),
    /// The store lacks this object, which was among its newest.
    RolledBack(String),
}

/// A bucket's versioning and lifecycle rules.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Lifecycle {
    /// A deletion leaves the old version, and frees no space.
    pub has_versions: bool,
    /// The expiry rule as the store describes it; empty if there is none.
    pub expiry: String,
}

/// A suspected data loss that no verify has checked yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspicion {
    /// The log index that recorded it.
    pub at: u64,
    pub since: Time,
    pub why: String,
    pub point: Option<PointId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Condition {
    pub fault: Option<(Fault, Time, String)>,
    pub lifecycle: Lifecycle,
    /// Oldest first, at most one per point.
    pub suspicions: Vec<Suspicion>,
}

impl Condition {
    /// Whether another suspicion for `point` would add nothing.
    pub fn suspects(&self, point: Option<PointId>) -> bool {
        // After so many corrupt points the verdict is "damaged" in any case.
        const SUSPICIONS_MAX: usize = 32;
        self.suspicions.len() >= SUSPICIONS_MAX || self.suspicions.iter().any(|known| known.point == point)
    }
}

/// The log version that introduced store conditions.
pub const CONDITIONS_FORM: u16 = 12;
/// Longest text that is kept, bytes.
const TEXT_MAX: usize = 512;

/// The conditions of a vault's stores.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Conditions {
    stores: BTreeMap<u16, Condition>,
    /// Evicted packs that no pack list hides yet. They are recorded as damage, but are not real damage.
    evicted: Damage,
    /// The entry that last fenced packs for eviction; 0: none.
    evicted_at: u64,
    /// The bytes that garbage collection uploaded when it moved data.
    bytes_moved: u64,
    /// For a vault with one store: every byte is verified within this interval, milliseconds. 0 disables that.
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

    /// URLs of the vault's stores whose lifecycle matches `is_so`, including those whose data are being deleted.
    pub fn stores_with(&self, id: VaultId, is_so: impl Fn(&Lifecycle) -> bool) -> Vec<String> {
        let going = self.stores.get(&id).into_iter().flat_map(|row| &row.stores);
        let going = going
            .filter(|(_, store)| !store.stays())
            .map(|(number, store)| (*number, store.url.as_str()));
        let all = self.stores_of(id).into_iter().chain(going);
        let chosen = all.filter(|(number, _)| self.condition(id, *number).is_some_and(|known| is_so(&known.lifecycle)));
        chosen.map(|(_, url)| url.to_owned()).collect()
    }

    /// The interval within which every byte of a vault's only store is verified, milliseconds. 0: disabled.
    pub fn read_alone_every(&self, id: VaultId) -> i64 {
        self.conditions.get(&id).map_or(0, |row| row.read_every)
    }

    /// ◆ A higher claim in any of several stores fences the cluster. Its holder never sees later points, and would garbage-collect their data.
    /// With a single store, each job reads the claims itself.
    pub fn check_not_fenced(&self, id: VaultId) -> Result<(), Refusal> {
        let stores = self.stores_of(id);
        for (number, url) in stores.iter().filter(|_| stores.len() > 1 && holds(Rule::Outranked)) {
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
            // ◆ A store that becomes unreachable still has the higher claim.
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
            StoreFinding::Unreadable(packs) => _ = self.report_damage(id, Event::Lost(packs)),
            StoreFinding::Corrupt(damage) => {
                let event = Event::Met {
                    store: number,
                    damage,
                    cause: Some(Cause::Corrupt),
                };
                // ◆ Only a verify can name the points. Until then, the suspicion keeps the verdict from saying "safe".
                return match self.report_damage(id, event) {
                    true => self.suspect_store(id, number, "a job met damage there"),
                    false => Ok(Reply::Done),
                };
            }
            StoreFinding::RolledBack(object) => {
                self.note_rollback(id);
                self.doubt_locks(id, number);
                return self.suspect_store(
                    id,
                    number,
                    &format!("it lacks {object}, so it may have been rolled back"),
                );
            }
            StoreFinding::Evicting(packs) => {
                // ◆ Whatever blocks a pack list also blocks an eviction.
                self.check_no_doubt(id)?;
                if self
                    .sweeps
                    .get(&id)
                    .is_none_or(|row| row.is_paused || row.cycle.is_none())
                {
                    return Err(Refusal::held("no cycle frees space in this vault now"));
                }
                row.evicted_at = at;
                self.conditions.insert(id, row);
                self.note_rests(id);
                self.report_damage(id, Event::Evicting(packs));
                self.void_cycle(id);
                return Ok(Reply::Done);
            }
            StoreFinding::Evicted(bytes) => {
                self.sweeps
                    .change(&id, |row| row.bytes_freed = row.bytes_freed.saturating_add(*bytes));
            }
        }
        self.conditions.insert(id, row);
        Ok(Reply::Done)
    }

    /// ◆ Replaces an older suspicion, because the verify for that one may be past the new damage.
    pub(super) fn suspect_store(&mut self, id: VaultId, number: u16, why: &str) -> Result<Reply, Refusal> {
        self.change_conditions(id, Some(number), |known| {
            known.suspicions.retain(|suspicion| suspicion.point.is_some());
        });
        self.note_store(id, number, &StoreFinding::Suspicion(why.to_owned(), None))
    }

    pub(super) fn set_read_alone_every(&mut self, id: VaultId, every: i64) {
        let mut row = self.conditions.get(&id).cloned().unwrap_or_default();
        row.read_every = every;
        self.conditions.insert(id, row);
    }

    /// Clears a store's fault after a job found our claim there. `None` means all stores, as when the vault has a new claim.
    pub(super) fn clear_fault(&mut self, id: VaultId, store: Option<u16>) {
        self.change_conditions(id, store, |known| known.fault = None);
    }

    /// Clears the suspicions that the verify under `session` has settled. `covers` says whether it checked a suspected point.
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

    /// Extends a confirmed suspicion to the item's next older and next newer point, which may share the damaged data.
    /// Their verifies continue the search, until it reaches intact points.
    pub(super) fn suspect_neighbours(&mut self, id: VaultId, point: PointId) {
        let mut stores = self.conditions.get(&id).into_iter().flat_map(|row| &row.stores);
        let store = stores.find(|(_, known)| known.suspicions.iter().any(|known| known.point == Some(point)));
        let (Some((&store, _)), Some(row), true) = (store, self.points.get(&point), self.tracks_protections()) else {
            return;
        };
        let mut points = Vec::from_iter(self.points_of(row.item));
        let at = points.iter().position(|other| *other == point).unwrap_or(0);
        points.truncate(at + 2);
        for neighbour in points.split_off(at.saturating_sub(1)) {
            if self.points.get(&neighbour).is_some_and(|row| !row.harmed) {
                let why = format!("point {neighbour} may share the damaged data of point {point}");
                let _ = self.note_store(id, store, &StoreFinding::Suspicion(why, Some(neighbour)));
            }
        }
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

    /// Adds a caveat to the audit text of purge requests. An eviction deletes their recipes, so no run can find their chunks in surviving packs.
    fn note_rests(&mut self, id: VaultId) {
        let rows = self.forgotten.iter().filter(|(_, row)| row.vault == id);
        let texts = rows.filter_map(|(entry, row)| Some((*entry, stored_texts::with_eviction_caveat(&row.what)?)));
        for (entry, what) in texts.collect::<Vec<_>>() {
            self.forgotten.change(&entry, |row| row.what = what);
        }
    }

    pub(super) fn set_evicted(&mut self, id: VaultId, evicted: Damage) {
        if evicted != self.evicted(id) {
            let row = self.conditions.get(&id).cloned().unwrap_or_default();
            self.conditions.insert(id, Conditions { evicted, ..row });
        }
    }

    /// Counts the bytes that the newest pack list moved, after its deletions. They reduce the net space reclaimed.
    pub(super) fn note_moved(&mut self, id: VaultId) {
        let list = self.sweeps.get(&id).and_then(|row| row.list.as_ref());
        let moved = list.map_or(0, |list| list.said.moved);
        self.conditions
            .change(&id, |row| row.bytes_moved = row.bytes_moved.saturating_add(moved));
    }

    /// The net bytes that garbage collection has reclaimed in a vault.
    pub fn bytes_gained(&self, id: VaultId) -> u64 {
        let freed = self.sweeps.get(&id).map_or(0, |row| row.bytes_freed);
        freed.saturating_sub(self.conditions.get(&id).map_or(0, |row| row.bytes_moved))
    }

    pub(super) fn forget_condition(&mut self, id: VaultId, number: u16) {
        self.conditions.change(&id, |row| drop(row.stores.remove(&number)));
        self.restart_locks(id, Some(number));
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
