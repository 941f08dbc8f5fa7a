//! Salvages the state of a cluster that lost its coordinators: from a cluster backup, one coordinator's directory, or the vaults'
//! catalogues. The cluster key is always needed, because it decrypts their secrets.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use tresor_coordinator_raft::store::rocks::Rocks;
use tresor_coordinator_raft::store::{EntryKind, Stamp, Store, StoreError};
use tresor_coordinator_security::{ClusterKey, Purpose, WrapError};
use tresor_coordinator_state::archive::ArchiveError;
use tresor_coordinator_state::entry::{Entry, Time};
use tresor_coordinator_state::error::{EntryError, LoadError};
use tresor_coordinator_state::key_slots::SlotSecret;
use tresor_coordinator_state::{State, archive};
use tresor_coordinator_view::catalogue::{self, CatalogueError};
use tresor_vocabulary::ids::{MemberId, VaultId, hex};
use tresor_vocabulary::key_manager::secret_id;
use zeroize::Zeroizing;

use super::folder::{Folder, FolderError};

/// Bytes per read of the log.
const READ_BYTES: usize = 4 << 20;

/// Why a lost cluster's state cannot be salvaged.
#[derive(Debug, thiserror::Error)]
pub enum SalvageError {
    /// The backup file cannot be read.
    #[error("read {}", path.display())]
    File {
        /// The backup file.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// The file is not a usable cluster backup.
    #[error("use {}", path.display())]
    Backup {
        /// The backup file.
        path: PathBuf,
        /// The decoding error.
        source: ArchiveError,
    },
    /// A catalogue cannot be decoded.
    #[error(transparent)]
    Catalogue(#[from] CatalogueError),
    /// No catalogue was supplied.
    #[error("the vaults contain no catalogue of a cluster")]
    NoCatalogue,
    /// The catalogues belong to several clusters.
    #[error(
        "the catalogues belong to clusters {} and {}; restore one of them, and take over the vaults of the other",
        .one.escape_debug(), .other.escape_debug()
    )]
    Several {
        /// The cluster name in the newest catalogue.
        one: String,
        /// The name of another cluster.
        other: String,
    },
    /// The coordinator's directory cannot be used.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The Raft store in the directory cannot be read.
    #[error("open the coordinator's store")]
    Store(#[from] StoreError),
    /// A row of the state cannot be loaded.
    #[error(transparent)]
    Load(#[from] LoadError),
    /// A log entry cannot be decoded.
    #[error("entry {index} of the log")]
    Entry {
        /// The entry's log index.
        index: u64,
        /// The decoding error.
        source: EntryError,
    },
    /// The coordinator joined, but never received the cluster's state.
    #[error("the coordinator in {} does not know its cluster yet", .0.display())]
    Empty(PathBuf),
    /// The cluster key cannot be loaded.
    #[error(transparent)]
    Key(#[from] WrapError),
    /// The cluster key does not open a vault's key.
    #[error("open the key of vault {vault} with the cluster key")]
    VaultKey {
        /// The vault's name.
        vault: String,
        /// The decryption error.
        source: WrapError,
    },
}

/// The salvaged state and key of a lost cluster.
#[derive(Debug)]
pub struct SalvagedState {
    pub(super) state: State,
    /// The state includes the log up to this index.
    pub(super) applied: u64,
    pub(super) key: ClusterKey,
    /// A description of the source, for the operator and the audit trail.
    pub(super) from: String,
    /// False if the source was truncated when it was written.
    pub(super) is_whole: bool,
}

/// A summary of the salvaged state, for the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SalvageSummary {
    /// The lost cluster's name, if it is known.
    pub name: String,
    /// A description of the source: a backup, a log or catalogues.
    pub from: String,
    /// The lost cluster's clock at its end.
    pub time: Time,
    /// The names of the vaults.
    pub vaults: Vec<String>,
    /// The number of policies.
    pub policies: u64,
    /// The number of items, including those that only have points left.
    pub items: u64,
    /// The number of points, including soft-deleted ones.
    pub points: u64,
    /// False if the source was truncated when it was written. A vault's catalogue has a size bound.
    pub is_whole: bool,
}

/// Reads a file, but stops early if it lacks a backup's magic number. The user may have named a disk image by mistake.
fn read_if_backup(file: &Path) -> std::io::Result<Vec<u8>> {
    use std::io::Read as _;
    let (mut file, mut bytes) = (fs::File::open(file)?, Vec::new());
    (&mut file).take(4096).read_to_end(&mut bytes)?;
    if bytes.starts_with(archive::MAGIC) {
        file.read_to_end(&mut bytes)?;
    }
    Ok(bytes)
}

impl SalvagedState {
    /// Salvages from a file that `tresor cluster backup` wrote, with the lost cluster's key. Blocks on disk I/O.
    pub fn of_backup(file: &Path, key: &Path) -> Result<Self, SalvageError> {
        let key = ClusterKey::load(key)?;
        let bytes = read_if_backup(file).map_err(|source| SalvageError::File {
            path: file.to_owned(),
            source,
        })?;
        let (header, rows) = archive::read(&bytes).map_err(|source| SalvageError::Backup {
            path: file.to_owned(),
            source,
        })?;
        drop(bytes);
        let from = format!(
            "a backup of cluster {} ({}) up to entry {} of {}",
            header.name,
            hex(&header.cluster),
            header.index,
            header.time
        );
        Self::new(State::load(rows)?, header.index, key, from)
    }

    /// Salvages from a coordinator's directory without changing it. Blocks on disk I/O. Fails with `StoreError::Locked` while it runs.
    /// All log entries are applied, even those not known to be committed, because other members may have acknowledged them.
    /// Later entries that only other members had are lost.
    pub fn of_folder(folder: &Folder) -> Result<Self, SalvageError> {
        let name = folder.identity()?.name();
        let key = folder.key()?;
        let stamp = Stamp {
            node: MemberId(name.id),
            cluster: name.cluster,
        };
        let store = Store::open(Rocks::open(&folder.raft_path())?, stamp)?;
        let mut state = store.read_rows(|rows| State::load(rows.map(|row| (row.table, row.key, row.value))))??;
        let mut next = store.applied().index + 1;
        let end = store.last_index() + 1;
        while next < end {
            for entry in store.entries(next, end, READ_BYTES)? {
                next = entry.index + 1;
                // A leader's first entry is empty, and membership changes do not carry over to the new cluster.
                if entry.kind == EntryKind::Command && !entry.data.is_empty() {
                    let index = entry.index;
                    let entry = Entry::decode(&entry.data).map_err(|source| SalvageError::Entry { index, source })?;
                    state.apply(index, &entry);
                }
            }
        }
        let Some(cluster) = state.cluster() else {
            return Err(SalvageError::Empty(folder.path().to_owned()));
        };
        let from = format!(
            "the log of coordinator {} of cluster {} ({}), up to entry {} of {}",
            name.id,
            cluster.name,
            hex(&cluster.id),
            end - 1,
            state.now()
        );
        Self::new(state, end - 1, key, from)
    }

    /// Salvages from vault catalogues in any order, with the lost cluster's key. If two contain the same policy, the newer one wins.
    pub fn of_catalogues(catalogues: &[Vec<u8>], key: ClusterKey) -> Result<Self, SalvageError> {
        let mut decoded = Vec::with_capacity(catalogues.len());
        for bytes in catalogues {
            decoded.push(catalogue::decode(bytes)?);
        }
        decoded.sort_by_key(|catalogue| catalogue.header.index);
        let newest = decoded.last().ok_or(SalvageError::NoCatalogue)?.header.clone();
        if let Some(other) = decoded.iter().find(|other| other.header.cluster != newest.cluster) {
            return Err(SalvageError::Several {
                one: newest.cluster_name,
                other: other.header.cluster_name.clone(),
            });
        }
        let from = format!(
            "catalogues of {} vaults of cluster {} ({}), the newest of {}",
            decoded.len(),
            newest.cluster_name,
            hex(&newest.cluster),
            newest.time
        );
        let is_whole = decoded.iter().all(|catalogue| catalogue.header.is_whole);
        // Load them in their order, so that a later row replaces an earlier one.
        let rows = decoded.into_iter().flat_map(|catalogue| catalogue.rows);
        let mut remains = Self::new(State::load(rows)?, newest.index, key, from)?;
        remains.is_whole = is_whole;
        remains.state.call(newest.cluster, &newest.cluster_name);
        Ok(remains)
    }

    /// Records the stores that the catalogues came from. A vault with several stores continues from there, as its main store may be lost.
    #[must_use]
    pub fn read_from(mut self, urls: &[String]) -> Self {
        for url in urls {
            self.state.begin_from(url.trim_end_matches('/'));
        }
        self
    }

    #[doc(hidden)]
    pub fn has_vault(&self, vault: VaultId) -> bool {
        self.state.vaults().contains(&vault)
    }

    /// Keeps the secret that opened a vault, because its catalogue may be older than its last rotation.
    /// `managed` has the key manager, and the secret as that has wrapped it.
    pub fn keep_secret(
        &mut self,
        vault: VaultId,
        secret: &[u8; 32],
        managed: Option<(String, Vec<u8>)>,
    ) -> Result<(), WrapError> {
        let purpose = || Purpose::VaultKey(vault);
        let slot = |secret: &[u8; 32], (manager, wrapped)| SlotSecret {
            id: secret_id(vault, secret),
            manager,
            wrapped,
            pending_since: None,
        };
        let mut secrets = Vec::new();
        if let Some(row) = self.state.vaults().get(&vault).filter(|row| row.has_key()) {
            let logged = self.key.unwrap_from_log(purpose(), &row.spec.key)?;
            if logged.as_slice() == secret {
                return Ok(());
            }
            secrets.extend(
                logged
                    .first_chunk()
                    .map(|logged| slot(logged, (String::new(), row.spec.key.clone()))),
            );
        }
        let own = (String::new(), self.key.wrap_for_log(purpose(), secret)?);
        secrets.push(slot(secret, managed.unwrap_or(own)));
        self.state.salvage_secrets(vault, &secrets);
        Ok(())
    }

    fn new(state: State, applied: u64, key: ClusterKey, from: String) -> Result<Self, SalvageError> {
        // Fail early on a wrong cluster key, with which no worker could open a vault.
        for (id, vault) in state.vaults().iter().filter(|(_, vault)| vault.has_key()) {
            if let Err(source) = key.unwrap_from_log(Purpose::VaultKey(*id), &vault.spec.key) {
                return Err(SalvageError::VaultKey {
                    vault: vault.spec.name.clone(),
                    source,
                });
            }
        }
        Ok(Self {
            state,
            applied,
            key,
            from,
            is_whole: true,
        })
    }

    /// Summarises the salvaged state.
    pub fn inventory(&self) -> SalvageSummary {
        let state = &self.state;
        SalvageSummary {
            name: state.cluster().map(|cluster| cluster.name.clone()).unwrap_or_default(),
            from: self.from.clone(),
            time: state.now(),
            vaults: state.vaults_by_name().map(|(name, _)| name.to_owned()).collect(),
            policies: state.policies().len() as u64,
            items: state.items().len() as u64,
            points: state.points().len() as u64,
            is_whole: self.is_whole,
        }
    }
}

/// Reads a copy of a cluster key.
pub fn load_cluster_key(path: &Path) -> Result<ClusterKey, WrapError> {
    ClusterKey::load(path)
}

/// Derives the key of a vault that the cluster created. So a copy of the cluster key opens the vault without any coordinator.
pub fn key_of_vault(cluster_key: &Path, vault: VaultId) -> Result<Zeroizing<[u8; 32]>, WrapError> {
    Ok(ClusterKey::load(cluster_key)?.vault_key(vault))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::super::{Founding, RecoverySettings, found, refound};
    use super::*;
    use tresor_coordinator_raft::store::memory::Memory;
    use tresor_coordinator_raft::store::tables::Durability;
    use tresor_coordinator_raft::store::{Entry as LogEntry, Membership, Position};
    use tresor_coordinator_state::command::Command;
    use tresor_coordinator_state::entry::Actor;

    struct Lost {
        _root: tempfile::TempDir,
        folder: Folder,
        next: Folder,
    }

    async fn founded() -> Lost {
        let root = tempfile::tempdir().unwrap();
        let folder = Folder::new(root.path().join("lost"));
        let founding = Founding {
            cluster: String::from("test"),
            name: String::from("c1"),
            address: String::from("localhost:7420"),
            wants_admin: true,
        };
        Box::pin(found(&folder, founding)).await.unwrap();
        let next = Folder::new(root.path().join("next"));
        Lost {
            _root: root,
            folder,
            next,
        }
    }

    fn open(folder: &Folder) -> Result<Store<Rocks>, StoreError> {
        let name = folder.identity().unwrap().name();
        let stamp = Stamp {
            node: MemberId(name.id),
            cluster: name.cluster,
        };
        Store::open(Rocks::open(&folder.raft_path())?, stamp)
    }

    fn refounding() -> RecoverySettings {
        RecoverySettings {
            cluster: None,
            name: String::from("c1"),
            address: String::from("localhost:7420"),
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_log_begins_after_the_founding_and_who_joins_gets_that_with_a_snapshot() {
        let lost = founded().await;
        let store = open(&lost.folder).unwrap();
        let begin = Position::new(1, 1);
        assert_eq!((store.compacted(), store.applied()), (begin, begin));
        assert_eq!((store.hard().commit, store.last_index()), (1, 1));
        let first = || [(MemberId(1), b"localhost:7420".to_vec())];
        assert_eq!(store.membership(), &Membership::founding(first()));

        let cluster = lost.folder.identity().unwrap().name().cluster;
        let node = MemberId(2);
        let mut joined = Store::create(Memory::new(), Stamp { node, cluster }, Membership::joining(first())).unwrap();
        let mut snapshot = store.snapshot().unwrap();
        joined.begin_load(snapshot.position()).unwrap();
        while let Some(piece) = snapshot.next_piece().unwrap() {
            joined.load(&piece).unwrap();
        }
        joined.finish_load(&snapshot.end().unwrap()).unwrap();
        let state = joined.load_back(|rows| State::load(rows.map(|row| (row.table, row.key, row.value))));
        let state = state.unwrap().unwrap();
        state.check_invariants(1).unwrap();
        let row = state.cluster().unwrap();
        assert_eq!((row.id, row.created), (cluster, state.now()));
        assert_eq!((state.marks().applied, state.marks().form), (1, 1));
        assert_eq!((state.members().len(), state.tokens().len()), (1, 1));
        let trail = state.audit().values();
        let trail: Vec<_> = trail
            .map(|entry| (&entry.actor, &*entry.action, &*entry.outcome))
            .collect();
        assert_eq!(trail, [(&Actor::Founder, "found cluster", "done: 1")]);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn what_a_minority_has_in_its_log_is_not_lost_though_nobody_says_that_it_is_committed() {
        let lost = founded().await;
        let mut store = open(&lost.folder).unwrap();
        let entry = Entry {
            now: Time(0),
            actor: Actor::Founder,
            key: None,
            command: Command::Note {
                action: String::from("look"),
                object: String::from("at it"),
            },
        };
        let index = store.last_index() + 1;
        let logged = LogEntry {
            index,
            term: store.hard().term,
            kind: EntryKind::Command,
            data: entry.encode().into(),
        };
        store.append(vec![logged], None, Durability::Synced).unwrap();
        assert!(store.hard().commit < index);
        // A directory that is in use is not read.
        let refused = SalvagedState::of_folder(&lost.folder).unwrap_err();
        assert!(matches!(refused, SalvageError::Store(StoreError::Locked)), "{refused}");
        drop(store);

        let remains = SalvagedState::of_folder(&lost.folder).unwrap();
        assert_eq!(remains.applied, index);
        let (_, last) = remains.state.audit().last().unwrap();
        assert_eq!(last.object, "look: at it");
        assert_eq!(remains.inventory().name, "test");
        // The directory is unchanged.
        assert_eq!(open(&lost.folder).unwrap().last_index(), index);

        let before = lost.folder.identity().unwrap();
        let again = refound(&lost.next, remains, refounding()).unwrap();
        let after = lost.next.identity().unwrap();
        assert_eq!(again.name, "test");
        assert_ne!(before.name().cluster, after.name().cluster);
        assert_ne!(before.ca().fingerprint(), after.ca().fingerprint());
        assert_eq!(after.ca().fingerprint(), again.fingerprint);
        let state = SalvagedState::of_folder(&lost.next).unwrap().state;
        assert_eq!(state.cluster().unwrap().id, again.cluster);
        state.check_invariants(state.marks().applied).unwrap();
        let secret = state.cluster().unwrap().ca_key.clone();
        let wrapped = postcard::from_bytes(&secret).unwrap();
        lost.next.key().unwrap().unwrap(Purpose::Authority, &wrapped).unwrap();
        // Recovery never overwrites an existing coordinator.
        let remains = SalvagedState::of_folder(&lost.folder).unwrap();
        assert!(refound(&lost.next, remains, refounding()).is_err());
    }

    #[test]
    fn names_that_others_gave_are_told_escaped() {
        let error = SalvageError::Several {
            one: String::from("te\u{1b}[2Jst"),
            other: String::from("a\nb"),
        };
        let text = error.to_string();
        assert!(!text.chars().any(char::is_control), "{text:?}");
        assert!(text.contains("a\\nb"), "{text}");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn another_clusters_key_is_known_before_anything_is_made() {
        use tresor_coordinator_state::archive::Archive;
        use tresor_coordinator_state::testing::{MAIN, Story};

        let root = tempfile::tempdir().unwrap();
        let (right, wrong) = (ClusterKey::random().unwrap(), ClusterKey::random().unwrap());
        let paths = [root.path().join("right"), root.path().join("wrong")];
        right.create(&paths[0]).unwrap();
        wrong.create(&paths[1]).unwrap();
        let mut story = Story::new();
        let item = story.protect("web", None);
        story.backs_up(item);
        let wrapped = right
            .wrap(Purpose::VaultKey(MAIN), right.vault_key(MAIN).as_ref())
            .unwrap();
        story.state.give_key(MAIN, postcard::to_stdvec(&wrapped).unwrap());
        let file = root.path().join("backup");
        let bytes: Vec<u8> = Archive::new(&story.state, 42).collect::<Vec<_>>().concat();
        fs::write(&file, &bytes).unwrap();
        let refused = SalvagedState::of_backup(&file, &paths[1]).unwrap_err();
        assert!(
            matches!(&refused, SalvageError::VaultKey { vault, source: WrapError::OtherKey { .. } } if vault == "main"),
            "{refused}"
        );
        let inventory = SalvagedState::of_backup(&file, &paths[0]).unwrap().inventory();
        assert_eq!((inventory.items, inventory.points), (1, 1));
        assert_eq!(inventory.vaults, ["main"]);
        assert_eq!(key_of_vault(&paths[0], MAIN).unwrap(), right.vault_key(MAIN));
        assert_ne!(right.vault_key(MAIN), right.vault_key(VaultId([3; 16])));
        fs::write(&file, &bytes[..bytes.len() - 1]).unwrap();
        assert!(matches!(
            SalvagedState::of_backup(&file, &paths[0]),
            Err(SalvageError::Backup { .. })
        ));
    }
}
