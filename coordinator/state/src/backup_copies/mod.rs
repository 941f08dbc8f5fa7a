//! Backup copies: points that are backed up again, into another vault.
//!
//! The copies of an item belong to a *copy item* in the target vault. It is never protected, and follows the name and labels of its source.
//! ◆ Only ids link the two. A VM of the same name never continues a copy item, because its retention would expire that history.
//!
//! `ids` derives the ids, `commit` commits a copy, and `moves` moves a whole item. The leader decides which points are due.

mod commit;
pub(crate) mod ids;
mod moves;

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::Time;
use tresor_coordinator_base::reply::Refusal;
use tresor_coordinator_base::texts::check_label;
use tresor_vocabulary::ids::{ItemId, JobId, PointId, PolicyId, VaultId};

use crate::State;
use crate::command::{AdoptedPoint, ItemSpec, PolicySpec};
use crate::indexes::Change::{Comes, Goes};
use crate::indexes::put_under;
use crate::rows::{Item, JobState};
use crate::work::{BackupCopyJob, CopyPurpose};

/// Where a policy copies points to, and which of them that vault keeps. The proposer has parsed the retention.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyRule {
    pub vault: VaultId,
    pub retention: String,
}

impl CopyRule {
    /// The policy that the copies follow: this retention, with the schedule and time zone of the source's policy.
    pub fn as_policy(&self, source: &PolicySpec) -> PolicySpec {
        PolicySpec {
            retention: self.retention.clone(),
            ..source.clone()
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PolicyCopies {
    rule: CopyRule,
    /// When the rule was set. No copy was due before that.
    since: Time,
}

/// Links a copy item to its source. The source may be gone, or belong to another cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyLink {
    pub source: ItemId,
    pub role: CopyRole,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyRole {
    Copies,
    /// The item takes the place of its source when the move is complete.
    MoveTarget,
    /// The item has moved. Its points here are soft-deleted, or could not be removed.
    MoveRemainder,
}

/// The record of a committed copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    pub point: PointId,
    /// The worker read the copy back, and compared it with that point.
    pub is_verified: bool,
}

/// The jobs that a policy has queued for an item, since the last one that succeeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingCopy {
    /// When the first of them was queued.
    pub since: Time,
    /// The point of the last job that failed or was cancelled, and when that job ended.
    pub failed: Option<(PointId, Time)>,
}

#[doc(hidden)]
impl State {
    pub fn has_copy_rules(&self) -> bool {
        !self.policy_copies.is_empty()
    }

    pub fn copy_rule(&self, policy: PolicyId) -> Option<&CopyRule> {
        Some(&self.policy_copies.get(&policy)?.rule)
    }

    /// The rule that copies an item's points, and since when it applies. Copies are not copied again, and no vault copies into itself.
    pub fn copy_rule_of(&self, id: ItemId) -> Option<(&CopyRule, Time)> {
        let item = self.has_copy_rules().then(|| self.items.get(&id))??;
        let row = self.policy_copies.get(&item.spec.policy?)?;
        let applies =
            row.rule.vault != item.spec.vault && !self.copy_links.contains(&id) && !self.is_standby(item.spec.vault);
        applies.then(|| (&row.rule, row.since.max(item.since)))
    }

    /// The policy whose copy rule expires the points of this copy item.
    pub fn copying_policy(&self, copy_item: ItemId) -> Option<PolicyId> {
        let link = self.copy_link(copy_item).filter(|link| link.role == CopyRole::Copies)?;
        let (rule, _) = self.copy_rule_of(link.source)?;
        let is_target = rule.vault == self.items.get(&copy_item)?.spec.vault;
        self.items.get(&link.source)?.spec.policy.filter(|_| is_target)
    }

    pub fn copy_link(&self, item: ItemId) -> Option<CopyLink> {
        // Scans of all items ask for this, and most clusters have no copies.
        (!self.copy_links.is_empty()).then(|| self.copy_links.get(&item).copied())?
    }

    /// The source of a copy item, if this cluster has it.
    pub fn source_of(&self, item: ItemId) -> Option<ItemId> {
        Some(self.copy_link(item)?.source).filter(|source| self.items.contains(source))
    }

    /// The copy items of a source, in any role.
    pub fn copy_items_of(&self, source: ItemId) -> impl Iterator<Item = ItemId> + '_ {
        self.views.copy_items.get(&source).into_iter().flatten().copied()
    }

    /// The id of a source's copy item in a vault. That item may not exist yet.
    pub fn copy_item_in(&self, source: ItemId, vault: VaultId, role: CopyRole) -> ItemId {
        let is_it =
            |id: &ItemId| self.copy_link(*id).is_some_and(|link| link.role == role) && self.has_item(vault, *id);
        self.copy_items_of(source)
            .find(is_it)
            .unwrap_or_else(|| ids::copy_item(source, vault, role))
    }

    /// The visible, undamaged copy of a point in a copy item.
    pub fn copy_in(&self, origin: PointId, copy_item: ItemId) -> Option<PointId> {
        let mut copies = self.points.range(ids::twins(ids::copy_point(origin, copy_item, 0)));
        let (id, _) = copies.find(|(_, row)| row.item == copy_item && row.hidden.is_none() && !row.harmed)?;
        Some(*id)
    }

    pub fn origin(&self, copy: PointId) -> Option<Origin> {
        self.origins.get(&copy).copied()
    }

    /// `None` if no job has tried for two days. Then the point that waited is no longer due.
    pub fn pending_copy(&self, source: ItemId, now: Time) -> Option<PendingCopy> {
        const IDLE_MS: i64 = 48 * 3600 * 1000;
        let pending = *self.pending_copies.get(&source)?;
        let copy_item = self.copy_item_in(source, self.copy_rule_of(source)?.0.vault, CopyRole::Copies);
        let is_tried =
            pending.failed.is_some_and(|(_, at)| now.since(at) < IDLE_MS) || self.open_backup(copy_item).is_some();
        is_tried.then_some(pending)
    }

    pub fn pending_copies(&self, now: Time) -> impl Iterator<Item = (ItemId, PendingCopy)> + '_ {
        self.pending_copies
            .iter()
            .filter_map(move |(id, _)| Some((*id, self.pending_copy(*id, now)?)))
    }
}

impl State {
    pub(crate) fn check_copy_rule(&self, rule: &CopyRule) -> Result<(), Refusal> {
        self.lasting_vault(rule.vault)?;
        check_label("copies.retention", &rule.retention)
    }

    pub(crate) fn set_copy_rule(&mut self, policy: PolicyId, rule: Option<&CopyRule>) {
        if self.copy_rule(policy) == rule {
            return;
        }
        let old = self.policy_copies.remove(&policy);
        // A copy that is late stays late under another retention.
        let kept = old.filter(|old| rule.is_some_and(|rule| rule.vault == old.rule.vault));
        if kept.is_none() {
            let items = &self.items;
            self.pending_copies
                .retain(|id, _| items.get(id).is_some_and(|item| item.spec.policy != Some(policy)));
        }
        if let Some(rule) = rule.cloned() {
            let since = kept.map_or(self.clock.now, |old| old.since);
            self.policy_copies.insert(policy, PolicyCopies { rule, since });
        }
    }

    /// Refuses to remove a vault that a policy copies into, or that a job copies from.
    pub(crate) fn check_no_copies(&self, vault: VaultId, name: &str) -> Result<(), Refusal> {
        if let Some((policy, _)) = self.policy_copies.iter().find(|(_, row)| row.rule.vault == vault) {
            let policy = &self.policies.known("policy", policy)?.spec.name;
            return Err(Refusal::held(format!(
                "policy {policy} copies points into vault {name}; change the policy first"
            )));
        }
        let reads = |job: &JobId| {
            self.backup_copy_job(*job)
                .is_some_and(|copy| copy.source_vault == vault)
        };
        match self.open_jobs().find(reads) {
            Some(job) => Err(Refusal::held(format!(
                "job {job} copies points of vault {name}; cancel it, or wait"
            ))),
            None => Ok(()),
        }
    }

    fn backup_copy_job(&self, id: JobId) -> Option<&BackupCopyJob> {
        self.jobs.get(&id)?.spec.work.backup_copy()
    }

    pub(crate) fn set_copy_link(&mut self, item: ItemId, link: Option<CopyLink>) {
        if let Some(old) = self.copy_links.remove(&item) {
            put_under(&mut self.views.copy_items, old.source, item, Goes);
        }
        if let Some(link) = link {
            put_under(&mut self.views.copy_items, link.source, item, Comes);
            self.copy_links.insert(item, link);
        }
    }

    /// Links an adopted item to its source, if its manifest comes from a first copy that was killed.
    pub(crate) fn link_adopted_item(&mut self, found: &AdoptedPoint, vault: VaultId) {
        let role = CopyRole::Copies;
        let source = self
            .items_named(&found.item_name)
            .find(|source| ids::copy_item(*source, vault, role) == found.item);
        if let Some(source) = source.filter(|_| self.tracks_protections()) {
            self.set_copy_link(found.item, Some(CopyLink { source, role }));
            self.update_copy_items(source);
        }
    }

    /// Creates the copy item of a job that is about to be queued.
    pub(crate) fn prepare_copy(&mut self, vault: VaultId, job: &BackupCopyJob) {
        if !self.items.contains(&job.item) {
            let spec = ItemSpec::named(String::new(), vault);
            self.set_item(job.item, Item::new(spec, self.clock.applied, self.clock.now));
        }
        self.set_copy_link(
            job.item,
            Some(CopyLink {
                source: job.source,
                role: job.purpose.role(),
            }),
        );
        self.update_copy_items(job.source);
        if job.purpose == CopyPurpose::Policy && self.pending_copy(job.source, self.clock.now).is_none() {
            self.pending_copies.insert(
                job.source,
                PendingCopy {
                    since: self.clock.now,
                    failed: None,
                },
            );
        }
    }

    /// Gives the copy items the name and labels of their source. ◆ Else a former tenant could still read the copies.
    pub(crate) fn update_copy_items(&mut self, source: ItemId) {
        for id in Vec::from_iter(self.copy_items_of(source)) {
            let (Some(source), Some(copy)) = (self.items.get(&source), self.items.get(&id)) else {
                continue;
            };
            if (&source.spec.name, &source.spec.labels) != (&copy.spec.name, &copy.spec.labels) {
                let (mut copy, vault) = (copy.clone(), copy.spec.vault);
                copy.spec.name.clone_from(&source.spec.name);
                copy.spec.labels.clone_from(&source.spec.labels);
                self.set_item(id, copy);
                self.catalogue_falls_behind(vault);
            }
        }
    }

    /// Records the end of a job, if it is a backup copy.
    pub(crate) fn end_copy(&mut self, id: JobId, state: JobState) {
        let Some(job) = self.backup_copy_job(id).cloned() else {
            return;
        };
        let failed = Some((job.point, self.clock.now));
        match state {
            _ if job.purpose != CopyPurpose::Policy => {}
            JobState::Done { .. } => _ = self.pending_copies.remove(&job.source),
            _ => self
                .pending_copies
                .change(&job.source, |pending| pending.failed = failed),
        }
        self.drop_item_if_empty(job.item);
    }

    pub(crate) fn check_backup_copies(&self) -> Result<(), String> {
        let is_copy_item = |id: &ItemId| self.items.get(id).is_some_and(|item| !item.protected);
        let are_sound = self.copy_links.iter().all(|(id, _)| is_copy_item(id))
            && self.origins.iter().all(|(id, _)| self.points.contains(id))
            && self.pending_copies.iter().all(|(id, _)| self.items.contains(id))
            && self.policy_copies.iter().all(|(id, _)| self.policies.contains(id));
        are_sound
            .then_some(())
            .ok_or_else(|| String::from("a row of a backup copy has lost its item, point or policy"))
    }
}
