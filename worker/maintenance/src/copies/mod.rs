//! Copies a vault to one of its stores. Backups write to the others.
//!
//! The log says what the store lacks, in the order in which it came to count: a row for each backup, and one for the newest list of packs. A job works the rows off. It
//! first compares a store that is new or in doubt with the others (`compare`). Every object is checked on its way, and nothing here needs to be undone: whoever does a
//! step again finds it done.
//!
//! ◆ A store shows a point only if it alone can restore it. These rules keep that:
//! 1. The packs of all rows come first, also those of points that were given up. Then come the manifests.
//! 2. A pack may be gone everywhere, because a list of packs let it go. Then its data are elsewhere, and later rows bring them. So no manifest is put before the job
//!    has worked off the row of a list that is not older (`Copier::may_show`).
//! 3. A store deletes only when it has everything up to the newest list, and has what was moved (`lists`).
//! 4. If a pack is lost, nothing is deleted: the pack may have had what was moved out of another one.

mod branches;
mod compare;
mod harmed;
mod lists;
mod rows;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tokio::time::timeout;
use tresor_proto::damage::Damage;
use tresor_storage::Doing as _;
use tresor_storage::backend::{Backend, BackendError};
use tresor_storage::copy::{Copy, Joining, Place, Sources, find_place, join, mend};
use tresor_storage::ids::{ListId, PackId};
use tresor_storage::keys::{Opened, RevisionObject};
use tresor_storage::sweep::{List, Standing};
use tresor_storage::vault::claim::{Claim, ListedClaim, check_standing, holder};
use tresor_storage::vault::revisions::read_revisions;
use tresor_storage::vault::{Vault, VaultError, names};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::PointId;
use tresor_vocabulary::rule::{Rule, holds};

use crate::backup::Steering;
use crate::control::catalogue::read_newest;
use crate::control::lists::{KnownList, read_or_any_before, read_or_before, was_let_go};
use crate::control::stores::is_there;
use crate::control::{ControlError, Session, fenced};
use crate::damage::{by_pack, is_in, whole};
use crate::error::{WorkerError, cause};
use crate::home::{PROGRAM, now};
use crate::port::store::{Copied, OwedRow, Reached, StoreStanding, VaultStore};
use crate::port::sweep::ItemShare;
use crate::port::{AdoptedPoint, LoggedPoint};
use harmed::Harmed;

/// In how many looks the points of a vault are read: a worker never has all of three million in memory.
const LOOKS: u32 = 16;
/// Packs on their way at the same time. Each is 32 MiB at most, and in memory once.
const PACKS: usize = 4;
/// Small objects on their way at the same time.
const OBJECTS: usize = 16;
/// How long the store may take to say whether it is ours.
const FIRST_ANSWER: Duration = Duration::from_secs(20);

/// Who knows what the store lacks.
#[async_trait]
pub trait CopyPort: Send + Sync + 'static {
    /// The next rows after that entry of the log; none: that is all for now.
    async fn owed(&self, after: u64) -> Result<Vec<OwedRow>, ControlError>;

    /// Points of some items, the newest of each item first, and those that were given up as long as this store may show them.
    async fn points(&self, share: ItemShare) -> Result<Vec<LoggedPoint>, ControlError>;

    /// Whether a point counts now.
    async fn counts(&self, point: PointId) -> Result<bool, ControlError>;

    /// Notes how far the store is.
    async fn report(&self, copied: &Copied) -> Result<(), ControlError>;

    /// Takes points in that the log did not know. Returns how many of them are new.
    async fn adopt(&self, found: &[AdoptedPoint]) -> Result<u64, ControlError>;

    /// Says that manifests of points that were given up are gone in this store.
    async fn dropped(&self, points: &[PointId]) -> Result<(), ControlError>;

    /// Has the store compared with the others. Answers whether there is another one that is whole.
    async fn doubt(&self, why: &str) -> Result<bool, ControlError>;
}

/// What a copy job works with.
pub struct CopyEngine {
    /// The vault in all of its stores.
    pub vault: Arc<Vault>,
    /// The store that is copied to.
    pub store: VaultStore,
    /// How far it is.
    pub from: Reached,
    /// ◆ Nothing is deleted there now: what the newest list of packs moved may be lost.
    pub keeps: bool,
    /// Who knows what it lacks.
    pub port: Arc<dyn CopyPort>,
    /// The claim under which the cluster holds the vault.
    pub claim: ListedClaim,
    /// The keys of the vault.
    pub keys: Opened,
    /// The attempt's session.
    pub session: Session,
    /// The newest list of packs that counts.
    pub list: Option<KnownList>,
    /// What no store has whole.
    pub damage: Arc<Damage>,
    /// A folder for what does not fit into memory.
    pub spill: PathBuf,
}

/// Why a store did not get everything.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// Stores that do not answer have the only copies.
    #[error("{count} points are only in stores that do not answer, among them {first}")]
    Elsewhere {
        /// How many.
        count: u64,
        /// One of them.
        first: PointId,
    },
    /// The store did not answer the first question.
    #[error("store {0} does not answer")]
    Silent(String),
    /// A store that had the vault has nothing of it.
    #[error("nothing of the vault is left in {0}")]
    Emptied(String),
    /// A cycle has deleted something since the job began. The next attempt knows of that.
    #[error("pack {0} was deleted while the store was compared")]
    Changed(PackId),
    /// The next attempt may have room.
    #[error("store {0} was full, so packs that no point needs were deleted there first")]
    MadeRoom(String),
    /// A cycle ran while a point was stored anew, and may not have spared its packs.
    #[error("a cycle ran while point {0} of another site was saved")]
    Overtaken(PointId),
    /// Another job has mended its data since this one began. The next attempt copies it.
    #[error("point {0} was damaged in all stores, and is whole again")]
    Whole(PointId),
}

impl From<CopyError> for WorkerError {
    fn from(error: CopyError) -> Self {
        Self::of_component(error.kind(), error)
    }
}

impl CopyError {
    /// What helps.
    pub fn kind(&self) -> Kind {
        Kind::Retry
    }
}

/// Brings a store what it lacks, and deletes what went.
///
/// # Errors
/// By cause; [`WorkerError::Interrupted`] when told to stop. What was reported until then stays done.
pub async fn run_copy(engine: &CopyEngine, steering: Steering) -> Result<Copied, WorkerError> {
    tokio::select! {
        copied = Box::pin(copy(engine, &steering)) => copied,
        () = steering.cancel.cancelled() => Err(WorkerError::Interrupted),
    }
}

async fn copy(engine: &CopyEngine, steering: &Steering) -> Result<Copied, WorkerError> {
    let mut copier = Copier::new(engine, steering)?;
    copier.join().await?;
    copier.check_place().await?;
    if engine.store.standing == StoreStanding::Drained {
        // It takes nothing new, and shows nothing that was given up.
        copier.delete_given_up().await?;
        return copier.said().await;
    }
    copier.check_newest().await?;
    // ◆ This store answers, whatever becomes of the others. If the log took it for away because another one does not answer, no store would be left for backups.
    // And from now on its folder has to be there. If its disk is not mounted one day, nobody fills another one.
    copier.report().await?;
    // Perhaps only a lost store has the newest list. Then the copy goes on when the log has chosen another main store.
    copier.read_list().await?;
    copier.look_for_damaged().await?;
    if let Err(error) = Box::pin(copier.fill()).await {
        // A full store deletes first, and the next attempt fills it.
        let is_full = error.kind() == Kind::Full && engine.store.standing == StoreStanding::Counts;
        return Err(match is_full && Box::pin(copier.make_room()).await? {
            true => CopyError::MadeRoom(engine.store.url.clone()).into(),
            false => error,
        });
    }
    copier.delete().await?;
    copier.bring_catalogue().await?;
    copier.said().await
}

/// A list of packs, and the entry of the log by which it counted.
struct Counted {
    list: List,
    at: u64,
}

/// A copy job at work.
struct Copier<'a> {
    engine: &'a CopyEngine,
    steering: &'a Steering,
    /// The vault in the store that is copied to, alone.
    there: Arc<Vault>,
    /// Its other stores, the nearest first.
    others: Vec<Arc<dyn Backend>>,
    /// Whether this is the main store. Cycles see to lists and deletes there.
    is_main: bool,
    list: Option<Counted>,
    reached: Reached,
    /// The newest row of a list that this job has worked off.
    listed: u64,
    keeps: bool,
    is_compared: bool,
    last: Option<PackId>,
    /// What no store has whole, as far as this job found it.
    lost: Damage,
    /// Packs that no store has whole, and that are not here.
    lacking: BTreeSet<PackId>,
    harmed: Harmed,
    mended: Damage,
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
            reached: engine.from,
            listed: 0,
            keeps: engine.keeps,
            is_compared: false,
            last: None,
            lost: Damage::default(),
            lacking: BTreeSet::new(),
            harmed: Harmed::default(),
            mended: Damage::default(),
        })
    }

    /// Brings everything that the store lacks.
    async fn fill(&mut self) -> Result<(), WorkerError> {
        match self.engine.store.standing {
            StoreStanding::New | StoreStanding::Doubted => self.compare().await?,
            StoreStanding::Counts | StoreStanding::Drained | StoreStanding::Going => self.mend(BTreeSet::new()).await?,
        }
        self.work_off().await
    }

    /// Reads the newest list of packs that counts, unless that was done.
    async fn read_list(&mut self) -> tresor_storage::Result<()> {
        let engine = self.engine;
        let Some(KnownList { id, counted, .. }) = engine.list.filter(|_| self.list.is_none()) else {
            return Ok(());
        };
        let list = match engine.keeps {
            true => read_or_any_before(&engine.vault, id).await?,
            false => Some(read_or_before(&engine.vault, id).await?),
        };
        self.list = list.map(|list| Counted { list, at: counted });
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

    /// What the log is to hear next. Points for which it has no room are reported before.
    async fn said(&mut self) -> Result<Copied, WorkerError> {
        let engine = self.engine;
        Ok(Copied {
            harmed: self.harmed.rest(engine.port.as_ref(), engine.from).await?,
            reached: self.reached,
            // ◆ Before the store shows everything, it does not count.
            is_compared: self.is_compared && self.reached.passed <= self.reached.level,
            last: self.last,
            lost: self.lost.clone(),
            mended: self.mended.clone(),
        })
    }

    /// ◆ Looks at the claims, and then reports. A cluster that takes the vault over in this store finds what was put before, or is found here.
    async fn report(&mut self) -> Result<(), WorkerError> {
        self.check_claim().await?;
        let said = self.said().await?;
        Ok(self.engine.port.report(&said).await?)
    }

    async fn check_claim(&self) -> Result<(), ControlError> {
        let standing = check_standing(self.target(), self.there.id, self.engine.claim).await;
        standing.map_err(fenced)
    }

    /// Makes the place a store of the vault, if it is none, and brings new keys. ◆ Our claim comes first, so that nobody else takes it for theirs.
    async fn join(&self) -> Result<(), WorkerError> {
        // Nobody waits long for a store that is away: the next attempt comes soon.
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
        let joining = Joining {
            claim: &claim,
            keys: &self.engine.keys,
            others: &self.others,
            url: &self.engine.store.url,
        };
        Ok(join(self.target(), &joining).await.map_err(fenced)?)
    }

    /// ◆ A store that counts has the header. If not, somebody has emptied it, and nothing is whole there.
    async fn check_header(&self) -> Result<(), WorkerError> {
        let store = &self.engine.store;
        if store.standing != StoreStanding::Counts || is_there(self.target(), names::HEADER).await? {
            return Ok(());
        }
        let error = CopyError::Emptied(store.url.clone());
        match self.engine.port.doubt(&error.to_string()).await? {
            true => Err(error.into()),
            // There is nothing to compare with.
            false => Ok(()),
        }
    }

    /// Whether the place has our claim, the header and the newest keys.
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
        // ◆ Ours are older if the newest ones are damaged in another store. Nobody brings old keys back: they may have been taken away.
        if has_newer(&there, &keys.object_name()) {
            return Ok(true);
        }
        let has_newest = there.iter().any(|revision| revision.name == keys.object_name());
        // ◆ Whoever brought the newest keys may have been interrupted before the old ones were deleted. Until they are, keys that were taken away open this store.
        Ok(has_newest && keys.superseded(&there).is_empty())
    }

    /// ◆ Somebody may have added a store by another URL, or have linked two places since. Nobody would notice, because such a place has all that it is to have. So each
    /// job asks. A store that does not answer now is asked by its next job.
    async fn check_place(&self) -> Result<(), WorkerError> {
        let store = &self.engine.store;
        match find_place(self.target(), &self.others).await {
            Ok(Place::Shared(_)) => {}
            Ok(Place::Own | Place::Unclear(_)) => return Ok(()),
            // A full store may still get room by what this job deletes there.
            Err(error) if store.standing == StoreStanding::Counts => {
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
            // If no other store is whole, this one has the only copy.
            StoreStanding::Counts if !self.engine.port.doubt(&error.to_string()).await? => Ok(()),
            _ => Err(tresor_storage::Error::from(error).into()),
        }
    }

    /// ◆ If the store lacks the newest pack that it had, somebody has set it back. Nobody knows what else it lacks.
    async fn check_newest(&mut self) -> Result<(), WorkerError> {
        let engine = self.engine;
        let store = &engine.store;
        let last = store.last.filter(|_| holds(Rule::Newest));
        let Some(pack) = last.filter(|_| store.standing == StoreStanding::Counts) else {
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

    /// Whether it is right that this store lacks a pack that it had.
    async fn was_let_go(&mut self, pack: PackId) -> Result<bool, WorkerError> {
        let engine = self.engine;
        if engine.keeps {
            self.read_list().await?;
            return Ok(self.is_explained(pack));
        }
        Ok(was_let_go(&engine.vault, &self.there, engine.list, pack).await?)
    }

    /// Whether no store needs to have a pack, because a cycle let it go.
    ///
    /// ◆ If what the newest list moved may be lost, the packs that it lets go are needed again.
    fn is_explained(&self, pack: PackId) -> bool {
        let is_gone = |list: &List| list.standing(pack) == Standing::Gone;
        let list = self.list.as_ref().map(|counted| &counted.list);
        list.is_some_and(|list| list.explains_absence(pack) && !(self.engine.keeps && is_gone(list)))
    }

    /// Notes what became of a pack. Answers whether the store has it now.
    ///
    /// ◆ One that no store has whole is lost, unless a list has let it go. Then later rows bring its data.
    async fn take_pack(&mut self, pack: PackId, copied: Copy) -> Result<bool, WorkerError> {
        match copied {
            // ◆ What was put last is the first that a store lacks when somebody sets it back.
            Copy::Put(_) => self.last = Some(pack),
            Copy::There => {}
            Copy::Missing | Copy::Damaged if self.is_explained(pack) => {
                let counted = self.list.as_ref().map_or(0, |list| list.at);
                self.reached.passed = self.reached.passed.max(counted);
                return Ok(false);
            }
            Copy::Missing | Copy::Damaged => {
                self.check_list_is_newest(pack).await?;
                // ◆ This store may lack what the newest list moved, and another one have it. Then nothing is lost.
                if self.engine.keeps && self.bring_moved(pack).await? {
                    return Ok(false);
                }
                tracing::error!(%pack, "no store has this pack whole");
                self.lose(pack);
                return Ok(false);
            }
        }
        // It may have been lost once, and points that need it may be shown now.
        self.lacking.remove(&pack);
        Ok(true)
    }

    /// ◆ A cycle may have let a pack go since the lease was given. Then the pack is not lost, and the next lease knows why it is not there.
    async fn check_list_is_newest(&self, pack: PackId) -> Result<(), WorkerError> {
        match self.has_newer_list().await? {
            true => Err(CopyError::Changed(pack).into()),
            false => Ok(()),
        }
    }

    /// Whether a cycle has begun to delete by a list that the lease does not know.
    async fn has_newer_list(&self) -> Result<bool, WorkerError> {
        // A catalogue names a list before anything is deleted by it.
        let named = read_newest(&Vault::in_main(&self.engine.vault)).await?.catalogue.list;
        let (known, ours) = (
            self.list.as_ref().map(|counted| counted.list.id),
            self.engine.claim.cluster,
        );
        let is_newer = |named: &ListId| {
            // The list of a former holder is older than any of ours.
            let is_later =
                |known: ListId| named.cluster == ours && (known.cluster != ours || named.begin > known.begin);
            known.is_none_or(is_later)
        };
        Ok(named.as_ref().is_some_and(is_newer))
    }

    /// ◆ No store has this pack whole. It may have had what was moved out of another one, so nothing is deleted now.
    fn lose(&mut self, pack: PackId) {
        self.keeps |= !is_in(&self.engine.damage, pack);
        self.lost = self.lost.with(&whole(pack));
        self.lacking.insert(pack);
    }

    /// ◆ Points that need something of a pack that no store has whole are not shown, unless this store has that pack.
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

    /// Puts whole copies over what is damaged in this store: what a verify has found, and these packs.
    async fn mend(&mut self, mut packs: BTreeSet<PackId>) -> Result<(), WorkerError> {
        let damage = Arc::clone(&self.engine.store.damage);
        packs.extend(by_pack(&damage).map(|(pack, _)| pack));
        for pack in packs {
            // ◆ Nobody writes the name of a pack again that a list has let go.
            let is_whole = self.is_explained(pack)
                || match mend(&self.sources(), self.target(), pack).await? {
                    Copy::Put(_) | Copy::There => true,
                    Copy::Missing | Copy::Damaged => false,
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

/// The names in a folder, without foreign ones.
async fn names_in(backend: &dyn Backend, folder: &str) -> Result<BTreeSet<String>, WorkerError> {
    let listed = backend.list(folder).map_ok(|object| object.name);
    let names = listed
        .try_filter(|name| std::future::ready(names::is_known(name)))
        .try_collect();
    Ok(names.await.doing(|| format!("list {folder}"))?)
}
