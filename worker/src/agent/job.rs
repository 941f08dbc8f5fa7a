//! Runs one attempt, from its lease to its report.

use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::FutureExt as _;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tresor_proto::v1::report_store_request::Finding;
use tresor_storage::backend::{AttemptPlacement, Copies, OpenStore};
use tresor_storage::ids::ClusterId;
use tresor_storage::index::ChunkIndex;
use tresor_storage::vault::Vault;
use tresor_storage::vault::claim::ListedClaim;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{ItemId, PointId};

use tresor_worker_host::progress::Stage as Times;
use tresor_worker_hypervisor::live::LiveConfig;
use tresor_worker_hypervisor::processes::Processes;
use tresor_worker_lease::detached::DetachedLauncher;
use tresor_worker_peers::relay::relayed;
use tresor_worker_peers::slots::{Routed, Slots};
use tresor_worker_pipeline::backup::Effort;
use tresor_worker_pipeline::control::Session;
use tresor_worker_pipeline::error::WorkerError;

use super::attempt_client::AttemptClient;
use super::calls::{CallRetryPolicy, repeat};
use super::control::{LeaseControl, StoreGuard};
use super::damage_reports;
use super::failure::Failure;
use super::hints::failure_of;
use super::job_error::JobError;
use super::log::ASKED;
use super::port::store::LeaseStoreState;
use super::port::store::{StoreTask, StoreWork};
use super::port::{CallError, Completion, Coordinator, Lease, Life, Work};
use super::progress::{Activity, Stage, Stop, StopCause};
use super::store_checks::StoreChecks;
use super::store_reports::StoreReports;
use super::vaults::{JobVault, Meter, Vaults};
use super::wire::millis;
use super::work::{self, AttemptSuccess};
use crate::metrics::{DONE, LOST, Metrics, STOPPED};

/// How long a job that has read much waits for the index's slot owners. Slots are reassigned in about a minute, then reloaded from the store.
pub(crate) const INDEX_PATIENCE: Duration = Duration::from_secs(300);

/// An attempt and its resources.
pub(crate) struct Job {
    pub(crate) lease: Lease,
    pub(crate) coordinator: Arc<dyn Coordinator>,
    pub(crate) vaults: Arc<Vaults>,
    pub(crate) slots: Option<Arc<Slots>>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) effort: Effort,
    /// The host name used in claims.
    pub(crate) host: String,
    /// Settings for backups of this host's VMs; `None` disables them.
    pub(crate) machines: Option<LiveConfig>,
    /// How to spawn processes that outlive this one.
    pub(crate) apart: Option<DetachedLauncher>,
    /// The existing detached processes.
    pub(crate) processes: Arc<Processes>,
    /// Points that jobs have opened for file-level restores.
    pub(crate) open_points: tresor_worker_mount::guest_files::PointRegistry,
    pub(crate) drills: Option<Arc<tresor_worker_drill::Drills>>,
    pub(crate) life: Life,
    pub(crate) begun: Instant,
    pub(crate) activity: Arc<Activity>,
    pub(crate) stop: Stop,
    /// Cancelled to stop retrying the report.
    pub(crate) give_up: CancellationToken,
    /// The cluster id of a claim that this attempt wrote, or was about to write.
    pub(crate) own_claim: OnceLock<ClusterId>,
    /// The stores of the vault, if it has several.
    pub(crate) copies: OnceLock<Arc<Copies>>,
    /// The vault, once it is open.
    pub(crate) opened: OnceLock<Arc<Vault>>,
    /// See [`JobVault::keyed_by`].
    pub(crate) keyed_by: OnceLock<BTreeSet<u16>>,
}

impl Job {
    pub(crate) fn enter(&self, stage: Stage) {
        self.activity.enter(stage);
    }

    /// The cluster's claim, which every write to the vault requires.
    pub(crate) fn claim(&self) -> Result<ListedClaim, JobError> {
        self.lease
            .vault
            .claim
            .ok_or_else(|| JobError::Lease(format!("the cluster does not own vault {} yet", self.lease.vault.name)))
    }

    /// `None` until the log has damage tables.
    pub(crate) fn integrity(&self) -> Option<&tresor_proto::v1::LeaseIntegrity> {
        self.lease.vault.integrity.as_deref()
    }

    pub(crate) fn asking(&self) -> AttemptClient {
        AttemptClient {
            coordinator: Arc::clone(&self.coordinator),
            lease: self.lease.id,
            stop: self.stop.clone(),
        }
    }

    pub(crate) fn reports(&self) -> StoreReports {
        StoreReports {
            coordinator: Arc::clone(&self.coordinator),
            vaults: Arc::clone(&self.vaults),
            vault: self.lease.vault.id,
            url: self.lease.vault.url.clone(),
            give_up: self.give_up.clone(),
        }
    }

    /// Awaits `work` unless the job is stopped first. For work outside the pipelines, which handle cancellation themselves.
    pub(crate) async fn unless_stopped<T, E: Into<JobError>>(
        &self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, JobError> {
        self.asking().unless_stopped(work).await
    }

    pub(crate) async fn open_vault(&self) -> Result<JobVault, JobError> {
        self.enter(Stage::Opening);
        let (id, vault) = (self.lease.id.job, &self.lease.vault);
        let opening = self.vaults.open_with(
            (id, work::traffic_task(&self.lease.work)),
            vault,
            self.relayed(),
            &self.activity.meter,
        );
        let vault = Box::pin(self.unless_stopped(opening)).await?;
        let _ = self.opened.set(Arc::clone(&vault.vault));
        if let Some(copies) = vault.vault.copies() {
            let _ = self.copies.set(Arc::clone(copies));
            let _ = self.keyed_by.set(vault.keyed_by.clone());
        }
        Ok(vault)
    }

    /// Stores that other workers relay for this one, by store number.
    pub(crate) fn relayed(&self) -> Vec<(u16, OpenStore)> {
        let dial = self.slots.as_ref().map(|slots| &slots.dial);
        let relayed = dial.map(|dial| relayed(dial, self.lease.id, &self.lease.vault.stores));
        relayed.unwrap_or_default()
    }

    /// For a sweep, which writes packs without a point: the stores that have all of them. For a copy job: the stores that had all key revisions.
    fn placed(&self) -> Option<AttemptPlacement> {
        match &self.lease.work {
            Work::Sweep(_) => self.copies.get().map(|copies| copies.placed()),
            Work::Store(StoreWork {
                task: StoreTask::Copy { .. },
                ..
            }) => self.keyed_by.get().map(|keyed_by| AttemptPlacement {
                whole_in: keyed_by.clone(),
                ..AttemptPlacement::default()
            }),
            _ => None,
        }
    }

    /// The shared index of the lease's vault for this session, if workers share one.
    pub(crate) async fn routed(&self, vault: &JobVault, claim: ListedClaim) -> Result<Option<Routed>, JobError> {
        match self.slots.as_ref().filter(|_| !self.is_source()) {
            None => Ok(None),
            Some(slots) => self.unless_stopped(slots.routed(vault.vault.id, claim.cluster)).await,
        }
    }

    /// Whether this worker reaches the vault through gateways. They then report on its stores.
    pub(crate) fn is_source(&self) -> bool {
        self.lease.vault.gateways.is_some()
    }

    /// The id for a new point of an item.
    pub(crate) fn new_point(&self, item: ItemId) -> PointId {
        match self.lease.vault.claim.filter(|_| self.is_source()) {
            Some(claim) => tresor_proto::gateway::point_id(claim.cluster.0, self.lease.session, item),
            None => PointId::random(),
        }
    }

    /// The index of a backup. `routed` is the result of [`Self::routed`].
    pub(crate) async fn index_for_writing(
        &self,
        (vault, claim): (&JobVault, ListedClaim),
        routed: Option<&Routed>,
    ) -> Result<Arc<dyn ChunkIndex>, JobError> {
        Ok(match (&vault.gateways, routed) {
            (Some(gateways), _) => gateways.index(),
            (None, Some(routed)) => Arc::new(routed.clone()),
            (None, None) => self.vaults.index(vault, claim).await?,
        })
    }

    /// The index in which readers find pieces when the hints fail. Without one, readers use the hints alone.
    /// If only unreachable workers may know a piece's location, readers wait up to `patience` for new slot owners.
    pub(crate) async fn index_for_reading(&self, vault: &JobVault, patience: Duration) -> Option<Arc<dyn ChunkIndex>> {
        if self.is_source() {
            return None;
        }
        let source = self
            .lease
            .source
            .as_deref()
            .filter(|source| source.id == vault.vault.id);
        let claim = source.unwrap_or(&self.lease.vault).claim?;
        let routed = match self.routed(vault, claim).await {
            Ok(Some(routed)) => routed,
            Ok(None) => {
                let kept = Box::pin(self.vaults.index_if_kept(vault, claim)).await?;
                return Some(kept);
            }
            Err(error) => {
                tracing::warn!(%error, "cannot tell yet which workers have the index");
                self.slots.as_ref()?.routed_later(vault.vault.id, claim.cluster)
            }
        };
        Some(Arc::new(routed.waiting(patience)))
    }

    /// The index in which lost data is marked.
    pub(crate) async fn index_for_marks(
        &self,
        vault: &JobVault,
        claim: ListedClaim,
    ) -> Result<Arc<dyn ChunkIndex>, JobError> {
        match self.routed(vault, claim).await? {
            Some(routed) => Ok(Arc::new(routed)),
            None => Ok(self.vaults.index(vault, claim).await?),
        }
    }

    pub(crate) async fn ask<T, F>(&self, doing: &'static str, call: impl Fn() -> F) -> Result<T, JobError>
    where
        F: Future<Output = Result<T, CallError>>,
    {
        self.asking().ask(doing, call).await
    }

    fn summary(&self, ended: &str) -> Vec<String> {
        let mut lines = vec![format!("ended: {ended}, after {} ms", self.begun.elapsed().as_millis())];
        let totals = self.activity.totals();
        let moved = &totals.pipeline;
        if moved.bytes_total > 0 {
            lines.push(format!(
                "bytes: {} of {} done, {} read or written, {} new, {} stored or fetched",
                moved.bytes_done, moved.bytes_total, moved.bytes_read, moved.bytes_new, moved.bytes_stored
            ));
            let times = Times::ALL
                .iter()
                .zip(moved.stage_micros)
                .filter(|(_, micros)| *micros > 0);
            let times = times.map(|(stage, micros)| format!("{} {} ms", stage.word(), micros / 1000));
            lines.push(format!(
                "work of all segments: {}",
                times.collect::<Vec<_>>().join(", ")
            ));
        }
        let asked = &moved.lookups;
        if *asked != tresor_worker_host::progress::Lookups::default() {
            lines.push(format!(
                "chunks looked up: {} known, {} new, {} being stored by others, {} without an answer",
                asked.known, asked.new, asked.reserved, asked.unanswered
            ));
        }
        if totals.bytes_verified > 0 {
            let (bytes, findings) = (totals.bytes_verified, totals.findings);
            lines.push(format!("verified: {bytes} bytes, {findings} findings"));
        }
        if let Some(meter) = self.activity.meter.get() {
            let asked = meter.requests();
            lines.push(format!(
                "requests: {} puts, {} gets, {} heads, {} lists, {} deletes",
                asked.put, asked.get, asked.head, asked.list, asked.delete
            ));
        }
        lines
    }

    pub(crate) fn control(
        &self,
        vault: &JobVault,
        claim: ListedClaim,
        pins: Vec<PointId>,
        routed: Option<Routed>,
    ) -> Arc<LeaseControl> {
        let lease = &self.lease;
        let checks = || StoreChecks::new((&lease.vault, vault), claim, (lease.id, lease.session), self.reports());
        Arc::new(LeaseControl {
            coordinator: Arc::clone(&self.coordinator),
            vault: Arc::clone(&vault.vault),
            guard: match &vault.gateways {
                Some(gateways) => StoreGuard::Gateways(Arc::clone(gateways)),
                None => StoreGuard::Own(Box::new(checks())),
            },
            lease: lease.id,
            session: Session {
                cluster: claim.cluster,
                session: lease.session,
                start_epoch: lease.start_epoch,
            },
            allows_rewrites: self.integrity().is_some_and(|told| told.rewrites),
            pins,
            findings: self.lease.findings,
            harmed: OnceLock::new(),
            routed,
            meter: vault.meter(),
            begun: self.begun,
            activity: Arc::clone(&self.activity),
            stop: self.stop.clone(),
            give_up: self.give_up.clone(),
            is_open: AtomicBool::default(),
            has_claim: AtomicBool::default(),
        })
    }
}

/// Runs an attempt until the coordinator has its result or no longer wants it. Returns the attempt's log for reporting.
///
/// `before` fires when an earlier attempt of this job in this process has ended. So the two never overlap, whatever the clocks say.
pub(super) async fn run(job: Job, before: Option<CancellationToken>) -> Option<Vec<u8>> {
    if let Some(before) = before {
        job.enter(Stage::Waiting);
        // The earlier attempt was stopped and ends soon. If this one is stopped meanwhile, its work notices at once.
        before.cancelled().await;
    }
    let lease = &job.lease;
    let limits = &job.vaults.limits;
    limits.begin(lease.id.job, lease.id.epoch, lease.limit);
    let counted = job
        .metrics
        .begin(work::JobProfile::of(&job.lease.work).word, &job.activity);
    // A panic is a defect in one job. The other jobs go on.
    let result = AssertUnwindSafe(Box::pin(work::run(&job))).catch_unwind().await;
    let result = result.unwrap_or_else(|panic| {
        let what = panic
            .downcast_ref::<&str>()
            .map(|text| (*text).to_owned())
            .or_else(|| panic.downcast_ref::<String>().cloned());
        Err(JobError::Panicked(
            what.unwrap_or_else(|| String::from("without a message")),
        ))
    });
    // Report findings first, because a waiting client asks for the verdict as soon as the job has ended.
    if !job.is_source() {
        job.reports().flush(job.opened.get().map(Arc::as_ref)).await;
    }
    // ◆ In released log versions, the end of a resync clears its store's damage, so a copy job reports afterwards.
    let is_copy = matches!(
        lease.work,
        Work::Store(StoreWork {
            task: StoreTask::Copy { .. },
            ..
        })
    );
    if !is_copy {
        damage_reports::send(&job).await;
    }
    if result.is_err() && job.activity.meter.get().is_some_and(Meter::has_met_archived) {
        let suspicion = Finding::Suspicion(String::from("a job met archived objects"));
        job.reports().offer(&job.lease.vault.url, suspicion).await;
    }
    let ended = match result {
        Ok(AttemptSuccess::Committed) => {
            tracing::info!("the attempt succeeded");
            DONE
        }
        Ok(AttemptSuccess::Report {
            outcome,
            counts,
            report,
        }) => {
            let completion = Completion {
                id: job.lease.id,
                session: job.lease.session,
                counts: Counts {
                    took_ms: millis(job.begun.elapsed()),
                    ..counts
                },
                report,
                outcome,
                placed: job.placed(),
            };
            complete(&job, completion).await
        }
        Ok(AttemptSuccess::Keyed(outcome, whole_in)) => {
            let completion = Completion {
                id: job.lease.id,
                session: job.lease.session,
                counts: Counts {
                    took_ms: millis(job.begun.elapsed()),
                    ..Counts::default()
                },
                report: None,
                outcome,
                placed: job.copies.get().map(|_| AttemptPlacement {
                    whole_in,
                    ..AttemptPlacement::default()
                }),
            };
            complete(&job, completion).await
        }
        Err(error) => fail(&job, &error).await,
    };
    if is_copy {
        damage_reports::send(&job).await;
    }
    counted.end(ended);
    if matches!(lease.work, Work::Plain(tresor_proto::v1::lease::Work::Batch(_))) {
        // The cluster keeps nothing of a batch that has ended.
        return None;
    }
    job.activity.log.pack(&job.lease.trace_id(), job.summary(ended))
}

/// Reports success. Returns the outcome label for metrics and the log.
async fn complete(job: &Job, completion: Completion) -> &'static str {
    job.enter(Stage::Reporting);
    job.stop.begin_deciding();
    let answer = repeat("complete", CallRetryPolicy::ENDLESS, &job.give_up, || {
        job.coordinator.complete(&completion)
    })
    .await;
    match answer.result {
        Ok(()) => {
            tracing::info!("the attempt succeeded");
            DONE
        }
        Err(error) => {
            // Withdraw only a claim that the log certainly does not know. A claim in the log belongs to the cluster.
            if matches!(error, CallError::Refused { .. }) && !answer.was_unclear {
                work::withdraw_claim(job).await;
            }
            if error.kind() == Kind::Fenced {
                tracing::warn!(%error, "the attempt succeeded, but its lease had ended");
                return LOST;
            }
            let failure = failure_of(&JobError::of_call("report the end of the job", error), ("", ""), None);
            report(job, &failure).await;
            failure.kind.word()
        }
    }
}

/// Reports a failure. Returns the outcome label for metrics and the log.
async fn fail(job: &Job, error: &JobError) -> &'static str {
    work::withdraw_claim(job).await;
    let failure = match job.stop.cause() {
        // For a stopped job, report the cause of the stop and not the error.
        Some(StopCause::Cancelled) => Failure::cancelled(),
        Some(StopCause::Stopping) => Failure::stopping(),
        Some(StopCause::Locked) => Failure::new(
            Kind::Retry,
            "the vault is locked, because its key manager no longer gives the key",
            "`tresor vault key check` says why",
        ),
        Some(StopCause::Renewed) => Failure::renewed(),
        Some(StopCause::Yielded) => {
            let why = job.activity.retried_error().unwrap_or_default();
            let message = format!("its store does not answer, and a restore needs the worker: {why}");
            Failure::new(Kind::Retry, message, "")
        }
        Some(StopCause::Expired) => Failure::new(
            Kind::Retry,
            "no coordinator has answered for the length of a lease, and this job must not go on without one",
            "",
        ),
        Some(cause @ (StopCause::NotHeld | StopCause::Superseded)) => {
            tracing::warn!(?cause, "stopped the attempt, because its lease has ended");
            return LOST;
        }
        None => {
            let interrupted = matches!(error, JobError::Worker(WorkerError::Interrupted));
            let kind = error.kind();
            let chain = chain(error);
            match job.lease.work {
                // No client waits for a catalogue job, so this line does not use the `ASKED` target.
                Work::Plain(tresor_proto::v1::lease::Work::Catalogue(_)) => {
                    tracing::warn!(?kind, error = chain, interrupted, "attempt failed");
                }
                _ => tracing::warn!(target: ASKED, ?kind, error = chain, interrupted, "attempt failed"),
            }
            let vault = &job.lease.vault;
            let failure = failure_of(error, (&vault.name, &vault.url), job.lease.work.item());
            Failure {
                missed_stores: missed_stores(job, &failure).await,
                ..failure
            }
        }
    };
    let failure = job.processes.keep_open(job.lease.id.job, failure);
    report(job, &failure).await;
    match job.stop.cause() {
        Some(StopCause::Stopping | StopCause::Renewed) => STOPPED,
        Some(StopCause::Expired) => LOST,
        _ => failure.kind.word(),
    }
}

/// The stores of a failed attempt that are wholly out of this worker's sight. Such a failure is no evidence of lost objects.
async fn missed_stores(job: &Job, failure: &Failure) -> Vec<u16> {
    let vault = &job.lease.vault;
    let may_be_host =
        matches!(failure.kind, Kind::Retry | Kind::Missing | Kind::Denied | Kind::Invalid) && !failure.of_machine;
    // A home has no second worker that could see more.
    let Some(claim) = vault
        .claim
        .filter(|_| may_be_host && job.slots.is_some() && !job.is_source())
    else {
        return Vec::new();
    };
    let expected = vault
        .stores
        .iter()
        .filter(|store| store.standing == LeaseStoreState::Counts && store.relays.is_empty());
    let stores: Vec<(u16, &str)> = match vault.stores.is_empty() {
        true if job.opened.get().is_some() => Vec::new(),
        true => vec![(0, &vault.url)],
        false => expected.map(|store| (store.number, store.url.as_str())).collect(),
    };
    job.reports().without_claim(claim, &stores).await
}

/// Reports a failure, and retries until the coordinator answers.
async fn report(job: &Job, failure: &Failure) {
    job.enter(Stage::Reporting);
    let progress = job.activity.report(job.lease.id);
    let failure = Failure {
        bytes_done: progress.bytes_done,
        bytes_total: progress.bytes_total,
        bytes_stored: progress.bytes_stored,
        requests: job.activity.meter.get().map(Meter::requests).unwrap_or_default(),
        ..failure.clone()
    };
    report_failure(job.coordinator.as_ref(), &job.lease.id, &failure, &job.give_up).await;
}

/// Like [`report`], but also works for a lease whose attempt never began.
pub(super) async fn report_failure(
    coordinator: &dyn Coordinator,
    lease: &super::port::LeaseId,
    failure: &Failure,
    give_up: &CancellationToken,
) {
    let answer = repeat("report a failure", CallRetryPolicy::ENDLESS, give_up, || {
        coordinator.fail(*lease, failure)
    })
    .await;
    match answer.result {
        Ok(()) => tracing::info!(kind = failure.kind.word(), why = %failure, "reported the failure of the attempt"),
        Err(error) => {
            tracing::warn!(%error, why = %failure, "could not report the failure of the attempt; its lease will run out");
        }
    }
}
