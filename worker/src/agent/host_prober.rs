//! Probes this host at a coordinator's request.
//!
//! - Disks, before an item is protected. A backup refuses a file that looks like an image if its name gives no format.
//!   The user should learn that at once.
//! - The target of a restore, for a dry run.
//! - The recipes of two points, for `tresor point diff`.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tresor_proto::v1;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{ItemId, JobId, MachineId, PointId};
use tresor_vocabulary::values::TrafficTask;
use tresor_worker_disk::source;
use tresor_worker_host::blocking::blocking;
use tresor_worker_hypervisor::live::define::VmRestore;
use tresor_worker_hypervisor::live::encryption::Passphrase;
use tresor_worker_hypervisor::live::excluded;
use tresor_worker_hypervisor::live::secrets::SECRETS;
use tresor_worker_hypervisor::live::{LiveConfig, LiveError, define, instant_restore, losses};
use tresor_worker_pipeline::control::manifests::read_logged;
use tresor_worker_pipeline::restore::{
    Existing, PreviewEffort, choose_disks, merge_gap, outlook, outlook_with, place_disks,
};

use super::failure::Failure;
use super::hints::failure_of;
use super::job_error::JobError;
use super::paths::source_spec;
use super::port::{Coordinator, LeaseVault, Life, RestoreWork, WorkDisk};
use super::vaults::Vaults;
use super::wire;
use super::work::{ProviderRestore, access_of, images_of, place_of, refuse_saved, rollback};

/// Timeout for probing disks. A disk may be on an unreachable server, and a user is waiting.
const LOOK_MAX: Duration = Duration::from_secs(2);
/// Timeout for the dry run of a restore.
const PLAN_MAX: Duration = Duration::from_secs(20);
/// Timeout for comparing two points.
const DIFF_MAX: Duration = Duration::from_secs(45);
/// The ranges of all disks that fit into one report.
const RANGES_MAX: usize = 200_000;

/// The resources that a probe needs.
pub(super) struct HostProber {
    coordinator: Arc<dyn Coordinator>,
    life: Life,
    vaults: Arc<Vaults>,
    machines: Option<LiveConfig>,
    effort: PreviewEffort,
}

impl HostProber {
    pub(super) fn new(
        (coordinator, life): (&Arc<dyn Coordinator>, Life),
        vaults: &Arc<Vaults>,
        machines: Option<&LiveConfig>,
    ) -> Self {
        Self {
            coordinator: Arc::clone(coordinator),
            life,
            vaults: Arc::clone(vaults),
            machines: machines.cloned(),
            effort: PreviewEffort::Full,
        }
    }

    pub(super) async fn run(mut self, look: v1::Look) {
        if look.is_brief {
            self.effort = PreviewEffort::Brief;
        }
        let (id, starts_now) = (look.id, look.start_now);
        if let (Some(pair), Some(vault)) = (look.diff, &look.vault) {
            let compared = Box::pin(self.diff_in_time(pair, vault.clone())).await;
            if let Err(error) = self.coordinator.report_diff(self.life, id, compared).await {
                tracing::debug!(%error, "could not report the differences of two points");
            }
            return;
        }
        let (asks, plan) = match (look.restore, look.vault) {
            _ if look.connection.is_some() => (
                super::connections::test(look.connection.unwrap_or_default()).await,
                None,
            ),
            (Some(restore), Some(vault)) => match self.plan_in_time(restore, vault, starts_now).await {
                Ok(plan) => (None, Some(plan)),
                Err(failure) => (Some(failure), None),
            },
            _ => {
                let disks = look.disks;
                let looked = tokio::time::timeout(LOOK_MAX, blocking(move || disks.iter().find_map(question)));
                (looked.await.ok().flatten(), None)
            }
        };
        let reported = self.coordinator.report_look(self.life, id, asks.as_ref(), plan);
        if let Err(error) = reported.await {
            tracing::debug!(%error, "could not report the result of a look");
        }
    }

    async fn diff_in_time(&self, pair: v1::PointPair, vault: v1::LeaseVault) -> Result<v1::PointDiff, Failure> {
        let vault = wire::lease_vault(vault).map_err(|why| Failure::new(Kind::Invalid, why, ""))?;
        match tokio::time::timeout(DIFF_MAX, self.diff(pair, &vault)).await {
            Ok(compared) => compared.map_err(|error| failure_of(&error, (&vault.name, &vault.url), None)),
            Err(_) => Err(Failure::new(
                Kind::Retry,
                format!("the comparison took more than {} s", DIFF_MAX.as_secs()),
                "compare one disk with --disk NAME, or read the vault directly with --store URL and a key",
            )),
        }
    }

    async fn diff(&self, pair: v1::PointPair, vault: &LeaseVault) -> Result<v1::PointDiff, JobError> {
        let opened = self.vaults.open_for((JobId(0), TrafficTask::Other), vault).await?;
        let mut manifests = Vec::new();
        for named in [pair.from, pair.to].map(Option::unwrap_or_default) {
            let (Ok(item), Ok(point), Ok(hash)) = (
                named.item[..].try_into(),
                named.point[..].try_into(),
                named.manifest[..].try_into(),
            ) else {
                return Err(JobError::Lease(String::from("a compared point has a malformed id")));
            };
            manifests.push(read_logged(&opened.vault, ItemId(item), PointId(point), &hash).await?);
        }
        let only = tresor_proto::some(pair.disk);
        let mut diff =
            crate::point_diff::compare(&opened.reader(None), &manifests[0], &manifests[1], only.as_deref()).await?;
        let share = RANGES_MAX / diff.disks.len().max(1);
        for disk in &mut diff.disks {
            disk.ranges_more = disk.ranges.len().saturating_sub(share) as u64;
            disk.ranges.truncate(share);
        }
        Ok(diff)
    }

    async fn plan_in_time(
        &self,
        restore: v1::RestoreWork,
        vault: v1::LeaseVault,
        starts_now: bool,
    ) -> Result<v1::RestorePlan, Failure> {
        let malformed = |why: String| Failure::new(Kind::Invalid, why, "");
        let work = wire::restore_work(restore.clone()).map_err(malformed)?;
        let vault = wire::lease_vault(vault).map_err(malformed)?;
        match tokio::time::timeout(
            PLAN_MAX,
            Box::pin(self.plan_or_rollback((&work, &restore), &vault, starts_now)),
        )
        .await
        {
            Ok(planned) => planned.map_err(|error| failure_of(&error, (&vault.name, &vault.url), None)),
            Err(_) => Err(Failure::new(
                Kind::Retry,
                format!("vault {} or the target did not answer in time", vault.name),
                "",
            )),
        }
    }

    async fn plan_or_rollback(
        &self,
        (work, message): (&RestoreWork, &v1::RestoreWork),
        vault: &LeaseVault,
        starts_now: bool,
    ) -> Result<v1::RestorePlan, JobError> {
        let Some(asked) = &message.rollback else {
            return Box::pin(self.plan((work, message.allow_backing), vault, starts_now)).await;
        };
        let opened = self.vaults.open_for((JobId(0), TrafficTask::Other), vault).await?;
        let point = read_logged(&opened.vault, work.item, work.point, &work.manifest).await?;
        let reader = opened.reader(None);
        let rollback = match rollback::prepare(self.machines.as_ref(), (&reader, &point), work, asked).await {
            Ok(Ok(rollback)) => rollback,
            // A managed VM gets no new images instead.
            Err(error) if asked.is_managed => {
                let mut plan = v1::RestorePlan::default();
                refuse(&mut plan, &error, vault);
                return Ok(plan);
            }
            other => {
                let work = rollback::to_new_images(work, "JOB");
                let mut plan = Box::pin(self.plan((&work, false), vault, false)).await?;
                match other {
                    Ok(obstacle) => drop(
                        plan.warnings
                            .splice(0..0, obstacle.err().map(|obstacle| obstacle.warning())),
                    ),
                    Err(error) => {
                        // The job checks this first, so this reason replaces any other.
                        plan.refused.clear();
                        refuse(&mut plan, &error, vault);
                    }
                }
                return Ok(plan);
            }
        };
        let disks = (&rollback.placed[..], &rollback.access[..]);
        let plan = outlook_with(
            &reader,
            &point,
            disks,
            Path::new("/"),
            Existing::InPlace,
            (merge_gap(&opened.url), self.effort),
        );
        Ok(v1::RestorePlan {
            devices: rollback.devices(),
            rolls_back: true,
            // Nothing is lost, although the disks are overwritten.
            warnings: rollback.warnings.clone(),
            ..Box::pin(plan).await?
        })
    }

    async fn plan(
        &self,
        (work, allow_backing): (&RestoreWork, bool),
        vault: &LeaseVault,
        starts_now: bool,
    ) -> Result<v1::RestorePlan, JobError> {
        // No job has id 0, so only the store's limits apply.
        let opened = self.vaults.open_for((JobId(0), TrafficTask::Other), vault).await?;
        let manifest = read_logged(&opened.vault, work.item, work.point, &work.manifest).await?;

        let names: Vec<String> = Some(work.disk.clone())
            .filter(|name| !name.is_empty())
            .into_iter()
            .collect();
        let (reader, disks) = (opened.reader(None), choose_disks(&manifest, &names)?);
        if let Some(restore) = Box::pin(ProviderRestore::of(
            self.machines.as_ref(),
            work,
            (&reader, &manifest),
            &disks,
        ))
        .await?
        {
            let mut plan = outlook(
                &reader,
                &manifest,
                &restore.placed,
                Path::new("/"),
                Existing::Refuse,
                merge_gap(&opened.url),
            )
            .await?;
            // What this host's file systems say does not apply.
            plan.disks.iter_mut().for_each(|disk| disk.bytes_free = None);
            let mut plan = v1::RestorePlan {
                disks: plan.disks,
                seconds: plan.seconds,
                ..Default::default()
            };
            match Box::pin(restore.preview(&reader, &manifest)).await {
                Ok(Some(preview)) => (plan.refused, plan.warnings) = (preview.refusal, preview.warnings),
                Ok(None) => plan.warnings.push(String::from(
                    "the new name and the free space are checked only when the restore runs",
                )),
                Err(error) => refuse(&mut plan, &error, vault),
            }
            return Ok(plan);
        }
        let (to, format) = place_of(work)?;
        let mut placed = place_disks(disks, &to, format);
        let spared = Box::pin(excluded::spare_in_job(
            self.machines.as_ref(),
            &reader,
            &manifest,
            work,
            &mut placed,
        ))
        .await;
        let existing = Existing::of(work.overwrite, work.in_place);

        let config = self.machines.clone().filter(|config| config.hypervisor.is_some());
        let passphrase = match (&work.machine, &config) {
            (None, _) => Passphrase::Original(self.machines.as_ref().map(|host| &host.secrets)),
            (_, None) => Passphrase::Unusable,
            (_, Some(config)) => Passphrase::Planned(&config.secrets),
        };
        let encrypted = Box::pin(
            passphrase
                .unless(work.decrypt)
                .apply(&reader, &manifest, &mut placed, existing),
        )
        .await;
        let disks = (&placed[..], &access_of(&placed, allow_backing)[..]);
        let mut plan = Box::pin(outlook_with(
            &reader,
            &manifest,
            disks,
            &to,
            existing,
            (merge_gap(&opened.url), self.effort),
        ))
        .await?;
        let taken = placed.iter().find(|placed| placed.exists);
        let taken = taken.map(|placed| LiveError::HasDisks(placed.target.path.clone()));
        let in_the_way = instant_restore::place(&to, format, work.point).err().or(taken);
        if let Some(error) = in_the_way.filter(|_| starts_now) {
            // The job checks this first, so this reason replaces any other.
            plan.refused.clear();
            refuse(&mut plan, &error.into(), vault);
        }
        if let Err(error) = refuse_saved(self.machines.as_ref(), &placed).await {
            refuse(&mut plan, &error, vault);
        }
        let spared = spared
            .map_err(|error| refuse(&mut plan, &error.into(), vault))
            .unwrap_or_default();
        plan.warnings.extend(spared.warnings);
        let lost = losses(&reader, &manifest, (&placed, existing), work.machine.is_some());
        plan.warnings.extend(lost.await);
        if config.is_none() && starts_now {
            plan.warnings.push(String::from(
                "the host has no libvirt, so you start QEMU, with options that the restore prints",
            ));
        } else if let Some(machine) = &work.machine {
            let looked = async {
                let config = config.ok_or(LiveError::Off)?.libvirt()?;
                let replaces = existing != Existing::Refuse;
                let target = (machine, MachineId::random());
                let mut restore = VmRestore::read(config, &reader, &manifest, target, &to, replaces).await?;
                plan.memory = Some(restore.memory());
                plan.networks = restore.networks();
                plan.memory_free = tresor_worker_drill::host::memory("MemAvailable").ok();
                restore.check().await?;
                restore.keep_disks(spared.kept);
                Ok::<_, JobError>(restore.preview(images_of(&placed))?)
            };
            match Box::pin(looked).await {
                Ok(looked) => {
                    plan.warnings.extend(looked.notes);
                    plan.devices = looked.devices;
                }
                Err(error) => refuse(&mut plan, &error, vault),
            }
        }
        if encrypted.is_err() || plan.warnings.iter().any(|warning| warning == define::NO_TPM_SECRET) {
            plan.key_access = String::from("WARNING");
        } else if manifest.attachments.iter().any(|file| file.name == SECRETS) {
            plan.key_access = String::from("OK");
        }
        if let Err(error) = encrypted {
            refuse(&mut plan, &error.into(), vault);
        }
        Ok(plan)
    }
}

/// Records why the restore would be refused, unless a reason is already recorded.
fn refuse(plan: &mut v1::RestorePlan, error: &JobError, vault: &LeaseVault) {
    if plan.refused.is_empty() {
        let failure = failure_of(error, (&vault.name, &vault.url), None);
        (plan.refused, plan.hint) = (failure.message, failure.hint);
    }
}

/// Returns a problem with the disk that the user must resolve.
fn question(disk: &WorkDisk) -> Option<Failure> {
    let spec = source_spec(&disk.path, &disk.format, false, false).ok()?;
    let error = source::look(&spec).err()?;
    let message = format!("disk {}: {error}", disk.name);
    Some(Failure::new(Kind::Invalid, message, error.hint().unwrap_or_default()))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn only_a_file_that_looks_like_an_image_and_is_not_called_one_is_asked_about() {
        let folder = tempfile::tempdir().unwrap();
        let disk = |name: &str, format: &str| WorkDisk {
            name: String::from("vda"),
            path: folder.path().join(name).display().to_string(),
            format: format.to_owned(),
        };
        for name in ["web.snap1", "web.qcow2"] {
            std::fs::write(folder.path().join(name), b"QFI\xfb\0\0\0\x03").unwrap();
        }
        let asked = question(&disk("web.snap1", "")).unwrap();
        assert!(asked.message.contains("begins like a qcow2 image"), "{asked:?}");
        assert!(asked.hint.contains("--source-format qcow2"), "{asked:?}");
        for (name, format) in [("web.snap1", "raw"), ("web.qcow2", ""), ("nothing.img", ""), ("", "")] {
            assert_eq!(question(&disk(name, format)), None, "{name} {format}");
        }
    }
}
