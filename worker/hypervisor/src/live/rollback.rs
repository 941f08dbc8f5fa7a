//! Finds the present disks of a stopped VM, so that a rollback can write a point's differences into them. The VM keeps its definition.
//!
//! ◆ A rollback destroys data, so it writes only to a disk whose content a point has. [`Rollback::check_saved`] reads the disk to know that.
//! With any [`RollbackError::Obstacle`], the restore writes new images instead, and the present ones stay.

use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tresor_proto::v1::DevicePlan;
use tresor_storage::manifest::{Manifest, ManifestDisk};
use tresor_storage::vault::VaultReader;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::disk_record::{DiskRecord, pair};
use tresor_vocabulary::exclusion::DiskPattern;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::MachineId;
use tresor_vocabulary::manager::ExpectedDisk;
use tresor_worker_disk::sink::{DiskAccess, SinkError};
use tresor_worker_disk::source::{self, DiskFormat, DiskSource};
use tresor_worker_disk::unfinished::{Mark, SECTOR};
use tresor_worker_host::blocking::blocking;
use tresor_worker_host::extent::Extent;
use tresor_worker_pipeline::backup::{BackupDisk, Changes, attachments};
use tresor_worker_pipeline::error::WorkerError;
use tresor_worker_pipeline::restore::{Existing, PlacedDisk, Target, changed_clusters, refuse_wrong_targets, spec_of};

use super::attached::{STAMPS, STATE_FILES, VmAttachments, state_files, state_path};
use super::devices::{self, Destination};
use super::domain::{Domain, DomainDisk};
use super::hypervisor::VmRunState;
use super::offline_backup::{OfflineDisk, is_plain_raw, locate, open_disk_or_rbd};
use super::plan::left_out;
use super::secrets::{self, VmSecrets};
use super::xml::Element;
use super::{LiveError, MachineConfig, define, disk_identity, encryption, volumes};
use tresor_worker_disk::nfs;

#[derive(Debug)]
pub enum RollbackError {
    /// Why the present disks cannot be written. New images can.
    Obstacle(String),
    /// No restore may replace the VM now, or its point is unreadable.
    Refused(WorkerError),
}

impl From<WorkerError> for RollbackError {
    fn from(error: WorkerError) -> Self {
        Self::Refused(error)
    }
}

fn obstacle(error: impl std::error::Error + 'static) -> RollbackError {
    RollbackError::Obstacle(chain(&error))
}

pub struct Rollback<'p> {
    config: MachineConfig,
    /// The VM's present definition.
    definition: Element,
    domain: Domain,
    record: DiskRecord,
    /// The point's disks with their present images, and how to open each.
    pub placed: Vec<PlacedDisk<'p>>,
    pub access: Vec<DiskAccess>,
    /// The present target of each.
    targets: Vec<String>,
    /// The state of the firmware and the TPM, with the VM's paths.
    files: Vec<(PathBuf, Vec<u8>)>,
    /// Its manager keeps the VM off, and the rollback leaves the definition alone.
    is_held: bool,
    pub warnings: Vec<String>,
}

/// The disks and files of a safety point.
pub type PresentState = (Vec<BackupDisk>, Vec<(String, bytes::Bytes)>);

impl<'p> Rollback<'p> {
    /// Pairs the point's disks with the present ones, and checks that each can be written. It changes nothing.
    ///
    /// ◆ With `is_held`, the caller must have the VM's manager hold it before anything is written.
    pub async fn prepare(
        config: MachineConfig,
        (reader, point): (&VaultReader, &'p Manifest),
        name: &str,
        patterns: &[DiskPattern],
        is_held: bool,
    ) -> Result<Self, RollbackError> {
        let (_, then, _) = define::definition(reader, point).await?;
        let refused = |error: LiveError| RollbackError::Refused(error.into());
        if !has_stopped_vm(&config, then.machine, name, is_held)
            .await
            .map_err(refused)?
        {
            return Err(RollbackError::Obstacle(format!("this host does not have VM {name}")));
        }
        let hypervisor = config.hypervisor.as_ref();
        let definition = hypervisor
            .definition(then.machine)
            .await
            .map_err(|error| refused(error.into()))?;
        let mut domain = Domain::of(&definition).map_err(obstacle)?;
        let before = disk_identity::of_point(reader, point, Some(&then)).await;
        let record = disk_identity::judge(hypervisor, &mut domain, patterns, &before)
            .await
            .map_err(obstacle)?;
        let mut this = Self {
            config,
            definition,
            domain,
            record,
            placed: Vec::new(),
            access: Vec::new(),
            targets: Vec::new(),
            files: Vec::new(),
            is_held,
            warnings: Vec::new(),
        };
        let pairs = pair(&before.disks, &this.record.disks);
        for disk in &point.disks {
            let is_it = |(_, old): &(_, &Option<usize>)| old.is_some_and(|old| before.disks[old].target == disk.name);
            let present = this
                .record
                .disks
                .iter()
                .zip(&pairs)
                .find(is_it)
                .map(|(now, _)| now.target.clone());
            let missing = || RollbackError::Obstacle(format!("the VM no longer has disk {}", disk.name));
            this.place(disk, present.ok_or_else(missing)?, (point, &then)).await?;
        }
        this.check_disks().await?;
        this.place_state(reader, point, &then).await?;
        Ok(this)
    }

    async fn check_stopped(&self) -> Result<(), LiveError> {
        has_stopped_vm(&self.config, self.domain.machine, &self.domain.name, self.is_held)
            .await
            .map(drop)
    }

    /// A volume of the VM's definition that its manager does not list.
    pub fn unexpected_disk(&self, expected: &[ExpectedDisk]) -> Option<&str> {
        Some(&self.record.unexpected_volume(expected)?.target)
    }

    fn present(&self) -> impl Iterator<Item = (&Element, &DomainDisk)> {
        devices::of_kind(&self.definition, "disk").zip(&self.domain.disks)
    }

    fn disk(&self, target: &str) -> (&Element, &DomainDisk) {
        let found = self.present().find(|(_, disk)| disk.target == target);
        found.expect("the target is from this definition")
    }

    /// Adds a disk of the point, unless its present disk is shared or excluded by now.
    async fn place(
        &mut self,
        disk: &'p ManifestDisk,
        target: String,
        (point, then): (&Manifest, &Domain),
    ) -> Result<(), RollbackError> {
        let (element, present) = self.disk(&target);
        if left_out(present).is_some() {
            return Ok(());
        }
        if then.disk(&disk.name).is_some_and(|old| old.is_encrypted)
            && !encryption::was_decrypted(point, then, &disk.name)
        {
            return Err(RollbackError::Obstacle(format!(
                "the point has disk {} as a LUKS container",
                disk.name
            )));
        }
        let rbd = volumes::rbd_image(&self.config, self.domain.machine, element)
            .await
            .map_err(obstacle)?;
        let rbd = rbd.filter(|_| is_plain_raw(present));
        let (path, format, secrets) = match &rbd {
            Some(image) => (image.path(), DiskFormat::Raw, Vec::new()),
            None => {
                let (spec, secrets) = locate(&self.config, self.domain.machine, present)
                    .await
                    .map_err(obstacle)?;
                (spec.path.clone(), spec.format(), secrets)
            }
        };
        let mut secrets = secrets.into_iter();
        self.placed.push(PlacedDisk {
            disk,
            target: Target { path, format },
            exists: true,
            promises: None,
            secret: secrets.next().flatten(),
        });
        // The definition names the backing files, and each open checks that the headers agree with it.
        self.access.push(DiskAccess {
            allow_backing: true,
            secrets_below: secrets.collect(),
            rbd,
        });
        self.targets.push(target);
        Ok(())
    }

    async fn check_disks(&mut self) -> Result<(), RollbackError> {
        if self.placed.is_empty() {
            return Err(RollbackError::Obstacle(String::from(
                "all disks of the point are shared or excluded now",
            )));
        }
        refuse_wrong_targets(&self.placed, Existing::InPlace).map_err(obstacle)?;
        for (placed, access) in self.placed.iter().zip(&self.access) {
            access.check_in_place(&spec_of(placed, false)).await.map_err(obstacle)?;
        }
        let paths = Vec::from_iter(self.placed.iter().map(|placed| placed.target.path.as_path()));
        let user = volumes::user_of(self.config.hypervisor.as_ref(), &paths, Some(self.domain.machine)).await;
        // The other VM may be another tenant's, so its name stays out.
        if let Some((_, path)) = user.map_err(obstacle)? {
            return Err(RollbackError::Obstacle(format!(
                "another VM on this host has {}",
                path.display()
            )));
        }
        let others = self
            .record
            .disks
            .iter()
            .filter(|disk| !self.targets.contains(&disk.target));
        self.warnings.extend(others.map(|disk| {
            let why = match () {
                () if disk.is_unreadable => "shared",
                () if disk.is_excluded() => "excluded",
                () => "not in the point",
            };
            format!("disk {} is {why}, and stays as it is", disk.target)
        }));
        Ok(())
    }

    async fn place_state(
        &mut self,
        reader: &VaultReader,
        point: &Manifest,
        then: &Domain,
    ) -> Result<(), RollbackError> {
        let files = state_files(reader, point).await.map_err(WorkerError::from)?;
        let mut has_tpm = false;
        for (name, file) in files {
            let is_tpm = name.starts_with("tpm");
            match state_path(&self.config, &self.domain, name) {
                Some(path) if path.exists() && !path.is_file() => {
                    return Err(RollbackError::Obstacle(format!("{} is no file", path.display())));
                }
                Some(path) => {
                    has_tpm |= is_tpm;
                    self.files.push((path, file));
                }
                None => self
                    .warnings
                    .push(format!("the VM's definition has no place for the point's {name}")),
            }
        }
        if has_tpm && !self.has_tpm_secret(reader, point, then).await? {
            return Err(RollbackError::Obstacle(String::from(
                "the VM's TPM has another secret than in the point",
            )));
        }
        if !has_tpm && self.domain.tpm.is_some() {
            self.warnings.push(String::from(
                "the VM's TPM keeps its state, because the point has none for it",
            ));
        }
        Ok(())
    }

    /// Whether the present definition can decrypt the point's TPM state. A restore gives the same secret a new UUID.
    async fn has_tpm_secret(&self, reader: &VaultReader, point: &Manifest, then: &Domain) -> Result<bool, WorkerError> {
        let Some(name) = self
            .domain
            .tpm_secret
            .as_ref()
            .filter(|_| self.domain.tpm_secret != then.tpm_secret)
        else {
            return Ok(self.domain.tpm_secret == then.tpm_secret);
        };
        let stored = VmSecrets::of(reader, point).await?.unwrap_or_default();
        let old = stored
            .get(then.tpm_secret.as_ref())?
            .and_then(|secret| secret.value().ok());
        Ok(old.is_some() && old == secrets::find(&self.config, self.domain.machine, name).await.ok())
    }

    async fn open(&self, target: &str) -> Result<OfflineDisk, RollbackError> {
        open_disk_or_rbd(&self.config, self.domain.machine, self.disk(target))
            .await
            .map_err(obstacle)
    }

    /// What a safety point must have. A disk that an earlier restore has left unfinished has no data to lose, and is left out.
    pub async fn present_state(&self, reader: &VaultReader) -> Result<PresentState, RollbackError> {
        let (mut disks, mut stamps, mut omitted) = (Vec::new(), String::new(), Vec::new());
        for disk in &self.domain.disks {
            if let Some(why) = left_out(disk) {
                omitted.push((disk.target.clone(), why));
                continue;
            }
            let opened = self.open(&disk.target).await?;
            if is_unfinished(opened.source.as_ref(), reader).await? {
                continue;
            }
            stamps.extend(opened.stamp.map(|stamp| stamp + "\n"));
            disks.push(BackupDisk {
                name: disk.target.clone(),
                source: opened.source,
                changes: Changes::Unknown,
                follows: None,
                sector_size: disk.sector_size,
            });
        }
        let mut attached = VmAttachments::read(&self.config, &self.domain, &self.definition, &omitted).await;
        attached.add(STAMPS, stamps);
        attached.add(attachments::SAFETY_POINT, "a rollback has made this point\n");
        attached.files.push(disk_identity::attachment(&self.record));
        // ◆ The rollback replaces these files, too.
        let is_saved = |name: &&str| attached.files.iter().any(|(saved, _)| saved == name);
        for name in STATE_FILES {
            let path = state_path(&self.config, &self.domain, name).filter(|path| path.exists() && !is_saved(&name));
            if let Some(path) = path {
                return Err(RollbackError::Obstacle(format!("{} cannot be read", path.display())));
            }
        }
        Ok((disks, attached.files))
    }

    /// ◆ Fails unless a point has the content of each disk that will be written. The VM may have run since the safety point.
    /// Returns a warning for each disk that this safety point cannot bring back.
    pub async fn check_saved(
        &self,
        reader: &Arc<VaultReader>,
        safety: Option<&Manifest>,
    ) -> Result<Vec<String>, RollbackError> {
        let stamps = match safety {
            Some(safety) => attachments::read(reader, safety, STAMPS).await.map_err(obstacle)?,
            None => None,
        };
        let stamps = String::from_utf8_lossy(&stamps.unwrap_or_default()).into_owned();
        for (placed, target) in self.placed.iter().zip(&self.targets) {
            let opened = self.open(target).await?;
            let disk = opened.source.as_ref();
            let mut is_saved =
                stamps.lines().any(|line| Some(line) == opened.stamp.as_deref()) || is_unfinished(disk, reader).await?;
            // An earlier attempt may have completed this disk.
            let saved = safety
                .into_iter()
                .flat_map(|safety| &safety.disks)
                .filter(|saved| saved.name == *target);
            for root in Vec::from_iter(saved.chain([placed.disk]).map(|disk| disk.root)) {
                let all = [Extent::new(0, root.size)];
                is_saved = is_saved
                    || (placed.disk.root.size..=disk.size()).contains(&root.size)
                        && changed_clusters(disk, reader, root, &all)
                            .await
                            .map_err(obstacle)?
                            .is_empty();
            }
            if !is_saved {
                return Err(RollbackError::Obstacle(format!(
                    "disk {target} has changed since its safety point"
                )));
            }
        }
        let is_saved =
            |target: &&String| safety.is_some_and(|safety| safety.disks.iter().any(|disk| disk.name == **target));
        let warning = |target| {
            format!(
                "an earlier restore had left disk {target} unfinished, so only the safety point of that restore can undo this; `tresor point list --all` shows it"
            )
        };
        Ok(self
            .targets
            .iter()
            .filter(|target| !is_saved(target))
            .map(warning)
            .collect())
    }

    fn renewed(&self) -> Element {
        let mut definition = self.definition.clone();
        if let Some(generation) = definition.child_mut("genid") {
            *generation = Element::new("genid");
        }
        definition
    }

    /// What the rollback does with each device of the present definition.
    pub fn devices(&self) -> Vec<DevicePlan> {
        devices::compare(&self.definition, &self.renewed(), &Destination::Isolated)
    }

    /// ◆ A new generation id tells Windows that the VM was rolled back. It comes before the disks, because it never harms.
    pub async fn begin(&self) -> Result<(), LiveError> {
        self.check_stopped().await?;
        if self.definition.child("genid").is_some() && !self.is_held {
            self.config.hypervisor.define(&self.renewed()).await?;
        }
        Ok(())
    }

    /// Writes the state of the firmware and the TPM, after the disks. If no safety point has the present state, it stays in `NAME.old`.
    pub async fn finish(&self, keeps_old: bool) -> Result<(), LiveError> {
        self.check_stopped().await?;
        let (files, tpm) = (self.files.clone(), self.config.host.tpm(self.domain.machine));
        let written = blocking(move || {
            define::make_tpm_folder(&tpm, &files)?;
            for (path, _) in files.iter().filter(|(path, _)| keeps_old && path.exists()) {
                let old = path.with_added_extension("old");
                nfs::as_owner(path, || std::fs::copy(path, &old))
                    .map_err(|source| SinkError::from_io("write", &old, source))?;
            }
            let owners = Vec::from_iter(files.iter().map(|(path, _)| path.metadata().ok()));
            define::write(&files)?;
            for ((path, _), old) in files.iter().zip(owners) {
                old.inspect(|old| nfs::as_owner(path, || keep_owner(path, old)));
            }
            Ok::<_, LiveError>(())
        });
        written.await
    }
}

/// Whether this host has the VM. Fails unless that VM is off.
async fn has_stopped_vm(
    config: &MachineConfig,
    machine: MachineId,
    name: &str,
    is_held: bool,
) -> Result<bool, LiveError> {
    if !is_held {
        return Ok(define::check_room(config, machine, name, true).await?.has_old_vm);
    }
    let hypervisor = config.hypervisor.as_ref();
    if !hypervisor.machines().await?.contains(&machine) {
        return Ok(false);
    }
    if hypervisor.state(machine).await? != VmRunState::Off || hypervisor.saved().await?.contains(&machine) {
        return Err(LiveError::Provider {
            kind: Kind::Invalid,
            message: String::from("the VM is not shut off"),
            hint: String::from("stop it through its manager, and repeat this command"),
        });
    }
    Ok(true)
}

/// libvirt may be told to leave owners alone.
fn keep_owner(path: &Path, old: &std::fs::Metadata) {
    let kept =
        chown(path, Some(old.uid()), Some(old.gid())).and_then(|()| std::fs::set_permissions(path, old.permissions()));
    if let Err(error) = kept {
        tracing::warn!(%error, path = %path.display(), "a file of the VM has a new owner");
    }
}

/// Whether a restore from this vault has begun to write the disk. No guest can forge that mark.
async fn is_unfinished(disk: &dyn DiskSource, reader: &VaultReader) -> Result<bool, RollbackError> {
    let sector = disk.read(0, source::buffer(SECTOR)).await.map_err(obstacle)?;
    Ok(Mark::of(&sector).is_some_and(|mark| mark.is_of(&reader.vault().ids)))
}
