//! Builds a patched leaf from the parent's leaf and the changed grains. Pure.
//!
//! Unchanged grains stay in the parent's chunks. The leaf names each chunk itself, so no reader needs another leaf.

use bytes::Bytes;
use tresor_storage::bounds::{CHUNK_GRAINS_MAX, GRAIN, SEGMENT_GRAINS};
use tresor_storage::chunk::{Cutter, IdKeys, is_zero};
use tresor_storage::recipe::{Entry, Leaf, NOWHERE, Part};

use super::step::Run;

/// A change of this many consecutive grains is cut by content, because other disks may have the same file. Shorter ones share chunks.
const RUN_CUT: usize = 16;
/// The most chunks of a patched leaf, and their most grains together. They bound the leaf's size, and what a restore decodes.
const CHUNKS_MAX: usize = 384;
const GRAINS_MAX: u32 = 5 * SEGMENT_GRAINS;

/// A grain's number in its segment, and its new bytes.
pub(super) type ChangedGrain = (usize, Bytes);

/// Returns the leaf and its new chunks, whose hints the packer fills in. `changed` ascends.
///
/// Returns `None` if the whole segment should be cut again: most of its data is new, or the leaf would exceed a bound.
pub(super) fn build(
    keys: &IdKeys,
    cutter: &Cutter,
    parent: &Leaf,
    changed: &[ChangedGrain],
) -> Option<(Leaf, Vec<Run>)> {
    let mut grains = Vec::from_iter(parent.by_grain());
    changed.iter().for_each(|(at, _)| grains[*at] = None);
    let written = Vec::from_iter(changed.iter().filter(|(_, data)| !is_zero(data)));
    if written.len() >= 3 * grains.iter().flatten().count() {
        return None;
    }
    let (mut runs, mut short) = (Vec::new(), Vec::new());
    let mut add = |members: &[&ChangedGrain], data: Bytes| {
        let (id, of) = (keys.chunk(&data), members.len() as u8);
        for (from, (at, _)) in (0..).zip(members) {
            grains[*at] = Some(Part {
                id,
                hint: NOWHERE,
                of,
                from,
                grains: 1,
            });
        }
        runs.push(Run::New { grains: of, id, data });
    };
    for mut run in written.chunk_by(|one, next| one.0 + 1 == next.0) {
        if run.len() < RUN_CUT {
            short.extend(run);
            continue;
        }
        let (mut data, mut tiles) = (join(run), Vec::new());
        cutter.cut(&data, true, &mut tiles);
        for tile in tiles {
            let (members, rest) = run.split_at(tile.grains() as usize);
            add(members, data.split_to(members.len() * GRAIN as usize));
            run = rest;
        }
    }
    for members in short.chunks(CHUNK_GRAINS_MAX as usize) {
        add(members, join(members));
    }
    let leaf = leaf_of(grains);
    let lengths = Vec::from_iter(leaf.chunks().map(|chunk| u32::from(chunk.of)));
    (lengths.len() <= CHUNKS_MAX && lengths.iter().sum::<u32>() <= GRAINS_MAX).then_some((leaf, runs))
}

fn join(grains: &[&ChangedGrain]) -> Bytes {
    Vec::from_iter(grains.iter().map(|(_, data)| &data[..])).concat().into()
}

fn leaf_of(grains: Vec<Option<Part>>) -> Leaf {
    let mut entries = Vec::new();
    for grain in grains {
        match (entries.last_mut(), grain) {
            (Some(Entry::Hole { grains }), None) => *grains += 1,
            (Some(Entry::Part(last)), Some(next)) if (last.id, last.from + last.grains) == (next.id, next.from) => {
                last.grains += 1;
            }
            _ => entries.push(grain.map_or(Entry::Hole { grains: 1 }, Entry::Part)),
        }
    }
    Leaf { entries }
}
