//! Extends, proves or repairs the locks of one store, and purges its old versions.

use std::collections::BTreeSet;
use std::sync::Arc;

use tresor_proto::v1;
use tresor_storage::backend::{BackendError, Lock, OpenStore};
use tresor_storage::batches::{Task, TaskResult};
use tresor_storage::locks::{Needs, Prover, Round};
use tresor_storage::vault::claim::check_standing;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::counts::{Counts, Requests};
use tresor_vocabulary::lock::StoreTime;
use tresor_vocabulary::values::LockTask;
use tresor_worker_maintenance::locks;

use super::{AttemptSuccess, JobProfile, Mode};
use crate::agent::job::Job;
use crate::agent::job_error::JobError;
use crate::agent::port::{LoggedPoint, Outcome};
use crate::agent::progress::Stage;

pub(super) const PROFILE: JobProfile = JobProfile::new("locks", Mode::NeedsLease);

const POINTS_REPORTED: usize = 1000;

async fn logged(job: &Job) -> Result<Vec<LoggedPoint>, JobError> {
    job.ask("list the points", || job.coordinator.points(job.lease.id, None))
        .await
}

/// Which objects a job or a batch decides about.
#[derive(Debug, Clone, Copy)]
enum Objects {
    All,
    /// These need no list of points.
    Packs,
}

async fn needs(job: &Job, work: &v1::LocksWork, store: &OpenStore, objects: Objects) -> Result<Needs, JobError> {
    let vault = job.open_vault().await?;
    // ◆ Our log does not know what another holder needs.
    check_standing(store.backend.as_ref(), vault.vault.id, job.claim()?).await?;
    let keys = vault.keys.revision.object_name();
    let points = match objects {
        Objects::All => logged(job).await?,
        Objects::Packs => Vec::new(),
    };
    Ok(locks::needs_in(store.versions()?, &job.lease.vault, work, (vault.vault, keys), &points).await?)
}

async fn prove(job: &Job, work: &v1::LocksWork, store: &OpenStore) -> Result<Vec<v1::PointLock>, JobError> {
    let (vault, pending) = (
        job.open_vault().await?,
        BTreeSet::from_iter(work.pending.iter().map(|id| &id[..])),
    );
    let mut points = logged(job).await?;
    points.retain(|logged| {
        logged.given_up.is_none()
            && (work.point[..] == logged.point.0 || work.point.is_empty() && !pending.contains(&logged.point.0[..]))
    });
    let until = jiff::Timestamp::from_second(work.until)
        .ok()
        .filter(|_| work.task() == Some(LockTask::Lock));
    let wanted = until.map(|until| Lock {
        until: StoreTime(until),
        is_governance: work.governance,
    });
    let mut prover = Prover::new(store.versions()?, vault.keys.revision.object_name(), wanted);
    let (here, points) = (
        vault.vault.in_store(Arc::clone(&store.backend)),
        points.iter().map(|logged| (logged.item, logged.point)).collect(),
    );
    job.enter(Stage::Verifying);
    let proven = locks::prove(&mut prover, &here, points, &job.vaults.spill_folder()).await?;
    let first = proven.first().cloned().unwrap_or_default();
    if first.until < work.until {
        return Err(BackendError::Refused("lock", String::from("the whole point"), first.object.into()).into());
    }
    Ok(proven)
}

async fn round(
    job: &Job,
    work: &v1::LocksWork,
    store: &OpenStore,
    began: StoreTime,
    objects: Objects,
) -> Result<Round, JobError> {
    let needs = Box::pin(needs(job, work, store, objects)).await.inspect_err(|error| {
        tracing::warn!(
            error = chain(error),
            "cannot tell which deleted objects are needed, so all their versions stay"
        );
    });
    job.enter(Stage::Verifying);
    Ok(Round {
        store: store.versions()?,
        vault: job.lease.vault.id,
        policy: job.lease.vault.locks.get(&work.url).copied(),
        needs: needs.ok(),
        began,
    })
}

/// Runs a batch of another worker's round.
pub(super) async fn run_batch(job: &Job, work: &v1::LocksWork, task: Task) -> Result<(TaskResult, Requests), JobError> {
    let store = job.vaults.opened_for(job.lease.id.job, &work.url, false).await?;
    let began = store.versions()?.now().await?;
    let round = round(job, work, &store, began, Objects::Packs).await?;
    let result = Box::pin(round.run_batch(task)).await?;
    Ok((result, store.counters.snapshot().into()))
}

async fn report(job: &Job, work: &v1::LocksWork, store: &OpenStore) -> Result<v1::LocksReport, JobError> {
    let unknown = || JobError::Lease(format!("this version knows no lock task {:?}", work.task));
    let task = work.task().ok_or_else(unknown)?;
    let began = store.versions()?.now().await?;
    let mut report = v1::LocksReport {
        now: began.as_second(),
        ..Default::default()
    };
    if work.point.is_empty() {
        let round = round(job, work, store, began, Objects::All).await?;
        report = Box::pin(locks::maintain_divided(&round, work, Some(job.asking().divider()))).await?;
    }
    if task.proves_points() {
        report.points = Box::pin(prove(job, work, store)).await?;
        report.points_more = report.points.len().saturating_sub(POINTS_REPORTED) as u64;
        report.points.truncate(POINTS_REPORTED);
    }
    Ok(report)
}

pub(super) async fn run(job: &Job, work: &v1::LocksWork) -> Result<AttemptSuccess, JobError> {
    let store = job.vaults.opened_for(job.lease.id.job, &work.url, false).await?;
    let locks = Some(job.unless_stopped(Box::pin(report(job, work, &store))).await?);
    Ok(AttemptSuccess::Report {
        outcome: Outcome::Nothing,
        counts: Counts {
            requests: store.counters.snapshot().into(),
            ..Counts::default()
        },
        report: Some(v1::Report {
            locks,
            ..Default::default()
        }),
    })
}
