//! Compares an item before and after a change of its owner: who has access, and which protections end. Pure.
//!
//! A tenant is no object of the cluster. Vault, labels and policy together decide who owns an item, so the comparison covers all three.

use std::collections::BTreeSet;

use tresor_coordinator_state::State;
use tresor_coordinator_state::access::Scope;
use tresor_coordinator_state::approvals::keeps_less;
use tresor_coordinator_state::command::{Command, ItemSpec};
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::owners::MoveSettings;
use tresor_proto::v1;
use tresor_vocabulary::ids::{ItemId, VaultId};
use tresor_vocabulary::values::AccessChange;

use crate::convert::vault_name;
use crate::error::{RequestError, found};
use crate::resolve;

/// The tokens, groups and channels with a limited role, each with its name for users.
fn tenants(state: &State, now: Time) -> Vec<(String, &Scope)> {
    let tokens = state.tokens().iter().filter(|(_, token)| token.is_good(now));
    // A person's tokens come from a group, which is listed itself.
    let tokens = tokens.filter_map(|(id, token)| {
        let access = state.token_access(*id).filter(|access| access.person.is_none())?;
        Some((format!("token {}", token.name), &access.scope))
    });
    let groups = state
        .grants()
        .iter()
        .map(|(name, grant)| (format!("group {name}"), &grant.scope));
    let channels = state.channels().iter();
    let channels = channels.filter_map(|(name, _)| Some((format!("channel {name}"), state.channel_owner(name)?)));
    let all = tokens.chain(groups).chain(channels);
    all.filter(|(_, scope)| scope.is_limited()).collect()
}

fn copy_vault(state: &State, spec: &ItemSpec) -> Option<VaultId> {
    Some(state.copy_rule(spec.policy?)?.vault)
}

/// What becomes of the former item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Former {
    /// It gets the new spec, and its copies and originals get the new labels.
    Continues,
    /// It keeps its spec and its points.
    Stays,
}

fn compare(
    state: &State,
    (item, old): (ItemId, &ItemSpec),
    new: &ItemSpec,
    former: Former,
    now: Time,
) -> v1::OwnerChange {
    let copies = state
        .copy_items_of(item)
        .filter_map(|copy| Some(state.items().get(&copy)?.spec.vault));
    let earlier: BTreeSet<VaultId> = copies.chain([old.vault]).collect();
    let later: BTreeSet<VaultId> = copy_vault(state, new).into_iter().chain([new.vault]).collect();
    let earlier_labels = if former == Former::Continues {
        &new.labels
    } else {
        &old.labels
    };
    let mut change = v1::OwnerChange {
        ended_protections: ended_protections(state, old, new, former),
        ..Default::default()
    };
    for (who, scope) in tenants(state, now) {
        let had = earlier.iter().any(|vault| scope.has_items_with(*vault, &old.labels));
        let of_earlier = earlier
            .iter()
            .filter(|vault| scope.has_items_with(**vault, earlier_labels));
        let of_later = later.iter().filter(|vault| scope.has_items_with(**vault, &new.labels));
        let vaults: BTreeSet<&VaultId> = of_earlier.chain(of_later).collect();
        let access = match (had, !vaults.is_empty()) {
            (false, false) => continue,
            (false, true) => AccessChange::Gains,
            (true, true) => AccessChange::Keeps,
            (true, false) => AccessChange::Loses,
        };
        // ◆ The former owner would get every later backup.
        let copied_to = copy_vault(state, new).filter(|vault| scope.has_items_with(*vault, &new.labels));
        if let Some(vault) = copied_to.filter(|_| scope.has_item(old) && !scope.has_item(new)) {
            let vault = vault_name(state, vault);
            change.refusal = format!("{who} loses the item, but would read its later backup copies in vault {vault}");
            change.hint = String::from("give the item another policy with --policy");
        }
        change.access.push(v1::ChangedAccess {
            who,
            change: access.into(),
            vaults: vaults.into_iter().map(|vault| vault_name(state, *vault)).collect(),
        });
    }
    change
}

fn ended_protections(state: &State, old: &ItemSpec, new: &ItemSpec, former: Former) -> Vec<String> {
    let (from, to, mut ended) = (vault_name(state, old.vault), vault_name(state, new.vault), Vec::new());
    let has_locks = |vault| state.locks_of(vault).any(|(.., locks)| locks.policy.is_some());
    if has_locks(old.vault) && !has_locks(new.vault) {
        ended.push(format!("vault {from} has object locks, and vault {to} has none"));
    }
    let (stores, fewer) = (state.stores_of(old.vault).len(), state.stores_of(new.vault).len());
    if stores > fewer {
        ended.push(format!(
            "vault {from} has {stores} stores, and vault {to} has only {fewer}"
        ));
    }
    let policy = |spec: &ItemSpec| Some(&state.policies().get(&spec.policy?)?.spec);
    match (policy(old), policy(new)) {
        (Some(before), None) if before.schedule.is_empty() => {}
        (Some(before), None) => ended.push(format!(
            "policy {} has scheduled its backups, and now none does",
            before.name
        )),
        (before, Some(after)) if keeps_less(before.map_or("", |before| &before.retention), &after.retention) => {
            ended.push(format!("policy {} keeps fewer points: {}", after.name, after.retention));
        }
        _ => {}
    }
    let rule = |spec: &ItemSpec| state.copy_rule(spec.policy?);
    match (rule(old), rule(new)) {
        (Some(before), after) if after.is_none_or(|after| after.vault != before.vault) => {
            ended.push(format!(
                "its backup copies into vault {} end",
                vault_name(state, before.vault)
            ));
        }
        (Some(before), Some(after)) if keeps_less(&before.retention, &after.retention) => {
            ended.push(format!("fewer backup copies are kept: {}", after.retention));
        }
        _ => {}
    }
    if former == Former::Stays {
        let cure = match old.vault == new.vault {
            true => "its name would continue them",
            false => "`tresor item move` would take them along",
        };
        ended.push(format!(
            "the earlier points stay with item {} in vault {from}; {cure}",
            old.name
        ));
    }
    ended
}

/// The settings that a request gives to a moved item.
pub fn move_settings(state: &State, request: &v1::StartItemMoveRequest) -> Result<MoveSettings, RequestError> {
    let policy = request.policy.as_deref().filter(|name| !name.is_empty());
    Ok(MoveSettings {
        labels: request.labels.clone().map(|given| given.labels),
        changes_policy: request.policy.is_some(),
        policy: policy.map(|name| resolve::policy(state, name)).transpose()?,
    })
}

pub fn of_move(
    state: &State,
    item: ItemId,
    (vault, settings): (VaultId, &MoveSettings),
    now: Time,
) -> Result<v1::OwnerChange, RequestError> {
    let old = &found(state.items().get(&item), "item", item)?.spec;
    let new = settings.apply(old, vault);
    let mut change = compare(state, (item, old), &new, Former::Continues, now);
    change
        .ended_protections
        .extend(crate::trust::distrust(state, &new.host, vault));
    if let Some(why) = state.copies_block_move(item, vault) {
        change.refusal = why;
    } else if settings.changes_policy && copy_vault(state, &new) == Some(vault) {
        change.refusal = String::from("the new policy sends its backup copies into the new vault");
        change.hint = String::from("choose another policy");
    }
    Ok(change)
}

/// Who gains access through a second item of the same VM or disks. No protection ends.
fn parallel_warnings(state: &State, first: ItemId, new: &ItemSpec, now: Time) -> Vec<String> {
    let Some(row) = state.items().get(&first) else {
        return Vec::new();
    };
    let access = compare(state, (first, &row.spec), new, Former::Stays, now).access;
    let gains = access
        .iter()
        .filter(|access| access.change() == Some(AccessChange::Gains));
    let sentence = |gain: &v1::ChangedAccess| format!("{}; item {} has the same disks", gain.sentence(), row.spec.name);
    gains.map(sentence).collect()
}

/// Warnings for a command that protects a VM or disks again, or gives an item other labels. Empty if their owner stays the same.
pub fn warnings(state: &State, command: &Command, now: Time) -> Vec<String> {
    let (own, new, machine) = match command {
        Command::Extended(command, _) => return warnings(state, command, now),
        Command::Protect { spec, .. } => (state.former_item(&spec.name, spec.vault, None), spec, Some(None)),
        Command::ProtectMachine { spec, machine, .. } => (
            state.former_item(&spec.name, spec.vault, Some(machine)),
            spec,
            Some(Some(machine)),
        ),
        Command::UpdateItem { item, spec, .. } | Command::SetMachine { item, spec, .. } => (Some(*item), spec, None),
        _ => return Vec::new(),
    };
    let elsewhere = machine.and_then(|machine| state.protection_elsewhere(own, new, machine));
    let parallel = machine.and_then(|machine| state.parallel_protection(own, new, machine));
    if let Some(item) = parallel.filter(|_| elsewhere.is_none()) {
        return parallel_warnings(state, item, new, now);
    }
    let former = if elsewhere.is_some() {
        Former::Stays
    } else {
        Former::Continues
    };
    let Some((item, row)) = elsewhere
        .or(own)
        .and_then(|item| Some((item, state.items().get(&item)?)))
    else {
        return Vec::new();
    };
    let mut change = compare(state, (item, &row.spec), new, former, now);
    if (row.spec.vault, &row.spec.labels) == (new.vault, &new.labels) {
        change.access.clear();
        if row.protected {
            return Vec::new();
        }
    }
    let refusal = tresor_proto::some(change.refusal);
    let access = change.access.iter().map(v1::ChangedAccess::sentence);
    access.chain(refusal).chain(change.ended_protections).collect()
}
