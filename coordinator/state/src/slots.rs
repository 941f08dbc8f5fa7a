//! Slots of the index: which worker answers for which share of the chunk ids, and under which epoch.
//!
//! - ◆ Every grant is a new epoch, also for the same worker, because an epoch belongs to one life of one process.
//! - ◆ If a commit names a slot that was granted since its map, it is refused. The session stays open and may ask again ([`Refusal::Moved`]).
//! - `since` says from which grant on a slot's data are continuous. They stay so only if a worker gets its own slot
//!   again, and the same life used its database last. Everything else breaks them: another owner, a life without this
//!   slot, a database in doubt, and a second grant to the same life, which starts the slot again.
//! - A worker that is removed or no longer serves loses its slots with that entry. They belong to nobody until the next grant.

use tresor_vocabulary::ids::{SessionId, WorkerId};
use tresor_vocabulary::rule::{Rule, holds};

use super::State;
use super::reply::{Refusal, Reply};
use super::rows::Slot;
use super::texts::check_batch;

/// Shares of the index, by the first twelve bits of an id.
pub const SLOTS: u16 = 4096;

pub(super) fn check_bits(field: &str, bits: &[u8]) -> Result<(), Refusal> {
    if bits.len() > usize::from(SLOTS) / 8 {
        let rule = format!("has a bit for each of {SLOTS} slots");
        return Err(Refusal::invalid(field, rule));
    }
    Ok(())
}

impl State {
    pub(super) fn grant_slots(&mut self, index: u64, seen: u64, grants: &[(u16, WorkerId)]) -> Result<Reply, Refusal> {
        check_batch("grants", grants)?;
        if seen != self.clock.slot_map {
            return Err(Refusal::fenced("slots were granted since this was planned"));
        }
        for (slot, worker) in grants {
            if *slot >= SLOTS {
                return Err(Refusal::invalid("slot", format!("slots are 0 to {}", SLOTS - 1)));
            }
            let row = self.present_worker(*worker)?;
            if row.life.is_none() {
                return Err(Refusal::missing("worker", worker));
            }
            if row.facts.serves.is_empty() {
                return Err(Refusal::held(format!("worker {} answers for no slots", row.name)));
            }
        }
        for (slot, worker) in grants {
            let row = self.workers.get(worker).expect("looked at above");
            let life = row.life.unwrap_or_default();
            let before = self.slots.get(slot);
            let is_kept =
                |before: &&Slot| before.worker == *worker && row.kept_life == Some(before.life) && !before.lacks;
            let is_kept = |before: &&Slot| is_kept(before) || before.worker == *worker && !holds(Rule::Lineage);
            let since = before.filter(is_kept).map_or(index, |before| before.since);
            let row = Slot {
                worker: *worker,
                life,
                owner_epoch: index,
                floor_epoch: 0,
                since,
                lacks: false,
            };
            self.slots.insert(*slot, row);
        }
        if !grants.is_empty() {
            self.clock.slot_map = index;
        }
        Ok(Reply::Made(index))
    }

    /// Takes all slots from a worker. The map is another one by that, also if nobody gets them.
    pub(super) fn free_slots(&mut self, index: u64, worker: WorkerId) {
        let before = self.slots.len();
        self.slots.retain(|_, row| row.worker != worker);
        if self.slots.len() < before {
            self.clock.slot_map = index;
        }
    }

    /// ◆ Refuses a commit that rests on answers of an owner whose slot was granted anew since.
    pub(super) fn check_slots(&self, session: SessionId, used: &[u8], slot_map: u64) -> Result<(), Refusal> {
        check_bits("slots", used)?;
        if !holds(Rule::Slots) {
            return Ok(());
        }
        for (byte, bits) in used.iter().enumerate() {
            for bit in (0..8).filter(|bit| bits >> bit & 1 == 1) {
                let slot = u16::try_from(byte * 8 + bit).expect("at most 4096");
                match self.slots.get(&slot) {
                    Some(row) if row.owner_epoch <= slot_map => {}
                    _ => return Err(Refusal::Moved { slot, session }),
                }
            }
        }
        Ok(())
    }

    /// Notes that slots lack entries of a session which ended. They are granted again, and made anew from the store, because others would store that again.
    pub(super) fn note_lacking(&mut self, missing: &[u8]) {
        let lacking = |slot: &u16| {
            missing
                .get(usize::from(slot / 8))
                .is_some_and(|bits| bits >> (slot % 8) & 1 == 1)
        };
        for slot in (0..SLOTS).filter(lacking) {
            self.slots.change(&slot, |row| row.lacks = true);
        }
    }

    pub(super) fn check_slot_rows(&self) -> Result<(), String> {
        let newest = self.clock.slot_map;
        for (number, slot) in self.slots.iter() {
            let worker = slot.worker;
            let owner = self.present_worker(worker).ok();
            if owner.is_none_or(|owner| owner.facts.serves.is_empty()) {
                return Err(format!("slot {number} is of worker {worker}, which answers for none"));
            }
            if slot.since > slot.owner_epoch || slot.owner_epoch > newest {
                return Err(format!("slot {number} has epochs that no entry gave: {slot:?}"));
            }
        }
        Ok(())
    }
}
