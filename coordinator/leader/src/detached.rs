//! Jobs that workers do apart: what becomes of a process whose worker has no lease for it.

use tresor_vocabulary::ids::{JobId, PointId, WorkerId};

use super::presence::Presence;
use crate::state::State;
use crate::state::command::Work;
use crate::state::rows::JobState;
use crate::state::work::InstantRestoreJob;

/// How the job of a process stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// It waits for its next attempt, or has begun it.
    GoesOn,
    /// It is over, and nobody needs the process.
    Ended,
    /// ◆ The log does not know it, or it has failed. A machine may still run on the process, so that ends only when nobody is connected to it.
    Unknown,
}

/// How the job stands for which a process reads a point. A log that lost its newest entries gives a job's number again, and the process may be of the lost one.
pub fn standing(state: &State, job: JobId, point: PointId) -> Standing {
    let row = state.jobs().get(&job);
    let row = row.filter(|row| row.spec.work.is_apart() && row.spec.work.point() == Some(point));
    match row.map(|row| row.state) {
        Some(JobState::Queued { .. } | JobState::Leased) => Standing::GoesOn,
        Some(JobState::Done { .. } | JobState::Cancelled) => Standing::Ended,
        Some(JobState::Failed) | None => Standing::Unknown,
    }
}

/// The worker that ends a cancelled job between two of its attempts, because it is there and a machine may run on the point. None: whoever cancels the job again ends it.
///
/// ◆ Without the job, nobody moves the data that the machine's disks still lack.
pub fn who_ends(state: &State, presence: &Presence, job: JobId, now_ms: u64) -> Option<WorkerId> {
    let row = state.jobs().get(&job)?;
    let waits = matches!(row.state, JobState::Queued { .. }) && row.cancel_requested;
    let Work::StartMachine(InstantRestoreJob { host, .. }) = &row.spec.work else {
        return None;
    };
    let worker = state.worker_named(host)?;
    let gets_leases = state
        .workers()
        .get(&worker)
        .is_some_and(|worker| !worker.drained && worker.facts.jobs);
    // The worker of one command is gone with it.
    let is_there = !presence.is_of_one_command() && presence.is_present(state, worker, now_ms);
    (waits && gets_leases && is_there).then_some(worker)
}
