//! The mark phase: walks the recipes of points, and marks their live data. It reads no chunks, except for the copies of damaged ones.
//!
//! The marks are also the walk's visited set: a marked leaf or node was read, and everything below it was marked. So shared subtrees are read once.
//! A walk reads many leaves concurrently, even across disks and points, to hide the latency of object stores.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;

use futures::{StreamExt, stream};
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::PointId;
use tresor_vocabulary::rule::{Rule, holds};

use super::RelocationResolver;
use super::forgotten::ForgottenChunks;
use super::marked::{MarkSet, NEEDED};
use crate::backend::uncached;
use crate::bounds::{CHUNK_GRAINS_MAX, GRAIN, INDEX_BATCH};
use crate::error::{Error, ErrorContext, FormatError, Result};
use crate::ids::{ChunkId, Location, PackId};
use crate::index::ChunkIndex;
use crate::manifest::{Attachment, Manifest};
use crate::recipe::{Child, Leaf, Node, Part, Root};
use crate::seal::FrameKind;
use crate::vault::{Vault, VaultReader};

/// Leaves that are read together: 2 GiB of disk, whose chunks take 26 MB at most.
const LEAVES: usize = 512;
/// Nodes that are read together. Their children take 1 MB.
const NODES: usize = 32;
/// Frames that are read at the same time.
const READS: usize = 32;

/// Memory limits and callbacks for marking.
#[derive(Clone)]
pub struct MarkOptions {
    /// The directory for marks that do not fit into memory.
    pub spill: PathBuf,
    /// Maximum bytes of marks in memory.
    pub memory: usize,
    /// Whether this run may move the live data of a pack.
    pub moving: Arc<dyn Fn(PackId) -> bool + Send + Sync>,
    /// Whether a piece is unreliable: it is in known damage, or in a pack that the previous list calls gone.
    pub damaged: Arc<dyn Fn(&Location) -> bool + Send + Sync>,
}

/// Marks the live data of points.
pub struct Marker {
    index: Arc<dyn ChunkIndex>,
    moves: Arc<RelocationResolver>,
    options: MarkOptions,
    reader: VaultReader,
    marked: MarkSet,
    /// Set if the copies of forgotten chunks are searched.
    forgotten: Option<ForgottenChunks>,
    /// A walk began and did not finish, so the marks are incomplete.
    is_torn: bool,
    /// The frame that was last read for a copy. Consecutive chunks mostly share it.
    intact_frame: Option<(PackId, u32)>,
    /// A live chunk is damaged, and has no intact copy.
    has_lost_chunk: bool,
}

/// A leaf or node that is to be read.
#[derive(Debug, Clone, Copy)]
struct Piece {
    /// The index of its disk in `Walk::disks`.
    disk: usize,
    /// 0: a leaf.
    level: u8,
    index: u64,
    id: ChunkId,
    at: Location,
}

/// A chunk that a leaf or a point names.
#[derive(Debug, Clone, Copy)]
struct Chunk {
    point: PointId,
    id: ChunkId,
    at: Location,
    grains: u32,
}

enum Content {
    Leaf(Leaf),
    Node(Node),
}

/// The disks to walk, each with its point.
struct Walk {
    layer: u64,
    disks: Vec<(PointId, Root)>,
}

impl Marker {
    /// Creates a marker without marks. `moves` must know all objects of `moved/` that existed after Begin.
    pub fn new(
        vault: Arc<Vault>,
        index: Arc<dyn ChunkIndex>,
        moves: Arc<RelocationResolver>,
        options: MarkOptions,
    ) -> Self {
        Self {
            index,
            moves,
            reader: VaultReader::new(vault, None),
            marked: MarkSet::new(&options.spill, options.memory),
            options,
            forgotten: None,
            is_torn: false,
            intact_frame: None,
            has_lost_chunk: false,
        }
    }

    /// Shares a reader's search for duplicates, which reads all index segments. The reader must have the same vault, and no index.
    pub(crate) fn share_search(&mut self, reader: &VaultReader) {
        self.reader = reader.another_with_room(0);
    }

    /// Whether a live point needs a damaged chunk that has no intact copy.
    pub(crate) fn has_lost_chunk(&self) -> bool {
        self.has_lost_chunk
    }

    /// Marks the live data of an item's points. Pass the newest point first.
    ///
    /// ◆ Fails if a leaf or node is unreadable, because that never means that nothing is needed. The error names the point and the object.
    pub async fn item(&mut self, points: &[Manifest]) -> Result<()> {
        let was_torn = std::mem::replace(&mut self.is_torn, true);
        // Walk the newest point alone, so that its pieces are recorded in disk order.
        let (newest, older) = points.split_at(points.len().min(1));
        self.walk(NEEDED, newest).await?;
        self.walk(NEEDED, older).await?;
        for point in points {
            self.marked.add_point(point.point);
        }
        self.is_torn = was_torn;
        Ok(())
    }

    /// Marks the data of a forgotten point, in the layer of the log `entry` that forgot it. Skips missing or damaged recipe nodes.
    /// Panics if `entry` is 0, which is the layer of live points.
    pub async fn forgotten(&mut self, entry: u64, point: &Manifest) -> Result<()> {
        assert_ne!(entry, NEEDED, "a forgotten point needs nothing");
        let was_torn = std::mem::replace(&mut self.is_torn, true);
        match self.walk(entry, std::slice::from_ref(point)).await {
            Err(error) if !error.is_lost() => return Err(error),
            _ => self.is_torn = was_torn,
        }
        Ok(())
    }

    /// Enables [`Self::copies_of_forgotten`], which then reads the index segments of this vault. Call it before the first forgotten point.
    #[doc(hidden)]
    pub fn search_copies_in(&mut self, vault: Arc<Vault>) {
        self.forgotten = Some(ForgottenChunks::new(vault));
    }

    /// Marks the copies of forgotten chunks to which no hint leads. Call it after the last forgotten point.
    #[doc(hidden)]
    pub async fn copies_of_forgotten(&mut self) -> Result<()> {
        match &mut self.forgotten {
            Some(chunks) => chunks.mark_copies(&mut self.marked).await,
            None => Ok(()),
        }
    }

    /// Returns the marks.
    ///
    /// # Panics
    /// ◆ If an earlier call failed or was cancelled. The marks are then incomplete, and using them would delete live data.
    pub fn finish(self) -> MarkSet {
        assert!(!self.is_torn, "marks of a walk that did not end mean nothing");
        self.marked
    }

    async fn walk(&mut self, layer: u64, points: &[Manifest]) -> Result<()> {
        let disks = points.iter().flat_map(|point| {
            let disks = point.disks.iter();
            disks.map(move |disk| (point.point, disk.root))
        });
        let walk = Walk {
            layer,
            disks: disks.collect(),
        };
        for point in points {
            self.chunks(layer, &attachments(point)).await?;
        }
        let roots = walk.disks.iter().enumerate().filter_map(|(disk, (_, root))| {
            let child = root.child?;
            Some(Piece {
                disk,
                level: root.depth,
                index: 0,
                id: child.id,
                at: child.hint,
            })
        });
        // Walk depth-first in disk order, which keeps the queues short.
        let mut waiting: Vec<VecDeque<Piece>> = vec![roots.collect()];
        while let Some(pieces) = waiting.last_mut() {
            let pieces = next_pieces(pieces);
            if pieces.is_empty() {
                waiting.pop();
                continue;
            }
            let below = self.pieces(&walk, pieces).await?;
            waiting.push(below.into());
            if self.forgotten.as_ref().is_some_and(ForgottenChunks::is_full) {
                self.copies_of_forgotten().await?;
            }
            self.marked.make_room().await?;
        }
        Ok(())
    }

    /// Resolves hints to current locations. ◆ A moved piece is marked at its new location, even while the old pack still exists.
    /// A `moved/` object is kept only while marks pass through it, and the new pack only if it has marks.
    /// `name` describes the hint of that index for an error.
    async fn places(
        &mut self,
        layer: u64,
        hints: &[Location],
        name: impl Fn(usize) -> String + Send,
    ) -> Result<Vec<Location>> {
        if !holds(Rule::Follow) {
            return Ok(hints.to_vec());
        }
        match self.moves.fetch(hints).await {
            // The loop below meets the same error, and knows which point needs the redirect.
            Err(error) if error.is_lost() => {}
            fetched => fetched?,
        }
        let mut places = Vec::with_capacity(hints.len());
        for (number, hint) in hints.iter().enumerate() {
            let (at, passed) = self.moves.follow(*hint).await.doing(|| name(number))?;
            if layer == NEEDED {
                self.marked.add_followed(passed);
            }
            places.push(at);
        }
        Ok(places)
    }

    /// Marks unvisited leaves and nodes, and the chunks of those leaves. Returns the children of the nodes.
    async fn pieces(&mut self, walk: &Walk, pieces: Vec<Piece>) -> Result<Vec<Piece>> {
        let hints: Vec<Location> = pieces.iter().map(|piece| piece.at).collect();
        let places = self
            .places(walk.layer, &hints, |number| walk.name(&pieces[number]))
            .await?;
        let mut new = Vec::new();
        for (piece, at) in pieces.into_iter().zip(places) {
            let piece = Piece { at, ..piece };
            // A piece that live points need is not exclusive to forgotten points.
            let is_needed = walk.layer != NEEDED && self.marked.has_met(NEEDED, at);
            if !is_needed && self.mark(walk.layer, at, true, 1).doing(|| walk.name(&piece))? {
                new.push(piece);
            }
        }
        let (mut chunks, mut below) = (Vec::new(), Vec::new());
        for (piece, read) in new.iter().zip(self.read(walk, &new).await) {
            for (piece, length, content) in self.with_copy(walk, piece, read).await? {
                self.mark(walk.layer, piece.at, true, length)
                    .doing(|| walk.name(&piece))?;
                match content {
                    Content::Leaf(leaf) => chunks.extend(walk.chunks(&piece, &leaf)),
                    Content::Node(node) => below.extend(walk.children(&piece, &node)),
                }
            }
        }
        self.chunks(walk.layer, &chunks).await?;
        Ok(below)
    }

    /// Returns a leaf or node as read. If it is damaged or suspect, also returns another copy, whose hints may differ.
    async fn with_copy(
        &mut self,
        walk: &Walk,
        piece: &Piece,
        read: Result<(u32, Content)>,
    ) -> Result<Vec<(Piece, u32, Content)>> {
        let is_damaged = (self.options.damaged)(&piece.at);
        let (mut found, error) = match read {
            Ok((length, content)) => (vec![(*piece, length, content)], None),
            Err(error) if error.is_lost() => (Vec::new(), Some(error)),
            Err(error) => return Err(error),
        };
        if error.is_none() && !is_damaged {
            return Ok(found);
        }
        if let Some(at) = self.copies(&[(piece.id, piece.at)]).await?[0] {
            let copy = Piece { at, ..*piece };
            match self.read_piece(walk, &copy).await {
                Ok((length, content)) => found.push((copy, length, content)),
                Err(error) if error.is_lost() => {}
                Err(error) => return Err(error),
            }
        }
        match error {
            Some(error) if found.is_empty() && walk.layer == NEEDED => Err(error),
            _ => Ok(found),
        }
    }

    async fn chunks(&mut self, layer: u64, chunks: &[Chunk]) -> Result<()> {
        let hints: Vec<Location> = chunks.iter().map(|chunk| chunk.at).collect();
        let places = self.places(layer, &hints, |number| chunks[number].name()).await?;
        let mut damaged = Vec::new();
        for (chunk, at) in chunks.iter().zip(places) {
            let is_new = self.mark(layer, at, false, chunk.grains).doing(|| chunk.name())?;
            if is_new && layer == NEEDED && (self.options.damaged)(&at) {
                damaged.push((chunk, (chunk.id, at)));
            }
            if is_new
                && layer != NEEDED
                && !self.marked.has_chunk(NEEDED, at)
                && let Some(forgotten) = &mut self.forgotten
            {
                forgotten.add(layer, chunk.id);
            }
        }
        let lost: Vec<(ChunkId, Location)> = damaged.iter().map(|(_, lost)| *lost).collect();
        for ((chunk, _), copy) in damaged.into_iter().zip(self.copies(&lost).await?) {
            self.has_lost_chunk |= copy.is_none();
            if let Some(at) = copy {
                self.mark(layer, at, false, chunk.grains).doing(|| chunk.name())?;
            }
        }
        Ok(())
    }

    /// Marks a piece. Returns whether it is new.
    fn mark(&mut self, layer: u64, at: Location, is_recipe: bool, length: u32) -> Result<bool, FormatError> {
        let is_new = self.marked.add(layer, at, is_recipe, length)?;
        if is_new && layer == NEEDED && (self.options.moving)(at.pack) {
            self.marked.add_to_order(at);
        }
        Ok(is_new)
    }

    /// Finds other copies of damaged pieces.
    ///
    /// ◆ Points may need such a copy, though no hint refers to it. Without a mark it would be deleted, and it may be the only good one.
    async fn copies(&mut self, damaged: &[(ChunkId, Location)]) -> Result<Vec<Option<Location>>> {
        let mut copies = Vec::with_capacity(damaged.len());
        for batch in damaged.chunks(INDEX_BATCH) {
            let ids: Vec<ChunkId> = batch.iter().map(|(id, _)| *id).collect();
            let found = match holds(Rule::Damage) {
                true => self.index.locate(&ids).await?,
                false => vec![None; ids.len()],
            };
            for ((id, lost), found) in batch.iter().zip(found) {
                let mut copy = match found {
                    Some(found) => self.usable(*lost, found).await?,
                    None => None,
                };
                // ◆ Readers also find the copies that the index does not know.
                if copy.is_none() && holds(Rule::Damage) && holds(Rule::Follow) {
                    for duplicate in self.reader.duplicates(*id).await? {
                        if copy.is_none() && duplicate != *lost {
                            copy = self.usable(*lost, duplicate).await?;
                        }
                    }
                }
                copies.push(copy);
            }
        }
        Ok(copies)
    }

    /// The current location of a copy that the index found, unless that copy is also damaged or gone.
    async fn usable(&mut self, lost: Location, found: Location) -> Result<Option<Location>> {
        let at = match self
            .places(NEEDED, &[found], |_| String::from("find a duplicate"))
            .await
        {
            // No reader gets past a damaged redirect either.
            Err(error) if error.kind() == Kind::Corrupt => return Ok(None),
            places => places?[0],
        };
        if at == lost || (self.options.damaged)(&at) {
            return Ok(None);
        }
        // ◆ The other copies get no mark, so this one must be read. The index may also know packs that were deleted.
        let frame = (at.pack, at.frame_offset);
        if self.intact_frame != Some(frame) {
            match Box::pin(uncached(self.reader.check_frame(at))).await {
                Ok(()) => self.intact_frame = Some(frame),
                Err(error) if error.is_lost() => return Ok(None),
                Err(error) => return Err(error),
            }
        }
        Ok(Some(at))
    }

    /// Reads leaves and nodes, each frame once. Returns the results in the order of `pieces`.
    async fn read(&self, walk: &Walk, pieces: &[Piece]) -> Vec<Result<(u32, Content)>> {
        let mut frames: BTreeMap<(PackId, u32), Vec<usize>> = BTreeMap::new();
        for (number, piece) in pieces.iter().enumerate() {
            let frame = (piece.at.pack, piece.at.frame_offset);
            frames.entry(frame).or_default().push(number);
        }
        let reads: Vec<_> = frames
            .into_values()
            .map(|numbers| self.read_frame(walk, pieces, numbers))
            .collect();
        let mut reads = stream::iter(reads).buffer_unordered(READS);
        let mut all: Vec<_> = pieces.iter().map(|_| None).collect();
        while let Some(read) = reads.next().await {
            for (number, content) in read {
                all[number] = Some(content);
            }
        }
        let read = all
            .into_iter()
            .map(|content| content.expect("every piece is in one of the frames"));
        read.collect()
    }

    /// Reads the pieces that share one frame. The reader caches the frame between them.
    async fn read_frame(
        &self,
        walk: &Walk,
        pieces: &[Piece],
        numbers: Vec<usize>,
    ) -> Vec<(usize, Result<(u32, Content)>)> {
        let mut read = Vec::with_capacity(numbers.len());
        for number in numbers {
            read.push((number, self.read_piece(walk, &pieces[number]).await));
        }
        read
    }

    /// Reads a leaf or node with its length.
    async fn read_piece(&self, walk: &Walk, piece: &Piece) -> Result<(u32, Content)> {
        let read = async {
            let frame = self.reader.frame(FrameKind::Recipe, piece.at).await?;
            let bytes = frame.at(piece.at.place)?;
            let (_, root) = &walk.disks[piece.disk];
            let keys = &self.reader.vault().ids;
            let content = match piece.level {
                0 => Content::Leaf(Leaf::decode(&bytes, keys, piece.id, root.grains(piece.index))?),
                level => {
                    let children = root.children(level, piece.index);
                    let count = (children.end - children.start) as usize;
                    Content::Node(Node::decode(&bytes, keys, piece.id, level, count)?)
                }
            };
            Ok::<_, Error>((bytes.len() as u32, content))
        };
        read.await.doing(|| walk.name(piece))
    }
}

impl Walk {
    /// Describes the read for an error message.
    fn name(&self, piece: &Piece) -> String {
        let what = match piece.level {
            0 => "leaf",
            _ => "node",
        };
        let (point, _) = &self.disks[piece.disk];
        format!("read recipe {what} {}, which point {point} needs", piece.id)
    }

    fn chunks(&self, piece: &Piece, leaf: &Leaf) -> Vec<Chunk> {
        let (point, _) = self.disks[piece.disk];
        // ◆ A part needs its whole chunk, because the id covers all of it.
        let chunk = |part: Part| Chunk {
            point,
            id: part.id,
            at: part.hint,
            grains: part.of.into(),
        };
        leaf.chunks().map(chunk).collect()
    }

    fn children(&self, piece: &Piece, node: &Node) -> Vec<Piece> {
        let (_, root) = &self.disks[piece.disk];
        let children = root.children(piece.level, piece.index).zip(&node.children);
        let child = |(index, child): (u64, &Option<Child>)| {
            child.as_ref().map(|child| Piece {
                disk: piece.disk,
                level: piece.level - 1,
                index,
                id: child.id,
                at: child.hint,
            })
        };
        children.filter_map(child).collect()
    }
}

impl Chunk {
    /// Describes the marking for an error message.
    fn name(&self) -> String {
        format!("mark chunk {}, which point {} needs", self.id, self.point)
    }
}

/// The chunks of a point's attachments.
fn attachments(point: &Manifest) -> Vec<Chunk> {
    let chunk = |part: &Attachment| {
        let grains = part.size.div_ceil(u64::from(GRAIN));
        Chunk {
            point: point.point,
            id: part.id,
            at: part.hint,
            grains: grains.clamp(1, u64::from(CHUNK_GRAINS_MAX)) as u32,
        }
    };
    point.attachments.iter().map(chunk).collect()
}

/// Takes the next batch of pieces to read.
fn next_pieces(waiting: &mut VecDeque<Piece>) -> Vec<Piece> {
    let (mut next, mut share) = (Vec::new(), 0);
    while let Some(piece) = waiting.front()
        && share < LEAVES
    {
        share += match piece.level {
            0 => 1,
            _ => LEAVES / NODES,
        };
        next.extend(waiting.pop_front());
    }
    next
}

#[cfg(test)]
mod tests;
