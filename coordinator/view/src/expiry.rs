//! Counts the points that will expire when retention changes. Pure.
//!
//! The count includes points that a recovery plan still needs. They expire a little later.

use std::sync::Arc;

use tresor_coordinator_leader::pass::verdicts;
use tresor_coordinator_leader::plans::Plan;
use tresor_coordinator_state::State;
use tresor_coordinator_state::backup_copies::{CopyRole, CopyRule};
use tresor_coordinator_state::command::PolicySpec;
use tresor_coordinator_state::entry::Time;
use tresor_vocabulary::human::many;
use tresor_vocabulary::ids::{ItemId, PolicyId};

use crate::policy::retained;

/// How an item's points are kept after a change. Each item is counted separately, so nobody holds the state for long.
pub struct NewRetention {
    pub(crate) item: ItemId,
    pub(crate) policy: Option<Arc<Plan>>,
    /// How long the vault's recovery plan keeps short points. Without a plan, they follow the policy.
    pub(crate) short_keep_ms: Option<i64>,
}

impl NewRetention {
    pub fn points_expiring(&self, state: &State, now: Time) -> usize {
        if state
            .items()
            .get(&self.item)
            .is_none_or(|item| state.is_standby(item.spec.vault))
        {
            return 0;
        }
        let (mut short, regular): (Vec<_>, Vec<_>) = retained(state, self.item)
            .filter(|point| state.is_current(point.id))
            .partition(|point| self.short_keep_ms.is_some() && state.tag(point.id).lineage.is_short);
        let newest = state.newest_point(self.item);
        short.retain(|point| {
            let is_old = self
                .short_keep_ms
                .is_some_and(|keep| now.since(point.time.into()) >= keep);
            is_old && newest != Some(point.id) && !state.keeps_short(point.id, now)
        });
        let Some(policy) = &self.policy else {
            return short.len();
        };
        let verdicts = verdicts(state, &regular, policy.retention.as_ref(), &policy.zone, now);
        short.len() + verdicts.iter().filter(|verdict| !verdict.is_kept()).count()
    }
}

/// The items whose retention changes if `policy` gets this spec. Unprotected items count, because their points still expire.
pub fn of_policy(state: &State, policy: PolicyId, spec: &PolicySpec) -> Vec<NewRetention> {
    if retains_alike(state.policies().get(&policy).map(|row| &row.spec), Some(spec)) {
        return Vec::new();
    }
    let compiled = compile(spec);
    let items = state
        .items()
        .iter()
        .filter(|(_, item)| item.spec.policy == Some(policy));
    Vec::from_iter(items.map(|(id, item)| NewRetention {
        item: *id,
        policy: compiled.clone(),
        short_keep_ms: state.recovery_plan(item.spec.vault).map(|plan| plan.keep),
    }))
}

/// The copy items whose retention changes if `policy` gets this spec and this copy rule.
#[doc(hidden)]
pub fn of_copies(state: &State, policy: PolicyId, spec: &PolicySpec, rule: &CopyRule) -> Vec<NewRetention> {
    let is_same_zone = state
        .policies()
        .get(&policy)
        .is_some_and(|row| row.spec.zone == spec.zone);
    if is_same_zone && state.copy_rule(policy) == Some(rule) {
        return Vec::new();
    }
    let compiled = compile(&rule.as_policy(spec));
    let sources = state
        .items()
        .iter()
        .filter(|(_, item)| item.spec.policy == Some(policy));
    Vec::from_iter(sources.map(|(id, _)| NewRetention {
        item: state.copy_item_in(*id, rule.vault, CopyRole::Copies),
        policy: compiled.clone(),
        short_keep_ms: None,
    }))
}

/// `6 points will expire`.
pub fn words(points: u64) -> String {
    match points {
        0 => String::from("no point will expire"),
        _ => format!("{} will expire", many(points as usize, "point")),
    }
}

/// Whether two policies keep the same points of those that exist.
pub(crate) fn retains_alike(one: Option<&PolicySpec>, other: Option<&PolicySpec>) -> bool {
    let [one, other] = [one, other].map(|spec| spec.map(|spec| (&spec.retention, &spec.zone)));
    one == other
}

/// `None` keeps everything, as a policy with errors does.
pub(crate) fn compile(spec: &PolicySpec) -> Option<Arc<Plan>> {
    Plan::of(spec, Time(0)).ok().map(Arc::new)
}
