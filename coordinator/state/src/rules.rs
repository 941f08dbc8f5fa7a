//! Rules that protect new VMs automatically. The leader decides which rule matches (`lead::rules`).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::{check_count, check_label, check_labels, check_line, check_name};
use tresor_vocabulary::exclusion::{DiskPattern, PATTERNS_MAX};
use tresor_vocabulary::ids::{PolicyId, VaultId};

use super::State;

/// Limit per cluster, because each new VM is compared with every rule.
pub(crate) const RULES_MAX: usize = 1000;
/// The most policies, and the most receivers, that a rule offers.
const OFFERS_MAX: usize = 32;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleSpec {
    /// A glob for VM names: `*` matches any characters, `?` exactly one.
    pub pattern: String,
    /// The worker or host whose VMs match; empty: any.
    pub host: String,
    /// Metadata that a VM must have.
    pub metadata: BTreeMap<String, String>,
    /// The policy of the items that the rule creates.
    pub policy: PolicyId,
    pub vault: VaultId,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    pub spec: RuleSpec,
    /// The log index that added the rule. Older rules take precedence.
    pub order: u64,
}

/// The settings of a rule that [`RuleSpec`] has no field for.
#[doc(hidden)]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleOptions {
    pub excluded_disks: Vec<DiskPattern>,
    /// The labels of the new items. With the vault, they say which tenant gets the VM.
    pub labels: BTreeMap<String, String>,
    /// The policies among which that tenant may choose.
    pub offered_policies: Vec<PolicyId>,
    /// Patterns for the hosts to which that tenant's channels may send.
    pub offered_receivers: Vec<String>,
    /// The rule protects nothing by itself. The policy of its spec is only the first offered one.
    pub awaits_tenant: bool,
}

impl State {
    #[doc(hidden)]
    pub fn rule_options(&self, name: &str) -> RuleOptions {
        self.rule_options.get(&name.to_owned()).cloned().unwrap_or_default()
    }

    pub(super) fn check_rule_options(&self, options: &RuleOptions) -> Result<(), Refusal> {
        check_labels("labels", &options.labels)?;
        check_count("offered_policies", options.offered_policies.len(), OFFERS_MAX)?;
        check_count("offered_receivers", options.offered_receivers.len(), OFFERS_MAX)?;
        for policy in &options.offered_policies {
            self.policies.known("policy", policy)?;
        }
        for host in &options.offered_receivers {
            check_label("offered_receivers", host)?;
        }
        check_count("exclude_disks", options.excluded_disks.len(), PATTERNS_MAX)
    }

    /// Rules in order of precedence.
    pub fn rules_in_order(&self) -> Vec<(&str, &Rule)> {
        let mut rules: Vec<_> = self.rules.iter().map(|(name, rule)| (name.as_str(), rule)).collect();
        rules.sort_unstable_by_key(|(_, rule)| rule.order);
        rules
    }

    pub(super) fn add_rule(&mut self, index: u64, name: &str, spec: &RuleSpec) -> Result<Reply, Refusal> {
        check_name(name)?;
        check_label("pattern", &spec.pattern)?;
        check_line("host", &spec.host)?;
        check_labels("metadata", &spec.metadata)?;
        self.lasting_vault(spec.vault)?;
        self.policies.known("policy", &spec.policy)?;
        if self.rules.contains(&name.to_owned()) {
            return Err(Refusal::exists("rule", name));
        }
        Refusal::check_room("rules", self.rules.len(), RULES_MAX as u64)?;
        let row = Rule {
            spec: spec.clone(),
            order: index,
        };
        self.rules.insert(name.to_owned(), row);
        self.catalogue_falls_behind(spec.vault);
        Ok(Reply::Made(index))
    }

    pub(super) fn remove_rule(&mut self, name: &str) -> Result<Reply, Refusal> {
        let Some(rule) = self.rules.remove(&name.to_owned()) else {
            return Err(Refusal::missing("rule", name));
        };
        self.rule_options.remove(&name.to_owned());
        self.catalogue_falls_behind(rule.spec.vault);
        Ok(Reply::Done)
    }

    /// Refuses to remove a policy or vault that a rule assigns to new VMs.
    pub(super) fn check_unruled(&self, what: &str, has_it: impl Fn(&RuleSpec) -> bool) -> Result<(), Refusal> {
        match self.rules.iter().find(|(_, rule)| has_it(&rule.spec)) {
            Some((name, _)) => Err(Refusal::held(format!(
                "rule {name} gives {what} to new machines; remove the rule first"
            ))),
            None => Ok(()),
        }
    }

    pub(super) fn check_not_offered(&self, policy: PolicyId, name: &str) -> Result<(), Refusal> {
        match self
            .rule_options
            .iter()
            .find(|(_, options)| options.offered_policies.contains(&policy))
        {
            Some((rule, _)) => Err(Refusal::held(format!(
                "rule {rule} offers policy {name} to a tenant; remove the rule first"
            ))),
            None => Ok(()),
        }
    }

    pub(super) fn check_rules(&self) -> Result<(), String> {
        let hangs = |rule: &RuleSpec| !self.policies.contains(&rule.policy) || !self.vaults.contains(&rule.vault);
        match self.rules.iter().find(|(_, rule)| hangs(&rule.spec)) {
            Some((name, _)) => Err(format!("the policy or the vault of rule {name} is gone")),
            None => Ok(()),
        }
    }
}
