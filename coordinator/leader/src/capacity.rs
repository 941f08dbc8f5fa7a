//! Free space in the stores of vaults, as workers report it. Only the leader keeps it, in memory, and heartbeats refill it.
//!
//! Only directory stores report free space. Other stores refuse writes when full, and the job's failure shows that.

use std::collections::BTreeMap;

use tresor_vocabulary::ids::VaultId;

/// Below this percentage of free space, a store is nearly full. Deletion takes a day, and backups go on meanwhile.
const SHORT_PERCENT: u64 = 10;
/// Below this percentage, a store is full: garbage collection may have no space for its step results and moved data.
const FULL_PERCENT: u64 = 1;

/// The free and total space of a store, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VaultSpace {
    pub free: u64,
    pub total: u64,
}

impl VaultSpace {
    /// Whether the store is nearly full.
    pub fn is_short(self) -> bool {
        self.has_less_than(SHORT_PERCENT)
    }

    fn has_less_than(self, percent: u64) -> bool {
        // A total of 0 means that the size is unknown.
        self.total > 0 && u128::from(self.free) * 100 < u128::from(self.total) * u128::from(percent)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoreCapacities {
    of: BTreeMap<VaultId, VaultSpace>,
    /// When each store last refused a write because it was full, by the leader's monotonic clock.
    refused: BTreeMap<VaultId, u64>,
}

impl StoreCapacities {
    pub fn note(&mut self, vault: VaultId, room: VaultSpace) {
        self.of.insert(vault, room);
    }

    /// Records that a vault's store refused a write because it is full.
    pub fn note_refused(&mut self, vault: VaultId, now_ms: u64) {
        self.refused.insert(vault, now_ms);
    }

    pub fn of(&self, vault: VaultId) -> Option<VaultSpace> {
        self.of.get(&vault).copied()
    }

    /// Whether a vault's store is nearly full, or has refused a write since `since_ms`.
    pub fn is_short(&self, vault: VaultId, since_ms: u64) -> bool {
        self.has_less_than(vault, SHORT_PERCENT, since_ms)
    }

    /// Whether a vault's store is full, or has refused a write since `since_ms`.
    pub fn is_full(&self, vault: VaultId, since_ms: u64) -> bool {
        self.has_less_than(vault, FULL_PERCENT, since_ms)
    }

    fn has_less_than(&self, vault: VaultId, percent: u64, since_ms: u64) -> bool {
        let has_refused = self.refused.get(&vault).is_some_and(|at| *at >= since_ms);
        has_refused || self.of(vault).is_some_and(|room| room.has_less_than(percent))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VAULT: VaultId = VaultId([1; 16]);

    #[test]
    fn a_store_is_short_of_room_when_it_says_so_or_has_refused_data_lately() {
        let mut rooms = StoreCapacities::default();
        assert!(!rooms.is_short(VAULT, 0));
        for (free, total, is_short, is_full) in [
            (10, 100, false, false),
            (9, 100, true, false),
            (1, 100, true, false),
            (0, 100, true, true),
            (0, 0, false, false),
            (u64::MAX, u64::MAX, false, false),
        ] {
            rooms.note(VAULT, VaultSpace { free, total });
            let found = (rooms.is_short(VAULT, 0), rooms.is_full(VAULT, 0));
            assert_eq!(found, (is_short, is_full), "{free} of {total}");
        }
        rooms.note_refused(VAULT, 1000);
        assert!(rooms.is_short(VAULT, 1000) && rooms.is_full(VAULT, 1000));
        assert!(!rooms.is_short(VAULT, 1001), "something was freed since");
    }
}
