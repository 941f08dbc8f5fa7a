//! Reads pieces by their ids, for a process that may read no pack.

use async_trait::async_trait;
use bytes::Bytes;

use crate::error::Result;
use crate::ids::{ChunkId, Location};
use crate::seal::FrameKind;

/// The most pieces of one read.
pub const PIECES_MAX: usize = 4096;
/// The most bytes of one read.
pub const PIECES_BYTES_MAX: usize = 16 << 20;

/// What a piece is, and which of its copies will do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PieceKind {
    /// Any copy of a chunk.
    Chunk,
    /// Any copy of a leaf or node.
    Node,
    /// The copy of a leaf or node at the hint, or where garbage collection has moved it.
    SameNode,
    /// The same, and the metadata cache may answer.
    CachedNode,
    /// The copy of a leaf or node at exactly the hint.
    ExactNode,
}

impl PieceKind {
    pub(crate) fn frame(self) -> FrameKind {
        match self {
            Self::Chunk => FrameKind::Data,
            Self::Node | Self::SameNode | Self::CachedNode | Self::ExactNode => FrameKind::Recipe,
        }
    }
}

/// A piece to read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WantedPiece {
    /// Which copies will do.
    pub kind: PieceKind,
    /// The keyed hash of its contents.
    pub id: ChunkId,
    /// Where the reader expects it.
    pub hint: Location,
}

/// Gives the pieces of one vault.
#[async_trait]
pub trait PieceSource: Send + Sync + 'static {
    /// One result for each piece, in order. An inner error means that the piece is lost, or in a store that does not answer.
    async fn read(&self, wanted: &[WantedPiece]) -> Result<Vec<Result<Bytes>>>;

    /// As [`NodeSource::places_now`](crate::recipe::NodeSource::places_now).
    async fn places_now(&self, hints: &[Location]) -> Option<Vec<Location>>;
}
