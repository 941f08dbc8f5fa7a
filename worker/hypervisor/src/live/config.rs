//! What a worker is told of the machines on its host.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tresor_vocabulary::ids::MachineId;

use super::LiveError;
use super::bitmaps::Bitmaps;
use super::guard::client::Guards;
use super::hypervisor::Hypervisor;

/// Where libvirt makes a folder for each running machine of the system.
pub const FOLDERS: &str = "/var/lib/libvirt/qemu";

/// How a worker backs up machines that run.
#[derive(Debug, Clone)]
pub struct LiveConfig {
    /// Who runs those of libvirt; none: the worker does not use libvirt, and backs up machines by their QMP sockets alone.
    pub hypervisor: Option<Arc<dyn Hypervisor>>,
    /// Where guards come from.
    pub guards: Arc<dyn Guards>,
    /// Where the hypervisor makes a folder for each running machine: [`FOLDERS`].
    pub folders: PathBuf,
    /// Where scratch files go; none: into the machine's own folder.
    pub scratch: Option<PathBuf>,
    /// What has to be free there before a backup, in percent of the disks.
    pub scratch_free: u64,
    /// The longest that a job may run.
    pub job_max: Duration,
    /// The longest that a guest agent may take to freeze; none: it depends on the guest's system.
    pub freeze_max: Option<Duration>,
    /// Where bitmaps are kept.
    pub bitmaps: Bitmaps,
}

/// The same for one machine: who runs it is known.
#[derive(Debug, Clone)]
pub struct MachineConfig {
    /// Who runs it.
    pub hypervisor: Arc<dyn Hypervisor>,
    pub host: LiveConfig,
}

impl LiveConfig {
    /// For a machine of libvirt.
    pub fn libvirt(self) -> Result<MachineConfig, LiveError> {
        let hypervisor = self.hypervisor.clone().ok_or(LiveError::Off)?;
        Ok(MachineConfig { hypervisor, host: self })
    }

    /// Where libvirt keeps the state of a machine's emulated TPM, with a folder for each version.
    pub(super) fn tpm(&self, machine: MachineId) -> PathBuf {
        self.folders.with_file_name("swtpm").join(machine.to_string())
    }
}
