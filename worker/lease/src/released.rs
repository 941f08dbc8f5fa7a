//! The names that released versions had for items of this crate. Each module here is re-exported where its names were.
//!
//! `scripts/library_api.py` checks them. New code uses none of them.

pub(crate) mod detached {
    #[deprecated(note = "use `DetachedLauncher`")]
    pub type Apart = crate::detached::DetachedLauncher;
}

pub(crate) mod port {
    #[deprecated(note = "use `HeartbeatReply`")]
    pub type Beat = crate::port::HeartbeatReply;
    #[deprecated(note = "use `PeerLease`")]
    pub type OthersLease = crate::port::PeerLease;
    #[deprecated(note = "use `StoreSpace`")]
    pub type StoreRoom = crate::port::StoreSpace;
    #[deprecated(note = "use `detached`")]
    pub use crate::port::detached as apart;
}

pub(crate) mod port_machine {
    #[deprecated(note = "use `BarrierStep`")]
    pub type BarrierArrival = tresor_vocabulary::values::BarrierStep;
    #[deprecated(note = "use `BarrierAction`")]
    pub type BarrierCommand = tresor_vocabulary::values::BarrierAction;
    #[deprecated(note = "use `VmLookupKey`")]
    pub type MachineAt = crate::port::machine::VmLookupKey;
    #[deprecated(note = "use `VmBackupResult`")]
    pub type MachineMade = crate::port::machine::VmBackupResult;
    #[deprecated(note = "use `VmBackupResults`")]
    pub type MachinesMade = crate::port::machine::VmBackupResults;
    #[deprecated(note = "use `BarrierAction`")]
    pub type Next = tresor_vocabulary::values::BarrierAction;
    #[deprecated(note = "use `BarrierStep`")]
    pub type Reached = tresor_vocabulary::values::BarrierStep;
    #[deprecated(note = "use `DiscoveredVm`")]
    pub type SeenMachine = crate::port::machine::DiscoveredVm;
}

pub(crate) mod port_store {
    #[deprecated(note = "use `CopyJobResult`")]
    pub type Copied = crate::port::store::CopyJobResult;
    #[deprecated(note = "use `LeaseBacklogRow`")]
    pub type OwedRow = crate::port::store::LeaseBacklogRow;
    #[deprecated(note = "use `ReplicaProgress`")]
    pub type Reached = crate::port::store::ReplicaProgress;
    #[deprecated(note = "use `LeaseStoreState`")]
    pub type StoreStanding = crate::port::store::LeaseStoreState;
}

pub(crate) mod port_sweep {
    #[deprecated(note = "use `DeletionTotals`")]
    pub type Freed = crate::port::sweep::DeletionTotals;
    #[deprecated(note = "use `PackListReport`")]
    pub type ListSaid = crate::port::sweep::PackListReport;
    #[deprecated(note = "use `StepResultRef`")]
    pub type PaperOf = crate::port::sweep::StepResultRef;
    #[deprecated(note = "use `SweepJobResult`")]
    pub type Swept = crate::port::sweep::SweepJobResult;
}
