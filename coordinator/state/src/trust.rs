//! How far the cluster trusts each worker. An admin sets that through the join token, and no report of the worker widens it.
//!
//! A source worker opens no store. It gets only the work of its own host, and gateways check all that it reads and writes.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_site::SiteTask;
use tresor_proto::protocol_level::GATEWAYS;
use tresor_vocabulary::failure;
use tresor_vocabulary::ids::{ItemId, JobId, PointId, TokenId, VaultId, WorkerId};
use tresor_vocabulary::values::TrustLevel;

use crate::State;
use crate::audit::vault_name;
use crate::command::{Failure, JobSpec, Work};
use crate::rows::Worker;
use crate::tagged::Tagged;

/// The default is full trust in all vaults, which needs no row.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Trust {
    pub is_source: bool,
    /// `None`: all vaults. A removed vault stays in the set, so its removal widens nothing.
    pub vaults: Option<BTreeSet<VaultId>>,
}

static FULL: Trust = Trust {
    is_source: false,
    vaults: None,
};

impl Trust {
    pub fn level(&self) -> TrustLevel {
        match self.is_source {
            true => TrustLevel::Source,
            false => TrustLevel::Full,
        }
    }

    pub fn is_limited(&self) -> bool {
        *self != FULL
    }

    /// Whether the worker gets any work or key of a vault.
    pub fn covers(&self, vault: VaultId) -> bool {
        self.vaults.as_ref().is_none_or(|vaults| vaults.contains(&vault))
    }

    /// Whether the worker opens a vault's stores itself.
    pub fn opens(&self, vault: VaultId) -> bool {
        !self.is_source && self.covers(vault)
    }

    /// Whether this trust allows anything that `other` does not.
    pub(crate) fn exceeds(&self, other: &Self) -> bool {
        let has_more_vaults = match (&self.vaults, &other.vaults) {
            (_, None) => false,
            (None, Some(_)) => true,
            (Some(ours), Some(theirs)) => !ours.is_subset(theirs),
        };
        has_more_vaults || other.is_source && !self.is_source
    }
}

/// Why a worker's trust does not allow a job. The texts continue the sentence "Worker hv1 …".
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Distrust {
    #[error("is not trusted with this vault")]
    Vault,
    #[error("is a source worker, which only backs up and restores its own host")]
    Work,
    #[error("is a source worker, and the item does not name it as its host")]
    Item,
    #[error("is a source worker, and nobody has confirmed that the VM has moved there; `tresor item locate` does that")]
    UnconfirmedMove,
}

impl State {
    pub fn trust(&self, worker: WorkerId) -> &Trust {
        self.worker_trusts.get(&worker).map_or(&FULL, |row| row)
    }

    /// As [`Self::trust`], for the row of a worker that is not removed.
    pub fn trust_of(&self, worker: &Worker) -> &Trust {
        match self.worker_trusts.is_empty() {
            true => &FULL,
            false => self.worker_named(&worker.name).map_or(&FULL, |id| self.trust(id)),
        }
    }

    pub fn token_trust(&self, token: TokenId) -> &Trust {
        self.token_trusts.get(&token).map_or(&FULL, |row| row)
    }

    pub fn is_source(&self, worker: WorkerId) -> bool {
        self.trust(worker).is_source
    }

    pub fn limited_workers(&self) -> impl Iterator<Item = (WorkerId, &Trust)> {
        self.worker_trusts.iter().map(|(id, row)| (*id, &row.0))
    }

    /// Whether any worker or join token has limited trust.
    pub fn limits_trust(&self) -> bool {
        !self.worker_trusts.is_empty() || !self.token_trusts.is_empty()
    }

    /// Why a worker must not run a job; `None` if it may.
    pub fn distrust(&self, worker: WorkerId, spec: &JobSpec) -> Option<Distrust> {
        let trust = &self.worker_trusts.get(&worker)?.0;
        let copied = spec.work.backup_copy().map(|copy| copy.source_vault);
        if !trust.covers(spec.vault) || copied.is_some_and(|vault| !trust.covers(vault)) {
            return Some(Distrust::Vault);
        }
        if !trust.is_source {
            return None;
        }
        let name = self.workers.get(&worker).map_or("", |row| &row.name);
        // A worker reports its host's name itself, so only the name in its certificate counts.
        let is_own =
            |item: &ItemId| self.is_libvirt_vm(*item) || self.items.get(item).is_some_and(|row| row.spec.host == name);
        match &spec.work {
            Work::Backup(_) | Work::Together(_) | Work::Offered(_) => {
                let is_named = spec.work.host() == Some(name);
                (!is_named && !spec.work.items().iter().all(is_own)).then_some(Distrust::Item)
            }
            Work::Site(job) if !is_host_task(job.task) => Some(Distrust::Work),
            Work::Restore(_)
            | Work::RestoreMachine(_)
            | Work::StartMachine(_)
            | Work::Rollback(_)
            | Work::Serve(_)
            | Work::Files(_)
            | Work::Drill(_)
            | Work::Site(_) => {
                let is_withheld = spec.work.point().is_some_and(|point| self.is_withheld(point, worker));
                is_withheld.then_some(Distrust::UnconfirmedMove)
            }
            Work::Verify(_)
            | Work::Claim
            | Work::Catalogue
            | Work::Keys(_)
            | Work::Delete
            | Work::Sweep(_)
            | Work::Store(_)
            | Work::Locks(_)
            | Work::Batch(_)
            | Work::BackupCopy(_) => Some(Distrust::Work),
        }
    }

    /// Whether a source worker's report on a VM of a recovery plan counts. `old_term` is the term of the old disks that it names.
    ///
    /// ◆ A false replica would bring a foreign VM to that host. False old disks would become a point, which a later term would put first.
    pub fn believes_source_on(&self, job: JobId, item: ItemId, old_term: Option<u64>) -> bool {
        let known = self
            .jobs
            .get(&job)
            .and_then(|job| Some((job.spec.work.site()?, self.sites.get(&job.spec.vault)?)));
        let Some((job, site)) = known else {
            return false;
        };
        let is_there = |host: &String| *host == job.host;
        let has_had_it = || {
            self.location(item).is_some_and(|location| is_there(&location.worker))
                || self.confirmed_host(item) == Some(&job.host)
                || site.replicas.get(&item).is_some_and(|replica| is_there(&replica.host))
                || site
                    .run
                    .iter()
                    .filter_map(|run| run.machines.get(&item))
                    .any(|vm| is_there(&vm.host))
                || site
                    .old_disks
                    .keys()
                    .any(|(other, _, host)| *other == item && is_there(host))
        };
        // Every host is asked to fence all VMs. Other tasks have only the VMs that the cluster has chosen for their host.
        job.machines.iter().any(|(asked, _)| *asked == item)
            && old_term.is_none_or(|term| term <= site.term())
            && (job.task != SiteTask::Fence || has_had_it())
    }

    /// Whether a source worker's detached process may keep a point from its deletion: its job has named both.
    pub fn believes_source_reads(&self, worker: WorkerId, job: JobId, point: PointId) -> bool {
        let is_of_job = self.jobs.get(&job).is_some_and(|job| {
            job.spec.work.point() == Some(point) && job.attempts.iter().any(|attempt| attempt.worker == worker)
        });
        is_of_job
            || self
                .detached_reads(worker)
                .is_some_and(|points| points.contains(&point))
    }

    /// ◆ Whether a source worker's export still needs an ended job's row. Gateways serve it only by that row, and a VM may run on it.
    pub(crate) fn grants_detached_reads(&self, job: JobId) -> bool {
        let is_read = || {
            let work = &self.jobs.get(&job)?.spec.work;
            let source = self
                .worker_named(work.host()?)
                .filter(|worker| self.is_source(*worker))?;
            Some(work.outlives_attempts() && self.detached_reads(source)?.contains(&work.point()?))
        };
        is_read().unwrap_or(false)
    }

    pub(crate) fn check_trusted(&self, worker: WorkerId, spec: &JobSpec) -> Result<(), Refusal> {
        match self.distrust(worker, spec) {
            None => Ok(()),
            Some(why) => {
                let name = &self.present_worker(worker)?.name;
                Err(Refusal::held(format!("worker {name} {why}")))
            }
        }
    }

    /// ◆ An older worker would let any other one change its index slots.
    pub(crate) fn check_trust(&self, trust: &Trust) -> Result<(), Refusal> {
        for vault in trust.vaults.iter().flatten() {
            self.vaults.known("vault", vault)?;
        }
        let is_old = |(id, row): &(&WorkerId, &Worker)| row.life.is_some() && self.protocol_level(**id) < GATEWAYS;
        match self.workers.iter().find(is_old).filter(|_| trust.is_limited()) {
            Some((_, row)) => Err(Refusal::held(format!(
                "worker {} runs an older version, which trusts every other worker; upgrade it first",
                row.name
            ))),
            None => Ok(()),
        }
    }

    pub(crate) fn set_token_trust(&mut self, index: u64, token: TokenId, trust: &Trust) {
        if trust.is_limited() {
            self.token_trusts.insert(token, Tagged(trust.clone()));
            // From now on, the workers refuse a new one until they know its trust.
            self.clock.removals = index;
        }
    }

    /// Gives a new worker the trust of its join token.
    pub(crate) fn inherit_trust(&mut self, index: u64, worker: WorkerId, token: Option<TokenId>) {
        if let Some(trust) = token.and_then(|token| self.token_trusts.get(&token)).cloned() {
            self.worker_trusts.insert(worker, trust);
        }
        if self.limits_trust() {
            // This tells the other workers of the new one.
            self.clock.removals = index;
        }
    }

    pub(crate) fn set_trust(&mut self, index: u64, worker: WorkerId, trust: &Trust) -> Result<Reply, Refusal> {
        self.present_worker(worker)?;
        self.check_trust(trust)?;
        if self.trust(worker) == trust {
            return Ok(Reply::Done);
        }
        let was_source = self.is_source(worker);
        self.worker_trusts.remove(&worker);
        if trust.is_limited() {
            self.worker_trusts.insert(worker, Tagged(trust.clone()));
            // The owner of a slot answers for all vaults.
            self.free_slots(index, worker);
        }
        self.clock.removals = index;
        self.requeue_after_trust(worker, was_source != trust.is_source);
        Ok(Reply::Done)
    }

    /// Ends the attempts that a worker may no longer run, or that reach their stores in the wrong way now.
    fn requeue_after_trust(&mut self, worker: WorkerId, has_other_route: bool) {
        let failure = Failure {
            kind: failure::Kind::Lost,
            message: String::from("the trust of its worker has changed"),
            hint: String::new(),
        };
        for id in Vec::from_iter(self.leases_of(worker)) {
            let spec = self.jobs.get(&id).map(|job| &job.spec);
            if spec.is_some_and(|spec| has_other_route || self.distrust(worker, spec).is_some()) {
                self.end_attempt(id, Some(&failure), Some(self.clock.now));
            }
        }
    }

    /// For the audit trail and for approvals.
    pub(crate) fn describe_trust(&self, trust: &Trust) -> String {
        match &trust.vaults {
            None => trust.level().to_string(),
            Some(vaults) => {
                let names = Vec::from_iter(vaults.iter().map(|vault| vault_name(self, *vault)));
                format!("{}, only for {}", trust.level(), names.join(", "))
            }
        }
    }
}

/// Whether a task of a recovery plan concerns only its own host. The others read or write for the whole site.
fn is_host_task(task: SiteTask) -> bool {
    match task {
        SiteTask::Read | SiteTask::Claim | SiteTask::Record | SiteTask::Report => false,
        SiteTask::Inspect
        | SiteTask::Autostart
        | SiteTask::Replicate
        | SiteTask::Discard
        | SiteTask::Start
        | SiteTask::Restart
        | SiteTask::Check
        | SiteTask::Hook
        | SiteTask::Stop
        | SiteTask::Retire
        | SiteTask::Fence
        | SiteTask::Save
        | SiteTask::Withdraw => true,
    }
}
