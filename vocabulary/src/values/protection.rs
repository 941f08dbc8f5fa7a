//! How well items are protected.

closed_set! {
    /// Whether a cluster or a vault is safe.
    Verdict {
        Safe = "safe",
        /// A condition of an item is false or unknown, or a store is in danger.
        NotSafe = "not safe",
        /// Stored data is lost.
        Damaged = "damaged",
    }
}

closed_set! {
    /// What is wrong, in the list of causes.
    CauseKind {
        Damage = "damage",
        Host = "host",
        Store = "store",
        Limit = "limit",
        Vault = "vault",
        Item = "item",
        Cluster = "cluster",
        Quota = "quota",
    }
}

closed_set! {
    /// An item's state. The first variant that applies wins.
    ItemState {
        /// The item is no longer backed up; only its points are left.
        Unprotected = "unprotected",
        /// The item's newest point cannot be fully restored.
        Damaged = "damaged",
        /// The item's newest job failed.
        Failing = "failing",
        /// The item has no point yet.
        Never = "never",
        Late = "late",
        /// The item's drill failed or is overdue, or its policy's first drill has not passed yet.
        NeedsDrill = "needs drill",
        /// Another condition of the item is false or unknown.
        AtRisk = "at risk",
        NoSchedule = "no schedule",
        Ok = "ok",
    }
}

impl ItemState {
    /// The states, worst first.
    pub const WORST_FIRST: [Self; Self::ALL.len()] = [
        Self::Damaged,
        Self::Failing,
        Self::Never,
        Self::Late,
        Self::NeedsDrill,
        Self::AtRisk,
        Self::NoSchedule,
        Self::Ok,
        Self::Unprotected,
    ];

    /// Whether one of the item's conditions is false or unknown.
    pub const fn is_unsafe(self) -> bool {
        match self {
            Self::Damaged | Self::Failing | Self::Never | Self::Late | Self::NeedsDrill | Self::AtRisk => true,
            Self::NoSchedule | Self::Ok | Self::Unprotected => false,
        }
    }

    /// Parses a state as a person types it, such as `no-schedule`.
    pub fn read(text: &str) -> Option<Self> {
        Self::of(&text.replace('-', " "))
    }

    #[doc(hidden)]
    #[deprecated(note = "use `word`")]
    pub fn text(self) -> &'static str {
        self.word()
    }
}

closed_set! {
    /// What drills have proven about an item.
    DrillState {
        Failed = "failed",
        Overdue = "overdue",
        Unproven = "unproven",
        Passed = "passed",
        Exempt = "exempt",
    }
}

closed_set! {
    /// Whether a VM runs.
    PowerState {
        Running = "running",
        Paused = "paused",
        Off = "off",
    }
}

closed_set! {
    /// Whether a VM is protected.
    MachineStanding {
        New = "new",
        Protected = "protected",
        /// A person decided so.
        Unprotected = "unprotected",
        /// It is protected, and no worker sees it.
        Gone = "gone",
    }
}

closed_set! {
    /// Why an item's backups have ended, although no user of Tresor has unprotected it.
    Retirement {
        /// Its manager has deleted the machine.
        Deleted = "deleted",
        /// The machine is on no host, and nobody can change it.
        Shelved = "shelved",
        /// Its owner has removed the tag that chose its policy.
        Untagged = "untagged",
    }
}

closed_set! {
    /// What a user sets up to keep a vault's points from being deleted, or from the wrong people. The most important comes first.
    Protection {
        TwoPersonRule = "two-person rule",
        StoreLock = "store lock",
        Tenant = "tenant",
        SuspectMark = "suspect mark",
        PointLock = "point lock",
        Hold = "hold",
        KeepUntil = "keep-until",
        StandbyKey = "standby's key",
        StorageClass = "storage class",
        BackupCopy = "backup copy",
        ExcludedDisk = "excluded disk",
    }
}
