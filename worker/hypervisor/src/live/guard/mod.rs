//! Who looks after a machine while it is backed up.
//!
//! A guest that nobody thaws, or that pauses because of us, is worse than no backup. So the process that reads disks does neither freeze nor begin anything: it asks
//! a guard, which outlives it. When the worker is gone, however it went, its connection closes, and the guard thaws, ends the job and leaves.
//!
//! `steps` (pure) decides, `process` acts, `client` is the worker's end of their socket, and `wire` what passes through it. `lock` tells which machines have a guard, and
//! `rescue` is what a worker does when its guard dies.

pub mod client;
pub mod lock;
pub mod process;
mod rescue;
pub mod steps;
pub mod wire;
