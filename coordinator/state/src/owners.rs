//! Follows a VM or its disks from one item to the next, when they get another vault, other labels or another policy.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::Refusal;
use tresor_vocabulary::ids::{ItemId, PolicyId, VaultId};

use crate::State;
use crate::command::{ItemSpec, MachineSpec};
use crate::differences::{differences, pairs};
use crate::machines::VmLocator;
use crate::rows::Job;
use crate::tagged::Tagged;
use crate::work::CopyPurpose;

/// What an item gets with the entry that ends its move. So no backup in the new vault has the former owner's labels or copies.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MoveSettings {
    /// `None`: the labels stay.
    pub labels: Option<BTreeMap<String, String>>,
    pub changes_policy: bool,
    pub policy: Option<PolicyId>,
}

impl MoveSettings {
    /// An item's spec after its move.
    pub fn apply(&self, spec: &ItemSpec, vault: VaultId) -> ItemSpec {
        ItemSpec {
            vault,
            labels: self.labels.clone().unwrap_or_else(|| spec.labels.clone()),
            policy: if self.changes_policy { self.policy } else { spec.policy },
            ..spec.clone()
        }
    }
}

/// Identifies a disk in any spelling of its path. Only its host could resolve symbolic links.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DiskKey {
    path: [u8; 16],
    host: [u8; 8],
}

impl DiskKey {
    /// An empty host stands for any worker with the item's labels.
    pub(crate) fn new(host: &str, path: &str) -> Self {
        let mut names = Vec::new();
        for name in path.split('/') {
            match name {
                "" | "." => {}
                ".." => drop(names.pop()),
                name => names.push(name),
            }
        }
        Self {
            path: short_hash(&names.join("/")),
            host: short_hash(host),
        }
    }
}

fn short_hash<const N: usize>(text: &str) -> [u8; N] {
    let hash = blake3::hash(text.as_bytes());
    *hash.as_bytes().first_chunk().expect("a hash has 32 bytes")
}

impl State {
    /// The settings of an item's latest move, until that ends.
    pub fn settings_of_move(&self, item: ItemId) -> MoveSettings {
        self.move_settings
            .get(&item)
            .map(|row| row.0.clone())
            .unwrap_or_default()
    }

    pub(crate) fn check_move_settings(&self, settings: &MoveSettings) -> Result<(), Refusal> {
        if let Some(labels) = &settings.labels {
            tresor_coordinator_base::texts::check_labels("labels", labels)?;
        }
        settings
            .policy
            .iter()
            .try_for_each(|policy| self.policies.known("policy", policy).map(drop))
    }

    pub(crate) fn set_move_settings(&mut self, item: ItemId, settings: &MoveSettings) {
        self.move_settings.remove(&item);
        if *settings != MoveSettings::default() {
            self.move_settings.insert(item, Tagged(settings.clone()));
        }
    }

    /// Forgets the settings of ended moves that name a policy. Refuses if such a move is still open.
    pub(crate) fn release_moves_policy(&mut self, policy: PolicyId, name: &str) -> Result<(), Refusal> {
        let naming = self.move_settings.iter().filter(|(_, row)| row.policy == Some(policy));
        let items = Vec::from_iter(naming.map(|(item, _)| *item));
        let is_open_move = |job: &Job| {
            let moved = job
                .spec
                .work
                .backup_copy()
                .filter(|copy| copy.purpose == CopyPurpose::Move);
            !job.state.is_final() && moved.is_some_and(|copy| items.contains(&copy.source))
        };
        if let Some((job, _)) = self.jobs.iter().find(|(_, job)| is_open_move(job)) {
            return Err(Refusal::held(format!("job {job} moves an item to policy {name}")));
        }
        for item in items {
            self.move_settings.remove(&item);
        }
        Ok(())
    }

    pub(crate) fn describe_move_settings(&self, item: Option<ItemId>, settings: &MoveSettings) -> String {
        let Some(old) = item.and_then(|item| self.items.get(&item)).map(|row| &row.spec) else {
            return String::new();
        };
        let values = |spec: &ItemSpec| {
            let policy = spec.policy.and_then(|policy| self.policies.get(&policy));
            let policy = policy.map(|row| row.spec.name.clone()).unwrap_or_default();
            vec![("labels", pairs(&spec.labels)), ("policy", policy)]
        };
        differences(values(old), values(&settings.apply(old, old.vault)))
    }

    /// ◆ An item without a host may read this path on any host. Else a worker label would get around the two-person rule.
    fn items_of_disk(&self, host: &str, path: &str) -> impl Iterator<Item = ItemId> + use<'_> {
        let (own, unbound) = (DiskKey::new(host, path), DiskKey::new("", path));
        let keys = match host.is_empty() {
            true => vec![(
                DiskKey { host: [0; 8], ..own },
                DiskKey {
                    host: [u8::MAX; 8],
                    ..own
                },
            )],
            false => vec![(own, own), (unbound, unbound)],
        };
        let rows = keys.into_iter().flat_map(|(first, last)| {
            let rows = (first, ItemId([0; 16]))..=(last, ItemId([u8::MAX; 16]));
            self.views.disk_items.range(rows)
        });
        rows.map(|(_, item)| *item)
    }

    /// The items of the same VM, or with one of the same disks, in any vault. Copy items do not count.
    pub(crate) fn items_of_same_source(&self, spec: &ItemSpec, machine: Option<&MachineSpec>) -> Vec<ItemId> {
        let is_same_vm = |item: &ItemId| {
            let at = self.machines.get(item).map(|row| &row.spec.at);
            at == machine.map(|machine| &machine.at)
                && self.items.get(item).is_some_and(|row| row.spec.host == spec.host)
        };
        let mut items: Vec<ItemId> = match machine.map(|machine| &machine.at) {
            None => spec
                .disks
                .iter()
                .flat_map(|disk| self.items_of_disk(&spec.host, &disk.path))
                .collect(),
            Some(VmLocator::Qmp(_)) => self.machines.iter().map(|(item, _)| *item).filter(is_same_vm).collect(),
            // An offer names only its item.
            Some(VmLocator::Offered) => self.items_named(&spec.name).filter(is_same_vm).collect(),
            Some(at) => at
                .id()
                .into_iter()
                .flat_map(|uuid| self.items_of_machine(uuid))
                .collect(),
        };
        items.retain(|item| !self.copy_links.contains(item));
        items
    }

    /// The unprotected item that has protected the same VM or disks last, unless that is `own`.
    ///
    /// ◆ Without this, one operator could unprotect a VM, and protect it as another item without its history, copies and locks.
    pub fn protection_elsewhere(
        &self,
        own: Option<ItemId>,
        spec: &ItemSpec,
        machine: Option<&MachineSpec>,
    ) -> Option<ItemId> {
        let newest = |item: ItemId| Some((self.points.get(&self.points_of(item).next()?)?.time, item));
        let (_, last) = self
            .items_of_same_source(spec, machine)
            .into_iter()
            .filter_map(newest)
            .max()?;
        let row = self.items.get(&last)?;
        (!row.protected && own != Some(last)).then_some(last)
    }

    /// Another item that protects the same VM or disks now.
    pub fn parallel_protection(
        &self,
        own: Option<ItemId>,
        spec: &ItemSpec,
        machine: Option<&MachineSpec>,
    ) -> Option<ItemId> {
        let is_parallel = |item: &ItemId| own != Some(*item) && self.items.get(item).is_some_and(|row| row.protected);
        self.items_of_same_source(spec, machine).into_iter().find(is_parallel)
    }

    /// The other item that would be left to protect the same VM or disks, if this one were unprotected.
    pub(crate) fn successor_of(&self, item: ItemId) -> Option<&ItemSpec> {
        let row = self.items.get(&item).filter(|row| row.protected)?;
        self.points_of(item).next()?;
        let machine = self.machines.get(&item).map(|row| &row.spec);
        let other = self.parallel_protection(Some(item), &row.spec, machine)?;
        Some(&self.items.get(&other)?.spec)
    }
}
