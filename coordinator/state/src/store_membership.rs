//! Adds stores to a vault, removes them, and marks them for resync (`Doubted`).

use std::collections::BTreeMap;

use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::{BATCH_MAX, LONG_LINE_MAX, check_line, check_long_line, shortened};
use tresor_proto::damage::Damage;
use tresor_vocabulary::failure;
use tresor_vocabulary::ids::{JobId, PointId, VaultId};
use tresor_vocabulary::rule::{Rule, holds};

use super::State;
use super::backlog::{BacklogRow, lacks};
use super::command::{Failure, Work};
use super::damage::Event;
use super::rows::JobFailure;
use super::stores::{FIRST_STORE, ReplicaState, ReplicationFailure, Store, StoreChange, StoreSpec, StoreTask, Stores};
use crate::work::StoreJob;

/// Limit per vault, because each store costs a backup additional requests.
const STORES_MAX: u64 = 8;
/// Longest interval between full reads of a store, milliseconds.
const READ_EVERY_MAX: i64 = 10 * 366 * 24 * 3600 * 1000;
/// Longest reason for a resync, bytes.
const DOUBT_MAX: usize = 512;

impl State {
    /// Looks up a store of a replicated vault, with the row of all its stores.
    pub(super) fn store(&self, vault: VaultId, number: u16) -> Result<(&Stores, &Store), Refusal> {
        let row = self.stores.get(&vault);
        let store = row.and_then(|row| Some((row, row.stores.get(&number)?)));
        store.ok_or_else(|| Refusal::missing("store", number))
    }

    /// Whether another store of the vault is in sync.
    pub(super) fn has_other_store(&self, vault: VaultId, number: u16) -> bool {
        self.stores
            .get(&vault)
            .is_some_and(|row| row.others(number).next().is_some())
    }

    pub(super) fn change_store(&mut self, vault: VaultId, number: u16, change: impl FnOnce(&mut Store)) {
        self.stores.change(&vault, |row| {
            if let Some(store) = row.stores.get_mut(&number) {
                change(store);
            }
        });
    }

    /// The URLs of a vault's stores, the main store first.
    pub fn urls_of(&self, vault: VaultId) -> impl Iterator<Item = &str> {
        let main = self.vaults.get(&vault).map(|row| row.spec.url.as_str());
        let others = self.stores.get(&vault).into_iter().flat_map(|row| {
            let others = row.stores.iter().filter(move |(number, _)| **number != row.main);
            others.map(|(_, store)| store.url.as_str())
        });
        main.into_iter().chain(others)
    }

    /// The vault that has any store at this URL.
    pub(super) fn vault_at(&self, url: &str) -> Option<VaultId> {
        let mut vaults = self.vaults.iter().map(|(id, _)| *id);
        vaults.find(|id| self.urls_of(*id).any(|other| other == url))
    }

    /// Adds a store. No point counts as complete there until a resync has compared it with the others.
    pub(super) fn add_store(&mut self, id: VaultId, spec: &StoreSpec) -> Result<Reply, Refusal> {
        self.enter_store(id, spec, "")
    }

    /// The leader queues no other copy job while this one waits.
    pub(super) fn add_store_at(
        &mut self,
        id: VaultId,
        spec: &StoreSpec,
        at: crate::entry::Time,
    ) -> Result<Reply, Refusal> {
        self.check_room_for_job()?;
        let reply = self.add_store(id, spec)?;
        let (store, task) = (self.stores.get(&id).map_or(0, |row| row.next - 1), StoreTask::Copy);
        let copy = crate::command::JobSpec::at_once(id, Work::Store(StoreJob { store, task }), at);
        // The checks above cover the job, because a new store has no other.
        self.queue(self.clock.applied, &crate::entry::Actor::Cluster, &copy);
        Ok(reply)
    }

    /// Registers a store. `why` says why it may differ from the others; empty: nothing was written there yet.
    ///
    /// ◆ The directory of a store that was written to before is never created. If it is missing, its disk is not mounted.
    pub(super) fn enter_store(&mut self, id: VaultId, spec: &StoreSpec, why: &str) -> Result<Reply, Refusal> {
        let vault = self.lasting_vault(id)?;
        check_long_line("url", &spec.url, LONG_LINE_MAX)?;
        check_line("region", &spec.region)?;
        if let Some(other) = self.vault_at(&spec.url) {
            let name = self.vaults.get(&other).map_or("?", |vault| &vault.spec.name);
            return Err(Refusal::exists_beside("vault", name, format!(" at {}", spec.url)));
        }
        // ◆ The deleting job would also delete whatever is replicated there from now on.
        if let Some(job) = self.emptying_removed(id) {
            let why =
                format!("job {job} still deletes the data of a store that was taken out; wait until it has ended");
            return Err(Refusal::held(why));
        }
        let (index, now) = (self.clock.applied, self.clock.now);
        let mut row = self.stores.get(&id).cloned().unwrap_or_else(|| {
            let spec = StoreSpec {
                url: vault.spec.url.clone(),
                region: vault.spec.region.clone(),
                follows: false,
                replaces: None,
            };
            let mut first = Store::new(&spec, ReplicaState::Counts { since: 0 }, index, now);
            first.heard = Some(now);
            first.swept = self.swept_list(id);
            Stores {
                since: index,
                stores: BTreeMap::from([(FIRST_STORE, first)]),
                next: FIRST_STORE + 1,
                main: FIRST_STORE,
                main_since: 0,
                least: 1,
                turning: Vec::new(),
                behind_list: 0,
                cleaned: (0, 0),
            }
        });
        Refusal::check_room("stores of this vault", row.stores.len(), STORES_MAX)?;
        if let Some(replaced) = spec.replaces
            && !row.stores.contains_key(&replaced)
        {
            return Err(Refusal::missing("store", replaced));
        }
        let number = row.next;
        row.next = number
            .checked_add(1)
            .ok_or_else(|| Refusal::held("this vault had too many stores"))?;
        if row.is_alone() {
            row.since = index;
            for only in row.stores.values_mut() {
                only.looks = self.looks(id);
            }
        }
        let doubt = ReplicaState::Doubted {
            at: index,
            since: now,
            why: why.to_owned(),
        };
        let mut store = Store::new(spec, doubt, index, now);
        store.heard = (!why.is_empty()).then_some(now);
        row.stores.insert(number, store);
        self.stores.insert(id, row);
        self.record_damage(id, Event::StoreAdded(number));
        self.change_integrity(id, |row| _ = row.retired.remove(&spec.url));
        self.stores_changed(id);
        Ok(Reply::Made(number.into()))
    }

    /// The job that still deletes the data of a removed store, because its worker has not learned of the removal yet.
    fn emptying_removed(&self, id: VaultId) -> Option<JobId> {
        self.open_store_jobs(id).find(|job| {
            let work = self.jobs.get(job).map(|job| &job.spec.work);
            match work {
                Some(Work::Store(StoreJob {
                    store,
                    task: StoreTask::Empty,
                })) => self.store(id, *store).is_err(),
                _ => false,
            }
        })
    }

    /// Makes workers and the catalogue pick up the vault's new store list.
    pub(super) fn stores_changed(&mut self, id: VaultId) {
        self.clock.vaults = self.clock.applied;
        self.catalogue_falls_behind(id);
    }

    pub(super) fn set_store(&mut self, id: VaultId, number: u16, change: StoreChange) -> Result<Reply, Refusal> {
        if let StoreChange::ReadAloneEvery(ms) = change {
            self.lasting_vault(id)?;
            self.set_read_alone_every(id, read_every(ms)?);
            self.change_store_integrity(id, self.main_store(id), |store| store.has_own_interval = true);
            return Ok(Reply::Done);
        }
        let (row, store) = self.store(id, number)?;
        let now = self.clock.now;
        let is_only_one = store.counts() && row.others(number).next().is_none();
        let (is_drained, is_away) = (store.standing == ReplicaState::Drained, store.away.is_some());
        if !store.stays() && change != StoreChange::Kept {
            return Err(being_deleted(store));
        }
        match change {
            StoreChange::ReadEvery(ms) | StoreChange::ReadAloneEvery(ms) => {
                let ms = read_every(ms)?;
                self.change_store(id, number, |store| store.read_every = ms);
                self.change_store_integrity(id, number, |store| store.has_own_interval = true);
            }
            StoreChange::Kept if store.stays() => return Ok(Reply::Done),
            StoreChange::Kept => self.keep_store(id, number)?,
            StoreChange::Follows(follows) => self.change_store(id, number, |store| store.follows = follows),
            StoreChange::Drained(drained) if drained == is_drained => return Ok(Reply::Done),
            StoreChange::Drained(true) if is_only_one => return Err(no_other()),
            StoreChange::Drained(true) => {
                self.change_store(id, number, |store| store.standing = ReplicaState::Drained);
                self.stop_turning(id, number);
            }
            StoreChange::Drained(false) => self.doubt(id, number, "it took nothing for a while"),
            StoreChange::Away(away) if away == is_away => return Ok(Reply::Done),
            StoreChange::Away(away) => {
                self.change_store(id, number, |store| store.away = away.then_some(now));
                if away {
                    self.stop_turning(id, number);
                }
            }
        }
        self.choose_main(id);
        self.drop_settled(id, 0..=u64::MAX);
        self.stores_changed(id);
        Ok(Reply::Done)
    }

    /// Undoes a removal. The log has tracked no backlog since, and an attempt may have deleted objects. A resync finds both gaps.
    fn keep_store(&mut self, id: VaultId, number: u16) -> Result<(), Refusal> {
        if let Some(job) = self.open_store_job(id, number, StoreTask::Empty) {
            // ◆ The job would delete objects that the resync has already seen.
            if self.jobs.get(&job).is_some_and(|job| job.running().is_some()) {
                return Err(Refusal::held(format!(
                    "job {job} is deleting the data of this store; cancel it first"
                )));
            }
            let _ = self.cancel(job);
        }
        self.doubt(id, number, "its removal was taken back");
        self.change_store(id, number, |store| (store.failing, store.away) = (None, None));
        Ok(())
    }

    pub(super) fn check_store_task(&self, id: VaultId, number: u16, task: StoreTask) -> Result<(), Refusal> {
        let (_, store) = self.store(id, number)?;
        // A drained store must still delete purged points.
        if store.stays() != (task != StoreTask::Empty) {
            return Err(Refusal::held(format!("store {} is not for that now", store.url)));
        }
        match self.open_store_job(id, number, task) {
            Some(job) => Err(Refusal::exists("job", job)),
            None => Ok(()),
        }
    }

    /// ◆ No pack list takes effect while a store is in doubt: it may have the only copy of a point whose data was not marked.
    /// No pack list takes effect while the cluster is fenced, either.
    pub(super) fn check_no_doubt(&self, id: VaultId) -> Result<(), Refusal> {
        self.check_not_fenced(id)?;
        self.check_accounted(id)?;
        match self.store_in_doubt(id) {
            Some(store) => Err(Refusal::held(format!("store {} has to be compared first", store.url))),
            None => Ok(()),
        }
    }

    /// A store that may have lost data, and so blocks pack lists from taking effect.
    pub fn store_in_doubt(&self, id: VaultId) -> Option<&Store> {
        let doubted = self.stores.get(&id)?.stores.values().find(|store| store.is_in_doubt());
        doubted.filter(|_| holds(Rule::Doubt))
    }

    /// Sets the write quorum: the number of stores that must have a point before it commits.
    pub(super) fn set_least(&mut self, id: VaultId, least: u16) -> Result<Reply, Refusal> {
        let row = self.stores.known("vault with several stores", &id)?;
        if least == 0 || usize::from(least) > row.taking().count() {
            return Err(Refusal::invalid("least", "must be between 1 and the number of stores"));
        }
        self.stores.change(&id, |row| row.least = least);
        self.catalogue_falls_behind(id);
        Ok(Reply::Done)
    }

    /// Like [`Self::check_removal`], but uses only the log's records of points.
    pub(super) fn check_loss(&self, id: VaultId, number: u16, is_lost: bool) -> Result<Vec<PointId>, Refusal> {
        let (row, store) = self.store(id, number)?;
        if !is_lost {
            self.check_needless(row, (number, store))?;
        } else if self.successor(id, number).is_none() {
            return Err(no_other());
        }
        let short: Vec<PointId> = self.short_without(id, number, is_lost).take(BATCH_MAX).collect();
        if !is_lost && !short.is_empty() {
            let points = match short.len() {
                BATCH_MAX => format!("{BATCH_MAX} points or more"),
                count => format!("{count} points"),
            };
            let is_damaged = short.iter().any(|point| self.left_out.contains(&(id, *point)));
            let help = match is_damaged {
                true => {
                    "some of their data are damaged, so nobody could copy them: verify the other stores to try it again, remove these points, or say that the store is lost"
                }
                false => "wait until they are copied, or say that the store is lost",
            };
            return Err(Refusal::held(format!(
                "without store {}, {points} have too few copies; {help}",
                store.url
            )));
        }
        if !is_lost && self.has_alone(id, number) {
            let why = "only this store has what a cycle moved, or the newest keys; wait until that is copied";
            return Err(Refusal::held(why));
        }
        match short.iter().find(|point| self.is_pinned(**point)) {
            Some(point) => Err(Refusal::held(self.mass_pin_text(*point).unwrap_or_else(|| {
                format!("a job uses point {point}, which only this store has; wait, or cancel it")
            }))),
            None => Ok(short),
        }
    }

    /// Points that have too few copies without this store. With `is_lost`, the points that no other store has.
    pub fn short_without(&self, id: VaultId, number: u16, is_lost: bool) -> impl Iterator<Item = PointId> {
        let found = self.store(id, number).ok().into_iter();
        found.flat_map(move |(row, store)| {
            // ◆ A drained or doubted store may have the last copy. So its points are purged only when that store is lost, too.
            let may_have = |other: &Store| other.counts() || is_lost && other.stays() && has_heard_of(other, store);
            let others = row.stores.iter().filter(|(other, _)| **other != number);
            let others = others.filter(|(_, other)| may_have(other));
            let others: Vec<(u16, &Store)> = others.map(|(number, store)| (*number, store)).collect();
            let least = match is_lost {
                true => 1,
                false => usize::from(row.least).min(others.len()),
            };
            self.short_beside(id, number, (others, least))
        })
    }

    /// Points that this store may have, and that fewer than `least` of `others` have.
    pub(super) fn short_beside<'s>(
        &'s self,
        id: VaultId,
        number: u16,
        (others, least): (Vec<(u16, &'s Store)>, usize),
    ) -> impl Iterator<Item = PointId> {
        let owed = self.owed_after(id, 0);
        let owed = owed.flat_map(|(index, row)| row.points.iter().map(move |point| (*point, Some((index, row)))));
        let settled = self.left_out_in(id).map(|(point, _)| point);
        let settled = settled.filter(move |point| !self.views.owed_of.contains_key(point));
        let is_short = move |(point, owed): &(PointId, Option<(u64, &BacklogRow)>)| {
            let has = |other: &&(u16, &Store)| {
                let has_taken = owed.is_none_or(|owed| !lacks(**other, owed));
                has_taken && !self.is_left_out(id, other.0, *point)
            };
            !self.is_left_out(id, number, *point) && others.iter().filter(has).count() < least
        };
        let short = owed.chain(settled.map(|point| (point, None))).filter(is_short);
        let short = short.map(|(point, _)| point);
        short.filter(move |point| self.points.contains(point))
    }

    /// Checks that the other stores can do without this one, which is not lost.
    fn check_needless(&self, row: &Stores, (number, store): (u16, &Store)) -> Result<(), Refusal> {
        let mut others = row.others(number).peekable();
        if others.peek().is_none() {
            return Err(no_other());
        }
        // ◆ Damage in one store affects no point while another store is intact.
        if others.all(|(_, other)| !other.damage.is_empty()) {
            let why = "this store may have the last intact copy of what is damaged in the others; wait until that is mended, run `tresor vault verify --level all`, or say that the store is lost";
            return Err(Refusal::held(why));
        }
        // ◆ The store may have points that the log does not know.
        if store.is_in_doubt() {
            return Err(Refusal::held(format!(
                "store {} has to be compared first, because it may have what no other store has; wait, or say that it is lost",
                store.url
            )));
        }
        Ok(())
    }

    /// Removes a store. Its objects stay unless `deletes` is set. Without `deletes`, a store that is already being emptied is dropped at once.
    ///
    /// With `is_lost`, each entry purges a batch of the points that only this store has. The reply counts them, and the caller repeats the command.
    pub(super) fn remove_store(
        &mut self,
        id: VaultId,
        number: u16,
        (deletes, is_lost): (bool, bool),
    ) -> Result<Reply, Refusal> {
        let (_, store) = self.store(id, number)?;
        if store.stays() {
            // ◆ This store may have the points that a takeover has missed.
            if deletes {
                self.check_accounted(id)?;
            }
            let short = self.check_loss(id, number, is_lost)?;
            if let Some(other) = self.successor(id, number).filter(|_| is_lost) {
                self.believe(id, other);
            }
            if !short.is_empty() {
                for point in &short {
                    self.give_up(*point);
                }
                return Ok(Reply::Changed(short.len() as u64));
            }
        } else if deletes {
            return Err(being_deleted(store));
        }
        for task in [
            StoreTask::Copy,
            StoreTask::Empty,
            StoreTask::Check,
            StoreTask::FullCheck,
        ] {
            if let Some(job) = self.open_store_job(id, number, task) {
                // Cancelling an open job cannot fail.
                let _ = self.cancel(job);
            }
        }
        let has_moves = self.has_alone(id, number);
        self.change_store(id, number, |store| {
            (store.standing, store.failing) = (ReplicaState::Going, None);
        });
        self.stop_turning(id, number);
        // ◆ Do this while the log still has the backlog. Otherwise the next main store could delete by a pack list whose moved data it lacks.
        self.choose_main(id);
        if has_moves {
            self.void_cycle(id);
            self.lose_list(id);
        }
        if !deletes {
            if !is_lost {
                self.retire_store(id, number);
            }
            self.forget_store(id, number);
        }
        self.drop_settled(id, 0..=u64::MAX);
        self.drop_deleted(id);
        self.note_cleaned(id);
        self.stores_changed(id);
        Ok(Reply::Done)
    }

    /// ◆ A cluster that is recovered from an older backup would claim this store, and miss all later points. So the next catalogue job marks it.
    fn retire_store(&mut self, id: VaultId, number: u16) {
        let used = self
            .store(id, number)
            .ok()
            .filter(|(_, store)| store.heard.is_some() && self.has_damage_tables());
        if let Some(url) = used.map(|(_, store)| store.url.clone()) {
            let index = self.clock.applied;
            self.change_integrity(id, |row| _ = row.retired.insert(url, index));
            self.publish_protections(id);
        }
    }

    /// Drops all records of a removed store.
    pub(super) fn forget_store(&mut self, id: VaultId, number: u16) {
        if let Ok(url) = self.store(id, number).map(|(_, store)| store.url.clone()) {
            self.note_leaving_store(id, &url);
        }
        self.forget_storage_class(id, number);
        self.forget_condition(id, number);
        self.forget_left_out_of(id, number);
        self.stores.change(&id, |row| {
            row.stores.remove(&number);
            let left = u16::try_from(row.taking().count()).unwrap_or(u16::MAX);
            row.least = row.least.min(left.max(1));
            for store in row.stores.values_mut() {
                store.replaces = store.replaces.filter(|replaced| *replaced != number);
            }
        });
        self.report_damage(id, Event::StoreRemoved(number));
        self.change_integrity(id, |row| _ = row.stores.remove(&number));
        if self.stores.get(&id).is_some_and(Stores::is_alone) {
            self.forget_owed(id);
            let mut last = None;
            self.stores.change(&id, |row| {
                for store in row.stores.values_mut() {
                    // No copy job will probe or repair the last store any more.
                    (store.away, store.failing) = (None, None);
                    last = Some(std::mem::take(&mut store.looks));
                }
            });
            if let Some(looks) = last {
                self.take_last_store(id, looks);
            }
        }
    }

    /// Records a job's report that a store is damaged or may lack data. A running resync must then start over.
    pub(super) fn doubt_store(
        &mut self,
        id: VaultId,
        number: u16,
        why: &str,
        damage: &Damage,
    ) -> Result<Reply, Refusal> {
        let (row, store) = self.store(id, number)?;
        if !damage.is_empty() {
            // Only these spans are suspect, so no full resync is needed.
            self.report_damage(
                id,
                Event::Met {
                    store: number,
                    damage,
                    cause: None,
                },
            );
            return Ok(Reply::Done);
        }
        if !store.takes() {
            return Ok(Reply::Done);
        }
        if store.counts() && row.others(number).next().is_none() {
            let why = "no other store of this vault is whole, so there is nothing to compare with";
            return Err(Refusal::held(why));
        }
        let is_new = !store.counts() && !store.is_in_doubt();
        let why = match why {
            _ if is_new => "",
            "" => "somebody says so",
            why => why,
        };
        self.doubt(id, number, why);
        self.choose_main(id);
        self.stores_changed(id);
        Ok(Reply::Done)
    }

    /// ◆ From now on no point counts as complete in this store. The backlog tracks later entries, and a resync finds everything earlier.
    pub(super) fn doubt(&mut self, id: VaultId, number: u16, why: &str) {
        let (at, since) = (self.clock.applied, self.clock.now);
        let why = shortened(why, DOUBT_MAX);
        self.change_store(id, number, |store| {
            store.standing = ReplicaState::Doubted { at, since, why };
            (store.done, store.level, store.passed, store.swept) = (at, at, 0, 0);
            store.last = None;
        });
        self.stop_turning(id, number);
        if self.has_damage_tables() && holds(Rule::LockResync) {
            self.doubt_locks(id, number);
        }
        // If the store was rolled back, deleted manifests have reappeared.
        self.show_again(id, number);
        self.forget_left_out_of(id, number);
        self.drop_settled(id, 0..=u64::MAX);
    }

    /// Marks the other stores for resync, because the main store got data that they may lack. New stores stay marked as new.
    pub(super) fn doubt_others(&mut self, id: VaultId, why: &str) {
        let Some(row) = self.stores.get(&id) else { return };
        let others = row.taking().filter(|(number, _)| *number != row.main);
        let others: Vec<(u16, String)> = others
            .map(|(number, store)| match &store.standing {
                ReplicaState::Doubted { why, .. } => (number, why.clone()),
                _ => (number, why.to_owned()),
            })
            .collect();
        for (number, why) in others {
            self.doubt(id, number, &why);
        }
    }

    /// Records a failed attempt on a store. A lost worker says nothing about the store.
    pub(super) fn note_store_failed(
        &mut self,
        (vault, number, task): (VaultId, u16, StoreTask),
        job: JobId,
        failure: &Failure,
    ) {
        let now = self.clock.now;
        if task.is_check() {
            return;
        }
        if matches!(task, StoreTask::Verify(_) | StoreTask::Test) {
            return self.change_store(vault, number, |store| store.unread = Some(now));
        }
        if failure.kind == failure::Kind::Lost {
            return;
        }
        let newest = JobFailure {
            time: now,
            failure: failure.clone(),
            job,
        };
        self.change_store(vault, number, |store| {
            // After the store's removal, a failed copy job says nothing about the deletion that runs there now.
            if store.stays() == (task == StoreTask::Copy) {
                let since = store.failing.as_ref().map_or(now, |failing| failing.since);
                store.failing = Some(ReplicationFailure { since, newest });
            }
        });
    }

    pub(super) fn note_store_cancelled(&mut self, id: JobId) {
        let Some(job) = self.jobs.get(&id) else { return };
        if let Work::Store(StoreJob { store, task }) = job.spec.work {
            let failure = Failure {
                kind: failure::Kind::Cancelled,
                message: format!("job {id} was cancelled"),
                hint: String::new(),
            };
            self.note_store_failed((job.spec.vault, store, task), id, &failure);
        }
    }

    pub(super) fn check_stores(&self, index: u64) -> Result<(), String> {
        for (id, row) in self.stores.iter() {
            let Some(vault) = self.vaults.get(id) else {
                return Err(format!("vault {id} has stores, and is gone"));
            };
            let main = row.stores.get(&row.main).filter(|main| main.stays());
            if main.is_none_or(|main| main.url != vault.spec.url) {
                return Err(format!(
                    "vault {id} is at {}, and its main store is not",
                    vault.spec.url
                ));
            }
            let is_wrong = |store: &Store| store.level > store.done || store.done > index || store.passed > index;
            if row.stores.values().any(is_wrong) || row.stores.keys().any(|number| *number >= row.next) {
                return Err(format!("a store of vault {id} has what no entry gave"));
            }
            if row.turning.iter().any(|number| !row.stores.contains_key(number)) {
                return Err(format!("vault {id} turns to a store that is out"));
            }
        }
        Ok(())
    }
}

/// Whether `store` may have data that `other` had. A store that was added after `other` went offline has none.
fn has_heard_of(store: &Store, other: &Store) -> bool {
    store.heard.is_some() && other.away.is_none_or(|since| store.added < since)
}

fn read_every(ms: i64) -> Result<i64, Refusal> {
    match (0..=READ_EVERY_MAX).contains(&ms) {
        true => Ok(ms),
        false => Err(Refusal::invalid("read_every", "must be between 0 and ten years")),
    }
}

fn no_other() -> Refusal {
    Refusal::held("no other store of this vault is whole yet")
}

fn being_deleted(store: &Store) -> Refusal {
    Refusal::held(format!("the data in store {} are being deleted", store.url))
}
