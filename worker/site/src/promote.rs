//! Starts a VM in a failover, from its replica or as an instant recovery. It keeps its UUID and MAC addresses.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use tresor_proto::site::{SiteOperation, SiteTask, WITHOUT_REPLICA};
use tresor_proto::v1::DevicePlan;
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::VaultReader;
use tresor_vocabulary::durable;
use tresor_vocabulary::ids::{ItemId, PointId};
use tresor_vocabulary::values::DeviceFate;
use tresor_worker_disk::qemu;
use tresor_worker_disk::source::{BackingState, look_below};
use tresor_worker_hypervisor::live::define::VmRestore;
use tresor_worker_hypervisor::live::devices::{Arrival, Destination, Plan, streaming};
use tresor_worker_hypervisor::live::domain::Domain;
use tresor_worker_hypervisor::live::hypervisor::{VmAction, VmRunState};
use tresor_worker_hypervisor::live::{self, define};
use tresor_worker_lease::port::RestoreWork;
use tresor_worker_lease::port::machine::MachineTarget;
use tresor_worker_pipeline::files;
use tresor_worker_pipeline::path_guard::{self, Write};

use crate::mapping::Layout;
use crate::notes::{self, Image, Locked, Replica, Start};
use crate::{Result, SiteHost, Vm, at, fail, replica};
use tresor_worker_disk::nfs;

pub struct Promotion<'a> {
    host: SiteHost<'a>,
    vm: &'a Vm,
    pub(crate) point: Manifest,
    pub(crate) domain: Domain,
    pub(crate) layout: Layout,
    pub(crate) arrival: Arrival,
    /// How the VM's stored definition differed from the one that it ran with.
    differences: Vec<String>,
    /// Set once this attempt defines the VM. Nobody else has run it then.
    planned: OnceLock<Plan>,
}

/// The image of each disk and its format.
type Images = BTreeMap<String, (PathBuf, &'static str)>;

/// The devices of a plan that are mapped or dropped.
pub(crate) fn changed_devices(plan: &Plan) -> Vec<DevicePlan> {
    let changed = plan
        .devices
        .iter()
        .filter(|device| device.fate() != Some(DeviceFate::Same));
    changed.cloned().collect()
}

/// The definition with which a failover started a VM here, if its bitmaps start at this point.
pub fn started_from(worker: &Path, item: ItemId, point: PointId) -> Option<Domain> {
    let (_, definition) = notes::read(worker, item)
        .ok()?
        .start?
        .tracked
        .filter(|(from, _)| *from == point)?;
    Domain::parse(&definition).ok()
}

impl SiteHost<'_> {
    /// Whether the VM of a start runs afterwards. One that was off before its release stays off.
    fn powers_on(&self) -> bool {
        self.work.operation(SiteTask::Start) == SiteOperation::Start { power_on: true }
    }
}

impl<'a> Promotion<'a> {
    /// Learns what a start needs to know, and changes nothing. A rehearsal begins with this, too.
    pub(crate) async fn read(host: &SiteHost<'a>, vm: &'a Vm, reader: &VaultReader) -> Result<Self> {
        let point = vm.manifest(reader).await?;
        let (definition, domain, differences) = define::definition(reader, &point).await?;
        if domain.machine != vm.uuid {
            return fail(format!("the point is of another VM, {}", domain.machine));
        }
        if point.disks.is_empty() {
            return fail("the point has no disk");
        }
        let layout = host.layout(reader, &point, Some(&domain)).await?;
        let disks = Vec::from_iter(point.disks.iter().map(|disk| disk.name.clone()));
        let arrival = Arrival {
            volumes: disks
                .iter()
                .filter(|disk| layout.of(disk).was_volume)
                .cloned()
                .collect(),
            disks,
            networks: match definition.at("devices/interface") {
                Some(_) => host.config.hypervisor.networks().await,
                None => Vec::new(),
            },
            excluded: live::excluded::read(reader, &point).await?,
            is_former_host: notes::has_had_copy(host.worker, point.item),
            ..Arrival::of(host.work, point.lineage.term)
        };
        Ok(Self {
            host: host.clone(),
            vm,
            point,
            domain,
            layout,
            arrival,
            differences,
            planned: OnceLock::new(),
        })
    }

    pub(crate) fn target(&self) -> MachineTarget {
        MachineTarget {
            name: self.domain.name.clone(),
            same_identity: true,
            networks: BTreeMap::new(),
            start: false,
        }
    }

    /// Gives a restore the destination of this site. `image` has the image of each disk that is no part of the replica.
    pub(crate) fn plan(
        &self,
        restore: &mut VmRestore,
        replica: Option<&Replica>,
        image: impl Fn(&str) -> PathBuf,
    ) -> (Plan, Images) {
        let (mut images, mut sources) = (Images::new(), BTreeMap::new());
        for name in &self.arrival.disks {
            let known = replica.and_then(|replica| replica.images.get(name));
            let place = known.map_or_else(
                || (image(name), "qcow2"),
                |known| (known.path.clone(), known.format().qemu_name()),
            );
            images.insert(name.clone(), place);
            sources.extend(known.and_then(Image::source).map(|source| (name.clone(), source)));
        }
        restore.set_destination(Destination::Site(self.arrival.clone()), sources);
        let mut plan = restore.plan(images.clone());
        plan.findings.lacks.extend(self.differences.clone());
        (plan, images)
    }

    /// Starts the VM from its replica, or returns the instant recovery that must start it. `streams`: an earlier attempt has begun that.
    pub async fn begin(
        host: &SiteHost<'a>,
        vm: &'a Vm,
        reader: &Arc<VaultReader>,
        streams: bool,
    ) -> Result<Option<(Self, RestoreWork)>> {
        let this = Self::read(host, vm, reader).await?;
        let (first, target) = (&this.point.disks[0], this.target());
        let start =
            || notes::read(host.worker, vm.item).map(|notes| notes.start.filter(|start| start.is_of(host.work.term)));
        if start()?.is_none() && !streams {
            Box::pin(this.choose_disks(reader)).await?;
        }
        let start = start()?.unwrap_or_default();
        if let Some(replica) = start.replica {
            if !host.is_defined(vm).await? {
                // ◆ The VM may have migrated since, and these images would be stale.
                if start.has_run {
                    return fail("the VM has run here, and libvirt no longer has it");
                }
                let image = this.layout.new_image(vm, &first.name, replica.id);
                let mut restore = VmRestore::new(
                    host.config.clone(),
                    reader,
                    &this.point,
                    (&target, vm.uuid),
                    durable::folder_of(&image),
                    true,
                )
                .await?;
                for (disk, image) in &replica.images {
                    // ◆ The host may have restarted since the promotion, and given the name of a volume to another one.
                    host.volume_of(vm, image).await?;
                    restore.set_secret(disk, image.secret()?);
                }
                let images = this.set_definition(&mut restore, Some(&replica));
                restore.define(images, None).await?;
            }
            if host.powers_on() {
                this.start().await?;
            } else {
                this.note_defined(&mut this.lock().await?).await?;
            }
            return Ok(None);
        }
        if start.is_paused && !host.is_off(vm).await? {
            this.start().await?;
        }
        for disk in &this.point.disks {
            path_guard::check_target(&this.image(&disk.name), Write::Replace)?;
            define::make_folder(durable::folder_of(&this.image(&disk.name)))?;
        }
        let restore = RestoreWork {
            origin: tresor_proto::v1::RestoreOrigin::default(),
            excluded_disks: Vec::new(),
            point: this.point.point,
            item: vm.item,
            manifest: vm.point.map(|(_, hash)| hash).unwrap_or_default(),
            disk: String::new(),
            path: format!("{}/", durable::folder_of(&this.image(&first.name)).display()),
            format: String::from("qcow2"),
            overwrite: false,
            in_place: false,
            decrypt: false,
            allow_damage: false,
            is_repeated: false,
            machine: Some(target),
        };
        Ok(Some((this, restore)))
    }

    /// ◆ One rename promotes the replica, before libvirt knows it. No update or deletion finds it afterwards.
    async fn choose_disks(&self, reader: &Arc<VaultReader>) -> Result<()> {
        let (host, vm) = (&self.host, self.vm);
        let mut locked = self.lock().await?;
        if locked
            .notes
            .start
            .as_ref()
            .is_some_and(|start| start.is_of(host.work.term))
        {
            return Ok(());
        }
        if !host.is_off(vm).await? {
            return fail("a copy of the VM already runs on this host; shut it down, or skip the step to keep it");
        }
        // ◆ Its manager would define the VM again, on its old disks.
        if host.is_defined(vm).await?
            && let Some(manager) = live::manager::name(&host.config.hypervisor.domain(vm.uuid).await?)
        {
            return fail(format!("{manager} manages a VM with this UUID on this host"));
        }
        host.undefine(vm, &mut locked, host.work.term.saturating_sub(1)).await?;
        if host.work.arguments.iter().any(|argument| argument == WITHOUT_REPLICA) {
            // ◆ A VM of another host has its volume. Its images stay as they are.
            locked.notes.replica = None;
        }
        let mut replica = None;
        if !host.powers_on() {
            // Only a running VM can stream its disks, so one that stays off is restored in full.
            replica = Some(host.update(vm, &mut locked, reader, &self.point).await?);
        } else if locked
            .notes
            .replica
            .as_ref()
            .is_some_and(|replica| replica.point.is_some())
        {
            replica = host
                .update(vm, &mut locked, reader, &self.point)
                .await
                .inspect_err(|error| {
                    tracing::warn!(
                        error = error.0,
                        "cannot use the replica, so the VM starts from the store"
                    );
                })
                .ok();
        }
        locked.notes.replica.take_if(|_| replica.is_some());
        locked.notes.start = Some(Start {
            term: host.work.term,
            replica,
            ..Start::default()
        });
        locked.notes.autostart = host.powers_on().then(|| host.started_now(vm));
        locked.save()
    }

    pub fn image(&self, disk: &str) -> PathBuf {
        self.layout.new_image(self.vm, disk, self.host.work.nonce)
    }

    /// Completes the images of a VM that was fenced while it streamed, so that they can be saved. Returns whether it changed one.
    ///
    /// ◆ The images have the VM's last writes. Only a complete and synced copy replaces one, and no job starts a VM on an incomplete one.
    pub async fn complete_fenced(&self) -> Result<bool> {
        let notes = notes::read(self.host.worker, self.vm.item)?;
        let is_replaced = notes.start.is_some_and(|start| start.term > self.host.work.term);
        let mut has_changed = false;
        for image in self.point.disks.iter().map(|disk| self.image(&disk.name)) {
            let mut fenced = notes.copies.values().flat_map(|copy| &copy.paths);
            if !fenced.any(|path| Path::new(path) == image)
                || !matches!(look_below(&image), Ok(BackingState::Named(_)))
                || !is_replaced && !self.host.is_off(self.vm).await?
            {
                continue;
            }
            let copy = image.with_extension("complete");
            files::replace(&copy, &[])?;
            let secret = Some(self.host.config.host.secrets.image_file(&image)).filter(|file| file.exists());
            qemu::flatten(&image, &copy, live::secrets::load(secret.as_deref())?.as_ref()).await?;
            replica::sync(copy.clone()).await?;
            let rename = || std::fs::rename(&copy, &image).and_then(|()| durable::sync_folder_of(&image));
            nfs::as_owner(&image, rename).map_err(at(&image))?;
            has_changed = true;
        }
        Ok(has_changed)
    }

    /// Gives an instant recovery the definition for this site.
    pub fn adapt(&self, restore: &mut VmRestore) {
        self.set_definition(restore, None);
    }

    fn set_definition(&self, restore: &mut VmRestore, replica: Option<&Replica>) -> Images {
        let (plan, images) = self.plan(restore, replica, |disk| self.image(disk));
        self.planned.get_or_init(|| plan);
        images
    }

    fn is_fresh(&self) -> bool {
        self.planned.get().is_some()
    }

    /// Gives the stored definition its own error policies back. If that fails, the next move does it.
    #[doc(hidden)]
    pub async fn end_streaming(&self) {
        let hypervisor = &self.host.config.hypervisor;
        let restore = async {
            // ◆ The lock refuses an earlier term, so this never defines a fenced VM again.
            let locked = self.lock().await?;
            let mut definition = hypervisor.definition(self.vm.uuid).await?;
            if !locked.notes.copies.contains_key(&self.host.work.term) && streaming::restore_policies(&mut definition) {
                hypervisor.define(&definition).await?;
            }
            Result::Ok(())
        };
        if let Err(error) = restore.await {
            tracing::info!(error = error.0, "the VM keeps the error policies that it streamed with");
        }
    }

    #[doc(hidden)]
    pub fn is_withdrawn(&self) -> bool {
        self.host.is_withdrawn(self.vm)
    }

    /// ◆ Refuses a withdrawn start. The other site may run the VM again.
    async fn lock(&self) -> Result<Locked> {
        let locked = self.host.lock(self.vm.item).await?;
        if locked.notes.withdrawn.contains(&self.host.work.nonce) {
            // The withdrawal may have come just before this attempt defined the VM.
            let is_late = self.is_fresh() && locked.notes.start.as_ref().is_some_and(|start| start.is_withdrawn);
            if is_late && self.host.is_defined(self.vm).await? && self.host.is_off(self.vm).await? {
                self.host
                    .config
                    .hypervisor
                    .manage(self.vm.uuid, VmAction::Undefine)
                    .await?;
            }
            return fail("the failover was taken back");
        }
        Ok(locked)
    }

    /// Notes what a VM lacks that this attempt has defined, and that its images have no writes yet.
    async fn note_defined(&self, locked: &mut Locked) -> Result<()> {
        let has_run = locked.notes.start.as_ref().is_some_and(|start| start.has_run);
        let Some(plan) = self.planned.get().filter(|_| !has_run) else {
            return Ok(());
        };
        let snapshots = self.host.restore_snapshots(self.vm, locked).await?;
        let start = locked.notes.start.get_or_insert_default();
        let images: Vec<PathBuf> = match &start.replica {
            Some(replica) => replica.images.values().map(|image| image.path.clone()).collect(),
            None => self.point.disks.iter().map(|disk| self.image(&disk.name)).collect(),
        };
        start.unwritten = Some(
            images
                .iter()
                .map(|path| (path.clone(), notes::content_stamp(path)))
                .collect(),
        );
        // An unplanned failover starts a VM in spite of these problems, so its result must have them.
        let is_on_volume = |disk: &&String| {
            let image = start.replica.as_ref().and_then(|replica| replica.images.get(*disk));
            image.is_some_and(|image| image.volume.is_some())
        };
        let files = plan.findings.volumes.iter().filter(|disk| !is_on_volume(disk));
        let files = Vec::from_iter(files.map(|disk| format!("disk {disk} was a volume, and is a file here")));
        start.lacks = Some([&plan.findings.lacks[..], &plan.findings.problems, &files, &snapshots].concat());
        start.devices = Some(changed_devices(plan));
        locked.save()
    }

    /// Starts the VM paused, and adds the point's bitmaps, so that the first backup here reads only changes.
    ///
    /// ◆ Only the very first start adds them. A later bitmap would miss the guest's earlier writes.
    pub async fn start(&self) -> Result<()> {
        let (hypervisor, vm) = (&self.host.config.hypervisor, self.vm);
        let mut locked = self.lock().await?;
        if self.host.is_off(vm).await? {
            self.note_defined(&mut locked).await?;
            self.host.check_confirmed()?;
            let start = locked.notes.start.get_or_insert_default();
            let is_first = self.is_fresh() && !start.has_run;
            (start.has_run, start.is_paused, start.refusal) = (true, true, None);
            locked.save()?;
            if let Err(error) = hypervisor.manage(vm.uuid, VmAction::StartPaused).await {
                // The job of a VM that streams never fails for good, so the run would wait for its timeout.
                let start = locked.notes.start.get_or_insert_default();
                start.refusal = start.replica.is_none().then(|| error.to_string());
                locked.save()?;
                return Err(error.into());
            }
            if is_first {
                locked.notes.start.get_or_insert_default().tracked = self
                    .track()
                    .await
                    .inspect_err(|error| tracing::warn!(error = error.0, "the first backup will read all disks"))
                    .ok();
            }
        }
        locked.notes.start.get_or_insert_default().unwritten = None;
        if std::mem::take(&mut locked.notes.start.get_or_insert_default().is_paused)
            && matches!(hypervisor.state(vm.uuid).await?, VmRunState::Paused(_))
        {
            hypervisor.resume(vm.uuid).await?;
        }
        locked.save()
    }

    async fn track(&self) -> Result<(PointId, String)> {
        let definition = self.host.config.hypervisor.domain(self.vm.uuid).await?;
        live::track(
            &self.host.config,
            &Domain::of(&definition)?,
            &live::name::bitmap(self.vm.item, self.point.point),
        )
        .await?;
        Ok((self.point.point, definition.to_string()))
    }
}
