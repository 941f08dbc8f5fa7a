//! The object locks of stores and of single points. The log knows seven dates of a store, and nothing of single objects.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::shortened;
use tresor_proto::v1;
use tresor_vocabulary::ids::{JobId, PointId, VaultId};
use tresor_vocabulary::lock::{LockPolicy, SHARES};
use tresor_vocabulary::rule::{Rule, holds};

use super::State;
use super::entry::Time;
use super::sweeps::ListRow;
use crate::command::Work;
use crate::observations::Observation;
use crate::protections::FailedProof;
use crate::rows::{Job, JobState};
use crate::work::LocksJob;

/// The first log version with locks, approvals and the ransomware signal.
pub const LOCKS_FORM: u16 = 15;
/// The longest text that is kept of a failed proof, in bytes.
const OBJECT_MAX: usize = 512;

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

    /// Store locks that are not in effect, by URL. A vault's own store resumes its lock after a probe.
    pub fn pending_locks(&self, vault: VaultId) -> impl Iterator<Item = (&str, LockPolicy)> {
        let pending = self.protections(vault).into_iter().flat_map(|row| &row.pending_locks);
        pending.map(|(url, policy)| (url.as_str(), *policy))
    }

    pub fn pending_lock(&self, vault: VaultId, url: &str) -> Option<LockPolicy> {
        self.protections(vault)?.pending_locks.get(url).copied()
    }

    pub fn failed_proof(&self, vault: VaultId, url: &str) -> Option<&FailedProof> {
        self.protections(vault)?.failed_proofs.get(url)
    }

    /// The floor of a store. ◆ After a failed proof there is none, until a proof passes.
    pub fn promised_floor(&self, vault: VaultId, url: &str) -> Option<Time> {
        let floor = self.locks.get(&vault)?.get(url)?.floor();
        floor.filter(|_| self.failed_proof(vault, url).is_none())
    }

    /// Until when a point is immutable, by store.
    pub fn immutable_until(&self, vault: VaultId, point: PointId) -> impl Iterator<Item = (u16, Time)> {
        let has_locks = self.locks.contains(&vault) || self.point_locks.contains(&point);
        let stores = if has_locks && !self.is_standby(vault) {
            self.stores_of(vault)
        } else {
            Vec::new()
        };
        stores.into_iter().filter_map(move |(store, url)| {
            let is_whole = self.restores(vault, store, point) && !self.points.get(&point)?.harmed;
            let own = self.point_locks.get(&point).and_then(|locks| locks.get(url)).copied();
            let own = own.filter(|until| self.may_have_point_lock(vault, url, *until));
            Some((store, self.promised_floor(vault, url).filter(|_| is_whole).max(own)?))
        })
    }

    /// ◆ A point lock covers the vault's header, too. So the header's lock shows whether a store has the locks that a catalogue has brought.
    fn may_have_point_lock(&self, vault: VaultId, url: &str, until: Time) -> bool {
        let header = || Some(self.locks.get(&vault)?.get(url)?.last.header_until);
        // Stores keep whole seconds.
        !self.doubts_point_locks(vault) || header().is_some_and(|header| header.0 / 1000 >= until.0 / 1000)
    }

    pub(super) fn doubts_point_locks(&self, vault: VaultId) -> bool {
        self.protections(vault).is_some_and(|row| row.has_inherited_point_locks)
    }

    /// The points of a vault whose own lock still lasts, or that an open job is about to lock.
    pub fn locked_points(&self, vault: VaultId) -> BTreeSet<PointId> {
        let locked = self.point_locks.iter().map(|(point, _)| *point);
        let locked = locked.filter(|point| self.check_not_locked(*point).is_err());
        let jobs = self.open_jobs().filter(|_| self.locks.contains(&vault));
        let locking = jobs.filter_map(|job| match self.jobs.get(&job)?.spec.work {
            Work::Locks(LocksJob {
                task: LockTask::Lock(point, _),
                ..
            }) => Some(point),
            _ => None,
        });
        locked
            .chain(locking)
            .filter(|point| self.point_in(vault, *point).is_some())
            .collect()
    }

    pub(super) fn lock_point(&mut self, point: PointId, url: String, until: Time) {
        let mut locks = self.point_locks.remove(&point).unwrap_or_default();
        locks
            .entry(url)
            .and_modify(|known| *known = until.max(*known))
            .or_insert(until);
        self.point_locks.insert(point, locks);
        self.change_point(point, |row| {
            (row.keep_until, row.hidden) = (row.keep_until.max(Some(until)), None);
        });
    }

    /// What a job's report of proven points changes about the promise of its store, if anything.
    pub fn judge_proof(&self, job: JobId, report: &v1::LocksReport) -> Option<Observation> {
        let job = self.jobs.get(&job)?;
        let (spec, began) = (&job.spec, job.attempts.last()?.started);
        let Work::Locks(LocksJob {
            store,
            task: task @ (LockTask::Prove(_) | LockTask::Repair),
        }) = spec.work
        else {
            return None;
        };
        let (_, url, row) = self.locks_of(spec.vault).find(|(number, ..)| *number == store)?;
        // A round may have raised the floor while the proof ran, so no more than the period is demanded.
        let promised = row
            .floor()?
            .min(Time(report.now.saturating_add(row.policy?.period).saturating_mul(1000)));
        // A replica may have got such a point only after the proof had missed it.
        let made_since = self
            .ended_since(began)
            .filter_map(|(_, job)| match self.jobs.get(&job)? {
                Job {
                    spec,
                    state: JobState::Done { point },
                    ..
                } if spec.work.writes_packs() => *point,
                _ => None,
            });
        let made_since = BTreeSet::from_iter(made_since);
        let is_promised = |proven: &&v1::PointLock| {
            let point = proven.point.parse().ok().filter(|point| !made_since.contains(point));
            point.is_some_and(|point| {
                self.restores(spec.vault, store, point) && self.points.get(&point).is_some_and(|row| !row.harmed)
            })
        };
        let mut proven = report.points.iter().filter(is_promised);
        let broken = proven.find(|proven| Time(proven.until.saturating_mul(1000)) < promised);
        let is_of_all_points = !matches!(task, LockTask::Prove(Some(_)));
        let failure = match (broken, self.failed_proof(spec.vault, url)) {
            (Some(proven), None) => Some(shortened(&proven.object, OBJECT_MAX)),
            (None, Some(_)) if is_of_all_points => None,
            _ => return None,
        };
        Some(Observation::LockProof(spec.vault, store, failure))
    }

    /// ◆ A failed proof withdraws the promise, and starts a whole round.
    pub(super) fn note_proof(&mut self, vault: VaultId, store: u16, object: Option<&str>) -> Result<Reply, Refusal> {
        let (url, at) = (self.store_url(vault, store)?.to_owned(), self.clock.now);
        match object.filter(|_| holds(Rule::LockProof)) {
            Some(object) => {
                let failed = FailedProof {
                    at,
                    object: shortened(object, OBJECT_MAX),
                };
                self.change_protections(vault, |row| _ = row.failed_proofs.insert(url, failed));
                self.demand_whole_round(vault, store);
            }
            None => self.change_protections(vault, |row| _ = row.failed_proofs.remove(&url)),
        }
        Ok(Reply::Done)
    }

    /// Withdraws the promise of a locked store until its next whole round.
    pub(super) fn demand_whole_round(&mut self, vault: VaultId, store: u16) {
        let since = (self.clock.applied, self.clock.now);
        let locked = self
            .locks_of(vault)
            .find(|(number, _, row)| *number == store && row.policy.is_some());
        if let Some(url) = locked.map(|(_, url, _)| url.to_owned()) {
            self.change_locks(vault, url, |row| row.restart(since));
        }
    }

    /// ◆ A rollback returns the locks to their earlier dates. Like inherited ones, point locks then count only once a round has seen them.
    ///
    /// A store that needs a resync may have been rolled back, too.
    pub(super) fn doubt_locks(&mut self, vault: VaultId, store: u16) {
        let since = (self.clock.applied, self.clock.now);
        let known = self.locks_of(vault).find(|(number, ..)| *number == store);
        let Some(url) = known.map(|(_, url, _)| url.to_owned()) else {
            return;
        };
        self.change_locks(vault, url, |row| {
            row.last.header_until = Time::default();
            // Point locks outlast their store's policy.
            if row.policy.is_some() || row.since.0 != 0 {
                row.restart(since);
            }
        });
        self.change_protections(vault, |row| row.has_inherited_point_locks = true);
        // A running attempt may still lock the header, and then fail.
        if let Some(until) = self.longest_running_lock(vault, store) {
            self.disown_doubted_locks(vault, store, until);
        }
    }

    fn longest_running_lock(&self, vault: VaultId, store: u16) -> Option<Time> {
        let sessions = self.sessions.values().filter(|session| session.vault == vault);
        let dates = sessions.filter_map(|session| match self.jobs.get(&session.job)?.spec.work {
            Work::Locks(LocksJob {
                store: locked,
                task: LockTask::Lock(_, until),
            }) if locked == store => Some(until),
            _ => None,
        });
        dates.max()
    }

    /// Notes that a job has locked the vault's header along with a point.
    pub(super) fn note_header_lock(&mut self, vault: VaultId, url: &str, until: Time) {
        if self.has_damage_tables() || self.doubts_point_locks(vault) {
            self.change_locks(vault, url.to_owned(), |row| {
                row.last.header_until = row.last.header_until.max(until);
            });
        }
    }

    /// ◆ A new lock on the header would confirm the shorter point locks that no round has seen. So these lose their promise.
    pub(super) fn disown_doubted_locks(&mut self, vault: VaultId, store: u16, header_until: Time) {
        let url = self.store_url(vault, store).map(str::to_owned);
        if let Some(url) = url.ok().filter(|_| self.has_damage_tables()) {
            self.disown_point_locks(vault, &url, |state, until| {
                until.0 / 1000 <= header_until.0 / 1000 && !state.may_have_point_lock(vault, &url, until)
            });
        }
    }

    /// The chosen point locks of a store still refuse a removal, but promise nothing in any store.
    fn disown_point_locks(&mut self, vault: VaultId, url: &str, is_chosen: impl Fn(&Self, Time) -> bool) {
        for point in self.locked_points(vault) {
            let until = self.point_locks.get(&point).and_then(|locks| locks.get(url).copied());
            if let Some(until) = until.filter(|until| is_chosen(self, *until)) {
                self.point_locks.change(&point, |locks| {
                    locks.remove(url);
                    let known = locks.entry(String::new()).or_default();
                    *known = until.max(*known);
                });
                if self.has_damage_tables() {
                    self.publish_protections(vault);
                }
            }
        }
    }

    /// ◆ A lock without a store is one that the owner has disowned. The catalogue names the stores that still have it.
    pub(super) fn inherit_point_lock(&mut self, vault: VaultId, point: PointId, url: &str, until: Time) {
        self.change_protections(vault, |row| row.has_inherited_point_locks = true);
        if url.is_empty() && self.has_damage_tables() {
            self.point_locks
                .change(&point, |locks| locks.retain(|_, known| *known > until));
        }
        self.lock_point(point, url.to_owned(), until);
    }

    /// Notes that a store leaves its vault. If it was the only locked one, its lock stays pending until a user decides.
    pub(super) fn note_leaving_store(&mut self, vault: VaultId, url: &str) {
        if !self.tracks_protections() {
            return;
        }
        let own = self.locks.get(&vault).and_then(|rows| rows.get(url)?.policy);
        let has_other = self
            .locks_of(vault)
            .any(|(_, other, row)| other != url && row.policy.is_some());
        if let Some(policy) = own.filter(|_| !has_other) {
            self.change_protections(vault, |row| _ = row.pending_locks.insert(url.to_owned(), policy));
            self.publish_protections(vault);
        }
        self.protections.change(&vault, |row| _ = row.failed_proofs.remove(url));
        // ◆ Another bucket may get this URL.
        self.disown_point_locks(vault, url, |_, _| true);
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
        if store.is_none() && self.has_damage_tables() && self.locks.contains(&vault) {
            // ◆ The stores may be rolled back or seeded anew before a failback.
            self.locks.change(&vault, |rows| {
                rows.values_mut()
                    .for_each(|row| row.last.header_until = Time::default());
            });
            self.change_protections(vault, |row| row.has_inherited_point_locks = true);
        }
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
        let has_failed = self.failed_proof(vault, &url).is_some();
        // This is the user's word on the locks of former stores, too. Those that may rejoin keep theirs, unless locks end here.
        let mut others = self.regions(vault);
        others.retain(|other, _| *other != url && (policy.is_some() || self.vault_at(other).is_some()));
        self.change_protections(vault, |row| {
            row.pending_locks.retain(|pending, _| others.contains_key(pending));
            row.failed_proofs.retain(|failed, _| *failed != url || policy.is_some());
        });
        self.publish_protections(vault);
        self.change_locks(vault, url, |row| {
            if std::mem::replace(&mut row.policy, policy) != policy || policy.is_none() || has_failed {
                row.restart(since);
            }
        });
        Ok(Reply::Done)
    }
}
