//! How full the stores of vaults are, as far as workers tell. The leader alone has it, in memory: the next beats tell it again.
//!
//! Only stores that are folders say how much room they have. Others refuse data when they are full, and the failure of the job says so.

use std::collections::BTreeMap;

use tresor_vocabulary::ids::VaultId;

/// A store with less room than this is nearly full, percent. A day passes before anything is deleted there, and backups go on meanwhile.
const SHORT_PERCENT: u64 = 10;
/// A store with less room than this is full, percent: there may be no room for the papers and the moves of a cycle.
const FULL_PERCENT: u64 = 1;

/// The room of a store, bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Room {
    /// What is left.
    pub free: u64,
    /// All of it.
    pub total: u64,
}

impl Room {
    /// Whether it is nearly full.
    pub fn is_short(self) -> bool {
        self.has_less_than(SHORT_PERCENT)
    }

    fn has_less_than(self, percent: u64) -> bool {
        // A store of 0 bytes does not say how large it is.
        self.total > 0 && u128::from(self.free) * 100 < u128::from(self.total) * u128::from(percent)
    }
}

/// What is known of all stores.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rooms {
    of: BTreeMap<VaultId, Room>,
    /// When a store refused data last because it was full, by the leader's monotonic clock.
    refused: BTreeMap<VaultId, u64>,
}

impl Rooms {
    /// Notes how much room the store of a vault has.
    pub fn note(&mut self, vault: VaultId, room: Room) {
        self.of.insert(vault, room);
    }

    /// Notes that the store of a vault has refused data, because it is full.
    pub fn note_refused(&mut self, vault: VaultId, now_ms: u64) {
        self.refused.insert(vault, now_ms);
    }

    /// The room of a vault's store, if somebody has told.
    pub fn of(&self, vault: VaultId) -> Option<Room> {
        self.of.get(&vault).copied()
    }

    /// Whether the store of a vault is nearly full, or has refused data since that moment.
    pub fn is_short(&self, vault: VaultId, since_ms: u64) -> bool {
        self.has_less_than(vault, SHORT_PERCENT, since_ms)
    }

    /// Whether the store of a vault is full, or has refused data since that moment.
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
        let mut rooms = Rooms::default();
        assert!(!rooms.is_short(VAULT, 0));
        for (free, total, is_short, is_full) in [
            (10, 100, false, false),
            (9, 100, true, false),
            (1, 100, true, false),
            (0, 100, true, true),
            (0, 0, false, false),
            (u64::MAX, u64::MAX, false, false),
        ] {
            rooms.note(VAULT, Room { free, total });
            let found = (rooms.is_short(VAULT, 0), rooms.is_full(VAULT, 0));
            assert_eq!(found, (is_short, is_full), "{free} of {total}");
        }
        rooms.note_refused(VAULT, 1000);
        assert!(rooms.is_short(VAULT, 1000) && rooms.is_full(VAULT, 1000));
        assert!(!rooms.is_short(VAULT, 1001), "something was freed since");
    }
}
