//! Decides when a worker leaves a job to another one.
//!
//! A broken worker fails fast, so it is always free and always asks first. Without these rules it would use up every job's attempts.

use tresor_coordinator_schedule::retry_at;
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{SweepPart, Work};
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::rows::{Job, JobState, Worker};
use tresor_coordinator_state::work::SweepJob;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{JobId, WorkerId};

use super::{Unfit, distance, unfit_for_work, unfit_now_for};
use crate::presence::Presence;

/// How long a job waits for a free worker that is nearer to its store, or that has not lost it. Milliseconds.
const PREFERENCE_MS: i64 = 120_000;
/// How long a retry waits for a worker on which the job has not failed. That worker may be blocked by a limit or a long job.
pub(crate) const RETRY_ELSEWHERE_MS: i64 = 3600 * 1000;
/// How long a mark job waits for a busy worker that has its recipes.
const CACHE_HOLDER_MS: i64 = 1800 * 1000;
/// A store counts as short of space for so long after it has refused a write.
const REFUSAL_MS: u64 = 3600 * 1000;
/// The first so many eligible workers hold the caches. That bounds the cost of each decision.
const CACHE_HOLDERS_MAX: usize = 64;

/// Whether to leave a job to another worker: it has failed on this one, or an eligible worker is nearer to its store or has its recipes.
pub(super) fn should_go_elsewhere(
    state: &State,
    presence: &Presence,
    id: WorkerId,
    job_id: JobId,
    job: &Job,
    now: Time,
    now_ms: u64,
) -> bool {
    let JobState::Queued { not_before } = job.state else {
        return false;
    };
    if is_left_to_cache_holder(state, presence, id, job, now.since(not_before), now_ms) {
        return true;
    }
    let (waited, others) = (now.since(not_before), || {
        // A faulty worker may leave the job to this one, so this one must not wait for it.
        other_workers(state, presence, id, job, now_ms).filter(|other| !other.is_faulty)
    });
    let prefers_another = retry_prefers_another(job_id, job);
    if prefers_another
        && has_failed_on(id, job)
        && waited < RETRY_ELSEWHERE_MS
        && others().any(|other| !has_failed_on(other.id, job))
    {
        return true;
    }
    let ran_here = prefers_another && job.attempts.last().is_some_and(|last| last.worker == id);
    let row = state.workers().get(&id);
    let ours = row.map_or((false, false), |row| distance(state, row, job));
    if !ran_here && ours == (false, false) || waited >= PREFERENCE_MS {
        return false;
    }
    others().any(|other| !other.is_busy && (ran_here || distance(state, other.row, job) < ours))
}

/// Whether a mark job waits for another worker, which has its recipes in its metadata cache.
///
/// Rendezvous hashing gives each share of a vault the same worker every day, with no record in the log. A new worker moves few shares.
fn is_left_to_cache_holder(
    state: &State,
    presence: &Presence,
    id: WorkerId,
    job: &Job,
    waited: i64,
    now_ms: u64,
) -> bool {
    let share = match job.spec.work {
        Work::Sweep(SweepJob {
            part: SweepPart::Mark { number },
            ..
        }) => number,
        Work::Sweep(SweepJob {
            part: SweepPart::Alone, ..
        }) => 0,
        _ => return false,
    };
    // Only a scheduled run has a low priority.
    if job.spec.priority >= 0 || !job.attempts.is_empty() || waited >= CACHE_HOLDER_MS {
        return false;
    }
    // `--now` waits for the current run. An operator needs it after `--forget`, or when space is short.
    let vault = job.spec.vault;
    let has_forgotten = state.forgotten().values().any(|purge| purge.vault == vault);
    if has_forgotten || presence.rooms.is_short(vault, now_ms.saturating_sub(REFUSAL_MS)) {
        return false;
    }
    let is_lasting = |(other, row): &(&WorkerId, &Worker)| {
        !row.removed && !row.drained && row.facts.jobs && unfit_for_work(state, presence, **other, row, job).is_none()
    };
    let weight = |(other, _): &(&WorkerId, &Worker)| {
        let parts = [&vault.0[..], &share.to_le_bytes(), &other.0.to_le_bytes()];
        *blake3::hash(&parts.concat()).as_bytes()
    };
    let candidates = state.workers().iter().filter(is_lasting).take(CACHE_HOLDERS_MAX);
    let Some((holder, row)) = candidates.max_by_key(weight).filter(|(holder, _)| **holder != id) else {
        return false;
    };
    let is_healthy = !presence.health.is_faulty(state, *holder, now_ms) && !presence.health.is_failing(*holder, now_ms);
    is_healthy
        && match unfit_now_for(state, presence, *holder, row, job, now_ms) {
            None => waited < PREFERENCE_MS,
            Some(Unfit::Busy) => true,
            Some(_) => false,
        }
}

/// Whether a worker has a fault, and a healthy one could run the job. So a fault that all eligible workers share pauses none.
pub(super) fn yields_to_healthy(state: &State, presence: &Presence, id: WorkerId, job: &Job, now_ms: u64) -> bool {
    let healthy = || other_workers(state, presence, id, job, now_ms).filter(|other| !other.is_faulty);
    if presence.health.is_paused(state, id, now_ms) {
        return healthy().next().is_some();
    }
    // The result of an idle worker shows who has the fault. Waiting for that worker delays nothing.
    presence.health.is_failing(id, now_ms) && healthy().any(|other| !other.is_busy)
}

/// Another worker that could run a job, now or when it has a free permit.
struct Candidate<'s> {
    id: WorkerId,
    row: &'s Worker,
    is_busy: bool,
    /// It has a fault, or may have one.
    is_faulty: bool,
}

fn other_workers<'s>(
    state: &'s State,
    presence: &'s Presence,
    except: WorkerId,
    job: &'s Job,
    now_ms: u64,
) -> impl Iterator<Item = Candidate<'s>> {
    let others = state
        .workers()
        .iter()
        .filter(move |(id, row)| **id != except && !row.removed);
    others.filter_map(move |(id, row)| {
        let is_busy = match unfit_now_for(state, presence, *id, row, job, now_ms) {
            None => false,
            Some(Unfit::Busy) => true,
            Some(_) => return None,
        };
        let is_fit = unfit_for_work(state, presence, *id, row, job).is_none();
        is_fit.then(|| Candidate {
            id: *id,
            row,
            is_busy,
            is_faulty: presence.health.is_faulty(state, *id, now_ms) || presence.health.is_failing(*id, now_ms),
        })
    })
}

/// Whether a job's last failure is one that another worker may avoid.
fn retry_prefers_another(job_id: JobId, job: &Job) -> bool {
    let last = job.attempts.last();
    let Some((ended, failure)) = last.and_then(|last| last.ended.zip(last.failure.as_ref())) else {
        return false;
    };
    let seed = job_id.0.to_be_bytes();
    let retry = || retry_at(job.attempts_made, ended.timestamp(), failure.kind, &seed);
    failure.kind == Kind::Lost || retry().is_some_and(|retry| retry.elsewhere)
}

/// Whether a worker has reported a failure of the job. A lost lease does not count: that worker has most likely restarted.
fn has_failed_on(worker: WorkerId, job: &Job) -> bool {
    let own = job.attempts.iter().filter(|attempt| attempt.worker == worker);
    own.filter_map(|attempt| attempt.failure.as_ref())
        .any(|failure| failure.kind != Kind::Lost)
}
