//! A worker's settings for the VMs on its host.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tresor_vocabulary::ids::MachineId;

use super::LiveError;
use super::bitmaps::Bitmaps;
use super::guard::client::Guards;
use super::hypervisor::Hypervisor;
use super::secrets::SecretFolders;

/// Where the system libvirt creates a directory for each running VM.
pub const FOLDERS: &str = "/var/lib/libvirt/qemu";

/// Settings for backups of running VMs.
#[derive(Debug, Clone)]
pub struct LiveConfig {
    /// The libvirt connection. With `None`, the worker backs up VMs only through their QMP sockets.
    pub hypervisor: Option<Arc<dyn Hypervisor>>,
    pub guards: Arc<dyn Guards>,
    /// Parent of the per-VM directories, usually [`FOLDERS`].
    pub folders: PathBuf,
    /// Directory for scratch files. `None` uses the VM's own directory.
    pub scratch: Option<PathBuf>,
    /// Free scratch space required before a backup, in percent of the disks' total size.
    pub scratch_free: u64,
    /// Time limit of a backup job.
    pub job_max: Duration,
    /// Timeout of a guest agent's freeze. `None` chooses it by the guest's operating system.
    pub freeze_max: Option<Duration>,
    pub bitmaps: Bitmaps,
    pub secrets: SecretFolders,
    /// A directory that the worker can write and QEMU can enter. It takes encrypted scratch files if the usual one is read-only.
    pub shared: PathBuf,
    /// The directory with the settings of providers.
    pub providers: PathBuf,
    /// The directory in which platforms place their offers.
    pub offers: PathBuf,
}

/// The host's settings, with the hypervisor of one VM.
#[derive(Debug, Clone)]
pub struct MachineConfig {
    pub hypervisor: Arc<dyn Hypervisor>,
    pub host: LiveConfig,
}

impl LiveConfig {
    pub fn libvirt(self) -> Result<MachineConfig, LiveError> {
        let hypervisor = self.hypervisor.clone().ok_or(LiveError::Off)?;
        Ok(MachineConfig { hypervisor, host: self })
    }

    /// The directory where libvirt keeps a VM's emulated TPM state, with a subdirectory for each version.
    pub fn tpm(&self, machine: MachineId) -> PathBuf {
        self.folders.with_file_name("swtpm").join(machine.to_string())
    }
}
