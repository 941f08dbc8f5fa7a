//! Consistency groups, and the notes on points of VMs.
//!
//! A policy says whether its VMs form a group. The leader then creates one job per host, and all jobs of a group name the same `moment`
//! (`leader::group_barrier` synchronizes them). If a group job makes points for only some of its VMs, it continues with the others.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::{cleaned, cleaned_lines};
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::ids::{Epoch, ItemId, JobId, PointId, PolicyId, SessionId, VaultId};

use super::State;
use super::command::{CommittedPoint, Failure, JobSpec, MemberBackupCounts, PolicySpec, Work};
use super::entry::Time;
use super::machines::QuiesceMode;
use super::rows::Item;
use crate::work::GroupBackupJob;

/// The most VMs per job. All of them are quiesced while their backups start.
pub const TOGETHER_MAX: usize = 64;

/// How a consistency group's VMs are quiesced, so that their points share one instant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupQuiesce {
    /// Freezes the VMs whose items ask for that, and pauses the others.
    Freeze,
    /// Pauses all VMs.
    Suspend,
}

impl GroupQuiesce {
    pub const ALL: [Self; 2] = [Self::Freeze, Self::Suspend];

    pub fn word(self) -> &'static str {
        match self {
            Self::Freeze => "freeze",
            Self::Suspend => "suspend",
        }
    }

    /// How a VM is quiesced in the group, given its item's `own` setting.
    pub fn hold(self, own: QuiesceMode) -> QuiesceMode {
        match (self, own) {
            (Self::Freeze, QuiesceMode::Freeze) => QuiesceMode::Freeze,
            // A VM that kept writing would not share the group's instant.
            _ => QuiesceMode::Suspend,
        }
    }
}

/// Optional details of a point.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PointNote {
    /// Why the point is not more consistent; empty if nothing is missing.
    pub less: Box<str>,
    /// The group instant that the point shares with others; 0: none.
    pub moment: u64,
    /// The lease of the group job that made the point, set by the log. 0 for a single-VM job, which names its point itself.
    pub lease: Epoch,
    /// Further remarks, one per line: which disks were read in full and why, and which are not in the point.
    pub more: Box<str>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MachinePoint {
    pub item: ItemId,
    pub point: CommittedPoint,
    pub note: PointNote,
    /// All disks were read in full.
    pub read_all: bool,
    /// The dirty bitmap had missed a change.
    pub lied: bool,
}

/// The per-VM results of a job.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct GroupBackupResult {
    /// At least one.
    pub made: Vec<MachinePoint>,
    pub failed: Vec<(ItemId, Failure)>,
    /// When the job retries the failed VMs; `None`: they have failed permanently.
    pub retry_at: Option<Time>,
    pub counts: Counts,
}

impl State {
    /// The policy whose consistency group an item belongs to, if any.
    pub fn group_of(&self, id: ItemId, item: &Item) -> Option<PolicyId> {
        let policy = item.spec.policy.filter(|policy| self.together.contains(policy))?;
        self.machines.get(&id)?.spec.at.is_qemu().then_some(policy)
    }

    /// Creates or replaces a policy, and sets whether its VMs form a consistency group.
    pub(super) fn set_together(
        &mut self,
        index: u64,
        id: PolicyId,
        version: Option<u64>,
        spec: &PolicySpec,
        together: Option<GroupQuiesce>,
    ) -> Result<Reply, Refusal> {
        let reply = match version {
            None => self.create_policy(index, id, spec)?,
            Some(version) => self.update_policy(index, id, version, spec)?,
        };
        self.together.remove(&id);
        if let Some(together) = together {
            self.together.insert(id, together);
        }
        Ok(reply)
    }

    /// Validates the items of a group backup job.
    pub(super) fn check_together(&self, items: &[ItemId], spec: &JobSpec) -> Result<(), Refusal> {
        let distinct: BTreeSet<_> = items.iter().collect();
        if items.is_empty() || items.len() > TOGETHER_MAX || distinct.len() != items.len() {
            let rule = format!("must name 1 to {TOGETHER_MAX} items, each once");
            return Err(Refusal::invalid("items", rule));
        }
        for item in items {
            self.check_backup(*item, spec)?;
            if !self.machines.contains(item) {
                return Err(Refusal::invalid("items", format!("item {item} is no machine")));
            }
        }
        Ok(())
    }

    /// Checks that a job's report names each of its VMs once, and that its points may commit. Changes nothing.
    pub(super) fn check_machines_done(
        &self,
        index: u64,
        (vault, session): (VaultId, SessionId),
        work: &Work,
        done: &GroupBackupResult,
    ) -> Result<(), Refusal> {
        let moment = match work {
            Work::Together(GroupBackupJob { moment, .. }) => *moment,
            _ => 0,
        };
        let told = done.made.iter().map(|made| made.item);
        let told: Vec<ItemId> = told.chain(done.failed.iter().map(|(item, _)| *item)).collect();
        let distinct: BTreeSet<ItemId> = told.iter().copied().collect();
        let asked: BTreeSet<ItemId> = work.items().iter().copied().collect();
        if done.made.is_empty() || told.len() != distinct.len() || distinct != asked {
            let rule = "must name each machine of the job once, and have a point of at least one";
            return Err(Refusal::invalid("machines", rule));
        }
        let points: BTreeSet<PointId> = done.made.iter().map(|made| made.point.point).collect();
        if points.len() != done.made.len() {
            return Err(Refusal::invalid("point", "must be drawn for each machine"));
        }
        self.check_room_for_points(vault, points.len())?;
        for made in &done.made {
            if made.note.moment != 0 && made.note.moment != moment {
                return Err(Refusal::invalid("moment", "is not the job's"));
            }
            self.check_commit(index, vault, session, &made.point)?;
        }
        Ok(())
    }

    /// Commits the validated points of VMs.
    pub(super) fn take_machines(
        &mut self,
        work: &Work,
        (started, lease): (Time, Epoch),
        done: &GroupBackupResult,
        is_short: bool,
    ) {
        let now = self.clock.now;
        let keep_until = work.backup().and_then(|job| job.keep_until);
        for made in &done.made {
            self.commit_point(made.item, keep_until, started, &made.point);
            if self
                .items
                .get(&made.item)
                .is_some_and(|item| self.sites.contains(&item.spec.vault))
            {
                self.change_tag(made.point.point, |tag| {
                    (tag.lineage.moment, tag.lineage.is_short) = (made.note.moment, is_short);
                });
            }
            let note = PointNote {
                less: cleaned(&made.note.less).into(),
                moment: made.note.moment,
                lease: match work {
                    Work::Together(_) => lease,
                    _ => Epoch::default(),
                },
                more: cleaned_lines(&made.note.more).into(),
            };
            if note != PointNote::default() {
                self.notes.insert(made.point.point, note);
            }
            if let Some(machine) = self.machines.get_mut(&made.item) {
                machine.since_full = match made.read_all {
                    true => 0,
                    false => machine.since_full.saturating_add(u32::from(!is_short)),
                };
                if made.lied {
                    machine.distrusted.get_or_insert(now);
                }
            }
        }
    }

    /// Records in a group job which VMs have their points.
    pub(super) fn note_made(&mut self, id: JobId, done: &GroupBackupResult) {
        self.change_job(id, |job| {
            if let Work::Together(GroupBackupJob { made, .. }) = &mut job.spec.work {
                made.extend(done.made.iter().map(|machine| MemberBackupCounts {
                    item: machine.item,
                    bytes_logical: machine.point.counts.bytes_logical,
                    bytes_read: machine.point.counts.bytes_read,
                    bytes_new: machine.point.counts.bytes_new,
                    bytes_stored: machine.point.counts.bytes_stored,
                }));
            }
        });
    }

    /// Continues a job with the failed VMs, after the points of the others are committed.
    pub(super) fn go_on_with_failed(&mut self, id: JobId, done: &GroupBackupResult) {
        let Some((_, failure)) = done.failed.first() else {
            return;
        };
        let failed: BTreeSet<ItemId> = done.failed.iter().map(|(item, _)| *item).collect();
        self.change_job(id, |job| {
            job.counts += done.counts;
            if let Work::Together(GroupBackupJob { items, .. }) = &mut job.spec.work {
                items.retain(|item| failed.contains(item));
            }
        });
        self.end_attempt(id, Some(&failure.short()), done.retry_at);
        // If that was the last attempt, give each item its own failure.
        for (item, failure) in &done.failed {
            if let Some(item) = self.items.get_mut(item)
                && let Some(last) = item.last_failure.as_mut().filter(|last| last.job == id)
            {
                last.failure = failure.short();
            }
        }
    }

    pub(super) fn check_groups(&self) -> Result<(), String> {
        if let Some((id, _)) = self.together.iter().find(|(id, _)| !self.policies.contains(id)) {
            return Err(format!("policy {id} holds machines together, and is gone"));
        }
        match self.notes.iter().find(|(id, _)| !self.points.contains(id)) {
            Some((id, _)) => Err(format!("something is noted of point {id}, which is gone")),
            None => Ok(()),
        }
    }
}
