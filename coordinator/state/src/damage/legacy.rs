//! What released log versions and released workers still need.
//!
//! Entries before [`DAMAGE_FORM`](super::DAMAGE_FORM) must keep their effects, because members of two versions apply them.

use std::collections::BTreeSet;

use tresor_proto::damage::Damage;
use tresor_vocabulary::ids::VaultId;

use super::{Cause, DamageEntry, DamageTable, Event, Evidence, Reading, Verified};
use crate::State;

/// Guesses the causes of a report that names none: a single frame is corrupt, and whole packs are mostly missing.
pub(super) fn reading(damage: &Damage) -> Reading {
    Reading {
        missing: damage
            .spans()
            .iter()
            .copied()
            .filter(|span| span.first != span.last)
            .collect(),
        ..Reading::default()
    }
}

/// A released worker says only that it has read everything. ◆ It excuses a missing pack if its index has the data, so that entry stays.
pub(super) fn reading_of_verify(table: &DamageTable, verified: Verified<'_>) -> Reading {
    // It verifies one of several stores without the index.
    let was_read = |entry: &DamageEntry| verified.is_all && (entry.cause == Cause::Corrupt || verified.store.is_some());
    Reading {
        examined: table.ranges(was_read),
        ..reading(verified.found)
    }
}

impl State {
    /// The table that says the same as the released rows.
    pub(super) fn released_damage(&self, id: VaultId) -> DamageTable {
        let (stores, evicted, mut table) = (self.store_numbers(id), self.evicted(id), DamageTable::default());
        let mut add = |store: u16, evidence: Evidence, damage: &Damage| {
            let missing = reading(damage).missing;
            for (cause, ranges) in [(Cause::Corrupt, damage.without(&missing)), (Cause::Missing, missing)] {
                table.add(DamageEntry {
                    store,
                    cause,
                    evidence,
                    index: 0,
                    ranges,
                    objects: BTreeSet::new(),
                });
            }
        };
        let lost = self.known_damage(id).without(&evicted);
        for number in &stores {
            add(*number, Evidence::Presumed, &lost);
            for (other, row) in self.stores.get(&id).into_iter().flat_map(|row| &row.stores) {
                add(
                    *number,
                    if other == number {
                        Evidence::Read
                    } else {
                        Evidence::Elsewhere
                    },
                    &row.damage,
                );
            }
        }
        table.add(DamageEntry {
            store: self.main_store(id),
            cause: Cause::Evicted,
            ranges: evicted,
            ..DamageEntry::default()
        });
        table
    }

    pub(super) fn record_as_released(&mut self, id: VaultId, event: Event<'_>) {
        let lost = self.known_damage(id);
        match event {
            Event::Met {
                store: number, damage, ..
            } => match self.store(id, number) {
                Ok((row, store)) if !store.counts() || row.others(number).next().is_some() => {
                    if !store.damage.covers(damage) {
                        self.change_store(id, number, |store| store.damage = store.damage.with(damage));
                        self.clock.vaults = self.clock.applied;
                    }
                }
                _ => self.set_lost(id, lost.with(damage)),
            },
            Event::Lost(damage) => self.set_lost(id, lost.with(damage)),
            Event::Verified(Verified {
                store, found, is_all, ..
            }) => match store.filter(|number| self.has_other_store(id, *number)) {
                Some(number) if is_all => self.change_store(id, number, |store| store.damage = found.clone()),
                // The verify's findings follow as `Event::Met`.
                Some(_) => {}
                None if is_all => self.set_lost(id, found.with(&self.evicted(id))),
                None => self.set_lost(id, lost.with(found)),
            },
            Event::Copied {
                store,
                mended,
                lost,
                has_resynced,
                ..
            } => self.change_store(id, store, |store| {
                store.damage = if has_resynced {
                    Damage::default()
                } else {
                    store.damage.without(&mended.with(lost))
                };
            }),
            Event::Deleted(gone) => self.set_lost(
                id,
                lost.spans()
                    .iter()
                    .copied()
                    .filter(|span| !gone.spans().contains(span))
                    .collect(),
            ),
            Event::Evicting(packs) => {
                self.set_evicted(id, self.evicted(id).with(packs));
                self.set_lost(id, lost.with(packs));
            }
            Event::EvictionEnded => {
                self.record_as_released(id, Event::Deleted(&self.evicted(id)));
                self.set_evicted(id, Damage::default());
            }
            Event::StoreAdded(_) => {}
            Event::StoreRemoved(_) => {
                if let [last] = self.store_numbers(id)[..] {
                    let mut damage = Damage::default();
                    self.change_store(id, last, |store| damage = std::mem::take(&mut store.damage));
                    self.set_lost(id, lost.with(&damage));
                }
            }
        }
    }
}
