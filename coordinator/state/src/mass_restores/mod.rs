//! Mass restores. Each is a list of items with their points and hosts, and each item gets an ordinary restore job.
//!
//! - ◆ The entry that starts a mass restore pins all its points. A pin ends when its item is restored, or is given up.
//! - ◆ An item whose VM an attempt may have defined or started never moves to another host. Otherwise it might run twice.

mod rows;

use std::collections::{BTreeMap, BTreeSet};

use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::table::Table;
use tresor_coordinator_base::texts::{check_count, check_path};
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{JobId, PointId};
use tresor_vocabulary::values::{self, AuditAction};

pub use self::rows::{
    HostRoom, Hosts, ItemEnd, ItemMove, MassChange, MassItem, MassOptions, MassRestore, Needs, PlannedItem,
};
use crate::command::JobSpec;
use crate::entry::Actor;
use crate::indexes::Change::{self, Comes, Goes};
use crate::indexes::{count, put, put_under};
use crate::limits::LimitSubject;
use crate::rows::{Job, JobState};
use crate::tagged::Tagged;
use crate::{ATTEMPTS_KEPT, State};

/// The most items of one mass restore. They fit into one entry.
pub const MASS_ITEMS_MAX: usize = 5000;
/// The most mass restores on record. The oldest one without an open job gives way.
const MASS_RESTORES_MAX: usize = 32;

/// The number of a mass restore, and that of its item.
type Key = (u64, u64);

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct MassIndexes {
    pins: BTreeMap<PointId, u64>,
    /// A repeated command shares the open jobs of the first one.
    items_of: BTreeMap<JobId, BTreeSet<Key>>,
    without_job: BTreeSet<Key>,
}

impl MassIndexes {
    pub(crate) fn note(&mut self, change: Change, key: Key, item: &MassItem) {
        if let Some(point) = item.point.filter(|_| item.is_pinned) {
            count(&mut self.pins, point, change);
        }
        if let Some(job) = item.job {
            put_under(&mut self.items_of, job, key, change);
        }
        if item.awaits_job() {
            put(&mut self.without_job, key, change);
        }
    }

    pub(crate) fn pins(&self, point: PointId) -> bool {
        self.pins.contains_key(&point)
    }
}

/// Whether an attempt of a job may have got as far as its VM. A full disk ends an attempt before that.
fn may_have_reached_vm(job: &Job) -> bool {
    let mut failures = job.attempts.iter().map(|attempt| attempt.failure.as_ref());
    job.attempts.len() >= ATTEMPTS_KEPT || !failures.all(|failure| failure.is_some_and(|of| of.kind == Kind::Full))
}

fn keys_of(id: u64) -> std::ops::RangeInclusive<Key> {
    (id, 0)..=(id, u64::MAX)
}

impl State {
    pub fn mass_restores(&self) -> &Table<u64, Tagged<MassRestore>> {
        &self.mass_restores
    }

    /// The items of a mass restore with their numbers, the most important first.
    pub fn mass_items(&self, id: u64) -> impl Iterator<Item = (u64, &MassItem)> {
        let rows = self.mass_items.range(keys_of(id));
        rows.map(|((_, number), item)| (*number, &item.0))
    }

    /// How many items of a mass restore still need a job.
    pub fn mass_items_without_job(&self, id: u64) -> usize {
        self.views.mass.without_job.range(keys_of(id)).count()
    }

    fn job_of_item(&self, item: &MassItem) -> Option<&Job> {
        self.jobs.get(&item.job?)
    }

    /// An open job decides, because a person may have retried it by itself.
    pub fn mass_item_state(&self, item: &MassItem) -> values::JobState {
        match (self.job_of_item(item).map(|job| job.state), &item.end) {
            (Some(JobState::Leased), _) => values::JobState::Running,
            (Some(JobState::Queued { .. }), _) | (_, None) => values::JobState::Queued,
            (_, Some(ItemEnd::Done)) => values::JobState::Done,
            (_, Some(ItemEnd::Failed(_))) => values::JobState::Failed,
            (_, Some(ItemEnd::Cancelled)) => values::JobState::Cancelled,
        }
    }

    pub fn is_mass_restore_open(&self, id: u64) -> bool {
        self.mass_items(id)
            .any(|(_, item)| !self.mass_item_state(item).has_ended())
    }

    /// Whether an item must stay on its host.
    pub fn is_bound_to_host(&self, options: &MassOptions, item: &MassItem) -> bool {
        let is_vm = options.machine.is_some() && !item.is_disks_only;
        let may_exist = item.is_bound || self.job_of_item(item).is_some_and(may_have_reached_vm);
        !item.host.is_empty() && (options.replaces() || is_vm && may_exist)
    }

    /// Whether an earlier attempt of this restore, or of its item's earlier job, may have completed some files.
    pub(crate) fn is_restore_repeated(&self, job: JobId) -> bool {
        let mut items = self.views.mass.items_of.get(&job).into_iter().flatten();
        self.jobs.get(&job).is_some_and(|row| row.attempts.len() > 1)
            || items.any(|key| self.mass_items.get(key).is_some_and(|item| item.was_attempted))
    }

    /// Names a mass restore that pins a point, and the command that ends that.
    pub(crate) fn mass_pin_text(&self, point: PointId) -> Option<String> {
        let mut items = self.mass_items.iter();
        let ((id, _), _) = items.find(|(_, item)| item.is_pinned && item.point == Some(point))?;
        Some(format!(
            "mass restore {id} still needs point {point}; wait, or run `tresor mass-restore cancel {id}`"
        ))
    }

    fn change_mass_item(&mut self, key: Key, change: impl FnOnce(&mut MassItem)) {
        if let Some(Tagged(mut item)) = self.mass_items.remove(&key) {
            self.views.mass.note(Goes, key, &item);
            change(&mut item);
            self.add_mass_item(key, item);
        }
    }

    fn add_mass_item(&mut self, key: Key, item: MassItem) {
        self.views.mass.note(Comes, key, &item);
        self.mass_items.insert(key, Tagged(item));
    }

    pub(crate) fn change_mass_restore(
        &mut self,
        index: u64,
        actor: &Actor,
        change: &MassChange,
    ) -> Result<Reply, Refusal> {
        let row = |id: &u64| self.mass_restores.known("mass restore", id).map(|row| row.0.clone());
        match change {
            MassChange::Start(options, hosts, items) => {
                return self.start_mass_restore(index, actor, (options, hosts), items);
            }
            MassChange::QueueNext(id) => self.queue_next_item(index, *id, &row(id)?),
            MassChange::Move(id, moves) => {
                let options = row(id)?.options;
                self.restart_items(*id, &options, moves, |state| state == values::JobState::Queued);
            }
            MassChange::Retry(id, hosts, moves) => {
                let options = row(id)?.options;
                self.restart_items(*id, &options, moves, values::JobState::can_retry);
                self.mass_restores.change(id, |row| row.hosts.clone_from(hosts));
            }
            MassChange::Cancel(id) => {
                row(id)?;
                self.cancel_items(*id);
                self.unpin_items(*id);
            }
            MassChange::Unpin(id) => {
                if !self.is_mass_restore_open(*id) {
                    self.unpin_items(*id);
                }
            }
        }
        Ok(Reply::Done)
    }

    fn start_mass_restore(
        &mut self,
        index: u64,
        actor: &Actor,
        (options, hosts): (&MassOptions, &Hosts),
        items: &[PlannedItem],
    ) -> Result<Reply, Refusal> {
        check_count("items", items.len(), MASS_ITEMS_MAX)?;
        check_path("path", &options.folder)?;
        options.limit.iter().try_for_each(crate::limits::check_rule)?;
        if self.mass_restores.len() >= MASS_RESTORES_MAX {
            let mut ids = self.mass_restores.iter().map(|(id, _)| *id);
            let oldest = ids.find(|id| !self.is_mass_restore_open(*id));
            drop(ids);
            let is_full = || Refusal::held(format!("{MASS_RESTORES_MAX} mass restores run already"));
            self.forget_mass_restore(oldest.ok_or_else(is_full)?);
        }
        for (number, planned) in (0..).zip(items) {
            let item = MassItem {
                item: Some(planned.item),
                name: planned.name.clone(),
                point: planned.point,
                is_disks_only: planned.is_disks_only,
                priority: planned.priority,
                needs: planned.needs,
                host: planned.host.clone().unwrap_or_default(),
                end: planned.host.clone().err().map(ItemEnd::Failed),
                is_bound: planned.is_bound,
                is_pinned: planned.point.is_some_and(|point| self.points.contains(&point)),
                ..MassItem::default()
            };
            self.add_mass_item((index, number), item);
        }
        let row = MassRestore {
            by: Some(actor.clone()),
            created: self.clock.now,
            changed: self.clock.now,
            options: options.clone(),
            hosts: hosts.clone(),
        };
        self.mass_restores.insert(index, Tagged(row));
        Ok(Reply::Made(index))
    }

    /// The first item of a mass restore without a job, and that job.
    fn next_mass_job(&self, id: u64) -> Option<(Key, Result<JobSpec, Refusal>)> {
        let key = *self.views.mass.without_job.range(keys_of(id)).next()?;
        let (row, item) = (self.mass_restores.get(&id)?, self.mass_items.get(&key)?);
        let vault = item.point.and_then(|point| self.vault_of(self.points.get(&point)?));
        let spec = vault
            .zip(row.options.work(item, &item.host))
            .map(|(vault, work)| JobSpec {
                priority: item.priority,
                ..JobSpec::at_once(vault, work, self.clock.now)
            });
        Some((key, spec.ok_or_else(|| Refusal::missing("point of", &item.name))))
    }

    /// One item's refusal ends only that item.
    fn queue_next_item(&mut self, index: u64, id: u64, row: &MassRestore) {
        let Some((key, spec)) = self.next_mass_job(id) else {
            return;
        };
        let job = spec.and_then(|spec| self.queue_or_share(index, row, &spec));
        self.change_mass_item(key, |item| match job {
            Ok(job) => item.job = Some(job),
            Err(refusal) => item.end = Some(ItemEnd::Failed(refusal.to_string())),
        });
    }

    fn queue_or_share(&mut self, index: u64, row: &MassRestore, spec: &JobSpec) -> Result<JobId, Refusal> {
        let open = spec
            .work
            .restore()
            .and_then(|(_, host, target)| self.open_restore(host, &target.path));
        let is_same = |job: &JobId| {
            let row = self.jobs.get(job);
            row.is_some_and(|row| row.spec.work == spec.work && !row.cancel_requested)
        };
        if let Some(job) = open.filter(is_same) {
            // A user who asks again has fixed the cause of its backoff.
            self.change_job(job, |job| {
                if let JobState::Queued { not_before } = &mut job.state {
                    *not_before = spec.not_before.min(*not_before);
                }
            });
            return Ok(job);
        }
        let job = JobId(index);
        if row.options.limit.is_some() {
            Refusal::check_room("limits", self.limits.len(), crate::limits::LIMITS_MAX as u64)?;
        }
        self.enqueue(index, row.by.as_ref().unwrap_or(&Actor::Cluster), spec)?;
        if let Some(rule) = &row.options.limit {
            self.set_limit(index, &LimitSubject::Job(job), rule)?;
        }
        Ok(job)
    }

    /// Lets items in a `wanted` state wait for a new job on their new hosts. The proposer saw an older state, so others are skipped.
    fn restart_items(
        &mut self,
        id: u64,
        options: &MassOptions,
        moves: &[ItemMove],
        wanted: fn(values::JobState) -> bool,
    ) {
        for (number, host) in moves {
            let Some(item) = self.mass_items.get(&(id, *number)) else {
                continue;
            };
            let has_point = item.point.is_some_and(|point| self.points.contains(&point));
            let must_stay = item.host != *host && self.is_bound_to_host(options, item);
            if !has_point || must_stay || !wanted(self.mass_item_state(item)) {
                continue;
            }
            let open = self.job_of_item(item).filter(|job| !job.state.is_final()).and(item.job);
            if let Some(job) = open {
                self.end_job(job, JobState::Cancelled);
            }
            self.change_mass_item((id, *number), |item| {
                item.host.clone_from(host);
                (item.job, item.end, item.is_pinned) = (None, None, true);
            });
        }
    }

    fn cancel_items(&mut self, id: u64) {
        let items = Vec::from_iter(self.mass_items(id).map(|(number, item)| (number, item.clone())));
        for (number, item) in items {
            if item.awaits_job() {
                self.change_mass_item((id, number), |item| item.end = Some(ItemEnd::Cancelled));
            }
            // ◆ A second cancel would force a detached job to end, although a VM may run on it.
            let is_open = |job: &&Job| !job.state.is_final() && !job.cancel_requested;
            if let Some(job) = self.job_of_item(&item).filter(is_open).and(item.job) {
                self.cancel(job).expect("an open job can be cancelled");
            }
        }
    }

    fn unpin_items(&mut self, id: u64) {
        let pinned = self.mass_items(id).filter(|(_, item)| item.is_pinned);
        for number in Vec::from_iter(pinned.map(|(number, _)| number)) {
            self.change_mass_item((id, number), |item| item.is_pinned = false);
        }
    }

    pub(crate) fn forget_mass_restore(&mut self, id: u64) {
        self.mass_restores.remove(&id);
        for number in Vec::from_iter(self.mass_items(id).map(|(number, _)| number)) {
            if let Some(item) = self.mass_items.remove(&(id, number)) {
                self.views.mass.note(Goes, (id, number), &item);
            }
        }
    }

    /// Copies the result of a job into its items, which outlast it in the history.
    pub(crate) fn end_mass_items(&mut self, id: JobId) {
        let (Some(keys), Some(job)) = (self.views.mass.items_of.get(&id), self.jobs.get(&id)) else {
            return;
        };
        let last_failure = job.attempts.last().and_then(|attempt| attempt.failure.as_ref());
        let why = job
            .failure
            .as_ref()
            .or(last_failure)
            .map(|failure| failure.message.clone());
        let end = match job.state {
            JobState::Done { .. } => ItemEnd::Done,
            JobState::Failed => ItemEnd::Failed(why.unwrap_or_default()),
            JobState::Cancelled | JobState::Queued { .. } | JobState::Leased => ItemEnd::Cancelled,
        };
        let (was_attempted, is_bound, now) = (!job.attempts.is_empty(), may_have_reached_vm(job), self.clock.now);
        for key in keys.clone() {
            self.mass_restores.change(&key.0, |row| row.changed = now);
            self.change_mass_item(key, |item| {
                item.is_pinned &= end != ItemEnd::Done;
                item.was_attempted |= was_attempted;
                item.is_bound |= is_bound;
                item.end = Some(end.clone());
            });
        }
    }

    /// Each restore gets its own entry in the audit trail, as a single one does.
    pub(crate) fn describe_mass_change(&self, change: &MassChange) -> (AuditAction, String) {
        let name = format!("mass restore {}", change.of().unwrap_or_default());
        match change {
            MassChange::Start(options, hosts, items) => {
                let hosts = Vec::from_iter(hosts.keys().map(String::as_str)).join(",");
                let object = format!("{} items to {hosts}:{}", items.len(), options.folder);
                (AuditAction::StartMassRestore, object)
            }
            MassChange::QueueNext(id) => match self.next_mass_job(*id) {
                Some((_, Ok(spec))) => spec.work.kind().audit_entry(self, spec.vault),
                _ => (AuditAction::ChangeMassRestore, name),
            },
            MassChange::Move(_, moves) => (
                AuditAction::ChangeMassRestore,
                format!("{name}: move {} items", moves.len()),
            ),
            MassChange::Retry(_, _, moves) => (
                AuditAction::ChangeMassRestore,
                format!("{name}: retry {} items", moves.len()),
            ),
            MassChange::Cancel(_) => (AuditAction::ChangeMassRestore, format!("{name}: cancel")),
            MassChange::Unpin(_) => (AuditAction::ChangeMassRestore, format!("{name}: unpin its points")),
        }
    }
}
