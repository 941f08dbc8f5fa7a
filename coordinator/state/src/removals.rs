//! Whether a store can be taken out of its vault now. Whoever proposes that asks here first.
//!
//! ◆ Another store that does not answer may never come back, and what is damaged there may be whole in this one alone. So neither counts as a copy.
//!
//! ◆ The log knows only what was put. So a store is taken out only after [`StoreTask::Check`](super::command::StoreTask::Check) has looked at the remaining ones, and only those that passed count.
//!
//! The log itself asks less ([`State::check_loss`]): members of two versions have to agree about each entry.

use tresor_vocabulary::ids::{PointId, VaultId};

use super::State;
use super::reply::Refusal;
use super::stores::{Store, Stores};

impl State {
    /// Points that go with a store if it is taken out: a batch of them.
    ///
    /// # Errors
    /// Something would have too few copies without it. If the store `is_lost`, that is accepted.
    pub fn check_removal(&self, id: VaultId, number: u16, is_lost: bool) -> Result<Vec<PointId>, Refusal> {
        self.check_removal_with(id, number, is_lost, &|_| true)
    }

    /// As [`Self::check_removal`], if only those other stores count that `has_passed` their check.
    pub fn check_removal_with(
        &self,
        id: VaultId,
        number: u16,
        is_lost: bool,
        has_passed: &dyn Fn(u16) -> bool,
    ) -> Result<Vec<PointId>, Refusal> {
        let (row, store) = self.store(id, number)?;
        if !store.stays() {
            // ◆ Its objects are to be deleted already. But the job may have refused that, because the others have lost something since.
            if !is_lost && store.heard.is_some() && !row.others(number).any(|(other, _)| has_passed(other)) {
                return Err(Refusal::held(format!(
                    "no other store has passed a check, so store {} may have the last copy; take its removal back with `tresor vault store fill`, or say that it is lost",
                    store.url
                )));
            }
            return Ok(Vec::new());
        }
        let points = self.check_loss(id, number, is_lost)?;
        // A new store that no copy job has reached has nothing.
        if !is_lost && store.heard.is_some() {
            self.check_sound_others(id, row, (number, store), has_passed)?;
        }
        Ok(points)
    }

    /// The stores to check before one is taken out. None if that gives up no copy: no job has reached the store.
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

    /// Whether the log believes that a store can restore a point whole.
    pub(crate) fn is_believed_in(&self, id: VaultId, number: u16, point: PointId) -> bool {
        self.points.get(&point).is_some_and(|row| !row.harmed) && self.restores(id, number, point)
    }

    /// Checks that the others can do without a store, although some of them are away or damaged.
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
        // What has no row of its own is in all stores that count.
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
