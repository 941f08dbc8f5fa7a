//! The files that a VM's point keeps besides its disks.

use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::VaultReader;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::human::MISSING_SECRET;
use tresor_vocabulary::ids::MachineId;
use tresor_worker_host::blocking::blocking;
use tresor_worker_pipeline::backup::attachments;

use super::MachineConfig;
use super::domain::{Domain, TpmState};
use super::excluded;
use super::plan::LeftOut;
use super::secrets::{SECRETS, VmSecrets};
use super::xml::Element;
use tresor_worker_disk::nfs;

/// The persistent definition, used to recreate the VM.
pub const DEFINITION: &str = "domain.xml";
/// The live definition, which names the whole backing chain of each disk.
pub const RUNNING: &str = "running.xml";
/// The firmware variables.
pub const VARIABLES: &str = "nvram";
/// The image of a firmware that keeps its variables in itself.
pub const FIRMWARE: &str = "firmware";
/// The state of an emulated TPM: pairs of version and file name in libvirt's directory for that version.
pub const TPMS: [(&str, &str); 2] = [("tpm2", "tpm2-00.permall"), ("tpm1.2", "tpm-00.permall")];
/// The state of an emulated TPM that keeps it in one file.
pub const TPM_FILE: &str = "tpm.state";
/// The files with the state of the firmware and the TPM.
pub(super) const STATE_FILES: [&str; 5] = [VARIABLES, FIRMWARE, TPM_FILE, TPMS[0].0, TPMS[1].0];
/// The guest's IP addresses, if its agent answered.
pub const ADDRESSES: &str = "addresses.txt";
/// CBT information about an older bitmap, in points of stopped VMs.
pub const PAST: &str = "changes.txt";
/// Stamps of the image files, in points of stopped VMs.
pub const STAMPS: &str = "images.txt";
/// Disks that are not in the point, one per line with the reason.
pub const LEFT_OUT: &str = "left-out.txt";
const FILE_MAX: u64 = 64 << 20;

#[derive(Default)]
pub struct VmAttachments {
    pub files: Vec<(String, Bytes)>,
    /// One warning for each missing file. The point is still valid.
    pub lacks: Vec<String>,
}

impl VmAttachments {
    /// Collects the files. `running` is the definition that `domain` was parsed from.
    pub async fn read(
        config: &MachineConfig,
        domain: &Domain,
        running: &Element,
        left_out: &[(String, LeftOut)],
    ) -> Self {
        let mut all = Self::default();
        all.add(RUNNING, running.to_string());
        if let Some((mut secrets, mut missing)) = Box::pin(VmSecrets::collect(config, domain)).await {
            missing.extend(Box::pin(secrets.drop_wrong(&config.host.secrets, domain)).await);
            all.add(SECRETS, serde_json::json!(secrets).to_string());
            // ◆ Without its secret, a TPM's state is unreadable once the host is lost. The leader repeats this remark daily.
            all.lacks
                .extend(missing.iter().map(|why| format!("{MISSING_SECRET}{why}")));
            all.lacks.iter().for_each(|lack| tracing::warn!("{lack}"));
        }
        match config.hypervisor.definition(domain.machine).await {
            Ok(definition) => all.add(DEFINITION, definition.to_string()),
            Err(error) => all.lack("the VM's stored definition", &chain(&error)),
        }
        if let Some(path) = domain.variables.clone() {
            all.add_first("the variables of the VM's firmware", vec![(VARIABLES, path)])
                .await;
        }
        if let Some(path) = domain.firmware.clone() {
            all.add_first("the VM's firmware", vec![(FIRMWARE, path)]).await;
        }
        let usual = config.host.tpm(domain.machine);
        let tpm = domain.tpm.as_ref().map(|state| match state {
            TpmState::Usual => TPMS
                .map(|(version, file)| (version, usual.join(version).join(file)))
                .into(),
            TpmState::Folder(folder) => TPMS.map(|(version, file)| (version, folder.join(file))).into(),
            TpmState::File(file) => vec![(TPM_FILE, file.clone())],
        });
        if let Some(places) = tpm {
            all.add_first("the state of the VM's TPM", places).await;
        }
        for file in &domain.persistent_memory {
            all.lack(&format!("the persistent memory in {file}"), "it is no disk");
        }
        all.files.extend(excluded::attachment(
            &excluded::describe(config.hypervisor.as_ref(), domain).await,
        ));
        all.files
            .extend(Box::pin(super::volumes::attachment(config.hypervisor.as_ref(), domain)).await);
        if !left_out.is_empty() {
            let lines = left_out.iter().map(|(target, why)| format!("{target}: {why}\n"));
            all.add(LEFT_OUT, lines.collect::<String>());
        }
        all
    }

    /// Adds the guest's addresses. Call this only if its agent has just answered, so that no backup waits for a silent one.
    pub(super) async fn add_addresses(&mut self, config: &MachineConfig, machine: MachineId) {
        if let Some(addresses) = config.hypervisor.addresses(machine).await {
            self.add(ADDRESSES, super::addresses::text(&addresses));
        }
    }

    pub(super) fn add(&mut self, name: &str, file: impl Into<Bytes>) {
        self.files.push((name.to_owned(), file.into()));
    }

    /// Adds the first readable file of `places`, under its paired name.
    async fn add_first(&mut self, what: &str, places: Vec<(&'static str, PathBuf)>) {
        let mut why = None;
        for (name, path) in places {
            let shown = path.display().to_string();
            match blocking(move || read_small(&path)).await {
                Ok(file) => return self.add(name, file),
                Err(error) => why = why.or(Some(format!("{shown}: {error}"))),
            }
        }
        self.lack(what, &why.unwrap_or_default());
    }

    fn lack(&mut self, what: &str, why: &str) {
        let lack = format!("the point does not have {what}: {why}");
        tracing::warn!("{lack}");
        self.lacks.push(lack);
    }
}

/// The files of a point with the state of its VM's firmware and TPM, by their names there.
#[doc(hidden)]
pub async fn state_files(
    reader: &VaultReader,
    point: &Manifest,
) -> tresor_storage::Result<Vec<(&'static str, Vec<u8>)>> {
    let mut files = Vec::new();
    for name in STATE_FILES {
        files.extend(attachments::read(reader, point, name).await?.map(|file| (name, file)));
    }
    Ok(files)
}

/// Where libvirt keeps such a file of a VM. `None` if the VM has no use for it.
pub(super) fn state_path(config: &MachineConfig, domain: &Domain, name: &str) -> Option<PathBuf> {
    let in_folder = TPMS.iter().find(|(version, _)| *version == name);
    match (name, in_folder, &domain.tpm) {
        (VARIABLES, ..) => domain.variables.clone(),
        (FIRMWARE, ..) => domain.firmware.clone(),
        (TPM_FILE, _, Some(TpmState::File(file))) => Some(file.clone()),
        (_, Some((version, file)), Some(TpmState::Usual)) => {
            Some(config.host.tpm(domain.machine).join(version).join(file))
        }
        (_, Some((_, file)), Some(TpmState::Folder(folder))) => Some(folder.join(file)),
        _ => None,
    }
}

fn read_small(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = Vec::new();
    match nfs::open(path)?.take(FILE_MAX + 1).read_to_end(&mut file)? as u64 {
        ..=FILE_MAX => Ok(file),
        _ => Err(io::ErrorKind::FileTooLarge.into()),
    }
}
