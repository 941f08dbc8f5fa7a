//! Which policy the tag of a managed machine chooses. Pure.
//!
//! ◆ A tag is a tenant's word. So it chooses only among the policies that a rule offers, and never shortens the retention of points.

use tresor_coordinator_schedule::retention::{Retention, RuleKind};
use tresor_coordinator_state::State;
use tresor_coordinator_state::approvals::keeps_less;
use tresor_coordinator_state::command::RuleSpec;
use tresor_coordinator_state::rules::Rule;
use tresor_vocabulary::ids::{ItemId, MachineId, PolicyId};

use super::ManagedMachine;
use crate::rules::protecting_managed;

/// Why a tag has no effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TagProblem {
    #[error("its tag chooses policy {0}, but no rule of its provider applies to it")]
    NoRule(String),
    #[error("its tag chooses policy {tag}, but it may choose only one of: {}", offered.join(", "))]
    NotOffered { tag: String, offered: Vec<String> },
    #[error("its tag chooses policy {0}, which would keep fewer of its points; only an admin may make that change")]
    Shortens(String),
    #[error("its tag chooses policy {0}, and under the two-person rule only admins may change its policy")]
    Guarded(String),
}

/// What a machine's tag, or its lack, asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Wish {
    Policy(PolicyId),
    NoBackups,
    Refused(TagProblem),
    /// An admin has chosen a policy that the rule does not offer, or no rule applies.
    Overruled,
}

/// Whether an item would lose points or backup copies earlier under another policy.
pub fn would_shorten(state: &State, item: ItemId, chosen: PolicyId) -> bool {
    let present = state.items().get(&item).and_then(|row| row.spec.policy);
    let spec = |policy: Option<PolicyId>| Some(&state.policies().get(&policy?)?.spec);
    let retention = |policy| spec(policy).map_or("", |spec| &spec.retention);
    let schedule = |policy| spec(policy).map(|spec| &spec.schedule);
    // Under `last`, a faster schedule pushes the points out, too.
    let counts_points = retention(present)
        .parse()
        .is_ok_and(|kept: Retention| kept.rules().any(|(rule, _)| rule == RuleKind::Last));
    let is_rescheduled = counts_points && schedule(present) != schedule(Some(chosen));
    let copies_less = present.and_then(|policy| state.copy_rule(policy)).is_some_and(|old| {
        state
            .copy_rule(chosen)
            .is_none_or(|new| new.vault != old.vault || keeps_less(&old.retention, &new.retention))
    });
    state.points_of(item).next().is_some()
        && (copies_less || is_rescheduled || keeps_less(retention(present), retention(Some(chosen))))
}

fn offered(state: &State, (name, rule): (&str, &RuleSpec)) -> Vec<PolicyId> {
    let mut policies = state.rule_options(name).offered_policies;
    if !policies.contains(&rule.policy) {
        policies.push(rule.policy);
    }
    policies
}

/// The wish of a machine without regard to its points.
pub(crate) fn wish(state: &State, rule: (&str, &RuleSpec), tag: &str) -> Wish {
    let name_of = |id: &PolicyId| Some(&state.policies().get(id)?.spec.name);
    let is_named = |id: &PolicyId| name_of(id).is_some_and(|name| name == tag);
    match tag {
        "" if state.rule_options(rule.0).awaits_tenant => Wish::NoBackups,
        "" => Wish::Policy(rule.1.policy),
        _ => match offered(state, rule).into_iter().find(is_named) {
            Some(policy) => Wish::Policy(policy),
            None => Wish::Refused(TagProblem::NotOffered {
                tag: tag.to_owned(),
                offered: offered(state, rule).iter().filter_map(name_of).cloned().collect(),
            }),
        },
    }
}

/// The wish for an existing item. Only the rules of its own vault apply.
pub(super) fn wish_for(
    state: &State,
    rules: &[(&str, &Rule)],
    item: ItemId,
    (id, machine): (MachineId, &ManagedMachine),
) -> Wish {
    let Some(spec) = state.items().get(&item).map(|row| &row.spec) else {
        return Wish::Overruled;
    };
    let own = Vec::from_iter(rules.iter().copied().filter(|(_, rule)| rule.spec.vault == spec.vault));
    let Some(rule) = protecting_managed(state, &own, id, machine) else {
        let is_retired = state.retired(item).is_some() && machine.tag.is_empty();
        return if is_retired { Wish::NoBackups } else { Wish::Overruled };
    };
    let is_offered = spec.policy.is_some_and(|policy| offered(state, rule).contains(&policy));
    match wish(state, rule, &machine.tag) {
        Wish::NoBackups if state.retired(item).is_some() => Wish::NoBackups,
        _ if !is_offered => Wish::Overruled,
        Wish::Policy(policy) if would_shorten(state, item, policy) => {
            Wish::Refused(TagProblem::Shortens(machine.tag.clone()))
        }
        Wish::Policy(policy) if spec.policy != Some(policy) && state.guards_backups(spec.vault) => {
            Wish::Refused(TagProblem::Guarded(machine.tag.clone()))
        }
        wish => wish,
    }
}

/// Why a machine's tag has no effect. A machine that a user has unprotected has no problem.
pub fn problem(state: &State, rules: &[(&str, &Rule)], id: MachineId, machine: &ManagedMachine) -> Option<TagProblem> {
    if machine.tag.is_empty() || machine.absence.is_some() || state.declined().contains(&id) {
        return None;
    }
    let wish = match state.protected_machine(id) {
        Some(item) => {
            let policy = state.policies().get(&state.items().get(&item)?.spec.policy?)?;
            (policy.spec.name != machine.tag).then(|| wish_for(state, rules, item, (id, machine)))?
        }
        None => match protecting_managed(state, rules, id, machine) {
            Some(rule) => wish(state, rule, &machine.tag),
            None => Wish::Refused(TagProblem::NoRule(machine.tag.clone())),
        },
    };
    match wish {
        Wish::Refused(problem) => Some(problem),
        Wish::Policy(_) | Wish::NoBackups | Wish::Overruled => None,
    }
}
