//! Checks at the primary whether a release could make each VM's last point. That backup reads the images without QEMU.

use std::path::Path;
use std::time::Duration;

use tresor_proto::v1;
use tresor_vocabulary::causes::chain;
use tresor_worker_hypervisor::live::domain::is_same_disk;
use tresor_worker_hypervisor::live::hypervisor::VmRunState;
use tresor_worker_hypervisor::live::manager;
use tresor_worker_hypervisor::live::offline_backup::{check_disk, is_plain_raw};
use tresor_worker_hypervisor::live::secrets::VmSecrets;
use tresor_worker_hypervisor::live::snapshot::NetworkDisks;
use tresor_worker_hypervisor::live::volumes::Volume;

use crate::fence::{SAVED_MEMORY, disks, disks_with_elements, is_partial};
use crate::{Result, SiteHost, Vm};

/// A backup pauses a VM briefly. So a pause counts only if each of these polls sees it.
const PAUSE_POLLS: usize = 12;
const PAUSE_POLL_INTERVAL: Duration = Duration::from_millis(250);

impl SiteHost<'_> {
    #[doc(hidden)]
    pub async fn inspect_sources(&self, vms: &[Vm], network: &dyn NetworkDisks, report: &mut v1::SiteReport) {
        let hypervisor = &self.config.hypervisor;
        let (saved, transients) = (hypervisor.saved().await, hypervisor.transients().await);
        for vm in vms {
            let mut lines = match self.unreadable_disks(vm, network).await {
                Ok(lines) => lines,
                // The leader learns from the next list of VMs where this one has gone.
                Err(_) if matches!(self.is_defined(vm).await, Ok(false)) => continue,
                Err(error) => vec![error.0],
            };
            // ◆ A release undefines the VM, but its manager defines it again. It would then run at both sites.
            let definition = hypervisor.domain(vm.uuid).await.ok();
            if let Some(manager) = definition.as_ref().and_then(manager::name) {
                lines.push(format!(
                    "{manager} manages the VM, and could start it again after its release"
                ));
            }
            if self.stays_paused(vm).await {
                lines.push(String::from(
                    "the VM is paused, so its guest cannot shut down; resume it or stop it",
                ));
            }
            for (list, why) in [
                (&saved, SAVED_MEMORY),
                (
                    &transients,
                    "the VM is transient, so libvirt forgets it at its shutdown",
                ),
            ] {
                match list {
                    Ok(list) => lines.extend(list.contains(&vm.uuid).then(|| why.to_owned())),
                    Err(error) => lines.push(chain(error)),
                }
            }
            if hypervisor.snapshots(vm.uuid).await.is_ok_and(|names| !names.is_empty()) {
                report.warnings.push(format!(
                    "{}: its libvirt snapshots stay on this host in a failover",
                    vm.name
                ));
            }
            report.machines.push(v1::SiteMachineReport {
                obstacles: Some(v1::SiteFindings { lines }),
                ..vm.report()
            });
        }
    }

    async fn stays_paused(&self, vm: &Vm) -> bool {
        for _ in 0..PAUSE_POLLS {
            if !matches!(self.config.hypervisor.state(vm.uuid).await, Ok(VmRunState::Paused(_))) {
                return false;
            }
            tokio::time::sleep(PAUSE_POLL_INTERVAL).await;
        }
        true
    }

    async fn unreadable_disks(&self, vm: &Vm, network: &dyn NetworkDisks) -> Result<Vec<String>> {
        let (config, mut found) = (&self.config, Vec::new());
        let definition = config.hypervisor.definition(vm.uuid).await?;
        let stored = vm.domain(&definition)?;
        let running = vm.domain(&config.hypervisor.domain(vm.uuid).await?)?;
        // ◆ After the shutdown only the stored definition counts, so the last point would quietly lack this disk.
        for disk in disks(&running) {
            if !stored.disks.iter().any(|other| is_same_disk(other, disk)) {
                found.push(format!(
                    "disk {} is attached only until the shutdown; add it to the stored definition",
                    disk.target
                ));
            }
        }
        for (element, disk) in disks_with_elements(&definition, &stored) {
            // A provider reads the last point from a snapshot. The release then compares the image with the VM's own key.
            if is_plain_raw(disk) && network.serves(element) {
                let image = Volume::of(config, vm.uuid, element, Path::new(&disk.target)).await;
                found.extend(image.err().map(|error| chain(&error)));
                continue;
            }
            // A release first waits for the disks that still come from the store.
            let image = Path::new(disk.image.as_deref().unwrap_or_default());
            let streams = is_partial(image)
                || image.parent().is_some_and(crate::mapping::is_ours)
                    && disk.below.iter().any(|below| below.starts_with("nbd:"));
            if !streams && let Err(error) = Box::pin(check_disk(config, vm.uuid, disk)).await {
                found.push(chain(&error));
            }
        }
        if let Some((mut secrets, _)) = Box::pin(VmSecrets::collect(config, &stored)).await {
            found.extend(Box::pin(secrets.drop_wrong(&config.host.secrets, &stored)).await);
        }
        Ok(found)
    }
}
