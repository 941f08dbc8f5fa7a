//! Decides when a cycle frees space in a vault, which jobs do its parts, and when its list counts. Pure.
//!
//! A cycle begins a day after the last one if there may be something to free, and sooner if the store is nearly full. Where nothing ever goes, one begins each
//! month. It moves the small packs of daily backups together, so that restores stay fast. The log says which parts are due, and the leader queues a job for each.
//! `state/sweeps.rs` has the steps.
//!
//! ◆ The first cycle of a cluster waits until all coordinators and workers know lists of packs ([`unready`]). An index that knows none answers with packs
//! that are about to be deleted. From then on, workers that know none get neither leases nor slots of the index.
//!
//! No safety rests on a time here. People have a day to stop a deletion, and indexes some seconds to read a list. A wrong clock shortens these times, and
//! harms no data.

use std::collections::BTreeSet;

use tresor_vocabulary::failure;
use tresor_vocabulary::ids::{SessionId, VaultId};

use super::capabilities::{self, Skills};
use super::pass::DUE_MAX;
use super::placement::reaches_store;
use super::presence::Presence;
use crate::state::State;
use crate::state::command::{Command, JobSpec, SweepKind, SweepPart, SweepSpec, Work};
use crate::state::entry::Time;
use crate::state::rows::{FailedAt, VaultState};
use crate::state::sweeps::{Cycle, Sweep};
use crate::state::work::SweepJob;

const HOUR: i64 = 3600 * 1000;
const DAY: i64 = 24 * HOUR;
/// People can stop a deletion for so long after the strike, milliseconds.
pub const TIME_TO_STOP: i64 = DAY;
/// The time between two cycles where each command is a node of its own, milliseconds. Backups of every night differ by minutes, and none is to be left out.
const NEARLY_DAY: i64 = 20 * HOUR;
/// The time between two cycles that only move small packs together, milliseconds.
const MONTH: i64 = 30 * DAY;
/// So many points of an item, on average, are worth such a cycle.
const POINTS_TO_MERGE: u64 = 32;
/// How long indexes have to read a list before it counts, milliseconds. One that has not read it answers sessions that open later with nothing, and these
/// store again what is there.
const TIME_TO_READ: i64 = 5000;
/// The time between two attempts to delete in a store that stays full, milliseconds.
const FULL_PAUSE: i64 = 60 * 1000;
/// Marks for each worker: so one that is slow delays the others little.
const MARKS_A_WORKER: u32 = 4;
const MARKS_MAX: u32 = 64;
/// A cycle moves at most one of so many bytes of the vault, but always this much.
const MOVED_OF: u64 = 100;
const MOVED_MIN: u64 = 4 << 30;

/// What frees space now, in all vaults. `now_ms` is the monotonic time.
///
/// Cost: a look at every vault.
pub fn due(state: &State, presence: &Presence, now: Time, now_ms: u64) -> Vec<Command> {
    let vaults = state.vaults().iter();
    let due = vaults.flat_map(|(id, _)| next_step(state, presence, *id, (now, now_ms)));
    if_ready(state, presence, now_ms, due.take(DUE_MAX).collect())
}

/// As [`due`], in one vault.
pub fn due_in(state: &State, presence: &Presence, vault: VaultId, (now, now_ms): (Time, u64)) -> Vec<Command> {
    let due = next_step(state, presence, vault, (now, now_ms));
    if_ready(state, presence, now_ms, due)
}

fn if_ready(state: &State, presence: &Presence, now_ms: u64, due: Vec<Command>) -> Vec<Command> {
    let is_first = !due.is_empty() && !state.knows_lists();
    match is_first && !unready(state, presence, now_ms).is_empty() {
        true => Vec::new(),
        false => due,
    }
}

/// Coordinators and workers that know no lists of packs, or have not said so yet, by name. The first cycle of a cluster waits for them.
pub fn unready(state: &State, presence: &Presence, now_ms: u64) -> Vec<String> {
    capabilities::unready(state, presence, Skills::FOR_LISTS, now_ms)
}

/// What frees space in a vault now: the next step of the cycle that runs, or the begin of another one.
fn next_step(state: &State, presence: &Presence, id: VaultId, (now, now_ms): (Time, u64)) -> Vec<Command> {
    let vault = state.vaults().get(&id);
    let is_ready = vault.is_some_and(|vault| matches!(vault.state, VaultState::Ready(_)));
    if !is_ready || presence.lacks_key(state, id) || !presence.frees_space(id) {
        return Vec::new();
    }
    let nothing = Sweep::default();
    let row = state.sweeps().get(&id).unwrap_or(&nothing);
    match &row.cycle {
        Some(cycle) => go_on(state, presence, id, (row, cycle), now),
        None if is_due(state, presence, (id, row), (now, now_ms)) => {
            let spec = spec(state, presence, id, SweepKind::Daily, (now, now_ms));
            vec![Command::BeginSweep { vault: id, spec }]
        }
        None => Vec::new(),
    }
}

fn go_on(
    state: &State,
    presence: &Presence,
    vault: VaultId,
    (row, cycle): (&Sweep, &Cycle),
    now: Time,
) -> Vec<Command> {
    let begin = cycle.begin;
    let end = |why: &str| {
        let why = why.to_owned();
        vec![Command::EndSweep { vault, begin, why }]
    };
    if row.is_paused && cycle.spec.kind != SweepKind::Dry {
        return Vec::new();
    }
    if let (Err(fence), false) = (state.check_not_fenced(vault), cycle.has_counted) {
        return end(&fence.to_string());
    }
    if cycle.is_void {
        // Whoever reads the names may still find points. If the cycle began anew before that, the next one would be void, too.
        let reads = [SweepPart::Alone, SweepPart::Names].into_iter().any(|part| {
            let job = state.open_part(vault, part).and_then(|job| state.jobs().get(&job));
            job.is_some_and(|job| job.running().is_some())
        });
        return if reads { Vec::new() } else { end("") };
    }
    if let Some(list) = &cycle.listed {
        let is_read = state.slots().is_empty() || now.since(list.at) >= TIME_TO_READ;
        let can_count = is_read && !is_answered_by_old(state, presence) && state.store_in_doubt(vault).is_none();
        let count = Command::CountList { vault, begin };
        return can_count.then_some(count).into_iter().collect();
    }
    if cycle.has_counted && state.main_lacks(vault) {
        // A copy job brings what is missing.
        return Vec::new();
    }
    let parts = row.due().into_iter();
    let parts: Vec<SweepPart> = parts.filter(|part| state.open_part(vault, *part).is_none()).collect();
    let is_cancelled = |failed: &FailedAt| failed.failure.kind == failure::Kind::Cancelled;
    let failed = cycle.failed.as_ref().filter(|_| !parts.is_empty());
    if let Some(failed) = failed.filter(|failed| !is_cancelled(failed) && !cycle.has_counted) {
        return end(&format!("job {} failed: {}", failed.job, failed.failure.message));
    }
    // ◆ What counts is deleted, however often that fails: the next cycle needs all objects of `moved/`. Somebody who cancels a part wants a pause, but a
    // command cancels only what an earlier one has left.
    let waits = |failed: &&FailedAt| !is_cancelled(failed) || !presence.is_of_one_command();
    if let Some(failed) = failed.filter(|failed| failed.failure.kind == failure::Kind::Full) {
        // No job waits meanwhile, so that points which somebody gives up make room at once.
        let has_more = state
            .given_up()
            .values()
            .any(|point| point.vault == vault && point.at > failed.time);
        if !has_more && now.since(failed.time) < FULL_PAUSE {
            return Vec::new();
        }
    }
    let failed = failed.filter(|failed| failed.failure.kind != failure::Kind::Full);
    let not_before = failed
        .filter(waits)
        .map_or(now, |failed| now.max(failed.time.plus(HOUR)));
    let queue = |part| {
        Command::Enqueue(JobSpec {
            priority: priority(&cycle.spec),
            not_before,
            ..JobSpec::at_once(vault, Work::Sweep(SweepJob { begin, part }), now)
        })
    };
    parts.into_iter().map(queue).collect()
}

/// ◆ Whether a worker that knows no lists answers for slots of the index. One may have joined and got some while the first cycle was about to begin. The leader
/// soon gives them to others.
fn is_answered_by_old(state: &State, presence: &Presence) -> bool {
    let old = state.workers().iter();
    let old = old.filter(|(id, _)| presence.is_outdated(state, **id));
    let old: BTreeSet<_> = old.filter_map(|(id, row)| Some((*id, row.life?))).collect();
    !old.is_empty()
        && state
            .slots()
            .values()
            .any(|slot| old.contains(&(slot.worker, slot.life)))
}

/// Backups go first, unless somebody waits for the space.
fn priority(spec: &SweepSpec) -> i32 {
    match spec.kind {
        _ if spec.is_urgent => 1,
        SweepKind::Daily => -1,
        SweepKind::Now | SweepKind::Dry | SweepKind::Again => 0,
    }
}

/// Whether a cycle begins by itself in a vault where none runs.
fn is_due(state: &State, presence: &Presence, (id, row): (VaultId, &Sweep), (now, now_ms): (Time, u64)) -> bool {
    // While nothing expires, nothing is deleted either: a person may find that a point has to be held.
    if row.is_paused || state.marks().expiry_stopped.is_some() || state.check_not_fenced(id).is_err() {
        return false;
    }
    let is_short = presence.rooms.is_short(id, refusals_since(row, (now, now_ms)));
    // A list could not count now, and that store may have points that the log does not know.
    if !is_short && state.store_in_doubt(id).is_some() {
        return false;
    }
    let has_given_up = state.given_up_in(id) > 0;
    if !has_given_up && row.strikes.is_empty() && !is_short && !has_many_packs(state, (id, row), now) {
        return false;
    }
    let Some(ran) = row.ran else {
        return true;
    };
    let pause = match row.failures {
        1 => HOUR,
        0 if is_short && (has_given_up || can_go(state, (id, row), now)) => HOUR,
        _ if presence.is_of_one_command() => NEARLY_DAY,
        _ => DAY,
    };
    now.since(ran) >= pause
}

/// Whether there may be many small packs that no cycle has moved together.
fn has_many_packs(state: &State, (id, row): (VaultId, &Sweep), now: Time) -> bool {
    let is_long_ago = row.ran.is_none_or(|ran| now.since(ran) >= MONTH);
    is_long_ago && state.points_in(id).all >= POINTS_TO_MERGE * state.items_in(id).max(1)
}

/// Whether the oldest strike has waited for people and for all sessions that opened before it.
fn can_go(state: &State, (id, row): (VaultId, &Sweep), now: Time) -> bool {
    row.strikes.first().is_some_and(|(entry, at)| {
        let oldest = state.writing_in(id).next();
        let is_awaited = oldest.is_some_and(|(session, _)| session < SessionId(*entry));
        now.since(*at) >= TIME_TO_STOP && !is_awaited
    })
}

/// From then on it counts that a store has refused data, by the monotonic clock: no cycle has freed anything since.
fn refusals_since(row: &Sweep, (now, now_ms): (Time, u64)) -> u64 {
    match row.ran.filter(|_| row.failures == 0) {
        Some(ran) => now_ms.saturating_sub(u64::try_from(now.since(ran)).unwrap_or(0)),
        None => 0,
    }
}

/// How a cycle of a vault goes that begins now. `now_ms` is the monotonic time.
pub fn spec(
    state: &State,
    presence: &Presence,
    vault: VaultId,
    kind: SweepKind,
    (now, now_ms): (Time, u64),
) -> SweepSpec {
    let url = state.vaults().get(&vault).map_or("", |row| row.spec.url.as_str());
    let workers = state.workers().iter().filter(|(id, row)| {
        let works = row.facts.jobs && !row.removed && !row.drained && presence.is_skilled(state, **id);
        works && reaches_store(row, url) && presence.is_present(state, **id, now_ms)
    });
    let workers = u32::try_from(workers.count()).unwrap_or(u32::MAX);
    let nothing = Sweep::default();
    let row = state.sweeps().get(&vault).unwrap_or(&nothing);
    let stored = row.list.as_ref().map_or(0, |list| list.said.stored);
    let is_full = presence.rooms.is_full(vault, refusals_since(row, (now, now_ms)));
    let is_urgent = kind != SweepKind::Dry && is_full;
    // Several workers tell each other by papers in the store, and a full one has no room for them.
    let is_shared = workers > 1 && !is_full;
    SweepSpec {
        kind,
        marks: if is_shared {
            workers.saturating_mul(MARKS_A_WORKER).min(MARKS_MAX)
        } else {
            0
        },
        moves: if is_shared && kind != SweepKind::Dry {
            workers.min(MARKS_MAX)
        } else {
            0
        },
        ripe: match kind {
            SweepKind::Daily => row.struck_up_to(now.plus(-TIME_TO_STOP)),
            SweepKind::Now | SweepKind::Dry | SweepKind::Again => u64::MAX,
        },
        young: if row.min_age == 0 {
            0
        } else {
            first_young(state, row, now.plus(-row.min_age))
        },
        moves_max: (stored / MOVED_OF).max(MOVED_MIN),
        is_urgent,
        // Marks of an earlier cycle count what was given up since as needed.
        reuses_marks: row.marks.is_some() && state.given_up_in(vault) == 0,
    }
}

/// The first session that may have begun after that time. Large clusters forget jobs after some days, but not when cycles began.
fn first_young(state: &State, row: &Sweep, time: Time) -> u64 {
    let attempts = state.jobs().values().flat_map(|job| &job.attempts);
    let sessions = attempts.map(|attempt| (attempt.session.0, attempt.started));
    let older = sessions.chain(row.begun.iter().copied()).filter(|(_, at)| *at < time);
    older.map(|(number, _)| number + 1).max().unwrap_or(1)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
