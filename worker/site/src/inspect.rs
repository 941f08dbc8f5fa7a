//! Checks whether this host could start its share of a plan's VMs now.
//!
//! It plans each VM with the code of a real start, and rehearses that start. For the steps that cannot be undone, it checks data and room.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tresor_proto::v1;
use tresor_storage::bounds::SEGMENT;
use tresor_storage::recipe::Tree;
use tresor_storage::vault::{Vault, VaultReader};
use tresor_storage::verify::{self, Finding, Level, Progress, Scope};
use tresor_vocabulary::ids::{ItemId, PointId};
use tresor_vocabulary::{durable, human};
use tresor_worker_disk::source::DiskFormat;
use tresor_worker_hypervisor::live::define::{self, VmRestore};
use tresor_worker_hypervisor::live::definition::memory;
use tresor_worker_hypervisor::live::devices::{self, Plan, host_needs};
use tresor_worker_hypervisor::live::domain;
use tresor_worker_hypervisor::live::host_resources::Network;
use tresor_worker_hypervisor::live::instant_restore;
use tresor_worker_hypervisor::live::rehearsal::Rehearsals;
use tresor_worker_hypervisor::live::secrets::VmSecrets;
use tresor_worker_hypervisor::live::xml::Element;
use tresor_worker_lease::gateway::Gateways;
use tresor_worker_pipeline::files;

use crate::notes::Replica;
use crate::promote::{Promotion, changed_devices};
use crate::{Result, SiteHost, Vm, at, fail, notes};

/// The room beside a replica's disk, for its last layer, the VM's other files and the guest's first writes.
const REPLICA_RESERVE: u64 = 64 << 20;
/// The room in the worker's directory, for the notes of a start.
const NOTES_RESERVE: u64 = 1 << 20;

/// The vault's reader, and a source worker's gateways.
type Reading<'a> = (&'a Arc<VaultReader>, Option<&'a Gateways>);

/// What the VMs of a host need together.
struct Needs {
    /// A directory of each file system, and the bytes there.
    space: BTreeMap<u64, (PathBuf, u64)>,
    /// The VM that has each resource that only one can have.
    exclusive: BTreeMap<String, String>,
    free_memory: u64,
}

impl Needs {
    fn add_space(&mut self, folder: &Path, bytes: u64) -> Result<()> {
        let device = folder.metadata().map_err(at(folder))?.dev();
        self.space.entry(device).or_insert((folder.to_owned(), 0)).1 += bytes;
        Ok(())
    }
}

/// One sentence for each disk that should be on a volume, and would be a file.
fn demoted_volumes(start: &Promotion<'_>, plan: &Plan, replica: Option<&Replica>) -> Vec<String> {
    let demoted = |disk: &String| {
        let target = start.layout.of(disk);
        let image = replica.and_then(|replica| replica.images.get(disk));
        let root = target.root.display();
        match &target.pool {
            _ if image.is_some_and(|image| image.volume.is_some()) => None,
            Some(pool) => Some(format!(
                "disk {disk} would be a file in {root}, because only a warm replica gets into pool {}; set replica = true, and wait for it",
                pool.name
            )),
            None if target.was_volume && target.is_mapped || !plan.findings.volumes.contains(disk) => None,
            None => Some(format!(
                "disk {disk} was a volume, and would be a file in {root}; map it in [[storage]]"
            )),
        }
    };
    start.arrival.disks.iter().filter_map(demoted).collect()
}

impl SiteHost<'_> {
    /// Reports what would keep the VMs from starting here. An unfinished check is a problem, too.
    pub async fn inspect(&self, vms: &[Vm], reader: &Arc<VaultReader>, report: &mut v1::SiteReport) {
        if let Err(error) = self.try_inspect(vms, (reader, None), report).await {
            report.problems.push(error.0);
        }
    }

    /// As [`Self::inspect`], but fails if a failover begins on this host meanwhile.
    #[doc(hidden)]
    pub async fn try_inspect(&self, vms: &[Vm], reading: Reading<'_>, report: &mut v1::SiteReport) -> Result<()> {
        let rehearsals = Rehearsals::of(&self.config, self.worker);
        let mut needs = Needs {
            space: BTreeMap::new(),
            exclusive: BTreeMap::new(),
            free_memory: report.memory,
        };
        for vm in vms {
            let mut found = v1::SiteReport::default();
            let inspected = tokio::select! {
                biased;
                () = rehearsals.cancelled() => return fail("a failover has cancelled the check"),
                inspected = Box::pin(self.inspect_vm(vm, reading, &rehearsals, &mut needs, &mut found)) => inspected,
            };
            found.problems.extend(inspected.err().map(|error| error.0));
            let named = |text| format!("{}: {text}", vm.name);
            report.problems.extend(found.problems.into_iter().map(named));
            report.warnings.extend(found.warnings.into_iter().map(named));
            report
                .machines
                .push(found.machines.pop().unwrap_or_else(|| vm.report()));
        }
        needs.add_space(self.worker, NOTES_RESERVE)?;
        let memory = (
            String::from("its memory"),
            report.machines.iter().map(|vm| vm.memory).sum(),
            report.memory,
        );
        let space = needs
            .space
            .into_values()
            .map(|(folder, needed)| (folder.display().to_string(), needed, files::free(&folder).unwrap_or(0)));
        for (what, needed, free) in space.chain([memory]).filter(|(_, needed, free)| needed > free) {
            report.problems.push(format!(
                "{what} has {} free, and the VMs need {}",
                human::size(free),
                human::size(needed)
            ));
        }
        Ok(())
    }

    async fn inspect_vm(
        &self,
        vm: &Vm,
        (reader, gateways): Reading<'_>,
        rehearsals: &Rehearsals<'_>,
        needs: &mut Needs,
        found: &mut v1::SiteReport,
    ) -> Result<()> {
        let start = Promotion::read(self, vm, reader).await?;
        let (point, layout) = (&start.point, &start.layout);
        let mut replica = notes::read(self.worker, vm.item)?
            .replica
            .filter(|replica| replica.point.is_some());
        if let Some(replica) = &mut replica {
            let fits = |name: &String, image: &notes::Image| {
                point
                    .disks
                    .iter()
                    .any(|disk| disk.name == *name && image.fits(disk, layout.of(name)))
            };
            replica.images.retain(|name, image| fits(name, image));
        }
        let image = |disk: &str| match replica.as_ref().map_or(0, |replica| replica.id) {
            0 => layout.future_image(vm, disk),
            id => layout.new_image(vm, disk, id),
        };
        let (folder, target) = (
            durable::folder_of(&image(&point.disks[0].name)).to_owned(),
            start.target(),
        );
        let mut restore =
            VmRestore::read(self.config.clone(), reader, point, (&target, vm.uuid), &folder, true).await?;
        let (plan, images) = start.plan(&mut restore, replica.as_ref(), image);

        found.warnings = [&plan.findings.lacks[..], &plan.findings.warnings].concat();
        found
            .warnings
            .extend(replica.iter().flat_map(|replica| replica.leftovers.clone()));
        found.machines.push(v1::SiteMachineReport {
            memory: memory(&plan.definition),
            lacks: Some(v1::SiteFindings {
                lines: plan.findings.lacks.clone(),
            }),
            start_plan: Some(v1::SiteStartPlan {
                devices: changed_devices(&plan),
                demoted_volumes: demoted_volumes(&start, &plan, replica.as_ref()),
            }),
            ..vm.report()
        });
        found.problems.clone_from(&plan.findings.problems);
        found.problems.extend(
            point
                .disks
                .iter()
                .filter_map(|disk| layout.of(&disk.name).problem.clone()),
        );
        check_devices(vm, (&start, &plan.definition), &folder, needs, found);

        let sizes = Vec::from_iter(point.disks.iter().map(|disk| disk.root.size));
        let mut rehearsed = self.rehearsed(vm, &plan.definition, &sizes);
        if !rehearsed.has_started() {
            found
                .problems
                .extend(self.config.hypervisor.incompatibilities(&plan.definition).await);
            self.check_tpm_secret(&start, reader, found).await?;
            instant_restore::place(&folder, Some(DiskFormat::Qcow2), point.point)?;
        }
        let is_warm = |disk: &String| {
            replica
                .as_ref()
                .is_some_and(|replica| replica.images.contains_key(disk))
        };
        if !start.arrival.disks.iter().all(is_warm) {
            if !rehearsed.has_started() || rehearsed.bytes.is_empty() {
                rehearsed.bytes = streamed_bytes(&start, reader).await?;
            }
            if !rehearsed.has_data() {
                check_data(vm, point.point, (reader, gateways)).await?;
                rehearsed.note_data();
                self.remember(vm, &rehearsed);
            }
        }
        // libvirt starts no VM whose pool is inactive, although the image is there.
        let images_in_pools = Vec::from_iter(devices::of_kind(&plan.definition, "disk").filter_map(domain::image));
        for (pool, volume) in Vec::from_iter(images_in_pools.iter().filter_map(|image| domain::volume(image))) {
            self.config.hypervisor.volume(pool, volume).await?;
        }
        let mut disks = BTreeMap::new();
        for disk in &point.disks {
            let root = &layout.of(&disk.name).root;
            let known = replica.as_ref().and_then(|replica| replica.images.get(&disk.name));
            match known {
                Some(image) => {
                    needs.add_space(durable::folder_of(&image.layer()), REPLICA_RESERVE.min(disk.root.size))?;
                }
                None => needs.add_space(root, rehearsed.bytes.get(&disk.name).copied().unwrap_or(0))?,
            }
            // The VM's other files go beside its first disk.
            needs.add_space(root, NOTES_RESERVE)?;
            disks.insert(disk.name.clone(), (root.clone(), disk.root.size));
        }
        if rehearsed.has_started() {
            return Ok(());
        }
        for image in replica.iter().flat_map(|replica| replica.images.values()) {
            self.volume_of(vm, image).await?;
        }
        restore.check().await?;
        restore.preview(images)?;
        // A rehearsal would only repeat a known problem, and must not take memory from running VMs.
        if found.problems.is_empty() && memory(&plan.definition) <= needs.free_memory {
            let root = &layout.of(&point.disks[0].name).root;
            disks.extend(
                start
                    .arrival
                    .excluded
                    .iter()
                    .map(|disk| (disk.name.clone(), (root.clone(), disk.size))),
            );
            Box::pin(rehearsals.run((reader, point), &plan.definition, &disks, &start.arrival.networks)).await?;
            rehearsed.note_start();
            self.remember(vm, &rehearsed);
        }
        Ok(())
    }

    async fn check_tpm_secret(
        &self,
        start: &Promotion<'_>,
        reader: &VaultReader,
        found: &mut v1::SiteReport,
    ) -> Result<()> {
        if let Some(name) = &start.domain.tpm_secret
            && VmSecrets::of(reader, &start.point)
                .await?
                .unwrap_or_default()
                .get(Some(name))?
                .is_none()
            && self.config.hypervisor.secret(name).await.is_err()
        {
            found.problems.push(define::NO_TPM_SECRET.to_owned());
        }
        Ok(())
    }
}

fn has_usb_device(wanted: &[(&str, String)]) -> bool {
    let mut devices = std::fs::read_dir("/sys/bus/usb/devices")
        .into_iter()
        .flatten()
        .flatten();
    devices.any(|device| {
        let has = |(file, value): &(&str, String)| {
            std::fs::read_to_string(device.path().join(file)).is_ok_and(|text| text.trim() == value)
        };
        wanted.iter().all(has)
    })
}

/// Checks what a rehearsal must not touch. The start itself creates `folder`.
fn check_devices(
    vm: &Vm,
    (start, definition): (&Promotion<'_>, &Element),
    folder: &Path,
    needs: &mut Needs,
    found: &mut v1::SiteReport,
) {
    for (path, element) in host_needs::paths(definition) {
        if matches!(path.try_exists(), Ok(false)) && !path.starts_with(folder) {
            found.problems.push(format!(
                "the host lacks {}, which its <{element}> needs",
                path.display()
            ));
        }
    }
    for wanted in host_needs::usb_devices(definition)
        .iter()
        .filter(|wanted| !has_usb_device(*wanted))
    {
        let [(_, first), (_, second)] = wanted;
        found
            .problems
            .push(format!("the host lacks USB device {first}:{second}"));
    }
    if definition
        .elements()
        .any(|element| element.name.ends_with(":commandline"))
    {
        found.warnings.push(String::from(
            "no rehearsal has its own options of QEMU, so its start may fail on them",
        ));
    }
    for resource in host_needs::exclusive(definition) {
        if let Some(other) = needs.exclusive.insert(resource.clone(), vm.name.clone()) {
            found.problems.push(format!("it needs {resource}, and so does {other}"));
        }
    }
    for card in devices::of_kind(definition, "interface") {
        let has = |name: &&str| Network::find(&start.arrival.networks, "dev", name).is_some();
        let taken = host_needs::tap(card).filter(|name| has(name) && card.attribute("type") != Some("ethernet"));
        found
            .problems
            .extend(taken.map(|name| format!("the host already has an interface {name}")));
    }
    if definition.child("cpu").and_then(|cpu| cpu.attribute("mode")) == Some("host-passthrough") {
        found.warnings.push(String::from(
            "it uses host-passthrough, so only a drill shows whether this processor suits it",
        ));
    }
    for kind in ["hostdev", "filesystem"] {
        if devices::of_kind(definition, kind).next().is_some() {
            found.warnings.push(format!("it needs the same <{kind}> on this host"));
        }
    }
    if start.domain.tpm.is_some() && start.point.attachments.iter().all(|file| !file.name.starts_with("tpm")) {
        found
            .warnings
            .push(String::from("the point lacks the state of its TPM"));
    }
}

/// Fails unless this site's store lists every pack of the point.
async fn check_data(vm: &Vm, point: PointId, (reader, gateways): Reading<'_>) -> Result<()> {
    let missing = if let Some(gateways) = gateways {
        let checked = gateways.check_point(point, false).await;
        checked.or_else(|error| fail(format!("could not check point {point}: {error}")))?
    } else {
        let manifest = vm.point.map(|(_, manifest)| manifest);
        let finding = missing_data(reader.vault(), (vm.item, point), manifest).await?;
        finding.map(|finding| finding.what)
    };
    missing.map_or(Ok(()), |what| {
        fail(format!(
            "the store here cannot restore point {point}: {what}; `tresor vault store verify` at the primary repairs this store"
        ))
    })
}

/// Lists the packs of a point in a replica store, and returns the first finding that harms the point.
#[doc(hidden)]
pub async fn missing_data(
    vault: &Arc<Vault>,
    (item, point): (ItemId, PointId),
    manifest: Option<[u8; 32]>,
) -> tresor_storage::Result<Option<Finding>> {
    let options = verify::Options {
        scope: Scope::Point(point),
        expected: vec![(item, point)],
        manifests: manifest.map(|manifest| (point, manifest)).into_iter().collect(),
        is_copy: true,
    };
    let (target, progress) = (verify::Target::opened(Arc::clone(vault), None), Progress::default());
    let report = Box::pin(verify::run_confirmed(&target, Level::Names, &options, &progress)).await?;
    Ok(report
        .findings
        .into_iter()
        .find(|finding| finding.harms.contains(&point)))
}

/// The bytes that each disk needs once it has streamed.
async fn streamed_bytes(start: &Promotion<'_>, reader: &Arc<VaultReader>) -> Result<BTreeMap<String, u64>> {
    let mut bytes = BTreeMap::new();
    for disk in &start.point.disks {
        let tree = Tree::new(disk.root, reader.vault().ids.clone(), Arc::clone(reader) as _);
        bytes.insert(
            disk.name.clone(),
            tree.present(0..disk.root.segments()).await?.len() as u64 * SEGMENT,
        );
    }
    Ok(bytes)
}
