//! Looks up a few ids inline, on the calling thread.
//!
//! If the files are cached, handing a few ids to another thread takes as long as the lookup, and far longer on busy cores.
//! If they are not, the lookup blocks on a disk, and must not stall other tasks.
//! So recent reads predict the next one: Linux counts disk reads per thread (`ru_inblock`, see getrusage(2)).

use std::sync::atomic::{AtomicU32, Ordering};

use nix::sys::resource::{UsageWho, getrusage};

use super::RocksIndex;
use crate::ids::ChunkId;
use crate::index::{IndexSession, LookupResult};

/// Maximum ids of an inline lookup: those of a 4 MiB segment, which take one to two milliseconds. More are faster on several threads.
const IDS_MAX: usize = 192;
/// Ids per read between checks for disk I/O: as many as RocksDB looks up together.
const READ: usize = 32;
/// Consecutive cached reads after which the next read is expected to be cached, too.
const CALM: u32 = 32;

#[derive(Debug, Default)]
pub(super) struct CacheHitStreak {
    /// Consecutive reads without disk I/O, counted up to [`CALM`].
    calm: AtomicU32,
}

impl CacheHitStreak {
    fn are_calm(&self) -> bool {
        self.calm.load(Ordering::Relaxed) >= CALM
    }

    /// Runs a read, and records whether it caused disk I/O.
    pub(super) fn watch<T>(&self, read: impl FnOnce() -> T) -> T {
        let before = from_disk();
        let done = read();
        self.note(before.is_some() && before == from_disk());
        done
    }

    fn note(&self, was_from_memory: bool) {
        if !was_from_memory {
            self.calm.store(0, Ordering::Relaxed);
        } else if !self.are_calm() {
            self.calm.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// This thread's count of disk reads, or `None` if the system does not report it.
fn from_disk() -> Option<i64> {
    let usage = getrusage(UsageWho::RUSAGE_THREAD).ok()?;
    Some(usage.block_reads())
}

impl RocksIndex {
    /// Like [`lookup`], but on the calling thread. If the files are cached, this takes at most two milliseconds.
    /// Returns `None` if they may not be cached, for more than 192 ids, or after an error. Then call [`lookup`].
    ///
    /// [`lookup`]: crate::index::ChunkIndex::lookup
    pub fn lookup_at_once(&self, session: IndexSession, ids: &[ChunkId]) -> Option<Vec<LookupResult>> {
        let shared = &self.shared;
        if ids.len() > IDS_MAX || shared.admit(session).is_err() {
            return None;
        }
        // Opening a closed database waits for the disk.
        let _open = shared.database.if_open()?;
        // Sort all of them, so that ids in one block are read together.
        let mut order: Vec<usize> = (0..ids.len()).collect();
        order.sort_unstable_by_key(|at| ids[*at]);
        let mut answers = vec![LookupResult::New; ids.len()];
        for places in order.chunks(READ) {
            if !shared.reads.are_calm() {
                return None;
            }
            let asked: Vec<ChunkId> = places.iter().map(|at| ids[*at]).collect();
            let found = shared.entries(&asked).ok()?;
            for (at, answer) in places.iter().zip(shared.answer(session, found)) {
                answers[*at] = answer;
            }
        }
        Some(answers)
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::ids::{ClusterId, Location, PackId, PartId, Writer};
    use crate::index::ChunkIndex as _;
    use crate::index::conformance::session;
    use crate::index::rocks::Stamp;
    use tresor_vocabulary::ids::{SessionId, VaultId};

    #[test]
    fn after_a_read_from_a_disk_others_are_not_expected_to_be_quick_for_a_while() {
        let reads = CacheHitStreak::default();
        let calm = |count: u32| (0..count).for_each(|_| reads.watch(|| ()));
        assert!(!reads.are_calm());
        calm(CALM);
        assert!(reads.are_calm());
        reads.note(false);
        assert!(!reads.are_calm());
        calm(CALM - 1);
        assert!(!reads.are_calm());
        calm(1);
        assert!(reads.are_calm());
    }

    #[tokio::test]
    async fn what_is_answered_at_once_is_what_a_lookup_answers() {
        let folder = tempfile::tempdir().unwrap();
        let stamp = Stamp {
            vault: VaultId([1; 16]),
            cluster: ClusterId(0xc1),
            claim: 1,
        };
        let index = RocksIndex::create(&folder.path().join("index"), stamp).await.unwrap();
        let at = Location {
            pack: PackId::new(Writer::new(ClusterId(0xc1), SessionId(1), PartId(1)), 0),
            frame_offset: 0,
            frame_length: 1,
            place: 0,
        };
        let ids: Vec<ChunkId> = (0..IDS_MAX as u8).rev().map(|n| ChunkId([n; 32])).collect();
        let known: Vec<(ChunkId, Location)> = ids.iter().step_by(3).map(|id| (*id, at)).collect();
        index.insert(session(1, 0), &known).await.unwrap();
        assert_eq!(
            index.lookup_at_once(session(1, 0), &ids),
            None,
            "nothing tells how reads go"
        );
        while !index.shared.reads.are_calm() {
            index.lookup(session(1, 0), &ids).await.unwrap();
        }
        let answers = index.lookup(session(1, 0), &ids).await.unwrap();
        assert_eq!(index.lookup_at_once(session(1, 0), &ids), Some(answers));
        let more = [ids.as_slice(), &ids[..1]].concat();
        assert_eq!(index.lookup_at_once(session(1, 0), &more), None);
        let answers = index.lookup_at_once(session(2, 5), &ids).unwrap();
        assert!(
            answers.iter().all(|answer| *answer == LookupResult::New),
            "the index does not know the list of that session"
        );
    }
}
