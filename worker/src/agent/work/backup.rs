//! Backs up an item for a lease.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::future::try_join3;
use tresor_storage::manifest::Manifest;
use tresor_storage::throttle::ThrottleChain;
use tresor_storage::vault::claim::ListedClaim;
use tresor_storage::vault::naming::{check_disk_name, check_item_name};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::ids::{PointId, WorkerId};
use tresor_worker_disk::source::{self, SourceSpec};
use tresor_worker_peers::helpers::{HelperContext, RemoteHelper};
use tresor_worker_peers::slots::Routed;
use tresor_worker_pipeline::backup::{
    self, BackupDisk, BackupOutcome, BackupRequest, Changes, Engine, Helper, Shares, Steering, UNAIDED,
};
use tresor_worker_pipeline::control::manifests::read_logged;
use tresor_worker_pipeline::control::stores::can_inherit;
use tresor_worker_pipeline::error::WorkerError;
use tresor_worker_pipeline::limits::paced_source;

use super::{AttemptSuccess, JobProfile, Mode};
use crate::agent::control::of_call;
use crate::agent::job::Job;
use crate::agent::job_error::JobError;
use crate::agent::paths::source_spec;
use crate::agent::port::BackupWork;
use crate::agent::progress::Stage;
use crate::agent::vaults::JobVault;

pub(super) const PROFILE: JobProfile = JobProfile::new("backup", Mode::Fenced);

pub(super) async fn run(job: &Job, work: &BackupWork) -> Result<AttemptSuccess, JobError> {
    let specs = specs(work)?;
    let (engine, parent, _vault) = Box::pin(open_engine(job, work)).await?;
    let disks = job
        .unless_stopped(open_disks(specs, &job.vaults.limits.disks()))
        .await?;
    let request = BackupRequest {
        point: job.new_point(work.item),
        files: Vec::new(),
        when_read: None,
        lineage: work.lineage,
        item: work.item,
        item_name: work.item_name.clone(),
        disks,
        parent,
        time: tresor_worker_pipeline::home::now(),
        keep_until: work.keep_until.clone(),
        consistency: Consistency::Crash,
        consistency_reason: String::from(UNAIDED),
        allow_live: work.allow_live,
        effort: job.effort,
    };
    job.enter(Stage::Reading);
    let steering = Steering {
        progress: job.activity.count(),
        cancel: job.stop.token(),
    };
    log(&Box::pin(backup::run(&engine, request, steering)).await?);
    Ok(AttemptSuccess::Committed)
}

/// Opens the lease's vault for a backup, and reads the parent. The vault counts as in use until the caller drops it.
pub(super) async fn open_engine(
    job: &Job,
    work: &BackupWork,
) -> Result<(Engine, Option<Manifest>, JobVault), JobError> {
    let claim = job.claim()?;
    let vault = job.open_vault().await?;
    // Fail on a read-only key now, and not after the first disk.
    vault.vault.cutter()?;
    let pins = work.parent.iter().map(|(point, _)| *point).collect();
    let routed = job.routed(&vault, claim).await?;
    let control = job.control(&vault, claim, pins, routed.clone());
    job.enter(Stage::Indexing);
    let indexing = job.index_for_writing((&vault, claim), routed.as_ref());
    let checking = async { Ok::<_, JobError>(control.check_log().await?) };
    // Run these concurrently, because the store may have high latency. List the catalogues now, however long the index takes.
    // A catalogue written meanwhile would have a higher number than this lease.
    let beginning = Box::pin(try_join3(parent(work, &vault), checking, indexing));
    let ((parent, harmed), (), index) = job.unless_stopped(beginning).await?;
    // This is the only call that sets it.
    let _ = control.harmed.set(harmed);
    let index = vault.to_rely_on(index);

    // ◆ A released helper would trust the index.
    let trusted = routed
        .as_ref()
        .filter(|_| !vault.distrusts_index.load(Ordering::Relaxed));
    let helpers = helpers(job, work, (&vault, claim), trusted);
    let engine = Engine {
        vault: Arc::clone(&vault.vault),
        reader: vault.reader(Some(Arc::clone(&index))),
        index,
        control,
        shares: routed.map(|routed| Arc::new(routed) as Arc<dyn Shares>),
        helpers,
        damage: Arc::clone(&vault.damage),
        grain_cache: Some(job.vaults.grain_cache()),
    };
    Ok((engine, parent, vault))
}

pub(super) fn log(outcome: &BackupOutcome) {
    tracing::info!(
        point = %outcome.manifest.point,
        bytes_read = outcome.counts.bytes_read,
        bytes_new = outcome.counts.bytes_new,
        bytes_stored = outcome.counts.bytes_stored,
        "the point counts"
    );
}

/// The workers that the lease names as able to read the disks. Helpers need the shared index, or this worker could not find what they store.
fn helpers(
    job: &Job,
    work: &BackupWork,
    (vault, claim): (&JobVault, ListedClaim),
    routed: Option<&Routed>,
) -> Vec<Arc<dyn Helper>> {
    let (Some(routed), Some(slots)) = (routed, &job.slots) else {
        return Vec::new();
    };
    let ask = Arc::new(HelperContext {
        lease: job.lease.id,
        limits: Arc::clone(&job.vaults.limits),
        routed: routed.clone(),
        copies: vault.vault.copies().cloned(),
        writer: (claim.cluster, job.lease.session),
    });
    let helpers = work.helpers.iter().filter_map(|helper| {
        let channel = slots.dial.channel(WorkerId(helper.worker), &helper.serves)?;
        let helper = RemoteHelper::new(helper.name.clone(), channel, Arc::clone(&ask));
        Some(Arc::new(helper) as Arc<dyn Helper>)
    });
    helpers.collect()
}

fn specs(work: &BackupWork) -> Result<Vec<(String, SourceSpec)>, JobError> {
    let refuse = |why: String| Err(JobError::Lease(why));
    if let Err(error) = check_item_name(&work.item_name) {
        return refuse(error.to_string());
    }
    if work.disks.is_empty() {
        return refuse(format!("item {} has no disks", work.item_name));
    }
    let mut specs: Vec<(String, SourceSpec)> = Vec::with_capacity(work.disks.len());
    for disk in &work.disks {
        if let Err(error) = check_disk_name(&disk.name) {
            return refuse(error.to_string());
        }
        if specs.iter().any(|(name, _)| *name == disk.name) {
            return refuse(format!("two disks are named {:?}", disk.name));
        }
        let spec = source_spec(&disk.path, &disk.format, work.allow_live, work.allow_backing)?;
        specs.push((disk.name.clone(), spec));
    }
    Ok(specs)
}

async fn open_disks(specs: Vec<(String, SourceSpec)>, pace: &ThrottleChain) -> Result<Vec<BackupDisk>, WorkerError> {
    let mut disks = Vec::with_capacity(specs.len());
    for (name, spec) in specs {
        let source = match source::open(&spec).await {
            Ok(source) => source,
            Err(source) => return Err(WorkerError::Source { disk: name, source }),
        };
        disks.push(BackupDisk {
            follows: None,
            sector_size: None,
            name,
            source: paced_source(source, pace.clone()),
            changes: Changes::Unknown,
        });
    }
    Ok(disks)
}

/// Returns the parent point, and the points found damaged. A parent that is missing or differs from the log's hash is reported as damaged.
/// The backup then continues: it reads everything, and looks up every chunk in the index.
pub(super) async fn parent(work: &BackupWork, vault: &JobVault) -> Result<(Option<Manifest>, Vec<PointId>), JobError> {
    let Some((point, hash)) = work.parent else {
        return Ok((None, Vec::new()));
    };
    if work.parent_harmed {
        return Ok((None, Vec::new()));
    }
    match read_logged(&vault.vault, work.item, point, &hash).await {
        Ok(manifest) => {
            let can_inherit = match &vault.gateways {
                Some(gateways) => !gateways.begin().await.map_err(of_call)?.contains(&point),
                None => can_inherit(&vault.vault, &manifest).await,
            };
            if !can_inherit {
                tracing::warn!(%point, "no store to which this backup writes has the item's newest point; reading all data");
            }
            Ok((Some(manifest).filter(|_| can_inherit), Vec::new()))
        }
        Err(error) if error.is_lost() => {
            tracing::error!(
                %point,
                error = chain(&error),
                "cannot use the manifest of the item's newest point; reading all data, and reporting the point as damaged"
            );
            Ok((None, vec![point]))
        }
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::agent::port::WorkDisk;
    use tresor_vocabulary::failure::Kind;
    use tresor_vocabulary::ids::ItemId;
    use tresor_worker_disk::source::DiskFormat;

    fn work(disks: &[(&str, &str, &str)]) -> BackupWork {
        let disk = |(name, path, format): &(&str, &str, &str)| WorkDisk {
            name: (*name).to_owned(),
            path: (*path).to_owned(),
            format: (*format).to_owned(),
        };
        BackupWork {
            item: ItemId([1; 16]),
            item_name: String::from("web"),
            disks: disks.iter().map(disk).collect(),
            parent: None,
            parent_harmed: false,
            keep_until: None,
            allow_live: false,
            allow_backing: false,
            helpers: Vec::new(),
            machine: None,
            together: Vec::new(),
            lineage: Default::default(),
        }
    }

    #[test]
    fn disks_have_names_of_their_own_and_absolute_paths() {
        let specs = specs(&work(&[("vda", "/vm/a.img", "qcow2"), ("vdb", "/vm/b.vhdx", "")])).unwrap();
        assert_eq!(specs[0].1.format(), DiskFormat::Qcow2);
        assert_eq!(specs[1].1.format(), DiskFormat::Vhdx);
        for wrong in [
            work(&[]),
            work(&[("vda", "vm/a.img", "")]),
            work(&[("vda", "", "")]),
            work(&[("vda", "/a", ""), ("vda", "/b", "")]),
            work(&[("", "/a", "")]),
            work(&[("vda", "/a", "iso")]),
            BackupWork {
                item_name: String::from("a\nb"),
                ..work(&[("vda", "/a", "")])
            },
        ] {
            let error = super::specs(&wrong).map(drop).unwrap_err();
            assert_eq!(error.kind(), Kind::Invalid, "{wrong:?}");
        }
    }
}
