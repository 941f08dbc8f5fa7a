//! Fills new slots with the entries of a rebuild, while sessions insert into them.
//!
//! Every change follows one rule, [`decide_fill`], under the write lock. So a concurrent insert is neither lost nor overwritten: one side always
//! finds the other's entry. Nothing is synced before [`SlotRebuild::complete`]. After a crash, the slots are reset or refilled, and neither changes a
//! correct entry.
//!
//! A checkpoint's entries are sorted and mostly new here. So RocksDB ingests them as an SST file, without WAL, memtable or compaction. Ingested
//! entries shadow existing ones, so existing ids are left out of the file and written normally. The existing ids are checked again under the lock.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rocksdb::{IngestExternalFileOptions, IteratorMode, ReadOptions, SstFileWriter, WriteBatch, WriteOptions};

use super::open::{family, io_trouble, trouble};
use super::options::{self, CHUNKS};
use super::packs::GENERATIONS_MAX;
use super::slots::groups_within;
use super::writers::Numbering;
use super::{RocksIndex, Shared, WRITE_BATCH, WriteState};
use crate::ids::{ChunkId, PackId, Writer};
use crate::index::entry::{RebuiltEntry, Row, decide_fill};
use crate::index::slot::{SlotSet, slot_of};
use crate::index::{IndexError, is_preferred};

/// Entries per SST file: 34 MB on disk, and 42 MB in memory while they are collected. Smaller files would be too many to keep open.
pub const FILE_ENTRIES: usize = 1 << 19;
/// Fewer entries are written normally, because an SST file costs several syncs.
const FILE_ENTRIES_MIN: usize = if cfg!(test) { 8 } else { 4096 };
/// If more than one in this many entries exists already, a file is not worth making.
const THERE_MAX: usize = 4;
/// Name prefix of unfinished SST files in the database directory.
const FILE_PREFIX: &str = "filling-";

/// A handle to fill the slots that were begun but incomplete when it was created. It ignores entries of slots that were reset since.
#[derive(Clone)]
pub struct SlotRebuild {
    index: RocksIndex,
    generations: Arc<BTreeMap<u16, u32>>,
}

impl RocksIndex {
    /// Starts to fill those of `slots` that are begun and not complete.
    pub fn filling(&self, slots: &SlotSet) -> SlotRebuild {
        let table = self.shared.table();
        let asked = table
            .slots
            .iter()
            .filter(|(slot, held)| slots.contains(**slot) && !held.row.complete);
        let generations = asked.map(|(slot, held)| (*slot, held.generation)).collect();
        SlotRebuild {
            index: self.clone(),
            generations: Arc::new(generations),
        }
    }
}

impl SlotRebuild {
    /// The index being filled.
    pub fn index(&self) -> &RocksIndex {
        &self.index
    }

    /// The slots that it fills.
    pub fn slots(&self) -> SlotSet {
        self.generations.keys().copied().collect()
    }

    /// Adds entries in any order. Skips entries of other slots.
    pub async fn add(&self, entries: Vec<RebuiltEntry>) -> Result<(), IndexError> {
        let generations = Arc::clone(&self.generations);
        self.index
            .run(move |shared| {
                let mut state = shared.lock();
                shared.fill(&mut state, &generations, &entries)
            })
            .await
    }

    /// Adds about [`FILE_ENTRIES`] entries with ascending ids. This is fast while the slots are nearly empty. Skips entries of other slots.
    ///
    /// # Panics
    /// If the ids do not ascend.
    pub async fn add_sorted(&self, entries: Vec<RebuiltEntry>) -> Result<(), IndexError> {
        let generations = Arc::clone(&self.generations);
        self.index
            .run(move |shared| shared.fill_sorted(&generations, entries))
            .await
    }

    /// Records that these packs are complete in the slots being filled.
    pub async fn add_packs(&self, packs: Vec<PackId>) -> Result<(), IndexError> {
        let generations = Arc::clone(&self.generations);
        self.index
            .run(move |shared| {
                for packs in packs.chunks(WRITE_BATCH) {
                    let mut state = shared.lock();
                    let filled = shared.still_filled(&generations);
                    let generations = shared.table().generations();
                    for (generation, slots) in generations {
                        let groups = groups_within(&slots, &filled);
                        let rows = packs.iter().map(|pack| (generation, *pack, groups));
                        shared.add_packs(&mut state, rows)?;
                    }
                }
                Ok(())
            })
            .await
    }

    /// Marks the slots complete, makes the rebuild durable, and returns them. Skips slots that were reset or doubted since this handle was created.
    pub async fn complete(&self) -> Result<SlotSet, IndexError> {
        let generations = Arc::clone(&self.generations);
        self.index
            .run(move |shared| {
                let completed = shared.complete_slots(&generations)?;
                shared.join_generations_over(GENERATIONS_MAX)?;
                shared.fit_cache();
                Ok(completed)
            })
            .await
    }
}

impl Shared {
    /// The given slots that still have the same generation. The result is stable only under the write lock.
    pub(super) fn still(&self, generations: &BTreeMap<u16, u32>) -> SlotSet {
        let table = self.table();
        let is_same = |(slot, generation): (&u16, &u32)| {
            let held = table.slots.get(slot).filter(|held| held.generation == *generation);
            held.map(|_| *slot)
        };
        generations.iter().filter_map(is_same).collect()
    }

    /// Like `still`, but only incomplete slots. Late entries of a cancelled rebuild could otherwise bring back removed entries.
    fn still_filled(&self, generations: &BTreeMap<u16, u32>) -> SlotSet {
        let still = self.still(generations);
        let table = self.table();
        let is_filled = |slot: &u16| table.slots.get(slot).is_some_and(|held| !held.row.complete);
        still.iter().filter(is_filled).collect()
    }

    fn fill(
        &self,
        state: &mut WriteState,
        generations: &BTreeMap<u16, u32>,
        entries: &[RebuiltEntry],
    ) -> Result<(), IndexError> {
        let slots = self.still_filled(generations);
        let by = self.goes_by.now();
        let is_good = |pack| is_preferred(by.as_deref(), pack);
        let ours: Vec<RebuiltEntry> = entries
            .iter()
            .filter(|found| slots.contains(slot_of(&found.id)))
            .copied()
            .collect();
        for batch in ours.chunks(WRITE_BATCH) {
            let ids: Vec<ChunkId> = batch.iter().map(|found| found.id).collect();
            // Another caller's acknowledgement may rely on an entry that is written here. It finds the entry good, and has nothing to write.
            state.unsynced = true;
            self.change(state, &ids, |at, existing| {
                let after = Some(decide_fill(existing, &batch[at], is_good));
                after.filter(|_| after != existing)
            })?;
        }
        Ok(())
    }

    fn fill_sorted(&self, generations: &BTreeMap<u16, u32>, mut entries: Vec<RebuiltEntry>) -> Result<(), IndexError> {
        assert!(
            entries.is_sorted_by(|a, b| a.id < b.id),
            "a file takes its entries in their order"
        );
        entries.retain(|found| generations.contains_key(&slot_of(&found.id)));
        // A file may span slots that are not here, because they are empty. It must not span a complete slot, because
        // all of that slot's entries would have to be checked.
        let others: SlotSet = {
            let table = self.table();
            let other = |slot: &&u16| !generations.contains_key(*slot);
            table.slots.keys().filter(other).copied().collect()
        };
        let mut rest = entries.as_slice();
        while let Some(first) = rest.first() {
            let first = slot_of(&first.id);
            let end = (first..).find(|slot| others.contains(*slot) || *slot >= crate::index::slot::SLOTS);
            let length = rest.partition_point(|found| Some(slot_of(&found.id)) < end);
            let (run, after) = rest.split_at(length);
            rest = after;
            for run in run.chunks(FILE_ENTRIES) {
                self.fill_run(generations, run)?;
            }
        }
        Ok(())
    }

    fn fill_run(&self, generations: &BTreeMap<u16, u32>, run: &[RebuiltEntry]) -> Result<(), IndexError> {
        let there = self.there(run)?;
        if run.len() < FILE_ENTRIES_MIN || there.len() > run.len() / THERE_MAX {
            return self.fill(&mut self.lock(), generations, run);
        }
        let numbers = self.number_all(run)?;
        let file = self.make_file(run, &there, &numbers)?;
        let mut state = self.lock();
        let filled = self.still_filled(generations);
        if !run.iter().all(|found| filled.contains(slot_of(&found.id))) {
            // The slots were reset, dropped or completed meanwhile. Write the remaining entries normally.
            return self.fill(&mut state, generations, run);
        }
        let now_there = self.there(run)?;
        if now_there.len() > run.len() / THERE_MAX {
            return self.fill(&mut state, generations, run);
        }
        let file = if now_there == there {
            file
        } else {
            // Sessions inserted some of these ids meanwhile. They wait while the file is made again without those ids.
            drop(file);
            self.make_file(run, &now_there, &numbers)?
        };
        self.take_file(&file, run.len() - now_there.len())?;
        let mut aside = now_there.iter().peekable();
        let aside: Vec<RebuiltEntry> = run
            .iter()
            .filter(|found| {
                while aside.next_if(|id| **id < found.id).is_some() {}
                aside.peek().is_some_and(|id| **id == found.id)
            })
            .copied()
            .collect();
        self.fill(&mut state, generations, &aside)
    }

    /// The ids of the run that the database already has.
    fn there(&self, run: &[RebuiltEntry]) -> Result<Vec<ChunkId>, IndexError> {
        let (Some(first), Some(last)) = (run.first(), run.last()) else {
            return Ok(Vec::new());
        };
        let db = &self.database.get()?.db;
        let mut read = ReadOptions::default();
        read.fill_cache(false);
        read.set_iterate_lower_bound(first.id.0);
        let mut behind = last.id.0.to_vec();
        behind.push(0);
        read.set_iterate_upper_bound(behind);
        let mut there = Vec::new();
        let mut rest = run;
        for row in db.iterator_cf_opt(family(db, CHUNKS), read, IteratorMode::Start) {
            let (key, _) = row.map_err(|e| trouble("read entries", e))?;
            let id = ChunkId::from_slice(&key).map_err(|_| IndexError::Malformed)?;
            rest = &rest[rest.partition_point(|found| found.id < id)..];
            if rest.first().is_some_and(|found| found.id == id) {
                there.push(id);
            }
        }
        Ok(there)
    }

    /// Numbers all writers of a run durably. An ingested file must not refer to a number that a crash rolls back.
    fn number_all(&self, run: &[RebuiltEntry]) -> Result<HashMap<Writer, u32>, IndexError> {
        let db = &self.database.get()?.db;
        let mut state = self.lock();
        let mut batch = WriteBatch::default();
        let mut numbering = Numbering::new(&self.writers, state.next_number);
        let mut numbers = HashMap::new();
        for found in run {
            let writer = found.location.pack.writer;
            if let Entry::Vacant(number) = numbers.entry(writer) {
                number.insert(numbering.number(db, &mut batch, writer)?);
            }
        }
        if !batch.is_empty() {
            let mut options = WriteOptions::default();
            options.disable_wal(!state.logged);
            state.unsynced = true;
            db.write_opt(batch, &options).map_err(|e| trouble("write writers", e))?;
        }
        state.next_number = numbering.written();
        // Do this even if no writer is new: one may have come with a batch that is not synced yet.
        self.sync(&mut state)?;
        Ok(numbers)
    }

    fn make_file(
        &self,
        run: &[RebuiltEntry],
        without: &[ChunkId],
        numbers: &HashMap<Writer, u32>,
    ) -> Result<TempSstFile, IndexError> {
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let opened = self.database.get()?;
        let file = TempSstFile(opened.db.path().join(format!("{FILE_PREFIX}{number}")));
        let options = options::chunks(&opened.cache);
        let mut writer = SstFileWriter::create(&options);
        writer.open(&file.0).map_err(|e| trouble("begin a file", e))?;
        let mut without = without.iter().peekable();
        for found in run {
            if without.next_if(|id| **id == found.id).is_some() {
                continue;
            }
            let entry = decide_fill(None, found, |_| true);
            let row = Row::new(&entry, numbers[&found.location.pack.writer]);
            writer
                .put(found.id.0, row.encode())
                .map_err(|e| trouble("write a file", e))?;
        }
        writer.finish().map_err(|e| trouble("finish a file", e))?;
        Ok(file)
    }

    /// Ingests an SST file, which is durable at once.
    fn take_file(&self, file: &TempSstFile, entries: usize) -> Result<(), IndexError> {
        let db = &self.database.get()?.db;
        let mut options = IngestExternalFileOptions::default();
        options.set_move_files(true);
        db.ingest_external_file_cf_opts(family(db, CHUNKS), &options, vec![&file.0])
            .map_err(|e| trouble("take a file in", e))?;
        self.rows_written.fetch_add(entries as u64, Ordering::Relaxed);
        Ok(())
    }
}

/// A temporary SST file in the database directory. It is removed on drop, unless the database ingested it.
struct TempSstFile(PathBuf);

impl Drop for TempSstFile {
    fn drop(&mut self) {
        // The next opening tries again.
        let _ = fs::remove_file(&self.0);
    }
}

/// Removes unfinished SST files that a crash left.
pub(super) fn clear(path: &Path) -> Result<(), IndexError> {
    let clear = || -> io::Result<()> {
        for file in fs::read_dir(path)? {
            let file = file?;
            if file.file_name().to_string_lossy().starts_with(FILE_PREFIX) {
                fs::remove_file(file.path())?;
            }
        }
        Ok(())
    };
    clear().map_err(|e| io_trouble("clear the directory", e))
}

#[cfg(test)]
mod tests;
