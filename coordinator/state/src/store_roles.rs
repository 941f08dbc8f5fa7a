//! Chooses a vault's main store, and the stores that backups write to.
//!
//! The main store keeps its role while it is reachable. Otherwise the store with the least lag takes over, until a synchronous store has
//! caught up. Operators swap the roles with a failover.
//!
//! Garbage collection works only in the main store. So a run whose pack list has not taken effect starts over in the new main store.

use std::cmp::Reverse;

use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_vocabulary::ids::VaultId;
use tresor_vocabulary::level::Level;

use super::State;
use super::command::{JobSpec, Work};
use super::entry::Actor;
use super::rows::VaultState;
use super::stores::{ReplicaState, Store, StoreSpec, Stores};
use crate::work::VerifyJob;

/// The reason for a resync when the log's records of a store are unreliable.
const BEGAN_AGAIN: &str = "the cluster began again, or holds the vault anew";

impl State {
    /// The oldest entry in a store's backlog; none: the store has caught up.
    pub fn lacks_from(&self, vault: VaultId, number: u16) -> Option<u64> {
        self.owed_to(vault, number, 0).next().map(|(index, _)| index)
    }

    /// Chooses another main store if the current one is unreachable, or if a synchronous store has caught up.
    pub(super) fn choose_main(&mut self, id: VaultId) {
        let Some(row) = self.stores.get(&id) else { return };
        let has_all = |number: u16| self.lacks_from(id, number).is_none();
        let is_back = |(number, store): (u16, &Store)| store.is_present() && !store.follows && has_all(number);
        let main = row.stores.get(&row.main);
        if main.is_some_and(|main| main.is_present() && (!main.follows || !row.taking().any(is_back))) {
            return;
        }
        // If no store is reachable, the current one is as good as any trusted store.
        let rank = |(number, store): &(u16, &Store)| {
            let lacks_from = self.lacks_from(id, *number).unwrap_or(u64::MAX);
            let is_back = is_back((*number, *store));
            (
                store.is_present(),
                is_back,
                lacks_from,
                *number == row.main,
                Reverse(*number),
            )
        };
        let counting = row.taking().filter(|(_, store)| store.counts());
        if let Some((main, _)) = counting.max_by_key(rank) {
            self.set_main(id, main);
        }
    }

    fn set_main(&mut self, id: VaultId, main: u16) {
        let row = self.stores.get(&id).filter(|row| row.main != main);
        let Some((row, store)) = row.and_then(|row| Some((row, row.stores.get(&main)?))) else {
            return;
        };
        let (former, url, region) = (row.main, store.url.clone(), store.region.clone());
        let (index, counted) = (self.clock.applied, self.counted_list(id));
        let is_behind = self.lacks_from(id, main).is_some_and(|entry| entry <= counted);
        self.stores
            .change(&id, |row| (row.main, row.main_since) = (main, index));
        self.vaults
            .change(&id, |vault| (vault.spec.url, vault.spec.region) = (url, region));
        match is_behind {
            true => self.lose_list(id),
            false => self.owe_list_to(id, former),
        }
        // The run's output so far is in the former main store.
        self.void_cycle(id);
        self.stores_changed(id);
    }

    /// The store that takes over from a lost one: a trusted store, or else the one whose contents the log knows best.
    pub(super) fn successor(&self, id: VaultId, lost: u16) -> Option<u16> {
        let others = self.stores.get(&id)?.taking().filter(|(number, _)| *number != lost);
        let others = others.filter(|(_, store)| store.counts() || store.heard.is_some());
        let rank = |(number, store): &(u16, &Store)| (store.counts(), store.is_in_doubt(), Reverse(*number));
        others.max_by_key(rank).map(|(number, _)| number)
    }

    /// Trusts a store without a resync, because all trusted stores are lost.
    ///
    /// ◆ The log assumes that it is complete, and a verify reports the gaps. The newest pack list deletes nothing, as its moved data may be lost.
    pub(super) fn believe(&mut self, id: VaultId, number: u16) {
        if self.store(id, number).is_ok_and(|(_, store)| store.counts()) {
            return;
        }
        let index = self.clock.applied;
        self.change_store(id, number, |store| {
            store.standing = ReplicaState::Counts { since: index }
        });
        self.set_main(id, number);
        self.lose_list(id);
        let work = Work::Verify(VerifyJob {
            point: None,
            level: Level::Names.word().to_owned(),
        });
        // If this is refused, an operator must start the verify.
        let _ = self.enqueue(index, &Actor::Cluster, &JobSpec::at_once(id, work, self.clock.now));
    }

    /// Fails over: the stores in `to` become synchronous, and the first becomes the main store. With `waits`, backups wait until they have
    /// caught up, and the roles change then. A failover to the current synchronous stores ends such a wait.
    pub(super) fn turn_stores(&mut self, id: VaultId, to: &[u16], waits: bool) -> Result<Reply, Refusal> {
        let vault = self.lasting_vault(id)?;
        let Some(&main) = to.first() else {
            return Err(Refusal::invalid("stores", "must name one at least"));
        };
        let is_claiming = vault.state == VaultState::Claiming;
        for number in to {
            let (_, store) = self.store(id, *number)?;
            let can_lead = store.counts() || is_claiming && store.takes();
            if !can_lead {
                let why = format!("store {} of vault {} is not whole yet", store.url, vault.spec.name);
                return Err(Refusal::held(why));
            }
        }
        if is_claiming {
            // The claim job reads the points from this store, and no other store is trusted.
            self.set_main(id, main);
            self.begin_stores_again(id);
        } else if waits {
            self.stores.change(&id, |row| row.turning = to.to_vec());
            return Ok(Reply::Done);
        }
        self.stores.change(&id, |row| {
            row.turning.clear();
            for (number, store) in &mut row.stores {
                store.follows = !to.contains(number);
            }
        });
        self.set_main(id, main);
        self.stores_changed(id);
        Ok(Reply::Done)
    }

    /// Cancels a pending failover to this store, which may take long to catch up. The operator must request it again.
    pub(super) fn stop_turning(&mut self, id: VaultId, number: u16) {
        let turns = |row: &Stores| row.turning.contains(&number);
        if self.stores.get(&id).is_some_and(turns) {
            self.stores.change(&id, |row| row.turning.clear());
        }
    }

    /// ◆ Trusts only the main store, whose points are read again. The others may have changed since the log was written.
    pub(super) fn begin_stores_again(&mut self, id: VaultId) {
        self.forget_owed(id);
        let index = self.clock.applied;
        self.stores.change(&id, |row| {
            // The recorded failures are stale.
            for store in row.stores.values_mut() {
                (store.away, store.failing) = (None, None);
            }
            if let Some(store) = row.stores.get_mut(&row.main) {
                store.standing = ReplicaState::Counts { since: index };
                (store.done, store.level, store.passed, store.swept) = (index, index, 0, 0);
                store.last = None;
            }
            (row.main_since, row.behind_list, row.cleaned) = (index, 0, (0, 0));
            row.turning.clear();
        });
        self.doubt_others(id, BEGAN_AGAIN);
    }

    /// ◆ The salvage of a lost cluster may lack backlog rows. So only the main store, whose points are read again, is trusted.
    pub(super) fn drop_stores_of_lost(&mut self) {
        let owing: Vec<VaultId> = self.views.owed_in.keys().copied().collect();
        for id in owing {
            self.forget_owed(id);
        }
        let vaults = &self.vaults;
        self.stores.retain(|id, _| vaults.contains(id));
        // Delete nothing until an operator has checked. The lost cluster may have refilled such a store since.
        self.stores.change_all(|row| {
            let going = row.stores.values_mut().filter(|store| !store.stays());
            going.for_each(|store| store.standing = ReplicaState::Drained);
        });
        let ids: Vec<VaultId> = self.stores.iter().map(|(id, _)| *id).collect();
        for id in ids {
            self.begin_stores_again(id);
        }
    }

    /// Makes the store from which a lost cluster's salvage was read the main store of its vault.
    pub fn begin_from(&mut self, url: &str) {
        let found = self.stores.iter().find_map(|(id, row)| {
            let mut stores = row.stores.iter();
            let (number, _) = stores.find(|(_, store)| store.url == url)?;
            Some((*id, *number))
        });
        if let Some((id, number)) = found {
            self.set_main(id, number);
        }
    }

    /// Resets a vault's stores after a new claim. `found` lists the other stores in its newest catalogue.
    pub(super) fn find_stores_again(&mut self, id: VaultId, found: &[StoreSpec]) {
        self.begin_stores_again(id);
        for spec in found {
            if self.vault_at(&spec.url).is_none() {
                // ◆ The store may have a point's only copy, so no pack list takes effect before its resync. An error here must not fail the claim.
                let _ = self.enter_store(id, spec, BEGAN_AGAIN);
            }
        }
    }
}
