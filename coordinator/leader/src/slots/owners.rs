//! Chooses which workers own index slots. Every backup calls all owners, so the leader uses only as many as the index needs.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use tresor_coordinator_state::State;
use tresor_coordinator_state::rows::Worker;
use tresor_vocabulary::ids::WorkerId;

use super::{Liveness, Server};

/// The fewest owners. The loss of one then affects a quarter of the lookups.
const OWNERS_MIN: u64 = 4;
/// Stored bytes per owner. At the usual compression they take 6 GB of its disk and 170 MB of its memory.
pub(super) const BYTES_PER_OWNER: u64 = 1 << 40;
/// Workers per owner, which bounds the rate of lookups at each.
const WORKERS_PER_OWNER: u64 = 100;

/// The bytes in all vaults. Garbage collection counts them. Before its first run, they are all bytes that were uploaded.
fn stored_bytes(state: &State) -> u64 {
    let sizes = state.vaults().iter().map(|(id, vault)| {
        let listed = state.sweeps().get(id).and_then(|sweep| sweep.list.as_ref());
        listed.map_or(vault.bytes_stored, |list| list.said.stored)
    });
    sizes.fold(0, u64::saturating_add)
}

pub(super) fn owners_needed(stored_bytes: u64, workers: u64) -> usize {
    let needed = OWNERS_MIN
        .max(stored_bytes.div_ceil(BYTES_PER_OWNER))
        .max(workers.div_ceil(WORKERS_PER_OWNER));
    usize::try_from(needed).unwrap_or(usize::MAX)
}

/// The order in which workers become owners. The least goes first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// It is offline, and has no slots to keep.
    is_absent: bool,
    /// A worker without jobs exists only for the index.
    runs_jobs: bool,
    /// Present owners stay, because each move costs a rebuild.
    slots: Reverse<usize>,
    is_ephemeral: bool,
    avoids_maintenance: bool,
    id: WorkerId,
}

/// Treats the workers that the index does not need as drained.
pub(super) fn spare_surplus(state: &State, servers: &mut BTreeMap<WorkerId, Server>) {
    let workers = state.workers().values().filter(|row| !row.removed).count();
    let needed = owners_needed(stored_bytes(state), workers as u64);
    let mut loads: BTreeMap<WorkerId, usize> = BTreeMap::new();
    for slot in state.slots().values() {
        *loads.entry(slot.worker).or_default() += 1;
    }
    let rank = |(id, row): (&WorkerId, &Worker)| {
        let server = servers
            .get(id)
            .filter(|server| server.stand != Liveness::Dead && !server.drained)?;
        let slots = loads.get(id).copied().unwrap_or(0);
        Some(Rank {
            is_absent: slots == 0 && server.stand != Liveness::Here,
            runs_jobs: row.facts.jobs,
            slots: Reverse(slots),
            is_ephemeral: state.is_ephemeral(*id),
            avoids_maintenance: !row.facts.allows_maintenance(),
            id: *id,
        })
    };
    let mut ranked: Vec<Rank> = state.workers().iter().filter_map(rank).collect();
    ranked.sort_unstable();
    let owners = ranked.iter().filter(|rank| rank.slots.0 > 0).count();
    let dedicated = ranked.iter().filter(|rank| !rank.is_absent && !rank.runs_jobs).count();
    // Up to twice the need may stay, so that a vault whose size varies moves no slots back and forth.
    let kept = owners.clamp(needed, needed.saturating_mul(2)).max(dedicated);
    for surplus in ranked.iter().skip(kept) {
        servers.entry(surplus.id).and_modify(|server| server.drained = true);
    }
}
