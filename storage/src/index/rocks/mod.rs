//! The index in RocksDB. It needs 62 B of disk for each chunk, and limited memory for any number of chunks.
//!
//! It guarantees the following:
//! 1. Acknowledged inserts, lost marks and damage records are synced.
//! 2. Reading an entry and writing its change is one step, because all writers hold one lock. A lookup takes no lock.
//! 3. A database without a stamp is unfinished, and is refused like that of another vault.
//! 4. Only [`RocksIndex::destroy`] deletes the database, and only [`RocksIndex::begin_slots`] and [`RocksIndex::drop_slots`] clear slots.
//!    [`RocksIndex::forget_deleted`] removes entries of deleted packs.
//!
//! In standalone mode the index is not sharded. A cluster worker's index has only the entries of the slots that it owns. `slots` tracks
//! these slots, and `packs` which packs are complete in them. `fill` rebuilds slots, and `group` reads them.
//!
//! Calls run on tokio's blocking threads, and continue if their future is dropped. `inline_lookup` looks up a few ids without these threads.

mod database;
mod fill;
mod forget;
mod group;
mod inline_lookup;
mod load;
mod open;
mod options;
mod packs;
mod slots;
mod stamp;
mod writers;

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, RwLock};

use async_trait::async_trait;
use rocksdb::{IteratorMode, Options, ReadOptions, WriteBatch, WriteOptions};

use self::database::Database;
use self::inline_lookup::CacheHitStreak;
use self::open::{OpenDatabase, family, trouble};
use self::options::{CHUNKS, DAMAGE, META};
use self::slots::Table;
use self::writers::{Numbering, Writers};
use super::entry::{self, Entry, Row};
use super::{
    ActivePackList, ChunkIndex, IndexError, IndexSession, LookupResult, PackListCell, is_preferred, may_answer,
};
use crate::bounds;
use crate::ids::{ChunkId, Location, PackId};
use crate::tasks::finished;

pub use fill::{FILE_ENTRIES, SlotRebuild};
pub(crate) use group::GroupMessage;
pub use load::BulkLoad;
pub use slots::SlotRow;
pub use stamp::{INDEX_VERSION, Stamp};

#[doc(hidden)]
pub use crate::released::index_rocks::*;

/// The cache is resized to the number of entries after this many written rows.
const FIT_EVERY: u64 = 1 << 20;
/// Ids that one thread reads. At 0.1 ms per block, eight threads look up 512 ids in a few milliseconds. A cached lookup costs only a few wake-ups.
const READ_BATCH: usize = 64;
/// Rows read, decided and written as one batch: 75 KB. Each thread that writes keeps memory of several times this size.
const WRITE_BATCH: usize = 1024;
const STAMP_KEY: &[u8] = b"stamp";
const WITNESS_KEY: &[u8] = b"witness";

/// A [`ChunkIndex`] in a directory. Clones share it.
#[derive(Clone)]
pub struct RocksIndex {
    shared: Arc<Shared>,
}

/// Operation counts since the index was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counters {
    /// Ids asked for, by writers and readers.
    pub ids_read: u64,
    /// Entries written.
    pub rows_written: u64,
    /// Batches written.
    pub batches_written: u64,
    /// WAL syncs.
    pub syncs: u64,
}

/// Memory held, bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Memory {
    /// Blocks, filters and index blocks; bounded.
    pub cache: u64,
    /// Rows not yet in files; bounded.
    pub memtables: u64,
    /// Memory of open SST files outside the cache.
    pub tables: u64,
}

struct Shared {
    database: Database,
    stamp: Stamp,
    writers: Writers,
    /// Held during each read-modify-write of entries.
    write: Mutex<WriteState>,
    /// Only the holder of `write` changes it.
    table: RwLock<Table>,
    goes_by: PackListCell,
    reads: CacheHitStreak,
    ids_read: AtomicU64,
    rows_written: AtomicU64,
    batches_written: AtomicU64,
    syncs: AtomicU64,
}

struct WriteState {
    next_number: u32,
    /// A batch was written but not synced. The next caller that acknowledges must sync, even if it has nothing to write.
    unsynced: bool,
    /// Whether batches go through the WAL. A bulk load bypasses it.
    logged: bool,
}

impl RocksIndex {
    /// Opens the index of this vault and claim. Reads no entries: a few rows, and the indexes of at most 16 files.
    ///
    /// # Errors
    /// [`IndexError::Stale`] if the database is missing, unfinished, damaged, or of another vault, claim or version: delete and rebuild it.
    /// [`IndexError::Locked`] if it is open already.
    pub async fn open(path: &Path, stamp: Stamp) -> Result<Self, IndexError> {
        Self::open_with(path, stamp, options::database()).await
    }

    async fn open_with(path: &Path, stamp: Stamp, options: Options) -> Result<Self, IndexError> {
        let path = path.to_owned();
        blocking(move || {
            let opened = open::open(&path, options)?;
            let row = opened
                .db
                .get_cf(family(&opened.db, META), STAMP_KEY)
                .map_err(|e| trouble("read its stamp", e))?;
            let row = row.ok_or_else(|| IndexError::Stale("it was never finished".into()))?;
            let is_current = stamp.check(&row).map_err(IndexError::Stale)?;
            let index = Self::start(opened, stamp, true)?;
            if !is_current {
                // Update the stamp before the first row of this version, so that older programs rebuild the index instead of misreading it.
                index.shared.put_meta(STAMP_KEY, &stamp.encode())?;
            }
            Ok(index)
        })
        .await
    }

    /// Creates the index of an empty vault. Fails with [`IndexError::Stale`] if a database exists.
    pub async fn create(path: &Path, stamp: Stamp) -> Result<Self, IndexError> {
        let path = path.to_owned();
        blocking(move || {
            let opened = open::create(&path, options::database())?;
            let index = Self::start(opened, stamp, true)?;
            index.shared.put_meta(STAMP_KEY, &stamp.encode())?;
            Ok(index)
        })
        .await
    }

    /// Starts a bulk load of a new index, which opens only after [`BulkLoad::finish`]. Fails with [`IndexError::Stale`] if a database exists.
    pub async fn load(path: &Path, stamp: Stamp) -> Result<BulkLoad, IndexError> {
        let path = path.to_owned();
        blocking(move || {
            let opened = open::create(&path, options::database())?;
            Self::start(opened, stamp, false).map(BulkLoad::new)
        })
        .await
    }

    /// Deletes an index. Fails with [`IndexError::Locked`] if it is open.
    pub async fn destroy(path: &Path) -> Result<(), IndexError> {
        let path = path.to_owned();
        blocking(move || open::destroy(&path)).await
    }

    fn start(opened: OpenDatabase, stamp: Stamp, logged: bool) -> Result<Self, IndexError> {
        let next_number = Writers::next_number(&opened.db)?;
        let table = RwLock::new(Table::load(&opened.db)?);
        let shared = Shared {
            database: Database::new(opened),
            stamp,
            writers: Writers::default(),
            // Opening has flushed the unsynced writes of an earlier process to a file.
            write: Mutex::new(WriteState {
                next_number,
                unsynced: false,
                logged,
            }),
            table,
            goes_by: PackListCell::default(),
            reads: CacheHitStreak::default(),
            ids_read: AtomicU64::new(0),
            rows_written: AtomicU64::new(0),
            batches_written: AtomicU64::new(0),
            syncs: AtomicU64::new(0),
        };
        shared.fit_cache();
        Ok(Self {
            shared: Arc::new(shared),
        })
    }

    /// The stamp that it was opened with.
    pub fn stamp(&self) -> Stamp {
        self.shared.stamp
    }

    /// Sets the pack list that filters answers. A newly opened index has none, so call this before the first lookup.
    pub fn go_by(&self, list: Option<Arc<ActivePackList>>) {
        self.shared.goes_by.set(list);
    }

    /// Stores the name of the newest index segment in this index. The vault must have that object as long as the index is up to date.
    pub async fn set_witness(&self, name: &str) -> Result<(), IndexError> {
        let name = name.to_owned();
        self.run(move |shared| shared.put_meta(WITNESS_KEY, name.as_bytes()))
            .await
    }

    /// The name given to [`Self::set_witness`] last. When the vault has no such object, the vault is an older copy: rebuild.
    pub async fn witness(&self) -> Result<Option<String>, IndexError> {
        let row = self.run(|shared| {
            let db = &shared.database.get()?.db;
            db.get_cf(family(db, META), WITNESS_KEY)
                .map_err(|e| trouble("read its witness", e))
        });
        row.await?
            .map(String::from_utf8)
            .transpose()
            .map_err(|_| IndexError::Malformed)
    }

    /// Calls `each` with every entry in id order, until it breaks. This full scan bypasses the cache.
    pub async fn for_each<F>(&self, mut each: F) -> Result<(), IndexError>
    where
        F: FnMut(ChunkId, Entry) -> ControlFlow<()> + Send + 'static,
    {
        self.run(move |shared| shared.for_each(&mut each)).await
    }

    /// Operation counts since the index was opened.
    pub fn counters(&self) -> Counters {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Counters {
            ids_read: read(&self.shared.ids_read),
            rows_written: read(&self.shared.rows_written),
            batches_written: read(&self.shared.batches_written),
            syncs: read(&self.shared.syncs),
        }
    }

    /// Current memory use.
    pub fn memory(&self) -> Memory {
        let Some(opened) = self.shared.database.if_open() else {
            return Memory::default();
        };
        let OpenDatabase { db, cache, .. } = opened.as_ref();
        let sum = |property: &str| {
            let of = |name: &&str| db.property_int_value_cf(family(db, name), property).ok().flatten();
            options::FAMILIES.iter().filter_map(of).sum()
        };
        Memory {
            cache: cache.get_usage() as u64,
            memtables: sum("rocksdb.size-all-mem-tables"),
            tables: sum("rocksdb.estimate-table-readers-mem"),
        }
    }

    /// Bytes of the SST files. Rows in the WAL and the memtables do not count.
    pub fn disk_bytes(&self) -> u64 {
        self.shared.database.size().disk
    }

    /// Entries of chunks, estimated without reading any.
    pub fn entries_estimate(&self) -> u64 {
        self.shared.database.size().entries
    }

    /// Closes the database's files until the next call needs them. Returns false if a call is running. No rebuild of slots may be in progress.
    #[doc(hidden)]
    pub async fn close_until_needed(&self) -> Result<bool, IndexError> {
        self.run(|shared| shared.database.close()).await
    }

    /// Whether the database's files are open.
    #[doc(hidden)]
    pub fn is_open(&self) -> bool {
        self.shared.database.if_open().is_some()
    }

    /// A number that grows whenever a call needs the database's files.
    #[doc(hidden)]
    pub fn uses(&self) -> u64 {
        self.shared.database.uses()
    }

    async fn run<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Shared) -> Result<T, IndexError> + Send + 'static,
    ) -> Result<T, IndexError> {
        let shared = self.shared.clone();
        blocking(move || call(&shared)).await
    }

    /// The entry of each id, in order. Several threads read them, because each known id needs a random block, and disks serve such reads in parallel.
    async fn entries(&self, ids: &[ChunkId]) -> Result<Vec<Option<Entry>>, IndexError> {
        // Sort all of them, so that ids in one block come in one batch.
        let mut order: Vec<usize> = (0..ids.len()).collect();
        order.sort_unstable_by_key(|at| ids[*at]);
        let batches = order.chunks(READ_BATCH).map(|batch| {
            let ids: Vec<ChunkId> = batch.iter().map(|at| ids[*at]).collect();
            self.run(move |shared| shared.entries(&ids))
        });
        let read = futures::future::try_join_all(batches).await?;
        let mut found = vec![None; ids.len()];
        for (at, entry) in order.into_iter().zip(read.into_iter().flatten()) {
            found[at] = entry;
        }
        Ok(found)
    }
}

/// Runs a call that may wait for the disk.
async fn blocking<T: Send + 'static>(
    call: impl FnOnce() -> Result<T, IndexError> + Send + 'static,
) -> Result<T, IndexError> {
    let done = finished(tresor_runtime::spawn_blocking(call).await);
    done.unwrap_or_else(|| Err(IndexError::given_up("run")))
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, WriteState> {
        self.write.lock().expect("no holder of this lock panics")
    }

    fn admit(&self, session: IndexSession) -> Result<(), IndexError> {
        if session.cluster != self.stamp.cluster {
            return Err(IndexError::Foreign(self.stamp.cluster, session.cluster));
        }
        Ok(())
    }

    /// Turns entries into lookup answers for a session.
    fn answer(&self, session: IndexSession, found: Vec<Option<Entry>>) -> Vec<LookupResult> {
        let by = self.goes_by.now();
        let is_good = |pack| may_answer(by.as_deref(), &session, pack);
        let answers = found.into_iter().map(|existing| entry::answer(existing, is_good));
        answers.collect()
    }

    fn entries(&self, ids: &[ChunkId]) -> Result<Vec<Option<Entry>>, IndexError> {
        self.reads.watch(|| self.read_entries(ids))
    }

    fn read_entries(&self, ids: &[ChunkId]) -> Result<Vec<Option<Entry>>, IndexError> {
        self.ids_read.fetch_add(ids.len() as u64, Ordering::Relaxed);
        let db = &self.database.get()?.db;
        let read = ReadOptions::default();
        let mut found = vec![None; ids.len()];
        // Sort all of them, so that ids in one block come in one batch.
        let mut order: Vec<usize> = (0..ids.len()).collect();
        order.sort_unstable_by_key(|at| ids[*at]);
        let mut keys = Vec::with_capacity(bounds::INDEX_BATCH.min(ids.len()));
        for batch in order.chunks(bounds::INDEX_BATCH) {
            keys.clear();
            keys.extend(batch.iter().map(|at| ids[*at].0));
            keys.dedup();
            let values = db.batched_multi_get_cf_opt(family(db, CHUNKS), keys.iter(), true, &read);
            let mut rows = Vec::with_capacity(keys.len());
            for value in values {
                let value = value.map_err(|e| trouble("look ids up", e))?;
                rows.push(
                    value
                        .map(|row| Row::decode(&row).ok_or(IndexError::Malformed))
                        .transpose()?,
                );
            }
            let numbers: Vec<u32> = rows.iter().flatten().map(|row| row.writer).collect();
            let mut writers = self.writers.resolve(db, &numbers)?.into_iter();
            let mut entries = keys.iter().zip(rows.into_iter().map(|row| {
                let row = row?;
                Some(row.entry(writers.next().expect("one writer was resolved for each row")))
            }));
            let mut at_key = entries.next();
            for at in batch {
                while at_key.is_some_and(|(key, _)| *key != ids[*at].0) {
                    at_key = entries.next();
                }
                found[*at] = at_key.and_then(|(_, entry)| entry);
            }
        }
        Ok(found)
    }

    /// Reads the entries of `ids`, and writes all changes as one batch. `decide` gets each position in `ids` and returns the new entry, if any.
    fn change(
        &self,
        state: &mut WriteState,
        ids: &[ChunkId],
        mut decide: impl FnMut(usize, Option<Entry>) -> Option<Entry>,
    ) -> Result<(), IndexError> {
        let mut changed: BTreeMap<ChunkId, Entry> = BTreeMap::new();
        for (at, existing) in self.entries(ids)?.into_iter().enumerate() {
            let before = changed.get(&ids[at]).copied().or(existing);
            if let Some(after) = decide(at, before) {
                changed.insert(ids[at], after);
            }
        }
        if changed.is_empty() {
            return Ok(());
        }
        let db = &self.database.get()?.db;
        let table = family(db, CHUNKS);
        let mut batch = WriteBatch::with_capacity_bytes(changed.len() * 72);
        let mut numbering = Numbering::new(&self.writers, state.next_number);
        for (id, entry) in &changed {
            let number = numbering.number(db, &mut batch, entry.location.pack.writer)?;
            batch.put_cf(table, id.0, Row::new(entry, number).encode());
        }
        let mut options = WriteOptions::default();
        options.disable_wal(!state.logged);
        db.write_opt(batch, &options).map_err(|e| trouble("write entries", e))?;
        state.next_number = numbering.written();
        let rows = changed.len() as u64;
        let before = self.rows_written.fetch_add(rows, Ordering::Relaxed);
        self.batches_written.fetch_add(1, Ordering::Relaxed);
        if before / FIT_EVERY != (before + rows) / FIT_EVERY {
            self.fit_cache();
        }
        Ok(())
    }

    /// Resizes the cache to the estimated number of entries.
    fn fit_cache(&self) {
        let Some(opened) = self.database.if_open() else { return };
        let db = &opened.db;
        let keys = db.property_int_value_cf(family(db, CHUNKS), "rocksdb.estimate-num-keys");
        // Without an estimate, the capacity stays the same.
        if let Ok(Some(entries)) = keys {
            opened.cache.clone().set_capacity(options::cache_bytes(entries));
        }
    }

    /// Makes everything written under this lock, and before, durable.
    fn sync(&self, state: &mut WriteState) -> Result<(), IndexError> {
        if state.unsynced && state.logged {
            self.database
                .get()?
                .db
                .flush_wal(true)
                .map_err(|e| trouble("sync its log", e))?;
            self.syncs.fetch_add(1, Ordering::Relaxed);
            state.unsynced = false;
        }
        Ok(())
    }

    fn put_meta(&self, key: &[u8], value: &[u8]) -> Result<(), IndexError> {
        self.put_synced(META, key, value)
    }

    fn put_synced(&self, table: &str, key: &[u8], value: &[u8]) -> Result<(), IndexError> {
        let db = &self.database.get()?.db;
        let mut state = self.lock();
        let mut options = WriteOptions::default();
        options.disable_wal(!state.logged);
        db.put_cf_opt(family(db, table), key, value, &options)
            .map_err(|e| trouble("write", e))?;
        state.unsynced = true;
        self.sync(&mut state)
    }

    /// Inserts for a session, or without one for a rebuild.
    fn insert(&self, session: Option<IndexSession>, entries: &[(ChunkId, Location)]) -> Result<(), IndexError> {
        // One lock covers all batches and their sync. Otherwise somebody could find a good entry, have nothing to
        // write, and acknowledge it before it is synced.
        let mut state = self.lock();
        self.insert_locked(&mut state, session, entries)?;
        self.sync(&mut state)
    }

    fn insert_locked(
        &self,
        state: &mut WriteState,
        session: Option<IndexSession>,
        entries: &[(ChunkId, Location)],
    ) -> Result<(), IndexError> {
        let by = self.goes_by.now();
        let is_good = |pack| match &session {
            Some(session) => may_answer(by.as_deref(), session, pack),
            None => is_preferred(by.as_deref(), pack),
        };
        // Sorted inserts have better CPU cache locality. The sort is stable, so equal ids keep their order.
        let mut entries: Vec<&(ChunkId, Location)> = entries.iter().collect();
        entries.sort_by_key(|(id, _)| id);
        let ids: Vec<ChunkId> = entries.iter().map(|(id, _)| *id).collect();
        self.change_all(state, &ids, |at, existing| {
            let after = Some(entry::decide_insert(existing, entries[at].1, is_good));
            after.filter(|_| after != existing)
        })
    }

    fn mark_lost(&self, entries: &[(ChunkId, Location)]) -> Result<(), IndexError> {
        let mut state = self.lock();
        let ids: Vec<ChunkId> = entries.iter().map(|(id, _)| *id).collect();
        self.change_all(&mut state, &ids, |at, existing| {
            entry::decide_lost(existing, entries[at].1)
        })?;
        self.sync(&mut state)
    }

    /// Like `change`, for any number of entries. The caller syncs before it releases the lock.
    fn change_all(
        &self,
        state: &mut WriteState,
        ids: &[ChunkId],
        mut decide: impl FnMut(usize, Option<Entry>) -> Option<Entry>,
    ) -> Result<(), IndexError> {
        for (number, batch) in ids.chunks(WRITE_BATCH).enumerate() {
            let written = self.batches_written.load(Ordering::Relaxed);
            let changed = self.change(state, batch, |at, existing| decide(number * WRITE_BATCH + at, existing));
            // Do this after an error, too, because the log may contain the batch.
            state.unsynced |= changed.is_err() || self.batches_written.load(Ordering::Relaxed) != written;
            changed?;
        }
        Ok(())
    }

    fn for_each(&self, each: &mut dyn FnMut(ChunkId, Entry) -> ControlFlow<()>) -> Result<(), IndexError> {
        let db = &self.database.get()?.db;
        let mut read = ReadOptions::default();
        read.fill_cache(false);
        read.set_readahead_size(1 << 20);
        for row in db.iterator_cf_opt(family(db, CHUNKS), read, IteratorMode::Start) {
            let (key, row) = row.map_err(|e| trouble("read entries", e))?;
            let id = ChunkId::from_slice(&key).map_err(|_| IndexError::Malformed)?;
            let row = Row::decode(&row).ok_or(IndexError::Malformed)?;
            for writer in self.writers.resolve(db, &[row.writer])? {
                if each(id, row.entry(writer)).is_break() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    fn add_damage(&self, pack: PackId, frame_offset: Option<u32>) -> Result<(), IndexError> {
        self.put_synced(DAMAGE, &damage_key(pack, frame_offset), &[])
    }

    fn damage(&self) -> Result<Vec<(PackId, Option<u32>)>, IndexError> {
        let db = &self.database.get()?.db;
        let rows = db.iterator_cf(family(db, DAMAGE), IteratorMode::Start);
        let read = |row: Result<_, rocksdb::Error>| {
            let (key, _): (Box<[u8]>, Box<[u8]>) = row.map_err(|e| trouble("read damage", e))?;
            parse_damage_key(&key).ok_or(IndexError::Malformed)
        };
        rows.map(read).collect()
    }
}

/// The writer, the pack's number, and for a frame its offset.
fn damage_key(pack: PackId, frame_offset: Option<u32>) -> Vec<u8> {
    let mut key = [&writers::encode(pack.writer)[..], &pack.seq.to_be_bytes()].concat();
    key.extend(frame_offset.map(u32::to_be_bytes).iter().flatten());
    key
}

fn parse_damage_key(key: &[u8]) -> Option<(PackId, Option<u32>)> {
    let (writer, rest) = key.split_first_chunk::<24>()?;
    let (seq, rest) = rest.split_first_chunk::<4>()?;
    let pack = PackId::new(writers::decode(writer)?, u32::from_be_bytes(*seq));
    if rest.is_empty() {
        return Some((pack, None));
    }
    Some((pack, Some(u32::from_be_bytes(rest.try_into().ok()?))))
}

#[async_trait]
impl ChunkIndex for RocksIndex {
    async fn lookup(&self, session: IndexSession, ids: &[ChunkId]) -> Result<Vec<LookupResult>, IndexError> {
        self.shared.admit(session)?;
        let found = self.entries(ids).await?;
        Ok(self.shared.answer(session, found))
    }

    async fn insert(&self, session: IndexSession, entries: &[(ChunkId, Location)]) -> Result<(), IndexError> {
        self.shared.admit(session)?;
        let entries = entries.to_vec();
        self.run(move |shared| shared.insert(Some(session), &entries)).await
    }

    async fn mark_lost(&self, entries: &[(ChunkId, Location)]) -> Result<(), IndexError> {
        let entries = entries.to_vec();
        self.run(move |shared| shared.mark_lost(&entries)).await
    }

    async fn locate(&self, ids: &[ChunkId]) -> Result<Vec<Option<Location>>, IndexError> {
        let found = self.entries(ids).await?;
        Ok(found.into_iter().map(entry::locate).collect())
    }

    async fn add_damage(&self, pack: PackId, frame_offset: Option<u32>) -> Result<(), IndexError> {
        self.run(move |shared| shared.add_damage(pack, frame_offset)).await
    }

    async fn damage(&self) -> Result<Vec<(PackId, Option<u32>)>, IndexError> {
        self.run(Shared::damage).await
    }

    async fn count(&self) -> Result<u64, IndexError> {
        self.run(|shared| {
            let db = &shared.database.get()?.db;
            let keys = db.property_int_value_cf(family(db, CHUNKS), "rocksdb.estimate-num-keys");
            Ok(keys.map_err(|e| trouble("count entries", e))?.unwrap_or(0))
        })
        .await
    }
}

#[cfg(test)]
mod tests;
