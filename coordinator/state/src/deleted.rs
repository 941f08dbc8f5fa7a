//! Tracks which stores of a replicated vault have deleted the manifests of given-up points.
//!
//! ◆ The log forgets such a point only when no store has its manifest. Otherwise a store would expose a point whose data it has deleted,
//! and the next resync would bring the point back.

use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::check_batch;
use tresor_vocabulary::ids::{PointId, VaultId};

use super::State;

impl State {
    /// Whether a store may have the manifest of a point that is given up.
    pub fn may_show(&self, number: u16, point: PointId) -> bool {
        let gone = self.deleted.get(&point);
        gone.is_none_or(|gone| !gone.contains(&number))
    }

    /// Records that a store has deleted the manifests of given-up points.
    pub(super) fn note_deleted(&mut self, id: VaultId, number: u16, points: &[PointId]) -> Result<Reply, Refusal> {
        check_batch("points", points)?;
        self.store(id, number)?;
        let mut changed = 0;
        for point in points {
            let is_given_up = self.given_up.get(point).is_some_and(|row| row.vault == id);
            if is_given_up && self.may_show(number, *point) {
                let mut gone = self.deleted.get(point).cloned().unwrap_or_default();
                gone.push(number);
                self.deleted.insert(*point, gone);
                self.forget_if_deleted(id, *point);
                changed += 1;
            }
        }
        Ok(Reply::Changed(changed))
    }

    fn forget_if_deleted(&mut self, id: VaultId, point: PointId) {
        let shown = self.stores.get(&id).is_some_and(|row| {
            let mut staying = row.stores.iter().filter(|(_, store)| store.stays());
            staying.any(|(number, _)| self.may_show(*number, point))
        });
        if !shown {
            self.forget_given_up(id, point);
        }
    }

    /// After a store's removal, forgets the given-up points whose manifests only it had.
    pub(super) fn drop_deleted(&mut self, id: VaultId) {
        for point in self.deleted_in(id) {
            self.forget_if_deleted(id, point);
        }
    }

    /// Forgets a store's manifest deletions, because it may have those manifests again.
    pub(super) fn show_again(&mut self, id: VaultId, number: u16) {
        for point in self.deleted_in(id) {
            if !self.may_show(number, point) {
                self.deleted
                    .change(&point, |gone| gone.retain(|other| *other != number));
            }
        }
    }

    /// Drops the deletion records of a vault that is being removed. Its points stay marked as given up.
    pub(super) fn forget_deleted(&mut self, id: VaultId) {
        for point in self.deleted_in(id) {
            self.deleted.remove(&point);
        }
    }

    fn deleted_in(&self, id: VaultId) -> Vec<PointId> {
        let of_vault = |point: &PointId| self.given_up.get(point).is_some_and(|row| row.vault == id);
        self.deleted.iter().map(|(point, _)| *point).filter(of_vault).collect()
    }

    pub(super) fn check_deleted(&self) -> Result<(), String> {
        match self.deleted.iter().find(|(point, _)| !self.given_up.contains(point)) {
            Some((point, _)) => Err(format!(
                "manifests of point {point} are deleted, and it is not given up"
            )),
            None => Ok(()),
        }
    }
}
