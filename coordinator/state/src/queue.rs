//! Indexes queued jobs for placement, and counts running ones. Placement examines the first job of each kind, not a hundred thousand.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use tresor_coordinator_base::table::Table;
use tresor_vocabulary::ids::{ItemId, JobId, MachineId, PolicyId, VaultId};

use super::State;
use super::command::{StoreRequirement, Urgency, VmLocator, Work};
use super::entry::Time;
use super::indexes::Change::{self, Comes, Goes};
use super::indexes::{count, put_under};
use super::machines::Machine;
use super::rows::{Item, Job, JobState};

#[doc(hidden)]
pub use crate::released::queue::*;

/// Where a job can run.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum JobLocation {
    Anywhere,
    /// By a worker of this name, or on a host of this name.
    Host(String),
    /// By the worker of this name.
    Worker(String),
    /// Wherever this VM is now.
    Machine(MachineId),
}

/// A job's other placement constraints. A worker that may run one job of a place and kind may run all of them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobClass {
    /// Most urgent first.
    pub urgency: Reverse<Urgency>,
    pub vault: VaultId,
    /// The policy of the item that is backed up.
    pub policy: Option<PolicyId>,
    /// Whether the policy's windows apply.
    pub is_scheduled: bool,
    /// Labels that the worker must have.
    pub labels: BTreeMap<String, String>,
    /// The provider that the worker must have.
    pub provider: Option<String>,
    /// Whether the job is detached, and so needs no permit (`Work::is_detached`).
    pub is_detached: bool,
    /// ◆ A store that no worker can reach blocks only its own jobs.
    pub reach: StoreRequirement,
    /// A key job can run in a locked vault.
    pub is_key_job: bool,
    pub is_maintenance: bool,
    /// For a batch, the divided job.
    pub batch_of: Option<JobId>,
    /// The vault that a backup copy reads.
    pub source_vault: Option<VaultId>,
}

/// Jobs of one kind, ordered by earliest start time.
type Line = BTreeSet<(Time, JobId)>;

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Queue {
    waiting: BTreeMap<JobLocation, BTreeMap<JobClass, Line>>,
    running_in: BTreeMap<VaultId, u64>,
    detached_in: BTreeMap<VaultId, u64>,
    batches_in: BTreeMap<VaultId, u64>,
    running_under: BTreeMap<Option<PolicyId>, u64>,
}

/// The tables that determine a job's placement.
#[derive(Debug, Clone, Copy)]
pub(super) struct PlacementTables<'s> {
    pub(super) items: &'s Table<ItemId, Item>,
    pub(super) machines: &'s Table<ItemId, Machine>,
}

/// Builds [`PlacementTables`] by field, so that the state's other fields can still be borrowed.
macro_rules! needs {
    ($state:expr) => {
        $crate::queue::PlacementTables {
            items: &$state.items,
            machines: &$state.machines,
        }
    };
}
pub(super) use needs;

fn place_and_kind(job: &Job, needs: PlacementTables<'_>) -> (JobLocation, JobClass) {
    let mut kind = JobClass {
        urgency: Reverse(job.spec.urgency()),
        vault: job.spec.vault,
        policy: None,
        is_scheduled: job.spec.occurrence.is_some(),
        labels: BTreeMap::new(),
        provider: None,
        is_detached: job.spec.work.is_detached(),
        reach: job.spec.work.reach(),
        is_key_job: matches!(job.spec.work, Work::Keys(_)),
        is_maintenance: job.spec.work.is_maintenance(),
        batch_of: job.spec.work.batch().map(|batch| batch.of),
        source_vault: job.spec.work.backup_copy().map(|copy| copy.source_vault),
    };
    let place = match (job.spec.work.items().first(), job.spec.work.host()) {
        // A group job's VMs were on one host at its creation. If some have migrated since, the job follows the first.
        (Some(item), host) => match needs.items.get(item).map(|row| (&row.spec, needs.machines.get(item))) {
            Some((spec, machine)) => {
                kind.policy = spec.policy;
                kind.labels.clone_from(&spec.worker_labels);
                let at = machine.map(|machine| &machine.spec.at);
                kind.provider = at
                    .and_then(VmLocator::provider)
                    .map(|(provider, _)| provider.to_owned());
                match (host, at) {
                    (Some(host), _) => JobLocation::Worker(host.to_owned()),
                    (_, Some(VmLocator::Libvirt(uuid))) => JobLocation::Machine(*uuid),
                    _ if spec.host.is_empty() => JobLocation::Anywhere,
                    _ => JobLocation::Host(spec.host.clone()),
                }
            }
            None => JobLocation::Anywhere,
        },
        // Match only the worker's name: restored files belong on the one host that was named.
        (None, Some(host)) => JobLocation::Worker(host.to_owned()),
        (None, None) => JobLocation::Anywhere,
    };
    (place, kind)
}

impl Queue {
    /// `needs` must be the same as when the job was indexed.
    pub(super) fn note(&mut self, change: Change, id: JobId, job: &Job, needs: PlacementTables<'_>) {
        match job.state {
            JobState::Queued { not_before } => {
                let (place, kind) = place_and_kind(job, needs);
                let mut kinds = self.waiting.remove(&place).unwrap_or_default();
                put_under(&mut kinds, kind, (not_before, id), change);
                if !kinds.is_empty() {
                    self.waiting.insert(place, kinds);
                }
            }
            JobState::Leased => {
                let (_, kind) = place_and_kind(job, needs);
                count(&mut self.running_in, job.spec.vault, change);
                count(&mut self.running_under, kind.policy, change);
                if kind.batch_of.is_some() {
                    count(&mut self.batches_in, job.spec.vault, change);
                }
                if kind.is_detached {
                    count(&mut self.detached_in, job.spec.vault, change);
                }
            }
            JobState::Done { .. } | JobState::Failed | JobState::Cancelled => {}
        }
    }
}

impl State {
    /// VMs that have a queued job.
    pub fn awaited_machines(&self) -> impl Iterator<Item = MachineId> + '_ {
        let from = JobLocation::Machine(MachineId([0; 16]));
        let places = self.views.queue.waiting.range(from..);
        places.filter_map(|(place, _)| match place {
            JobLocation::Machine(machine) => Some(*machine),
            _ => None,
        })
    }

    /// The queued jobs for a place, by kind with the most urgent first, and within a kind by earliest start time.
    pub fn waiting_at(
        &self,
        place: &JobLocation,
    ) -> impl Iterator<Item = (&JobClass, impl Iterator<Item = (Time, JobId)>)> {
        let kinds = self.views.queue.waiting.get(place);
        kinds
            .into_iter()
            .flatten()
            .map(|(kind, line)| (kind, line.iter().copied()))
    }

    pub fn running_in(&self, vault: VaultId) -> u64 {
        self.views.queue.running_in.get(&vault).copied().unwrap_or(0)
    }

    #[doc(hidden)]
    pub fn batches_running_in(&self, vault: VaultId) -> u64 {
        self.views.queue.batches_in.get(&vault).copied().unwrap_or(0)
    }

    /// Each vault with running jobs, and how many of them are not detached.
    pub fn permits_by_vault(&self) -> impl Iterator<Item = (VaultId, u64)> + '_ {
        let queue = &self.views.queue;
        let running = queue.running_in.iter();
        running.map(|(vault, all)| (*vault, all - queue.detached_in.get(vault).unwrap_or(&0)))
    }

    /// The number of running backups under this policy. `None` also counts all jobs that are not backups.
    pub fn running_under(&self, policy: Option<PolicyId>) -> u64 {
        self.views.queue.running_under.get(&policy).copied().unwrap_or(0)
    }

    /// Sets an item and updates the indexes.
    pub(super) fn set_item(&mut self, id: ItemId, item: Item) {
        self.place_anew(id, |state| {
            if let Some(before) = state.items.get(&id) {
                state.views.note_item(Goes, id, before);
            }
            state.views.note_item(Comes, id, &item);
            state.items.insert(id, item);
        });
        self.update_copy_items(id);
    }

    /// Applies `change` to an item, and re-indexes its open backup in the queue.
    pub(super) fn place_anew(&mut self, id: ItemId, change: impl FnOnce(&mut Self)) {
        let job = self.open_backup(id);
        let job = job.and_then(|job| Some((job, self.jobs.get(&job)?.clone())));
        if let Some((number, job)) = &job {
            self.views.queue.note(Goes, *number, job, needs!(self));
        }
        change(self);
        if let Some((number, job)) = &job {
            self.views.queue.note(Comes, *number, job, needs!(self));
        }
    }
}
