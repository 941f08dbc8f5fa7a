//! Which store of a vault is the main one, and which ones backups write to.
//!
//! The main store stays as long as it answers. If it does not, the one that lacks least takes its place, and a direct store comes back when it has everything. People
//! exchange the roles by a fail-over.
//!
//! A cycle that frees space works in the main store alone. So one that has not counted begins anew in another store.

use std::cmp::Reverse;

use tresor_vocabulary::ids::VaultId;
use tresor_vocabulary::level::Level;

use super::State;
use super::command::{JobSpec, Work};
use super::entry::Actor;
use super::reply::{Refusal, Reply};
use super::rows::VaultState;
use super::stores::{Standing, Store, StoreSpec, Stores};
use crate::work::VerifyJob;

/// Why a store is compared of which the log knows little.
const BEGAN_AGAIN: &str = "the cluster began again, or holds the vault anew";

impl State {
    /// The first entry of which a store lacks something; none: it has everything.
    pub fn lacks_from(&self, vault: VaultId, number: u16) -> Option<u64> {
        self.owed_to(vault, number, 0).next().map(|(index, _)| index)
    }

    /// Chooses another main store if the present one does not answer, or a direct one has everything again.
    pub(super) fn choose_main(&mut self, id: VaultId) {
        let Some(row) = self.stores.get(&id) else { return };
        let has_all = |number: u16| self.lacks_from(id, number).is_none();
        let is_back = |(number, store): (u16, &Store)| store.is_present() && !store.follows && has_all(number);
        let main = row.stores.get(&row.main);
        if main.is_some_and(|main| main.is_present() && (!main.follows || !row.taking().any(is_back))) {
            return;
        }
        // Where none answers, the present one is as good as any that counts.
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
        // What it has written so far is in the former one.
        self.void_cycle(id);
        self.stores_changed(id);
    }

    /// The store with which a vault goes on if another one is lost: one that counts, or else one of which the log knows least badly what it has.
    pub(super) fn successor(&self, id: VaultId, lost: u16) -> Option<u16> {
        let others = self.stores.get(&id)?.taking().filter(|(number, _)| *number != lost);
        let others = others.filter(|(_, store)| store.counts() || store.heard.is_some());
        let rank = |(number, store): &(u16, &Store)| (store.counts(), store.is_in_doubt(), Reverse(*number));
        others.max_by_key(rank).map(|(number, _)| number)
    }

    /// The doubt of a store ends if it cannot be compared with any other, because all that counted are lost.
    ///
    /// ◆ The log takes it for whole from here on, and a verify says what it lacks. Nobody deletes by the newest list, since what that moved may be lost, too.
    pub(super) fn believe(&mut self, id: VaultId, number: u16) {
        if self.store(id, number).is_ok_and(|(_, store)| store.counts()) {
            return;
        }
        let index = self.clock.applied;
        self.change_store(id, number, |store| store.standing = Standing::Counts { since: index });
        self.set_main(id, number);
        self.lose_list(id);
        let work = Work::Verify(VerifyJob {
            point: None,
            level: Level::Names.word().to_owned(),
        });
        // Where that is refused, somebody has to ask for it.
        let _ = self.enqueue(index, &Actor::Cluster, &JobSpec::at_once(id, work, self.clock.now));
    }

    /// Exchanges the roles of stores: these become the direct ones, the first of them the main one. With `waits`, this happens when they have everything, and
    /// backups wait until then. The present direct stores end such a wait.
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
            // The points are read from there, and no other store is believed.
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

    /// Backups do not wait any more for a store that may need long. Whoever wants the change asks for it again.
    pub(super) fn stop_turning(&mut self, id: VaultId, number: u16) {
        let turns = |row: &Stores| row.turning.contains(&number);
        if self.stores.get(&id).is_some_and(turns) {
            self.stores.change(&id, |row| row.turning.clear());
        }
    }

    /// ◆ Nobody knows what became of the stores of a vault since the log was written, but for the main one, whose points are read again.
    pub(super) fn begin_stores_again(&mut self, id: VaultId) {
        self.forget_owed(id);
        let index = self.clock.applied;
        self.stores.change(&id, |row| {
            // Nobody has tried since.
            for store in row.stores.values_mut() {
                (store.away, store.failing) = (None, None);
            }
            if let Some(store) = row.stores.get_mut(&row.main) {
                store.standing = Standing::Counts { since: index };
                (store.done, store.level, store.passed, store.swept) = (index, index, 0, 0);
                store.last = None;
            }
            (row.main_since, row.behind_list, row.cleaned) = (index, 0, (0, 0));
            row.turning.clear();
        });
        self.doubt_others(id, BEGAN_AGAIN);
    }

    /// Rows that were owed may be missing in what is left of a lost cluster. ◆ So no store is believed but the main one, from which the points are read again.
    pub(super) fn drop_stores_of_lost(&mut self) {
        let owing: Vec<VaultId> = self.views.owed_in.keys().copied().collect();
        for id in owing {
            self.forget_owed(id);
        }
        let vaults = &self.vaults;
        self.stores.retain(|id, _| vaults.contains(id));
        // Nobody deletes anything before a person has looked. The lost cluster may have filled such a store again since.
        self.stores.change_all(|row| {
            let going = row.stores.values_mut().filter(|store| !store.stays());
            going.for_each(|store| store.standing = Standing::Drained);
        });
        let ids: Vec<VaultId> = self.stores.iter().map(|(id, _)| *id).collect();
        for id in ids {
            self.begin_stores_again(id);
        }
    }

    /// What is left of a lost cluster was read from this store. So its vault goes on from there, whichever was the main one.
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

    /// A vault has a new claim. `found` are the other stores that its newest catalogue names.
    pub(super) fn find_stores_again(&mut self, id: VaultId, found: &[StoreSpec]) {
        self.begin_stores_again(id);
        for spec in found {
            if self.vault_at(&spec.url).is_none() {
                // ◆ It may have the only copy of a point. So no list of packs counts before it was compared. What cannot be entered is no reason to refuse the vault.
                let _ = self.enter_store(id, spec, BEGAN_AGAIN);
            }
        }
    }
}
