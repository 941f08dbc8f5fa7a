//! Chooses the workers that read ranges of large disks for another worker's backup.

use tresor_coordinator_state::State;
use tresor_coordinator_state::rows::{Job, Worker};
use tresor_vocabulary::ids::{JobId, WorkerId};

use super::{unfit_for_work, unfit_now};
use crate::presence::Presence;

/// Maximum extra workers that read for one backup. With more, the store is the bottleneck.
const HELPERS_MAX: usize = 7;

/// Whether a worker could read disks for another worker's job, regardless of load. Only the worker that began a VM's backup reads it.
pub fn can_help(state: &State, presence: &Presence, id: WorkerId, worker: &Worker, job: &Job) -> bool {
    // A helper writes to the store itself, and nothing checks its packs.
    let has_source = state.is_source(id) || job.running().is_some_and(|attempt| state.is_source(attempt.worker));
    !worker.removed
        && !has_source
        && !reads_machines(state, job)
        && unfit_for_work(state, presence, id, worker, job).is_none()
}

fn reads_machines(state: &State, job: &Job) -> bool {
    job.spec.work.items().iter().any(|item| state.machines().contains(item))
}

/// Other workers that could read a job's disks, the least busy first. They serve peers, reach the disks and the store, and have a free permit.
pub fn helpers(state: &State, presence: &Presence, of: WorkerId, job: JobId, now_ms: u64) -> Vec<WorkerId> {
    let Some(job) = state.jobs().get(&job).filter(|job| !reads_machines(state, job)) else {
        return Vec::new();
    };
    let is_fit = |(id, worker): &(&WorkerId, &Worker)| {
        **id != of
            && !worker.facts.serves.is_empty()
            && can_help(state, presence, **id, worker, job)
            && unfit_now(state, presence, **id, worker, now_ms).is_none()
            && state.running_on(**id).permits < u64::from(worker.facts.permits)
            && !presence.health.is_faulty(state, **id, now_ms)
    };
    let fit = state.workers().iter().filter(is_fit);
    let mut fit: Vec<(usize, WorkerId)> = fit.map(|(id, _)| (state.leases_of(*id).count(), *id)).collect();
    fit.sort_unstable();
    fit.truncate(HELPERS_MAX);
    fit.into_iter().map(|(_, id)| id).collect()
}
