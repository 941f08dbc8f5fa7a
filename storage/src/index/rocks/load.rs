//! Bulk-loads a new index from the store: no WAL, one flush at the end, and then the stamp.

use std::sync::Arc;

use rocksdb::FlushOptions;

use super::open::{family, trouble};
use super::options::FAMILIES;
use super::{RocksIndex, STAMP_KEY, WITNESS_KEY};
use crate::ids::{ChunkId, Location, PackId};
use crate::index::{ActivePackList, ChunkIndex, IndexError};

/// A bulk load in progress. Dropped before [`Self::finish`], it leaves an unfinished database, which is stale.
pub struct BulkLoad {
    index: RocksIndex,
}

impl BulkLoad {
    pub(super) fn new(index: RocksIndex) -> Self {
        Self { index }
    }

    /// Sets the pack list, which the finished index keeps. Call this before the first entry, so that good packs are preferred.
    pub fn go_by(&self, list: Option<Arc<ActivePackList>>) {
        self.index.go_by(list);
    }

    /// Adds entries, by the rule of inserts: of several locations of one id, the first good one stays.
    pub async fn add(&self, entries: Vec<(ChunkId, Location)>) -> Result<(), IndexError> {
        self.index.run(move |shared| shared.insert(None, &entries)).await
    }

    /// Records damage that the rebuild found.
    pub async fn add_damage(&self, pack: PackId, frame_offset: Option<u32>) -> Result<(), IndexError> {
        self.index.add_damage(pack, frame_offset).await
    }

    /// Flushes the index and marks it complete. `witness` is the newest index segment that was loaded. After an error the index stays unfinished.
    pub async fn finish(self, witness: Option<&str>) -> Result<RocksIndex, IndexError> {
        let witness = witness.map(str::to_owned);
        self.index
            .run(move |shared| {
                let db = &shared.database.get()?.db;
                let tables: Vec<_> = FAMILIES.iter().map(|name| family(db, name)).collect();
                let mut flush = FlushOptions::default();
                flush.set_wait(true);
                db.flush_cfs_opt(&tables, &flush).map_err(|e| trouble("flush it", e))?;
                shared.lock().logged = true;
                if let Some(witness) = &witness {
                    shared.put_meta(WITNESS_KEY, witness.as_bytes())?;
                }
                // Write this last. From now on the index counts as complete.
                shared.put_meta(STAMP_KEY, &shared.stamp.encode())
            })
            .await?;
        Ok(self.index)
    }
}
