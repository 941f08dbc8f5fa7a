//! Values that are often needed, computed from the rows. Every change updates them, and a restart computes them again.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use tresor_vocabulary::ids::{ItemId, JobId, MachineId, PointId, PolicyId, VaultId, WorkerId};

use super::backlog::Owed;
use super::command::Work;
use super::entry::{IdempotencyKey, Time};
use super::machines::Machine;
use super::queue::{Needs, Queue, needs};
use super::rows::{Answered, Item, Job, JobState, Point};
use super::stores::StoreTask;
use super::sweeps::SweepPart;
use super::{ENDED_JOBS_MAX, State};
use crate::work::{StoreJob, SweepJob};
use Change::{Comes, Goes};

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Views {
    /// Items by name; two only where somebody asked for it.
    pub(super) item_names: BTreeMap<String, BTreeSet<ItemId>>,
    /// Items by the machine that they are.
    pub(super) machine_items: BTreeMap<MachineId, BTreeSet<ItemId>>,
    pub(super) vault_names: BTreeMap<String, VaultId>,
    pub(super) policy_names: BTreeMap<String, PolicyId>,
    /// Workers that are not removed, by name.
    pub(super) worker_names: BTreeMap<String, WorkerId>,
    /// Points of each item by time, hidden ones too.
    pub(super) points_of: BTreeSet<(ItemId, Time, PointId)>,
    /// Jobs that wait or run.
    pub(super) open: BTreeSet<JobId>,
    /// Jobs that have ended, the first first.
    pub(super) ended: BTreeSet<(Time, JobId)>,
    pub(super) backup_of: BTreeMap<ItemId, JobId>,
    /// The open catalogue or claim of a vault.
    pub(super) upkeep_of: BTreeMap<(VaultId, bool), JobId>,
    /// Jobs that are to put a catalogue, or were, of each vault.
    pub(super) catalogues_of: BTreeSet<(VaultId, JobId)>,
    pub(super) restore_to: BTreeMap<(String, String), JobId>,
    /// Open jobs that read a point, but for backups.
    pub(super) readers_of: BTreeMap<PointId, BTreeSet<JobId>>,
    /// How many jobs of a vault wait or run.
    pub(super) open_in: BTreeMap<VaultId, u64>,
    pub(super) leases_of: BTreeMap<WorkerId, BTreeSet<JobId>>,
    /// Jobs that wait, as placement asks for them, and how many run.
    pub(super) queue: Queue,
    /// Items of each vault, those included of which only points are left.
    pub(super) all_items_of: BTreeSet<(VaultId, ItemId)>,
    /// How many items of a vault are protected.
    pub(super) items_of: BTreeMap<VaultId, u64>,
    /// How many items have a policy.
    pub(super) items_under: BTreeMap<PolicyId, u64>,
    /// Points of a vault.
    pub(super) points_in: BTreeMap<VaultId, u64>,
    /// Points of a vault that are given up.
    pub(super) given_up_in: BTreeMap<VaultId, u64>,
    /// The open job of a part of a cycle.
    pub(super) parts_of: BTreeMap<(VaultId, SweepPart), JobId>,
    /// The open job of a store, by what it does there.
    pub(super) store_jobs: BTreeMap<(VaultId, u16, StoreTask), JobId>,
    /// Points that a store lacks, and the entry that made each count.
    pub(super) owed_of: BTreeMap<PointId, u64>,
    /// How many rows are owed in a vault.
    pub(super) owed_in: BTreeMap<VaultId, u64>,
    /// Those of them that stand for changed keys.
    pub(super) keys_owed: BTreeMap<VaultId, BTreeSet<u64>>,
    /// Points of a vault that damage was found under.
    pub(super) harmed_in: BTreeMap<VaultId, BTreeSet<PointId>>,
    /// Points of a vault that were removed, and whose data only a hold keeps.
    pub(super) held_back_in: BTreeMap<VaultId, BTreeSet<PointId>>,
    /// By how many open sessions, and jobs that are done apart, a point is held.
    pub(super) pins: BTreeMap<PointId, u64>,
    /// Where the answer to a key and kind of change is.
    pub(super) answers: BTreeMap<(IdempotencyKey, u8), u64>,
}

/// How many points a vault has, hidden ones too.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PointCounts {
    pub all: u64,
    /// Those that damage was found under.
    pub harmed: u64,
}

/// Jobs that a worker runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RunningOn {
    /// Those that take a permit.
    pub permits: u64,
    /// Those that are done apart ([`Work::is_apart`]).
    pub apart: u64,
}

impl Views {
    pub(super) fn of(state: &State) -> Self {
        let mut views = Self::default();
        for (&id, item) in state.items.iter() {
            views.note_item(Comes, id, item);
        }
        for (&id, machine) in state.machines.iter() {
            views.note_machine(Comes, id, machine);
        }
        for (&id, vault) in state.vaults.iter() {
            views.vault_names.insert(vault.spec.name.clone(), id);
        }
        for (&id, policy) in state.policies.iter() {
            views.policy_names.insert(policy.spec.name.clone(), id);
        }
        for (&id, worker) in state.workers.iter().filter(|(_, worker)| !worker.removed) {
            views.worker_names.insert(worker.name.clone(), id);
        }
        for (&id, point) in state.points.iter() {
            let vault = state.items.get(&point.item).map(|item| item.spec.vault);
            views.note_point(Comes, id, point, vault);
        }
        for row in state.given_up.values() {
            views.note_given_up(Comes, row.vault);
        }
        for (&id, job) in state.jobs.iter() {
            views.note_job(Comes, id, job, needs!(state));
        }
        for (&at, row) in state.owed.iter() {
            views.note_owed(Comes, at, row);
        }
        for session in state.sessions.values() {
            for &point in &session.pins {
                views.note_pin(Comes, point);
            }
        }
        for (&number, answer) in state.answers.iter() {
            views.answers.insert((answer.key, answer.kind), number);
        }
        views
    }

    pub(super) fn note_item(&mut self, change: Change, id: ItemId, item: &Item) {
        put_under(&mut self.item_names, item.spec.name.clone(), id, change);
        put(&mut self.all_items_of, (item.spec.vault, id), change);
        if item.protected {
            count(&mut self.items_of, item.spec.vault, change);
        }
        if let Some(policy) = item.spec.policy {
            count(&mut self.items_under, policy, change);
        }
    }

    pub(super) fn note_machine(&mut self, change: Change, id: ItemId, machine: &Machine) {
        if let Some(uuid) = machine.spec.at.id() {
            put_under(&mut self.machine_items, uuid, id, change);
        }
    }

    /// What the job needs is as it was when the job came.
    pub(super) fn note_job(&mut self, change: Change, id: JobId, job: &Job, needs: Needs<'_>) {
        let vault = job.spec.vault;
        if job.spec.work == Work::Catalogue {
            put(&mut self.catalogues_of, (vault, id), change);
        }
        if job.state.is_final() {
            put(&mut self.ended, (job.ended.unwrap_or_default(), id), change);
            return;
        }
        put(&mut self.open, id, change);
        self.queue.note(change, id, job, needs);
        if let Some(point) = job.spec.work.point() {
            put_under(&mut self.readers_of, point, id, change);
            if job.spec.work.is_apart() {
                self.note_pin(change, point);
            }
        }
        count(&mut self.open_in, vault, change);
        for item in job.spec.work.items() {
            set(&mut self.backup_of, *item, id, change);
        }
        if let Work::Catalogue | Work::Claim = job.spec.work {
            let claims = job.spec.work == Work::Claim;
            set(&mut self.upkeep_of, (vault, claims), id, change);
        }
        if let Work::Sweep(SweepJob { part, .. }) = job.spec.work {
            set(&mut self.parts_of, (vault, part), id, change);
        }
        if let Work::Store(StoreJob { store, task }) = job.spec.work {
            set(&mut self.store_jobs, (vault, store, task), id, change);
        }
        if let Some((_, host, target)) = job.spec.work.restore() {
            set(&mut self.restore_to, place(host, &target.path), id, change);
        }
        if let (JobState::Leased, Some(attempt)) = (job.state, job.attempts.last()) {
            put_under(&mut self.leases_of, attempt.worker, id, change);
        }
    }

    pub(super) fn note_point(&mut self, change: Change, id: PointId, point: &Point, vault: Option<VaultId>) {
        put(&mut self.points_of, (point.item, point.time, id), change);
        if let Some(vault) = vault {
            count(&mut self.points_in, vault, change);
            if point.harmed {
                self.note_harm(change, id, vault);
            }
            if point.is_held_back() {
                self.note_held_back(change, id, vault);
            }
        }
    }

    pub(super) fn note_given_up(&mut self, change: Change, vault: VaultId) {
        count(&mut self.given_up_in, vault, change);
    }

    pub(super) fn note_owed(&mut self, change: Change, (vault, index): (VaultId, u64), row: &Owed) {
        count(&mut self.owed_in, vault, change);
        if row.is_of_keys() {
            put_under(&mut self.keys_owed, vault, index, change);
        }
        for point in &row.points {
            set(&mut self.owed_of, *point, index, change);
        }
    }

    pub(super) fn note_held_back(&mut self, change: Change, point: PointId, vault: VaultId) {
        put_under(&mut self.held_back_in, vault, point, change);
    }

    pub(super) fn note_harm(&mut self, change: Change, point: PointId, vault: VaultId) {
        put_under(&mut self.harmed_in, vault, point, change);
    }

    pub(super) fn note_pin(&mut self, change: Change, point: PointId) {
        count(&mut self.pins, point, change);
    }
}

/// What happens to a row that something is computed from.
#[derive(Clone, Copy)]
pub(super) enum Change {
    Comes,
    Goes,
}

fn put<T: Ord>(set: &mut BTreeSet<T>, element: T, change: Change) {
    match change {
        Comes => set.insert(element),
        Goes => set.remove(&element),
    };
}

fn set<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: V, change: Change) {
    match change {
        Comes => map.insert(key, value),
        Goes => map.remove(&key),
    };
}

/// Changes the set of a key. No set stays empty.
pub(super) fn put_under<K: Ord, T: Ord>(sets: &mut BTreeMap<K, BTreeSet<T>>, key: K, element: T, change: Change) {
    let mut set = sets.remove(&key).unwrap_or_default();
    put(&mut set, element, change);
    if !set.is_empty() {
        sets.insert(key, set);
    }
}

/// Changes the count of a key by one. No count stays 0.
pub(super) fn count<K: Ord + Copy>(counts: &mut BTreeMap<K, u64>, key: K, change: Change) {
    let count = counts.entry(key).or_default();
    *count = match change {
        Comes => *count + 1,
        Goes => count.saturating_sub(1),
    };
    if *count == 0 {
        counts.remove(&key);
    }
}

/// Where a restore writes: one path for all the ways to write it down, as far as that can be said without looking.
fn place(host: &str, path: &str) -> (String, String) {
    let parts = path.split('/').filter(|part| !part.is_empty() && *part != ".");
    let root = if path.starts_with('/') { "/" } else { "" };
    (
        host.to_owned(),
        format!("{root}{}", parts.collect::<Vec<_>>().join("/")),
    )
}

impl State {
    pub fn items_named(&self, name: &str) -> impl Iterator<Item = ItemId> + '_ {
        self.views.item_names.get(name).into_iter().flatten().copied()
    }

    pub fn vault_named(&self, name: &str) -> Option<VaultId> {
        self.views.vault_names.get(name).copied()
    }

    pub fn policy_named(&self, name: &str) -> Option<PolicyId> {
        self.views.policy_names.get(name).copied()
    }

    /// The worker of that name.
    pub fn worker_named(&self, name: &str) -> Option<WorkerId> {
        self.views.worker_names.get(name).copied()
    }

    pub fn vaults_by_name(&self) -> impl Iterator<Item = (&str, VaultId)> {
        self.views.vault_names.iter().map(|(name, id)| (name.as_str(), *id))
    }

    /// Policies by name.
    pub fn policies_by_name(&self) -> impl Iterator<Item = (&str, PolicyId)> {
        self.views.policy_names.iter().map(|(name, id)| (name.as_str(), *id))
    }

    /// Workers that are not removed, by name.
    pub fn workers_by_name(&self) -> impl Iterator<Item = (&str, WorkerId)> {
        self.views.worker_names.iter().map(|(name, id)| (name.as_str(), *id))
    }

    /// Items by name and id, from there on; that one included.
    pub fn items_by_name_from<'s>(
        &'s self,
        name: &str,
        id: ItemId,
    ) -> impl Iterator<Item = (&'s str, ItemId)> + use<'s> {
        let rest = (Bound::Included(name.to_owned()), Bound::Unbounded);
        let mut first = Some((name.to_owned(), id));
        self.views
            .item_names
            .range(rest)
            .flat_map(|(name, ids)| ids.iter().map(|id| (name.as_str(), *id)))
            .skip_while(move |(name, id)| match &first {
                Some((first_name, first_id)) if name == first_name && id < first_id => true,
                _ => {
                    first = None;
                    false
                }
            })
    }

    /// Points of an item, the newest first, hidden ones too.
    pub fn points_of(&self, item: ItemId) -> impl DoubleEndedIterator<Item = PointId> + '_ {
        self.points_up_to(item, Time(i64::MAX), PointId([255; 16]))
    }

    /// Points of an item that are not newer than that, the newest first, hidden ones too. Points of one time come in the order of their ids.
    pub fn points_up_to(
        &self,
        item: ItemId,
        time: Time,
        point: PointId,
    ) -> impl DoubleEndedIterator<Item = PointId> + '_ {
        let first = (item, Time(i64::MIN), PointId([0; 16]));
        let last = (item, time, point);
        self.views
            .points_of
            .range(first..=last)
            .rev()
            .map(|(_, _, point)| *point)
    }

    pub fn points_in(&self, vault: VaultId) -> PointCounts {
        PointCounts {
            all: self.views.points_in.get(&vault).copied().unwrap_or_default(),
            harmed: self.views.harmed_in.get(&vault).map_or(0, |harmed| harmed.len() as u64),
        }
    }

    /// Points of a vault that were removed, and whose data only a hold keeps.
    pub fn held_back_in(&self, vault: VaultId) -> impl ExactSizeIterator<Item = PointId> + '_ {
        const NONE: &BTreeSet<PointId> = &BTreeSet::new();
        self.views.held_back_in.get(&vault).unwrap_or(NONE).iter().copied()
    }

    /// How many points of a vault are given up, and may have manifests in its store.
    pub fn given_up_in(&self, vault: VaultId) -> u64 {
        self.views.given_up_in.get(&vault).copied().unwrap_or(0)
    }

    /// The job that does a part of a cycle in a vault, or waits to.
    pub fn open_part(&self, vault: VaultId, part: SweepPart) -> Option<JobId> {
        self.views.parts_of.get(&(vault, part)).copied()
    }

    /// The job that does something in a store, if one waits or runs.
    pub fn open_store_job(&self, vault: VaultId, store: u16, task: StoreTask) -> Option<JobId> {
        self.views.store_jobs.get(&(vault, store, task)).copied()
    }

    /// Jobs of all stores of a vault that wait or run.
    pub(super) fn open_store_jobs(&self, vault: VaultId) -> impl Iterator<Item = JobId> + '_ {
        let jobs = (vault, 0, StoreTask::Copy)..=(vault, u16::MAX, StoreTask::Check);
        self.views.store_jobs.range(jobs).map(|(_, job)| *job)
    }

    /// What was answered to a change of a kind, as long as that is remembered.
    pub fn answer(&self, key: &IdempotencyKey, kind: u8) -> Option<&Answered> {
        let number = self.views.answers.get(&(*key, kind))?;
        self.answers.get(number)
    }

    /// The newest visible point of an item: the parent of its next one.
    pub fn newest_point(&self, item: ItemId) -> Option<PointId> {
        let is_visible = |point: &PointId| self.points.get(point).is_some_and(|point| point.hidden.is_none());
        let newest = self.points_of(item).find(is_visible)?;
        if self.points.get(&newest)?.time <= self.now() {
            return Some(newest);
        }
        // The log's clock went back behind this point, which no older log has. Then the jobs show which point was made last.
        self.made_of(item).into_iter().rev().find(is_visible).or(Some(newest))
    }

    /// Jobs that wait or run.
    pub fn open_jobs(&self) -> impl Iterator<Item = JobId> + '_ {
        self.views.open.iter().copied()
    }

    pub fn open_jobs_count(&self) -> usize {
        self.views.open.len()
    }

    /// The backup of an item that waits or runs.
    pub fn open_backup(&self, item: ItemId) -> Option<JobId> {
        self.views.backup_of.get(&item).copied()
    }

    /// The catalogue job (or, with `claims`, the claim) of a vault that waits or runs.
    pub fn open_upkeep(&self, vault: VaultId, claims: bool) -> Option<JobId> {
        self.views.upkeep_of.get(&(vault, claims)).copied()
    }

    /// Since when the newest catalogue of a vault lacks something: since the first job was made that was to put another one, ten minutes after it at most.
    /// None where it lacks nothing, or another one is not due yet. Of a cluster that forgets its jobs within hours it may be less.
    pub fn catalogue_lacks_since(&self, vault: VaultId) -> Option<Time> {
        let row = self.vaults.get(&vault).filter(|row| row.catalogue_is_behind())?;
        // The job that made it is older than its session. Jobs that failed later or still wait are newer.
        let put_by = row.catalogue.map_or(0, |(_, session)| session.0);
        let mut later = self
            .views
            .catalogues_of
            .range((vault, JobId(put_by))..=(vault, JobId(u64::MAX)));
        let (_, first) = later.next()?;
        self.jobs.get(first).map(|job| job.created)
    }

    /// The restore that waits to write to a place, or does.
    pub fn open_restore(&self, host: &str, path: &str) -> Option<JobId> {
        self.views.restore_to.get(&place(host, path)).copied()
    }

    /// How many jobs of a vault wait or run.
    pub fn open_jobs_in(&self, vault: VaultId) -> u64 {
        self.views.open_in.get(&vault).copied().unwrap_or(0)
    }

    /// Jobs that wait or run, in order, after one of them; none: all.
    pub fn open_jobs_after(&self, job: Option<JobId>) -> impl Iterator<Item = JobId> + '_ {
        let from = job.map_or(Bound::Unbounded, Bound::Excluded);
        self.views.open.range((from, Bound::Unbounded)).copied()
    }

    /// Jobs that ended then or later and are remembered, the first first.
    pub fn ended_since(&self, time: Time) -> impl Iterator<Item = (Time, JobId)> + '_ {
        self.views.ended.range((time, JobId(0))..).copied()
    }

    /// Jobs that ended before then may be forgotten; none: no job is. One that is tried again has not ended any more, so that those which wait or run count,
    /// too: where there are nearly too many, this says so a little early.
    pub fn ended_forgotten_before(&self) -> Option<Time> {
        let (oldest, _) = self.views.ended.first()?;
        (self.jobs.len() >= ENDED_JOBS_MAX).then_some(*oldest)
    }

    /// When the job ended that ended last.
    pub fn last_ended(&self) -> Option<Time> {
        self.views.ended.last().map(|(time, _)| *time)
    }

    pub fn leases_of(&self, worker: WorkerId) -> impl Iterator<Item = JobId> + '_ {
        self.views.leases_of.get(&worker).into_iter().flatten().copied()
    }

    /// How many jobs run on a worker.
    pub fn running_on(&self, worker: WorkerId) -> RunningOn {
        let jobs = self.leases_of(worker).filter_map(|id| self.jobs.get(&id));
        jobs.fold(RunningOn::default(), |mut running, job| {
            match job.spec.work.is_apart() {
                true => running.apart += 1,
                false => running.permits += 1,
            }
            running
        })
    }

    /// Every running job.
    pub fn leases(&self) -> impl Iterator<Item = JobId> + '_ {
        self.views.leases_of.values().flatten().copied()
    }

    pub(super) fn first_item_in(&self, vault: VaultId) -> Option<ItemId> {
        let from = (vault, ItemId([0; 16]));
        let (of, item) = self.views.all_items_of.range(from..).next()?;
        (*of == vault).then_some(*item)
    }

    /// How many items of a vault are protected.
    pub fn items_in(&self, vault: VaultId) -> u64 {
        self.views.items_of.get(&vault).copied().unwrap_or(0)
    }

    pub fn items_under(&self, policy: PolicyId) -> u64 {
        self.views.items_under.get(&policy).copied().unwrap_or(0)
    }

    /// Whether an open session holds a point, or a job that is done apart.
    pub fn is_pinned(&self, point: PointId) -> bool {
        self.views.pins.contains_key(&point)
    }
}
