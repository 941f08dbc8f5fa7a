//! Index slots: which worker owns which shard of the chunk ids, and under which epoch.
//!
//! - ◆ Every grant is a new epoch, even for the same worker, because an epoch belongs to one incarnation (`life`) of one process.
//! - ◆ A commit is refused if it names a slot that was granted after its slot map. The session stays open and may retry ([`Refusal::Moved`]).
//! - `since` is the grant from which a slot's data is continuous. Continuity holds only if a worker regains its own slot, and the same
//!   incarnation used its database last. Anything else breaks it: another owner, an incarnation without this slot, a suspect database,
//!   or a second grant to the same incarnation, which resets the slot.
//! - A worker that is removed or stops serving loses its slots in that entry. They have no owner until the next grant.

use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::check_batch;
use tresor_vocabulary::ids::{SessionId, WorkerId};
use tresor_vocabulary::rule::{Rule, holds};

use super::State;
use super::rows::Slot;

/// Shards of the index, by the first twelve bits of an id.
pub const SLOTS: u16 = 4096;

pub(super) fn check_bits(field: &str, bits: &[u8]) -> Result<(), Refusal> {
    if bits.len() > usize::from(SLOTS) / 8 {
        let rule = format!("has a bit for each of {SLOTS} slots");
        return Err(Refusal::invalid(field, rule));
    }
    Ok(())
}

/// The slots whose bits are set, in order. Almost every commit has an empty bitmap of missing slots, which must cost nothing.
fn slots_in(bitmap: &[u8]) -> impl Iterator<Item = u16> {
    let covered = (0..SLOTS).take(bitmap.len() * 8);
    covered.filter(|slot| bitmap[usize::from(slot / 8)] >> (slot % 8) & 1 == 1)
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
            if row.facts.serves.is_empty() || self.trust(*worker).is_limited() {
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

    /// Revokes all slots of a worker. This changes the slot map's version, even if no other worker gets them.
    pub(super) fn free_slots(&mut self, index: u64, worker: WorkerId) {
        let before = self.slots.len();
        self.slots.retain(|_, row| row.worker != worker);
        if self.slots.len() < before {
            self.clock.slot_map = index;
        }
    }

    /// ◆ Refuses a commit that relies on lookups in a slot that has been granted again since.
    pub(super) fn check_slots(&self, session: SessionId, used: &[u8], slot_map: u64) -> Result<(), Refusal> {
        check_bits("slots", used)?;
        if !holds(Rule::Slots) {
            return Ok(());
        }
        for slot in slots_in(used) {
            match self.slots.get(&slot) {
                Some(row) if row.owner_epoch <= slot_map => {}
                _ => return Err(Refusal::Moved { slot, session }),
            }
        }
        Ok(())
    }

    /// Flags slots that lack entries of an ended session. They are granted again and rebuilt from the store, or backups would upload duplicates.
    pub(super) fn note_lacking(&mut self, missing: &[u8]) {
        for slot in slots_in(missing) {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bitmap_is_scanned_only_as_far_as_it_reaches() {
        // The upper bound of a filter is the number of slots that it visits.
        assert_eq!(slots_in(&[]).size_hint().1, Some(0));
        assert_eq!(Vec::from_iter(slots_in(&[0b101, 0, 0b1000_0000])), [0, 2, 23]);
        assert!(slots_in(&[0xff; 513]).eq(0..SLOTS));
    }
}
