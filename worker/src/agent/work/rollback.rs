//! Rolls a stopped VM back. The first attempt makes a safety point of its disks, and the next one writes the differences into them.
//!
//! After any obstacle the VM gets new images instead, and its present ones stay. A managed VM cannot, so its rollback fails.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tresor_proto::v1;
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::VaultReader;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::PointId;
use tresor_vocabulary::lineage::Lineage;
use tresor_vocabulary::manager::ExpectedDisk;
use tresor_worker_hypervisor::live::rollback::{PresentState, Rollback, RollbackError};
use tresor_worker_hypervisor::live::{LiveConfig, LiveError};
use tresor_worker_pipeline::backup::BackupRequest;
use tresor_worker_pipeline::control::manifests::read_logged;
use tresor_worker_pipeline::home;
use tresor_worker_pipeline::restore::Existing;
use tresor_worker_provider::protocol::ProviderError;

use super::restore::{self, Targets};
use super::{AttemptSuccess, manager, site};
use crate::agent::job::Job;
use crate::agent::job_error::JobError;
use crate::agent::port::RestoreWork;

const SAFETY_POINT_ATTEMPTS: u32 = 3;
/// How long a rollback waits for the VM's manager.
const HOLD_MAX: Duration = Duration::from_secs(120);

/// Why a VM gets new images.
pub(in crate::agent) struct Obstacle(String);

impl Obstacle {
    pub(in crate::agent) fn warning(&self) -> String {
        format!(
            "the VM gets new images, and its present disks stay as they are: {}",
            self.0
        )
    }

    /// A manager would discard new images.
    fn refusal(self) -> JobError {
        let error = LiveError::Provider {
            kind: Kind::Invalid,
            message: format!("the point cannot be written into the VM's disks: {}", self.0),
            hint: String::from("restore it as a new machine, with --provider"),
        };
        error.into()
    }
}

/// ◆ Has the VM's manager keep it off. Only the leader ends that hold, when the job has ended.
async fn hold(job: &Job, work: &RestoreWork) -> Result<Vec<ExpectedDisk>, LiveError> {
    let held = manager::ask(job, work.item, v1::ManagerStep::HoldForRestore, HOLD_MAX).await?;
    match held.busy.as_str() {
        "" => Ok(held.expected),
        why => Err(ProviderError::retry(format!("the VM's manager cannot hold it now: {why}")).into()),
    }
}

/// ◆ An admin of the manager passes its lock, and may have started or rebuilt the VM. Returns a warning if nobody can tell.
async fn check_held(job: &Job, work: &RestoreWork, before: &[ExpectedDisk]) -> Result<Option<String>, LiveError> {
    let why = match manager::ask(job, work.item, v1::ManagerStep::HoldForRestore, HOLD_MAX).await {
        Ok(held) if held.busy.is_empty() && held.expected == before => return Ok(None),
        Ok(held) if held.busy.is_empty() => String::from("its disks have changed"),
        Ok(held) => held.busy,
        Err(error) if Kind::of(&error.kind) == Some(Kind::Retry) => {
            return Ok(Some(format!(
                "the VM's manager has not confirmed that it stayed off: {}",
                error.message
            )));
        }
        Err(error) => error.message,
    };
    let message = format!("the VM's manager has worked on it during the restore: {why}");
    Err(ProviderError::invalid(message)
        .with_hint("stop the VM, and repeat the restore")
        .into())
}

/// Separates an obstacle from an error that ends the job.
fn judged<T>(result: Result<T, RollbackError>) -> Result<Result<T, Obstacle>, JobError> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(RollbackError::Obstacle(why)) => Ok(Err(Obstacle(why))),
        Err(RollbackError::Refused(error)) => Err(error.into()),
    }
}

/// Finds the VM's present disks. A dry run calls this, too.
pub(in crate::agent) async fn prepare<'p>(
    host: Option<&LiveConfig>,
    (reader, point): (&VaultReader, &'p Manifest),
    work: &RestoreWork,
    asked: &v1::Rollback,
) -> Result<Result<Rollback<'p>, Obstacle>, JobError> {
    match find_disks(host, (reader, point), work, asked).await? {
        Err(obstacle) if asked.is_managed => Err(obstacle.refusal()),
        found => Ok(found),
    }
}

async fn find_disks<'p>(
    host: Option<&LiveConfig>,
    (reader, point): (&VaultReader, &'p Manifest),
    work: &RestoreWork,
    asked: &v1::Rollback,
) -> Result<Result<Rollback<'p>, Obstacle>, JobError> {
    if !asked.obstacle.is_empty() {
        return Ok(Err(Obstacle(asked.obstacle.clone())));
    }
    if work.decrypt {
        return Ok(Err(Obstacle(String::from("--decrypt changes the definition"))));
    }
    let config = host.cloned().ok_or(LiveError::Off)?.libvirt()?;
    let name = work.machine.as_ref().map_or("", |machine| &machine.name);
    judged(
        Box::pin(Rollback::prepare(
            config,
            (reader, point),
            name,
            &work.excluded_disks,
            asked.is_managed,
        ))
        .await,
    )
}

/// The restore to new images. ◆ The usual directory may have the VM's present disks, and those have no safety point.
pub(in crate::agent) fn to_new_images(work: &RestoreWork, suffix: &str) -> RestoreWork {
    let mut work = work.clone();
    if Path::new(&work.path).exists() {
        work.path = format!("{}.{suffix}/", work.path.trim_end_matches('/'));
    }
    work
}

pub(super) async fn run(job: &Job, work: &RestoreWork, asked: &v1::Rollback) -> Result<AttemptSuccess, JobError> {
    let warning = match Box::pin(roll_back(job, work, asked)).await? {
        Ok(success) => return Ok(success),
        // ◆ New images would leave the VM's own disks unfinished for good, and the cause may be the last attempt's dying client.
        Err(Obstacle(why)) if has_begun(job, work, asked) => {
            return Err(LiveError::Provider {
                kind: Kind::Retry,
                message: format!("the rollback has begun to write, and cannot go on now: {why}"),
                hint: String::from("cancel the job, and use --overwrite to give the VM new images"),
            }
            .into());
        }
        Err(obstacle) if asked.is_managed => return Err(obstacle.refusal()),
        Err(obstacle) => obstacle.warning(),
    };
    tracing::warn!("{warning}");
    let work = to_new_images(work, &job.lease.id.job.to_string());
    let mut success = Box::pin(restore::run(job, &work, false)).await?;
    if let AttemptSuccess::Report {
        report: Some(report), ..
    } = &mut success
    {
        report.warnings.insert(0, warning);
    }
    Ok(success)
}

/// Whether an earlier attempt has left a disk unfinished.
fn has_begun(job: &Job, work: &RestoreWork, asked: &v1::Rollback) -> bool {
    let unfinished = job.vaults.unfinished().noted();
    !asked.safety_point.is_empty()
        && unfinished
            .iter()
            .any(|entry| entry.mark.point == work.point.to_string())
}

async fn roll_back(
    job: &Job,
    work: &RestoreWork,
    asked: &v1::Rollback,
) -> Result<Result<AttemptSuccess, Obstacle>, JobError> {
    let (vault, reader, point) = Box::pin(restore::open(job, work)).await?;
    let expected = match asked.is_managed {
        true => Some(job.unless_stopped(Box::pin(hold(job, work))).await?),
        false => None,
    };
    let rollback = match job
        .unless_stopped(find_disks(job.machines.as_ref(), (&reader, &point), work, asked))
        .await?
    {
        Ok(rollback) => rollback,
        Err(obstacle) => return Ok(Err(obstacle)),
    };
    if let Some(disk) = expected
        .as_ref()
        .and_then(|expected| rollback.unexpected_disk(expected))
    {
        return Ok(Err(Obstacle(format!("its manager does not list disk {disk}"))));
    }
    if asked.safety_point.is_empty() {
        match job
            .unless_stopped(async { judged(Box::pin(rollback.present_state(&reader)).await) })
            .await?
        {
            // An earlier restore has left every disk unfinished.
            Ok((disks, _)) if disks.is_empty() => {}
            Ok(state) => return make_safety_point(job, work, asked, state).await,
            Err(obstacle) => return Ok(Err(obstacle)),
        }
    }
    let checked = async { judged(Box::pin(check_saved(&rollback, &reader, work, asked)).await) };
    let warnings = match job.unless_stopped(checked).await? {
        Ok(unsaved) => [rollback.warnings.clone(), unsaved].concat(),
        Err(obstacle) => return Ok(Err(obstacle)),
    };
    warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    job.unless_stopped(rollback.begin()).await?;
    let targets = Targets::Paths(Existing::InPlace, &rollback.access);
    let mut written = Box::pin(restore::write(
        job,
        (&vault, &reader, &point),
        &rollback.placed,
        targets,
        false,
    ))
    .await?;
    job.unless_stopped(rollback.finish(asked.safety_point.is_empty()))
        .await?;
    if let Some(expected) = &expected {
        let warning = job.unless_stopped(Box::pin(check_held(job, work, expected))).await?;
        written.report.warnings.extend(warning);
    }
    written.report.warnings.extend(warnings);
    (written.report.devices, written.report.rolled_back) = (rollback.devices(), true);
    Ok(Ok(written.into()))
}

async fn check_saved(
    rollback: &Rollback<'_>,
    reader: &Arc<VaultReader>,
    work: &RestoreWork,
    asked: &v1::Rollback,
) -> Result<Vec<String>, RollbackError> {
    let (Ok(point), Ok(hash)) = (asked.safety_point[..].try_into(), asked.safety_manifest[..].try_into()) else {
        return rollback.check_saved(reader, None).await;
    };
    let safety = read_logged(reader.vault(), work.item, PointId(point), &hash).await;
    let safety = safety
        .map_err(|error| RollbackError::Obstacle(format!("their safety point is unreadable: {}", chain(&error))))?;
    rollback.check_saved(reader, Some(&safety)).await
}

async fn make_safety_point(
    job: &Job,
    work: &RestoreWork,
    asked: &v1::Rollback,
    (disks, files): PresentState,
) -> Result<Result<AttemptSuccess, Obstacle>, JobError> {
    let request = BackupRequest {
        item: work.item,
        item_name: asked.item_name.clone(),
        point: job.new_point(work.item),
        disks,
        files,
        parent: None,
        time: home::now(),
        keep_until: None,
        consistency: Consistency::Crash,
        consistency_reason: String::from("these are the disks of a stopped VM before its rollback"),
        allow_live: false,
        effort: job.effort,
        when_read: None,
        lineage: Lineage {
            term: asked.term,
            ..Lineage::default()
        },
    };
    match Box::pin(site::back_up_without_parent(job, request)).await {
        Err(error) if is_worth_retrying(error.kind(), job.lease.attempt) => Err(error),
        Err(error) if !job.stop.token().is_cancelled() => Ok(Err(Obstacle(format!(
            "their safety point has failed: {}",
            chain(&error)
        )))),
        result => result.map(Ok),
    }
}

/// A passing error must not cost the VM its rollback. But a store that stays unwritable must not block its restore.
fn is_worth_retrying(kind: Kind, attempt: u32) -> bool {
    matches!(kind, Kind::Retry | Kind::Fenced) && attempt < SAFETY_POINT_ATTEMPTS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_safety_point_is_retried_only_after_passing_errors_and_not_for_ever() {
        let retried = |kind| Vec::from_iter((1..=4).filter(|attempt| is_worth_retrying(kind, *attempt)));
        assert_eq!(retried(Kind::Retry), [1, 2]);
        assert!(retried(Kind::Invalid).is_empty());
    }
}
