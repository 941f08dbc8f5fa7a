//! Divides a job's work into batches, which other workers run under leases of their own.
//!
//! The job runs batches itself, too. So it ends even if no other worker helps, or if the queue fails.
//! It takes a batch back if that batch fails, or is late. Every batch must therefore be safe to run twice, and at any later time.
//!
//! A batch decides nothing. The job lists the store, publishes points and reports damage, in the same order as without batches.

mod dispatch;
pub mod testing;
#[cfg(test)]
mod tests;

/// The messages of `proto/tresor_batches.proto`.
#[allow(missing_docs, reason = "generated; the .proto file is commented")]
pub mod messages {
    include!(concat!(env!("OUT_DIR"), "/tresor.batches.v1.rs"));
}

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use prost::Message as _;

use crate::error::FormatError;
use crate::ids::PackId;
use crate::index::rebuild::PackList;

pub use messages::task::Kind as Task;
pub use messages::task_result::Kind as TaskResult;

/// Work on fewer packs is not divided: 4 GiB at most.
pub const PACKS_MIN: usize = 128;
/// The most packs in a batch: about 10 GB.
pub const BATCH_PACKS_MAX: usize = 320;
/// Each worker should get this many batches, so that the last ones leave few workers idle.
const BATCHES_PER_WORKER: usize = 8;

/// A job's batches in the coordinator's log.
#[async_trait]
pub trait BatchQueue: Send + Sync + 'static {
    /// Applies a change, and returns the status afterwards. After `None`, any part of the change may have been applied.
    async fn exchange(&self, change: QueueChange) -> Option<QueueStatus>;
}

/// A change that is safe to repeat.
#[derive(Debug, Clone, Default)]
pub struct QueueChange {
    /// Encoded tasks, by the ids of their batches.
    pub add: BTreeMap<u64, Bytes>,
    /// Batches to cancel, or whose results the job has taken.
    pub remove: Vec<u64>,
    /// The progress from which the job's next attempt continues.
    pub checkpoint: Option<Bytes>,
    pub reads_checkpoint: bool,
}

#[derive(Debug, Clone, Default)]
pub struct QueueStatus {
    /// How many other workers may run the job's batches.
    pub helpers: usize,
    /// A failed batch is missing here.
    pub batches: BTreeMap<u64, BatchState>,
    pub checkpoint: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BatchState {
    Queued,
    Running,
    /// The encoded result.
    Done(Bytes),
}

/// Which worker has run a batch. A job counts the progress of its own batches while they run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunBy {
    Job,
    Helper,
}

/// One phase of a job, as a sequence of tasks.
pub trait DividedWork: Send {
    /// `workers` includes the job's own worker.
    fn next_task(&mut self, workers: usize) -> Option<Task>;

    /// Gets exactly one result for each task, in any order.
    fn accept(&mut self, result: TaskResult, by: RunBy) -> Result<(), FormatError>;

    /// The progress to record, unless the store itself shows it.
    fn checkpoint(&self) -> Option<Bytes> {
        None
    }
}

/// A job's means to divide its work.
#[derive(Clone)]
pub struct Divider {
    queue: Arc<dyn BatchQueue>,
    /// [`PACKS_MIN`], except in simulations.
    pub packs_min: usize,
}

impl Divider {
    pub fn new(queue: Arc<dyn BatchQueue>) -> Self {
        let packs_min = PACKS_MIN;
        Self { queue, packs_min }
    }

    /// How many workers would share work on so many packs, including the job's own.
    pub async fn workers_for(&self, packs: usize) -> usize {
        if packs < self.packs_min {
            return 1;
        }
        let status = self.queue.exchange(QueueChange::default()).await;
        1 + status.map_or(0, |status| status.helpers)
    }
}

/// The units in one batch, if `workers` share `units` in all.
pub fn batch_size(units: usize, workers: usize, max: usize) -> usize {
    (units / (workers * BATCHES_PER_WORKER)).clamp(1, max)
}

impl Task {
    pub fn to_bytes(&self) -> Bytes {
        let mut bytes = Vec::new();
        self.encode(&mut bytes);
        bytes.into()
    }

    /// `None` for a task of a later version.
    pub fn from_bytes(bytes: Bytes) -> Option<Self> {
        messages::Task::decode(bytes).ok()?.kind
    }
}

impl TaskResult {
    pub fn to_bytes(&self) -> Bytes {
        let mut bytes = Vec::new();
        self.encode(&mut bytes);
        bytes.into()
    }

    fn from_bytes(bytes: Bytes) -> Option<Self> {
        messages::TaskResult::decode(bytes).ok()?.kind
    }
}

pub(crate) const WRONG_KIND: FormatError = FormatError::Malformed("batch", "belongs to another kind of job");

pub(crate) fn encode_list(packs: impl IntoIterator<Item = (PackId, u64)>) -> Bytes {
    let short = |(pack, length)| (pack, u32::try_from(length).unwrap_or(u32::MAX));
    PackList::from_iter(packs.into_iter().map(short)).encode().into()
}

pub(crate) fn encode_ids(packs: impl IntoIterator<Item = PackId>) -> Bytes {
    encode_list(packs.into_iter().map(|pack| (pack, 0)))
}

pub(crate) fn decode_ids(list: &[u8]) -> Result<Vec<PackId>, FormatError> {
    Ok(PackList::decode(list)?.iter().map(|(pack, _)| pack).collect())
}
