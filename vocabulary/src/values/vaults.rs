//! Vaults, their stores, their keys and their object locks.

closed_set! {
    /// The state of a vault.
    VaultState {
        BeingMade = "being made",
        Ready = "ready",
        /// Another site holds the vault.
        Standby = "standby",
        /// Its data is being deleted.
        BeingDeleted = "being deleted",
        /// It leaves the cluster, and its data stays.
        BeingRemoved = "being removed",
    }
}

closed_set! {
    /// How a store gets new backups.
    StoreRole {
        /// A synchronous replica, which backups write to.
        Direct = "direct",
        /// An asynchronous replica, which replication fills.
        Follows = "follows",
    }
}

closed_set! {
    /// The state of a store.
    StoreState {
        /// It is in sync.
        Whole = "whole",
        /// Its initial replication is running.
        Copying = "copying",
        /// It needs a resync.
        Doubted = "doubted",
        Drained = "drained",
        BeingDeleted = "being deleted",
        /// Somebody else has claimed it.
        TakenOver = "taken over",
        /// It is unreachable.
        Away = "away",
        /// It is reachable, but no longer has the vault.
        Lost = "lost",
    }
}

impl StoreState {
    /// The words of the console and of text output.
    #[doc(hidden)]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Whole => "in sync",
            Self::Doubted => "needs a resync",
            Self::Away => "unreachable",
            Self::Copying | Self::Drained | Self::BeingDeleted | Self::TakenOver | Self::Lost => self.word(),
        }
    }

    /// Whether a person has taken the store out of use.
    pub const fn is_retired(self) -> bool {
        match self {
            Self::Drained | Self::BeingDeleted => true,
            Self::Whole | Self::Copying | Self::Doubted | Self::TakenOver | Self::Away | Self::Lost => false,
        }
    }

    /// Whether replication tries to bring the store in sync.
    pub const fn receives_replication(self) -> bool {
        match self {
            Self::Whole | Self::Copying | Self::Doubted | Self::Away | Self::Lost => true,
            Self::Drained | Self::BeingDeleted | Self::TakenOver => false,
        }
    }

    /// Whether backups can be directed to the store, once it is reachable.
    pub const fn takes_backups(self) -> bool {
        match self {
            Self::Whole | Self::Copying | Self::Doubted | Self::Away => true,
            Self::Drained | Self::BeingDeleted | Self::TakenOver | Self::Lost => false,
        }
    }
}

closed_set! {
    /// What a person can do with a store.
    StoreAction {
        /// It accepts no new data.
        Drain = "drain",
        /// It accepts data again.
        Fill = "fill",
    }
}

closed_set! {
    /// What a worker finds when it lists the claims of a store.
    ClaimState {
        Ours = "ours",
        /// A higher claim is there.
        TakenOver = "taken over",
        /// Our claim is gone.
        Lost = "lost",
        /// The store does not answer.
        Away = "away",
    }
}

closed_set! {
    /// What a job does with one store.
    StoreTask {
        Copy = "copy",
        Verify = "verify",
        Test = "test",
        Empty = "empty",
        Check = "check",
    }
}

closed_set! {
    /// What a person can ask of garbage collection.
    SweepAction {
        Now = "now",
        /// A dry run.
        Try = "try",
        Due = "due",
        Verify = "verify",
        Pause = "pause",
        Resume = "resume",
    }
}

closed_set! {
    /// A phase of garbage collection.
    SweepStep {
        /// Names, marks, moves and list in one job.
        Alone = "alone",
        Names = "names",
        Mark = "mark",
        Move = "move",
        List = "list",
        Count = "count",
        Delete = "delete",
    }
}

closed_set! {
    /// What a job does with the key slots of a vault.
    SlotAction {
        Add = "add",
        Rotate = "rotate",
        Remove = "remove",
        /// Gives the vault format 2.
        Upgrade = "upgrade",
        /// Only reads the slots.
        Check = "check",
    }
}

closed_set! {
    /// Which keys a key slot gives.
    KeyGrant {
        Full = "full",
        Read = "read",
        Sweep = "sweep",
    }
}

closed_set! {
    /// The mode of an object lock.
    LockMode {
        Compliance = "compliance",
        Governance = "governance",
    }
}

closed_set! {
    /// What a person can ask of a store's object locks.
    LockCheck {
        Probe = "probe",
        Round = "round",
        Purge = "purge",
        Prove = "prove",
        Repair = "repair",
    }
}

closed_set! {
    /// What a worker does with a store's object locks.
    LockTask {
        Probe = "probe",
        Round = "round",
        Prove = "prove",
        Repair = "repair",
        Lock = "lock",
    }
}

impl LockTask {
    /// Whether the task ends by proving which points are locked.
    pub const fn proves_points(self) -> bool {
        match self {
            Self::Prove | Self::Repair | Self::Lock => true,
            Self::Probe | Self::Round => false,
        }
    }
}

closed_set! {
    /// What opens a key slot.
    SlotKind {
        File = "file",
        Passphrase = "passphrase",
        Kit = "recovery kit",
        Manager = "key manager",
    }
}

impl StoreRole {
    /// The words of the console and of text output.
    #[doc(hidden)]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Direct => "synchronous",
            Self::Follows => "asynchronous",
        }
    }
}
