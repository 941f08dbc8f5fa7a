//! A second vault of a cluster, and the worker that copies points into it.

use std::sync::Arc;

use tresor_coordinator::lead::backup_copies;
use tresor_coordinator::lead::plans::Plans;
use tresor_coordinator::lead::presence::Presence;
use tresor_coordinator::state::backup_copies::CopyRule;
use tresor_coordinator::state::command::{
    Command, CommittedPoint, JobSpec, Outcome, VaultOrigin, VaultSpec, VerifyOutcome,
};
use tresor_coordinator::state::extensions::Extension;
use tresor_proto::v1;
use tresor_storage::vault::VaultReader;
use tresor_vocabulary::ids::{ItemId, JobId, PointId, PolicyId};
use tresor_vocabulary::level::Level;
use tresor_worker::WorkerError;
use tresor_worker::agent::port;
use tresor_worker::backup::{self, BackupOutcome, BackupRequest, Steering, point_copy};

use super::cluster::{Cluster, EFFORT, Lease};
use crate::vault::Stage;

/// How an attempt to copy a point ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyAttempt {
    /// The copy is committed.
    Succeeds,
    /// The worker is killed after it has stored the manifest.
    IsKilled,
    /// The target's store does not answer.
    FindsNoStore,
}

/// The vault `far` of a cluster.
pub struct CopyTarget {
    cluster: Arc<Cluster>,
    /// The vault.
    pub stage: Stage,
}

impl CopyTarget {
    /// Creates the vault, and makes a policy copy into it.
    pub async fn new(cluster: &Arc<Cluster>, policy: PolicyId, retention: &str) -> Self {
        let (stage, log) = (Stage::new().await, &cluster.log);
        let job = log.makes(Command::AddVault(VaultSpec {
            vault: stage.id(),
            name: "far".into(),
            url: "memory://far".into(),
            region: String::new(),
            profile: String::new(),
            origin: VaultOrigin::Make,
            key: b"wrapped".to_vec(),
        }));
        let lease = cluster.leases(JobId(job.unwrap())).unwrap();
        cluster.ends(lease, Outcome::Claimed(cluster.logged_claim())).unwrap();
        let spec = log.read(|state| state.policies().get(&policy).unwrap().spec.clone());
        let rule = CopyRule {
            vault: stage.id(),
            retention: retention.into(),
        };
        log.does(
            Command::UpdatePolicy {
                policy,
                version: 0,
                spec,
            }
            .extended(Some(Extension::Copies(Some(rule)))),
        );
        Self {
            cluster: Arc::clone(cluster),
            stage,
        }
    }

    /// Runs the jobs that a new leader finds due, until none is left. Returns the number of committed copies.
    pub async fn copies_due_points(&self, attempt: CopyAttempt) -> usize {
        let (cluster, mut committed) = (&self.cluster, 0);
        loop {
            let (mut plans, now) = (Plans::default(), cluster.log.now());
            let due = cluster.log.read(|state| {
                plans.refresh(state);
                backup_copies::due(state, &plans, &mut Presence::default(), now)
            });
            if due.is_empty() {
                return committed;
            }
            for command in due {
                let lease = cluster.leases(JobId(cluster.log.makes(command).unwrap())).unwrap();
                let stored = match attempt {
                    CopyAttempt::FindsNoStore => None,
                    _ => Box::pin(self.stores_copy(lease)).await.ok(),
                };
                if let Some(stored) = stored.filter(|_| attempt == CopyAttempt::Succeeds) {
                    self.commits(lease, &stored);
                    committed += 1;
                } else {
                    cluster.runs_out(lease.job, lease.epoch);
                }
            }
        }
    }

    async fn stores_copy(&self, lease: Lease) -> Result<BackupOutcome, WorkerError> {
        let (ground, received) = (&self.cluster.ground, self.cluster.received(lease));
        let port::Work::Plain(v1::lease::Work::BackupCopy(work)) = received.work else {
            panic!("the lease is for other work: {:?}", received.work);
        };
        let target = work.target.unwrap();
        let [source_item, item] = [&work.item, &target.item].map(|id| ItemId::from_slice(id).unwrap());
        let [point, copy] = [&work.point, &work.copy].map(|id| PointId::from_slice(id).unwrap());
        let expected = ground.contents.lock().unwrap()[&point].1.clone();
        ground.contents.lock().unwrap().insert(copy, (item, expected));

        let source = self.cluster.vault_for(None, &received.source.unwrap());
        let origin = ground.manifest(&source, source_item, point).await?;
        let parent = match PointId::from_slice(&target.parent) {
            Ok(parent) => Some(ground.manifest(&self.stage.vault, item, parent).await?),
            Err(_) => None,
        };
        let (reader, engine) = (Arc::new(VaultReader::new(source, None)), self.stage.engine());
        let request = point_copy::request(&reader, &origin, copy, &engine.reader, parent).await?;
        backup::run(
            &engine,
            BackupRequest {
                item,
                effort: EFFORT,
                ..request
            },
            Steering::default(),
        )
        .await
    }

    fn commits(&self, lease: Lease, stored: &BackupOutcome) {
        let made = CommittedPoint {
            point: stored.manifest.point,
            time: self.cluster.log.now(),
            manifest: [0; 32],
            consistency: stored.manifest.consistency,
            slots: Vec::new(),
            slot_map: 0,
            slots_missing: Vec::new(),
            findings_seen: 0,
            counts: Default::default(),
        };
        self.cluster.ends(lease, Outcome::Backup(made)).unwrap();
    }

    /// Runs a verify that the leader has found due for this vault.
    pub(super) async fn verifies(&self, spec: JobSpec) {
        let job = JobId(self.cluster.log.makes(Command::Enqueue(spec)).unwrap());
        let report = self.stage.verify(Level::Names).await;
        let found = VerifyOutcome {
            counts: Default::default(),
            harmed: report.harmed().into_iter().collect(),
            findings: report.findings.len() as u64,
            is_all: true,
            damage: Default::default(),
            damage_is_all: true,
        };
        self.cluster
            .ends(self.cluster.leases(job).unwrap(), Outcome::Examined(found))
            .unwrap();
    }

    /// Restores each visible copy of an item from this vault alone. Returns their number.
    ///
    /// # Errors
    /// Why one of them does not restore.
    pub async fn restores_copies_of(&self, source: ItemId) -> Result<usize, String> {
        let copies: Vec<_> = self.cluster.log.read(|state| {
            let points = state
                .copy_items_of(source)
                .flat_map(|item| state.points_of(item).map(move |point| (item, point)));
            points.filter(|(_, point)| state.is_current(*point)).collect()
        });
        let reader = self.stage.reader_without_index();
        for (item, point) in &copies {
            self.cluster.ground.restores(&reader, *item, *point).await?;
        }
        Ok(copies.len())
    }
}
