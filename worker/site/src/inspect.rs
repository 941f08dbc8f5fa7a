//! Checks whether this host could start its share of a plan's VMs now.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use tresor_proto::v1;
use tresor_storage::bounds::SEGMENT;
use tresor_storage::recipe::Tree;
use tresor_storage::vault::VaultReader;
use tresor_vocabulary::{durable, human};
use tresor_worker_disk::source::DiskFormat;
use tresor_worker_hypervisor::live::secrets::VmSecrets;
use tresor_worker_hypervisor::live::{define, instant_restore};
use tresor_worker_lease::port::machine::MachineTarget;
use tresor_worker_pipeline::files;

use crate::devices::host_paths;
use crate::{Result, SiteHost, Vm, at, notes};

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
            report
                .machines
                .push(found.machines.pop().unwrap_or_else(|| vm.report()));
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
        let (definition, domain, differences) = define::definition(reader, &point).await?;
        let adapted = self.adapt(reader, &point, definition).await?;
        let (definition, lines) = (adapted.definition, [adapted.lacks, differences].concat());
        found.warnings = [lines.clone(), adapted.warnings].concat();
        let kibibytes = definition
            .child("memory")
            .and_then(|memory| memory.text().parse::<u64>().ok());
        found.machines.push(v1::SiteMachineReport {
            memory: kibibytes.unwrap_or(0) << 10,
            lacks: Some(v1::SiteFindings { lines }),
            ..vm.report()
        });
        found.problems = self.config.hypervisor.incompatibilities(&definition).await;
        for (path, element) in host_paths::needed(&definition) {
            // The point has a firmware that the guest writes to.
            if matches!(path.try_exists(), Ok(false)) && domain.firmware.as_ref() != Some(&path) {
                found.problems.push(format!(
                    "the host lacks {}, which its <{element}> needs",
                    path.display()
                ));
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
                networks: BTreeMap::new(),
                start: false,
            },
            true,
        )
        .await?;
        Ok(())
    }
}
