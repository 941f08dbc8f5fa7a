//! Records which packs are complete in the slots of this index.
//!
//! A row (generation, pack) → groups means: *the index has all pieces of this pack that belong to the generation's slots in these groups.*
//! That stays true, because entries leave an index only with their slots, or after their pack was deleted. An insert has the pieces of all slots
//! here, so it writes a row for every generation in use. The rebuild of a generation writes only rows of that generation.
//!
//! Every batch of grants creates a generation, so complete generations are merged from time to time. A pack stays in the merged set if it was in
//! every generation that has slots in the group.

use std::collections::BTreeMap;

use rocksdb::{DB, DBIterator, IteratorMode, ReadOptions, WriteBatch, WriteOptions};

use super::open::{family, trouble};
use super::options::{PACKS, SLOTS};
use super::slots::{SlotEntry, encode, generation_key, generations_end};
use super::{RocksIndex, Shared, WriteState, writers};
use crate::ids::{ChunkId, Location, PackId};
use crate::index::slot::SlotSet;
use crate::index::{IndexError, IndexSession};

/// Generations kept before they are merged. An insert writes one row per pack and generation, and a merge reads all rows.
pub(super) const GENERATIONS_MAX: usize = 8;
/// Packs merged per hold of the lock, which takes some milliseconds.
const JOIN_BATCH: usize = 4096;

/// The row's key: generation, writer, number. It is big-endian, so that a generation's packs are sorted.
pub(super) fn pack_key(generation: u32, pack: PackId) -> Vec<u8> {
    let mut key = generation_key(generation);
    key.extend_from_slice(&writers::encode(pack.writer));
    key.extend_from_slice(&pack.seq.to_be_bytes());
    key
}

fn parse(key: &[u8], row: &[u8]) -> Result<(PackId, u64), IndexError> {
    let parse = || {
        let (_, key) = key.split_first_chunk::<4>()?;
        let (writer, seq) = key.split_first_chunk::<24>()?;
        let seq = u32::from_be_bytes(seq.try_into().ok()?);
        let writer = writers::decode(writer)?;
        Some((PackId { writer, seq }, u64::from_le_bytes(row.try_into().ok()?)))
    };
    parse().ok_or(IndexError::Malformed)
}

/// Rows of one generation, by pack.
pub(super) struct Rows<'a>(DBIterator<'a>);

impl<'a> Rows<'a> {
    pub(super) fn new(db: &'a DB, generation: u32) -> Self {
        Self(db.iterator_cf_opt(family(db, PACKS), read_options(generation), IteratorMode::Start))
    }

    pub(super) fn of(rows: DBIterator<'a>) -> Self {
        Self(rows)
    }
}

/// Limits an iterator to one generation's rows.
pub(super) fn read_options(generation: u32) -> ReadOptions {
    let mut read = ReadOptions::default();
    read.fill_cache(false);
    read.set_iterate_lower_bound(generation_key(generation));
    read.set_iterate_upper_bound(generations_end(generation.checked_add(1)));
    read
}

impl Iterator for Rows<'_> {
    type Item = Result<(PackId, u64), IndexError>;

    fn next(&mut self) -> Option<Self::Item> {
        let row = self.0.next()?;
        let row = row.map_err(|e| trouble("read packs", e));
        Some(row.and_then(|(key, row)| parse(&key, &row)))
    }
}

/// A pack and the groups in which it is complete.
type WholeIn = (PackId, u64);

/// Generations and the groups in which they have slots.
type Generations = BTreeMap<u32, u64>;

/// Intersects generations. Yields each pack, ascending, with the groups in which every generation with slots there has it.
pub(super) struct PackIntersection<R> {
    rows: Vec<(u64, R, Option<WholeIn>)>,
    groups: u64,
}

impl<R: Iterator<Item = Result<(PackId, u64), IndexError>>> PackIntersection<R> {
    /// Takes generations' rows with the groups in which they have slots.
    pub(super) fn new(generations: impl IntoIterator<Item = (u64, R)>) -> Result<Self, IndexError> {
        let begin = |(groups, mut rows): (u64, R)| Ok((groups, rows.next().transpose()?, rows));
        let rows: Result<Vec<_>, IndexError> = generations.into_iter().map(begin).collect();
        let rows: Vec<_> = rows?
            .into_iter()
            .map(|(groups, next, rows)| (groups, rows, next))
            .collect();
        let groups = rows.iter().fold(0, |all, (groups, ..)| all | groups);
        Ok(Self { rows, groups })
    }
}

impl<R: Iterator<Item = Result<(PackId, u64), IndexError>>> Iterator for PackIntersection<R> {
    type Item = Result<(PackId, u64), IndexError>;

    fn next(&mut self) -> Option<Self::Item> {
        let pack = self
            .rows
            .iter()
            .filter_map(|(.., next)| next.map(|(pack, _)| pack))
            .min()?;
        let mut joint = self.groups;
        for (groups, rows, next) in &mut self.rows {
            match *next {
                Some((at, bits)) if at == pack => {
                    joint &= bits | !*groups;
                    *next = match rows.next().transpose() {
                        Ok(next) => next,
                        Err(error) => return Some(Err(error)),
                    };
                }
                _ => joint &= !*groups,
            }
        }
        Some(Ok((pack, joint)))
    }
}

impl RocksIndex {
    /// Inserts like [`crate::index::ChunkIndex::insert`], and records for each pack the slot groups in which it is complete.
    /// Complete means that `entries` and this session's earlier inserts had *all* of its pieces for this index's slots in the group.
    ///
    /// Groups without slots here are ignored. A sender that did not know all local slots of a group must not name it: it sent those pieces elsewhere.
    pub async fn insert_packs(
        &self,
        session: IndexSession,
        entries: &[(ChunkId, Location)],
        packs: &[(PackId, u64)],
    ) -> Result<(), IndexError> {
        self.shared.admit(session)?;
        let (entries, packs) = (entries.to_vec(), packs.to_vec());
        self.run(move |shared| {
            let mut state = shared.lock();
            shared.insert_locked(&mut state, Some(session), &entries)?;
            // The pack rows follow the entries in the same WAL, and a crash loses only the WAL's end. So a pack's row never exists
            // without its entries. (One batch for both could contain a pack of 65,536 pieces.)
            shared.note_packs(&mut state, &packs)?;
            shared.sync(&mut state)
        })
        .await
    }

    /// Counts the packs that are fully indexed in all complete slots among `slots`. Reads one row per pack.
    pub async fn pack_count(&self, slots: &SlotSet) -> Result<u64, IndexError> {
        let slots = slots.intersection(&self.complete());
        self.run(move |shared| {
            let db = &shared.database.get()?.db;
            let generations = shared.generations_of(&slots);
            let rows = generations
                .iter()
                .map(|(generation, groups)| (*groups, Rows::new(db, *generation)));
            let mut count = 0;
            for row in PackIntersection::new(rows)? {
                count += u64::from(row?.1 == slots.groups());
            }
            Ok(count)
        })
        .await
    }
}

impl Shared {
    /// Generations of these slots, and the groups in which they have some of them.
    pub(super) fn generations_of(&self, slots: &SlotSet) -> BTreeMap<u32, u64> {
        let of = |(generation, held): (u32, SlotSet)| (generation, held.intersection(slots).groups());
        let generations = self.table().generations().into_iter().map(of);
        generations.filter(|(_, groups)| *groups != 0).collect()
    }

    /// Records packs in all generations in use.
    fn note_packs(&self, state: &mut WriteState, packs: &[(PackId, u64)]) -> Result<(), IndexError> {
        let noted_in = self.table().noted_in();
        let rows = packs.iter().flat_map(|(pack, groups)| {
            let of = |(generation, within): (&u32, &u64)| (*generation, *pack, groups & within);
            noted_in.iter().map(of).collect::<Vec<_>>()
        });
        self.add_packs(state, rows)
    }

    /// Adds groups to rows of packs; not synced.
    pub(super) fn add_packs(
        &self,
        state: &mut WriteState,
        rows: impl IntoIterator<Item = (u32, PackId, u64)>,
    ) -> Result<(), IndexError> {
        let db = &self.database.get()?.db;
        let table = family(db, PACKS);
        // A pack may come twice in one call.
        let mut added: BTreeMap<(u32, PackId), u64> = BTreeMap::new();
        for (generation, pack, groups) in rows.into_iter().filter(|(.., groups)| *groups != 0) {
            *added.entry((generation, pack)).or_default() |= groups;
        }
        let mut batch = WriteBatch::default();
        for ((generation, pack), groups) in added {
            let key = pack_key(generation, pack);
            let row = db.get_pinned_cf(table, &key).map_err(|e| trouble("read packs", e))?;
            let before = row.map_or(Ok(0), |row| parse(&key, &row).map(|(_, groups)| groups))?;
            if before | groups != before {
                batch.put_cf(table, key, (before | groups).to_le_bytes());
            }
        }
        if batch.is_empty() {
            return Ok(());
        }
        let mut options = WriteOptions::default();
        options.disable_wal(!state.logged);
        state.unsynced = true;
        db.write_opt(batch, &options).map_err(|e| trouble("note packs", e))
    }

    /// Merges the generations whose slots are all complete, if there are more than `most`. Inserts continue meanwhile.
    pub(super) fn join_generations_over(&self, most: usize) -> Result<(), IndexError> {
        let Some((into, from)) = self.begin_joining(most)? else {
            return Ok(());
        };
        let joined = self.join(into, &from);
        // Reset this after an error, too, so that inserts stop writing a generation that no slot will have. Its number
        // is reused only after the next opening has removed its rows.
        self.table_mut().joining = None;
        joined
    }

    fn begin_joining(&self, most: usize) -> Result<Option<(u32, Generations)>, IndexError> {
        let _writing = self.lock();
        let mut table = self.table_mut();
        let is_complete = |slots: &SlotSet| slots.iter().all(|slot| table.slots[&slot].row.complete);
        let generations = table.generations().into_iter();
        let from: BTreeMap<u32, u64> = generations
            .filter(|(_, slots)| is_complete(slots))
            .map(|(generation, slots)| (generation, slots.groups()))
            .collect();
        if from.len() <= most || table.joining.is_some() {
            return Ok(None);
        }
        let into = table.take_generation()?;
        // From now on every insert also records its packs in the new generation. So the merge's scan misses nothing.
        table.joining = Some((into, from.values().fold(0, |all, groups| all | groups)));
        Ok(Some((into, from)))
    }

    fn join(&self, into: u32, from: &BTreeMap<u32, u64>) -> Result<(), IndexError> {
        let db = &self.database.get()?.db;
        let rows = from
            .iter()
            .map(|(generation, groups)| (*groups, Rows::new(db, *generation)));
        let mut joint = PackIntersection::new(rows)?;
        loop {
            let batch: Result<Vec<_>, IndexError> = joint.by_ref().take(JOIN_BATCH).collect();
            let batch = batch?;
            if batch.is_empty() {
                break;
            }
            let rows = batch.into_iter().map(|(pack, groups)| (into, pack, groups));
            self.add_packs(&mut self.lock(), rows)?;
        }
        let mut state = self.lock();
        // Slots that were begun or dropped meanwhile are unaffected, because they are in none of the merged generations.
        let moved: BTreeMap<u16, SlotEntry> = {
            let table = self.table();
            let held = table
                .slots
                .iter()
                .filter(|(_, held)| from.contains_key(&held.generation));
            held.map(|(slot, held)| {
                (
                    *slot,
                    SlotEntry {
                        generation: into,
                        ..*held
                    },
                )
            })
            .collect()
        };
        let mut batch = WriteBatch::default();
        for (slot, held) in &moved {
            batch.put_cf(family(db, SLOTS), slot.to_be_bytes(), encode(held));
        }
        for generation in from.keys() {
            let (first, end) = (generation_key(*generation), generations_end(generation.checked_add(1)));
            batch.delete_range_cf(family(db, PACKS), first, end);
        }
        self.write_synced(&mut state, batch)?;
        let mut table = self.table_mut();
        table.slots.extend(&moved);
        // Keep the same lock, so that no insert falls between the two steps.
        table.joining = None;
        Ok(())
    }
}

#[cfg(test)]
mod tests;
