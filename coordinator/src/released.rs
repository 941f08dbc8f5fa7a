//! The names that released versions had for items of this crate. Each module here is re-exported where its names were.
//!
//! `scripts/library_api.py` checks them. New code uses none of them.

pub(crate) mod process_embedded {
    #[deprecated(note = "use `JobsInProgress`")]
    pub type UnderWay = crate::process::embedded::JobsInProgress;
}

pub(crate) mod process {
    #[deprecated(note = "use `BoundAddresses`")]
    pub type Bound = crate::process::BoundAddresses;
    #[deprecated(note = "use `SalvageSummary`")]
    pub type Inventory = crate::process::SalvageSummary;
    #[deprecated(note = "use `RecoverySettings`")]
    pub type Refounding = crate::process::RecoverySettings;
    #[deprecated(note = "use `SalvagedState`")]
    pub type Remains = crate::process::SalvagedState;
    #[deprecated(note = "use `SalvageError`")]
    pub type RemainsError = crate::process::SalvageError;
}
