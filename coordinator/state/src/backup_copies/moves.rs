//! Moves an item with its points into another vault.
//!
//! One job copies and verifies the points, one in each attempt. Backups go on in the old vault meanwhile.
//! ◆ The entry that commits the last copy also switches the item, and soft-deletes the originals. Nothing is removed before that.

use tresor_coordinator_base::reply::Refusal;
use tresor_vocabulary::ids::{ItemId, PointId, VaultId};

use super::{CopyLink, CopyRole};
use crate::State;
use crate::command::ItemSpec;
use crate::machines::Machine;
use crate::rows::Item;
use crate::work::{BackupCopyJob, CopyPurpose, Grant};

impl State {
    /// The oldest point that a move has yet to copy. Damaged points and branch points stay where they are.
    #[doc(hidden)]
    pub fn next_to_move(&self, source: ItemId, target: ItemId) -> Option<PointId> {
        self.left_to_move(source, target).next()
    }

    fn left_to_move(&self, source: ItemId, target: ItemId) -> impl Iterator<Item = PointId> {
        let is_movable = move |id: &PointId| self.is_current(*id) && self.points.get(id).is_some_and(|row| !row.harmed);
        self.points_of(source)
            .rev()
            .filter(is_movable)
            .filter(move |id| self.verified_copy(*id, target).is_none())
    }

    /// ◆ The copies that an attempt of a move reads again, because an earlier command's read is no proof.
    ///
    /// The last attempt does that, because its commit gives the originals up. So does the first of a job: a removal can make any attempt the last.
    pub(crate) fn copies_to_read(&self, job: &BackupCopyJob, grant: &Grant<'_>) -> Vec<PointId> {
        if job.purpose != CopyPurpose::Move || self.is_move_read_waived(grant.vault_id, job.source) {
            return Vec::new();
        }
        let previous = self
            .jobs
            .get(&grant.session.job)
            .and_then(|row| row.attempts.iter().nth_back(1));
        let is_resumed = previous.is_none_or(|attempt| attempt.failure.is_some());
        let is_last = self.left_to_move(job.source, job.item).all(|point| point == job.point);
        let originals = self
            .points_of(job.source)
            .filter(|point| (is_resumed || is_last) && *point != job.point);
        originals
            .filter_map(|point| self.verified_copy(point, job.item))
            .collect()
    }

    fn verified_copy(&self, origin: PointId, target: ItemId) -> Option<PointId> {
        let copies = self
            .origins
            .range(super::ids::twins(super::ids::copy_point(origin, target, 0)));
        let mut verified = copies
            .filter(|(_, row)| row.point == origin && row.is_verified)
            .map(|(id, _)| *id);
        verified.find(|id| self.is_current(*id) && self.points.get(id).is_some_and(|row| !row.harmed))
    }

    /// Why an item's present copy rule forbids a move. That rule goes on during the move, whatever policy follows it.
    #[doc(hidden)]
    pub fn copies_block_move(&self, item: ItemId, vault: VaultId) -> Option<String> {
        self.copy_rule_of(item).filter(|(rule, _)| rule.vault == vault)?;
        let name = &self.items.get(&item)?.spec.name;
        Some(format!(
            "the backup copies of {name} go into that vault; give the item another policy first"
        ))
    }

    pub(crate) fn check_move(&self, source: ItemId, target: ItemId, vault: VaultId) -> Result<(), Refusal> {
        let item = self.items.known("item", &source)?;
        let name = &item.spec.name;
        self.lasting_vault(item.spec.vault)?;
        if self.source_of(source).is_some() {
            return Err(Refusal::held(format!(
                "this item has only copies of {name}; move {name} itself"
            )));
        }
        let is_member = self
            .sites
            .get(&item.spec.vault)
            .is_some_and(|site| site.record.members.contains_key(&source));
        if let Some(plan) = self.recovery_plan(item.spec.vault).filter(|_| is_member) {
            return Err(Refusal::held(format!(
                "item {name} belongs to recovery plan {}; take it out of the plan first",
                plan.name
            )));
        }
        if let Some(why) = self.copies_block_move(source, vault) {
            return Err(Refusal::held(why));
        }
        if !item.protected {
            return Ok(());
        }
        let machine = self.machines.get(&source);
        machine
            .iter()
            .try_for_each(|row| self.check_machine(target, vault, &row.spec, true))?;
        let moved = self.settings_of_move(source).apply(&item.spec, vault);
        self.check_item(target, &moved, true, machine.is_some())
    }

    /// The end of a move aborts the item's backup. That of a consistency group would fail for its other VMs, too.
    pub(crate) fn check_no_group_backup(&self, source: ItemId, point: PointId) -> Result<(), Refusal> {
        let job = self.open_backup(source).and_then(|id| self.jobs.get(&id));
        let runs = job.is_some_and(|job| job.running().is_some() && job.spec.work.items().len() > 1);
        match runs && self.newest_point(source) == Some(point) {
            true => Err(Refusal::held(
                "a backup of the item's consistency group is running; repeat the command after it",
            )),
            false => Ok(()),
        }
    }

    /// Soft-deletes the copies that an unfinished move has made of a removed point. Else that point would come back.
    pub(crate) fn withdraw_from_move(&mut self, point: PointId) {
        let Some(row) = self.points.get(&point) else { return };
        let copies = self
            .copy_items_of(row.item)
            .filter_map(|target| self.verified_copy(point, target));
        for copy in Vec::from_iter(copies) {
            self.hide_if_free(copy);
        }
    }

    /// Makes `target` the item, and leaves `source` as its remainder. [`Self::check_move`] has passed.
    pub(crate) fn finish_move(&mut self, source: ItemId, target: ItemId, vault: VaultId) {
        let Some(old) = self.items.get(&source).cloned() else {
            return;
        };
        self.move_points(source, target);
        self.change_integrity(vault, |row| _ = row.waived_moves.remove(&source));
        // From now on these points are the originals.
        for id in Vec::from_iter(self.points_of(target)) {
            self.origins.remove(&id);
        }

        // The schedule repeats a backup that the move cancels.
        let last_occurrence = old.last_occurrence.filter(|_| self.open_backup(source).is_none());
        _ = self.leave_job(source);
        // ◆ A backup that commits later would leave the newest point in the old vault.
        if let Some(job) = self.open_backup(source) {
            self.abort(job);
        }
        let (version, old_vault) = (self.clock.applied, old.spec.vault);
        let spec = self.settings_of_move(source).apply(&old.spec, vault);
        let is_relabelled = spec.labels != old.spec.labels;
        self.move_settings.remove(&source);
        // An item whose own source is gone stays a copy item.
        self.set_copy_link(target, self.copy_link(source));
        self.set_item(
            target,
            Item {
                spec,
                version,
                last_occurrence,
                ..old.clone()
            },
        );
        self.move_settings(source, target);

        for id in Vec::from_iter(self.copy_items_of(source)) {
            // A running copy belongs to the old item. The leader queues it again for the new one.
            if let Some(job) = self.open_backup(id) {
                self.abort(job);
            }
            self.set_copy_link(id, self.copy_link(id).map(|link| CopyLink { source: target, ..link }));
            if let Some(item) = self.items.get(&id) {
                self.publish_protections(item.spec.vault);
            }
        }
        let spec = ItemSpec {
            labels: old.spec.labels,
            ..ItemSpec::named(old.spec.name, old_vault)
        };
        self.set_item(source, Item::new(spec, version, old.since));
        self.set_copy_link(
            source,
            Some(CopyLink {
                source: target,
                role: CopyRole::MoveRemainder,
            }),
        );
        if is_relabelled {
            self.update_copy_items(target);
        }
        self.publish_protections(old_vault);
        self.publish_protections(vault);
    }

    /// Gives each copy the hold and the keep-until date that its original has by now, and soft-deletes the original.
    fn move_points(&mut self, source: ItemId, target: ItemId) {
        for id in Vec::from_iter(self.points_of(source)) {
            let (Some(copy), Some(original)) = (self.verified_copy(id, target), self.points.get(&id).cloned()) else {
                continue;
            };
            self.change_point(copy, |row| {
                row.held = original.held.or(row.held.take());
                row.keep_until = row.keep_until.max(original.keep_until);
            });
            if let Some(owner) = self.hold_owners.get(&id).cloned() {
                self.hold_owners.insert(copy, owner);
            }
            // A point that was removed during the move must not come back.
            self.hide_if_free(if original.hidden.is_some() { copy } else { id });
        }
    }

    fn move_settings(&mut self, source: ItemId, target: ItemId) {
        let location = self.locations.get(&source).cloned();
        let vm_moves = self.vm_moves.get(&source).cloned();
        let managed = self.managed.get(&source).cloned();
        let excluded = self.excluded_disks(source).to_vec();
        // The dirty bitmaps belong to the old item, so the next backup reads all disks.
        let machine = self.machines.get(&source).map(|row| Machine {
            distrusted: row.distrusted,
            ..Machine::new(&row.spec)
        });
        self.put_machine(source, None);
        self.put_machine(target, machine);
        self.set_excluded_disks(target, &excluded);
        if let Some(location) = location {
            self.locations.insert(target, location);
        }
        if let Some(managed) = managed {
            self.managed.insert(target, managed);
        }
        if let Some(vm_moves) = vm_moves {
            self.vm_moves.insert(target, vm_moves);
        }
        // A suspect mark has come with the copies, and names the copy of the clean point.
        if self.suspect(source).is_none() {
            self.signals.rename(&source, target);
        }
        self.hosts.rename(&source, target);
        self.item_drills.rename(&source, target);
        self.source_changes.rename(&source, target);
        self.pending_copies.rename(&source, target);
    }
}
