//! Restores disks of a point to this host, for a lease.
//!
//! The restore stops when its lease expires by this worker's clock ([`crate::agent::lease`] says why). It reports only data that is durable on disk.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use futures::future::join3;
use tresor_proto::v1;
use tresor_storage::manifest::Manifest;
use tresor_storage::sweep::RelocationResolver;
use tresor_storage::vault::VaultReader;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::ids::MachineId;
use tresor_worker_disk::sink::{DiskAccess, DiskSink};
use tresor_worker_disk::source::DiskFormat;
use tresor_worker_hypervisor::live::define::VmRestore;
use tresor_worker_hypervisor::live::encryption::Passphrase;
use tresor_worker_hypervisor::live::{LiveConfig, LiveError, excluded, saved};
use tresor_worker_pipeline::control::manifests::read_logged;
use tresor_worker_pipeline::error::WorkerError;
use tresor_worker_pipeline::restore::{
    self, DisksRequest, Existing, PlacedDisk, RestoreOutcome, Resumption, Target, choose_disks, make_folder, merge_gap,
    place_disks, refuse_wrong_names, refuse_wrong_targets,
};

use super::{AttemptSuccess, JobProfile, Mode, ProviderRestore};
use crate::agent::job::{INDEX_PATIENCE, Job};
use crate::agent::job_error::JobError;
use crate::agent::paths::{disk_format, host_path};
use crate::agent::port::{Outcome, RestoreWork};
use crate::agent::progress::{Stage, StopCause};
use crate::agent::vaults::JobVault;
use crate::agent::wire;

/// Damaged ranges that a failure names.
const DAMAGE_NAMED: usize = 3;
/// Damaged ranges of a disk that the job's log lists.
const DAMAGE_LOGGED: usize = 200;

/// Where the disks go, and in which format.
pub(in crate::agent) fn place_of(work: &RestoreWork) -> Result<(PathBuf, Option<DiskFormat>), JobError> {
    let mut to = host_path(&work.path)?;
    let mut format = disk_format(&work.format)?;
    if work.machine.is_some() {
        // A VM's target is a directory, even for one disk.
        to.push("");
        // Only qcow2 images support snapshots and persistent bitmaps.
        format = format.or(Some(DiskFormat::Qcow2));
    }
    Ok((to, format))
}

/// Refuses to overwrite the disks of a saved VM, if this worker uses libvirt.
pub(in crate::agent) async fn refuse_saved(
    config: Option<&LiveConfig>,
    placed: &[PlacedDisk<'_>],
) -> Result<(), JobError> {
    if let Some(hypervisor) = config.and_then(|config| config.hypervisor.as_deref()) {
        Box::pin(saved::refuse_their_disks(hypervisor, placed)).await?;
    }
    Ok(())
}

pub(super) const PROFILE: JobProfile = JobProfile::new("restore", Mode::NeedsLease);

pub(super) async fn run_message(job: &Job, message: &v1::RestoreWork) -> Result<AttemptSuccess, JobError> {
    let work = wire::restore_work(message.clone()).map_err(JobError::Lease)?;
    match &message.rollback {
        Some(rollback) => Box::pin(super::rollback::run(job, &work, rollback)).await,
        None => Box::pin(run(job, &work, message.allow_backing)).await,
    }
}

/// Opens the point of a restore.
pub(super) async fn open(job: &Job, work: &RestoreWork) -> Result<(JobVault, Arc<VaultReader>, Manifest), JobError> {
    let vault = job.open_vault().await?;
    // Send these requests concurrently, because the store may have high latency.
    let moves = Arc::new(RelocationResolver::by_pack_list(Arc::clone(&vault.vault)));
    let listing = async {
        moves.list().await;
        Ok::<_, JobError>(())
    };
    let (manifest, index, listed) = Box::pin(join3(
        job.unless_stopped(read_logged(&vault.vault, work.item, work.point, &work.manifest)),
        job.index_for_reading(&vault, INDEX_PATIENCE),
        job.unless_stopped(listing),
    ))
    .await;
    let (manifest, ()) = (manifest?, listed?);
    // Usually the recipe's hints lead to every chunk. If a backup stored lost data again elsewhere, the index knows the new place.
    let reader = Arc::new(VaultReader::new(Arc::clone(&vault.vault), index).led_by(moves));
    Ok((vault, reader, manifest))
}

/// The image of each disk and its format, for a VM's definition.
pub(in crate::agent) fn images_of(placed: &[PlacedDisk<'_>]) -> BTreeMap<String, (PathBuf, &'static str)> {
    let image = |placed: &PlacedDisk<'_>| {
        let Target { path, format } = &placed.target;
        (placed.disk.name.clone(), (path.clone(), format.qemu_name()))
    };
    placed.iter().map(image).collect()
}

/// How to open each target of a restore in place.
pub(in crate::agent) fn access_of(placed: &[PlacedDisk<'_>], allow_backing: bool) -> Vec<DiskAccess> {
    let access = DiskAccess {
        allow_backing,
        ..DiskAccess::default()
    };
    vec![access; placed.len()]
}

/// Restores all disks or none, because the partial restore of a damaged point would block the next attempt.
pub(super) async fn run(job: &Job, work: &RestoreWork, allow_backing: bool) -> Result<AttemptSuccess, JobError> {
    let existing = Existing::of(work.overwrite, work.in_place);
    let (vault, reader, manifest) = Box::pin(open(job, work)).await?;
    let names: Vec<String> = Some(work.disk.clone())
        .filter(|name| !name.is_empty())
        .into_iter()
        .collect();
    let disks = choose_disks(&manifest, &names)?;
    let provided = Box::pin(ProviderRestore::of(
        job.machines.as_ref(),
        work,
        (&reader, &manifest),
        &disks,
    ));
    if let Some(restore) = job.unless_stopped(provided).await? {
        return Box::pin(restore.run(job, &vault, &reader, &manifest)).await;
    }
    let (to, format) = place_of(work)?;
    let mut placed = place_disks(disks, &to, format);
    let spared = job
        .unless_stopped(Box::pin(excluded::spare_in_job(
            job.machines.as_ref(),
            &reader,
            &manifest,
            work,
            &mut placed,
        )))
        .await?;
    // The restore compares the files that an earlier attempt may have completed, and refuses all others.
    let is_repeated = work.is_repeated && existing == Existing::Refuse;
    refuse_wrong_targets(&placed, if is_repeated { Existing::Overwrite } else { existing })?;
    refuse_saved(job.machines.as_ref(), &placed).await?;
    let secrets = job.machines.as_ref().map(|host| &host.secrets);
    let passphrase = secrets
        .filter(|_| work.machine.is_some())
        .map_or(Passphrase::Original(secrets), Passphrase::New)
        .unless(work.decrypt);
    job.unless_stopped(Box::pin(passphrase.apply(&reader, &manifest, &mut placed, existing)))
        .await?;
    let anew = match &work.machine {
        None => None,
        Some(machine) => {
            let config = job.machines.clone().ok_or(LiveError::Off)?.libvirt()?;
            let replaces = existing != Existing::Refuse;
            let machine = (machine, MachineId::random());
            let anew = VmRestore::new(config, &reader, &manifest, machine, &to, replaces);
            Some(job.unless_stopped(Box::pin(anew)).await?)
        }
    };
    let mut warnings =
        tresor_worker_hypervisor::live::losses(&reader, &manifest, (&placed, existing), anew.is_some()).await;
    warnings.extend(spared.warnings);
    warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    let first = placed.first().map_or("", |placed| placed.disk.name.as_str());
    make_folder(&placed, &to).map_err(|source| WorkerError::sink(first, source))?;
    job.unless_stopped(refuse_wrong_names(&reader, &placed)).await?;

    let targets = match is_repeated {
        true => Targets::RepeatedPaths,
        false => Targets::Paths(existing, &access_of(&placed, allow_backing)),
    };
    let mut written = Box::pin(write(
        job,
        (&vault, &reader, &manifest),
        &placed,
        targets,
        work.allow_damage,
    ))
    .await?;
    warnings.append(&mut written.report.warnings);
    if let Some(mut anew) = anew {
        anew.keep_disks(spared.kept);
        placed
            .iter()
            .for_each(|placed| anew.set_secret(&placed.disk.name, placed.secret.clone()));
        let disks = images_of(&placed);
        written.report.devices = anew.plan(disks.clone()).devices;
        warnings.extend(job.unless_stopped(Box::pin(anew.define(disks, None))).await?);
    }
    written.report.warnings = warnings;
    Ok(written.into())
}

pub(super) struct WrittenDisks {
    counts: Counts,
    pub report: v1::Report,
}

impl From<WrittenDisks> for AttemptSuccess {
    fn from(WrittenDisks { counts, report }: WrittenDisks) -> Self {
        Self::Report {
            outcome: Outcome::Nothing,
            counts,
            report: Some(report),
        }
    }
}

/// Where the disks of a restore go.
pub(super) enum Targets<'a> {
    /// To their paths, with the access of each.
    Paths(Existing, &'a [DiskAccess]),
    /// To new files, which an earlier attempt may have completed.
    RepeatedPaths,
    /// To new disks that are open already.
    Sinks(Vec<Arc<dyn DiskSink>>),
}

pub(super) async fn write(
    job: &Job,
    (vault, reader, manifest): (&JobVault, &Arc<VaultReader>, &Manifest),
    placed: &[PlacedDisk<'_>],
    targets: Targets<'_>,
    allow_damage: bool,
) -> Result<WrittenDisks, JobError> {
    job.enter(Stage::Writing);
    let unfinished = job.vaults.unfinished();
    let resumption = Resumption {
        is_cancelled: &|| job.stop.cause() == Some(StopCause::Cancelled),
        is_repeated: matches!(targets, Targets::RepeatedPaths),
    };
    let (existing, access, sinks) = match targets {
        Targets::RepeatedPaths => (Existing::Refuse, access_of(placed, false), Vec::new()),
        Targets::Paths(existing, access) => (existing, access.to_vec(), Vec::new()),
        Targets::Sinks(sinks) => (Existing::Refuse, access_of(placed, false), sinks),
    };
    let request = DisksRequest {
        point: manifest,
        disks: placed,
        unfinished: &unfinished,
        existing,
        allow_damage,
        merge_gap: merge_gap(&vault.url),
        cores: job.effort.cores,
        pace: job.vaults.limits.disks(),
        progress: job.activity.count(),
        cancel: job.stop.token(),
    };
    let restored = restore::run_disks_with(
        reader,
        &request,
        (&access, Some(resumption)),
        sinks,
        |disk, restored| {
            let outcome = restored?;
            match damage_text(disk, &outcome).filter(|_| !allow_damage) {
                Some(what) => Err(damaged(manifest, format!("{what}; --allow-damage restores the rest"))),
                None => Ok(outcome),
            }
        },
    );
    let outcomes = Box::pin(restored).await?;
    report_allowed_damage(job, &request, &outcomes)?;
    let (mut counts, mut warnings) = (Counts::default(), Vec::new());
    let mut disks = Vec::with_capacity(placed.len());
    for (placed, outcome) in placed.iter().zip(outcomes) {
        warnings.extend(outcome.warnings);
        counts.bytes_read += outcome.bytes_fetched;
        counts.bytes_new += outcome.bytes_written;
        counts.bytes_logical += placed.disk.root.size;
        disks.push(v1::DiskReport {
            name: placed.disk.name.clone(),
            size: placed.disk.root.size,
            root: placed.disk.root.id.0.to_vec().into(),
            path: placed.target.path.display().to_string(),
            format: placed.target.format.name().to_owned(),
            bytes_written: outcome.bytes_written,
            bytes_equal: outcome.bytes_equal,
            bytes_fetched: outcome.bytes_fetched,
            read: String::new(),
        });
    }
    counts.requests = vault.meter().requests();
    Ok(WrittenDisks {
        counts,
        report: v1::Report {
            disks,
            warnings,
            ..v1::Report::default()
        },
    })
}

/// ◆ A restore with damage fails, even if its disks are written. A job's report is lost with its leader, so only a failure reliably tells the user.
fn report_allowed_damage(job: &Job, request: &DisksRequest<'_>, outcomes: &[RestoreOutcome]) -> Result<(), JobError> {
    let mut texts = Vec::new();
    for (placed, outcome) in request.disks.iter().zip(outcomes) {
        let disk = &placed.disk.name;
        for damage in outcome.damage.iter().take(DAMAGE_LOGGED) {
            tracing::warn!(
                disk,
                offset = damage.offset,
                length = damage.length,
                "a range is damaged"
            );
        }
        texts.extend(damage_text(disk, outcome));
    }
    if texts.is_empty() {
        return Ok(());
    }
    let fate = if request.existing == Existing::InPlace {
        "are as they were"
    } else {
        "are zeros"
    };
    let (id, texts) = (job.lease.id.job, texts.join("; "));
    Err(damaged(
        request.point,
        format!(
            "the intact data are restored; the damaged ranges {fate}, and `tresor job show {id} --log` lists them: {texts}"
        ),
    ))
}

fn damaged(manifest: &Manifest, what: String) -> JobError {
    JobError::Damaged {
        point: manifest.point.to_string(),
        what,
    }
}

/// Describes the ranges that could not be restored, if there are any.
fn damage_text(disk: &str, outcome: &RestoreOutcome) -> Option<String> {
    let damage = &outcome.damage;
    if damage.is_empty() {
        return None;
    }
    let named: Vec<String> = damage
        .iter()
        .take(DAMAGE_NAMED)
        .map(|damage| format!("{}+{}: {}", damage.offset, damage.length, damage.why))
        .collect();
    let bytes: u64 = damage.iter().map(|damage| damage.length).sum();
    let more = match damage.len() - named.len() {
        0 => String::new(),
        more => format!("; and {more} more"),
    };
    Some(format!(
        "{bytes} bytes of disk {disk} cannot be restored ({}{more})",
        named.join("; ")
    ))
}
