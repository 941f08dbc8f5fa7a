//! The object locks of stores and of single points. The log knows seven dates of a store, and nothing of single objects.

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_vocabulary::ids::{PointId, VaultId};
use tresor_vocabulary::lock::{LockPolicy, SHARES};
use tresor_vocabulary::rule::{Rule, holds};

use super::State;
use super::entry::Time;
use super::sweeps::ListRow;

/// The first log version with locks, approvals and the ransomware signal.
pub const LOCKS_FORM: u16 = 15;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockTask {
    Probe(LockPolicy),
    /// Extends these shares. Without any, it only purges.
    Round(u8),
    Prove(Option<PointId>),
    Repair,
    Lock(PointId, Time),
}

/// See `LocksReport` in `agent.proto`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockResult {
    pub until: Time,
    pub header_until: Time,
    pub bytes_retained: u64,
    pub foreign: u64,
    pub first_foreign: String,
    pub is_keyed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extension {
    /// By the cluster's clock.
    pub at: Time,
    /// By the store's clock.
    pub until: Time,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreLocks {
    pub policy: Option<LockPolicy>,
    /// The entry that set the policy, and its time. 0: nobody has decided.
    pub since: (u64, Time),
    /// The policy of the last probe that passed.
    pub probed: Option<LockPolicy>,
    pub shares: [Option<Extension>; SHARES],
    /// The session of the last round.
    pub purged: u64,
    pub last: LockResult,
}

impl StoreLocks {
    /// Withdraws the promise until the next whole round.
    pub fn restart(&mut self, since: (u64, Time)) {
        (self.since, self.shares) = (since, Default::default());
    }

    /// ◆ Every point that is complete in the store is immutable until then. There is no promise before a whole round.
    pub fn floor(&self) -> Option<Time> {
        let dates = self
            .shares
            .iter()
            .filter(|share| share.is_some() || holds(Rule::LockRound));
        dates.map(|share| share.map(|share| share.until)).min()?
    }

    /// Whether the promise is broken. The first round has a day.
    pub fn is_behind(&self, now: Time) -> bool {
        self.policy.is_some_and(|policy| match self.floor() {
            Some(floor) => floor < now.plus(policy.period * 1000),
            None => now.since(self.since.1) > policy.interval() * 1000,
        })
    }

    /// The oldest share once a day, and all that are a week old. With `can_wait`, only those that are about to fall behind.
    /// `slack` is in percent of a day, for nodes that run once a night.
    pub fn due(&self, now: Time, can_wait: bool, slack: i64) -> u8 {
        let Some(day) = self.policy.map(|policy| policy.interval() * 1000) else {
            return 0;
        };
        let ages = self.shares.map(|share| {
            share
                .filter(|share| share.at <= now)
                .map_or(i64::MAX, |share| now.since(share.at) + day * slack / 100)
        });
        let week = SHARES as i64 * day + if can_wait { day / 2 } else { 0 };
        let oldest = (0..SHARES)
            .max_by_key(|share| ages[*share])
            .filter(|_| !can_wait && ages.iter().all(|age| *age >= day));
        (0..SHARES)
            .filter(|share| ages[*share] >= week || oldest == Some(*share))
            .map(|share| 1 << share)
            .sum()
    }

    pub fn extend(&mut self, shares: u8, extension: Extension) {
        for (_, share) in self
            .shares
            .iter_mut()
            .enumerate()
            .filter(|(bit, _)| shares >> bit & 1 == 1)
        {
            *share = Some(extension);
        }
    }
}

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
