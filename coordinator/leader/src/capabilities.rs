//! What older programs do not know. The cluster begins with such a thing only when everybody knows it. From then on, workers that do not know it get neither leases
//! nor slots of the index.

use std::collections::BTreeSet;

use tresor_vocabulary::ids::WorkerId;

use super::presence::Presence;
use crate::state::State;

/// What a program knows, or needs to know.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Skills {
    /// Lists of packs. ◆ An index that knows none answers with packs that are about to be deleted.
    pub lists: bool,
    /// Vaults with several stores. ◆ A worker that knows one of them calls a point whole that lacks something in the others.
    pub stores: bool,
}

impl Skills {
    /// Of this program.
    pub const ALL: Self = Self {
        lists: true,
        stores: true,
    };
    /// For cycles that free space.
    pub const FOR_LISTS: Self = Self {
        lists: true,
        stores: false,
    };
    /// For vaults with several stores.
    pub const FOR_STORES: Self = Self {
        lists: false,
        stores: true,
    };

    /// What this cluster does already.
    pub fn used(state: &State) -> Self {
        Self {
            lists: state.knows_lists(),
            stores: !state.stores().is_empty(),
        }
    }

    /// Whether it has all of these.
    pub fn covers(self, needed: Self) -> bool {
        (self.lists || !needed.lists) && (self.stores || !needed.stores)
    }
}

/// Coordinators and workers that lack a skill, or have not said yet that they have it, by name.
///
/// A worker that is silent and has neither slots of the index nor leases is not among them: it gets nothing when it returns.
pub fn unready(state: &State, presence: &Presence, needed: Skills, now_ms: u64) -> Vec<String> {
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
