//! Implements the pipelines' `Control` port for one lease. The session is already open, and the commit is the attempt's report.
//!
//! Two things fence a backup. The vault's claims say whether this cluster may write at all. The lease's epoch says whether this attempt may.
//! The worker writes the manifest, then lists the claims, then reports to the coordinator. The log entry that publishes the point also ends
//! the lease, so at most one attempt of a job is ever published.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tresor_proto::v1;
use tresor_storage::manifest::ManifestDisk;
use tresor_storage::vault::Vault;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{PointId, SessionId};
use tresor_worker_lease::gateway::Gateways;
use tresor_worker_peers::slots::{IndexUse, Routed};
use tresor_worker_pipeline::control::{Commit, Control, ControlError, OpenSession, Session};

use super::calls::{CallRetryPolicy, RetriedResult, repeat};
use super::port::{CallError, Completion, Coordinator, LeaseId, Outcome, PointMade};
use super::progress::{Activity, Stage, Stop};
use super::store_checks::StoreChecks;
use super::vaults::Meter;
use super::wire::{self, millis};

/// Who checks the vault's stores for an attempt.
pub(super) enum StoreGuard {
    Own(Box<StoreChecks>),
    /// The gateways of a source worker also commit its points.
    Gateways(Arc<Gateways>),
}

pub(crate) struct LeaseControl {
    pub(super) coordinator: Arc<dyn Coordinator>,
    pub(super) vault: Arc<Vault>,
    pub(super) guard: StoreGuard,
    pub(super) lease: LeaseId,
    pub(super) session: Session,
    pub(super) allows_rewrites: bool,
    pub(super) pins: Vec<PointId>,
    pub(super) findings: u64,
    /// Points found damaged before the attempt began to read.
    pub(super) harmed: OnceLock<Vec<PointId>>,
    /// The shared index, if there is one.
    pub(super) routed: Option<Routed>,
    pub(super) meter: Meter,
    pub(super) begun: Instant,
    pub(super) activity: Arc<Activity>,
    pub(super) stop: Stop,
    /// Cancelled to stop waiting for the coordinator's reply.
    pub(super) give_up: CancellationToken,
    pub(super) is_open: AtomicBool,
    /// The claims were checked when the attempt began.
    pub(super) has_claim: AtomicBool,
}

impl LeaseControl {
    /// Checks the vault when the attempt begins. Call this once.
    pub(crate) async fn check_log(&self) -> Result<(), ControlError> {
        match &self.guard {
            StoreGuard::Own(checks) => checks.check_log().await?,
            StoreGuard::Gateways(gateways) => drop(gateways.begin().await.map_err(of_call)?),
        }
        self.has_claim.store(true, Ordering::Relaxed);
        Ok(())
    }

    async fn check_claim(&self) -> Result<(), ControlError> {
        match &self.guard {
            StoreGuard::Own(checks) => checks.check_claim().await,
            // A gateway checks the claims before it stores or commits anything.
            StoreGuard::Gateways(_) => Ok(()),
        }
    }

    /// Builds the report on a point whose manifest is written.
    pub(super) fn made(
        &self,
        commit: &Commit,
        routed: Option<&Routed>,
        harmed: &[PointId],
    ) -> Result<PointMade, ControlError> {
        if commit.session != self.session.session {
            return Err(ControlError::Closed(commit.session));
        }
        let index = match routed {
            None => IndexUse::default(),
            // ◆ If slots have moved, their ids are looked up again before anything is reported to the log.
            Some(routed) => routed
                .index_use()
                .ok_or_else(|| ControlError::Moved(String::from("the newest map says so")))?,
        };
        Ok(PointMade {
            point: commit.point,
            time: commit.time.clone(),
            manifest: commit.manifest_hash,
            consistency: commit.consistency,
            findings_seen: self.findings,
            harmed: harmed.to_vec(),
            index,
        })
    }

    /// Completes the lease with `outcome`. `point` is one of its points, and serves to check whether the log accepted the report.
    pub(super) async fn tell(
        &self,
        outcome: Outcome,
        (counts, report): (Counts, v1::Report),
        point: PointId,
    ) -> Result<(), ControlError> {
        // If a new owner's listing missed the manifest, this listing sees the new owner's claim.
        self.check_claim().await.map_err(left)?;
        if let StoreGuard::Own(checks) = &self.guard {
            checks.report_findings().await?;
        }
        let completion = Completion {
            id: self.lease,
            session: self.session.session,
            counts: Counts {
                took_ms: millis(self.begun.elapsed()),
                requests: self.meter.requests(),
                ..counts
            },
            report: Some(report),
            outcome,
            placed: self.vault.copies().map(|copies| copies.placed()),
        };
        self.activity.enter(Stage::Reporting);
        self.stop.begin_deciding();
        let answer = self.complete(&completion, point).await;
        self.stop.end_deciding();
        answer
    }

    async fn complete(&self, completion: &Completion, point: PointId) -> Result<(), ControlError> {
        let answer = self.send(completion).await;
        let error = match answer.result {
            Ok(()) => return Ok(()),
            Err(error) if answer.was_unclear => match error {
                // An earlier try may have been accepted. The coordinator repeats its reply only while it remembers it, and an acknowledged
                // point must not depend on that. So ask the log. The epoch is over, so a point that is missing now stays missing.
                CallError::Refused { kind: Kind::Fenced, .. } => match self.is_logged(point).await {
                    Ok(true) => return Ok(()),
                    Ok(false) => error,
                    Err(unclear) => return Err(unclear),
                },
                // An accepted earlier try would be answered as done. Slots never move back, so that try can never be accepted later.
                error @ CallError::Moved(_) => error,
                // This error says nothing about the earlier try, which may still be accepted. So the manifest stays.
                error => {
                    return Err(ControlError::Unanswered(error.to_string()));
                }
            },
            Err(error) => error,
        };
        // A refused point is deleted, unless a new owner may have adopted it. A new owner whose claim lands between this check and the
        // deletion may adopt the point and later miss its manifest. That loses nothing acknowledged, because our log refused the point.
        // The new owner's next backup of the item reports the missing parent, and makes a full point that does not refer to it.
        // Never deleting would leave a refused point that every later owner adopts.
        self.check_claim().await.map_err(left)?;
        Err(of_call(error))
    }

    async fn send(&self, completion: &Completion) -> RetriedResult<()> {
        let StoreGuard::Gateways(gateways) = &self.guard else {
            let complete = || self.coordinator.complete(completion);
            return repeat("complete", CallRetryPolicy::ENDLESS, &self.give_up, complete).await;
        };
        let message = wire::complete(completion);
        let answer = self
            .give_up
            .run_until_cancelled(Box::pin(gateways.commit(&message)))
            .await;
        answer.unwrap_or_else(|| RetriedResult {
            result: Err(CallError::Unanswered(String::from(
                "nobody waits for the answer any more",
            ))),
            was_unclear: true,
        })
    }

    pub(super) async fn is_logged(&self, point: PointId) -> Result<bool, ControlError> {
        let answer = repeat("look for a point", CallRetryPolicy::WORKING, &self.give_up, || {
            self.coordinator.points(self.lease, Some(point))
        })
        .await;
        match answer.result {
            Ok(found) => Ok(found.iter().any(|logged| logged.point == point)),
            Err(error) => Err(ControlError::Unanswered(error.to_string())),
        }
    }
}

pub(super) fn of_call(error: CallError) -> ControlError {
    match error {
        CallError::Refused { kind, why, hint } => ControlError::Refused { kind, why, hint },
        CallError::Moved(why) => ControlError::Moved(why),
        CallError::Unanswered(why) | CallError::Unreadable(why) => ControlError::Unanswered(why),
    }
}

/// Maps the error of a commit whose claim was outranked. This worker must not delete objects on which the new owner may rely.
fn left(error: ControlError) -> ControlError {
    match error {
        ControlError::Fenced { holder, since } => ControlError::Left { holder, since },
        error => error,
    }
}

/// The report for clients that wait for the job.
pub(super) fn report(commit: &Commit) -> v1::Report {
    let disk = |disk: &ManifestDisk| v1::DiskReport {
        name: disk.name.clone(),
        size: disk.root.size,
        root: disk.root.id.0.to_vec().into(),
        ..v1::DiskReport::default()
    };
    v1::Report {
        disks: commit.disks.iter().map(disk).collect(),
        live: commit.live,
        warnings: commit.warnings.clone(),
        ..v1::Report::default()
    }
}

#[async_trait]
impl Control for LeaseControl {
    /// Returns the lease's session, only once. The log entry that granted the lease also opened the session, with its pins.
    async fn open_session(&self, request: OpenSession) -> Result<Session, ControlError> {
        if let Some(point) = request.pins.iter().find(|point| !self.pins.contains(point)) {
            return Err(ControlError::NotLeased(format!("it does not pin point {point}")));
        }
        if self.is_open.swap(true, Ordering::Relaxed) {
            return Err(ControlError::NotLeased(String::from("its session was opened before")));
        }
        // Do not read a disk for a vault that another cluster has taken over.
        if request.writes && !self.has_claim.load(Ordering::Relaxed) {
            self.check_claim().await?;
        }
        Ok(self.session)
    }

    async fn commit(&self, commit: Commit) -> Result<(), ControlError> {
        let harmed = self.harmed.get().map(Vec::as_slice).unwrap_or_default();
        let made = self.made(&commit, self.routed.as_ref(), harmed)?;
        let said = (commit.counts, report(&commit));
        self.tell(Outcome::Point(Box::new(made)), said, commit.point).await
    }

    async fn has(&self, point: PointId) -> Result<bool, ControlError> {
        self.is_logged(point).await
    }

    fn allows_rewrites(&self) -> bool {
        self.allows_rewrites
    }

    async fn pins(&self) -> Vec<PointId> {
        self.pins.clone()
    }

    /// The log closes the session when the lease ends.
    async fn close_session(&self, _: SessionId) {}
}
