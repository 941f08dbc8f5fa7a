//! Collects the secrets of a VM for its points, and keeps those that restores define.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::{Deserialize, Serialize};
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::VaultReader;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::MachineId;
use tresor_vocabulary::{durable, human};
use tresor_worker_disk::qemu::{self, Secret};
use tresor_worker_disk::source::DiskFormat;
use tresor_worker_host::blocking::lock;
use tresor_worker_pipeline::backup::attachments;
use tresor_worker_pipeline::error::WorkerError;

use super::domain::Domain;
use super::plan::left_out;
use super::{LiveError, MachineConfig};

pub const FOLDER: &str = "/etc/tresor/secrets";
/// The attachment with [`VmSecrets`].
pub const SECRETS: &str = "secrets.json";
const SECRET_MAX: usize = 1 << 20;

/// libvirt never returns a private secret. So both directories have files `VM_UUID/SECRET_UUID`.
#[derive(Debug, Clone)]
pub struct SecretFolders {
    /// The operator's files.
    pub given: PathBuf,
    /// What restores on this host have written.
    pub own: PathBuf,
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let value = durable::read(&File::open(path)?, SECRET_MAX)?.ok_or(io::ErrorKind::FileTooLarge)?;
    Some(value.to_vec())
        .filter(|value| !value.is_empty())
        .ok_or_else(|| io::Error::other("the file is empty"))
}

pub fn load(file: Option<&Path>) -> Result<Option<Secret>, LiveError> {
    file.map(|file| Secret::new(&read(file)?))
        .transpose()
        .map_err(LiveError::Secret)
}

fn save(path: &Path, value: &[u8]) -> io::Result<()> {
    durable::make_folder(durable::folder_of(path)).and_then(|()| durable::replace(path, value))
}

impl SecretFolders {
    /// The file with the passphrase of the images that restores create at this path.
    pub fn image_file(&self, image: &Path) -> PathBuf {
        let path: PathBuf = std::path::absolute(image)
            .as_deref()
            .unwrap_or(image)
            .components()
            .collect();
        self.own
            .join("images")
            .join(blake3::hash(path.as_os_str().as_encoded_bytes()).to_string())
    }

    /// ◆ The passphrase is durable before its image exists, and never changes. So each attempt opens the images of earlier ones.
    pub fn create_image_file(&self, image: &Path) -> Result<PathBuf, LiveError> {
        let file = self.image_file(image);
        if !file.try_exists().map_err(LiveError::Secret)? {
            Secret::random()
                .and_then(|secret| save(&file, &secret.value()?))
                .map_err(LiveError::Secret)?;
        }
        Ok(file)
    }

    pub(super) fn keep(&self, machine: MachineId, name: &str, secret: &Secret) -> Result<PathBuf, LiveError> {
        let path = self.own.join(machine.to_string()).join(name.replace('/', "_"));
        secret
            .value()
            .and_then(|value| save(&path, &value))
            .map_err(LiveError::Secret)?;
        Ok(path)
    }
}

/// The value of a secret that a definition names, or the cause with its cure.
pub(super) async fn find(config: &MachineConfig, machine: MachineId, name: &str) -> Result<Vec<u8>, String> {
    let (uuid, why) = match config.hypervisor.secret(name).await {
        Ok((_, Some(value))) => return Ok(value),
        Ok((uuid, None)) => (uuid, String::from("it is private in libvirt")),
        Err(error) => (name.replace('/', "_"), chain(&error)),
    };
    let SecretFolders { given, own } = &config.host.secrets;
    let [given, own] = [given, own].map(|folder| folder.join(machine.to_string()).join(&uuid));
    read(&given).or_else(|error| {
        read(&own).map_err(|_| match error.kind() {
            io::ErrorKind::NotFound => format!("{why}; write its value to {}", given.display()),
            _ => format!("cannot read {}: {error}", given.display()),
        })
    })
}

/// The secrets in a point, in Base64.
#[derive(Default, Serialize, Deserialize)]
pub struct VmSecrets {
    /// By the UUID or usage in the definition.
    named: BTreeMap<String, String>,
    /// The operator's other files, such as recovery keys.
    files: BTreeMap<String, String>,
}

fn decode(value: &str) -> Result<Secret, LiveError> {
    BASE64_STANDARD
        .decode(value)
        .map_err(io::Error::other)
        .and_then(|value| Secret::new(&value))
        .map_err(LiveError::Secret)
}

impl VmSecrets {
    /// Also returns the owner and the cause of each missing secret. `None` for a VM without secrets.
    pub async fn collect(config: &MachineConfig, domain: &Domain) -> Option<(Self, Vec<String>)> {
        let (mut all, mut missing) = (Self::default(), Vec::new());
        // The TPM comes first, because the log keeps only the first remarks of a point.
        let mut wanted = Vec::from_iter(domain.tpm_secret.as_ref().map(|name| (human::TPM.to_owned(), name)));
        for disk in domain.disks.iter().filter(|disk| left_out(disk).is_none()) {
            wanted.extend(
                BTreeSet::from_iter(disk.secrets.iter().flatten())
                    .into_iter()
                    .map(|name| (format!("disk {}", disk.target), name)),
            );
        }
        for (owner, name) in wanted {
            match find(config, domain.machine, name).await {
                Ok(value) => drop(all.named.insert(name.clone(), BASE64_STANDARD.encode(value))),
                Err(why) => missing.push(format!("{owner}: {why}")),
            }
        }
        let SecretFolders { given, own } = &config.host.secrets;
        for folder in [own, given] {
            for file in std::fs::read_dir(folder.join(domain.machine.to_string()))
                .into_iter()
                .flatten()
                .flatten()
            {
                let name = file.file_name().to_string_lossy().into_owned();
                let is_libvirts = all.named.contains_key(&name) || folder == own && name.parse::<MachineId>().is_ok();
                if is_libvirts || !file.path().is_file() {
                    continue;
                }
                match read(&file.path()) {
                    Ok(value) => drop(all.files.insert(name, BASE64_STANDARD.encode(value))),
                    Err(error) => missing.push(format!("file {}: {error}", file.path().display())),
                }
            }
        }
        (all.named.len() + all.files.len() + missing.len() > 0).then_some((all, missing))
    }

    /// Drops the operator's secrets that do not open their disks, and returns the causes. A restore would encrypt a disk with them.
    pub async fn drop_wrong(&mut self, folders: &SecretFolders, domain: &Domain) -> Vec<String> {
        /// The hashes of the images and secrets that fit. Each trial costs a key derivation.
        static PROVEN: Mutex<BTreeSet<[u8; 32]>> = Mutex::new(BTreeSet::new());
        let (folder, mut wrong) = (folders.given.join(domain.machine.to_string()), Vec::new());
        for disk in &domain.disks {
            let (Some(image), Some(Some(name))) = (&disk.image, disk.secrets.first()) else {
                continue;
            };
            let hash = *blake3::hash(format!("{image} {:?}", self.named.get(name)).as_bytes()).as_bytes();
            let format = if disk.format == "qcow2" {
                DiskFormat::Qcow2
            } else {
                DiskFormat::Raw
            };
            let is_due = folder.exists() && image.starts_with('/') && !disk.is_sliced && !lock(&PROVEN).contains(&hash);
            let (true, Ok(Some(secret))) = (is_due, self.get(Some(name))) else {
                continue;
            };
            match qemu::unlocks(Path::new(image), format, &secret).await {
                Ok(true) => drop(lock(&PROVEN).insert(hash)),
                Ok(false) => {
                    self.named.remove(name);
                    wrong.push(format!(
                        "disk {}: its value in {} is wrong; correct it, and add no newline",
                        disk.target,
                        folder.display()
                    ));
                }
                Err(error) => tracing::warn!(image, error = chain(&error), "could not check the secret of a disk"),
            }
        }
        wrong
    }

    /// `None` for a VM without secrets, and for points of earlier versions.
    pub async fn of(reader: &VaultReader, point: &Manifest) -> Result<Option<Self>, WorkerError> {
        let file = match attachments::read(reader, point, SECRETS).await {
            // Damaged secrets count as missing, so that they stop no restore that can do without them.
            Err(error) if matches!(error.kind(), Kind::Corrupt | Kind::Missing) => return Ok(Some(Self::default())),
            file => file?,
        };
        // A parser's error could quote a secret.
        Ok(file
            .map(|file| serde_json::from_slice(&file))
            .transpose()
            .map_err(|_| LiveError::Secret(io::ErrorKind::InvalidData.into()))?)
    }

    pub fn get(&self, name: Option<&String>) -> Result<Option<Secret>, LiveError> {
        name.and_then(|name| self.named.get(name))
            .map(|value| decode(value))
            .transpose()
    }

    /// Writes the operator's files for a restored VM, and returns their paths.
    pub(super) fn restore_files(&self, folders: &SecretFolders, machine: MachineId) -> Result<Vec<PathBuf>, LiveError> {
        self.files
            .iter()
            .map(|(name, value)| folders.keep(machine, name, &decode(value)?))
            .collect()
    }
}
