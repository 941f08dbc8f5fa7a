//! Policies. The proposer has validated their contents. This module checks only names, versions and uses.

use std::collections::BTreeSet;

use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::{LONG_LINE_MAX, check_count, check_line, check_long_line, check_name};
use tresor_vocabulary::ids::{ItemId, PolicyId};

use super::command::PolicySpec;
use super::entry::Time;
use super::rows::Policy;
use super::{State, VAULTS_MAX};

/// The most windows per policy: one for each hour of a week.
const WINDOWS_MAX: usize = 168;

pub(super) fn check_windows(windows: &[String]) -> Result<(), Refusal> {
    check_count("windows", windows.len(), WINDOWS_MAX)?;
    windows.iter().try_for_each(|window| check_line("windows", window))
}

fn check_policy(spec: &PolicySpec) -> Result<(), Refusal> {
    check_name(&spec.name)?;
    check_long_line("schedule", &spec.schedule, LONG_LINE_MAX)?;
    check_line("zone", &spec.zone)?;
    check_windows(&spec.windows)?;
    check_long_line("retention", &spec.retention, LONG_LINE_MAX)
}

impl State {
    /// The time from which an item's scheduled backups count; `None` if it has no policy.
    pub fn due_since(&self, item: ItemId) -> Option<Time> {
        let item = self.items.get(&item)?;
        let policy = self.policies.get(&item.spec.policy?)?;
        Some(item.since.max(policy.since))
    }

    pub(super) fn create_policy(&mut self, index: u64, id: PolicyId, spec: &PolicySpec) -> Result<Reply, Refusal> {
        check_policy(spec)?;
        if self.views.policy_names.contains_key(&spec.name) || self.policies.contains(&id) {
            return Err(Refusal::exists("policy", &spec.name));
        }
        Refusal::check_room("policies", self.policies.len(), VAULTS_MAX)?;
        self.views.policy_names.insert(spec.name.clone(), id);
        let row = Policy {
            spec: spec.clone(),
            version: index,
            since: self.clock.now,
        };
        self.policies.insert(id, row);
        Ok(Reply::Made(index))
    }

    pub(super) fn update_policy(
        &mut self,
        index: u64,
        id: PolicyId,
        version: u64,
        spec: &PolicySpec,
    ) -> Result<Reply, Refusal> {
        check_policy(spec)?;
        let policy = self.policies.known("policy", &id)?;
        if version != 0 && version != policy.version {
            let name = &policy.spec.name;
            let why = format!("somebody else has changed policy {name}; look at it again");
            return Err(Refusal::fenced(why));
        }
        let taken = self.views.policy_names.get(&spec.name);
        if taken.is_some_and(|other| *other != id) {
            return Err(Refusal::exists("policy", &spec.name));
        }
        let before = policy.spec.name.clone();
        // Times before a schedule change are not missed backups. The policy stores the change's time, because it may have a hundred thousand items.
        let as_before = policy.spec.schedule == spec.schedule && policy.spec.zone == spec.zone;
        let since = if as_before { policy.since } else { self.clock.now };
        self.views.policy_names.remove(&before);
        self.views.policy_names.insert(spec.name.clone(), id);
        let row = Policy {
            spec: spec.clone(),
            version: index,
            since,
        };
        self.policies.insert(id, row);
        // Every vault with such items has the policy in its catalogue.
        let items = self.items.iter().filter(|(_, item)| item.spec.policy == Some(id));
        let ruled = self.rules.values().filter(|rule| rule.spec.policy == id);
        let vaults = items.map(|(_, item)| item.spec.vault);
        let vaults: BTreeSet<_> = vaults.chain(ruled.map(|rule| rule.spec.vault)).collect();
        for vault in vaults {
            self.catalogue_falls_behind(vault);
        }
        Ok(Reply::Made(index))
    }

    pub(super) fn remove_policy(&mut self, id: PolicyId) -> Result<Reply, Refusal> {
        let policy = self.policies.known("policy", &id)?;
        let name = policy.spec.name.clone();
        let items = self.items_under(id);
        if items > 0 {
            let why = format!("policy {name} belongs to {items} items; give them another policy first");
            return Err(Refusal::held(why));
        }
        self.check_not_offered(id, &name)?;
        self.check_unruled(&format!("policy {name}"), |rule| rule.policy == id)?;
        self.release_moves_policy(id, &name)?;
        self.views.policy_names.remove(&name);
        self.policies.remove(&id);
        self.together.remove(&id);
        self.policy_drills.remove(&id);
        self.policy_copies.remove(&id);
        Ok(Reply::Done)
    }
}
