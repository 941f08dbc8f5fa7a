//! Items: protected VMs or sets of disks.

use std::collections::BTreeSet;

use tresor_coordinator_base::Time;
use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::{check_label, check_labels, check_line, check_path};
use tresor_vocabulary::ids::{ItemId, VaultId};
use tresor_vocabulary::values::Retirement;

use super::command::{ItemSpec, MachineSpec};
use super::indexes::Change;
use super::machines::Machine;
use super::rows::Item;
use super::{ITEMS_MAX, State};
use crate::backup_copies::CopyRole;
use crate::command::DiskSpec;

const DISKS_MAX: usize = 128;

impl State {
    fn check_policy_of(&self, spec: &ItemSpec) -> Result<(), Refusal> {
        match &spec.policy {
            Some(policy) => self.policies.known("policy", policy).map(drop),
            None => Ok(()),
        }
    }

    /// Finds an unprotected item of that name and vault. Among several (from other clusters), picks the one with the newest point.
    /// A VM's identity overrides the name: a renamed VM matches, and a different VM with the same name does not.
    #[doc(hidden)]
    pub fn former_item(&self, name: &str, vault: VaultId, machine: Option<&MachineSpec>) -> Option<ItemId> {
        let is_former = |id: &ItemId| {
            let item = self.items.get(id);
            item.is_some_and(|item| item.spec.vault == vault && !item.protected) && !self.copy_links.contains(id)
        };
        let newest = |id: &ItemId| {
            let newest = self.points_of(*id).next();
            newest.and_then(|point| self.points.get(&point)).map(|point| point.time)
        };
        let uuid = machine.and_then(|machine| machine.at.id());
        let same = uuid.into_iter().flat_map(|uuid| self.items_of_machine(uuid));
        if let Some(same) = same.filter(is_former).max_by_key(newest) {
            return Some(same);
        }
        let is_another = |id: &ItemId| match (machine, self.machines.get(id)) {
            (Some(machine), Some(known)) => known.spec.at != machine.at,
            _ => false,
        };
        let named = self.items_named(name).filter(is_former);
        named.filter(|id| !is_another(id)).max_by_key(newest)
    }

    pub(super) fn check_item(&self, id: ItemId, spec: &ItemSpec, also: bool, is_machine: bool) -> Result<(), Refusal> {
        check_label("name", &spec.name)?;
        self.lasting_vault(spec.vault)?;
        self.check_policy_of(spec)?;
        // A VM needs no disks here, because its worker discovers them.
        if spec.disks.is_empty() && !is_machine || spec.disks.len() > DISKS_MAX {
            return Err(Refusal::invalid("disks", format!("must name 1 to {DISKS_MAX} disks")));
        }
        let mut names = BTreeSet::new();
        for disk in &spec.disks {
            check_label("disks.name", &disk.name)?;
            check_path("disks.path", &disk.path)?;
            check_line("disks.format", &disk.format)?;
            if !names.insert(&disk.name) {
                return Err(Refusal::invalid("disks.name", format!("{} appears twice", disk.name)));
            }
        }
        check_line("host", &spec.host)?;
        check_labels("labels", &spec.labels)?;
        check_labels("worker_labels", &spec.worker_labels)?;
        for other in self.items_named(&spec.name).filter(|other| *other != id) {
            let Some(other) = self.items.get(&other).filter(|other| other.protected) else {
                continue;
            };
            if other.spec.vault == spec.vault || !also {
                let holder = self.vaults.get(&other.spec.vault);
                let beside = format!(" in vault {}", holder.map_or("?", |vault| &vault.spec.name));
                return Err(Refusal::exists_beside("item", &spec.name, beside));
            }
        }
        Ok(())
    }

    /// When an item last got other disks or another VM. Its older points are of the former source.
    pub fn source_changed_at(&self, id: ItemId) -> Option<Time> {
        self.source_changes.get(&id).copied()
    }

    /// Compares an item's next source with its present one. Only sources of the same kind are comparable.
    pub(super) fn note_source(&mut self, id: ItemId, spec: &ItemSpec, machine: Option<&MachineSpec>) {
        let Some(item) = self.items.get(&id) else { return };
        let is_other = match (self.machines.get(&id), machine) {
            (Some(before), Some(after)) => before.spec.at != after.at,
            // An adopted item names no disks.
            (None, None) => {
                let had = |disk: &DiskSpec| item.spec.disks.iter().any(|known| known.path == disk.path);
                !item.spec.disks.is_empty() && (item.spec.host != spec.host || !spec.disks.iter().all(had))
            }
            (Some(_), None) | (None, Some(_)) => false,
        };
        if is_other {
            self.note_other_source(id);
        }
    }

    pub(super) fn note_other_source(&mut self, id: ItemId) {
        if self.tracks_protections() && self.newest_point(id).is_some() {
            self.source_changes.insert(id, self.clock.now);
        }
    }

    pub(super) fn protect(
        &mut self,
        index: u64,
        id: ItemId,
        spec: &ItemSpec,
        also: bool,
        machine: Option<&MachineSpec>,
    ) -> Result<Reply, Refusal> {
        self.check_item(id, spec, also, machine.is_some())?;
        if self.items.contains(&id) {
            return Err(Refusal::exists("item", id));
        }
        // A VM that was protected in this vault before reuses its item, and so keeps its points and its next parent.
        let before = self.former_item(&spec.name, spec.vault, machine);
        if before.is_none() {
            Refusal::check_room("items", self.items.len(), ITEMS_MAX)?;
        }
        let (id, now) = (before.unwrap_or(id), self.clock.now);
        self.note_source(id, spec, machine);
        let known = self.items.get(&id).cloned();
        let mut item = known.unwrap_or_else(|| Item::new(spec.clone(), index, now));
        let disks = std::mem::replace(&mut item.spec, spec.clone()).disks;
        if machine.is_some() && spec.disks.is_empty() {
            // Keep the disks: their paths match the VM's disks with points from before the item was a VM.
            item.spec.disks = disks;
        }
        item.version = index;
        item.protected = true;
        item.since = now;
        self.set_item(id, item);
        self.put_machine(id, machine.map(Machine::new));
        self.exclusions.remove(&id);
        self.managed.remove(&id);
        self.catalogue_falls_behind(spec.vault);
        Ok(Reply::Item(id))
    }

    pub(super) fn update_item(
        &mut self,
        index: u64,
        id: ItemId,
        version: u64,
        spec: &ItemSpec,
        is_machine: bool,
    ) -> Result<Reply, Refusal> {
        let before = self.items.known("item", &id)?.clone();
        let name = &before.spec.name;
        if version != 0 && version != before.version {
            let why = format!("somebody else has changed item {name}; look at it again");
            return Err(Refusal::fenced(why));
        }
        if spec.vault != before.spec.vault {
            let rule = "an item stays in its vault; protect the machine in the other vault, then unprotect this item";
            return Err(Refusal::invalid("vault", rule));
        }
        if before.protected {
            // A new name must be unique, as when protecting. An unchanged duplicate name was already accepted.
            let is_machine = is_machine || self.machines.contains(&id);
            self.check_item(id, spec, spec.name == before.spec.name, is_machine)?;
        } else {
            // The item's points still expire by its policy, so users must be able to change or remove that.
            let mut policy_only = before.spec.clone();
            policy_only.policy = spec.policy;
            if policy_only != *spec {
                let why = format!("item {name} is not protected, so you can only change its policy");
                return Err(Refusal::held(why));
            }
            if self.copying_policy(id).is_some()
                || self.copy_link(id).is_some_and(|link| link.role == CopyRole::MoveTarget)
            {
                return Err(Refusal::held(format!(
                    "these copies follow the policy of item {name} itself"
                )));
            }
            self.check_policy_of(spec)?;
        }
        if !is_machine && !self.machines.contains(&id) {
            self.note_source(id, spec, None);
        }
        let mut item = before.clone();
        if spec.policy != before.spec.policy {
            item.since = self.clock.now;
        }
        item.spec = spec.clone();
        item.version = index;
        self.set_item(id, item);
        self.catalogue_falls_behind(spec.vault);
        Ok(Reply::Done)
    }

    pub(super) fn unprotect(&mut self, id: ItemId) -> Result<Reply, Refusal> {
        let before = self.items.known("item", &id)?.clone();
        if !before.protected && self.retired(id).is_none() {
            return Err(Refusal::held(format!("item {} is not protected", before.spec.name)));
        }
        self.leave_job(id)?;
        // The policy stays: its retention goes on for the points that are there.
        let mut item = before.clone();
        item.protected = false;
        self.set_item(id, item);
        self.managed.remove(&id);
        if let Some(machine) = self.machines.get(&id).and_then(|row| row.spec.at.id()) {
            self.decline(machine, id, before.spec.vault);
        }
        self.catalogue_falls_behind(before.spec.vault);
        self.drop_item_if_empty(id);
        Ok(Reply::Done)
    }

    /// Removes an item that is unprotected and has no points. That of a shelved machine stays, because it resumes later.
    pub(super) fn drop_item_if_empty(&mut self, id: ItemId) {
        let empty = self.items.get(&id).is_some_and(|item| !item.protected)
            && self.points_of(id).next().is_none()
            && self.retired(id) != Some(Retirement::Shelved)
            && self.open_backup(id).is_none();
        if empty {
            self.remove_item(id);
        }
    }

    /// Removes an item without points, and all of its rows.
    pub(super) fn remove_item(&mut self, id: ItemId) {
        if let Some(item) = self.items.remove(&id) {
            self.views.note_item(Change::Goes, id, &item);
            self.put_machine(id, None);
            self.hosts.remove(&id);
            self.item_drills.remove(&id);
            self.signals.remove(&id);
            self.source_changes.remove(&id);
            self.pending_copies.remove(&id);
            self.set_copy_link(id, None);
        }
    }
}
