//! Ends backup jobs that earlier backups of a machine have left. Nothing that is not ours is touched.

use std::path::Path;
use std::time::Duration;

use tresor_vocabulary::causes::chain;
use tresor_vocabulary::ids::MachineId;

use super::LiveError;
use super::guard::lock::Place;
use super::hypervisor::{Hypervisor, HypervisorError, Job, Pause, State};
use super::leftovers::{Standing, standing};

/// How long another job is waited for. Migrations and backups by others take longer; then the next attempt waits again.
const WAIT_MAX: Duration = Duration::from_secs(300);
const LOOK: Duration = Duration::from_secs(1);
/// How long the end of a leftover is waited for when nobody wants to begin a backup.
const SWEEP_MAX: Duration = Duration::from_secs(60);

/// What is in the way of a backup.
///
/// ◆ A guard outlives its job. So a job of ours is a leftover only if it is still there after its guard was missed: both may have ended between two questions.
async fn look(hypervisor: &dyn Hypervisor, machine: MachineId) -> Result<Standing, HypervisorError> {
    loop {
        let job = hypervisor.job(machine).await?;
        let found = standing(&job, is_guarded(hypervisor, &job));
        if found != Standing::Leftover || hypervisor.job(machine).await? == job {
            return Ok(found);
        }
    }
}

/// Ends a job of ours that nobody looks after: its scratch files would grow until the guest pauses.
pub(crate) async fn sweep(hypervisor: &dyn Hypervisor, machine: MachineId) {
    // Who cannot be asked now is asked again soon.
    if !matches!(look(hypervisor, machine).await, Ok(Standing::Leftover)) {
        return;
    }
    match tokio::time::timeout(SWEEP_MAX, clear(hypervisor, machine)).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::warn!(%machine, error = chain(&error), "could not end an old backup job"),
        Err(_) => tracing::warn!(%machine, "an old backup job of the machine does not end"),
    }
}

/// Waits until a machine has no job, and ends one of ours that nobody looks after.
pub(crate) async fn clear(hypervisor: &dyn Hypervisor, machine: MachineId) -> Result<(), LiveError> {
    let mut waited = Duration::ZERO;
    let mut has_ended_one = false;
    loop {
        let busy = match look(hypervisor, machine).await? {
            Standing::Free => break,
            Standing::Busy { by } => by,
            Standing::Leftover => {
                if !has_ended_one {
                    tracing::warn!(%machine, "ending a backup job of the machine that nobody looks after");
                }
                has_ended_one = true;
                // Whether it has ended, the next look shows.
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
    // No guard was there to do it, and nobody else has a reason to leave it so.
    if has_ended_one && hypervisor.state(machine).await? == State::Paused(Pause::IoError) {
        hypervisor.resume(machine).await?;
    }
    Ok(())
}

/// Whether a guard looks after a job. Where that cannot be found out, one does: the job is then left alone. So it is if libvirt is on another host.
fn is_guarded(hypervisor: &dyn Hypervisor, job: &Job) -> bool {
    let Job::Backup { socket: Some(socket) } = job else {
        return true;
    };
    let place = Place::of(Path::new(socket), hypervisor.qmp());
    place.is_locked().unwrap_or(true)
}
