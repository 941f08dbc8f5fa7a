//! What a limited caller can see, and the messages of scopes. Pure.

use std::collections::{BTreeMap, BTreeSet};

use tresor_coordinator_leader::presence::Presence;
use tresor_coordinator_state::State;
use tresor_coordinator_state::access::Scope;
use tresor_coordinator_state::command::Failure;
use tresor_coordinator_state::entry::Actor;
use tresor_coordinator_state::rows::Job;
use tresor_coordinator_state::site::Action;
use tresor_proto::v1;
use tresor_vocabulary::ids::{ItemId, JobId, PolicyId, VaultId};
use tresor_vocabulary::values::Role;
use tresor_vocabulary::{failure, human};

use super::error::RequestError;
use super::foreign_hosts::ForeignHosts;
use super::machine::machine_at;
use super::{convert, resolve};

/// Parses the scope of a role. Only a restorer can lack the right to overwrite, because an operator may make any disk an item's own.
pub fn read(state: &State, role: &str, message: Option<&v1::Scope>) -> Result<Scope, RequestError> {
    let (role, message) = (Role::of(role), message.cloned().unwrap_or_default());
    let vaults = message.vaults.iter().map(|name| resolve::vault(state, name));
    let mut scope = Scope {
        vaults: vaults.collect::<Result<_, _>>()?,
        labels: message.labels,
        own_disks_only: false,
    };
    if message.overwrite_any && (scope.is_limited() || role.is_some_and(|role| !role.may_restore())) {
        return Err(RequestError::invalid(
            "scope.overwrite_any",
            "needs an unlimited role that may restore",
        ));
    }
    if role == Some(Role::Auditor) && scope.is_limited() {
        return Err(RequestError::invalid(
            "scope",
            "an auditor cannot be limited, because the audit trail covers all vaults",
        ));
    }
    scope.own_disks_only = scope.is_limited() || role == Some(Role::Restorer) && !message.overwrite_any;
    Ok(scope)
}

pub fn message(state: &State, role: &str, scope: &Scope) -> v1::Scope {
    v1::Scope {
        vaults: scope.vaults.iter().map(|id| convert::vault_name(state, *id)).collect(),
        labels: scope.labels.clone(),
        overwrite_any: !scope.own_disks_only && Role::of_caller(role).is_some_and(Role::may_restore),
    }
}

pub fn has_item(state: &State, scope: &Scope, id: ItemId) -> bool {
    !scope.is_limited() || state.items().get(&id).is_some_and(|item| scope.has_item(&item.spec))
}

/// The worker that sees a protected item's VM. The VM of an unprotected item may belong to somebody else by now.
pub(crate) fn own_machine_at(state: &State, presence: &Presence, id: ItemId) -> String {
    match state.machines().contains(&id) && state.items().get(&id).is_some_and(|item| item.protected) {
        true => machine_at(state, presence, id),
        false => String::new(),
    }
}

/// The items that a job backs up or reads.
pub fn items_of(state: &State, job: &Job) -> Vec<ItemId> {
    let mut items = job.spec.work.all_items();
    items.extend(convert::item_of(state, job));
    items
}

/// An unlimited caller may restore to any path, and that may name another tenant.
fn has_foreign_target(state: &State, job: &Job) -> bool {
    let Some((_, _, target)) = job.spec.work.restore() else {
        return false;
    };
    let is_limited = |token| {
        state
            .token_access(token)
            .is_some_and(|access| access.scope.is_limited())
    };
    let item = convert::item_of(state, job).and_then(|item| state.items().get(&item));
    let is_own = item.is_some_and(|item| item.spec.disks.iter().any(|disk| disk.path == target.path));
    !is_own && !matches!(job.by, Actor::Token(token) if is_limited(token))
}

/// A job with one foreign item is foreign. A job without items needs its whole vault.
pub fn has_job(state: &State, scope: &Scope, job: &Job) -> bool {
    if scope.is_limited() && has_foreign_target(state, job) {
        return false;
    }
    if scope.owns_vault(job.spec.vault) {
        return true;
    }
    let items = items_of(state, job);
    !items.is_empty() && items.into_iter().all(|item| has_item(state, scope, item))
}

/// Why a backup may not begin, if its vault has reached its quota.
pub fn over_quota(state: &State, job: JobId) -> Option<Failure> {
    let spec = &state
        .jobs()
        .get(&job)
        .filter(|job| !job.spec.work.items().is_empty())?
        .spec;
    let (quota, used) = state.quota(spec.vault).filter(|(quota, used)| used >= quota)?;
    // A quota must not halt a planned move, whose VMs may be down already.
    let run = state.sites().get(&spec.vault).and_then(|site| site.active_run());
    if run.is_some_and(|run| run.jobs().any(|id| id == job) || run.is_at(Action::Replicate) && spec.is_replication()) {
        return None;
    }
    let name = convert::vault_name(state, spec.vault);
    Some(Failure {
        kind: failure::Kind::Full,
        message: format!(
            "vault {name} uses {} of its quota of {}",
            human::size(used),
            human::size(quota)
        ),
        hint: String::from(
            "an admin can raise it with `tresor vault quota`; garbage collection frees the space of expired points",
        ),
    })
}

/// What the items of a limited caller use. Policies and hosts are shared, so their names and counts come from here.
#[derive(Debug, Default)]
pub struct Holdings {
    vaults: BTreeMap<VaultId, u64>,
    pub policies: BTreeMap<PolicyId, u64>,
    hosts: BTreeSet<String>,
}

impl Holdings {
    /// Visits all items. `None` for an unlimited caller.
    pub fn of(state: &State, presence: &Presence, scope: &Scope) -> Option<Self> {
        scope.is_limited().then_some(())?;
        let mut all = Self {
            vaults: scope.vaults.iter().map(|id| (*id, 0)).collect(),
            ..Self::default()
        };
        for (rule, options) in crate::self_service::rules_of(state, scope) {
            for policy in options.offered_policies {
                all.vaults.entry(rule.vault).or_default();
                all.policies.entry(policy).or_default();
            }
        }
        for (id, item) in state.items().iter().filter(|(_, item)| scope.has_item(&item.spec)) {
            *all.vaults.entry(item.spec.vault).or_default() += u64::from(item.protected);
            item.spec
                .policy
                .iter()
                .for_each(|policy| *all.policies.entry(*policy).or_default() += 1);
            for host in [&item.spec.host, &own_machine_at(state, presence, *id)] {
                if !host.is_empty() && !all.hosts.contains(host) {
                    all.hosts.insert(host.clone());
                }
            }
        }
        Some(all)
    }

    pub fn foreign_hosts(&self, state: &State) -> ForeignHosts {
        let names = state.workers().values().map(|row| [&row.name, &row.facts.host]);
        let foreign = names.filter(|names| !names.iter().any(|name| self.hosts.contains(*name)));
        ForeignHosts(foreign.flatten().filter(|name| !name.is_empty()).cloned().collect())
    }

    pub fn has_vault(&self, vault: VaultId) -> bool {
        self.vaults.contains_key(&vault)
    }

    /// A vault that other teams share shows only its name and state.
    pub fn vault(&self, scope: &Scope, id: VaultId, whole: v1::Vault) -> v1::Vault {
        if scope.owns_vault(id) {
            return whole;
        }
        let v1::Vault {
            id: text,
            name,
            state,
            key,
            ..
        } = whole;
        v1::Vault {
            id: text,
            name,
            state,
            key,
            items: self.vaults.get(&id).copied().unwrap_or(0),
            ..Default::default()
        }
    }

    /// Only the name and state of a worker that has items of the caller.
    pub fn worker(&self, whole: v1::Worker) -> Option<v1::Worker> {
        let v1::Worker {
            id,
            name,
            host,
            state,
            no_jobs,
            ..
        } = whole;
        (self.hosts.contains(&name) || self.hosts.contains(&host)).then(|| v1::Worker {
            id,
            name,
            host,
            state,
            no_jobs,
            ..Default::default()
        })
    }
}
