//! The VMs that workers see. Only the leader keeps this, in memory: hypervisors are the source of truth, and are reported every 30 s.
//!
//! Two workers may see one VM during a migration, or afterwards if its definition stays behind. The worker that runs the VM wins.
//! If both appear to run it, the later report wins. That only serves lists and rules: `sources` decides which copy a backup reads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tresor_coordinator_state::machines::{MachineSpec, VmLocator};
use tresor_vocabulary::ids::{ItemId, MachineId, WorkerId};
use tresor_vocabulary::values;

use crate::managers::{ManagedMachine, ManagerListing};
use crate::sources::VmCopy;

/// How long a new leader waits before it treats an unreported VM as gone, in milliseconds: twice the workers' report interval.
pub const SETTLED_MS: u64 = 60_000;

/// A VM's power state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PowerState {
    /// A storage provider cannot tell.
    Unknown,
    Off,
    Paused,
    Running,
}

impl PowerState {
    pub const ALL: [Self; 3] = [Self::Off, Self::Paused, Self::Running];

    pub fn word(self) -> &'static str {
        match self {
            Self::Unknown => "",
            Self::Off => values::PowerState::Off.word(),
            Self::Paused => values::PowerState::Paused.word(),
            Self::Running => values::PowerState::Running.word(),
        }
    }
}

/// A VM as a worker reports it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReportedVm {
    pub name: String,
    pub doing: PowerState,
    /// The total size of its disks.
    pub bytes: u64,
    pub disks: u32,
    /// Metadata from the VM's definition.
    pub metadata: BTreeMap<String, String>,
    /// Items whose dirty bitmaps the VM has.
    pub marked_by: BTreeSet<ItemId>,
    /// Set for a VM with secrets: the owner and cause of the first that the worker cannot read, or else empty.
    pub missing_secret: Option<String>,
    pub copy: VmCopy,
    /// The item from whose point a restore created this VM.
    pub restored_from: Option<ItemId>,
    /// Empty for a provider's machine, and from a worker of an earlier version.
    pub disk_names: Vec<tresor_vocabulary::exclusion::DiskNames>,
}

#[derive(Debug, Clone, PartialEq)]
struct VmReport {
    seen: Arc<ReportedVm>,
    /// The report's sequence number.
    report: u64,
}

/// A provider's VMs, each with its default settings.
pub type Listing = BTreeMap<MachineId, (MachineSpec, ReportedVm)>;

#[derive(Debug, Clone, Default, PartialEq)]
pub struct VmInventory {
    /// Each provider's last listing, and the worker that made it.
    pub listings: BTreeMap<String, (WorkerId, Arc<Listing>)>,
    /// The listings of the providers that speak for managers.
    #[doc(hidden)]
    pub managers: BTreeMap<String, ManagerListing>,
    of: BTreeMap<MachineId, BTreeMap<WorkerId, VmReport>>,
    by: BTreeMap<WorkerId, BTreeSet<MachineId>>,
    reports: u64,
}

impl VmInventory {
    /// Whether no worker has reported yet.
    pub fn is_empty(&self) -> bool {
        self.by.is_empty()
    }

    /// Whether `machines` equals the worker's last report.
    pub fn are(&self, worker: WorkerId, machines: &BTreeMap<MachineId, ReportedVm>) -> bool {
        let known = self.by.get(&worker);
        let is_same = |(machine, seen): (&MachineId, &ReportedVm)| {
            let known = self.of.get(machine).and_then(|of| of.get(&worker));
            known.is_some_and(|known| *known.seen == *seen)
        };
        known.is_some_and(|known| known.len() == machines.len()) && machines.iter().all(is_same)
    }

    /// Replaces a worker's full list of VMs. Unchanged VMs keep their old sequence number.
    pub fn note(&mut self, worker: WorkerId, machines: BTreeMap<MachineId, ReportedVm>) {
        self.reports += 1;
        let before = self.by.insert(worker, machines.keys().copied().collect());
        for gone in before
            .into_iter()
            .flatten()
            .filter(|machine| !machines.contains_key(machine))
        {
            self.lose(worker, gone);
        }
        for (machine, seen) in machines {
            let of = self.of.entry(machine).or_default();
            if of.get(&worker).is_none_or(|known| *known.seen != seen) {
                let sighting = VmReport {
                    seen: Arc::new(seen),
                    report: self.reports,
                };
                of.insert(worker, sighting);
            }
        }
    }

    /// The workers that have reported.
    pub fn workers(&self) -> impl Iterator<Item = WorkerId> + '_ {
        self.by.keys().copied()
    }

    pub fn keep(&mut self, is_there: impl Fn(WorkerId) -> bool) {
        let gone: Vec<WorkerId> = self.by.keys().copied().filter(|worker| !is_there(*worker)).collect();
        for worker in gone {
            for machine in self.by.remove(&worker).into_iter().flatten() {
                self.lose(worker, machine);
            }
        }
    }

    fn lose(&mut self, worker: WorkerId, machine: MachineId) {
        if let Some(of) = self.of.get_mut(&machine) {
            of.remove(&worker);
            if of.is_empty() {
                self.of.remove(&machine);
            }
        }
    }

    fn listed(&self, machine: MachineId) -> Option<(WorkerId, &(MachineSpec, ReportedVm))> {
        self.listings
            .values()
            .find_map(|(worker, listing)| Some((*worker, listing.get(&machine)?)))
    }

    /// What a manager says about a machine that exists.
    #[doc(hidden)]
    pub fn managed(&self, machine: MachineId) -> Option<&ManagedMachine> {
        self.managed_with_lister(machine).map(|(_, managed)| managed)
    }

    fn managed_with_lister(&self, machine: MachineId) -> Option<(WorkerId, &ManagedMachine)> {
        self.managers.values().find_map(|listing| {
            let managed = listing.get(machine).filter(|managed| !managed.is_deleted())?;
            Some((listing.lister?, managed))
        })
    }

    /// The default settings of a reported VM.
    pub fn spec(&self, machine: MachineId) -> MachineSpec {
        if let Some(managed) = self.managed(machine) {
            return managed.spec.clone();
        }
        self.listed(machine).map_or_else(
            || MachineSpec::new(VmLocator::Libvirt(machine)),
            |(_, (spec, _))| spec.clone(),
        )
    }

    /// The worker that hosts a VM now, with its report of the VM. For a managed machine on no known host, that is the worker that lists it.
    pub fn place(&self, machine: MachineId) -> Option<(WorkerId, &ReportedVm)> {
        if let Some((worker, (_, seen))) = self.listed(machine) {
            return Some((worker, seen));
        }
        let Some(places) = self.of.get(&machine) else {
            let (lister, managed) = self.managed_with_lister(machine)?;
            return Some((lister, &managed.seen));
        };
        let places = places.iter();
        let (worker, sighting) = places.max_by_key(|(worker, at)| (at.seen.doing, at.report, **worker))?;
        Some((*worker, &*sighting.seen))
    }

    /// The VMs that a worker hosts now.
    pub fn on(&self, worker: WorkerId) -> impl Iterator<Item = MachineId> + '_ {
        let seen = self.by.get(&worker).into_iter().flatten().copied();
        seen.filter(move |machine| self.place(*machine).is_some_and(|(at, _)| at == worker))
    }

    /// Each VM once, with the worker that hosts it now.
    pub fn all(&self) -> impl Iterator<Item = (MachineId, WorkerId, &ReportedVm)> {
        let listed = self.listings.values().flat_map(|(_, listing)| listing.keys());
        let managed = self.managers.values().flat_map(ManagerListing::machines);
        // Two providers may list one cloud.
        let is_first = |(id, machine): &(MachineId, &ManagedMachine)| {
            !self.of.contains_key(id)
                && self
                    .managed(*id)
                    .is_some_and(|first| first.provider == machine.provider)
        };
        let unhosted = managed.filter(is_first).map(|(id, _)| id);
        self.of
            .keys()
            .chain(listed)
            .copied()
            .chain(unhosted)
            .filter_map(|machine| {
                let (worker, seen) = self.place(machine)?;
                Some((machine, worker, seen))
            })
    }

    /// Whether a worker has sent this leader a list of its VMs.
    pub(crate) fn has_reported(&self, worker: WorkerId) -> bool {
        self.by.contains_key(&worker)
    }

    /// All VMs that a worker's host defines.
    pub(crate) fn defined_on(&self, worker: WorkerId) -> impl Iterator<Item = MachineId> + '_ {
        self.by.get(&worker).into_iter().flatten().copied()
    }

    /// Each worker's report of a VM, starting with the one that changed last.
    pub fn reports_of(&self, machine: MachineId) -> Vec<(WorkerId, &ReportedVm)> {
        let mut reports = Vec::from_iter(self.of.get(&machine).into_iter().flatten());
        reports.sort_by_key(|(_, at)| std::cmp::Reverse(at.report));
        reports.into_iter().map(|(worker, at)| (*worker, &*at.seen)).collect()
    }

    /// All workers that see a VM, starting with its [`Self::place`].
    pub(crate) fn sightings(&self, machine: MachineId) -> impl Iterator<Item = (WorkerId, PowerState)> {
        let places = self.of.get(&machine).into_iter().flatten();
        let places = BTreeSet::from_iter(places.map(|(worker, at)| (at.seen.doing, at.report, *worker)));
        places.into_iter().rev().map(|(power, _, worker)| (worker, power))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEB: MachineId = MachineId([1; 16]);
    const DB: MachineId = MachineId([2; 16]);
    const A: WorkerId = WorkerId(1);
    const B: WorkerId = WorkerId(2);

    fn seen(name: &str, doing: PowerState) -> ReportedVm {
        ReportedVm {
            name: name.to_owned(),
            doing,
            bytes: 1 << 30,
            disks: 1,
            metadata: BTreeMap::new(),
            marked_by: BTreeSet::new(),
            missing_secret: None,
            copy: doing.into(),
            restored_from: None,
            disk_names: Vec::new(),
        }
    }

    fn place(sightings: &VmInventory, machine: MachineId) -> Option<WorkerId> {
        sightings.place(machine).map(|(worker, _)| worker)
    }

    #[test]
    fn a_machine_that_moves_is_where_it_runs() {
        let mut sightings = VmInventory::default();
        let one = |doing| BTreeMap::from([(WEB, seen("web", doing))]);
        sightings.note(A, one(PowerState::Running));
        sightings.note(B, one(PowerState::Paused));
        assert_eq!(place(&sightings, WEB), Some(A), "it is still on its way");
        sightings.note(B, one(PowerState::Running));
        assert_eq!(place(&sightings, WEB), Some(B), "the other one has not told yet");
        sightings.note(A, one(PowerState::Off));
        assert_eq!(place(&sightings, WEB), Some(B));
        assert_eq!((sightings.on(A).count(), sightings.on(B).count()), (0, 1));
        assert_eq!(sightings.all().count(), 1);
        sightings.note(B, BTreeMap::new());
        assert_eq!(place(&sightings, WEB), Some(A), "it is off, and can be read there");
    }

    #[test]
    fn what_is_told_again_is_no_newer_than_it_was() {
        let mut sightings = VmInventory::default();
        let both = BTreeMap::from([
            (WEB, seen("web", PowerState::Running)),
            (DB, seen("db", PowerState::Running)),
        ]);
        sightings.note(A, both.clone());
        assert!(sightings.are(A, &both) && !sightings.are(B, &both));
        sightings.note(B, BTreeMap::from([(WEB, seen("web", PowerState::Running))]));
        let changed = BTreeMap::from([
            (WEB, seen("web", PowerState::Running)),
            (DB, seen("sql", PowerState::Running)),
        ]);
        assert!(!sightings.are(A, &changed));
        sightings.note(A, changed);
        assert_eq!(place(&sightings, WEB), Some(B));
        assert_eq!(place(&sightings, DB), Some(A));
    }

    #[test]
    fn a_worker_that_is_gone_sees_nothing() {
        let mut sightings = VmInventory::default();
        sightings.note(A, BTreeMap::from([(WEB, seen("web", PowerState::Running))]));
        sightings.keep(|worker| worker != A);
        assert_eq!(place(&sightings, WEB), None);
        assert_eq!(
            sightings,
            VmInventory {
                reports: 1,
                ..VmInventory::default()
            }
        );
    }
}
