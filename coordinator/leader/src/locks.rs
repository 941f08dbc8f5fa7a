//! Schedules the rounds of locked stores, and a purge after each garbage collection in other versioned stores. Pure.

use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{Command, JobSpec, Work};
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::locks::LockTask;
use tresor_coordinator_state::work::LocksJob;
use tresor_vocabulary::ids::{JobId, VaultId};

use super::capabilities::Capabilities;
use super::presence::Presence;

/// A priority above that of all backups.
const URGENT: i32 = 1_000_000;

/// The open round of a store.
pub fn open_round(state: &State, vault: VaultId, store: u16) -> Option<JobId> {
    let is_round = |spec: &JobSpec| {
        spec.vault == vault
            && matches!(spec.work, Work::Locks(LocksJob { store: of, task: LockTask::Round(_) }) if of == store)
    };
    state
        .open_jobs()
        .find(|id| state.jobs().get(id).is_some_and(|job| is_round(&job.spec)))
}

/// The shares that a store's next round should extend, if one is due.
fn due_shares(state: &State, presence: &Presence, (vault, store): (VaultId, u16), now: Time) -> Option<u8> {
    let row = state.store_locks(vault, store);
    if let Some(row) = row.filter(|row| row.policy.is_some()) {
        // While the store is behind its list, a round would lock garbage again.
        let shares = match presence.is_of_one_command() {
            true => row.due(now, false, 20),
            false => row.due(now, state.applied_list(vault, store).1, 0),
        };
        return (shares != 0).then_some(shares);
    }
    state
        .condition(vault, store)
        .filter(|known| known.lifecycle.has_versions)?;
    let (list, is_behind) = state.applied_list(vault, store);
    let is_due = row.is_none_or(|row| list.is_some_and(|list| row.purged < list.counted));
    let is_upgraded = || {
        let mut workers = state
            .workers()
            .iter()
            .filter(|(id, row)| !row.removed && presence.heard(**id).is_some());
        presence.behind(Capabilities::ALL).next().is_none()
            && workers.all(|(id, _)| presence.skills_of(state, *id).keys)
    };
    (is_due && !is_behind && !presence.lacks_key(state, vault) && is_upgraded()).then_some(0)
}

/// The next job on the locks of a store.
pub(super) fn due(state: &State, presence: &mut Presence, store: (VaultId, u16), now: Time) -> Option<Command> {
    due_check(state, presence, store, now).or_else(|| due_round(state, presence, store, now))
}

/// The probe that resumes an inherited lock, each hour. Or the proof that may follow a failed one and its round, each day.
fn due_check(state: &State, presence: &mut Presence, (vault, store): (VaultId, u16), now: Time) -> Option<Command> {
    const HOUR: i64 = 3600 * 1000;
    let (url, row) = (state.store_url(vault, store).ok()?, state.store_locks(vault, store));
    let (task, pause) = match state.pending_lock(vault, url) {
        Some(policy) => (LockTask::Probe(policy), HOUR),
        None => state
            .failed_proof(vault, url)
            .and(row?.floor())
            .map(|_| (LockTask::Prove(None), 24 * HOUR))?,
    };
    let (version, work) = (row.map_or(0, |row| row.since.0), Work::Locks(LocksJob { store, task }));
    let last = presence.checks.lock_checks.get(&(vault, store));
    if last.is_some_and(|(at, of)| now.since(*at) < pause && *of == version) {
        return None;
    }
    presence.checks.lock_checks.insert((vault, store), (now, version));
    let mut open = state.open_jobs().filter_map(|id| state.jobs().get(&id));
    let is_open = open.any(|job| job.spec.vault == vault && job.spec.work == work);
    (!is_open).then(|| {
        Command::Enqueue(JobSpec {
            priority: URGENT,
            ..JobSpec::at_once(vault, work, now)
        })
    })
}

/// A failed round is repeated after a 24th of its interval.
fn due_round(state: &State, presence: &mut Presence, (vault, store): (VaultId, u16), now: Time) -> Option<Command> {
    let row = state.store_locks(vault, store);
    let pause = row
        .and_then(|row| row.policy)
        .map_or(3600, |policy| policy.interval() / 24)
        .max(1)
        * 1000;
    let version = row.map_or(0, |row| row.since.0.max(row.purged));
    if presence
        .checks
        .rounds
        .get(&(vault, store))
        .is_some_and(|(at, of)| now.since(*at) < pause && *of == version)
    {
        return None;
    }
    let task = LockTask::Round(due_shares(state, presence, (vault, store), now)?);
    // Backups must not starve it.
    let spec = JobSpec {
        priority: i32::from(task != LockTask::Round(0)) * URGENT,
        ..JobSpec::at_once(vault, Work::Locks(LocksJob { store, task }), now)
    };
    spec.work.kind().admit(state, &spec).ok()?;
    presence.checks.rounds.insert((vault, store), (now, version));
    open_round(state, vault, store)
        .is_none()
        .then_some(Command::Enqueue(spec))
}
