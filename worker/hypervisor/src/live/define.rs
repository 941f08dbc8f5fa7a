//! Recreates a VM from a point: writes its files other than disks, and defines it in libvirt.
//!
//! ◆ The VM is defined last, when its disks are durable. So a VM that libvirt lists is complete.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use tresor_storage::manifest::Manifest;
use tresor_storage::vault::VaultReader;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::durable;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::MachineId;
use tresor_worker_disk::qemu::Secret;
use tresor_worker_disk::sink::{self, SinkError};
use tresor_worker_host::blocking::blocking;
use tresor_worker_lease::port::machine::MachineTarget;
use tresor_worker_pipeline::backup::attachments;
use tresor_worker_pipeline::error::WorkerError;

use super::attached::{DEFINITION, FIRMWARE, RUNNING, TPM_FILE, TPMS, VARIABLES};
use super::definition::{RestoredVmSpec, as_it_ran, network};
use super::devices::{self, Destination, Plan, SameVm, Sources, streaming};
use super::domain::{Domain, DomainError, image};
use super::encryption::NewSecrets;
use super::excluded::{self, ExcludedDisk};
use super::host_resources::Network;
use super::hypervisor::{Hypervisor, HypervisorError, VmRunState};
use super::instant_restore::InstantRestore;
use super::manager::{self, Manager};
use super::secrets::VmSecrets;
use super::xml::Element;
use super::{LiveError, MachineConfig};
use tresor_worker_disk::nfs;

/// A VM restore that has passed its checks, so its disks can be written.
pub struct VmRestore {
    config: MachineConfig,
    target: MachineTarget,
    machine: MachineId,
    /// The definition in the point.
    before: Element,
    destination: Destination,
    sources: Sources,
    /// Each of these becomes an empty disk, unless the destination has the original.
    excluded: Vec<ExcludedDisk>,
    folder: PathBuf,
    /// Files to write besides the disks.
    files: Vec<(PathBuf, Vec<u8>)>,
    variables: Option<PathBuf>,
    firmware: Option<PathBuf>,
    tpm_file: Option<PathBuf>,
    /// The VM may replace the old one.
    replaces: bool,
    has_old_vm: bool,
    /// Warnings for the operator.
    notes: Vec<String>,
    stored: VmSecrets,
    secrets: NewSecrets,
    /// The `<source>` of each restored disk that is on a server, by target.
    pub network: BTreeMap<String, Element>,
}

/// Reads the VM's definition from a point, with the disks that it ran with. Also returns how its persistent and live definitions differ.
pub async fn definition(reader: &VaultReader, point: &Manifest) -> Result<(Element, Domain, Vec<String>), WorkerError> {
    let mut found = Vec::new();
    for name in [DEFINITION, RUNNING] {
        if let Some(file) = attachments::read(reader, point, name).await? {
            let parsed = Element::parse(&String::from_utf8_lossy(&file));
            found.push(parsed.map_err(|error| LiveError::from(DomainError::from(error)))?);
        }
    }
    let (Some(stored), Some(running)) = (found.first(), found.last()) else {
        return Err(LiveError::NoDefinition(point.point).into());
    };
    let (before, notes) = as_it_ran(stored, running).map_err(LiveError::from)?;
    let domain = Domain::of(&before).map_err(LiveError::from)?;
    Ok((before, domain, notes))
}

/// The warning about an encrypted TPM that only its old host can open.
pub const NO_TPM_SECRET: &str =
    "the VM's TPM needs the libvirt secret of the old one, which is not in the point; define it on this host";

fn tpm_secret(stored: &VmSecrets, domain: &Domain, notes: &mut Vec<String>) -> Result<Option<Secret>, LiveError> {
    let secret = stored.get(domain.tpm_secret.as_ref())?;
    notes.extend((domain.tpm_secret.is_some() && secret.is_none()).then(|| NO_TPM_SECRET.to_owned()));
    Ok(secret)
}

/// The UUID of the new VM: `fresh`, unless it keeps the point's identity.
fn identity(domain: &Domain, target: &MachineTarget, fresh: MachineId) -> MachineId {
    match target.same_identity {
        true => domain.machine,
        false => fresh,
    }
}

/// Dry run: checks that this host can take the VM of a point. Returns the warnings that the restore will give.
pub async fn look(
    config: &MachineConfig,
    reader: &VaultReader,
    point: &Manifest,
    target: &MachineTarget,
    replaces: bool,
) -> Result<Vec<String>, WorkerError> {
    let target = (target, MachineId::random());
    let mut restore = VmRestore::read(config.clone(), reader, point, target, Path::new(""), replaces).await?;
    restore.check().await?;
    // No warning depends on where the files go.
    let disks = point
        .disks
        .iter()
        .map(|disk| (disk.name.clone(), (PathBuf::new(), "qcow2")));
    Ok(restore.preview(disks.collect())?.notes)
}

/// The image of each restored disk and its format, by target.
type Images = BTreeMap<String, (PathBuf, &'static str)>;

impl VmRestore {
    /// Reads the VM's files from the point and checks for conflicts before any disk is written. `fresh` is the UUID for a new identity.
    pub async fn new(
        config: MachineConfig,
        reader: &VaultReader,
        point: &Manifest,
        target: (&MachineTarget, MachineId),
        folder: &Path,
        replaces: bool,
    ) -> Result<Self, WorkerError> {
        let mut restore = Self::read(config, reader, point, target, folder, replaces).await?;
        restore.check().await?;
        restore.make_folders()?;
        Ok(restore)
    }

    /// Only reads the point. A preview goes on with [`Self::check`] and [`Self::preview`].
    #[doc(hidden)]
    pub async fn read(
        config: MachineConfig,
        reader: &VaultReader,
        point: &Manifest,
        (target, fresh): (&MachineTarget, MachineId),
        folder: &Path,
        replaces: bool,
    ) -> Result<Self, WorkerError> {
        let (mut before, domain, mut notes) = definition(reader, point).await?;
        if !target.same_identity {
            super::origin::mark(&mut before, point.item);
        }
        let machine = identity(&domain, target, fresh);
        let stored = VmSecrets::of(reader, point).await?.unwrap_or_default();
        let secrets = NewSecrets {
            tpm: tpm_secret(&stored, &domain, &mut notes)?,
            ..NewSecrets::default()
        };
        let mut files = Vec::new();
        let mut beside_disks = [None, None, None];
        for (name, path) in [VARIABLES, FIRMWARE, TPM_FILE].into_iter().zip(&mut beside_disks) {
            if let Some(file) = attachments::read(reader, point, name).await? {
                files.push((path.insert(folder.join(name)).clone(), file));
            }
        }
        let [variables, firmware, tpm_file] = beside_disks;
        let tpm = config.host.tpm(machine);
        for (version, name) in TPMS {
            if let Some(state) = attachments::read(reader, point, version).await? {
                files.push((tpm.join(version).join(name), state));
            }
        }
        let has_state = files.iter().any(|(path, _)| path.starts_with(&tpm));
        if !has_state && domain.tpm.is_some() && tpm_file.is_none() {
            let state = if tpm.exists() {
                "keeps the state that this host has"
            } else {
                "begins empty"
            };
            notes.push(format!(
                "the VM's TPM {state}, because the point does not have its state"
            ));
        }
        Ok(Self {
            config,
            target: target.clone(),
            machine,
            before,
            destination: match target.same_identity {
                true => Destination::SameVm(SameVm::default()),
                false => Destination::Isolated,
            },
            sources: Sources::new(),
            has_old_vm: false,
            excluded: excluded::read(reader, point).await?,
            folder: folder.to_owned(),
            files,
            variables,
            firmware,
            tpm_file,
            replaces,
            notes,
            stored,
            secrets,
            network: BTreeMap::new(),
        })
    }

    /// Refuses a VM that this host cannot take, and learns what the host has for it.
    #[doc(hidden)]
    pub async fn check(&mut self) -> Result<(), LiveError> {
        let hypervisor = self.config.hypervisor.as_ref();
        let room = check_room(&self.config, self.machine, &self.target.name, self.replaces).await?;
        self.has_old_vm = room.has_old_vm;
        self.notes.extend(room.warnings);
        if room.has_old_vm {
            self.notes.extend(old_state(hypervisor, self.machine).await?);
        }
        let networks = match self.before.at("devices/interface") {
            Some(_) if self.target.same_identity || !self.target.networks.is_empty() => hypervisor.networks().await,
            _ => Vec::new(),
        };
        self.notes
            .extend(check_networks(&self.before, &self.target.networks, &networks)?);
        if let Destination::SameVm(host) = &mut self.destination {
            host.networks = networks;
            if room.has_old_vm {
                host.present = Some(hypervisor.definition(self.machine).await?);
            }
        }
        Ok(())
    }

    /// libvirt's directory for the TPM, if the point has its state.
    fn tpm_folder(&self) -> Option<PathBuf> {
        Some(self.config.host.tpm(self.machine)).filter(|tpm| self.files.iter().any(|(path, _)| path.starts_with(tpm)))
    }

    fn make_folders(&self) -> Result<(), LiveError> {
        make_tpm_folder(&self.config.host.tpm(self.machine), &self.files)?;
        let definition = self.folder.join(DEFINITION);
        let mut made = self.files.iter().map(|(path, _)| path).chain([&definition]);
        if let Some(path) = made.find(|path| !self.replaces && path.exists()) {
            return Err(SinkError::Exists(path.clone()).into());
        }
        Ok(make_folder(&self.folder)?)
    }

    /// The plan for these images, and the empty disks that it needs.
    fn plan_with_stand_ins(&self, mut disks: Images) -> (Plan, Vec<(&ExcludedDisk, PathBuf)>) {
        let missing = self.excluded.iter().filter(|disk| !disks.contains_key(&disk.name));
        let mut empty = Vec::from_iter(missing.zip(excluded::free_paths(&self.folder)));
        disks.extend(
            empty
                .iter()
                .map(|(disk, path)| (disk.name.clone(), (path.clone(), "qcow2"))),
        );
        let spec = RestoredVmSpec {
            name: &self.target.name,
            machine: self.machine,
            same_identity: self.target.same_identity,
            networks: &self.target.networks,
            disks,
            variables: self.variables.as_deref(),
            firmware: self.firmware.as_deref(),
            tpm_file: self.tpm_file.as_deref(),
            exists: |path| Path::new(path).exists(),
        };
        let on_server = |(target, source): (&String, &Element)| {
            (
                target.clone(),
                Element::new("disk").with("type", "network").holding(source.clone()),
            )
        };
        let sources = self.network.iter().map(on_server).chain(self.sources.clone()).collect();
        let mut plan = devices::plan(&self.before, &self.destination, &spec, &sources);
        let images = Vec::from_iter(devices::of_kind(&plan.definition, "disk").filter_map(image));
        empty.retain(|(_, path)| images.iter().any(|image| Path::new(image) == path));
        let stand_ins = empty.iter().map(|(disk, _)| disk.empty_warning());
        plan.notes.splice(0..0, self.notes.iter().cloned().chain(stand_ins));
        if matches!(self.destination, Destination::SameVm(_)) {
            plan.notes.extend(plan.findings.warnings.clone());
        }
        (plan, empty)
    }

    /// What [`Self::define`] would make of the VM's devices with these images.
    #[doc(hidden)]
    pub fn plan(&self, disks: Images) -> Plan {
        self.plan_with_stand_ins(disks).0
    }

    /// As [`Self::plan`], for a dry run.
    #[doc(hidden)]
    pub fn preview(&self, disks: Images) -> Result<Plan, LiveError> {
        self.tpm_folder().map_or(Ok(()), |tpm| sink::check_writable(&tpm))?;
        let mut plan = self.plan(disks);
        let replaced = format!("VM {} gets the definition that the point has", self.target.name);
        plan.notes.splice(0..0, self.has_old_vm.then_some(replaced));
        Ok(plan)
    }

    /// Names the passphrase of a restored disk, if it has one.
    pub fn set_secret(&mut self, disk: &str, secret: Option<Secret>) {
        self.secrets
            .disks
            .extend(secret.map(|secret| (disk.to_owned(), secret)));
    }

    /// The names of the networks that the point's VM uses.
    #[doc(hidden)]
    pub fn networks(&self) -> Vec<String> {
        let cards = self
            .before
            .children("devices")
            .flat_map(|devices| devices.children("interface"));
        let names = cards.filter_map(super::definition::network).map(|(_, name)| name);
        Vec::from_iter(std::collections::BTreeSet::from_iter(names))
    }

    /// The bytes of memory that the VM needs.
    #[doc(hidden)]
    pub fn memory(&self) -> u64 {
        super::definition::memory(&self.before)
    }

    pub fn machine(&self) -> MachineId {
        self.machine
    }

    /// Defines the VM with its restored `disks` (by target), and starts it if requested. Returns warnings for the operator.
    /// `now` is set for instant recovery, where the point still backs the disks.
    pub async fn define(
        mut self,
        disks: BTreeMap<String, (PathBuf, &'static str)>,
        now: Option<&InstantRestore>,
    ) -> Result<Vec<String>, LiveError> {
        // ◆ Check again: the old VM may have been started or saved while its disks were written.
        check_room(&self.config, self.machine, &self.target.name, self.replaces).await?;
        let restored = Vec::from_iter(disks.keys().cloned());
        let (
            Plan {
                mut definition, notes, ..
            },
            empty,
        ) = self.plan_with_stand_ins(disks);
        for (disk, path) in empty {
            disk.create_at(&path).await?;
        }
        self.notes = notes;
        manager::mark_unmanaged(&mut definition);
        if let Some(now) = now {
            if matches!(self.destination, Destination::Site(_)) {
                streaming::save_policies(&mut definition, &Vec::from_iter(restored.iter().map(String::as_str)));
            }
            now.stand(&mut definition);
        }
        // The new secrets are private, so the VM's next backups need these copies.
        let folders = &self.config.host.secrets;
        for (uuid, secret) in self
            .secrets
            .define(self.config.hypervisor.as_ref(), &mut definition, false)
            .await?
        {
            folders.keep(self.machine, &uuid.to_string(), secret)?;
        }
        let restored = self.stored.restore_files(folders, self.machine)?;
        self.notes.extend(
            restored
                .iter()
                .map(|path| format!("a secret file of the VM is now {}", path.display())),
        );
        // Log the warnings first, because they may explain why libvirt refuses the VM.
        self.notes.iter().for_each(|note| tracing::warn!("{note}"));
        let file = self.folder.join(DEFINITION);
        self.files.push((file.clone(), definition.to_string().into_bytes()));
        let files = self.files;
        blocking(move || write(&files)).await?;

        let hypervisor = self.config.hypervisor.as_ref();
        let defined = hypervisor.define(&definition).await;
        defined.map_err(|error| LiveError::Undefined {
            file,
            why: chain(&error),
        })?;
        if self.target.start {
            let started = hypervisor.start(self.machine).await;
            started.map_err(|error| {
                let (name, why) = (self.target.name.clone(), chain(&error));
                match error {
                    HypervisorError::Silent { .. } => LiveError::StillStarting { name, why },
                    _ => LiveError::NotStarted { name, why },
                }
            })?;
        }
        Ok(self.notes)
    }

    #[doc(hidden)]
    pub fn set_destination(&mut self, destination: Destination, sources: Sources) {
        (self.destination, self.sources) = (destination, sources);
    }

    /// Keeps the excluded disks of the VM that the restore replaces.
    #[doc(hidden)]
    pub fn keep_disks(&mut self, disks: Vec<Element>) {
        if let Destination::SameVm(host) = &mut self.destination {
            host.excluded = disks;
        }
    }

    /// The definition from the point, for changes before the VM is defined.
    pub fn source_mut(&mut self) -> &mut Element {
        &mut self.before
    }
}

/// Refuses a mapping to a network that libvirt does not have. A missing bridge gives only a warning, because the worker may be in a container.
fn check_networks(
    definition: &Element,
    mappings: &BTreeMap<String, String>,
    networks: &[Network],
) -> Result<Vec<String>, LiveError> {
    let mut warnings = Vec::new();
    for (kind, old) in devices::of_kind(definition, "interface").filter_map(network) {
        let Some(name) = mappings.get(&old).filter(|_| !networks.is_empty()) else {
            continue;
        };
        match Network::find(networks, kind, name) {
            Some(found) if found.is_active => {}
            None if kind == "network" => {
                return Err(LiveError::Provider {
                    kind: Kind::Invalid,
                    message: format!("this host has no network {name}"),
                    hint: String::from("`virsh net-list --all` there shows its networks"),
                });
            }
            _ => warnings.push(format!("the VM starts only when this host has an active {kind} {name}")),
        }
    }
    Ok(warnings)
}

/// What a host that can take a restored VM has already.
pub(super) struct Room {
    pub(super) has_old_vm: bool,
    warnings: Vec<String>,
}

/// Refuses a name or UUID that another VM on this host has, and a host whose manager tolerates no other VM.
/// The old VM may be replaced if it is off, and has neither saved memory nor a manager.
pub(super) async fn check_room(
    config: &MachineConfig,
    machine: MachineId,
    name: &str,
    replaces: bool,
) -> Result<Room, LiveError> {
    let hypervisor = config.hypervisor.as_ref();
    let mut has_old_vm = false;
    let mut managers: BTreeMap<&str, &Manager> = BTreeMap::new();
    for other in hypervisor.machines().await? {
        let definition = match hypervisor.domain(other).await {
            Ok(definition) => definition,
            Err(HypervisorError::Gone { .. }) => continue,
            Err(error) => return Err(error.into()),
        };
        let known = Domain::of(&definition)?;
        match manager::of(&definition, &known) {
            Some(manager) if other == machine => return Err(manager.refusal(&known)),
            // Another name would not help on a host that tolerates no other VM.
            Some(manager) if known.name == name => _ = manager.admit_other()?,
            Some(manager) => _ = managers.insert(manager.name, manager),
            None => {}
        }
        if known.name != name && other != machine {
            continue;
        }
        let is_itself = known.name == name && other == machine;
        if !(is_itself && replaces) {
            return Err(LiveError::Taken(known.name));
        }
        if hypervisor.state(other).await? != VmRunState::Off {
            return Err(LiveError::Provider {
                kind: Kind::Invalid,
                message: format!("this host already has VM {name}, and it is not shut off"),
                hint: format!("stop it with `virsh shutdown {name}`, and repeat this command"),
            });
        }
        // ◆ It would resume on the restored disks, or on its old ones until its next power cycle.
        if hypervisor.saved().await?.contains(&machine) {
            return Err(LiveError::Saved(known.name));
        }
        has_old_vm = true;
    }
    let warnings = managers.into_values().map(Manager::admit_other);
    let warnings = warnings.collect::<Result<_, _>>()?;
    Ok(Room { has_old_vm, warnings })
}

/// Warnings about the snapshots and checkpoints that libvirt keeps when a VM is redefined.
async fn old_state(hypervisor: &dyn Hypervisor, machine: MachineId) -> Result<Vec<String>, HypervisorError> {
    let mut checkpoints = hypervisor.checkpoints(machine).await?;
    checkpoints.retain(|name| super::name::parse_bitmap(name).is_none());
    let kept = [
        ("snapshot", hypervisor.snapshots(machine).await?),
        ("checkpoint", checkpoints),
    ];
    let warning = |(kind, names): (&str, Vec<String>)| {
        format!(
            "libvirt still lists {kind}s of the old VM ({}); `virsh {kind}-delete --metadata` removes those that do not fit the restored disks",
            names.join(", ")
        )
    };
    Ok(kept
        .into_iter()
        .filter(|(_, names)| !names.is_empty())
        .map(warning)
        .collect())
}

/// Creates a directory that QEMU and its helpers can traverse, because they run as other users.
pub fn make_folder(path: &Path) -> Result<(), SinkError> {
    if path.is_dir() {
        return Ok(());
    }
    let made = nfs::as_owner(path, || {
        std::fs::create_dir(path)?;
        std::fs::set_permissions(path, Permissions::from_mode(0o711))?;
        durable::sync_folder_of(path)
    });
    made.map_err(|source| SinkError::from_io("make directory", path, source))
}

/// Creates libvirt's directory for a TPM, if one of the files belongs there.
pub(super) fn make_tpm_folder(tpm: &Path, files: &[(PathBuf, Vec<u8>)]) -> Result<(), SinkError> {
    if files.iter().any(|(path, _)| path.starts_with(tpm)) {
        make_folder(durable::folder_of(tpm))?;
        make_folder(tpm)?;
    }
    Ok(())
}

pub(super) fn write(files: &[(PathBuf, Vec<u8>)]) -> Result<(), SinkError> {
    for (path, file) in files {
        let written = nfs::as_owner(path, || {
            durable::make_folder(durable::folder_of(path)).and_then(|()| durable::replace(path, file))
        });
        written.map_err(|source| SinkError::from_io("write", path, source))?;
    }
    Ok(())
}
