//! The encoding of patched leaves, whose entries are parts of chunks. Only vaults of format 2 have them.
//!
//! ```text
//! 'P' u8 · chunks u16 · runs u16 · grains of each chunk u8 · chunk of each run u16 · skip of each run u8 · grains of each run u16
//! · ids of the chunks, 32 B each · hints of the chunks
//! ```
//! A run's chunk is 0 for the next unused one, n for the n-th before that, and 65535 for a hole.
//! Its skip counts from the end of that chunk's previous run, modulo 256. So all columns have small numbers, which compress well.

use std::collections::BTreeMap;

use super::hints::{self, Cursor};
use super::leaf::{Entry, Part};
use crate::bounds::{CHUNK_GRAINS_MAX, SEGMENT_GRAINS};
use crate::error::FormatError;
use crate::ids::{ChunkId, Location};

pub(super) const TAG: u8 = b'P';
const HOLE: u16 = u16::MAX;

/// Returns the bytes that the leaf's id covers, and one hint for each chunk.
pub(super) fn encode(entries: &[Entry]) -> (Vec<u8>, Vec<Location>) {
    let mut known: BTreeMap<ChunkId, (usize, u8)> = BTreeMap::new();
    let [mut lengths, mut chunks, mut skips, mut grains, mut ids] = [const { Vec::new() }; 5];
    let mut hints = Vec::new();
    for entry in entries {
        let (chunk, skip) = entry.part().map_or((HOLE, 0), |part| {
            let next = hints.len();
            let (number, end) = known.entry(part.id).or_insert_with(|| {
                lengths.push(part.of);
                ids.extend(part.id.0);
                hints.push(part.hint);
                (next, 0)
            });
            let before = std::mem::replace(end, part.from + part.grains);
            ((next - *number) as u16, part.from.wrapping_sub(before))
        });
        chunks.extend(chunk.to_le_bytes());
        skips.push(skip);
        grains.extend((entry.grains() as u16).to_le_bytes());
    }
    let counts = [hints.len(), entries.len()].map(|count| (count as u16).to_le_bytes());
    let named = [vec![TAG], counts.concat(), lengths, chunks, skips, grains, ids];
    (named.concat(), hints)
}

/// Returns the bytes that the leaf's id covers, and the entries.
pub(super) fn decode(bytes: &[u8]) -> Result<(&[u8], Vec<Entry>), FormatError> {
    let mut cursor = Cursor::new("patched leaf", bytes);
    let (_tag, count, runs) = (cursor.u8()?, usize::from(cursor.u16()?), usize::from(cursor.u16()?));
    if count == 0 || runs > SEGMENT_GRAINS as usize {
        return Err(cursor.malformed("has no chunk, or more runs than a segment has grains"));
    }
    let numbers = |bytes: &[u8]| Vec::from_iter(bytes.as_chunks().0.iter().map(|two| u16::from_le_bytes(*two)));
    let lengths = cursor.take(count)?;
    let chunks = numbers(cursor.take(runs * 2)?);
    let skips = cursor.take(runs)?;
    let grains = numbers(cursor.take(runs * 2)?);
    let ids = cursor.take(count * 32)?.as_chunks().0;
    let named = &bytes[..bytes.len() - cursor.remaining()];
    let hints = hints::decode(&mut cursor, count)?;
    let (mut ends, mut used) = (vec![0_u8; count], 0_usize);
    let entries = (0..runs).map(|run| {
        let grains = Some(grains[run]).filter(|grains| *grains > 0)?;
        if chunks[run] == HOLE {
            return Some(Entry::Hole { grains });
        }
        let number = used.checked_sub(chunks[run].into()).filter(|number| *number < count)?;
        used = used.max(number + 1);
        let part = Part {
            id: ChunkId(ids[number]),
            hint: hints[number],
            of: lengths[number],
            from: ends[number].wrapping_add(skips[run]),
            grains: grains.try_into().ok()?,
        };
        ends[number] = part.from.checked_add(part.grains)?;
        (ends[number] <= part.of && u32::from(part.of) <= CHUNK_GRAINS_MAX).then_some(Entry::Part(part))
    });
    // ◆ A backup encodes a leaf again when its chunks have moved, and keeps its id. So only one encoding is valid.
    let entries = entries.collect::<Option<Vec<_>>>();
    let entries = entries.filter(|entries| encode(entries).0 == named);
    let entries = entries.ok_or_else(|| cursor.malformed("has runs that do not fit its chunks"))?;
    cursor.finish()?;
    Ok((named, entries))
}
