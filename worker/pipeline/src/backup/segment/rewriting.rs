//! Stores a whole segment again, if [`rewrite`] finds it too costly to read.

use std::sync::Arc;

use tresor_storage::bounds::GRAIN;
use tresor_vocabulary::counts::Counts;

use super::DiskContext;
use super::naming::{SegmentVerdict, name_segment};
use crate::backup::plan::SegmentAction;
use crate::backup::rewrite;
use crate::backup::step::{NewLeaf, Step};
use crate::error::WorkerError;

impl DiskContext {
    /// The last step for a changed segment: stores it again, or asks the index for its new chunks.
    pub(super) async fn rewrite_or_look_up(
        &self,
        segment: u64,
        leaf: NewLeaf,
        counts: &mut Counts,
    ) -> Result<Step, WorkerError> {
        if let Some(budget) = &self.rewrites
            && leaf.is_update
            && rewrite::is_costly(&leaf)
            && budget.take().await
        {
            let known_grains = leaf.data_grains().saturating_sub(leaf.new_grains());
            counts.bytes_rewritten += u64::from(known_grains) * u64::from(GRAIN);
            drop(leaf);
            return Box::pin(self.rewrite(segment, counts)).await;
        }
        Ok(self.look_up(segment, leaf, counts).await)
    }

    /// Reads and cuts the segment anew, and relies on nothing in the vault. The index is not asked, because it would name the old places.
    async fn rewrite(&self, segment: u64, counts: &mut Counts) -> Result<Step, WorkerError> {
        let SegmentAction::Read(reads) = self.plan_read(segment).await? else {
            return Ok(self.holes(&(segment..segment + 1)));
        };
        let data = self.read_ranges(segment, &reads, counts).await?;
        let (vault, cutter, prints) = (Arc::clone(&self.vault), self.cutter.clone(), self.prints.clone());
        let is_cached = self.grain_cache.is_some();
        let name = move || {
            let named = name_segment(&vault, &cutter, &prints, None, &data);
            (named, is_cached.then(|| prints.of_grains(&data)))
        };
        let (SegmentVerdict::New(leaf), grain_prints) = self.cores.run(name).await else {
            return Ok(self.holes(&(segment..segment + 1)));
        };
        if let Some((cache, prints)) = self.grain_cache.as_ref().zip(grain_prints) {
            cache.put(segment, leaf.id, &prints).await;
        }
        self.count_done(segment, &leaf, counts);
        Ok(Step::New(leaf))
    }
}
