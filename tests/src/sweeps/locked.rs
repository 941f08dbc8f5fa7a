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
use tresor_storage::backend::Versions as _;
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
}

impl Locked {
    /// Locks a store if its probe passes, but runs no round.
    pub async fn new(cluster: &Arc<Cluster>, store: u16, ignores_locks: bool) -> Self {
        let mut this = Self {
            cluster: Arc::clone(cluster),
            has_key: true,
            report: Default::default(),
            store,
            bucket: Arc::default(),
            mirrored: BTreeMap::new(),
        };
        this.bucket.contents().ignores_locks = ignores_locks;
        let policy = LockPolicy {
            period: PERIOD_DAYS * 86_400,
            is_governance: false,
        };
        if this.runs(LockTask::Probe(policy)).await.is_ok() {
            let policy = Some(policy);
            cluster.log.does(Command::SetLock {
                vault: cluster.ground.stage.id(),
                store,
                policy,
            });
        }
        this
    }

    /// Brings the store's changes to the bucket, from workers that lock their puts or from others.
    pub fn mirrors(&mut self, locks: bool) {
        let (mut contents, objects) = (self.bucket.contents(), self.cluster.ground.objects(self.store));
        let policy = self.cluster.vault_now().locks.into_values().next().filter(|_| locks);
        contents.now = StoreTime(self.cluster.log.now().timestamp() + AHEAD);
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
        let needs = locks::needs(&told.vault, work, Arc::clone(vault), self.keys(), &points)
            .await
            .ok()
            .filter(|_| self.has_key);
        let (began, policy) = (
            self.bucket.now().await.unwrap(),
            told.vault.locks.get(&work.url).copied(),
        );
        let report = locks::maintain(
            &Round {
                store: self.bucket.clone(),
                vault: vault.id,
                policy,
                needs,
                began,
            },
            work,
        )
        .await;
        self.report = report
            .map_err(|error| chain(&error))
            .inspect_err(|_| cluster.runs_out(lease.job, lease.epoch))?;
        let result = LockResult {
            until: Time(self.report.until * 1000),
            ..Default::default()
        };
        cluster
            .ends(lease, Outcome::Locks(Default::default(), result))
            .map(drop)
            .map_err(|refused| refused.why)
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
        let end = now.plus(PERIOD_DAYS * 86_400_000).timestamp() + AHEAD;
        self.bucket
            .contents()
            .versions
            .retain(|_, (.., lock)| lock.is_some_and(|lock| lock.until.0 > end));
        self.suffers("", true);
        self.suffers("", false);
        let reader = Arc::new(VaultReader::new(Arc::new(self.survivors()), None));
        for (item, point, _) in self.promised().into_iter().filter(|_| is_fresh) {
            if let Err(why) = self.cluster.ground.restores(&reader, item, point).await {
                return Some(why);
            }
        }
        None
    }
}
