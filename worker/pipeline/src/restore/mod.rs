//! Restores disks from the recipes of a recovery point.
//!
//! The recipe is read in windows. In each window, chunks are grouped by pack, and neighbouring frames are fetched with one request.
//! Each chunk is written only after its tag and its id are verified. Read `place` (targets), `disks` (concurrency), `plan`, then `pipeline`.
//!
//! For an in-place restore, `compare` finds the differences, `in_place` chooses how to write them, and `guarded` handles power failures.
//! `resume` continues the new files of an interrupted restore with the same comparison.

mod changed_clusters;
mod compare;
mod disks;
mod edges;
mod guarded;
mod in_place;
mod lost;
mod pending;
pub(crate) mod pipeline;
mod place;
pub(crate) mod plan;
mod restore_preview;
mod resume;
mod scan;
mod share;
mod space_check;
mod targets;

use std::sync::Arc;

use tokio_util::sync::CancellationToken;
use tresor_storage::recipe::Root;
use tresor_worker_disk::sink::DiskSink;
use tresor_worker_host::progress::Progress;

#[doc(hidden)]
pub use changed_clusters::{CLUSTER, changed_clusters};
#[doc(hidden)]
pub use disks::run_disks_with;
pub use disks::{DisksRequest, run_disks, run_disks_into};
pub use pipeline::run;
pub use place::spec_of;
pub use place::{
    Existing, PlacedDisk, choose_disks, make_folder, merge_gap, place_disks, refuse_wrong_names, refuse_wrong_targets,
};
pub use restore_preview::outlook;
#[doc(hidden)]
pub use restore_preview::{PreviewEffort, outlook_with};
#[doc(hidden)]
pub use resume::Resumption;
pub use scan::preview;
pub(crate) use share::MEMORY_MAX;
pub use space_check::{free, lacking};
pub use targets::{DestinationKind, Target, plan_targets};

#[doc(hidden)]
pub use crate::released::restore::*;

#[derive(Clone)]
pub struct RestoreRequest {
    pub disk: String,
    pub root: Root,
    /// Must be at least as large as the disk.
    pub sink: Arc<dyn DiskSink>,
    /// Compare with the target, and write only the differences.
    pub in_place: bool,
    /// Finish despite damage, and leave damaged ranges zeroed (new target) or unchanged (in place). Otherwise damage fails the restore.
    pub allow_damage: bool,
    /// Two frames of a pack with more bytes between them never share a request. It is the store's break-even point.
    pub merge_gap: u64,
    /// Cores that decode frames.
    pub cores: usize,
    /// The number of disks restored concurrently, including this one. They share one memory budget.
    pub side_by_side: usize,
    pub progress: Arc<Progress>,
    pub cancel: CancellationToken,
}

/// Gap that is worth fetching on a local store, bytes.
pub const MERGE_GAP_LOCAL: u64 = 128 << 10;
/// The longest gap that may be worth fetching over a network, bytes.
pub const MERGE_GAP_REMOTE: u64 = 2 << 20;

/// A byte range of the disk that could not be restored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Damage {
    pub offset: u64,
    pub length: u64,
    /// The error chain.
    pub why: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RestoreOutcome {
    /// Bytes written to the target (zeros not counted).
    pub bytes_written: u64,
    /// Bytes that already matched, in an in-place restore.
    pub bytes_equal: u64,
    pub bytes_fetched: u64,
    /// Read requests to the store.
    pub requests: u64,
    pub chunks: u64,
    pub damage: Vec<Damage>,
    /// Warnings for the operator. They are already logged.
    pub warnings: Vec<String>,
}

/// What a restore would do.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RestorePreview {
    /// Bytes of the disk that are not holes.
    pub bytes_data: u64,
    pub bytes_fetched: u64,
    pub requests: u64,
    pub packs: u64,
}
