//! Turns a segment of a disk into named chunks: finds holes, cuts, and computes ids.
//!
//! This is pure and synchronous, and callers run it outside of async tasks. Read `profile`, `hole`, `cut`, `id`, `segment_fingerprint`, then `recut`.

mod cut;
mod hole;
mod id;
mod profile;
pub mod recut;
mod segment_fingerprint;

pub use cut::{Cutter, Tile};
pub use hole::is_zero;
pub use id::IdKeys;
pub use profile::Profile;
pub use segment_fingerprint::{Fingerprint, FingerprintHasher, Fingerprinter};

#[doc(hidden)]
pub use crate::released::chunk::*;
