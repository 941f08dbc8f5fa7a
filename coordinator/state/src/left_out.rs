//! Points that copy jobs left out of a store, because no store has an intact copy of some of their data.
//!
//! Such a point blocks no others: the store's level passes it. That store does not expose it, but another may still restore it, since one
//! damaged frame keeps its whole pack from being copied. ◆ So the log records which stores lack it, or a user could remove the only one that has it.
//!
//! Marking a store for resync clears its records: the resync retries everything, and reports what it leaves out. Each copy attempt does so for
//! the store's pending points, so its lease clears their records. ◆ Otherwise a killed attempt's record would stay after a later one copied
//! the point. A user could then remove a lost store, and give up points that this one has.

use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::check_batch;
use tresor_vocabulary::ids::{Epoch, JobId, PointId, VaultId};

use super::State;
use super::backlog::CopyProgress;
use super::command::Command;
use super::entry::Actor;

/// The log version that introduced these records.
pub(super) const LEFT_OUT_FORM: u16 = 11;

impl State {
    /// Whether a store alone can restore a point, as far as the log knows.
    pub fn restores(&self, vault: VaultId, number: u16, point: PointId) -> bool {
        self.is_whole_in(vault, number, point) && !self.is_left_out(vault, number, point)
    }

    pub(super) fn is_left_out(&self, vault: VaultId, number: u16, point: PointId) -> bool {
        let lacking = self.left_out.get(&(vault, point));
        lacking.is_some_and(|lacking| lacking.contains(&number))
    }

    /// A vault's left-out points, each with the stores that lack it.
    pub(super) fn left_out_in(&self, vault: VaultId) -> impl Iterator<Item = (PointId, &[u16])> {
        let rows = self
            .left_out
            .range((vault, PointId([0; 16]))..=(vault, PointId([255; 16])));
        rows.map(|((_, point), lacking)| (*point, lacking.as_slice()))
    }

    /// The number of points left out of a store, not counting those still in its backlog.
    pub fn left_out_of(&self, vault: VaultId, number: u16) -> u64 {
        let lacking = self.left_out_in(vault).filter(|(_, lacking)| lacking.contains(&number));
        lacking
            .filter(|(point, _)| self.is_whole_in(vault, number, *point))
            .count() as u64
    }

    /// The command that records the points that a copy job leaves out. `None` if the log has them already, or the attempt is over.
    ///
    /// ◆ It must precede the progress report. After that report, nothing else shows that the store lacks these points.
    pub fn leaving_out(&self, (job, epoch): (JobId, Epoch), copied: &CopyProgress) -> Option<Command> {
        let (row, _) = self.attempt(job, epoch).ok()?;
        let (vault, store) = row.copies_to()?;
        let is_news = |point: &&PointId| self.points.contains(point) && !self.is_left_out(vault, store, **point);
        let points: Vec<PointId> = copied.harmed.iter().filter(is_news).copied().collect();
        (!points.is_empty()).then_some(Command::LeaveOut { job, epoch, points })
    }

    pub(super) fn leave_out(
        &mut self,
        actor: &Actor,
        (job, epoch): (JobId, Epoch),
        points: &[PointId],
    ) -> Result<Reply, Refusal> {
        check_batch("points", points)?;
        let (row, attempt) = self.attempt(job, epoch)?;
        Self::check_speaker(actor, attempt)?;
        let (id, number) = row.copies_to().ok_or_else(no_copy)?;
        let (row, store) = self.store(id, number)?;
        if row.is_alone() || !store.stays() {
            return Ok(Reply::Changed(0));
        }
        let mut changed = 0;
        for point in points {
            let vault = self.points.get(point).and_then(|row| self.vault_of(row));
            if vault == Some(id) && !self.is_left_out(id, number, *point) {
                let mut lacking = self.left_out.get(&(id, *point)).cloned().unwrap_or_default();
                lacking.push(number);
                self.left_out.insert((id, *point), lacking);
                changed += 1;
            }
        }
        Ok(Reply::Changed(changed))
    }

    /// Clears a store's records, because it needs a resync or was removed.
    pub(super) fn forget_left_out_of(&mut self, id: VaultId, number: u16) {
        self.forget_left_out_if(id, number, |_, _| true);
    }

    /// Clears the records of pending points when a copy attempt starts, which reports them anew. ◆ A drained store gets no report, and keeps them.
    pub(super) fn try_left_out_again(&mut self, id: VaultId, number: u16) {
        if !self.store(id, number).is_ok_and(|(_, store)| store.takes()) {
            return;
        }
        self.forget_left_out_if(id, number, |state, point| !state.is_whole_in(id, number, point));
    }

    pub(super) fn forget_left_out_if(&mut self, id: VaultId, number: u16, ends: impl Fn(&Self, PointId) -> bool) {
        let lacking = self.left_out_in(id).filter(|(_, lacking)| lacking.contains(&number));
        let points = lacking.map(|(point, _)| point).filter(|point| ends(self, *point));
        for point in points.collect::<Vec<PointId>>() {
            let key = (id, point);
            self.left_out
                .change(&key, |lacking| lacking.retain(|other| *other != number));
            if self.left_out.get(&key).is_some_and(Vec::is_empty) {
                self.left_out.remove(&key);
            }
        }
    }

    pub(super) fn forget_left_out(&mut self, id: VaultId) {
        self.left_out.retain(|(vault, _), _| *vault != id);
    }

    pub(super) fn check_left_out(&self) -> Result<(), String> {
        for ((vault, point), lacking) in self.left_out.iter() {
            let row = self.stores.get(vault).filter(|row| !row.is_alone());
            let are_there = row.is_some_and(|row| lacking.iter().all(|number| row.stores.contains_key(number)));
            if lacking.is_empty() || !are_there || !self.points.contains(point) {
                return Err(format!(
                    "point {point} was left out of stores {lacking:?}, and it or one of them is gone"
                ));
            }
        }
        Ok(())
    }
}

pub(super) fn no_copy() -> Refusal {
    Refusal::invalid("job", "copies nothing to a store")
}
