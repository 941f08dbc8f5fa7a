//! The names that released versions had for items of this crate. Each module here is re-exported where its names were.
//!
//! `scripts/library_api.py` checks them. New code uses none of them.

pub(crate) mod backup {
    #[deprecated(note = "use `Counts`")]
    pub type BackupCounts = tresor_vocabulary::counts::Counts;
    #[deprecated(note = "use `RangeEngine`")]
    pub type PartEngine = crate::backup::RangeEngine;
    #[deprecated(note = "use `RangeResult`")]
    pub type PartMade = crate::backup::RangeResult;
    #[deprecated(note = "use `RangeOrder`")]
    pub type PartOrder = crate::backup::RangeOrder;
    #[deprecated(note = "use `RangeRequest`")]
    pub type PartRequest = crate::backup::RangeRequest;
    #[deprecated(note = "use `run_range`")]
    pub use crate::backup::run_range as run_part;
}

pub(crate) mod control_catalogue {
    #[deprecated(note = "use `NewestCatalogue`")]
    pub type Found = crate::control::catalogue::NewestCatalogue;
}

pub(crate) mod control {
    #[deprecated(note = "use `catalogue`")]
    pub use crate::control::catalogue as catalog;
}

pub(crate) mod home {
    #[deprecated(note = "use `tresor_worker::index::IndexState`")]
    pub type IndexState = crate::index::IndexState;
    #[deprecated(note = "use `VaultSelector`")]
    pub use crate::home::VaultSelector as Place;
}

pub(crate) mod home_open {
    #[deprecated(note = "use `VaultSelector`")]
    pub use crate::home::VaultSelector as Place;
}

pub(crate) mod limits {
    #[deprecated(note = "use `LimitsUpdate`")]
    pub type LimitsTold = crate::limits::LimitsUpdate;
    #[deprecated(note = "use `ShareReport`")]
    pub type ShareSaid = crate::limits::ShareReport;
    #[deprecated(note = "use `ShareGrants`")]
    pub type SharesGiven = crate::limits::ShareGrants;
}

pub(crate) mod restore {
    #[deprecated(note = "use `PlacedDisk`")]
    pub use crate::restore::PlacedDisk as Placed;
    #[deprecated(note = "use `DestinationKind`")]
    pub type There = crate::restore::DestinationKind;
}
