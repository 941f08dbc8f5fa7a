//! Parts of a cycle, which frees the space of what no recovery point needs any more. [`tresor_storage::sweep`] has its objects and its decisions.
//!
//! ```text
//! names ▸ mark ▸ copy ▸ list ▸ (the log makes the list count) ▸ delete
//! ```
//! One job does all up to the list, or several workers share it. Then they tell each other by papers in the store what they found out. A part that is done
//! again does no harm: each attempt puts objects of its own, and nothing counts before the log has its report.
//!
//! ◆ Each part puts the fence before anything else, which keeps out programs that know no lists. It looks at the claims before it deletes.

mod copy;
mod delete;
pub mod deleting;
mod evict;
mod found;
mod list;
mod mark;
mod names;
mod taken;

use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use tokio::runtime::{Handle, RuntimeFlavor};
use tresor_proto::damage::Damage;
use tresor_storage::ids::ListId;
use tresor_storage::index::ChunkIndex;
use tresor_storage::sweep::List;
use tresor_storage::vault::Vault;
use tresor_storage::vault::claim::{ListedClaim, put_fence};
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::human;
use tresor_vocabulary::ids::PointId;
use tresor_vocabulary::rule::{Rule, holds};

use crate::backup::{Effort, Steering};
use crate::control::lists::{KnownList, read_or_any_before, read_or_before};
use crate::control::{ControlError, Session};
use crate::error::WorkerError;
use crate::home::{PROGRAM, now};
use crate::port::sweep::{ItemShare, PaperOf, SweepStep, SweepWork, Swept};
use crate::port::{AdoptedPoint, LoggedPoint};

pub use evict::{Evictor, evict};
pub use found::Found;
pub use found::read as read_found;
pub use taken::{given_up_by_former, list_of_former, points_of_former};

/// In how many looks the points of a vault are read: a worker never has all of three million in memory.
const LOOKS: u32 = 16;

/// Who knows the points, and decides what counts.
#[async_trait]
pub trait SweepPort: Send + Sync + 'static {
    /// Points of some items, all of each item at one moment, and those of them that were given up.
    async fn points(&self, share: ItemShare) -> Result<Vec<LoggedPoint>, ControlError>;

    /// Takes points in that the log did not know, but for those whose sessions are open. Returns how many of them are new.
    async fn adopt(&self, found: &[AdoptedPoint]) -> Result<u64, ControlError>;

    /// Returns when the newest catalogue of the vault names the list.
    async fn put_catalogue(&self, list: ListId) -> Result<(), ControlError>;

    /// Forgets points that were given up, or that the part has just handed over: their manifests are deleted.
    async fn dropped(&self, points: &[PointId]) -> Result<(), ControlError>;

    /// Fails if another cluster has taken the vault over.
    async fn check_claim(&self) -> Result<(), ControlError>;

    /// Has a store compared with the others.
    async fn doubt(&self, store: u16, why: &str) -> Result<(), ControlError>;
}

/// What a part works with.
pub struct SweepEngine {
    /// The vault.
    pub vault: Arc<Vault>,
    /// Its index.
    pub index: Arc<dyn ChunkIndex>,
    /// Who knows the points.
    pub port: Arc<dyn SweepPort>,
    /// The claim under which the cluster holds the vault.
    pub claim: ListedClaim,
    /// The attempt's session.
    pub session: Session,
    /// The newest list: for [`SweepStep::Delete`] that of the cycle, for others the one before.
    pub list: Option<KnownList>,
    /// Where verifies have found damage.
    pub damage: Arc<Damage>,
    /// A folder for marks that do not fit into memory.
    pub spill: PathBuf,
    /// How much of the machine to use.
    pub effort: Effort,
}

/// Why a part did not come to its end.
#[derive(Debug, thiserror::Error)]
pub enum SweepError {
    /// An object that another part put is not there.
    #[error("the cycle lacks {0}")]
    Lacks(String),
    /// What was put reads back as something else.
    #[error("the store did not keep {0} as it was put")]
    NotKept(String),
    /// A manifest of a point that the log does not know.
    #[error(
        "cannot read {0}, of a point that the cluster does not know; put a whole copy of this object back, or delete it if the point is lost"
    )]
    Unreadable(String),
    /// A manifest of a point that the log does not know, and that the main store lacks.
    #[error("{0}, of a point that the cluster does not know, is only in another store, which has to be compared first")]
    Elsewhere(String),
    /// The store takes no object, although so many bytes were deleted.
    #[error("the store is still full after {} were deleted, which no point needed", human::size(*.0))]
    StillFull(u64),
    /// The store lets nobody delete.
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
    /// What helps.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Lacks(_) | Self::NotKept(_) | Self::Unreadable(_) => Kind::Corrupt,
            Self::Undeletable => Kind::Denied,
            Self::StillFull(_) => Kind::Full,
            Self::Elsewhere(_) => Kind::Retry,
        }
    }
}

/// The list before.
#[derive(Clone)]
struct Before {
    list: Arc<List>,
    /// The entry of the log at which it counted.
    counted: u64,
}

impl SweepEngine {
    /// The name of what this attempt puts.
    fn attempt(&self, work: &SweepWork) -> ListId {
        ListId {
            cluster: self.claim.cluster,
            begin: work.begin,
            session: self.session.session,
        }
    }

    /// The name of what another attempt has put.
    fn other(&self, paper: &PaperOf) -> ListId {
        ListId {
            cluster: self.claim.cluster,
            begin: paper.begin,
            session: paper.session,
        }
    }

    /// The attempts of a step whose papers this part goes by.
    fn attempts_at(&self, work: &SweepWork, is_meant: impl Fn(&PaperOf) -> bool) -> Vec<ListId> {
        let meant = work.papers.iter().filter(|paper| is_meant(paper));
        meant.map(|paper| self.other(paper)).collect()
    }

    /// ◆ The holder looks at the claims before it deletes. If another cluster has taken the vault over, this deletes nothing.
    ///
    /// # Errors
    /// [`ControlError::Fenced`] then; those of the store.
    async fn check_claim(&self) -> Result<(), ControlError> {
        match holds(Rule::Claim) {
            true => self.port.check_claim().await,
            false => Ok(()),
        }
    }

    async fn list_before(&self, work: &SweepWork) -> Result<Option<Before>, WorkerError> {
        let Some(KnownList { id, counted, .. }) = self.list else {
            return Ok(None);
        };
        let list = match work.returned {
            true => read_or_any_before(&self.vault, id).await?.map(List::returned),
            false => Some(read_or_before(&self.vault, id).await?),
        };
        Ok(list.map(Arc::new).map(|list| Before { list, counted }))
    }
}

/// Does a part of a cycle.
///
/// # Errors
/// By cause; [`WorkerError::Interrupted`] when told to stop. What it put is garbage then, which a later cycle deletes.
pub async fn run_part(engine: &SweepEngine, work: &SweepWork, steering: Steering) -> Result<Swept, WorkerError> {
    tokio::select! {
        swept = Box::pin(part(engine, work, &steering)) => swept,
        () = steering.cancel.cancelled() => Err(WorkerError::Interrupted),
    }
}

async fn part(engine: &SweepEngine, work: &SweepWork, steering: &Steering) -> Result<Swept, WorkerError> {
    engine.check_claim().await?;
    // A full store takes no object. One that has a list has the fence, too.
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

/// Runs something that computes for a while, or reads a file, without moving it to another thread.
fn in_place<T>(run: impl FnOnce() -> T) -> T {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::MultiThread => tokio::task::block_in_place(run),
        _ => run(),
    }
}
