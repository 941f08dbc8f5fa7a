//! The last step of a backup's data: puts frames into packs, and leaves in order into recipes.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use tokio::sync::{mpsc, watch};
use tresor_storage::buffers::Pool;
use tresor_storage::ids::ChunkId;
use tresor_storage::pack::PlacedFrame;
use tresor_storage::recipe::{Entry, Leaf, LeafSink, RangeLeaf};
use tresor_storage::seal::FrameKind;
use tresor_storage::vault::{PackWriteTotals, PackWriter, UploadPressure};
use tresor_worker_host::progress::{Progress, Stage};

use super::frames::ToPacker;
use super::step::{Run, Step};
use crate::error::WorkerError;

struct DiskQueue<L: LeafSink> {
    /// Its recipe, or the leaves of a range. Taken when the disk is complete.
    leaves: Option<L>,
    /// Steps that wait for their frames to be placed, each with its sequence number across all disks.
    waiting: VecDeque<(u64, Step)>,
    made: Option<L::Made>,
}

const OPEN: &str = "nothing comes after a disk's end";

pub(super) struct Packer<L: LeafSink> {
    writer: PackWriter,
    disks: Vec<DiskQueue<L>>,
    progress: Arc<Progress>,
    /// Indexed ids that are already reported as progress.
    inserted: u64,
    settled: mpsc::UnboundedSender<Vec<ChunkId>>,
    coded_buffers: Arc<Pool<Vec<u8>>>,
    backlog: watch::Sender<UploadPressure>,
    /// Frames that leaves may still refer to, by ticket.
    placed: HashMap<u64, PlacedFrame>,
    /// Frames are placed in ticket order. All lower tickets are placed.
    next_ticket: u64,
    /// A sequence number that counts steps and `Forget` messages.
    line: u64,
    /// Tickets to forget once every disk is past the sequence number.
    forget: VecDeque<(u64, BTreeSet<u64>)>,
    /// Outcomes of deferred segments that still wait for frames or for their turn, by key.
    resolved: HashMap<u64, Step>,
}

impl<L: LeafSink> Packer<L> {
    pub(super) fn new(
        writer: PackWriter,
        disks: Vec<L>,
        progress: Arc<Progress>,
        settled: mpsc::UnboundedSender<Vec<ChunkId>>,
        (coded_buffers, backlog): (Arc<Pool<Vec<u8>>>, watch::Sender<UploadPressure>),
    ) -> Self {
        Self {
            disks: disks
                .into_iter()
                .map(|leaves| DiskQueue {
                    leaves: Some(leaves),
                    waiting: VecDeque::new(),
                    made: None,
                })
                .collect(),
            writer,
            progress,
            inserted: 0,
            settled,
            coded_buffers,
            backlog,
            placed: HashMap::new(),
            next_ticket: 0,
            line: 0,
            forget: VecDeque::new(),
            resolved: HashMap::new(),
        }
    }

    /// Runs until the sender is dropped, then makes everything durable. Returns the result of each disk, in order.
    pub(super) async fn run(
        mut self,
        mut from_frames: mpsc::Receiver<ToPacker>,
    ) -> Result<(Vec<L::Made>, PackWriteTotals), WorkerError> {
        while let Some(message) = from_frames.recv().await {
            match message {
                ToPacker::Frame {
                    ticket,
                    table,
                    ids,
                    coded,
                } => {
                    let waiting = self.progress.time(Stage::Compress);
                    let coded = coded.await;
                    drop(waiting);
                    self.progress.frame_ends();
                    debug_assert_eq!(ticket, self.next_ticket);
                    let packing = self.progress.time(Stage::Pack);
                    let placed = self.writer.place(FrameKind::Data, &table, &ids, &coded).await?;
                    drop(packing);
                    self.backlog.send_replace(self.writer.backlog());
                    self.coded_buffers.give(coded.bytes);
                    self.progress.add_new(table.bytes() as u64);
                    self.progress.add_stored(u64::from(placed.length));
                    self.placed.insert(ticket, placed);
                    self.next_ticket = ticket + 1;
                    self.drain_all().await?;
                    let settled = self.writer.take_settled().await?;
                    if !settled.is_empty() {
                        let inserted = self.writer.written().ids_indexed;
                        self.progress.add_inserted(inserted - self.inserted);
                        self.inserted = inserted;
                        // The receiver is gone only if the backup fails anyway.
                        let _ = self.settled.send(settled);
                    }
                }
                ToPacker::Disk(disk, step) => {
                    self.line += 1;
                    self.disks[disk].waiting.push_back((self.line, step));
                    self.drain(disk).await?;
                    self.forget();
                }
                ToPacker::Resolved { key, step } => {
                    self.resolved.insert(key, step);
                    self.drain_all().await?;
                }
                ToPacker::PutPack => {
                    for leaves in self.disks.iter_mut().filter_map(|disk| disk.leaves.as_mut()) {
                        leaves.flush(&mut self.writer).await?;
                    }
                    self.writer.put_pack().await?;
                }
                ToPacker::Forget(tickets) => {
                    self.line += 1;
                    self.forget.push_back((self.line, tickets));
                    self.forget();
                }
            }
        }
        let made: Option<Vec<L::Made>> = self.disks.into_iter().map(|disk| disk.made).collect();
        // A missing result means that an earlier stage was interrupted. Discard the rest.
        let made = made.ok_or(WorkerError::Interrupted)?;
        let (before, progress) = (self.inserted, Arc::clone(&self.progress));
        let written = self.writer.finish().await?;
        progress.add_inserted(written.ids_indexed - before);
        Ok((made, written))
    }

    /// Whether the frames of all chunks that a step names are placed.
    fn is_ready(&self, step: &Step) -> bool {
        match step {
            Step::New(leaf) => leaf.runs.iter().all(|run| match run {
                Run::Framed { ticket, .. } => *ticket < self.next_ticket,
                _ => true,
            }),
            Step::Deferred(key) => self.resolved.get(key).is_some_and(|step| self.is_ready(step)),
            Step::Holes(_) | Step::Stored(_) | Step::Made(_) | Step::End => true,
        }
    }

    async fn drain_all(&mut self) -> Result<(), WorkerError> {
        for disk in 0..self.disks.len() {
            self.drain(disk).await?;
        }
        self.forget();
        Ok(())
    }

    /// Forgets frames that no waiting step needs. Steps that arrived before the `Forget` message may still need them.
    /// The leaf of a deferred segment also refers to frames. Its `Step::Deferred` waits here as a placeholder, and keeps them.
    fn forget(&mut self) {
        let waits = self.disks.iter().filter_map(|disk| disk.waiting.front());
        let first = waits.map(|(line, _)| *line).min().unwrap_or(u64::MAX);
        while let Some((line, tickets)) = self.forget.front()
            && *line < first
        {
            for ticket in tickets {
                self.placed.remove(ticket);
            }
            self.forget.pop_front();
        }
    }

    async fn drain(&mut self, disk: usize) -> Result<(), WorkerError> {
        while let Some((_, step)) = self.disks[disk].waiting.front()
            && self.is_ready(step)
        {
            let (_, step) = self.disks[disk].waiting.pop_front().expect("there is a first");
            let step = match step {
                Step::Deferred(key) => self.resolved.remove(&key).expect("it is ready, so it is resolved"),
                step => step,
            };
            if let Step::End = step {
                let leaves = self.disks[disk].leaves.take().expect(OPEN);
                self.disks[disk].made = Some(leaves.finish(&mut self.writer).await?);
                continue;
            }
            let (leaves, writer) = (self.disks[disk].leaves.as_mut().expect(OPEN), &mut self.writer);
            match step {
                Step::Holes(segments) => {
                    for _ in 0..segments {
                        leaves.push(RangeLeaf::Hole, writer).await?;
                    }
                }
                Step::Stored(child) => leaves.push(RangeLeaf::Stored(child), writer).await?,
                Step::New(leaf) => {
                    let chunks = leaf_of(leaf.runs, &self.placed);
                    let bytes = match leaf.patched {
                        Some(patched) => with_hints(patched, &chunks).encode(),
                        None => chunks.encode(),
                    };
                    leaves.push_new(leaf.id, leaf.print, bytes, writer).await?;
                }
                Step::Made(made) => {
                    for leaf in made {
                        leaves.push(leaf, writer).await?;
                    }
                }
                Step::Deferred(_) | Step::End => unreachable!("they became something else above"),
            }
        }
        Ok(())
    }
}

/// The leaf of these runs, whose frames are all `placed`.
fn leaf_of(runs: Vec<Run>, placed: &HashMap<u64, PlacedFrame>) -> Leaf {
    let entries = runs
        .into_iter()
        .map(|run| match run {
            Run::Hole { grains } => Entry::Hole { grains },
            Run::Stored { grains, id, at } => Entry::Chunk { grains, id, hint: at },
            Run::Framed {
                grains,
                id,
                ticket,
                place,
            } => {
                let placed = placed
                    .get(&ticket)
                    .expect("tickets are forgotten only after the last leaf that names them");
                Entry::Chunk {
                    grains,
                    id,
                    hint: placed.at(place),
                }
            }
            Run::New { .. } | Run::Reserved { .. } => {
                unreachable!("`frames` sends a leaf when it has given each chunk a place")
            }
        })
        .collect();
    Leaf { entries }
}

/// Gives a patched leaf the locations of its `new` chunks.
fn with_hints(mut patched: Leaf, new: &Leaf) -> Leaf {
    let hints: HashMap<_, _> = new.chunks().map(|chunk| (chunk.id, chunk.hint)).collect();
    for entry in &mut patched.entries {
        if let Entry::Part(part) = entry {
            part.hint = hints.get(&part.id).copied().unwrap_or(part.hint);
        }
    }
    patched
}
