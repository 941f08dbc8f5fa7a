//! Threads and sockets, as coordinators and workers use them.
//!
//! In the program these are thin calls to tokio. The deterministic simulation runs all hosts on one thread, and has its own network.
//! Only the feature `simulation` can turn that on, so a shipped program has no branch for it.

pub mod net;
pub mod simulation;
mod threads;

pub use simulation::is_simulated;
pub use threads::{blocking_channel, blocking_send, spawn_blocking};
