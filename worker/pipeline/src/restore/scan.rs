//! Predicts the requests of a restore from its recipe.

use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use futures::{StreamExt as _, stream};
use tresor_storage::ids::PackId;
use tresor_storage::recipe::{NodeSource, Tree};
use tresor_storage::vault::VaultReader;

use super::RestorePreview;
use super::pipeline::{lead_on, wants_of};
use super::plan::{WantedChunk, plan_reads};
use super::share::{LEAVES_IN_FLIGHT, READS_IN_FLIGHT, WINDOW_WANTS};
use crate::error::WorkerError;

/// What a restore of a whole disk to a new target would fetch.
pub async fn preview(
    reader: &Arc<VaultReader>,
    root: tresor_storage::recipe::Root,
    merge_gap: u64,
) -> Result<RestorePreview, WorkerError> {
    let measured = Box::pin(measure(reader, root, merge_gap, None)).await?;
    Ok(measured.preview)
}

/// The result of scanning a recipe.
#[derive(Debug, Default)]
pub(super) struct RecipeScan {
    /// Covers only the scanned segments.
    pub(super) preview: RestorePreview,
    /// The number of segments scanned.
    pub(super) segments: u64,
    /// The byte ranges of the first requests.
    pub(super) first: Vec<(PackId, Range<u64>)>,
}

/// As [`preview`], with an optional deadline.
pub(super) async fn measure(
    reader: &Arc<VaultReader>,
    root: tresor_storage::recipe::Root,
    merge_gap: u64,
    until: Option<Instant>,
) -> Result<RecipeScan, WorkerError> {
    let source: Arc<dyn NodeSource> = Arc::clone(reader) as _;
    let tree = Tree::new(root, reader.vault().ids.clone(), source);
    reader.moves().list().await;
    let mut measured = RecipeScan::default();
    let mut packs = std::collections::BTreeSet::new();
    let mut wants = Vec::new();
    let mut count = |measured: &mut RecipeScan, wants: &mut Vec<WantedChunk>| {
        let preview = &mut measured.preview;
        for read in plan_reads(wants, merge_gap) {
            preview.requests += 1;
            preview.bytes_fetched += read.range.end - read.range.start;
            packs.insert(read.pack);
            if measured.first.len() < READS_IN_FLIGHT {
                measured.first.push((read.pack, read.range));
            }
        }
        preview.bytes_data += wants.iter().map(WantedChunk::bytes).sum::<u64>();
        preview.packs = packs.len() as u64;
        wants.clear();
    };
    while measured.segments < root.segments() && until.is_none_or(|until| Instant::now() < until) {
        let end = (measured.segments + 256).min(root.segments());
        let present = tree.present(measured.segments..end).await?;
        let mut leaves = stream::iter(present)
            .map(|(segment, child)| {
                let tree = &tree;
                async move { (segment, tree.read_leaf(segment, child).await) }
            })
            .buffered(LEAVES_IN_FLIGHT);
        while let Some((segment, leaf)) = leaves.next().await {
            wants.extend(wants_of(segment, &leaf?.entries));
            if wants.len() >= WINDOW_WANTS {
                lead_on(reader, &mut wants).await?;
                count(&mut measured, &mut wants);
            }
        }
        measured.segments = end;
    }
    lead_on(reader, &mut wants).await?;
    count(&mut measured, &mut wants);
    Ok(measured)
}
