//! A segment on its way into the recipe: `segment` finds out what it is, `frames` gives its new chunks their places, and `packer` writes its leaf.

use bytes::Bytes;
use tresor_storage::chunk::Fingerprint;
use tresor_storage::ids::{ChunkId, Location};
use tresor_storage::recipe::{Child, RangeLeaf};

/// What comes next of a disk, in its order.
#[derive(Debug)]
pub(super) enum Step {
    /// So many segments with nothing in them.
    Holes(u64),
    /// A segment whose leaf is stored already.
    Stored(Child),
    /// A segment whose leaf has still to be written.
    New(NewLeaf),
    /// A segment that waits for other sessions. The packer is told later, under this key, which of the steps above it became.
    Deferred(u64),
    /// Segments that another worker has read and stored.
    Made(Vec<RangeLeaf>),
    End,
}

#[derive(Debug)]
pub(super) struct NewLeaf {
    pub(super) id: ChunkId,
    /// The segment's, if it was read whole.
    pub(super) print: Option<Fingerprint>,
    /// They tile the segment.
    pub(super) runs: Vec<Run>,
}

impl NewLeaf {
    /// Where its chunks are, in order. None if some of them are not stored yet, or only by this session.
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

/// A run of grains in a segment: a hole, or a chunk and its place. It starts as [`Run::New`], and becomes what its leaf can name.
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
    /// A chunk that another session is storing. It is asked for again later, and read again if that session has not stored it by then.
    Reserved {
        grains: u8,
        id: ChunkId,
    },
    /// A chunk in a frame of this session. The packer knows by the frame's ticket where the frame lies, or will know.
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
