//! The names that released versions had for items of this crate. Each module here is re-exported where its names were.
//!
//! `scripts/library_api.py` checks them. New code uses none of them.

pub(crate) mod backend {
    #[deprecated(note = "use `StoreCapabilities`")]
    pub type Abilities = crate::backend::StoreCapabilities;
    #[deprecated(note = "use `PackDamage`")]
    pub type Harm = crate::backend::PackDamage;
    #[deprecated(note = "use `Bounded`")]
    pub use crate::backend::Bounded as Limited;
    #[deprecated(note = "use `FlightBounds`")]
    pub type Limits = crate::backend::FlightBounds;
    #[deprecated(note = "use `ListedObject`")]
    pub type Listed = crate::backend::ListedObject;
    #[deprecated(note = "use `WriterOutput`")]
    pub type PartPut = crate::backend::WriterOutput;
    #[deprecated(note = "use `RelayedBody`")]
    pub type Pieces = crate::backend::RelayedBody;
    #[deprecated(note = "use `AttemptPlacement`")]
    pub type Placed = crate::backend::AttemptPlacement;
    #[deprecated(note = "use `RequestTimes`")]
    pub type Times = crate::backend::RequestTimes;
    #[deprecated(note = "use `RelayRead`")]
    pub type Wanted = crate::backend::RelayRead;
}

pub(crate) mod buffers {
    #[deprecated(note = "use `ReusableBuffer`")]
    pub use crate::buffers::ReusableBuffer as Reused;
}

pub(crate) mod catalogue {
    #[deprecated(note = "use `CATALOGUES_KEPT`")]
    pub use crate::catalogue::CATALOGUES_KEPT as CATALOGS_KEPT;
    #[deprecated(note = "use `Catalogue`")]
    pub type Catalog = crate::catalogue::Catalogue;
    #[deprecated(note = "use `CatalogueId`")]
    pub type CatalogId = crate::catalogue::CatalogueId;
    #[deprecated(note = "use `SoftDeletion`")]
    pub type Hidden = crate::catalogue::SoftDeletion;
}

pub(crate) mod chunk {
    #[deprecated(note = "use `Tile`")]
    pub type Piece = crate::chunk::Tile;
    #[deprecated(note = "use `FingerprintHasher`")]
    pub use crate::chunk::FingerprintHasher as Printing;
}

pub(crate) mod chunk_recut {
    #[deprecated(note = "use `RecutStep`")]
    pub type Need = crate::chunk::recut::RecutStep;
}

pub(crate) mod copy {
    #[deprecated(note = "use `StoreDiff`")]
    pub type Compared = crate::copy::StoreDiff;
    #[deprecated(note = "use `CopyOutcome`")]
    pub type Copy = crate::copy::CopyOutcome;
    #[deprecated(note = "use `JoinContext`")]
    pub use crate::copy::JoinContext as Joining;
    #[deprecated(note = "use `MissingObjects`")]
    pub type Lacks = crate::copy::MissingObjects;
    #[deprecated(note = "use `NeededPacks`")]
    pub type Needed = crate::copy::NeededPacks;
    #[deprecated(note = "use `LocationOverlap`")]
    pub type Place = crate::copy::LocationOverlap;
    #[deprecated(note = "use `SeedReport`")]
    pub type Seeded = crate::copy::SeedReport;
}

pub(crate) mod error {
    #[deprecated(note = "use `ErrorContext`")]
    pub use crate::ErrorContext as Doing;
}

pub(crate) mod ids {
    #[deprecated(note = "use `tresor_vocabulary::ids::ItemId`")]
    pub use tresor_vocabulary::ids::ItemId;
    #[deprecated(note = "use `tresor_vocabulary::ids::PointId`")]
    pub use tresor_vocabulary::ids::PointId;
    #[deprecated(note = "use `tresor_vocabulary::ids::VaultId`")]
    pub use tresor_vocabulary::ids::VaultId;
    #[deprecated(note = "use `tresor_vocabulary::ids::random_bytes`")]
    pub use tresor_vocabulary::ids::random_bytes;
}

pub(crate) mod index_checkpoint {
    #[deprecated(note = "use `CheckpointListing`")]
    pub type Listed = crate::index::checkpoint::CheckpointListing;
    #[deprecated(note = "use `CheckpointPiece`")]
    pub type Piece = crate::index::checkpoint::CheckpointPiece;
}

pub(crate) mod index_entry {
    #[deprecated(note = "use `RebuiltEntry`")]
    pub type Found = crate::index::RebuiltEntry;
}

pub(crate) mod index {
    #[deprecated(note = "use `LookupResult`")]
    pub type Answer = crate::index::LookupResult;
    #[deprecated(note = "use `ActivePackList`")]
    pub type ByList = crate::index::ActivePackList;
    #[deprecated(note = "use `RebuiltEntry`")]
    pub type Found = crate::index::RebuiltEntry;
}

pub(crate) mod index_rocks {
    #[deprecated(note = "use `SlotRebuild`")]
    pub type Filling = crate::index::rocks::SlotRebuild;
    #[deprecated(note = "use `BulkLoad`")]
    pub type Load = crate::index::rocks::BulkLoad;
}

pub(crate) mod index_segment {
    #[deprecated(note = "use `IndexSegmentBuilder`")]
    pub type SegmentBuilder = crate::index::segment::IndexSegmentBuilder;
    #[deprecated(note = "use `IndexSegmentEntry`")]
    pub type SegmentEntry = crate::index::segment::IndexSegmentEntry;
}

pub(crate) mod keys {
    #[deprecated(note = "use `IgnoredRevision`")]
    pub type Ignored = crate::keys::IgnoredRevision;
    #[deprecated(note = "use `NewKeySlot`")]
    pub type NewSlot = crate::keys::NewKeySlot;
    #[deprecated(note = "use `OpenedKeys`")]
    pub type Opened = crate::keys::OpenedKeys;
    #[deprecated(note = "use `KeySlotInfo`")]
    pub type SlotInfo = crate::keys::KeySlotInfo;
    #[deprecated(note = "use `KeySlotKind`")]
    pub type SlotKind = crate::keys::KeySlotKind;
    #[deprecated(note = "use `StretchedPassphrase`")]
    pub type Stretched = crate::keys::StretchedPassphrase;
}

pub(crate) mod root {
    #[deprecated(note = "use `ErrorContext`")]
    pub use crate::ErrorContext as Doing;
    #[deprecated(note = "use `tresor_vocabulary::failure::Kind`")]
    pub type Kind = tresor_vocabulary::failure::Kind;
    #[deprecated(note = "use `bounds`")]
    pub use crate::bounds as limits;
    #[deprecated(note = "use `catalogue`")]
    pub use crate::catalogue as catalog;
}

pub(crate) mod pack {
    #[deprecated(note = "use `PlacedFrame`")]
    pub type Placed = crate::pack::PlacedFrame;
}

pub(crate) mod sweep {
    #[deprecated(note = "use `ExpectedAbsences`")]
    pub use crate::sweep::ExpectedAbsences as Absences;
    #[deprecated(note = "use `MarkSet`")]
    pub type Marked = crate::sweep::MarkSet;
    #[deprecated(note = "use `RelocationResolver`")]
    pub type MovedPlaces = crate::sweep::RelocationResolver;
    #[deprecated(note = "use `VaultListing`")]
    pub type Names = crate::sweep::VaultListing;
    #[deprecated(note = "use `StepResult`")]
    pub type Paper = crate::sweep::StepResult;
    #[deprecated(note = "use `PlaceRanges`")]
    pub use crate::sweep::PlaceRanges as Places;
    #[deprecated(note = "use `StepResultWriter`")]
    pub use crate::sweep::StepResultWriter as PaperWriter;
    #[deprecated(note = "use `PlannedList`")]
    pub type Planned = crate::sweep::PlannedList;
    #[deprecated(note = "use `PackStatus`")]
    pub type Standing = crate::sweep::PackStatus;
    #[deprecated(note = "use `CondemnedTotals`")]
    pub type StruckNumbers = crate::sweep::CondemnedTotals;
}

pub(crate) mod throttle {
    #[deprecated(note = "use `ThrottleChain`")]
    pub type Pace = crate::throttle::ThrottleChain;
    #[deprecated(note = "use `ThrottleCounters`")]
    pub type Passed = crate::throttle::ThrottleCounters;
}

pub(crate) mod vault_claim {
    #[deprecated(note = "use `ClaimStatus`")]
    pub type Standing = crate::vault::claim::ClaimStatus;
}

pub(crate) mod vault_create {
    #[deprecated(note = "use `CreatedVault`")]
    pub type Created = crate::vault::create::CreatedVault;
    #[deprecated(note = "use `PreparedVault`")]
    pub type Prepared = crate::vault::create::PreparedVault;
}

pub(crate) mod vault {
    #[deprecated(note = "use `UploadPressure`")]
    pub type Backlog = crate::vault::UploadPressure;
    #[deprecated(note = "use `PackWriteTotals`")]
    pub type Written = crate::vault::PackWriteTotals;
}

pub(crate) mod vault_names {
    #[deprecated(note = "use `CATALOGUE`")]
    pub use crate::vault::names::CATALOGUE as CATALOG;
    #[deprecated(note = "use `catalogue`")]
    pub use crate::vault::names::catalogue as catalog;
    #[deprecated(note = "use `catalogue_part`")]
    pub use crate::vault::names::catalogue_part as catalog_part;
    #[deprecated(note = "use `index_segment`")]
    pub use crate::vault::names::index_segment as segment;
    #[deprecated(note = "use `parse_catalogue`")]
    pub use crate::vault::names::parse_catalogue as parse_catalog;
    #[deprecated(note = "use `parse_catalogue_part`")]
    pub use crate::vault::names::parse_catalogue_part as parse_catalog_part;
    #[deprecated(note = "use `parse_index_segment`")]
    pub use crate::vault::names::parse_index_segment as parse_segment;
}

pub(crate) mod verify {
    #[deprecated(note = "use `VerifyTotals`")]
    pub type Checked = crate::verify::VerifyTotals;
    #[deprecated(note = "use `DamageSite`")]
    pub type Spot = crate::verify::DamageSite;
}
