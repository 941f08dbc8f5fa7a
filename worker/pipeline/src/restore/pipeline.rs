//! Restores one disk, from its recipe to its target.

mod remote;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument as _;
use tresor_storage::Error;
use tresor_storage::bounds::{FRAME_PLAIN_TARGET, GRAIN, NODE_CHILDREN, SEGMENT};
use tresor_storage::buffers::Pool;
use tresor_storage::chunk::is_zero;
use tresor_storage::ids::{ChunkId, Location};
use tresor_storage::pack::{PackKeys, Pieces};
use tresor_storage::recipe::{self, Child, Entry, NodeSource, Tree};
use tresor_storage::seal::FrameKind;
use tresor_storage::tasks::finished;
use tresor_storage::vault::{VaultReader, check_chunk, open_pieces_in};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::failure::Kind;
use tresor_worker_disk::sink::SinkError;
use tresor_worker_host::extent::Extent;
use tresor_worker_host::progress::Stage;

use super::compare::{Differences, SegmentState};
use super::lost;
use super::pending::{Decoded, Delivery, PendingFrames};
use super::plan::{FrameRead, PackRead, WantedChunk, first_frames, holes_of, plan_reads};
use super::resume::Adopted;
use super::share::{FRAMES_AT_ONCE, INBOX_FRAMES, LEAVES_IN_FLIGHT, ReadWindow, Share};
use super::{Damage, RestoreOutcome, RestoreRequest};
use crate::cores::Cores;
use crate::error::WorkerError;

/// Segments whose nodes are read at once: 16 GiB.
const SEGMENTS_AT_ONCE: u64 = 4096;
/// Space for a frame's table of lengths.
const FRAME_TABLE: usize = 4096;
/// How long a read waits until other disks have written its frames. Without a wait their inboxes fill, and they decode the frames again.
const DELIVERY_WAIT: std::time::Duration = std::time::Duration::from_millis(100);

/// Restores a disk. Damage that no other copy repairs is reported in the outcome.
/// Without `allow_damage` the sink is then not finished, so a new target never looks complete.
pub async fn run(reader: &Arc<VaultReader>, request: RestoreRequest) -> Result<RestoreOutcome, WorkerError> {
    request.progress.set_total(request.root.size);
    let cores = Arc::new(Cores::new(request.cores)?);
    let restored = async {
        let outcome = write(reader, &request, cores, &Arc::default(), Content::default()).await?;
        finish(&request, &outcome).await?;
        Ok::<_, WorkerError>(outcome)
    };
    tokio::select! {
        outcome = restored => outcome,
        () = request.cancel.cancelled() => Err(WorkerError::Interrupted),
    }
}

/// A part of a pack in memory.
struct Part {
    keys: Arc<PackKeys>,
    /// The offset in the pack.
    start: u64,
    bytes: Bytes,
    /// Its share of the budget for fetched, undecoded bytes.
    _room: OwnedSemaphorePermit,
}

/// Frames that are decoded and written together.
struct Group {
    part: Arc<Part>,
    frames: Vec<FrameRead>,
}

enum Fetched {
    /// Groups that remain to be written.
    Groups(Vec<Group>),
    /// The pack of these frames is missing.
    Missed(Vec<FrameRead>),
}

/// The receiver of a disk's planned reads, and its inbox for frames that other reads decode.
type PlanOutput = (mpsc::Sender<Vec<PackRead>>, mpsc::Sender<Delivery>);

/// What is known about the data in a target.
#[derive(Default)]
pub(super) struct Content {
    /// If the target was compared, the segments to restore.
    pub(super) differences: Option<Arc<Differences>>,
    /// Set if the target is the partial file of an earlier restore.
    pub(super) adopted: Option<Arc<Adopted>>,
}

struct Job {
    reader: Arc<VaultReader>,
    request: RestoreRequest,
    content: Content,
    outcome: Mutex<RestoreOutcome>,
    cores: Arc<Cores>,
    share: Share,
    pending: Arc<PendingFrames>,
    /// Buffers for decoded frames, a fixed number per group in flight.
    plain_buffers: Arc<Pool<Vec<u8>>>,
    flight: Arc<Semaphore>,
    window: ReadWindow,
}

/// Writes all readable data of a disk, or only the known differences, without finishing it. The progress total must already include its size.
/// After an error or a drop of the future, writes may still reach the sink until it is abandoned.
// Boxed, so that this crate compiles it, and not each crate that awaits it.
#[inline(never)]
pub(super) fn write<'a>(
    reader: &'a Arc<VaultReader>,
    request: &'a RestoreRequest,
    cores: Arc<Cores>,
    pending: &'a Arc<PendingFrames>,
    content: Content,
) -> BoxFuture<'a, Result<RestoreOutcome, WorkerError>> {
    Box::pin(write_segments_of_disk(reader, request, cores, pending, content))
}

async fn write_segments_of_disk(
    reader: &Arc<VaultReader>,
    request: &RestoreRequest,
    cores: Arc<Cores>,
    pending: &Arc<PendingFrames>,
    content: Content,
) -> Result<RestoreOutcome, WorkerError> {
    let outcome = RestoreOutcome {
        bytes_equal: content.differences.as_ref().map_or(0, |known| known.bytes_equal),
        ..RestoreOutcome::default()
    };
    let share = Share::of(request.side_by_side, cores.count());
    let job = Arc::new(Job {
        share,
        pending: Arc::clone(pending),
        reader: Arc::clone(reader),
        request: request.clone(),
        content,
        window: ReadWindow::new(share, request.merge_gap),
        outcome: Mutex::new(outcome),
        cores,
        plain_buffers: Pool::new(FRAME_PLAIN_TARGET + FRAME_TABLE, share.groups * FRAMES_AT_ONCE),
        flight: Arc::new(Semaphore::new((share.flight_bytes >> 10) as usize)),
    });
    let (planned_in, mut planned) = mpsc::channel::<Vec<PackRead>>(1);
    let (inbox, mut decoded) = mpsc::channel(INBOX_FRAMES);
    let planner = {
        let job = Arc::clone(&job);
        spawn(async move { job.plan((planned_in, inbox)).await })
    };
    // This is one stream over all windows. So the next window's first requests begin while the last data of this one are being written.
    let reads = stream::poll_fn(move |context| planned.poll_recv(context)).flat_map(stream::iter);
    let fetched = reads.map(|read| {
        let job = Arc::clone(&job);
        spawn(async move { job.fetch_or_find(read).await })
    });
    // All cores decode the part that arrived first. So its memory is soon free for the next request, and the network stays busy.
    let groups = fetched
        .buffer_unordered(job.window.reads_max())
        .map_ok(|groups| stream::iter(groups).map(Ok::<_, WorkerError>));
    let written = groups.try_flatten().try_for_each_concurrent(share.groups, |group| {
        let job = Arc::clone(&job);
        spawn(async move { job.open_and_write(group).await })
    });
    let received = async {
        let mut frames = Vec::new();
        while decoded.recv_many(&mut frames, INBOX_FRAMES).await > 0 {
            let (batch, _writing): (_, Vec<_>) = std::mem::take(&mut frames).into_iter().unzip();
            Box::pin(job.write_decoded(batch)).await?;
        }
        Ok(())
    };
    tokio::try_join!(written, received)?;
    planner.await?;
    let outcome = std::mem::take(&mut *job.outcome.lock().expect("no panic while held"));
    Ok(outcome)
}

/// Does every part of finishing a disk that takes long or may fail. Skips a damaged disk that must not be finished.
pub(super) async fn settle(request: &RestoreRequest, outcome: &RestoreOutcome) -> Result<(), WorkerError> {
    if !is_finished(request, outcome) {
        return Ok(());
    }
    let settled = request.sink.settle().await;
    settled.map_err(|source| request.failed(source))
}

/// Finishes a disk that was written, unless it is damaged and must not be.
pub(super) async fn finish(request: &RestoreRequest, outcome: &RestoreOutcome) -> Result<(), WorkerError> {
    if !is_finished(request, outcome) {
        return Ok(());
    }
    let finished = request.sink.finish().await;
    finished.map_err(|source| request.failed(source))
}

fn is_finished(request: &RestoreRequest, outcome: &RestoreOutcome) -> bool {
    outcome.damage.is_empty() || request.allow_damage
}

impl RestoreRequest {
    fn failed(&self, source: SinkError) -> WorkerError {
        WorkerError::sink(&self.disk, source)
    }
}

/// Spawns a task that is aborted if the returned future is dropped.
fn spawn<T: Send + 'static>(
    work: impl Future<Output = Result<T, WorkerError>> + Send + 'static,
) -> impl Future<Output = Result<T, WorkerError>> + Send {
    let task = AbortOnDropHandle::new(tokio::spawn(work.in_current_span()));
    task.map(|ended| finished(ended).unwrap_or(Err(WorkerError::Interrupted)))
}

/// Updates the hints of chunks that garbage collection is known to have moved.
pub(crate) async fn lead_on(reader: &VaultReader, wants: &mut [WantedChunk]) -> Result<(), Error> {
    let moves = reader.moves();
    if wants.iter().any(|want| moves.has_moved(want.part.hint.pack)) {
        let places = moves.resolve_all(&hints_of(wants)).await?;
        lead_to(wants, places);
    }
    Ok(())
}

fn hints_of(wants: &[WantedChunk]) -> Vec<Location> {
    wants.iter().map(|want| want.part.hint).collect()
}

fn lead_to(wants: &mut [WantedChunk], places: Vec<Location>) {
    for (want, at) in wants.iter_mut().zip(places) {
        want.part.hint = at;
    }
}

pub(crate) fn wants_of(segment: u64, entries: &[Entry]) -> impl Iterator<Item = WantedChunk> + '_ {
    let mut at = segment * SEGMENT;
    entries.iter().filter_map(move |entry| {
        let offset = at;
        at += u64::from(entry.grains()) * u64::from(GRAIN);
        entry.part().map(|part| WantedChunk { offset, part })
    })
}

impl Job {
    fn count(&self, with: impl FnOnce(&mut RestoreOutcome)) {
        with(&mut self.outcome.lock().expect("no panic while held"));
    }

    fn state_of(&self, segment: u64) -> SegmentState {
        let differences = self.content.differences.as_ref();
        differences.map_or(SegmentState::Differs, |known| known.of(segment))
    }

    /// Walks the recipe and sends windows of reads.
    async fn plan(&self, planned: PlanOutput) -> Result<(), WorkerError> {
        let root = self.request.root;
        let source: Arc<dyn NodeSource> = Arc::clone(&self.reader) as _;
        let tree = Tree::new(root, self.reader.vault().ids.clone(), source);
        // Load the moves first. Trying the deleted packs would cost a request for each frame.
        self.reader.moves().list().await;
        let mut wants: Vec<WantedChunk> = Vec::new();
        // Visiting every segment reads the nodes sequentially. Short steps then let writing start early.
        let step = match self.looks_at_every_segment() {
            true => NODE_CHILDREN as u64,
            false => SEGMENTS_AT_ONCE,
        };
        let mut segment = 0;
        while segment < root.segments() {
            let end = (segment + step).min(root.segments());
            let present = self.present(&tree, segment..end).await?;
            let mut rest = present.as_slice();
            while !rest.is_empty() {
                let (frames, count) = first_frames(rest, LEAVES_IN_FLIGHT);
                let (next, later) = rest.split_at(count);
                self.reader.read_ahead(frames).await;
                rest = later;
                let mut leaves = stream::iter(next.to_vec())
                    .map(|(segment, child)| {
                        let tree = &tree;
                        async move { (segment, self.segment_wants(tree, segment, child).await) }
                    })
                    .buffered(self.share.leaves);
                while let Some((segment, found)) = leaves.next().await {
                    let found = found?;
                    let chunks: u64 = found.iter().map(WantedChunk::bytes).sum();
                    // Data that need no request count as done now, and the rest when it is written.
                    let length = (root.size - segment * SEGMENT).min(SEGMENT);
                    self.request.progress.add_done(length.saturating_sub(chunks));
                    wants.extend(found);
                    if wants.len() >= self.share.wants && !self.send(&planned, std::mem::take(&mut wants)).await? {
                        return Ok(());
                    }
                }
            }
            segment = end;
        }
        if !wants.is_empty() {
            self.send(&planned, wants).await?;
        }
        Ok(())
    }

    /// Sends a window of reads. Returns false if the receiver is gone, because the restore has failed with its own error.
    async fn send(&self, (planned, inbox): &PlanOutput, mut wants: Vec<WantedChunk>) -> Result<bool, WorkerError> {
        lead_on(&self.reader, &mut wants).await?;
        let mut reads = plan_reads(&wants, self.request.merge_gap);
        drop(wants);
        self.pending.add(&mut reads, inbox);
        Ok(planned.send(reads).await.is_ok())
    }

    /// Whether the target may hold something where the disk has holes.
    fn looks_at_every_segment(&self) -> bool {
        self.request.in_place || !self.request.sink.is_zeroed()
    }

    /// The segments to visit, with their leaves. A damaged upper node marks all segments below it as damaged.
    async fn present(&self, tree: &Tree, segments: Range<u64>) -> Result<Vec<(u64, Option<Child>)>, WorkerError> {
        let size = self.request.root.size;
        let every = self.looks_at_every_segment();
        if !every && let Ok(present) = tree.present(segments.clone()).await {
            let skipped: u64 = segments
                .clone()
                .filter(|s| present.binary_search_by_key(s, |(p, _)| *p).is_err())
                .map(|s| (size - s * SEGMENT).min(SEGMENT))
                .sum();
            self.request.progress.add_done(skipped);
            return Ok(present
                .into_iter()
                .map(|(segment, child)| (segment, Some(child)))
                .collect());
        }
        let mut found = Vec::new();
        for segment in segments {
            if self.state_of(segment) == SegmentState::Equal {
                continue;
            }
            let length = (size - segment * SEGMENT).min(SEGMENT);
            match tree.child(0, segment).await {
                Ok(None) if !every || self.state_of(segment) == SegmentState::Unwritten => {
                    self.request.progress.add_done(length);
                }
                Ok(child) => found.push((segment, child)),
                Err(error) => self.note(error, segment * SEGMENT, length).await?,
            }
        }
        Ok(found)
    }

    /// Records damage in the outcome, and returns any other error.
    async fn note(&self, error: Error, offset: u64, length: u64) -> Result<(), WorkerError> {
        if matches!(error.kind(), Kind::Missing | Kind::Corrupt) {
            let why = chain(&error);
            self.count(|outcome| lost::add(&mut outcome.damage, Damage { offset, length, why }));
            // A damaged range of a new file reads as zeros, whatever an earlier restore has left there.
            if self.content.adopted.is_some() {
                let zeroed = self.request.sink.zero(Extent { offset, length }).await;
                zeroed.map_err(|e| self.request.failed(e))?;
            }
            return Ok(());
        }
        Err(error.into())
    }

    /// The chunks of a segment to fetch. Zeroes its holes, and skips chunks that the target already has.
    async fn segment_wants(
        &self,
        tree: &Tree,
        segment: u64,
        child: Option<Child>,
    ) -> Result<Vec<WantedChunk>, WorkerError> {
        let length = (self.request.root.size - segment * SEGMENT).min(SEGMENT);
        let leaf = match child {
            Some(child) => match tree.read_leaf(segment, child).await {
                Ok(leaf) => leaf,
                Err(error) => {
                    self.note(error, segment * SEGMENT, length).await?;
                    return Ok(Vec::new());
                }
            },
            None => tresor_storage::recipe::Leaf {
                entries: vec![Entry::Hole {
                    grains: tree.root().grains(segment) as u16,
                }],
            },
        };
        let mut wants: Vec<WantedChunk> = wants_of(segment, &leaf.entries).collect();
        if self.state_of(segment) == SegmentState::Unwritten {
            return Ok(wants);
        }
        if self.request.in_place {
            self.compare(segment, length, &leaf.entries, &mut wants).await?;
        } else if !self.request.sink.is_zeroed() {
            for hole in holes_of(segment, length, &leaf.entries) {
                self.request.sink.zero(hole).await.map_err(|e| self.request.failed(e))?;
            }
        }
        Ok(wants)
    }

    /// Compares a segment with what the target holds.
    async fn compare(
        &self,
        segment: u64,
        length: u64,
        entries: &[Entry],
        wants: &mut Vec<WantedChunk>,
    ) -> Result<(), WorkerError> {
        let buffer = tresor_worker_disk::source::buffer(length as usize);
        let mut there = self
            .request
            .sink
            .read(segment * SEGMENT, buffer)
            .await
            .map_err(|e| self.request.failed(e))?;
        there.resize((length as usize).next_multiple_of(GRAIN as usize), 0);
        let there = there.freeze();
        for hole in holes_of(segment, length, entries) {
            let start = (hole.offset - segment * SEGMENT) as usize;
            if !is_zero(&there[start..start + hole.length as usize]) {
                self.request.sink.zero(hole).await.map_err(|e| self.request.failed(e))?;
            }
        }
        let (reader, wanted) = (Arc::clone(&self.reader), std::mem::take(wants));
        let adopted = self.content.adopted.clone();
        let compared = self.cores.run(move || {
            wanted.into_iter().partition(|want: &WantedChunk| {
                let start = (want.offset - segment * SEGMENT) as usize;
                let end = start + usize::from(want.part.grains) * GRAIN as usize;
                let data = &there[start..end];
                match want.part.grains == want.part.of {
                    true => reader.vault().ids.chunk(data) == want.part.id,
                    false => adopted.as_ref().is_some_and(|adopted| adopted.defers(segment, data)),
                }
            })
        });
        let (equal, differs): (Vec<WantedChunk>, Vec<WantedChunk>) = compared.await;
        self.count(|outcome| outcome.bytes_equal += equal.iter().map(WantedChunk::bytes).sum::<u64>());
        *wants = differs;
        Ok(())
    }

    /// Fetches frames, and returns them for writing. If their pack is missing, this locates and writes their chunks itself.
    async fn fetch_or_find(&self, read: PackRead) -> Result<Vec<Group>, WorkerError> {
        if self.reader.is_remote() {
            return Box::pin(self.fetch_remote(read)).await.map(|()| Vec::new());
        }
        let pack = read.pack;
        let mut missed = match self.fetch(read).await? {
            Fetched::Groups(groups) => return Ok(groups),
            Fetched::Missed(frames) => frames,
        };
        // Garbage collection may have deleted the pack since the restore began.
        let mut wants: Vec<WantedChunk> = missed.iter().flat_map(|frame| &frame.wants).copied().collect();
        let places = match self.reader.moves().resolve_missed(pack, &hints_of(&wants)).await {
            Err(error) if error.is_lost() || error.is_unseen() => None,
            places => places?,
        };
        if let Some(places) = places {
            lead_to(&mut wants, places);
            missed.clear();
            for read in plan_reads(&wants, self.request.merge_gap) {
                match self.fetch(read).await? {
                    // The next read may need the memory that these groups hold, so write them here.
                    Fetched::Groups(groups) => {
                        for group in groups {
                            self.open_and_write(group).await?;
                        }
                    }
                    Fetched::Missed(frames) => missed.extend(frames),
                }
            }
        }
        for frame in &missed {
            self.write_frame_alone(frame).await?;
        }
        Ok(Vec::new())
    }

    async fn fetch(&self, read: PackRead) -> Result<Fetched, WorkerError> {
        let turn = self.window.enter().await;
        let length = read.range.end - read.range.start;
        let room = Arc::clone(&self.flight).acquire_many_owned(length.div_ceil(1 << 10) as u32);
        let room = room.await.expect("never closed");
        let Some(read) = self.pending.narrow(read) else {
            return Ok(Fetched::Groups(Vec::new()));
        };
        let length = read.range.end - read.range.start;
        let claim =
            |frames: Vec<FrameRead>| Vec::from_iter(frames.into_iter().filter_map(|frame| self.pending.claim(frame)));
        let fetched = self.reader.part(read.pack, read.range.clone());
        let fetching = self.request.progress.time(Stage::Fetch);
        let fetched = turn.time(fetched).await;
        drop(fetching);
        let (keys, bytes) = match fetched {
            Ok(fetched) => fetched,
            // Garbage collection may have moved the data, even if an unreachable store cannot confirm that the pack is gone.
            Err(error) if error.is_missing() || error.is_unseen() => return Ok(Fetched::Missed(claim(read.frames))),
            Err(error) if error.is_lost() => {
                // Perhaps only one of these frames is damaged, so try each of them.
                for frame in claim(read.frames) {
                    self.write_frame_alone(&frame).await?;
                }
                return Ok(Fetched::Groups(Vec::new()));
            }
            Err(error) => return Err(error.into()),
        };
        self.count(|outcome| {
            outcome.bytes_fetched += length;
            outcome.requests += 1;
        });
        self.request.progress.add_stored(length);
        let part = Arc::new(Part {
            keys,
            start: read.range.start,
            bytes,
            _room: room,
        });
        let groups = read.frames.chunks(FRAMES_AT_ONCE).map(|frames| Group {
            part: Arc::clone(&part),
            frames: frames.to_vec(),
        });
        Ok(Fetched::Groups(groups.collect()))
    }

    /// Decodes frames, then verifies and writes the wanted chunks.
    async fn open_and_write(&self, Group { part, frames }: Group) -> Result<(), WorkerError> {
        let (reader, buffers) = (Arc::clone(&self.reader), Arc::clone(&self.plain_buffers));
        let pending = Arc::clone(&self.pending);
        let (writing, mut written) = mpsc::channel(1);
        let opened = self.cores.run(move || {
            let decode = |frame: FrameRead| {
                let others = pending.claim_others(frame.at);
                let start = (u64::from(frame.at.frame_offset) - part.start) as usize;
                let sealed = &part.bytes[start..start + frame.at.frame_length as usize];
                let pieces = open_pieces_in(&part.keys, FrameKind::Data, sealed, &buffers).ok();
                let mut checked = BTreeSet::new();
                let mut extract = |frame: FrameRead| {
                    let found = pieces
                        .as_ref()
                        .and_then(|pieces| check_wants(&reader, pieces, &frame, &mut checked).ok());
                    found.ok_or(frame)
                };
                for (other, inbox) in others {
                    inbox.send((extract(other), writing.clone()));
                }
                extract(frame)
            };
            frames
                .into_iter()
                .filter_map(|frame| pending.claim(frame))
                .map(decode)
                .collect()
        });
        self.write_decoded(opened.await).await?;
        let _ = tokio::time::timeout(DELIVERY_WAIT, written.recv()).await;
        Ok(())
    }

    async fn write_decoded(&self, frames: Vec<Decoded>) -> Result<(), WorkerError> {
        let (mut writes, mut harmed) = (Vec::new(), Vec::new());
        for frame in frames {
            match frame {
                Ok(checked) => writes.extend(checked),
                Err(frame) => harmed.push(frame),
            }
        }
        self.write(writes).await?;
        for frame in harmed {
            self.write_frame_alone(&frame).await?;
        }
        Ok(())
    }

    /// The slow path: fetches each chunk of a frame separately, from any copy. Records the missing ones as damage.
    async fn write_frame_alone(&self, frame: &FrameRead) -> Result<(), WorkerError> {
        for want in &frame.wants {
            match self.chunk(want).await {
                Ok(data) => self.write(vec![(want.offset, data)]).await?,
                Err(error) => self.note(error, want.offset, self.length_of(want)).await?,
            }
        }
        Ok(())
    }

    /// Reads a chunk from any copy. A moved copy may be damaged while the original at the recipe's hint is intact.
    /// The original may still exist, because deletion follows the move with a delay, and some stores lock packs for a time.
    async fn chunk(&self, want: &WantedChunk) -> Result<Bytes, Error> {
        let error = match self.reader.chunk_part(want.part).await {
            Err(error) if error.is_lost() || error.is_unseen() => error,
            read => return read,
        };
        match self.recipe_hint(want).await {
            Ok(Some(hint)) if hint != want.part.hint => {
                self.reader.chunk_part(recipe::Part { hint, ..want.part }).await
            }
            // The first error says what is missing.
            _ => Err(error),
        }
    }

    /// Rereads a chunk's original hint from its leaf. Keeping a second location for each chunk would take too much memory.
    async fn recipe_hint(&self, want: &WantedChunk) -> Result<Option<Location>, Error> {
        let source: Arc<dyn NodeSource> = Arc::clone(&self.reader) as _;
        let tree = Tree::new(self.request.root, self.reader.vault().ids.clone(), source);
        let segment = want.offset / SEGMENT;
        let leaf = tree.leaf(segment).await?;
        let entries = leaf.map(|leaf| leaf.entries).unwrap_or_default();
        let found = wants_of(segment, &entries).find(|other| other.offset == want.offset);
        Ok(found.map(|found| found.part.hint))
    }

    /// A chunk's length on the disk, clipped at the disk's end.
    fn length_of(&self, want: &WantedChunk) -> u64 {
        want.bytes().min(self.request.root.size - want.offset)
    }

    /// Writes verified chunks, and coalesces adjacent ones.
    async fn write(&self, mut writes: Vec<(u64, Bytes)>) -> Result<(), WorkerError> {
        writes.sort_by_key(|(offset, _)| *offset);
        let size = self.request.root.size;
        let mut runs: Vec<(u64, Vec<Bytes>)> = Vec::new();
        let mut end = 0;
        let mut total = 0;
        let chunks = writes.len() as u64;
        for (offset, mut data) in writes {
            data.truncate((size - offset).min(data.len() as u64) as usize);
            let length = data.len() as u64;
            match runs.last_mut() {
                Some((_, run)) if offset == end => run.push(data),
                _ => runs.push((offset, vec![data])),
            }
            end = offset + length;
            total += length;
        }
        let writing = self.request.progress.time(Stage::Write);
        let written = self.request.sink.write_runs(runs).await;
        drop(writing);
        written.map_err(|e| self.request.failed(e))?;
        self.count(|outcome| {
            outcome.bytes_written += total;
            outcome.chunks += chunks;
        });
        self.request.progress.add_read(total);
        self.request.progress.add_done(total);
        Ok(())
    }
}

/// Extracts the wanted chunks from a frame, and verifies their ids. One mismatch fails the frame, whose chunks are then tried one by one.
pub(crate) fn check_wants(
    reader: &VaultReader,
    pieces: &Pieces,
    frame: &FrameRead,
    checked: &mut BTreeSet<(u32, ChunkId)>,
) -> Result<Vec<(u64, Bytes)>, Error> {
    let mut writes = Vec::with_capacity(frame.wants.len());
    for WantedChunk { offset, part } in &frame.wants {
        let data = pieces.at(part.hint.place)?;
        if !checked.contains(&(part.hint.place, part.id)) {
            check_chunk(reader.vault(), part.id, &data)?;
            checked.insert((part.hint.place, part.id));
        }
        writes.push((*offset, data.slice(part.within(data.len())?)));
    }
    Ok(writes)
}
