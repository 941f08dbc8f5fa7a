//! A session's view of a vault's distributed index. It routes each id to its slot's owner, and guarantees:
//! 1. Nothing here fails a backup. If an owner is unreachable, or no longer holds a slot, the ids count as new.
//! 2. For each slot it remembers the *oldest* grant that answered `known`, accepted an insert, or promised to recover the entry.
//!    ◆ A commit names these slots, and succeeds only if none was granted again.
//!    The session first revalidates the slots that moved ([`Routed::moved`], [`Routed::ask_again`]).
//! 3. ◆ An insert is retried until it is acknowledged, after a few seconds in the background. The commit waits for a limited time,
//!    and names the slots that never accepted. An owner that reports that it cannot keep an entry must recover the entry itself.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tracing::Instrument as _;
use tresor_storage::bounds::INDEX_BATCH;
use tresor_storage::ids::{ChunkId, ClusterId, Location, PackId};
use tresor_storage::index::slot::{SlotSet, slot_of};
use tresor_storage::index::{ChunkIndex, IndexError, IndexSession, LookupResult};
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{VaultId, WorkerId, random_bytes};
use tresor_worker_host::blocking::lock;
use tresor_worker_pipeline::backup::Shares;

use super::batch::Batcher;
use super::map::IndexUse;
use super::map::{SlotMap, SlotOwner};
use super::peer::{PeerError, SlotPeer};
use super::peers::Peers;
use super::view::SlotMapWatch;
use super::wire::{ChangeOutcome, EPOCHS_MAX, GrantedChunkId, IDS_MAX};

/// Timeouts for all owners, including this process, whose disk may hang too. Unit tests count duplicates, so a stall must not time out there.
const LOOKUP: Duration = Duration::from_secs(if cfg!(test) { 180 } else { 3 });
const CHANGE: Duration = Duration::from_secs(if cfg!(test) { 180 } else { 10 });
/// How long an insert blocks its pack: long enough for an owner to reconnect.
const INSERT_PATIENCE: Duration = Duration::from_secs(3);
/// The same while earlier inserts are still pending: one owner is known to be slow, and the others answer faster than this.
const INSERT_PATIENCE_LATE: Duration = Duration::from_millis(200);
const INSERT_PAUSE: Duration = Duration::from_millis(250);
/// How long to try an insert in total. This is longer than a dead owner's lease and the next grant of its slots.
const INSERT_TIME: Duration = Duration::from_secs(120);
/// Pause between retries of `locate`.
const LOCATE_PAUSE: Duration = Duration::from_secs(1);
/// How long to wait for a slot map that the log has and this worker lacks. It arrives within a second if a coordinator is reachable.
const NEWS: Duration = Duration::from_secs(15);
/// Most inserts in the background; further ones block. Each holds the entries of a pack, about 100 KB.
const INSERTS_BESIDE: usize = 256;

/// The grants on which one reader of a session relies.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SlotReliance {
    /// By slot, the oldest grant that answered `known` or an insert.
    pub(crate) epochs: BTreeMap<u16, u64>,
    /// Slots that did not accept an insert.
    pub missing: SlotSet,
}

impl SlotReliance {
    /// ◆ Keeps the oldest grant, because a former owner's answer may arrive last.
    fn note(&mut self, slot: u16, epoch: u64) {
        let oldest = self.epochs.entry(slot).or_insert(epoch);
        *oldest = (*oldest).min(epoch);
    }

    /// Slots that were granted again since they answered. Their ids must be looked up again.
    fn moved(&self, map: &SlotMap) -> SlotSet {
        let is_moved = |slot: u16, epoch: u64| map.grant(slot).is_none_or(|grant| grant.epoch != epoch);
        let moved = self.epochs.iter().filter(|(slot, epoch)| is_moved(**slot, **epoch));
        moved.map(|(slot, _)| *slot).collect()
    }
}

struct Shared {
    vault: VaultId,
    cluster: ClusterId,
    peers: Arc<Peers>,
    views: SlotMapWatch,
    /// The holder id for reservations. Two workers that read for one session have different ids.
    holder: u64,
    used: Mutex<SlotReliance>,
}

/// An owner's batcher, with the session and the owner's address for which it was created.
type BatcherEntry = (IndexSession, SlotOwner, Batcher);
/// The index of a vault, for one session. Clones share their state.
#[derive(Clone)]
pub struct Routed {
    shared: Arc<Shared>,
    batchers: Arc<Mutex<HashMap<WorkerId, BatcherEntry>>>,
    inserts: Arc<tokio::sync::Mutex<JoinSet<()>>>,
    /// How long `locate` waits for unavailable owners.
    patience: Duration,
}

impl Routed {
    pub fn new(vault: VaultId, cluster: ClusterId, peers: Arc<Peers>, views: SlotMapWatch) -> Self {
        Self {
            shared: Arc::new(Shared {
                vault,
                cluster,
                peers,
                views,
                // Use 63 random bits except zero, so that nobody else reserves under this number.
                holder: u64::from_be_bytes(random_bytes()) | 1,
                used: Mutex::default(),
            }),
            batchers: Arc::default(),
            inserts: Arc::default(),
            patience: Duration::ZERO,
        }
    }

    /// Makes `locate` wait up to `patience` for unreachable owners, whose slots are reassigned meanwhile.
    pub fn waiting(self, patience: Duration) -> Self {
        Self { patience, ..self }
    }

    /// The slots to name in a commit, or `None` while moved slots need revalidation.
    pub fn index_use(&self) -> Option<IndexUse> {
        let (map, used) = (self.shared.views.map(), lock(&self.shared.used));
        used.moved(&map).is_empty().then(|| IndexUse {
            slots: used.epochs.keys().copied().collect(),
            version: map.version,
            missing: used.missing.clone(),
        })
    }

    /// The grants on which this reader relies so far, and the slots that did not accept an insert, for the worker that commits.
    pub(crate) fn stands_on(&self) -> SlotReliance {
        lock(&self.shared.used).clone()
    }

    /// ◆ Merges the grants on which another reader of the session relies.
    /// It first waits, with a timeout, until this worker's map is as new as they are. Otherwise a newer grant would look like an old one.
    pub async fn take_over(&self, other: &SlotReliance) {
        if let Some(newest) = other.epochs.values().max() {
            let mut views = self.shared.views.clone();
            let _ = tokio::time::timeout(NEWS, views.newer_than(newest.saturating_sub(1))).await;
        }
        let mut used = lock(&self.shared.used);
        for (slot, epoch) in &other.epochs {
            used.note(*slot, *epoch);
        }
        used.missing = used.missing.union(&other.missing);
    }

    fn batcher(&self, owner: &SlotOwner, session: IndexSession) -> Batcher {
        let mut batchers = lock(&self.batchers);
        // A worker that restarted may have another address.
        if let Some((of, at, batcher)) = batchers.get(&owner.worker)
            && *of == session
            && at == owner
        {
            return batcher.clone();
        }
        let (shared, to) = (Arc::clone(&self.shared), owner.clone());
        let batcher = Batcher::new(move |asked| {
            let (shared, to) = (Arc::clone(&shared), to.clone());
            async move { shared.look_up(&to, session, asked).await }
        });
        batchers.insert(owner.worker, (session, owner.clone(), batcher.clone()));
        batcher
    }

    /// Returns when the owners have accepted it. If some have not after a few seconds, sending goes on in the background.
    async fn insert_at_owners(&self, session: IndexSession, entries: Vec<(ChunkId, Location)>, are_whole: bool) {
        let shared = Arc::clone(&self.shared);
        let mut work = tokio::spawn(async move { shared.insert(session, entries, are_whole).await }.in_current_span());
        let is_late = {
            let mut inserts = self.inserts.lock().await;
            while inserts.try_join_next().is_some() {}
            !inserts.is_empty()
        };
        let patience = if is_late { INSERT_PATIENCE_LATE } else { INSERT_PATIENCE };
        if tokio::time::timeout(patience, &mut work).await.is_ok() {
            return;
        }
        if !is_late {
            tracing::warn!(vault = %self.shared.vault, "some workers have not accepted the index entries of a pack yet; sending them again while the backup goes on");
        }
        let mut inserts = self.inserts.lock().await;
        while inserts.len() >= INSERTS_BESIDE {
            inserts.join_next().await;
        }
        inserts.spawn(async move {
            let _ = work.await;
        });
    }
}

impl Shared {
    /// Sends one lookup to one owner. After any error its ids count as new.
    async fn look_up(
        &self,
        owner: &SlotOwner,
        session: IndexSession,
        asked: Vec<GrantedChunkId>,
    ) -> Vec<Option<LookupResult>> {
        let count = asked.len();
        let Some(peer) = self.peers.of(owner) else {
            return vec![None; count];
        };
        let called = Instant::now();
        match within(LOOKUP, peer.lookup(self.vault, session, asked.clone(), self.holder)).await {
            Ok(answers) => {
                self.peers.resume(owner.worker);
                let mut used = lock(&self.used);
                for (asked, answer) in asked.iter().zip(&answers) {
                    if let Some(LookupResult::Known(_)) = answer {
                        used.note(slot_of(&asked.id), asked.epoch);
                    }
                }
                answers
            }
            Err(error) => {
                self.note_failure(owner, &error, called);
                vec![None; count]
            }
        }
    }

    fn note_failure(&self, owner: &SlotOwner, error: &PeerError, called: Instant) {
        let is_news = match error {
            PeerError::Unreachable(_) => self.peers.suspend(owner.worker, called),
            _ => true,
        };
        if is_news {
            tracing::warn!(worker = owner.name, vault = %self.vault, %error, "some slots of the index do not answer, so their chunks count as new");
        }
    }

    /// Groups the ids by owner. Leaves out ids whose slots have none.
    fn by_owner<T>(map: &SlotMap, of: impl Iterator<Item = (ChunkId, T)>) -> BTreeMap<usize, Vec<(GrantedChunkId, T)>> {
        let mut groups: BTreeMap<usize, Vec<(GrantedChunkId, T)>> = BTreeMap::new();
        for (id, what) in of {
            if let Some(grant) = map.grant_of(&id) {
                let asked = GrantedChunkId { id, epoch: grant.epoch };
                groups.entry(grant.owner).or_default().push((asked, what));
            }
        }
        groups
    }

    /// Retries each entry until it is acknowledged under the current grant. After the timeout, records the remaining slots as missing.
    async fn insert(&self, session: IndexSession, entries: Vec<(ChunkId, Location)>, are_whole: bool) {
        let began = Instant::now();
        let mut left = entries;
        let mut is_first = are_whole;
        loop {
            let map = self.views.map();
            let whole_at = if is_first { map.version } else { 0 };
            left = self.insert_once(&map, session, left, whole_at).await;
            // A slot that lacks any entry is rebuilt anyway, so stop sending to it.
            left.retain(|(id, _)| !lock(&self.used).missing.contains(slot_of(id)));
            if left.is_empty() {
                return;
            }
            if began.elapsed() >= INSERT_TIME {
                break;
            }
            is_first = false;
            // Retry as soon as a newer map arrives: the slot may have moved.
            let mut views = self.views.clone();
            tokio::select! {
                () = views.newer_than(map.version) => {}
                () = sleep(INSERT_PAUSE) => {}
            }
        }
        tracing::warn!(vault = %self.vault, count = left.len(), "some workers did not accept index entries; their slots will be built again");
        let mut used = lock(&self.used);
        for (id, _) in &left {
            used.missing.insert(slot_of(id));
        }
    }

    /// Returns the entries that were not accepted.
    async fn insert_once(
        &self,
        map: &SlotMap,
        session: IndexSession,
        entries: Vec<(ChunkId, Location)>,
        whole_at: u64,
    ) -> Vec<(ChunkId, Location)> {
        let mut left = Vec::new();
        let mut sends = Vec::new();
        for (id, at) in &entries {
            if map.grant_of(id).is_none() {
                left.push((*id, *at));
            }
        }
        for (owner, group) in Self::by_owner(map, entries.into_iter()) {
            let owner = &map.owners[owner];
            let batches = batches(group, IDS_MAX);
            // A pack whose entries are in several messages is complete in none of them.
            let whole_at = if batches.len() == 1 { whole_at } else { 0 };
            for batch in batches {
                sends.push(async move {
                    let done = match self.peers.of(owner) {
                        Some(peer) => tokio::select! {
                            biased;
                            done = within(CHANGE, peer.insert(self.vault, session, batch.clone(), whole_at)) => Some(done),
                            () = self.has_lost_all(owner, map) => None,
                        },
                        // It is suspended, and its failure is known already.
                        None => None,
                    };
                    (owner, batch, done)
                });
            }
        }
        let called = Instant::now();
        for (owner, batch, done) in futures::future::join_all(sends).await {
            match done {
                None => left.extend(batch.into_iter().map(|(asked, at)| (asked.id, at))),
                Some(Ok(changed)) => {
                    self.peers.resume(owner.worker);
                    let mut used = lock(&self.used);
                    for ((asked, at), changed) in batch.into_iter().zip(changed) {
                        match changed {
                            ChangeOutcome::Taken => used.note(slot_of(&asked.id), asked.epoch),
                            ChangeOutcome::Otherwise | ChangeOutcome::NotHeld => left.push((asked.id, at)),
                            // ◆ This owner finds the pack in the store. But the owner at commit time may have listed the packs before this upload.
                            ChangeOutcome::NotKept => used.note(slot_of(&asked.id), asked.epoch),
                            ChangeOutcome::NotNoted => {
                                used.missing.insert(slot_of(&asked.id));
                            }
                        }
                    }
                }
                Some(Err(error)) => {
                    self.note_failure(owner, &error, called);
                    left.extend(batch.into_iter().map(|(asked, at)| (asked.id, at)));
                }
            }
        }
        left
    }

    /// Waits for a newer map in which an owner has no slots. Its answer would then count for nothing, so nobody waits for it.
    async fn has_lost_all(&self, owner: &SlotOwner, map: &SlotMap) {
        let (mut views, mut version) = (self.views.clone(), map.version);
        loop {
            views.newer_than(version).await;
            let newer = views.map();
            if !newer.owners.contains(owner) {
                return;
            }
            version = newer.version;
        }
    }

    async fn at_all<T, F, R>(&self, what: &'static str, call: F) -> Vec<T>
    where
        F: Fn(Arc<dyn SlotPeer>) -> R,
        R: Future<Output = Result<T, PeerError>>,
    {
        let map = self.views.map();
        let calls = map.owners.iter().filter_map(|owner| {
            let call = call(self.peers.of(owner)?);
            Some(async move { (owner, within(CHANGE, call).await) })
        });
        let (mut all, called) = (Vec::new(), Instant::now());
        for (owner, done) in futures::future::join_all(calls).await {
            match done {
                Ok(done) => all.push(done),
                Err(error) => {
                    self.note_failure(owner, &error, called);
                    tracing::warn!(worker = owner.name, vault = %self.vault, %error, what, "an owner of slots did not do it");
                }
            }
        }
        all
    }
}

async fn within<T>(time: Duration, call: impl Future<Output = Result<T, PeerError>>) -> Result<T, PeerError> {
    tokio::time::timeout(time, call)
        .await
        .unwrap_or_else(|_| Err(PeerError::Unreachable(format!("nothing within {} s", time.as_secs()))))
}

/// Splits into messages of at most `ids_max` ids and `EPOCHS_MAX` distinct grants.
fn batches<T: Copy>(all: Vec<(GrantedChunkId, T)>, ids_max: usize) -> Vec<Vec<(GrantedChunkId, T)>> {
    let mut batches: Vec<Vec<(GrantedChunkId, T)>> = Vec::new();
    let mut epochs: Vec<u64> = Vec::new();
    for one in all {
        let is_new = !epochs.contains(&one.0.epoch);
        let is_full = batches
            .last()
            .is_none_or(|batch| batch.len() >= ids_max || (is_new && epochs.len() >= EPOCHS_MAX));
        if is_full {
            batches.push(Vec::new());
            epochs.clear();
        }
        if !epochs.contains(&one.0.epoch) {
            epochs.push(one.0.epoch);
        }
        batches.last_mut().expect("there is one").push(one);
    }
    batches
}

#[async_trait]
impl Shares for Routed {
    fn moved(&self) -> SlotSet {
        let map = self.shared.views.map();
        lock(&self.shared.used).moved(&map)
    }

    async fn news(&self) {
        let wait = async {
            let mut views = self.shared.views.clone();
            while self.moved().is_empty() {
                views.newer_than(self.shared.views.map().version).await;
            }
        };
        let _ = tokio::time::timeout(NEWS, wait).await;
    }

    fn ask_again(&self, slots: &SlotSet) {
        let mut used = lock(&self.shared.used);
        for slot in slots.iter() {
            used.epochs.remove(&slot);
        }
    }

    async fn insert_some(&self, session: IndexSession, entries: &[(ChunkId, Location)]) {
        self.insert_at_owners(session, entries.to_vec(), false).await;
    }

    async fn settle(&self) {
        let mut inserts = self.inserts.lock().await;
        while inserts.join_next().await.is_some() {}
    }
}

impl Routed {
    /// Locates chunks for readers. An answer is `None` if no owner gave one.
    async fn find(&self, ids: &[ChunkId]) -> Vec<Option<LookupResult>> {
        let shared = &self.shared;
        let map = shared.views.map();
        let mut found = vec![None; ids.len()];
        let all = ids.iter().enumerate().map(|(at, id)| (*id, at));
        for (owner, group) in Shared::by_owner(&map, all) {
            let owner = &map.owners[owner];
            let Some(peer) = shared.peers.of(owner) else { continue };
            for batch in batches(group, INDEX_BATCH) {
                let asked = batch.iter().map(|(asked, _)| *asked).collect();
                let called = Instant::now();
                match within(LOOKUP, peer.locate(shared.vault, shared.cluster, asked)).await {
                    Ok(answers) => {
                        for ((_, at), answer) in batch.into_iter().zip(answers) {
                            found[at] = answer;
                        }
                    }
                    Err(error) => shared.note_failure(owner, &error, called),
                }
            }
        }
        found
    }
}

fn place_of(answer: LookupResult) -> Option<Location> {
    match answer {
        LookupResult::Known(at) => Some(at),
        LookupResult::New | LookupResult::Reserved => None,
    }
}

fn unreachable(why: &str) -> IndexError {
    IndexError::database("ask the owners of its slots", Kind::Retry, why)
}

#[async_trait]
impl ChunkIndex for Routed {
    async fn lookup(&self, session: IndexSession, ids: &[ChunkId]) -> Result<Vec<LookupResult>, IndexError> {
        let map = self.shared.views.map();
        let mut answers = vec![LookupResult::New; ids.len()];
        let all = ids.iter().enumerate().map(|(at, id)| (*id, at));
        let asks = Shared::by_owner(&map, all).into_iter().flat_map(|(owner, group)| {
            let batcher = self.batcher(&map.owners[owner], session);
            batches(group, INDEX_BATCH).into_iter().map(move |batch| {
                let batcher = batcher.clone();
                async move {
                    let asked = batch.iter().map(|(asked, _)| *asked).collect();
                    (batcher.ask(asked).await, batch)
                }
            })
        });
        for (found, batch) in futures::future::join_all(asks.collect::<Vec<_>>()).await {
            for ((_, at), answer) in batch.into_iter().zip(found) {
                answers[at] = answer.unwrap_or(LookupResult::New);
            }
        }
        Ok(answers)
    }

    /// `entries` must hold all entries of the packs that they name.
    async fn insert(&self, session: IndexSession, entries: &[(ChunkId, Location)]) -> Result<(), IndexError> {
        self.insert_at_owners(session, entries.to_vec(), true).await;
        Ok(())
    }

    async fn mark_lost(&self, entries: &[(ChunkId, Location)]) -> Result<(), IndexError> {
        let shared = &self.shared;
        let map = shared.views.map();
        let mut is_whole = entries.iter().all(|(id, _)| map.grant_of(id).is_some());
        for (owner, group) in Shared::by_owner(&map, entries.iter().copied()) {
            let owner = &map.owners[owner];
            for batch in batches(group, IDS_MAX) {
                let marked = match shared.peers.of(owner) {
                    Some(peer) => within(CHANGE, peer.mark_lost(shared.vault, shared.cluster, batch)).await,
                    None => Err(PeerError::Unreachable(String::new())),
                };
                is_whole &= marked.is_ok_and(|all| !all.contains(&ChangeOutcome::NotHeld));
            }
        }
        if is_whole {
            Ok(())
        } else {
            Err(unreachable("not all of them noted the lost data"))
        }
    }

    async fn locate(&self, ids: &[ChunkId]) -> Result<Vec<Option<Location>>, IndexError> {
        let began = Instant::now();
        loop {
            let found: Option<Vec<LookupResult>> = self.find(ids).await.into_iter().collect();
            match found {
                Some(found) => return Ok(found.into_iter().map(place_of).collect()),
                None if began.elapsed() < self.patience => sleep(LOCATE_PAUSE).await,
                None => return Err(unreachable("some of them cannot say yet where other copies are")),
            }
        }
    }

    /// Records the damage at every reachable owner, because every session queries all of them.
    async fn add_damage(&self, pack: PackId, frame_offset: Option<u32>) -> Result<(), IndexError> {
        let shared = &self.shared;
        let noted = shared.at_all("note damage", |peer| {
            let (vault, cluster) = (shared.vault, shared.cluster);
            async move { peer.add_damage(vault, cluster, vec![(pack, frame_offset)]).await }
        });
        if noted.await.is_empty() {
            return Err(unreachable("none of them noted damage"));
        }
        Ok(())
    }

    async fn damage(&self) -> Result<Vec<(PackId, Option<u32>)>, IndexError> {
        let shared = &self.shared;
        let noted = shared.at_all("tell known damage", |peer| {
            let (vault, cluster) = (shared.vault, shared.cluster);
            async move { peer.damage(vault, cluster).await }
        });
        let mut all: Vec<_> = noted.await.into_iter().flatten().collect();
        all.sort_unstable();
        all.dedup();
        Ok(all)
    }

    async fn count(&self) -> Result<u64, IndexError> {
        let shared = &self.shared;
        let counted = shared.at_all("count entries", |peer| {
            let (vault, cluster) = (shared.vault, shared.cluster);
            async move { peer.count(vault, cluster).await }
        });
        Ok(counted.await.into_iter().sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_all_grants_that_answered_for_a_slot_the_oldest_is_remembered_in_whatever_order_they_are_heard() {
        let mut used = SlotReliance::default();
        for (slot, epoch) in [(1, 9), (1, 5), (1, 7), (2, 5), (2, 9)] {
            used.note(slot, epoch);
        }
        assert_eq!(used.epochs, BTreeMap::from([(1, 5), (2, 5)]));
    }
}
