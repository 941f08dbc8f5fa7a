//! Checks at the primary whether a release could make each VM's last point. That backup reads the images without QEMU.

use std::path::Path;

use tresor_proto::v1;
use tresor_vocabulary::causes::chain;
use tresor_worker_hypervisor::live::domain::{Domain, is_same_disk};
use tresor_worker_hypervisor::live::offline_backup::check_disk;
use tresor_worker_hypervisor::live::secrets::VmSecrets;

use crate::fence::{SAVED_MEMORY, disks, is_partial};
use crate::{Result, SiteHost, Vm};

impl SiteHost<'_> {
    #[doc(hidden)]
    pub async fn inspect_sources(&self, vms: &[Vm], report: &mut v1::SiteReport) {
        let hypervisor = &self.config.hypervisor;
        let (saved, transients) = (hypervisor.saved().await, hypervisor.transients().await);
        for vm in vms {
            let mut lines = match self.unreadable_disks(vm).await {
                Ok(lines) => lines,
                // The leader learns from the next list of VMs where this one has gone.
                Err(_) if matches!(self.is_defined(vm).await, Ok(false)) => continue,
                Err(error) => vec![error.0],
            };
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

    async fn unreadable_disks(&self, vm: &Vm) -> Result<Vec<String>> {
        let (config, mut found) = (&self.config, Vec::new());
        let stored = Domain::of(&config.hypervisor.definition(vm.uuid).await?)?;
        let running = Domain::of(&config.hypervisor.domain(vm.uuid).await?)?;
        // ◆ After the shutdown only the stored definition counts, so the last point would quietly lack this disk.
        for disk in disks(&running) {
            if !stored.disks.iter().any(|other| is_same_disk(other, disk)) {
                found.push(format!(
                    "disk {} is attached only until the shutdown; add it to the stored definition",
                    disk.target
                ));
            }
        }
        for disk in disks(&stored) {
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
