//! The one record of a vault's damage. Every finding, repair and deletion is an `Event`, and [`DamageTable::health`] judges the result.
//!
//! - ◆ An entry ends only when garbage collection has deleted its object, or a job has read it correctly from that store.
//!   That job must have begun after the entry was made. So a resync ends nothing, and no read ends an eviction.
//! - ◆ Damage in one store makes the other copies unknown until they are read. That outlives the store's removal.
//!
//! Released rows have fields for lost, repairable and evicted data. They now cache the table's [`Health`], and nothing else writes them.
//! `legacy` has the rules of the released log versions.

mod legacy;
mod table;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tresor_proto::damage::Damage;
use tresor_vocabulary::ids::{SessionId, VaultId};
use tresor_vocabulary::rule::{Rule, holds};

pub use table::{Cause, DamageEntry, DamageTable, Evidence, Health, MORE_OBJECTS, OBJECTS_MAX};

use crate::State;
use crate::stores::FIRST_STORE;
use crate::tagged::Tagged;

/// The first log version with damage tables.
pub const DAMAGE_FORM: u16 = 17;

/// The details of a verify. `StoreReading` in the protocol explains the fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Reading {
    pub examined: Damage,
    pub examined_objects: BTreeSet<String>,
    pub absent: Damage,
    pub missing: Damage,
    pub missing_objects: BTreeSet<String>,
    pub corrupt_objects: BTreeSet<String>,
    pub harmless: u64,
    pub is_scrubbed: bool,
}

/// The damage that a verify has found.
#[derive(Clone, Copy)]
pub(crate) struct Verified<'a> {
    /// The store that it read alone. `None`: it took each object from any store.
    pub(crate) store: Option<u16>,
    /// The session of the job's first attempt.
    pub(crate) began: SessionId,
    pub(crate) found: &'a Damage,
    /// It has read all packs, and nothing was reported meanwhile.
    pub(crate) is_all: bool,
    /// `None` from a released worker.
    pub(crate) reading: Option<&'a Reading>,
}

#[derive(Clone, Copy)]
pub(crate) enum Event<'a> {
    /// A reader has met damage in one store. Released workers name no cause.
    Met {
        store: u16,
        damage: &'a Damage,
        cause: Option<Cause>,
    },
    /// A job has found these data in no store, or a former owner has.
    Lost(&'a Damage),
    Verified(Verified<'a>),
    /// A copy job has repaired `mended` and read it back, and has found no source for `lost`.
    Copied {
        store: u16,
        began: SessionId,
        mended: &'a Damage,
        lost: &'a Damage,
        has_resynced: bool,
    },
    /// Garbage collection has deleted the packs of these ranges.
    Deleted(&'a Damage),
    Evicting(&'a Damage),
    /// A pack list has taken effect, which hides the evicted packs from all later backups.
    EvictionEnded,
    StoreAdded(u16),
    StoreRemoved(u16),
}

impl State {
    #[doc(hidden)]
    pub fn has_damage_tables(&self) -> bool {
        self.clock.form >= DAMAGE_FORM
    }

    /// A vault gets its row with the first event under [`DAMAGE_FORM`]. Until then, the table comes from the released rows.
    #[doc(hidden)]
    pub fn damage_table(&self, id: VaultId) -> DamageTable {
        self.damage
            .get(&id)
            .map_or_else(|| self.released_damage(id), |row| row.0.clone())
    }

    #[doc(hidden)]
    pub fn health(&self, id: VaultId) -> Health {
        self.damage_table(id).health(&self.store_numbers(id))
    }

    /// Includes the stores that are out of sync or being emptied.
    pub(crate) fn store_numbers(&self, id: VaultId) -> Vec<u16> {
        self.stores
            .get(&id)
            .map_or_else(|| vec![FIRST_STORE], |row| row.stores.keys().copied().collect())
    }

    #[doc(hidden)]
    pub fn main_store(&self, id: VaultId) -> u16 {
        self.stores.get(&id).map_or(FIRST_STORE, |row| row.main)
    }

    /// As [`Self::record_damage`]. ◆ A new loss fences the running backups and voids garbage collection, which may rely on those data.
    pub(crate) fn report_damage(&mut self, id: VaultId, event: Event<'_>) -> bool {
        let is_new = self.record_damage(id, event);
        if is_new {
            self.note_findings(self.clock.applied, id, &[]);
        }
        is_new
    }

    /// Applies an event, and returns whether more data are lost than before.
    pub(crate) fn record_damage(&mut self, id: VaultId, event: Event<'_>) -> bool {
        let lost_before = self.known_damage(id);
        match self.has_damage_tables() {
            true => self.change_damage_table(id, event),
            false => self.record_as_released(id, event),
        }
        !lost_before.covers(&self.known_damage(id))
    }

    fn change_damage_table(&mut self, id: VaultId, event: Event<'_>) {
        let (before, stores) = (self.damage_table(id), self.store_numbers(id));
        let in_sync = stores
            .iter()
            .copied()
            .filter(|number| self.store(id, *number).map_or(true, |(_, store)| store.counts()));
        let mut change = TableChange {
            table: before.clone(),
            before: &before,
            index: self.clock.applied,
            in_sync: in_sync.collect(),
            stores: &stores,
            to_reread: BTreeSet::new(),
        };
        change.apply(event);
        let TableChange { table, to_reread, .. } = change;
        for store in to_reread {
            self.request_reread(id, store);
        }
        self.cache_health(id, table.health(&stores));
        if table != before {
            self.catalogue_falls_behind(id);
        }
        if table.entries.is_empty() {
            self.damage.remove(&id);
        } else if self.damage.get(&id).is_none_or(|row| row.0 != table) {
            self.damage.insert(id, Tagged(table));
        }
    }

    fn cache_health(&mut self, id: VaultId, health: Health) {
        self.set_lost(id, health.lost);
        self.set_evicted(id, health.evicted);
        for (number, repairable) in health.repairable {
            let Some((_, store)) = self
                .store(id, number)
                .ok()
                .filter(|(_, store)| store.damage != repairable)
            else {
                continue;
            };
            let (index, has_grown) = (self.clock.applied, !store.damage.covers(&repairable));
            self.change_store(id, number, |store| store.damage = repairable);
            self.clock.vaults = index;
            if has_grown {
                self.change_store_integrity(id, number, |store| store.repair_after = Some(index));
            }
        }
    }

    fn set_lost(&mut self, id: VaultId, lost: Damage) {
        if lost != self.known_damage(id) {
            self.change_examined(id, |row| row.damage = lost);
            // This makes the owners of index slots fetch the damage again.
            self.clock.vaults = self.clock.applied;
            self.catalogue_falls_behind(id);
        }
    }

    pub(crate) fn check_damage(&self) -> Result<(), String> {
        for (id, table) in self.damage.iter() {
            let health = self.health(*id);
            let is_cached = |(number, damage): (&u16, &Damage)| {
                self.store(*id, *number)
                    .map_or(true, |(_, store)| store.damage == *damage)
            };
            if health.lost != self.known_damage(*id) || !health.repairable.iter().all(is_cached) {
                return Err(format!("the rows of vault {id} differ from its damage table"));
            }
            if !self.vaults.contains(id) || table.range_count() > table::RANGES_MAX {
                return Err(format!("the damage table of vault {id} is too large, or has no vault"));
            }
        }
        Ok(())
    }
}

/// Applies one event to a table. Pure.
struct TableChange<'a> {
    table: DamageTable,
    before: &'a DamageTable,
    index: u64,
    stores: &'a [u16],
    in_sync: Vec<u16>,
    /// The stores that have got an entry without a read.
    to_reread: BTreeSet<u16>,
}

impl TableChange<'_> {
    fn apply(&mut self, event: Event<'_>) {
        let no_objects = &BTreeSet::new();
        match event {
            Event::Met {
                store,
                damage,
                cause: Some(cause),
            } => self.add_finding(Some(store), cause, damage, no_objects),
            Event::Met {
                store,
                damage,
                cause: None,
            } => self.add_findings(Some(store), damage, &legacy::reading(damage)),
            Event::Lost(damage) => self.add_findings(None, damage, &legacy::reading(damage)),
            Event::Verified(verified) => self.add_verify(verified),
            Event::Copied {
                store,
                began,
                mended,
                has_resynced,
                ..
            } => {
                self.end_by_read(store, began, mended, no_objects);
                // A resync has brought objects that it did not read back.
                if has_resynced && self.table.entries.iter().any(|entry| entry.store == store) {
                    self.to_reread.insert(store);
                }
            }
            Event::Deleted(ranges) => self.table.end(
                |entry| entry.cause != Cause::Evicted,
                &table::whole_packs(ranges),
                no_objects,
            ),
            Event::Evicting(packs) => self.table.add(DamageEntry {
                store: self.stores[0],
                cause: Cause::Evicted,
                index: self.index,
                ranges: packs.clone(),
                ..DamageEntry::default()
            }),
            Event::EvictionEnded => {
                let evicted = self.table.ranges(|entry| entry.cause == Cause::Evicted);
                // ◆ A merged range also covers packs that stay, and whose damage must stay, too.
                let packs = evicted
                    .spans()
                    .iter()
                    .copied()
                    .filter(|span| Damage::from_iter([*span]).is_exact());
                self.table.end(|_| true, &packs.collect(), no_objects);
                self.table.entries.retain(|entry| entry.cause != Cause::Evicted);
            }
            Event::StoreAdded(new) => {
                let others = Vec::from_iter(self.stores.iter().copied().filter(|store| *store != new));
                let lost = self.table.ranges_in_all(&others, DamageEntry::is_damage);
                // ◆ An empty store is no intact copy.
                let health = self.table.health(&others);
                self.add(new, Cause::Missing, Evidence::Presumed, &lost, &health.lost_objects);
                self.add(new, Cause::Missing, Evidence::Elsewhere, &health.unknown, no_objects);
            }
            Event::StoreRemoved(store) => self
                .table
                .entries
                .retain(|entry| entry.store != store || entry.cause == Cause::Evicted),
        }
    }

    fn add_verify(&mut self, verified: Verified<'_>) {
        let only_store = (self.stores.len() == 1).then(|| self.stores[0]);
        let store = verified.store.or(only_store);
        let reading = verified
            .reading
            .cloned()
            .unwrap_or_else(|| legacy::reading_of_verify(self.before, verified));
        if let Some(store) = store {
            self.end_by_read(store, verified.began, &reading.examined, &reading.examined_objects);
            self.keep_absent(store, &reading.absent);
        }
        self.add_findings(store, verified.found, &reading);
    }

    /// A store that has deleted a pack cannot repair another store's copy, so its entry stays as long as that damage does.
    ///
    /// Otherwise the repair would report the pack lost, which asks for this verify again and restarts garbage collection, for ever.
    fn keep_absent(&mut self, store: u16, absent: &Damage) {
        let is_read_elsewhere =
            |entry: &DamageEntry| entry.store != store && entry.evidence == Evidence::Read && entry.is_damage();
        let awaited = table::whole_packs(&self.table.ranges(is_read_elsewhere)).intersection(absent);
        let recorded = self.before.ranges(|entry| entry.store == store && entry.is_damage());
        self.table.add(DamageEntry {
            store,
            cause: Cause::Missing,
            evidence: Evidence::Presumed,
            index: self.index,
            ranges: recorded.intersection(&awaited),
            objects: BTreeSet::new(),
        });
    }

    fn end_by_read(&mut self, store: u16, began: SessionId, ranges: &Damage, objects: &BTreeSet<String>) {
        let may_end =
            |entry: &DamageEntry| entry.store == store && entry.index < began.0 && entry.cause != Cause::Evicted;
        self.table.end(may_end, ranges, objects);
    }

    fn add_findings(&mut self, store: Option<u16>, found: &Damage, reading: &Reading) {
        self.add_finding(store, Cause::Missing, &reading.missing, &reading.missing_objects);
        self.add_finding(
            store,
            Cause::Corrupt,
            &found.without(&reading.missing),
            &reading.corrupt_objects,
        );
    }

    /// `None` stands for all stores.
    fn add_finding(&mut self, store: Option<u16>, cause: Cause, ranges: &Damage, objects: &BTreeSet<String>) {
        let Some(store) = store else {
            for other in self.stores {
                self.add(*other, cause, Evidence::Presumed, ranges, objects);
            }
            return;
        };
        self.add(store, cause, Evidence::Read, ranges, objects);
        // A repeated finding says nothing new about the other copies.
        let is_known = |entry: &DamageEntry| entry.store == store && entry.is_damage();
        let (new_ranges, new_objects) = (
            ranges.without(&self.before.ranges(is_known)),
            objects - &self.before.objects(is_known),
        );
        // ◆ No repair waits for a store that is out of sync, so backups must upload these data again.
        let lost = self
            .table
            .ranges_in_all(&self.in_sync, DamageEntry::is_damage)
            .intersection(ranges);
        let lost_objects = &self.table.health(&self.in_sync).lost_objects & objects;
        for other in self.stores.iter().filter(|other| **other != store) {
            self.add(*other, cause, Evidence::Presumed, &lost, &lost_objects);
            if holds(Rule::Reread) {
                self.add(*other, cause, Evidence::Elsewhere, &new_ranges, &new_objects);
            }
        }
    }

    fn add(&mut self, store: u16, cause: Cause, evidence: Evidence, ranges: &Damage, objects: &BTreeSet<String>) {
        let mut entry = DamageEntry {
            store,
            cause,
            evidence,
            index: self.index,
            ranges: ranges.clone(),
            objects: objects.clone(),
        };
        if evidence != Evidence::Read {
            // Without a read, a known entry keeps its index. Otherwise two stores would ask for each other's verify for ever.
            let is_known = |known: &DamageEntry| {
                known.store == store && known.evidence <= evidence && known.cause != Cause::Evicted
            };
            entry.ranges = ranges.without(&self.table.ranges(is_known));
            entry.objects = objects - &self.table.objects(is_known);
            // A presumed object waits for the daily verify. That verify may ask for those of points, which would presume it again.
            if !entry.ranges.is_empty() || evidence == Evidence::Elsewhere && !entry.objects.is_empty() {
                self.to_reread.insert(store);
            }
        }
        self.table.add(entry);
    }
}
