//! Schedules replication: jobs that copy to, verify and empty stores, marking stores offline, and role changes. Pure.
//!
//! The log has each store's backlog. The leader queues one copy job per lagging store, and the job runs until the backlog is empty.
//! A failed job is retried as long as the store belongs to the vault, so it also detects that a store is reachable again.
//!
//! Safety does not depend on any timeout here.

use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{Command, Fault, JobSpec, StoreChange, StoreTask, Work};
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::rows::{Job, JobState, VaultState};
use tresor_coordinator_state::stores::{ReplicaState, Store, Stores};
use tresor_coordinator_state::work::StoreJob;
use tresor_proto::damage::Damage;
use tresor_vocabulary::failure;
use tresor_vocabulary::ids::VaultId;
use tresor_vocabulary::level::Level;

use super::capabilities::{self, Capabilities};
use super::pass::DUE_MAX;
use super::presence::Presence;

const MINUTE: i64 = 60 * 1000;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;
/// A store unreachable for this long is marked offline, in milliseconds. Backups skip it, and another store may become the main one.
const AWAY: i64 = 15 * MINUTE;
/// Minimum interval between a store's copy jobs, in milliseconds. New data is batched meanwhile.
const PAUSE: i64 = 5000;
/// Interval between retries of a failed repair, in milliseconds.
const MEND: i64 = 10 * MINUTE;
/// Interval between tests that a point is restorable from one store alone, in milliseconds.
const TEST: i64 = DAY;
/// The lowest level that finds a missing pack whose index segment is missing, too.
const SOURCE_VERIFY: StoreTask = StoreTask::Verify(Level::Recipes);

/// The commands due in all vaults with several stores. `now_ms` is the monotonic time. The cost is linear in their stores.
pub fn due(state: &State, presence: &Presence, now: Time, now_ms: u64) -> Vec<Command> {
    let vaults = state.stores().iter();
    let due = vaults.flat_map(|(id, _)| due_in(state, presence, *id, (now, now_ms)));
    due.take(DUE_MAX).collect()
}

/// Names of the coordinators and workers that have not reported support for several stores. No store is added until all have.
pub fn unready(state: &State, presence: &Presence, now_ms: u64) -> Vec<String> {
    capabilities::unready(state, presence, Capabilities::FOR_STORES, now_ms)
}

/// As [`due`], in one vault.
pub fn due_in(state: &State, presence: &Presence, vault: VaultId, (now, now_ms): (Time, u64)) -> Vec<Command> {
    let row = state.stores().get(&vault);
    let is_ready = |vault| matches!(vault, VaultState::Ready(_));
    let is_ready = state.vaults().get(&vault).is_some_and(|row| is_ready(row.state));
    let Some(row) = row.filter(|row| is_ready && (row.is_alone() || presence.frees_space(vault))) else {
        return Vec::new();
    };
    if row.is_alone() {
        // The other stores may have left during a failover. Backups wait until it completes.
        let (to, waits) = (row.turning.clone(), false);
        return Vec::from_iter((!to.is_empty()).then_some(Command::TurnStores { vault, to, waits }));
    }
    let look = ReplicaPlanner {
        state,
        presence,
        vault,
        row,
        now,
        now_ms,
    };
    if presence.lacks_key(state, vault) {
        // Only jobs that need no key can run.
        let read = row
            .stores
            .iter()
            .filter_map(|(number, store)| look.reading(*number, store));
        return read.collect();
    }
    let mut due: Vec<Command> = look.turn().into_iter().collect();
    // Main store first: a worker with one permit must probe it before copying to another store, which may take hours.
    let is_main = |(number, _): &(&u16, &Store)| **number == row.main;
    let (main, others): (Vec<_>, Vec<_>) = row.stores.iter().partition(is_main);
    for (number, store) in main.into_iter().chain(others) {
        due.extend(look.absence(*number, store));
        due.extend(look.replacement(*number, store));
        match look.source_to_verify(store) {
            Some(old) => due.extend(look.source_verify(old)),
            None => due.extend(look.filling(*number, store)),
        }
        due.extend(look.reading(*number, store));
    }
    due
}

/// Whether copies to a store fail in a way that needs an operator.
pub fn needs_person(store: &Store, presence: &Presence) -> bool {
    let failing = store.failing.as_ref();
    failing.is_some_and(|failing| match failing.newest.failure.kind {
        // A retry follows soon, unless the node lives for only one command.
        failure::Kind::Retry => presence.is_of_one_command(),
        // A single-command node cancels an earlier command's jobs, and then resumes their work.
        failure::Kind::Cancelled => !presence.is_of_one_command(),
        _ => true,
    })
}

/// The newest check of a store that ended within `MEND` and after the store's last status change, with its age in milliseconds.
pub fn last_check(state: &State, vault: VaultId, number: u16, now: Time) -> Option<(&Job, i64)> {
    let since = state.stores().get(&vault)?.stores.get(&number)?.stands_since();
    let is_check = |work: &Work| matches!(work, Work::Store(job) if job.store == number && job.task.is_check());
    let ended = state.ended_since(now.plus(-MEND)).filter(|(_, id)| id.0 > since);
    let ended = ended.filter_map(|(at, id)| Some((state.jobs().get(&id)?, now.since(at))));
    ended
        .filter(|(job, _)| job.spec.vault == vault && is_check(&job.spec.work))
        .last()
}

/// Whether copies to a store fail and it has not responded since. The cause does not matter: a deleted bucket or a revoked
/// permission also fails backups.
pub fn is_unanswered(state: &State, store: &Store) -> bool {
    let Some(failing) = &store.failing else { return false };
    let kind = failing.newest.failure.kind;
    if matches!(
        kind,
        failure::Kind::Fenced | failure::Kind::Cancelled | failure::Kind::Full
    ) {
        // The store responded, or was never contacted.
        return false;
    }
    // Some jobs fail after the store has responded, and are retried only an hour later.
    let job = state.jobs().get(&failing.newest.job);
    let failed = job.and_then(|job| job.attempts.iter().rfind(|attempt| attempt.ended.is_some()));
    failed.is_none_or(|failed| store.heard.is_none_or(|heard| heard < failed.started))
}

/// The inputs for planning one vault's replication.
#[derive(Clone, Copy)]
struct ReplicaPlanner<'s> {
    state: &'s State,
    presence: &'s Presence,
    vault: VaultId,
    row: &'s Stores,
    now: Time,
    now_ms: u64,
}

impl ReplicaPlanner<'_> {
    fn has_all(self, number: u16) -> bool {
        let counts = self.row.stores.get(&number).is_some_and(Store::counts);
        let lacks_keys = self.state.old_keys_since(self.vault, number).is_some();
        counts && !lacks_keys && self.state.lacks_from(self.vault, number).is_none()
    }

    /// Completes a pending failover once running backups have ended and their points are copied.
    /// Data that only unreachable stores have is not awaited, and comes back with those stores.
    fn turn(self) -> Option<Command> {
        let to = &self.row.turning;
        let mut writing = self.state.writing_in(self.vault);
        let backs_up = writing.any(|(_, job)| {
            let job = self.state.jobs().get(&job);
            job.is_some_and(|job| !job.spec.work.items().is_empty())
        });
        let is_present = |number: &u16| self.row.stores.get(number).is_some_and(Store::is_present);
        let has_all = to.iter().all(|number| self.has_all(*number));
        let has_waited = has_all || to.iter().any(|number| self.is_stuck(*number));
        let is_due = !to.is_empty() && !backs_up && to.iter().all(is_present) && has_waited;
        is_due.then(|| Command::TurnStores {
            vault: self.vault,
            to: to.clone(),
            waits: false,
        })
    }

    /// Whether no reachable store has the next entry of this store's backlog.
    fn is_stuck(self, number: u16) -> bool {
        let Some(next) = self.state.lacks_from(self.vault, number) else {
            return false;
        };
        let lacks_it = |other: u16| {
            let mut owed = self.state.owed_to(self.vault, other, next.saturating_sub(1));
            owed.next().is_some_and(|(index, _)| index == next)
        };
        let mut others = self.row.taking().filter(|(other, store)| {
            let answers = store.away.is_none() && !self.is_silent(store);
            *other != number && answers
        });
        others.all(|(other, _)| lacks_it(other))
    }

    /// Marks an unreachable store offline if another one responds. Does the same to a failover target whose copies need an operator,
    /// so that backups do not wait for it.
    fn absence(self, number: u16, store: &Store) -> Option<Command> {
        let answers = |(_, other): (u16, &Store)| other.is_present() && !self.is_silent(other);
        let is_away = self.is_silent(store) && self.row.others(number).any(answers);
        let is_over = is_away || self.row.turning.contains(&number) && needs_person(store, self.presence);
        (store.is_present() && is_over).then_some(Command::SetStore {
            vault: self.vault,
            store: number,
            change: StoreChange::Away(true),
        })
    }

    /// Whether a store has been unreachable to copy jobs for `AWAY`. On a single-command node nothing retries, so one failure is enough.
    fn is_silent(self, store: &Store) -> bool {
        let is_long = store
            .failing
            .as_ref()
            .is_some_and(|failing| self.now.since(failing.since) >= AWAY);
        is_unanswered(self.state, store) && (self.presence.is_of_one_command() || is_long)
    }

    /// The next step in replacing a store: the new store takes the old one's role, and then the old one is removed.
    fn replacement(self, number: u16, store: &Store) -> Option<Command> {
        let old = store.replaces.filter(|_| self.has_all(number))?;
        let replaced = self.row.stores.get(&old)?;
        if store.follows != replaced.follows {
            return Some(Command::SetStore {
                vault: self.vault,
                store: number,
                change: StoreChange::Follows(replaced.follows),
            });
        }
        // A store that is being emptied leaves when its data is gone. A removal entry now would abort the deletion.
        let check_removal = |is_checked| self.state.check_removal_with(self.vault, old, false, is_checked);
        let is_new = |other| other == number;
        let task = self.state.check_before_removal(self.vault, old);
        let is_checking = self.state.open_store_job(self.vault, number, task).is_some();
        if !replaced.stays() || is_checking || check_removal(&is_new).is_err() {
            return None;
        }
        // ◆ The new store may have lost data since it was filled, so check it first.
        let work = Work::Store(StoreJob { store: number, task });
        match last_check(self.state, self.vault, number, self.now) {
            Some((job, _)) if job.findings > 0 => Some(Command::DoubtStore {
                vault: self.vault,
                store: number,
                why: String::from("a check found that it cannot restore all points"),
                damage: Damage::default(),
            }),
            Some((job, age)) if matches!(job.state, JobState::Done { .. }) && age < MINUTE && job.spec.work == work => {
                Some(Command::RemoveStore {
                    vault: self.vault,
                    store: old,
                    deletes: false,
                    is_lost: false,
                })
            }
            Some((job, _)) if job.state == JobState::Failed => None,
            _ => Some(Command::Enqueue(JobSpec::at_once(self.vault, work, self.now))),
        }
    }

    /// The store that a doubted replacement is filled from, until a verify has walked its points.
    ///
    /// That store may lack the same data without the log knowing it. Resync and check would then repeat each other for ever.
    fn source_to_verify(self, store: &Store) -> Option<u16> {
        let old = store.replaces.filter(|_| store.is_in_doubt())?;
        let ReplicaState::Doubted { since, .. } = store.standing else {
            return None;
        };
        let work = Work::Store(StoreJob {
            store: old,
            task: SOURCE_VERIFY,
        });
        let mut ended = self
            .state
            .ended_since(since)
            .filter_map(|(_, id)| self.state.jobs().get(&id));
        let has_ended = ended.any(|job| job.spec.vault == self.vault && job.spec.work == work);
        (self.row.stores.get(&old)?.is_present() && !has_ended).then_some(old)
    }

    fn source_verify(self, store: u16) -> Option<Command> {
        let work = Work::Store(StoreJob {
            store,
            task: SOURCE_VERIFY,
        });
        let is_open = self.state.open_store_job(self.vault, store, SOURCE_VERIFY).is_some();
        (!is_open).then(|| Command::Enqueue(JobSpec::at_once(self.vault, work, self.now)))
    }

    /// Queues the job that copies a store's backlog, or that empties a store being removed.
    fn filling(self, number: u16, store: &Store) -> Option<Command> {
        let task = match store.standing {
            ReplicaState::Going if self.state.has_copy_batches(self.vault, number) => return None,
            // ◆ This store may have the points that a recovered cluster has missed.
            ReplicaState::Going if self.state.unaccounted(self.vault).is_some() => return None,
            ReplicaState::Going => StoreTask::Empty,
            _ => StoreTask::Copy,
        };
        let is_open = self.state.open_store_job(self.vault, number, task).is_some();
        if is_open || store.stays() && !self.needs_copy(number, store) {
            return None;
        }
        let full = store.failing.as_ref().map(|failing| &failing.newest);
        let not_before = match full.filter(|failed| failed.failure.kind == failure::Kind::Full) {
            // Queue no delayed job, so that a newer pack list can free space at once.
            Some(failed) if failed.job.0 > self.named_list() && self.now.since(failed.time) < MEND => return None,
            Some(_) => self.now,
            None => self.after_failure(store),
        };
        let work = Work::Store(StoreJob { store: number, task });
        Some(Command::Enqueue(JobSpec {
            not_before,
            ..JobSpec::at_once(self.vault, work, self.now)
        }))
    }

    /// Queues a store's verify or restore test, at a lower priority than backups and copies.
    fn reading(self, number: u16, store: &Store) -> Option<Command> {
        let task = self.proof(number, store)?;
        let work = Work::Store(StoreJob { store: number, task });
        let can_begin = !work.reach().needs_key() || !self.presence.lacks_key(self.state, self.vault);
        can_begin.then_some(Command::Enqueue(JobSpec {
            priority: -1,
            ..JobSpec::at_once(self.vault, work, self.now)
        }))
    }

    /// When the next job may start: an hour after a final failure or a cancellation. A single-command node cancels only leftovers,
    /// so it resumes them at once.
    fn after_failure(self, store: &Store) -> Time {
        let is_one_command = self.presence.is_of_one_command();
        // The RPO of a recovery plan grows while a job waits.
        let (has_plan, beat) = (
            self.state.recovery_plan(self.vault).is_some(),
            self.presence.timing().beat_ms as i64,
        );
        let pause = if has_plan { beat / 5 } else { PAUSE };
        match &store.failing {
            Some(failing) if failing.newest.failure.kind == failure::Kind::Cancelled && is_one_command => self.now,
            Some(failing) if has_plan => self.now.max(failing.newest.time.plus(beat)),
            Some(failing) => self.now.max(failing.newest.time.plus(HOUR)),
            None if is_one_command => self.now,
            None => store.heard.map_or(self.now, |heard| self.now.max(heard.plus(pause))),
        }
    }

    /// Time since a copy job last reported on the store, or else since it was added.
    fn silent_for(self, store: &Store) -> i64 {
        self.now.since(store.heard.unwrap_or(store.added))
    }

    /// Whether a copy job can bring changed keys now. A job that just ended without them did not reach the stores that have them.
    fn needs_keys(self, number: u16, store: &Store) -> bool {
        let Some(changed) = self.state.old_keys_since(self.vault, number) else {
            return false;
        };
        let is_news = store.heard.is_none_or(|heard| heard <= changed);
        let is_due = is_news || self.silent_for(store) >= MINUTE;
        is_due && self.state.awaits_keys(self.vault, number)
    }

    fn needs_copy(self, number: u16, store: &Store) -> bool {
        let (state, id) = (self.state, self.vault);
        if self.needs_keys(number, store) {
            return true;
        }
        if store.standing == ReplicaState::Drained {
            // A drained store takes no new data, but deleted points are still removed from it.
            return state.given_up_in(id) > 0 && self.silent_for(store) >= DAY;
        }
        let deletes = number != self.row.main && !state.keeps_all(id) && store.swept < self.named_list();
        !store.counts()
            || deletes
            || state.lacks_from(id, number).is_some()
            || store.away.is_some()
            || store.failing.is_some()
            || !store.damage.is_empty()
                && (state.store_integrity(id, number).repair_after.is_some() || self.silent_for(store) >= MEND)
            || self.is_suspect(number, store)
            || self.has_fault(number)
    }

    /// Whether a copy job must follow up on a fault in a store's claims. It refills an emptied bucket.
    /// On a single-command node, nothing else reads the claims.
    fn has_fault(self, number: u16) -> bool {
        let fault = self
            .state
            .condition(self.vault, number)
            .and_then(|known| known.fault.as_ref());
        fault.is_some_and(|(fault, ..)| *fault == Fault::Lost || self.presence.is_of_one_command())
    }

    /// The log index that committed the newest pack list, if a catalogue names that list; else 0.
    /// ◆ No other list may drive deletion, because a takeover of the vault uses the list that the catalogue names.
    fn named_list(self) -> u64 {
        let counted = self.state.counted_list(self.vault);
        let catalogue = self.state.vaults().get(&self.vault).and_then(|row| row.catalogue);
        let is_named = catalogue.is_some_and(|(_, session)| session.0 > counted);
        // The last step of a garbage collection run also writes a catalogue.
        let is_swept = self
            .row
            .stores
            .get(&self.row.main)
            .is_some_and(|main| main.swept >= counted);
        if is_named || is_swept { counted } else { 0 }
    }

    /// Whether a job of the vault hit an unreachable endpoint since this store last responded. A copy job finds out if it was this store.
    fn is_suspect(self, number: u16, store: &Store) -> bool {
        // While all backups wait for a failover, none of them can report this.
        let turning = self.row.turning.iter().filter_map(|number| self.row.stores.get(number));
        let failed = turning
            .filter_map(|store| Some(store.failing.as_ref()?.newest.time))
            .max();
        if failed.is_some_and(|failed| store.heard.is_none_or(|heard| heard < failed)) {
            return true;
        }
        let answered = u64::try_from(self.silent_for(store)).unwrap_or(0);
        let answered = self.now_ms.saturating_sub(answered);
        let failed = self.presence.unanswered(self.vault);
        failed.is_some_and(|failed| failed > answered) && self.row.writing().contains(&number)
    }

    /// The verify or restore test that is due for a store, if any.
    fn proof(self, number: u16, store: &Store) -> Option<StoreTask> {
        let tasks = [StoreTask::Verify(Level::Checks), StoreTask::Test];
        let is_open = |task| self.state.open_store_job(self.vault, number, task).is_some();
        let has_failed = store.unread.is_some_and(|failed| self.now.since(failed) < DAY);
        let has_points = self.state.points_in(self.vault).all > 0;
        let can_be = store.is_present() && has_points && !has_failed && !self.presence.is_of_one_command();
        if !can_be || tasks.into_iter().any(is_open) {
            return None;
        }
        let age = |time: Option<Time>| self.now.since(time.unwrap_or(store.added));
        let [verify, test] = tasks;
        // The scrub reads the store in time, unless its workers are too slow or too old.
        let read_every = self.state.replica_read_every(self.vault, number);
        if read_every > 0 && age(self.state.store_read_at(self.vault, number)) >= read_every {
            return Some(verify);
        }
        // Restores read the main store anyway.
        (number != self.row.main && age(store.tested) >= TEST).then_some(test)
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
