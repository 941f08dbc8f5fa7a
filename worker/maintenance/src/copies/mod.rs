//! Replicates a vault to one of its stores. Backups write to the others.
//!
//! The log keeps the store's backlog in commit order: a row for each backup, and one for the newest pack list. A copy job works through the rows.
//! It first compares a new or doubted store with the others (`compare`). Every object is checked in transit, and every step is idempotent.
//!
//! ◆ A store publishes a point's manifest only if it alone can restore the point. These rules ensure that:
//! 1. The packs of all rows are copied first, also those of removed points. The manifests follow.
//! 2. A pack may be gone everywhere, because a pack list dropped it. Later rows then bring its moved data. So no manifest is uploaded before the
//!    job has processed the row of that list or a newer one (`Copier::may_show`).
//! 3. A store deletes only when it has everything up to the newest list, including the moved data (`lists`).
//! 4. If a pack is lost, nothing is deleted, because it may have held data moved out of another pack.

mod backlog;
mod branches;
mod compare;
mod divided;
mod lists;
mod point_damage;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tokio::time::timeout;
use tresor_proto::damage::Damage;
use tresor_storage::ErrorContext as _;
use tresor_storage::backend::{Backend, BackendError};
use tresor_storage::batches::Divider;
use tresor_storage::copy::{
    CopyOutcome, JoinContext, LocationOverlap, Sources, find_place, join, mend, reporting_sources,
};
use tresor_storage::ids::{ListId, PackId};
use tresor_storage::keys::{OpenedKeys, RevisionObject};
use tresor_storage::sweep::{List, PackStatus};
use tresor_storage::vault::claim::{Claim, ListedClaim, check_standing, holder};
use tresor_storage::vault::revisions::read_revisions;
use tresor_storage::vault::{Vault, VaultError, names};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::PointId;
use tresor_vocabulary::rule::{Rule, holds};
use tresor_worker_lease::port::store::{CopyJobResult, LeaseBacklogRow, LeaseStoreState, ReplicaProgress, VaultStore};
use tresor_worker_lease::port::sweep::ItemShare;
use tresor_worker_lease::port::{AdoptedPoint, LoggedPoint};
use tresor_worker_pipeline::backup::Steering;
use tresor_worker_pipeline::control::catalogue::read_newest;
use tresor_worker_pipeline::control::lists::{
    KnownList, read_or_any_before, read_or_before, read_unless_missing, was_let_go,
};
use tresor_worker_pipeline::control::stores::is_there;
use tresor_worker_pipeline::control::{ControlError, Session, fenced};
use tresor_worker_pipeline::damage::{by_pack, is_in, whole};
use tresor_worker_pipeline::error::{WorkerError, cause};
use tresor_worker_pipeline::home::{PROGRAM, now};

use crate::sweep::deleting::has_lost_moves;
#[doc(hidden)]
pub use divided::run_batch;
use point_damage::DamagedPointSet;

/// Number of shards in which a vault's points are read, so that a worker never has all of three million in memory.
const LOOKS: u32 = 16;
/// Concurrent pack copies. Each takes at most 32 MiB of memory.
const PACKS: usize = 4;
/// Concurrent copies of small objects.
const OBJECTS: usize = 16;
/// Timeout of the first check whether the store belongs to this vault.
const FIRST_ANSWER: Duration = Duration::from_secs(20);

/// A copy job's interface to the log.
#[async_trait]
pub trait CopyPort: Send + Sync + 'static {
    /// The next backlog rows after this log entry; empty if there are none for now.
    async fn owed(&self, after: u64) -> Result<Vec<LeaseBacklogRow>, ControlError>;

    /// The points of a share of the items, each item's newest first. Includes removed points while this store may still have their manifests.
    async fn points(&self, share: ItemShare) -> Result<Vec<LoggedPoint>, ControlError>;

    /// Whether a point is committed and not removed.
    async fn counts(&self, point: PointId) -> Result<bool, ControlError>;

    /// Records the store's progress.
    async fn report(&self, copied: &CopyJobResult) -> Result<(), ControlError>;

    /// Adopts points that the log did not know. Returns how many of them are new.
    async fn adopt(&self, found: &[AdoptedPoint]) -> Result<u64, ControlError>;

    /// Confirms that this store has deleted the manifests of these removed points.
    async fn dropped(&self, points: &[PointId]) -> Result<(), ControlError>;

    /// Marks the store for resync. Returns whether another store is in sync.
    async fn doubt(&self, why: &str) -> Result<bool, ControlError>;

    /// The means to let other workers copy packs. By default the job works alone.
    #[doc(hidden)]
    fn divider(&self) -> Option<Divider> {
        None
    }
}

/// The inputs of a copy job.
pub struct CopyEngine {
    /// The vault in all of its stores.
    pub vault: Arc<Vault>,
    /// The target store.
    pub store: VaultStore,
    /// The target's progress when the job begins.
    pub from: ReplicaProgress,
    /// ◆ Forbids deletions in the target, because data that the newest pack list moved may be lost.
    pub keeps: bool,
    /// A term, and a Unix time in milliseconds. No older point of that term is a branch point.
    pub superseded: (u64, i64),
    pub port: Arc<dyn CopyPort>,
    /// The claim under which the cluster holds the vault.
    pub claim: ListedClaim,
    pub keys: OpenedKeys,
    pub session: Session,
    /// The newest committed pack list.
    pub list: Option<KnownList>,
    /// Data that no store has intact.
    pub damage: Arc<Damage>,
    /// A directory for data that do not fit into memory.
    pub spill: PathBuf,
}

#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    #[error("{count} points are only in stores that do not answer, among them {first}")]
    Elsewhere { count: u64, first: PointId },
    #[error("store {0} does not answer")]
    Silent(String),
    #[error("nothing of the vault is left in {0}")]
    Emptied(String),
    /// Garbage collection has deleted a pack since the job began. The next attempt knows the newer list.
    #[error("pack {0} was deleted while the store was compared")]
    Changed(PackId),
    /// The next attempt may have room.
    #[error("store {0} was full, so packs that no point needs were deleted there first")]
    MadeRoom(String),
    /// Garbage collection ran while a branch point was saved, and may have deleted its packs.
    #[error("garbage collection ran while point {0} of another site was saved")]
    Overtaken(PointId),
    /// Another job has repaired the point since this one began. The next attempt copies it.
    #[error("point {0} was damaged in all stores, and is whole again")]
    Whole(PointId),
    /// The next attempt saves the branch point again.
    #[error("the saved copy of point {0} of another site is damaged, so the original stays")]
    SavedDamaged(PointId),
}

impl From<CopyError> for WorkerError {
    fn from(error: CopyError) -> Self {
        Self::of_component(error.kind(), error)
    }
}

impl CopyError {
    pub fn kind(&self) -> Kind {
        Kind::Retry
    }
}

/// Copies what a store lacks, and deletes what was dropped. Cancellation gives [`WorkerError::Interrupted`]; reported progress is kept.
pub async fn run_copy(engine: &CopyEngine, steering: Steering) -> Result<CopyJobResult, WorkerError> {
    // Boxed, so that this crate compiles it, and not each crate that awaits it.
    #[inline(never)]
    fn boxed(engine: &CopyEngine, steering: Steering) -> BoxFuture<'_, Result<CopyJobResult, WorkerError>> {
        Box::pin(reporting_sources(
            Arc::clone(&engine.vault),
            copy_until_cancelled(engine, steering),
        ))
    }
    boxed(engine, steering).await
}

async fn copy_until_cancelled(engine: &CopyEngine, steering: Steering) -> Result<CopyJobResult, WorkerError> {
    tokio::select! {
        copied = Box::pin(copy(engine, &steering)) => copied,
        () = steering.cancel.cancelled() => Err(WorkerError::Interrupted),
    }
}

async fn copy(engine: &CopyEngine, steering: &Steering) -> Result<CopyJobResult, WorkerError> {
    let mut copier = Copier::new(engine, steering)?;
    copier.join().await?;
    copier.check_place().await?;
    if engine.store.standing == LeaseStoreState::Drained {
        // A drained store takes no new data, but must not list removed points.
        copier.delete_given_up().await?;
        return copier.said().await;
    }
    copier.check_newest().await?;
    // ◆ Report now that this store answers. If another store's outage made the log mark it offline, no store would be left for backups.
    // From now on its directory must also exist, so that an unmounted disk does not cause another disk to be filled.
    // `join` has just checked the claim, and this report names no upload.
    engine.port.report(&copier.said().await?).await?;
    // Only a lost store may have the newest list. The copy then continues once the log has chosen another main store.
    copier.read_list().await?;
    copier.look_for_damaged().await?;
    if let Err(error) = Box::pin(copier.fill()).await {
        Box::pin(copier.report_losses()).await;
        // A full store deletes first, and the next attempt fills it.
        let is_full = error.kind() == Kind::Full && engine.store.standing == LeaseStoreState::Counts;
        return Err(match is_full && Box::pin(copier.make_room()).await? {
            true => CopyError::MadeRoom(engine.store.url.clone()).into(),
            false => error,
        });
    }
    copier.delete().await?;
    copier.bring_catalogue().await?;
    copier.said().await
}

/// A pack list, and the index of the log entry that committed it.
struct CommittedPackList {
    list: List,
    at: u64,
}

/// The state of a running copy job.
struct Copier<'a> {
    engine: &'a CopyEngine,
    steering: &'a Steering,
    /// The vault as seen through the target store alone.
    there: Arc<Vault>,
    /// The vault's other stores, the nearest first.
    others: Vec<Arc<dyn Backend>>,
    /// Whether the target is the main store, where garbage collection handles lists and deletions.
    is_main: bool,
    list: Option<CommittedPackList>,
    /// The newest list, if its moves are lost. It only explains why packs are missing.
    unusable_list: Option<List>,
    reached: ReplicaProgress,
    /// The newest pack list row that this job has processed.
    listed: u64,
    keeps: bool,
    is_compared: bool,
    last: Option<PackId>,
    /// Data that this job found intact in no store.
    lost: Damage,
    /// Packs that the target lacks and no store has intact.
    lacking: BTreeSet<PackId>,
    harmed: DamagedPointSet,
    mended: Damage,
    /// The workers that share the current step, including this one.
    workers: usize,
}

impl<'a> Copier<'a> {
    fn new(engine: &'a CopyEngine, steering: &'a Steering) -> Result<Self, WorkerError> {
        let number = engine.store.number;
        let copies = engine.vault.copies();
        let member = copies.and_then(|copies| Some((copies, copies.member(number)?)));
        let Some((copies, member)) = member else {
            return Err(ControlError::NotLeased(format!("the vault has no store {number}")).into());
        };
        let others = copies.members().iter().filter(|other| other.number != number);
        Ok(Self {
            engine,
            steering,
            there: Arc::new(engine.vault.in_store(Arc::clone(&member.backend))),
            others: others.map(|other| Arc::clone(&other.backend)).collect(),
            is_main: copies.main().number == number,
            list: None,
            unusable_list: None,
            reached: engine.from,
            listed: 0,
            keeps: engine.keeps,
            is_compared: false,
            last: None,
            lost: Damage::default(),
            lacking: BTreeSet::new(),
            harmed: DamagedPointSet::default(),
            mended: Damage::default(),
            workers: 1,
        })
    }

    /// Copies everything that the store lacks.
    async fn fill(&mut self) -> Result<(), WorkerError> {
        match self.engine.store.standing {
            LeaseStoreState::New | LeaseStoreState::Doubted => self.compare().await?,
            LeaseStoreState::Counts | LeaseStoreState::Drained | LeaseStoreState::Going => {
                self.mend(BTreeSet::new()).await?;
            }
        }
        self.work_off().await
    }

    /// Reads the newest committed pack list, unless it is loaded already.
    async fn read_list(&mut self) -> tresor_storage::Result<()> {
        let engine = self.engine;
        let Some(KnownList { id, counted, .. }) = engine.list.filter(|_| self.list.is_none()) else {
            return Ok(());
        };
        let list = match engine.store.standing {
            _ if engine.keeps => read_or_any_before(&engine.vault, id).await?,
            // The next list waits for this resync, so the resync must not wait for a lost list. It then copies all packs, and deletes none.
            // ◆ The same holds if the list's moves are lost. The store would otherwise take its moved packs for unneeded ones.
            LeaseStoreState::New | LeaseStoreState::Doubted => match read_unless_missing(&engine.vault, id).await? {
                Some(list) if Box::pin(has_lost_moves(&engine.vault, &list)).await => {
                    self.unusable_list = Some(list);
                    None
                }
                list => list,
            },
            // New points need no list, and must not wait for the next garbage collection. A missing pack or a list's row still does.
            _ if engine.from.level >= counted => read_unless_missing(&engine.vault, id).await?,
            _ => Some(read_or_before(&engine.vault, id).await?),
        };
        self.list = list.map(|list| CommittedPackList { list, at: counted });
        Ok(())
    }

    fn sources(&self) -> Sources<'_> {
        Sources {
            vault: self.there.id,
            stores: &self.others,
        }
    }

    fn target(&self) -> &dyn Backend {
        self.there.backend.as_ref()
    }

    /// Builds the next report for the log. Damaged points that do not fit are reported first.
    async fn said(&mut self) -> Result<CopyJobResult, WorkerError> {
        let engine = self.engine;
        Ok(CopyJobResult {
            harmed: self.harmed.rest(engine.port.as_ref(), engine.from).await?,
            reached: self.reached,
            // ◆ The store is not in sync until it has published every point.
            is_compared: self.is_compared && self.reached.passed <= self.reached.level,
            last: self.last,
            lost: self.lost.clone(),
            mended: self.mended.clone(),
        })
    }

    /// ◆ Checks the claim before reporting. A cluster that takes over in this store either sees the earlier uploads, or is detected here.
    async fn report(&mut self) -> Result<(), WorkerError> {
        self.check_claim().await?;
        let said = self.said().await?;
        Ok(self.engine.port.report(&said).await?)
    }

    /// ◆ Reports what a failed attempt has found lost, without any progress. Backups would rely on those packs until the next attempt ends.
    async fn report_losses(&self) {
        if self.lost.is_empty() {
            return;
        }
        let losses = CopyJobResult {
            reached: self.engine.from,
            is_compared: false,
            last: None,
            harmed: Vec::new(),
            lost: self.lost.clone(),
            mended: Damage::default(),
        };
        if let Err(error) = self.engine.port.report(&losses).await {
            tracing::warn!(%error, "could not report lost packs");
        }
    }

    async fn check_claim(&self) -> Result<(), ControlError> {
        let standing = check_standing(self.target(), self.there.id, self.engine.claim).await;
        standing.map_err(fenced)
    }

    /// Joins the target to the vault if necessary, and copies new keys. ◆ Our claim is written first, so no other cluster takes the store.
    async fn join(&self) -> Result<(), WorkerError> {
        // Use a short timeout for an unreachable store, because the next attempt comes soon.
        let Ok(has_joined) = timeout(FIRST_ANSWER, self.has_joined()).await else {
            return Err(CopyError::Silent(self.engine.store.url.clone()).into());
        };
        if has_joined? {
            return Ok(());
        }
        self.check_header().await?;
        let ours = self.engine.claim;
        let known = holder(Vault::in_main(&self.engine.vault).backend.as_ref(), self.there.id).await?;
        let known = known.and_then(|(listed, claim)| claim.filter(|_| listed == ours));
        let claim = known.unwrap_or_else(|| Claim {
            vault: self.there.id,
            listed: ours,
            holder: String::from("the cluster"),
            claimed_at: now(),
            program: PROGRAM.to_owned(),
        });
        let joining = JoinContext {
            claim: &claim,
            keys: &self.engine.keys,
            others: &self.others,
            url: &self.engine.store.url,
        };
        Ok(join(self.target(), &joining).await.map_err(fenced)?)
    }

    /// ◆ An in-sync store has the vault header. Without it, the store was emptied and needs a resync.
    async fn check_header(&self) -> Result<(), WorkerError> {
        let store = &self.engine.store;
        if store.standing != LeaseStoreState::Counts || is_there(self.target(), names::HEADER).await? {
            return Ok(());
        }
        let error = CopyError::Emptied(store.url.clone());
        match self.engine.port.doubt(&error.to_string()).await? {
            true => Err(error.into()),
            // There is nothing to compare with.
            false => Ok(()),
        }
    }

    /// Whether the target has our claim, the header and the newest keys.
    async fn has_joined(&self) -> Result<bool, WorkerError> {
        match check_standing(self.target(), self.there.id, self.engine.claim).await {
            Ok(()) => {}
            Err(error) if matches!(cause(&error), tresor_storage::Error::Vault(VaultError::ClaimGone(..))) => {
                return Ok(false);
            }
            Err(error) => return Err(fenced(error).into()),
        }
        if !is_there(self.target(), names::HEADER).await? {
            return Ok(false);
        }
        let (keys, there) = (&self.engine.keys.revision, read_revisions(self.target()).await?.objects);
        // ◆ Our keys are older if the newest ones are damaged in another store. Never copy old keys back, because they may have been revoked.
        if has_newer(&there, &keys.object_name()) {
            return Ok(true);
        }
        let has_newest = there.iter().any(|revision| revision.name == keys.object_name());
        // ◆ A key update may have been interrupted before it deleted the old revisions. Until they are deleted, revoked keys open this store.
        Ok(has_newest && keys.superseded(&there).is_empty())
    }

    /// ◆ Detects two stores at one location, through a second URL or a later link. Such a store looks complete, so each job checks this.
    /// If a store does not answer now, its next job checks again.
    async fn check_place(&self) -> Result<(), WorkerError> {
        let store = &self.engine.store;
        match find_place(self.target(), &self.others).await {
            Ok(LocationOverlap::Shared(_)) => {}
            Ok(LocationOverlap::Own | LocationOverlap::Unclear(_)) => return Ok(()),
            // Continue, because this job's deletions may free space in a full store.
            Err(error) if store.standing == LeaseStoreState::Counts => {
                tracing::warn!(
                    error = chain(&error),
                    "cannot tell whether this store is a place of its own"
                );
                return Ok(());
            }
            Err(error) => return Err(error.into()),
        }
        let error = VaultError::same_place(&store.url);
        match store.standing {
            // If no other store is in sync, this one has the only copy.
            LeaseStoreState::Counts if !self.engine.port.doubt(&error.to_string()).await? => Ok(()),
            _ => Err(tresor_storage::Error::from(error).into()),
        }
    }

    /// ◆ A store that lacks its newest known pack was rolled back, and may lack anything else.
    async fn check_newest(&mut self) -> Result<(), WorkerError> {
        let engine = self.engine;
        let store = &engine.store;
        let last = store.last.filter(|_| holds(Rule::Newest));
        let Some(pack) = last.filter(|_| store.standing == LeaseStoreState::Counts) else {
            return Ok(());
        };
        if is_there(self.target(), &names::pack(pack)).await? || self.was_let_go(pack).await? {
            return Ok(());
        }
        let error = ControlError::SetBack {
            store: store.number,
            pack,
        };
        match engine.port.doubt(&error.to_string()).await? {
            true => Err(error.into()),
            // There is nothing to compare with.
            false => Ok(()),
        }
    }

    /// Whether garbage collection explains why this store lacks a pack that it had.
    async fn was_let_go(&mut self, pack: PackId) -> Result<bool, WorkerError> {
        let engine = self.engine;
        if engine.keeps {
            self.read_list().await?;
            return Ok(self.is_explained(pack));
        }
        Ok(was_let_go(&engine.vault, &self.there, engine.list, pack).await?)
    }

    /// Whether no store needs a pack, because garbage collection dropped it.
    ///
    /// ◆ If data that the newest list moved may be lost, the packs that it drops are needed again.
    fn is_explained(&self, pack: PackId) -> bool {
        let is_gone = |list: &List| list.standing(pack) == PackStatus::Gone;
        let list = self.list.as_ref().map(|counted| &counted.list);
        list.is_some_and(|list| list.explains_absence(pack) && !(self.engine.keeps && is_gone(list)))
    }

    /// Records the result of copying a pack. Returns whether the store has it now.
    ///
    /// ◆ A pack that no store has intact is lost, unless a list dropped it. In that case later rows bring its data.
    async fn take_pack(&mut self, pack: PackId, copied: CopyOutcome) -> Result<bool, WorkerError> {
        match copied {
            // ◆ A rollback of the store loses the latest upload first.
            CopyOutcome::Put(_) => self.last = Some(pack),
            CopyOutcome::There => {}
            CopyOutcome::Missing | CopyOutcome::Damaged if self.is_explained(pack) => {
                let counted = self.list.as_ref().map_or(0, |list| list.at);
                self.reached.passed = self.reached.passed.max(counted);
                return Ok(false);
            }
            CopyOutcome::Missing | CopyOutcome::Damaged => {
                self.check_list_is_newest(pack).await?;
                // ◆ Another store may have the newest list's moved data that this store lacks. Then nothing is lost.
                let is_missing = matches!(copied, CopyOutcome::Missing);
                if (self.engine.keeps || self.list.is_none()) && self.bring_moved(pack, is_missing).await? {
                    return Ok(false);
                }
                tracing::error!(%pack, "no store has this pack whole");
                self.lose(pack);
                return Ok(false);
            }
        }
        // The pack may have been lost earlier. Points that need it can be published now.
        self.lacking.remove(&pack);
        Ok(true)
    }

    /// ◆ Garbage collection may have dropped the pack since the lease was granted. Then it is not lost, and the next lease explains its absence.
    async fn check_list_is_newest(&self, pack: PackId) -> Result<(), WorkerError> {
        match self.has_newer_list().await? {
            true => Err(CopyError::Changed(pack).into()),
            false => Ok(()),
        }
    }

    /// Whether garbage collection has begun to delete by a list that the lease does not know.
    async fn has_newer_list(&self) -> Result<bool, WorkerError> {
        // A catalogue names a list before anything is deleted by it.
        let named = read_newest(&Vault::in_main(&self.engine.vault)).await?.catalogue.list;
        let known = match self.engine.store.standing {
            // A resync must not wait for a list that it cannot read, because the next list waits for the resync.
            LeaseStoreState::New | LeaseStoreState::Doubted => self.engine.list.map(|list| list.id),
            _ => self.list.as_ref().map(|counted| counted.list.id),
        };
        let ours = self.engine.claim.cluster;
        let is_newer = |named: &ListId| {
            // The list of a former holder is older than any of ours.
            let is_later =
                |known: ListId| named.cluster == ours && (known.cluster != ours || named.begin > known.begin);
            known.is_none_or(is_later)
        };
        Ok(named.as_ref().is_some_and(is_newer))
    }

    /// ◆ Records a pack that no store has intact. It may have held data moved out of another pack, so deletions stop.
    fn lose(&mut self, pack: PackId) {
        self.keeps |= !is_in(&self.engine.damage, pack);
        self.lost = self.lost.with(&whole(pack));
        self.lacking.insert(pack);
    }

    /// ◆ Finds the damaged packs that this store lacks. Points that need them are not published here.
    async fn look_for_damaged(&mut self) -> Result<(), WorkerError> {
        let packs: BTreeSet<PackId> = by_pack(&self.engine.damage).map(|(pack, _)| pack).collect();
        let target = self.target();
        let looks = packs.into_iter().map(|pack| async move {
            let name = names::pack(pack);
            match target.length(&name).await {
                Ok(_) => Ok(None),
                Err(BackendError::NotFound(..)) => Ok(Some(pack)),
                Err(error) => Err(error).doing(|| format!("look for {name}")),
            }
        });
        let looks = stream::iter(looks.collect::<Vec<_>>()).buffer_unordered(OBJECTS);
        let lacking: Vec<Option<PackId>> = looks.try_collect().await?;
        self.lacking = lacking.into_iter().flatten().collect();
        Ok(())
    }

    /// Replaces damaged packs in this store with intact copies: those that a verify found, and `packs`.
    async fn mend(&mut self, mut packs: BTreeSet<PackId>) -> Result<(), WorkerError> {
        let damage = Arc::clone(&self.engine.store.damage);
        // No repair can complete a pack with lost frames. Each try would report all of it as lost, and each verify would narrow that again.
        let incomplete: BTreeSet<PackId> = by_pack(&self.engine.damage).map(|(pack, _)| pack).collect();
        packs.extend(
            by_pack(&damage)
                .map(|(pack, _)| pack)
                .filter(|pack| !incomplete.contains(pack)),
        );
        for pack in packs {
            // ◆ Lists also omit lost packs that points need. Only a verify can end the record of such a pack.
            let list = self.list.as_ref().map(|counted| &counted.list);
            if self.is_explained(pack) && list.is_some_and(|list| list.standing(pack) != PackStatus::Gone) {
                continue;
            }
            // ◆ A pack that a list has dropped is never written again.
            let is_whole = self.is_explained(pack)
                || match mend(&self.sources(), self.target(), pack).await? {
                    CopyOutcome::Put(_) | CopyOutcome::There => true,
                    CopyOutcome::Missing | CopyOutcome::Damaged => false,
                };
            if is_whole {
                self.lacking.remove(&pack);
                let spans = by_pack(&damage).filter(|(of, _)| *of == pack);
                self.mended = self.mended.with(&spans.map(|(_, span)| span).collect());
            } else {
                self.lose(pack);
            }
        }
        Ok(())
    }
}

/// Whether one of these revisions of the keys is newer than the one with this name.
fn has_newer(there: &[RevisionObject], known: &str) -> bool {
    let number = |name: &str| names::parse_key_revision(name).map(|(number, _)| number);
    there.iter().any(|revision| number(&revision.name) > number(known))
}

/// The object names under a prefix, without foreign ones.
async fn names_in(backend: &dyn Backend, folder: &str) -> Result<BTreeSet<String>, WorkerError> {
    let listed = backend.list(folder).map_ok(|object| object.name);
    let names = listed
        .try_filter(|name| std::future::ready(names::is_known(name)))
        .try_collect();
    Ok(names.await.doing(|| format!("list {folder}"))?)
}
