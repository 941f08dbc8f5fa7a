//! Decides what vaults with several stores need: which jobs fill, read and empty stores, which store is away, and when roles change. Pure.
//!
//! The log knows what each store lacks. The leader queues one copy job for each store that lacks something, and the job goes on until there is nothing more. A job
//! that fails is tried again for as long as the store belongs to the vault, so it also finds out that a store answers again.
//!
//! No safety rests on a time here.

use tresor_proto::damage::Damage;
use tresor_vocabulary::failure;
use tresor_vocabulary::ids::VaultId;
use tresor_vocabulary::level::Level;

use super::capabilities::{self, Skills};
use super::pass::DUE_MAX;
use super::presence::Presence;
use crate::state::State;
use crate::state::command::{Command, Fault, JobSpec, StoreChange, StoreTask, Work};
use crate::state::entry::Time;
use crate::state::rows::{Job, JobState, VaultState};
use crate::state::stores::{Standing, Store, Stores};
use crate::state::work::StoreJob;

const MINUTE: i64 = 60 * 1000;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;
/// A store that has not answered for so long is away, milliseconds. Backups do not try it any more, and another store may become the main one.
const AWAY: i64 = 15 * MINUTE;
/// The time between two copy jobs of a store, milliseconds. What comes meanwhile is copied together.
const PAUSE: i64 = 5000;
/// The time between two attempts to mend what nobody could mend before, milliseconds.
const MEND: i64 = 10 * MINUTE;
/// So often it is proven that a point can be restored from a store alone, milliseconds.
const TEST: i64 = DAY;

/// What vaults with several stores need now. `now_ms` is the monotonic time.
///
/// Cost: a look at each of their stores.
pub fn due(state: &State, presence: &Presence, now: Time, now_ms: u64) -> Vec<Command> {
    let vaults = state.stores().iter();
    let due = vaults.flat_map(|(id, _)| due_in(state, presence, *id, (now, now_ms)));
    due.take(DUE_MAX).collect()
}

/// Coordinators and workers that know no vaults with several stores, or have not said so yet, by name. No store is added before all of them do.
pub fn unready(state: &State, presence: &Presence, now_ms: u64) -> Vec<String> {
    capabilities::unready(state, presence, Skills::FOR_STORES, now_ms)
}

/// As [`due`], in one vault.
pub fn due_in(state: &State, presence: &Presence, vault: VaultId, (now, now_ms): (Time, u64)) -> Vec<Command> {
    let row = state.stores().get(&vault).filter(|row| !row.is_alone());
    let is_ready = |vault| matches!(vault, VaultState::Ready(_));
    let is_ready = state.vaults().get(&vault).is_some_and(|row| is_ready(row.state));
    let Some(row) = row.filter(|_| is_ready && presence.frees_space(vault)) else {
        return Vec::new();
    };
    let look = Look {
        state,
        presence,
        vault,
        row,
        now,
        now_ms,
    };
    if presence.lacks_key(state, vault) {
        // Only what needs no key goes on.
        let read = row
            .stores
            .iter()
            .filter_map(|(number, store)| look.reading(*number, store));
        return read.collect();
    }
    let mut due: Vec<Command> = look.turn().into_iter().collect();
    // A worker that does one job at a time first finds out whether the main store answers. Filling another one may take hours.
    let is_main = |(number, _): &(&u16, &Store)| **number == row.main;
    let (main, others): (Vec<_>, Vec<_>) = row.stores.iter().partition(is_main);
    for (number, store) in main.into_iter().chain(others) {
        due.extend(look.absence(*number, store));
        due.extend(look.replacement(*number, store));
        due.extend(look.filling(*number, store));
        due.extend(look.reading(*number, store));
    }
    due
}

/// Whether copies to a store fail, and a person has to do something before they go on.
pub fn needs_person(store: &Store, presence: &Presence) -> bool {
    let failing = store.failing.as_ref();
    failing.is_some_and(|failing| match failing.newest.failure.kind {
        // It is tried again soon, but by nobody between the commands of a home.
        failure::Kind::Retry => presence.is_of_one_command(),
        // A command cancels what an earlier one has left, and then goes on with it.
        failure::Kind::Cancelled => !presence.is_of_one_command(),
        _ => true,
    })
}

/// The newest check of a store that has ended within `MEND` and since the store counts, with its age in milliseconds.
pub fn last_check(state: &State, vault: VaultId, number: u16, now: Time) -> Option<(&Job, i64)> {
    let since = state.stores().get(&vault)?.stores.get(&number)?.stands_since();
    let work = Work::Store(StoreJob {
        store: number,
        task: StoreTask::Check,
    });
    let ended = state.ended_since(now.plus(-MEND)).filter(|(_, id)| id.0 > since);
    let ended = ended.filter_map(|(at, id)| Some((state.jobs().get(&id)?, now.since(at))));
    ended
        .filter(|(job, _)| job.spec.vault == vault && job.spec.work == work)
        .last()
}

/// Whether copies to a store fail, and it has said nothing since. Why they fail does not matter: backups fail there, too, if somebody has deleted the bucket or taken
/// the permission away.
pub fn is_unanswered(state: &State, store: &Store) -> bool {
    let Some(failing) = &store.failing else { return false };
    let kind = failing.newest.failure.kind;
    if matches!(
        kind,
        failure::Kind::Fenced | failure::Kind::Cancelled | failure::Kind::Full
    ) {
        // Such a store answers, or nobody has asked it.
        return false;
    }
    // Some jobs fail after the store has answered, and are tried again only an hour later.
    let job = state.jobs().get(&failing.newest.job);
    let failed = job.and_then(|job| job.attempts.iter().rfind(|attempt| attempt.ended.is_some()));
    failed.is_none_or(|failed| store.heard.is_none_or(|heard| heard < failed.started))
}

/// One vault, as it is now.
#[derive(Clone, Copy)]
struct Look<'s> {
    state: &'s State,
    presence: &'s Presence,
    vault: VaultId,
    row: &'s Stores,
    now: Time,
    now_ms: u64,
}

impl Look<'_> {
    fn has_all(self, number: u16) -> bool {
        let counts = self.row.stores.get(&number).is_some_and(Store::counts);
        let lacks_keys = self.state.old_keys_since(self.vault, number).is_some();
        counts && !lacks_keys && self.state.lacks_from(self.vault, number).is_none()
    }

    /// A fail-over that waits: backups that run have to end, and their points have to be copied. What only stores have that do not answer comes back with these.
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

    /// Whether no store that answers has the next thing that this one lacks.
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

    /// Nobody waits for a store that says nothing, if there is another one. And backups wait for no fail-over to a store that cannot be filled.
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

    /// Whether a store has not answered copy jobs for a while.
    ///
    /// Between the commands of a home nobody asks a store. So there one attempt is enough.
    fn is_silent(self, store: &Store) -> bool {
        let is_long = store
            .failing
            .as_ref()
            .is_some_and(|failing| self.now.since(failing.since) >= AWAY);
        is_unanswered(self.state, store) && (self.presence.is_of_one_command() || is_long)
    }

    /// A store takes the place of another one: first its role, and then the other one goes.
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
        // A store whose data are being deleted leaves when they are gone. This entry would end the deletion.
        let check_removal = |is_checked| self.state.check_removal_with(self.vault, old, false, is_checked);
        let is_new = |other| other == number;
        let is_checking = self
            .state
            .open_store_job(self.vault, number, StoreTask::Check)
            .is_some();
        if !replaced.stays() || is_checking || check_removal(&is_new).is_err() {
            return None;
        }
        // ◆ The new store may have lost something since it was filled.
        let work = Work::Store(StoreJob {
            store: number,
            task: StoreTask::Check,
        });
        match last_check(self.state, self.vault, number, self.now) {
            Some((job, _)) if job.findings > 0 => Some(Command::DoubtStore {
                vault: self.vault,
                store: number,
                why: String::from("a check found that it cannot restore all points"),
                damage: Damage::default(),
            }),
            Some((job, age)) if matches!(job.state, JobState::Done { .. }) && age < MINUTE => {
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

    /// The job that brings what a store lacks, or deletes all of it.
    fn filling(self, number: u16, store: &Store) -> Option<Command> {
        let task = match store.standing {
            Standing::Going => StoreTask::Empty,
            _ => StoreTask::Copy,
        };
        let is_open = self.state.open_store_job(self.vault, number, task).is_some();
        if is_open || store.stays() && !self.needs_copy(number, store) {
            return None;
        }
        let full = store.failing.as_ref().map(|failing| &failing.newest);
        let not_before = match full.filter(|failed| failed.failure.kind == failure::Kind::Full) {
            // No job waits meanwhile, so that a newer list makes room at once.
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

    /// The job that proves what a store has. Backups and copies go first.
    fn reading(self, number: u16, store: &Store) -> Option<Command> {
        let task = self.proof(number, store)?;
        let work = Work::Store(StoreJob { store: number, task });
        let can_begin = !work.reach().needs_key() || !self.presence.lacks_key(self.state, self.vault);
        can_begin.then_some(Command::Enqueue(JobSpec {
            priority: -1,
            ..JobSpec::at_once(self.vault, work, self.now)
        }))
    }

    /// A job that failed for good, or that somebody cancelled, is repeated an hour later. A command cancels only what an earlier one has left.
    fn after_failure(self, store: &Store) -> Time {
        let is_one_command = self.presence.is_of_one_command();
        match &store.failing {
            Some(failing) if failing.newest.failure.kind == failure::Kind::Cancelled && is_one_command => self.now,
            Some(failing) => self.now.max(failing.newest.time.plus(HOUR)),
            None if is_one_command => self.now,
            None => store.heard.map_or(self.now, |heard| self.now.max(heard.plus(PAUSE))),
        }
    }

    /// How long ago a copy job has said something of a store, or it was added.
    fn silent_for(self, store: &Store) -> i64 {
        self.now.since(store.heard.unwrap_or(store.added))
    }

    /// Whether a copy job can bring changed keys now. If one has just ended without them, it did not reach the stores that have them.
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
        if store.standing == Standing::Drained {
            // It loses points that were given up, and takes nothing.
            return state.given_up_in(id) > 0 && self.silent_for(store) >= DAY;
        }
        let deletes = number != self.row.main && !state.keeps_all(id) && store.swept < self.named_list();
        !store.counts()
            || deletes
            || state.lacks_from(id, number).is_some()
            || store.away.is_some()
            || store.failing.is_some()
            || !store.damage.is_empty() && self.silent_for(store) >= MEND
            || self.is_suspect(number, store)
            || self.has_fault(number)
    }

    /// Whether a copy job has to look into what the claims of a store have shown. It fills an emptied bucket again. Between commands nobody else reads the claims.
    fn has_fault(self, number: u16) -> bool {
        let fault = self
            .state
            .condition(self.vault, number)
            .and_then(|known| known.fault.as_ref());
        fault.is_some_and(|(fault, ..)| *fault == Fault::Lost || self.presence.is_of_one_command())
    }

    /// The newest list of packs that a catalogue names, by the entry that counted it; 0: none. ◆ Nothing is deleted by another one, since whoever takes the vault over
    /// goes by what a catalogue names.
    fn named_list(self) -> u64 {
        let counted = self.state.counted_list(self.vault);
        let catalogue = self.state.vaults().get(&self.vault).and_then(|row| row.catalogue);
        let is_named = catalogue.is_some_and(|(_, session)| session.0 > counted);
        // The last step of a cycle puts a catalogue, too.
        let is_swept = self
            .row
            .stores
            .get(&self.row.main)
            .is_some_and(|main| main.swept >= counted);
        if is_named || is_swept { counted } else { 0 }
    }

    /// Whether a job of the vault failed because something did not answer, since this store has answered last. A copy job finds out whether it was the store.
    fn is_suspect(self, number: u16, store: &Store) -> bool {
        // No backup tells this while all of them wait for a fail-over.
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

    /// How a store is to be read now; none: it need not be.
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
        if store.read_every > 0 && age(store.read_at()) >= store.read_every {
            return Some(verify);
        }
        // Whoever restores reads the main store anyway.
        (number != self.row.main && age(store.tested) >= TEST).then_some(test)
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
