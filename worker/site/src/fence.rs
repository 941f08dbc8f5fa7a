//! Ends a VM's copy on this host, for a release or after another site's failover, and keeps its disks.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tresor_proto::v1::SiteMachineReport;
use tresor_storage::vault::VaultReader;
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::durable;
use tresor_vocabulary::ids::{ItemId, PointId};
use tresor_vocabulary::lineage::Lineage;
use tresor_vocabulary::rule::{Rule, holds};
use tresor_worker_disk::source::{self, BackingState, DiskFormat};
use tresor_worker_hypervisor::live::attached::{DEFINITION, RUNNING, STAMPS, TPMS, VmAttachments};
use tresor_worker_hypervisor::live::devices;
use tresor_worker_hypervisor::live::domain::{Domain, DomainDisk};
use tresor_worker_hypervisor::live::hypervisor::VmAction;
use tresor_worker_hypervisor::live::offline_backup::open_disk_or_rbd;
use tresor_worker_hypervisor::live::plan::left_out;
use tresor_worker_hypervisor::live::secrets::{SECRETS, VmSecrets};
use tresor_worker_hypervisor::live::xml::Element;
use tresor_worker_pipeline::backup::{BackupDisk, BackupRequest, Changes, Effort, attachments};
use tresor_worker_pipeline::{files, home};

use crate::notes::{self, Image, Locked, Replica, Start, StoppedCopy};
use crate::{Result, SiteError, SiteHost, Vm, at, fail, mapping, replica};

/// How long a disconnected guest has to flush its writes.
const FENCED_SHUTDOWN: Duration = Duration::from_secs(60);

pub(crate) const SAVED_MEMORY: &str = "the VM has saved memory, which no point can have; start it first";

/// A stopped copy's definition. If its VM was streaming, the job of that start completes the images.
fn saved(folder: &Path, name: &str) -> Result<Element> {
    let path = folder.join(name);
    let mut definition = Element::parse(&std::fs::read_to_string(&path).map_err(at(&path))?)?;
    tresor_worker_hypervisor::live::instant_restore::definition::remove_points(&mut definition);
    devices::streaming::restore_policies(&mut definition);
    Ok(definition)
}

/// Whether an image still needs data from the store.
pub(crate) fn is_partial(image: &Path) -> bool {
    match source::look_below(image) {
        Ok(BackingState::Named(below)) => below.starts_with("json:") && mapping::is_ours(durable::folder_of(image)),
        state => matches!(state, Ok(BackingState::Torn)),
    }
}

fn check_complete(copy: &StoppedCopy) -> Result<()> {
    match copy.paths.iter().find(|path| is_partial(Path::new(path))) {
        Some(path) => fail(format!(
            "{path} still needs data from the store; wait for the job that started its VM"
        )),
        None => Ok(()),
    }
}

pub(crate) fn disks(domain: &Domain) -> Vec<&DomainDisk> {
    domain.disks.iter().filter(|disk| left_out(disk).is_none()).collect()
}

/// As [`disks`], each with its element of the definition.
pub(crate) fn disks_with_elements<'d>(
    definition: &'d Element,
    domain: &'d Domain,
) -> Vec<(&'d Element, &'d DomainDisk)> {
    let all = devices::of_kind(definition, "disk").zip(&domain.disks);
    all.filter(|(_, disk)| left_out(disk).is_none()).collect()
}

impl SiteHost<'_> {
    /// ◆ Old disks become the replica only while they equal a released point. All others may have the only copy of the last writes.
    /// A stamp cannot prove that for a volume, so the first update also compares it in full.
    async fn is_intact(&self, vm: &Vm, released: &Replica) -> bool {
        for image in released.images.values() {
            let is_unchanged = match self.volume_of(vm, image).await {
                Ok(Some(volume)) => !volume.was_written_since(image.stamp.as_deref()),
                Ok(None) => image.is_unchanged(),
                Err(_) => false,
            };
            if !is_unchanged && holds(Rule::OldDisks) {
                return false;
            }
        }
        !released.images.is_empty()
    }

    /// Saves all that libvirt would delete, and then undefines the VM.
    pub(crate) async fn undefine(&self, vm: &Vm, locked: &mut Locked, term: u64) -> Result<()> {
        if !self.is_defined(vm).await? {
            return Ok(());
        }
        if !locked.notes.copies.contains_key(&term) {
            let (running, folder) = (
                self.config.hypervisor.domain(vm.uuid).await?,
                locked.folder.join(term.to_string()),
            );
            let domain = vm.domain(&running)?;
            let attached = VmAttachments::read(&self.config, &domain, &running, &[]).await;
            if attached.files.iter().all(|(name, _)| name != DEFINITION) {
                return fail(attached.lacks.join("; "));
            }
            files::make_folder(&folder)?;
            // Secrets must not reach this disk. The backup of the old disks collects them again.
            attached
                .files
                .iter()
                .filter(|(name, _)| name != SECRETS)
                .try_for_each(|(name, bytes)| files::replace(&folder.join(name), bytes))?;
            let paths = disks(&domain)
                .into_iter()
                .filter_map(|disk| disk.image.clone())
                .collect();
            locked.notes.copies.insert(
                term,
                StoppedCopy {
                    paths,
                    time: home::now(),
                    ..StoppedCopy::default()
                },
            );
            self.save_snapshots(vm, locked).await;
            locked.save()?;
        }
        Ok(self.config.hypervisor.manage(vm.uuid, VmAction::Undefine).await?)
    }

    /// Returns whether the guest has shut down in time. A guest that still boots misses the first request.
    async fn shut_down(&self, vm: &Vm, limit: Duration) -> Result<bool> {
        let waiting = async {
            for round in 0_u32.. {
                if self.is_off(vm).await? {
                    break;
                }
                if round % 40 == 0
                    && let Err(error) = self.config.hypervisor.manage(vm.uuid, VmAction::Shutdown).await
                {
                    tracing::info!(%error, "the guest has not accepted the shutdown");
                }
                sleep(Duration::from_millis(250)).await;
            }
            Ok::<_, SiteError>(true)
        };
        timeout(limit, waiting).await.unwrap_or(Ok(false))
    }

    /// ◆ Undefines first, so that no cluster manager or reboot starts the VM again.
    async fn end_copy(&self, vm: &Vm, locked: &mut Locked, term: u64) -> Result<()> {
        self.undefine(vm, locked, term).await?;
        let hypervisor = &self.config.hypervisor;
        if self.is_off(vm).await? {
            return Ok(());
        }
        let (running, mut limit) = (hypervisor.domain(vm.uuid).await?, FENCED_SHUTDOWN);
        let cards = running
            .children("devices")
            .flat_map(|devices| devices.children("interface"));
        let macs: Vec<&str> = cards
            .filter_map(|card| card.child("mac")?.attribute("address"))
            .collect();
        for mac in macs {
            if let Err(error) = hypervisor.manage(vm.uuid, VmAction::LinkDown(mac)).await {
                tracing::warn!(%error, "the VM stays connected, so it gets less time");
                limit = FENCED_SHUTDOWN / 6;
            }
        }
        if !self.shut_down(vm, limit).await? {
            hypervisor.destroy(vm.uuid).await?;
        }
        tracing::warn!(vm = vm.name, "stopped and undefined the VM; its disks stay");
        Ok(())
    }

    /// Reports the newest copy, if no job of an earlier term has.
    pub(crate) fn report_copy(&self, vm: &Vm, locked: &mut Locked) -> Result<SiteMachineReport> {
        let newest = locked.notes.copies.iter_mut().next_back();
        let Some((&term, copy)) = newest.filter(|(_, copy)| copy.reported.is_none_or(|term| term == self.work.term))
        else {
            return Ok(vm.report());
        };
        copy.reported = Some(self.work.term);
        let report = SiteMachineReport {
            old_term: Some(term),
            paths: copy.paths.clone(),
            ..vm.report()
        };
        locked.save().map(|()| report)
    }

    /// The copies of earlier terms that are still defined here, after an attempt to fence them.
    pub async fn unfenced(&self, vms: &[Vm]) -> Result<Vec<String>> {
        let (defined, mut left) = (self.config.hypervisor.machines().await?, Vec::new());
        for vm in vms.iter().filter(|vm| defined.contains(&vm.uuid)) {
            let start = notes::read(self.worker, vm.item)?.start;
            if start.is_none_or(|start| start.term != self.work.term) {
                left.push(format!("{} may be an old copy", vm.name));
            }
        }
        Ok(left)
    }

    pub(crate) async fn fence(&self, vm: &Vm, spare: &[ItemId], also_running: bool) -> Result<SiteMachineReport> {
        let mut locked = self.lock(vm.item).await?;
        let is_live = locked
            .notes
            .start
            .as_ref()
            .is_some_and(|start| start.term == self.work.term);
        if is_live || spare.contains(&vm.item) || !also_running && !self.is_off(vm).await? {
            return Ok(vm.report());
        }
        self.end_copy(vm, &mut locked, self.work.term.saturating_sub(1)).await?;
        let newest = locked.notes.copies.last_key_value().filter(|_| self.work.standby);
        if let Some((&term, mut released)) = newest.and_then(|(term, copy)| Some((term, copy.released.clone()?)))
            && self.is_intact(vm, &released).await
        {
            let volumes = released.images.values_mut().filter(|image| image.volume.is_some());
            volumes.for_each(|image| image.stamp = None);
            let report = released.report(vm);
            locked.notes.copies.remove(&term);
            locked.notes.replica = Some(released);
            return locked.save().map(|()| SiteMachineReport {
                old_term: Some(term),
                ..report
            });
        }
        self.report_copy(vm, &mut locked)
    }

    /// ◆ A release never powers a guest off, because that would lose the writes in its memory.
    pub(crate) async fn stop(&self, vm: &Vm) -> Result<SiteMachineReport> {
        let _locked = self.lock(vm.item).await?;
        if !self.is_defined(vm).await? {
            return fail("the VM has left this host");
        }
        if self.config.hypervisor.saved().await?.contains(&vm.uuid) {
            return fail(SAVED_MEMORY);
        }
        if !self.shut_down(vm, Duration::from_millis(self.work.timeout_ms)).await? {
            return fail("the guest does not shut down; shut it down yourself, and continue");
        }
        Ok(vm.report())
    }

    /// Stops and undefines a VM of a cancelled or repeated failover. Its disks stay.
    pub(crate) async fn evict(&self, vm: &Vm) -> Result<SiteMachineReport> {
        let mut locked = self.lock(vm.item).await?;
        self.end_copy(vm, &mut locked, self.work.term).await?;
        self.report_copy(vm, &mut locked)
    }

    /// ◆ Compares after the undefine, because until then a cluster manager could start the guest again.
    pub(crate) async fn retire(&self, vm: &Vm, reader: &Arc<VaultReader>) -> Result<SiteMachineReport> {
        let (mut locked, term) = (self.lock(vm.item).await?, self.work.term);

        let changed = || fail("the VM has run since its last point; cancel the release, and start it again");
        if !self.is_off(vm).await? {
            return changed();
        }
        self.undefine(vm, &mut locked, term).await?;
        let definition = saved(&locked.folder.join(term.to_string()), RUNNING)?;
        let (point, domain) = (vm.manifest(reader).await?, vm.domain(&definition)?);
        let stamps =
            String::from_utf8_lossy(&attachments::read(reader, &point, STAMPS).await?.unwrap_or_default()).into_owned();
        let mut released = Replica {
            point: vm.point,
            ..Replica::default()
        };
        for (element, disk) in disks_with_elements(&definition, &domain) {
            let Some(root) = point
                .disks
                .iter()
                .find(|saved| saved.name == disk.target)
                .map(|saved| saved.root)
            else {
                return changed();
            };
            let opened = open_disk_or_rbd(&self.config, vm.uuid, (element, disk)).await?;
            let format = opened.source.description().format;
            let mut image = Image::new(opened.path, format, root.size);
            let is_known = self.note_source(vm, &mut image, &devices::source_of(element)).await?;
            let is_untouched = stamps.lines().any(|line| Some(line) == opened.stamp.as_deref());
            if !is_untouched
                && holds(Rule::Release)
                && !replica::compare(opened.source.as_ref(), reader, root).await?.is_empty()
            {
                return changed();
            }
            let is_plain = !disk.is_encrypted
                && matches!(format, DiskFormat::Raw | DiskFormat::Qcow2)
                && (element.attribute("type") == Some("network")
                    || source::examine(&image.path, format, false, true)?.files.len() == 1);
            if is_known && is_plain {
                released.images.insert(disk.target.clone(), image);
            } else {
                let path = image.path.display();
                released.leftovers.push(format!(
                    "its old disk {path} cannot be a replica, so it stays as it was at the release"
                ));
            }
        }
        if self.is_defined(vm).await? {
            return changed();
        }
        // Old disks that stay together can start again. Only a volume is worth more than that, because no new image replaces it.
        if !released.leftovers.is_empty() && released.images.values().all(|image| image.volume.is_none()) {
            released.images.clear();
        }
        let copy = locked.notes.copies.entry(term).or_default();
        copy.released = Some(released);
        let report = SiteMachineReport {
            old_term: Some(term),
            saved: true,
            paths: copy.paths.clone(),
            ..vm.report()
        };
        locked.save().map(|()| report)
    }

    /// Defines the newest copy again, with its own disks.
    pub(crate) async fn restart(&self, vm: &Vm, power_on: bool) -> Result<SiteMachineReport> {
        let (mut locked, hypervisor) = (self.lock(vm.item).await?, &self.config.hypervisor);
        let is_defined = self.is_defined(vm).await?;
        let images: Vec<String> = match is_defined {
            true => disks(&vm.domain(&hypervisor.domain(vm.uuid).await?)?)
                .into_iter()
                .filter_map(|disk| disk.image.clone())
                .collect(),
            false => Vec::new(),
        };
        let newest = locked
            .notes
            .copies
            .last_key_value()
            .filter(|(_, copy)| !is_defined || copy.paths == images)
            .map(|(term, _)| *term);
        // ◆ A cancelled release must not fall back to the copy of an earlier term.
        let last_start = locked.notes.start.as_ref().map_or(0, |start| start.term);
        let mut lacks = Vec::new();
        match newest.filter(|term| *term >= last_start) {
            None if !is_defined => return fail("this host has no old disks of the VM"),
            None => {}
            Some(term) => {
                check_complete(&locked.notes.copies[&term])?;
                let folder = locked.folder.join(term.to_string());
                for (version, name) in TPMS {
                    let tpm = self.config.host.tpm(vm.uuid);
                    let path = tpm.join(version).join(name);
                    if let (false, Ok(state)) = (path.exists(), std::fs::read(folder.join(version))) {
                        tresor_worker_hypervisor::live::define::make_folder(&tpm)?;
                        files::make_folder(&tpm.join(version))?;
                        files::replace(&path, &state)?;
                    }
                }
                hypervisor
                    .define(
                        &tresor_worker_hypervisor::live::definition::as_it_ran(
                            &saved(&folder, DEFINITION)?,
                            &saved(&folder, RUNNING)?,
                        )?
                        .0,
                    )
                    .await?;
                lacks = self.restore_snapshots(vm, &locked).await?;
                locked.notes.copies.remove(&term);
            }
        }
        locked.notes.start = Some(Start {
            term: self.work.term,
            has_run: true,
            lacks: Some(lacks),
            ..Start::default()
        });
        locked.save()?;
        if power_on && self.is_off(vm).await? {
            self.check_confirmed()?;
            hypervisor.start(vm.uuid).await?;
        }
        Ok(SiteMachineReport {
            old_term: newest,
            ..vm.report()
        })
    }

    /// The backup of the copy that ran in the job's term.
    pub async fn backup_of_old_disks(&self, vm: &Vm, effort: Effort) -> Result<BackupRequest> {
        let (term, folder) = (
            self.work.term,
            notes::folder(self.worker, vm.item).join(self.work.term.to_string()),
        );
        let Some(copy) = notes::read(self.worker, vm.item)?.copies.remove(&term) else {
            return fail("this host has no old disks of the VM");
        };
        check_complete(&copy)?;
        let definition = saved(&folder, RUNNING)?;
        let (domain, mut opened, mut files) = (vm.domain(&definition)?, Vec::new(), Vec::new());
        for (element, disk) in disks_with_elements(&definition, &domain) {
            opened.push(BackupDisk {
                name: disk.target.clone(),
                source: open_disk_or_rbd(&self.config, vm.uuid, (element, disk)).await?.source,
                changes: Changes::Unknown,
                follows: None,
                sector_size: disk.sector_size,
            });
        }
        for file in std::fs::read_dir(&folder)? {
            let file = file?;
            files.push((
                file.file_name().to_string_lossy().into_owned(),
                std::fs::read(file.path())?.into(),
            ));
        }
        let secrets = Box::pin(VmSecrets::collect(&self.config, &domain)).await;
        files.extend(secrets.map(|(secrets, _)| (SECRETS.to_owned(), serde_json::json!(secrets).to_string().into())));
        Ok(BackupRequest {
            item: vm.item,
            item_name: vm.name.clone(),
            point: PointId::random(),
            disks: opened,
            files,
            parent: None,
            time: copy.time,
            keep_until: None,
            consistency: Consistency::Crash,
            consistency_reason: String::from("these are the disks of a fenced VM"),
            allow_live: false,
            effort,
            when_read: None,
            lineage: Lineage {
                term,
                ..Lineage::default()
            },
        })
    }
}
