//! The conditions of an item. It is safe only if each of them is shown to be true. Pure.
//!
//! All evidence comes from the log. So a tenant, a new leader and the metrics get the same answer.
//! Evidence about stores, keys and locks belongs to a vault, and needs no log entry for each item. `vault` collects it, and `text` explains it.

mod text;
mod vault;

use tresor_coordinator_leader::backup_copies::{CopyLag, PolicyCopies};
use tresor_coordinator_leader::drills::{Proof, deadline, proof};
use tresor_coordinator_state::State;
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::locations::Evidence;
use tresor_coordinator_state::rows::Item;
use tresor_vocabulary::ids::{ItemId, PointId};
use tresor_vocabulary::values::{ConditionKind, ConditionReason as Reason, ConditionState};

pub(crate) use text::{message, name_in_command};
pub(crate) use vault::{VaultEvidence, overdue_verifies};

/// One condition of an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Condition {
    pub reason: Reason,
    /// The number of the store that the reason is about.
    pub store: Option<u16>,
    /// When the evidence was obtained.
    pub evidence_at: Option<Time>,
}

/// An item's conditions, by their kind. An unprotected item has none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Conditions([Option<Condition>; ConditionKind::ALL.len()]);

/// What the schedule says about an item's backups.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Backups {
    pub(crate) newest: Option<(PointId, Time)>,
    pub(crate) late_since: Option<Time>,
    /// The condition of its backup copies, which needs the evidence of another vault.
    pub(crate) copies: Option<Condition>,
}

impl Condition {
    fn new(reason: Reason, evidence_at: impl Into<Option<Time>>) -> Self {
        Self {
            reason,
            store: None,
            evidence_at: evidence_at.into(),
        }
    }

    fn in_store(self, store: u16) -> Self {
        Self {
            store: Some(store),
            ..self
        }
    }

    pub fn is_true(self) -> bool {
        self.reason.state() == ConditionState::True
    }
}

impl Conditions {
    /// The conditions of a protected item. Without a point, there is nothing to say about its source, its stores or its replicas.
    pub(crate) fn of(
        state: &State,
        vault: &VaultEvidence,
        (id, item): (ItemId, &Item),
        backups: Backups,
        now: Time,
    ) -> Self {
        let newest = backups.newest;
        Self(ConditionKind::ALL.map(|kind| match kind {
            ConditionKind::Point => Some(point(state, vault, (id, item), backups)),
            ConditionKind::Source => newest.map(|(_, time)| source(state, vault, id, time)),
            ConditionKind::Store => newest.map(|newest| vault.store(state, newest)),
            ConditionKind::Key => Some(vault.key(item)),
            ConditionKind::Replica => vault.replica(state, newest?.0),
            ConditionKind::Lock => vault.lock,
            ConditionKind::Drill => drill(state, id, item, now),
            ConditionKind::Plan => vault.plan.get(&id).copied(),
            ConditionKind::BackupCopy => newest.and(backups.copies),
        }))
    }

    pub fn iter(&self) -> impl Iterator<Item = Condition> {
        self.0.iter().flatten().copied()
    }

    pub fn get(&self, kind: ConditionKind) -> Option<Condition> {
        self.0[kind as usize]
    }

    /// The conditions that are false or unknown.
    pub fn unmet(&self) -> impl Iterator<Item = Condition> {
        self.iter().filter(|condition| !condition.is_true())
    }
}

/// Without a schedule, any complete point is current.
fn point(state: &State, vault: &VaultEvidence, (id, item): (ItemId, &Item), backups: Backups) -> Condition {
    let (point, time) = backups.newest.unzip();
    let is_damaged = point
        .and_then(|point| state.points().get(&point))
        .is_some_and(|row| row.harmed);
    if is_damaged {
        Condition::new(Reason::PointDamaged, time)
    } else if item.failures > 0 {
        let reason = if vault.is_over_quota {
            Reason::QuotaReached
        } else {
            Reason::BackupFailed
        };
        Condition::new(reason, item.last_failure.as_ref().map(|failed| failed.time))
    } else if point.is_none() {
        Condition::new(Reason::NoPoint, None)
    } else if backups.late_since.is_some() {
        Condition::new(Reason::BackupLate, time)
    } else if let Some(suspect) = state.suspect(id) {
        Condition::new(Reason::PointSuspect, suspect.at)
    } else if vault.is_over_quota {
        Condition::new(Reason::QuotaReached, None)
    } else {
        Condition::new(Reason::PointCurrent, time)
    }
}

/// Each backup confirms its source before it reads. Points of released versions count as confirmed.
fn source(state: &State, vault: &VaultEvidence, id: ItemId, newest: Time) -> Condition {
    if let Some(changed) = state.source_changed_at(id).filter(|changed| *changed > newest) {
        Condition::new(Reason::SourceChanged, changed)
    } else if vault.incomplete.contains(&id) {
        Condition::new(Reason::SourceIncomplete, newest)
    } else if state
        .location(id)
        .is_some_and(|location| location.evidence == Evidence::Disputed)
    {
        Condition::new(Reason::SourceDisputed, None)
    } else if let Some(moved) = state.unconfirmed_move(id) {
        Condition::new(Reason::SourceUnconfirmed, moved.since)
    } else if state.newest_point(id).is_some_and(|point| state.is_unconfirmed(point)) {
        Condition::new(Reason::SourceUnconfirmed, newest)
    } else if state.is_unchecked(id) {
        Condition::new(Reason::SourceUnchecked, newest)
    } else {
        Condition::new(Reason::SourceConfirmed, newest)
    }
}

/// A policy may serve items of several vaults. Those in its target get no copies, although the policy promises them.
pub(crate) fn copies_into_own_vault(state: &State, item: &Item) -> Option<Condition> {
    let rule = state.copy_rule(item.spec.policy.filter(|_| state.has_copy_rules())?)?;
    (rule.vault == item.spec.vault).then(|| Condition::new(Reason::CopyTargetMissing, None))
}

/// The copies count only if their own vault could restore the newest of them.
pub(crate) fn backup_copy(state: &State, copies: &PolicyCopies<'_>, target: &VaultEvidence, now: Time) -> Condition {
    if !state.vaults().contains(&copies.vault) {
        return Condition::new(Reason::CopyTargetMissing, None);
    }
    let newest = state
        .newest_point(copies.item)
        .and_then(|id| Some((id, state.points().get(&id)?)));
    let lag = copies.lag(now);
    let Some(((id, point), item)) = newest.zip(state.items().get(&copies.item)) else {
        return Condition::new(
            if lag == CopyLag::Late {
                Reason::CopyLate
            } else {
                Reason::NoCopy
            },
            None,
        );
    };
    let evidence = [
        Some(target.store(state, (id, point.time))),
        Some(target.key(item)),
        target.replica(state, id),
        target.lock,
    ];
    let reason = match lag {
        CopyLag::Late => Reason::CopyLate,
        _ if point.harmed => Reason::CopyDamaged,
        _ if !evidence.into_iter().flatten().all(Condition::is_true) => Reason::CopyAtRisk,
        CopyLag::Pending => Reason::CopyPending,
        CopyLag::Current => Reason::CopiesCurrent,
    };
    Condition::new(reason, point.time)
}

/// A drill that somebody has started by hand adds a condition only if it fails.
fn drill(state: &State, id: ItemId, item: &Item, now: Time) -> Option<Condition> {
    let passed = || Some(state.item_drills(id)?.passed.as_ref()?.time);
    match proof(state, id, item, now) {
        Proof::Exempt => None,
        Proof::Failed(failed) => Some(Condition::new(Reason::DrillFailed, failed.time)),
        Proof::Overdue(_) => Some(Condition::new(Reason::DrillOverdue, passed())),
        Proof::Passed => deadline(state, id, item).map(|_| Condition::new(Reason::DrillPassed, passed())),
        Proof::Unproven => deadline(state, id, item).map(|_| Condition::new(Reason::NoDrill, None)),
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
