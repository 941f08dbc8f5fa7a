//! Puts new chunks into frames, in the order of each disk. A session stores each chunk only once, however often it occurs.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tresor_storage::bounds::FRAME_PLAIN_TARGET;
use tresor_storage::buffers::{Aligned, Pool};
use tresor_storage::ids::ChunkId;
use tresor_storage::pack::PiecesBuilder;
use tresor_storage::seal::{Compressed, FrameKind, compress_into, compressed_room};
use tresor_storage::vault::UploadPressure;
use tresor_worker_host::progress::Progress;

use super::Effort;
use super::flight::Flight;
use super::level::LevelChooser;
use super::step::{NewLeaf, Run, Step};
use crate::cores::Cores;

/// Length of the packer's queue of frames and segments: enough to keep all cores compressing, while memory stays small.
/// The packer takes frames in order, so at most this many are compressed while it waits for the first.
pub(super) fn queue(cores: usize) -> usize {
    (2 * cores).max(8)
}

/// Target plaintext size of a frame of scattered changes. Their chunks die one by one, and a reader fetches the whole frame for the last.
const SCATTERED_FRAME_TARGET: usize = 128 << 10;

/// The frame size for a leaf's new chunks. Large frames compress better.
fn frame_target(leaf: &NewLeaf) -> usize {
    match leaf.is_update && 2 * leaf.new_grains() < leaf.data_grains() {
        true => SCATTERED_FRAME_TARGET,
        false => FRAME_PLAIN_TARGET,
    }
}

/// Space for the table before a frame's chunks: a whole page, so that the chunks are page-aligned.
const HEAD: usize = 4096;

/// How many segments may stay in memory for frames that wait for a core. About one frame waits for each core, and a segment fills four.
fn loans(cores: usize) -> usize {
    (cores / 3 + 1).min(6)
}

/// The chunks of a frame that is being filled.
///
/// Where possible, the compressing core copies them. Then no other core waits for the copy, and zstd finds them in the core's cache.
/// But a slice keeps its whole segment in memory, and a frame may draw on many segments. So a frame holds slices of at most one segment.
struct Body {
    /// [`HEAD`], then the chunks that are copied.
    buffer: Aligned,
    /// These chunks follow the copied ones.
    slices: Vec<Bytes>,
    /// Bounds the number of frames that are filled or compressed at once.
    permit: OwnedSemaphorePermit,
}

impl Body {
    fn new(mut buffer: Aligned, permit: OwnedSemaphorePermit) -> Self {
        buffer.resize(HEAD);
        let slices = Vec::new();
        Self { buffer, slices, permit }
    }

    /// Copies the slices, which releases their segment.
    fn gather(&mut self) {
        for slice in self.slices.drain(..) {
            self.buffer.extend_from_slice(&slice);
        }
    }

    /// The frame's plaintext: the table, directly followed by the chunks.
    fn plain(&mut self, table: &[u8]) -> &[u8] {
        assert!(self.slices.is_empty(), "they are gathered before");
        self.buffer[HEAD - table.len()..HEAD].copy_from_slice(table);
        &self.buffer[HEAD - table.len()..]
    }
}

/// Ordered messages to the packer. The disks are interleaved.
pub(super) enum ToPacker {
    Disk(usize, Step),
    /// The outcome of the [`Step::Deferred`] with this key.
    Resolved {
        key: u64,
        step: Step,
    },
    /// Uploads the partly filled pack, because other sessions wait for its chunks.
    PutPack,
    Frame {
        ticket: u64,
        table: PiecesBuilder,
        ids: Vec<ChunkId>,
        coded: BoxFuture<'static, Compressed>,
    },
    /// No later step refers to these tickets.
    Forget(BTreeSet<u64>),
}

/// The packer has stopped. Its own error gives the cause.
#[derive(Debug)]
pub(super) struct PackerGone;

/// Ids of a durable, indexed pack. They are forgotten once every segment with an earlier lookup has passed.
struct Settled {
    when_passed: u64,
    ids: Vec<ChunkId>,
}

pub(super) struct Frames {
    to_packer: mpsc::Sender<ToPacker>,
    settled: mpsc::UnboundedReceiver<Vec<ChunkId>>,
    cores: Arc<Cores>,
    permits: Arc<Semaphore>,
    /// See [`loans`].
    loans: Arc<Semaphore>,
    /// The frames of the current segment keep slices only if it has a loan.
    loan: Option<Arc<OwnedSemaphorePermit>>,
    plain_buffers: Arc<Pool<Aligned>>,
    /// The packer returns each buffer after it has placed the frame.
    pub(super) coded_buffers: Arc<Pool<Vec<u8>>>,
    level: LevelChooser,
    /// The packer reports the upload backlog here.
    pub(super) backlog: watch::Sender<UploadPressure>,
    progress: Arc<Progress>,
    ticket: u64,
    /// The most plaintext of the open frame.
    target: usize,
    table: PiecesBuilder,
    ids: Vec<ChunkId>,
    body: Option<Body>,
    /// Chunks of this session that the index did not know when their segment was looked up.
    storing: HashMap<ChunkId, (u64, u32)>,
    retiring: VecDeque<Settled>,
    pub(super) flight: Arc<Flight>,
    deferrals: u64,
    pub(super) chunks_new: u64,
    pub(super) chunks_known: u64,
    pub(super) bytes_new: u64,
}

impl Frames {
    pub(super) fn new(
        to_packer: mpsc::Sender<ToPacker>,
        settled: mpsc::UnboundedReceiver<Vec<ChunkId>>,
        cores: Arc<Cores>,
        effort: Effort,
        progress: Arc<Progress>,
    ) -> Self {
        // Each core compresses one frame, one more waits for each core, and one is being filled.
        let at_once = 2 * effort.cores.max(1) + 1;
        Self {
            to_packer,
            settled,
            level: LevelChooser::new(effort.compression_level, cores.count(), Instant::now(), cores.worked()),
            backlog: watch::Sender::new(UploadPressure::default()),
            cores,
            permits: Arc::new(Semaphore::new(at_once)),
            loans: Arc::new(Semaphore::new(loans(effort.cores))),
            loan: None,
            plain_buffers: Pool::new(HEAD + FRAME_PLAIN_TARGET, at_once),
            coded_buffers: Pool::new(
                compressed_room(HEAD + FRAME_PLAIN_TARGET),
                queue(effort.cores) + at_once,
            ),
            progress,
            ticket: 0,
            target: FRAME_PLAIN_TARGET,
            table: PiecesBuilder::new(FrameKind::Data),
            ids: Vec::new(),
            body: None,
            storing: HashMap::new(),
            retiring: VecDeque::new(),
            flight: Arc::default(),
            deferrals: 0,
            chunks_new: 0,
            chunks_known: 0,
            bytes_new: 0,
        }
    }

    async fn send(&self, message: ToPacker) -> Result<(), PackerGone> {
        self.to_packer.send(message).await.map_err(|_| PackerGone)
    }

    /// Takes a disk's next step. A segment that was looked up has a flight `number`, and passes here.
    ///
    /// Returns the leaf and a key if other sessions are storing some of its chunks.
    /// The packer then holds back this segment, and all later ones of that disk, until [`Self::resolve`].
    pub(super) async fn push(
        &mut self,
        disk: usize,
        number: Option<u64>,
        step: Step,
    ) -> Result<Option<(u64, NewLeaf)>, PackerGone> {
        let (step, deferred) = match step {
            Step::New(mut leaf) => {
                self.fill(&mut leaf).await?;
                if leaf.reserved().next().is_some() {
                    self.deferrals += 1;
                    (Step::Deferred(self.deferrals), Some((self.deferrals, leaf)))
                } else {
                    (Step::New(leaf), None)
                }
            }
            step => (step, None),
        };
        self.send(ToPacker::Disk(disk, step)).await?;
        if let Some(number) = number {
            self.flight.pass(number);
            self.retire().await?;
        }
        Ok(deferred)
    }

    /// Resolves a deferred segment: another session stored its leaf, or all of its chunks are now known or read.
    pub(super) async fn resolve(&mut self, key: u64, mut step: Step) -> Result<(), PackerGone> {
        if let Step::New(leaf) = &mut step {
            self.fill(leaf).await?;
        }
        self.send(ToPacker::Resolved { key, step }).await
    }

    /// Uploads everything so far, so that other sessions find it.
    pub(super) async fn put_pack(&mut self) -> Result<(), PackerGone> {
        self.flush().await?;
        self.send(ToPacker::PutPack).await
    }

    /// Moves a leaf's new chunks into frames, so that the leaf holds no more data. Chunks that other sessions are storing stay reserved.
    async fn fill(&mut self, leaf: &mut NewLeaf) -> Result<(), PackerGone> {
        let target = frame_target(leaf);
        if target != self.target && leaf.new_grains() > 0 {
            self.flush().await?;
            self.target = target;
        }
        self.loan = Arc::clone(&self.loans).try_acquire_owned().ok().map(Arc::new);
        for run in &mut leaf.runs {
            let (grains, id, data) = match run {
                Run::New { grains, id, data } => (*grains, *id, Some(std::mem::take(data))),
                // The chunk may belong to this session: another segment may have stored it since the index was asked.
                Run::Reserved { grains, id } => (*grains, *id, None),
                Run::Hole { .. } | Run::Stored { .. } | Run::Framed { .. } => continue,
            };
            let (ticket, place) = match (self.storing.get(&id).copied(), data) {
                (Some(there), _) => {
                    self.chunks_known += 1;
                    there
                }
                (None, Some(data)) => self.add(id, data).await?,
                (None, None) => continue,
            };
            *run = Run::Framed {
                grains,
                id,
                ticket,
                place,
            };
        }
        if let Some(body) = &mut self.body {
            body.gather();
        }
        self.loan = None;
        Ok(())
    }

    /// Adds a chunk to the open frame. Returns the frame's ticket and the chunk's position in it.
    async fn add(&mut self, id: ChunkId, data: Bytes) -> Result<(u64, u32), PackerGone> {
        if self.table.bytes() + data.len() > self.target {
            self.flush().await?;
        }
        let body = match &mut self.body {
            Some(body) => body,
            none => {
                let permit = Arc::clone(&self.permits).acquire_owned().await.expect("never closed");
                none.insert(Body::new(self.plain_buffers.take(), permit))
            }
        };
        self.chunks_new += 1;
        self.bytes_new += data.len() as u64;
        let there = (self.ticket, self.table.add(data.len()));
        body.slices.push(data);
        self.ids.push(id);
        self.storing.insert(id, there);
        Ok(there)
    }

    pub(super) async fn flush(&mut self) -> Result<(), PackerGone> {
        let Some(mut body) = self.body.take() else {
            return Ok(());
        };
        let loan = self.loan.clone();
        if loan.is_none() {
            body.gather();
        }
        let table = std::mem::replace(&mut self.table, PiecesBuilder::new(FrameKind::Data));
        let ids = std::mem::take(&mut self.ids);
        let ticket = self.ticket;
        self.ticket += 1;
        let backlog = *self.backlog.borrow();
        let (head, level) = (
            table.table(),
            self.level.next(Instant::now(), self.cores.worked(), backlog),
        );
        let (plain_buffers, room) = (Arc::clone(&self.plain_buffers), self.coded_buffers.take());
        let coded = self
            .cores
            .run(move || {
                body.gather();
                drop(loan);
                let compressed = compress_into(body.plain(&head), level, room);
                plain_buffers.give(body.buffer);
                drop(body.permit);
                compressed
            })
            .boxed();
        self.progress.frame_begins();
        self.send(ToPacker::Frame {
            ticket,
            table,
            ids,
            coded,
        })
        .await
    }

    /// Forgets chunks that the index now knows.
    ///
    /// A segment may be looked up before a pack is indexed, and arrive here afterwards. So a pack's ids stay until all segments have passed
    /// that started before the pack was settled. Any later segment is looked up after the insert, and cannot get the answer `New`.
    async fn retire(&mut self) -> Result<(), PackerGone> {
        while let Ok(ids) = self.settled.try_recv() {
            self.retiring.push_back(Settled {
                when_passed: self.flight.started(),
                ids,
            });
        }
        let passed = self.flight.passed();
        while self
            .retiring
            .front()
            .is_some_and(|settled| settled.when_passed <= passed)
        {
            let settled = self.retiring.pop_front().expect("there is a first");
            let tickets: BTreeSet<u64> = settled
                .ids
                .iter()
                .filter_map(|id| self.storing.remove(id))
                .map(|(ticket, _)| ticket)
                .collect();
            self.send(ToPacker::Forget(tickets)).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use tresor_testkit::wait::HANG;

    use tresor_storage::bounds::{CHUNK_GRAINS_MAX, GRAIN, SEGMENT, SEGMENT_GRAINS};

    use super::*;

    /// A segment with only new chunks.
    fn new_segment(number: u8) -> Step {
        let id = |chunk: u32| ChunkId([[number; 16], [chunk as u8; 16]].concat().try_into().unwrap());
        let data = Bytes::from(vec![number; (GRAIN * CHUNK_GRAINS_MAX) as usize]);
        let chunks = 0..SEGMENT_GRAINS / CHUNK_GRAINS_MAX;
        let runs = chunks.map(|chunk| Run::New {
            grains: CHUNK_GRAINS_MAX as u8,
            id: id(chunk),
            data: data.clone(),
        });
        Step::New(NewLeaf {
            patched: None,
            is_update: false,
            id: id(u32::from(u8::MAX)),
            print: None,
            runs: runs.collect(),
        })
    }

    #[tokio::test]
    async fn each_core_has_a_frame_to_compress_while_the_packer_waits_for_the_first() {
        for count in [1, 2, 16, 64] {
            // Nothing drains this queue.
            let (to_packer, _from_frames) = mpsc::channel(queue(count));
            #[expect(clippy::disallowed_methods, reason = "nothing is sent")]
            let (_settled_in, settled) = mpsc::unbounded_channel();
            let effort = Effort {
                cores: count,
                compression_level: Some(Effort::QUICK),
            };
            let progress = Arc::new(Progress::default());
            let cores = Arc::new(Cores::new(2).unwrap());
            let mut frames = Frames::new(to_packer, settled, cores, effort, Arc::clone(&progress));
            let segments = ((count + 1) * FRAME_PLAIN_TARGET).div_ceil(SEGMENT as usize) as u8;
            let pushing = async {
                for number in 0..segments {
                    assert!(frames.push(0, None, new_segment(number)).await.is_ok());
                }
            };
            tokio::time::timeout(HANG, pushing).await.unwrap();
            let compressed = progress.snapshot().frames_waiting;
            assert!(compressed >= count as u64, "{compressed} frames for {count} cores");
        }
    }

    #[tokio::test]
    async fn frames_that_wait_for_a_core_keep_only_some_segments_and_have_their_chunks_in_order() {
        const CHUNK: usize = (GRAIN * CHUNK_GRAINS_MAX) as usize;
        let effort = Effort {
            cores: 16,
            compression_level: Some(Effort::QUICK),
        };
        let (to_packer, mut from_frames) = mpsc::channel(100);
        #[expect(clippy::disallowed_methods, reason = "nothing is sent")]
        let (_settled_in, settled) = mpsc::unbounded_channel();
        let cores = Arc::new(Cores::new(1).unwrap());
        let (go, wait) = std::sync::mpsc::sync_channel::<()>(0);
        let _busy = cores.run(move || wait.recv());
        let mut frames = Frames::new(to_packer, settled, cores, effort, Arc::default());

        // Each has one chunk more than a frame. Random data is stored uncompressed.
        let mut noise = blake3::Hasher::new().finalize_xof();
        let mut segments: Vec<Bytes> = Vec::new();
        for _ in 0..20 {
            let mut segment = vec![0; FRAME_PLAIN_TARGET + CHUNK];
            noise.fill(&mut segment);
            let segment = Bytes::from(segment);
            let runs = segment.chunks(CHUNK).map(|chunk| Run::New {
                grains: CHUNK_GRAINS_MAX as u8,
                id: ChunkId(*blake3::hash(chunk).as_bytes()),
                data: segment.slice_ref(chunk),
            });
            let leaf = NewLeaf {
                patched: None,
                is_update: false,
                id: ChunkId([0; 32]),
                print: None,
                runs: runs.collect(),
            };
            frames.push(0, None, Step::New(leaf)).await.unwrap();
            segments.push(segment);
        }
        frames.flush().await.unwrap();
        let kept = || segments.iter().filter(|segment| !segment.is_unique()).count();
        assert_eq!(kept(), loans(effort.cores));

        drop((go, frames));
        let mut stored = Vec::new();
        while let Some(message) = from_frames.recv().await {
            if let ToPacker::Frame { table, coded, .. } = message {
                let plain = coded.await.bytes;
                stored.extend_from_slice(plain.strip_prefix(table.table().as_slice()).unwrap());
            }
        }
        assert!(stored == segments.concat());
        assert_eq!(kept(), 0);
    }
}
