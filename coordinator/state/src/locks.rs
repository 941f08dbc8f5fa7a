//! The object locks of stores and of single points.

pub use tresor_coordinator_base::locks::*;
use tresor_vocabulary::ids::{PointId, VaultId};
use tresor_vocabulary::lock::LockPolicy;

use super::State;
use super::entry::Time;
use super::reply::{Refusal, Reply};
use super::sweeps::ListRow;

impl State {
    pub fn store_url(&self, vault: VaultId, store: u16) -> Result<&str, Refusal> {
        let found = self.stores_of(vault).into_iter().find(|(number, _)| *number == store);
        Ok(found.ok_or_else(|| Refusal::missing("store", store))?.1)
    }

    /// Rows go by URL, so that a store keeps its policy when it rejoins after a failback.
    pub fn locks_of(&self, vault: VaultId) -> impl Iterator<Item = (u16, &str, &StoreLocks)> {
        let rows = self.locks.get(&vault).filter(|_| !self.is_standby(vault));
        let stores = rows.map(|_| self.stores_of(vault)).unwrap_or_default();
        stores
            .into_iter()
            .filter_map(move |(number, url)| Some((number, url, rows?.get(url)?)))
    }

    pub fn store_locks(&self, vault: VaultId, store: u16) -> Option<&StoreLocks> {
        Some(self.locks_of(vault).find(|(number, ..)| *number == store)?.2)
    }

    pub fn has_locks(&self) -> bool {
        self.locks
            .values()
            .flat_map(|rows| rows.values())
            .any(|row| row.policy.is_some())
    }

    /// Until when a point is immutable, by store.
    pub fn immutable_until(&self, vault: VaultId, point: PointId) -> impl Iterator<Item = (u16, Time)> {
        self.locks_of(vault).filter_map(move |(store, url, row)| {
            let is_whole = self.is_whole_in(vault, store, point) && !self.points.get(&point)?.harmed;
            let own = self.point_locks.get(&point).and_then(|locks| locks.get(url)).copied();
            Some((store, row.floor().filter(|_| is_whole).max(own)?))
        })
    }

    pub(super) fn check_not_locked(&self, point: PointId) -> Result<(), Refusal> {
        let until = self
            .point_locks
            .get(&point)
            .and_then(|locks| locks.values().max())
            .filter(|until| **until > self.clock.now);
        until.map_or(Ok(()), |until| {
            Err(Refusal::held(format!("point {point} is locked until {until}")))
        })
    }

    /// The pack list in effect, and whether a store has yet to delete by it.
    pub fn applied_list(&self, vault: VaultId, store: u16) -> (Option<&ListRow>, bool) {
        let Some(row) = self.sweeps.get(&vault) else {
            return (None, false);
        };
        let replica = self
            .stores
            .get(&vault)
            .filter(|stores| stores.main != store)
            .and_then(|stores| stores.stores.get(&store));
        let is_behind = row.list.as_ref().is_some_and(|list| match replica {
            Some(replica) => !replica.counts() || replica.swept < list.counted,
            None => row.cycle.as_ref().is_some_and(|cycle| cycle.begin == list.name.begin),
        });
        (
            row.list.as_ref(),
            is_behind || self.keeps_all(vault) || !self.evicted(vault).is_empty(),
        )
    }

    pub(super) fn change_locks(&mut self, vault: VaultId, url: String, change: impl FnOnce(&mut StoreLocks)) {
        let mut rows = self.locks.remove(&vault).unwrap_or_default();
        change(rows.entry(url).or_default());
        self.locks.insert(vault, rows);
    }

    /// ◆ Others may write without locks to a store that this cluster has left. `None` means all stores.
    pub(super) fn restart_locks(&mut self, vault: VaultId, store: Option<u16>) {
        let kept = self
            .stores_of(vault)
            .into_iter()
            .filter(|(number, _)| store.is_some_and(|store| store != *number));
        let (kept, since) = (
            Vec::from_iter(kept.map(|(_, url)| url.to_owned())),
            (self.clock.applied, self.clock.now),
        );
        self.locks.change(&vault, |rows| {
            // Another bucket may get the URL of a removed store.
            rows.retain(|url, row| kept.contains(url) || store.is_none() && row.policy.is_some());
            rows.values_mut()
                .filter(|_| store.is_none())
                .for_each(|row| row.restart(since));
        });
    }

    pub(super) fn set_lock(
        &mut self,
        vault: VaultId,
        store: u16,
        policy: Option<LockPolicy>,
    ) -> Result<Reply, Refusal> {
        self.lasting_vault(vault)?;
        let (url, since) = (
            self.store_url(vault, store)?.to_owned(),
            (self.clock.applied, self.clock.now),
        );
        // ◆ A bucket without object lock either ignores locked puts, or refuses every backup.
        if policy.is_some() && self.store_locks(vault, store).is_none_or(|row| row.probed != policy) {
            return Err(Refusal::held("no probe has shown that the store accepts these locks"));
        }
        self.catalogue_falls_behind(vault);
        self.change_locks(vault, url, |row| {
            if std::mem::replace(&mut row.policy, policy) != policy || policy.is_none() {
                row.restart(since);
            }
        });
        Ok(Reply::Done)
    }
}
