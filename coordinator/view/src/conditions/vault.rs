//! Collects the evidence that all items of a vault share: about its stores, its key, its locks and its recovery plan.

use std::collections::{BTreeMap, BTreeSet};

use tresor_coordinator_leader::presence::Presence;
use tresor_coordinator_leader::sites::exclusions;
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{FIRST_STORE, Fault, StoreTask, Work};
use tresor_coordinator_state::entry::{Actor, Time};
use tresor_coordinator_state::locks::StoreLocks;
use tresor_coordinator_state::rows::{Item, JobState, VaultState};
use tresor_coordinator_state::site::Progress;
use tresor_coordinator_state::work::{StoreJob, VerifyJob};
use tresor_vocabulary::ids::{ItemId, PointId, VaultId};
use tresor_vocabulary::rule::{Rule, holds};
use tresor_vocabulary::values::ConditionReason as Reason;

use super::Condition;
use crate::stores::fault_of;

/// A scheduled verify is overdue when it has waited this long, and a replica is behind with this lag. Milliseconds.
pub(crate) const OVERDUE_MS: i64 = 24 * 3600 * 1000;

#[derive(Debug, Clone)]
struct StoreEvidence {
    number: u16,
    /// What the store's last checks have shown.
    condition: Condition,
    /// Whether the store is meant to receive every point.
    is_replica: bool,
    is_in_sync: bool,
    /// When the oldest point that it lacks was made, if that is overdue.
    behind_since: Option<Time>,
}

#[derive(Debug, Clone)]
pub(crate) struct VaultEvidence {
    id: VaultId,
    stores: Vec<StoreEvidence>,
    /// `None` for a passphrase, which counts by its last use.
    key: Option<Condition>,
    pub(super) is_over_quota: bool,
    pub(super) lock: Option<Condition>,
    /// For each VM of the vault's recovery plan.
    pub(super) plan: BTreeMap<ItemId, Condition>,
    /// The VMs whose newest point lacks a disk without consent.
    pub(super) incomplete: BTreeSet<ItemId>,
}

/// The stores whose scheduled verify has waited for too long.
///
/// A check that nobody has scheduled is not overdue. So evidence does not age while a cluster is off, or by an upgrade.
pub(crate) fn overdue_verifies(state: &State, now: Time) -> Vec<(VaultId, u16)> {
    let jobs = state.open_jobs().filter_map(|id| state.jobs().get(&id));
    let old = jobs.take_while(|job| now.since(job.created) >= OVERDUE_MS);
    let waiting = old.filter(|job| job.by == Actor::Cluster && matches!(job.state, JobState::Queued { .. }));
    waiting
        .filter_map(|job| {
            let vault = job.spec.vault;
            match job.spec.work {
                Work::Verify(VerifyJob { point: None, .. }) => {
                    Some((vault, state.stores().get(&vault).map_or(FIRST_STORE, |row| row.main)))
                }
                Work::Store(StoreJob {
                    store,
                    task: StoreTask::Verify(_),
                }) => Some((vault, store)),
                _ => None,
            }
        })
        .collect()
}

impl VaultEvidence {
    pub(crate) fn of(state: &State, id: VaultId, overdue: &[(VaultId, u16)], now: Time) -> Self {
        let store = |(number, _)| {
            let row = state.stores().get(&id).and_then(|row| row.stores.get(&number));
            StoreEvidence {
                number,
                condition: store_condition(state, (id, number), overdue).in_store(number),
                is_replica: row.is_some_and(|store| store.takes()),
                is_in_sync: row.is_none_or(|store| store.counts()),
                behind_since: row
                    .and_then(|_| state.behind(id, number).since)
                    .filter(|since| now.since(*since) >= OVERDUE_MS),
            }
        };
        Self {
            id,
            stores: state.stores_of(id).into_iter().map(store).collect(),
            key: key_condition(state, id),
            is_over_quota: state.quota(id).is_some_and(|(quota, used)| used >= quota),
            lock: lock_condition(state, id, now),
            plan: plan_conditions(state, id, now).unwrap_or_default(),
            incomplete: crate::disk_coverage::incomplete_items(state, id),
        }
    }

    /// One store that has the point suffices. The backup that wrote it is evidence, too.
    pub(super) fn store(&self, state: &State, (point, time): (PointId, Time)) -> Condition {
        if !holds(Rule::StoreEvidence) {
            return Condition::new(Reason::StoreHasPoint, time);
        }
        let holders = || {
            self.stores
                .iter()
                .filter(|store| state.restores(self.id, store.number, point))
                .map(|store| store.condition)
        };
        match holders().find(|condition| condition.is_true()) {
            Some(found) => Condition {
                evidence_at: found.evidence_at.max(Some(time)),
                ..found
            },
            None => holders()
                .next()
                .unwrap_or(Condition::new(Reason::StoreUnconfirmed, None)),
        }
    }

    pub(super) fn key(&self, item: &Item) -> Condition {
        match self.key {
            Some(key) if key.is_true() => Condition {
                evidence_at: key.evidence_at.max(item.last_success),
                ..key
            },
            Some(key) => key,
            None => Condition::new(Reason::KeyUsed, item.last_success),
        }
    }

    /// Every replica must be healthy, and have the point or be about to get it. `None` for a vault with one store.
    pub(super) fn replica(&self, state: &State, point: PointId) -> Option<Condition> {
        let replicas = || self.stores.iter().filter(|store| store.is_replica);
        replicas().nth(1).filter(|_| holds(Rule::StoreEvidence))?;
        let of_store = |store: &StoreEvidence| {
            let checked = store.condition.evidence_at;
            let condition = if !store.condition.is_true() {
                Condition::new(Reason::ReplicaFaulty, checked)
            } else if !store.is_in_sync {
                Condition::new(Reason::ReplicaResyncing, None)
            } else if state.restores(self.id, store.number, point) {
                return Condition::new(Reason::ReplicasInSync, checked);
            } else if store.behind_since.is_some() || state.is_whole_in(self.id, store.number, point) {
                // In the second case, replication has passed the point and left it out.
                Condition::new(Reason::ReplicaBehind, store.behind_since)
            } else {
                Condition::new(Reason::ReplicationRunning, checked)
            };
            condition.in_store(store.number)
        };
        replicas()
            .map(of_store)
            .min_by_key(|condition| (condition.is_true(), condition.store.is_none(), condition.evidence_at))
    }
}

fn store_condition(state: &State, (id, number): (VaultId, u16), overdue: &[(VaultId, u16)]) -> Condition {
    let (vault, known) = (state.vaults().get(&id), state.condition(id, number));
    let own = state
        .stores()
        .get(&id)
        .and_then(|row| row.stores.get(&number)?.looks.last());
    let verified = own.map(|look| look.verified.at).or_else(|| Some(vault?.verified?.at));
    if !vault.is_some_and(|vault| matches!(vault.state, VaultState::Ready(_))) {
        Condition::new(Reason::StoreUnconfirmed, None)
    } else if let Some((fault, since, _)) = fault_of(state, id, number) {
        let reason = match fault {
            Fault::TakenOver => Reason::StoreTakenOver,
            Fault::Lost => Reason::StoreLost,
            Fault::Away => Reason::StoreUnreachable,
        };
        Condition::new(reason, since)
    } else if let Some(suspicion) = known.and_then(|known| known.suspicions.first()) {
        Condition::new(Reason::StoreSuspected, suspicion.since)
    } else if known.is_some_and(|known| !known.lifecycle.expiry.is_empty()) {
        Condition::new(Reason::StoreExpires, verified)
    } else if overdue.contains(&(id, number)) {
        Condition::new(Reason::VerifyOverdue, verified)
    } else {
        Condition::new(Reason::StoreHasPoint, verified)
    }
}

/// A key manager's answer counts until its loan ends. Only then does the log call the vault locked.
fn key_condition(state: &State, id: VaultId) -> Option<Condition> {
    let vault = state.vaults().get(&id)?;
    let available = Condition::new(Reason::KeyAvailable, vault.verified.map(|verified| verified.at));
    match state.managed_keys(id) {
        _ if crate::keys::outdated(state, id).is_some() => Some(Condition::new(Reason::KeyRejected, None)),
        Some(keys) if keys.is_locked => Some(Condition::new(Reason::KeyLocked, None)),
        Some(_) => Some(available),
        None => vault.has_key().then_some(available),
    }
}

/// Every locked store must keep its promise. `None` if no user has chosen locks.
fn lock_condition(state: &State, id: VaultId, now: Time) -> Option<Condition> {
    let of_store = |(number, url, row): (u16, &str, &StoreLocks)| {
        let last_round = row.shares.iter().flatten().map(|share| share.at).max();
        let condition = if row.last.foreign > 0 {
            Condition::new(Reason::ObjectsTampered, last_round)
        } else if let Some(failed) = state.failed_proof(id, url) {
            Condition::new(Reason::LockProofFailed, failed.at)
        } else if row.floor().is_none() {
            Condition::new(Reason::LocksUnconfirmed, None)
        } else if row.is_behind(now) {
            Condition::new(Reason::LocksBehind, last_round)
        } else {
            Condition::new(Reason::LocksCurrent, last_round)
        };
        condition.in_store(number)
    };
    let locked = state
        .locks_of(id)
        .filter(|(.., row)| row.policy.is_some())
        .map(of_store);
    let resuming = state
        .stores_of(id)
        .into_iter()
        .filter(|(_, url)| state.pending_lock(id, url).is_some());
    let resuming = resuming.map(|(number, _)| Condition::new(Reason::LocksUnconfirmed, None).in_store(number));
    let worst = locked.chain(resuming).min_by_key(|condition| condition.is_true());
    worst.or_else(|| {
        state
            .pending_locks(id)
            .next()
            .map(|_| Condition::new(Reason::LocksMissing, None))
    })
}

/// Reads the plan without the workers' reports, which a new leader lacks.
fn plan_conditions(state: &State, id: VaultId, now: Time) -> Option<BTreeMap<ItemId, Condition>> {
    let (plan, no_reports) = (state.recovery_plan(id)?, Presence::default());
    let view = crate::sites::view(state, &no_reports, id, (now, 0))?;
    let (site, (replicated, _)) = (view.site, view.replicated());
    let report = state.site_evidence(id).report().filter(|_| !view.is_standby());
    let has_problem = report.is_some_and(|last| last.is_stale(now) || !last.report.preflight.problems.is_empty())
        || site.run.as_ref().is_some_and(|run| run.state == Progress::Halted)
        || site.drill.as_ref().is_some_and(|drill| drill.state == Progress::Failed)
        || site
            .hosts
            .iter()
            .any(|(name, host)| !host.result.problems.is_empty() && state.worker_named(name).is_some());
    let unaccepted = BTreeMap::from_iter(exclusions::unaccepted(state, plan, site.record.members.keys().copied()));
    let of_member = |item: &ItemId| {
        let time = replicated
            .get(item)
            .and_then(|point| Some(state.points().get(point)?.time));
        let reason = match time {
            _ if unaccepted.contains_key(item) => Reason::PlanLacksDisk,
            _ if has_problem => Reason::PlanNotReady,
            None => Reason::PlanSeeding,
            Some(time) if now.since(time) > plan.rpo && site.record.release.is_none() => Reason::PlanRpoMissed,
            Some(_) => Reason::PlanReady,
        };
        (*item, Condition::new(reason, time))
    };
    Some(site.record.members.keys().map(of_member).collect())
}
