//! The jobs of a garbage collection run (a "cycle"). [`tresor_storage::sweep`] has the run's objects and decisions.
//!
//! ```text
//! names ▸ mark ▸ copy ▸ list ▸ (the log makes the list count) ▸ delete
//! ```
//! One job does all steps up to the list, or several workers share them and exchange step results (`Paper`) through the store.
//! Repeating a job is harmless: each attempt writes its own objects, and nothing takes effect before the log has its report.
//!
//! ◆ Each job first writes the fence, which keeps out versions that do not know pack lists. It checks the claims before it deletes.

mod adoption;
mod copy;
mod delete;
pub mod deleting;
mod evict;
mod list;
mod live_pieces;
mod locked;
mod mark;
mod names;
pub(crate) mod proof;
mod takeover;

use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use futures::future::BoxFuture;
use tokio::runtime::{Handle, RuntimeFlavor};
use tresor_proto::damage::Damage;
use tresor_storage::ids::{ClusterId, ListId, PackId};
use tresor_storage::index::ChunkIndex;
use tresor_storage::sweep::shares::MoveShares;
use tresor_storage::sweep::{List, RepackLimits, may_go};
use tresor_storage::vault::Vault;
use tresor_storage::vault::claim::{ListedClaim, put_fence};
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::human;
use tresor_vocabulary::ids::PointId;
use tresor_vocabulary::rule::{Rule, holds};
use tresor_worker_lease::port::sweep::{ItemShare, StepResultRef, SweepJobResult, SweepStep, SweepWork};
use tresor_worker_lease::port::{AdoptedPoint, LoggedPoint};
use tresor_worker_pipeline::backup::{Effort, Steering};
use tresor_worker_pipeline::control::lists::{KnownList, read_or_any_before, read_unless_missing};
use tresor_worker_pipeline::control::{ControlError, Session};
use tresor_worker_pipeline::error::WorkerError;
use tresor_worker_pipeline::home::{PROGRAM, now};

pub use adoption::ManifestProbe;
pub use adoption::read as read_found;
pub use evict::{Evictor, evict};
pub use takeover::{doubt_of_former, given_up_by_former, list_of_former, points_of_former};

#[doc(hidden)]
pub use crate::released::sweep::*;

/// Number of queries over which a vault's points are read, so that a worker never holds three million in memory.
const LOOKS: u32 = 16;

/// Access to the log, which knows the points and commits a run's results.
#[async_trait]
pub trait SweepPort: Send + Sync + 'static {
    /// The points of a share of the items, including discarded ones. Each item's points are read atomically.
    async fn points(&self, share: ItemShare) -> Result<Vec<LoggedPoint>, ControlError>;

    /// Adopts points that the log did not know, except those of open sessions. Returns how many are new.
    async fn adopt(&self, found: &[AdoptedPoint]) -> Result<u64, ControlError>;

    /// Returns when the newest catalogue of the vault names the list.
    async fn put_catalogue(&self, list: ListId) -> Result<(), ControlError>;

    /// Forgets discarded or just adopted points whose manifests are deleted.
    async fn dropped(&self, points: &[PointId]) -> Result<(), ControlError>;

    /// Fails if another cluster has taken the vault over.
    async fn check_claim(&self) -> Result<(), ControlError>;

    /// Marks a store as needing a resync with the others.
    async fn doubt(&self, store: u16, why: &str) -> Result<(), ControlError>;

    /// Whether a replica had not yet deleted by the newest pack list when the job began.
    #[doc(hidden)]
    fn has_lagging_replica(&self) -> bool {
        false
    }

    /// What the prices of the stores allow to repack.
    #[doc(hidden)]
    fn repack_limits(&self) -> RepackLimits {
        RepackLimits::NONE
    }

    /// Simulations use smaller sizes.
    #[doc(hidden)]
    fn move_sizes(&self) -> MoveSizes {
        MoveSizes::USUAL
    }
}

/// How the move step is divided.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
pub struct MoveSizes {
    /// The fewest packs in a share of a move job.
    pub share_packs: usize,
    /// A batch takes no further pack beyond this many pieces.
    pub batch_pieces: usize,
}

impl MoveSizes {
    /// Both are about 6 GiB. A piece takes 300 bytes of memory.
    pub const USUAL: Self = Self {
        share_packs: 256,
        batch_pieces: 1 << 18,
    };
}

/// The context of a garbage collection job.
pub struct SweepEngine {
    pub vault: Arc<Vault>,
    pub index: Arc<dyn ChunkIndex>,
    pub port: Arc<dyn SweepPort>,
    /// The claim under which the cluster holds the vault.
    pub claim: ListedClaim,
    pub session: Session,
    /// The newest pack list: this run's for [`SweepStep::Delete`], the previous run's for other steps.
    pub list: Option<KnownList>,
    /// Damage that verify jobs have found.
    pub damage: Arc<Damage>,
    /// A directory for marks that do not fit into memory.
    pub spill: PathBuf,
    /// How much of the host to use.
    pub effort: Effort,
}

#[derive(Debug, thiserror::Error)]
pub enum SweepError {
    /// An object that another job wrote is missing.
    #[error("the garbage collection run lacks {0}")]
    Lacks(String),
    /// An object read back differs from what was written.
    #[error("the store did not keep {0} as it was put")]
    NotKept(String),
    #[error(
        "cannot read {0}, of a point that the cluster does not know; put a whole copy of this object back, or delete it if the point is lost"
    )]
    Unreadable(String),
    #[error("{0}, of a point that the cluster does not know, is only in another store, which has to be compared first")]
    Elsewhere(String),
    /// The store is still full after this many bytes were deleted.
    #[error("the store is still full after {} were deleted, which no point needed", human::size(*.0))]
    StillFull(u64),
    #[error(
        "the store gives no permission to delete objects; if it locks them for a time, let packs stay for that time with --min-age"
    )]
    Undeletable,
}

impl From<SweepError> for WorkerError {
    fn from(error: SweepError) -> Self {
        Self::of_component(error.kind(), error)
    }
}

impl SweepError {
    pub fn kind(&self) -> Kind {
        match self {
            Self::Lacks(_) | Self::NotKept(_) | Self::Unreadable(_) => Kind::Corrupt,
            Self::Undeletable => Kind::Denied,
            Self::StillFull(_) => Kind::Full,
            Self::Elsewhere(_) => Kind::Retry,
        }
    }
}

/// The previous pack list.
#[derive(Clone)]
struct PreviousList {
    list: Arc<List>,
    /// The log index at which the list was committed.
    counted: u64,
}

impl PreviousList {
    /// Whether this run may empty a pack.
    fn may_empty(&self, pack: PackId, cluster: ClusterId, work: &SweepWork) -> bool {
        let at = self.list.struck_at(pack, self.counted, cluster);
        !work.dry && !work.urgent && at.is_some_and(|at| may_go(at, work.ripe, &work.open))
    }
}

impl SweepEngine {
    /// `None` if one job moves everything.
    fn move_shares(&self, work: &SweepWork, before: Option<&PreviousList>) -> Option<MoveShares> {
        let before = before?;
        let packs = before.list.struck().map(|(_, pack)| pack);
        let packs = packs.filter(|pack| before.may_empty(*pack, self.claim.cluster, work));
        MoveShares::of(packs, self.port.move_sizes().share_packs)
    }

    /// The id under which this attempt writes its objects.
    fn attempt(&self, work: &SweepWork) -> ListId {
        ListId {
            cluster: self.claim.cluster,
            begin: work.begin,
            session: self.session.session,
        }
    }

    /// The id under which another attempt wrote its objects.
    fn other(&self, paper: &StepResultRef) -> ListId {
        ListId {
            cluster: self.claim.cluster,
            begin: paper.begin,
            session: paper.session,
        }
    }

    /// The attempts whose step results this job uses, filtered by `is_meant`.
    fn attempts_at(&self, work: &SweepWork, is_meant: impl Fn(&StepResultRef) -> bool) -> Vec<ListId> {
        let meant = work.papers.iter().filter(|paper| is_meant(paper));
        meant.map(|paper| self.other(paper)).collect()
    }

    /// ◆ Call before deleting. Fails with [`ControlError::Fenced`] if another cluster has taken the vault over, so that nothing is deleted.
    async fn check_claim(&self) -> Result<(), ControlError> {
        match holds(Rule::Claim) {
            true => self.port.check_claim().await,
            false => Ok(()),
        }
    }

    async fn list_before(&self, work: &SweepWork) -> Result<Option<PreviousList>, WorkerError> {
        let Some(KnownList { id, counted, .. }) = self.list else {
            return Ok(None);
        };
        let list = match work.returned {
            true => read_or_any_before(&self.vault, id).await?.map(List::returned),
            false => read_unless_missing(&self.vault, id).await?,
        };
        Ok(list.map(Arc::new).map(|list| PreviousList { list, counted }))
    }
}

/// Runs one job of a garbage collection run. Returns [`WorkerError::Interrupted`] when cancelled; a later run deletes what the job wrote.
pub async fn run_part(
    engine: &SweepEngine,
    work: &SweepWork,
    steering: Steering,
) -> Result<SweepJobResult, WorkerError> {
    // Boxed, so that this crate compiles it, and not each crate that awaits it.
    #[inline(never)]
    fn boxed<'a>(
        engine: &'a SweepEngine,
        work: &'a SweepWork,
        steering: Steering,
    ) -> BoxFuture<'a, Result<SweepJobResult, WorkerError>> {
        Box::pin(part_until_cancelled(engine, work, steering))
    }
    boxed(engine, work, steering).await
}

async fn part_until_cancelled(
    engine: &SweepEngine,
    work: &SweepWork,
    steering: Steering,
) -> Result<SweepJobResult, WorkerError> {
    tokio::select! {
        swept = Box::pin(part(engine, work, &steering)) => swept,
        () = steering.cancel.cancelled() => Err(WorkerError::Interrupted),
    }
}

async fn part(engine: &SweepEngine, work: &SweepWork, steering: &Steering) -> Result<SweepJobResult, WorkerError> {
    engine.check_claim().await?;
    // A full store accepts no object. A store with a pack list already has the fence.
    if !(work.dry || work.urgent && engine.list.is_some()) {
        put_fence(engine.vault.backend.as_ref(), engine.vault.id, &now(), PROGRAM).await?;
    }
    if work.step == SweepStep::Delete {
        return Box::pin(delete::run(engine, work)).await;
    }
    let before = engine.list_before(work).await?;
    if work.urgent && matches!(work.step, SweepStep::Alone | SweepStep::Names) {
        Box::pin(delete::make_room(engine, before.as_ref())).await?;
    }
    let before = before.as_ref();
    match work.step {
        SweepStep::Alone => Box::pin(list::alone(engine, work, before, steering)).await,
        SweepStep::Names => Box::pin(names::run(engine, work, before)).await,
        SweepStep::Mark => Box::pin(mark::run(engine, work, before)).await,
        SweepStep::Move => Box::pin(copy::run(engine, work, before, steering)).await,
        SweepStep::List => Box::pin(list::run(engine, work, before)).await,
        SweepStep::Delete => unreachable!("it was run above"),
    }
}

/// Runs a long computation or a file read on the current thread.
fn in_place<T>(run: impl FnOnce() -> T) -> T {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::MultiThread => tokio::task::block_in_place(run),
        _ => run(),
    }
}
