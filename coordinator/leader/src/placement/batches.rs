//! Decides which workers may run the batches of a divided job.

use tresor_coordinator_state::State;
use tresor_coordinator_state::divisions::HELPERS_MAX;
use tresor_coordinator_state::limits::LimitSubject;
use tresor_coordinator_state::rows::Worker;
use tresor_vocabulary::ids::{JobId, VaultId, WorkerId};

use super::{Unfit, distance, unfit_for_work, unfit_now};
use crate::presence::Presence;

/// Why a worker may not help with a job, regardless of load.
pub(super) fn unfit_for_batch(
    state: &State,
    presence: &Presence,
    id: WorkerId,
    worker: &Worker,
    of: JobId,
) -> Option<Unfit> {
    let Some(job) = state.jobs().get(&of) else {
        return Some(Unfit::Elsewhere);
    };
    // Workers of earlier versions report no host.
    if state.worker_host(id).is_none() {
        return Some(Unfit::Old);
    }
    // A helper that is further from the store than the job's worker would cause egress fees, or need a relay.
    let owner = job
        .attempts
        .last()
        .and_then(|attempt| state.workers().get(&attempt.worker));
    let is_further = owner.is_some_and(|owner| distance(state, worker, job) > distance(state, owner, job));
    let is_owner = job.running().is_some_and(|attempt| attempt.worker == id);
    if is_further || is_owner || is_limited(state, of) || state.has_failed_batch(of, id) {
        return Some(Unfit::Elsewhere);
    }
    unfit_for_work(state, presence, id, worker, job)
}

/// A worker runs one batch at a time, and only on a permit that no other job uses.
pub(super) fn has_room(state: &State, id: WorkerId, worker: &Worker) -> bool {
    let running = state.running_on(id);
    running.batches == 0 && running.permits < u64::from(worker.facts.permits)
}

/// Batches take at most half of a vault's default concurrency, so that backups and restores need not wait for them.
pub(super) fn vault_has_room(state: &State, vault: VaultId) -> bool {
    state.batches_running_in(vault) < HELPERS_MAX as u64
}

/// Whether a job has a limit of its own. It then gets no help, because one worker alone can keep that limit.
pub fn is_limited(state: &State, job: JobId) -> bool {
    state.limits().contains(&LimitSubject::Job(job))
}

/// How many workers may help with a job, now or when they have a free permit.
pub fn helpers(state: &State, presence: &Presence, job: JobId, now_ms: u64) -> usize {
    let fit = state.workers().iter().filter(|(id, row)| {
        !row.removed
            && unfit_now(state, presence, **id, row, now_ms).is_none_or(|unfit| unfit == Unfit::Busy)
            && unfit_for_batch(state, presence, **id, row, job).is_none()
    });
    fit.take(HELPERS_MAX).count()
}
