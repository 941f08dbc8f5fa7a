//! Records which host has the current disks of each libvirt VM. The leader's module `sources` decides the changes.
//!
//! ◆ A migration may leave a stopped copy with old disks. A new leader cannot tell it from the VM, so the log must know.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::{check_batch, check_label};
use tresor_vocabulary::ids::ItemId;

use super::State;
use super::machines::VmLocator;
use super::observations::OBSERVATIONS_FORM;

/// Identifies the storage of a VM's disks. Two hosts report the same id only if they share those disks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageId(pub [u8; 16]);

/// Why a location names its host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Evidence {
    /// The VM last ran there.
    Ran,
    /// An operator or a failover has named the host.
    Stated,
    /// The VM has left its last host, and this one has the same storage.
    SameStorage,
    /// This cluster has never seen the VM run. The host counts only while no other has a different copy.
    Assumed,
    /// The VM has migrated from there, and its new host is unknown.
    MigratedAway,
    /// Another host has shown a copy that may as well be the current one.
    Disputed,
}

/// What another host had while the VM ran at its location.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum OtherCopy {
    Stopped,
    Running,
    /// It has begun to run. That may be a migration which the VM's host had not seen yet.
    Started,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmLocation {
    /// The worker's name, which survives a new join and the recovery of a cluster.
    pub worker: String,
    pub storage: Option<StorageId>,
    pub evidence: Evidence,
    /// libvirt may still report a migration that is older than this evidence.
    pub has_old_migration: bool,
    /// No report has shown that the VM has stopped there. If it disappears, it may have migrated with copied disks.
    pub may_run: bool,
    /// The copies that are known to be outdated, by the names of their workers.
    pub outdated: BTreeMap<String, OtherCopy>,
}

impl VmLocation {
    pub fn new(worker: &str, evidence: Evidence) -> Self {
        Self {
            worker: worker.to_owned(),
            storage: None,
            evidence,
            has_old_migration: evidence == Evidence::Stated,
            may_run: false,
            outdated: BTreeMap::new(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocationChange {
    pub item: ItemId,
    /// The location that the proposer saw. The change is dropped if another one came first.
    pub before: Option<VmLocation>,
    pub after: VmLocation,
}

impl State {
    /// Where the current disks of an item's VM are, if that is recorded.
    pub fn location(&self, item: ItemId) -> Option<&VmLocation> {
        self.locations.get(&item)
    }

    pub(super) fn note_locations(&mut self, changes: &[LocationChange]) -> Result<Reply, Refusal> {
        check_batch("locations", changes)?;
        for change in changes {
            check_label("worker", &change.after.worker)?;
        }
        let mut changed = 0;
        for change in changes {
            if self.is_libvirt_vm(change.item) && self.location(change.item) == change.before.as_ref() {
                self.note_reported_host(change.item, &change.after.worker);
                self.set_location(change.item, change.after.clone());
                changed += 1;
            }
        }
        Ok(Reply::Changed(changed))
    }

    pub(super) fn locate_item(&mut self, item: ItemId, worker: &str) -> Result<Reply, Refusal> {
        self.items.known("item", &item)?;
        if !self.is_libvirt_vm(item) {
            return Err(Refusal::invalid("item", "must be a VM of libvirt"));
        }
        self.worker_named(worker)
            .ok_or_else(|| Refusal::missing("worker", worker))?;
        // Points of an unconfirmed host may have come from the wrong copy.
        let is_unconfirmed = |known: &VmLocation| matches!(known.evidence, Evidence::Assumed | Evidence::Disputed);
        if self
            .location(item)
            .is_some_and(|known| known.worker != worker && is_unconfirmed(known))
        {
            self.note_other_source(item);
        }
        let only_confirms = self.unconfirmed_move(item).is_some_and(|moved| moved.to == worker);
        self.confirm_host(item, worker);
        self.set_location(item, VmLocation::new(worker, Evidence::Stated));
        if !only_confirms {
            // ◆ This copy's dirty bitmaps know nothing of the points that another copy gave.
            self.machines.change(&item, |row| row.since_full = u32::MAX);
        }
        Ok(Reply::Done)
    }

    /// A failover chooses the VM's host, and may leave the VM off.
    pub(super) fn locate_by_failover(&mut self, item: ItemId, worker: &str) {
        if self.clock.form >= OBSERVATIONS_FORM && self.is_libvirt_vm(item) {
            self.confirm_host(item, worker);
            self.set_location(item, VmLocation::new(worker, Evidence::Stated));
        }
    }

    /// ◆ For a recovered cluster: a VM may have moved since these rows were written.
    pub(super) fn doubt_locations(&mut self) {
        let machines = &self.machines;
        self.locations.retain(|item, _| machines.contains(item));
        self.vm_moves.retain(|item, _| machines.contains(item));
        self.locations.change_all(|row| {
            if !matches!(row.evidence, Evidence::MigratedAway | Evidence::Disputed) {
                row.evidence = Evidence::Assumed;
            }
            row.outdated.clear();
        });
    }

    pub(super) fn is_libvirt_vm(&self, item: ItemId) -> bool {
        let row = self.machines.get(&item);
        row.is_some_and(|row| matches!(row.spec.at, VmLocator::Libvirt(_)))
    }

    fn set_location(&mut self, item: ItemId, location: VmLocation) {
        self.locations.insert(item, location);
        if let Some(vault) = self.items.get(&item).map(|row| row.spec.vault) {
            self.catalogue_falls_behind(vault);
        }
    }
}
