//! The conditions on which an item's safety rests.

closed_set! {
    /// What an item needs to be safe. Every item has the first four conditions. Each of the others comes with its protection.
    ConditionKind {
        /// The item has a current, intact point.
        Point = "point",
        /// That point has the disks that the item names.
        Source = "source",
        /// A store has that point.
        Store = "store",
        /// A key opens that point.
        Key = "key",
        Replica = "replica",
        Lock = "lock",
        Drill = "drill",
        Plan = "recovery plan",
        BackupCopy = "backup copy",
    }
}

closed_set! {
    /// What the evidence says about a condition. Only `True` is safe.
    ConditionState {
        True = "true",
        False = "false",
        /// The evidence is missing, or its check is overdue.
        Unknown = "unknown",
    }
}

closed_set! {
    /// Why a condition is true, false or unknown.
    ConditionReason {
        PointCurrent = "point current",
        NoPoint = "no point",
        PointDamaged = "point damaged",
        BackupFailed = "backup failed",
        BackupLate = "backup late",
        QuotaReached = "quota reached",
        /// Ransomware may have encrypted the newest point.
        PointSuspect = "point suspect",
        SourceConfirmed = "source confirmed",
        /// The item got other disks or another VM after its newest point.
        SourceChanged = "source changed",
        /// Two hosts may have the VM's current disks.
        SourceDisputed = "source disputed",
        /// A source worker says that the VM has moved to its host, and nobody has confirmed that.
        SourceUnconfirmed = "source unconfirmed",
        StoreHasPoint = "store has point",
        StoreLost = "store lost",
        StoreTakenOver = "store taken over",
        /// A lifecycle rule of the bucket deletes needed objects.
        StoreExpires = "store expires",
        StoreUnreachable = "store unreachable",
        /// A job has met a data loss whose extent is unknown.
        StoreSuspected = "store suspected",
        /// The cluster has not claimed the vault, or no store is in sync.
        StoreUnconfirmed = "store unconfirmed",
        VerifyOverdue = "verify overdue",
        KeyAvailable = "key available",
        /// A passphrase has opened the vault.
        KeyUsed = "key used",
        /// No key manager unwraps the vault's secret.
        KeyLocked = "key locked",
        KeyRejected = "key rejected",
        ReplicasInSync = "replicas in sync",
        /// A replica lacks the point, and its lag is under a day.
        ReplicationRunning = "replication running",
        ReplicaBehind = "replica behind",
        /// One of the vault's stores is lost, unreachable or suspected.
        ReplicaFaulty = "replica faulty",
        ReplicaResyncing = "replica resyncing",
        LocksCurrent = "locks current",
        /// No whole round has confirmed the locks yet.
        LocksUnconfirmed = "locks unconfirmed",
        LocksBehind = "locks behind",
        LockProofFailed = "lock proof failed",
        ObjectsTampered = "objects tampered",
        /// The vault had a locked store, and has none now.
        LocksMissing = "locks missing",
        DrillPassed = "drill passed",
        DrillFailed = "drill failed",
        DrillOverdue = "drill overdue",
        NoDrill = "no drill",
        PlanReady = "plan ready",
        /// The standby site has no point of the VM yet.
        PlanSeeding = "plan seeding",
        PlanRpoMissed = "plan rpo missed",
        /// A run has halted, a drill has failed, or a host has a problem.
        PlanNotReady = "plan not ready",
        /// The plan does not accept an excluded disk of the VM.
        PlanLacksDisk = "plan lacks disk",

        CopiesCurrent = "copies current",
        /// A point has been due for its backup copy for less than a day.
        CopyPending = "copy pending",
        NoCopy = "no copy",
        CopyLate = "copy late",
        CopyDamaged = "copy damaged",
        /// A store, the key or the locks of the vault with the backup copies have a problem.
        CopyAtRisk = "copy at risk",
        /// The policy came from another site or a recovery, and this cluster lacks its target vault.
        CopyTargetMissing = "copy target missing",

        /// The VM has a writable disk that no point has, and that nobody has excluded.
        SourceIncomplete = "source incomplete",
        /// The VM's manager has not confirmed that the newest point has all of its disks.
        SourceUnchecked = "source unchecked",
    }
}

impl ConditionReason {
    /// The condition that this reason is about.
    pub const fn kind(self) -> ConditionKind {
        self.meaning().0
    }

    /// What this reason makes of its condition.
    pub const fn state(self) -> ConditionState {
        self.meaning().1
    }

    const fn meaning(self) -> (ConditionKind, ConditionState) {
        use ConditionKind::{BackupCopy, Drill, Key, Lock, Plan, Point, Replica, Source, Store};
        use ConditionState::{False, True, Unknown};
        match self {
            Self::PointCurrent => (Point, True),
            Self::NoPoint | Self::PointDamaged | Self::BackupFailed | Self::BackupLate | Self::QuotaReached => {
                (Point, False)
            }
            Self::PointSuspect => (Point, Unknown),
            Self::SourceConfirmed => (Source, True),
            Self::SourceChanged | Self::SourceIncomplete => (Source, False),
            Self::SourceDisputed | Self::SourceUnconfirmed | Self::SourceUnchecked => (Source, Unknown),
            Self::StoreHasPoint => (Store, True),
            Self::StoreLost | Self::StoreTakenOver | Self::StoreExpires => (Store, False),
            Self::StoreUnreachable | Self::StoreSuspected | Self::StoreUnconfirmed | Self::VerifyOverdue => {
                (Store, Unknown)
            }
            Self::KeyAvailable | Self::KeyUsed => (Key, True),
            Self::KeyLocked | Self::KeyRejected => (Key, False),
            Self::ReplicasInSync | Self::ReplicationRunning => (Replica, True),
            Self::ReplicaBehind | Self::ReplicaFaulty => (Replica, False),
            Self::ReplicaResyncing => (Replica, Unknown),
            Self::LocksCurrent => (Lock, True),
            Self::LocksBehind | Self::LockProofFailed | Self::ObjectsTampered | Self::LocksMissing => (Lock, False),
            Self::LocksUnconfirmed => (Lock, Unknown),
            Self::DrillPassed => (Drill, True),
            Self::DrillFailed => (Drill, False),
            Self::DrillOverdue | Self::NoDrill => (Drill, Unknown),
            Self::PlanReady => (Plan, True),
            Self::PlanRpoMissed | Self::PlanLacksDisk | Self::PlanNotReady => (Plan, False),
            Self::PlanSeeding => (Plan, Unknown),
            Self::CopiesCurrent | Self::CopyPending => (BackupCopy, True),
            Self::CopyLate | Self::CopyDamaged | Self::CopyTargetMissing => (BackupCopy, False),
            Self::NoCopy | Self::CopyAtRisk => (BackupCopy, Unknown),
        }
    }
}
