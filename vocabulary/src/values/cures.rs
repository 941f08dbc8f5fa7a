//! The actions that end a problem. A client offers them as buttons.

use super::ConditionReason;

closed_set! {
    /// What a person does about a cause, or about a condition that is not true.
    Cure {
        BackUp = "back up",
        Drill = "drill",
        /// Accept a suspect change.
        AcceptItem = "accept item",
        /// Name the host that has the VM's current disks.
        LocateItem = "locate item",
        EditItem = "edit item",

        /// Read all data of a vault.
        VerifyData = "verify data",
        /// Check that all objects of a vault exist.
        VerifyObjects = "verify objects",
        SetLocks = "set locks",
        CheckKeys = "check keys",
        SetQuota = "set quota",
        ShowVault = "show vault",
        ShowJobs = "show jobs",
        ShowPlan = "show plan",

        ShowJob = "show job",
        ShowPolicy = "show policy",
        ShowChannels = "show channels",
        ShowApprovals = "show approvals",
        ConfirmClock = "confirm clock",
        ConfirmKeyCopy = "confirm key copy",
    }
}

impl Cure {
    /// Whether the cure of an item's condition applies to that item. Otherwise it applies to a vault.
    pub const fn is_for_item(self) -> bool {
        matches!(
            self,
            Self::BackUp | Self::Drill | Self::AcceptItem | Self::LocateItem | Self::EditItem
        )
    }
}

impl ConditionReason {
    /// The cure for an item or for its own vault. `None` for a true condition, and if the cure lies in another vault.
    pub const fn cure(self) -> Option<Cure> {
        Some(match self {
            Self::NoPoint
            | Self::PointDamaged
            | Self::BackupFailed
            | Self::BackupLate
            | Self::SourceChanged
            | Self::SourceUnchecked => Cure::BackUp,
            Self::SourceIncomplete => Cure::EditItem,
            Self::QuotaReached => Cure::SetQuota,
            Self::PointSuspect => Cure::AcceptItem,
            Self::SourceDisputed | Self::SourceUnconfirmed => Cure::LocateItem,
            Self::StoreLost | Self::StoreTakenOver | Self::StoreUnreachable | Self::ReplicaFaulty => Cure::ShowVault,
            Self::StoreExpires | Self::VerifyOverdue => Cure::VerifyObjects,
            Self::StoreSuspected => Cure::VerifyData,
            Self::StoreUnconfirmed | Self::ReplicaBehind | Self::ReplicaResyncing => Cure::ShowJobs,
            Self::KeyLocked | Self::KeyRejected => Cure::CheckKeys,
            Self::LocksUnconfirmed
            | Self::LocksBehind
            | Self::LockProofFailed
            | Self::ObjectsTampered
            | Self::LocksMissing => Cure::SetLocks,
            Self::DrillFailed | Self::DrillOverdue | Self::NoDrill => Cure::Drill,
            Self::PlanSeeding | Self::PlanRpoMissed | Self::PlanLacksDisk | Self::PlanNotReady => Cure::ShowPlan,
            Self::NoCopy | Self::CopyLate | Self::CopyDamaged | Self::CopyAtRisk | Self::CopyTargetMissing => {
                return None;
            }
            Self::PointCurrent
            | Self::SourceConfirmed
            | Self::StoreHasPoint
            | Self::KeyAvailable
            | Self::KeyUsed
            | Self::ReplicasInSync
            | Self::ReplicationRunning
            | Self::LocksCurrent
            | Self::DrillPassed
            | Self::PlanReady
            | Self::CopiesCurrent
            | Self::CopyPending => return None,
        })
    }
}
