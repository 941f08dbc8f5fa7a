//! Starts a VM, which can take minutes. libvirt goes on with a start whose caller has given up.

use tresor_vocabulary::ids::MachineId;

use super::Virsh;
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
}
