//! Keeps listings of a VM's block nodes apart from the end of Tresor's `blockpull`.
//!
//! ◆ A stream job that has ended keeps a filter node without a child, until libvirt dismisses the job.
//! `query-named-block-nodes` then crashes QEMU 10.0. libvirt also sends that command for `domblkinfo`.
//! Tresor's own stream jobs are safe, because QEMU dismisses them as they end.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::sync::OwnedMutexGuard;
use tokio::time::{sleep, timeout};
use tresor_vocabulary::ids::MachineId;

use super::{Hypervisor as _, HypervisorError, Virsh, VmRunState, pulled};
use crate::live::streams::Streams;

const POLL: Duration = Duration::from_millis(100);
/// The job copies nothing, but it scans all tables of the image.
const PULL_MAX: Duration = Duration::from_secs(600);

/// One lock for each VM, shared by all connections of this process.
static LOCKS: LazyLock<Streams> = LazyLock::new(Streams::default);

impl Virsh {
    /// Waits until the VM's nodes may be listed. No `blockpull` starts until the guard is dropped.
    pub(super) async fn lock_nodes(&self, machine: MachineId) -> Result<OwnedMutexGuard<()>, HypervisorError> {
        let (doing, after) = ("wait for access to the VM's block nodes", self.limits.call);
        let locked = timeout(after, LOCKS.register(machine).lock_owned()).await;
        locked.map_err(|_| HypervisorError::Silent { doing, after })
    }

    /// Runs `blockpull`, and holds back listings until libvirt has dismissed the job.
    pub(super) async fn block_pull(
        &self,
        doing: &'static str,
        machine: MachineId,
        image: &str,
    ) -> Result<(), HypervisorError> {
        let _guard = self.lock_nodes(machine).await?;
        let uuid = machine.to_string();
        self.run(doing, &["blockpull", &uuid, image], self.limits.call).await?;
        let dismissed = async {
            loop {
                match self
                    .run(doing, &["blockjob", &uuid, image, "--raw"], self.limits.call)
                    .await
                {
                    Ok(text) if pulled(&text).is_none() => return,
                    // A busy libvirt refuses, too. So only a VM that has stopped ends the wait.
                    Err(_) if self.has_stopped(machine).await => return,
                    _ => sleep(POLL).await,
                }
            }
        };
        let ended = timeout(PULL_MAX, dismissed).await;
        ended.map_err(|_| HypervisorError::Silent { doing, after: PULL_MAX })
    }

    async fn has_stopped(&self, machine: MachineId) -> bool {
        matches!(
            self.state(machine).await,
            Ok(VmRunState::Off) | Err(HypervisorError::Gone { .. })
        )
    }
}
