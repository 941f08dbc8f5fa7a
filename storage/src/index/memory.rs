//! The in-memory index: for tests, for small vaults that are read once, and as the reference for other implementations.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use async_trait::async_trait;

use super::entry::{self, Entry};
use super::{
    ActivePackList, ChunkIndex, IndexError, IndexSession, LookupResult, PackListCell, is_preferred, may_answer,
};
use crate::ids::{ChunkId, ClusterId, Location, PackId};

/// A volatile [`ChunkIndex`] with about 120 bytes per entry. It belongs to the cluster of the first session that uses it.
#[derive(Debug, Default)]
pub struct MemoryIndex {
    inner: Mutex<Inner>,
    goes_by: PackListCell,
}

#[derive(Debug, Default)]
struct Inner {
    cluster: Option<ClusterId>,
    entries: BTreeMap<ChunkId, Entry>,
    damage: BTreeSet<(PackId, Option<u32>)>,
}

impl Inner {
    fn admit(&mut self, session: IndexSession) -> Result<(), IndexError> {
        let cluster = *self.cluster.get_or_insert(session.cluster);
        if cluster != session.cluster {
            return Err(IndexError::Foreign(cluster, session.cluster));
        }
        Ok(())
    }

    fn insert(&mut self, entries: &[(ChunkId, Location)], is_good: impl Fn(PackId) -> bool) {
        for (id, location) in entries {
            let after = entry::decide_insert(self.entries.get(id).copied(), *location, &is_good);
            self.entries.insert(*id, after);
        }
    }
}

impl MemoryIndex {
    /// Creates an empty index.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the pack list that the index uses from now on.
    pub fn go_by(&self, list: Option<Arc<ActivePackList>>) {
        self.goes_by.set(list);
    }

    /// All entries, by id.
    pub fn entries(&self) -> BTreeMap<ChunkId, Entry> {
        self.lock().entries.clone()
    }

    /// Inserts without a session, as a rebuild does: the first good location given wins.
    pub fn load(&self, entries: &[(ChunkId, Location)]) {
        let by = self.goes_by.now();
        self.lock().insert(entries, |pack| is_preferred(by.as_deref(), pack));
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("no holder of this lock panics")
    }
}

#[async_trait]
impl ChunkIndex for MemoryIndex {
    async fn lookup(&self, session: IndexSession, ids: &[ChunkId]) -> Result<Vec<LookupResult>, IndexError> {
        let mut inner = self.lock();
        inner.admit(session)?;
        let by = self.goes_by.now();
        let is_good = |pack| may_answer(by.as_deref(), &session, pack);
        let answer = |id: &ChunkId| entry::answer(inner.entries.get(id).copied(), is_good);
        Ok(ids.iter().map(answer).collect())
    }

    async fn insert(&self, session: IndexSession, entries: &[(ChunkId, Location)]) -> Result<(), IndexError> {
        let mut inner = self.lock();
        inner.admit(session)?;
        let by = self.goes_by.now();
        inner.insert(entries, |pack| may_answer(by.as_deref(), &session, pack));
        Ok(())
    }

    async fn mark_lost(&self, entries: &[(ChunkId, Location)]) -> Result<(), IndexError> {
        let mut inner = self.lock();
        for (id, location) in entries {
            if let Some(lost) = entry::decide_lost(inner.entries.get(id).copied(), *location) {
                inner.entries.insert(*id, lost);
            }
        }
        Ok(())
    }

    async fn locate(&self, ids: &[ChunkId]) -> Result<Vec<Option<Location>>, IndexError> {
        let inner = self.lock();
        Ok(ids
            .iter()
            .map(|id| entry::locate(inner.entries.get(id).copied()))
            .collect())
    }

    async fn add_damage(&self, pack: PackId, frame_offset: Option<u32>) -> Result<(), IndexError> {
        self.lock().damage.insert((pack, frame_offset));
        Ok(())
    }

    async fn damage(&self) -> Result<Vec<(PackId, Option<u32>)>, IndexError> {
        Ok(self.lock().damage.iter().copied().collect())
    }

    async fn count(&self) -> Result<u64, IndexError> {
        Ok(self.lock().entries.len() as u64)
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::ids::ListId;
    use crate::index::conformance::{self, id, location, session};
    use crate::sweep::{List, PackStatus};
    use tresor_vocabulary::ids::SessionId;

    conformance::suite!(async || ((), MemoryIndex::new()));

    /// A pack list of the conformance checks' cluster, with packs of session 1.
    fn by(number: u64, standings: &[(u32, PackStatus)]) -> Arc<ActivePackList> {
        let mut list = List::new(ListId {
            cluster: ClusterId(0xc1),
            begin: 10,
            session: SessionId(11),
        });
        for (seq, standing) in standings {
            list.add(location(1, *seq).pack, *standing);
        }
        let list = Arc::new(list);
        Arc::new(ActivePackList { number, list })
    }

    #[tokio::test]
    async fn only_good_packs_are_answered_and_struck_ones_replaced() {
        let index = MemoryIndex::new();
        index
            .insert(session(1, 0), &[(id(1), location(1, 1)), (id(2), location(1, 2))])
            .await
            .unwrap();
        index.go_by(Some(by(
            20,
            &[(1, PackStatus::Good), (2, PackStatus::Struck { at: 0 })],
        )));
        let known = index.lookup(session(21, 20), &[id(1), id(2)]).await.unwrap();
        assert_eq!(known, [LookupResult::Known(location(1, 1)), LookupResult::New]);
        assert_eq!(
            index.locate(&[id(2)]).await.unwrap(),
            [Some(location(1, 2))],
            "readers still find it"
        );
        let later = Location {
            pack: PackId::new(
                crate::ids::Writer::new(ClusterId(0xc1), SessionId(21), crate::ids::PartId(1)),
                0,
            ),
            ..location(1, 1)
        };
        index
            .insert(session(21, 20), &[(id(1), later), (id(2), later)])
            .await
            .unwrap();
        let known = index.lookup(session(22, 20), &[id(1), id(2)]).await.unwrap();
        assert_eq!(known, [LookupResult::Known(location(1, 1)), LookupResult::Known(later)]);
    }

    #[tokio::test]
    async fn a_session_that_knows_a_newer_list_is_answered_nothing() {
        let index = MemoryIndex::new();
        index.load(&[(id(1), location(1, 1))]);
        index.go_by(Some(by(20, &[(1, PackStatus::Good)])));
        assert_eq!(
            index.lookup(session(21, 20), &[id(1)]).await.unwrap(),
            [LookupResult::Known(location(1, 1))]
        );
        assert_eq!(
            index.lookup(session(31, 30), &[id(1)]).await.unwrap(),
            [LookupResult::New]
        );
        // A pack that the list lacks arrived late.
        index.go_by(Some(by(30, &[])));
        assert_eq!(
            index.lookup(session(31, 30), &[id(1)]).await.unwrap(),
            [LookupResult::New]
        );
    }

    #[tokio::test]
    async fn a_rebuild_prefers_good_packs_to_struck_ones() {
        let index = MemoryIndex::new();
        index.go_by(Some(by(
            20,
            &[(1, PackStatus::Struck { at: 5 }), (2, PackStatus::Good)],
        )));
        index.load(&[(id(1), location(1, 1))]);
        index.load(&[(id(1), location(1, 2))]);
        index.load(&[(id(1), location(1, 1))]);
        assert_eq!(index.locate(&[id(1)]).await.unwrap(), [Some(location(1, 2))]);
    }
}
