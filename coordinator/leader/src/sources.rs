//! Decides which host's copy of a libvirt VM is the source of an item's backups. Pure.
//!
//! A migration may leave a definition and old disks on the first host. Backups of that copy would push the real points out. So:
//!
//! 1. ◆ The log records where the VM last ran, before a backup reads it there.
//! 2. ◆ A stopped copy on another host counts only if it has the same storage, or if an operator says so.
//! 3. ◆ A copy that the VM has left by a migration no longer counts.
//! 4. ◆ A second copy that runs beside the VM with other disks never displaces it.
//! 5. ◆ A dispute between two stopped copies is logged, too. The next leader may hear only one of their hosts.
//!
//! Reports are up to half a minute old. So each backup looks at its copy again, and asks the leader before it reads.

mod migrations;
mod tracking;

use tresor_coordinator_state::locations::{Evidence, LocationChange, OtherCopy, StorageId, VmLocation};
use tresor_coordinator_state::{FOUNDED_AGAIN, State};
use tresor_vocabulary::ids::{ItemId, WorkerId};

use super::inventory::PowerState;
use super::placement::machine_of;
use super::presence::Presence;

#[doc(hidden)]
pub use migrations::confirmed_migrations;
pub use tresor_proto::v1::vm_copy::Activity;

/// What a worker reports about its host's copy of a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VmCopy {
    pub activity: Activity,
    pub storage: Option<StorageId>,
}

/// Workers of earlier versions report only the power state. Their paused VM may be the target of a migration.
impl From<PowerState> for VmCopy {
    fn from(power: PowerState) -> Self {
        let activity = match power {
            PowerState::Running => Activity::Active,
            PowerState::Off => Activity::Defined,
            PowerState::Paused | PowerState::Unknown => Activity::Unspecified,
        };
        Self {
            activity,
            storage: None,
        }
    }
}

/// Why backups do not read a copy. The texts are the names of workers.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SourceProblem {
    #[error("no worker sees the VM")]
    Unseen,
    #[error("the VM's current disks were last seen on {0}")]
    Elsewhere(String),
    #[error("the VM has migrated away from {0}, and no worker has seen it run since")]
    MigratedAway(String),
    #[error("nothing shows whether {0} or another host has the VM's current disks")]
    Ambiguous(String),
    #[error("the VM is off, and may have moved before the cluster was recovered")]
    Unconfirmed,
}

#[derive(Debug, Clone, Copy)]
struct HostCopy<'s> {
    worker: WorkerId,
    name: &'s str,
    activity: Activity,
    storage: Option<StorageId>,
}

impl HostCopy<'_> {
    fn is_active(&self) -> bool {
        self.activity == Activity::Active
    }

    fn has_migrated(&self) -> bool {
        self.activity == Activity::Migrated
    }

    fn has_storage(&self, storage: Option<StorageId>) -> bool {
        storage.is_some() && self.storage == storage
    }

    fn location(&self, evidence: Evidence) -> VmLocation {
        VmLocation {
            storage: self.storage,
            has_old_migration: self.has_migrated(),
            may_run: self.is_active(),
            ..VmLocation::new(self.name, evidence)
        }
    }
}

/// The reported copies of one item's VM, and its recorded location.
#[derive(Debug)]
pub struct VmCopies<'s> {
    state: &'s State,
    presence: &'s Presence,
    item: ItemId,
    location: Option<VmLocation>,
    /// The copy that changed last comes first.
    copies: Vec<HostCopy<'s>>,
}

impl<'s> VmCopies<'s> {
    pub fn of(state: &'s State, presence: &'s Presence, item: ItemId) -> Self {
        let mut all = Self {
            state,
            presence,
            item,
            location: state.location(item).cloned(),
            copies: Vec::new(),
        };
        let reports = machine_of(state, item).map(|machine| presence.machines().reports_of(machine));
        for (worker, seen) in reports.into_iter().flatten().rev() {
            all.insert(worker, seen.copy);
        }
        all
    }

    /// Replaces a worker's report with a newer one.
    pub fn insert(&mut self, worker: WorkerId, VmCopy { activity, storage }: VmCopy) {
        self.copies.retain(|copy| copy.worker != worker);
        let Some(row) = self.state.workers().get(&worker).filter(|row| !row.removed) else {
            return;
        };
        let name = row.name.as_str();
        let item = self.state.items().get(&self.item);
        let is_foreign = item.is_some_and(|item| !self.state.trust(worker).covers(item.spec.vault));
        if is_foreign || awaits_fence(self.state, self.item, name) {
            return;
        }
        // A home has one worker, whose name may change with that of its host.
        if let Some(location) = self.location.as_mut().filter(|_| self.presence.is_of_home()) {
            name.clone_into(&mut location.worker);
        }
        self.copies.insert(
            0,
            HostCopy {
                worker,
                name,
                activity,
                storage,
            },
        );
    }

    /// The worker that gets the item's backups.
    pub fn source(&self) -> Result<WorkerId, SourceProblem> {
        self.source_copy().map(|copy| copy.worker)
    }

    /// Why a worker's copy is not the source. `None` if it is, or if the worker has no copy.
    pub fn problem_on(&self, worker: WorkerId) -> Option<SourceProblem> {
        self.copy_on(worker)?;
        match self.source_copy() {
            Ok(source) if source.worker == worker => None,
            Ok(source) => Some(SourceProblem::Elsewhere(source.name.to_owned())),
            Err(problem) => Some(problem),
        }
    }

    /// Whether the reports so far speak against a worker's copy. Unlike backups, a recovery plan does not wait for missing workers.
    pub(crate) fn rules_out(&self, worker: WorkerId) -> bool {
        self.copy_on(worker).is_some() && !self.best_copy().is_ok_and(|copy| copy.worker == worker)
    }

    /// Whether a backup may read a worker's copy now. A recorded location must already name that worker.
    pub fn confirm(&self, worker: WorkerId) -> Result<(), SourceProblem> {
        let copy = self.copy_on(worker).ok_or(SourceProblem::Unseen)?;
        match (self.problem_on(worker), &self.location) {
            (Some(problem), _) => Err(problem),
            (None, Some(location)) if location.worker != copy.name => {
                Err(SourceProblem::Elsewhere(location.worker.clone()))
            }
            (None, _) => Ok(()),
        }
    }

    /// The workers whose copies do not provably share the source's disks. If there is no source, these are all.
    pub fn other_copies(&self) -> Vec<(WorkerId, Activity)> {
        let source = self.source_copy().ok();
        let is_other = |copy: &&HostCopy<'_>| {
            source.is_none_or(|source| source.worker != copy.worker && !copy.has_storage(source.storage))
        };
        self.copies
            .iter()
            .filter(is_other)
            .map(|copy| (copy.worker, copy.activity))
            .collect()
    }

    /// Acts as if the log had accepted a change. It accepts none while a coordinator has an older version.
    pub fn assume(&mut self, change: LocationChange) {
        self.location = Some(change.after);
    }

    fn copy_on(&self, worker: WorkerId) -> Option<&HostCopy<'s>> {
        self.copies.iter().find(|copy| copy.worker == worker)
    }

    /// The copy on the recorded host.
    fn located(&self) -> Option<&HostCopy<'s>> {
        let location = self.location.as_ref()?;
        self.copies.iter().find(|copy| copy.name == location.worker)
    }

    fn outdated(&self, copy: &HostCopy<'_>) -> Option<OtherCopy> {
        self.location.as_ref()?.outdated.get(copy.name).copied()
    }

    /// Whether a copy has run at the same time as the VM, as far as the reports show.
    fn ran_beside(&self, copy: &HostCopy<'_>) -> bool {
        matches!(self.outdated(copy), Some(OtherCopy::Started | OtherCopy::Running))
    }

    /// The running copy that may be the VM.
    fn newest_active(&self) -> Option<&HostCopy<'s>> {
        self.copies
            .iter()
            .find(|copy| copy.is_active() && !self.ran_beside(copy))
    }

    /// Whether the VM has migrated from the recorded host since that was recorded.
    fn has_left(&self, location: &VmLocation) -> bool {
        location.evidence == Evidence::MigratedAway
            || !location.has_old_migration && self.located().is_some_and(HostCopy::has_migrated)
    }

    fn source_copy(&self) -> Result<&HostCopy<'s>, SourceProblem> {
        let copy = self.best_copy()?;
        // ◆ The workers of a recovered cluster join one by one, and a missing one may have the VM's current disks.
        let is_recovering = self.state.marks().expiry_stopped == Some(FOUNDED_AGAIN) && !self.presence.is_of_home();
        let is_assumed = self
            .location
            .as_ref()
            .is_none_or(|location| location.evidence == Evidence::Assumed);
        match is_recovering && is_assumed && !copy.is_active() {
            true => Err(SourceProblem::Unconfirmed),
            false => Ok(copy),
        }
    }

    /// The source among the copies that are reported so far.
    fn best_copy(&self) -> Result<&HostCopy<'s>, SourceProblem> {
        let copy = self.candidate()?;
        match self.rival_of(copy) {
            Some(_) => Err(SourceProblem::Ambiguous(copy.name.to_owned())),
            None => Ok(copy),
        }
    }

    /// The copy that is the source, unless it has a rival.
    fn candidate(&self) -> Result<&HostCopy<'s>, SourceProblem> {
        let newest = self.copies.first().ok_or(SourceProblem::Unseen)?;
        let Some(location) = &self.location else {
            let stopped = || self.copies.iter().find(|copy| !copy.has_migrated());
            return self
                .newest_active()
                .or_else(stopped)
                .ok_or_else(|| SourceProblem::MigratedAway(newest.name.to_owned()));
        };
        // The operator's word beats the last report of a dead host. A live host's report changes the location.
        let is_stated = location.evidence == Evidence::Stated && !self.has_left(location);
        let certain = self.located().filter(|copy| copy.is_active() || is_stated);
        let host = || location.worker.clone();
        match certain.or_else(|| self.newest_active()) {
            Some(copy) => Ok(copy),
            None if self.has_left(location) => Err(SourceProblem::MigratedAway(host())),
            None if location.evidence == Evidence::Disputed => Err(SourceProblem::Ambiguous(host())),
            None => self.located().ok_or_else(|| SourceProblem::Elsewhere(host())),
        }
    }

    /// Another host's copy whose disks may as well be the current ones.
    fn rival_of(&self, copy: &HostCopy<'_>) -> Option<&HostCopy<'s>> {
        let evidence = self
            .location
            .as_ref()
            .map_or(Evidence::Assumed, |location| location.evidence);
        let may_be_current = |other: &HostCopy<'_>| match evidence {
            _ if copy.is_active() => false,
            Evidence::Assumed => !other.has_migrated(),
            // Nobody saw that copy while the VM ran, so it may have run later.
            Evidence::Ran | Evidence::SameStorage => other.activity == Activity::Stopped,
            Evidence::Stated | Evidence::MigratedAway | Evidence::Disputed => false,
        };
        let mut others = self
            .copies
            .iter()
            .filter(|other| other.worker != copy.worker && self.outdated(other).is_none());
        others.find(|other| may_be_current(other) && !other.has_storage(copy.storage))
    }
}

/// The changes of locations that a worker's list of VMs calls for.
pub fn after_report(state: &State, presence: &Presence, worker: WorkerId, now_ms: u64) -> Vec<LocationChange> {
    let machines = presence.machines().defined_on(worker);
    // A standby's copies belong to an earlier term.
    let is_primary = |item: &ItemId| {
        state
            .items()
            .get(item)
            .is_some_and(|row| !state.is_standby(row.spec.vault))
    };
    let items = machines
        .flat_map(|machine| state.items_of_machine(machine))
        .filter(is_primary);
    items
        .filter_map(|item| VmCopies::of(state, presence, item).follow(worker, now_ms))
        .collect()
}

/// ◆ After a failover, a host that is not fenced yet may have an old copy. Its disks must not become the newest point.
pub(crate) fn awaits_fence(state: &State, item: ItemId, worker: &str) -> bool {
    let site = state
        .items()
        .get(&item)
        .and_then(|row| state.sites().get(&row.spec.vault));
    site.is_some_and(|site| site.unfenced.contains(worker) && site.fenced.contains(&item))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
