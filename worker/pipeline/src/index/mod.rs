//! A vault's local index, and the checks that decide whether to trust it. A worker has one per vault, or one for the slots that it owns.
//!
//! If the index says "known", a backup does not store the chunk. So entries of missing packs would silently lose data, as after a store
//! is rolled back or replaced. Therefore the index records the names of the newest packs (its witnesses) before it accepts their entries.
//! An index that fails one of these checks on opening is deleted and rebuilt from the vault (`opening`):
//! 1. It belongs to this vault and claim, is complete, and is not damaged.
//! 2. The store has every recorded pack.
//! 3. If it has entries, it has recorded packs.
//! 4. No insert has failed ([`doubt`]).
//!
//! Garbage collection may have deleted a recorded pack. Then the pack list says so, and the index stays.
//! ◆ It answers only with packs that its list calls good (`lists`).
//!
//! Records of damage and lost entries are deleted with the index. Footers say what frames should contain, but not whether they are readable.
//! So the coordinators' log or the vault's catalogue also has the verify results, and the new index leaves out damaged locations.
//! It finds another copy of such a chunk, or the next backup stores the chunk again.

mod lists;
mod opening;
mod relying;

use std::collections::VecDeque;
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use tokio::sync::Mutex;
use tresor_storage::bounds::PACKS_IN_FLIGHT;
use tresor_storage::ids::{ChunkId, Location, PackId};
use tresor_storage::index::slot::SlotSet;
use tresor_storage::index::{ChunkIndex, IndexError, IndexSession, LookupResult, RocksIndex, Stamp};
use tresor_storage::vault::claim::ListedClaim;
use tresor_storage::vault::names;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::VaultId;
use tresor_worker_host::blocking::blocking;

use crate::control::ControlError;
use crate::files;

use lists::CurrentPackList;
pub use opening::{IndexState, OpenError};
pub use opening::{SlotsState, forget_first, is_gone, open, open_if_kept, open_slots};
pub use relying::Relying;

/// The number of witnesses. Overlapping uploads may be indexed out of order, and a snapshot of the store may fall between them.
/// Reordering never spans more than this many packs.
pub const WITNESSES: usize = 8;
const _: () = assert!(WITNESSES >= 4 * PACKS_IN_FLIGHT);

/// An index in a local database. It records the last packs that it accepted.
pub struct LocalIndex {
    index: RocksIndex,
    doubtful: PathBuf,
    witnesses: Mutex<Witnesses>,
    by: CurrentPackList,
    /// For an index of slots: whether it missed packs that will not be sent again.
    lack: Mutex<MissedPacks>,
    /// Fails every insert as if the disk were full.
    #[cfg(any(test, feature = "testing"))]
    pub is_full: std::sync::atomic::AtomicBool,
    /// Fails every insert with an I/O error.
    #[cfg(any(test, feature = "testing"))]
    pub is_stuck: std::sync::atomic::AtomicBool,
    /// Fails to write the marker for missed packs.
    #[cfg(any(test, feature = "testing"))]
    pub is_mute: std::sync::atomic::AtomicBool,
}

/// Whether an index of slots has missed packs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum MissedPacks {
    #[default]
    Nothing,
    /// Packs are missing, and a marker on disk says so.
    Noted,
    /// Packs are missing, and only this process knows.
    Unnoted,
}

/// The result of inserting packs into an index of slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InsertOutcome {
    All,
    /// The insert failed, and the index knows that it lacks these packs.
    Nothing {
        /// Whether that knowledge survives a restart.
        is_noted: bool,
    },
}

/// The names of the last accepted packs, oldest first.
#[derive(Debug, Clone, Default)]
struct Witnesses(VecDeque<String>);

impl Witnesses {
    fn parse(text: &str) -> Self {
        Self(text.split_whitespace().map(str::to_owned).collect())
    }

    /// Returns whether the name is new.
    fn add(&mut self, name: String) -> bool {
        if self.0.contains(&name) {
            return false;
        }
        self.0.push_back(name);
        while self.0.len() > WITNESSES {
            self.0.pop_front();
        }
        true
    }

    fn text(&self) -> String {
        self.0.iter().map(String::as_str).collect::<Vec<_>>().join(" ")
    }
}

pub fn stamp(vault: VaultId, claim: ListedClaim) -> Stamp {
    Stamp {
        vault,
        cluster: claim.cluster,
        claim: claim.number,
    }
}

/// The packs of these entries, in order and without consecutive duplicates.
fn packs(entries: &[(ChunkId, Location)]) -> Vec<PackId> {
    let mut packs: Vec<PackId> = entries.iter().map(|(_, location)| location.pack).collect();
    packs.dedup();
    packs
}

/// Durably marks the index as needing a rebuild. A full disk is the usual cause, and then the marker is left empty so that it usually fits.
pub fn doubt(marker: &Path, why: &str) -> Result<(), ControlError> {
    match files::replace(marker, why.as_bytes()) {
        Err(error) if error.kind() == Kind::Full => files::replace(marker, b""),
        done => done,
    }
}

impl LocalIndex {
    /// Wraps a database that has no packs yet, or is only measured.
    pub fn new(index: RocksIndex, doubtful: PathBuf) -> Self {
        Self::with(index, doubtful, Witnesses::default())
    }

    fn with(index: RocksIndex, doubtful: PathBuf, witnesses: Witnesses) -> Self {
        Self {
            index,
            doubtful,
            witnesses: Mutex::new(witnesses),
            by: CurrentPackList::default(),
            lack: Mutex::default(),
            #[cfg(any(test, feature = "testing"))]
            is_full: std::sync::atomic::AtomicBool::default(),
            #[cfg(any(test, feature = "testing"))]
            is_stuck: std::sync::atomic::AtomicBool::default(),
            #[cfg(any(test, feature = "testing"))]
            is_mute: std::sync::atomic::AtomicBool::default(),
        }
    }

    /// The database, for operations that `ChunkIndex` lacks.
    pub fn rocks(&self) -> &RocksIndex {
        &self.index
    }

    /// Records packs before their entries are inserted.
    pub async fn witness(&self, packs: impl IntoIterator<Item = PackId>) -> Result<(), IndexError> {
        // Hold this while writing, so that an older text never replaces a newer one.
        let mut witnesses = self.witnesses.lock().await;
        let mut with_these = witnesses.clone();
        let mut are_new = false;
        for pack in packs {
            are_new |= with_these.add(names::pack(pack));
        }
        if are_new {
            #[cfg(any(test, feature = "testing"))]
            self.check_space()?;
            self.index.set_witness(&with_these.text()).await?;
            // ◆ Update memory only after the write. If it failed, the next entries of this pack must record the name again.
            *witnesses = with_these;
        }
        Ok(())
    }

    /// As [`ChunkIndex::insert`], for a worker's slots. `groups` is a mask of the slot groups in which these packs are complete for this index.
    ///
    /// After a failed write the database keeps refusing for a while, so senders need not retry. See [`Self::lacks`].
    /// Fails if the database may not accept these entries, or is damaged.
    pub async fn insert_packs(
        &self,
        session: IndexSession,
        entries: &[(ChunkId, Location)],
        groups: u64,
    ) -> Result<InsertOutcome, IndexError> {
        let whole: Vec<(PackId, u64)> = match groups {
            0 => Vec::new(),
            groups => packs(entries).into_iter().map(|pack| (pack, groups)).collect(),
        };
        let taken = match self.witness(packs(entries)).await {
            Ok(()) => self.index.insert_packs(session, entries, &whole).await,
            Err(error) => Err(error),
        };
        match taken {
            Ok(()) => Ok(InsertOutcome::All),
            Err(error @ IndexError::Database(..)) => Ok(InsertOutcome::Nothing {
                is_noted: self.note_lack(&error).await,
            }),
            Err(error) => Err(error),
        }
    }

    pub async fn begin_slots(&self, slots: &SlotSet, since: u64) -> Result<(), IndexError> {
        #[cfg(any(test, feature = "testing"))]
        self.check_space()?;
        self.index.begin_slots(slots, since).await
    }

    /// Records that entries are missing, for [`Self::lacks`]. Returns whether the record survives a restart.
    pub async fn note_lack(&self, error: &IndexError) -> bool {
        let mut lack = self.lack.lock().await;
        if *lack == MissedPacks::Nothing {
            tracing::warn!(%error, "the index accepts no entries now; the worker will read the missing ones from the store later");
        }
        if *lack != MissedPacks::Noted {
            *lack = match self.write_doubt(error).await {
                true => MissedPacks::Noted,
                false => MissedPacks::Unnoted,
            };
        }
        *lack == MissedPacks::Noted
    }

    /// Whether the disk has space, so that failing inserts have another cause.
    pub async fn has_space(&self) -> bool {
        /// RocksDB resumes by itself once there is space for its largest memtable, which is a quarter of this.
        const FREE: u64 = 64 << 20;
        /// The size of a test write. It detects quotas, which the free space does not show.
        const PROBE: usize = 1 << 20;
        #[cfg(any(test, feature = "testing"))]
        if self.is_full.load(std::sync::atomic::Ordering::Relaxed) {
            return false;
        }
        let probe = self.doubtful.with_extension("probe");
        blocking(move || {
            let folder = probe.parent().unwrap_or(Path::new("."));
            let free = files::free(folder).unwrap_or(0);
            let is_written = free >= FREE && files::replace(&probe, &vec![0; PROBE]).is_ok();
            let _ = files::remove(&probe);
            is_written
        })
        .await
    }

    /// Whether it missed packs that will not be sent again. Its slots may still be marked complete until [`Self::refill`].
    pub async fn lacks(&self) -> bool {
        *self.lack.lock().await != MissedPacks::Nothing
    }

    /// Whether the marker for missed packs survives a restart.
    pub async fn is_lack_noted(&self) -> bool {
        *self.lack.lock().await == MissedPacks::Noted
    }

    /// Marks all slots for a refill from a pack listing that is taken after this call. Existing entries stay.
    pub async fn refill(&self) -> Result<(), IndexError> {
        // Hold the lock to the end. If another pack fails meanwhile, its marker must be written after this one is removed.
        let mut lack = self.lack.lock().await;
        #[cfg(any(test, feature = "testing"))]
        self.check_space()?;
        let slots = self.index.slots().into_iter().map(|(slot, _)| slot).collect();
        self.index.doubt_slots(&slots).await?;
        let marker = self.doubtful.clone();
        if let Err(error) = blocking(move || files::remove(&marker)).await {
            tracing::warn!(%error, "this worker will build its index again at the next start");
        }
        *lack = MissedPacks::Nothing;
        Ok(())
    }

    #[cfg(any(test, feature = "testing"))]
    fn check_space(&self) -> Result<(), IndexError> {
        let is = |flag: &std::sync::atomic::AtomicBool| flag.load(std::sync::atomic::Ordering::Relaxed);
        let (kind, source) = match (is(&self.is_full), is(&self.is_stuck)) {
            (true, _) => (Kind::Full, "no space left"),
            (false, true) => (Kind::Retry, "input/output error"),
            (false, false) => return Ok(()),
        };
        Err(IndexError::database("write packs", kind, source))
    }

    /// Writes the marker for a failed insert. Returns whether that succeeded.
    async fn write_doubt(&self, error: &IndexError) -> bool {
        #[cfg(any(test, feature = "testing"))]
        if self.is_mute.load(std::sync::atomic::Ordering::Relaxed) {
            return false;
        }
        let (marker, why) = (
            self.doubtful.clone(),
            format!("it did not accept the entries of a pack: {error}"),
        );
        let written = blocking(move || doubt(&marker, &why)).await;
        if let Err(error) = &written {
            tracing::warn!(%error, "could not note that the index must be built again");
        }
        written.is_ok()
    }
}

#[async_trait]
impl ChunkIndex for LocalIndex {
    async fn lookup(&self, session: IndexSession, ids: &[ChunkId]) -> Result<Vec<LookupResult>, IndexError> {
        match self.index.lookup_at_once(session, ids) {
            Some(answers) => Ok(answers),
            None => self.index.lookup(session, ids).await,
        }
    }

    async fn insert(&self, session: IndexSession, entries: &[(ChunkId, Location)]) -> Result<(), IndexError> {
        // Record the pack first, so that the index never has entries of a pack that is newer than all recorded ones.
        let taken = match self.witness(packs(entries)).await {
            Ok(()) => self.index.insert(session, entries).await,
            Err(error) => Err(error),
        };
        if let Err(error) = &taken {
            self.write_doubt(error).await;
        }
        taken
    }

    async fn mark_lost(&self, entries: &[(ChunkId, Location)]) -> Result<(), IndexError> {
        self.index.mark_lost(entries).await
    }

    async fn locate(&self, ids: &[ChunkId]) -> Result<Vec<Option<Location>>, IndexError> {
        self.index.locate(ids).await
    }

    async fn add_damage(&self, pack: PackId, frame_offset: Option<u32>) -> Result<(), IndexError> {
        self.index.add_damage(pack, frame_offset).await
    }

    async fn damage(&self) -> Result<Vec<(PackId, Option<u32>)>, IndexError> {
        self.index.damage().await
    }

    async fn count(&self) -> Result<u64, IndexError> {
        self.index.count().await
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use tresor_storage::ids::{ClusterId, PartId, Writer};
    use tresor_storage::index::Stamp;
    use tresor_vocabulary::ids::{SessionId, VaultId};

    use super::*;

    #[test]
    fn the_last_packs_are_remembered_each_once() {
        let mut witnesses = Witnesses::default();
        for n in 0..20 {
            assert!(witnesses.add(format!("packs/{n}")));
            assert!(!witnesses.add(format!("packs/{n}")));
        }
        assert_eq!(witnesses.0.len(), WITNESSES);
        assert_eq!(witnesses.0.front().map(String::as_str), Some("packs/12"));
        assert_eq!(Witnesses::parse(&witnesses.text()).0, witnesses.0);
        assert!(Witnesses::parse("").0.is_empty());
    }

    #[tokio::test]
    async fn a_pack_whose_name_could_not_be_written_is_recorded_with_its_next_entries() {
        let folder = tempfile::tempdir().unwrap();
        let stamp = Stamp {
            vault: VaultId([1; 16]),
            cluster: ClusterId(1),
            claim: 1,
        };
        let path = folder.path().join("index");
        let rocks = RocksIndex::create(&path, stamp).await.unwrap();
        let index = LocalIndex::new(rocks, path.with_extension("doubtful"));
        let pack = PackId {
            writer: Writer {
                cluster: ClusterId(1),
                session: SessionId(1),
                part: PartId(1),
            },
            seq: 0,
        };
        index.is_full.store(true, std::sync::atomic::Ordering::Relaxed);
        assert!(index.witness([pack]).await.is_err());
        assert_eq!(index.rocks().witness().await.unwrap(), None);
        index.is_full.store(false, std::sync::atomic::Ordering::Relaxed);
        index.witness([pack]).await.unwrap();
        assert_eq!(index.rocks().witness().await.unwrap(), Some(names::pack(pack)));
    }
}
