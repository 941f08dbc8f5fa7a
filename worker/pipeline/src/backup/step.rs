//! The types between the stages: `segment` classifies a segment, `frames` places its new chunks, and `packer` writes its leaf.

use bytes::Bytes;
use tresor_storage::chunk::Fingerprint;
use tresor_storage::ids::{ChunkId, Location};
use tresor_storage::recipe::{Child, Leaf, RangeLeaf};

/// The next part of a disk, in disk order.
#[derive(Debug)]
pub(super) enum Step {
    /// A number of empty segments.
    Holes(u64),
    /// A segment whose leaf is stored already.
    Stored(Child),
    /// A segment whose leaf has still to be written.
    New(NewLeaf),
    /// A segment that waits for other sessions. The packer later receives its final step under this key.
    Deferred(u64),
    /// Segments that another worker has read and stored.
    Made(Vec<RangeLeaf>),
    End,
}

#[derive(Debug)]
pub(super) struct NewLeaf {
    pub(super) id: ChunkId,
    /// The segment's fingerprint, if it was read in full.
    pub(super) print: Option<Fingerprint>,
    /// These cover the segment without gaps. With `patched`, they have only its new chunks.
    pub(super) runs: Vec<Run>,
    pub(super) patched: Option<Leaf>,
    /// It keeps chunks of the parent's leaf.
    pub(super) is_update: bool,
}

impl NewLeaf {
    /// The grains that are no holes.
    pub(super) fn data_grains(&self) -> u32 {
        match &self.patched {
            Some(patched) => patched.by_grain().flatten().count() as u32,
            None => self.grains_where(|run| !matches!(run, Run::Hole { .. })),
        }
    }

    pub(super) fn new_grains(&self) -> u32 {
        self.grains_where(|run| matches!(run, Run::New { .. }))
    }

    fn grains_where(&self, test: impl Fn(&Run) -> bool) -> u32 {
        self.runs.iter().filter(|run| test(run)).map(Run::grains).sum()
    }

    /// The locations of its chunks, in order. `None` if some are not stored yet, or only by this session.
    pub(super) fn places(&self) -> Option<Vec<Location>> {
        let chunks = self.runs.iter().filter(|run| !matches!(run, Run::Hole { .. }));
        let places = chunks.map(|run| match run {
            Run::Stored { at, .. } => Some(*at),
            _ => None,
        });
        places.collect()
    }

    /// The chunks that other sessions are storing, in order.
    pub(super) fn reserved(&self) -> impl Iterator<Item = ChunkId> + '_ {
        self.runs.iter().filter_map(|run| match run {
            Run::Reserved { id, .. } => Some(*id),
            _ => None,
        })
    }
}

/// A run of grains in a segment: a hole or a chunk. A chunk starts as [`Run::New`], and ends in a state that gives its location.
#[derive(Debug)]
pub(super) enum Run {
    Hole {
        grains: u16,
    },
    Stored {
        grains: u8,
        id: ChunkId,
        at: Location,
    },
    /// A chunk that was not found when the index was asked.
    New {
        grains: u8,
        id: ChunkId,
        data: Bytes,
    },
    /// A chunk that another session is storing. It is looked up again later, and read again if it is still missing.
    Reserved {
        grains: u8,
        id: ChunkId,
    },
    /// A chunk in a frame of this session. The packer maps the ticket to the frame's location once the frame is placed.
    Framed {
        grains: u8,
        id: ChunkId,
        ticket: u64,
        place: u32,
    },
}

impl Run {
    pub(super) fn grains(&self) -> u32 {
        match self {
            Self::Hole { grains } => u32::from(*grains),
            Self::Stored { grains, .. }
            | Self::New { grains, .. }
            | Self::Reserved { grains, .. }
            | Self::Framed { grains, .. } => u32::from(*grains),
        }
    }
}
