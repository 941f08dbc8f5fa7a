//! Frees a worker's permit from a job that waits for its store, if a restore from another vault needs that permit. Pure.
//!
//! The stopped attempt counts as failed, and is retried as after an outage. It resumes, so little work is lost.

use std::collections::BTreeMap;

use tresor_coordinator_state::State;
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::queue::JobLocation;
use tresor_vocabulary::ids::{Epoch, JobId, VaultId, WorkerId};

use super::presence::Presence;

/// A job has stalled if it repeats failed requests, and has made no progress for so many milliseconds.
pub(crate) const STALLED_MS: u64 = 8000;
/// How long a vault counts as stalled afterwards, in milliseconds.
const REMEMBERED_MS: u64 = 60_000;

/// When a job in each vault was last seen stalled, by the monotonic clock.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct StalledVaults(BTreeMap<VaultId, u64>);

impl StalledVaults {
    /// The restores of such a vault go after those of others.
    pub(crate) fn has(&self, vault: VaultId, now_ms: u64) -> bool {
        self.0.get(&vault).is_some_and(|at| now_ms < at + REMEMBERED_MS)
    }
}

/// Notes a worker's stalled jobs after its heartbeat. Returns the attempt that it must stop, if there is one.
pub fn yielding_attempt(
    state: &State,
    presence: &mut Presence,
    id: WorkerId,
    (now, now_ms): (Time, u64),
) -> Option<(JobId, Epoch)> {
    let stalled = state.leases_of(id).filter(|job| presence.has_stalled(*job, now_ms));
    let stalled = stalled.filter_map(|job| Some((job, state.jobs().get(&job)?)));
    let stalled = Vec::from_iter(stalled.filter(|(_, job)| !job.spec.work.is_detached()));
    let vaults = stalled.iter().map(|(_, job)| (job.spec.vault, now_ms));
    presence.stalled.0.extend(vaults);

    let (job, row) = stalled.into_iter().min_by_key(|(_, job)| job.spec.urgency())?;
    let worker = state.workers().get(&id).filter(|worker| !worker.drained)?;
    let is_full = state.permits_taken(id, presence.is_of_home()) >= u64::from(worker.facts.permits)
        || presence.without_permit.contains(&id);
    let place = JobLocation::Worker(worker.name.clone());
    let is_needed = state.waiting_at(&place).any(|(class, mut line)| {
        let can_begin = !presence.stalled.has(class.vault, now_ms) && !presence.lacks_key(state, class.vault);
        let is_due = line.next().is_some_and(|(not_before, _)| not_before <= now);
        class.urgency.0.is_awaited && !class.is_detached && can_begin && is_due
    });
    (is_full && is_needed).then_some((job, row.running()?.epoch))
}

#[cfg(test)]
mod tests;
