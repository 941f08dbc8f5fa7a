//! Chooses the gateways through which a source worker reaches a vault. Pure.

use tresor_coordinator_state::State;
use tresor_coordinator_state::command::StoreRequirement;
use tresor_coordinator_state::rows::Worker;
use tresor_proto::protocol_level::GATEWAYS;
use tresor_vocabulary::ids::{VaultId, WorkerId};

use crate::placement::reaches_store;
use crate::presence::Presence;

/// The most gateways that a lease names.
const GATEWAYS_MAX: usize = 8;

/// Whether a worker may serve source workers in a vault.
pub fn is_gateway(state: &State, id: WorkerId, vault: VaultId) -> bool {
    let serves = |row: &Worker| !row.removed && !row.facts.serves.is_empty();
    state.workers().get(&id).is_some_and(serves) && state.trust(id).opens(vault) && state.protocol_level(id) >= GATEWAYS
}

/// The gateways that reach any of the needed stores, each with the number of those that it misses.
fn candidates(
    state: &State,
    vault: VaultId,
    needs: StoreRequirement,
) -> impl Iterator<Item = (WorkerId, &Worker, usize)> {
    let written = state
        .stores()
        .get(&vault)
        .filter(|_| needs == StoreRequirement::Written);
    let written = written.map(|row| row.writing());
    let mut stores = state.stores_of(vault);
    stores.retain(|(number, _)| written.as_ref().is_none_or(|written| written.contains(number)));
    state.workers().iter().filter_map(move |(id, row)| {
        let missed = stores.iter().filter(|(_, url)| !reaches_store(row, url)).count();
        (missed < stores.len() && is_gateway(state, *id, vault)).then_some((*id, row, missed))
    })
}

/// Whether a source worker's job would find a gateway now.
pub fn has_gateway(
    state: &State,
    presence: &Presence,
    (vault, needs): (VaultId, StoreRequirement),
    now_ms: u64,
) -> bool {
    candidates(state, vault, needs).any(|(id, ..)| presence.is_present(state, id, now_ms))
}

/// The names of the vaults in which any source worker among `workers` would wait for a gateway.
pub fn vaults_without_gateway(state: &State, presence: &Presence, workers: &[WorkerId], now_ms: u64) -> Vec<String> {
    let lacks_gateway = |vault: VaultId| {
        let mut trusts = workers.iter().map(|worker| state.trust(*worker));
        trusts.any(|trust| trust.is_source && trust.covers(vault))
            && !has_gateway(state, presence, (vault, StoreRequirement::Any), now_ms)
    };
    let vaults = state.vaults().iter().filter(|(id, _)| lacks_gateway(**id));
    vaults.map(|(_, vault)| vault.spec.name.clone()).collect()
}

/// The gateways for a job, the best first. Offline ones come last, because they may return while the job runs.
///
/// `seed` differs between jobs, and orders the equally good gateways. So they share the load.
pub fn gateways(
    state: &State,
    presence: &Presence,
    (vault, needs): (VaultId, StoreRequirement),
    seed: u64,
    now_ms: u64,
) -> Vec<WorkerId> {
    let rank = |(id, row, missed): (WorkerId, &Worker, usize)| {
        let lot = *blake3::hash(&[seed.to_le_bytes(), id.0.to_le_bytes()].concat()).as_bytes();
        let is_offline = !presence.is_present(state, id, now_ms);
        let is_faulty = presence.health.is_faulty(state, id, now_ms);
        ((is_offline, missed, is_faulty, row.drained, lot), id)
    };
    let mut ranked = Vec::from_iter(candidates(state, vault, needs).map(rank));
    ranked.sort_unstable();
    ranked.into_iter().take(GATEWAYS_MAX).map(|(_, id)| id).collect()
}
