//! The names that released versions had for items of this crate. Each module here is re-exported where its names were.
//!
//! `scripts/library_api.py` checks them. New code uses none of them.

pub(crate) mod channels {
    #[deprecated(note = "use `DeliveryFailure`")]
    pub type ChannelTrouble = crate::channels::DeliveryFailure;
    #[deprecated(note = "use `MessageEntry`")]
    pub type Note = crate::channels::MessageEntry;
    #[deprecated(note = "use `OutboxMessage`")]
    pub type Parcel = crate::channels::OutboxMessage;
    #[deprecated(note = "use `NotificationBatch`")]
    pub type Telling = crate::channels::NotificationBatch;
    #[deprecated(note = "use `NotifiedKind`")]
    pub type Thing = crate::channels::NotifiedKind;
    #[deprecated(note = "use `ReportRecord`")]
    pub type Told = crate::channels::ReportRecord;
    #[deprecated(note = "use `ReportKey`")]
    pub type ToldOf = crate::channels::ReportKey;
}

pub(crate) mod command {
    #[deprecated(note = "use `tresor_vocabulary::consistency::Consistency`")]
    pub type Consistency = tresor_vocabulary::consistency::Consistency;
    #[deprecated(note = "use `CopyProgress`")]
    pub type Copied = crate::backlog::CopyProgress;
    #[deprecated(note = "use `tresor_vocabulary::counts::Counts`")]
    pub type Counts = tresor_vocabulary::counts::Counts;
    #[deprecated(note = "use `VerifyOutcome`")]
    pub type Examination = crate::command::VerifyOutcome;
    #[deprecated(note = "use `Kind`")]
    pub type FailureKind = tresor_vocabulary::failure::Kind;
    #[deprecated(note = "use `BootstrapSpec`")]
    pub type Founding = crate::command::BootstrapSpec;
    #[deprecated(note = "use `FreedTotals`")]
    pub type Freed = crate::command::FreedTotals;
    #[deprecated(note = "use `QuiesceMode`")]
    pub type Hold = crate::command::QuiesceMode;
    #[deprecated(note = "use `PackListSummary`")]
    pub type ListSaid = crate::command::PackListSummary;
    #[deprecated(note = "use `VmLocator`")]
    pub type MachineAt = crate::command::VmLocator;
    #[deprecated(note = "use `GroupBackupResult`")]
    pub type MachinesDone = crate::command::GroupBackupResult;
    #[deprecated(note = "use `MemberBackupCounts`")]
    pub type Made = crate::command::MemberBackupCounts;
    #[deprecated(note = "use `PointNote`")]
    pub type Note = crate::command::PointNote;
    #[deprecated(note = "use `PartUpload`")]
    pub type PartPut = crate::backlog::PartUpload;
    #[deprecated(note = "use `ObjectPlacement`")]
    pub type Placed = crate::backlog::ObjectPlacement;
    #[deprecated(note = "use `StoreRequirement`")]
    pub type Reach = crate::command::StoreRequirement;
    #[deprecated(note = "use `CondemnedBatch`")]
    pub type Struck = crate::command::CondemnedBatch;
    #[deprecated(note = "use `SweepPartResult`")]
    pub type Swept = crate::command::SweepPartResult;
    #[deprecated(note = "use `GroupQuiesce`")]
    pub type Together = crate::command::GroupQuiesce;
    #[deprecated(note = "use `SignInSpec`")]
    pub type VisitSpec = crate::command::SignInSpec;
    #[deprecated(note = "use `WorkerCapabilities`")]
    pub type WorkerFacts = crate::command::WorkerCapabilities;
}

pub(crate) mod entry {
    #[deprecated(note = "use `LOG_VERSION`")]
    pub use crate::entry::LOG_VERSION as ENTRY_FORM;
}

pub(crate) mod root {
    #[deprecated(note = "use `DETACHED_MAX`")]
    pub use crate::DETACHED_MAX as APART_MAX;
    #[deprecated(note = "use `RecoverySpec`")]
    pub type Refounding = crate::RecoverySpec;
    #[deprecated(note = "use `RowSelector`")]
    pub type RowOf = crate::RowSelector;
}

pub(crate) mod queue {
    #[deprecated(note = "use `JobClass`")]
    pub type Kind = crate::queue::JobClass;
    #[deprecated(note = "use `JobLocation`")]
    pub type Place = crate::queue::JobLocation;
}

pub(crate) mod rows {
    #[deprecated(note = "use `CachedReply`")]
    pub type Answered = crate::rows::CachedReply;
    #[deprecated(note = "use `AuditRecord`")]
    pub type Audited = crate::rows::AuditRecord;
    #[deprecated(note = "use `JobFailure`")]
    pub type FailedAt = crate::rows::JobFailure;
    #[deprecated(note = "use `LogCounters`")]
    pub type Marks = crate::rows::LogCounters;
    #[deprecated(note = "use `VerifySummary`")]
    pub type Verified = crate::rows::VerifySummary;
}
