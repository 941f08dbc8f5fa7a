//! Secondary indexes over the rows. Every change updates them, and a restart rebuilds them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use tresor_vocabulary::ids::{ItemId, JobId, MachineId, PointId, PolicyId, VaultId, WorkerId};

use super::backlog::BacklogRow;
use super::command::Work;
use super::entry::{IdempotencyKey, Time};
use super::machines::Machine;
use super::owners::DiskKey;
use super::queue::{PlacementTables, Queue, needs};
use super::rows::{CachedReply, Item, Job, JobState, Point};
use super::stores::StoreTask;
use super::sweeps::SweepPart;
use super::{ENDED_JOBS_MAX, State};
use crate::work::{StoreJob, SweepJob, VerifyJob};
use Change::{Comes, Goes};

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct SecondaryIndexes {
    pub(super) open_batches: BTreeSet<JobId>,
    /// Open verifies of a whole vault or store.
    verifies_in: BTreeMap<VaultId, BTreeSet<JobId>>,
    /// Items by name. A name repeats only if a user asked for that.
    pub(super) item_names: BTreeMap<String, BTreeSet<ItemId>>,
    pub(super) machine_items: BTreeMap<MachineId, BTreeSet<ItemId>>,
    /// The items of each disk.
    pub(super) disk_items: BTreeSet<(DiskKey, ItemId)>,
    /// Each source's copy items.
    pub(super) copy_items: BTreeMap<ItemId, BTreeSet<ItemId>>,
    pub(super) vault_names: BTreeMap<String, VaultId>,
    pub(super) policy_names: BTreeMap<String, PolicyId>,
    /// Workers that are not removed, by name.
    pub(super) worker_names: BTreeMap<String, WorkerId>,
    /// Each item's points by time, including soft-deleted ones.
    pub(super) points_of: BTreeSet<(ItemId, Time, PointId)>,
    /// Queued or running jobs.
    pub(super) open: BTreeSet<JobId>,
    /// Ended jobs, oldest first.
    pub(super) ended: BTreeSet<(Time, JobId)>,
    pub(super) backup_of: BTreeMap<ItemId, JobId>,
    /// A vault's open catalogue job (`false`) or claim job (`true`).
    pub(super) upkeep_of: BTreeMap<(VaultId, bool), JobId>,
    /// Each vault's catalogue jobs, open or ended.
    pub(super) catalogues_of: BTreeSet<(VaultId, JobId)>,
    pub(super) restore_to: BTreeMap<(String, String), JobId>,
    /// Open jobs that read a point, except backups.
    pub(super) readers_of: BTreeMap<PointId, BTreeSet<JobId>>,
    /// Each item's queued or running drill.
    pub(super) drill_of: BTreeMap<ItemId, JobId>,
    /// The number of queued or running jobs per vault.
    pub(super) open_in: BTreeMap<VaultId, u64>,
    pub(super) leases_of: BTreeMap<WorkerId, BTreeSet<JobId>>,
    pub(super) queue: Queue,
    pub(super) mass: super::mass_restores::MassIndexes,
    /// Each vault's items, including unprotected ones that still have points.
    pub(super) all_items_of: BTreeSet<(VaultId, ItemId)>,
    /// How many items of a vault are protected.
    pub(super) items_of: BTreeMap<VaultId, u64>,
    /// The number of items per policy.
    pub(super) items_under: BTreeMap<PolicyId, u64>,
    pub(super) points_in: BTreeMap<VaultId, u64>,
    pub(super) given_up_in: BTreeMap<VaultId, u64>,
    /// The open job of each garbage collection part.
    pub(super) parts_of: BTreeMap<(VaultId, SweepPart), JobId>,
    pub(super) store_jobs: BTreeMap<(VaultId, u16, StoreTask), JobId>,
    /// Points that some store lacks, with the entry that committed each.
    pub(super) owed_of: BTreeMap<PointId, u64>,
    /// The number of backlog rows per vault.
    pub(super) owed_in: BTreeMap<VaultId, u64>,
    /// The backlog rows that stand for key changes.
    pub(super) keys_owed: BTreeMap<VaultId, BTreeSet<u64>>,
    /// Each vault's corrupt points.
    pub(super) harmed_in: BTreeMap<VaultId, BTreeSet<PointId>>,
    /// Each vault's soft-deleted points whose data only a legal hold keeps.
    pub(super) held_back_in: BTreeMap<VaultId, BTreeSet<PointId>>,
    /// The number of open sessions and detached jobs that pin each point.
    pub(super) pins: BTreeMap<PointId, u64>,
    /// The row in `answers` for an idempotency key and command kind.
    pub(super) answers: BTreeMap<(IdempotencyKey, u8), u64>,
}

/// A vault's point counts, including soft-deleted points.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PointCounts {
    pub all: u64,
    /// Corrupt points.
    pub harmed: u64,
}

/// Jobs that a worker runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WorkerLoad {
    /// Those that take a permit.
    pub permits: u64,
    /// Detached jobs ([`Work::is_detached`]).
    pub apart: u64,
    /// Those of `permits` that are maintenance.
    pub maintenance: u64,
    /// Those of `maintenance` that are batches of divided jobs.
    pub batches: u64,
}

impl SecondaryIndexes {
    pub(super) fn of(state: &State) -> Self {
        let mut views = Self::default();
        for (&id, item) in state.items.iter() {
            views.note_item(Comes, id, item);
        }
        for (&id, machine) in state.machines.iter() {
            views.note_machine(Comes, id, machine);
        }
        for (&id, link) in state.copy_links.iter() {
            put_under(&mut views.copy_items, link.source, id, Comes);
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
        for (&key, item) in state.mass_items.iter() {
            views.mass.note(Comes, key, item);
        }
        for (&number, answer) in state.answers.iter() {
            views.answers.insert((answer.key, answer.kind), number);
        }
        views
    }

    pub(super) fn note_item(&mut self, change: Change, id: ItemId, item: &Item) {
        put_under(&mut self.item_names, item.spec.name.clone(), id, change);
        put(&mut self.all_items_of, (item.spec.vault, id), change);
        for disk in &item.spec.disks {
            put(
                &mut self.disk_items,
                (DiskKey::new(&item.spec.host, &disk.path), id),
                change,
            );
        }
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

    /// `needs` must be the same as when the job was indexed.
    pub(super) fn note_job(&mut self, change: Change, id: JobId, job: &Job, needs: PlacementTables<'_>) {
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
            if job.spec.work.is_detached() {
                self.note_pin(change, point);
            }
        }
        count(&mut self.open_in, vault, change);
        for item in job.spec.work.items() {
            set(&mut self.backup_of, *item, id, change);
        }
        if let Work::Verify(VerifyJob { point: None, .. })
        | Work::Store(StoreJob {
            task: StoreTask::Verify(_),
            ..
        }) = job.spec.work
        {
            put_under(&mut self.verifies_in, vault, id, change);
        }
        if job.spec.work.batch().is_some() {
            put(&mut self.open_batches, id, change);
        }
        if let Work::Drill(drill) = &job.spec.work {
            set(&mut self.drill_of, drill.item, id, change);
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

    pub(super) fn note_owed(&mut self, change: Change, (vault, index): (VaultId, u64), row: &BacklogRow) {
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

/// Whether a row is added to the indexes or removed from them.
#[derive(Clone, Copy)]
pub(super) enum Change {
    Comes,
    Goes,
}

pub(super) fn put<T: Ord>(set: &mut BTreeSet<T>, element: T, change: Change) {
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

/// Updates a key's set, and removes the set if it becomes empty.
pub(super) fn put_under<K: Ord, T: Ord>(sets: &mut BTreeMap<K, BTreeSet<T>>, key: K, element: T, change: Change) {
    let mut set = sets.remove(&key).unwrap_or_default();
    put(&mut set, element, change);
    if !set.is_empty() {
        sets.insert(key, set);
    }
}

/// Changes a key's count by one, and removes the count if it becomes 0.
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

/// Normalizes a restore target lexically, without file system access, so that different spellings of a path match.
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

    pub fn worker_named(&self, name: &str) -> Option<WorkerId> {
        self.views.worker_names.get(name).copied()
    }

    pub fn vaults_by_name(&self) -> impl Iterator<Item = (&str, VaultId)> {
        self.views.vault_names.iter().map(|(name, id)| (name.as_str(), *id))
    }

    pub fn policies_by_name(&self) -> impl Iterator<Item = (&str, PolicyId)> {
        self.views.policy_names.iter().map(|(name, id)| (name.as_str(), *id))
    }

    /// Workers that are not removed, by name.
    pub fn workers_by_name(&self) -> impl Iterator<Item = (&str, WorkerId)> {
        self.views.worker_names.iter().map(|(name, id)| (name.as_str(), *id))
    }

    /// Items ordered by name and id, starting at the given pair (inclusive).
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

    /// An item's points, newest first, including soft-deleted ones.
    pub fn points_of(&self, item: ItemId) -> impl DoubleEndedIterator<Item = PointId> + '_ {
        self.points_up_to(item, Time(i64::MAX), PointId([255; 16]))
    }

    /// An item's points up to (`time`, `point`), newest first, including soft-deleted ones. Ids break ties.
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

    /// A vault's soft-deleted points whose data only a legal hold keeps.
    pub fn held_back_in(&self, vault: VaultId) -> impl ExactSizeIterator<Item = PointId> + '_ {
        const NONE: &BTreeSet<PointId> = &BTreeSet::new();
        self.views.held_back_in.get(&vault).unwrap_or(NONE).iter().copied()
    }

    /// How many points of a vault are given up, and may have manifests in its store.
    pub fn given_up_in(&self, vault: VaultId) -> u64 {
        self.views.given_up_in.get(&vault).copied().unwrap_or(0)
    }

    /// The queued or running job for a garbage collection part.
    pub fn open_part(&self, vault: VaultId, part: SweepPart) -> Option<JobId> {
        self.views.parts_of.get(&(vault, part)).copied()
    }

    pub fn open_store_job(&self, vault: VaultId, store: u16, task: StoreTask) -> Option<JobId> {
        self.views.store_jobs.get(&(vault, store, task)).copied()
    }

    /// Jobs of all stores of a vault that wait or run.
    pub(super) fn open_store_jobs(&self, vault: VaultId) -> impl Iterator<Item = JobId> + '_ {
        let jobs = (vault, 0, StoreTask::Copy)..=(vault, u16::MAX, StoreTask::FullCheck);
        self.views.store_jobs.range(jobs).map(|(_, job)| *job)
    }

    /// The cached reply for an idempotency key and command kind.
    pub fn answer(&self, key: &IdempotencyKey, kind: u8) -> Option<&CachedReply> {
        let number = self.views.answers.get(&(*key, kind))?;
        self.answers.get(number)
    }

    /// The first key with a cached reply that begins with these bytes.
    pub fn answered_key(&self, prefix: &[u8]) -> Option<IdempotencyKey> {
        let first = std::array::from_fn(|at| prefix.get(at).copied().unwrap_or(0));
        let ((key, _), _) = self.views.answers.range((first, 0)..).next()?;
        key.starts_with(prefix).then_some(*key)
    }

    /// The newest visible point of an item: the parent of its next one.
    pub fn newest_point(&self, item: ItemId) -> Option<PointId> {
        let is_visible = |point: &PointId| self.is_current(*point);
        let newest = self.points_of(item).find(is_visible)?;
        if self.points.get(&newest)?.time <= self.now() {
            return Some(newest);
        }
        // The log's clock went back before this point, which never happens in older logs. The job history shows which point was made last.
        self.made_of(item).into_iter().rev().find(is_visible).or(Some(newest))
    }

    /// Queued or running jobs.
    pub fn open_jobs(&self) -> impl Iterator<Item = JobId> + '_ {
        self.views.open.iter().copied()
    }

    pub fn open_jobs_count(&self) -> usize {
        self.views.open.len()
    }

    pub fn open_backup(&self, item: ItemId) -> Option<JobId> {
        self.views.backup_of.get(&item).copied()
    }

    /// A vault's open catalogue job or, with `claims`, its open claim job.
    pub fn open_upkeep(&self, vault: VaultId, claims: bool) -> Option<JobId> {
        self.views.upkeep_of.get(&(vault, claims)).copied()
    }

    /// Since when a vault's catalogue is stale: the creation of the first job to replace it, at most ten minutes after the change.
    /// `None` if it is current, or no new one is due yet. A cluster that forgets its jobs within hours may underreport the age.
    pub fn catalogue_lacks_since(&self, vault: VaultId) -> Option<Time> {
        let row = self.vaults.get(&vault).filter(|row| row.catalogue_is_behind())?;
        // The job that wrote the catalogue is older than its session. Jobs that failed later or are still queued are newer.
        let put_by = row.catalogue.map_or(0, |(_, session)| session.0);
        let mut later = self
            .views
            .catalogues_of
            .range((vault, JobId(put_by))..=(vault, JobId(u64::MAX)));
        let (_, first) = later.next()?;
        self.jobs.get(first).map(|job| job.created)
    }

    /// The queued or running restore that writes to this target.
    pub fn open_restore(&self, host: &str, path: &str) -> Option<JobId> {
        self.views.restore_to.get(&place(host, path)).copied()
    }

    pub fn open_jobs_in(&self, vault: VaultId) -> u64 {
        self.views.open_in.get(&vault).copied().unwrap_or(0)
    }

    /// Queued or running jobs after `job`, in id order; `None` yields all.
    pub fn open_jobs_after(&self, job: Option<JobId>) -> impl Iterator<Item = JobId> + '_ {
        let from = job.map_or(Bound::Unbounded, Bound::Excluded);
        self.views.open.range((from, Bound::Unbounded)).copied()
    }

    /// Jobs in the history that ended at or after `time`, oldest first.
    pub fn ended_since(&self, time: Time) -> impl Iterator<Item = (Time, JobId)> + '_ {
        self.views.ended.range((time, JobId(0))..).copied()
    }

    /// Jobs that ended before this time may have left the history; `None` if none has. Open jobs count towards the bound here,
    /// because a retry reopens an ended job. So a nearly full history reports this a little early.
    pub fn ended_forgotten_before(&self) -> Option<Time> {
        let (oldest, _) = self.views.ended.first()?;
        (self.jobs.len() >= ENDED_JOBS_MAX).then_some(*oldest)
    }

    pub fn last_ended(&self) -> Option<Time> {
        self.views.ended.last().map(|(time, _)| *time)
    }

    pub fn leases_of(&self, worker: WorkerId) -> impl Iterator<Item = JobId> + '_ {
        self.views.leases_of.get(&worker).into_iter().flatten().copied()
    }

    /// The queued and running verifies of a whole vault, or of one of its stores.
    #[doc(hidden)]
    pub fn open_verifies(&self, vault: VaultId) -> impl Iterator<Item = JobId> {
        self.views.verifies_in.get(&vault).into_iter().flatten().copied()
    }

    pub fn running_on(&self, worker: WorkerId) -> WorkerLoad {
        let jobs = self.leases_of(worker).filter_map(|id| self.jobs.get(&id));
        jobs.fold(WorkerLoad::default(), |mut running, job| {
            match job.spec.work.is_detached() {
                true => running.apart += 1,
                false if matches!(&job.spec.work, Work::Together(work) if work.is_of_slow_vm()) => {}
                false => running.permits += 1,
            }
            running.batches += u64::from(job.spec.work.batch().is_some());
            running.maintenance += u64::from(job.spec.work.is_maintenance());
            running
        })
    }

    pub fn leases(&self) -> impl Iterator<Item = JobId> + '_ {
        self.views.leases_of.values().flatten().copied()
    }

    pub fn items_of(&self, vault: VaultId) -> impl Iterator<Item = ItemId> {
        let all = (vault, ItemId([0; 16]))..=(vault, ItemId([255; 16]));
        self.views.all_items_of.range(all).map(|(_, item)| *item)
    }

    /// How many items of a vault are protected.
    pub fn items_in(&self, vault: VaultId) -> u64 {
        self.views.items_of.get(&vault).copied().unwrap_or(0)
    }

    pub fn items_under(&self, policy: PolicyId) -> u64 {
        self.views.items_under.get(&policy).copied().unwrap_or(0)
    }

    /// Whether an open session, a detached job or a mass restore pins a point.
    pub fn is_pinned(&self, point: PointId) -> bool {
        self.is_pinned_by_job(point) || self.views.mass.pins(point)
    }

    pub(super) fn is_pinned_by_job(&self, point: PointId) -> bool {
        self.views.pins.contains_key(&point)
    }
}
