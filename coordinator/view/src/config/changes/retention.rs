//! Orders the changes of policies, and finds the items whose retention changes.
//!
//! ◆ Expiry runs between any two requests, and a run may end after any of them. So each item must always have its old
//! retention, its new one, or one that keeps more than either:
//!
//! 1. A policy that keeps all it kept before changes first.
//! 2. Any other policy changes after the items. Else it would expire the points of items that are about to leave it.
//! 3. If points move into such a policy, it first gets an interim retention. Else its old rules would expire them.
//!
//! The same holds for the retention of backup copies.

use std::collections::{BTreeMap, BTreeSet};

use tresor_coordinator_schedule::Retention;
use tresor_coordinator_state::State;
use tresor_coordinator_state::approvals::keeps_less;
use tresor_coordinator_state::backup_copies::{CopyRole, CopyRule};
use tresor_coordinator_state::command::PolicySpec;
use tresor_proto::v1::{self, config_request::Request};
use tresor_vocabulary::ids::{ItemId, MachineId, PolicyId, VaultId};
use tresor_vocabulary::values::ConfigAction;

use super::Planner;
use crate::backup_copies::rule_message;
use crate::expiry::{self, NewRetention};
use crate::policy::spec_message;

/// An item that has points, as it was before the file. The trial knows no points.
pub(super) struct ItemWithPoints {
    pub policy: Option<PolicyId>,
    vault: VaultId,
    machine: Option<MachineId>,
    is_protected: bool,
}

pub(super) fn items_with_points(state: &State) -> BTreeMap<ItemId, ItemWithPoints> {
    let items = state
        .items()
        .iter()
        .filter(|(id, _)| state.points_of(**id).next().is_some());
    BTreeMap::from_iter(items.map(|(id, item)| {
        let before = ItemWithPoints {
            policy: item.spec.policy,
            vault: item.spec.vault,
            machine: state.machines().get(id).and_then(|row| row.spec.at.id()),
            is_protected: item.protected,
        };
        (*id, before)
    }))
}

/// The zone defines the periods, and a faster schedule fills `last` sooner. So retentions compare only at the same pace.
fn has_same_pace(one: &PolicySpec, other: &PolicySpec) -> bool {
    (&one.schedule, &one.windows, &one.zone) == (&other.schedule, &other.windows, &other.zone)
}

/// A policy with its copy rule.
#[derive(Clone, Copy)]
struct Retentions<'p> {
    spec: &'p PolicySpec,
    copies: Option<&'p CopyRule>,
}

impl Retentions<'_> {
    /// Whether these keep every point and every backup copy that the others keep.
    fn cover(self, other: Self) -> bool {
        let covers_copies = match (self.copies, other.copies) {
            (Some(own), Some(rule)) => {
                own.vault == rule.vault && covers(&own.as_policy(self.spec), &rule.as_policy(other.spec))
            }
            (own, rule) => own == rule,
        };
        covers(self.spec, other.spec) && covers_copies
    }

    /// A copy rule that covers those of both policies, if there is one.
    fn covering_copies(self, other: Self) -> Option<CopyRule> {
        let (own, rule) = self
            .copies
            .zip(other.copies)
            .filter(|(own, rule)| own.vault == rule.vault)?;
        let retention = covering(&own.as_policy(self.spec), &rule.as_policy(other.spec))?;
        Some(CopyRule {
            vault: own.vault,
            retention: retention.to_string(),
        })
    }
}

/// Whether `one` keeps every point that `other` keeps.
fn covers(one: &PolicySpec, other: &PolicySpec) -> bool {
    one.retention.is_empty() || has_same_pace(one, other) && !keeps_less(&other.retention, &one.retention)
}

/// A retention that covers both policies. `None` keeps everything.
fn covering(old: &PolicySpec, new: &PolicySpec) -> Option<Retention> {
    let (one, other): (Retention, Retention) = (old.retention.parse().ok()?, new.retention.parse().ok()?);
    has_same_pace(old, new).then(|| Retention {
        last: one.last.max(other.last),
        hourly: one.hourly.max(other.hourly),
        daily: one.daily.max(other.daily),
        weekly: one.weekly.max(other.weekly),
        monthly: one.monthly.max(other.monthly),
        yearly: one.yearly.max(other.yearly),
    })
}

/// Gives the old policy a retention that also covers the new one. It needs an approval only if the backup copies must pause.
fn interim_change(state: &State, old: Retentions<'_>, new: Retentions<'_>, version: u64) -> v1::ConfigChange {
    let copies = old.covering_copies(new);
    // Without a copy rule no copy expires, but nothing keeps the points that wait for theirs.
    let pauses_copies = copies.is_none() && old.copies.or(new.copies).is_some();
    let (old, new) = (old.spec, new.spec);
    let retention = covering(old, new)
        .filter(|_| !pauses_copies)
        .map(|retention| retention.to_string());
    let kept = retention.as_deref().unwrap_or("every point");
    let difference = format!("it keeps {kept} until the items have moved");
    let request = Request::UpdatePolicy(v1::UpdatePolicyRequest {
        name: old.name.clone(),
        version,
        spec: Some(v1::PolicySpec {
            // Blank, but not empty: the built-in policy's name without any setting would bring its retention.
            retention: retention.unwrap_or_else(|| String::from(" ")),
            copies: Some(copies.map(|rule| rule_message(state, &rule)).unwrap_or_default()),
            ..spec_message(old)
        }),
        ..Default::default()
    });
    v1::ConfigChange {
        action: ConfigAction::Change.into(),
        kind: String::from("policy"),
        name: old.name.clone(),
        differences: vec![difference],
        requests: vec![v1::ConfigRequest { request: Some(request) }],
    }
}

fn policy_update(change: &mut v1::ConfigChange) -> Option<&mut v1::UpdatePolicyRequest> {
    match change.requests.first_mut()?.request.as_mut()? {
        Request::UpdatePolicy(update) => Some(update),
        _ => None,
    }
}

impl Planner<'_> {
    /// Moves each policy that may keep less behind all changes so far.
    pub(super) fn shorten_retention_last(&mut self) {
        let receiving = self.policies_receiving_points();
        let (mut first, mut last) = (Vec::new(), Vec::new());
        for mut change in std::mem::take(&mut self.result.changes) {
            if let Some(update) = policy_update(&mut change)
                && let Some(id) = self.state().policy_named(&update.name)
                && let (Some(old), Some(new)) = (self.old_retentions_of(id), self.new_retentions_of(id))
                && !new.cover(old)
            {
                if receiving.contains(&id) && !old.cover(new) {
                    // The interim change checks the version. Nobody knows yet which version it will leave.
                    first.push(interim_change(
                        self.state(),
                        old,
                        new,
                        std::mem::take(&mut update.version),
                    ));
                }
                last.push(change);
            } else {
                first.push(change);
            }
        }
        first.append(&mut last);
        self.result.changes = first;
    }

    /// The items whose points follow other rules after the file.
    pub(super) fn new_retentions(&self) -> Vec<NewRetention> {
        let (mut compiled, mut changed) = (BTreeMap::new(), Vec::new());
        for (item, before) in &self.with_points {
            let policy = self.final_policy(*item, before);
            let old = before.policy.and_then(|id| self.old_policies.get(&id));
            let new = policy.and_then(|id| self.new_policy(id));
            changed.extend(self.new_copy_retention(*item, before.policy, policy));
            let old_keep = self.state().recovery_plan(before.vault).map(|plan| plan.keep);
            let short_keep_ms = self.short_keep_ms.get(&before.vault).copied().unwrap_or(old_keep);
            if !expiry::retains_alike(old, new) || short_keep_ms != old_keep {
                let policy = compiled.entry(policy).or_insert_with(|| new.and_then(expiry::compile));
                changed.push(NewRetention {
                    item: *item,
                    policy: policy.clone(),
                    short_keep_ms,
                });
            }
        }
        changed
    }

    /// The retention of an item's backup copies, if the file changes it.
    fn new_copy_retention(&self, item: ItemId, old: Option<PolicyId>, new: Option<PolicyId>) -> Option<NewRetention> {
        let new = self.new_retentions_of(new?)?;
        let (rule, old) = (new.copies?, old.and_then(|id| self.old_retentions_of(id)));
        let is_same = old.is_some_and(|old| old.copies == new.copies && old.spec.zone == new.spec.zone);
        (!is_same).then(|| NewRetention {
            item: self.state().copy_item_in(item, rule.vault, CopyRole::Copies),
            policy: expiry::compile(&rule.as_policy(new.spec)),
            short_keep_ms: None,
        })
    }

    fn old_retentions_of(&self, id: PolicyId) -> Option<Retentions<'_>> {
        Some(Retentions {
            spec: self.old_policies.get(&id)?,
            copies: self.old_copy_rules.get(&id),
        })
    }

    fn new_retentions_of(&self, id: PolicyId) -> Option<Retentions<'_>> {
        Some(Retentions {
            spec: self.new_policy(id)?,
            copies: self.state().copy_rule(id),
        })
    }

    fn new_policy(&self, id: PolicyId) -> Option<&PolicySpec> {
        self.state().policies().get(&id).map(|row| &row.spec)
    }

    fn final_policy(&self, item: ItemId, before: &ItemWithPoints) -> Option<PolicyId> {
        let state = self.state();
        // The trial drops a pruned item. If its VM is protected under another name, that entry gets the points.
        let renamed = || {
            let mut rows = state
                .items_of_machine(before.machine?)
                .filter_map(|id| state.items().get(&id));
            rows.find(|row| row.protected && row.spec.vault == before.vault)
        };
        let row = state.items().get(&item).or_else(renamed);
        row.map_or(before.policy, |row| row.spec.policy)
    }

    fn policies_receiving_points(&self) -> BTreeSet<PolicyId> {
        let mut policies = BTreeSet::new();
        for (item, before) in &self.with_points {
            policies.extend(self.final_policy(*item, before).filter(|id| before.policy != Some(*id)));
        }
        // A new rule may protect a former item again, with its points.
        if self.with_points.values().any(|item| !item.is_protected) {
            let rules = BTreeMap::from_iter(self.state().rules_in_order());
            for sent in self.result.changes.iter().flat_map(|change| &change.requests) {
                if let Some(Request::AddRule(v1::AddRuleRequest { rule: Some(rule), .. })) = &sent.request {
                    policies.extend(rules.get(&*rule.name).map(|row| row.spec.policy));
                }
            }
        }
        policies
    }
}
