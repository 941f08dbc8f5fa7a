//! Closes an idle database, and opens it again on demand. An open one holds a dozen descriptors and 22 MB of preallocated files.
//!
//! ◆ The index keeps its slot table in memory meanwhile, and its owner has promised the entries. So the files must be those that were closed.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use rocksdb::FlushOptions;

use super::open::{self, OpenDatabase, family, trouble};
use super::options::{self, CHUNKS, FAMILIES};
use crate::index::IndexError;

/// Replaying this many rows of the WAL takes longer than the syncs of a flush.
pub(super) const REPLAYED_ROWS_MAX: u64 = 20_000;

pub(super) struct Database {
    path: PathBuf,
    /// The write lock is held while the database opens or closes.
    state: RwLock<State>,
    /// The size when it was last closed.
    closed_size: Mutex<Size>,
    uses: AtomicU64,
}

enum State {
    Open(Arc<OpenDatabase>),
    Closed(Version),
}

/// Tells a database from another one, and from an older copy.
struct Version {
    identity: Vec<u8>,
    sequence: u64,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Size {
    pub(super) entries: u64,
    /// Bytes of the SST files.
    pub(super) disk: u64,
}

fn version_of(opened: &OpenDatabase) -> Result<Version, IndexError> {
    Ok(Version {
        identity: opened
            .db
            .get_db_identity()
            .map_err(|e| trouble("read its identity", e))?,
        sequence: opened.db.latest_sequence_number(),
    })
}

fn size_of(OpenDatabase { db, .. }: &OpenDatabase) -> Size {
    let property = |table: &str, name: &str| db.property_int_value_cf(family(db, table), name).ok().flatten();
    let files = FAMILIES
        .iter()
        .filter_map(|table| property(table, "rocksdb.total-sst-files-size"));
    Size {
        entries: property(CHUNKS, "rocksdb.estimate-num-keys").unwrap_or(0),
        disk: files.sum(),
    }
}

impl Database {
    pub(super) fn new(opened: OpenDatabase) -> Self {
        Self {
            path: opened.db.path().to_owned(),
            state: RwLock::new(State::Open(Arc::new(opened))),
            closed_size: Mutex::default(),
            uses: AtomicU64::new(0),
        }
    }

    /// The database, which stays open while the result is held. This may wait for the disk.
    pub(super) fn get(&self) -> Result<Arc<OpenDatabase>, IndexError> {
        self.uses.fetch_add(1, Ordering::Relaxed);
        if let State::Open(opened) = &*self.state.read().unwrap_or_else(PoisonError::into_inner) {
            return Ok(Arc::clone(opened));
        }
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        let opened = match &*state {
            State::Open(opened) => Arc::clone(opened),
            State::Closed(version) => Arc::new(self.reopen(version)?),
        };
        *state = State::Open(Arc::clone(&opened));
        Ok(opened)
    }

    fn reopen(&self, closed: &Version) -> Result<OpenDatabase, IndexError> {
        let mut opened = open::open(&self.path, options::database())?;
        let found = version_of(&opened)?;
        if found.identity != closed.identity || found.sequence < closed.sequence {
            return Err(IndexError::Stale("it was replaced while it was closed".into()));
        }
        let entries = size_of(&opened).entries;
        opened.cache.set_capacity(options::cache_bytes(entries));
        Ok(opened)
    }

    /// The database, unless it is closed or being opened. This never waits, and counts as no use.
    pub(super) fn if_open(&self) -> Option<Arc<OpenDatabase>> {
        match &*self.state.try_read().ok()? {
            State::Open(opened) => Some(Arc::clone(opened)),
            State::Closed(_) => None,
        }
    }

    pub(super) fn uses(&self) -> u64 {
        self.uses.load(Ordering::Relaxed)
    }

    pub(super) fn size(&self) -> Size {
        match self.if_open() {
            Some(opened) => size_of(&opened),
            None => *self.closed_size.lock().unwrap_or_else(PoisonError::into_inner),
        }
    }

    /// Closes the database unless a call uses it. Returns whether it is closed.
    pub(super) fn close(&self) -> Result<bool, IndexError> {
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        let State::Open(opened) = &*state else {
            return Ok(true);
        };
        if Arc::strong_count(opened) > 1 {
            return Ok(false);
        }
        // Empty the WAL, so that the next lookup does not wait for its replay.
        let tables: Vec<_> = FAMILIES.iter().map(|name| family(&opened.db, name)).collect();
        let flushed = opened.db.flush_cfs_opt(&tables, &FlushOptions::default());
        flushed.map_err(|e| trouble("flush", e))?;
        *self.closed_size.lock().unwrap_or_else(PoisonError::into_inner) = size_of(opened);
        *state = State::Closed(version_of(opened)?);
        Ok(true)
    }
}

/// A home opens its index for each command. After a large backup, the next one would first replay the WAL.
impl Drop for Database {
    fn drop(&mut self) {
        let rows = self.if_open().and_then(|opened| {
            let db = &opened.db;
            db.property_int_value_cf(family(db, CHUNKS), "rocksdb.num-entries-active-mem-table")
                .ok()?
        });
        if rows > Some(REPLAYED_ROWS_MAX) {
            // If the flush fails, the WAL still has the rows.
            let _ = self.close();
        }
    }
}
