//! Compresses and encrypts, and adds the headers.
//!
//! Every encrypted object, whether a pack or a one-part object, begins with an [`ObjectHeader`]. Frames follow. Read `header`, `frame`, `object`.

mod compress;
mod frame;
mod header;
mod object;

#[doc(hidden)]
pub use compress::decompress;
pub use compress::{Codec, Compressed, compress, compress_into, compressed_room};
pub(crate) use frame::PendingFrame;
pub use frame::{FRAME_HEADER, FRAME_OVERHEAD, FrameHeader, FrameKind, ObjectSeal};
pub use header::{OBJECT_HEADER, ObjectHeader, ObjectKind};
pub use object::{open_object, seal_object};
