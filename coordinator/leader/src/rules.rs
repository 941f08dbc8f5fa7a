//! Protects VMs automatically by rules. Pure.
//!
//! The first matching rule protects a new VM. A VM that a user has unprotected is not new. Neither is a VM with the name of an item
//! that was protected by its disk files, because those files are taken to be the VM's.
//!
//! ◆ A restored VM has the data of its source item, and a name that a tenant may have chosen. So only the rules of that item's vault
//! protect it. It gets that item's labels, and its name ties it to no other item.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use tresor_coordinator_state::command::{Command, ItemSpec, RuleSpec};
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::extensions::Extension;
use tresor_coordinator_state::rows::Worker;
use tresor_coordinator_state::rules::{Rule, RuleOptions};
use tresor_coordinator_state::{ITEMS_MAX, State};
use tresor_vocabulary::exclusion::PATTERNS_MAX;
pub use tresor_vocabulary::glob::fits;
use tresor_vocabulary::ids::{ItemId, MachineId, VaultId};
use tresor_vocabulary::manager::OWNER_KEY;

use super::inventory::ReportedVm;
use super::managers::ManagedMachine;
use super::managers::tags::{self, Wish};
use super::presence::Presence;
use super::providers::PROVIDER_KEY;

/// Maximum VMs protected per pass, so that the log is not flooded. The rest follow a second later.
pub(crate) const PROTECTED_MAX: usize = 100;
/// Longest name of an item, bytes.
const NAME_MAX: usize = 255;

/// The protection status of a VM that a worker sees.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProtectionStatus {
    /// The VM was never protected or unprotected.
    New,
    Protected(ItemId),
    /// A user has unprotected the VM, it has failed over to another site, or its manager has retired it.
    Unprotected,
}

impl ProtectionStatus {
    pub fn of(state: &State, machine: MachineId, seen: &ReportedVm, worker: &Worker) -> Self {
        if let Some(item) = state.protected_machine(machine) {
            return Self::Protected(item);
        }
        // After a failover, the old copy of a plan's VM remains until its host is fenced. A failback needs that VM for its own item.
        let is_standby_item = |id: ItemId| {
            state
                .items()
                .get(&id)
                .is_some_and(|item| state.is_standby(item.spec.vault))
        };
        let is_kept_elsewhere = |id: ItemId| is_standby_item(id) || state.retired(id).is_some();
        let mut is_left = state.declined().contains(&machine) || state.items_of_machine(machine).any(is_kept_elsewhere);
        let is_restored = restored_from(state, machine, seen).is_some();
        for id in state
            .items_named(&seen.name)
            .filter(|_| !is_restored)
            .filter(|id| !state.machines().contains(id) && !seen.metadata.contains_key(PROVIDER_KEY))
        {
            let Some(item) = state.items().get(&id).filter(|item| is_host(&item.spec.host, worker)) else {
                continue;
            };
            // An item discovered in a vault has no disks. The VM counts as new, and continues that item.
            match item.spec.disks.is_empty() {
                true => {}
                false if item.protected => return Self::Protected(id),
                false => is_left = true,
            }
        }
        if is_left { Self::Unprotected } else { Self::New }
    }
}

/// The reported VMs whose disk files an item protects. Empty if the item is itself a VM.
pub fn machines_of_files(state: &State, presence: &Presence, item: ItemId) -> Vec<MachineId> {
    if state.machines().contains(&item) {
        return Vec::new();
    }
    let of_item = presence.machines().all().filter(|(machine, at, seen)| {
        let worker = state.workers().get(at);
        worker.is_some_and(|worker| {
            ProtectionStatus::of(state, *machine, seen, worker) == ProtectionStatus::Protected(item)
        })
    });
    of_item.map(|(machine, ..)| machine).collect()
}

/// Whether a worker matches `host`. An empty `host` matches any worker.
fn is_host(host: &str, worker: &Worker) -> bool {
    host.is_empty() || host == worker.name || host == worker.facts.host
}

/// The first rule that matches a VM. `rules` must be in evaluation order.
pub fn matching<'r>(
    rules: &[(&'r str, &'r Rule)],
    seen: &ReportedVm,
    worker: &Worker,
) -> Option<(&'r str, &'r RuleSpec)> {
    first_matching(rules, seen, Some(worker))
}

/// A machine without a worker matches only the rules that name no host.
fn first_matching<'r>(
    rules: &[(&'r str, &'r Rule)],
    seen: &ReportedVm,
    worker: Option<&Worker>,
) -> Option<(&'r str, &'r RuleSpec)> {
    let matches = |rule: &RuleSpec| {
        let mut wanted = rule.metadata.iter();
        worker.map_or(rule.host.is_empty(), |worker| is_host(&rule.host, worker))
// A rule for libvirt must not begin to snapshot a platform when a worker gets its provider.
&& rule.metadata.get(PROVIDER_KEY) == seen.metadata.get(PROVIDER_KEY)
            && wanted.all(|(key, value)| seen.metadata.get(key) == Some(value))
            && fits(&rule.pattern, &seen.name)
    };
    let found = rules.iter().find(|(_, rule)| matches(&rule.spec));
    found.map(|(name, rule)| (*name, &rule.spec))
}

/// The item from whose point a restore created a VM. It may be gone, or belong to another cluster.
pub fn restored_from(state: &State, machine: MachineId, seen: &ReportedVm) -> Option<ItemId> {
    let item = seen.restored_from.or_else(|| state.restored_from(machine))?;
    Some(state.source_of(item).unwrap_or(item))
}

/// The rule that protects a new VM: like [`matching`], but a restored VM stays in the vault of its source item.
pub fn protecting<'r>(
    state: &State,
    rules: &[(&'r str, &'r Rule)],
    (machine, seen): (MachineId, &ReportedVm),
    worker: &Worker,
) -> Option<(&'r str, &'r RuleSpec)> {
    first_protecting(state, rules, (machine, seen), Some(worker))
}

/// The rule of a manager's provider that applies to one of its machines.
pub(crate) fn protecting_managed<'r>(
    state: &State,
    rules: &[(&'r str, &'r Rule)],
    machine: MachineId,
    managed: &ManagedMachine,
) -> Option<(&'r str, &'r RuleSpec)> {
    first_protecting(state, rules, (machine, &managed.seen), None)
}

fn first_protecting<'r>(
    state: &State,
    rules: &[(&'r str, &'r Rule)],
    (machine, seen): (MachineId, &ReportedVm),
    worker: Option<&Worker>,
) -> Option<(&'r str, &'r RuleSpec)> {
    let Some(source) = restored_from(state, machine, seen) else {
        return first_matching(rules, seen, worker);
    };
    let vault = state.items().get(&source)?.spec.vault;
    let own = Vec::from_iter(rules.iter().copied().filter(|(_, rule)| rule.spec.vault == vault));
    first_matching(&own, seen, worker)
}

/// The item that a rule makes of a VM.
#[doc(hidden)]
#[derive(Debug, Clone)]
pub struct Assignment {
    pub spec: ItemSpec,
    pub options: RuleOptions,
    /// The name of the rule.
    pub rule: String,
}

impl Assignment {
    /// A managed VM has two descriptions. The first rule that matches that of its host or that of its manager applies.
    pub fn of(
        (state, presence): (&State, &Presence),
        rules: &[(&str, &Rule)],
        (machine, seen): (MachineId, &ReportedVm),
        worker: &Worker,
    ) -> Option<Self> {
        let of_host = protecting(state, rules, (machine, seen), worker);
        let position = |name: &str| rules.iter().position(|(known, _)| *known == name);
        if let Some(managed) = presence.machines().managed(machine)
            && let Some(rule) = protecting_managed(state, rules, machine, managed)
            && of_host.is_none_or(|(other, _)| position(rule.0) <= position(other))
        {
            return Self::of_managed(state, rule, machine, managed);
        }
        let rule = of_host?;
        Self::by_rule(state, rule, state.rule_options(rule.0), (machine, seen))
    }

    /// ◆ The owner's label comes from the manager alone, and a tag never shortens the retention of a former item.
    fn of_managed(
        state: &State,
        rule: (&str, &RuleSpec),
        machine: MachineId,
        managed: &ManagedMachine,
    ) -> Option<Self> {
        let mut options = state.rule_options(rule.0);
        let owner = (!managed.owner.is_empty()).then(|| (OWNER_KEY.to_owned(), managed.owner.clone()));
        options.labels.extend(owner.clone());
        options.excluded_disks.extend(managed.excluded.iter().cloned());
        options.excluded_disks.truncate(PATTERNS_MAX);
        let mut given = Self::by_rule(state, rule, options, (machine, &managed.seen))?;
        given.spec.labels.extend(owner);
        if let Wish::Policy(policy) = tags::wish(state, rule, &managed.tag) {
            (given.spec.policy, given.options.awaits_tenant) = (Some(policy), false);
        }
        let former = state.former_item(&given.spec.name, given.spec.vault, Some(&managed.spec));
        if let Some((item, policy)) = former.zip(given.spec.policy)
            && tags::would_shorten(state, item, policy)
        {
            given.spec.policy = state.items().get(&item)?.spec.policy.or(Some(policy));
        }
        Some(given)
    }

    fn by_rule(
        state: &State,
        (name, rule): (&str, &RuleSpec),
        options: RuleOptions,
        (machine, seen): (MachineId, &ReportedVm),
    ) -> Option<Self> {
        if state.is_standby(rule.vault) {
            return None;
        }
        let source = restored_from(state, machine, seen).and_then(|item| state.items().get(&item));
        let spec = ItemSpec {
            name: free_name(state, seen, machine, rule.vault, !options.labels.is_empty()),
            vault: rule.vault,
            policy: Some(rule.policy),
            host: String::new(),
            worker_labels: BTreeMap::new(),
            labels: source.map_or(&options.labels, |item| &item.spec.labels).clone(),
            disks: Vec::new(),
            allow_live: false,
            allow_backing: false,
        };
        let rule = name.to_owned();
        Some(Self { spec, options, rule })
    }
}

/// The providers through which restores have begun. They may list a new machine before the log knows its source.
fn restoring_providers(state: &State) -> BTreeSet<&str> {
    let jobs = state.open_jobs().filter_map(|id| state.jobs().get(&id));
    let restores = jobs
        .filter(|job| !job.attempts.is_empty())
        .filter_map(|job| job.spec.work.restore());
    restores.filter_map(|(_, _, target)| target.provider()).collect()
}

/// Commands that protect the new VMs that match a rule.
pub fn due(state: &State, presence: &Presence, now: Time) -> Vec<Command> {
    let rules = state.rules_in_order();
    // At the item limit, the log would reject the same commands on every pass.
    if rules.is_empty() || state.items().len() as u64 >= ITEMS_MAX {
        return Vec::new();
    }
    let restoring = LazyCell::new(|| restoring_providers(state));
    let due = presence.machines().all().filter_map(|(machine, worker, seen)| {
        let worker = state.workers().get(&worker)?;
        if ProtectionStatus::of(state, machine, seen, worker) != ProtectionStatus::New {
            return None;
        }
        let given = Assignment::of((state, presence), &rules, (machine, seen), worker);
        let Assignment { spec, options, .. } = given.filter(|given| !given.options.awaits_tenant)?;
        let must_wait = match presence.machines().managed(machine) {
            // Its manager names its owner, so it need not wait for other restores.
            Some(managed) => managed.absence.is_some() || !managed.busy.is_empty(),
            None => seen
                .metadata
                .get(PROVIDER_KEY)
                .is_some_and(|provider| restoring.contains(provider.as_str())),
        };
        if must_wait {
            return None;
        }
        let command = Command::ProtectMachine {
            item: item_id(machine, spec.vault, now),
            spec,
            machine: presence.machines().spec(machine),
            also: true,
        };
        let excluded = Some(options.excluded_disks).filter(|patterns| !patterns.is_empty());
        Some(command.extended(excluded.map(Extension::ExcludedDisks)))
    });
    due.take(PROTECTED_MAX).collect()
}

/// A unique item id. If two leaders protect the same VM, the log accepts only one.
fn item_id(machine: MachineId, vault: VaultId, now: Time) -> ItemId {
    let mut hasher = blake3::Hasher::new_derive_key("tresor 2026 item that a rule makes");
    hasher.update(&machine.0);
    hasher.update(&vault.0);
    hasher.update(&now.0.to_le_bytes());
    ItemId(*hasher.finalize().as_bytes().first_chunk().expect("a hash has 32 bytes"))
}

/// The VM's name. If another item of the vault has that name, appends a prefix of the VM's UUID, or all of it.
fn free_name(state: &State, seen: &ReportedVm, machine: MachineId, vault: VaultId, has_labels: bool) -> String {
    let name = seen.name.as_str();
    // ◆ With the name of an unprotected item, the VM would continue that item. A tenant may have chosen the name, and would get those points.
    let is_restored = restored_from(state, machine, seen).is_some();
    let blocks = |id: ItemId| {
        let is_foreign = is_restored || has_labels && state.items_of_machine(machine).all(|own| own != id);
        state
            .items()
            .get(&id)
            .is_some_and(|item| (item.protected || is_foreign) && item.spec.vault == vault)
    };
    let is_free = |name: &str| !state.items_named(name).any(blocks);
    if is_free(name) {
        return name.to_owned();
    }
    let uuid = machine.to_string();
    let with = |digits: &str| {
        let mut end = name.len().min(NAME_MAX - digits.len() - 1);
        while !name.is_char_boundary(end) {
            end -= 1;
        }
        format!("{}-{digits}", &name[..end])
    };
    let short = with(&uuid[..8]);
    if is_free(&short) { short } else { with(&uuid) }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
