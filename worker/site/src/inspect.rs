//! Checks whether this host could start its share of a plan's VMs now.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tresor_proto::v1;
use tresor_storage::bounds::SEGMENT;
use tresor_storage::recipe::Tree;
use tresor_storage::vault::VaultReader;
use tresor_vocabulary::{durable, human};
use tresor_worker_disk::source::DiskFormat;
use tresor_worker_hypervisor::live::plan::{LeftOut, left_out};
use tresor_worker_hypervisor::live::secrets::VmSecrets;
use tresor_worker_hypervisor::live::{define, instant_restore};
use tresor_worker_lease::port::machine::MachineTarget;
use tresor_worker_pipeline::files;

use crate::{Result, SiteHost, Vm, at, mapping, notes};

/// A directory of each file system, and the bytes that VMs without a replica would need there.
type Space = BTreeMap<u64, (PathBuf, u64)>;

impl SiteHost<'_> {
    pub async fn inspect(&self, vms: &[Vm], reader: &Arc<VaultReader>, report: &mut v1::SiteReport) {
        let mut space = Space::new();
        for vm in vms {
            let mut found = v1::SiteReport::default();
            if let Err(error) = Box::pin(self.inspect_vm(vm, reader, &mut space, &mut found)).await {
                found.problems.push(error.0);
            }
            let named = |text| format!("{}: {text}", vm.name);
            report.problems.extend(found.problems.into_iter().map(named));
            report.warnings.extend(found.warnings.into_iter().map(named));
            report.machines.push(v1::SiteMachineReport {
                memory: found.memory,
                ..vm.report()
            });
        }
        let memory = (
            String::from("its memory"),
            report.machines.iter().map(|vm| vm.memory).sum(),
            report.memory,
        );
        let space = space
            .into_values()
            .map(|(folder, needed)| (folder.display().to_string(), needed, files::free(&folder).unwrap_or(0)));
        for (what, needed, free) in space.chain([memory]).filter(|(_, needed, free)| needed > free) {
            report.problems.push(format!(
                "{what} has {} free, and the VMs need {}",
                human::size(free),
                human::size(needed)
            ));
        }
    }

    async fn inspect_vm(
        &self,
        vm: &Vm,
        reader: &Arc<VaultReader>,
        space: &mut Space,
        found: &mut v1::SiteReport,
    ) -> Result<()> {
        let point = vm.manifest(reader).await?;
        let (mut definition, domain, _) = define::definition(reader, &point).await?;
        found.memory = definition
            .child("memory")
            .and_then(|memory| memory.text().parse::<u64>().ok())
            .unwrap_or(0)
            << 10;
        let (networks, unmapped) = mapping::connect(&mut definition, self.work, point.lineage.term);
        found.warnings.extend(
            unmapped
                .iter()
                .map(|mac| format!("no mapping has the network of card {mac}, so it stays disconnected")),
        );
        found.problems = self.config.hypervisor.incompatibilities(&definition).await;
        for file in ["os/loader", "os/kernel", "os/initrd"]
            .iter()
            .filter_map(|path| definition.at(path))
            .map(|file| file.text())
        {
            if !file.is_empty() && !Path::new(&file).exists() && domain.firmware.as_deref() != Some(Path::new(&file)) {
                found.problems.push(format!("the host lacks {file}"));
            }
        }
        if definition.child("cpu").and_then(|cpu| cpu.attribute("mode")) == Some("host-passthrough") {
            found.warnings.push(String::from(
                "it uses host-passthrough, so only a drill shows whether this processor suits it",
            ));
        }
        for kind in ["hostdev", "filesystem"]
            .into_iter()
            .filter(|kind| definition.at(&format!("devices/{kind}")).is_some())
        {
            found.warnings.push(format!("it needs the same <{kind}> on this host"));
        }
        for disk in &domain.disks {
            found.warnings.extend(
                left_out(disk)
                    .filter(|why| *why != LeftOut::Removable)
                    .map(|why| format!("disk {} is in no point, because {why}", disk.target)),
            );
        }
        if domain.tpm.is_some() && point.attachments.iter().all(|file| !file.name.starts_with("tpm")) {
            found
                .warnings
                .push(String::from("the point lacks the state of its TPM"));
        }
        if let Some(name) = &domain.tpm_secret
            && VmSecrets::of(reader, &point)
                .await?
                .unwrap_or_default()
                .get(Some(name))?
                .is_none()
            && self.config.hypervisor.secret(name).await.is_err()
        {
            found.problems.push(define::NO_TPM_SECRET.to_owned());
        }
        let has_replica = notes::read(self.worker, vm.item)?
            .replica
            .is_some_and(|replica| replica.point.is_some());
        for disk in &point.disks {
            let (root, probe) = (
                self.root(&domain, &disk.name),
                self.new_image(vm, &domain, &disk.name, 0),
            );
            let (device, probe) = (root.metadata().map_err(at(&root))?.dev(), durable::folder_of(&probe));
            instant_restore::place(probe, Some(DiskFormat::Qcow2), point.point)?;
            define::make_folder(probe)?;
            let _ = std::fs::remove_dir(probe);
            if !has_replica {
                let tree = Tree::new(disk.root, reader.vault().ids.clone(), Arc::clone(reader) as _);
                space.entry(device).or_insert((root, 0)).1 +=
                    tree.present(0..disk.root.segments()).await?.len() as u64 * SEGMENT;
            }
        }
        define::look(
            &self.config,
            reader,
            &point,
            &MachineTarget {
                name: domain.name,
                same_identity: true,
                networks,
                start: false,
            },
            true,
        )
        .await?;
        Ok(())
    }
}
