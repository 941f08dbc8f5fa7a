//! Decides how a VM's recorded location changes after a report. Pure.

use std::collections::BTreeMap;

use tresor_coordinator_state::locations::{Evidence, LocationChange, OtherCopy, VmLocation};
use tresor_vocabulary::ids::WorkerId;

use super::{Activity, HostCopy, VmCopies};

/// The most outdated copies that are recorded for one VM.
const OUTDATED_MAX: usize = 8;

impl<'s> VmCopies<'s> {
    /// The change of location that the newest report of `reporter` calls for.
    pub(super) fn follow(&self, reporter: WorkerId, now_ms: u64) -> Option<LocationChange> {
        let mut after = match self.running_copy(reporter, now_ms) {
            Some(copy) => VmLocation {
                outdated: self.outdated_beside(copy, now_ms),
                ..copy.location(Evidence::Ran)
            },
            None => self.dispute().or_else(|| self.at_rest())?,
        };
        match self.copy_on(reporter).filter(|copy| !may_run(copy)) {
            // A second copy that has stopped may later be the target of a migration.
            Some(copy) if copy.activity == Activity::Stopped => {
                if let Some(known) = after.outdated.get_mut(copy.name) {
                    *known = OtherCopy::Stopped;
                }
            }
            // libvirt no longer says that this copy has run. If it says so again, that is a new run.
            Some(copy) => drop(after.outdated.remove(copy.name)),
            None => {}
        }
        self.change_to(after)
    }

    /// The change of location before a worker's backup. A VM that was never seen running gets its first location here.
    pub fn before_backup(&self, worker: WorkerId, now_ms: u64) -> Option<LocationChange> {
        let change = self.follow(worker, now_ms);
        if change.is_some() || self.location.is_some() {
            return change;
        }
        let copy = self.copy_on(worker)?;
        // ◆ Earlier versions recorded no locations. The host of their last backup may be offline now.
        let first = match self.last_backup_host() {
            _ if copy.has_migrated() => copy.location(Evidence::MigratedAway),
            Some(name) if self.copies.iter().all(|other| other.name != name) => {
                VmLocation::new(name, Evidence::Assumed)
            }
            _ => self.source_copy().ok()?.location(Evidence::Assumed),
        };
        self.change_to(first)
    }

    fn change_to(&self, after: VmLocation) -> Option<LocationChange> {
        let (item, before) = (self.item, self.state.location(self.item).cloned());
        (before.as_ref() != Some(&after)).then_some(LocationChange { item, before, after })
    }

    /// The running copy that this report shows to be the VM.
    fn running_copy(&self, reporter: WorkerId, now_ms: u64) -> Option<&HostCopy<'s>> {
        let reported = self.copy_on(reporter)?;
        let is_the_vm = match &self.location {
            None => true,
            // ◆ Another worker's report may be outdated. It counts only when the recorded host confirms the migration.
            Some(location) if reported.name == location.worker && reported.has_migrated() => {
                let may_be_target =
                    |copy: &&HostCopy<'_>| copy.is_active() && self.outdated(copy) != Some(OtherCopy::Running);
                let target = self.newest_active().or_else(|| self.copies.iter().find(may_be_target));
                return target.filter(|_| location.evidence == Evidence::Ran);
            }
            Some(location) if reported.name == location.worker => true,
            Some(location) if reported.has_storage(location.storage) => {
                let newest = self.copies.iter().find(|copy| copy.is_active());
                // ◆ A source worker must not take the backups away from a host that runs the VM.
                let is_newest = newest.is_some_and(|copy| copy.worker == reporter) && !self.state.is_source(reporter);
                is_newest || !self.may_still_run(location, now_ms)
            }
            Some(location) => match self.outdated(reported) {
                Some(OtherCopy::Running) => false,
                Some(OtherCopy::Started) => self.has_left(location) || self.is_undefined(location),
                Some(OtherCopy::Stopped) | None => !self.may_still_run(location, now_ms),
            },
        };
        (reported.is_active() && is_the_vm).then_some(reported)
    }

    /// Whether the recorded host says that the VM runs there, or has not yet had time to tell a new leader.
    fn may_still_run(&self, location: &VmLocation, now_ms: u64) -> bool {
        let worker = self.state.worker_named(&location.worker);
        let Some(worker) = worker.filter(|_| location.evidence != Evidence::MigratedAway) else {
            return false;
        };
        if !self.presence.machines().has_reported(worker) {
            return !self.presence.knows_machines(now_ms);
        }
        self.presence.is_present(self.state, worker, now_ms) && self.located().is_some_and(may_run)
    }

    /// The other copies that could later be mistaken for the VM, which runs as `vm` now.
    fn outdated_beside(&self, vm: &HostCopy<'_>, now_ms: u64) -> BTreeMap<String, OtherCopy> {
        // Without an earlier location, either of two running copies may be the VM.
        let Some(location) = &self.location else {
            return BTreeMap::new();
        };
        let mut outdated = location.outdated.clone();
        let is_unreported = |worker| worker != vm.worker && !self.presence.machines().has_reported(worker);
        outdated.retain(|name, _| self.state.worker_named(name).is_some_and(is_unreported));
        for copy in self.copies.iter().filter(|copy| copy.worker != vm.worker) {
            let has_other_disks = !copy.has_storage(vm.storage);
            // The last report of a dead host says for ever that the VM runs there.
            let is_offline = !self.presence.is_present(self.state, copy.worker, now_ms);
            let other = match copy.activity {
                Activity::Active if is_offline || has_other_disks && self.ran_beside(copy) => OtherCopy::Running,
                // The VM's host may have looked before a migration ended. Its next report decides.
                Activity::Active if has_other_disks => OtherCopy::Started,
                Activity::Stopped => OtherCopy::Stopped,
                _ => continue,
            };
            if outdated.len() < OUTDATED_MAX {
                outdated.insert(copy.name.to_owned(), other);
            }
        }
        outdated
    }

    /// A dispute needs both storage ids, because a hung mount or an older worker hides one only for a while.
    fn dispute(&self) -> Option<VmLocation> {
        let copy = self.candidate().ok()?;
        copy.storage.and(self.rival_of(copy)?.storage)?;
        Some(copy.location(Evidence::Disputed))
    }

    /// The location of a VM that does not run on the reporting host.
    fn at_rest(&self) -> Option<VmLocation> {
        let mut location = self.location.clone()?;
        if let Some(heir) = self.heir(&location) {
            let evidence = match location.evidence {
                Evidence::Assumed | Evidence::Disputed => location.evidence,
                Evidence::Ran | Evidence::Stated | Evidence::SameStorage | Evidence::MigratedAway => {
                    Evidence::SameStorage
                }
            };
            return Some(VmLocation {
                outdated: location.outdated,
                ..heir.location(evidence)
            });
        }
        if self.has_left(&location) {
            location.evidence = Evidence::MigratedAway;
        } else if let Some(copy) = self.located() {
            // Somebody may have added or replaced a disk.
            location.storage = copy.storage.or(location.storage);
            location.has_old_migration = copy.has_migrated();
            location.may_run &= may_run(copy);
        }
        Some(location)
    }

    /// The stopped copy on the same storage that takes over, if the recorded host no longer has the VM.
    fn heir(&self, location: &VmLocation) -> Option<&HostCopy<'s>> {
        let others = self.copies.iter().filter(|copy| copy.name != location.worker);
        let mut on_same_storage = others.filter(|copy| copy.has_storage(location.storage) && !may_run(copy));
        // ◆ A migration may have copied the disks to a host that has not reported. So a copy must have run since the VM was last seen.
        let has_run_since = |copy: &HostCopy<'_>| {
            copy.activity == Activity::Stopped
                && self.outdated(copy).is_none()
                && location.outdated.len() < OUTDATED_MAX
        };
        if self.has_left(location) {
            return on_same_storage.find(|copy| has_run_since(copy));
        }

        on_same_storage
            .filter(|copy| !location.may_run || has_run_since(copy))
            .min_by_key(|copy| copy.has_migrated())
            .filter(|_| self.is_undefined(location))
    }

    /// Whether the recorded host no longer has the VM. ◆ It may still run on a host that has not reported, and not every storage has locks.
    fn is_undefined(&self, location: &VmLocation) -> bool {
        let worker = self.state.worker_named(&location.worker);
        self.located().is_none() && worker.is_none_or(|worker| self.presence.machines().has_reported(worker))
    }

    /// The worker of the item's last backup. After a failover, that backup says nothing about the present VM.
    fn last_backup_host(&self) -> Option<&'s str> {
        let state = self.state;
        let newest = state.newest_point(self.item)?;
        if self.presence.is_of_home() || state.tag(newest).lineage.term != state.term_of(self.item) {
            return None;
        }
        let mut backups = state.jobs().values().rev().flat_map(|job| state.backed_up(job));
        match backups.find(|(item, _)| *item == self.item) {
            Some((_, worker)) => Some(&state.workers().get(&worker)?.name),
            None => state.noted_host(self.item),
        }
    }
}

fn may_run(copy: &HostCopy<'_>) -> bool {
    matches!(copy.activity, Activity::Active | Activity::Unspecified)
}
