//! Leaves. Each lists the contents of one segment.
//!
//! ```text
//! 'L' u8 · entries u16 · lengths × u16 (bit 15: hole; grains below) · ids of the chunks, 32 B each · hints of the chunks
//! ```
//! The leaf's id covers everything before the hints.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::bounds::{CHUNK_GRAINS_MAX, GRAIN, RECIPE_NODE_MAX, SEGMENT_GRAINS};
use crate::chunk::IdKeys;
use crate::error::FormatError;
use crate::ids::{ChunkId, Location};

use super::hints::{self, Cursor};
use super::patched;

const TAG: u8 = b'L';
const HOLE: u16 = 1 << 15;

/// A run of grains of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Entry {
    /// Reads as zeros.
    Hole {
        /// Length in grains.
        grains: u16,
    },
    /// Data that is stored as one chunk.
    Chunk {
        /// Length in grains.
        grains: u8,
        /// The keyed hash of the chunk's contents.
        id: ChunkId,
        /// The chunk's location when the leaf was written.
        hint: Location,
    },
    /// Data of a patched leaf.
    Part(Part),
}

/// Consecutive grains of a chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Part {
    /// The keyed hash of the whole chunk.
    pub id: ChunkId,
    /// The chunk's location when the leaf was written.
    pub hint: Location,
    /// Grains of the whole chunk.
    pub of: u8,
    /// The part's first grain in the chunk.
    pub from: u8,
    /// Grains of the part.
    pub grains: u8,
}

impl Part {
    /// The part's bytes within its chunk. Fails unless the chunk's `length` is as the recipe says.
    pub fn within(&self, length: usize) -> Result<Range<usize>, FormatError> {
        let bytes = |grains: u8| usize::from(grains) * GRAIN as usize;
        match length == bytes(self.of) {
            true => Ok(bytes(self.from)..bytes(self.from + self.grains)),
            false => Err(FormatError::Malformed(
                "chunk",
                "has another length than its recipe says",
            )),
        }
    }
}

impl Entry {
    /// Its chunk, unless it is a hole or less than a whole chunk.
    pub fn whole_chunk(&self) -> Option<Part> {
        self.part().filter(|part| part.grains == part.of)
    }

    /// Its data, or `None` for a hole.
    pub fn part(&self) -> Option<Part> {
        match *self {
            Self::Hole { .. } => None,
            Self::Chunk { grains, id, hint } => Some(Part {
                id,
                hint,
                of: grains,
                from: 0,
                grains,
            }),
            Self::Part(part) => Some(part),
        }
    }

    /// Length in grains.
    pub fn grains(&self) -> u32 {
        match self {
            Self::Hole { grains } => u32::from(*grains),
            Self::Chunk { grains, .. } | Self::Part(Part { grains, .. }) => u32::from(*grains),
        }
    }
}

/// The entries of one segment.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Leaf {
    /// The entries cover the segment exactly. Two holes are never adjacent.
    pub entries: Vec<Entry>,
}

/// Computes a leaf's id from the lengths of its runs in grains and the ids of its chunks.
pub fn leaf_id(keys: &IdKeys, runs: impl Iterator<Item = (u16, Option<ChunkId>)> + Clone) -> ChunkId {
    keys.leaf(&named_part(runs))
}

/// Encodes the part of a leaf that its id covers.
fn named_part(runs: impl Iterator<Item = (u16, Option<ChunkId>)> + Clone) -> Vec<u8> {
    let count = runs.clone().count();
    let mut bytes = Vec::with_capacity(3 + count * 34);
    bytes.push(TAG);
    bytes.extend_from_slice(&(count as u16).to_le_bytes());
    for (grains, id) in runs.clone() {
        let length = if id.is_some() { grains } else { grains | HOLE };
        bytes.extend_from_slice(&length.to_le_bytes());
    }
    for (_, id) in runs {
        if let Some(id) = id {
            bytes.extend_from_slice(&id.0);
        }
    }
    bytes
}

impl Leaf {
    /// The bytes that the id covers, and the hints that follow them.
    fn halves(&self) -> (Vec<u8>, Vec<Location>) {
        if self.is_patched() {
            return patched::encode(&self.entries);
        }
        let run = |entry: &Entry| (entry.grains() as u16, entry.part().map(|part| part.id));
        (named_part(self.entries.iter().map(run)), self.hints())
    }

    /// Whether it has parts of chunks. Its id then depends on the segment's history, too.
    pub fn is_patched(&self) -> bool {
        self.entries.iter().any(|entry| matches!(entry, Entry::Part(_)))
    }

    /// The chunks that it needs. A chunk with several parts comes once.
    pub fn chunks(&self) -> impl Iterator<Item = Part> + '_ {
        let mut seen = BTreeSet::new();
        let is_first = move |entry: &&Entry| !matches!(entry, Entry::Part(part) if !seen.insert(part.id));
        self.entries.iter().filter(is_first).filter_map(Entry::part)
    }

    /// For each grain, the part that holds just this grain, or `None` in a hole.
    pub fn by_grain(&self) -> impl Iterator<Item = Option<Part>> + '_ {
        self.entries.iter().flat_map(|entry| {
            (0..entry.grains()).map(|at| {
                entry.part().map(|part| Part {
                    from: part.from + at as u8,
                    grains: 1,
                    ..part
                })
            })
        })
    }

    /// Whether it has no chunk.
    pub fn is_hole(&self) -> bool {
        self.entries.iter().all(|e| matches!(e, Entry::Hole { .. }))
    }

    /// The keyed hash of the lengths and chunk ids.
    pub fn id(&self, keys: &IdKeys) -> ChunkId {
        keys.leaf(&self.halves().0)
    }

    /// Where its chunks are, in order.
    pub fn hints(&self) -> Vec<Location> {
        self.entries
            .iter()
            .filter_map(|entry| Some(entry.part()?.hint))
            .collect()
    }

    /// Replaces the hints of the chunks, in order. The id stays the same. Panics if there are fewer locations than chunks.
    pub fn lead_to(&mut self, places: &[Location]) {
        let mut places = places.iter();
        for entry in &mut self.entries {
            if let Entry::Chunk { hint, .. } | Entry::Part(Part { hint, .. }) = entry {
                *hint = *places.next().expect("a place for each chunk");
            }
        }
    }

    /// Encodes the leaf with its hints.
    pub fn encode(&self) -> Vec<u8> {
        let (mut bytes, hints) = self.halves();
        hints::encode(&hints, &mut bytes);
        bytes
    }

    /// Decodes a leaf, and checks that it has this `id` and covers exactly `grains` grains.
    pub fn decode(bytes: &[u8], keys: &IdKeys, id: ChunkId, grains: u32) -> Result<Self, FormatError> {
        let what = "recipe leaf";
        FormatError::check_bound(what, bytes.len(), RECIPE_NODE_MAX)?;
        let mut cursor = Cursor::new(what, bytes);
        if bytes.first() == Some(&patched::TAG) {
            let (named, entries) = patched::decode(bytes)?;
            FormatError::check_same("name of leaf", &id, &keys.leaf(named))?;
            FormatError::check_same("grains of leaf", &grains, &entries.iter().map(Entry::grains).sum())?;
            return Ok(Self { entries });
        }
        if cursor.u8()? != TAG {
            return Err(FormatError::Magic(what));
        }
        let count = usize::from(cursor.u16()?);
        if count > SEGMENT_GRAINS as usize {
            return Err(cursor.malformed("has more entries than a segment has grains"));
        }
        let lengths = cursor.take(count * 2)?.as_chunks::<2>().0;
        let chunks = lengths.iter().filter(|b| u16::from_le_bytes(**b) & HOLE == 0).count();
        let ids = cursor.take(chunks * 32)?;
        let named = &bytes[..bytes.len() - cursor.remaining()];
        let found = keys.leaf(named);
        FormatError::check_same("name of leaf", &id, &found)?;
        let mut locations = hints::decode(&mut cursor, chunks)?.into_iter();
        let mut ids = ids.as_chunks::<32>().0.iter();
        let mut entries = Vec::with_capacity(count);
        let mut total = 0;
        let mut after_hole = false;
        for length in lengths {
            let length = u16::from_le_bytes(*length);
            let is_hole = length & HOLE != 0;
            let run = length & !HOLE;
            let max = if is_hole { SEGMENT_GRAINS } else { CHUNK_GRAINS_MAX };
            if run == 0 || u32::from(run) > max || (is_hole && after_hole) {
                return Err(cursor.malformed("has an entry of an impossible length"));
            }
            total += u32::from(run);
            after_hole = is_hole;
            entries.push(if is_hole {
                Entry::Hole { grains: run }
            } else {
                let id = ChunkId(*ids.next().expect("one id for each chunk was taken"));
                Entry::Chunk {
                    grains: run as u8,
                    id,
                    hint: locations.next().expect("one hint for each chunk"),
                }
            });
        }
        if total != grains {
            return Err(cursor.malformed("does not tile its segment"));
        }
        cursor.finish()?;
        Ok(Self { entries })
    }
}
