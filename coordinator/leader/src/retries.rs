//! Decides when a failed attempt is tried again.

use tresor_coordinator_schedule as schedule;
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{StoreTask, Work};
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::rows::Job;
use tresor_coordinator_state::work::StoreJob;
use tresor_proto::site::SiteOperation;
use tresor_proto::stored_texts::RestoreFormat;
use tresor_vocabulary::failure;
use tresor_vocabulary::ids::JobId;
use tresor_vocabulary::rule::{Rule, holds};

/// Cap on the counted attempts of a detached job. It is below the number at which transient failures become final.
const APART_ATTEMPTS: u32 = 3;

/// The number of attempts that count towards the retry limit.
///
/// ◆ A VM may run on a detached job. So the job survives any number of worker restarts, and a store outage of any length.
/// Only consecutive failures of the same kind count.
fn attempts(job: &Job, kind: failure::Kind) -> u32 {
    if !job.spec.work.is_detached() {
        return job.attempts_made;
    }
    let failures = job.attempts.iter().rev().filter_map(|attempt| attempt.failure.as_ref());
    let alike = failures.take_while(|failure| failure.kind == kind).count();
    u32::try_from(alike + 1).map_or(APART_ATTEMPTS, |alike| alike.min(APART_ATTEMPTS))
}

/// When to retry a job whose running attempt fails now. None if the failure is final.
/// The job id seeds the jitter, so that a new leader computes the same time.
pub fn retry_at(state: &State, job: JobId, kind: failure::Kind, now: Time) -> Option<Time> {
    let row = state.jobs().get(&job)?;
    // The divided job runs a failed batch itself.
    if row.spec.work.batch().is_some() {
        return None;
    }
    // The attempt may lack a secret or generation that is newer than its lease.
    let keys = state.vault_keys().get(&row.spec.vault).zip(row.running());
    let is_overtaken = kind == failure::Kind::Denied
        && keys.is_some_and(|(keys, attempt)| !keys.is_listed || keys.changed > attempt.session.0)
        && row.spec.work != Work::Claim;
    let kind = if is_overtaken { failure::Kind::Retry } else { kind };
    // The RPO grows while a copy job waits, so the link is tried often.
    if row.copies_to().is_some() && kind == failure::Kind::Retry && state.recovery_plan(row.spec.vault).is_some() {
        return Some(now.plus(10_000));
    }
    // The next tick replaces a failed one.
    if state.replicates(job).is_some() {
        return None;
    }
    if let Some(work) = row.spec.work.site() {
        let is_transient = matches!(kind, failure::Kind::Lost | failure::Kind::Retry);
        match work.operation() {
            SiteOperation::Start { .. } if is_transient => {}
            // ◆ A hook may have had its effect before its worker was lost.
            SiteOperation::Hook {
                is_repeatable: false, ..
            } if holds(Rule::Once) => return None,
            // Only the jobs of runs have a timeout. The leader queues the others anew.
            _ => {
                return (is_transient && work.timeout > 0 && row.attempts_made < APART_ATTEMPTS)
                    .then_some(now.plus(1000));
            }
        }
    }

    // The node hands the next key revision to one attempt and then forgets it. The requester gets the failure.
    if matches!(row.spec.work, Work::Keys(_)) {
        return None;
    }
    // The leader queues a round anew, and a caller waits for the other tasks.
    if matches!(row.spec.work, Work::Locks(_)) && kind != failure::Kind::Lost {
        return None;
    }
    // An offer ends with its command.
    if matches!(row.spec.work, Work::Offered(_)) {
        return None;
    }
    // A drill is bound to its worker. The schedule queues a new one, which may go elsewhere.
    if matches!(row.spec.work, Work::Drill(_)) {
        return None;
    }
    // The caller waits for a check and can ask again. Garbage collection in a full store has deleted what it can,
    // and must end before a new run can find more.
    let is_check = matches!(
        row.spec.work,
        Work::Store(StoreJob {
            task: StoreTask::Check | StoreTask::FullCheck,
            ..
        })
    ) && kind != failure::Kind::Lost;
    if is_check || matches!(row.spec.work, Work::Sweep(_)) && kind == failure::Kind::Full {
        return None;
    }
    let made = match row.spec.work {
        // Copying to a store, or emptying it, is retried without limit. A full store gets a new job once a pack list allows deletions.
        Work::Store(StoreJob {
            task: StoreTask::Copy, ..
        }) if kind == failure::Kind::Full => return None,
        Work::Store(StoreJob {
            task: StoreTask::Copy | StoreTask::Empty,
            ..
        }) => 1,
        _ => attempts(row, kind).saturating_sub(state.division(job).map_or(0, |row| row.excused_attempts)),
    };
    schedule::retry_at(made, now.timestamp(), kind, &job.0.to_be_bytes()).map(|retry| retry.at.into())
}

/// When to retry a job after its worker reported a failure. `of_machine` means that the cause is on the host, not in the vault or store.
///
/// A restore with a bad target (missing directory, no space, no permission, in use) fails for good. Only that host can run it, and the
/// waiting user can fix the target. An automatic retry is also dangerous: the disk's VM may have been repaired another way by then.
pub fn retry_reported(state: &State, job: JobId, kind: failure::Kind, of_machine: bool, now: Time) -> Option<Time> {
    let restore = state.jobs().get(&job)?.spec.work.restore();
    // ◆ This restore has written its disks, and the user may be repairing them.
    let allows_damage = restore.is_some_and(|(_, _, target)| RestoreFormat::of(&target.format).allows_damage);
    if allows_damage && kind == failure::Kind::Corrupt {
        return None;
    }
    let is_of_target = match kind {
        failure::Kind::Missing
        | failure::Kind::Denied
        | failure::Kind::Full
        | failure::Kind::Fenced
        | failure::Kind::Unsupported => of_machine,
        // These failures may be transient, or another attempt may avoid them.
        failure::Kind::Retry
        | failure::Kind::Corrupt
        | failure::Kind::Bug
        | failure::Kind::Lost
        | failure::Kind::Invalid
        | failure::Kind::Cancelled => false,
    };
    if restore.is_some() && is_of_target {
        return None;
    }
    retry_at(state, job, kind, now)
}
