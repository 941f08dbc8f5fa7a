//! The reads that a vault's stores still need, and those that a user has waived.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_proto::protocol_level;
use tresor_vocabulary::ids::{ItemId, PointId, VaultId};
use tresor_vocabulary::values::AuditAction;

use crate::State;
use crate::audit::{item_name, store_name, vault_name};
use crate::scrub::Scrub;
use crate::stores::StoreTask;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Integrity {
    pub(crate) stores: BTreeMap<u16, StoreIntegrity>,
    /// The point that was committed last. ◆ A store without its manifest was rolled back.
    pub newest_point: Option<PointId>,
    /// The entry that last recorded a sign of a rollback.
    pub(crate) rolled_back: Option<u64>,
    /// Items whose move into this vault does not read its copies a second time.
    pub waived_moves: BTreeSet<ItemId>,
    /// Removed stores that still have their data and lack their marker, by URL, with the entry that removed them.
    pub retired: BTreeMap<String, u64>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoreIntegrity {
    pub scrub: Scrub,
    /// A user has set the interval of full reads, so no default applies.
    pub has_own_interval: bool,
    /// A verify that begins after this entry must read what the damage table has for the store.
    pub reread_after: Option<u64>,
    /// A copy job that begins after this entry must try a repair.
    pub repair_after: Option<u64>,
    /// The store may leave without a read of all data in the others.
    pub is_read_waived: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Risk {
    /// All that a takeover has not found is lost.
    Loss,
    /// Whether this store may leave without a read of the others.
    UnreadSurvivor(u16, bool),
    /// Whether this item may move here without a second read of its copies.
    UnreadMove(ItemId, bool),
}

impl Risk {
    pub(crate) fn audit_entry(self, state: &State, vault: VaultId) -> (AuditAction, String) {
        let (what, is_waived) = match self {
            Self::Loss => {
                let points = state.unaccounted(vault).map_or(0, |row| row.points.len());
                return (
                    AuditAction::AcceptLoss,
                    format!("{points} missing points of {}", vault_name(state, vault)),
                );
            }
            Self::UnreadSurvivor(store, is_waived) => {
                (format!("removal of {}", store_name(state, vault, store)), is_waived)
            }
            Self::UnreadMove(item, is_waived) => (format!("move of {}", item_name(state, item)), is_waived),
        };
        (
            AuditAction::WaiveRead,
            if is_waived { what } else { format!("{what}: withdrawn") },
        )
    }
}

impl State {
    #[doc(hidden)]
    pub fn integrity(&self, id: VaultId) -> Option<&Integrity> {
        self.integrity.get(&id).map(|row| &row.0)
    }

    #[doc(hidden)]
    pub fn store_integrity(&self, id: VaultId, store: u16) -> StoreIntegrity {
        self.integrity(id)
            .and_then(|row| row.stores.get(&store).copied())
            .unwrap_or_default()
    }

    /// Released log versions have no such row, so this does nothing there.
    pub(crate) fn change_integrity(&mut self, id: VaultId, change: impl FnOnce(&mut Integrity)) {
        if !self.has_damage_tables() || !self.vaults.contains(&id) {
            return;
        }
        let before = self.integrity.get(&id).cloned().unwrap_or_default();
        let mut row = before.clone();
        change(&mut row);
        if row != before {
            self.integrity.insert(id, row);
        }
    }

    pub(crate) fn change_store_integrity(&mut self, id: VaultId, store: u16, change: impl FnOnce(&mut StoreIntegrity)) {
        self.change_integrity(id, |row| change(row.stores.entry(store).or_default()));
    }

    pub(crate) fn request_reread(&mut self, id: VaultId, store: u16) {
        let index = self.clock.applied;
        self.change_store_integrity(id, store, |store| store.reread_after = Some(index));
    }

    pub(crate) fn note_rollback(&mut self, id: VaultId) {
        let index = self.clock.applied;
        self.change_integrity(id, |row| row.rolled_back = Some(index));
    }

    /// ◆ After a rollback, indexes name packs that no verify misses, because no point needs them. Only a later pack list hides those packs.
    #[doc(hidden)]
    pub fn distrusts_index(&self, id: VaultId) -> bool {
        let list = self.sweeps.get(&id).and_then(|row| row.list.as_ref());
        let listed = list
            .filter(|list| list.name.cluster == self.cluster_in(id))
            .map(|list| list.name.begin);
        self.integrity(id).is_some_and(|row| row.rolled_back > listed)
    }

    /// The check that the other stores must pass before this one leaves. Released workers cannot read everything in a check.
    #[doc(hidden)]
    pub fn check_before_removal(&self, id: VaultId, leaving: u16) -> StoreTask {
        match self.store_integrity(id, leaving).is_read_waived || !self.any_worker_reaches(protocol_level::INTEGRITY) {
            true => StoreTask::Check,
            false => StoreTask::FullCheck,
        }
    }

    /// Whether accepting this would change anything.
    #[doc(hidden)]
    pub fn is_new_risk(&self, id: VaultId, risk: Risk) -> bool {
        match risk {
            Risk::Loss => self.unaccounted.contains(&id),
            Risk::UnreadSurvivor(store, is_waived) => self.store_integrity(id, store).is_read_waived != is_waived,
            Risk::UnreadMove(item, is_waived) => self.is_move_read_waived(id, item) != is_waived,
        }
    }

    pub(crate) fn is_move_read_waived(&self, id: VaultId, item: ItemId) -> bool {
        self.integrity(id).is_some_and(|row| row.waived_moves.contains(&item))
    }

    pub(crate) fn accept_risk(&mut self, id: VaultId, risk: Risk) -> Result<Reply, Refusal> {
        let name = &self.lasting_vault(id)?.spec.name;
        match risk {
            Risk::Loss if !self.unaccounted.contains(&id) => {
                return Err(Refusal::held(format!("vault {name} misses nothing since its takeover")));
            }
            Risk::Loss => {
                self.unaccounted.remove(&id);
                self.publish_protections(id);
            }
            Risk::UnreadSurvivor(store, _) if !self.store_numbers(id).contains(&store) => {
                return Err(Refusal::missing("store", store));
            }
            Risk::UnreadSurvivor(store, is_waived) => {
                self.change_store_integrity(id, store, |store| store.is_read_waived = is_waived);
            }
            Risk::UnreadMove(item, true) => {
                self.items.known("item", &item)?;
                self.change_integrity(id, |row| _ = row.waived_moves.insert(item));
            }
            Risk::UnreadMove(item, false) => self.change_integrity(id, |row| _ = row.waived_moves.remove(&item)),
        }
        Ok(Reply::Done)
    }
}
