//! Starts a VM, which can take minutes. libvirt goes on with a start whose caller has given up.

use tresor_vocabulary::ids::MachineId;

use super::{Element, RequestFiles, Virsh};
use crate::live::hypervisor::{Hypervisor as _, HypervisorError, VmRunState};

/// A start may take this many times as long as another call. Hooks run first, and QEMU may preallocate the guest's memory.
const START_FACTOR: u32 = 10;

impl Virsh {
    /// [`HypervisorError::Silent`] means that the VM may still start.
    pub(super) async fn start_with(&self, machine: MachineId, options: &[&str]) -> Result<(), HypervisorError> {
        let uuid = machine.to_string();
        let words = [&["start", &uuid], options].concat();
        match self.run("start the VM", &words, self.limits.call * START_FACTOR).await {
            Err(silent @ HypervisorError::Silent { .. }) => match self.state(machine).await {
                Ok(VmRunState::Running) => Ok(()),
                _ => Err(silent),
            },
            started => started.map(drop),
        }
    }

    /// libvirt ends the VM when the connection of this `virsh` closes, also if it is killed.
    pub(super) async fn start_and_end(&self, machine: MachineId, definition: &Element) -> Result<(), HypervisorError> {
        let files = RequestFiles::new()?;
        let words = [
            "create",
            &files.write("domain.xml", definition)?,
            "--paused",
            "--autodestroy",
        ];
        let started = self
            .run("start a paused copy", &words, self.limits.call * START_FACTOR)
            .await;
        // This call returns only when the VM has released its ports and its memory. It fails if the VM is gone already.
        let _ = self.destroy(machine).await;
        started.map(drop)
    }
}
