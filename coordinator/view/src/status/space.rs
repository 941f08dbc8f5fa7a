//! Describes why garbage collection frees no space, and the remedy. Normal progress needs no operator, and is shown with each vault.

use tresor_coordinator_leader::capabilities::Capabilities;
use tresor_coordinator_leader::capacity::VaultSpace;
use tresor_coordinator_leader::sweeps;
use tresor_coordinator_state::sweeps::Sweep;
use tresor_vocabulary::failure;
use tresor_vocabulary::human;
use tresor_vocabulary::ids::{SessionId, VaultId};
use tresor_vocabulary::values::Cure;

use super::ClusterView;
use super::attention::listed;
use crate::error::shown;
use crate::policy::span_in_words;
use crate::status::warnings::Warnings;

/// Warn when a run lasts longer, or waits longer for a job, milliseconds.
const LONG_MS: i64 = 2 * 24 * 3600 * 1000;

pub(super) fn sentences(seen: ClusterView<'_>, said: &mut Warnings) {
    versions(seen, said);
    let nothing = Sweep::default();
    for (name, id) in seen.state.vaults_by_name() {
        let row = seen.state.sweeps().get(&id).unwrap_or(&nothing);
        said.extend_with(
            (Cure::ShowVault, name),
            failed(name, row).or_else(|| failing(seen, (name, id), row)),
        );
        said.extend_with((Cure::ShowVault, name), lasts(seen, name, row));
        said.extend_with((Cure::ShowVault, name), waits(seen, (name, id), row));
        if let Some(room) = seen.presence.rooms.of(id).filter(|room| room.is_short()) {
            said.push_with((Cure::ShowVault, name), short(seen, (name, id), row, room));
        }
    }
}

/// Warns of outdated nodes. They block the first garbage collection run, and after it outdated workers get no jobs.
fn versions(seen: ClusterView<'_>, said: &mut Warnings) {
    let ClusterView { state, presence, .. } = seen;
    if Capabilities::used(state) != Capabilities::default() {
        let old = state
            .workers_by_name()
            .filter(|(_, id)| presence.is_outdated(state, *id));
        let old: Vec<&str> = old.map(|(name, _)| name).collect();
        if !old.is_empty() {
            said.push(format!(
                "Workers of an older version get nothing to do, because they do not know all that this cluster does. Update tresor on: {}",
                listed(old)
            ));
        }
    } else if !state.given_up().is_empty() {
        let unready = sweeps::unready(state, presence, seen.now_ms);
        if !unready.is_empty() {
            said.push(format!(
                "Garbage collection frees the space of removed points when every coordinator and worker has the new version. Update tresor on: {}",
                listed(unready.iter().map(String::as_str))
            ));
        }
    }
}

fn failed(name: &str, row: &Sweep) -> Option<String> {
    if let Some(cycle) = row.cycle.as_ref().filter(|cycle| cycle.has_counted) {
        let failed = cycle.failed.as_ref();
        let failed = failed.filter(|failed| failed.failure.kind != failure::Kind::Cancelled)?;
        return Some(format!(
            "Garbage collection could not delete unused data in vault {name}: {}. The cluster tries it again: tresor explain job {}",
            shown(&failed.failure.message),
            failed.job
        ));
    }
    let why = row.ended.as_ref().map(|ended| shown(&ended.why));
    let why = why.filter(|why| row.failures > 0 && !why.is_empty())?;
    Some(format!("Could not run garbage collection in vault {name}: {why}"))
}

/// Warns of a failed part that has not ended the run yet. In standalone mode nothing happens until the next command.
fn failing(seen: ClusterView<'_>, (name, id): (&str, VaultId), row: &Sweep) -> Option<String> {
    let waiting = row.due().into_iter().filter_map(|part| seen.state.open_part(id, part));
    let attempts =
        waiting.filter_map(|job| Some((job, seen.state.jobs().get(&job)?.attempts.last()?.failure.as_ref()?)));
    let ended = row
        .cycle
        .as_ref()?
        .failed
        .as_ref()
        .map(|failed| (failed.job, &failed.failure));
    let mut failures = attempts.chain(ended);
    let (job, failure) =
        failures.find(|(_, failure)| !matches!(failure.kind, failure::Kind::Cancelled | failure::Kind::Lost))?;
    Some(format!(
        "Could not run garbage collection in vault {name}: job {job} failed: {}",
        shown(&failure.message)
    ))
}

fn lasts(seen: ClusterView<'_>, name: &str, row: &Sweep) -> Option<String> {
    let cycle = row.cycle.as_ref().filter(|_| !row.is_paused)?;
    let lasted = seen.now.since(cycle.begun);
    (lasted >= LONG_MS).then(|| {
        format!(
            "Garbage collection in vault {name} has been running for {}: tresor vault show {name}",
            span_in_words(lasted)
        )
    })
}

/// Warns of condemned packs whose deletion waits for a job that has run for days.
fn waits(seen: ClusterView<'_>, (name, id): (&str, VaultId), row: &Sweep) -> Option<String> {
    let (newest, _) = row.strikes.last()?;
    let (oldest, job) = seen.state.writing_in(id).next()?;
    let attempt = seen.state.jobs().get(&job)?.running()?;
    let lasted = seen.now.since(attempt.started);
    let struck = row.list.iter().flat_map(|list| &list.said.struck);
    let held = struck.filter(|struck| oldest < SessionId(struck.at));
    let bytes: u64 = held.map(|struck| struck.bytes).sum();
    (lasted >= LONG_MS && oldest < SessionId(*newest)).then(|| {
        format!(
            "{} in vault {name} can be deleted only when job {job} has ended, which has been running for {}: tresor explain job {job}",
            human::size(bytes),
            span_in_words(lasted)
        )
    })
}

/// Suggests a remedy for a nearly full store.
fn short(seen: ClusterView<'_>, (name, id): (&str, VaultId), row: &Sweep, room: VaultSpace) -> String {
    let goes: u64 = row
        .list
        .iter()
        .flat_map(|list| &list.said.struck)
        .map(|struck| struck.bytes)
        .sum();
    // Live data in condemned packs is moved, and frees nothing.
    let goes = row
        .list
        .as_ref()
        .map_or(0, |list| goes.min(list.said.stored.saturating_sub(list.said.needed)));
    let held = seen.state.held_back_in(id).len();
    let helps = if row.is_paused {
        format!("Somebody paused garbage collection. To go on, run: tresor vault sweep {name} --resume")
    } else if goes > 0 {
        format!(
            "{} will be freed in about a day. To free them at once, run: tresor vault sweep {name} --now",
            human::size(goes)
        )
    } else if held > 0 {
        let (points, are, their) = if held == 1 {
            ("removed point", "is", "its")
        } else {
            ("removed points", "are", "their")
        };
        format!("{held} {points} {are} held, so {their} data stay: tresor point list --all --vault {name}")
    } else {
        String::from("Add space, or keep fewer points")
    };
    format!("The store of vault {name} has {} left. {helps}", human::size(room.free))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
