//! Chooses workers that relay objects. A copy job needs a relay if no worker reaches both stores.

use tresor_coordinator_state::State;
use tresor_coordinator_state::command::Work;
use tresor_coordinator_state::rows::{Job, Worker};
use tresor_vocabulary::ids::{VaultId, WorkerId};

use super::placement::{opens_store, reaches_store};
use super::presence::Presence;

/// Maximum relays offered per store. The job tries the next one if a relay does not respond.
const RELAYS_MAX: usize = 3;

fn can_relay(state: &State, worker: &Worker, vault: VaultId, url: &str) -> bool {
    !worker.removed && !worker.facts.serves.is_empty() && opens_store(state, worker, vault, url)
}

/// Whether some worker can relay one of these stores.
pub(super) fn are_relayed<'u>(state: &State, vault: VaultId, urls: impl IntoIterator<Item = &'u str>) -> bool {
    let is_relayed = |url: &str| {
        state
            .workers()
            .iter()
            .any(|(_, worker)| can_relay(state, worker, vault, url))
    };
    urls.into_iter().any(is_relayed)
}

/// Whether a worker may be asked to relay objects for a store job.
pub fn may_relay(state: &State, worker: &Worker, job: &Job) -> bool {
    let is_of_store = matches!(state.whole_job(job).spec.work, Work::Store(_));
    let row = state.stores().get(&job.spec.vault).filter(|_| is_of_store);
    row.is_some_and(|row| {
        row.stores
            .values()
            .any(|store| can_relay(state, worker, job.spec.vault, &store.url))
    })
}

/// For each store that the job's worker does not reach: its number and its relays, the least busy first.
pub fn relays(state: &State, presence: &Presence, of: WorkerId, job: &Job, now_ms: u64) -> Vec<(u16, Vec<WorkerId>)> {
    let is_of_store = matches!(state.whole_job(job).spec.work, Work::Store(_));
    let row = state.stores().get(&job.spec.vault).filter(|_| is_of_store);
    let (Some(worker), Some(row)) = (state.workers().get(&of), row) else {
        return Vec::new();
    };
    let beyond = row
        .stores
        .iter()
        .filter(|(_, store)| !reaches_store(worker, &store.url));
    let relays = beyond.map(|(number, store)| {
        let others = state.workers().iter().filter(|(id, worker)| {
            let is_here = !worker.drained && presence.is_present(state, **id, now_ms);
            is_here && can_relay(state, worker, job.spec.vault, &store.url)
        });
        let mut others: Vec<(usize, WorkerId)> = others.map(|(id, _)| (state.leases_of(*id).count(), *id)).collect();
        others.sort_unstable();
        others.truncate(RELAYS_MAX);
        (*number, others.into_iter().map(|(_, id)| id).collect::<Vec<_>>())
    });
    relays.filter(|(_, others)| !others.is_empty()).collect()
}
