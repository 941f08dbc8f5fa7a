//! Small parts that all crates of the worker use: blocking calls, file locks, the wall clock, extents and progress counters.
#![allow(missing_docs, reason = "inner crate")]

pub mod blocking;
pub mod byte_locks;
pub mod clock;
pub mod extent;
pub mod progress;
#[doc(hidden)]
mod released;
