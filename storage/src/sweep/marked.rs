//! The marks of a garbage collection run, by pack. Marks that exceed the memory limit spill to disk as sorted runs.

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::ops::Range;
use std::path::{Path, PathBuf};

use futures::TryStreamExt;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::PointId;

use super::spill::{Section, Spill};
use super::step_result::{KEPT_MAX, PAPER_TARGET, PackNeeds, StepResult, decode_needs, encode_needs, read_papers};
use crate::error::{ErrorContext, FormatError, Result};
use crate::ids::{ListId, Location, PackId};
use crate::index::runs::{take_u32, take_u64};
use crate::tasks::finished;
use crate::vault::{Vault, VaultError};

/// The layer of live points. Every other layer has the number of the log entry that forgot its points.
pub(super) const NEEDED: u64 = 0;

/// Memory per pack, frame and range of places, including map overhead. The smallest map of a pack's frames has room for eleven.
const PACK_BYTES: usize = 550;
const FRAME_BYTES: usize = 110;
const RANGE_BYTES: usize = 12;
/// Memory per location in the move order.
const PLACE_BYTES: usize = size_of::<Location>();
/// Maximum locations and points per step result.
const PLACES_MAX: usize = PAPER_TARGET / PLACE_BYTES;
const POINTS_MAX: usize = PAPER_TARGET / size_of::<PointId>();

/// A pack and a layer. Marks are sorted by this key.
type Key = (PackId, u64);

/// The marks that are in memory.
#[derive(Debug, Default)]
struct Heap {
    packs: BTreeMap<Key, PackNeeds>,
    bytes: usize,
}

impl Heap {
    fn pack(&mut self, key: Key) -> &mut PackNeeds {
        self.packs.entry(key).or_insert_with(|| {
            self.bytes += PACK_BYTES;
            PackNeeds::new(key.0)
        })
    }

    fn add(&mut self, key: Key, at: Location, is_recipe: bool, length: u32) -> Result<bool, FormatError> {
        let needs = self.pack(key);
        let before = frame_bytes(needs, at.frame_offset);
        let is_new = needs.add(at, is_recipe, length);
        let after = frame_bytes(needs, at.frame_offset);
        self.bytes = self.bytes + after - before;
        is_new
    }

    fn merge(&mut self, layer: u64, other: PackNeeds) -> Result<(), FormatError> {
        let needs = self.pack((other.pack, layer));
        let all = |needs: &PackNeeds| {
            needs
                .frames
                .keys()
                .map(|frame| frame_bytes(needs, *frame))
                .sum::<usize>()
        };
        let before = all(needs);
        let merged = needs.merge(other);
        let after = all(needs);
        self.bytes = self.bytes + after - before;
        merged
    }

    fn has(&self, layer: u64, at: Location) -> bool {
        self.packs.get(&(at.pack, layer)).is_some_and(|needs| needs.has(at))
    }
}

/// The memory of a pack's marks. Their encoding is smaller.
pub(super) fn needs_bytes(needs: &PackNeeds) -> usize {
    let frames = needs.frames.keys().map(|frame| frame_bytes(needs, *frame));
    PACK_BYTES + frames.sum::<usize>()
}

fn frame_bytes(needs: &PackNeeds, frame: u32) -> usize {
    let frame = needs.frames.get(&frame);
    frame.map_or(0, |frame| FRAME_BYTES + frame.places.ranges().count() * RANGE_BYTES)
}

/// The result of marking: live pieces, move order, followed `moved/` objects and walked points.
#[derive(Debug, Default)]
pub struct MarkSet {
    folder: PathBuf,
    memory: usize,
    /// ◆ A leaf or node in here counts as visited, with everything below it. So these marks spill later than those of chunks.
    recipes: Heap,
    chunks: Heap,
    order: Vec<Location>,
    followed: BTreeSet<PackId>,
    points: BTreeSet<PointId>,
    spill: Option<Spill>,
    /// Sections of the spill file with marks, each sorted.
    runs: Vec<Range<u64>>,
    /// Sections of the spill file with the move order, in sequence.
    places: Vec<Range<u64>>,
}

impl MarkSet {
    /// Creates an empty set. Marks beyond `memory` bytes spill to a file in `folder`.
    pub(super) fn new(folder: &Path, memory: usize) -> Self {
        Self {
            folder: folder.to_owned(),
            memory,
            ..Self::default()
        }
    }

    /// Reads and merges the marks of several jobs of a run. Hints that disagree count as damage.
    pub async fn read(vault: &Vault, parts: &[ListId], spill: &Path, memory: usize) -> Result<Self> {
        let mut marked = Self::new(spill, memory);
        for part in parts {
            let mut papers = read_papers(vault, *part);
            while let Some(paper) = papers.try_next().await? {
                marked.join(*part, paper).await?;
            }
        }
        Ok(marked)
    }

    /// Merges one step result of the attempt `of`.
    pub(super) async fn join(&mut self, of: ListId, paper: StepResult) -> Result<()> {
        self.take(paper).doing(|| format!("join the marks of {of}"))?;
        self.make_room().await
    }

    pub(super) fn forget_order(&mut self) {
        (self.order, self.places) = (Vec::new(), Vec::new());
    }

    fn take(&mut self, paper: StepResult) -> Result<(), FormatError> {
        match paper {
            StepResult::Needs { forgotten, packs } => {
                for needs in packs {
                    self.chunks.merge(forgotten, needs)?;
                }
            }
            StepResult::Order(places) => self.order.extend(places),
            StepResult::Kept(packs) => self.followed.extend(packs),
            StepResult::Points(points) => self.points.extend(points),
            // These come from other steps of the run.
            StepResult::Packs(_) | StepResult::Moved(_) => {}
        }
        Ok(())
    }

    /// Marks a piece with its length in places. Returns whether it is new here.
    pub(super) fn add(&mut self, layer: u64, at: Location, is_recipe: bool, length: u32) -> Result<bool, FormatError> {
        let heap = match is_recipe {
            true => &mut self.recipes,
            false => &mut self.chunks,
        };
        heap.add((at.pack, layer), at, is_recipe, length)
    }

    /// Whether a leaf or node was visited. Spilled marks are not consulted.
    pub(super) fn has_met(&self, layer: u64, at: Location) -> bool {
        self.recipes.has(layer, at)
    }

    /// Whether a chunk is marked. Spilled marks are not consulted.
    pub(super) fn has_chunk(&self, layer: u64, at: Location) -> bool {
        self.chunks.has(layer, at)
    }

    /// Appends a piece to the move order.
    pub(super) fn add_to_order(&mut self, at: Location) {
        self.order.push(at);
    }

    /// Records that hints pass through the `moved/` objects of these packs.
    pub(super) fn add_followed(&mut self, packs: impl IntoIterator<Item = PackId>) {
        self.followed.extend(packs);
    }

    pub(super) fn add_point(&mut self, point: PointId) {
        self.points.insert(point);
    }

    /// Spills marks to disk if they exceed the memory limit. An error loses all marks.
    pub(super) async fn make_room(&mut self) -> Result<()> {
        let bytes = self.recipes.bytes + self.chunks.bytes + self.order.len() * PLACE_BYTES;
        if bytes <= self.memory {
            return Ok(());
        }
        let folder = self.folder.display().to_string();
        let mut full = std::mem::take(self);
        let written = tresor_runtime::spawn_blocking(move || full.write().map(|()| full)).await;
        let given_up = || VaultError::Temporary(folder, Kind::Retry, std::io::Error::other("it was given up"));
        *self = finished(written).ok_or_else(given_up)??;
        Ok(())
    }

    fn write(&mut self) -> Result<(), VaultError> {
        let mut spill = match self.spill.take() {
            Some(spill) => spill,
            None => Spill::create(&self.folder)?,
        };
        let mut heaps = vec![std::mem::take(&mut self.chunks)];
        if self.recipes.bytes > self.memory / 2 {
            heaps.push(std::mem::take(&mut self.recipes));
        }
        for heap in heaps.into_iter().filter(|heap| !heap.packs.is_empty()) {
            self.runs.push(spill.append(heap.packs.iter().map(encode_row))?);
        }
        if !self.order.is_empty() {
            let order = std::mem::take(&mut self.order);
            self.places
                .push(spill.append([StepResult::Order(order).encode()].into_iter())?);
        }
        self.spill = Some(spill);
        Ok(())
    }

    fn spill(&self) -> &Spill {
        self.spill.as_ref().expect("whoever has a section has its file")
    }

    /// The marks, sorted by pack and then by layer. May read the spill file.
    /// Layer 0 is for live points. Every other layer has the number of the log entry that forgot its points.
    pub fn needs(&self) -> impl Iterator<Item = Result<(u64, PackNeeds)>> {
        let heaps = [&self.recipes, &self.chunks].map(|heap| Source::Memory(heap.packs.iter()));
        let runs = self.runs.iter().map(|run| Source::Run(self.spill().read(run.clone())));
        Needs {
            sources: heaps.into_iter().chain(runs).collect(),
            next: BTreeMap::new(),
            has_begun: false,
        }
    }

    /// The pieces to move, in the order in which restores of the newest points read them. A piece may come twice. May read the spill file.
    pub fn order(&self) -> impl Iterator<Item = Result<Location>> {
        let written = self.places.iter().flat_map(|section| match self.read_places(section) {
            Ok(places) => places.into_iter().map(Ok).collect::<Vec<_>>(),
            Err(error) => vec![Err(error)],
        });
        written.chain(self.order.iter().copied().map(Ok))
    }

    fn read_places(&self, section: &Range<u64>) -> Result<Vec<Location>> {
        let length = (section.end - section.start) as usize;
        let bytes = self.spill().read(section.clone()).take(length)?;
        match StepResult::decode(&bytes.unwrap_or_default())? {
            StepResult::Order(places) => Ok(places),
            _ => Err(FormatError::Malformed(WHAT, "there are no places").into()),
        }
    }

    /// Packs whose `moved/` objects must be kept, because hints pass through them.
    pub fn followed(&self) -> &BTreeSet<PackId> {
        &self.followed
    }

    /// Points that were walked.
    pub fn points(&self) -> &BTreeSet<PointId> {
        &self.points
    }

    /// All marks as step results, for the run's other jobs. May read the spill file.
    pub fn papers(&self) -> impl Iterator<Item = Result<StepResult>> {
        let needs = NeedsPapers {
            needs: self.needs(),
            layers: BTreeMap::new(),
        };
        let order = chunked(self.order(), PLACES_MAX).map(|places| places.map(StepResult::Order));
        let followed = chunked(self.followed.iter().copied().map(Ok), KEPT_MAX);
        let followed = followed.map(|packs| packs.map(|packs| StepResult::Kept(packs.into_iter().collect())));
        let points = chunked(self.points.iter().copied().map(Ok), POINTS_MAX);
        let points = points.map(|points| points.map(|points| StepResult::Points(points.into_iter().collect())));
        needs.chain(order).chain(followed).chain(points)
    }
}

/// Groups items into batches of up to `max`. An error replaces its whole batch.
fn chunked<T>(mut items: impl Iterator<Item = Result<T>>, max: usize) -> impl Iterator<Item = Result<Vec<T>>> {
    std::iter::from_fn(move || {
        let chunk: Result<Vec<T>> = items.by_ref().take(max).collect();
        match chunk {
            Ok(chunk) if chunk.is_empty() => None,
            chunk => Some(chunk),
        }
    })
}

/// A row of a sorted run: layer u64 · length u32 · the marks of a pack, as in step results.
fn encode_row(((_, layer), needs): (&Key, &PackNeeds)) -> Vec<u8> {
    let mut bytes = layer.to_le_bytes().to_vec();
    bytes.extend_from_slice(&[0; 4]);
    encode_needs(needs, &mut bytes);
    let length = (bytes.len() - ROW) as u32;
    bytes[ROW - 4..ROW].copy_from_slice(&length.to_le_bytes());
    bytes
}

const ROW: usize = 12;

/// A sorted source of marks.
enum Source<'a> {
    Memory(btree_map::Iter<'a, Key, PackNeeds>),
    Run(Section<'a>),
}

impl Source<'_> {
    fn next(&mut self) -> Result<Option<(Key, PackNeeds)>> {
        let run = match self {
            Self::Memory(packs) => return Ok(packs.next().map(|(key, needs)| (*key, needs.clone()))),
            Self::Run(run) => run,
        };
        let Some(row) = run.take(ROW)? else { return Ok(None) };
        let mut row = row.as_slice();
        let (layer, length) = (take_u64(&mut row, WHAT)?, take_u32(&mut row, WHAT)?);
        let bytes = run.take(length as usize)?.unwrap_or_default();
        let needs = decode_needs(&mut bytes.as_slice())?;
        Ok(Some(((needs.pack, layer), needs)))
    }
}

const WHAT: &str = "marks on a disk";

/// A k-way merge of sorted sources.
struct Needs<'a> {
    sources: Vec<Source<'a>>,
    /// The next row of each source.
    next: BTreeMap<(Key, usize), PackNeeds>,
    has_begun: bool,
}

impl Needs<'_> {
    fn advance(&mut self, source: usize) -> Result<()> {
        if let Some((key, needs)) = self.sources[source].next()? {
            self.next.insert((key, source), needs);
        }
        Ok(())
    }

    fn join(&mut self) -> Result<Option<(u64, PackNeeds)>> {
        if !std::mem::replace(&mut self.has_begun, true) {
            for source in 0..self.sources.len() {
                self.advance(source)?;
            }
        }
        let Some(((key, source), mut needs)) = self.next.pop_first() else {
            return Ok(None);
        };
        self.advance(source)?;
        while let Some(other) = self.next.first_entry()
            && other.key().0 == key
        {
            let ((_, source), other) = other.remove_entry();
            needs.merge(other).doing(|| format!("join marks of pack {}", key.0))?;
            self.advance(source)?;
        }
        Ok(Some((key.1, needs)))
    }
}

impl Iterator for Needs<'_> {
    type Item = Result<(u64, PackNeeds)>;

    fn next(&mut self) -> Option<Self::Item> {
        self.join().transpose()
    }
}

/// Groups marks into step results, each of one layer.
struct NeedsPapers<I> {
    needs: I,
    /// The buffered marks of each layer, with their size in bytes.
    layers: BTreeMap<u64, (Vec<PackNeeds>, usize)>,
}

impl<I: Iterator<Item = Result<(u64, PackNeeds)>>> Iterator for NeedsPapers<I> {
    type Item = Result<StepResult>;

    fn next(&mut self) -> Option<Self::Item> {
        for needs in self.needs.by_ref() {
            let (forgotten, needs) = match needs {
                Ok(needs) => needs,
                Err(error) => return Some(Err(error)),
            };
            let (packs, bytes) = self.layers.entry(forgotten).or_default();
            *bytes += needs_bytes(&needs);
            packs.push(needs);
            if *bytes >= PAPER_TARGET {
                let packs = std::mem::take(packs);
                self.layers.remove(&forgotten);
                return Some(Ok(StepResult::Needs { forgotten, packs }));
            }
        }
        let (forgotten, (packs, _)) = self.layers.pop_first()?;
        Some(Ok(StepResult::Needs { forgotten, packs }))
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::*;
    use tresor_vocabulary::ids::{SessionId, VaultId};

    use super::*;
    use crate::backend::Memory;
    use crate::chunk::Profile;
    use crate::ids::{ClusterId, PartId, Writer};
    use crate::keys::Keyring;
    use crate::sweep::StepResultWriter;

    fn at(seq: u32, frame: u32, place: u32) -> Location {
        Location {
            pack: PackId::new(Writer::new(ClusterId(7), SessionId(50), PartId(1)), seq),
            frame_offset: 96 + frame * 100,
            frame_length: 100,
            place,
        }
    }

    /// One mark: layer, pack, frame, place. Frames with even numbers hold leaves and nodes.
    type Mark = (u64, u32, u32, u32);

    async fn marked(marks: &[Mark], folder: &Path, memory: usize) -> MarkSet {
        let mut marked = MarkSet::new(folder, memory);
        for (layer, seq, frame, place) in marks {
            let at = at(*seq, *frame, *place);
            marked.add(*layer, at, frame % 2 == 0, 1).unwrap();
            marked.add_to_order(at);
            marked.make_room().await.unwrap();
        }
        marked.add_followed([at(3, 0, 0).pack]);
        marked.add_point(PointId([5; 16]));
        marked
    }

    fn all(marked: &MarkSet) -> Vec<(u64, PackNeeds)> {
        marked.needs().collect::<Result<_>>().unwrap()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(40))]
        #[test]
        fn the_same_is_told_from_memory_from_a_disk_and_from_papers(
            marks in proptest::collection::vec((0..3u64, 0..5u32, 0..4u32, 0..40u32), 0..120),
            cut in any::<prop::sample::Index>(),
        ) {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            runtime.block_on(async {
                let folder = tempfile::tempdir().unwrap();
                let in_memory = marked(&marks, folder.path(), usize::MAX).await;
                let mut expected: BTreeMap<Key, PackNeeds> = BTreeMap::new();
                for (layer, seq, frame, place) in &marks {
                    let at = at(*seq, *frame, *place);
                    let needs = expected.entry((at.pack, *layer)).or_insert_with(|| PackNeeds::new(at.pack));
                    needs.add(at, frame % 2 == 0, 1).unwrap();
                }
                let expected: Vec<_> = expected.into_iter().map(|((_, layer), needs)| (layer, needs)).collect();
                assert_eq!(all(&in_memory), expected);

                let on_disk = marked(&marks, folder.path(), 1000).await;
                assert!(on_disk.spill.is_some() || marks.len() < 25);
                assert_eq!(all(&on_disk), expected);
                let order: Vec<Location> = on_disk.order().collect::<Result<_>>().unwrap();
                let places: Vec<_> = marks.iter().map(|(_, seq, frame, place)| at(*seq, *frame, *place)).collect();
                assert_eq!(order, places);

                let store = Arc::new(Memory::new());
                let vault = Vault::new(VaultId([1; 16]), Profile::default(), store, Keyring::generate());
                let (first, second) = marks.split_at(if marks.is_empty() { 0 } else { cut.index(marks.len()) });
                let mut parts = Vec::new();
                for (session, marks) in (101..).zip([first, second]) {
                    let of = ListId { cluster: ClusterId(7), begin: 100, session: SessionId(session) };
                    let part = marked(marks, folder.path(), 1000).await;
                    let mut writer = StepResultWriter::new(&vault, of);
                    for paper in part.papers() {
                        writer.put(&paper.unwrap()).await.unwrap();
                    }
                    writer.finish().await.unwrap();
                    parts.push(of);
                }
                for memory in [1000, usize::MAX] {
                    let joined = MarkSet::read(&vault, &parts, folder.path(), memory).await.unwrap();
                    assert_eq!(all(&joined), expected);
                    assert_eq!(joined.order().collect::<Result<Vec<_>>>().unwrap(), places);
                    assert_eq!(joined.followed(), in_memory.followed());
                    assert_eq!(joined.points(), in_memory.points());
                }
            });
        }
    }

    #[tokio::test]
    async fn leaves_are_remembered_longer_than_chunks() {
        let folder = tempfile::tempdir().unwrap();
        let mut marked = MarkSet::new(folder.path(), 4000);
        assert!(marked.add(NEEDED, at(0, 0, 0), true, 1).unwrap());
        for frame in 0..100 {
            marked.add(NEEDED, at(1, frame, 0), false, 4).unwrap();
            marked.make_room().await.unwrap();
        }
        assert!(marked.runs.len() > 1);
        assert!(marked.has_met(NEEDED, at(0, 0, 0)) && !marked.add(NEEDED, at(0, 0, 0), true, 9).unwrap());
        assert_eq!(all(&marked).len(), 2);
    }

    #[tokio::test]
    async fn hints_that_disagree_are_damage() {
        let folder = tempfile::tempdir().unwrap();
        let mut marked = MarkSet::new(folder.path(), 0);
        let shorter = Location {
            frame_length: 99,
            ..at(0, 0, 0)
        };
        for at in [at(0, 0, 0), shorter] {
            marked.add(NEEDED, at, false, 1).unwrap();
            marked.make_room().await.unwrap();
        }
        assert!(marked.needs().any(|needs| needs.is_err()));
    }
}
