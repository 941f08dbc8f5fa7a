//! The machines of managers, such as the servers and volumes of OpenStack. Only the leader keeps these listings, in memory.
//!
//! A manager says what exists, who owns it, and what it is doing. The worker on a VM's host still reads its disks.
//! `changes` puts into the log what must outlast this leader, and `tags` follows the policies that owners choose.

mod changes;
pub mod tags;

use std::collections::BTreeMap;
use std::sync::Arc;

use tresor_coordinator_state::State;
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::machines::MachineSpec;
use tresor_vocabulary::exclusion::DiskPattern;
use tresor_vocabulary::ids::{ItemId, MachineId, WorkerId};
use tresor_vocabulary::manager::ExpectedDisk;
use tresor_vocabulary::values::Retirement;

use crate::inventory::ReportedVm;
use crate::presence::Presence;

pub use changes::due;

/// A listing without news for this long is outdated, in milliseconds. An idle provider reports twice a minute.
const OUTDATED_MS: u64 = 120_000;
/// The most machines of one manager, which is twice the limit of items.
const MACHINES_MAX: usize = 200_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManagedMachine {
    pub provider: String,
    /// The provider's id of the machine.
    pub id: String,
    /// Its default settings.
    pub spec: MachineSpec,
    pub seen: ReportedVm,
    /// Set if it is deleted or shelved.
    pub absence: Option<Retirement>,
    pub host: String,
    pub owner: String,
    /// The name of the policy that its owner has chosen; empty: none.
    pub tag: String,
    /// Why no backup may run now; empty if one may.
    pub busy: String,
    pub expected: Vec<ExpectedDisk>,
    pub excluded: Vec<DiskPattern>,
}

impl ManagedMachine {
    pub fn is_deleted(&self) -> bool {
        self.absence == Some(Retirement::Deleted)
    }
}

/// ◆ The worker on a host that a manager names. A worker reports its host's name itself, but cannot take another worker's name.
pub fn worker_on(state: &State, host: &str) -> Option<WorkerId> {
    let short = host.split_once('.').map(|(short, _)| short);
    state.worker_named(host).or_else(|| state.worker_named(short?))
}

type Machines = BTreeMap<MachineId, Arc<ManagedMachine>>;

/// One answer of a provider.
#[derive(Debug, Default)]
pub struct ListingPage {
    /// It begins a list of all machines.
    pub is_first: bool,
    pub has_more: bool,
    pub machines: Vec<ManagedMachine>,
    pub unlisted: Vec<String>,
    pub error: String,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct ManagerListing {
    pub lister: Option<WorkerId>,
    machines: Arc<Machines>,
    /// The first pages of a new list. The old list stays until the last page has arrived.
    incoming: Option<Arc<Machines>>,
    /// Changes apply only to the list that this worker has sent.
    sender: Option<WorkerId>,
    /// When the list was last complete, by the cluster's clock. `None` while it is not.
    current_at: Option<Time>,
    heard_ms: u64,
    /// Why the list is outdated.
    pub error: String,
}

impl ManagerListing {
    /// Returns `false` if the page has changes for a list that this leader lacks.
    pub fn note(&mut self, state: &State, worker: WorkerId, page: ListingPage, (now, now_ms): (Time, u64)) -> bool {
        (self.lister, self.heard_ms, self.error) = (Some(worker), now_ms, page.error);
        if !self.error.is_empty() {
            self.current_at = None;
            return true;
        }
        if page.is_first {
            (self.incoming, self.sender, self.current_at) = (Some(Arc::default()), Some(worker), None);
        }
        if self.sender != Some(worker) {
            return false;
        }
        let machines = self.incoming.as_mut().unwrap_or(&mut self.machines);
        // A deleted machine stays until the log has retired its items.
        let is_awaited = |id: MachineId| {
            let mut items = state.items_of_machine(id);
            items.any(|item| is_active(state, item) && state.retired(item) != Some(Retirement::Deleted))
        };
        let unlisted = std::collections::BTreeSet::from_iter(&page.unlisted);
        let is_over = |id: &MachineId, machine: &ManagedMachine| {
            unlisted.contains(&machine.id) || machine.is_deleted() && !is_awaited(*id)
        };
        if machines.iter().any(|(id, machine)| is_over(id, machine)) {
            Arc::make_mut(machines).retain(|id, machine| !is_over(id, machine));
        }
        for machine in page.machines {
            if let Some(id) = machine.spec.at.id()
                && (machines.len() < MACHINES_MAX || machines.contains_key(&id))
            {
                Arc::make_mut(machines).insert(id, Arc::new(machine));
            }
        }
        if !page.has_more {
            self.machines = self.incoming.take().unwrap_or_else(|| Arc::clone(&self.machines));
            self.current_at = Some(now);
        }
        true
    }

    pub(crate) fn has_expired(&self, now_ms: u64) -> bool {
        self.error.is_empty() && now_ms.saturating_sub(self.heard_ms) > OUTDATED_MS
    }

    pub(crate) fn expire(&mut self) {
        self.current_at = None;
        self.error = String::from("no worker has listed its machines for two minutes");
    }

    pub fn is_current(&self) -> bool {
        self.current_at.is_some()
    }

    /// The machines that exist.
    pub fn machines(&self) -> impl Iterator<Item = (MachineId, &ManagedMachine)> {
        let all = self.machines.iter().map(|(id, machine)| (*id, &**machine));
        all.filter(|(_, machine)| !machine.is_deleted())
    }

    pub fn get(&self, machine: MachineId) -> Option<&ManagedMachine> {
        self.machines.get(&machine).map(|machine| &**machine)
    }

    /// The provider's ids of the machines that have active items, and that the list lacks.
    pub fn missing(&self, state: &State, provider: &str) -> Vec<String> {
        let is_complete = self.is_current();
        let missing = state.machines().iter().filter_map(|(item, row)| {
            let is_wanted = is_active(state, *item) && state.retired(*item) != Some(Retirement::Deleted);
            let joined = state.managed(*item).map(|row| (&*row.provider, &*row.machine));
            let (of, id) = joined.or(row.spec.at.provider())?;
            (is_complete && is_wanted && of == provider && self.get(row.spec.at.id()?).is_none()).then(|| id.to_owned())
        });
        missing.collect()
    }
}

/// Whether an item has backups, or gets them again without a user.
fn is_active(state: &State, item: ItemId) -> bool {
    let row = state.items().get(&item);
    row.is_some_and(|row| (row.protected || state.retired(item).is_some()) && !state.is_standby(row.spec.vault))
}

/// The provider that speaks for an item's machine, and its id of that machine.
pub fn manager_of<'a>(state: &'a State, presence: &'a Presence, item: ItemId) -> Option<(&'a str, &'a str)> {
    let listed = || presence.machines().managed(state.machines().get(&item)?.spec.at.id()?);
    let joined = state.managed(item).map(|row| (&*row.provider, &*row.machine));
    joined.or_else(|| listed().map(|machine| (&*machine.provider, &*machine.id)))
}

/// ◆ Why a backup of an item must wait, or end at once. An outdated listing holds up no backup.
pub fn why_busy<'a>(state: &'a State, presence: &'a Presence, item: ItemId) -> Option<&'a str> {
    if presence.machines().managers.is_empty() {
        return None;
    }
    let (provider, _) = manager_of(state, presence, item)?;
    let listing = presence.machines().managers.get(provider)?;
    let machine = listing.get(state.machines().get(&item)?.spec.at.id()?)?;
    Some(machine.busy.as_str()).filter(|why| !why.is_empty() && listing.is_current())
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
