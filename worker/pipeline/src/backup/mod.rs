//! Backup: from disk sources to a committed recovery point.
//!
//! ```text
//! segments (read ▸ cut ▸ name ▸ compare with the parent ▸ ask the index; many at once, results in disk order; several disks at once)
//!   ▸ frames (what is new, in disk order) ▸ compress (all cores) ▸ packer (seal, pack, put, index, grow the recipe) ▸ commit
//! ```
//! Every arrow is a bounded queue.
//!
//! Start with `pipeline`, which runs a backup from session to commit. Then read `plan`, `read`, `segment`, `frames` and `packer`.
//! `step` has the types that these stages pass on: `Step`, `NewLeaf` and `Run`.
//!
//! The rest handles special cases. `deferred` waits for chunks that other sessions are storing. `revalidate` repeats lookups after
//! index slots have moved. `damage` tracks damaged locations. `undeclared` refuses disks of ambiguous format, and `unfinished` refuses
//! half-restored disks. `attachments` stores small files with a point. `level` chooses the compression level.
//! `patch` and `grain_cache` store small writes in a vault of format 2, and `format_advice` recommends that format.
//! `rewrite` chooses the segments that are stored again, because they have become costly to read.
//! `point_source` and `point_copy` back up a point again.

pub mod attachments;
mod cached_fingerprint;
mod damage;
mod deferred;
mod flight;
mod format_advice;
mod frames;
mod grain_cache;
mod helpers;
mod level;
mod packer;
mod patch;
mod pipeline;
mod plan;
#[doc(hidden)]
pub mod point_copy;
#[doc(hidden)]
pub mod point_source;
mod ranges;
mod read;
mod refill;
mod revalidate;
mod rewrite;
mod scrambled;
mod segment;
mod segment_buffers;
mod step;
mod undeclared;
mod unfinished;
mod write_pipeline;

use std::path::PathBuf;
use std::sync::Arc;
use tresor_vocabulary::lineage::Lineage;
use tresor_worker_disk::source::DiskSource;
use tresor_worker_host::extent::Extent;
use tresor_worker_host::progress::Progress;

use async_trait::async_trait;
use bytes::Bytes;
use tokio_util::sync::CancellationToken;
use tresor_proto::damage::Damage;
use tresor_storage::ids::{ChunkId, Location};
use tresor_storage::index::slot::SlotSet;
use tresor_storage::index::{ChunkIndex, IndexSession};
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::{Vault, VaultReader};
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::ids::{ItemId, PointId};

use crate::control::Control;
use crate::error::WorkerError;

pub use damage::KnownDamage;
pub use helpers::{Helper, HelperError, RangeEngine, RangeOrder, RangeRequest, RangeResult, run_range};
pub use pipeline::run;
pub use refill::{Coding, Refill};
pub use write_pipeline::writer_of;

#[doc(hidden)]
pub use crate::released::backup::*;

/// The reason why a point of files and devices is only crash-consistent.
pub const UNAIDED: &str = "disks were read as they lay, without the guest's help";

/// The services that a job on a vault uses.
#[derive(Clone)]
pub struct Engine {
    pub vault: Arc<Vault>,
    /// Reads parents' recipes.
    pub reader: Arc<VaultReader>,
    pub index: Arc<dyn ChunkIndex>,
    /// Opens sessions and commits points.
    pub control: Arc<dyn Control>,
    /// Set if the index is distributed over workers. Its slots may change owners during a backup.
    pub shares: Option<Arc<dyn Shares>>,
    /// Other workers that can read the disks. They take ranges of large ones.
    pub helpers: Vec<Arc<dyn Helper>>,
    /// Verify results from the log or the vault's catalogue. The index may have lost its own damage records.
    pub damage: Arc<Damage>,
    /// The file that caches grain fingerprints. Without it, no segment is patched.
    pub grain_cache: Option<PathBuf>,
}

/// An index whose slots can change owners. A former owner's answers are not valid for a commit.
#[async_trait]
pub trait Shares: Send + Sync + 'static {
    /// Slots that changed owners since they gave an answer on which this session relies.
    fn moved(&self) -> SlotSet;

    /// Waits, with a timeout, for a slot map that shows the move. The log may know of it before this worker does.
    async fn news(&self);

    /// Discards the earlier answers of these slots, before they are queried again.
    fn ask_again(&self, slots: &SlotSet);

    /// Inserts entries that cover their packs only in part.
    async fn insert_some(&self, session: IndexSession, entries: &[(ChunkId, Location)]);

    /// Waits, with a timeout, until all inserts are acknowledged or abandoned.
    async fn settle(&self);
}

/// Which of a disk's ranges may differ from the parent point.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Changes {
    /// Everything allocated is read. Deduplication still applies.
    Unknown,
    /// Only these extents differ. Valid only for a disk that the parent point has, with the same size.
    Only(Vec<Extent>),
}

#[derive(Clone)]
pub struct BackupDisk {
    pub name: String,
    pub source: Arc<dyn DiskSource>,
    pub changes: Changes,
    /// The disk's name in the parent point, if it was renamed.
    pub follows: Option<String>,
    /// Bytes of a logical sector, if the caller knows more than the source.
    pub sector_size: Option<u32>,
}

/// A callback for when all disks are read, before the point is committed.
#[async_trait]
pub trait WhenRead: Send + Sync + 'static {
    /// Releases the resources behind the sources. Fails if the data may not be from one instant; then no point is made.
    /// Returns more files for the point.
    async fn all_read(&self) -> Result<Vec<(String, Bytes)>, WorkerError>;
}

#[derive(Clone)]
pub struct BackupRequest {
    pub item: ItemId,
    pub item_name: String,
    /// A fresh id for this attempt.
    pub point: PointId,
    /// Names must be unique.
    pub disks: Vec<BackupDisk>,
    /// Small files that are kept with the point, by name.
    pub files: Vec<(String, Bytes)>,
    /// The point to compare with: the item's newest.
    pub parent: Option<Manifest>,
    /// When reading begins, RFC 3339 in UTC.
    pub time: String,
    /// Until when the point is to be kept, RFC 3339.
    pub keep_until: Option<String>,
    /// The consistency that the caller has achieved.
    pub consistency: Consistency,
    /// Why no higher consistency was reached.
    pub consistency_reason: String,
    /// Disks may change while they are read; the point is marked.
    pub allow_live: bool,
    pub effort: Effort,
    pub when_read: Option<Arc<dyn WhenRead>>,
    pub lineage: Lineage,
}

/// The CPU budget of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Effort {
    /// Cores that cut and compress.
    pub cores: usize,
    /// zstd level of data frames. None: a backup compresses harder while cores are idle.
    pub compression_level: Option<i32>,
}

impl Effort {
    /// The level if none is configured and cores are busy.
    pub const QUICK: i32 = 1;

    /// The level for the few frames that are written outside the main pipeline.
    fn level_of_few(self) -> i32 {
        self.compression_level.unwrap_or(Self::QUICK)
    }
}

impl Default for Effort {
    fn default() -> Self {
        Self {
            cores: std::thread::available_parallelism().map_or(2, usize::from),
            compression_level: None,
        }
    }
}

#[derive(Debug, Clone)]
pub struct BackupOutcome {
    pub manifest: Manifest,
    pub counts: Counts,
    /// One sentence each, for the operator.
    pub warnings: Vec<String>,
}

/// Progress reporting and cancellation for a running backup.
#[derive(Clone, Default)]
pub struct Steering {
    pub progress: Arc<Progress>,
    /// Data stored before a cancellation stays as garbage that the next attempt reuses.
    pub cancel: CancellationToken,
}
