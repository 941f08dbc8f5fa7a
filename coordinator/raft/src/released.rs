//! The names that released versions had for items of this crate. Each module here is re-exported where its names were.
//!
//! `scripts/library_api.py` checks them. New code uses none of them.

pub(crate) mod raft {
    #[deprecated(note = "use `LogRetention`")]
    pub type Keep = crate::raft::LogRetention;
    #[deprecated(note = "use `bounds`")]
    pub use crate::raft::bounds as limits;
}

pub(crate) mod store {
    #[deprecated(note = "use `SnapshotPiece`")]
    pub type Piece = crate::store::SnapshotPiece;
}
