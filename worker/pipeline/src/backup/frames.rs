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
use tresor_storage::vault::Backlog;

use super::Effort;
use super::flight::Flight;
use super::level::Chooser;
use super::step::{NewLeaf, Run, Step};
use crate::cores::Cores;
use crate::progress::Progress;

/// Frames and segments on their way to the packer: enough to keep all cores compressing, few enough to stay small.
///
/// The packer takes frames in their order. So while it waits for the first of them, no more than these are compressed.
pub(super) fn queue(cores: usize) -> usize {
    (2 * cores).max(12)
}

/// Room for the table before a frame's chunks: a whole page, so that they begin with one.
const HEAD: usize = 4096;

/// How many segments may stay in memory for frames that wait for a core. About one frame waits for each core, and a segment fills four.
fn loans(cores: usize) -> usize {
    (cores / 4 + 2).min(6)
}

/// The chunks of a frame that is being filled.
///
/// The core that compresses the frame copies them if it can. Then no other core waits for the copy, and zstd finds them in the core's cache.
/// But a slice keeps its whole segment in memory. On a disk with few new chunks, a frame has one from each of many segments. So a frame has slices of one segment at most.
struct Body {
    /// [`HEAD`], then the chunks that are copied.
    buffer: Aligned,
    /// These chunks follow the copied ones.
    slices: Vec<Bytes>,
    /// One of the frames that may be filled or compressed at once.
    permit: OwnedSemaphorePermit,
}

impl Body {
    fn new(mut buffer: Aligned, permit: OwnedSemaphorePermit) -> Self {
        buffer.resize(HEAD);
        let slices = Vec::new();
        Self { buffer, slices, permit }
    }

    /// Copies the slices, which lets their segment go.
    fn gather(&mut self) {
        for slice in self.slices.drain(..) {
            self.buffer.extend_from_slice(&slice);
        }
    }

    /// The frame's plaintext: the table, put right before the chunks, and them.
    fn plain(&mut self, table: &[u8]) -> &[u8] {
        assert!(self.slices.is_empty(), "they are gathered before");
        self.buffer[HEAD - table.len()..HEAD].copy_from_slice(table);
        &self.buffer[HEAD - table.len()..]
    }
}

/// What the packer is told, in order; of several disks in turn.
pub(super) enum ToPacker {
    Disk(usize, Step),
    /// What became of the [`Step::Deferred`] of that key.
    Resolved {
        key: u64,
        step: Step,
    },
    /// Puts the pack as it is, although it is not full, because others wait for its chunks.
    PutPack,
    Frame {
        ticket: u64,
        table: PiecesBuilder,
        ids: Vec<ChunkId>,
        coded: BoxFuture<'static, Compressed>,
    },
    /// Nobody names these tickets any more.
    Forget(BTreeSet<u64>),
}

/// The packer is gone; its own error tells why.
#[derive(Debug)]
pub(super) struct PackerGone;

/// Ids of a pack that is durable and indexed, to be forgotten once every segment that was looked up before has passed.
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
    /// The frames of the present segment keep slices only if it has a loan.
    loan: Option<Arc<OwnedSemaphorePermit>>,
    plain_buffers: Arc<Pool<Aligned>>,
    /// The packer gives them back when it has placed their frames.
    pub(super) coded_buffers: Arc<Pool<Vec<u8>>>,
    level: Chooser,
    /// The packer says here how the store keeps up.
    pub(super) backlog: watch::Sender<Backlog>,
    progress: Arc<Progress>,
    ticket: u64,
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
            level: Chooser::new(effort.compression_level, cores.count(), Instant::now(), cores.worked()),
            backlog: watch::Sender::new(Backlog::default()),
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

    /// Takes what comes next of a disk. A segment that was looked up has a `number` in the flight, and passes here.
    ///
    /// Returns the leaf, with a key, if other sessions are storing some of its chunks. The packer then waits with this segment, and with all after it on that
    /// disk, until [`Self::resolve`].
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

    /// Says what became of a deferred segment: others stored its leaf, or all of its chunks are known or read by now.
    pub(super) async fn resolve(&mut self, key: u64, mut step: Step) -> Result<(), PackerGone> {
        if let Step::New(leaf) = &mut step {
            self.fill(leaf).await?;
        }
        self.send(ToPacker::Resolved { key, step }).await
    }

    /// Lets everything that came so far be put, so that other sessions find it.
    pub(super) async fn put_pack(&mut self) -> Result<(), PackerGone> {
        self.flush().await?;
        self.send(ToPacker::PutPack).await
    }

    /// Gives the new chunks of a leaf their places in frames. After this the leaf holds no data. Chunks that other sessions are storing stay reserved.
    async fn fill(&mut self, leaf: &mut NewLeaf) -> Result<(), PackerGone> {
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

    /// Puts a chunk into the frame that is being filled. Answers the frame's ticket, and the chunk's place in it.
    async fn add(&mut self, id: ChunkId, data: Bytes) -> Result<(u64, u32), PackerGone> {
        if self.table.bytes() + data.len() > FRAME_PLAIN_TARGET {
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

    /// Forgets chunks that the index answers for by now.
    ///
    /// A segment may be looked up before a pack is indexed, and arrive here afterwards. So a pack's ids stay until all segments have passed
    /// that started before the pack was settled. The answer `New` of any later segment would be newer than the insert, which cannot happen.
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

    /// A segment of which the vault has nothing.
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
            id: id(u32::from(u8::MAX)),
            print: None,
            runs: runs.collect(),
        })
    }

    #[tokio::test]
    async fn each_core_has_a_frame_to_compress_while_the_packer_waits_for_the_first() {
        for count in [1, 2, 16, 64] {
            // Nobody takes anything out of it.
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

        // Each has one chunk more than a frame. Noise is stored as it is.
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
