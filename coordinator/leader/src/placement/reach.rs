//! Decides whether a worker reaches the stores that a job needs.

use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{StoreRequirement, StoreTask, Work};
use tresor_coordinator_state::rows::{Job, Worker};
use tresor_coordinator_state::stores::Stores;
use tresor_coordinator_state::trust::Distrust;
use tresor_coordinator_state::work::StoreJob;
use tresor_vocabulary::ids::VaultId;

use super::Unfit;
use crate::relays::are_relayed;

/// Why a worker cannot work in a vault. None if it reaches one of the vault's stores, itself or through gateways.
pub fn unreached_store(state: &State, worker: &Worker, vault: VaultId) -> Option<Unfit> {
    match state.trust_of(worker) {
        trust if !trust.covers(vault) => Some(Unfit::Distrusted(Distrust::Vault)),
        trust if trust.is_source => None,
        _ => unreached_all(worker, state.urls_of(vault)),
    }
}

/// Names the first of `urls` if the worker reaches none of them.
fn unreached_all<'u>(worker: &Worker, urls: impl IntoIterator<Item = &'u str>) -> Option<Unfit> {
    let mut first = None;
    for url in urls {
        if reaches_store(worker, url) {
            return None;
        }
        first = first.or(Some(url));
    }
    first.map(|url| Unfit::Store(url.to_owned()))
}

/// Why a worker does not reach the stores that a job needs. A backup needs a writable store, and a copy needs its target and a source.
pub(super) fn unreached_for(state: &State, worker: &Worker, job: &Job) -> Option<Unfit> {
    let vault = job.spec.vault;
    let Some(row) = state
        .stores()
        .get(&vault)
        .filter(|_| state.trust_of(worker).opens(vault))
    else {
        return unreached_store(state, worker, vault);
    };
    let url = |number: &u16| row.stores.get(number).map(|store| store.url.as_str());
    match job.spec.work.reach() {
        StoreRequirement::One(store, _) => unreached_all(worker, url(&store)).or_else(|| {
            let beyond = unreached_all(worker, sources(row, job));
            beyond.filter(|_| !are_relayed(state, vault, sources(row, job)))
        }),
        StoreRequirement::Versions(store) => unreached_all(worker, url(&store)),
        StoreRequirement::Any => unreached_store(state, worker, vault),
        StoreRequirement::Written => unreached_all(worker, row.writing().iter().filter_map(url)),
        StoreRequirement::Main => unreached_all(worker, url(&row.main)),
    }
}

/// The source stores of a copy job. Empty for other jobs.
fn sources<'s>(row: &'s Stores, job: &Job) -> impl Iterator<Item = &'s str> {
    let to = match job.spec.work {
        Work::Store(StoreJob {
            store,
            task: StoreTask::Copy,
        }) => Some(store),
        _ => None,
    };
    let others = row
        .stores
        .iter()
        .filter(move |(number, _)| to.is_some_and(|to| to != **number));
    others.map(|(_, store)| store.url.as_str())
}

/// Ranks a worker for a store job; lower is better. Reaching both sides of a copy avoids a relay, and the store's region cuts latency.
pub(super) fn distance(state: &State, worker: &Worker, job: &Job) -> (bool, bool) {
    let (row, Work::Store(StoreJob { store, .. })) = (state.stores().get(&job.spec.vault), &job.spec.work) else {
        return (false, false);
    };
    let needs_relay = row.is_some_and(|row| unreached_all(worker, sources(row, job)).is_some());
    let region = row.and_then(|row| row.stores.get(store)).map(|store| &store.region);
    let is_elsewhere = region.is_some_and(|region| !region.is_empty() && *region != worker.facts.region);
    (needs_relay, is_elsewhere)
}

/// Whether a worker says that it reaches a store.
pub fn reaches_store(worker: &Worker, url: &str) -> bool {
    let stores = &worker.facts.stores;
    stores.is_empty() || stores.iter().any(|prefix| url.starts_with(prefix))
}

/// Whether a worker opens a vault's store itself: it reaches the store, and is trusted with the vault.
#[doc(hidden)]
pub fn opens_store(state: &State, worker: &Worker, vault: VaultId, url: &str) -> bool {
    reaches_store(worker, url) && state.trust_of(worker).opens(vault)
}
