//! Schedules garbage collection: when a run begins in a vault, which jobs do its parts, and when its pack list is committed. Pure.
//!
//! A run begins a day after the last one if there may be garbage, and sooner if the store is nearly full. Without deletions, a monthly
//! run merges the small packs of daily backups, so that restores stay fast. The log says which parts are due, and the leader queues
//! a job for each. `coordinator/state/src/sweeps.rs` has the steps.
//!
//! ◆ A cluster's first run waits until all coordinators and workers support pack lists ([`unready`]). An index without that support
//! returns packs that are about to be deleted. From then on, workers without it get neither leases nor index slots.
//!
//! Safety does not depend on any timeout here. Operators have a day to stop a deletion, and indexes some seconds to read a list.
//! A wrong clock shortens these times, but damages no data.

use std::collections::BTreeSet;

use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{Command, JobSpec, SweepKind, SweepPart, SweepSpec, Work};
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::rows::{JobFailure, VaultState};
use tresor_coordinator_state::sweeps::{Sweep, SweepRun};
use tresor_coordinator_state::work::SweepJob;
use tresor_vocabulary::failure;
use tresor_vocabulary::ids::{SessionId, VaultId};

use super::capabilities::{self, Capabilities};
use super::copies::is_unanswered;
use super::pass::DUE_MAX;
use super::placement::opens_store;
use super::presence::Presence;

const HOUR: i64 = 3600 * 1000;
const DAY: i64 = 24 * HOUR;
/// Grace period in which an operator can stop the deletion of condemned packs, in milliseconds.
pub const TIME_TO_STOP: i64 = DAY;
/// Interval between runs on single-command nodes, in milliseconds. Nightly backups vary by minutes, and no night should be skipped.
const NEARLY_DAY: i64 = 20 * HOUR;
/// Interval between runs that only merge small packs, in milliseconds.
const MONTH: i64 = 30 * DAY;
/// The average number of points per item that justifies a merge-only run.
const POINTS_TO_MERGE: u64 = 32;
/// Time for indexes to read a pack list before it is committed, in milliseconds.
/// An index that has not read it reports misses to later sessions, which then store duplicates.
const TIME_TO_READ: i64 = 5000;
/// The time between two attempts to delete in a store that stays full, milliseconds.
const FULL_PAUSE: i64 = 60 * 1000;
/// Mark jobs per worker, so that a slow worker delays the others little.
const MARKS_A_WORKER: u32 = 4;
const MARKS_MAX: u32 = 64;
/// A run moves at most 1/`MOVED_OF` of the vault's bytes, but may always move `MOVED_MIN`.
const MOVED_OF: u64 = 100;
const MOVED_MIN: u64 = 4 << 30;
/// One job moves this much in some hours. More would keep condemned packs hidden from backups for days.
const MOVED_A_JOB: u64 = 1 << 40;
/// A run uses this many workers, or one for so many stored bytes or points if that is more. Each job opens the vault and reads the pack list.
const WORKERS_MIN: u64 = 4;
const BYTES_A_WORKER: u64 = 64 << 30;
const POINTS_A_WORKER: u64 = 2000;

/// The bytes that one run may move, in a vault of this size with so many workers.
#[doc(hidden)]
pub fn moves_max(stored: u64, workers: impl Iterator) -> u64 {
    let jobs = workers.take(MARKS_MAX as usize).count().max(1) as u64;
    (stored / MOVED_OF).clamp(MOVED_MIN, jobs * MOVED_A_JOB)
}

/// The garbage collection commands due in all vaults. `now_ms` is the monotonic time. The cost is linear in the vaults.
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

/// Names of the coordinators and workers that have not reported support for pack lists. A cluster's first run waits for them.
pub fn unready(state: &State, presence: &Presence, now_ms: u64) -> Vec<String> {
    capabilities::unready(state, presence, Capabilities::FOR_LISTS, now_ms)
}

/// The next step of a vault's current run, or the start of a new run.
fn next_step(state: &State, presence: &Presence, id: VaultId, (now, now_ms): (Time, u64)) -> Vec<Command> {
    let vault = state.vaults().get(&id);
    let is_ready = vault.is_some_and(|vault| matches!(vault.state, VaultState::Ready(_)));
    if !is_ready || presence.lacks_key(state, id) || !presence.frees_space(id) || state.unaccounted(id).is_some() {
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
    (row, cycle): (&Sweep, &SweepRun),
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
    if cycle.is_void && !cycle.has_counted {
        // A job that lists the objects may still find points. A run that began before that job ends would be void, too.
        let reads = [SweepPart::Alone, SweepPart::Names].into_iter().any(|part| {
            let job = state.open_part(vault, part).and_then(|job| state.jobs().get(&job));
            job.is_some_and(|job| job.running().is_some())
        });
        if reads {
            return Vec::new();
        }
        // A run that meets lost data causes a verify, whose findings void it. A new run would meet the same loss at once, for ever.
        return end(&loss_met(state, vault, cycle).unwrap_or_default());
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
    let is_cancelled = |failed: &JobFailure| failed.failure.kind == failure::Kind::Cancelled;
    let failed = cycle.failed.as_ref().filter(|_| !parts.is_empty());
    if let Some(failed) = failed.filter(|failed| !is_cancelled(failed) && !cycle.has_counted) {
        return end(&format!("job {} failed: {}", failed.job, failed.failure.message));
    }
    // ◆ Deletion by a committed list is retried however often it fails: the next run needs all objects of `moved/`.
    // A user who cancels a part wants a pause, but a single-command node cancels only leftovers.
    let waits = |failed: &&JobFailure| !is_cancelled(failed) || !presence.is_of_one_command();
    if let Some(failed) = failed.filter(|failed| failed.failure.kind == failure::Kind::Full) {
        // Queue no delayed job, so that newly deleted points can free space at once.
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

/// Describes the job of a run that failed on missing or corrupt data, whether or not it awaits a retry.
fn loss_met(state: &State, vault: VaultId, cycle: &SweepRun) -> Option<String> {
    let ended = cycle.failed.iter().map(|failed| (failed.job, &failed.failure));
    let retried = state.open_jobs().filter_map(|id| {
        let job = state.jobs().get(&id)?;
        let is_part = job.spec.vault == vault && matches!(job.spec.work, Work::Sweep(_));
        Some((id, job.attempts.last().filter(|_| is_part)?.failure.as_ref()?))
    });
    let (job, loss) = ended
        .chain(retried)
        .find(|(_, failure)| matches!(failure.kind, failure::Kind::Missing | failure::Kind::Corrupt))?;
    Some(format!("job {job} failed: {}", loss.message))
}

/// ◆ Whether a worker without support for pack lists serves index slots. It may have joined and got slots just before the first run.
/// The leader soon reassigns them.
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

/// Backups go first, unless the store is full or a user requested the run.
fn priority(spec: &SweepSpec) -> i32 {
    match spec.kind {
        _ if spec.is_urgent => 1,
        SweepKind::Daily => -1,
        SweepKind::Now | SweepKind::Dry | SweepKind::Again => 0,
    }
}

/// Whether an automatic run is due in a vault without a current run.
fn is_due(state: &State, presence: &Presence, (id, row): (VaultId, &Sweep), (now, now_ms): (Time, u64)) -> bool {
    // While expiry is stopped, nothing is deleted either: an operator may find that a point needs a legal hold.
    if row.is_paused || state.marks().expiry_stopped.is_some() || state.check_not_fenced(id).is_err() {
        return false;
    }
    let is_short = presence.rooms.is_short(id, refusals_since(row, (now, now_ms)));
    // While a store needs a resync, no list can be committed, and that store may have points unknown to the log.
    if !is_short && state.store_in_doubt(id).is_some() {
        return false;
    }
    // Only a run that began after a purge request completes it, although an earlier run may have deleted its manifests.
    let mut purges = state.forgotten().range(row.known..);
    let has_given_up = state.given_up_in(id) > 0 || purges.any(|(_, purge)| purge.vault == id);
    let is_unfinished = row.failures > 0 || !row.strikes.is_empty() || awaits_new_list(state, id);
    let has_garbage = has_given_up || state.has_packs_to_give_up(id, now);
    if !has_garbage && !is_unfinished && !is_short && !has_many_packs(state, (id, row), now) {
        return false;
    }
    let Some(ran) = row.ran else {
        return true;
    };
    let pause = match row.failures {
        1 => HOUR,
        0 if is_short && (has_given_up || can_go(state, (id, row), now)) => HOUR,
        _ if presence.is_of_one_command() => NEARLY_DAY,
        // Short points are given up so fast that a day of them would fill their table.
        _ if state.recovery_plan(id).is_some() => 6 * HOUR,
        _ => DAY,
    };
    now.since(ran) >= pause
}

/// Whether a replica has not applied the newest pack list, and its copy jobs fail on lost data. Only a new list can replace a lost one.
fn awaits_new_list(state: &State, id: VaultId) -> bool {
    let is_loss =
        |failure: &JobFailure| matches!(failure.failure.kind, failure::Kind::Missing | failure::Kind::Corrupt);
    let mut stores = state.stores().get(&id).into_iter().flat_map(|row| row.stores.values());
    stores.any(|store| {
        let has_met_loss = store.failing.as_ref().is_some_and(|failing| is_loss(&failing.newest));
        store.counts() && store.swept < state.counted_list(id) && has_met_loss && !is_unanswered(state, store)
    })
}

/// Whether there may be many small packs that no run has merged.
fn has_many_packs(state: &State, (id, row): (VaultId, &Sweep), now: Time) -> bool {
    let is_long_ago = row.ran.is_none_or(|ran| now.since(ran) >= MONTH);
    is_long_ago && state.points_in(id).all >= POINTS_TO_MERGE * state.items_in(id).max(1)
}

/// Whether the oldest condemned packs are deletable: their grace period is over, and all older write sessions have ended.
fn can_go(state: &State, (id, row): (VaultId, &Sweep), now: Time) -> bool {
    row.strikes.first().is_some_and(|(entry, at)| {
        let oldest = state.writing_in(id).next();
        let is_awaited = oldest.is_some_and(|(session, _)| session < SessionId(*entry));
        now.since(*at) >= TIME_TO_STOP && !is_awaited
    })
}

/// The monotonic time from which refused writes count as a full store. No successful run has freed space since then.
fn refusals_since(row: &Sweep, (now, now_ms): (Time, u64)) -> u64 {
    match row.ran.filter(|_| row.failures == 0) {
        Some(ran) => now_ms.saturating_sub(u64::try_from(now.since(ran)).unwrap_or(0)),
        None => 0,
    }
}

/// The parameters of a run that begins now. `now_ms` is the monotonic time.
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
        works
            && row.facts.allows_maintenance()
            && opens_store(state, row, vault, url)
            && presence.is_present(state, **id, now_ms)
    });

    let nothing = Sweep::default();
    let row = state.sweeps().get(&vault).unwrap_or(&nothing);
    let stored = row.list.as_ref().map_or(0, |list| list.said.stored);
    let useful =
        (stored.max(state.stored_in(vault)) / BYTES_A_WORKER).max(state.points_in(vault).all / POINTS_A_WORKER);
    let workers = workers
        .take(useful.clamp(WORKERS_MIN, MARKS_MAX.into()) as usize)
        .count() as u32;
    let is_full = presence.rooms.is_full(vault, refusals_since(row, (now, now_ms)));
    let is_urgent = kind != SweepKind::Dry && is_full;
    // Workers exchange step results through the store, and a full store has no space for them.
    let is_shared = workers > 1 && !is_full;
    SweepSpec {
        kind,
        marks: if is_shared {
            workers.saturating_mul(MARKS_A_WORKER).min(MARKS_MAX)
        } else {
            0
        },
        moves: if is_shared && kind != SweepKind::Dry {
            workers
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
        moves_max: moves_max(stored, 0..workers),
        is_urgent,
        // Marks of an earlier run would treat points deleted since then as needed.
        reuses_marks: row.marks.is_some() && state.given_up_in(vault) == 0,
    }
}

/// The first session that may have begun after `time`. Large clusters prune jobs after some days, but keep the start times of runs.
fn first_young(state: &State, row: &Sweep, time: Time) -> u64 {
    let attempts = state.jobs().values().flat_map(|job| &job.attempts);
    let sessions = attempts.map(|attempt| (attempt.session.0, attempt.started));
    let older = sessions.chain(row.begun.iter().copied()).filter(|(_, at)| *at < time);
    older.map(|(number, _)| number + 1).max().unwrap_or(1)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
