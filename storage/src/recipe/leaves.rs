//! Takes the leaves of a disk in order, and collects those of a range for another worker's recipe.

use super::builder::NodeSink;
use super::node::Child;
use crate::bounds::RECIPE_FRAME_TARGET;
use crate::chunk::Fingerprint;
use crate::error::Result;
use crate::ids::ChunkId;

/// The result of backing up one segment of a range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RangeLeaf {
    /// The whole segment is a hole.
    Hole,
    /// Its leaf was stored already.
    Stored(Child),
    /// Its leaf was newly stored with the range, so the nodes above it need new hints.
    New(Child),
}

/// Takes the leaves of a disk, or of a range of it, in order, and stores those that are new.
pub trait LeafSink: Send + 'static {
    /// The result: the disk's root, or the leaves of the range.
    type Made: Send + 'static;

    /// Takes the next segment, whose leaf is stored, or which needs none.
    fn push(&mut self, leaf: RangeLeaf, sink: &mut dyn NodeSink) -> impl Future<Output = Result<()>> + Send;

    /// Takes the next segment, whose leaf has these `bytes` and is stored with others that are new.
    fn push_new(
        &mut self,
        id: ChunkId,
        print: Option<Fingerprint>,
        bytes: Vec<u8>,
        sink: &mut dyn NodeSink,
    ) -> impl Future<Output = Result<()>> + Send;

    /// Stores the collected leaves and nodes, however few.
    fn flush(&mut self, sink: &mut dyn NodeSink) -> impl Future<Output = Result<()>> + Send;

    /// Stores the rest, after the last segment was pushed.
    fn finish(self, sink: &mut dyn NodeSink) -> impl Future<Output = Result<Self::Made>> + Send;
}

/// The leaves of a range, in order.
#[derive(Debug, Default)]
pub struct LeafRun {
    done: Vec<RangeLeaf>,
    /// For each leaf in `batch`, its index in `done` and its fingerprint.
    waiting: Vec<(usize, Option<Fingerprint>)>,
    batch: Vec<(ChunkId, Vec<u8>)>,
    batch_bytes: usize,
}

impl LeafRun {
    /// Stores the batched leaves, however few, and records their locations.
    async fn store_batch(&mut self, sink: &mut dyn NodeSink) -> Result<()> {
        if self.batch.is_empty() {
            return Ok(());
        }
        let locations = sink.place_nodes(&self.batch).await?;
        for (((place, print), (id, _)), hint) in self.waiting.drain(..).zip(&self.batch).zip(locations) {
            self.done[place] = RangeLeaf::New(Child { id: *id, hint, print });
        }
        self.batch.clear();
        self.batch_bytes = 0;
        Ok(())
    }
}

impl LeafSink for LeafRun {
    type Made = Vec<RangeLeaf>;

    async fn push(&mut self, leaf: RangeLeaf, _: &mut dyn NodeSink) -> Result<()> {
        self.done.push(leaf);
        Ok(())
    }

    async fn push_new(
        &mut self,
        id: ChunkId,
        print: Option<Fingerprint>,
        bytes: Vec<u8>,
        sink: &mut dyn NodeSink,
    ) -> Result<()> {
        if self.batch_bytes >= RECIPE_FRAME_TARGET {
            self.store_batch(sink).await?;
        }
        self.batch_bytes += bytes.len();
        self.waiting.push((self.done.len(), print));
        self.batch.push((id, bytes));
        // `store_batch` replaces this placeholder.
        self.done.push(RangeLeaf::Hole);
        Ok(())
    }

    async fn flush(&mut self, sink: &mut dyn NodeSink) -> Result<()> {
        self.store_batch(sink).await
    }

    async fn finish(mut self, sink: &mut dyn NodeSink) -> Result<Vec<RangeLeaf>> {
        self.store_batch(sink).await?;
        Ok(self.done)
    }
}
