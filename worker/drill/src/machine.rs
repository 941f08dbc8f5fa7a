//! Plans a drill's VM from a point, and starts it.

use std::fs::{File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use futures::future::OptionFuture;
use tokio::net::UnixListener;
use tokio_util::task::AbortOnDropHandle;
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::VaultReader;
use tresor_worker_disk::qemu::Secret;
use tresor_worker_host::blocking::blocking;
use tresor_worker_hypervisor::live::attached::{FIRMWARE, RUNNING, TPM_FILE, TPMS, VARIABLES, state_files};
use tresor_worker_hypervisor::live::definition::RestoredVmSpec;
use tresor_worker_hypervisor::live::devices::{self, Destination, Sources};
use tresor_worker_hypervisor::live::encryption::{NewSecrets, was_decrypted};
use tresor_worker_hypervisor::live::excluded::{self, ExcludedDisk};
use tresor_worker_hypervisor::live::instant_restore::definition::stand;
use tresor_worker_hypervisor::live::instant_restore::overlay::{self, Luks};
use tresor_worker_hypervisor::live::secrets::VmSecrets;
use tresor_worker_hypervisor::live::xml::Element;
use tresor_worker_hypervisor::live::{LiveError, define};
use tresor_worker_nbd::server::Exported as _;
use tresor_worker_pipeline::error::WorkerError;

use crate::definition::{self, DefaultVm, Firmware};
use crate::disks::{self, Disk};
use crate::host::{DEFINITION, VmHandle};
use crate::lab::member::{CardPort, Member};
use crate::workspace::Workspace;
use crate::{DrillConfig, DrillError};
use tresor_worker_hypervisor::selinux;

/// The memory of a VM for plain disks.
const DEFAULT_MEMORY: u64 = 2 << 30;
pub(crate) const SOCKET: &str = "nbd";

pub(crate) struct VmPlan {
    /// The point's own definition, or the default one.
    pub(crate) domain: Element,
    /// The disks by their targets.
    disks: Vec<(String, Disk)>,
    /// The point's firmware and TPM files.
    files: Vec<(&'static str, Vec<u8>)>,
    /// The VM gets an empty disk for each of these.
    excluded: Vec<ExcludedDisk>,
    secrets: NewSecrets,
}

/// A running VM. It ends when this value is dropped.
pub(crate) struct RunningVm {
    _handle: VmHandle,
    _export: AbortOnDropHandle<()>,
}

impl VmPlan {
    /// With `must_boot`, plain disks without a boot sector are a failure. Otherwise they may hold only data.
    pub(crate) async fn of(
        config: &DrillConfig,
        reader: &VaultReader,
        point: &Manifest,
        disks: Vec<Disk>,
        must_boot: bool,
    ) -> Result<Self, DrillError> {
        let own = match point.attachments.iter().any(|file| file.name == RUNNING) {
            true => Some(
                Box::pin(with_secrets(reader, point))
                    .await
                    .map_err(DrillError::of_point)?,
            ),
            false => None,
        };
        let (own, secrets) = own.unzip();
        let no_boot_sector = || DrillError::Failed(String::from("no disk has a boot sector"));
        // The definition of a QEMU without libvirt has only disks.
        let (domain, targets): (_, Vec<String>) = match own.filter(|domain| domain.child("os").is_some()) {
            Some(domain) => {
                if definition::needs_boot_sector(&domain) {
                    disks::bootable(&disks, &[Firmware::Bios])
                        .await?
                        .ok_or_else(no_boot_sector)?;
                }
                (domain, point.disks.iter().map(|disk| disk.name.clone()).collect())
            }
            None => {
                let boot = disks::bootable(&disks, &[Firmware::Bios, Firmware::Uefi]).await?;
                let boot = boot.ok_or_else(|| match must_boot {
                    true => no_boot_sector(),
                    false => DrillError::Unproven(String::from("the item is only disks, and none has a boot sector")),
                })?;
                let [.., a, b, c] = point.item.0;
                let default = DefaultVm {
                    domain_type: &config.host.domain_type().await?,
                    memory: DEFAULT_MEMORY.min(config.memory).max(DEFAULT_MEMORY / 8),
                    sectors: point.disks.iter().map(|disk| disk.sector_size.unwrap_or(512)).collect(),
                    boot,
                    mac: [a, b, c],
                };
                (
                    default.definition(),
                    (0..disks.len()).map(definition::default_target).collect(),
                )
            }
        };
        let files = state_files(reader, point).await.map_err(DrillError::of_point)?;
        Ok(Self {
            domain: definition::with_variables(domain),
            disks: targets.into_iter().zip(disks).collect(),
            secrets: secrets.unwrap_or_default(),
            excluded: excluded::read(reader, point).await.map_err(DrillError::of_point)?,
            files,
        })
    }

    /// Gives libvirt the state of the VM's TPM. That needs the rights of a restore; after an error the TPM starts empty.
    pub(crate) fn restore_tpm(&self, folder: &Path) -> io::Result<()> {
        for (version, name) in TPMS {
            if let Some((_, state)) = self.files.iter().find(|(known, _)| *known == version) {
                for folder in folder.parent().into_iter().chain([folder, &folder.join(version)]) {
                    define::make_folder(folder).map_err(io::Error::other)?;
                }
                create_private(&folder.join(version).join(name))?.write_all(state)?;
            }
        }
        Ok(())
    }

    /// ◆ Every file that the VM can write is in its workspace. If the point lacks such a file, the VM never gets that of production.
    fn definition(&self, workspace: &Workspace, name: &str, ports: &[u16], empty: Vec<(String, PathBuf)>) -> Element {
        let [variables, firmware, tpm, socket] =
            [VARIABLES, FIRMWARE, TPM_FILE, SOCKET].map(|name| workspace.path.join(name));
        let targets: Vec<&str> = self.disks.iter().map(|(target, _)| target.as_str()).collect();
        let image = |(number, target): (usize, &&str)| {
            (
                (*target).to_owned(),
                (workspace.path.join(overlay_name(number)), "qcow2"),
            )
        };
        let spec = RestoredVmSpec {
            name,
            machine: workspace.machine,
            // This keeps the MAC addresses. `isolate` removes everything else that only one VM may have.
            same_identity: true,
            networks: &Default::default(),
            disks: targets
                .iter()
                .enumerate()
                .map(image)
                .chain(empty.into_iter().map(|(target, path)| (target, (path, "qcow2"))))
                .collect(),
            variables: Some(&variables),
            firmware: tresor_worker_hypervisor::live::domain::writable_firmware(&self.domain)
                .map(|_| firmware.as_path()),
            tpm_file: self.files.iter().any(|(name, _)| *name == TPM_FILE).then_some(&tpm),
            exists: |_| true,
        };
        let plan = devices::plan(&self.domain, &Destination::Isolated, &spec, &Sources::new());
        let mut domain = definition::isolate(&plan.definition, ports);
        stand(&mut domain, &socket.to_string_lossy(), &targets);
        domain
    }

    pub(crate) async fn start(
        mut self,
        config: &DrillConfig,
        workspace: &Workspace,
        name: &str,
        lab: &mut Member,
    ) -> Result<RunningVm, DrillError> {
        let users = trusted_users(config);
        let mut cards = Vec::new();
        for _ in definition::cards(&self.domain) {
            cards.push(
                CardPort::open()
                    .await
                    .map_err(DrillError::of_host("open a loopback port"))?,
            );
        }
        let ports: Vec<u16> = cards.iter().map(|card| card.port).collect();
        let mut empty = Vec::new();
        for disk in &self.excluded {
            let made = disk.create_empty(&workspace.path).await.map_err(io::Error::other);
            empty.push((
                disk.name.clone(),
                made.map_err(DrillError::of_host("create an empty disk"))?,
            ));
        }
        let mut domain = self.definition(workspace, name, &ports, empty);
        let mut overlays = Vec::new();
        for (target, disk) in &self.disks {
            let luks = OptionFuture::from(self.secrets.disks.get(target).cloned().map(Luks::new)).await;
            overlays.push((
                target.clone(),
                disk.size(),
                luks.transpose()
                    .map_err(io::Error::other)
                    .map_err(DrillError::of_host("encrypt an overlay"))?,
            ));
        }
        let mut secrets = Vec::new();
        if let Some(libvirt) = config.host.libvirt() {
            secrets = self.secrets.define(libvirt, &mut domain, true).await?;
        }
        self.files.push((DEFINITION, domain.to_string().into_bytes()));
        let (folder, files) = (workspace.path.clone(), self.files);
        let listener = blocking(move || write(&folder, &files, &overlays)).await;
        let listener = listener.map_err(DrillError::of_host("create the VM's files"))?;
        let export = AbortOnDropHandle::new(tokio::spawn(disks::serve(listener, self.disks, users.clone())));
        let handle = config.host.create(workspace.machine, &workspace.path).await;
        if let Some(libvirt) = config.host.libvirt() {
            for (uuid, _) in secrets {
                libvirt.undefine_secret(uuid).await;
            }
        }
        let handle = handle?;
        // ◆ The guest runs only after its cards have reached this process. So no other listener on a reused port gets a frame.
        for (number, card) in (0..).zip(cards) {
            lab.connect(
                number,
                card.accept(&users)
                    .await
                    .map_err(DrillError::of_host("connect a card to the lab"))?,
            );
        }
        let folder = workspace.path.clone();
        blocking(move || unlink(&folder))
            .await
            .map_err(DrillError::of_host("unlink the VM's files"))?;
        config.host.resume(workspace.machine).await?;
        Ok(RunningVm {
            _handle: handle,
            _export: export,
        })
    }
}

/// The point's definition and TPM secret, and a temporary passphrase for the overlay of each encrypted disk.
async fn with_secrets(reader: &VaultReader, point: &Manifest) -> Result<(Element, NewSecrets), WorkerError> {
    let (definition, domain, _) = define::definition(reader, point).await?;
    let tpm = VmSecrets::of(reader, point)
        .await?
        .unwrap_or_default()
        .get(domain.tpm_secret.as_ref())?;
    let encrypted = point
        .disks
        .iter()
        .filter(|disk| was_decrypted(point, &domain, &disk.name));
    let disks: io::Result<_> = encrypted
        .map(|disk| Ok((disk.name.clone(), Secret::random()?)))
        .collect();
    Ok((
        definition,
        NewSecrets {
            disks: disks.map_err(LiveError::Secret)?,
            tpm,
        },
    ))
}

/// The users that may connect to an export or a card's port: root, this process and QEMU.
pub(crate) fn trusted_users(config: &DrillConfig) -> Vec<u32> {
    let qemu = config.libvirt.metadata().ok().map(|found| found.uid());
    [0, rustix::process::geteuid().as_raw()]
        .into_iter()
        .chain(qemu)
        .collect()
}

pub(crate) fn overlay_name(number: usize) -> String {
    format!("{number}.qcow2")
}

/// libvirt hands the file to QEMU's user.
pub(crate) fn create_private(path: &Path) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

pub(crate) fn write(
    folder: &Path,
    files: &[(&str, Vec<u8>)],
    disks: &[(String, u64, Option<Luks>)],
) -> io::Result<UnixListener> {
    for (name, bytes) in files {
        create_private(&folder.join(name))?.write_all(bytes)?;
    }
    let socket = folder.join(SOCKET);
    for (number, (target, size, luks)) in disks.iter().enumerate() {
        let backing = overlay::below(&socket.to_string_lossy(), target);
        overlay::write(
            &create_private(&folder.join(overlay_name(number)))?,
            *size,
            &backing,
            &[],
            luks.as_ref(),
        )?;
    }
    let listener = selinux::bind_for_qemu(&socket)?;
    // The export checks the user of each client.
    std::fs::set_permissions(&socket, Permissions::from_mode(0o666))?;
    Ok(listener)
}

/// QEMU has all files open, so the kernel frees them when it ends, however that happens.
fn unlink(folder: &Path) -> io::Result<()> {
    std::fs::read_dir(folder)?.try_for_each(|entry| std::fs::remove_file(entry?.path()))
}
