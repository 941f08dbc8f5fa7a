//! Processes one segment: reads, cuts and hashes it, compares it with the parent, and queries the index. Segments run concurrently, in any order.

mod naming;
mod patching;
mod rewriting;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::{Bytes, BytesMut};
use futures::future::join;
use tokio_util::task::AbortOnDropHandle;
use tresor_storage::bounds::{GRAIN, SEGMENT};
use tresor_storage::chunk::recut::{Recut, RecutStep};
use tresor_storage::chunk::{Cutter, Fingerprint, Fingerprinter, Tile};
use tresor_storage::ids::{ChunkId, Location};
use tresor_storage::index::{ChunkIndex, IndexSession, LookupResult};
use tresor_storage::recipe::{Child, Entry, Leaf, Tree};
use tresor_storage::tasks::finished;
use tresor_storage::vault::{Vault, VaultReader};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::rule::{Rule, holds};
use tresor_worker_disk::source::DiskSource;
use tresor_worker_host::extent::Extent;
use tresor_worker_host::progress::{Lookups, Progress, Stage};

use self::naming::{SegmentVerdict, name_leaf, name_segment};
use self::patching::Patched;
use super::cached_fingerprint;
use super::damage::KnownDamage;
use super::grain_cache::GrainCache;
use super::plan::SegmentAction;
use super::rewrite::RewriteBudget;
use super::segment_buffers::BufferPool;
use super::step::{NewLeaf, Run, Step};
use crate::cores::Cores;
use crate::error::WorkerError;

pub(super) struct DiskContext {
    pub(super) vault: Arc<Vault>,
    pub(super) reader: Arc<VaultReader>,
    pub(super) index: Arc<dyn ChunkIndex>,
    pub(super) session: IndexSession,
    pub(super) cutter: Cutter,
    pub(super) prints: Fingerprinter,
    /// Set if segments may be patched.
    pub(super) grain_cache: Option<GrainCache>,
    /// Set if costly segments may be stored again.
    pub(super) rewrites: Option<RewriteBudget>,
    pub(super) source: Arc<dyn DiskSource>,
    pub(super) disk: String,
    pub(super) parent: Option<Arc<Tree>>,
    /// The same recipe, through the metadata cache. It serves the leaves of segments that seem changed.
    /// If such a segment is unchanged, the new point inherits the leaf unread, as it does for any other unchanged segment.
    pub(super) cached_parent: Option<Tree>,
    pub(super) damage: Arc<KnownDamage>,
    /// Whether to wait for chunks that other sessions are storing. False if the disk may change before it is read again.
    pub(super) defers: bool,
    /// The last segment had the parent's fingerprint, so the next one is probably unchanged too.
    pub(super) was_unchanged: AtomicBool,
    /// New bytes that format 2 would mostly have saved.
    pub(super) slightly_changed: AtomicU64,
    pub(super) cores: Arc<Cores>,
    pub(super) buffers: Arc<BufferPool>,
    pub(super) progress: Arc<Progress>,
}

impl DiskContext {
    /// The byte extent of these segments. A disk's last segment can be short.
    pub(super) fn extent(&self, segments: &Range<u64>) -> Extent {
        let offset = segments.start * SEGMENT;
        Extent {
            offset,
            length: (segments.end * SEGMENT).min(self.source.size()) - offset,
        }
    }

    fn length(&self, segment: u64) -> u64 {
        (self.source.size() - segment * SEGMENT).min(SEGMENT)
    }

    fn grains(&self, segment: u64) -> u32 {
        self.length(segment).div_ceil(u64::from(GRAIN)) as u32
    }

    /// The parent's leaf of a segment. An unreadable leaf counts as missing.
    async fn parents_child(&self, segment: u64) -> Option<Child> {
        let tree = self.parent.as_ref()?;
        match tree.child(0, segment).await {
            Ok(child) => child,
            Err(error) => {
                tracing::warn!(disk = %self.disk, segment, error = chain(&error), "cannot read the parent's recipe; reading the segment as new");
                self.reader.vault().note_loss("the recipe of the newest point", &error);
                None
            }
        }
    }

    async fn parents_leaf(&self, segment: u64, child: Option<Child>) -> Option<Leaf> {
        let (tree, child) = (self.cached_parent.as_ref().or(self.parent.as_deref())?, child?);
        if !self.damage.harmed(&[child.hint], &self.reader).await.is_empty() {
            return None;
        }
        let (read, ()) = join(tree.read_leaf_anew(segment, child), self.reader.moves().list()).await;
        match read {
            Ok((leaf, _)) => Some(leaf),
            Err(error) => {
                tracing::warn!(disk = %self.disk, segment, error = chain(&error), "cannot read the parent's leaf; reading the segment as new");
                self.reader.vault().note_loss("the recipe of the newest point", &error);
                None
            }
        }
    }

    /// Reads the recipe of an unchanged disk that has only one segment, and notes if the store has lost it.
    /// A larger disk's backup reads the parent's root node anyway. This one would read nothing, and still count as evidence for the store.
    async fn check_only_leaf(&self) {
        let tree = self
            .parent
            .as_ref()
            .filter(|tree| tree.root().depth == 0 && self.damage.is_empty());
        let Some((tree, child)) = tree.and_then(|tree| Some((tree, tree.root().child?))) else {
            return;
        };
        if let Err(error) = tree.read_leaf(0, child).await {
            self.reader.vault().note_loss("the recipe of the newest point", &error);
        }
    }

    /// Whether an unchanged segment needs no read of the disk.
    pub(super) async fn can_inherit(&self, segment: u64) -> bool {
        match &self.parent {
            Some(tree) if self.damage.is_empty() => is_path_readable(Arc::clone(tree), segment).await,
            _ => false,
        }
    }

    /// Executes the plan for one segment.
    pub(super) async fn run(self: Arc<Self>, segment: u64, todo: SegmentAction) -> Result<(Step, Counts), WorkerError> {
        let mut counts = Counts::default();
        let mut todo = todo;
        if let SegmentAction::Inherit | SegmentAction::Recut(_) = todo {
            if let Some(step) = self.follow_parent(segment, &todo, &mut counts).await? {
                return Ok((step, counts));
            }
            // The parent is of no use here. So read all allocated data, as without a parent.
            todo = self.plan_read(segment).await?;
        }
        let step = match todo {
            SegmentAction::Read(reads) => self.read_whole(segment, &reads, &mut counts).await?,
            _ => self.holes(&(segment..segment + 1)),
        };
        if counts.segments_inherited > 0 {
            Box::pin(self.check_only_leaf()).await;
        }
        Ok((step, counts))
    }

    async fn plan_read(&self, segment: u64) -> Result<SegmentAction, WorkerError> {
        let within = self.extent(&(segment..segment + 1));
        let allocated = self.source.allocated(within).await;
        let allocated = allocated.map_err(|source| self.source_error(source))?;
        Ok(super::plan::plan_read(&allocated, segment, within.length))
    }

    pub(super) fn holes(&self, segments: &Range<u64>) -> Step {
        let bytes = self.extent(segments).length;
        self.progress.add_done(bytes);
        self.progress.add_spared(bytes, 0);
        Step::Holes(segments.end - segments.start)
    }

    fn inherited(&self, segment: u64, leaf: Child, counts: &mut Counts) -> Step {
        let bytes = self.length(segment);
        self.progress.add_done(bytes);
        self.progress.add_spared(0, bytes);
        counts.segments_inherited += 1;
        counts.bytes_data += bytes;
        Step::Stored(leaf)
    }

    pub(super) fn source_error(&self, source: tresor_worker_disk::source::SourceError) -> WorkerError {
        WorkerError::Source {
            disk: self.disk.clone(),
            source,
        }
    }

    /// The parent's leaf, if the page cache shows that the segment has its fingerprint.
    ///
    /// Any other segment is read again, and everything stored of it comes from that one read. So a chunk's id always matches its bytes.
    async fn unchanged_in_cache(&self, segment: u64, reads: &[Range<u64>]) -> Option<Child> {
        if !self.was_unchanged.load(Ordering::Relaxed) || !self.source.is_cached() {
            return None;
        }
        let child = self.parents_child(segment).await?;
        let before = self.trusted_print(child)?;
        let (source, prints, reads) = (Arc::clone(&self.source), self.prints.clone(), reads.to_vec());
        let length = u64::from(self.grains(segment)) * u64::from(GRAIN);
        let read = move |at, buffer: &mut [u8]| source.read_cached(segment * SEGMENT + at, buffer);
        let _comparing = self.progress.time(Stage::Cut);
        let now = self
            .cores
            .run(move || cached_fingerprint::print(&prints, length, &reads, read));
        (now.await? == before).then_some(child)
    }

    /// A leaf's fingerprint, or `None` if damage is known. Then the segment must be cut and hashed to find its damaged chunks.
    fn trusted_print(&self, child: Child) -> Option<Fingerprint> {
        child.print.filter(|_| self.damage.is_empty())
    }

    /// A whole segment, with zeros between the `reads`.
    async fn read_ranges(&self, segment: u64, reads: &[Range<u64>], counts: &mut Counts) -> Result<Bytes, WorkerError> {
        let length = self.grains(segment) as usize * GRAIN as usize;
        let mut pooled = self.buffers.take(length);
        let mut rest = std::mem::take(&mut pooled.buffer);
        // Split the buffer where reads begin and end. Each read fills its own part, and joining the parts copies nothing.
        let mut whole = rest.split_to(0);
        let mut at = 0;
        let reading = self.progress.time(Stage::Read);
        for read in reads {
            rest[..(read.start - at) as usize].fill(0);
            whole.unsplit(rest.split_to((read.start - at) as usize));
            let buffer = rest.split_to((read.end - read.start) as usize);
            let buffer = self
                .source
                .read(segment * SEGMENT + read.start, buffer)
                .await
                .map_err(|e| self.source_error(e))?;
            whole.unsplit(buffer);
            at = read.end;
        }
        drop(reading);
        rest[..length - at as usize].fill(0);
        whole.unsplit(rest);
        pooled.buffer = whole;
        let bytes: u64 = reads.iter().map(|read| read.end - read.start).sum();
        counts.bytes_read += bytes;
        self.progress.add_read(bytes);
        Ok(Bytes::from_owner(pooled))
    }

    async fn read_whole(&self, segment: u64, reads: &[Range<u64>], counts: &mut Counts) -> Result<Step, WorkerError> {
        if let Some(child) = self.unchanged_in_cache(segment, reads).await {
            let bytes: u64 = reads.iter().map(|read| read.end - read.start).sum();
            counts.bytes_read += bytes;
            self.progress.add_read(bytes);
            return Ok(self.inherited(segment, child, counts));
        }
        let data = self.read_ranges(segment, reads, counts).await?;
        let child = self.parents_child(segment).await;
        let (mut to_cache, mut has_counted_patches) = (None, false);
        if let Some(child) = child.filter(|_| self.vault.keyring.is_upgraded) {
            match Box::pin(self.patch_whole(segment, child, &data, counts)).await? {
                Patched::Done(step) => return Ok(step),
                Patched::Not {
                    prints,
                    has_counted_patches: has_counted,
                } => {
                    to_cache = self.grain_cache.as_ref().zip(Some(prints));
                    has_counted_patches = has_counted;
                }
            }
        }
        let before = child.and_then(|child| self.trusted_print(child));
        let (vault, cutter, prints) = (Arc::clone(&self.vault), self.cutter.clone(), self.prints.clone());
        let named = self
            .cores
            .run(move || name_segment(&vault, &cutter, &prints, before, &data));
        let cutting = self.progress.time(Stage::Cut);
        let named = named.await;
        drop(cutting);
        let is_unchanged = matches!(named, SegmentVerdict::Unchanged);
        self.was_unchanged.store(is_unchanged, Ordering::Relaxed);
        match named {
            SegmentVerdict::Hole => Ok(self.holes(&(segment..segment + 1))),
            SegmentVerdict::Unchanged => {
                let child = child.expect("its fingerprint was compared");
                Ok(self.inherited(segment, child, counts))
            }
            SegmentVerdict::New(leaf) => {
                if let Some((cache, prints)) = to_cache {
                    cache.put(segment, leaf.id, &prints).await;
                }
                self.place((segment, child), leaf, None, has_counted_patches, counts)
                    .await
            }
        }
    }

    /// Builds the segment from the parent and the known changes. Returns `None` if the parent is unusable here.
    async fn follow_parent(
        &self,
        segment: u64,
        todo: &SegmentAction,
        counts: &mut Counts,
    ) -> Result<Option<Step>, WorkerError> {
        let Some(tree) = &self.parent else { return Ok(None) };
        let Ok(child) = tree.child(0, segment).await else {
            return Ok(None);
        };
        let hole = || Ok(Some(self.holes(&(segment..segment + 1))));
        let leaf = match child {
            None if matches!(todo, SegmentAction::Inherit) => return hole(),
            None => Leaf {
                entries: vec![Entry::Hole {
                    grains: self.grains(segment) as u16,
                }],
            },
            Some(child) if matches!(todo, SegmentAction::Inherit) && self.damage.is_empty() => {
                return Ok(Some(self.inherited(segment, child, counts)));
            }
            Some(_) => match self.parents_leaf(segment, child).await {
                Some(leaf) => leaf,
                None => return Ok(None),
            },
        };
        if !self.damage.harmed(&leaf.hints(), &self.reader).await.is_empty() {
            return Ok(None);
        }
        let changed = match (todo, child) {
            (SegmentAction::Recut(changed), _) => changed.as_slice(),
            (_, Some(child)) => return Ok(Some(self.inherited(segment, child, counts))),
            (_, None) => return hole(),
        };
        if let Some(child) = child.filter(|_| self.grain_cache.is_some() || leaf.is_patched()) {
            return Box::pin(self.patch_dirty(segment, (child, leaf), changed, counts)).await;
        }
        let parent: Vec<Tile> = leaf
            .entries
            .iter()
            .map(|entry| match entry {
                Entry::Hole { grains } => Tile::Hole { grains: *grains },
                Entry::Chunk { grains, .. } => Tile::Chunk { grains: *grains },
                Entry::Part(_) => unreachable!("a patched leaf is never recut"),
            })
            .collect();
        let mut recut = Recut::new(&self.cutter, &parent, changed);
        while let RecutStep::Read(range) = recut.step() {
            recut.supply(&self.read_grains(segment, range, counts).await?);
        }
        let mut parents = EntriesByPlace::new(&leaf);
        let mut end = 0;
        let runs: Vec<Run> = recut
            .finish()
            .into_iter()
            .map(|(tile, data)| {
                let start = end;
                end += tile.grains();
                match (tile, data) {
                    (Tile::Hole { grains }, _) => Run::Hole { grains },
                    (Tile::Chunk { grains }, Some(data)) => Run::New {
                        grains,
                        id: self.vault.ids.chunk(&data),
                        data,
                    },
                    (Tile::Chunk { .. }, None) => match parents.at(start) {
                        Some(&Entry::Chunk { grains, id, hint }) => Run::Stored { grains, id, at: hint },
                        _ => unreachable!("a chunk that was not read anew is the parent's"),
                    },
                }
            })
            .collect();
        let Some(id) = name_leaf(&self.vault, &runs) else {
            return hole();
        };
        let new = NewLeaf {
            id,
            print: None,
            runs,
            patched: None,
            is_update: false,
        };
        self.place((segment, child), new, Some(leaf), false, counts)
            .await
            .map(Some)
    }

    /// Reads grains of a segment, with zeros after the disk's end.
    async fn read_grains(&self, segment: u64, range: Range<u32>, counts: &mut Counts) -> Result<BytesMut, WorkerError> {
        let grain = u64::from(GRAIN);
        let offset = segment * SEGMENT + u64::from(range.start) * grain;
        let want = range.len() * GRAIN as usize;
        let there = want.min((self.source.size() - offset) as usize);
        let mut buffer = self
            .source
            .read(offset, tresor_worker_disk::source::buffer(there))
            .await
            .map_err(|e| self.source_error(e))?;
        counts.bytes_read += there as u64;
        self.progress.add_read(there as u64);
        buffer.resize(want, 0);
        Ok(buffer)
    }

    /// Locates a leaf's chunks, first in the parent at the same offset, then in the index. The vault may also have the leaf itself.
    async fn place(
        &self,
        (segment, child): (u64, Option<Child>),
        mut leaf: NewLeaf,
        parents_leaf: Option<Leaf>,
        has_counted_patches: bool,
        counts: &mut Counts,
    ) -> Result<Step, WorkerError> {
        let same = child.filter(|child| child.id == leaf.id).map(|child| Child {
            print: leaf.print.or(child.print),
            ..child
        });
        let chunks = leaf.runs.iter().filter(|run| !matches!(run, Run::Hole { .. })).count() as u64;
        let parents_leaf = match (same, parents_leaf) {
            // Equal ids mean equal segments. Unless damage is known, not even the parent's leaf is read.
            (Some(child), _) if self.damage.is_empty() => {
                counts.chunks_known += chunks;
                return Ok(self.inherited(segment, child, counts));
            }
            (_, Some(leaf)) => Some(leaf),
            (_, None) => self.parents_leaf(segment, child).await,
        };
        if let Some(theirs) = &parents_leaf {
            self.inherit(theirs, &mut leaf.runs).await;
            leaf.is_update = leaf.runs.iter().any(|run| matches!(run, Run::Stored { .. }));
            let bytes = super::format_advice::slightly_changed(self.vault.profile, theirs, &leaf.runs);
            self.slightly_changed.fetch_add(bytes, Ordering::Relaxed);
            if let Some(child) = same
                && leaf.runs.iter().all(|run| !matches!(run, Run::New { .. }))
            {
                counts.chunks_known += chunks;
                return Ok(self.inherited(segment, child, counts));
            }
        }
        // Count before the lookup, because a failed attempt may have stored these chunks.
        counts.bytes_scrambled += parents_leaf.map_or(0, |parent| {
            super::scrambled::count(&parent, &leaf.runs, has_counted_patches)
        });
        self.rewrite_or_look_up(segment, leaf, counts).await
    }

    /// Asks the index for a leaf and its new chunks.
    async fn look_up(&self, segment: u64, mut leaf: NewLeaf, counts: &mut Counts) -> Step {
        // Ask for the leaf together with its chunks: a clone of another disk has all of them.
        let mut ids = vec![leaf.id];
        ids.extend(leaf.runs.iter().filter_map(|run| match run {
            Run::New { id, .. } => Some(*id),
            _ => None,
        }));
        counts.lookups += ids.len() as u64;
        let asking = self.progress.time(Stage::Lookup);
        let answered = self.index.lookup(self.session, &ids).await;
        drop(asking);
        self.progress
            .add_lookups(counted(answered.as_deref().unwrap_or_default(), ids.len()));
        let mut answers = match answered {
            Ok(answers) => {
                self.damage.correct(self.index.as_ref(), &ids, &answers).await;
                answers.into_iter()
            }
            Err(error) => {
                // An index that does not answer costs duplicates, but never a backup.
                tracing::warn!(disk = %self.disk, segment, %error, "the index does not answer; storing its chunks as new");
                Vec::new().into_iter()
            }
        };
        let mut next = || answers.next().map_or(LookupResult::New, |answer| self.believed(answer));
        let answer_of_leaf = next();
        for run in &mut leaf.runs {
            if let Run::New { grains, id, .. } = run {
                let (grains, id) = (*grains, *id);
                match next() {
                    LookupResult::Known(at) => *run = Run::Stored { grains, id, at },
                    // A patch cannot wait: its chunks are no ranges of the disk that could be read again.
                    LookupResult::Reserved if leaf.patched.is_some() => {}
                    LookupResult::Reserved => *run = Run::Reserved { grains, id },
                    LookupResult::New => {}
                }
            }
        }
        self.count_done(segment, &leaf, counts);
        match self.take_over(segment, &leaf, answer_of_leaf).await {
            Some(child) => Step::Stored(child),
            None => Step::New(leaf),
        }
    }

    fn count_done(&self, segment: u64, leaf: &NewLeaf, counts: &mut Counts) {
        let (mut holes, mut known) = (0, 0);
        for run in &leaf.runs {
            let bytes = u64::from(run.grains()) * u64::from(GRAIN);
            match run {
                Run::Hole { .. } => holes += bytes,
                Run::Stored { .. } => {
                    known += bytes;
                    counts.chunks_known += 1;
                }
                Run::New { .. } | Run::Reserved { .. } | Run::Framed { .. } => {}
            }
        }
        self.progress.add_done(self.length(segment));
        self.progress.add_spared(holes, known);
        counts.bytes_data += self.length(segment).saturating_sub(holes);
    }

    pub(super) fn is_undamaged(&self) -> bool {
        self.damage.is_empty()
    }

    /// Reuses the leaf that the index knows, if each of its hints equals the location at which this session found the chunk.
    ///
    /// ◆ Other hints may lead to packs that were condemned before this session opened, whose deletion would not wait for it.
    /// An unreadable leaf is written again.
    pub(super) async fn take_over(&self, segment: u64, leaf: &NewLeaf, answer: LookupResult) -> Option<Child> {
        let LookupResult::Known(hint) = answer else { return None };
        let found = leaf.places().filter(|_| leaf.patched.is_none())?;
        let child = Child {
            id: leaf.id,
            hint,
            print: leaf.print,
        };
        if !holds(Rule::Leaf) {
            return Some(child);
        }
        match self.leaf_at(segment, leaf.id, hint).await {
            Ok(stored) => (stored.hints() == found).then_some(child),
            Err(error) => {
                tracing::debug!(disk = %self.disk, segment, error = chain(&error), "cannot read a stored leaf; writing it again");
                None
            }
        }
    }

    /// Reads the leaf at exactly this location, because another copy may have other hints.
    async fn leaf_at(&self, segment: u64, id: ChunkId, at: Location) -> tresor_storage::Result<Leaf> {
        let bytes = self.reader.node_at(id, at).await?;
        Ok(Leaf::decode(&bytes, &self.vault.ids, id, self.grains(segment))?)
    }

    /// Turns an answer into `New` if it points into known damage, or is a reservation that this disk cannot wait for.
    pub(super) fn believed(&self, answer: LookupResult) -> LookupResult {
        match answer {
            LookupResult::Known(at) if self.damage.harms(at) => LookupResult::New,
            LookupResult::Reserved if !self.defers => LookupResult::New,
            answer => answer,
        }
    }

    /// Reuses the locations of chunks that the parent has at the same offset.
    async fn inherit(&self, leaf: &Leaf, runs: &mut [Run]) {
        let harmed = self.damage.harmed(&leaf.hints(), &self.reader).await;
        let mut parents = EntriesByPlace::new(leaf);
        let mut end = 0;
        for run in runs {
            let start = end;
            end += run.grains();
            let Run::New { grains, id, .. } = run else { continue };
            let (grains, id) = (*grains, *id);
            if let Some(theirs) = parents.at(start).and_then(Entry::whole_chunk)
                && (theirs.grains, theirs.id) == (grains, id)
                && !harmed.contains(&theirs.hint)
            {
                *run = Run::Stored {
                    grains,
                    id,
                    at: theirs.hint,
                };
            }
        }
    }
}

/// The entries of a leaf by the grain where each begins.
struct EntriesByPlace<'a> {
    rest: std::slice::Iter<'a, Entry>,
    /// The grain at which `rest` begins.
    start: u32,
}

impl<'a> EntriesByPlace<'a> {
    fn new(leaf: &'a Leaf) -> Self {
        Self {
            rest: leaf.entries.iter(),
            start: 0,
        }
    }

    /// The entry that begins at `grain`. Calls must come in ascending order.
    fn at(&mut self, grain: u32) -> Option<&'a Entry> {
        while self.start < grain {
            self.start += self.rest.next()?.grains();
        }
        self.rest.as_slice().first().filter(|_| self.start == grain)
    }
}

fn counted(answers: &[LookupResult], asked: usize) -> Lookups {
    let mut said = Lookups {
        unanswered: (asked - answers.len().min(asked)) as u64,
        ..Lookups::default()
    };
    for answer in answers {
        match answer {
            LookupResult::Known(_) => said.known += 1,
            LookupResult::New => said.new += 1,
            LookupResult::Reserved => said.reserved += 1,
        }
    }
    said
}

/// Whether the recipe nodes above a segment can be read.
///
/// The lookup has a task of its own. It holds a lock of the reader's cache, and the caller's stream may pause while its consumer reads there.
async fn is_path_readable(tree: Arc<Tree>, segment: u64) -> bool {
    let lookup = tokio::spawn(async move { tree.child(0, segment).await.is_ok() });
    finished(AbortOnDropHandle::new(lookup).await).unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt as _;
    use tresor_storage::chunk::IdKeys;
    use tresor_storage::keys::Keyring;
    use tresor_storage::recipe::{NOWHERE, NodeSource, Root};

    use super::*;

    /// Holds a lock during each fetch, as the reader's cache does. Its nodes are corrupt.
    #[derive(Default)]
    struct LockingSource(tokio::sync::Mutex<()>);

    #[async_trait::async_trait]
    impl NodeSource for LockingSource {
        async fn node(&self, _: ChunkId, _: Location) -> Result<Bytes, tresor_storage::Error> {
            let _fetching = self.0.lock().await;
            tokio::task::yield_now().await;
            Ok(Bytes::new())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_lookup_that_nobody_polls_blocks_no_other_read_of_the_recipe() {
        let id = ChunkId([1; 32]);
        let child = Some(Child {
            id,
            hint: NOWHERE,
            print: None,
        });
        let root = Root {
            id,
            size: 2 * SEGMENT,
            depth: 1,
            child,
        };
        let keys = IdKeys::new(&Keyring::generate());
        let tree = Arc::new(Tree::new(root, keys, Arc::new(LockingSource::default())));
        let mut paused = Box::pin(is_path_readable(Arc::clone(&tree), 0));
        assert!(paused.as_mut().now_or_never().is_none());

        let other = tokio::time::timeout(Duration::from_secs(60), tree.child(0, 1)).await;
        assert!(other.is_ok(), "the paused lookup still holds the lock");
        assert!(!paused.await);
    }

    #[test]
    fn the_entries_of_a_leaf_are_found_by_the_grain_where_they_begin() {
        let leaf = Leaf {
            entries: [3, 2, 4].map(|grains| Entry::Hole { grains }).to_vec(),
        };
        let mut entries = EntriesByPlace::new(&leaf);
        assert_eq!(entries.at(0), Some(&leaf.entries[0]));
        assert_eq!(entries.at(4), None, "the second begins before it");
        assert_eq!(entries.at(5), Some(&leaf.entries[2]));
        assert_eq!(entries.at(9), None, "the last ends there");
    }
}
