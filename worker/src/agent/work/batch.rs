//! Runs one batch of another worker's job.

use std::sync::Arc;

use tresor_proto::v1::{self, batch_work::Of};
use tresor_storage::batches::{Task, TaskResult};
use tresor_storage::vault::Vault;
use tresor_storage::vault::create::open_header;
use tresor_storage::verify::{self, Target};
use tresor_vocabulary::counts::{Counts, Requests};
use tresor_vocabulary::values::StoreTask;
use tresor_worker_maintenance::copies;

use super::{AttemptSuccess, JobProfile, Mode, locks};
use crate::agent::job::Job;
use crate::agent::job_error::JobError;
use crate::agent::port::Outcome;
use crate::agent::progress::Stage;

pub(super) const PROFILE: JobProfile = JobProfile::new("batch", Mode::NeedsLease);

pub(super) async fn run(job: &Job, work: &v1::BatchWork) -> Result<AttemptSuccess, JobError> {
    let (Some(task), Some(of)) = (Task::from_bytes(work.task.clone()), &work.of) else {
        return Err(JobError::Unable(PROFILE.word));
    };
    tracing::info!(divided_job = work.job, "helping another worker");
    let (result, requests) = job.unless_stopped(Box::pin(run_task(job, of, task))).await?;
    Ok(AttemptSuccess::Report {
        outcome: Outcome::Batch(result.to_bytes()),
        counts: Counts {
            requests,
            ..Counts::default()
        },
        report: None,
    })
}

async fn run_task(job: &Job, of: &Of, task: Task) -> Result<(TaskResult, Requests), JobError> {
    let store = match of {
        Of::Locks(work) => return Box::pin(locks::run_batch(job, work, task)).await,
        Of::Store(work) => Some(work),
        Of::Verify(_) => None,
    };
    let vault = job.open_vault().await?;
    let result = match store {
        None => screen(job, Arc::clone(&vault.vault), task).await?,
        Some(work) => {
            let missing = || JobError::Lease(format!("the vault has no store {}", work.store));
            let number = u16::try_from(work.store).map_err(|_| missing())?;
            if matches!(task, Task::Copy(_)) && work.task() == Some(StoreTask::Copy) {
                job.enter(Stage::Copying);
                copies::run_batch(&vault.vault, number, job.claim()?, task).await?
            } else {
                let member = vault.vault.copies().and_then(|copies| copies.member(number));
                let backend = &member.ok_or_else(missing)?.backend;
                // The store's disk may not be mounted on this host.
                open_header(backend.as_ref(), "the store").await?;
                screen(job, Arc::new(vault.vault.in_store(Arc::clone(backend))), task).await?
            }
        }
    };
    Ok((result, vault.meter().requests()))
}

async fn screen(job: &Job, vault: Arc<Vault>, task: Task) -> Result<TaskResult, JobError> {
    job.enter(Stage::Verifying);
    Ok(verify::run_batch(&Target::opened(vault, None), task, &job.activity.count_verify()).await?)
}
