//! Packs: the objects with a vault's data.
//!
//! ```text
//! object header 96 B · frame… · footer (a frame) · trailer 64 B
//! ```
//! Frames contain chunks or recipe nodes, and the footer lists all of them. The trailer has the footer's offset and a hash of the pack. Without
//! footer and index, a reader can scan the frames. Read `pieces` (what is in a frame), `footer`, `trailer`, `builder`, `batch`, `read`.

mod batch;
mod builder;
mod footer;
mod pieces;
mod read;
mod trailer;

pub use batch::Batch;
pub use builder::{FinishedPack, PACK_ROOM, PackBuilder, PlacedFrame};
pub use footer::{Footer, FooterFrame};
pub use pieces::{Pieces, PiecesBuilder};
pub use read::{PackKeys, PackShape, read_footer, scan_frames};
pub use trailer::{TRAILER, Trailer};

#[doc(hidden)]
pub use crate::released::pack::*;
