//! Follows the slot map: accepts newly granted slots, rebuilds their entries from the store, and drops slots that moved away.
//!
//! Each step needs the one before:
//! 1. Release slots whose data are no longer continuous. After that no call about them is running.
//! 2. ◆ Drop their old entries durably. The database then says that they are incomplete.
//! 3. Hold the new grants. From now on the worker answers for their ids, with `new` if the rebuild has not reached them yet.
//! 4. Start the rebuild. Its pack listing is made after the grant, here or by another owner. So each pack is listed, or was written later.
//!    A later pack's entries are inserted here, because its session either learns of the grant or has its commit refused.
//!
//! A vault that cannot be opened, or whose database rejects writes, does not delay the others. Its inserts are answered as not kept.
//! When it works again, its slots are refilled from a new pack listing.
//!
//! ◆ A recreated database answers nothing under the earlier grants, because it has lost entries that sessions inserted.
//! So the worker asks the log to grant all slots again ([`VaultSource::renew`]). All vaults' slots then start empty: the log knows no databases.
//!
//! The worker reads each new pack list as soon as the log has it. Until then its databases answer `new` to sessions that know the list.

mod databases;
mod idle;
mod source;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tresor_proto::damage::Damage;
use tresor_storage::index::Stamp;
use tresor_storage::index::slot::SlotSet;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::ids::{VaultId, WorkerId};
use tresor_worker_lease::job_error::JobError;
use tresor_worker_lease::port::{CallError, Life};

pub(crate) use self::source::VaultSource;
use super::checkpoints::{self, Checkpoints};
use super::last_incarnation::LastIncarnation;
use super::lists::Lists;
use super::map::{Grant, SlotMap};
use super::owner::{OwnedVault, Owner};
use super::peers::Peers;
use super::rebuild::SlotRebuildTask;
use super::view::{SlotMapView, SlotMapWatch};
use crate::vaults::SlotVault;

/// Retry delay after a failure.
pub(super) const AGAIN: Duration = Duration::from_millis(if cfg!(test) { 200 } else { 5000 });
/// Timeout for opening a vault's store, which takes a few reads. The slot map is not followed meanwhile.
const OPENING: Duration = Duration::from_secs(10);
/// Stores that are opened at once.
const OPENING_AT_ONCE: usize = 16;
/// How often other workers' slots are dropped, and databases that rejected writes are retried.
const UPKEEP: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 60 });
/// Least time between two recreations of a damaged database; it doubles with each try.
/// Each try grants all of this worker's slots again, and every backup must query them again. A bad disk must not keep backups from finishing.
const REMADE: Duration = UPKEEP;
const REMADE_MAX: Duration = Duration::from_secs(3600);

pub(crate) struct KeeperContext {
    pub(crate) me: WorkerId,
    /// Holds one database directory for each vault.
    pub folder: PathBuf,
    pub(crate) owner: Owner,
    pub(crate) peers: Arc<Peers>,
    pub lists: Arc<Lists>,
    pub kept: Arc<LastIncarnation>,
    pub vaults: Arc<dyn VaultSource>,
}

/// Why the slot map could not be followed. The keeper retries.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KeeperError {
    #[error("ask for the vaults whose chunks are answered for")]
    Vaults(#[source] CallError),
    #[error("ask for new grants of slots whose index was made anew")]
    Renew(#[source] CallError),
    #[error("open the index of vault {vault}")]
    Open { vault: VaultId, source: JobError },
    #[error("read the newest list of packs of vault {vault}")]
    List { vault: VaultId, source: JobError },
    #[error("drop slots from the index of vault {vault}")]
    Index {
        vault: VaultId,
        source: tresor_storage::index::IndexError,
    },
}

/// A vault with an open database.
struct OpenSlotDatabase {
    owned: Arc<OwnedVault>,
    /// None while the vault is idle.
    vault: Option<SlotVault>,
    /// The stores with which `vault` was opened.
    layout: databases::StoreLayout,
    /// The damage that verify jobs found, as of the last query to the log. The worker queries again when the log knows more.
    damage: Arc<Damage>,
    stamp: Stamp,
    /// Other workers' listings may lack packs that were never inserted here, so this worker lists the store itself.
    lists_alone: bool,
    /// The worker does not answer from this database. It may lack granted slots because its disk is full, or be damaged and recently recreated.
    is_shut: bool,
    /// The last refill failed although the disk had space.
    is_stuck: bool,
    rebuild: Option<Rebuild>,
    /// Locked by the task that writes checkpoints, while one runs.
    checkpoints: Arc<tokio::sync::Mutex<Checkpoints>>,
    writing: Option<AbortOnDropHandle<()>>,
    /// The database's written rows when checkpoints were last considered.
    rows_at_checkpoint: u64,
    /// The database's uses at the last upkeep.
    uses_seen: u64,
}

struct Rebuild {
    slots: SlotSet,
    cancel: CancellationToken,
    task: JoinHandle<()>,
}

/// The single task that owns the databases.
pub(crate) struct Keeper {
    context: KeeperContext,
    life: Option<Life>,
    /// The incarnation that last used the databases before this process. Databases that this process has not opened are as that one left them.
    left_by: Option<Life>,
    /// Vaults that this process has opened, and the incarnation that each database names.
    opened: BTreeMap<VaultId, Option<Life>>,
    /// Vaults that cannot store entries: their stores are unreachable, or could not be opened.
    unkept: BTreeSet<VaultId>,
    /// Databases with a gap that could not be recorded for the next process.
    unnoted: BTreeSet<VaultId>,
    vaults_seen: Option<u64>,
    /// When to retry the vaults that could not be opened.
    reopen: Option<Instant>,
    /// The delay after the next failure to open them.
    reopen_wait: Duration,
    open: BTreeMap<VaultId, OpenSlotDatabase>,
    /// Vaults with recreated databases, and the map version at that time. They answer nothing under that map's grants.
    anew: BTreeMap<VaultId, u64>,
    /// Vaults whose databases were damaged while open: when that last happened, and the least time until the next recreation.
    damaged: BTreeMap<VaultId, (Instant, Duration)>,
    /// Signals the end of a rebuild, since more slots may have been granted meanwhile.
    rebuilt: Arc<Notify>,
}

/// The least time until the next recreation, given the previous such time.
fn stays_after(before: Option<Duration>) -> Duration {
    before.map_or(REMADE, |before| (before * 2).min(REMADE_MAX))
}

fn lineage(mine: &[(u16, Grant)]) -> BTreeMap<u16, u64> {
    mine.iter().map(|(slot, grant)| (*slot, grant.since)).collect()
}

impl Keeper {
    pub(crate) fn new(context: KeeperContext) -> Self {
        Self {
            left_by: context.kept.life(),
            context,
            life: None,
            opened: BTreeMap::new(),
            unkept: BTreeSet::new(),
            unnoted: BTreeSet::new(),
            vaults_seen: None,
            reopen: None,
            reopen_wait: AGAIN,
            open: BTreeMap::new(),
            anew: BTreeMap::new(),
            damaged: BTreeMap::new(),
            rebuilt: Arc::default(),
        }
    }

    pub(crate) async fn run(mut self, mut views: SlotMapWatch, stop: CancellationToken) {
        let mut again: Option<Instant> = None;
        let mut upkeep = Instant::now() + UPKEEP;
        let mut checkpoints = Instant::now() + checkpoints::EVERY;
        loop {
            let wake = [again, self.reopen, Some(upkeep), Some(checkpoints)];
            let wake = wake.into_iter().flatten().min().expect("two are always there");
            tokio::select! {
                () = views.changed() => {}
                () = self.rebuilt.notified() => {}
                () = self.context.owner.damaged() => {}
                () = sleep_until(wake) => {}
                () = stop.cancelled() => break,
            }
            let view = views.latest();
            again = None;
            self.close_damaged().await;
            let is_upkeep = Instant::now() >= upkeep;
            if is_upkeep {
                self.refill().await;
            }
            if let Err(error) = self.follow(&view).await {
                tracing::warn!(
                    error = chain(&error),
                    "could not take over all granted slots of the index yet"
                );
                again = Some(Instant::now() + AGAIN);
            }
            let now = Instant::now();
            if is_upkeep {
                upkeep = now + UPKEEP;
                if let Err(error) = self.upkeep(&view).await {
                    tracing::warn!(
                        error = chain(&error),
                        "could not drop slots that belong to other workers yet"
                    );
                }
                self.close_idle(&view).await;
            }
            if now >= checkpoints {
                checkpoints = now + checkpoints::EVERY;
                self.write_checkpoints(&view, |_| true);
            }
            // After a failure, the next try has its time already.
            let may_reopen = view.life.is_some() && again.is_none() && self.reopen.is_none();
            if may_reopen && self.open.values().any(OpenSlotDatabase::lacks_store) {
                self.reopen = Some(now);
            }
        }
        self.context.owner.release_all().await;
        for (id, open) in std::mem::take(&mut self.open) {
            self.close(id, open).await;
        }
    }

    async fn follow(&mut self, view: &SlotMapView) -> Result<(), KeeperError> {
        if self.reopen.is_some_and(|at| Instant::now() >= at) {
            (self.reopen, self.vaults_seen) = (None, None);
        }
        let Some(life) = view.life else { return Ok(()) };
        if self.life != Some(life) {
            // An earlier incarnation's slots are granted again, or to another worker.
            self.context.owner.release_all().await;
            self.vaults_seen = None;
        }
        let mine: Vec<(u16, Grant)> = view.map.of(self.context.me, life).collect();
        self.context.peers.keep(&view.map.owners);
        if mine.is_empty() && self.open.is_empty() {
            // A worker without slots is told of no vaults. It asks for them again with its first slot.
            self.vaults_seen = None;
            self.context.owner.set_unopened(Vec::new());
            self.context.owner.install(&view.map, &mine).await;
            return Ok(());
        }
        // A vault that cannot be opened must not delay the others.
        let mut not_open = Ok(());
        if self.vaults_seen != Some(view.vaults) || self.life != Some(life) {
            not_open = self.open_vaults(life, view.map.version).await?;
            self.adopt(life).await;
            // The log may have revoked all slots since this map. Then it named no vault to this worker.
            let is_told = !self.open.is_empty() || !self.unkept.is_empty();
            self.vaults_seen = is_told.then_some(view.vaults);
        }
        let not_renewed = self.renew(life, view.map.version, &mine).await;
        let lineage = lineage(&mine);
        let mut fresh: BTreeMap<VaultId, BTreeMap<u64, SlotSet>> = BTreeMap::new();
        let mut released = SlotSet::default();
        for (id, open) in self.answering() {
            let has: BTreeMap<u16, u64> = open
                .owned
                .index()
                .rocks()
                .slots()
                .into_iter()
                .map(|(slot, row)| (slot, row.since))
                .collect();
            for (slot, since) in &lineage {
                if has.get(slot) != Some(since) {
                    released.insert(*slot);
                    fresh.entry(id).or_default().entry(*since).or_default().insert(*slot);
                }
            }
        }
        if !released.is_empty() {
            self.context.owner.release(&released).await;
        }
        for (id, begun) in fresh {
            let open = self.open.get_mut(&id).expect("it was just there");
            // A running rebuild's results would belong to the former grants, and would be ignored.
            let is_again = |rebuild: &mut Rebuild| {
                begun
                    .values()
                    .any(|slots| !slots.intersection(&rebuild.slots).is_empty())
            };
            if let Some(rebuild) = open.rebuild.take_if(is_again) {
                rebuild.end().await;
            }
            for (since, slots) in begun {
                let began = self.open[&id].owned.index().begin_slots(&slots, since).await;
                if let Err(error) = began {
                    // ◆ The database may still have entries of slots that belonged to another worker meanwhile.
                    self.shut(id, &error).await;
                    break;
                }
            }
        }
        // ◆ Accept inserts only now. Earlier ones would have been dropped together with the slots' old entries.
        for (id, open) in self.answering() {
            self.context.owner.open(id, Arc::clone(&open.owned));
        }
        self.tell_unkept().await;
        self.context.owner.install(&view.map, &mine).await;
        self.rebuild(&view.map, &lineage).await;
        not_renewed.and(not_open)
    }

    /// Open databases from which slots may be answered.
    fn answering(&self) -> impl Iterator<Item = (VaultId, &OpenSlotDatabase)> {
        let answers = |(id, open): &(&VaultId, &OpenSlotDatabase)| !open.is_shut && !self.anew.contains_key(*id);
        self.open.iter().filter(answers).map(|(id, open)| (*id, open))
    }

    /// Gets fresh grants for recreated databases.
    async fn renew(&mut self, life: Life, version: u64, mine: &[(u16, Grant)]) -> Result<(), KeeperError> {
        if mine.is_empty() {
            // This incarnation has no grants yet, so it may still continue those of the former one.
            return Ok(());
        }
        let mut wants_grants = false;
        for (id, made) in self.anew.clone() {
            if mine.iter().any(|(_, grant)| grant.since <= made) {
                wants_grants = true;
                continue;
            }
            if let Some(open) = self.open.get(&id) {
                // Write this only now. If the process ends earlier, the next one finds an unowned database, and asks again.
                match open.owned.index().rocks().set_life(life.0).await {
                    Ok(()) => {
                        self.opened.insert(id, Some(life));
                    }
                    Err(error) => self.shut(id, &error).await,
                }
            }
            self.anew.remove(&id);
        }
        if wants_grants {
            tracing::info!(
                "built an index of slots again; asking for new grants, because its earlier answers no longer count"
            );
            let renewed = self.context.vaults.renew(life, version).await;
            renewed.map_err(KeeperError::Renew)?;
        }
        Ok(())
    }

    /// Ensures that every incomplete slot is being rebuilt.
    async fn rebuild(&mut self, map: &SlotMap, lineage: &BTreeMap<u16, u64>) {
        for (id, open) in self.open.iter_mut().filter(|(_, open)| !open.is_shut) {
            let incomplete: SlotSet = open
                .owned
                .index()
                .rocks()
                .slots()
                .into_iter()
                .filter(|(slot, row)| !row.complete && lineage.get(slot) == Some(&row.since))
                .map(|(slot, _)| slot)
                .collect();
            if let Some(rebuild) = &open.rebuild {
                // A rebuild that is still needed goes on. Later changes follow after it.
                if !rebuild.task.is_finished() && rebuild.slots.is_subset(&incomplete) {
                    continue;
                }
                open.rebuild.take().expect("there is one").end().await;
            }
            // Beginning the slots has reopened an idle database. Its store follows in the next round.
            let Some(vault) = open.vault.clone().filter(|_| !incomplete.is_empty()) else {
                continue;
            };
            let work = SlotRebuildTask {
                vault_id: *id,
                vault,
                owned: Arc::clone(&open.owned),
                damage: Arc::clone(&open.damage),
                filling: open.owned.index().rocks().filling(&incomplete),
                map: map.clone(),
                lists_alone: open.lists_alone,
                me: self.context.me,
                peers: Arc::clone(&self.context.peers),
                lists: Arc::clone(&self.context.lists),
                source: Arc::clone(&self.context.vaults),
                main_url: open.layout.main_url.clone(),
            };
            let cancel = CancellationToken::new();
            let stopped = cancel.clone();
            let rebuilt = Arc::clone(&self.rebuilt);
            let task = tokio::spawn(async move {
                tokio::select! {
                    () = work.run() => rebuilt.notify_one(),
                    () = stopped.cancelled() => {}
                }
            });
            open.rebuild = Some(Rebuild {
                slots: incomplete,
                cancel,
                task,
            });
        }
    }

    /// Starts writing the due checkpoints of the chosen vaults in the background.
    fn write_checkpoints(&mut self, view: &SlotMapView, is_chosen: impl Fn(VaultId) -> bool) {
        let Some(life) = view.life.filter(|life| self.life == Some(*life)) else {
            return;
        };
        let mine: Vec<(u16, Grant)> = view.map.of(self.context.me, life).collect();
        let epoch = mine.iter().map(|(_, grant)| grant.epoch).max().unwrap_or(0);
        let slots: SlotSet = mine.into_iter().map(|(slot, _)| slot).collect();
        for (id, open) in self.open.iter_mut().filter(|(_, open)| !open.is_shut) {
            if open.writing.as_ref().is_some_and(|writing| !writing.is_finished()) {
                continue;
            }
            let Some(vault) = open.vault.clone().filter(|_| is_chosen(*id)) else {
                continue;
            };
            let (id, owned) = (*id, Arc::clone(&open.owned));
            open.rows_at_checkpoint = owned.index().rocks().counters().rows_written;
            let (checkpoints, slots) = (Arc::clone(&open.checkpoints), slots.clone());
            open.writing = Some(AbortOnDropHandle::new(tokio::spawn(async move {
                let mut checkpoints = checkpoints.lock().await;
                match Box::pin(checkpoints.write_due(&vault.limited(), &owned, &slots, epoch)).await {
                    Ok(0) => {}
                    Ok(written) => tracing::info!(vault = %id, written, "wrote checkpoints of slots"),
                    Err(error) => {
                        tracing::warn!(vault = %id, error = chain(&error), "could not write checkpoints of slots yet");
                    }
                }
            })));
        }
    }

    /// Drops the entries of slots that now belong to other workers.
    async fn upkeep(&mut self, view: &SlotMapView) -> Result<(), KeeperError> {
        let Some(life) = view.life.filter(|life| self.life == Some(*life)) else {
            return Ok(());
        };
        let mine: SlotSet = view.map.of(self.context.me, life).map(|(slot, _)| slot).collect();
        self.note_life().await;
        let mut done = Ok(());
        for (id, open) in self.open.iter().filter(|(_, open)| !open.is_shut) {
            let rocks = open.owned.index().rocks();
            let has: SlotSet = rocks.slots().into_iter().map(|(slot, _)| slot).collect();
            let others = has.difference(&mine);
            if !others.is_empty()
                && let Err(source) = rocks.drop_slots(&others).await
            {
                open.owned.note(&source);
                done = Err(KeeperError::Index { vault: *id, source });
            }
        }
        done
    }
}

impl Rebuild {
    async fn end(self) {
        self.cancel.cancel();
        // The task may have panicked. Its work is then started again.
        let _ = self.task.await;
    }
}

/// The directory of a worker's slot databases.
pub(crate) fn folder(worker: &Path) -> PathBuf {
    worker.join("slots")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_that_is_damaged_again_and_again_is_made_anew_ever_more_seldom() {
        let stays: Vec<Duration> =
            std::iter::successors(Some(stays_after(None)), |before| Some(stays_after(Some(*before))))
                .take(20)
                .collect();
        assert_eq!(stays[..3], [REMADE, REMADE * 2, REMADE * 4]);
        assert_eq!(stays[19], REMADE_MAX);
    }
}
