//! How well items are protected.

closed_set! {
    /// Whether a cluster or a vault is safe.
    Verdict {
        Safe = "safe",
        /// An item lacks a current point or drill, or a store is in danger.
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
        /// The item's drill failed or is overdue.
        NeedsDrill = "needs drill",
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
        Self::NoSchedule,
        Self::Ok,
        Self::Unprotected,
    ];

    /// Whether the item lacks an intact point that is as recent as its policy requires, or the proof that it boots.
    pub const fn is_unsafe(self) -> bool {
        match self {
            Self::Damaged | Self::Failing | Self::Never | Self::Late | Self::NeedsDrill => true,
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
