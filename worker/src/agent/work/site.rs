//! Runs one task of a recovery plan. [`tresor_worker_site`] does the work on this host, and `standby` the work in the stores.

use futures::FutureExt as _;
use std::path::Path;
use std::sync::Arc;
use tresor_vocabulary::ids::{ItemId, PointId};
use tresor_worker_hypervisor::live::{LiveError, hooks};
use tresor_worker_hypervisor::processes::ProcessCommand;
use tresor_worker_pipeline::backup::{self, BackupRequest, Engine, Shares, Steering};
use tresor_worker_provider::libvirt::RbdDisks;
use tresor_worker_site::{Promotion, SiteHost, Vm, run_hook};

use tresor_proto::site::{SiteOperation, SiteTask};
use tresor_proto::v1;
use tresor_vocabulary::counts::Counts;

use super::{AttemptSuccess, JobProfile, Mode, catalogue, standby, standby_reports, start};
use crate::agent::job::Job;
use crate::agent::job_error::JobError;
use crate::agent::port::Outcome;

pub(super) fn profile(work: &v1::SiteWork) -> JobProfile {
    JobProfile::new(
        "recovery",
        if SiteTask::of(&work.task) == Some(SiteTask::Start) {
            Mode::Detached
        } else {
            Mode::Urgent
        },
    )
}

fn done(outcome: Outcome) -> AttemptSuccess {
    AttemptSuccess::Report {
        outcome,
        counts: Counts::default(),
        report: None,
    }
}

fn hook_folder(job: &Job) -> &Path {
    job.drills
        .as_ref()
        .map_or(Path::new(hooks::FOLDER), |drills| drills.hooks())
}

fn host<'a>(job: &'a Job, work: &'a v1::SiteWork) -> Result<SiteHost<'a>, JobError> {
    Ok(SiteHost {
        config: job.machines.clone().ok_or(LiveError::Off)?.libvirt()?,
        worker: job.vaults.worker(),
        hooks: hook_folder(job),
        vault: job.lease.vault.id,
        work,
    })
}

/// ◆ A start is retried without limit, also after a person has skipped it. If libvirt refuses a VM, the run must halt instead.
/// Otherwise the VM would boot whenever the refusal ends, and might run elsewhere by then.
fn end_start_if_host_failed(error: JobError) -> JobError {
    match error {
        JobError::Site { why, of_host: true, .. } => JobError::Recovery(why),
        other => other,
    }
}

pub(super) async fn run(job: &Job, work: &v1::SiteWork) -> Result<AttemptSuccess, JobError> {
    let task = SiteTask::of(&work.task).ok_or(JobError::Unable("recovery"))?;
    let vms = work.machines.iter().map(Vm::of).collect::<Result<Vec<_>, _>>()?;
    let real_start = match task {
        SiteTask::Start | SiteTask::Restart => Some(host(job, work)?.cancel_rehearsals().await),
        _ => None,
    };
    match (work.operation(task), vms.as_slice()) {
        (SiteOperation::Start { .. }, [vm]) => {
            let process = vm.point.map(|(point, _)| (job.lease.id.job, point));
            let streams = process.is_some_and(|process| job.processes.need_of(&process).is_some());
            job.stop.set_needed(streams);
            let host = host(job, work)?;
            if host.is_withdrawn(vm) {
                if let Some(process) = process.filter(|_| streams) {
                    job.processes.release(&process)?;
                    job.processes.end(process, ProcessCommand::End).await;
                }
                return Ok(done(Outcome::Nothing));
            }
            let reader = job.open_vault().await?.reader(None);
            let begun = Box::pin(job.unless_stopped(Promotion::begin(&host, vm, &reader, streams).boxed())).await;
            // A VM that streams starts within seconds, but its job lasts for hours.
            drop(real_start);
            match begun.map_err(|error| match error {
                JobError::Recovery(why) | JobError::Site { why, .. } if streams => JobError::Streaming(why),
                other => end_start_if_host_failed(other),
            })? {
                Some((promotion, restore)) => start::run(job, &restore, Some(&promotion))
                    .boxed()
                    .await
                    .map_err(end_start_if_host_failed),
                None => Ok(done(Outcome::Nothing)),
            }
        }
        (SiteOperation::Save, [vm]) => Box::pin(save(job, work, vm)).await,
        (SiteOperation::Claim { above_rival }, _) => job
            .unless_stopped(standby::claim(job, work, above_rival).boxed())
            .await
            .map(done),
        (SiteOperation::Record, _) => match Box::pin(catalogue::run(job, job.lease.session.0)).await {
            // That catalogue has the record, too.
            Err(JobError::LaterCatalogue { .. }) => Ok(done(Outcome::Nothing)),
            written => written,
        },
        _ => {
            let report = job.unless_stopped(report(job, work, task, &vms).boxed()).await;
            if matches!(
                task,
                SiteTask::Check
                    | SiteTask::Fence
                    | SiteTask::Retire
                    | SiteTask::Restart
                    | SiteTask::Withdraw
                    | SiteTask::Autostart
            ) {
                job.processes.vms_changed.notify_one();
            }
            Ok(done(Outcome::Site(Box::new(report?), None)))
        }
    }
}

async fn report(job: &Job, work: &v1::SiteWork, task: SiteTask, vms: &[Vm]) -> Result<v1::SiteReport, JobError> {
    let mut report = v1::SiteReport::default();
    let reader = || async { Ok::<_, JobError>(job.open_vault().await?.reader(None)) };
    match work.operation(task) {
        SiteOperation::Read => return Box::pin(standby::read(job, work)).await,
        SiteOperation::Report { content } => Box::pin(standby_reports::write(job, &content)).await?,
        SiteOperation::Hook { .. } if work.lab == 0 => run_hook(hook_folder(job), work).await?,
        SiteOperation::Hook { name, .. } => {
            let drills = job.drills.as_ref().ok_or(JobError::Unable("drill"))?;
            let ran = drills
                .run_hook(
                    &v1::LabTicket {
                        job: work.lab,
                        secret: work.lab_secret.clone(),
                    },
                    &work.plan,
                    &name,
                )
                .await;
            ran.map_err(|error| JobError::Recovery(error.to_string()))?;
        }
        SiteOperation::Inspect { checks } => {
            let names = checks.iter().filter_map(|check| check.strip_prefix("hook:"));
            report
                .problems
                .extend(names.filter_map(|name| hooks::program(hook_folder(job), name).err()));
            report.memory = tresor_worker_drill::host::memory("MemAvailable").unwrap_or(0);
            if !vms.is_empty() {
                let vault = job.open_vault().await?;
                let reading = (&vault.reader(None), vault.gateways.as_deref());
                Box::pin(host(job, work)?.try_inspect(vms, reading, &mut report)).await?;
            }
        }
        SiteOperation::Autostart { .. } => {
            let host = host(job, work)?;
            let waiting = host.take_autostart(vms).await?;
            report
                .warnings
                .extend(tresor_worker_site::guests_service(Path::new("/")));
            if !waiting.is_empty() {
                let stores = standby::survey_after_boot(job, &work.stores).await?;
                let stores = stores.into_iter().map(|(mut store, term)| {
                    store.outranks |= term > work.term;
                    store
                });
                host.autostart(&waiting, &Vec::from_iter(stores), &mut report).await?;
            }
            if !report.waits {
                // Nothing is read, so no item and no point names a snapshot.
                let network = RbdDisks {
                    host: &host.config.host,
                    item: ItemId([0; 16]),
                    point: PointId([0; 16]),
                };
                Box::pin(host.inspect_sources(vms, &network, &mut report)).await;
            }
        }
        SiteOperation::Replicate { .. } => {
            Box::pin(host(job, work)?.replicate(vms, &reader().await?, &mut report)).await?;
        }
        SiteOperation::Check { .. } | SiteOperation::ReadAddresses | SiteOperation::Retire | SiteOperation::Evict => {
            report.machines = Box::pin(host(job, work)?.each(task, vms, Some(&reader().await?))).await?;
        }
        SiteOperation::CheckErrors => drop(Box::pin(host(job, work)?.each(task, vms, None)).await?),
        SiteOperation::Fence { .. } => {
            let host = host(job, work)?;
            report.machines = Box::pin(host.each(task, vms, None)).await?;
            report.problems = host.unfenced(vms).await?;
        }
        _ => report.machines = Box::pin(host(job, work)?.each(task, vms, None)).await?,
    }
    Ok(report)
}

async fn save(job: &Job, work: &v1::SiteWork, vm: &Vm) -> Result<AttemptSuccess, JobError> {
    let request = host(job, work)?.backup_of_old_disks(vm, job.effort).await?;
    let point = job.new_point(request.item);
    Box::pin(back_up_without_parent(job, BackupRequest { point, ..request })).await
}

/// Makes and commits a point of disks that are open already.
pub(super) async fn back_up_without_parent(job: &Job, request: BackupRequest) -> Result<AttemptSuccess, JobError> {
    let (claim, vault) = (job.claim()?, job.open_vault().await?);
    let routed = job.routed(&vault, claim).await?;
    let control = job.control(&vault, claim, Vec::new(), routed.clone());
    job.unless_stopped(control.check_log()).await?;
    let index = vault.to_rely_on(job.index_for_writing((&vault, claim), routed.as_ref()).await?);
    let engine = Engine {
        vault: Arc::clone(&vault.vault),
        reader: vault.reader(Some(Arc::clone(&index))),
        index,
        control,
        shares: routed.map(|routed| Arc::new(routed) as Arc<dyn Shares>),
        helpers: Vec::new(),
        damage: Arc::clone(&vault.damage),
        grain_cache: None,
    };
    Box::pin(backup::run(
        &engine,
        request,
        Steering {
            progress: job.activity.count(),
            cancel: job.stop.token(),
        },
    ))
    .await?;
    Ok(AttemptSuccess::Committed)
}

#[cfg(test)]
mod tests {
    use tresor_vocabulary::failure::Kind;

    use super::*;

    #[test]
    fn a_start_is_retried_after_an_error_of_the_store_but_not_of_the_host() {
        let kind = |of_host| {
            end_start_if_host_failed(JobError::Site {
                kind: Kind::Retry,
                why: String::new(),
                of_host,
            })
            .kind()
        };
        assert_eq!((kind(false), kind(true)), (Kind::Retry, Kind::Invalid));
    }
}
