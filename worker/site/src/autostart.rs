//! Starts a plan's VMs after their host has booted.
//!
//! ◆ libvirt must not do that. Power may return before the link does, and the other site may run the VMs by then.

use std::path::Path;

use tresor_proto::site::{SiteOperation, SiteTask};
use tresor_proto::v1;
use tresor_vocabulary::ids::ItemId;
use tresor_vocabulary::rule::{Rule, holds};
use tresor_worker_hypervisor::live::hypervisor::VmAction;

use crate::notes::{self, Autostart};
use crate::{Result, SiteHost, Vm};

/// Warns if the service libvirt-guests boots VMs, which it does whatever their autostart flag says.
pub fn guests_service(root: &Path) -> Option<String> {
    // The script has the default, and the later files override it.
    const FILES: [&str; 4] = [
        "usr/libexec/libvirt-guests.sh",
        "usr/lib/libvirt/libvirt-guests.sh",
        "etc/sysconfig/libvirt-guests",
        "etc/default/libvirt-guests",
    ];
    let unit = root.join("etc/systemd/system/multi-user.target.wants/libvirt-guests.service");
    let text = FILES.map(|file| std::fs::read_to_string(root.join(file)).unwrap_or_default());
    let text = text.join("\n");
    let setting = text
        .lines()
        .rev()
        .find_map(|line| line.trim().strip_prefix("ON_BOOT="))?;
    (unit.is_symlink() && setting.trim_start_matches(['"', '\'']).starts_with("start"))
        .then(|| String::from("the service libvirt-guests can boot a second copy of a VM; set ON_BOOT=ignore for it"))
}

impl SiteHost<'_> {
    pub(crate) fn started_now(&self, vm: &Vm) -> Autostart {
        Autostart {
            vault: self.vault,
            uuid: vm.uuid,
            boot: std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default(),
        }
    }

    pub(crate) fn known_items(&self) -> Vec<ItemId> {
        let folders = std::fs::read_dir(self.worker.join("sites"))
            .into_iter()
            .flatten()
            .flatten();
        folders
            .filter_map(|folder| folder.file_name().to_str()?.parse().ok())
            .collect()
    }

    /// Takes autostart from libvirt, and gives it back for VMs that have left the plan. Returns the VMs that wait for their start.
    pub async fn take_autostart(&self, vms: &[Vm]) -> Result<Vec<Vm>> {
        let hypervisor = &self.config.hypervisor;
        let (defined, automatic, mut waiting) =
            (hypervisor.machines().await?, hypervisor.autostarts().await?, Vec::new());
        for vm in vms {
            if !defined.contains(&vm.uuid) {
                continue;
            }
            let (mut locked, now) = (self.lock(vm.item).await?, self.started_now(vm));
            let has_booted = locked
                .notes
                .autostart
                .as_ref()
                .is_some_and(|known| known.boot != now.boot);
            if has_booted && self.is_off(vm).await? {
                waiting.push(vm.clone());
            } else if has_booted || automatic.contains(&vm.uuid) {
                locked.notes.autostart = Some(now);
                locked.save()?;
            }
            if automatic.contains(&vm.uuid) {
                hypervisor.manage(vm.uuid, VmAction::Autostart(false)).await?;
            }
        }
        for item in self.known_items() {
            let has_left = self.work.members.iter().all(|member| **member != item.0);
            if let Some(known) = notes::read(self.worker, item)?
                .autostart
                .filter(|known| has_left && known.vault == self.vault && defined.contains(&known.uuid))
            {
                let mut locked = self.lock(item).await?;
                hypervisor.manage(known.uuid, VmAction::Autostart(true)).await?;
                locked.notes.autostart = None;
                locked.save()?;
            }
        }
        Ok(waiting)
    }

    /// Starts the waiting VMs if the `stores` that answered show that this site still holds the vault.
    pub async fn autostart(
        &self,
        waiting: &[Vm],
        stores: &[v1::SiteStoreReport],
        report: &mut v1::SiteReport,
    ) -> Result<()> {
        let is_silent = self.work.peers.is_empty()
            || self
                .work
                .peers
                .iter()
                .any(|url| stores.iter().all(|store| store.url != *url));
        let despite_silence =
            self.work.operation(SiteTask::Autostart) == SiteOperation::Autostart { despite_silence: true };
        let why = match () {
            () if stores.iter().any(|store| store.outranks) => Some("another site has taken the vault over"),
            () if is_silent && !despite_silence => {
                Some("the other site's store is silent; if that site does not run it, use `tresor recovery continue`")
            }
            () => None,
        };
        for vm in waiting {
            if let Some(why) = why.filter(|_| holds(Rule::Autostart)) {
                report.waits = true;
                report
                    .problems
                    .push(format!("{} stays off after the host's boot, because {why}", vm.name));
                continue;
            }
            let mut locked = self.lock(vm.item).await?;
            match self.config.hypervisor.start(vm.uuid).await {
                Ok(()) => {
                    locked.notes.autostart = Some(self.started_now(vm));
                    locked.save()?;
                }
                Err(error) => report.problems.push(format!("{}: {error}", vm.name)),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn only_an_enabled_guests_service_that_starts_vms_gives_a_warning() {
        let root = tempfile::tempdir().unwrap();
        let place = |file: &str| {
            let path = root.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            path
        };
        std::fs::write(place("usr/libexec/libvirt-guests.sh"), "ON_BOOT=\"start\"").unwrap();
        assert_eq!(guests_service(root.path()), None);
        let unit = place("etc/systemd/system/multi-user.target.wants/libvirt-guests.service");
        std::os::unix::fs::symlink("unit", unit).unwrap();
        assert!(guests_service(root.path()).is_some());
        std::fs::write(place("etc/default/libvirt-guests"), "ON_BOOT=ignore\n#ON_BOOT=start").unwrap();
        assert_eq!(guests_service(root.path()), None);
    }
}
