//! The names that released versions had for items of this crate. Each module here is re-exported where its names were.
//!
//! `scripts/library_api.py` checks them. New code uses none of them.

pub(crate) mod capabilities {
    #[deprecated(note = "use `Capabilities`")]
    pub type Skills = crate::capabilities::Capabilities;
}

pub(crate) mod root {
    #[deprecated(note = "use `SlotBalancer`")]
    pub type Moves = crate::SlotBalancer;
    #[deprecated(note = "use `capabilities`")]
    pub use crate::capabilities as skills;
}

pub(crate) mod placement {
    #[deprecated(note = "use `WaitReason`")]
    pub type Waiting = crate::placement::WaitReason;
}

pub(crate) mod presence {
    #[deprecated(note = "use `LastHeartbeat`")]
    pub type Heard = crate::presence::LastHeartbeat;
    #[deprecated(note = "use `LastProgress`")]
    pub type LastHeard = crate::presence::LastProgress;
    #[deprecated(note = "use `ReportedLease`")]
    pub type SaidLease = crate::presence::ReportedLease;
}

pub(crate) mod shares {
    #[deprecated(note = "use `ShareGrant`")]
    pub type Given = crate::shares::ShareGrant;
    #[deprecated(note = "use `ReportedShare`")]
    pub type Said = crate::shares::ReportedShare;
    #[deprecated(note = "use `SharedLimit`")]
    pub use crate::shares::SharedLimit as Shared;
}

pub(crate) mod slots {
    #[deprecated(note = "use `SlotBalancer`")]
    pub type Moves = crate::SlotBalancer;
    #[deprecated(note = "use `SlotOwnership`")]
    pub type Owned = crate::slots::SlotOwnership;
    #[deprecated(note = "use `Liveness`")]
    pub type Stand = crate::slots::Liveness;
}
