//! A locked store of a simulated cluster, and an intruder who has its credentials.
//!
//! The bucket mirrors the store: each put becomes a version, and each deletion a marker. The schedule, leases and rounds are the real ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use jiff::{SignedDuration, Timestamp};
use tresor_coordinator::lead::{checks, presence::Presence};
use tresor_coordinator::state::command::{Command, JobSpec, Outcome, Work};
use tresor_coordinator::state::entry::Time;
use tresor_coordinator::state::locks::{LockResult, LockTask};
use tresor_coordinator::state::work::LocksJob;
use tresor_proto::v1;
use tresor_storage::backend::{Lock, Versions as _};
use tresor_storage::batches::testing::HelperFn;
use tresor_storage::locks::{AsOf, Prover, Round};
use tresor_storage::vault::{Vault, VaultReader, names};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::ids::{ItemId, PointId};
use tresor_vocabulary::lock::{LockPolicy, StoreTime};
use tresor_worker::agent::port::{self, sweep::ItemShare};
use tresor_worker::locks;

use super::bucket::Bucket;
use super::cluster::Cluster;
use super::cycle::points_of;

/// The lock period.
pub const PERIOD_DAYS: i64 = 3;

/// The store's clock is a century ahead of all others.
const AHEAD: SignedDuration = SignedDuration::from_hours(24 * 36_500);

/// A store with its versions.
pub struct Locked {
    /// The cluster that holds the vault.
    pub cluster: Arc<Cluster>,
    /// Whether rounds can open the vault.
    pub has_key: bool,
    /// The report of the last job that succeeded.
    pub report: v1::LocksReport,
    store: u16,
    bucket: Arc<Bucket>,
    mirrored: BTreeMap<String, Bytes>,
    /// How far the store's clock is ahead of the cluster's.
    ahead: SignedDuration,
}

impl Locked {
    /// Locks a store if its probe passes, but runs no round.
    pub async fn new(cluster: &Arc<Cluster>, store: u16, ignores_locks: bool) -> Self {
        let mut this = Self {
            ahead: AHEAD,
            ..Self::unlocked(cluster, store)
        };
        this.bucket.contents().ignores_locks = ignores_locks;
        let _ = this.locks().await;
        this
    }

    /// A store with versions, the cluster's clock and no locks yet.
    pub fn unlocked(cluster: &Arc<Cluster>, store: u16) -> Self {
        Self {
            cluster: Arc::clone(cluster),
            has_key: true,
            report: Default::default(),
            store,
            bucket: Arc::default(),
            mirrored: BTreeMap::new(),
            ahead: SignedDuration::ZERO,
        }
    }

    /// Probes the store, and sets its lock period.
    pub async fn locks(&mut self) -> Result<(), String> {
        let policy = LockPolicy {
            period: PERIOD_DAYS * 86_400,
            is_governance: false,
        };
        self.runs(LockTask::Probe(policy)).await?;
        let (vault, store, policy) = (self.cluster.ground.stage.id(), self.store, Some(policy));
        self.cluster.log.does(Command::SetLock { vault, store, policy });
        Ok(())
    }

    /// Brings the store's changes to the bucket, from workers that lock their puts or from others.
    pub fn mirrors(&mut self, locks: bool) {
        let (mut contents, objects) = (self.bucket.contents(), self.cluster.ground.objects(self.store));
        let vault = self.cluster.ground.stage.id();
        let policy = self
            .cluster
            .log
            .read(|state| state.store_locks(vault, self.store)?.policy)
            .filter(|_| locks);
        contents.now = StoreTime(self.cluster.log.now().timestamp() + self.ahead);
        for name in self.mirrored.keys().filter(|name| !objects.contains_key(*name)) {
            contents.add(name, None, None);
        }
        for (name, bytes) in objects
            .iter()
            .filter(|(name, bytes)| self.mirrored.get(*name) != Some(bytes))
        {
            contents.add(name, Some(bytes.clone()), policy);
        }
        self.mirrored = objects;
    }

    fn keys(&self) -> String {
        self.mirrored
            .keys()
            .rfind(|name| name.starts_with(names::KEYS))
            .unwrap()
            .clone()
    }

    fn survivors(&self) -> Vault {
        self.cluster
            .ground
            .stage
            .vault
            .in_store(Arc::new(AsOf::new(self.bucket.clone(), StoreTime::MAX)))
    }

    /// Runs the batches of a round.
    fn helper(&self, lease: &port::LeaseVault, work: &v1::LocksWork) -> HelperFn {
        let vault = Arc::clone(&self.cluster.ground.stage.vault);
        let (known, has_key) = (
            (self.bucket.clone(), lease.clone(), work.clone(), (vault, self.keys())),
            self.has_key,
        );
        Box::new(move |task| {
            let (store, lease, work, vault) = known.clone();
            Box::pin(async move {
                let needs = locks::needs_in(store.clone(), &lease, &work, vault, &[]).await;
                let round = Round {
                    vault: lease.id,
                    policy: lease.locks.get(&work.url).copied(),
                    needs: needs.ok().filter(|_| has_key),
                    began: store.now().await.ok()?,
                    store,
                };
                round.run_batch(task).await.ok()
            })
        })
    }

    /// Runs a job.
    pub async fn runs(&mut self, task: LockTask) -> Result<(), String> {
        self.mirrors(true);
        let (cluster, vault) = (&self.cluster, &self.cluster.ground.stage.vault);
        let lease = cluster
            .begins_job(Work::Locks(LocksJob {
                store: self.store,
                task,
            }))
            .map_err(|refused| refused.why)?;
        let (told, points) = (
            cluster.received(lease),
            cluster
                .log
                .read(|state| points_of(state, ItemShare { number: 0, parts: 0 }, None)),
        );
        let port::Work::Plain(v1::lease::Work::Locks(work)) = &told.work else {
            panic!("{told:?}")
        };
        let needs = locks::needs_in(
            self.bucket.clone(),
            &told.vault,
            work,
            (Arc::clone(vault), self.keys()),
            &points,
        )
        .await
        .ok()
        .filter(|_| self.has_key);
        let (began, policy) = (
            self.bucket.now().await.unwrap(),
            told.vault.locks.get(&work.url).copied(),
        );
        let divider = cluster.divider(lease, self.helper(&told.vault, work));
        let report = locks::maintain_divided(
            &Round {
                store: self.bucket.clone(),
                vault: vault.id,
                policy,
                needs,
                began,
            },
            work,
            divider,
        )
        .await;
        self.report = report
            .map_err(|error| chain(&error))
            .inspect_err(|_| cluster.runs_out(lease.job, lease.epoch))?;
        if matches!(task, LockTask::Lock(..) | LockTask::Prove(_) | LockTask::Repair) {
            self.report.points = self.proof(task).await;
        }
        if let Some(observation) = cluster.log.read(|state| state.judge_proof(lease.job, &self.report)) {
            cluster.log.does(Command::Observe(observation));
        }
        let result = LockResult {
            until: Time(self.report.until * 1000),
            header_until: Time(self.report.header_until * 1000),
            foreign: self.report.foreign,
            is_keyed: self.report.keyed,
            ..Default::default()
        };
        cluster
            .ends(lease, Outcome::Locks(Default::default(), result))
            .map(drop)
            .map_err(|refused| refused.why)
    }

    /// Reads the locks of the points that a task is about. For the task `Lock`, it first extends them.
    async fn proof(&self, task: LockTask) -> Vec<v1::PointLock> {
        let (only, wanted) = match task {
            LockTask::Lock(point, until) => (
                Some(point),
                Some(Lock {
                    until: StoreTime(until.timestamp()),
                    is_governance: false,
                }),
            ),
            _ => (None, None),
        };
        let vault = self.cluster.ground.stage.id();
        let points = self.cluster.log.read(|state| {
            let is_meant = |point: &PointId| {
                only.is_none_or(|only| only == *point) && state.is_whole_in(vault, self.store, *point)
            };
            state
                .points()
                .iter()
                .filter(|(point, row)| is_meant(point) && state.copy_link(row.item).is_none())
                .map(|(point, row)| (row.item, *point))
                .collect()
        });
        let here = self
            .cluster
            .ground
            .stage
            .vault
            .in_store(self.cluster.ground.backend(self.store));
        let mut prover = Prover::new(self.bucket.clone(), self.keys(), wanted);
        locks::prove(&mut prover, &here, points, &std::env::temp_dir())
            .await
            .unwrap()
    }

    /// Brings the objects that a repair has undeleted in the bucket back to the store.
    pub fn shows_repairs(&mut self) {
        let (memory, contents) = (self.cluster.ground.memory(self.store), self.bucket.contents());
        let mut before = "";
        for (version, bytes, _) in contents.versions.values() {
            let is_current = std::mem::replace(&mut before, &version.name) != version.name && !version.is_marker;
            if is_current && names::is_known(&version.name) && !self.mirrored.contains_key(&version.name) {
                memory.replace(&version.name, bytes.clone());
                self.mirrored.insert(version.name.clone(), bytes.clone());
            }
        }
    }

    /// In a copy of the bucket, an intruder deletes every version whose lock ends before `until`. Returns why the point does not restore then.
    pub async fn loses_before(&self, (item, point): (ItemId, PointId), until: Timestamp) -> Option<String> {
        let copy = Arc::new(Bucket::default());
        *copy.contents() = self.bucket.contents().clone();
        copy.contents()
            .versions
            .retain(|_, (.., lock)| lock.is_some_and(|lock| lock.until.as_second() >= until.as_second()));
        let survivors = self
            .cluster
            .ground
            .stage
            .vault
            .in_store(Arc::new(AsOf::new(copy, StoreTime::MAX)));
        let reader = Arc::new(VaultReader::new(Arc::new(survivors), None).without_search());
        self.cluster.ground.restores(&reader, item, point).await.err()
    }

    /// Lets days pass, with the rounds that the leader schedules.
    pub async fn waits(&mut self, days: i64) {
        self.mirrors(true);
        for _ in 0..days * 2 {
            self.cluster.log.passes(12 * 3600 * 1000);
            let now = self.cluster.log.now();
            for command in self
                .cluster
                .log
                .read(|state| checks::due(state, &mut Presence::default(), now))
            {
                if let Command::Enqueue(JobSpec {
                    work: Work::Locks(job), ..
                }) = command
                {
                    let _ = Box::pin(self.runs(job.task)).await;
                }
            }
        }
    }

    /// The intruder overwrites or deletes all objects below a prefix.
    pub fn suffers(&mut self, prefix: &str, overwrites: bool) {
        self.mirrors(true);
        for name in self.mirrored.keys().filter(|name| name.starts_with(prefix)) {
            self.bucket
                .contents()
                .add(name, overwrites.then(|| Bytes::from_static(b"pay")), None);
        }
    }

    /// The versions of an object get a longer lock, as for a point, and a repair then writes the object again.
    pub fn repairs_object_locked_for(&self, name: &str, days: i64) {
        let mut contents = self.bucket.contents();
        let until = contents.now.plus_seconds(days * 86_400);
        let versions = contents.versions.values_mut();
        for (_, _, lock) in versions.filter(|(version, ..)| version.name == name) {
            *lock = lock.map(|lock| Lock { until, ..lock });
        }
        contents.add(name, Some(self.mirrored[name].clone()), None);
    }

    /// A bit flips in the byte at `offset` of an object, and a repair then writes the object again.
    pub fn repairs_flipped_bit(&self, name: &str, offset: usize) {
        let mut contents = self.bucket.contents();
        let mut damaged = self.mirrored[name].to_vec();
        damaged[offset] ^= 1;
        let versions = contents.versions.values_mut();
        for (_, bytes, _) in versions.filter(|(version, ..)| version.name == name) {
            *bytes = damaged.clone().into();
        }
        contents.add(name, Some(self.mirrored[name].clone()), None);
    }

    /// The locks of an object's versions.
    pub fn locks_of(&self, name: &str) -> Vec<Option<Lock>> {
        let contents = self.bucket.contents();
        let versions = contents.versions.values().filter(|(version, ..)| version.name == name);
        versions.map(|(_, _, lock)| *lock).collect()
    }

    /// The workers lose the permission to extend locks.
    pub fn denies_extensions(&self) {
        self.bucket.contents().denies_extensions = true;
    }

    /// Takes the number of extensions of each object.
    pub fn extensions(&self) -> BTreeMap<String, u32> {
        std::mem::take(&mut self.bucket.contents().extensions)
    }

    /// The points that the log calls immutable, each with its date.
    pub fn promised(&self) -> Vec<(ItemId, PointId, Timestamp)> {
        let vault = self.cluster.ground.stage.id();
        self.cluster.log.read(|state| {
            let until = |point| {
                Some(
                    state
                        .immutable_until(vault, point)
                        .find(|(store, _)| *store == self.store)?
                        .1
                        .timestamp(),
                )
            };
            state
                .points()
                .iter()
                .filter(|(_, row)| state.copy_link(row.item).is_none())
                .filter_map(|(id, row)| Some((row.item, *id, until(*id)?)))
                .collect()
        })
    }

    /// Checks that the locks in the bucket last as long as the log says.
    pub async fn proves(&mut self) {
        self.mirrors(true);
        let mut prover = Prover::new(self.bucket.clone(), self.keys(), None);
        for (item, point, until) in self.promised() {
            let proven = locks::prove(
                &mut prover,
                &self.survivors(),
                vec![(item, point)],
                &std::env::temp_dir(),
            )
            .await
            .unwrap();
            assert!(proven[0].until >= until.as_second(), "{proven:?}");
        }
    }

    /// The intruder stops all rounds, waits for the lock period, and destroys all that he can. Returns a promised point that is lost.
    pub async fn loses(&mut self) -> Option<String> {
        self.mirrors(true);
        let (now, vault) = (self.cluster.log.now(), self.cluster.ground.stage.id());
        // Operators know of locks that have fallen behind, so those promise nothing.
        let is_fresh = self.cluster.log.read(|state| {
            state.store_locks(vault, self.store).is_some_and(|row| {
                row.shares
                    .iter()
                    .flatten()
                    .all(|share| now.since(share.at) < 8 * 86_400_000)
            })
        });
        let end = now.plus(PERIOD_DAYS * 86_400_000).timestamp() + self.ahead;
        self.bucket
            .contents()
            .versions
            .retain(|_, (.., lock)| lock.is_some_and(|lock| lock.until.0 > end));
        self.suffers("", true);
        self.suffers("", false);
        let reader = Arc::new(VaultReader::new(Arc::new(self.survivors()), None).without_search());
        for (item, point, _) in self.promised().into_iter().filter(|_| is_fresh) {
            if let Err(why) = self.cluster.ground.restores(&reader, item, point).await {
                return Some(why);
            }
        }
        None
    }
}
