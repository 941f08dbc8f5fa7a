//! The one answer to "is it safe?". The console, `status`, reports, metrics and notifications all show what [`verdict`] says. Pure.
//!
//! An item is safe only if all of its [conditions](crate::conditions) are true. The summary also names damage in older points,
//! and faults of vaults without protected items. An offline worker changes the verdict only when an item becomes late.

use tresor_coordinator_state::State;
use tresor_coordinator_state::command::Fault;
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::rows::VaultState;
use tresor_proto::v1;
use tresor_vocabulary::human;
use tresor_vocabulary::ids::VaultId;
use tresor_vocabulary::values::Verdict;

use super::error::shown;
use super::stores::fault_of;

pub const SAFE: &str = Verdict::Safe.word();
pub const NOT_SAFE: &str = Verdict::NotSafe.word();
pub const DAMAGED: &str = Verdict::Damaged.word();

/// Why the points in a store are at risk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Danger<'s> {
    pub store: u16,
    pub url: &'s str,
    /// None: unknown.
    pub since: Option<Time>,
    /// The rest of a sentence that begins with the store.
    pub what: String,
    pub cure: String,
}

/// The worst danger of each store of a vault.
pub fn dangers(state: &State, id: VaultId) -> Vec<Danger<'_>> {
    let vault = state
        .vaults()
        .get(&id)
        .filter(|row| matches!(row.state, VaultState::Ready(_)));
    let Some(name) = vault.map(|row| &row.spec.name) else {
        return Vec::new();
    };
    let danger = |(store, url)| {
        let known = state.condition(id, store);
        let (since, what, cure) = if let Some((fault, since, why)) = fault_of(state, id, store) {
            let (what, cure) = match fault {
                Fault::TakenOver => (
                    "was taken over, so no backup counts here",
                    "The other site holds the vault now. Take this store out only if both sites are to go on apart",
                ),
                Fault::Lost => ("no longer has the vault", "Mount its disk, or replace the store"),
                Fault::Away => ("does not answer", "Repair it, or replace the store"),
            };
            let why = why.replacen(&format!("store {url}: "), "", 1);
            (Some(since), format!("{what}: {}", shown(&why)), cure.to_owned())
        } else if let Some((what, cure)) =
            crate::integrity::unaccounted(state, id).filter(|_| store == state.main_store(id))
        {
            (None, what, cure)
        } else if crate::integrity::has_unconfirmed_damage(state, id, store) {
            let what = String::from("has damage, and no verify has read the other copies of those data since");
            let cure = format!("A verify follows by itself, or run: tresor vault verify {name} --level all");
            (None, what, cure)
        } else if let Some(suspicion) = known?.suspicions.first() {
            let what = format!("may have lost data: {}", shown(&suspicion.why));
            let cure = format!("A verify follows by itself, or run: tresor vault verify {name} --level all");
            (Some(suspicion.since), what, cure)
        } else {
            let date = Some(&known?.lifecycle.expiry).filter(|date| !date.is_empty())?;
            let what = format!(
                "has an expiry rule, which deletes objects that points need, one of them on {}",
                shown(date)
            );
            let cure = format!("Remove the rule from the bucket, then run: tresor vault verify {name} --level names");
            (None, what, cure)
        };
        Some(Danger {
            store,
            url,
            since,
            what,
            cure,
        })
    };
    state.stores_of(id).into_iter().filter_map(danger).collect()
}

/// Whether the vault has known data loss.
pub(crate) fn is_damaged(state: &State, id: VaultId) -> bool {
    state.points_in(id).harmed > 0 || state.found_wrong(id).is_some()
}

/// The verdict on some vaults, and on their items.
pub fn verdict(state: &State, vaults: impl Iterator<Item = VaultId>, items: &v1::ItemCounts) -> v1::Verdict {
    let (mut points, mut damaged, mut stores, mut suspects) = (0, 0, 0, 0);
    let (mut standby_of, mut is_failing_over) = (Vec::new(), false);
    let suspect_in = Vec::from_iter(
        state
            .suspects()
            .filter_map(|(item, _)| Some(state.items().get(&item)?.spec.vault)),
    );
    for id in vaults {
        suspects += suspect_in.iter().filter(|vault| **vault == id).count();
        points += state.points_in(id).harmed as usize;
        damaged += usize::from(is_damaged(state, id));
        stores += dangers(state, id).len();
        is_failing_over |= state.sites().get(&id).is_some_and(|site| site.active_run().is_some());
        standby_of.extend(
            state
                .recovery_plan(id)
                .filter(|_| state.is_standby(id))
                .map(|plan| plan.name.as_str()),
        );
    }
    let unsafe_items = items.damaged + items.failing + items.never + items.late + items.needs_drill + items.at_risk;
    let protected = unsafe_items + items.ok + items.no_schedule;
    let are = |count: usize| if count == 1 { "is" } else { "are" };
    let mut parts = Vec::new();
    if points > 0 {
        parts.push(format!(
            "{} {} damaged",
            human::many(points, "recovery point"),
            are(points)
        ));
    } else if damaged > 0 {
        parts.push(format!("a verify found damage in {}", human::many(damaged, "vault")));
    }
    match (unsafe_items, protected) {
        (0, _) => {}
        (1, 1) => parts.push(String::from("your item is not safe")),
        (count, all) => parts.push(format!(
            "{} of {} items {} not safe",
            human::count(count),
            human::count(all),
            are(count as usize)
        )),
    }
    if suspects > 0 {
        parts.push(format!(
            "ransomware may have encrypted {}",
            human::many(suspects, "item")
        ));
    }
    if stores > 0 {
        parts.push(format!("{} {} in danger", human::many(stores, "store"), are(stores)));
    }
    let state = match () {
        () if damaged > 0 => DAMAGED,
        () if !parts.is_empty() => NOT_SAFE,
        () => SAFE,
    };
    let summary = match protected {
        _ if !parts.is_empty() => parts.join("; "),
        0 if !standby_of.is_empty() => format!("this site is the standby of plan {}", standby_of.join(" and ")),
        0 if is_failing_over => String::from("a failover has not started its VMs yet"),
        0 => String::from("nothing is protected"),
        1 => String::from("your item is safe"),
        all => format!("all {} items are safe", human::count(all)),
    };
    v1::Verdict {
        state: state.to_owned(),
        summary,
    }
}

pub fn of_cluster(state: &State, items: &v1::ItemCounts) -> v1::Verdict {
    verdict(state, state.vaults().iter().map(|(id, _)| *id), items)
}

/// The verdict for a limited caller. Of a vault that others share, only the caller's items count.
pub fn of_scope(state: &State, scope: &tresor_coordinator_state::access::Scope, items: &v1::ItemCounts) -> v1::Verdict {
    let mut verdict = verdict(
        state,
        scope.vaults.iter().copied().filter(|id| scope.owns_vault(*id)),
        items,
    );
    if verdict.is_safe()
        && state
            .suspects()
            .any(|(item, _)| super::scope::has_item(state, scope, item))
    {
        (verdict.state, verdict.summary) = (NOT_SAFE.into(), "ransomware may have encrypted an item".into());
    }
    verdict
}

/// The verdict on the data in one vault. It ignores the states of the vault's items.
pub fn of_vault(state: &State, id: VaultId) -> v1::Verdict {
    let mut verdict = verdict(state, std::iter::once(id), &v1::ItemCounts::default());
    if verdict.is_safe() {
        verdict.summary = String::from("no damage is known");
    }
    verdict
}

#[cfg(test)]
mod tests;
