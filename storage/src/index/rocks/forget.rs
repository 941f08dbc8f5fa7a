//! Removes the entries of packs that garbage collection deleted. Neither writers nor readers can use them, so this only shrinks the index.
//!
//! A full scan is expensive, so it runs only if at least a third of the entries are stale. Ids are hashes, so the first entries are a fair sample.

use std::ops::ControlFlow;

use rocksdb::{WriteBatch, WriteOptions};

use super::open::{family, trouble};
use super::options::{CHUNKS, DAMAGE};
use super::{RocksIndex, Shared, WRITE_BATCH, WriteState, damage_key};
use crate::ids::{ChunkId, PackId};
use crate::index::IndexError;

/// Entries sampled to estimate the stale share.
const SAMPLE: u64 = 4096;
/// The full scan runs if at least one in this many entries is stale.
const WORTH: u64 = 3;

impl RocksIndex {
    /// Removes the entries of packs that the pack list calls deleted, if they are at least a third of all entries. Returns the number removed.
    ///
    /// Call this after garbage collection has deleted packs, or the index grows without bound. Repeating it and failing halfway are harmless.
    /// The work continues if the future is dropped.
    pub async fn forget_deleted(&self) -> Result<u64, IndexError> {
        self.run(Shared::forget_deleted).await
    }
}

impl Shared {
    fn forget_deleted(&self) -> Result<u64, IndexError> {
        let Some(by) = self.goes_by.now() else { return Ok(0) };
        let is_gone = |pack: PackId| by.list.explains_absence(pack);
        self.forget_damage(&is_gone)?;
        let (mut seen, mut gone) = (0, 0);
        self.for_each(&mut |_, entry| {
            seen += 1;
            gone += u64::from(is_gone(entry.location.pack));
            match seen < SAMPLE {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        })?;
        if gone == 0 || gone * WORTH < seen {
            return Ok(0);
        }
        let (mut ids, mut forgotten, mut failed) = (Vec::with_capacity(WRITE_BATCH), 0, None);
        self.for_each(&mut |id, entry| {
            if is_gone(entry.location.pack) {
                ids.push(id);
            }
            if ids.len() < WRITE_BATCH {
                return ControlFlow::Continue(());
            }
            match self.forget(&ids, &is_gone) {
                Ok(count) => forgotten += count,
                Err(error) => {
                    failed = Some(error);
                    return ControlFlow::Break(());
                }
            }
            ids.clear();
            ControlFlow::Continue(())
        })?;
        if let Some(error) = failed {
            return Err(error);
        }
        forgotten += self.forget(&ids, &is_gone)?;
        self.fit_cache();
        Ok(forgotten)
    }

    /// Removes the entries that still point into deleted packs. Does not sync: if a crash brings them back, they are removed again.
    fn forget(&self, ids: &[ChunkId], is_gone: &dyn Fn(PackId) -> bool) -> Result<u64, IndexError> {
        // A session may have inserted another location meanwhile.
        let state = self.lock();
        let (mut batch, mut count) = (WriteBatch::default(), 0);
        let db = &self.database.get()?.db;
        let table = family(db, CHUNKS);
        for (id, entry) in ids.iter().zip(self.entries(ids)?) {
            if entry.is_some_and(|entry| is_gone(entry.location.pack)) {
                batch.delete_cf(table, id.0);
                count += 1;
            }
        }
        self.write_unsynced(&state, batch)?;
        Ok(count)
    }

    fn forget_damage(&self, is_gone: &dyn Fn(PackId) -> bool) -> Result<(), IndexError> {
        let mut batch = WriteBatch::default();
        let db = &self.database.get()?.db;
        let table = family(db, DAMAGE);
        for (pack, frame_offset) in self.damage()? {
            if is_gone(pack) {
                batch.delete_cf(table, damage_key(pack, frame_offset));
            }
        }
        self.write_unsynced(&self.lock(), batch)
    }

    fn write_unsynced(&self, state: &WriteState, batch: WriteBatch) -> Result<(), IndexError> {
        if batch.is_empty() {
            return Ok(());
        }
        let mut options = WriteOptions::default();
        options.disable_wal(!state.logged);
        let written = self.database.get()?.db.write_opt(batch, &options);
        written.map_err(|e| trouble("forget entries", e))
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use std::sync::Arc;

    use tresor_vocabulary::ids::{SessionId, VaultId};

    use super::*;
    use crate::ids::{ClusterId, ListId};
    use crate::index::conformance::{id, location, session};
    use crate::index::rocks::Stamp;
    use crate::index::{ActivePackList, ChunkIndex as _};
    use crate::sweep::{List, PackStatus};

    #[tokio::test]
    async fn entries_of_deleted_packs_are_forgotten_when_there_are_many() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("index");
        let stamp = Stamp {
            vault: VaultId([1; 16]),
            cluster: ClusterId(0xc1),
            claim: 1,
        };
        let index = RocksIndex::create(&path, stamp).await.unwrap();
        // Of ten packs one goes, and then four more.
        let entries: Vec<_> = (0..20_000).map(|n| (id(n), location(1, n as u32 % 10))).collect();
        index.insert(session(1, 0), &entries).await.unwrap();
        for pack in [0, 9] {
            index.add_damage(location(1, pack).pack, None).await.unwrap();
        }
        assert_eq!(index.forget_deleted().await.unwrap(), 0, "it knows no list");
        let go_by = |gone: u32, number| {
            let mut list = List::new(ListId {
                cluster: ClusterId(0xc1),
                begin: 10,
                session: SessionId(11),
            });
            (0..gone).for_each(|seq| list.add(location(1, seq).pack, PackStatus::Gone));
            list.add(location(1, gone).pack, PackStatus::Struck { at: 0 });
            (gone + 1..10).for_each(|seq| list.add(location(1, seq).pack, PackStatus::Good));
            let list = Arc::new(list);
            index.go_by(Some(Arc::new(ActivePackList { number, list })));
        };
        go_by(1, 12);
        assert_eq!(index.forget_deleted().await.unwrap(), 0, "it is not worth it");
        assert_eq!(index.damage().await.unwrap(), [(location(1, 9).pack, None)]);
        go_by(5, 22);
        assert_eq!(index.forget_deleted().await.unwrap(), 10_000);
        assert_eq!(index.forget_deleted().await.unwrap(), 0);
        drop(index);
        let index = RocksIndex::open(&path, stamp).await.unwrap();
        let ids: Vec<_> = entries.iter().map(|(id, _)| *id).collect();
        for ((_, at), found) in entries.iter().zip(index.locate(&ids).await.unwrap()) {
            assert_eq!(found, Some(*at).filter(|at| at.pack.seq >= 5));
        }
    }
}
