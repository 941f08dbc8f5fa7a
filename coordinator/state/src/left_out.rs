//! Points that copies left out of a store, because some of their data are whole nowhere.
//!
//! Such a point holds up no others: the store's level passes it. But the store does not show it, and another one may still restore it, since one damaged frame keeps
//! its whole pack from being copied. ◆ So the log notes which stores lack it. Without that, people would take out the only store that has the point.
//!
//! The notes of a store end when the store is doubted. Then a compare tries to bring everything again, and says what it has to leave out. Each attempt of a copy job does so
//! with all points that the store is still to get. So their notes end when its lease begins. ◆ Without that, a note of an attempt that was killed would stay when a later one
//! brings the point. Then people could take a lost store out, and give points up that this one has.

use tresor_vocabulary::ids::{Epoch, JobId, PointId, VaultId};

use super::State;
use super::backlog::Copied;
use super::command::Command;
use super::entry::Actor;
use super::reply::{Refusal, Reply};
use super::texts::check_batch;

/// The form of entries that knows these notes.
pub(super) const LEFT_OUT_FORM: u16 = 11;

impl State {
    /// Whether a store alone can restore a point, as far as the log knows.
    pub fn restores(&self, vault: VaultId, number: u16, point: PointId) -> bool {
        self.is_whole_in(vault, number, point) && !self.is_left_out(vault, number, point)
    }

    /// Whether copies left a point out of a store.
    pub(super) fn is_left_out(&self, vault: VaultId, number: u16, point: PointId) -> bool {
        let lacking = self.left_out.get(&(vault, point));
        lacking.is_some_and(|lacking| lacking.contains(&number))
    }

    /// Points of a vault that copies left out, and of which stores.
    pub(super) fn left_out_in(&self, vault: VaultId) -> impl Iterator<Item = (PointId, &[u16])> {
        let rows = self
            .left_out
            .range((vault, PointId([0; 16]))..=(vault, PointId([255; 16])));
        rows.map(|((_, point), lacking)| (*point, lacking.as_slice()))
    }

    /// How many points copies left out of a store. What it is still to get is not among them.
    pub fn left_out_of(&self, vault: VaultId, number: u16) -> u64 {
        let lacking = self.left_out_in(vault).filter(|(_, lacking)| lacking.contains(&number));
        lacking
            .filter(|(point, _)| self.is_whole_in(vault, number, *point))
            .count() as u64
    }

    /// What notes the points that a copy job leaves out of its store. None: the log knows them, or the attempt is over.
    ///
    /// ◆ This comes before the log hears how far the store is. From then on, nothing else says that the store lacks them.
    pub fn leaving_out(&self, (job, epoch): (JobId, Epoch), copied: &Copied) -> Option<Command> {
        let (row, _) = self.attempt(job, epoch).ok()?;
        let (vault, store) = row.copies_to()?;
        let is_news = |point: &&PointId| self.points.contains(point) && !self.is_left_out(vault, store, **point);
        let points: Vec<PointId> = copied.harmed.iter().filter(is_news).copied().collect();
        (!points.is_empty()).then_some(Command::LeaveOut { job, epoch, points })
    }

    /// Notes that a copy job leaves points out of its store.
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

    /// Nobody knows any more what a store lacks, or it is out.
    pub(super) fn forget_left_out_of(&mut self, id: VaultId, number: u16) {
        self.forget_left_out_if(id, number, |_, _| true);
    }

    /// An attempt begins to bring a store what it lacks, and says what it leaves out. ◆ One that takes nothing new says nothing of that.
    pub(super) fn try_left_out_again(&mut self, id: VaultId, number: u16) {
        if !self.store(id, number).is_ok_and(|(_, store)| store.takes()) {
            return;
        }
        self.forget_left_out_if(id, number, |state, point| !state.is_whole_in(id, number, point));
    }

    fn forget_left_out_if(&mut self, id: VaultId, number: u16, ends: impl Fn(&Self, PointId) -> bool) {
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
