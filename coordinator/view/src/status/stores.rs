//! Describes what is wrong with a store of a vault, and what to do about it.

use tresor_coordinator_state::stores::{ReplicaState, Store, Stores};
use tresor_vocabulary::failure;
use tresor_vocabulary::ids::{PointId, VaultId};
use tresor_vocabulary::values::Cure;

use super::ClusterView;
use super::attention::listed;
use crate::convert;
use crate::error::shown;
use crate::policy::span_in_words;
use crate::status::warnings::Warnings;
use crate::stores::fault_of;
use crate::verdict;

/// Warn when a store needs a resync for longer, milliseconds.
const DOUBT_MS: i64 = 3600 * 1000;
/// Warn when the replication lag is greater, milliseconds.
const BEHIND_MS: i64 = 24 * 3600 * 1000;

pub(super) fn dangers(seen: ClusterView<'_>, said: &mut Warnings) {
    for (name, id) in seen.state.vaults_by_name() {
        for danger in verdict::dangers(seen.state, id) {
            let lasted = danger
                .since
                .map(|since| seen.now.since(since))
                .filter(|ms| *ms >= 60_000);
            let began = lasted
                .map(|ms| format!("This began {} ago. ", span_in_words(ms)))
                .unwrap_or_default();
            said.push_with(
                (Cure::ShowVault, name),
                format!(
                    "Store {} of vault {name} {}. {began}{}",
                    shown(danger.url),
                    danger.what,
                    danger.cure
                ),
            );
        }
    }
}

pub(super) fn sentences(seen: ClusterView<'_>, said: &mut Warnings) {
    for (name, id) in seen.state.vaults_by_name() {
        let Some(row) = seen.state.stores().get(&id).filter(|row| !row.is_alone()) else {
            continue;
        };
        for (number, store) in &row.stores {
            let problems = [problem(seen, id, *number, store), old_keys(seen, id, *number)];
            let problems = problems.into_iter().flatten();
            said.extend_with(
                (Cure::ShowVault, name),
                problems.map(|problem| format!("Store {} of vault {name} {problem}", shown(&store.url))),
            );
        }
        said.extend_with((Cure::ShowVault, name), only_away(seen, (name, id), row));
        said.extend_with((Cure::ShowVault, name), turning(seen, (name, id), row));
    }
}

/// A store's worst problem, as the rest of a sentence.
fn problem(seen: ClusterView<'_>, vault: VaultId, number: u16, store: &Store) -> Option<String> {
    if store.stays() && fault_of(seen.state, vault, number).is_some() {
        // `dangers` reports this.
        return None;
    }
    let failing = store.failing.as_ref().map(|failing| &failing.newest.failure);
    let failing = failing.filter(|failure| failure.kind != failure::Kind::Cancelled);
    let why = failing.map(|failure| shown(&failure.message)).unwrap_or_default();
    if failing.is_some() && !store.stays() {
        return Some(format!(
            "was not emptied: {why}. `tresor vault store fill` takes the removal back"
        ));
    }
    if failing.is_some_and(|failure| failure.kind != failure::Kind::Retry) {
        return Some(format!("cannot be filled: {why}"));
    }
    let behind = seen.state.behind(vault, number);
    match &store.standing {
        ReplicaState::Doubted { why, since, .. } if !why.is_empty() && seen.now.since(*since) >= DOUBT_MS => {
            Some(format!(
                "has to be compared with the others, because {}. Until then garbage collection frees no space in this vault",
                shown(why)
            ))
        }
        ReplicaState::Counts { .. } if behind.since.is_some_and(|since| seen.now.since(since) >= BEHIND_MS) => Some(
            format!("lacks {}, the oldest for more than a day", points(behind.points)),
        ),
        _ => None,
    }
}

/// Warns that removed keys may still open a store.
fn old_keys(seen: ClusterView<'_>, vault: VaultId, number: u16) -> Option<String> {
    let since = seen.state.old_keys_since(vault, number)?;
    Some(format!(
        "does not have the keys that were changed at {since}. Until it gets them, removed keys still open it, and new ones do not"
    ))
}

/// Warns of points that only unreachable stores have.
fn only_away(seen: ClusterView<'_>, (name, id): (&str, VaultId), row: &Stores) -> Option<String> {
    let state = seen.state;
    let counting = row.stores.iter().filter(|(_, store)| store.counts());
    let (present, away): (Vec<_>, Vec<_>) = counting.partition(|(_, store)| store.is_present());
    if present.is_empty() || away.is_empty() {
        return None;
    }
    let is_in = |stores: &[(&u16, &Store)], point| {
        let mut numbers = stores.iter().map(|(number, _)| **number);
        numbers.any(|number| state.restores(id, number, point))
    };
    // All other points are complete in every trusted store.
    let lacked = state.lacked_points(id);
    let only_away = lacked.filter(|point| is_in(&away, *point) && !is_in(&present, *point));
    let named = |point: PointId| {
        let row = state.points().get(&point).filter(|row| row.hidden.is_none())?;
        Some(format!("{} of {}", convert::item_name(state, row.item), row.time))
    };
    let named: Vec<String> = only_away.filter_map(named).collect();
    let (are, stores) = match named.len() {
        0 => return None,
        1 => ("is", "a store that does not answer"),
        _ => ("are", "stores that do not answer"),
    };
    let count = points(named.len() as u64);
    Some(format!(
        "{count} of vault {name} {are} only in {stores}: {}",
        listed(named.iter().map(String::as_str))
    ))
}

/// Warns that backups wait for a failover.
fn turning(seen: ClusterView<'_>, (name, id): (&str, VaultId), row: &Stores) -> Option<String> {
    let missing = row.turning.iter().map(|number| seen.state.behind(id, *number).points);
    let missing = missing.max()?;
    Some(format!(
        "Backups of vault {name} wait for a fail-over. Still to be copied: {}",
        points(missing)
    ))
}

fn points(count: u64) -> String {
    match count {
        1 => String::from("1 point"),
        count => format!("{count} points"),
    }
}

#[cfg(test)]
mod tests;
