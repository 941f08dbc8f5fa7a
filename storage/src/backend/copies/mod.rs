//! Several stores of a vault as one [`Backend`].
//!
//! Each attempt has its own [`Copies`], which records what was written where.
//! Packs and index segments go to all synchronous stores, from the same buffers.
//! A store that fails, or delays the attempt too long (`delay_budget`), is dropped from the attempt. A copy job resyncs it later.
//!
//! All other objects go to the **main store** only. Callers replicate manifests and catalogues store by store ([`Copies::each`]).
//!
//! Reads try the nearest store first, then the next if it fails or returns corrupt data. ◆ An object is missing only if every store says so.
//!
//! The **anchor** is the store where the attempt's point is sure to be complete. Index hits count only for its packs ([`Copies::rely_on`]).

mod delay_budget;
mod delegated;
mod errors;
mod fanout;
mod placed;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, BoxStream, FuturesUnordered};
use futures::{StreamExt, TryStreamExt};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::rule::{Rule, holds};

use self::delay_budget::{DelayTracker, PATIENCE};
use self::errors::{is_silence, nowhere, of_all, of_backend, together};
use self::fanout::FanoutRequest;
use self::placed::PackSet;
use super::retry::equals;
use super::{Backend, BackendError, DamageReports, ListedObject};
use crate::error::{Error, Result};
use crate::ids::{PackId, Writer};
use crate::pack::TRAILER;
use crate::vault::names;

pub use placed::{AttemptPlacement, KnownPacks, PackDamage, PackRun, WriterOutput};

/// Delay before a read is hedged to the next store. Each MiB adds one second.
const BESIDE: Duration = Duration::from_secs(2);
/// How long reads try a store last after it failed to answer.
const LAST_FOR: Duration = Duration::from_secs(30);
/// Concurrent existence checks for packs, per store.
const ASKED_AT_ONCE: usize = 16;

/// One store of the vault.
#[derive(Clone)]
pub struct Member {
    /// Its number in the vault.
    pub number: u16,
    /// A store that cannot be opened here has a backend that returns [`BackendError::Unavailable`].
    pub backend: Arc<dyn Backend>,
    /// Whether the attempt writes to it.
    pub writes: bool,
}

/// The stores of a vault, for one attempt.
pub struct Copies {
    members: Vec<Member>,
    main: u16,
    known: Arc<KnownPacks>,
    /// The write quorum.
    least: usize,
    /// Cancelled when a store is dropped from the attempt. This also aborts its requests in flight, which frees their buffers.
    left: BTreeMap<u16, CancellationToken>,
    pub(crate) damage: DamageReports,
    state: Mutex<State>,
}

struct State {
    anchor: u16,
    /// Stores that lack something on which the attempt relies.
    lacking: BTreeSet<u16>,
    /// Counts of packs and index segments, by writer.
    parts: BTreeMap<Writer, (u32, u32)>,
    /// Packs below those counts whose upload has not succeeded. One VM of a job may give up while the others commit.
    unfinished: BTreeSet<PackId>,
    relies: PackSet,
    /// Packs that some of the stores lacked when they were asked.
    scattered: BTreeSet<PackId>,
    holdup: DelayTracker,
    /// When each store last failed to answer a read.
    silent: BTreeMap<u16, Instant>,
    /// Stores that answered the latest listing.
    listed: Vec<u16>,
}

impl Copies {
    /// Total delay that one store may cause in an attempt.
    pub const PATIENCE: Duration = PATIENCE;

    /// `members` are in read order. `main` and `anchor` are store numbers. Panics if `members` is empty.
    pub fn new(members: Vec<Member>, main: u16, anchor: u16, known: Arc<KnownPacks>) -> Self {
        assert!(!members.is_empty(), "a vault has a store");
        let left = members.iter().map(|member| (member.number, CancellationToken::new()));
        Self {
            main,
            known,
            least: 1,
            left: left.collect(),
            members,
            damage: DamageReports::default(),
            state: Mutex::new(State {
                anchor,
                lacking: BTreeSet::new(),
                parts: BTreeMap::new(),
                unfinished: BTreeSet::new(),
                relies: PackSet::default(),
                scattered: BTreeSet::new(),
                holdup: DelayTracker::default(),
                silent: BTreeMap::new(),
                listed: Vec::new(),
            }),
        }
    }

    /// Sets the write quorum. The attempt waits for that many stores, however slow they are, and fails if fewer remain.
    #[must_use]
    pub fn needing(self, least: usize) -> Self {
        Self {
            least: least.max(1),
            ..self
        }
    }

    /// Whether that many stores meet the write quorum.
    pub fn are_enough(&self, stores: usize) -> bool {
        stores >= self.least
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // No holder of the lock panics.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The store with that number.
    pub fn member(&self, number: u16) -> Option<&Member> {
        self.members.iter().find(|member| member.number == number)
    }

    /// All stores, in read order.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// The main store.
    pub fn main(&self) -> &Member {
        self.member(self.main).unwrap_or(&self.members[0])
    }

    fn has_left(&self, number: u16) -> bool {
        self.left.get(&number).is_none_or(CancellationToken::is_cancelled)
    }

    /// Stores to which the attempt still writes.
    fn writing(&self) -> impl Iterator<Item = &Member> {
        let writes = |member: &&Member| member.writes && !self.has_left(member.number);
        self.members.iter().filter(writes)
    }

    /// Whether dropping this store would break the write quorum.
    fn is_needed(&self, number: u16) -> bool {
        let is_written = self.writing().any(|member| member.number == number);
        self.least > 1 && is_written && self.writing().count() <= self.least
    }

    /// Records a delay that a store caused before this value was created.
    pub fn was_held_up(&self, store: u16, spent: Duration) {
        self.state().holdup.add(store, spent);
    }

    /// Drops a store from the attempt, which writes nothing more to it.
    pub fn leave(&self, store: u16, why: &Error) {
        self.dismiss(store, &chain(why));
    }

    fn dismiss(&self, store: u16, why: &str) {
        if let Some(left) = self.left.get(&store).filter(|left| !left.is_cancelled()) {
            left.cancel();
            tracing::warn!(
                store,
                why,
                "going on without one of the vault's stores; it gets the data later"
            );
        }
    }

    /// Runs a request concurrently on all stores to which the attempt still writes. Drops stores that fail or are too slow.
    pub async fn each<T, R>(&self, ask: impl Fn(Member) -> R) -> Vec<(u16, T)>
    where
        R: Future<Output = Result<T>> + Send,
    {
        let _waits = self.wait();
        self.each_or_why(ask).await.0
    }

    /// Like [`Self::each`], but also returns the error of the last store that failed.
    async fn each_or_why<T, R>(&self, ask: impl Fn(Member) -> R) -> (Vec<(u16, T)>, Option<Error>)
    where
        R: Future<Output = Result<T>> + Send,
    {
        let (mut answers, mut why) = (Vec::new(), None);
        for (number, answer) in self.gather(self.writing().cloned().collect(), ask).await {
            match answer {
                Ok(answer) => answers.push((number, answer)),
                Err(error) => {
                    self.leave(number, &error);
                    why = Some(error);
                }
            }
        }
        (answers, why)
    }

    /// Runs a request on the stores concurrently. After the first success, the others get their remaining delay budget. Dropped stores yield nothing.
    async fn gather<T, R>(&self, members: Vec<Member>, ask: impl Fn(Member) -> R) -> Vec<(u16, Result<T>)>
    where
        R: Future<Output = Result<T>> + Send,
    {
        let mut question = FanoutRequest::new(self, &members);
        let asked = members.into_iter().map(|member| {
            let (number, left) = (member.number, &self.left[&member.number]);
            let answer = ask(member);
            async move { (number, left.run_until_cancelled(answer).await) }
        });
        let mut asked: FuturesUnordered<_> = asked.collect();
        let mut answers = Vec::new();
        loop {
            let next = match question.patience() {
                None => asked.next().await,
                Some(patience) => match timeout(patience, asked.next()).await {
                    Ok(next) => next,
                    Err(_) => {
                        question.dismiss_late();
                        continue;
                    }
                },
            };
            let Some((number, answer)) = next else { return answers };
            question.answered(number, matches!(answer, Some(Ok(_))));
            answers.extend(answer.map(|answer| (number, answer)));
        }
    }

    /// Marks the attempt as blocked on requests in flight, until the guard is dropped.
    pub(crate) fn wait(&self) -> WaitGuard<'_> {
        self.state().holdup.begin_to_wait(Instant::now());
        WaitGuard(self)
    }

    /// ◆ Returns those of `packs` that the anchor has, so the attempt may rely on them. Other stores that lack one of those lack the point, too.
    ///
    /// Otherwise a point would count as complete in a store that never got a pack, because the pack's session ended too early.
    /// Fails if no remaining store has everything that the attempt relies on.
    pub async fn rely_on(&self, packs: &BTreeSet<PackId>) -> Result<BTreeSet<PackId>, BackendError> {
        // The attempt's own packs are in all remaining stores.
        let ours: BTreeSet<PackId> = {
            let state = self.state();
            let is_ours = |pack: &PackId| state.parts.contains_key(&pack.writer);
            packs.iter().copied().filter(is_ours).collect()
        };
        let others: BTreeSet<PackId> = packs.difference(&ours).copied().collect();
        if others.is_empty() {
            return Ok(ours);
        }
        let answers = self.each(|member| self.having(member, &others)).await;
        let mut state = self.state();
        let anchor = self.anchor(&mut state);
        let found = answers.iter().find(|(number, _)| Some(*number) == anchor);
        let Some((anchor, there)) = found else {
            return Err(nowhere("look at", names::PACKS));
        };
        let mut there = there.clone();
        if self.least > 1 {
            // Store data again that only some stores have. Otherwise the point would miss the write quorum.
            answers.iter().for_each(|(_, theirs)| there = &there & theirs);
        }
        for (number, theirs) in &answers {
            if number != anchor && !there.is_subset(theirs) {
                state.lacking.insert(*number);
            }
        }
        there.iter().for_each(|pack| state.relies.add_one(*pack));
        Ok(ours.union(&there).copied().collect())
    }

    /// Returns those of `packs` that all remaining writable stores have. Referring to them makes the point incomplete in no store.
    pub async fn everywhere(&self, packs: &BTreeSet<PackId>) -> BTreeSet<PackId> {
        let asked: BTreeSet<PackId> = packs.difference(&self.state().scattered).copied().collect();
        if asked.is_empty() {
            return asked;
        }
        let answers = self.each(|member| self.having(member, &asked)).await.into_iter();
        let there = answers.map(|(_, there)| there).reduce(|all, there| &all & &there);
        let there = there.unwrap_or_default();
        self.state().scattered.extend(asked.difference(&there));
        there
    }

    /// Records which stores have a point from which the attempt inherits. ◆ The new point is incomplete in the other stores.
    ///
    /// Returns whether enough stores remain. If not, nothing is recorded, and the attempt must not inherit from that point.
    pub fn inherit(&self, there: &BTreeSet<u16>) -> bool {
        let mut state = self.state();
        let whole: Vec<u16> = self.whole(&state).collect();
        let lacking: Vec<u16> = whole.iter().copied().filter(|number| !there.contains(number)).collect();
        let is_left = self.are_enough(whole.len() - lacking.len());
        if is_left {
            state.lacking.extend(lacking);
        }
        is_left
    }

    /// Returns those of `packs` that a store has.
    async fn having(&self, member: Member, packs: &BTreeSet<PackId>) -> Result<BTreeSet<PackId>> {
        let mut there = self.known.of(member.number, packs);
        let backend = member.backend.as_ref();
        let ask = |pack: PackId| async move {
            match backend.length(&names::pack(pack)).await {
                Ok(_) => Ok(Some(pack)),
                Err(BackendError::NotFound(..)) => Ok(None),
                Err(error) => Err(error),
            }
        };
        let asking: Vec<_> = packs.difference(&there).copied().map(ask).collect();
        let mut asking = stream::iter(asking).buffer_unordered(ASKED_AT_ONCE);
        let mut found = Vec::new();
        while let Some(pack) = asking.try_next().await? {
            found.extend(pack);
        }
        self.known.add(member.number, found.iter().copied());
        there.extend(found);
        Ok(there)
    }

    /// Returns the store where the point will be complete. If the original anchor failed, picks another store that has everything.
    fn anchor(&self, state: &mut State) -> Option<u16> {
        let mut whole: Vec<u16> = self.whole(state).collect();
        // Prefer the main store, which has more objects than the others.
        whole.sort_by_key(|number| *number != self.main);
        if !whole.contains(&state.anchor) {
            state.anchor = *whole.first()?;
        }
        Some(state.anchor)
    }

    fn whole(&self, state: &State) -> impl Iterator<Item = u16> {
        let numbers = self.writing().map(|member| member.number);
        numbers.filter(|number| !state.lacking.contains(number))
    }

    /// Merges what a helper wrote for the same session. The point is complete in the stores where both parts are.
    pub fn join(&self, other: &AttemptPlacement) {
        let mut state = self.state();
        let lacking = self.members.iter().map(|member| member.number);
        let lacking = lacking.filter(|number| !other.whole_in.contains(number));
        state.lacking.extend(lacking);
        for WriterOutput {
            writer,
            packs,
            segments,
        } in &other.parts
        {
            let part = state.parts.entry(*writer).or_default();
            *part = (part.0.max(*packs), part.1.max(*segments));
        }
        other.relies.iter().for_each(|run| state.relies.add(*run));
    }

    /// Returns what the attempt has written so far, and which stores have all of it.
    pub fn placed(&self) -> AttemptPlacement {
        let state = self.state();
        let (mut parts, mut after_gaps) = (Vec::new(), PackSet::default());
        for (&writer, &(packs, segments)) in &state.parts {
            // ◆ A copy job would report a gap as a lost pack. It must still copy the packs after it, which other VMs may have reused.
            let is_unfinished = |seq: &u32| state.unfinished.contains(&PackId::new(writer, *seq));
            let gap = (0..packs).find(is_unfinished).unwrap_or(packs);
            for seq in (gap..packs).filter(|seq| !is_unfinished(seq)) {
                after_gaps.add_one(PackId::new(writer, seq));
            }
            parts.push(WriterOutput {
                writer,
                packs: gap,
                segments,
            });
        }
        let relies = state
            .relies
            .runs()
            .filter(|run| !state.parts.contains_key(&run.first.writer));
        AttemptPlacement {
            whole_in: self.whole(&state).collect(),
            parts,
            relies: relies.chain(after_gaps.runs()).collect(),
        }
    }

    /// Corruption that reads found in individual stores.
    pub fn harms(&self) -> Vec<PackDamage> {
        self.damage.all()
    }

    /// Tries the stores, nearest first, until one succeeds. `bytes` is the size of the response, and `name` labels errors.
    /// The error combines those of all stores: `name` is missing only if each store says so.
    pub async fn nearest<T, R>(&self, name: &str, bytes: u64, ask: impl Fn(Member) -> R) -> Result<T>
    where
        R: Future<Output = Result<T>> + Send,
    {
        let beside = BESIDE + Duration::from_secs(bytes >> 20);
        let mut members = self.in_order().into_iter();
        let (mut asked, mut waiting, mut errors) = (FuturesUnordered::new(), BTreeSet::new(), Vec::new());
        loop {
            if let Some(member) = members.next() {
                let number = member.number;
                let answer = ask(member);
                waiting.insert(number);
                asked.push(async move { (number, answer.await) });
            }
            let next = match members.len() {
                0 => asked.next().await,
                _ => match timeout(beside, asked.next()).await {
                    Ok(next) => next,
                    Err(_) => {
                        self.note_silent(&waiting);
                        continue;
                    }
                },
            };
            let (number, error) = match next {
                None => return Err(together(name, errors)),
                Some((_, Ok(answer))) => return Ok(answer),
                Some((number, Err(error))) => (number, error),
            };
            waiting.remove(&number);
            if is_silence(&error) {
                self.note_silent(&BTreeSet::from([number]));
            } else if error.is_missing() && !holds(Rule::Absence) {
                return Err(error);
            }
            errors.push(error);
        }
    }

    /// Returns all stores in read order. Recently unresponsive stores come late, and dropped stores come last.
    fn in_order(&self) -> Vec<Member> {
        let (state, now) = (self.state(), Instant::now());
        let mut members = self.members.clone();
        members.sort_by_key(|member| {
            let silent = state.silent.get(&member.number);
            let is_silent = silent.is_some_and(|since| now - *since < LAST_FOR);
            (self.has_left(member.number), is_silent)
        });
        members
    }

    fn note_silent(&self, stores: &BTreeSet<u16>) {
        let now = Instant::now();
        let silent = stores.iter().map(|number| (*number, now));
        self.state().silent.extend(silent);
    }

    /// Reads from a pack in the nearest store with an intact copy, and records the corrupt copies.
    pub(crate) async fn sound<T, R>(
        &self,
        (pack, frame): (PackId, Option<u32>),
        bytes: u64,
        read: impl Fn(Arc<dyn Backend>) -> R + Sync,
    ) -> Result<T>
    where
        R: Future<Output = Result<T>> + Send,
    {
        let reading = |member: Member| {
            let (store, read) = (member.number, &read);
            self.damage.read(PackDamage { store, pack, frame }, move || {
                read(Arc::clone(&member.backend))
            })
        };
        self.nearest(&names::pack(pack), bytes, reading).await
    }

    /// As [`Self::sound`] for a part that is no frame. Records the corrupt copies only if another store has that part intact.
    pub(crate) async fn sound_if_repairable<T, R>(
        &self,
        pack: PackId,
        read: impl Fn(Arc<dyn Backend>) -> R + Sync,
    ) -> Result<T>
    where
        R: Future<Output = Result<T>> + Send,
    {
        let (met, frame) = (&DamageReports::default(), None);
        let reading = |member: Member| {
            let (store, read) = (member.number, &read);
            met.read(PackDamage { store, pack, frame }, move || {
                read(Arc::clone(&member.backend))
            })
        };
        let part = self.nearest(&names::pack(pack), 0, reading).await?;
        self.damage.add_all(met);
        Ok(part)
    }

    /// Puts a pack or an index segment into all stores to which the attempt still writes.
    async fn put(&self, name: &str, buffers: &[Bytes], object: ReplicatedObject) -> Result<(), BackendError> {
        let putting = |member: Member| async move {
            let backend = member.backend.as_ref();
            backend.create(name, buffers).await?;
            match object {
                ReplicatedObject::Pack(_) => read_back(backend, name, buffers).await,
                ReplicatedObject::Segment(_) => Ok(()),
            }
        };
        let (put, why) = self.each_or_why(putting).await;
        if !self.are_enough(put.len()) {
            return Err(of_all("put", name, why));
        }
        let (ReplicatedObject::Pack(id) | ReplicatedObject::Segment(id)) = object;
        if let ReplicatedObject::Pack(_) = object {
            put.iter().for_each(|(store, ())| self.known.add(*store, [id]));
        }
        let mut state = self.state();
        if let ReplicatedObject::Pack(_) = object {
            let counted = state.parts.get(&id.writer).map_or(0, |(packs, _)| *packs);
            state
                .unfinished
                .extend((counted..id.seq).map(|seq| PackId::new(id.writer, seq)));
            state.unfinished.remove(&id);
        }
        let (packs, segments) = state.parts.entry(id.writer).or_default();
        let count = match object {
            ReplicatedObject::Pack(_) => packs,
            ReplicatedObject::Segment(_) => segments,
        };
        *count = (*count).max(id.seq.saturating_add(1));
        Ok(())
    }

    /// The stores that answered the latest listing.
    pub fn listed(&self) -> Vec<u16> {
        self.state().listed.clone()
    }

    async fn list_all(&self, prefix: &str) -> Result<Vec<ListedObject>, BackendError> {
        let listing = |member: Member| async move {
            let listed: Result<Vec<ListedObject>, BackendError> = member.backend.list(prefix).try_collect().await;
            listed.map_err(Error::from)
        };
        let _waits = self.wait();
        let (mut all, mut why, mut answered) = (BTreeMap::new(), None, Vec::new());
        for (store, listed) in self.gather(self.members.clone(), listing).await {
            match listed {
                Ok(listed) => {
                    answered.push(store);
                    listed.into_iter().for_each(|ListedObject { name, length }| {
                        all.entry(name).or_insert(length);
                    });
                }
                Err(error) => why = Some(error),
            }
        }
        if answered.is_empty() {
            return Err(of_all("list", prefix, why));
        }
        self.state().listed = answered;
        Ok(all
            .into_iter()
            .map(|(name, length)| ListedObject { name, length })
            .collect())
    }
}

/// Guard of a caller that is blocked on requests in flight.
pub(crate) struct WaitGuard<'a>(&'a Copies);

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        self.0.state().holdup.go_on(Instant::now());
    }
}

/// An object that is replicated to all stores.
#[derive(Debug, Clone, Copy)]
enum ReplicatedObject {
    Pack(PackId),
    Segment(PackId),
}

impl ReplicatedObject {
    fn of(name: &str) -> Option<Self> {
        let segment = || names::parse_index_segment(name).map(Self::Segment);
        names::parse_pack(name).map(Self::Pack).or_else(segment)
    }
}

/// Detects a store that lost or truncated an acknowledged pack, before anything relies on the pack.
async fn read_back(backend: &dyn Backend, name: &str, buffers: &[Bytes]) -> Result<()> {
    let length: u64 = buffers.iter().map(|buffer| buffer.len() as u64).sum();
    let end = length.saturating_sub(TRAILER as u64);
    let back = backend.read_range(name, end..length).await?;
    match equals(buffers, end, &back) {
        true => Ok(()),
        false => Err(BackendError::unavailable("keep", name, "it gives back other bytes than it took").into()),
    }
}

#[async_trait]
impl Backend for Copies {
    async fn create(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
        match ReplicatedObject::of(name) {
            // Packs upload in the background. A caller that blocks on one calls `wait` itself.
            Some(object @ ReplicatedObject::Pack(_)) => self.put(name, buffers, object).await,
            Some(object) => {
                let _waits = self.wait();
                self.put(name, buffers, object).await
            }
            None => self.main().backend.create(name, buffers).await,
        }
    }

    async fn read(&self, name: &str, max: usize) -> Result<Bytes, BackendError> {
        let reading = |member: Member| async move { member.backend.read(name, max).await.map_err(Error::from) };
        let read = self.nearest(name, 0, reading).await;
        read.map_err(|error| of_backend("read", name, error))
    }

    async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, BackendError> {
        let (start, end) = (range.start, range.end);
        let met = &DamageReports::default();
        let reading = |member: Member| async move {
            let read = || async { member.backend.read_range(name, start..end).await.map_err(Error::from) };
            match names::parse_pack(name) {
                Some(pack) => {
                    met.read(
                        PackDamage {
                            store: member.number,
                            pack,
                            frame: None,
                        },
                        read,
                    )
                    .await
                }
                None => read().await,
            }
        };
        let read = self.nearest(name, end.saturating_sub(start), reading).await;
        // ◆ The caller never sees a bad sector that another store hides. After a failure, it finds the damaged frames itself.
        if read.is_ok() {
            self.damage.add_all(met);
        }
        read.map_err(|error| of_backend("read", name, error))
    }

    async fn length(&self, name: &str) -> Result<u64, BackendError> {
        let asking = |member: Member| async move { member.backend.length(name).await.map_err(Error::from) };
        let length = self.nearest(name, 0, asking).await;
        length.map_err(|error| of_backend("read", name, error))
    }

    /// Merges the listings of all stores that answer. Use it for small prefixes only: packs are listed store by store.
    fn list(&self, prefix: &str) -> BoxStream<'_, Result<ListedObject, BackendError>> {
        let prefix = prefix.to_owned();
        let listing = async move { self.list_all(&prefix).await };
        let listed = stream::once(listing).map_ok(|all| stream::iter(all.into_iter().map(Ok::<_, BackendError>)));
        listed.try_flatten().boxed()
    }

    /// Deletes from all stores that answer. Refuses packs and index segments, because each store deletes those on its own schedule.
    async fn delete(&self, name: &str) -> Result<(), BackendError> {
        if ReplicatedObject::of(name).is_some() {
            return Err(BackendError::refused(
                "delete",
                name,
                "each store deletes its packs by itself",
            ));
        }
        let deleting = |member: Member| async move { member.backend.delete(name).await.map_err(Error::from) };
        let _waits = self.wait();
        let (mut is_deleted, mut why) = (false, None);
        for (_, deleted) in self.gather(self.members.clone(), deleting).await {
            match deleted.map_err(|error| of_backend("delete", name, error)) {
                Ok(()) => is_deleted = true,
                // A refusal outranks an unreachable store.
                Err(error @ (BackendError::Denied(..) | BackendError::Refused(..))) => return Err(error),
                Err(error) => why = Some(error),
            }
        }
        match is_deleted {
            true => Ok(()),
            false => Err(why.unwrap_or_else(|| nowhere("delete", name))),
        }
    }
}

#[cfg(test)]
mod tests;
