//! Decides when the former host of a VM has confirmed its move to a source worker. Pure.
//!
//! ◆ That host knows that the VM has migrated, but not where to. So every host gets the time to report the VM, and only one may have it.
//! A VM that has only disappeared confirms nothing. A user may have deleted it, and still need its points.

use tresor_coordinator_state::State;
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::observations::Observation;
use tresor_coordinator_state::tagged::Tagged;
use tresor_coordinator_state::vm_moves::UnconfirmedMove;
use tresor_vocabulary::ids::{ItemId, WorkerId};

use super::VmCopies;
use crate::presence::Presence;

/// Three of the workers' reports about their VMs, in milliseconds.
const RIVALS_MS: i64 = 90_000;

/// The moves to a worker's host that count as confirmed now.
pub fn confirmed_migrations(
    state: &State,
    presence: &Presence,
    worker: WorkerId,
    (now, now_ms): (Time, u64),
) -> Vec<Observation> {
    let is_confirmed = |(item, moved): &(ItemId, &UnconfirmedMove)| {
        if state.worker_named(&moved.to) != Some(worker) || now.since(moved.since) < RIVALS_MS {
            return false;
        }
        let copies = VmCopies::of(state, presence, *item).copies;
        let has_left = copies.iter().any(|copy| copy.name == moved.from && copy.has_migrated());
        has_left && copies.iter().all(|copy| copy.worker == worker || copy.has_migrated())
    };
    let moves = state.unconfirmed_moves().filter(|_| presence.knows_machines(now_ms));
    moves
        .filter(is_confirmed)
        .map(|(item, moved)| Observation::Migrated(item, Tagged(moved.clone())))
        .collect()
}
