//! Backup: from disk sources to a committed recovery point.
//!
//! ```text
//! segments (read ▸ cut ▸ name ▸ compare with the parent ▸ ask the index; many at once, results in disk order; several disks at once)
//!   ▸ frames (what is new, in disk order) ▸ compress (all cores) ▸ packer (seal, pack, put, index, grow the recipe) ▸ commit
//! ```
//! Every arrow is a bounded queue.
//!
//! Begin with `pipeline`, which makes a backup from its session to its commit. Then read `plan`, `read`, `segment`,
//! `frames` and `packer`. `step` has the few types that a segment is on this way: a `Step` of its disk, with a
//! `NewLeaf` of `Run`s if something in it is new.
//!
//! The rest is for special cases. `deferred` waits for chunks that other sessions are storing at the same time. `revalidate`
//! asks again when a share of the index got another owner meanwhile. `damage` knows what must not be relied on, and
//! `undeclared` asks a person how a disk is to be read, and `unfinished` refuses half-restored disks. `attachments` keeps
//! small files with a point. `level` chooses how hard to compress.

pub mod attachments;
mod cached_fingerprint;
mod damage;
mod deferred;
mod flight;
mod frames;
mod helpers;
mod level;
mod line;
mod packer;
mod pipeline;
mod plan;
mod ranges;
mod read;
mod refill;
mod revalidate;
mod segment;
mod step;
mod undeclared;
mod unfinished;

use std::sync::Arc;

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
use crate::extent::Extent;
use crate::progress::Progress;
use crate::source::DiskSource;

pub use damage::KnownDamage;
pub use helpers::{Helper, HelperError, RangeEngine, RangeMade, RangeOrder, RangeRequest, run_range};
pub use line::writer_of;
pub use pipeline::run;
pub use refill::{Coding, Refill};

/// Why a point of files and devices is not more than crash-consistent.
pub const UNAIDED: &str = "disks were read as they lay, without the guest's help";

/// What every job on a vault works with.
#[derive(Clone)]
pub struct Engine {
    /// The vault.
    pub vault: Arc<Vault>,
    /// Reads parents' recipes.
    pub reader: Arc<VaultReader>,
    /// Its index.
    pub index: Arc<dyn ChunkIndex>,
    /// Who decides.
    pub control: Arc<dyn Control>,
    /// The index, where it is in shares that other workers answer for: they may change hands while a backup runs.
    pub shares: Option<Arc<dyn Shares>>,
    /// Other workers that can read the disks, too: they take ranges of large ones.
    pub helpers: Vec<Arc<dyn Helper>>,
    /// Where verifies have found damage, as the log or the vault's catalogue has it: an index may have forgotten.
    pub damage: Arc<Damage>,
}

/// An index in shares that change hands. What a share's former owner answered does not count for a commit.
#[async_trait]
pub trait Shares: Send + Sync + 'static {
    /// Shares that changed hands since they answered something that this session stands on.
    fn moved(&self) -> SlotSet;

    /// Waits, a bounded time, until it is known what moved: the log may know of it before this worker does.
    async fn news(&self);

    /// Begins to ask again: what these answered so far does not count any more.
    fn ask_again(&self, slots: &SlotSet);

    /// Inserts some of the entries of packs, and not all of them.
    async fn insert_some(&self, session: IndexSession, entries: &[(ChunkId, Location)]);

    /// Waits, a bounded time, until what was inserted is acknowledged or given up.
    async fn settle(&self);
}

/// Which of a disk's ranges may differ from the parent point.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Changes {
    /// Not known: everything allocated is read, and what is equal is stored once anyway.
    Unknown,
    /// Nothing outside of these differs. Only for a disk that the parent point has, in its size then.
    Only(Vec<Extent>),
}

/// A disk to back up.
#[derive(Clone)]
pub struct BackupDisk {
    /// Its name in the item.
    pub name: String,
    /// Where it is read.
    pub source: Arc<dyn DiskSource>,
    /// What may have changed.
    pub changes: Changes,
    /// The name of the parent's disk that it was, where that had another name.
    pub follows: Option<String>,
    /// Bytes of a logical sector, if the caller knows more than the source.
    pub sector_size: Option<u32>,
}

/// Hears that all disks were read, before the point is made.
#[async_trait]
pub trait WhenRead: Send + Sync + 'static {
    /// Lets go of what the sources are read from.
    ///
    /// # Errors
    /// When what was read is perhaps not of one moment: then there is no point.
    async fn all_read(&self) -> Result<(), WorkerError>;
}

/// A backup to make.
#[derive(Clone)]
pub struct BackupRequest {
    /// The item.
    pub item: ItemId,
    /// Its name.
    pub item_name: String,
    /// The point, drawn for this attempt.
    pub point: PointId,
    /// Its disks, each name once.
    pub disks: Vec<BackupDisk>,
    /// Small files that are kept with the point, by name.
    pub files: Vec<(String, Bytes)>,
    /// The point to compare with: the item's newest.
    pub parent: Option<Manifest>,
    /// When reading begins, RFC 3339 in UTC.
    pub time: String,
    /// Until when the point is to be kept, RFC 3339.
    pub keep_until: Option<String>,
    /// What the caller reached before it called.
    pub consistency: Consistency,
    /// Why not more.
    pub consistency_reason: String,
    /// Disks may change while they are read; the point is marked.
    pub allow_live: bool,
    /// How much of the machine to use.
    pub effort: Effort,
    /// Who waits for the end of reading.
    pub when_read: Option<Arc<dyn WhenRead>>,
}

/// How much of the machine a job uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Effort {
    /// Cores that cut and compress.
    pub cores: usize,
    /// zstd level of data frames. None: a backup compresses harder while cores are idle.
    pub compression_level: Option<i32>,
}

impl Effort {
    /// The level where nobody set one, and cores are busy.
    pub const QUICK: i32 = 1;

    /// The level for a few frames between others.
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

/// What a backup did.
#[derive(Debug, Clone)]
pub struct BackupOutcome {
    /// The point, committed.
    pub manifest: Manifest,
    /// What it took.
    pub counts: Counts,
    /// What a person should look at, a sentence each.
    pub warnings: Vec<String>,
}

/// What steers a running backup from outside.
#[derive(Clone, Default)]
pub struct Steering {
    /// Numbers for people.
    pub progress: Arc<Progress>,
    /// Stops it; what was stored stays as garbage that the next attempt reuses.
    pub cancel: CancellationToken,
}
