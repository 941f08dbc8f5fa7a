//! Follows a VM or its disks from one item to the next, when they get another vault, other labels or another policy.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::Refusal;
use tresor_vocabulary::ids::{ItemId, PolicyId, VaultId};

use crate::State;
use crate::command::{ItemSpec, MachineSpec};
use crate::differences::{differences, pairs};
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

/// Whether two paths differ only in their spelling. Only their host could resolve symbolic links.
fn is_same_path(one: &str, other: &str) -> bool {
    fn names(path: &str) -> Vec<&str> {
        let mut names = Vec::new();
        for name in path.split('/') {
            match name {
                "" | "." => {}
                ".." => drop(names.pop()),
                name => names.push(name),
            }
        }
        names
    }
    one == other || names(one) == names(other)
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

    /// The items of the same VM, or with one of the same disks, in any vault. Copy items do not count.
    pub(crate) fn items_of_same_source(&self, spec: &ItemSpec, machine: Option<&MachineSpec>) -> Vec<ItemId> {
        let mut items = match machine.and_then(|machine| machine.at.id()) {
            Some(uuid) => Vec::from_iter(self.items_of_machine(uuid)),
            None => {
                let has_disk = |other: &ItemSpec| {
                    let is_shared = |path: &str| spec.disks.iter().any(|disk| is_same_path(&disk.path, path));
                    other.host == spec.host && other.disks.iter().any(|disk| is_shared(&disk.path))
                };
                let is_same = |id: &ItemId, other: &ItemSpec| {
                    let known = machine.and_then(|machine| Some((machine, self.machines.get(id)?)));
                    has_disk(other) || known.is_some_and(|(machine, known)| known.spec.at == machine.at)
                };
                let same = self.items.iter().filter(|(id, row)| is_same(id, &row.spec));
                same.map(|(id, _)| *id).collect()
            }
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
