//! Detached jobs: decides what happens to a process whose worker holds no lease for it.

use tresor_coordinator_state::State;
use tresor_coordinator_state::command::Work;
use tresor_coordinator_state::rows::JobState;
use tresor_coordinator_state::work::InstantRestoreJob;
use tresor_vocabulary::ids::{JobId, PointId, WorkerId};

use super::presence::Presence;

/// The status of a detached process's job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DetachedJobStatus {
    /// The job is queued for its next attempt, or running.
    GoesOn,
    /// The job has ended, so the process is not needed.
    Ended,
    /// ◆ The job is not in the log, or has failed. A VM may still run on the process, so the process ends only when no client is connected.
    Unknown,
}

/// The status of the job for which a process reads `point`. A log that lost its tail reuses job ids, so the point must match too.
pub fn standing(state: &State, job: JobId, point: PointId) -> DetachedJobStatus {
    let row = state.jobs().get(&job);
    let row = row.filter(|row| row.spec.work.is_detached() && row.spec.work.point() == Some(point));
    match row.map(|row| row.state) {
        Some(JobState::Queued { .. } | JobState::Leased) => DetachedJobStatus::GoesOn,
        Some(JobState::Done { .. } | JobState::Cancelled) => DetachedJobStatus::Ended,
        Some(JobState::Failed) | None => DetachedJobStatus::Unknown,
    }
}

/// The worker that must end a job that was cancelled between attempts: it is online, and a VM may still run on the point.
/// With None, a second cancellation ends the job.
///
/// ◆ Without the job, nothing copies the data that the VM's disks still lack.
pub fn who_ends(state: &State, presence: &Presence, job: JobId, now_ms: u64) -> Option<WorkerId> {
    let row = state.jobs().get(&job)?;
    let waits = matches!(row.state, JobState::Queued { .. }) && row.cancel_requested;
    let host = match &row.spec.work {
        Work::StartMachine(InstantRestoreJob { host, .. }) => host,
        Work::Site(job) if row.spec.work.outlives_attempts() => &job.host,
        _ => return None,
    };
    let worker = state.worker_named(host)?;
    let gets_leases = state
        .workers()
        .get(&worker)
        .is_some_and(|worker| !worker.drained && worker.facts.jobs);
    // The worker of a single-command node exits with the command.
    let is_there = !presence.is_of_one_command() && presence.is_present(state, worker, now_ms);
    (waits && gets_leases && is_there).then_some(worker)
}
