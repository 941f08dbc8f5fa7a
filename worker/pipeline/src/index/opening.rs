//! Opens an index if it can be trusted, and otherwise rebuilds it.

use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use futures::future::join_all;
use tokio::sync::Mutex;
use tresor_proto::damage::Damage;
use tresor_storage::backend::BackendError;
use tresor_storage::ids::{ChunkId, Location, PackId};
use tresor_storage::index::rebuild::{Loss, Report, Target, rebuild};
use tresor_storage::index::rocks::BulkLoad;
use tresor_storage::index::{ActivePackList, ChunkIndex as _, IndexError, RocksIndex, Stamp};
use tresor_storage::sweep::{List, PackStatus};
use tresor_storage::vault::{Vault, names};
use tresor_storage::{ErrorContext as _, Result};

use super::{LocalIndex, Witnesses, packs};
use crate::control::ControlError;
use crate::damage::frame_of;
use crate::files;

#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// An error on the marker files beside the index.
    #[error(transparent)]
    Files(#[from] ControlError),
    #[error(transparent)]
    Storage(#[from] tresor_storage::Error),
}

/// The outcome of opening an index for writing.
#[derive(Debug)]
pub enum IndexState {
    /// The index matches the vault's current state.
    Kept,
    Rebuilt {
        why: String,
        report: Box<Report>,
    },
}

/// Opens the index at `path` with the pack list `list`. Rebuilds it, without the known `damage`, if it is in doubt or `force` gives a reason.
/// The file `path` with the extension `.doubtful` marks a doubt.
pub async fn open(
    path: &Path,
    stamp: Stamp,
    vault: &Arc<Vault>,
    (damage, list): (&Arc<Damage>, Option<Arc<ActivePackList>>),
    force: Option<String>,
    progress: &mut (dyn FnMut(&Report) + Send),
) -> Result<(LocalIndex, IndexState), OpenError> {
    let doubtful = path.with_extension("doubtful");
    let why = match force.or_else(|| doubt_of(&doubtful)) {
        Some(why) => why,
        None => match keep(path, stamp, vault, list.as_deref()).await? {
            Ok((index, witnesses)) => {
                let index = LocalIndex::with(index, doubtful, witnesses).going_by(list);
                return Ok((index, IndexState::Kept));
            }
            Err(why) => why,
        },
    };
    tracing::info!(why, "building the index again from the vault");
    let doing = || String::from("build the index again from the vault");
    RocksIndex::destroy(path).await.doing(doing)?;
    let load = RocksIndex::load(path, stamp).await.doing(doing)?;
    // Of two copies of a chunk, the load keeps the one in a good pack.
    load.go_by(list.clone());
    let recording = Recording {
        load,
        last: Mutex::default(),
        damage: Arc::clone(damage),
        list: list.clone(),
    };
    let mut report = rebuild(vault, &recording, progress).await.doing(doing)?;
    for finding in report.findings.iter().filter(|finding| finding.loss != Loss::Nothing) {
        vault.note_loss(&finding.object, &finding.error);
    }
    let Recording { load, last, .. } = recording;
    let mut witnesses = last.into_inner();
    if let Some(segment) = report.witness.take() {
        witnesses.add(segment);
    }
    let text = witnesses.text();
    let index = load
        .finish(Some(text.as_str()).filter(|text| !text.is_empty()))
        .await
        .doing(doing)?;
    // Remove the marker last. Until then, the next open rebuilds the index again.
    files::remove(&doubtful)?;
    let index = LocalIndex::with(index, doubtful, witnesses).going_by(list);
    Ok((
        index,
        IndexState::Rebuilt {
            why,
            report: Box::new(report),
        },
    ))
}

/// Opens the index at `path` with the pack list `list`, unless it needs a rebuild.
pub async fn open_if_kept(
    path: &Path,
    stamp: Stamp,
    vault: &Arc<Vault>,
    list: Option<Arc<ActivePackList>>,
) -> Result<Option<LocalIndex>> {
    let doubtful = path.with_extension("doubtful");
    if doubt_of(&doubtful).is_some() {
        return Ok(None);
    }
    let kept = keep(path, stamp, vault, list.as_deref()).await?.ok();
    Ok(kept.map(|(index, witnesses)| LocalIndex::with(index, doubtful, witnesses).going_by(list)))
}

/// The outcome of opening the index of a worker's slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SlotsState {
    Kept,
    First,
    /// An earlier index existed, and its entries are lost.
    Anew,
}

/// Opens the index at `path` for a worker's slots, with the pack list `list`.
/// Creates an empty one if it cannot be trusted, or if an incarnation other than `life` used it last. The slot rebuild then fills it.
pub async fn open_slots(
    path: &Path,
    stamp: Stamp,
    vault: &Arc<Vault>,
    list: Option<Arc<ActivePackList>>,
    life: Option<[u8; 16]>,
) -> std::result::Result<(LocalIndex, SlotsState), OpenError> {
    let doing = || String::from("open the index of slots");
    let doubtful = path.with_extension("doubtful");
    // This marker outlives the database, to tell a lost index from a first one.
    let known = path.with_extension("known");
    let is_first = !known.exists() && !path.exists();
    if !known.exists() {
        files::replace(&known, b"")?;
    }
    let why = match doubt_of(&doubtful) {
        Some(why) => why,
        None => match keep(path, stamp, vault, list.as_deref()).await? {
            Ok((index, witnesses)) => {
                let used_by = index.life().await.doing(doing)?;
                if used_by.is_some() && used_by == life {
                    let index = LocalIndex::with(index, doubtful, witnesses).going_by(list);
                    return Ok((index, SlotsState::Kept));
                }
                String::from("another process of this worker used it last, so it may be an older copy")
            }
            Err(why) => why,
        },
    };
    tracing::info!(vault = %vault.id, why, "building the index of slots again");
    RocksIndex::destroy(path).await.doing(doing)?;
    let created = RocksIndex::create(path, stamp).await;
    if is_first && created.is_err() {
        forget_first(path).await;
    }
    let index = created.doing(doing)?;
    files::remove(&doubtful)?;
    let state = if is_first { SlotsState::First } else { SlotsState::Anew };
    Ok((LocalIndex::new(index, doubtful).going_by(list), state))
}

/// Removes a first index that has answered nothing yet, so that the next one counts as the first. This is only an optimisation.
pub async fn forget_first(path: &Path) {
    if RocksIndex::destroy(path).await.is_ok() {
        // Keep this order: a database without this marker looks like an older one.
        let _ = files::remove(&path.with_extension("known"));
    }
}

fn doubt_of(marker: &Path) -> Option<String> {
    files::read(marker).unwrap_or_else(|_| Some(String::from("it may be incomplete")))
}

/// Opens the existing index, or returns the reason for a rebuild.
async fn keep(
    path: &Path,
    stamp: Stamp,
    vault: &Arc<Vault>,
    list: Option<&ActivePackList>,
) -> Result<Result<(RocksIndex, Witnesses), String>> {
    let doing = || String::from("open the index");
    let index = match RocksIndex::open(path, stamp).await {
        Ok(index) => index,
        Err(IndexError::Stale(why)) => return Ok(Err(why)),
        Err(IndexError::Malformed) => return Ok(Err(String::from("it cannot be read"))),
        Err(error) => return Err(error).doing(doing),
    };
    let witnesses = match index.witness().await {
        Ok(text) => Witnesses::parse(&text.unwrap_or_default()),
        Err(IndexError::Malformed) => return Ok(Err(String::from("it cannot be read"))),
        Err(error) => return Err(error).doing(doing),
    };
    if witnesses.0.is_empty() && index.count().await.doing(doing)? > 0 {
        return Ok(Err(String::from("it does not list its newest packs")));
    }
    // Check concurrently, because latency may be high.
    let looks = join_all(witnesses.0.iter().map(|name| vault.backend.length(name))).await;
    for (name, found) in witnesses.0.iter().zip(looks) {
        match found {
            Ok(_) => {}
            // ◆ An older state of the store would not have this list.
            Err(BackendError::NotFound(..)) if list.is_some_and(|by| is_explained(&by.list, name)) => {}
            Err(BackendError::NotFound(..)) => {
                return Ok(Err(format!(
                    "it knows {name}, which the store does not have; the store may have been set back"
                )));
            }
            Err(error) => return Err(error).doing(|| format!("look for {name}, which the index knows")),
        }
    }
    Ok(Ok((index, witnesses)))
}

/// Whether a pack is being deleted.
pub fn is_gone(by: Option<&ActivePackList>, pack: PackId) -> bool {
    by.is_some_and(|by| by.list.standing(pack) == PackStatus::Gone)
}

/// Whether a list explains a missing witness: a deletable pack, or an index segment whose packs are all deletable.
fn is_explained(list: &List, name: &str) -> bool {
    match (names::parse_pack(name), names::parse_index_segment(name)) {
        (Some(pack), _) => list.explains_absence(pack),
        (None, Some(segment)) => {
            let writer = segment.writer;
            let mut kept = list.good().chain(list.struck().map(|(_, pack)| pack));
            list.had_ended(writer) && !kept.any(|pack| pack.writer == writer)
        }
        (None, None) => false,
    }
}

/// A load that remembers the newest packs, and leaves out known damage and packs that are being deleted.
struct Recording {
    load: BulkLoad,
    last: Mutex<Witnesses>,
    damage: Arc<Damage>,
    list: Option<Arc<ActivePackList>>,
}

#[async_trait]
impl Target for Recording {
    async fn add(&self, mut entries: Vec<(ChunkId, Location)>) -> Result<(), IndexError> {
        let mut last = self.last.lock().await;
        for pack in packs(&entries) {
            last.add(names::pack(pack));
        }
        // Keep entries that merely lie within a span of damage. One may be the only good copy, and no backup relies on it.
        entries.retain(|(_, at)| !self.damage.names(frame_of(at)) && !is_gone(self.list.as_deref(), at.pack));
        Target::add(&self.load, entries).await
    }

    async fn add_damage(&self, pack: PackId) -> Result<(), IndexError> {
        Target::add_damage(&self.load, pack).await
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use std::path::PathBuf;

    use tempfile::TempDir;
    use tresor_proto::damage::Span;
    use tresor_storage::backend::{Backend as _, Memory};
    use tresor_storage::chunk::Profile;
    use tresor_storage::ids::{ClusterId, ListId, PartId, Writer};
    use tresor_storage::index::{ChunkIndex as _, IndexSession, LookupResult};
    use tresor_storage::keys::Keyring;
    use tresor_storage::pack::PiecesBuilder;
    use tresor_storage::seal::{FrameKind, compress};
    use tresor_storage::vault::PackWriter;
    use tresor_vocabulary::ids::{SessionId, VaultId};

    use super::super::doubt;
    use super::*;

    const CLUSTER: ClusterId = ClusterId(1);

    struct Story {
        store: Memory,
        vault: Arc<Vault>,
        folder: TempDir,
        /// The pack list from the log.
        list: Option<Arc<ActivePackList>>,
    }

    impl Story {
        fn new() -> Self {
            let store = Memory::new();
            let backend = Arc::new(store.clone());
            let vault = Vault::new(VaultId([1; 16]), Profile::default(), backend, Keyring::generate());
            Self {
                store,
                vault: Arc::new(vault),
                folder: tempfile::tempdir().unwrap(),
                list: None,
            }
        }

        fn path(&self) -> PathBuf {
            self.folder.path().join("index")
        }

        async fn open(&self) -> (Arc<LocalIndex>, IndexState) {
            self.open_without(Damage::default(), None).await
        }

        async fn open_without(&self, damage: Damage, force: Option<&str>) -> (Arc<LocalIndex>, IndexState) {
            let stamp = Stamp {
                vault: self.vault.id,
                cluster: CLUSTER,
                claim: 1,
            };
            let (path, damage) = (self.path(), Arc::new(damage));
            let force = force.map(String::from);
            let known = (&damage, self.list.clone());
            let opened = Box::pin(open(&path, stamp, &self.vault, known, force, &mut |_| ())).await;
            let (index, state) = opened.unwrap();
            (Arc::new(index), state)
        }

        /// Uploads a pack with one chunk. Returns the chunk's id and location.
        async fn pack(&self, index: &Arc<LocalIndex>, number: u8) -> (ChunkId, Location) {
            let session = session(number);
            let writer = Writer {
                cluster: CLUSTER,
                session: session.session,
                part: PartId::random(),
            };
            let mut packs = PackWriter::new(Arc::clone(&self.vault), Arc::clone(index) as _, session, writer);
            let chunk = vec![number; 4096];
            let id = self.vault.ids.chunk(&chunk);
            let mut table = PiecesBuilder::new(FrameKind::Data);
            table.add(chunk.len());
            let mut plain = table.table();
            plain.extend_from_slice(&chunk);
            let coded = compress(&plain, 1);
            let placed = packs.place(FrameKind::Data, &table, &[id], &coded).await.unwrap();
            packs.finish().await.unwrap();
            (id, placed.at(0))
        }
    }

    fn session(number: u8) -> IndexSession {
        IndexSession {
            cluster: CLUSTER,
            session: SessionId(number.into()),
            start_epoch: 0,
        }
    }

    async fn knows(index: &LocalIndex, id: ChunkId) -> bool {
        let answers = index.lookup(session(100), &[id]).await.unwrap();
        matches!(answers[0], LookupResult::Known(_))
    }

    #[tokio::test]
    async fn an_index_that_has_seen_what_the_store_lacks_is_made_anew() {
        let story = Story::new();
        let (index, _) = story.open().await;
        let (kept, _) = story.pack(&index, 1).await;
        let (lost, at) = story.pack(&index, 2).await;
        drop(index);
        let (index, state) = story.open().await;
        assert!(matches!(state, IndexState::Kept));
        assert!(knows(&index, lost).await);
        drop(index);
        // Roll the store back to a snapshot between the two. No index segment reveals it, as after an interrupted backup.
        let pack = names::pack(at.pack);
        story.store.delete(&pack).await.unwrap();
        let (index, state) = story.open().await;
        assert!(
            matches!(&state, IndexState::Rebuilt { why, .. } if why.contains(&pack)),
            "{state:?}"
        );
        assert!(knows(&index, kept).await && !knows(&index, lost).await);
        drop(index);
        assert!(matches!(story.open().await.1, IndexState::Kept));
    }

    #[tokio::test]
    async fn an_index_stays_when_its_list_says_that_a_pack_is_gone_and_hides_struck_ones() {
        let mut story = Story::new();
        let (index, _) = story.open().await;
        let mut places = Vec::new();
        for number in 1..=3 {
            places.push(story.pack(&index, number).await);
        }
        drop(index);
        let [(gone, at_gone), (struck, at_struck), (good, at_good)] = places[..] else {
            panic!("there are three")
        };
        story.store.delete(&names::pack(at_gone.pack)).await.unwrap();
        let by = |number, standing| {
            let mut list = List::new(ListId {
                cluster: CLUSTER,
                begin: 50,
                session: SessionId(51),
            });
            list.add(at_struck.pack, standing);
            list.add(at_good.pack, PackStatus::Good);
            let list = Arc::new(list);
            Arc::new(ActivePackList { number, list })
        };
        story.list = Some(by(60, PackStatus::Struck { at: 0 }));
        let (index, state) = story.open().await;
        assert!(matches!(state, IndexState::Kept), "{state:?}");
        assert!(!knows(&index, gone).await && !knows(&index, struck).await && knows(&index, good).await);
        // An older lease arrives later.
        index.go_by(by(55, PackStatus::Good));
        assert_eq!(index.list().unwrap().number, 60);
        assert!(!knows(&index, struck).await);
        drop(index);
        // Without the list, nothing explains the missing pack.
        story.list = None;
        assert!(matches!(story.open().await.1, IndexState::Rebuilt { .. }));
    }

    #[tokio::test]
    async fn a_doubted_missing_or_damaged_index_is_made_anew() {
        let story = Story::new();
        let (index, _) = story.open().await;
        let (chunk, _) = story.pack(&index, 1).await;
        drop(index);
        let path = story.path();
        let marker = path.with_extension("doubtful");
        let harms: [&dyn Fn(); 3] = [
            &|| doubt(&marker, "it did not take a pack").unwrap(),
            &|| std::fs::remove_dir_all(&path).unwrap(),
            &|| std::fs::write(path.join("CURRENT"), "nothing\n").unwrap(),
        ];
        for harm in harms {
            assert!(matches!(story.open().await.1, IndexState::Kept));
            harm();
            let (index, state) = story.open().await;
            assert!(matches!(state, IndexState::Rebuilt { .. }));
            assert!(knows(&index, chunk).await);
            assert!(!marker.exists());
        }
    }

    #[tokio::test]
    async fn an_index_made_anew_leaves_out_what_is_known_to_be_damaged() {
        let story = Story::new();
        let (index, _) = story.open().await;
        let (damaged, at) = story.pack(&index, 1).await;
        let (whole, _) = story.pack(&index, 2).await;
        drop(index);
        for is_damaged in [true, false] {
            let damage = is_damaged.then(|| Span::of_frame(frame_of(&at)));
            let (index, _) = story.open_without(damage.into_iter().collect(), Some("as asked")).await;
            assert_eq!(knows(&index, damaged).await, !is_damaged);
            assert!(knows(&index, whole).await);
        }
    }
}
