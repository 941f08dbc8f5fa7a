//! Decides when a failed attempt is tried again.

use tresor_vocabulary::failure;
use tresor_vocabulary::ids::JobId;

use crate::schedule;
use crate::state::State;
use crate::state::command::{StoreTask, Work};
use crate::state::entry::Time;
use crate::state::rows::Job;
use crate::state::work::StoreJob;

/// The most attempts that count of a job that is done apart: fewer than end one after failures that may pass.
const APART_ATTEMPTS: u32 = 3;

/// How many attempts count against another one.
///
/// ◆ A machine may run on a job that is done apart. So that goes on after any number of restarts of its worker, and for as long as its store is away. Only attempts count
/// that failed in the same way, one after the other.
fn attempts(job: &Job, kind: failure::Kind) -> u32 {
    if !job.spec.work.is_apart() {
        return job.attempts_made;
    }
    let failures = job.attempts.iter().rev().filter_map(|attempt| attempt.failure.as_ref());
    let alike = failures.take_while(|failure| failure.kind == kind).count();
    u32::try_from(alike + 1).map_or(APART_ATTEMPTS, |alike| alike.min(APART_ATTEMPTS))
}

/// When the job is tried again if its running attempt fails now; none: it has failed for good.
///
/// The job's number is the seed, so that a new leader says the same.
pub fn retry_at(state: &State, job: JobId, kind: failure::Kind, now: Time) -> Option<Time> {
    let row = state.jobs().get(&job)?;
    // The node gives the next revision of a vault's keys to one attempt, and forgets it. Whoever made it hears of the failure.
    if matches!(row.spec.work, Work::Keys(_)) {
        return None;
    }
    // Somebody waits for a check, and asks again. A cycle in a full store has deleted what it can, and has to end before another one can find more.
    let is_check = matches!(
        row.spec.work,
        Work::Store(StoreJob {
            task: StoreTask::Check,
            ..
        })
    ) && kind != failure::Kind::Lost;
    if is_check || matches!(row.spec.work, Work::Sweep(_)) && kind == failure::Kind::Full {
        return None;
    }
    let made = match row.spec.work {
        // A store is filled, or emptied, for as long as that takes.
        // A full one gets a new job, as soon as a list lets something go.
        Work::Store(StoreJob {
            task: StoreTask::Copy, ..
        }) if kind == failure::Kind::Full => return None,
        Work::Store(StoreJob {
            task: StoreTask::Copy | StoreTask::Empty,
            ..
        }) => 1,
        _ => attempts(row, kind),
    };
    schedule::retry_at(made, now.timestamp(), kind, &job.0.to_be_bytes()).map(|retry| retry.at.into())
}

/// When the job is tried again after its worker said why it failed. `of_machine`: for something on the worker's machine, and not in the vault or its store.
///
/// A restore whose target is wrong (no such folder, no room, not permitted, in use) has failed for good: it can be made on that machine alone, and somebody waits who
/// can mend it. To come back by itself would be dangerous, too: the machine whose disk it is may have been mended otherwise by then.
pub fn retry_reported(state: &State, job: JobId, kind: failure::Kind, of_machine: bool, now: Time) -> Option<Time> {
    let is_restore = state.jobs().get(&job)?.spec.work.restore().is_some();
    let is_of_target = match kind {
        failure::Kind::Missing
        | failure::Kind::Denied
        | failure::Kind::Full
        | failure::Kind::Fenced
        | failure::Kind::Unsupported => of_machine,
        // These problems may pass by themselves, or another attempt may avoid them.
        failure::Kind::Retry
        | failure::Kind::Corrupt
        | failure::Kind::Bug
        | failure::Kind::Lost
        | failure::Kind::Invalid
        | failure::Kind::Cancelled => false,
    };
    if is_restore && is_of_target {
        return None;
    }
    retry_at(state, job, kind, now)
}
