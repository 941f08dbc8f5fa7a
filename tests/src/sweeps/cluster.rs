//! A cluster that holds a vault: its log, its worker, and the backups that this makes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use tokio_util::task::AbortOnDropHandle;
use tresor_coordinator::state::command::{
    Command, CommittedPoint, Completion, DiskSpec, FIRST_STORE, ItemSpec, JobSpec, Outcome, VaultClaim, VaultOrigin,
    VaultSpec, VerifyOutcome, Work, WorkerCapabilities, WorkerSpec,
};
use tresor_coordinator::state::entry::Actor;
use tresor_coordinator::state::work::{BackupJob, VerifyJob};
use tresor_coordinator::state::{Reply, State};
use tresor_coordinator::view::catalogue::Encoder;
use tresor_coordinator::view::convert;
use tresor_storage::batches::testing::LocalFleet;
use tresor_storage::catalogue::{Catalogue, SoftDeletion};
use tresor_storage::ids::ListId;
use tresor_storage::index::{ChunkIndex, MemoryIndex};
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::claim::{self, ListedClaim};
use tresor_storage::vault::{Vault, VaultReader, names};
use tresor_storage::verify::{self, Target};
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::ids::{Epoch, ItemId, JobId, PointId, SessionId, WorkerId};
use tresor_vocabulary::level::Level;
use tresor_worker::WorkerError;
use tresor_worker::agent::port;
use tresor_worker::backup::{self, BackupDisk, BackupOutcome, BackupRequest, Changes, Effort, Engine, Steering};
use tresor_worker::control::stores::{can_inherit, check_claims};
use tresor_worker::control::{Commit, Control, ControlError, OpenSession, Session};

use super::faults::Place;
use super::late::{Gate, Late, LateStore};
use super::log::{Log, Refused};
use super::stores::{placed, relying};
use crate::disk::Disk;
use crate::vault::{Stage, assert_same};

/// The life of every worker.
const LIFE: [u8; 16] = [1; 16];
/// The disk of every item.
const DISK: &str = "vda";
/// Indexes of a cluster. Each backup asks one of them.
pub const INDEXES: usize = 2;
/// Work on one thread, so that a story always goes the same way.
pub(super) const EFFORT: Effort = Effort {
    cores: 1,
    compression_level: Some(1),
};

/// The vault, and what was backed up into it. Clusters that take each other's place share it.
pub struct Ground {
    /// The vault.
    pub stage: Stage,
    /// What each point is to contain, also those that never counted.
    pub(super) contents: Mutex<BTreeMap<PointId, (ItemId, Vec<u8>)>>,
    /// Points that counted once, and that nobody gave up.
    promised: Mutex<BTreeSet<PointId>>,
    /// Points that need something of which no whole copy is known.
    pub(super) harmed: Mutex<BTreeSet<PointId>>,
    /// Its stores, by their numbers.
    pub(super) places: Mutex<BTreeMap<u16, Place>>,
}

impl Ground {
    /// Nobody is promised these points any more, because damage was found in what they need.
    pub fn is_harmed(&self, points: impl IntoIterator<Item = PointId>) {
        self.harmed.lock().unwrap().extend(points);
    }

    pub(super) fn is_over(&self, points: impl IntoIterator<Item = PointId>) {
        let mut promised = self.promised.lock().unwrap();
        for point in points {
            promised.remove(&point);
        }
    }

    pub(super) async fn manifest(
        &self,
        vault: &Vault,
        item: ItemId,
        point: PointId,
    ) -> tresor_storage::Result<Manifest> {
        let name = names::point(item, point);
        let bytes = vault.backend.read(&name, 16 << 20).await?;
        Manifest::open(&vault.keyring, &vault.ids, vault.profile, vault.id, &name, &bytes)
    }

    /// Restores a point and compares.
    ///
    /// # Errors
    /// Why it cannot be restored.
    ///
    /// # Panics
    /// If it restores to something else.
    pub async fn restores(&self, reader: &Arc<VaultReader>, item: ItemId, point: PointId) -> Result<(), String> {
        let manifest = self.manifest(reader.vault(), item, point).await;
        let manifest = manifest.map_err(|error| format!("{error:?}"))?;
        let restored = Box::pin(self.stage.restore(reader, &manifest, DISK)).await;
        let (sink, outcome) = restored.map_err(|error| format!("{error:?}"))?;
        // Such a disk is not finished.
        if let Some(damage) = outcome.damage.first() {
            return Err(format!("it is damaged at {}: {}", damage.offset, damage.why));
        }
        let contents = self.contents.lock().unwrap();
        assert_same(&sink.bytes(), &contents[&point].1, &format!("point {point}"));
        Ok(())
    }
}

/// How a backup goes.
#[derive(Debug, Clone, Copy, Default)]
pub struct How {
    /// The index that it asks.
    pub index: usize,
    /// What its store hears late.
    pub late: Option<Late>,
}

/// A worker's right to do a job.
#[derive(Debug, Clone, Copy)]
pub(super) struct Lease {
    pub(super) job: JobId,
    pub(super) epoch: Epoch,
    pub(super) session: Session,
}

/// A cluster that holds the vault, or held it once.
pub struct Cluster {
    /// What all holders of the vault share.
    pub ground: Arc<Ground>,
    /// Its log.
    pub log: Log,
    /// Its claim on the vault.
    pub claim: ListedClaim,
    /// Its indexes.
    pub indexes: [Arc<MemoryIndex>; INDEXES],
    pub(super) worker: WorkerId,
    pub(super) is_divided: std::sync::atomic::AtomicBool,
    /// The helpers of each divided job.
    pub(super) fleets: Mutex<Vec<Arc<LocalFleet>>>,
}

impl Cluster {
    /// Makes a vault, and the cluster that holds it.
    pub async fn new() -> Arc<Self> {
        Self::of_format(1).await
    }

    /// As [`Self::new`], with a vault of this format.
    pub async fn of_format(format: u64) -> Arc<Self> {
        let stage = Stage::of_format(format).await;
        let made = claim::holder(stage.vault.backend.as_ref(), stage.id()).await.unwrap();
        let first = Place::new(stage.memory.clone());
        let ground = Arc::new(Ground {
            stage,
            contents: Mutex::default(),
            promised: Mutex::default(),
            harmed: Mutex::default(),
            places: Mutex::new(BTreeMap::from([(FIRST_STORE, first)])),
        });
        let (cluster, job) = Self::with(ground, made.unwrap().0, VaultOrigin::Make);
        cluster
            .ends(cluster.leases(job).unwrap(), Outcome::Claimed(cluster.logged_claim()))
            .unwrap();
        Arc::new(cluster)
    }

    /// A new cluster that has yet to hear the end of the job that claims the vault.
    pub(super) fn with(ground: Arc<Ground>, claim: ListedClaim, origin: VaultOrigin) -> (Self, JobId) {
        let log = Log::new();
        let added = log.makes(Command::AddWorker(WorkerSpec {
            name: String::from("w1"),
            token: None,
        }));
        let worker = WorkerId(added.unwrap());
        log.does(Command::Register {
            worker,
            life: LIFE,
            facts: WorkerCapabilities {
                host: String::from("w1"),
                version: String::from("0.1.0"),
                permits: 64,
                ..WorkerCapabilities::default()
            },
            kept_life: None,
        });
        let job = log.makes(Command::AddVault(VaultSpec {
            vault: ground.stage.id(),
            name: String::from("main"),
            url: String::from("memory://stage"),
            region: String::new(),
            profile: String::new(),
            origin,
            key: b"wrapped".to_vec(),
        }));
        let cluster = Self {
            ground,
            log,
            claim,
            indexes: std::array::from_fn(|_| Arc::default()),
            worker,
            is_divided: false.into(),
            fleets: Mutex::default(),
        };
        (cluster, JobId(job.unwrap()))
    }

    /// The claim as the log has it.
    pub(super) fn logged_claim(&self) -> VaultClaim {
        VaultClaim {
            n: self.claim.number,
            cluster: self.claim.cluster.0,
            header: [3; 32],
        }
    }

    /// What a catalogue says now, apart from the rows that only a recovered cluster reads.
    pub(super) fn catalogue(&self, list: Option<ListId>) -> Catalogue {
        let encoded = self.log.read(|state| {
            let mut encoder = Encoder::new(self.ground.stage.id());
            while !encoder.step(state) {}
            encoder.finish(state, 0).unwrap()
        });
        let hidden = encoded.hidden.iter().map(|hidden| {
            (
                hidden.point,
                SoftDeletion {
                    item: hidden.item,
                    removed_at: hidden.hidden.to_string(),
                },
            )
        });
        Catalogue {
            hidden: hidden.collect(),
            held: encoded
                .held
                .iter()
                .map(|held| (held.point, held.reason.to_string()))
                .collect(),
            damage: encoded.damage.to_bytes().into(),
            protections: encoded.protections.into_iter().map(Into::into).collect(),
            list,
            ..Catalogue::default()
        }
    }

    /// Protects a machine with one disk.
    pub fn protects(&self) -> ItemId {
        let item = ItemId::random();
        let spec = ItemSpec {
            name: format!("machine {item}"),
            vault: self.ground.stage.id(),
            policy: None,
            host: String::new(),
            worker_labels: BTreeMap::new(),
            labels: BTreeMap::new(),
            disks: vec![DiskSpec {
                name: DISK.to_owned(),
                path: format!("/srv/{item}"),
                format: String::new(),
            }],
            allow_live: false,
            allow_backing: false,
        };
        self.log.does(Command::Protect { item, spec, also: true });
        item
    }

    /// Queues a job and gives it to the worker.
    pub(super) fn begins_job(&self, work: Work) -> Result<Lease, Refused> {
        let spec = JobSpec::at_once(self.ground.stage.id(), work, self.log.now());
        self.leases(JobId(self.log.makes(Command::Enqueue(spec))?))
    }

    pub(super) fn leases(&self, job: JobId) -> Result<Lease, Refused> {
        let (worker, life) = (self.worker, LIFE);
        let reply = self.log.asks(Actor::Cluster, Command::Lease { job, worker, life })?;
        let Reply::Leased { epoch, session } = reply else {
            panic!("no lease: {reply:?}");
        };
        let start_epoch = self
            .log
            .read(|state| state.sessions().get(&session).unwrap().start_epoch);
        Ok(Lease {
            job,
            epoch,
            session: Session {
                cluster: self.claim.cluster,
                session,
                start_epoch,
            },
        })
    }

    /// The worker has done a job.
    pub(super) fn ends(&self, lease: Lease, outcome: Outcome) -> Result<Reply, Refused> {
        let completion = Completion {
            job: lease.job,
            epoch: lease.epoch,
            session: lease.session.session,
            outcome,
        };
        self.log.asks(Actor::Worker(self.worker), Command::Complete(completion))
    }

    /// Nobody has heard of the worker for too long.
    pub(super) fn runs_out(&self, job: JobId, epoch: Epoch) {
        let retry_at = None;
        // It may be over already.
        let _ = self
            .log
            .asks(Actor::Cluster, Command::ExpireLease { job, epoch, retry_at });
    }

    /// The worker starts again, and all its leases run out.
    pub fn restarts(&self) {
        let leases = |state: &State| {
            let jobs = state.leases();
            let leases = jobs.filter_map(|job| Some((job, state.jobs().get(&job)?.running()?.epoch)));
            leases.collect::<Vec<_>>()
        };
        for (job, epoch) in self.log.read(leases) {
            self.runs_out(job, epoch);
        }
    }

    /// Begins to back a disk up.
    ///
    /// # Errors
    /// If the log gives no lease.
    pub async fn begins(self: &Arc<Self>, item: ItemId, disk: &Disk, how: How) -> Result<Backup, Refused> {
        let lease = self.begins_job(Work::Backup(BackupJob { item, keep_until: None }))?;
        let point = PointId::random();
        let contents = (item, disk.bytes.clone());
        self.ground.contents.lock().unwrap().insert(point, contents);

        let memory = self.ground.stage.memory.clone();
        let store = how.late.map(|late| Arc::new(LateStore::new(memory, late)));
        let received = self.received(lease);
        let port::Work::Backup(work) = received.work else {
            panic!("the lease is for other work: {:?}", received.work);
        };
        let vault = self.vault_for(store.as_ref(), &received.vault);
        let index = relying(&vault, Arc::clone(&self.indexes[how.index]) as _);
        let parent = match work.parent {
            // A parent that cannot be read is no parent.
            Some((parent, _)) => self.ground.manifest(&vault, item, parent).await.ok(),
            None => None,
        };
        let parent = match parent {
            Some(parent) if can_inherit(&vault, &parent).await => Some(parent),
            _ => None,
        };
        let commit = Arc::new(Gate::new(false));
        let engine = Engine {
            reader: Arc::new(VaultReader::new(Arc::clone(&vault), Some(Arc::clone(&index)))),
            vault: Arc::clone(&vault),
            index,
            control: Arc::new(LeaseControl {
                cluster: Arc::clone(self),
                vault,
                lease,
                findings: received.findings,
                commit: Arc::clone(&commit),
            }),
            shares: None,
            helpers: Vec::new(),
            damage: received.vault.damage,
            grain_cache: self.ground.stage.grain_cache(),
        };
        let request = BackupRequest {
            point,
            item,
            item_name: self.log.read(|state| convert::item_name(state, item)),
            disks: vec![BackupDisk {
                name: DISK.to_owned(),
                source: disk.source(),
                changes: Changes::Unknown,
                follows: None,
                sector_size: None,
            }],
            files: Vec::new(),
            parent,
            time: self.log.now().to_string(),
            keep_until: None,
            consistency: Consistency::Crash,
            consistency_reason: String::new(),
            allow_live: false,
            effort: EFFORT,
            when_read: None,
            lineage: Default::default(),
        };
        let task = tokio::spawn(async move { Box::pin(backup::run(&engine, request, Steering::default())).await });
        Ok(Backup {
            cluster: Arc::clone(self),
            point,
            lease,
            commit,
            store,
            task: AbortOnDropHandle::new(task),
        })
    }

    /// Begins to back a disk up. Returns when only the commit is missing.
    ///
    /// # Panics
    /// If the backup does not come so far.
    pub async fn nearly_backs_up(self: &Arc<Self>, item: ItemId, disk: &Disk, how: How) -> Backup {
        let mut backup = self.begins(item, disk, how).await.unwrap();
        backup.is_ready().await.unwrap();
        backup
    }

    /// Backs a disk up.
    ///
    /// # Panics
    /// If there is no point.
    pub async fn backs_up(self: &Arc<Self>, item: ItemId, disk: &Disk, how: How) -> PointId {
        let backup = self.nearly_backs_up(item, disk, how).await;
        backup.goes_on().await.unwrap()
    }

    /// Leaves the data of a disk in the vault, and no point that needs them.
    pub async fn leaves_garbage(self: &Arc<Self>, disk: &Disk) {
        let backup = self.nearly_backs_up(self.protects(), disk, How::default()).await;
        backup.runs_out();
        backup.goes_on().await.unwrap_err();
    }

    /// A verify of the whole vault ends, and says what it found.
    ///
    /// # Panics
    /// If the log refuses it.
    pub fn verifies(&self, found: VerifyOutcome) {
        let work = Work::Verify(VerifyJob {
            point: None,
            level: Level::All.word().to_owned(),
        });
        self.ends(self.begins_job(work).unwrap(), Outcome::Examined(found))
            .unwrap();
    }

    /// What is wrong with the vault, as far as reading all of it tells.
    ///
    /// # Panics
    /// If it cannot be read.
    pub async fn finds(&self) -> Vec<String> {
        let index: Arc<dyn ChunkIndex> = Arc::clone(&self.indexes[0]) as _;
        let target = Target::opened(Arc::clone(&self.ground.stage.vault), Some(index));
        let (options, progress) = (verify::Options::default(), verify::Progress::default());
        let report = Box::pin(verify::run(&target, Level::All, &options, &progress))
            .await
            .unwrap();
        report.findings.iter().map(|finding| format!("{finding:?}")).collect()
    }

    /// The first point that the store and the keys alone do not restore, and why.
    pub async fn loses(&self) -> Option<String> {
        first_of(self.broken(false).await)
    }

    /// The first point that even the first index does not help to restore, and why.
    pub async fn loses_with_index(&self) -> Option<String> {
        first_of(self.broken(true).await)
    }

    /// Points that the log has, removed ones among them.
    pub fn points(&self) -> BTreeSet<PointId> {
        self.log.read(|state| originals(state).collect())
    }

    /// Nobody is promised any more what the log gave up.
    pub(super) fn gives_up(&self) {
        let given_up = |state: &State| state.given_up().iter().map(|(point, _)| *point).collect::<Vec<_>>();
        self.ground.is_over(self.log.read(given_up));
    }

    /// Points that the store and the keys do not restore, with the first index or without, and why.
    pub async fn broken(&self, with_index: bool) -> BTreeMap<PointId, String> {
        let index: Arc<dyn ChunkIndex> = Arc::clone(&self.indexes[0]) as _;
        let vault = Arc::clone(&self.ground.stage.vault);
        let reader = VaultReader::new(vault, with_index.then_some(index)).without_search();
        self.broken_for(&Arc::new(reader)).await
    }

    /// Points that a reader does not restore, and why.
    pub(super) async fn broken_for(&self, reader: &Arc<VaultReader>) -> BTreeMap<PointId, String> {
        self.gives_up();
        // The log may have fallen back behind a point. The point counts all the same.
        let points = &self.points() | &*self.ground.promised.lock().unwrap();
        let points = &points - &*self.ground.harmed.lock().unwrap();
        let mut broken = BTreeMap::new();
        for point in points {
            let (item, _) = self.ground.contents.lock().unwrap()[&point];
            if let Err(why) = self.ground.restores(reader, item, point).await {
                broken.insert(point, why);
            }
        }
        broken
    }
}

pub(super) fn first_of(broken: BTreeMap<PointId, String>) -> Option<String> {
    let first = broken.into_iter().next();
    first.map(|(point, why)| format!("point {point} is lost: {why}"))
}

/// A backup that a worker makes.
pub struct Backup {
    cluster: Arc<Cluster>,
    /// The point that it is about to make.
    pub point: PointId,
    lease: Lease,
    commit: Arc<Gate>,
    store: Option<Arc<LateStore>>,
    task: AbortOnDropHandle<Result<BackupOutcome, WorkerError>>,
}

impl Backup {
    /// Waits until it cannot go on by itself: its store hears something late, or the log is to be asked.
    ///
    /// # Errors
    /// If it ends before that.
    pub async fn stops(&mut self) -> Result<(), String> {
        let Self {
            store, commit, task, ..
        } = self;
        let is_late = async {
            match store {
                Some(store) => store.gate.is_reached().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = is_late => Ok(()),
            () = commit.is_reached() => Ok(()),
            ended = task => Err(format!("{ended:?}")),
        }
    }

    /// Waits until its manifest is in the store, and the log is to be asked.
    ///
    /// # Errors
    /// If it ends before that.
    pub async fn is_ready(&mut self) -> Result<(), String> {
        tokio::select! {
            () = self.commit.is_reached() => Ok(()),
            ended = &mut self.task => Err(format!("{ended:?}")),
        }
    }

    /// Its store hears what was late.
    pub fn arrives(&self) {
        if let Some(store) = &self.store {
            store.gate.open();
        }
    }

    /// Its lease runs out, unless it is over already. The worker does not hear of it yet.
    pub fn runs_out(&self) {
        self.cluster.runs_out(self.lease.job, self.lease.epoch);
    }

    /// The worker asks the log, and hears whether the point counts.
    ///
    /// # Errors
    /// If it does not.
    ///
    /// # Panics
    /// If the worker panics.
    pub async fn goes_on(self) -> Result<PointId, String> {
        self.commit.open();
        match self.task.await.unwrap() {
            Ok(_) => Ok(self.point),
            Err(error) => Err(self.cluster.hears_of_failure(self.lease, &error)),
        }
    }
}

/// What a backup asks under its lease.
struct LeaseControl {
    cluster: Arc<Cluster>,
    vault: Arc<Vault>,
    lease: Lease,
    findings: u64,
    /// Where it waits before it asks whether its point counts.
    commit: Arc<Gate>,
}

#[async_trait]
impl Control for LeaseControl {
    async fn open_session(&self, _: OpenSession) -> Result<Session, ControlError> {
        self.cluster.looks_for_newest(&self.vault).await?;
        Ok(self.lease.session)
    }

    async fn commit(&self, commit: Commit) -> Result<(), ControlError> {
        self.commit.pass().await;
        let cluster = &self.cluster;
        let standing = check_claims(&self.vault, cluster.claim).await;
        // Nobody here may delete what the taker may count on.
        standing.map_err(|error| ControlError::Left {
            holder: error.to_string(),
            since: String::new(),
        })?;
        let made = CommittedPoint {
            point: commit.point,
            time: cluster.log.now(),
            manifest: commit.manifest_hash,
            consistency: commit.consistency,
            slots: Vec::new(),
            slot_map: 0,
            slots_missing: Vec::new(),
            findings_seen: self.findings,
            counts: commit.counts,
        };
        match cluster.ends(self.lease, placed(&self.vault, Outcome::Backup(made))) {
            Ok(_) => {
                cluster.ground.promised.lock().unwrap().insert(commit.point);
                Ok(())
            }
            Err(refused) => Err(refused.into()),
        }
    }

    async fn has(&self, point: PointId) -> Result<bool, ControlError> {
        Ok(self.cluster.log.read(|state| state.points().contains(&point)))
    }

    async fn pins(&self) -> Vec<PointId> {
        let session = self.lease.session.session;
        let pins = |state: &State| state.sessions().get(&session).map(|row| row.pins.clone());
        self.cluster.log.read(pins).unwrap_or_default()
    }

    /// The log closes it with the end of the lease.
    async fn close_session(&self, _: SessionId) {}
}

impl From<Refused> for ControlError {
    fn from(refused: Refused) -> Self {
        Self::Refused {
            kind: refused.kind,
            why: refused.why,
            hint: String::new(),
        }
    }
}

/// The points of the simulated vault. Backup copies are in another one.
pub(super) fn originals(state: &State) -> impl Iterator<Item = PointId> + Clone + '_ {
    let points = state
        .points()
        .iter()
        .filter(|(_, row)| state.copy_link(row.item).is_none());
    points.map(|(point, _)| *point)
}
