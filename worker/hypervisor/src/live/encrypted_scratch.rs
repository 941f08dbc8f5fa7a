//! Creates the scratch files of a VM with encrypted disks. Their key exists only in memory.
//!
//! libvirt could create them, but QEMU would derive keys for seconds while the guest is frozen.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use tresor_vocabulary::ids::MachineId;
use tresor_worker_disk::qemu::Secret;
use tresor_worker_host::blocking::{blocking, lock};

use super::encryption::{luks, secret_definition};
use super::instant_restore::overlay::{self, Luks};
use super::xml::Element;
use super::{LiveError, MachineConfig, define};

/// A LUKS header costs seconds, so each VM reuses one while this process lives.
static KEYS: Mutex<BTreeMap<MachineId, Arc<Luks>>> = Mutex::new(BTreeMap::new());
const KEYS_MAX: usize = 128;

/// Dropping it unlinks the files. Once QEMU has opened them, the kernel frees them when the job ends.
#[derive(Debug)]
pub(super) struct EncryptedScratch {
    machine: MachineId,
    files: Vec<(String, PathBuf)>,
}

pub(super) fn folder(config: &MachineConfig, usual: PathBuf) -> Result<PathBuf, LiveError> {
    if rustix::fs::access(&usual, rustix::fs::Access::WRITE_OK).is_ok() {
        return Ok(usual);
    }
    define::make_folder(&config.host.shared)?;
    Ok(config.host.shared.clone())
}

impl EncryptedScratch {
    /// Enters the encryption in a backup's XML.
    pub(super) fn plan(machine: MachineId, backup: &mut Element) -> Self {
        let mut this = Self {
            machine,
            files: Vec::new(),
        };
        for disk in backup
            .children_mut("disks")
            .flat_map(|disks| disks.children_mut("disk"))
        {
            let target = disk.attribute("name").unwrap_or_default().to_owned();
            if let Some(scratch) = disk.child_mut("scratch") {
                scratch.nodes.push(luks(this.secret()));
                this.files
                    .push((target, scratch.attribute("file").unwrap_or_default().into()));
            }
        }
        this
    }

    /// The UUID follows from the VM's, so the next backup removes a secret that a killed one has left.
    pub(super) fn secret(&self) -> MachineId {
        let hash = blake3::derive_key("tresor 2026 UUID of a scratch secret", &self.machine.0);
        MachineId(std::array::from_fn(|at| hash[at]))
    }

    /// The caller's guard must hold the VM's lock.
    pub(super) async fn create(&self, config: &MachineConfig) -> Result<(), LiveError> {
        let known = lock(&KEYS).get(&self.machine).cloned();
        let key = match known {
            Some(key) => key,
            None => Arc::new(Luks::new(Secret::random().map_err(LiveError::Secret)?).await?),
        };
        {
            let mut keys = lock(&KEYS);
            if keys.insert(self.machine, Arc::clone(&key)).is_none() && keys.len() > KEYS_MAX {
                keys.pop_first();
            }
        }
        let sizes = config.hypervisor.sizes(self.machine).await?;
        for (target, path) in self.files.clone() {
            let size = *sizes
                .get(&target)
                .ok_or_else(|| LiveError::NotBegun(format!("the size of disk {target} is unknown")))?;
            let key = Arc::clone(&key);
            blocking(move || {
                write(&path, size, &key)
                    .map_err(|error| tresor_worker_disk::sink::SinkError::from_io("write", &path, error))
            })
            .await?;
        }
        Ok(config
            .hypervisor
            .define_secret(&secret_definition(self.secret(), false, true), &key.secret)
            .await?)
    }
}

fn write(path: &Path, size: u64, key: &Luks) -> io::Result<()> {
    let file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    overlay::write(&file, size, "", &[], Some(key))
}

impl Drop for EncryptedScratch {
    fn drop(&mut self) {
        for (_, path) in &self.files {
            // The next guard removes what stays.
            let _ = std::fs::remove_file(path);
        }
    }
}
