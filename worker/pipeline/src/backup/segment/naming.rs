//! Cuts a segment into chunks, and computes their ids and that of its leaf. Pure.

use bytes::Bytes;
use tresor_storage::bounds::GRAIN;
use tresor_storage::chunk::{Cutter, Fingerprint, Fingerprinter, Tile};
use tresor_storage::ids::ChunkId;
use tresor_storage::recipe::leaf_id;
use tresor_storage::vault::Vault;

use crate::backup::step::{NewLeaf, Run};

/// The classification of a segment after it was read.
pub(super) enum SegmentVerdict {
    Hole,
    Unchanged,
    New(NewLeaf),
}

pub(super) fn name_segment(
    vault: &Vault,
    cutter: &Cutter,
    prints: &Fingerprinter,
    before: Option<Fingerprint>,
    data: &Bytes,
) -> SegmentVerdict {
    let known = before.map(|before| (before, prints.of(data)));
    if let Some((before, now)) = known
        && before == now
    {
        return SegmentVerdict::Unchanged;
    }
    let runs = cut_and_name(vault, cutter, data);
    match name_leaf(vault, &runs) {
        None => SegmentVerdict::Hole,
        Some(id) => SegmentVerdict::New(NewLeaf {
            id,
            print: Some(known.map_or_else(|| prints.of(data), |(_, now)| now)),
            runs,
            patched: None,
            is_update: false,
        }),
    }
}

fn cut_and_name(vault: &Vault, cutter: &Cutter, data: &Bytes) -> Vec<Run> {
    let mut tiles = Vec::with_capacity(256);
    cutter.cut(data, true, &mut tiles);
    let mut at = 0;
    tiles
        .into_iter()
        .map(|tile| {
            let start = at;
            at += tile.grains() as usize * GRAIN as usize;
            match tile {
                Tile::Hole { grains } => Run::Hole { grains },
                Tile::Chunk { grains } => {
                    let data = data.slice(start..at);
                    Run::New {
                        grains,
                        id: vault.ids.chunk(&data),
                        data,
                    }
                }
            }
        })
        .collect()
}

/// The id of the leaf with these runs, or `None` if all are holes.
pub(super) fn name_leaf(vault: &Vault, runs: &[Run]) -> Option<ChunkId> {
    if runs.iter().all(|run| matches!(run, Run::Hole { .. })) {
        return None;
    }
    let named = runs.iter().map(|run| match run {
        Run::Hole { grains } => (*grains, None),
        Run::Stored { grains, id, .. }
        | Run::New { grains, id, .. }
        | Run::Reserved { grains, id }
        | Run::Framed { grains, id, .. } => (u16::from(*grains), Some(*id)),
    });
    Some(leaf_id(&vault.ids, named))
}
