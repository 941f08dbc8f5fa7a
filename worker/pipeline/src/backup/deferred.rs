//! Defers chunks that another session is storing. The backup looks them up again later, and reads and stores any that are still missing.
//!
//! A deferred segment blocks the recipe, because leaves are built in disk order. It never blocks reading: the packer buffers the names
//! of later segments. So it is settled after a fixed number of segments, or after a short wait when nothing is left to read.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tresor_storage::bounds::{GRAIN, SEGMENT};
use tresor_storage::ids::ChunkId;
use tresor_storage::index::LookupResult;
use tresor_vocabulary::counts::Counts;

use super::frames::Frames;
use super::read::ReadError;
use super::segment::DiskContext;
use super::step::{NewLeaf, Run, Step};
use crate::error::WorkerError;

/// Most segments that may queue behind a deferred one: 8 GiB of disk, whose names take about 15 MB.
const BEHIND_MAX: u64 = 2048;
/// How long a disk that is completely read waits for chunks of other sessions. A pack needs a second or two.
const PATIENCE: Duration = Duration::from_secs(5);
/// The wait for a leaf whose chunks are all stored. It is short: the other session may be waiting too, and a leaf is a thousandth of its segment.
const LEAF_PATIENCE: Duration = Duration::from_millis(600);
/// Pause between lookups during these waits.
const PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug)]
struct Deferred {
    segment: u64,
    /// Its key in [`Frames`].
    key: u64,
    leaf: NewLeaf,
}

/// The segments of a disk that wait for other sessions, in disk order.
#[derive(Debug, Default)]
pub(super) struct Deferrals {
    waiting: VecDeque<Deferred>,
    /// The cost of the repeated lookups and reads.
    pub(super) counts: Counts,
}

impl Deferrals {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn add(&mut self, segment: u64, key: u64, leaf: NewLeaf) {
        self.waiting.push_back(Deferred { segment, key, leaf });
    }

    pub(super) async fn settle_far(
        &mut self,
        context: &Arc<DiskContext>,
        frames: &mut Frames,
        segment: u64,
    ) -> Result<(), ReadError> {
        while let Some(first) = self.waiting.front()
            && first.segment + BEHIND_MAX <= segment
        {
            let deferred = self.waiting.pop_front().expect("there is a first");
            let answers = self.ask(context, &deferred.leaf).await;
            self.settle(context, frames, deferred, &answers).await?;
        }
        Ok(())
    }

    pub(super) async fn settle_all(
        &mut self,
        context: &Arc<DiskContext>,
        frames: &mut Frames,
    ) -> Result<(), ReadError> {
        if self.waiting.is_empty() {
            return Ok(());
        }
        // The sessions for which we wait may be waiting for chunks that we have not uploaded yet.
        frames.put_pack().await?;
        let began = Instant::now();
        loop {
            let waited = began.elapsed();
            let mut left = VecDeque::new();
            let mut settled = false;
            for deferred in std::mem::take(&mut self.waiting) {
                let answers = self.ask(context, &deferred.leaf).await;
                let patience = match answers.split_first() {
                    Some((_, runs)) if runs.contains(&LookupResult::Reserved) => PATIENCE,
                    Some((LookupResult::Reserved, _)) => LEAF_PATIENCE,
                    _ => Duration::ZERO,
                };
                if waited < patience {
                    left.push_back(deferred);
                    continue;
                }
                settled |= answers.contains(&LookupResult::New);
                self.settle(context, frames, deferred, &answers).await?;
            }
            self.waiting = left;
            if self.waiting.is_empty() {
                return Ok(());
            }
            if settled {
                // Other sessions may wait for these chunks.
                frames.put_pack().await?;
            }
            sleep(PAUSE).await;
        }
    }

    async fn ask(&mut self, context: &DiskContext, leaf: &NewLeaf) -> Vec<LookupResult> {
        let ids: Vec<ChunkId> = [leaf.id].into_iter().chain(leaf.reserved()).collect();
        self.counts.lookups += ids.len() as u64;
        match context.index.lookup(context.session, &ids).await {
            Ok(answers) => {
                context.damage.correct(context.index.as_ref(), &ids, &answers).await;
                answers.into_iter().map(|answer| context.believed(answer)).collect()
            }
            Err(error) => {
                tracing::warn!(disk = %context.disk, %error, "the index does not answer; storing its chunks as new");
                vec![LookupResult::New; ids.len()]
            }
        }
    }

    /// Ends the wait for a segment. Chunks that the index still does not know are read again.
    ///
    /// `frames` forgets chunks only when a segment passes, so it forgets none between the lookup and this call.
    /// A chunk that this session has uploaded since the answer `New` is therefore found there, and not stored twice.
    async fn settle(
        &mut self,
        context: &Arc<DiskContext>,
        frames: &mut Frames,
        deferred: Deferred,
        answers: &[LookupResult],
    ) -> Result<(), ReadError> {
        let Deferred { segment, key, mut leaf } = deferred;
        let (of_leaf, of_chunks) = answers.split_first().expect("the leaf was asked for");
        let mut answers = of_chunks.iter();
        for run in &mut leaf.runs {
            if let Run::Reserved { grains, id } = *run
                && let Some(LookupResult::Known(at)) = answers.next()
            {
                self.counts.chunks_known += 1;
                *run = Run::Stored { grains, id, at: *at };
            }
        }
        // Read adjacent chunks together. A dead worker leaves thousands of chunks reserved, and each read waits for the disk.
        let is_missing = |run: &Run| matches!(run, Run::Reserved { .. });
        let mut offset = segment * SEGMENT;
        for runs in leaf.runs.chunk_by_mut(|one, next| is_missing(one) == is_missing(next)) {
            if is_missing(&runs[0]) {
                self.read_again(context, offset, runs).await?;
            }
            offset += length_of(runs) as u64;
        }
        let step = match context.take_over(segment, &leaf, *of_leaf).await {
            Some(child) => Step::Stored(child),
            None => Step::New(leaf),
        };
        Ok(frames.resolve(key, step).await?)
    }

    /// Rereads consecutive reserved chunks from `offset`. Each must be unchanged, because the leaf's id is already computed.
    async fn read_again(&mut self, context: &DiskContext, offset: u64, runs: &mut [Run]) -> Result<(), ReadError> {
        let length = length_of(runs);
        let there = length.min((context.source.size() - offset) as usize);
        let read = context
            .source
            .read(offset, tresor_worker_disk::source::buffer(there))
            .await;
        let mut rest = read.map_err(|source| context.source_error(source))?;
        self.counts.bytes_read += there as u64;
        context.progress.add_read(there as u64);
        rest.resize(length, 0);
        let mut chunks = Vec::with_capacity(runs.len());
        for run in runs {
            let Run::Reserved { grains, id } = *run else {
                unreachable!("only reserved chunks are read again")
            };
            let at = offset + (length - rest.len()) as u64;
            let data = rest.split_to(usize::from(grains) * GRAIN as usize).freeze();
            chunks.push((at, id, data.clone()));
            *run = Run::New { grains, id, data };
        }
        let vault = Arc::clone(&context.vault);
        let first_changed = move || chunks.into_iter().find(|(_, id, data)| vault.ids.chunk(data) != *id);
        if let Some((at, ..)) = context.cores.run(first_changed).await {
            let why = format!("the data at {at} has changed since it was first read");
            let disk = context.disk.clone();
            return Err(WorkerError::Changed { disk, why }.into());
        }
        Ok(())
    }
}

fn length_of(runs: &[Run]) -> usize {
    runs.iter().map(|run| (run.grains() * GRAIN) as usize).sum()
}
