//! The damage table of one vault, and the one function that judges it. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tresor_proto::damage::{Damage, Span};

/// The ranges in a table. With the objects they take at most 3 MiB, which fits into a row of a catalogue.
pub(super) const RANGES_MAX: usize = 6144;
/// The objects that are named for one store. Further ones share the entry [`MORE_OBJECTS`].
pub const OBJECTS_MAX: usize = 200;
/// Stands for all damaged objects that have no entry of their own.
pub const MORE_OBJECTS: &str = "*";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Cause {
    Missing,
    #[default]
    Corrupt,
    /// Garbage collection deletes these packs without a pack list, because the store is full. No point needs them.
    Evicted,
}

/// How the log knows about the copy in an entry's store, the strongest first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Evidence {
    /// A job has read this copy.
    #[default]
    Read,
    /// The data were lost in all stores that a job could use. This copy counts as damaged until it is read.
    Presumed,
    /// Another store's copy is damaged, so this one is unknown until it is read.
    Elsewhere,
}

/// What one log entry has recorded about one store.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DamageEntry {
    pub store: u16,
    pub cause: Cause,
    pub evidence: Evidence,
    pub index: u64,
    /// Frames and packs.
    pub ranges: Damage,
    /// The names of other objects.
    pub objects: BTreeSet<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DamageTable {
    pub(super) entries: Vec<DamageEntry>,
}

/// The state of a vault's data. Whatever this does not name is intact in all stores.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Health {
    /// No store has these data. This includes `evicted`.
    pub lost: Damage,
    pub lost_objects: BTreeSet<String>,
    pub evicted: Damage,
    /// Corrupt in one store, and not yet read intact in another.
    pub unknown: Damage,
    /// By store: its damage that is not lost, so that another store may repair it.
    pub repairable: BTreeMap<u16, Damage>,
}

impl DamageEntry {
    pub fn is_damage(&self) -> bool {
        self.evidence != Evidence::Elsewhere && self.cause != Cause::Evicted
    }

    fn is_empty(&self) -> bool {
        self.ranges.is_empty() && self.objects.is_empty()
    }
}

impl Health {
    /// The data that a backup into these stores must not rely on.
    ///
    /// Packs that are only missing in another store do not count. If a replica has lost all its packs, backups must not upload everything again.
    pub fn unreliable_in(&self, stores: &[u16]) -> Damage {
        let damaged = stores.iter().filter_map(|store| self.repairable.get(store));
        damaged.fold(self.lost.with(&self.unknown), |all, damage| all.with(damage))
    }
}

impl DamageTable {
    pub fn entries(&self) -> &[DamageEntry] {
        &self.entries
    }

    /// Judges all data of a vault with these stores. A single store is no special case.
    pub fn health(&self, stores: &[u16]) -> Health {
        let evicted = self.ranges(|entry| entry.cause == Cause::Evicted);
        let lost = self.ranges_in_all(stores, DamageEntry::is_damage).with(&evicted);
        let nowhere_intact = self.ranges_in_all(stores, |_| true);
        let corrupt = self.ranges(|entry| entry.cause == Cause::Corrupt);
        let damaged_in = |store: u16| move |entry: &DamageEntry| entry.store == store && entry.is_damage();
        let objects = stores.iter().map(|store| self.objects(damaged_in(*store)));
        Health {
            unknown: nowhere_intact.intersection(&corrupt).without(&lost),
            repairable: stores
                .iter()
                .map(|store| (*store, self.ranges(damaged_in(*store)).without(&lost)))
                .collect(),
            lost_objects: objects.reduce(|all, of_store| &all & &of_store).unwrap_or_default(),
            lost,
            evicted,
        }
    }

    /// The ranges and objects that a verify of a store must read again.
    pub fn to_read(&self, store: u16) -> (Damage, BTreeSet<String>) {
        let is_meant = |entry: &DamageEntry| entry.store == store && entry.cause != Cause::Evicted;
        (self.ranges(is_meant), self.objects(is_meant))
    }

    pub(super) fn ranges(&self, is_meant: impl Fn(&DamageEntry) -> bool) -> Damage {
        self.entries
            .iter()
            .filter(|entry| is_meant(entry))
            .flat_map(|entry| entry.ranges.spans())
            .copied()
            .collect()
    }

    pub(crate) fn objects(&self, is_meant: impl Fn(&DamageEntry) -> bool) -> BTreeSet<String> {
        self.entries
            .iter()
            .filter(|entry| is_meant(entry))
            .flat_map(|entry| &entry.objects)
            .cloned()
            .collect()
    }

    pub(super) fn ranges_in_all(&self, stores: &[u16], is_meant: fn(&DamageEntry) -> bool) -> Damage {
        let each = stores
            .iter()
            .map(|store| self.ranges(|entry| entry.store == *store && is_meant(entry)));
        each.reduce(|all, of_store| all.intersection(&of_store))
            .unwrap_or_default()
    }

    /// Adds an entry. It replaces weaker and equal evidence, and so a repeated finding gets the new log index.
    pub(super) fn add(&mut self, mut new: DamageEntry) {
        let (store, evidence, is_eviction) = (new.store, new.evidence, new.cause == Cause::Evicted);
        let is_alike = |entry: &DamageEntry| entry.store == store && (entry.cause == Cause::Evicted) == is_eviction;
        let is_stronger = |entry: &DamageEntry| is_alike(entry) && entry.evidence < evidence;
        new.ranges = new.ranges.without(&self.ranges(is_stronger));
        new.objects = &new.objects - &self.objects(is_stronger);
        self.end(
            |entry| is_alike(entry) && !is_stronger(entry),
            &new.ranges,
            &new.objects,
        );
        let room = OBJECTS_MAX.saturating_sub(self.objects(is_alike).len());
        if new.objects.len() > room {
            let more = BTreeSet::from([MORE_OBJECTS.to_owned()]);
            self.end(
                |entry| is_alike(entry) && entry.evidence == evidence,
                &Damage::default(),
                &more,
            );
            new.objects = new.objects.into_iter().take(room).chain(more).collect();
        }
        if !new.is_empty() {
            self.entries.push(new);
        }
        if self.range_count() > RANGES_MAX {
            self.merge();
        }
    }

    /// Takes these objects, and the ranges that lie wholly within `ranges`, out of some entries.
    pub(super) fn end(&mut self, is_meant: impl Fn(&DamageEntry) -> bool, ranges: &Damage, objects: &BTreeSet<String>) {
        for entry in self.entries.iter_mut().filter(|entry| is_meant(entry)) {
            entry.ranges = entry.ranges.without(ranges);
            entry.objects.retain(|name| !objects.contains(name));
        }
        self.entries.retain(|entry| !entry.is_empty());
    }

    pub(super) fn range_count(&self) -> usize {
        self.entries.iter().map(|entry| entry.ranges.spans().len()).sum()
    }

    /// ◆ A full table never forgets. It merges like entries under their newest index, and near ranges with the gaps between them.
    fn merge(&mut self) {
        let kind = |entry: &DamageEntry| (entry.store, entry.cause, entry.evidence);
        let kinds = BTreeSet::from_iter(self.entries.iter().map(kind));
        let merged = kinds.iter().map(|&(store, cause, evidence)| {
            let is_alike = |entry: &DamageEntry| kind(entry) == (store, cause, evidence);
            let indexes = self
                .entries
                .iter()
                .filter(|entry| is_alike(entry))
                .map(|entry| entry.index);
            DamageEntry {
                store,
                cause,
                evidence,
                index: indexes.max().unwrap_or_default(),
                ranges: self.ranges(is_alike).within(RANGES_MAX / kinds.len()),
                objects: self.objects(is_alike),
            }
        });
        self.entries = merged.collect();
    }
}

pub(super) fn whole_packs(damage: &Damage) -> Damage {
    damage
        .spans()
        .iter()
        .map(|span| Span::of_packs(span.first, span.last))
        .collect()
}
