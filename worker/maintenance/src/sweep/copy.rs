//! Step 3: moves live pieces out of condemned packs. Several jobs may split the work by pack. Each repeats batches until its share is done.
//!
//! Pieces are copied in the order in which restores of the newest points read them, so that those restores read sequentially.
//!
//! Chunks that also fill a frame of a good pack, and read correctly there, are not copied; that location is recorded instead.
//! If a piece cannot be read, its pack stays.
//! ◆ Leaves and nodes are copied as they are: another copy of a leaf has other hints, which the marks did not see.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use tresor_storage::bounds::{FRAME_CHUNKS_PLAIN_MAX, FRAME_PLAIN_TARGET, GRAIN};
use tresor_storage::ids::{ChunkId, Location, PackId};
use tresor_storage::index::LookupResult;
use tresor_storage::pack::PACK_ROOM;
use tresor_storage::recipe::NodeSink as _;
use tresor_storage::seal::FrameKind;
use tresor_storage::sweep::{MarkSet, Moved, StepResult, StepResultWriter, plan_moves};
use tresor_storage::vault::{PackWriter, VaultReader, check_chunk};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::rule::{Rule, holds};
use tresor_worker_lease::port::sweep::{SweepJobResult, SweepWork};
use tresor_worker_pipeline::backup::{Coding, KnownDamage, Refill, Steering, writer_of};
use tresor_worker_pipeline::cores::Cores;
use tresor_worker_pipeline::error::WorkerError;

use super::live_pieces::{NeedsOfPacks, Piece, PiecesToMove, next_batch};
use super::{PreviousList, SweepEngine, in_place, mark, names};

/// In a replicated vault, the log records the packs on which a job relies. After this many, the job copies chunks without looking them up.
const RELIED_MAX: usize = 8192;
/// Read-ahead in bytes. Each frame is read once for all of its pieces in this window.
const WINDOW: usize = 16 << 20;
/// Concurrent frame reads.
const READS: usize = 8;
/// Memory budget: two packs, the read-ahead, and frames in flight, each in encrypted, compressed and plain form.
const _: () = assert!(2 * PACK_ROOM + WINDOW + READS * 3 * FRAME_CHUNKS_PLAIN_MAX <= 128 << 20);
/// Default zstd level: moved data stay for long, and nobody waits for the move.
const THOROUGH: i32 = 9;
/// Most cores that compress. Each needs 12 MB at that level.
const CORES_MAX: usize = 8;
/// Locations in one step result, 24 bytes each.
const PLACES_A_PAPER: usize = 1 << 17;

pub(super) async fn run(
    engine: &SweepEngine,
    work: &SweepWork,
    before: Option<&PreviousList>,
    steering: &Steering,
) -> Result<SweepJobResult, WorkerError> {
    let mut papers = StepResultWriter::new(&engine.vault, engine.attempt(work));
    let marked = mark::read_share(engine, work, before).await?;
    let mut moves = Moves::default();
    if let Some(marked) = marked.filter(|marked| marked.needs().next().is_some()) {
        let redirected = names::redirected(engine, work).await?;
        moves = Box::pin(pieces(
            engine,
            work,
            (before, &redirected),
            &marked,
            &mut papers,
            steering,
        ))
        .await?;
    }
    let counts = moves.counts;
    put(&mut papers, &moves.unwritten).await?;
    papers.finish().await?;
    Ok(SweepJobResult {
        counts,
        ..SweepJobResult::default()
    })
}

/// Writes the new locations of moved pieces as step results.
pub(super) async fn put(papers: &mut StepResultWriter<'_>, moved: &[Moved]) -> Result<(), WorkerError> {
    let (mut some, mut places) = (Vec::new(), 0);
    for one in moved {
        // A pack's name takes space even if the pack has no pieces.
        places += one.places().len() + 2;
        some.push(one.clone());
        if places >= PLACES_A_PAPER {
            papers.put(&StepResult::Moved(std::mem::take(&mut some))).await?;
            places = 0;
        }
    }
    if !some.is_empty() {
        papers.put(&StepResult::Moved(some)).await?;
    }
    Ok(())
}

/// What a job has moved.
#[derive(Debug, Default)]
pub(super) struct Moves {
    /// Packs that have no live piece left.
    pub(super) packs: BTreeSet<PackId>,
    /// The new locations of the last batch. The caller must add them to the step results.
    pub(super) unwritten: Vec<Moved>,
    pub(super) counts: Counts,
}

/// Moves the live pieces of the marked packs that are deletable.
///
/// ◆ `papers` get new locations before their packs are durable. So the caller must finish them only after this has succeeded.
///
/// `moved` are packs that already have an object in `moved/`. That object is immutable, so the pack stays if points need other pieces of it.
pub(super) async fn pieces(
    engine: &SweepEngine,
    work: &SweepWork,
    (before, moved): (Option<&PreviousList>, &BTreeSet<PackId>),
    marked: &MarkSet,
    papers: &mut StepResultWriter<'_>,
    steering: &Steering,
) -> Result<Moves, WorkerError> {
    let mut moves = Moves::default();
    let Some(before) = before.filter(|_| !work.dry && !work.urgent) else {
        return Ok(moves);
    };
    let locked = super::locked::packs(engine, work).await?;
    let stays = |pack: &PackId| moved.contains(pack) || locked.contains(pack);
    let movable = marked
        .needs()
        .filter(|needs| !needs.as_ref().is_ok_and(|(_, needs)| stays(&needs.pack)));
    // The previous list has condemned no more than the budget, so the jobs need not divide it.
    let (id, open) = (engine.attempt(work), &work.open);
    let chosen = in_place(|| {
        plan_moves(
            id,
            &before.list,
            before.counted,
            open,
            work.ripe,
            movable,
            work.moves_max,
        )
    })?;
    if chosen.is_empty() {
        return Ok(moves);
    }
    let mut rest = chosen_needs(marked, &chosen);
    let mut mover = Mover::new(engine, steering).await?;
    loop {
        let wanted = next_batch(engine, &mut *rest).await?;
        if wanted.is_empty() {
            break;
        }
        put(papers, &std::mem::take(&mut moves.unwritten)).await?;
        let order = in_place(|| in_order(&wanted, marked))?;
        moves.unwritten = mover.batch(&order).await?;
        moves.packs.extend(moves.unwritten.iter().map(|moved| moved.pack));
    }
    moves.counts = mover.finish().await?;
    Ok(moves)
}

/// What live points need of the chosen packs.
fn chosen_needs<'a>(marked: &'a MarkSet, chosen: &'a BTreeSet<PackId>) -> Box<NeedsOfPacks<'a>> {
    Box::new(marked.needs().filter_map(|needs| match needs {
        Ok((forgotten, needs)) => (forgotten == 0 && chosen.contains(&needs.pack)).then_some(Ok(needs)),
        Err(error) => Some(Err(error)),
    }))
}

/// Orders pieces as restores of the newest points read them. All other pieces follow by location.
fn in_order(wanted: &PiecesToMove, marked: &MarkSet) -> Result<Vec<Piece>, tresor_storage::Error> {
    let mut order = Vec::with_capacity(wanted.len());
    let mut met = BTreeSet::new();
    for at in marked.order() {
        let at = at?;
        if let Some(piece) = wanted.get(&at)
            && met.insert(at)
        {
            order.push(*piece);
        }
    }
    order.extend(wanted.values().filter(|piece| !met.contains(&piece.at)));
    Ok(order)
}

/// How many of the next pieces fit into the read-ahead window; at least one.
fn read_ahead(pieces: &[Piece]) -> usize {
    let mut bytes = 0;
    let fits = |piece: &&Piece| {
        bytes += piece.length;
        bytes <= WINDOW
    };
    pieces.iter().take_while(fits).count().max(1)
}

/// Whether duplicates make up at least half of their frame, as far as its length and their places show.
///
/// A backup stores scattered chunks again on purpose. A redirect to their old frames would undo that.
fn fill_their_frame(duplicates: &[(Piece, Location)]) -> bool {
    let end = |(piece, at): &(Piece, Location)| {
        (at.place as usize * GRAIN as usize + piece.length).max(at.frame_length as usize)
    };
    let bytes: usize = duplicates.iter().map(|(piece, _)| piece.length).sum();
    duplicates.iter().all(|duplicate| 2 * bytes >= end(duplicate))
}

/// Piece contents by old location. None: unreadable.
type Read = BTreeMap<Location, Option<Bytes>>;

/// Copies pieces into new packs.
struct Mover<'a> {
    engine: &'a SweepEngine,
    steering: &'a Steering,
    reader: VaultReader,
    damage: KnownDamage,
    packs: PackWriter,
    /// The frame being filled. `chunks` has each chunk's old location and its position in this frame.
    frame: Refill,
    chunks: Vec<(Location, u32)>,
    /// Full frames being compressed, each with its `chunks`.
    coding: VecDeque<(Coding, Vec<(Location, u32)>)>,
    cores: Cores,
    /// Leaves and nodes for the next frame, and their old locations.
    nodes: Vec<(ChunkId, Vec<u8>)>,
    nodes_at: Vec<Location>,
    nodes_bytes: usize,
    /// The new locations, by old pack.
    moved: BTreeMap<PackId, Moved>,
    /// In a replicated vault, the packs in which the index has found chunks.
    relied: BTreeSet<PackId>,
    counts: Counts,
}

impl<'a> Mover<'a> {
    async fn new(engine: &'a SweepEngine, steering: &'a Steering) -> Result<Self, WorkerError> {
        let (vault, index) = (&engine.vault, &engine.index);
        let writer = writer_of(engine.session);
        Ok(Self {
            engine,
            steering,
            reader: VaultReader::new(Arc::clone(vault), Some(Arc::clone(index))),
            damage: KnownDamage::gather(index.as_ref(), &engine.damage).await,
            packs: PackWriter::new(Arc::clone(vault), Arc::clone(index), engine.session, writer).one_by_one(),
            frame: Refill::new(engine.effort.compression_level.unwrap_or(THOROUGH)),
            chunks: Vec::new(),
            coding: VecDeque::new(),
            cores: Cores::new(engine.effort.cores.min(CORES_MAX))?,
            nodes: Vec::new(),
            nodes_at: Vec::new(),
            nodes_bytes: 0,
            moved: BTreeMap::new(),
            relied: BTreeSet::new(),
            counts: Counts::default(),
        })
    }

    fn note(&mut self, old: Location, new: Location) {
        let moved = self.moved.entry(old.pack).or_insert_with(|| Moved::new(old.pack));
        moved.insert(old, new);
    }

    async fn take(&mut self, pieces: &[Piece]) -> Result<(), WorkerError> {
        let found = self.look_up(pieces).await;
        let rest: Vec<Piece> = pieces
            .iter()
            .filter(|piece| !found.contains_key(&piece.at))
            .copied()
            .collect();
        for (old, new) in found {
            self.note(old, new);
            self.counts.chunks_known += 1;
        }
        let mut read = self.read(&rest).await?;
        for piece in rest {
            match read.remove(&piece.at).flatten() {
                Some(data) if piece.is_recipe => self.add_node(&piece, &data).await?,
                Some(data) => self.add_chunk(&piece, &data).await?,
                // The piece's pack is kept.
                None => tracing::warn!(pack = %piece.at.pack, id = %piece.id, "cannot move a piece that points need"),
            }
        }
        Ok(())
    }

    /// Finds chunks that are also in good packs. Maps old locations to new ones.
    ///
    /// ◆ An index entry is no proof. A redirect to a corrupt duplicate could never be changed, so each duplicate is read first.
    async fn look_up(&mut self, pieces: &[Piece]) -> BTreeMap<Location, Location> {
        if self.relied.len() >= RELIED_MAX {
            return BTreeMap::new();
        }
        let chunks: Vec<&Piece> = pieces.iter().filter(|piece| !piece.is_recipe).collect();
        let ids: Vec<ChunkId> = chunks.iter().map(|piece| piece.id).collect();
        self.counts.lookups += ids.len() as u64;
        let answers = match self.engine.index.lookup(self.engine.session, &ids).await {
            Ok(answers) => answers,
            Err(error) => {
                tracing::warn!(%error, "the index does not answer; copying all chunks");
                Vec::new()
            }
        };
        let mut duplicates: BTreeMap<(PackId, u32), Vec<(Piece, Location)>> = BTreeMap::new();
        for (piece, answer) in chunks.into_iter().zip(answers) {
            if let LookupResult::Known(at) = answer
                && at.pack != piece.at.pack
                && !self.damage.harms(at)
            {
                duplicates
                    .entry((at.pack, at.frame_offset))
                    .or_default()
                    .push((*piece, at));
            }
        }
        let reads: Vec<_> = duplicates
            .into_values()
            .filter(|frame| fill_their_frame(frame))
            .map(|frame| self.intact_duplicates(frame))
            .collect();
        let found = Box::pin(stream::iter(reads).buffer_unordered(READS)).concat().await;
        if self.engine.vault.copies().is_some() {
            self.relied.extend(found.iter().map(|(_, new)| new.pack));
        }
        found.into_iter().collect()
    }

    /// Reads the duplicates in one frame, and returns their old and new locations. After any error, the originals are copied instead.
    async fn intact_duplicates(&self, frame: Vec<(Piece, Location)>) -> Vec<(Location, Location)> {
        let mut intact = Vec::with_capacity(frame.len());
        for (original, at) in frame {
            if holds(Rule::Duplicate)
                && let Err(error) = self.read_piece(&Piece { at, ..original }).await
            {
                tracing::warn!(
                    error = chain(&error),
                    "cannot read a duplicate chunk; copying the original"
                );
                break;
            }
            intact.push((original.at, at));
        }
        intact
    }

    /// Reads pieces, each frame once.
    async fn read(&self, pieces: &[Piece]) -> Result<Read, WorkerError> {
        let mut frames: BTreeMap<(PackId, u32), Vec<Piece>> = BTreeMap::new();
        for piece in pieces {
            let frame = (piece.at.pack, piece.at.frame_offset);
            frames.entry(frame).or_default().push(*piece);
        }
        let reads: Vec<_> = frames.into_values().map(|pieces| self.read_frame(pieces)).collect();
        let mut reads = Box::pin(stream::iter(reads).buffer_unordered(READS));
        let mut all = Read::new();
        while let Some(read) = reads.next().await {
            all.extend(read?);
        }
        Ok(all)
    }

    /// Reads pieces of one frame. Returns copies, so that the frame can be freed.
    async fn read_frame(&self, pieces: Vec<Piece>) -> Result<Vec<(Location, Option<Bytes>)>, WorkerError> {
        let mut read = Vec::with_capacity(pieces.len());
        for piece in pieces {
            let data = match self.read_piece(&piece).await {
                // Any other copy of the chunk will do.
                Err(error) if error.is_lost() && !piece.is_recipe => self.reader.chunk(piece.id, piece.at).await,
                read => read,
            };
            let data = match data {
                Ok(data) => Some(Bytes::copy_from_slice(&data)),
                Err(error) if error.is_lost() => None,
                Err(error) => return Err(error.into()),
            };
            read.push((piece.at, data));
        }
        Ok(read)
    }

    async fn read_piece(&self, piece: &Piece) -> Result<Bytes, tresor_storage::Error> {
        let kind = match piece.is_recipe {
            true => FrameKind::Recipe,
            false => FrameKind::Data,
        };
        let data = self.reader.frame(kind, piece.at).await?.at(piece.at.place)?;
        if !piece.is_recipe {
            check_chunk(&self.engine.vault, piece.id, &data)?;
        }
        Ok(data)
    }

    async fn add_chunk(&mut self, piece: &Piece, data: &[u8]) -> Result<(), WorkerError> {
        if !self.frame.fits(data.len()) {
            self.place_chunks().await?;
        }
        self.chunks.push((piece.at, self.frame.add(piece.id, data)));
        self.count(data.len());
        Ok(())
    }

    async fn add_node(&mut self, piece: &Piece, data: &[u8]) -> Result<(), WorkerError> {
        if self.nodes_bytes + data.len() > FRAME_PLAIN_TARGET {
            self.place_nodes().await?;
        }
        self.nodes.push((piece.id, data.to_vec()));
        self.nodes_at.push(piece.at);
        self.nodes_bytes += data.len();
        self.count(data.len());
        Ok(())
    }

    fn count(&mut self, bytes: usize) {
        self.counts.bytes_read += bytes as u64;
        self.steering.progress.add_read(bytes as u64);
    }

    async fn place_chunks(&mut self) -> Result<(), WorkerError> {
        if let Some(coding) = self.frame.code(&self.cores) {
            self.coding.push_back((coding, std::mem::take(&mut self.chunks)));
        }
        if self.coding.len() > self.cores.count() {
            self.place_first().await?;
        }
        Ok(())
    }

    /// Appends the oldest compressed frame to a pack. Returns whether there was one.
    async fn place_first(&mut self) -> Result<bool, WorkerError> {
        let Some((coding, chunks)) = self.coding.pop_front() else {
            return Ok(false);
        };
        let placed = coding.place(&mut self.packs).await?;
        // Discard the settled ids: nothing waits for them here, and they would accumulate.
        drop(self.packs.take_settled().await?);
        self.steering.progress.add_stored(u64::from(placed.length));
        for (old, place) in chunks {
            self.note(old, placed.at(place));
        }
        Ok(true)
    }

    async fn place_nodes(&mut self) -> Result<(), WorkerError> {
        if self.nodes.is_empty() {
            return Ok(());
        }
        self.nodes_bytes = 0;
        let (nodes, old) = (std::mem::take(&mut self.nodes), std::mem::take(&mut self.nodes_at));
        let new = self.packs.place_nodes(&nodes).await?;
        for (old, new) in old.into_iter().zip(new) {
            self.note(old, new);
        }
        Ok(())
    }

    /// Moves the pieces of one batch. ◆ Returns only packs in which every piece has a new location.
    async fn batch(&mut self, pieces: &[Piece]) -> Result<Vec<Moved>, WorkerError> {
        let mut rest = pieces;
        while !rest.is_empty() {
            let (next, later) = rest.split_at(read_ahead(rest));
            self.take(next).await?;
            rest = later;
        }
        self.place_chunks().await?;
        while self.place_first().await? {}
        self.place_nodes().await?;
        let mut moved = std::mem::take(&mut self.moved);
        for piece in pieces {
            if moved
                .get(&piece.at.pack)
                .is_some_and(|moved| moved.get(piece.at).is_none())
            {
                moved.remove(&piece.at.pack);
            }
        }
        Ok(moved.into_values().collect())
    }

    /// Makes the packs of all batches durable.
    async fn finish(self) -> Result<Counts, WorkerError> {
        let written = self.packs.finish().await?;
        Ok(Counts {
            bytes_stored: written.bytes,
            packs: written.packs,
            ..self.counts
        })
    }
}

#[cfg(test)]
mod tests {
    use tresor_storage::ids::{ClusterId, PartId, Writer};
    use tresor_vocabulary::ids::SessionId;

    use super::*;

    const PACK: PackId = PackId::new(Writer::new(ClusterId(7), SessionId(50), PartId(1)), 3);

    fn at(frame_length: u32, place: u32) -> Location {
        Location {
            pack: PACK,
            frame_offset: 96,
            frame_length,
            place,
        }
    }

    #[test]
    fn scattered_duplicates_replace_no_chunk() {
        let duplicates = |frame_length: u32, places: &[u32]| {
            let piece = |at| Piece {
                at,
                id: ChunkId([0; 32]),
                is_recipe: false,
                length: 32 << 10,
            };
            let places = places.iter().map(|place| at(frame_length, *place));
            fill_their_frame(&Vec::from_iter(places.map(|at| (piece(at), at))))
        };
        assert!(duplicates(100_000, &[0, 8, 24]));
        assert!(!duplicates(700_000, &[0, 8, 24]), "the frame has much else");
        assert!(
            !duplicates(50_000, &[0, 80, 160]),
            "it compresses well, and has much else"
        );
    }

    #[test]
    fn as_much_is_read_ahead_as_fits_and_one_piece_at_least() {
        let piece = |length| Piece {
            at: at(500, 0),
            id: ChunkId([0; 32]),
            is_recipe: false,
            length,
        };
        assert_eq!(read_ahead(&[piece(WINDOW + 1), piece(1)]), 1);
        assert_eq!(read_ahead(&[piece(WINDOW - 1), piece(1), piece(1)]), 2);
    }
}
