//! Workers of one cluster in one process, each with its own databases, over one store in memory. The log is a value: who holds which slot, which sessions
//! are open, which commits counted.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tresor_proto::damage::Damage;
use tresor_storage::backend::{Backend, Paced};
use tresor_storage::chunk::Profile;
use tresor_storage::ids::{ChunkId, ListId};
use tresor_storage::index::ChunkIndex;
use tresor_storage::index::entry::Entry;
use tresor_storage::index::rebuild::PackList;
use tresor_storage::keys::{Key, Keyring};
use tresor_storage::manifest::Manifest;
use tresor_storage::sweep::{List, PackStatus, put_list};
use tresor_storage::throttle::{Throttle, ThrottleChain};
use tresor_storage::vault::claim::ListedClaim;
use tresor_storage::vault::{Vault, VaultReader};
use tresor_storage::verify::Marks;
use tresor_testkit::wait::Wait;
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::ids::{ItemId, PointId, SessionId, VaultId, WorkerId};
use tresor_worker_disk::sink::SinkSpec;
use tresor_worker_disk::source::SourceSpec;
use tresor_worker_disk::{sink, source};
use tresor_worker_lease::job_error::JobError;
use tresor_worker_lease::port::{CallError, IndexVaults, LeaseVault, Life};
use tresor_worker_pipeline::backup::{
    BackupDisk, BackupOutcome, BackupRequest, Changes, Effort, Engine, Shares, Steering,
};
use tresor_worker_pipeline::control::lists::{KnownList, LogLists};
use tresor_worker_pipeline::damage::found;
use tresor_worker_pipeline::error::WorkerError;
use tresor_worker_pipeline::restore::RestoreRequest;
use tresor_worker_pipeline::{backup, restore};

use super::log::{CLUSTER, Granted, Log, LogControl};
use super::net::Net;
use super::store::Counted;
use crate::slots::keeper::{Keeper, KeeperContext, VaultSource};
use crate::slots::last_incarnation::LastIncarnation;
use crate::slots::lists::Lists;
use crate::slots::owner::Owner;
use crate::slots::peers::Peers;
use crate::slots::router::Routed;
use crate::slots::view::{SlotMapView, SlotMapWatch};
use crate::vaults::SlotVault;

/// Why a worker can keep nothing of the vault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Unkept {
    /// The coordinators say that it does not reach the store.
    Beyond,
    /// It cannot open the vault.
    Shut,
}

/// One vault, in memory, once it is claimed; and another one beside it that cannot be opened. As one worker is told of them.
struct OneVault {
    worker: u64,
    log: Log,
    vault: Arc<Vault>,
    is_claimed: Arc<AtomicBool>,
    unkept: Arc<Mutex<BTreeMap<u64, Unkept>>>,
    damage: Arc<Mutex<Arc<Damage>>>,
    limit: Arc<Throttle>,
    urls: Arc<Mutex<Urls>>,
}

#[derive(Default)]
pub(super) struct Urls {
    /// Replaces the URL of the vault's main store.
    pub(super) replacement: Option<String>,
    /// The URL of each opening of the vault.
    pub(super) opened: Vec<String>,
    /// The URL of each report of a loss.
    pub(super) suspected: Vec<String>,
}

impl OneVault {
    fn unkept(&self) -> Option<Unkept> {
        self.unkept.lock().unwrap().get(&self.worker).copied()
    }
}

/// Sorts before any other.
const SHUT: VaultId = VaultId([0; 16]);

fn lease_vault(id: VaultId) -> LeaseVault {
    LeaseVault {
        locks: Default::default(),
        storage_classes: Default::default(),
        integrity: None,
        gateways: None,
        id,
        keys: Default::default(),
        name: String::from("main"),
        url: String::from("memory:"),
        region: String::new(),
        profile: String::new(),
        key: Key::from_bytes([0; 32]),
        claim: Some(ListedClaim {
            number: 1,
            cluster: CLUSTER,
        }),
        header: None,
        damage: Arc::default(),
        evicted: Damage::default(),
        lists: LogLists::default(),
        stores: Vec::new(),
    }
}

#[async_trait]
impl VaultSource for OneVault {
    async fn claimed(&self, _: Life) -> Result<IndexVaults, CallError> {
        let mut told = IndexVaults::default();
        if !self.log.has_slots(self.worker) {
            return Ok(told);
        }
        told.vaults.push(lease_vault(SHUT));
        if self.unkept() == Some(Unkept::Beyond) {
            told.beyond.insert(self.vault.id);
        } else if self.is_claimed.load(Ordering::Relaxed) {
            let lease = lease_vault(self.vault.id);
            let replacement = self.urls.lock().unwrap().replacement.clone();
            told.vaults.push(LeaseVault {
                url: replacement.unwrap_or_else(|| lease.url.clone()),
                damage: Arc::clone(&self.damage.lock().unwrap()),
                lists: LogLists {
                    newest: self.log.state().list,
                    ..LogLists::default()
                },
                ..lease
            });
        }
        Ok(told)
    }

    async fn open(&self, vault: &LeaseVault) -> Result<SlotVault, JobError> {
        if vault.id == SHUT || self.unkept() == Some(Unkept::Shut) {
            return Err(JobError::Lease(String::from("its store is not there")));
        }
        self.urls.lock().unwrap().opened.push(vault.url.clone());
        let (same, limit) = (Arc::clone(&self.vault), Arc::clone(&self.limit));
        let limited = move || {
            let backend = Paced::new(Arc::clone(&same.backend), ThrottleChain::new(Arc::clone(&limit), []));
            let keyring = same.keyring.clone();
            Arc::new(Vault::new(same.id, same.profile, Arc::new(backend), keyring))
        };
        Ok(SlotVault::new(Arc::clone(&self.vault), limited))
    }

    async fn renew(&self, life: Life, version: u64) -> Result<(), CallError> {
        let mut state = self.log.state();
        let index = state.index + 1;
        let had = |granted: &&mut Granted| granted.owner() == (self.worker, life.0) && granted.epoch <= version;
        let mut is_changed = false;
        for granted in state.grants.values_mut().filter(had) {
            (granted.epoch, granted.since) = (index, index);
            is_changed = true;
        }
        if is_changed {
            state.index = index;
            state.renewals += 1;
        }
        Ok(())
    }

    async fn report_loss(&self, _: VaultId, url: &str, _: String) -> Result<(), CallError> {
        self.urls.lock().unwrap().suspected.push(url.to_owned());
        Ok(())
    }
}

pub(super) struct Member {
    pub(super) owner: Owner,
    pub(super) peers: Arc<Peers>,
    views: watch::Sender<SlotMapView>,
    kept: Arc<LastIncarnation>,
    stop: CancellationToken,
    keeper: JoinHandle<()>,
}

pub(super) struct Fleet {
    pub(super) store: Arc<Counted>,
    pub(super) vault: Arc<Vault>,
    pub(super) log: Log,
    pub(super) net: Net,
    pub(super) members: BTreeMap<u64, Member>,
    /// What the making of slots keeps to.
    pub(super) limit: Arc<Throttle>,
    pub(super) urls: Arc<Mutex<Urls>>,
    is_claimed: Arc<AtomicBool>,
    unkept: Arc<Mutex<BTreeMap<u64, Unkept>>>,
    /// Grows when vaults come and go.
    vaults: AtomicU64,
    /// Slots that were granted again for an owner, as far as everybody was told.
    renewals_told: AtomicU64,
    damage: Arc<Mutex<Arc<Damage>>>,
    folder: tempfile::TempDir,
}

impl Fleet {
    /// Workers 1 to `count`, with slots dealt in turn.
    pub(super) async fn new(count: u64) -> Self {
        let fleet = Self::prepared(count, true);
        fleet.whole().await;
        fleet
    }

    /// The same; the vault is claimed only by [`Self::claim`].
    pub(super) fn without_vault(count: u64) -> Self {
        Self::prepared(count, false)
    }

    /// The vault is claimed, and everybody is told.
    pub(super) fn claim(&self) {
        self.is_claimed.store(true, Ordering::Relaxed);
        self.tell_of_vaults();
    }

    /// Everybody hears that vaults came or went, and asks which there are.
    pub(super) fn tell_of_vaults(&self) {
        self.vaults.fetch_add(1, Ordering::Relaxed);
        self.publish();
    }

    /// From now on a worker can keep nothing of the vault, or can again.
    pub(super) fn set_unkept(&self, worker: u64, why: Option<Unkept>) {
        let mut unkept = self.unkept.lock().unwrap();
        match why {
            Some(why) => drop(unkept.insert(worker, why)),
            None => drop(unkept.remove(&worker)),
        }
        drop(unkept);
        self.tell_of_vaults();
    }

    /// Cuts each pack within its first frame.
    pub(super) async fn truncate_packs(&self) {
        for (pack, _) in PackList::list(&self.vault).await.unwrap().iter() {
            let name = tresor_storage::vault::names::pack(pack);
            let start = self.store.read_range(&name, 0..200).await.unwrap();
            self.store.delete(&name).await.unwrap();
            self.store.create(&name, &[start]).await.unwrap();
        }
    }

    /// The log knows that every pack that is there is damaged; no owner was told.
    pub(super) async fn know_all_damaged(&self) {
        let packs = PackList::list(&self.vault).await.unwrap();
        let marks = Marks {
            damage: packs.iter().map(|(pack, _)| (pack, None)).collect(),
            ..Marks::default()
        };
        *self.damage.lock().unwrap() = Arc::new(found(&marks));
    }

    fn prepared(count: u64, is_claimed: bool) -> Self {
        let store = Arc::new(Counted::default());
        let backend: Arc<dyn Backend> = Arc::clone(&store) as _;
        let vault = Arc::new(Vault::new(
            VaultId::random(),
            Profile::default(),
            backend,
            Keyring::generate(),
        ));
        let mut fleet = Self {
            store,
            vault,
            log: Log::default(),
            net: Net::default(),
            members: BTreeMap::new(),
            limit: Arc::default(),
            urls: Arc::default(),
            is_claimed: Arc::new(AtomicBool::new(true)),
            unkept: Arc::default(),
            vaults: AtomicU64::new(1),
            renewals_told: AtomicU64::new(0),
            damage: Arc::default(),
            folder: tempfile::tempdir().unwrap(),
        };
        fleet.is_claimed.store(is_claimed, Ordering::Relaxed);
        for worker in 1..=count {
            fleet.start(worker);
        }
        fleet.deal(&(1..=count).collect::<Vec<_>>());
        fleet.publish();
        fleet
    }

    /// Where a worker's databases are.
    pub(super) fn folder_of(&self, worker: u64) -> PathBuf {
        self.folder.path().join(format!("w{worker}"))
    }

    /// A new process of a worker, on what its folder has. It is registered; its slots are not granted to it yet.
    pub(super) fn start(&mut self, worker: u64) {
        let folder = self.folder_of(worker);
        std::fs::create_dir_all(&folder).unwrap();
        let lists = Arc::new(Lists::default());
        let owner = Owner::new(Arc::clone(&lists));
        let is_up = Arc::new(AtomicBool::new(true));
        self.net.members.lock().unwrap().insert(worker, (owner.clone(), is_up));
        let peers = Arc::new(Peers::new(WorkerId(worker), owner.clone(), Box::new(self.net.clone())));
        let (views, receiver) = watch::channel(SlotMapView::default());
        let kept = Arc::new(LastIncarnation::open(&folder));
        let keeper = Keeper::new(KeeperContext {
            me: WorkerId(worker),
            folder,
            owner: owner.clone(),
            peers: Arc::clone(&peers),
            lists,
            kept: Arc::clone(&kept),
            vaults: Arc::new(OneVault {
                worker,
                log: self.log.clone(),
                vault: Arc::clone(&self.vault),
                is_claimed: Arc::clone(&self.is_claimed),
                unkept: Arc::clone(&self.unkept),
                damage: Arc::clone(&self.damage),
                limit: Arc::clone(&self.limit),
                urls: Arc::clone(&self.urls),
            }),
        });
        let stop = CancellationToken::new();
        let keeper = tokio::spawn(keeper.run(SlotMapWatch::new(receiver), stop.clone()));
        self.log.state().lives.insert(worker, Life::random());
        let member = Member {
            owner,
            peers,
            views,
            kept,
            stop,
            keeper,
        };
        self.members.insert(worker, member);
    }

    /// Ends a worker's process; others see it gone.
    pub(super) async fn stop(&mut self, worker: u64) {
        self.cut(worker);
        let member = self.members.remove(&worker).unwrap();
        member.stop.cancel();
        member.keeper.await.unwrap();
        self.net.members.lock().unwrap().remove(&worker);
    }

    /// Nobody reaches a worker.
    pub(super) fn cut(&self, worker: u64) {
        self.net.members.lock().unwrap()[&worker]
            .1
            .store(false, Ordering::Relaxed);
    }

    /// It is reached again.
    pub(super) fn mend(&self, worker: u64) {
        self.net.members.lock().unwrap()[&worker]
            .1
            .store(true, Ordering::Relaxed);
    }

    /// Grants all slots, dealt to `workers` in turn; those that a worker has already stay as they are.
    pub(super) fn deal(&self, workers: &[u64]) {
        self.log.deal(workers);
    }

    /// The same as [`Self::deal`], later.
    pub(super) fn dealer(&self, workers: Vec<u64>) -> impl FnOnce() + Send + use<> {
        let log = self.log.clone();
        move || log.deal(&workers)
    }

    /// Waits until a worker has heard of the newest map.
    pub(super) async fn hears(&self, worker: u64) {
        let version = self.log.map().version;
        let wait = Wait::within(Duration::from_secs(60));
        while self.members[&worker].owner.version().await != version {
            wait.tick("heard").await;
        }
    }

    /// Copies a worker's databases, while nothing is written to them.
    pub(super) fn copy_out(&self, worker: u64, to: &Path) {
        copy_folder(&self.folder_of(worker), to);
    }

    /// Puts copied databases in place of a stopped worker's; what it says of itself stays.
    pub(super) fn copy_in(&self, worker: u64, from: &Path) {
        let folder = self.folder_of(worker);
        let life = std::fs::read(folder.join("life")).unwrap();
        std::fs::remove_dir_all(&folder).unwrap();
        copy_folder(from, &folder);
        std::fs::write(folder.join("life"), life).unwrap();
    }

    /// Grants a restarted worker its slots again; `keeps`: what it said it was, it is.
    pub(super) fn regrant(&self, worker: u64, keeps: bool) {
        let mut state = self.log.state();
        state.index += 1;
        let (epoch, life) = (state.index, state.lives[&worker]);
        for granted in state.grants.values_mut().filter(|granted| granted.worker == worker) {
            (granted.epoch, granted.life) = (epoch, life);
            if !keeps {
                granted.since = epoch;
            }
        }
    }

    /// A list counts that strikes all packs. No owner is told yet.
    pub(super) async fn strike_all(&self) {
        let begin = {
            let mut state = self.log.state();
            state.index += 2;
            state.index - 1
        };
        let mut list = List::new(ListId {
            cluster: CLUSTER,
            begin,
            session: SessionId(begin + 1),
        });
        for (pack, _) in PackList::list(&self.vault).await.unwrap().iter() {
            list.add(pack, PackStatus::Struck { at: 0 });
        }
        put_list(&self.vault, &list).await.unwrap();
        let mut state = self.log.state();
        state.index += 1;
        state.list = Some(KnownList {
            id: list.id,
            number: state.index,
            counted: state.index,
        });
    }

    /// Waits until every owner goes by the newest list.
    pub(super) async fn goes_by_list(&self) {
        let newest = self.log.state().list.map(|list| list.number);
        let wait = Wait::begin();
        for member in self.members.values() {
            let owned = member.owner.vault(self.vault.id).unwrap();
            while owned.index().list().map(|by| by.number) != newest {
                wait.tick("all go by the list").await;
            }
        }
    }

    /// What a worker has in its index, in order.
    pub(super) async fn ids(&self, worker: u64) -> Vec<ChunkId> {
        let owned = self.members[&worker].owner.vault(self.vault.id).unwrap();
        let ids = Arc::new(Mutex::new(Vec::new()));
        let into = Arc::clone(&ids);
        let each = move |id, _: Entry| {
            into.lock().unwrap().push(id);
            ControlFlow::Continue(())
        };
        owned.index().rocks().for_each(each).await.unwrap();
        std::mem::take(&mut *ids.lock().unwrap())
    }

    /// What a worker says it was before.
    pub(super) fn kept_life(&self, worker: u64) -> Option<Life> {
        self.members[&worker].kept.life()
    }

    pub(super) fn life(&self, worker: u64) -> Life {
        self.log.state().lives[&worker]
    }

    /// Tells everybody the newest map.
    pub(super) fn publish(&self) {
        for worker in self.members.keys() {
            self.tell(*worker);
        }
    }

    /// Tells one worker.
    pub(super) fn tell(&self, worker: u64) {
        let life = self.life(worker);
        let map = Arc::new(self.log.map());
        self.members[&worker].views.send_replace(SlotMapView {
            life: Some(life),
            map,
            vaults: self.vaults.load(Ordering::Relaxed),
        });
    }

    /// Waits until every worker that is reached holds what it was granted, whole.
    pub(super) async fn whole(&self) {
        let wait = Wait::begin();
        loop {
            let renewals = self.log.renewals();
            if self.renewals_told.swap(renewals, Ordering::Relaxed) != renewals {
                // As coordinators do by themselves.
                self.publish();
            }
            let map = self.log.map();
            let mut holds = true;
            for (worker, member) in &self.members {
                let is_up = self.net.members.lock().unwrap()[worker].1.load(Ordering::Relaxed);
                holds &= !is_up || member.owner.version().await == map.version;
            }
            let is_whole = holds
                && self.members.iter().all(|(worker, member)| {
                    let mine = map.of(WorkerId(*worker), self.life(*worker));
                    let mut mine: BTreeMap<u16, u64> = mine.map(|(slot, grant)| (slot, grant.since)).collect();
                    let Some(vault) = member.owner.vault(self.vault.id) else {
                        return mine.is_empty();
                    };
                    for (slot, row) in vault.index().rocks().slots() {
                        if row.complete && mine.get(&slot) == Some(&row.since) {
                            mine.remove(&slot);
                        }
                    }
                    mine.is_empty()
                });
            if is_whole {
                return;
            }
            wait.tick("slots become whole").await;
        }
    }

    /// The index as a session on `worker` sees it.
    pub(super) fn routed(&self, worker: u64) -> Routed {
        let member = &self.members[&worker];
        let views = SlotMapWatch::new(member.views.subscribe());
        Routed::new(self.vault.id, CLUSTER, Arc::clone(&member.peers), views)
    }

    /// Backs up a disk on a worker.
    pub(super) async fn back_up(
        &self,
        worker: u64,
        disk: &Path,
        parent: Option<&Manifest>,
    ) -> Result<BackupOutcome, WorkerError> {
        self.back_up_and(worker, disk, parent, None).await
    }

    /// The same; something happens right before the first commit.
    pub(super) async fn back_up_and(
        &self,
        worker: u64,
        disk: &Path,
        parent: Option<&Manifest>,
        before_commit: Option<Box<dyn FnOnce() + Send>>,
    ) -> Result<BackupOutcome, WorkerError> {
        let routed = self.routed(worker);
        let index: Arc<dyn ChunkIndex> = Arc::new(routed.clone());
        let engine = Engine {
            vault: Arc::clone(&self.vault),
            reader: Arc::new(VaultReader::new(Arc::clone(&self.vault), Some(Arc::clone(&index)))),
            index,
            control: Arc::new(LogControl {
                log: self.log.clone(),
                routed: routed.clone(),
                before_commit: Mutex::new(before_commit),
            }),
            shares: Some(Arc::new(routed) as Arc<dyn Shares>),
            helpers: Vec::new(),
            damage: Arc::default(),
            grain_cache: None,
        };
        let source = source::open(&SourceSpec::new(disk)).await.unwrap();
        let request = BackupRequest {
            point: PointId::random(),
            files: Vec::new(),
            when_read: None,
            item: ItemId::random(),
            item_name: String::from("vm"),
            disks: vec![BackupDisk {
                follows: None,
                sector_size: None,
                name: String::from("vda"),
                source,
                changes: Changes::Unknown,
            }],
            parent: parent.cloned(),
            time: String::from("2026-01-01T00:00:00Z"),
            keep_until: None,
            consistency: Consistency::Crash,
            consistency_reason: String::new(),
            allow_live: false,
            effort: Effort {
                cores: 1,
                compression_level: Some(1),
            },
            lineage: Default::default(),
        };
        Box::pin(backup::run(&engine, request, Steering::default())).await
    }

    /// Restores a point with nothing but the store, and compares.
    pub(super) async fn check(&self, outcome: &BackupOutcome, disk: &Path) {
        let to = self.folder.path().join("restored.img");
        let root = outcome.manifest.disks[0].root;
        let request = RestoreRequest {
            disk: String::from("vda"),
            root,
            sink: sink::create(&SinkSpec::new(&to, root.size)).await.unwrap(),
            in_place: false,
            allow_damage: false,
            merge_gap: restore::MERGE_GAP_LOCAL,
            cores: 1,
            side_by_side: 1,
            progress: Arc::default(),
            cancel: CancellationToken::default(),
        };
        let reader = Arc::new(VaultReader::new(Arc::clone(&self.vault), None));
        Box::pin(restore::run(&reader, request)).await.unwrap();
        assert!(
            std::fs::read(&to).unwrap() == std::fs::read(disk).unwrap(),
            "restored as it was"
        );
        std::fs::remove_file(&to).unwrap();
    }

    /// A disk of this process's folder: so many MiB that do not compress, the same for the same seed.
    pub(super) fn disk(&self, name: &str, mib: usize, seed: u64) -> PathBuf {
        let path = self.folder.path().join(name);
        let mut bytes = vec![0; mib << 20];
        let mut state = seed | 1;
        for word in bytes.chunks_exact_mut(8) {
            // xorshift64: cheap, and nothing in it repeats.
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            word.copy_from_slice(&state.to_le_bytes());
        }
        std::fs::write(&path, bytes).unwrap();
        path
    }
}

fn copy_folder(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_folder(&entry.path(), &to);
        } else {
            std::fs::copy(entry.path(), to).unwrap();
        }
    }
}
