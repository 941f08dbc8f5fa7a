//! Ends orphaned jobs of earlier backups of a VM. Foreign jobs are never touched.

use std::path::Path;
use std::time::Duration;

use tresor_vocabulary::causes::chain;
use tresor_vocabulary::ids::MachineId;

use super::LiveError;
use super::guard::lock::GuardLockTarget;
use super::hypervisor::{Hypervisor, HypervisorError, Job, PauseReason, VmRunState};
use super::leftovers::{JobSlotState, standing};

/// How long to wait for another job. If a migration or foreign backup takes longer, the next attempt waits again.
const WAIT_MAX: Duration = Duration::from_secs(300);
const LOOK: Duration = Duration::from_secs(1);
/// How long to wait for an orphaned job to end when no backup is waiting.
const SWEEP_MAX: Duration = Duration::from_secs(60);

/// Classifies the VM's current job.
///
/// ◆ A guard outlives its job, and both may end between two queries. So a job is orphaned only if it still exists after its guard was found missing.
async fn look(hypervisor: &dyn Hypervisor, machine: MachineId) -> Result<JobSlotState, HypervisorError> {
    loop {
        let job = hypervisor.job(machine).await?;
        let found = standing(&job, is_guarded(hypervisor, &job));
        if found != JobSlotState::Leftover || hypervisor.job(machine).await? == job {
            return Ok(found);
        }
    }
}

/// Ends an orphaned job of ours, whose scratch files would grow until the guest pauses.
pub(crate) async fn sweep(hypervisor: &dyn Hypervisor, machine: MachineId) {
    // Ignore a failed query, because the next scan repeats it.
    if !matches!(look(hypervisor, machine).await, Ok(JobSlotState::Leftover)) {
        return;
    }
    match tokio::time::timeout(SWEEP_MAX, clear(hypervisor, machine)).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::warn!(%machine, error = chain(&error), "could not end an old backup job"),
        Err(_) => tracing::warn!(%machine, "an old backup job of the VM does not end"),
    }
}

/// Waits until a VM has no job, and ends an orphaned job of ours.
pub(crate) async fn clear(hypervisor: &dyn Hypervisor, machine: MachineId) -> Result<(), LiveError> {
    let mut waited = Duration::ZERO;
    let mut has_ended_one = false;
    loop {
        let busy = match look(hypervisor, machine).await? {
            JobSlotState::Free => break,
            JobSlotState::Busy { by } => by,
            JobSlotState::Leftover => {
                if !has_ended_one {
                    tracing::warn!(%machine, "ending a backup job of the VM that nobody looks after");
                }
                has_ended_one = true;
                // The next poll shows whether the job has ended.
                let _ = hypervisor.abort(machine).await;
                String::from("a backup job of Tresor that does not end")
            }
        };
        if waited >= WAIT_MAX {
            return Err(LiveError::Busy(busy));
        }
        tokio::time::sleep(LOOK).await;
        waited += LOOK;
    }
    // Resume in place of the missing guard. No other program wants the VM paused on an I/O error.
    if has_ended_one && hypervisor.state(machine).await? == VmRunState::Paused(PauseReason::IoError) {
        hypervisor.resume(machine).await?;
    }
    Ok(())
}

/// Whether a guard supervises a job. If that is unknown, as with libvirt on another host, it returns true, so the job is left alone.
fn is_guarded(hypervisor: &dyn Hypervisor, job: &Job) -> bool {
    let Job::Backup { socket: Some(socket) } = job else {
        return true;
    };
    let place = GuardLockTarget::of(Path::new(socket), hypervisor.qmp());
    place.is_locked().unwrap_or(true)
}
