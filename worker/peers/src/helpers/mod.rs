//! Several workers read ranges of a large disk for one backup.
//!
//! ```text
//! agent/work/backup ▸ backup/helpers: ranges from the end of each disk ▸ helper ▸ (gRPC, mutual TLS) ▸ service ▸ backup/helpers: run_range
//! ```
//! The lease holder makes the recipe, the manifest and the commit. A helper needs no lease: it writes under the requesting worker's session.
//! Slot owners refuse that session when the lease is over. The helper returns the slot owners' answers with its leaves.
//! It opens the vault with the keys that it already has as a slot owner.
//!
//! Read `permits` (admission), `service`, `helper`, then `wire`.

mod helper;
mod limited;
mod permits;
mod service;
mod wire;

pub use helper::{HelperContext, RemoteHelper};
pub(crate) use limited::keep_for_next;
pub use permits::PermitPool;
pub(crate) use service::RangeService;
