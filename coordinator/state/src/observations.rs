//! Facts that the leader learns from workers, and on which safety decisions rest.
//!
//! ◆ They are in the log, because the worker that reported one may be offline when the next leader needs it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tresor_vocabulary::ids::{ItemId, MachineId, PointId, WorkerId};

use super::entry::Time;
use super::locations::LocationChange;
use super::reply::{Refusal, Reply};
use super::texts::{BATCH_MAX, check_batch, check_count, check_line};
use super::{ITEMS_MAX, State};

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
    /// The machines that a provider has created from a point of an item.
    Restored(ItemId, Vec<MachineId>),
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

    pub(super) fn record(&mut self, observation: &Observation) -> Result<Reply, Refusal> {
        match observation {
            Observation::Locations(changes) => return self.note_locations(changes),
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
            Observation::Restored(item, machines) => {
                check_batch("machines", machines)?;
                for machine in machines {
                    self.note_restored(*machine, *item);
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

    fn note_restored(&mut self, machine: MachineId, from: ItemId) {
        let at = self.clock.now;
        self.restored.insert(machine, RestoredVm { from, at });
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
