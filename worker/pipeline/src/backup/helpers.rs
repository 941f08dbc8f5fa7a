//! Lets other workers (helpers) read ranges of a disk for the lease holder's session.
//!
//! A helper stores new chunks in its own packs under the session's number, uses the session's index, and returns the leaves of its range.
//! The lease holder writes the recipe and the manifest, and commits.
//! If a helper dies, disconnects or is slow, its range is read again. The index then finds what the helper has stored.
//!
//! ◆ The commit also relies on the slot owners' answers to a helper. So its leaves count only together with those grants ([`Helper::read`]).

use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::Instrument as _;
use tresor_proto::damage::Damage;
use tresor_storage::bounds::SEGMENT;
use tresor_storage::index::ChunkIndex;
use tresor_storage::recipe::{LeafRun, NodeSource, RangeLeaf, Root, Tree};
use tresor_storage::vault::{ParentNodes, Uploads, Vault, VaultReader};
use tresor_vocabulary::counts::Counts;
use tresor_worker_host::blocking::lock;
use tresor_worker_host::progress::Progress;

use super::ranges::Ranges;
use super::read::Lane;
use super::unfinished::UnfinishedCheck;
use super::write_pipeline::WritePipeline;
use super::{BackupDisk, Effort, Shares, Steering};
use crate::control::Session;
use crate::error::WorkerError;

/// Backoff after a helper reported that it is busy.
const BUSY_PAUSE: Duration = Duration::from_secs(10);

#[derive(Debug, Clone)]
pub struct RangeOrder {
    pub disk: String,
    /// In bytes. A disk of another size is a different disk.
    pub size: u64,
    /// The disk's recipe in the parent point.
    pub parent: Option<Root>,
    pub segments: Range<u64>,
}

/// A finished range. Everything that it refers to is durable and indexed.
#[derive(Debug, Clone)]
pub struct RangeResult {
    /// One per segment.
    pub leaves: Vec<RangeLeaf>,
    pub counts: Counts,
    /// The disk changed while it was read, which was allowed.
    pub live: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HelperError {
    #[error("it is busy")]
    Busy,
    #[error("{0}")]
    Failed(String),
}

/// Another worker that can read the disks of the item.
#[async_trait]
pub trait Helper: Send + Sync + 'static {
    fn name(&self) -> &str;

    /// Has the helper read a range. On success, the grants on which it relied are recorded for the commit. On error, the range is read locally.
    async fn read(&self, order: RangeOrder, progress: Arc<Progress>) -> Result<RangeResult, HelperError>;
}

pub struct RangeEngine {
    pub vault: Arc<Vault>,
    pub reader: Arc<VaultReader>,
    pub index: Arc<dyn ChunkIndex>,
    /// Used to wait for pending inserts.
    pub shares: Arc<dyn Shares>,
    pub damage: Arc<Damage>,
}

/// A range to read for another worker's session.
pub struct RangeRequest {
    pub disk: BackupDisk,
    /// The disk's recipe in the parent point.
    pub parent: Option<Root>,
    pub segments: Range<u64>,
    pub session: Session,
    /// The disk may change while it is read.
    pub allow_live: bool,
    pub effort: Effort,
}

/// Reads a range and makes its data durable. An error or a cancellation leaves at most garbage, which later attempts reuse.
pub async fn run_range(
    engine: &RangeEngine,
    request: RangeRequest,
    steering: Steering,
) -> Result<RangeResult, WorkerError> {
    // Boxed, so that this crate compiles it, and not each crate that awaits it.
    #[inline(never)]
    fn boxed(
        engine: &RangeEngine,
        request: RangeRequest,
        steering: Steering,
    ) -> BoxFuture<'_, Result<RangeResult, WorkerError>> {
        Box::pin(run_range_until_cancelled(engine, request, steering))
    }
    boxed(engine, request, steering).await
}

async fn run_range_until_cancelled(
    engine: &RangeEngine,
    request: RangeRequest,
    steering: Steering,
) -> Result<RangeResult, WorkerError> {
    let uploads = Arc::new(Uploads::default());
    let made = tokio::select! {
        made = make_range(engine, request, &steering, &uploads) => made,
        () = steering.cancel.cancelled() => Err(WorkerError::Interrupted),
    };
    uploads.settle(super::pipeline::LAST_PACKS).await;
    made
}

async fn make_range(
    engine: &RangeEngine,
    request: RangeRequest,
    steering: &Steering,
    uploads: &Arc<Uploads>,
) -> Result<RangeResult, WorkerError> {
    let line = WritePipeline::new(
        (&engine.reader, &engine.index, &engine.damage),
        steering,
        request.session,
        request.effort,
        request.allow_live,
    )
    .await?;
    let nodes: Arc<dyn NodeSource> = Arc::new(ParentNodes::new(Arc::clone(&engine.reader)));
    let parent = request
        .parent
        .map(|root| Arc::new(Tree::new(root, engine.vault.ids.clone(), nodes)));
    let segments = request.segments;
    let count = segments.end - segments.start;
    steering.progress.set_total(count * SEGMENT);
    let context = line.context(&request.disk, parent, None, None)?;
    let lane = Lane {
        context: Arc::clone(&context),
        changes: None,
        ranges: Arc::new(Ranges::only(segments)),
        // The lease holder has already checked for an unfinished restore.
        look: None,
    };
    let mut counts = Counts::default();
    let (made, written) = line
        .run(&[lane], vec![LeafRun::default()], uploads, &mut counts)
        .await?;
    counts.bytes_stored = written.bytes;
    counts.packs = written.packs;
    let live = line.check_steady(&context).await?;
    // The commit names slots that have not acknowledged by then.
    engine.shares.settle().await;
    match made.into_iter().next() {
        Some(leaves) if leaves.len() as u64 == count => Ok(RangeResult { leaves, counts, live }),
        _ => Err(WorkerError::Interrupted),
    }
}

#[derive(Debug, Default)]
struct HelperTotals {
    counts: Counts,
    live: bool,
}

/// Running helper tasks. They stop when this is dropped.
pub(super) struct HelperTasks {
    tasks: JoinSet<()>,
    helped: Arc<Mutex<HelperTotals>>,
}

pub(super) struct HelpedDisk {
    pub(super) order: RangeOrder,
    pub(super) ranges: Arc<Ranges>,
    /// ◆ No helper reads the disk before the check for an unfinished restore completes.
    pub(super) look: UnfinishedCheck,
}

impl HelperTasks {
    /// Starts the helpers, which take ranges from the ends of the disks.
    pub(super) fn begin(helpers: &[Arc<dyn Helper>], disks: Vec<HelpedDisk>, progress: &Arc<Progress>) -> Self {
        let mut tasks = JoinSet::new();
        let helped = Arc::new(Mutex::new(HelperTotals::default()));
        let disks = Arc::new(disks);
        for helper in helpers {
            let (helper, disks) = (Arc::clone(helper), Arc::clone(&disks));
            let (helped, progress) = (Arc::clone(&helped), Arc::clone(progress));
            tasks.spawn(async move { help(helper.as_ref(), &disks, &helped, &progress).await }.in_current_span());
        }
        Self { tasks, helped }
    }

    /// Call this when all ranges are in their recipes. Returns the helpers' counts, and whether a disk changed while it was read.
    pub(super) fn finish(mut self) -> (Counts, bool) {
        self.tasks.abort_all();
        let helped = lock(&self.helped);
        (helped.counts, helped.live)
    }
}

/// Gives an unfinished range back on drop, even if its task is aborted.
struct RangeClaimGuard<'a> {
    ranges: &'a Ranges,
    at: usize,
    is_made: bool,
}

impl Drop for RangeClaimGuard<'_> {
    fn drop(&mut self) {
        if !self.is_made {
            self.ranges.give_back(self.at);
        }
    }
}

async fn help(helper: &dyn Helper, disks: &[HelpedDisk], helped: &Mutex<HelperTotals>, progress: &Arc<Progress>) {
    loop {
        // Choose the disk with the most left to read.
        let Some(disk) = disks.iter().max_by_key(|disk| disk.ranges.spare()) else {
            return;
        };
        disk.look.clone().await;
        let Some((at, segments)) = disk.ranges.take_last() else {
            return;
        };
        let mut away = RangeClaimGuard {
            ranges: &disk.ranges,
            at,
            is_made: false,
        };
        let order = RangeOrder {
            segments: segments.clone(),
            ..disk.order.clone()
        };
        match helper.read(order, Arc::clone(progress)).await {
            Ok(made) if made.leaves.len() as u64 == segments.end - segments.start => {
                tracing::info!(
                    helper = helper.name(),
                    disk = disk.order.disk,
                    first = segments.start,
                    segments = segments.end - segments.start,
                    bytes_stored = made.counts.bytes_stored,
                    "another worker has read a range"
                );
                let mut helped = lock(helped);
                helped.counts += made.counts;
                helped.live |= made.live;
                drop(helped);
                away.is_made = true;
                disk.ranges.made(at, made.leaves);
            }
            Ok(_) => {
                tracing::warn!(helper = helper.name(), "another worker returned the wrong range");
                return;
            }
            Err(HelperError::Busy) => {
                drop(away);
                sleep(BUSY_PAUSE).await;
            }
            Err(HelperError::Failed(why)) => {
                tracing::warn!(
                    helper = helper.name(),
                    disk = disk.order.disk,
                    why,
                    "another worker did not read a range"
                );
                return;
            }
        }
    }
}
