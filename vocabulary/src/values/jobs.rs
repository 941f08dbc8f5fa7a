//! Jobs, and the tasks of workers.

closed_set! {
    /// The state of a job.
    JobState {
        Queued = "queued",
        Running = "running",
        Done = "done",
        Failed = "failed",
        Cancelled = "cancelled",
    }
}

impl JobState {
    /// Whether the job neither waits nor runs.
    pub const fn has_ended(self) -> bool {
        match self {
            Self::Done | Self::Failed | Self::Cancelled => true,
            Self::Queued | Self::Running => false,
        }
    }

    /// Whether a person can queue the job again.
    pub const fn can_retry(self) -> bool {
        match self {
            Self::Failed | Self::Cancelled => true,
            Self::Queued | Self::Running | Self::Done => false,
        }
    }
}

closed_set! {
    /// A task whose work grows with a vault, so that it can fall behind.
    MaintenanceTask {
        Replication = "replication",
        Verify = "verify",
        GarbageCollection = "garbage collection",
    }
}

closed_set! {
    /// The purpose of a store's traffic.
    TrafficTask {
        Backup = "backup",
        Restore = "restore",
        Drill = "drill",
        BackupCopy = "backup copy",
        Replication = "replication",
        Verify = "verify",
        GarbageCollection = "garbage collection",
        /// Catalogues, keys, locks, the index and recovery plans.
        Other = "other",
    }
}

impl TrafficTask {
    /// Whether it counts against a store's budget for maintenance.
    pub const fn is_maintenance(self) -> bool {
        match self {
            Self::Verify | Self::GarbageCollection => true,
            Self::Backup | Self::Restore | Self::Drill | Self::BackupCopy | Self::Replication | Self::Other => false,
        }
    }
}

closed_set! {
    /// What a job does.
    JobKind {
        Backup = "backup",
        Restore = "restore",
        Verify = "verify",
        /// Creates a vault, or takes it over.
        Claim = "claim",
        Catalogue = "catalogue",
        Keys = "keys",
        /// Deletes the data of a vault.
        Delete = "delete",
        /// A part of garbage collection.
        Sweep = "sweep",
        /// Replication.
        Copy = "copy",
        /// An NBD export.
        Serve = "serve",
        /// A file-level restore.
        Files = "files",
        Drill = "drill",
        /// A task of a recovery plan.
        Recovery = "recovery",
        Locks = "locks",
        /// Copies a point into another vault.
        BackupCopy = "backup copy",
        /// Moves an item and its points into another vault.
        Move = "move",
    }
}

closed_set! {
    /// A cause of a failure that some caller treats specially. The failure's kind gives the general remedy.
    FailureCause {
        /// The two-person rule has recorded a request. The same command passes after an approval.
        NeedsApproval = "needs_approval",
        /// A key opens no slot of the vault.
        WrongKey = "wrong_key",
        /// A worker starts no VM until a person has continued the run.
        Unconfirmed = "unconfirmed",
        /// A worker could not read the vault for a request. Another coordinator would get the same result.
        VaultUnreadable = "vault_unreadable",
    }
}

closed_set! {
    /// What `explain` can describe.
    Explainable {
        Job = "job",
        Item = "item",
        Point = "point",
    }
}

closed_set! {
    /// The step of the group barrier that a job has reached with all of its VMs.
    BarrierStep {
        /// The backups can begin.
        Ready = "ready",
        /// All guests are quiesced.
        Held = "held",
        /// Each backup has begun.
        Begun = "begun",
        /// The guests run again, and none was released early.
        Released = "released",
        /// A guest was not quiesced, or not for long enough.
        Loose = "loose",
    }
}

closed_set! {
    /// The leader's instruction to a job of a consistency group.
    BarrierAction {
        /// Freeze or pause the guests.
        Hold = "hold",
        /// Begin the backups.
        Begin = "begin",
        /// Release the guests.
        Release = "release",
        /// The points share one instant.
        Together = "together",
        /// The points do not share one instant. The job continues without waiting for others.
        Alone = "alone",
    }
}

closed_set! {
    /// How a restore writes a disk.
    RestoreWay {
        /// It writes a new file.
        New = "new",
        /// A new file replaces the existing one when it is complete.
        Replace = "replace",
        /// As `Replace`, but only differences are written, into a clone.
        Clone = "clone",
        /// Differences are written over the existing data.
        InPlace = "in place",
    }
}

impl RestoreWay {
    /// Whether only the differences to the existing disk are written.
    pub const fn writes_differences(self) -> bool {
        match self {
            Self::Clone | Self::InPlace => true,
            Self::New | Self::Replace => false,
        }
    }
}

closed_set! {
    /// What a restore or a failover does with a device of a VM.
    DeviceFate {
        Same = "same",
        /// The guest has the device, and the host backs it with something else.
        Mapped = "mapped",
        /// The guest lacks the device, its data or its connection.
        Dropped = "dropped",
    }
}

closed_set! {
    /// The type of a file in a guest's file system.
    FileKind {
        File = "file",
        Folder = "folder",
        /// A symbolic link.
        Link = "link",
        /// A device, a pipe or a socket.
        Special = "special",
    }
}
