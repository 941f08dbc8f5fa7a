//! Finds the reported VMs by name. A configuration may name every VM, so the first search builds an index.

use std::collections::{HashMap, HashSet};
use std::sync::OnceLock;

use tresor_coordinator_leader::presence::Presence;
use tresor_coordinator_leader::providers::PROVIDER_KEY;
use tresor_coordinator_state::command::MachineSpec;
use tresor_vocabulary::ids::{MachineId, WorkerId};

pub(crate) struct VmNames<'p> {
    pub presence: &'p Presence,
    of_libvirt: OnceLock<HashMap<&'p str, Vec<(MachineId, WorkerId)>>>,
    of_providers: OnceLock<HashMap<&'p str, ListedVms<'p>>>,
}

/// The listing of one provider.
#[derive(Default)]
pub(crate) struct ListedVms<'p> {
    pub ids: HashSet<&'p str>,
    pub by_name: HashMap<&'p str, Vec<&'p MachineSpec>>,
}

impl<'p> VmNames<'p> {
    pub(crate) fn new(presence: &'p Presence) -> Self {
        Self {
            presence,
            of_libvirt: OnceLock::new(),
            of_providers: OnceLock::new(),
        }
    }

    pub(crate) fn of_libvirt(&self, name: &str) -> &[(MachineId, WorkerId)] {
        let index = self.of_libvirt.get_or_init(|| {
            let mut index: HashMap<&str, Vec<_>> = HashMap::new();
            for (machine, worker, seen) in self.presence.machines().all() {
                if !seen.metadata.contains_key(PROVIDER_KEY) {
                    index.entry(&seen.name).or_default().push((machine, worker));
                }
                let managed = self.presence.machines().managed(machine);
                if let Some(managed) = managed.filter(|managed| managed.spec.at.is_qemu()) {
                    index.entry(&managed.seen.name).or_default().push((machine, worker));
                }
            }
            index
        });
        index.get(name).map_or(&[], Vec::as_slice)
    }

    /// `None` if the provider has listed no VM.
    pub(crate) fn of_provider(&self, provider: &str) -> Option<&ListedVms<'p>> {
        let index = self.of_providers.get_or_init(|| {
            let mut index: HashMap<&str, ListedVms<'p>> = HashMap::new();
            let machines = self.presence.machines();
            let plain = machines
                .listings
                .iter()
                .flat_map(|(provider, (_, listing))| listing.values().map(move |(spec, seen)| (provider, spec, seen)));
            let managed = machines.managers.values().flat_map(|listing| listing.machines());
            let managed = managed.map(|(_, machine)| (&machine.provider, &machine.spec, &machine.seen));
            for (provider, spec, seen) in plain.chain(managed) {
                let listed = index.entry(provider).or_default();
                listed.by_name.entry(&seen.name).or_default().push(spec);
                listed
                    .ids
                    .extend(spec.at.provider().into_iter().flat_map(|(_, id)| id.split(',')));
            }
            index
        });
        index.get(provider)
    }
}
