//! Adds, moves, deletes and removes vaults, and tracks their damaged points.

use std::collections::BTreeSet;

use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::{
    BATCH_MAX, LONG_LINE_MAX, check_batch, check_blob, check_line, check_long_line, check_name,
};
use tresor_vocabulary::ids::{JobId, PointId, VaultId};
use tresor_vocabulary::rule::{Rule, holds};

use super::command::{JobSpec, VaultSpec, Work};
use super::divisions::Batch;
use super::entry::Actor;
use super::indexes::Change::{Comes, Goes};
use super::rows::{Job, JobState, Vault, VaultState};
use super::{State, VAULTS_MAX};

impl State {
    /// Adds a vault, and queues the job that creates or claims it. Replies with the job's number.
    pub(super) fn add_vault(&mut self, index: u64, actor: &Actor, spec: &VaultSpec) -> Result<Reply, Refusal> {
        self.enter_vault(index, spec, VaultState::Claiming)?;
        Ok(self.queue(index, actor, &JobSpec::at_once(spec.vault, Work::Claim, self.clock.now)))
    }

    pub(super) fn enter_vault(&mut self, index: u64, spec: &VaultSpec, state: VaultState) -> Result<(), Refusal> {
        check_name(&spec.name)?;
        check_long_line("url", &spec.url, LONG_LINE_MAX)?;
        check_line("region", &spec.region)?;
        check_line("profile", &spec.profile)?;
        check_blob("key", &spec.key)?;
        if self.views.vault_names.contains_key(&spec.name) {
            return Err(Refusal::exists("vault", &spec.name));
        }
        if let Some(other) = self.vaults.get(&spec.vault) {
            return Err(Refusal::exists("vault", &other.spec.name));
        }
        if let Some(other) = self.vault_at(&spec.url) {
            let name = self.vaults.get(&other).map_or("?", |vault| &vault.spec.name);
            let beside = format!(" at {}", spec.url);
            return Err(Refusal::exists_beside("vault", name, beside));
        }
        Refusal::check_room("vaults", self.vaults.len(), VAULTS_MAX)?;
        self.check_room_for_job()?;
        self.clock.vaults = index;
        let now = self.clock.now;
        self.views.vault_names.insert(spec.name.clone(), spec.vault);
        let row = Vault {
            spec: spec.clone(),
            state,
            findings: 0,
            catalogue: None,
            changed: 0,
            verified: None,
            bytes_stored: 0,
            added: now,
        };
        self.vaults.insert(spec.vault, row);
        Ok(())
    }

    /// A standby, or a lasting vault.
    pub(super) fn readable_vault(&self, id: VaultId) -> Result<&Vault, Refusal> {
        match self.is_standby(id) {
            true => self.vaults.known("vault", &id),
            false => self.lasting_vault(id),
        }
    }

    /// A vault that this cluster may change, and that is not being removed.
    pub(super) fn lasting_vault(&self, id: VaultId) -> Result<&Vault, Refusal> {
        let vault = self.vaults.known("vault", &id)?;
        match vault.state {
            VaultState::Removing => Err(Refusal::held(format!("vault {} is being removed", vault.spec.name))),
            VaultState::Deleting { .. } => {
                let why = format!("the data of vault {} are being deleted", vault.spec.name);
                Err(Refusal::held(why))
            }
            VaultState::Standby => Err(Refusal::held(format!(
                "vault {} is a standby, which only its primary site changes",
                vault.spec.name
            ))),
            VaultState::Claiming | VaultState::Ready(_) => Ok(vault),
        }
    }

    /// A vault whose data may be deleted: it protects nothing, and no job claims it.
    pub(super) fn deletable_vault(&self, id: VaultId) -> Result<&Vault, Refusal> {
        let vault = self.vaults.known("vault", &id)?;
        self.check_protects_nothing(id, vault)?;
        if self.stores.get(&id).is_some_and(|row| !row.is_alone()) {
            let why = format!(
                "vault {} has several stores; take out all but one first",
                vault.spec.name
            );
            return Err(Refusal::held(why));
        }
        if let Some(job) = self.open_upkeep(id, true) {
            let why = format!("job {job} claims vault {}; cancel it, or wait", vault.spec.name);
            return Err(Refusal::held(why));
        }
        match vault.state {
            VaultState::Deleting { .. } => Ok(vault),
            _ => self.lasting_vault(id),
        }
    }

    fn check_protects_nothing(&self, id: VaultId, vault: &Vault) -> Result<(), Refusal> {
        let (name, items) = (&vault.spec.name, self.items_in(id));
        if items > 0 {
            return Err(Refusal::held(format!(
                "vault {name} protects {items} items; unprotect them, or protect them in another vault"
            )));
        }
        // ◆ A VM may be running on the data that such a job reads.
        let reads = |job: &JobId| {
            let row = self.jobs.get(job);
            row.is_some_and(|row| {
                row.spec.vault == id && row.spec.work.is_detached() && row.spec.work.point().is_some()
            })
        };
        if let Some(job) = self.open_jobs().find(reads) {
            return Err(Refusal::held(format!(
                "job {job} reads vault {name}; cancel it, or wait"
            )));
        }
        self.check_no_copies(id, name)?;
        self.check_unruled(&format!("vault {name}"), |rule| rule.vault == id)
    }

    pub fn open_deletion(&self, id: VaultId) -> Option<JobId> {
        let deletes = |job: &Job| job.spec.vault == id && job.spec.work == Work::Delete;
        self.open_jobs().find(|job| self.jobs.get(job).is_some_and(deletes))
    }

    /// Blocks new jobs in a vault and cancels its open ones. Running restores finish, because half a disk is useless.
    /// The deletion is leased when no other job runs.
    pub(super) fn begin_deletion(&mut self, id: VaultId) {
        let is_there = |job: &JobId| self.jobs.get(job).is_some_and(|job| job.spec.vault == id);
        for job in self.open_jobs().filter(is_there).collect::<Vec<_>>() {
            let restores = |job: &Job| job.running().is_some() && job.spec.work.restore().is_some();
            if !self.jobs.get(&job).is_some_and(restores) {
                // Cancelling an open job cannot fail.
                let _ = self.cancel(job);
            }
        }
        self.vaults.change(&id, |vault| {
            if let VaultState::Ready(claim) = vault.state {
                vault.state = VaultState::Deleting { claim, is_empty: false };
            }
        });
        self.drop_cycle(id);
        self.clock.vaults = self.clock.applied;
    }

    /// Records a finished deletion step, and returns whether another follows. The claims and the header are deleted only after the log knows
    /// that all else is gone. So an attempt that finds no header knows whether the job itself deleted it.
    pub(super) fn goes_on_deleting(&mut self, id: VaultId) -> bool {
        let mut goes_on = false;
        self.vaults.change(&id, |vault| {
            if let VaultState::Deleting { is_empty, .. } = &mut vault.state {
                goes_on = !std::mem::replace(is_empty, true);
            }
        });
        goes_on
    }

    pub(super) fn move_vault(&mut self, id: VaultId, url: &str) -> Result<Reply, Refusal> {
        check_long_line("url", url, LONG_LINE_MAX)?;
        self.vaults.known("vault", &id)?;
        if let Some(other) = self.vault_at(url).filter(|other| *other != id) {
            let name = self.vaults.get(&other).map_or("?", |vault| &vault.spec.name);
            return Err(Refusal::exists("vault", name));
        }
        if self.urls_of(id).skip(1).any(|other| other == url) {
            return Err(Refusal::exists("store", url));
        }
        self.vaults.change(&id, |vault| url.clone_into(&mut vault.spec.url));
        if let Some(main) = self.stores.get(&id).map(|row| row.main) {
            self.change_store(id, main, |store| url.clone_into(&mut store.url));
        }
        // This makes workers fetch the new URL.
        self.clock.vaults = self.clock.applied;
        self.catalogue_falls_behind(id);
        Ok(Reply::Done)
    }

    /// Removes a vault from the log, one batch of rows per entry, because it may have millions.
    ///
    /// Its objects stay, so its points are not purged, and a new claim finds them again. Points that were purged earlier stay purged.
    pub(super) fn remove_vault(&mut self, id: VaultId) -> Result<Reply, Refusal> {
        let vault = self.vaults.known("vault", &id)?;
        if vault.state != VaultState::Removing {
            self.check_protects_nothing(id, vault)?;
            let name = &vault.spec.name;
            // Maintenance jobs are cancelled with the vault. Users must cancel their own jobs.
            let waits = |job: &Job| matches!(job.state, JobState::Queued { .. });
            let upkeep = [true, false].map(|claims| self.open_upkeep(id, claims));
            let mut upkeep: Vec<JobId> = upkeep.into_iter().flatten().chain(self.open_deletion(id)).collect();
            upkeep.extend(self.open_parts(id));
            upkeep.extend(self.open_store_jobs(id));
            let check = self
                .open_key_job(id)
                .filter(|(_, job)| job.revision == super::key_slots::CHECK);
            upkeep.extend(check.map(|(job, _)| job));
            upkeep.retain(|job| self.jobs.get(job).is_some_and(waits));
            let periodic = self.sites.get(&id).into_iter().flat_map(|site| site.jobs.values());
            upkeep.extend(periodic.map(|last| last.job).filter(|job| self.is_open(*job)));
            // Queued batches go with their jobs.
            let batches = upkeep.iter().flat_map(|job| self.batches_of(*job));
            let batches =
                batches.filter(|(_, batch)| matches!(batch, Batch::Open(job) if self.jobs.get(job).is_some_and(waits)));
            let others = self.open_jobs_in(id) - (upkeep.len() + batches.count()) as u64;
            if others > 0 {
                return Err(Refusal::held(format!(
                    "{others} jobs wait or run in vault {name}; cancel them, or wait"
                )));
            }
            upkeep.into_iter().for_each(|job| self.abort(job));
            self.keep_former_protections(id);
            self.sites.remove(&id);
            self.site_evidence.remove(&id);
            self.forget_start_plans();
            self.drop_cycle(id);
            self.vaults.change(&id, |vault| vault.state = VaultState::Removing);
            self.clock.vaults = self.clock.applied;
        }
        let dropped = self.drop_rows_of(id, BATCH_MAX);
        if self.items_of(id).next().is_some() {
            return Ok(Reply::Changed(dropped));
        }
        self.forget_protections(id);
        if let Some(vault) = self.vaults.remove(&id) {
            self.views.vault_names.remove(&vault.spec.name);
        }
        self.vault_keys.remove(&id);
        self.locks.remove(&id);
        self.quotas.remove(&id);
        self.storage_classes.remove(&id);
        self.forget_costs(id);
        self.keep_unfinished(id, |_| false);
        self.forget_writer_rows(id);
        Ok(Reply::Done)
    }

    pub(super) fn forget_writer_rows(&mut self, id: VaultId) {
        self.restart_locks(id, None);
        self.examined.remove(&id);
        self.damage.remove(&id);
        self.integrity.remove(&id);
        self.unaccounted.remove(&id);
        self.conditions.remove(&id);
        self.sweeps.remove(&id);
        self.forgotten.retain(|_, row| row.vault != id);
        self.forget_owed(id);
        self.forget_deleted(id);
        self.stores.remove(&id);
        self.clock.vaults = self.clock.applied;
    }

    /// Drops at most `max` items and points of a vault, and returns their number.
    fn drop_rows_of(&mut self, id: VaultId, max: usize) -> u64 {
        let mut left = max;
        while left > 0
            && let Some(item) = { self.items_of(id).next() }
        {
            let points: Vec<PointId> = self.points_of(item).take(left).collect();
            left -= points.len();
            for point in points {
                self.drop_point(point);
            }
            if left > 0 {
                self.remove_item(item);
                left -= 1;
            }
        }
        (max - left) as u64
    }

    pub(super) fn report_findings(&mut self, index: u64, id: VaultId, harmed: &[PointId]) -> Result<Reply, Refusal> {
        check_batch("harmed", harmed)?;
        self.vaults.known("vault", &id)?;
        Ok(Reply::Changed(self.note_findings(index, id, harmed)))
    }

    /// Flags damaged points. From now on, a commit in this vault must have seen these verify errors.
    pub(super) fn note_findings(&mut self, index: u64, id: VaultId, harmed: &[PointId]) -> u64 {
        let mut count = 0;
        for &found in harmed {
            let of_vault = self.points.get(&found).and_then(|point| self.vault_of(point));
            if of_vault == Some(id)
                && let Some(point) = self.points.get_mut(&found)
            {
                count += 1;
                point.harmed = true;
                self.views.note_harm(Comes, found, id);
            }
        }
        self.vaults.change(&id, |vault| vault.findings = index);
        self.catalogue_falls_behind(id);
        self.marks_fall_behind(id);
        if holds(Rule::Hurt) {
            self.void_cycle(id);
        }
        count
    }

    /// Clears the damage flag of points that a verify found intact: a later backup has uploaded the lost data, or the store has recovered.
    pub(super) fn clear_harm(&mut self, id: VaultId, looked_at: Option<PointId>, harmed: &[PointId]) {
        let still: BTreeSet<PointId> = harmed.iter().copied().collect();
        let harmed = self.views.harmed_in.get(&id).into_iter().flatten().copied();
        let whole: Vec<PointId> = harmed
            .filter(|point| looked_at.is_none_or(|looked_at| looked_at == *point) && !still.contains(point))
            .collect();
        for point in &whole {
            self.points.change(point, |row| row.harmed = false);
            self.views.note_harm(Goes, *point, id);
        }
        if !whole.is_empty() {
            self.catalogue_falls_behind(id);
        }
    }

    /// Marks the stored catalogue as outdated.
    pub(super) fn catalogue_falls_behind(&mut self, id: VaultId) {
        let index = self.clock.applied;
        if self.vaults.get(&id).is_some_and(|vault| vault.changed < index) && !self.is_standby(id) {
            self.vaults.change(&id, |vault| vault.changed = index);
        }
    }
}
