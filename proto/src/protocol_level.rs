//! The protocol level says what a worker's version can do. The log has one for each worker, and new code asks only that.
//!
//! Workers up to version 0.2.0 report none, and have level 0.

/// The worker scrubs, reads a surviving copy before another one is given up, and deletes the spares of old keys.
pub const INTEGRITY: u32 = 1;
/// The worker rehearses starts, repeats a check only after a change, and rolls VMs back. The same version brought [`INTEGRITY`].
pub const REHEARSALS: u32 = INTEGRITY;
/// The worker's garbage collection finds every copy of a forgotten chunk. The same version brought [`INTEGRITY`].
pub const DUPLICATES: u32 = INTEGRITY;
/// The worker can be a gateway or a source worker, and refuses the index calls of limited workers. The same version brought [`INTEGRITY`].
pub const GATEWAYS: u32 = INTEGRITY;
/// The level of this version.
pub const CURRENT: u32 = INTEGRITY;
