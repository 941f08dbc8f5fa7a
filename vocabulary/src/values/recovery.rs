//! Recovery plans and their runs.

closed_set! {
    /// This site's role in a recovery plan.
    PlanRole {
        Primary = "primary",
        Released = "released",
        Standby = "standby",
    }
}

closed_set! {
    /// Whether a recovery plan is ready for a failover.
    PlanState {
        Seeding = "seeding",
        Ready = "ready",
        NotReady = "not ready",
    }
}

closed_set! {
    /// What a recovery plan needs to be ready.
    PlanConditionKind {
        /// The standby has a point of each VM within the RPO goal.
        Points = "points",
        /// The primary could back up its VMs after their shutdown, and copy those points.
        LastPoints = "last points",
        /// The standby's hosts could start the VMs.
        Start = "start",
        /// No run is halted, no VM runs twice, and the plan's jobs succeed.
        Runs = "runs",
    }
}

closed_set! {
    /// What a run of a plan does. The log stores the position of a variant, so new ones come last.
    #[derive(serde::Serialize, serde::Deserialize)]
    RunKind {
        Failover = "failover",
        Release = "release",
        /// Starts the VMs again after a cancelled release.
        Restart = "restart",
        Drill = "drill",
    }
}

closed_set! {
    /// The state of a run or of one step. The log stores the position of a variant, so new ones come last.
    #[derive(serde::Serialize, serde::Deserialize)]
    RunState {
        Waiting = "waiting",
        Running = "running",
        Halted = "halted",
        Done = "done",
        Skipped = "skipped",
        Failed = "failed",
        Cancelled = "cancelled",
        Committed = "committed",
    }
}

impl RunState {
    /// Whether the run goes on, by itself or after a person has continued it.
    pub const fn is_active(self) -> bool {
        match self {
            Self::Running | Self::Halted => true,
            Self::Waiting | Self::Done | Self::Skipped | Self::Failed | Self::Cancelled | Self::Committed => false,
        }
    }

    /// Whether the run has reached its end.
    pub const fn has_completed(self) -> bool {
        match self {
            Self::Done | Self::Committed => true,
            Self::Waiting | Self::Running | Self::Halted | Self::Skipped | Self::Failed | Self::Cancelled => false,
        }
    }
}
