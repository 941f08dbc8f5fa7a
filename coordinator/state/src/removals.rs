//! Checks whether a store can be removed from its vault now. The proposer calls this first.
//!
//! ◆ An unreachable store may never return, and data that are damaged in another store may be intact only here. So neither counts as a copy.
//!
//! ◆ The log knows only what was uploaded. So a removal first runs `StoreTask::Check` on the remaining stores, and only those that pass count.
//!
//! The log itself checks less ([`State::check_loss`]), because members of two versions must agree on each entry.

use tresor_coordinator_base::reply::Refusal;
use tresor_vocabulary::ids::{PointId, VaultId};
use tresor_vocabulary::rule::{Rule, holds};

use super::State;
use super::stores::{Store, Stores};

impl State {
    /// Returns one batch of the points that removing a store gives up. Refuses if too few copies would remain, unless the store `is_lost`.
    pub fn check_removal(&self, id: VaultId, number: u16, is_lost: bool) -> Result<Vec<PointId>, Refusal> {
        self.check_removal_with(id, number, is_lost, &|_| true)
    }

    /// Like [`Self::check_removal`], but counts only the other stores that pass `has_passed`.
    pub fn check_removal_with(
        &self,
        id: VaultId,
        number: u16,
        is_lost: bool,
        has_passed: &dyn Fn(u16) -> bool,
    ) -> Result<Vec<PointId>, Refusal> {
        let (row, store) = self.store(id, number)?;
        if !store.stays() {
            // ◆ The store is already marked for deletion. But the job may have refused to delete, because the others have lost something since.
            if !is_lost && store.heard.is_some() && !row.others(number).any(|(other, _)| has_passed(other)) {
                return Err(Refusal::held(format!(
                    "no other store has passed a check, so store {} may have the last copy; take its removal back with `tresor vault store fill`, or say that it is lost",
                    store.url
                )));
            }
            if !is_lost {
                self.check_no_repair_source(id, number, store)?;
            }
            return Ok(Vec::new());
        }
        let points = self.check_loss(id, number, is_lost)?;
        // A new store that no copy job has reached has nothing.
        if !is_lost && store.heard.is_some() {
            self.check_sound_others(id, row, (number, store), has_passed)?;
            self.check_no_repair_source(id, number, store)?;
        }
        Ok(points)
    }

    /// The stores to check before removing one. Empty if no job has ever reached that store, because it then holds no copy.
    pub fn stores_to_check(&self, id: VaultId, number: u16, is_lost: bool) -> Vec<u16> {
        let Some((row, _)) = self.store(id, number).ok().filter(|(_, store)| store.heard.is_some()) else {
            return Vec::new();
        };
        let may_have = |store: &Store| store.is_present() || is_lost && store.stays() && store.heard.is_some();
        let others = row
            .stores
            .iter()
            .filter(|(other, store)| **other != number && may_have(store));
        others.map(|(other, _)| *other).collect()
    }

    /// Whether the log believes that a store can restore a point completely.
    pub(crate) fn is_believed_in(&self, id: VaultId, number: u16, point: PointId) -> bool {
        self.points.get(&point).is_some_and(|row| !row.harmed) && self.restores(id, number, point)
    }

    /// The damaged points of which this store may have the only intact copy.
    #[doc(hidden)]
    pub fn repairable_from(&self, id: VaultId, number: u16) -> impl Iterator<Item = PointId> {
        let damaged = self.views.harmed_in.get(&id);
        damaged
            .filter(|_| self.may_repair(id, number))
            .into_iter()
            .flatten()
            .copied()
    }

    /// Whether the vault has known damage that nothing has tried to repair from this store.
    ///
    /// ◆ The log calls data lost without asking a store that is out of sync, and a check excuses that loss.
    /// This store's own resync repairs no other store. A later verify that reads another store repairs it from this one.
    fn may_repair(&self, id: VaultId, number: u16) -> bool {
        let Ok((row, store)) = self.store(id, number) else {
            return false;
        };
        let others = || row.others(number).map(|(_, other)| other);
        let has_damage =
            self.points_in(id).harmed > 0 || self.has_lost_data(id) || others().all(|other| !other.damage.is_empty());
        let has_tried = |other: &Store| {
            let mut verifies = other.looks.iter().filter(|look| look.level.reads());
            // A store that came in sync after this one has received this one's intact packs.
            let is_filled_later = other.stands_since() >= store.stands_since() || other.replaces == Some(number);
            store.counts() && is_filled_later || verifies.any(|look| look.verified.job.0 > store.stands_since())
        };
        store.heard.is_some() && has_damage && !others().any(has_tried) && holds(Rule::LastCopy)
    }

    fn check_no_repair_source(&self, id: VaultId, number: u16, store: &Store) -> Result<(), Refusal> {
        if !self.may_repair(id, number) {
            return Ok(());
        }
        let next_step = match store.takes() {
            true => "run `tresor vault verify --level all` when the store is in sync",
            false => "bring it back with `tresor vault store fill`",
        };
        Err(Refusal::held(format!(
            "store {} may have the last intact copy of damaged data; {next_step}, or say that it is lost",
            store.url
        )))
    }

    /// Checks that the other stores suffice, not counting unreachable or damaged ones.
    fn check_sound_others(
        &self,
        id: VaultId,
        row: &Stores,
        (number, store): (u16, &Store),
        has_passed: &dyn Fn(u16) -> bool,
    ) -> Result<(), Refusal> {
        // ◆ An expiry rule deletes tomorrow what a check has seen today.
        let expires = |other| {
            self.condition(id, other)
                .is_some_and(|known| !known.lifecycle.expiry.is_empty())
        };
        let is_sound = |other: &Store| other.is_present() && other.damage.is_empty();
        let (sound, others): (Vec<_>, Vec<_>) = row
            .others(number)
            .partition(|(other, store)| is_sound(store) && !expires(*other) && has_passed(*other));
        let least = usize::from(row.least).min(sound.len());
        // Data without a backlog row are in every store that is in sync.
        let is_needed = sound.is_empty()
            || self.has_beside(id, (number, store), &sound)
            || self.short_beside(id, number, (sound, least)).next().is_some();
        if !is_needed {
            return Ok(());
        }
        let others: Vec<&str> = others.iter().map(|(_, other)| other.url.as_str()).collect();
        Err(Refusal::held(format!(
            "only store {} has everything for sure, because others do not answer, have an expiry rule, or have damage that is still to be mended: {}; wait, or say that the store is lost",
            store.url,
            others.join(", ")
        )))
    }
}
