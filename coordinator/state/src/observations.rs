//! Facts that the leader learns from workers, and on which safety decisions rest.
//!
//! ◆ They are in the log, because the worker that reported one may be offline when the next leader needs it.

use std::collections::BTreeSet;

use crate::unfinished_backups::AttemptProgress;
use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::{BATCH_MAX, check_batch, check_count, check_line};
use tresor_coordinator_site::SiteObservation;
use tresor_vocabulary::ids::{Epoch, ItemId, JobId, MachineId, PointId, VaultId, WorkerId};
use tresor_vocabulary::provider::machine_id;

use super::access::Scope;
use super::entry::Time;
use super::locations::LocationChange;
use super::{ITEMS_MAX, State};
use crate::accounting::Unaccounted;
use crate::costs::VaultTraffic;
use crate::managed::ManagedChange;
use crate::protections::Carried;
use crate::start_plans::StartPlan;
use crate::tagged::Tagged;
use crate::vm_moves::UnconfirmedMove;

/// The first log version with observations, and with the owners of holds.
pub const OBSERVATIONS_FORM: u16 = 16;
/// The most clones that are recorded for one worker. The oldest is evicted first.
const CLONES_MAX: usize = 16;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Observation {
    Locations(Vec<LocationChange>),
    /// The host on which a worker's registered process runs.
    WorkerHost(WorkerId, HostIdentity),
    /// A host that ran a second process with a worker's identity, while the first one lived.
    WorkerClone(WorkerId, HostIdentity),
    /// All points that a worker's detached processes read without an open job.
    DetachedReads(WorkerId, BTreeSet<PointId>),
    /// The machines that a provider has created from a point of an item, for a caller with this scope.
    Restored(ItemId, Vec<MachineId>, Scope),
    /// Restored machines that their provider no longer lists. Their ids may be used again.
    RestoredGone(Vec<MachineId>),
    /// Protections from the catalogue of a vault's former owner, or of its primary site.
    Inherited(VaultId, Vec<Carried>),
    /// The result of a proof of a store's locks. If it has failed, the first object with too short a lock.
    LockProof(VaultId, u16, Option<String>),
    Site(VaultId, SiteObservation),
    ProtocolLevel(WorkerId, u32),
    /// What the claim job of a vault has not found.
    Unaccounted(VaultId, Tagged<Unaccounted>),
    StartPlans(VaultId, Vec<(ItemId, Tagged<StartPlan>)>),
    /// What workers have sent to a vault's stores, and read from them, since the last such entry.
    Traffic(VaultId, Tagged<VaultTraffic>),
    /// How far a running backup or backup copy has come.
    #[doc(hidden)]
    Progress(JobId, Epoch, Tagged<AttemptProgress>),
    /// The former host of a VM says that it has migrated, and only one source worker has it.
    #[doc(hidden)]
    Migrated(ItemId, Tagged<UnconfirmedMove>),
    /// What the provider of a manager has said about the machines of these items.
    #[doc(hidden)]
    Managed(Vec<(ItemId, Tagged<ManagedChange>)>),
}

/// A host as a worker reports it. An id that the worker does not know is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HostIdentity {
    pub name: String,
    pub machine_id: String,
    pub boot_id: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct WorkerObservations {
    host: Option<HostIdentity>,
    clones: Vec<HostIdentity>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RestoredVm {
    from: ItemId,
    at: Time,
    /// The items of other owners whose lost machine had the same id.
    displaced: Vec<ItemId>,
}

impl State {
    pub fn worker_host(&self, worker: WorkerId) -> Option<&HostIdentity> {
        self.worker_hosts.get(&worker)?.host.as_ref()
    }

    pub fn worker_clones(&self, worker: WorkerId) -> &[HostIdentity] {
        self.worker_hosts.get(&worker).map_or(&[], |row| &row.clones)
    }

    /// The points that a worker's detached processes read without an open job. `None` if there are none.
    pub fn detached_reads(&self, worker: WorkerId) -> Option<&BTreeSet<PointId>> {
        self.detached_reads.get(&worker)
    }

    /// Whether a detached process on any host reads a point without an open job.
    pub fn has_detached_reader(&self, point: PointId) -> bool {
        self.detached_reads.values().any(|points| points.contains(&point))
    }

    /// The item from which a provider's machine was restored. The item may no longer exist.
    pub fn restored_from(&self, machine: MachineId) -> Option<ItemId> {
        Some(self.restored.get(&machine)?.from)
    }

    /// Whether another tenant's restore has taken the id of an item's machine.
    pub fn is_displaced(&self, item: ItemId) -> bool {
        let mut restored = self
            .provider_ids(item)
            .filter_map(|machine| self.restored.get(&machine));
        restored.any(|row| row.displaced.contains(&item))
    }

    /// The items outside a scope that have a provider's machine, alone or as one of their disks.
    pub fn foreign_items_of(&self, machine: MachineId, scope: &Scope) -> Vec<ItemId> {
        let foreign = self.items.iter().filter(|(_, item)| !scope.has_item(&item.spec));
        foreign
            .map(|(id, _)| *id)
            .filter(|id| self.provider_ids(*id).any(|own| own == machine))
            .collect()
    }

    /// The ids under which a provider lists an item's machine. A storage provider joins the ids of disks with commas.
    fn provider_ids(&self, item: ItemId) -> impl Iterator<Item = MachineId> {
        let locator = self.machines.get(&item).and_then(|row| row.spec.at.provider());
        locator
            .into_iter()
            .flat_map(|(provider, ids)| ids.split(',').map(move |id| machine_id(&format!("{provider}:{id}"))))
    }

    pub(super) fn record(&mut self, index: u64, observation: &Observation) -> Result<Reply, Refusal> {
        match observation {
            Observation::Locations(changes) => return self.note_locations(changes),
            Observation::Inherited(vault, records) => return self.inherit(*vault, records),
            Observation::LockProof(vault, store, object) => return self.note_proof(*vault, *store, object.as_deref()),
            Observation::Site(vault, observation) => return self.note_site(*vault, observation),
            Observation::ProtocolLevel(worker, level) => return self.note_protocol_level(*worker, *level),
            Observation::Unaccounted(vault, found) => return self.note_unaccounted(*vault, found),
            Observation::StartPlans(vault, plans) => return self.note_start_plans(*vault, plans),
            Observation::Traffic(vault, traffic) => return self.note_traffic(*vault, traffic),
            Observation::Progress(job, epoch, progress) => return self.note_progress(*job, *epoch, progress.0),
            Observation::Migrated(item, moved) => return self.confirm_migration(*item, moved),
            Observation::Managed(changes) => return self.change_managed(index, changes),
            Observation::WorkerHost(worker, host) => {
                let mut row = self.checked_hosts(*worker, host)?;
                row.host = Some(host.clone());
                self.worker_hosts.insert(*worker, row);
            }
            Observation::WorkerClone(worker, host) => {
                let mut row = self.checked_hosts(*worker, host)?;
                row.clones.retain(|clone| clone != host);
                row.clones.insert(0, host.clone());
                row.clones.truncate(CLONES_MAX);
                self.worker_hosts.insert(*worker, row);
            }
            Observation::DetachedReads(worker, points) => {
                self.present_worker(*worker)?;
                check_count("points", points.len(), BATCH_MAX)?;
                self.detached_reads.remove(worker);
                if !points.is_empty() {
                    self.detached_reads.insert(*worker, points.clone());
                }
            }
            Observation::Restored(item, machines, scope) => {
                check_batch("machines", machines)?;
                for machine in machines {
                    self.note_restored(*machine, *item, scope);
                }
            }
            Observation::RestoredGone(machines) => {
                check_batch("machines", machines)?;
                for machine in machines {
                    let source = self.restored.remove(machine).and_then(|row| self.items.get(&row.from));
                    if let Some(vault) = source.map(|item| item.spec.vault) {
                        self.catalogue_falls_behind(vault);
                    }
                }
            }
        }
        Ok(Reply::Done)
    }

    /// Checks a worker and a host that it reports, and returns the worker's row.
    fn checked_hosts(&self, worker: WorkerId, host: &HostIdentity) -> Result<WorkerObservations, Refusal> {
        self.present_worker(worker)?;
        for text in [&host.name, &host.machine_id, &host.boot_id] {
            check_line("host", text)?;
        }
        Ok(self.worker_hosts.get(&worker).cloned().unwrap_or_default())
    }

    fn note_restored(&mut self, machine: MachineId, from: ItemId, scope: &Scope) {
        let at = self.clock.now;
        let displaced = self.foreign_items_of(machine, scope);
        self.restored.insert(machine, RestoredVm { from, at, displaced });
        if self.restored.len() as u64 > ITEMS_MAX
            && let Some((_, oldest)) = self.restored.iter().map(|(id, row)| (row.at, *id)).min()
        {
            self.restored.remove(&oldest);
        }
        if let Some(vault) = self.items.get(&from).map(|row| row.spec.vault) {
            self.catalogue_falls_behind(vault);
        }
    }
}
