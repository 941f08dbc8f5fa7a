//! Opens the vaults for a worker's jobs, and checks each vault against its lease.
//!
//! The header must have the BLAKE3 hash that the log knows, and the lease's secret must open the keys. Every writer first checks the claims.
//! Keys stay in memory, in the jobs that received them.
//!
//! Jobs of one vault share its store, the store's limits, and its index. Usually the index is distributed over the workers ([`crate::slots`]).
//! Otherwise this worker keeps a local index in `index/<vault id>` of its directory, and closes it when idle.
//! Several workers may then write under the same claim, each with its own index. That costs duplicates, but never data.
//! An index is trusted as long as the packs that *it* recorded exist ([`tresor_worker_pipeline::index`]), and a new index finds the packs of all workers.

mod local_index;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures::future::join;
use tokio::time::Instant;
use tresor_proto::damage::Damage;
use tresor_proto::v1;
use tresor_storage::FormatError;
use tresor_storage::backend::{Backend, BackendError, Copies, Counters, KnownPacks, Lifecycle, Member, OpenStore};
use tresor_storage::chunk::Profile;
use tresor_storage::index::{ChunkIndex, Stamp};
use tresor_storage::keys::{ObjectHash, OpenedKeys};
use tresor_storage::throttle::ThrottleChain;
use tresor_storage::vault::create::open_header;
use tresor_storage::vault::header::Header;
use tresor_storage::vault::revisions::{open_with_any, read_revisions};
use tresor_storage::vault::spares::Spare;
use tresor_storage::vault::{Vault, VaultReader, names};
use tresor_vocabulary::ids::{JobId, VaultId, hex};
use tresor_vocabulary::values::TrafficTask;
use tresor_worker_disk::unfinished::UnfinishedDisks;
use tresor_worker_host::blocking::{alone, lock};
use tresor_worker_lease::dial::TlsDial;
use tresor_worker_lease::gateway::{Gateways, LeaderDiscovery};
use tresor_worker_lease::job_error::JobError;
use tresor_worker_lease::port::{Coordinator, LeaseVault, StoreSpace};
use tresor_worker_lease::wire;
use tresor_worker_pipeline::control::ControlError;
use tresor_worker_pipeline::control::lists::LogLists;
use tresor_worker_pipeline::files;
use tresor_worker_pipeline::home::Stores;
use tresor_worker_pipeline::index::{LocalIndex, Relying};
use tresor_worker_pipeline::limits::Limits;

pub(crate) use self::local_index::read_list;
use super::key_loans::KeyLoans;
use super::lease_stores::{LeaseStores, Reach};
use super::metadata_cache::DiskCache;
use super::traffic::TrafficLedger;
use super::unfinished_disks::UnfinishedDiskProbe;
pub use crate::meter::Meter;
use crate::slots::IndexNumbers;

/// Timeout for the check that an open directory is still the one at its URL.
const FOLDER_PATIENCE: std::time::Duration = std::time::Duration::from_secs(2);

/// How long an unused index stays open. Opening one takes a few requests and tens of milliseconds; keeping it takes a few hundred megabytes.
const IDLE: Duration = Duration::from_secs(300);

/// The metrics of the stores that a worker opens.
pub trait StoreMetrics: Send + Sync {
    /// Starts to report the requests to a store.
    fn add_store(&self, url: &str, counters: &Arc<Counters>);
    /// The free and the total bytes of a store, if it is a directory that was measured.
    fn room(&self, url: &str) -> Option<(u64, u64)>;
}

/// The stores and indexes that a worker's jobs share, by vault.
pub struct Vaults {
    stores: Arc<dyn Stores>,
    reach: Reach,
    folder: PathBuf,
    pub limits: Arc<Limits>,
    pub loans: KeyLoans,
    pub traffic: TrafficLedger,
    entries: Mutex<BTreeMap<VaultId, Arc<Entry>>>,
    metrics: Arc<dyn StoreMetrics>,
    looks: UnfinishedDiskProbe,
    cache: Arc<DiskCache>,
    /// Set for a member of a cluster.
    pub(crate) cluster: OnceLock<(TlsDial, Arc<dyn Coordinator>)>,
}

#[derive(Default)]
struct Entry {
    /// Keyed by the URL in the lease.
    stores: Mutex<BTreeMap<String, OpenStore>>,
    /// Which store has which packs, if the vault has several.
    known: Arc<KnownPacks>,
    /// By store number, the log index since which `known` is valid.
    known_since: Mutex<BTreeMap<u16, u64>>,
    /// Locked while the index opens, so that concurrent jobs wait and share it.
    index: Arc<tokio::sync::Mutex<SharedIndex>>,
}

#[derive(Default)]
struct SharedIndex {
    open: Option<(Stamp, Arc<LocalIndex>)>,
    idle_since: Option<Instant>,
}

pub struct JobVault {
    /// The normalised URL of the store.
    pub url: String,
    pub header: Header,
    /// The BLAKE3 of `vault.pb`.
    pub header_hash: [u8; 32],
    pub keys: OpenedKeys,
    /// Stores of a vault with several whose key revisions were all known when the keys were opened.
    pub keyed_by: BTreeSet<u16>,
    pub vault: Arc<Vault>,
    pub damage: Arc<Damage>,
    /// The vault's pack lists, according to the log.
    pub lists: LogLists,
    /// Set once the store is known to have been rolled back.
    #[doc(hidden)]
    pub distrusts_index: Arc<AtomicBool>,
    /// Set on a source worker. The gateways then check, index and commit what it writes.
    #[doc(hidden)]
    pub gateways: Option<Arc<Gateways>>,
    meter: Meter,
    entry: Arc<Entry>,
}

#[derive(Clone)]
pub(crate) struct SlotVault {
    /// For small objects. It is not throttled, so that grants take effect at once.
    pub vault: Arc<Vault>,
    limited: Arc<dyn Fn() -> Arc<Vault> + Send + Sync>,
}

impl SlotVault {
    /// `limited` returns the same vault, throttled by the limits of its store and of this worker.
    pub(crate) fn new(vault: Arc<Vault>, limited: impl Fn() -> Arc<Vault> + Send + Sync + 'static) -> Self {
        Self {
            vault,
            limited: Arc::new(limited),
        }
    }

    /// The throttled vault, for large transfers. Drop it afterwards, because it holds a share of the store's limits.
    pub(crate) fn limited(&self) -> Arc<Vault> {
        (self.limited)()
    }
}

impl JobVault {
    /// A meter that includes the requests that opened the vault.
    pub fn meter(&self) -> Meter {
        self.meter.clone()
    }

    /// The index for a session that writes. With several stores it answers only with packs that the session can rely on.
    pub fn to_rely_on(&self, index: Arc<dyn ChunkIndex>) -> Arc<dyn ChunkIndex> {
        let index = match self.distrusts_index.load(Ordering::Relaxed) {
            true => Arc::new(Relying::after_rollback(index, Arc::clone(&self.vault.backend))),
            false => index,
        };
        match self.vault.copies() {
            Some(copies) => Arc::new(Relying::new(index, Arc::clone(copies))),
            None => index,
        }
    }

    /// A reader that finds chunks by their hints, and falls back to the index.
    pub fn reader(&self, index: Option<Arc<dyn ChunkIndex>>) -> Arc<VaultReader> {
        Arc::new(VaultReader::new(Arc::clone(&self.vault), index))
    }
}

impl Vaults {
    pub fn new(
        (folder, cache_bytes): (&Path, u64),
        (stores, reach): (Arc<dyn Stores>, Reach),
        limits: Arc<Limits>,
        metrics: Arc<dyn StoreMetrics>,
    ) -> Result<Self, ControlError> {
        let cache = Arc::new(DiskCache::new(folder.join("metadata.cache"), cache_bytes));
        let folder = folder.join("index");
        files::make_folder(&folder)?;
        Ok(Self {
            stores,
            reach,
            folder,
            limits,
            entries: Mutex::default(),
            loans: KeyLoans::default(),
            traffic: TrafficLedger::default(),
            metrics,
            looks: UnfinishedDiskProbe::default(),
            cache,
            cluster: OnceLock::new(),
        })
    }

    /// The memory of this worker's own open indexes, without one that is being opened.
    pub fn index_numbers(&self) -> IndexNumbers {
        let mut numbers = IndexNumbers::default();
        for entry in lock(&self.entries).values() {
            let Ok(shared) = entry.index.try_lock() else { continue };
            if let Some((_, index)) = &shared.open {
                numbers.count(index.rocks());
            }
        }
        numbers
    }

    /// The free space and size of the stores in use, where known.
    pub fn rooms(&self) -> Vec<StoreSpace> {
        let mut rooms = Vec::new();
        for entry in lock(&self.entries).values() {
            for (url, store) in lock(&entry.stores).iter() {
                if let Some((free, size)) = self.metrics.room(&store.url) {
                    let url = url.clone();
                    rooms.push(StoreSpace { url, free, size });
                }
            }
        }
        rooms
    }

    /// As [`Self::opened`], throttled by the job's limits.
    pub async fn opened_for(&self, job: JobId, url: &str, create: bool) -> Result<OpenStore, JobError> {
        let store = self.opened(url, create).await?;
        Ok(store.throttled(self.limits.pace(job, url)))
    }

    /// Opens a store. With `create`, a missing local directory is created. A hung directory times out after a minute, and blocks no other job.
    pub async fn opened(&self, url: &str, create: bool) -> Result<OpenStore, JobError> {
        let store = self.open(url, create).await?;
        self.metrics.add_store(&store.url, &store.counters);
        Ok(store)
    }

    /// As [`Self::opened`], for a few requests that the metrics do not count.
    pub async fn opened_apart(&self, url: &str) -> Result<OpenStore, JobError> {
        self.open(url, false).await
    }

    async fn open(&self, url: &str, create: bool) -> Result<OpenStore, JobError> {
        let (stores, place) = (Arc::clone(&self.stores), url.to_owned());
        let opened = alone(move || stores.open(&place, create)).await;
        Ok(opened.map_err(|error| BackendError::Unavailable("open", url.to_owned(), error.into()))??)
    }

    /// Opens a store to poll its claims. A bucket keeps its connection. A directory is reopened each time, to detect a missing mount.
    pub async fn opened_for_claims(&self, vault: VaultId, url: &str) -> Result<OpenStore, JobError> {
        if url.starts_with("file:") {
            return self.opened_apart(url).await;
        }
        let entry = Arc::clone(lock(&self.entries).entry(vault).or_default());
        self.shared(&entry, url.to_owned()).await
    }

    /// Takes the lifecycle rules observed on a vault's stores since the last call, by URL.
    pub fn take_lifecycles(&self, vault: VaultId) -> Vec<(String, Lifecycle)> {
        let Some(entry) = lock(&self.entries).get(&vault).cloned() else {
            return Vec::new();
        };
        let stores = lock(&entry.stores);
        let seen = stores
            .iter()
            .map(|(url, store)| (url.clone(), store.counters.take_lifecycle()));
        seen.filter(|(_, seen)| *seen != Lifecycle::default()).collect()
    }

    /// Drops the cached store. It holds its directory open, and would not see a disk that is mounted there later.
    pub fn close(&self, vault: VaultId, url: &str) {
        if let Some(entry) = lock(&self.entries).get(&vault) {
            lock(&entry.stores).remove(url);
        }
    }

    /// Opens the vault of a lease, and checks that it is the one that the log names. All store requests obey the job's limits.
    pub async fn open_for(&self, job: (JobId, TrafficTask), lease: &LeaseVault) -> Result<JobVault, JobError> {
        self.open_with(job, lease, Vec::new(), &OnceLock::new()).await
    }

    /// As [`Self::open_for`], with stores that other workers relay, by number. `meter` counts requests from the first open on, even if that fails.
    pub async fn open_with(
        &self,
        (job, task): (JobId, TrafficTask),
        lease: &LeaseVault,
        relayed: Vec<(u16, OpenStore)>,
        meter: &OnceLock<Meter>,
    ) -> Result<JobVault, JobError> {
        let pace = |url: &str| self.limits.pace(job, url);
        Ok(self.open_shared((lease, task), relayed, &pace, meter).await?.0)
    }

    pub(crate) async fn open_for_slots(&self, lease: &LeaseVault) -> Result<SlotVault, JobError> {
        let (pace, meter) = (|_: &str| ThrottleChain::default(), OnceLock::new());
        let (opened, places) = self
            .open_shared((lease, TrafficTask::Other), Vec::new(), &pace, &meter)
            .await?;
        let vault = opened.vault;
        let (limits, url, same) = (Arc::clone(&self.limits), lease.url.clone(), Arc::clone(&vault));
        let limited = move || {
            let objects = places.for_attempt(&url, |url| limits.pace_of_slots(url));
            Arc::new(objects.vault(|backend| same.in_store(backend)))
        };
        Ok(SlotVault::new(vault, limited))
    }

    /// The stores of a vault, which its jobs share.
    async fn places(&self, entry: &Entry, lease: &LeaseVault) -> Result<LeaseStores, JobError> {
        let is_meant = |url: &String| *url == lease.url || lease.stores.iter().any(|store| store.url == *url);
        lock(&entry.stores).retain(|url, _| is_meant(url));
        for store in &lease.stores {
            // ◆ The store may have been rolled back since, and a resync copies only what points need.
            if lock(&entry.known_since).insert(store.number, store.since) != Some(store.since) {
                entry.known.forget(store.number);
            }
        }
        let open = |url: String| async move {
            let policy = lease.locks.get(&url).copied();
            let class = lease.storage_classes.get(&url).copied();
            self.shared(entry, url)
                .await
                .map(|store| policy.into_iter().fold(store, OpenStore::locked))
                .map(|store| class.into_iter().fold(store, OpenStore::with_pack_class))
        };
        match lease.stores.is_empty() {
            true => open(lease.url.clone()).await.map(LeaseStores::One),
            false => LeaseStores::open(lease, &self.reach, &entry.known, open).await,
        }
    }

    /// The store that all jobs of a vault share. No lock is held while it opens, because its directory may hang.
    async fn shared(&self, entry: &Entry, url: String) -> Result<OpenStore, JobError> {
        let known = lock(&entry.stores).get(&url).cloned();
        if let Some(store) = known {
            // ◆ A job must see what is at the URL now, or a verify would vouch for a displaced directory. A hung one fails the job's own requests.
            if !tokio::time::timeout(FOLDER_PATIENCE, store.is_displaced())
                .await
                .unwrap_or(false)
            {
                return Ok(store);
            }
            lock(&entry.stores).remove(&url);
        }
        let store = self.opened(&url, false).await?;
        // If another job has opened it meanwhile, both use that one, with its limits.
        Ok(lock(&entry.stores).entry(url).or_insert(store).clone())
    }

    /// Opens the vault in its shared stores. On failure it drops them, because an open directory would hide a disk that is mounted there later.
    async fn open_shared(
        &self,
        (lease, task): (&LeaseVault, TrafficTask),
        relayed: Vec<(u16, OpenStore)>,
        pace: &(dyn Fn(&str) -> ThrottleChain + Send + Sync),
        meter: &OnceLock<Meter>,
    ) -> Result<(JobVault, LeaseStores), JobError> {
        let entry = Arc::clone(lock(&self.entries).entry(lease.id).or_default());
        if let Some(route) = &lease.gateways {
            return Box::pin(self.open_through((lease, route), entry, pace, meter)).await;
        }
        let mut places = self.places(&entry, lease).await?;
        // If the job opens the vault again, the count goes on.
        let _ = meter.set(Meter::begin(places.counters()));
        places.relay(relayed);
        places.wrap(&lease.url, |url, store| self.traffic.count(lease.id, url, task, store));
        let opened = self.open_or_spare((lease, None), &places, pace, &entry).await;
        match opened {
            Ok(opened) => Ok((opened, places)),
            Err(error) => {
                let ours = places.counters();
                // Another job may have opened a newer one.
                let is_ours = |store: &OpenStore| ours.iter().any(|counters| Arc::ptr_eq(&store.counters, counters));
                lock(&entry.stores).retain(|_, store| !is_ours(store));
                Err(error)
            }
        }
    }

    /// Opens the vault of a source worker. The gateways apply the limits of the stores, so only those of the job and this worker remain.
    async fn open_through(
        &self,
        (lease, route): (&LeaseVault, &v1::GatewayRoute),
        entry: Arc<Entry>,
        pace: &(dyn Fn(&str) -> ThrottleChain + Send + Sync),
        meter: &OnceLock<Meter>,
    ) -> Result<(JobVault, LeaseStores), JobError> {
        let (dial, coordinator) = self.cluster.get().ok_or(JobError::Unable("through a gateway"))?;
        // A preview has no lease, and is too short to outlive its gateways.
        let discovery = wire::id_of(route.access.and_then(|access| access.lease)).map(|lease| {
            let coordinator = Arc::clone(coordinator);
            Arc::new(LeaderDiscovery { coordinator, lease }) as _
        });
        let gateways = Gateways::new(dial.clone(), route, discovery);
        let places = LeaseStores::One(gateways.store(&lease.url));
        let _ = meter.set(Meter::begin(places.counters()));
        let pace = |_: &str| pace("");
        let opened = self
            .open_or_spare((lease, Some(&gateways)), &places, &pace, &entry)
            .await?;
        Ok((opened, places))
    }

    async fn open_or_spare(
        &self,
        vault: (&LeaseVault, Option<&Arc<Gateways>>),
        places: &LeaseStores,
        pace: &(dyn Fn(&str) -> ThrottleChain + Send + Sync),
        entry: &Arc<Entry>,
    ) -> Result<JobVault, JobError> {
        let opened = self.open_at(vault, places, pace, Arc::clone(entry), None).await;
        if opened.as_ref().is_err_and(|error| Spare::may_help(error.kind()))
            && let Some(spare) = Box::pin(Spare::if_needed(
                places.for_attempt(&vault.0.url, pace).backend.as_ref(),
            ))
            .await
        {
            let by_spare = Box::pin(self.open_at(vault, places, pace, Arc::clone(entry), Some(&spare)));
            return by_spare.await.or(opened);
        }
        opened
    }

    /// Checks the header of a vault with several stores, without needing its key. All store requests obey the job's limits.
    pub async fn find(
        &self,
        job: JobId,
        lease: &LeaseVault,
        relayed: Vec<(u16, OpenStore)>,
    ) -> Result<(Arc<Copies>, Meter), JobError> {
        let entry = Arc::clone(lock(&self.entries).entry(lease.id).or_default());
        let mut places = self.places(&entry, lease).await?;
        places.relay(relayed);
        places.wrap(&lease.url, |url, store| {
            self.traffic.count(lease.id, url, TrafficTask::Verify, store)
        });
        let (url, meter) = (places.url(&lease.url), Meter::begin(places.counters()));
        let objects = places.for_attempt(&lease.url, |url| self.limits.pace(job, url));
        let copies = objects
            .copies
            .ok_or_else(|| JobError::Lease(String::from("the vault has one store")))?;
        let open = |member: Member| whole_header(member.backend, &url, lease.header);
        let (header, _) = copies.nearest(names::HEADER, 0, open).await?;
        check_vault(lease, &header, url)?;
        Ok((copies, meter))
    }

    async fn open_at(
        &self,
        (lease, gateways): (&LeaseVault, Option<&Arc<Gateways>>),
        places: &LeaseStores,
        pace: &(dyn Fn(&str) -> ThrottleChain + Send + Sync),
        entry: Arc<Entry>,
        spare: Option<&Spare>,
    ) -> Result<JobVault, JobError> {
        let meter = Meter::begin(places.counters());
        let url = places.url(&lease.url);
        let objects = places.for_attempt(&lease.url, pace);
        let backend = Arc::clone(&objects.backend);
        let ((header, header_hash), revisions) = match (spare, &objects.copies) {
            (Some(spare), _) => (spare.header()?, Some(spare.revisions())),
            (None, None) => {
                // Read both concurrently, because latency may be high. If there is no vault, the header's error is reported.
                let reading = join(open_header(backend.as_ref(), &url), read_revisions(backend.as_ref()));
                let (header, revisions) = reading.await;
                (header?, Some(revisions?))
            }
            (None, Some(copies)) => {
                let open = |member: Member| whole_header(member.backend, &url, lease.header);
                (copies.nearest(names::HEADER, 0, open).await?, None)
            }
        };
        check_vault(lease, &header, url.clone())?;
        if let Some(expected) = lease.header.filter(|expected| *expected != header_hash) {
            // The vault has the same id but another header, so it was replaced or rolled back.
            tracing::error!(vault = %lease.id, url, "the vault's header differs from the one that the cluster knows");
            return Err(JobError::Header {
                url,
                expected: hex(&expected),
                found: hex(&header_hash),
            });
        }
        let (unlocks, hash) = (&lease.unlocks(), &header_hash);
        let open = |store: Arc<dyn Backend>, revisions| async move {
            let revisions = match revisions {
                Some(revisions) => revisions,
                None => read_revisions(store.as_ref()).await?,
            };
            open_with_any(&revisions, lease.id, hash, unlocks)
                .await
                .map(|(keys, _)| keys)
        };
        let opened = open(backend, revisions).await;
        let listed = objects
            .copies
            .as_ref()
            .filter(|_| opened.as_ref().is_ok_and(has_newest));
        let keyed_by = listed.map(|copies| copies.listed().into_iter().collect());
        let keys = match (opened, &objects.copies) {
            (Err(_), Some(copies)) => {
                // A damaged revision in one store may hide an intact one in another.
                copies
                    .nearest(names::KEYS, 0, |member| open(member.backend, None))
                    .await?
            }
            (opened, _) => opened?,
        };
        for ignored in &keys.ignored {
            tracing::warn!(vault = %lease.id, object = ignored.name, why = %ignored.why, "ignoring a key revision");
        }
        let profile: Profile = header.profile.parse()?;
        let vault = objects.vault(|backend| Vault::new(lease.id, profile, backend, keys.keyring.clone()));
        let vault = match gateways {
            Some(gateways) => vault.with_piece_source(gateways.pieces(pace(""))),
            None => vault.with_cache(Arc::clone(&self.cache) as _),
        };
        if spare.is_some() {
            // The job reports this, and the verify that follows repairs the originals.
            vault.note_loss("header or keys", &FormatError::Checksum("one of them").into());
        }
        Ok(JobVault {
            url,
            header,
            header_hash,
            keys,
            keyed_by: keyed_by.unwrap_or_default(),
            vault: Arc::new(vault),
            damage: Arc::clone(&lease.damage),
            lists: lease.lists.clone(),
            distrusts_index: Arc::new(lease.integrity.as_ref().is_some_and(|told| told.distrusts_index).into()),
            gateways: gateways.cloned(),
            meter,
            entry,
        })
    }

    /// The worker's directory.
    pub fn worker(&self) -> &Path {
        self.folder.parent().unwrap_or(&self.folder)
    }

    /// The list of this worker's unfinished in-place restores.
    pub fn unfinished(&self) -> UnfinishedDisks {
        UnfinishedDisks::of(self.worker())
    }

    /// Disks whose in-place restore is unfinished. Waits only briefly for disks that do not answer.
    pub async fn unfinished_disks(&self) -> Vec<v1::UnfinishedDisk> {
        self.looks.disks(self.unfinished()).await
    }

    /// The directory for marks that do not fit into memory.
    pub fn spill_folder(&self) -> PathBuf {
        self.folder.with_file_name("marks")
    }

    pub fn grain_cache(&self) -> PathBuf {
        self.folder.with_file_name("grains.cache")
    }

    pub fn close_idle(&self, now: Instant) {
        let mut closed = Vec::new();
        lock(&self.entries).retain(|_, entry| {
            // A job is opening it.
            let Ok(mut shared) = entry.index.try_lock() else {
                return true;
            };
            // Jobs have clones of the entry or of its index, in addition to those that are counted here.
            let is_used = Arc::strong_count(entry) > 1
                || shared
                    .open
                    .as_ref()
                    .is_some_and(|(_, index)| Arc::strong_count(index) > 1);
            if is_used {
                shared.idle_since = None;
                return true;
            }
            let since = *shared.idle_since.get_or_insert(now);
            if now.duration_since(since) < IDLE {
                return true;
            }
            closed.extend(shared.open.take());
            false
        });
        if !closed.is_empty() {
            tracing::debug!(count = closed.len(), "closed indexes that no job uses");
            // Closing a database writes to the disk.
            drop(tresor_runtime::spawn_blocking(move || drop(closed)));
        }
    }
}

/// Whether the opened key revision is the newest. ◆ A newer one may be damaged in the store that was read, and other stores may need it.
fn has_newest(keys: &OpenedKeys) -> bool {
    let number = |name: &str| names::parse_key_revision(name).map(|(number, _)| number);
    let opened = number(&keys.revision.object_name());
    keys.ignored.iter().all(|ignored| number(&ignored.name) < opened)
}

fn check_vault(lease: &LeaseVault, header: &Header, url: String) -> Result<(), JobError> {
    match header.vault == lease.id {
        true => Ok(()),
        false => Err(JobError::OtherVault {
            url,
            expected: lease.id.to_string(),
            found: header.vault.to_string(),
        }),
    }
}

/// Reads the header from one of several stores, and checks it against the log's hash.
async fn whole_header(
    backend: Arc<dyn Backend>,
    url: &str,
    expected: Option<ObjectHash>,
) -> tresor_storage::Result<(Header, ObjectHash)> {
    let (header, hash) = open_header(backend.as_ref(), url).await?;
    match expected.filter(|expected| *expected != hash) {
        Some(expected) => Err(FormatError::Mismatch("BLAKE3 hash of the header", hex(&expected), hex(&hash)).into()),
        None => Ok((header, hash)),
    }
}
