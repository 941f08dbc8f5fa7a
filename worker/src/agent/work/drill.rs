//! Boots a point in a lab, checks its guest, verifies its recipes, and records the result. See [`tresor_worker_drill`].
//!
//! The job is done only if the drill passed. Otherwise it fails, which notifies people and has damage verified.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use tresor_proto::v1;
use tresor_storage::index::ChunkIndex;
use tresor_storage::verify::{self, Finding, Progress, Scope, Target};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::ids::WorkerId;
use tresor_vocabulary::level::Level;
use tresor_worker_drill::{Drill, DrillError, DrillRequest};
use tresor_worker_pipeline::control::manifests::read_logged;

use super::{AttemptSuccess, JobProfile, Mode};
use crate::agent::job::{INDEX_PATIENCE, Job};
use crate::agent::job_error::JobError;
use crate::agent::port::detached::PointRead;
use crate::agent::port::{LeaseVault, LoggedPoint, Outcome};
use crate::agent::progress::Stage;
use crate::agent::vaults::JobVault;
use crate::agent::wire::detached::point_read;

pub(super) const PROFILE: JobProfile = JobProfile::new("drill", Mode::Reader);

pub(super) async fn run(job: &Job, work: &v1::DrillWork) -> Result<AttemptSuccess, JobError> {
    let drills = job.drills.as_ref().ok_or_else(|| {
        JobError::DrillFailed(String::from(
            "a drill needs libvirt, and this worker uses none; see the setting machines.uri",
        ))
    })?;
    let of = point_read(&work.point, &work.item, &work.manifest).map_err(JobError::Lease)?;
    let dial = |worker: &v1::Helper| {
        let channel = job
            .slots
            .as_ref()
            .and_then(|slots| slots.dial.channel(WorkerId(worker.worker), &worker.serves));
        channel.ok_or_else(|| JobError::Lease(format!("it cannot connect to the lab on {}", worker.name)))
    };
    let request = DrillRequest {
        job: job.lease.id.job,
        item: of.item,
        begun: job.begun,
        gateways: work.gateways.clone(),
        checks: work
            .checks
            .iter()
            .map(|check| check.parse())
            .collect::<Result<_, _>>()
            .map_err(JobError::Lease)?,
        timeout: Duration::from_millis(work.timeout_ms),
        passed: work.passed.iter().filter_map(|check| check.parse().ok()).collect(),
        lab: v1::LabTicket {
            job: work.lab,
            secret: work.lab_secret.clone(),
        },
        lab_worker: work.lab_worker.as_ref().map(dial).transpose()?,
    };
    let vault = job.open_vault().await?;
    let mut drill = Drill::new(drills, request);
    let keep = Duration::from_millis(work.keep_ms);
    let recorded = job
        .unless_stopped(Box::pin(record(job, &vault, &of, &mut drill, keep)))
        .await;
    drill.finish().await;
    match recorded? {
        Some(DrillError::Damaged(what)) => Err(JobError::Damaged {
            point: of.point.to_string(),
            what,
        }),
        Some(DrillError::Failed(why)) => Err(JobError::DrillFailed(why)),
        Some(DrillError::Unproven(why)) => Err(JobError::DrillFailed(format!("unproven: {why}"))),
        None => Ok(AttemptSuccess::Report {
            outcome: Outcome::Nothing,
            counts: Counts {
                bytes_read: vault.meter().bytes_read(),
                requests: vault.meter().requests(),
                ..Counts::default()
            },
            report: None,
        }),
    }
}

/// Runs the drill, records its result, and keeps its VM. Returns why it did not pass.
async fn record(
    job: &Job,
    vault: &JobVault,
    of: &PointRead,
    drill: &mut Drill<'_>,
    keep: Duration,
) -> Result<Option<DrillError>, JobError> {
    let index = Box::pin(job.index_for_reading(vault, INDEX_PATIENCE)).await;
    job.enter(Stage::Booting);
    let guest = match read_logged(&vault.vault, of.item, of.point, &of.manifest).await {
        Ok(point) => drill.run(&vault.reader(index.clone()), &point).await,
        Err(error) => Err(DrillError::of_point(error)),
    };
    // The verify comes second, so that it does not slow down the measured boot.
    job.enter(Stage::Verifying);
    let data = supervised(drill, Box::pin(verify_recipes(job, vault, index, of))).await;
    let (report, error) = drill.report(guest, data).await;
    tracing::info!(result = report.result, reason = report.reason, "the drill has a result");
    supervised(
        drill,
        job.ask("record the drill", || {
            job.coordinator.report_drill(job.lease.id, &report)
        }),
    )
    .await?;
    // Damage must not wait, because the job's failure starts its verify.
    if !keep.is_zero() && !matches!(error, Some(DrillError::Damaged(_))) {
        job.enter(Stage::Keeping);
        let _ = tokio::time::timeout(keep, drill.supervise()).await;
    }
    Ok(drill.damage().or(error))
}

/// ◆ Awaits `work`. The guest may fill its host at any time, so it is never left unwatched.
async fn supervised<T>(drill: &mut Drill<'_>, work: impl Future<Output = T>) -> T {
    tokio::select! {
        done = work => done,
        never = drill.supervise().then(|()| std::future::pending()) => never,
    }
}

/// A boot reads little, so this checks that all other chunks of the point exist.
async fn verify_recipes(
    job: &Job,
    vault: &JobVault,
    index: Option<Arc<dyn ChunkIndex>>,
    of: &PointRead,
) -> Result<(), DrillError> {
    let damage = if let Some(gateways) = &vault.gateways {
        let checked = gateways.check_point(of.point, true).await;
        checked.map_err(|error| DrillError::Unproven(format!("could not check the point: {error}")))?
    } else {
        let (target, progress) = (
            Target::opened(Arc::clone(&vault.vault), index),
            job.activity.count_verify(),
        );
        let found = damage_in_recipes(&target, &job.lease.vault, of, &progress).await;
        let finding = found.map_err(|error| match error {
            JobError::Worker(error) => DrillError::of_point(error),
            error => DrillError::Unproven(chain(&error)),
        })?;
        finding.map(|finding| format!("{} {}: {}", finding.kind.word(), finding.object, finding.what))
    };
    damage.map_or(Ok(()), |what| Err(DrillError::Damaged(what)))
}

/// Verifies the recipes of one point, and returns the first damage.
pub(in crate::agent) async fn damage_in_recipes(
    target: &Target,
    vault: &LeaseVault,
    of: &PointRead,
    progress: &Progress,
) -> Result<Option<Finding>, JobError> {
    let logged = LoggedPoint {
        point: of.point,
        item: of.item,
        manifest: of.manifest,
        hidden_at: None,
        given_up: None,
    };
    let options = super::verify::expect(Scope::Point(of.point), &[logged]);
    let mut report = verify::run(target, Level::Recipes, &options, progress).await?;
    super::verify::check(&report)?;
    super::verify::excuse_evicted(vault, &mut report);
    Ok(report.findings.into_iter().find(|finding| finding.kind.is_damage()))
}
