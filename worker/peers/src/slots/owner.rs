//! The slots for which this process answers: its grants, and an index of their entries for each vault.
//!
//! It guarantees the following:
//! 1. It answers for an id only under the grant that the caller named. Grants change only while no call is running.
//!    Each call holds the read side of one lock until its database call has ended, even if the caller has gone
//!    ([`Owner::run`]). A lookup that needs no other thread cannot stop half way.
//! 2. ◆ It refuses sessions that had ended in the newest map. Whatever they might still send belongs to no committed point.
//! 3. ◆ A session inserts only entries of its own packs. So after a session is over, nothing from its packs is inserted from the next map on.
//! 4. Acknowledged entries are synced. The database does that.
//! 5. ◆ If it cannot store a vault's entries, it answers inserts as not kept, and nobody resends them. The store may be unreachable
//!    or fail to open, or the disk may be full. Before these slots count as complete, they are refilled from a pack listing made
//!    after the last such answer. If this cannot be recorded for the next process, the answer says so, and the commit tells the log.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock as SyncRwLock};

use async_trait::async_trait;
use tokio::sync::{Notify, RwLock, Semaphore};
use tresor_storage::ids::{ChunkId, ClusterId, Location, Writer};
use tresor_storage::index::slot::{SLOTS, SlotSet, slot_of};
use tresor_storage::index::{ChunkIndex as _, IndexError, IndexSession, LookupResult};
use tresor_storage::tasks::finished;
use tresor_vocabulary::ids::VaultId;
use tresor_worker_pipeline::index::{InsertOutcome, LocalIndex};

use super::IndexNumbers;
use super::map::{Grant, SlotMap};
use super::numbers::{Counts, Numbers};
use super::peer::{Answers, Changes, Damaged, Entries, PeerError, SlotPeer};
use super::reservations::Reservations;
use super::wire::{ChangeOutcome, GrantedChunkId};

/// Concurrent calls, including abandoned ones: 64 inserts of a pack take a few megabytes.
const CALLS_MAX: usize = 64;

pub struct OwnedVault {
    index: LocalIndex,
    pub cluster: ClusterId,
    reservations: Reservations,
    is_damaged: AtomicBool,
}

impl OwnedVault {
    pub fn new(index: LocalIndex, cluster: ClusterId) -> Self {
        Self {
            index,
            cluster,
            reservations: Reservations::default(),
            is_damaged: AtomicBool::new(false),
        }
    }

    /// Whether the database was found damaged since it was opened. Its entries are unreadable then, and it must be recreated.
    pub(crate) fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Acquire)
    }

    /// Marks the database as damaged if the error shows that.
    pub fn note(&self, error: &IndexError) {
        if matches!(error, IndexError::Stale(..) | IndexError::Malformed) {
            self.give_up();
        }
    }

    /// Records a database failure, so that the keeper refills or recreates it. Returns whether the next process would find the record.
    pub async fn cannot(&self, error: &IndexError) -> bool {
        self.note(error);
        self.index.note_lack(error).await
    }

    /// Marks the database for recreation.
    pub fn give_up(&self) {
        self.is_damaged.store(true, Ordering::Release);
    }

    fn failed(&self, error: IndexError) -> PeerError {
        self.note(&error);
        match error {
            IndexError::Foreign(..) => PeerError::Fenced(error.to_string()),
            error => PeerError::Failed(error.to_string()),
        }
    }

    pub fn index(&self) -> &LocalIndex {
        &self.index
    }
}

/// Spreads `found` over the positions `places` of `count` answers. The other answers are None.
fn placed(count: usize, places: Vec<usize>, found: Vec<LookupResult>) -> Vec<Option<LookupResult>> {
    let mut answers = vec![None; count];
    for (place, answer) in places.into_iter().zip(found) {
        answers[place] = Some(answer);
    }
    answers
}

/// Queries on an owner's held slots: the newest map, without the slots of other workers.
trait HeldSlots {
    /// The slot groups in which this database has only held slots.
    fn groups_within(&self, index: &LocalIndex) -> u64;
    /// Whether the slot of an id is held under the grant that was named.
    fn holds(&self, asked: &GrantedChunkId) -> bool;
    /// The ids whose slots are held, with their positions in the request.
    fn held_of(&self, asked: &[GrantedChunkId]) -> (Vec<usize>, Vec<ChunkId>);
}

impl HeldSlots for SlotMap {
    fn groups_within(&self, index: &LocalIndex) -> u64 {
        let rows = index.rocks().slots();
        let others = rows
            .into_iter()
            .filter(|(slot, row)| self.grant(*slot).is_none_or(|grant| grant.since != row.since));
        let others: SlotSet = others.map(|(slot, _)| slot).collect();
        !others.groups()
    }

    fn holds(&self, asked: &GrantedChunkId) -> bool {
        self.grant_of(&asked.id).is_some_and(|grant| grant.epoch == asked.epoch)
    }

    fn held_of(&self, asked: &[GrantedChunkId]) -> (Vec<usize>, Vec<ChunkId>) {
        let held = asked.iter().enumerate().filter(|(_, asked)| self.holds(asked));
        held.map(|(at, asked)| (at, asked.id)).unzip()
    }
}

/// Answers for the slots of this process. Clones share them.
#[derive(Clone)]
pub struct Owner {
    held: Arc<RwLock<SlotMap>>,
    vaults: Arc<SyncRwLock<HashMap<VaultId, Arc<OwnedVault>>>>,
    /// Vaults that cannot store entries, and whether that gap is recorded.
    unkept: Arc<SyncRwLock<BTreeMap<VaultId, bool>>>,
    /// Vaults that could not be opened, although this worker should reach them.
    unopened: Arc<SyncRwLock<Vec<VaultId>>>,
    lists: Arc<super::lists::Lists>,
    calls: Arc<Semaphore>,
    damage: Arc<Notify>,
    counts: Arc<Counts>,
}

impl Owner {
    pub fn new(lists: Arc<super::lists::Lists>) -> Self {
        Self {
            held: Arc::new(RwLock::new(SlotMap::empty())),
            vaults: Arc::default(),
            unkept: Arc::default(),
            unopened: Arc::default(),
            lists,
            calls: Arc::new(Semaphore::new(CALLS_MAX)),
            damage: Arc::default(),
            counts: Arc::default(),
        }
    }

    /// Returns when a database was found to be damaged since this was called last.
    pub async fn damaged(&self) {
        self.damage.notified().await;
    }

    /// Installs this worker's grants from a map. Returns when no call under an earlier map is running.
    pub(crate) async fn install(&self, map: &SlotMap, mine: &[(u16, Grant)]) {
        let mut grants = vec![None; usize::from(SLOTS)];
        for (slot, grant) in mine {
            grants[usize::from(*slot)] = Some(*grant);
        }
        self.counts.set_held(mine.len());
        let mut held = self.held.write().await;
        *held = SlotMap {
            grants,
            applied: map.applied.max(held.applied),
            ..map.clone()
        };
    }

    /// Releases these slots, and returns when no call about them is running.
    pub async fn release(&self, slots: &SlotSet) {
        let mut held = self.held.write().await;
        for slot in slots.iter() {
            held.grants[usize::from(slot)] = None;
        }
        self.counts.set_held(held.grants.iter().flatten().count());
    }

    /// Answer counts and index statistics. Waits for no call.
    pub fn numbers(&self) -> Numbers {
        let vaults: Vec<Arc<OwnedVault>> = {
            let vaults = self.vaults.read().unwrap_or_else(PoisonError::into_inner);
            vaults.values().cloned().collect()
        };
        let (mut filling, mut index) = (0, IndexNumbers::default());
        for vault in vaults {
            let rocks = vault.index.rocks();
            filling += rocks.slots().iter().filter(|(_, row)| !row.complete).count() as u64;
            index.count(rocks);
        }
        self.counts.numbers(filling, index)
    }

    /// The version of the map whose grants are held.
    #[cfg(test)]
    pub async fn version(&self) -> u64 {
        self.held.read().await.version
    }

    /// Releases all slots, because their incarnation has ended.
    pub(crate) async fn release_all(&self) {
        self.held.write().await.grants.fill(None);
        self.counts.set_held(0);
    }

    pub fn open(&self, id: VaultId, vault: Arc<OwnedVault>) {
        self.vaults_mut().insert(id, vault);
    }

    pub fn close(&self, id: VaultId) -> Option<Arc<OwnedVault>> {
        self.vaults_mut().remove(&id)
    }

    /// Sets the vaults that cannot store entries now, each with whether its gap was recorded.
    pub(crate) fn set_unkept(&self, vaults: BTreeMap<VaultId, bool>) {
        *self.unkept.write().unwrap_or_else(PoisonError::into_inner) = vaults;
    }

    pub(crate) fn set_unopened(&self, vaults: Vec<VaultId>) {
        *self.unopened.write().unwrap_or_else(PoisonError::into_inner) = vaults;
    }

    pub(crate) fn unopened(&self) -> Vec<VaultId> {
        self.unopened.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn has_running_calls(&self) -> bool {
        self.calls.available_permits() < CALLS_MAX
    }

    /// The answer to an insert into a vault that cannot store entries. None for all other vaults.
    async fn unkept(&self, vault: VaultId, entries: &[(GrantedChunkId, Location)]) -> Option<Vec<ChangeOutcome>> {
        let is_noted = {
            let unkept = self.unkept.read().unwrap_or_else(PoisonError::into_inner);
            *unkept.get(&vault)?
        };
        let held = self.held.read().await;
        let of = |(asked, _): &(GrantedChunkId, Location)| match held.holds(asked) {
            true => not_taken(is_noted),
            false => ChangeOutcome::NotHeld,
        };
        Some(entries.iter().map(of).collect())
    }

    pub fn vault(&self, id: VaultId) -> Option<Arc<OwnedVault>> {
        let vaults = self.vaults.read().unwrap_or_else(PoisonError::into_inner);
        vaults.get(&id).cloned()
    }

    fn vaults_mut(&self) -> std::sync::RwLockWriteGuard<'_, HashMap<VaultId, Arc<OwnedVault>>> {
        self.vaults.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Answers on this thread if the entries are in memory. None if they may not be, or on any error. Cancel safe: it only waits for the grants.
    async fn look_up_at_once(
        &self,
        vault: VaultId,
        session: IndexSession,
        asked: &[GrantedChunkId],
        holder: u64,
    ) -> Option<Vec<Option<LookupResult>>> {
        let held = self.held.read().await;
        let vault = self.vault(vault)?;
        check_session(&vault, &held, session).ok()?;
        let (places, ids) = held.held_of(asked);
        let mut question = vault.reservations.ask(ids, holder);
        while let Some(ids) = question.open() {
            let found = vault.index.rocks().lookup_at_once(session, ids)?;
            question.hear(found);
        }
        Some(placed(asked.len(), places, question.answers()))
    }

    /// Runs `call` with the held slots to its end, even if the caller has gone. Answers `absent` for a vault that is not open.
    async fn run<T, F, R>(&self, vault: VaultId, absent: T, call: F) -> Result<T, PeerError>
    where
        T: Send + 'static,
        F: FnOnce(Arc<OwnedVault>, tokio::sync::OwnedRwLockReadGuard<SlotMap>) -> R + Send + 'static,
        R: Future<Output = Result<T, PeerError>> + Send,
    {
        let this = self.clone();
        // Hold this until the call has ended, even if the caller has gone.
        let permit = Arc::clone(&self.calls).acquire_owned().await.expect("never closed");
        let call = tokio::spawn(async move {
            let _permit = permit;
            let held = Arc::clone(&this.held).read_owned().await;
            match this.vault(vault) {
                // The vault is not open yet, or no longer, so nothing of it is kept.
                None => Ok(absent),
                Some(vault) => {
                    let done = call(Arc::clone(&vault), held).await;
                    if done.is_err() && vault.is_damaged() {
                        this.damage.notify_one();
                    }
                    done
                }
            }
        });
        let gone = || Err(PeerError::Unreachable(String::from("this process ends")));
        finished(call.await).unwrap_or_else(gone)
    }
}

fn not_taken(is_noted: bool) -> ChangeOutcome {
    if is_noted {
        ChangeOutcome::NotKept
    } else {
        ChangeOutcome::NotNoted
    }
}

fn check_cluster(vault: &OwnedVault, cluster: ClusterId) -> Result<(), PeerError> {
    if vault.cluster == cluster {
        return Ok(());
    }
    // Numbers of another cluster mean nothing here.
    Err(PeerError::Fenced(format!(
        "the vault is claimed by {}, not by {cluster}",
        vault.cluster
    )))
}

fn check_session(vault: &OwnedVault, held: &SlotMap, session: IndexSession) -> Result<(), PeerError> {
    check_cluster(vault, session.cluster)?;
    if !held.admits(session.session) {
        return Err(PeerError::Fenced(format!("session {} is over", session.session)));
    }
    Ok(())
}

/// Applies `change` to the entries whose slots this worker holds, and answers `NotHeld` for the others.
async fn change<F, R>(
    vault: &OwnedVault,
    held: &SlotMap,
    entries: &[(GrantedChunkId, Location)],
    change: F,
) -> Result<Vec<ChangeOutcome>, PeerError>
where
    F: FnOnce(Vec<(ChunkId, Location)>) -> R,
    R: Future<Output = Result<ChangeOutcome, IndexError>>,
{
    let are_held: Vec<bool> = entries.iter().map(|(asked, _)| held.holds(asked)).collect();
    let ours: Vec<(ChunkId, Location)> = entries
        .iter()
        .zip(&are_held)
        .filter(|(_, is_held)| **is_held)
        .map(|((asked, at), _)| (asked.id, *at))
        .collect();
    if ours.is_empty() {
        return Ok(vec![ChangeOutcome::NotHeld; entries.len()]);
    }
    let changed = change(ours).await.map_err(|error| vault.failed(error))?;
    let of = |is_held: bool| if is_held { changed } else { ChangeOutcome::NotHeld };
    Ok(are_held.into_iter().map(of).collect())
}

/// Refuses locations outside the session's own packs.
fn check_own<'a>(session: IndexSession, mut places: impl Iterator<Item = &'a Location>) -> Result<(), PeerError> {
    let is_own = |writer: Writer| writer.cluster == session.cluster && writer.session == session.session;
    match places.find(|at| !is_own(at.pack.writer)) {
        Some(Location { pack, .. }) => {
            let why = format!("pack {pack} is not of session {}", session.session);
            Err(PeerError::Refused(why))
        }
        None => Ok(()),
    }
}

#[async_trait]
impl SlotPeer for Owner {
    async fn lookup(&self, vault: VaultId, session: IndexSession, asked: Vec<GrantedChunkId>, holder: u64) -> Answers {
        let answers = match self.look_up_at_once(vault, session, &asked, holder).await {
            Some(answers) => Ok(answers),
            None => {
                let looked_up = self.run(vault, vec![None; asked.len()], move |vault, held| async move {
                    check_session(&vault, &held, session)?;
                    let (places, ids) = held.held_of(&asked);
                    let mut question = vault.reservations.ask(ids, holder);
                    while let Some(ids) = question.open() {
                        let found = vault.index.lookup(session, ids).await;
                        question.hear(found.map_err(|error| vault.failed(error))?);
                    }
                    Ok(placed(asked.len(), places, question.answers()))
                });
                looked_up.await
            }
        };
        self.counts.note_answers(&answers);
        answers
    }

    async fn insert(&self, vault: VaultId, session: IndexSession, entries: Entries, whole_at: u64) -> Changes {
        if let Some(changed) = self.unkept(vault, &entries).await {
            let changed = Ok(changed);
            self.counts.note_inserts(&changed);
            return changed;
        }
        let inserted = self.run(
            vault,
            vec![ChangeOutcome::NotHeld; entries.len()],
            move |vault, held| async move {
                check_session(&vault, &held, session)?;
                check_own(session, entries.iter().map(|(_, at)| at))?;
                let index = &vault.index;
                // The entries are complete only if the caller used our map, and we hold all these slots. Otherwise another owner may have the rest.
                let is_whole =
                    whole_at != 0 && whole_at == held.version && entries.iter().all(|(asked, _)| held.holds(asked));
                let groups = if is_whole { held.groups_within(index) } else { 0 };
                let changed = change(&vault, &held, &entries, async |ours| {
                    let taken = index.insert_packs(session, &ours, groups).await;
                    taken.map(|taken| match taken {
                        InsertOutcome::All => ChangeOutcome::Taken,
                        InsertOutcome::Nothing { is_noted } => not_taken(is_noted),
                    })
                })
                .await?;
                vault.reservations.settle(entries.iter().map(|(asked, _)| &asked.id));
                Ok(changed)
            },
        );
        let changed = inserted.await;
        self.counts.note_inserts(&changed);
        changed
    }

    async fn locate(&self, vault: VaultId, cluster: ClusterId, asked: Vec<GrantedChunkId>) -> Answers {
        let located = self.run(vault, vec![None; asked.len()], move |vault, held| async move {
            check_cluster(&vault, cluster)?;
            let (places, ids) = held.held_of(&asked);
            let found = vault.index.locate(&ids).await.map_err(|error| vault.failed(error))?;
            let whole = vault.index.rocks().complete();
            let mut answers = vec![None; asked.len()];
            for ((place, id), at) in places.into_iter().zip(&ids).zip(found) {
                // An incomplete slot cannot prove that an id is absent.
                let nothing = whole.contains(slot_of(id)).then_some(LookupResult::New);
                answers[place] = at.map(LookupResult::Known).or(nothing);
            }
            Ok(answers)
        });
        located.await
    }

    async fn mark_lost(&self, vault: VaultId, cluster: ClusterId, entries: Entries) -> Changes {
        // Without entries there is nothing to mark.
        if let Some(changed) = self.unkept(vault, &entries).await {
            return Ok(changed);
        }
        let marked = self.run(
            vault,
            vec![ChangeOutcome::NotHeld; entries.len()],
            move |vault, held| async move {
                check_cluster(&vault, cluster)?;
                let index = &vault.index;
                let mark = async |ours: Vec<_>| index.mark_lost(&ours).await.map(|()| ChangeOutcome::Taken);
                change(&vault, &held, &entries, mark).await
            },
        );
        marked.await
    }

    async fn add_damage(&self, vault: VaultId, cluster: ClusterId, damage: Damaged) -> Result<(), PeerError> {
        let added = self.run(vault, false, move |vault, _held| async move {
            check_cluster(&vault, cluster)?;
            for (pack, frame) in damage {
                let added = vault.index.add_damage(pack, frame).await;
                added.map_err(|error| vault.failed(error))?;
            }
            Ok(true)
        });
        match added.await? {
            true => Ok(()),
            false => Err(PeerError::Failed(format!("vault {vault} is not open here"))),
        }
    }

    async fn damage(&self, vault: VaultId, cluster: ClusterId) -> Result<Damaged, PeerError> {
        let noted = self.run(vault, Vec::new(), move |vault, _held| async move {
            check_cluster(&vault, cluster)?;
            vault.index.damage().await.map_err(|error| vault.failed(error))
        });
        noted.await
    }

    async fn count(&self, vault: VaultId, cluster: ClusterId) -> Result<u64, PeerError> {
        let counted = self.run(vault, 0, move |vault, _held| async move {
            check_cluster(&vault, cluster)?;
            vault.index.count().await.map_err(|error| vault.failed(error))
        });
        counted.await
    }

    async fn packs(&self, vault: VaultId, wave: u64) -> Result<bytes::Bytes, PeerError> {
        let why = || PeerError::Failed(format!("no list of the packs of vault {vault} was made here"));
        self.lists.wait(vault, wave).await.ok_or_else(why)
    }
}
