//! The kinds of jobs. Each kind has one file here, with its payload and its [`JobKind`].

mod backup;
mod backup_copy;
mod batch;
mod catalogue;
mod claim;
mod delete;
mod drill;
mod files;
mod keys;
mod kind;
mod locks;
mod offer;
mod restore;
mod rollback;
mod serve;
mod site;
mod store;
mod sweep;
mod verify;

use serde::{Deserialize, Serialize};
use tresor_vocabulary::ids::{ItemId, PointId, VaultId};
use tresor_vocabulary::values;

use super::entry::Time;

pub use backup::{BackupJob, GroupBackupJob, MemberBackupCounts};
#[doc(hidden)]
pub use backup_copy::{BackupCopyJob, CopyPurpose};
#[doc(hidden)]
pub use batch::BatchJob;
pub use drill::DrillJob;
pub use files::FilesJob;
pub use keys::KeysJob;
pub(crate) use kind::{AttemptEnding, Completed};
pub use kind::{Grant, JobKind, JobProfile, JobSubjectNames, LeaseError, Mode, Notice, StoreRequirement};
pub use locks::LocksJob;
pub use offer::OfferJob;
pub use restore::{InstantRestoreJob, MachineRestoreJob, MachineTarget, RestoreJob, RestoreTarget};
#[doc(hidden)]
pub use rollback::RollbackJob;
pub use serve::ServeJob;
pub use site::SiteJob;
pub use store::StoreJob;
pub use sweep::SweepJob;
pub use verify::VerifyJob;

/// Every [`JobProfile::word`]. Metrics show a series for each, before the first such job ends.
pub const WORDS: &[&str] = &values::JobKind::WORDS;

/// The queue order of jobs: the greater one goes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Urgency {
    pub is_awaited: bool,
    pub priority: i32,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct JobSpec {
    pub vault: VaultId,
    pub work: Work,
    /// Greater goes first, but after all awaited jobs ([`Urgency`]). 0 is normal.
    pub priority: i32,
    pub not_before: Time,
    /// The scheduled time that triggered the job, if any.
    pub occurrence: Option<Time>,
}

impl JobSpec {
    pub fn at_once(vault: VaultId, work: Work, now: Time) -> Self {
        Self {
            vault,
            work,
            priority: 0,
            not_before: now,
            occurrence: None,
        }
    }

    pub fn urgency(&self) -> Urgency {
        Urgency {
            is_awaited: self.work.is_awaited(),
            priority: self.priority,
        }
    }

    /// Whether the job makes short points. Only replication queues a group backup without an occurrence.
    pub fn is_replication(&self) -> bool {
        matches!(self.work, Work::Together(_)) && self.occurrence.is_none()
    }
}

/// What a job does. The order of the variants and of their fields is part of the log's format, so new variants come last.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Work {
    Backup(BackupJob),
    Restore(RestoreJob),
    Verify(VerifyJob),
    Claim,
    Catalogue,
    Keys(KeysJob),
    Delete,
    Together(GroupBackupJob),
    RestoreMachine(MachineRestoreJob),
    Sweep(SweepJob),
    Store(StoreJob),
    Serve(ServeJob),
    Files(FilesJob),
    StartMachine(InstantRestoreJob),
    Drill(DrillJob),
    Site(SiteJob),
    Offered(OfferJob),
    Locks(LocksJob),
    Batch(BatchJob),
    BackupCopy(BackupCopyJob),
    Rollback(RollbackJob),
}

impl Work {
    pub fn kind(&self) -> &dyn JobKind {
        match self {
            Self::Backup(job) => job,
            Self::Restore(job) => job,
            Self::Verify(job) => job,
            Self::Claim => &claim::ClaimJob,
            Self::Catalogue => &catalogue::CatalogueJob,
            Self::Keys(job) => job,
            Self::Delete => &delete::DeleteJob,
            Self::Together(job) => job,
            Self::RestoreMachine(job) => job,
            Self::Sweep(job) => job,
            Self::Store(job) => job,
            Self::Serve(job) => job,
            Self::Files(job) => job,
            Self::StartMachine(job) => job,
            Self::Drill(job) => job,
            Self::Site(job) => job,
            Self::Offered(job) => job,
            Self::Locks(job) => job,
            Self::Batch(job) => job,
            Self::BackupCopy(job) => job,
            Self::Rollback(job) => job,
        }
    }

    pub fn profile(&self) -> JobProfile<'_> {
        self.kind().profile()
    }

    /// Whether the job backs up items.
    pub fn is_backup(&self) -> bool {
        matches!(self, Self::Backup(_) | Self::Together(_) | Self::Offered(_))
    }

    /// Whether the job runs without a permit, in a process that may outlive the worker. See [`Mode::Detached`].
    pub fn is_detached(&self) -> bool {
        matches!(self.profile().mode, Mode::Detached | Mode::Export)
    }

    #[doc(hidden)]
    #[deprecated(note = "use `is_detached`")]
    pub fn is_apart(&self) -> bool {
        self.is_detached()
    }

    /// Whether a detached process may still run between the job's attempts. A drill ends with its worker.
    pub fn outlives_attempts(&self) -> bool {
        self.is_detached() && !matches!(self, Self::Drill(_)) && self.point().is_some()
    }

    /// Whether a user waits for the data. After the loss of a host, hundreds of backups may be queued, and none is as urgent as one restore.
    pub fn is_awaited(&self) -> bool {
        !matches!(self.profile().mode, Mode::Background | Mode::Maintenance)
    }

    /// See [`Mode::Maintenance`].
    pub fn is_maintenance(&self) -> bool {
        self.profile().mode == Mode::Maintenance
    }

    /// Whether the requesting command does the work itself in standalone mode. See [`Mode::Export`].
    pub fn is_done_by_command(&self) -> bool {
        self.profile().mode == Mode::Export
    }

    pub fn writes_packs(&self) -> bool {
        self.profile().writes_packs
    }

    pub fn point(&self) -> Option<PointId> {
        self.profile().point
    }

    pub fn reach(&self) -> StoreRequirement {
        self.profile().reach
    }

    pub fn host(&self) -> Option<&str> {
        self.profile().host
    }

    /// ◆ Splits a group backup from its group: it gets its own `moment`, a log index that nothing else uses as a number. The other VMs
    /// may have their points by now, and no later point may claim the same instant.
    pub(super) fn part(&mut self, index: u64) {
        if let Self::Together(GroupBackupJob { moment, jobs, .. }) = self {
            (*moment, *jobs) = (index, 1);
        }
    }

    /// The backup of a single item.
    pub fn backup(&self) -> Option<&BackupJob> {
        match self {
            Self::Backup(backup) | Self::Offered(OfferJob { backup, .. }) => Some(backup),
            _ => None,
        }
    }

    #[doc(hidden)]
    pub fn backup_copy(&self) -> Option<&BackupCopyJob> {
        match self {
            Self::BackupCopy(job) => Some(job),
            _ => None,
        }
    }

    /// The items that get points from the job: those that it backs up, or a copy item.
    pub fn items(&self) -> &[ItemId] {
        match self {
            Self::Backup(BackupJob { item, .. }) => std::slice::from_ref(item),
            Self::Offered(job) => std::slice::from_ref(&job.backup.item),
            Self::BackupCopy(job) => std::slice::from_ref(&job.item),
            Self::Together(GroupBackupJob { items, .. }) => items,
            _ => &[],
        }
    }

    /// Like `items`, plus those that earlier attempts backed up.
    pub fn all_items(&self) -> Vec<ItemId> {
        let mut all: Vec<ItemId> = self.made().iter().map(|made| made.item).collect();
        let others = self.items().iter().filter(|item| !all.contains(item));
        let others: Vec<ItemId> = others.copied().collect();
        all.extend(others);
        all
    }

    /// The VMs of a group backup that already have their points.
    pub fn made(&self) -> &[MemberBackupCounts] {
        match self {
            Self::Together(GroupBackupJob { made, .. }) => made,
            _ => &[],
        }
    }

    /// The point, worker and target of a restore.
    pub fn restore(&self) -> Option<(PointId, &str, &RestoreTarget)> {
        match self {
            Self::Restore(RestoreJob { point, host, target })
            | Self::RestoreMachine(MachineRestoreJob {
                point, host, target, ..
            })
            | Self::StartMachine(InstantRestoreJob {
                point, host, target, ..
            }) => Some((*point, host, target)),
            Self::Rollback(RollbackJob { restore, .. }) => Some((restore.point, &restore.host, &restore.target)),
            _ => None,
        }
    }

    #[doc(hidden)]
    pub fn rollback(&self) -> Option<&RollbackJob> {
        match self {
            Self::Rollback(job) => Some(job),
            _ => None,
        }
    }

    #[doc(hidden)]
    pub fn batch(&self) -> Option<&BatchJob> {
        match self {
            Self::Batch(batch) => Some(batch),
            _ => None,
        }
    }

    pub fn site(&self) -> Option<&SiteJob> {
        match self {
            Self::Site(job) => Some(job),
            _ => None,
        }
    }
}
