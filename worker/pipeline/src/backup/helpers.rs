//! Lets other workers read ranges of a disk, for the session of the worker with the lease.
//!
//! A helper stores new chunks in its own packs under the session's number, and uses the index as the session does. It
//! returns the leaves of its range. The worker with the lease makes the recipe, the manifest and the commit. So if a helper
//! dies, loses its connection or is slow, its range is read again. The index then finds what the helper has stored.
//!
//! ◆ The commit relies on answers that slot owners gave to a helper, too. So the helper returns them with the leaves,
//! and the leaves count only then ([`Helper::read`]).

use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::Instrument as _;
use tresor_proto::damage::Damage;
use tresor_storage::bounds::SEGMENT;
use tresor_storage::index::ChunkIndex;
use tresor_storage::recipe::{LeafRun, NodeSource, RangeLeaf, Root, Tree};
use tresor_storage::vault::{ParentNodes, Uploads, Vault, VaultReader};
use tresor_vocabulary::counts::Counts;

use super::line::Line;
use super::ranges::Ranges;
use super::read::Lane;
use super::unfinished::Look;
use super::{BackupDisk, Effort, Shares, Steering};
use crate::blocking::lock;
use crate::control::Session;
use crate::error::WorkerError;
use crate::progress::Progress;

/// How long a helper that had no room is left alone.
const BUSY_PAUSE: Duration = Duration::from_secs(10);

#[derive(Debug, Clone)]
pub struct RangeOrder {
    pub disk: String,
    /// Its size, bytes: a disk of another size is another disk.
    pub size: u64,
    /// What it was at the parent point.
    pub parent: Option<Root>,
    pub segments: Range<u64>,
}

/// A range that was read. All that it names is durable and known to the index.
#[derive(Debug, Clone)]
pub struct RangeMade {
    /// For each segment.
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

    /// Has a range read. When this returns well, what the helper's answers stand on is remembered for the commit.
    ///
    /// # Errors
    /// [`HelperError`]; the range is read here then.
    async fn read(&self, order: RangeOrder, progress: Arc<Progress>) -> Result<RangeMade, HelperError>;
}

/// What a range is read with.
pub struct RangeEngine {
    pub vault: Arc<Vault>,
    pub reader: Arc<VaultReader>,
    /// The index, as the session is answered.
    pub index: Arc<dyn ChunkIndex>,
    /// Waits for what was inserted.
    pub shares: Arc<dyn Shares>,
    pub damage: Arc<Damage>,
}

/// A range to read for another worker's session.
pub struct RangeRequest {
    pub disk: BackupDisk,
    /// What it was at the parent point.
    pub parent: Option<Root>,
    pub segments: Range<u64>,
    /// Whose session it is.
    pub session: Session,
    /// The disk may change while it is read.
    pub allow_live: bool,
    pub effort: Effort,
}

/// Reads a range and makes everything in it durable.
///
/// # Errors
/// By cause; [`WorkerError::Interrupted`] when told to stop. There is garbage at most, which later attempts reuse.
pub async fn run_range(
    engine: &RangeEngine,
    request: RangeRequest,
    steering: Steering,
) -> Result<RangeMade, WorkerError> {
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
) -> Result<RangeMade, WorkerError> {
    let line = Line::new(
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
    let context = line.context(&request.disk, parent)?;
    let lane = Lane {
        context: Arc::clone(&context),
        changes: None,
        ranges: Arc::new(Ranges::only(segments)),
        // The worker with the lease has looked.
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
        Some(leaves) if leaves.len() as u64 == count => Ok(RangeMade { leaves, counts, live }),
        _ => Err(WorkerError::Interrupted),
    }
}

#[derive(Debug, Default)]
struct Helped {
    counts: Counts,
    live: bool,
}

/// Helpers at work; they stop when this is dropped.
pub(super) struct Helping {
    tasks: JoinSet<()>,
    helped: Arc<Mutex<Helped>>,
}

pub(super) struct HelpedDisk {
    pub(super) order: RangeOrder,
    pub(super) ranges: Arc<Ranges>,
    /// ◆ No helper reads the disk before this.
    pub(super) look: Look,
}

impl Helping {
    /// Has each helper take ranges of the disks, from their ends.
    pub(super) fn begin(helpers: &[Arc<dyn Helper>], disks: Vec<HelpedDisk>, progress: &Arc<Progress>) -> Self {
        let mut tasks = JoinSet::new();
        let helped = Arc::new(Mutex::new(Helped::default()));
        let disks = Arc::new(disks);
        for helper in helpers {
            let (helper, disks) = (Arc::clone(helper), Arc::clone(&disks));
            let (helped, progress) = (Arc::clone(&helped), Arc::clone(progress));
            tasks.spawn(async move { help(helper.as_ref(), &disks, &helped, &progress).await }.in_current_span());
        }
        Self { tasks, helped }
    }

    /// When all ranges have come into their recipes: what they took, and whether a disk was live.
    pub(super) fn finish(mut self) -> (Counts, bool) {
        self.tasks.abort_all();
        let helped = lock(&self.helped);
        (helped.counts, helped.live)
    }
}

/// Gives a range back unless it was made: also when its task is dropped.
struct Away<'a> {
    ranges: &'a Ranges,
    at: usize,
    is_made: bool,
}

impl Drop for Away<'_> {
    fn drop(&mut self) {
        if !self.is_made {
            self.ranges.give_back(self.at);
        }
    }
}

async fn help(helper: &dyn Helper, disks: &[HelpedDisk], helped: &Mutex<Helped>, progress: &Arc<Progress>) {
    loop {
        // Choose the disk with the most left to read.
        let Some(disk) = disks.iter().max_by_key(|disk| disk.ranges.spare()) else {
            return;
        };
        disk.look.clone().await;
        let Some((at, segments)) = disk.ranges.take_last() else {
            return;
        };
        let mut away = Away {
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
