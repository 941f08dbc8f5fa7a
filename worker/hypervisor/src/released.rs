//! The names that released versions had for items of this crate. Each module here is re-exported where its names were.
//!
//! `scripts/library_api.py` checks them. New code uses none of them.

pub(crate) mod live_bare_qemu {
    #[deprecated(note = "use `BareQemu`")]
    pub type Bare = crate::live::bare_qemu::BareQemu;
}

pub(crate) mod live_carried_changes {
    #[deprecated(note = "use `CarriedChanges`")]
    pub type Past = crate::live::carried_changes::CarriedChanges;
}

pub(crate) mod live_consistency {
    #[deprecated(note = "use `QuiesceOutcome`")]
    pub type Held = crate::live::consistency::QuiesceOutcome;
    #[deprecated(note = "use `QuiesceMethod`")]
    pub type How = crate::live::consistency::QuiesceMethod;
}

pub(crate) mod live_definition {
    #[deprecated(note = "use `RestoredVmSpec`")]
    pub use crate::live::definition::RestoredVmSpec as Wishes;
}

pub(crate) mod live_domain {
    #[deprecated(note = "use `WriteErrorPolicy`")]
    pub type Failing = crate::live::domain::WriteErrorPolicy;
}

pub(crate) mod live_guard_steps {
    #[deprecated(note = "use `QuiescePolicy`")]
    pub type Hold = tresor_worker_lease::port::guest::QuiescePolicy;
    #[deprecated(note = "use `QuiesceFailure`")]
    pub type NotHeld = crate::live::guard::steps::QuiesceFailure;
    #[deprecated(note = "use `GuardParameters`")]
    pub type Order = crate::live::guard::steps::GuardParameters;
    #[deprecated(note = "use `GuardStateMachine`")]
    pub type Steps = crate::live::guard::steps::GuardStateMachine;
    #[deprecated(note = "use `GuardMessage`")]
    pub type Told = crate::live::guard::steps::GuardMessage;
    #[deprecated(note = "use `JobOwner`")]
    pub type Whose = crate::live::guard::steps::JobOwner;
}

pub(crate) mod live_hypervisor {
    #[deprecated(note = "use `PauseReason`")]
    pub type Pause = tresor_worker_lease::port::guest::PauseReason;
    #[deprecated(note = "use `StreamProgress`")]
    pub type Pulled = crate::live::hypervisor::StreamProgress;
    #[deprecated(note = "use `VmRunState`")]
    pub type State = tresor_worker_lease::port::guest::VmRunState;
}

pub(crate) mod live_leftovers {
    #[deprecated(note = "use `JobSlotState`")]
    pub type Standing = crate::live::leftovers::JobSlotState;
}

pub(crate) mod live {
    #[deprecated(note = "use `bare_qemu`")]
    pub use crate::live::bare_qemu as bare;
    #[deprecated(note = "use `carried_changes`")]
    pub use crate::live::carried_changes as past;
    #[deprecated(note = "use `consistency`")]
    pub use crate::live::consistency as claim;
    #[deprecated(note = "use `libvirt_xml`")]
    pub use crate::live::libvirt_xml as orders;
    #[deprecated(note = "use `scratch_space`")]
    pub use crate::live::scratch_space as room;
}

pub(crate) mod live_plan {
    #[deprecated(note = "use `ParentVmState`")]
    pub type Before = crate::live::plan::ParentVmState;
    #[deprecated(note = "use `CurrentVmState`")]
    pub type Now = crate::live::plan::CurrentVmState;
    #[deprecated(note = "use `DiskReadMode`")]
    pub type Reading = crate::live::plan::DiskReadMode;
    #[deprecated(note = "use `FullReadReason`")]
    pub type Why = tresor_worker_lease::port::guest::FullReadReason;
}

pub(crate) mod live_scratch_space {
    #[deprecated(note = "use `BackupJobLimits`")]
    pub type Bounds = crate::live::scratch_space::BackupJobLimits;
    #[deprecated(note = "use `EarlyEndReason`")]
    pub type End = crate::live::scratch_space::EarlyEndReason;
    #[deprecated(note = "use `BackupJobSample`")]
    pub type Look = crate::live::scratch_space::BackupJobSample;
    #[deprecated(note = "use `ScratchSpaceError`")]
    pub type TooLittleRoom = crate::live::scratch_space::ScratchSpaceError;
}

pub(crate) mod live_trust {
    #[deprecated(note = "use `UntrustedRanges`")]
    pub type Suspicion = crate::live::trust::UntrustedRanges;
}
