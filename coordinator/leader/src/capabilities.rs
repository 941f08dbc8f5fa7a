//! Gates features that older versions lack. The cluster starts using a feature only when all nodes support it.
//! From then on, workers without it get neither leases nor index slots.

use std::collections::BTreeSet;

use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{JobSpec, StoreTask, Work};
use tresor_coordinator_state::work::CopyPurpose;
use tresor_proto::protocol_level::INTEGRITY;
use tresor_vocabulary::ids::WorkerId;
use tresor_vocabulary::rule::{Rule, holds};

use super::presence::Presence;

#[doc(hidden)]
pub use crate::released::capabilities::*;

/// The features that a node supports, or must support.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Capabilities {
    /// Pack lists. ◆ An index without this feature returns packs that are about to be deleted.
    pub lists: bool,
    /// Vaults with several stores. ◆ A worker that knows only one store reports a point as complete although other stores lack data.
    pub stores: bool,
    /// Key changes, key managers and object locks. ◆ An older worker would use a revoked key, or put unlocked packs.
    pub keys: bool,
}

impl Capabilities {
    /// The features of this version.
    pub const ALL: Self = Self {
        lists: true,
        stores: true,
        keys: true,
    };
    /// Required for garbage collection.
    pub const FOR_LISTS: Self = Self {
        lists: true,
        stores: false,
        keys: false,
    };
    /// Required for vaults with several stores.
    pub const FOR_STORES: Self = Self {
        lists: false,
        stores: true,
        keys: false,
    };

    /// The features that this cluster already uses.
    pub fn used(state: &State) -> Self {
        Self {
            lists: state.knows_lists(),
            stores: !state.stores().is_empty(),
            keys: !state.vault_keys().is_empty() || state.has_locks() && holds(Rule::LockWorkers),
        }
    }

    pub fn covers(self, needed: Self) -> bool {
        (self.lists || !needed.lists) && (self.stores || !needed.stores) && (self.keys || !needed.keys)
    }
}

/// Names of the coordinators and workers that lack a needed feature, or have not reported it yet.
///
/// An offline worker without index slots or leases is left out: it gets nothing when it returns.
pub fn unready(state: &State, presence: &Presence, needed: Capabilities, now_ms: u64) -> Vec<String> {
    let coordinators = presence.behind(needed).map(|id| match state.members().get(&id) {
        Some(member) => member.name.clone(),
        None => id.to_string(),
    });
    let owners: BTreeSet<WorkerId> = state.slots().values().map(|slot| slot.worker).collect();
    let workers = state.workers().iter().filter(|(id, row)| {
        let takes_part = || {
            let has_leases = state.leases_of(**id).next().is_some();
            owners.contains(*id) || has_leases || presence.is_present(state, **id, now_ms)
        };
        !row.removed && !presence.skills_of(state, **id).covers(needed) && takes_part()
    });
    coordinators.chain(workers.map(|(_, row)| row.name.clone())).collect()
}

/// Whether a job needs a higher protocol level than the worker has. Until the first worker is upgraded, the released rules apply.
pub(crate) fn is_too_old(state: &State, worker: WorkerId, job: &JobSpec) -> bool {
    let needs_integrity = match &job.work {
        // ◆ An older worker would leave the spare of a removed key behind.
        Work::Keys(_) => true,
        Work::Store(work) if work.task == StoreTask::Copy => state.old_keys_since(job.vault, work.store).is_some(),
        // ◆ It would give a copy up without reading the survivor.
        Work::Store(work) => matches!(work.task, StoreTask::FullCheck | StoreTask::Empty),
        Work::BackupCopy(copy) => copy.purpose == CopyPurpose::Move,
        // ◆ It would delete the packs that an upgraded worker has kept, because their moved data are damaged.
        Work::Sweep(_) => state.has_lost_data(job.vault),
        _ => false,
    };
    needs_integrity && state.protocol_level(worker) < INTEGRITY && state.any_worker_reaches(INTEGRITY)
}
