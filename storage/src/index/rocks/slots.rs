//! Tracks the slots that this database owns: since which grant, whether their rebuild is complete, and their generation.
//!
//! Slots that start together form a numbered **generation**. For each generation, `packs` records which packs are complete. A slot that arrives
//! later gets a new generation without records. So it cannot invalidate an older record, and neither can a slot that leaves.
//!
//! The whole table is in memory (at most 4096 rows). Only the holder of the write lock changes it, after the batch is synced.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{RwLockReadGuard, RwLockWriteGuard};

use rocksdb::{DB, IteratorMode, WriteBatch, WriteOptions};

use super::open::{family, trouble};
use super::options::{CHUNKS, META, PACKS, SLOTS};
use super::{RocksIndex, Shared, WriteState};
use crate::index::IndexError;
use crate::index::slot::{SlotSet, keys_of};

const LIFE_KEY: &[u8] = b"life";

/// The state of a slot in this database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SlotRow {
    /// The grant since which this database has owned the slot without interruption.
    pub since: u64,
    /// Whether the entries from before that grant have been rebuilt.
    pub complete: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SlotEntry {
    pub(super) row: SlotRow,
    pub(super) generation: u32,
}

#[derive(Debug, Default)]
pub(super) struct Table {
    pub(super) slots: BTreeMap<u16, SlotEntry>,
    /// The target generation of a running merge, and its groups. Inserts write it like the generations in use.
    pub(super) joining: Option<(u32, u64)>,
    /// This and all higher generations are unused, so they have no pack rows.
    pub(super) next_generation: u32,
}

impl Table {
    /// Reads the table, and removes the leftovers of an interrupted merge.
    pub(super) fn load(db: &DB) -> Result<Self, IndexError> {
        let mut table = Self::default();
        for row in db.iterator_cf(family(db, SLOTS), IteratorMode::Start) {
            let (key, row) = row.map_err(|e| trouble("read slots", e))?;
            let key: [u8; 2] = key.as_ref().try_into().map_err(|_| IndexError::Malformed)?;
            let held = decode(&row).ok_or(IndexError::Malformed)?;
            table.slots.insert(u16::from_be_bytes(key), held);
        }
        let used: BTreeSet<u32> = table.slots.values().map(|held| held.generation).collect();
        table.next_generation = used.last().map_or(Ok(0), |last| after(*last))?;
        // Remove rows of generations without slots. They would mean something else when their number is used again.
        let mut from = 0;
        for generation in used.into_iter().map(Some).chain([None]) {
            let (start, end) = (generation_key(from), generations_end(generation));
            let mut stale = db.iterator_cf(
                family(db, PACKS),
                IteratorMode::From(&start, rocksdb::Direction::Forward),
            );
            let first = stale.next().transpose().map_err(|e| trouble("read packs", e))?;
            if first.is_some_and(|(key, _)| key.as_ref() < end.as_slice()) {
                db.delete_range_cf(family(db, PACKS), start.as_slice(), end.as_slice())
                    .map_err(|e| trouble("clear packs", e))?;
            }
            from = generation.map_or(Ok(0), after)?;
        }
        Ok(table)
    }

    /// Generations in use, and their slots.
    pub(super) fn generations(&self) -> BTreeMap<u32, SlotSet> {
        let mut generations: BTreeMap<u32, SlotSet> = BTreeMap::new();
        for (slot, held) in &self.slots {
            generations.entry(held.generation).or_default().insert(*slot);
        }
        generations
    }

    /// The generations in which an insert must record its packs, with the groups in which they have slots.
    pub(super) fn noted_in(&self) -> BTreeMap<u32, u64> {
        let of = |(generation, slots): (u32, SlotSet)| (generation, slots.groups());
        let mut noted: BTreeMap<u32, u64> = self.generations().into_iter().map(of).collect();
        noted.extend(self.joining);
        noted
    }

    /// Allocates an unused generation.
    pub(super) fn take_generation(&mut self) -> Result<u32, IndexError> {
        let generation = self.next_generation;
        self.next_generation = after(generation)?;
        Ok(generation)
    }
}

fn after(generation: u32) -> Result<u32, IndexError> {
    // That is four billion grants. After a rebuild the numbers start at 0 again.
    generation.checked_add(1).ok_or(IndexError::Malformed)
}

/// The first key of a generation's pack rows.
pub(super) fn generation_key(generation: u32) -> Vec<u8> {
    generation.to_be_bytes().to_vec()
}

/// The exclusive end key of the generations before `next`, or of all generations.
pub(super) fn generations_end(next: Option<u32>) -> Vec<u8> {
    next.map_or(vec![u8::MAX; 5], |next| next.to_be_bytes().to_vec())
}

pub(super) fn encode(held: &SlotEntry) -> [u8; 13] {
    let mut bytes = [0; 13];
    bytes[..8].copy_from_slice(&held.row.since.to_le_bytes());
    bytes[8..12].copy_from_slice(&held.generation.to_le_bytes());
    bytes[12] = u8::from(held.row.complete);
    bytes
}

fn decode(bytes: &[u8]) -> Option<SlotEntry> {
    let (since, rest) = bytes.split_first_chunk::<8>()?;
    let (generation, complete) = rest.split_first_chunk::<4>()?;
    let complete = match complete {
        [0] => false,
        [1] => true,
        _ => return None,
    };
    Some(SlotEntry {
        row: SlotRow {
            since: u64::from_le_bytes(*since),
            complete,
        },
        generation: u32::from_le_bytes(*generation),
    })
}

impl RocksIndex {
    /// The slots of this index, ascending.
    pub fn slots(&self) -> Vec<(u16, SlotRow)> {
        let table = self.shared.table();
        table.slots.iter().map(|(slot, held)| (*slot, held.row)).collect()
    }

    /// The slots whose rebuild is complete.
    pub fn complete(&self) -> SlotSet {
        let table = self.shared.table();
        let complete = table.slots.iter().filter(|(_, held)| held.row.complete);
        complete.map(|(slot, _)| *slot).collect()
    }

    /// Resets slots under the grant `since`: removes their entries and pack rows. They are incomplete until
    /// [`SlotRebuild::complete`](super::SlotRebuild::complete). Durable when this returns; an error changes nothing.
    ///
    /// An earlier rebuild that is still running no longer changes these slots.
    pub async fn begin_slots(&self, slots: &SlotSet, since: u64) -> Result<(), IndexError> {
        let slots = slots.clone();
        self.run(move |shared| shared.begin_slots(&slots, BeginMode::Afresh(since)))
            .await
    }

    /// Records that slots may lack entries. They keep their entries and lost marks, but are incomplete until
    /// [`SlotRebuild::complete`](super::SlotRebuild::complete). Durable when this returns; an error changes nothing.
    ///
    /// An earlier rebuild that is still running no longer changes these slots.
    pub async fn doubt_slots(&self, slots: &SlotSet) -> Result<(), IndexError> {
        let slots = slots.clone();
        self.run(move |shared| shared.begin_slots(&slots, BeginMode::Again))
            .await
    }

    /// Removes the entries and rows of slots that another worker now owns. Durable when this returns; an error changes nothing.
    pub async fn drop_slots(&self, slots: &SlotSet) -> Result<(), IndexError> {
        let slots = slots.clone();
        self.run(move |shared| shared.begin_slots(&slots, BeginMode::Never))
            .await
    }

    /// Records the incarnation of the process that uses the database from now on. Durable when this returns.
    pub async fn set_life(&self, life: [u8; 16]) -> Result<(), IndexError> {
        self.run(move |shared| shared.put_meta(LIFE_KEY, &life)).await
    }

    /// The process incarnation last given to [`Self::set_life`].
    pub async fn life(&self) -> Result<Option<[u8; 16]>, IndexError> {
        let row = self.run(|shared| {
            let db = &shared.database.get()?.db;
            db.get_cf(family(db, META), LIFE_KEY)
                .map_err(|e| trouble("read its life", e))
        });
        row.await?
            .map(|row| row.try_into().map_err(|_| IndexError::Malformed))
            .transpose()
    }
}

#[derive(Debug, Clone, Copy)]
enum BeginMode {
    /// Emptied, under this grant.
    Afresh(u64),
    /// To be refilled under the same grant, keeping their entries.
    Again,
    /// Emptied and dropped.
    Never,
}

impl Shared {
    pub(super) fn table(&self) -> RwLockReadGuard<'_, Table> {
        self.table.read().expect("no holder of this lock panics")
    }

    pub(super) fn table_mut(&self) -> RwLockWriteGuard<'_, Table> {
        self.table.write().expect("no holder of this lock panics")
    }

    /// Writes a batch, and syncs it with all earlier writes.
    pub(super) fn write_synced(&self, state: &mut WriteState, batch: WriteBatch) -> Result<(), IndexError> {
        let mut options = WriteOptions::default();
        options.disable_wal(!state.logged);
        // Do this after an error, too, because the log may contain the batch.
        state.unsynced = true;
        self.database
            .get()?
            .db
            .write_opt(batch, &options)
            .map_err(|e| trouble("write slots", e))?;
        self.sync(state)
    }

    fn begin_slots(&self, slots: &SlotSet, begin: BeginMode) -> Result<(), IndexError> {
        let db = &self.database.get()?.db;
        let mut state = self.lock();
        let (batch, begun) = {
            let mut table = self.table_mut();
            let slots = match begin {
                BeginMode::Again => slots.intersection(&table.slots.keys().copied().collect()),
                BeginMode::Afresh(_) | BeginMode::Never => slots.clone(),
            };
            if slots.is_empty() {
                return Ok(());
            }
            let generation = table.take_generation()?;
            let since = |slot: u16| match begin {
                BeginMode::Afresh(since) => Some(since),
                BeginMode::Again => table.slots.get(&slot).map(|held| held.row.since),
                BeginMode::Never => None,
            };
            let held = |since| SlotEntry {
                row: SlotRow { since, complete: false },
                generation,
            };
            let begun: BTreeMap<u16, Option<SlotEntry>> =
                slots.iter().map(|slot| (slot, since(slot).map(held))).collect();
            let mut batch = WriteBatch::default();
            if !matches!(begin, BeginMode::Again) {
                for range in slots.ranges() {
                    let (from, to) = keys_of(range);
                    batch.delete_range_cf(family(db, CHUNKS), from, to);
                }
            }
            for (slot, held) in &begun {
                match held {
                    Some(held) => batch.put_cf(family(db, SLOTS), slot.to_be_bytes(), encode(held)),
                    None => batch.delete_cf(family(db, SLOTS), slot.to_be_bytes()),
                }
            }
            for (emptied, held) in table.generations() {
                if held.is_subset(&slots) {
                    let (from, to) = (generation_key(emptied), generations_end(emptied.checked_add(1)));
                    batch.delete_range_cf(family(db, PACKS), from, to);
                }
            }
            (batch, begun)
        };
        self.write_synced(&mut state, batch)?;
        let mut table = self.table_mut();
        for (slot, held) in begun {
            match held {
                Some(held) => drop(table.slots.insert(slot, held)),
                None => drop(table.slots.remove(&slot)),
            }
        }
        Ok(())
    }

    /// Marks the slots complete that still have the given generation, and returns them.
    pub(super) fn complete_slots(&self, generations: &BTreeMap<u16, u32>) -> Result<SlotSet, IndexError> {
        let db = &self.database.get()?.db;
        let mut state = self.lock();
        let completed: BTreeMap<u16, SlotEntry> = {
            let (still, table) = (self.still(generations), self.table());
            let held = table.slots.iter().filter(|(slot, _)| still.contains(**slot));
            held.map(|(slot, held)| {
                let row = SlotRow {
                    complete: true,
                    ..held.row
                };
                (*slot, SlotEntry { row, ..*held })
            })
            .collect()
        };
        let mut batch = WriteBatch::default();
        for (slot, held) in &completed {
            batch.put_cf(family(db, SLOTS), slot.to_be_bytes(), encode(held));
        }
        // All tables share one log. So this makes the rebuild's earlier writes durable, and ingested files already were.
        self.write_synced(&mut state, batch)?;
        self.table_mut().slots.extend(&completed);
        Ok(completed.into_keys().collect())
    }
}

/// Groups in which all of a generation's slots are among `slots`.
pub(super) fn groups_within(generation: &SlotSet, slots: &SlotSet) -> u64 {
    generation.groups() & !generation.difference(slots).groups()
}
