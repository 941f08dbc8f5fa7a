//! Several workers read ranges of a large disk for one backup.
//!
//! ```text
//! agent/work/backup ▸ backup/helpers: ranges from the end of each disk ▸ helper ▸ (gRPC, mutual TLS) ▸ service ▸ backup/helpers: run_range
//! ```
//! The worker with the lease makes the recipe, the manifest and the commit. A helper needs no lease. It writes under the
//! session of the worker that asked, and slot owners refuse that session when the lease is over. It returns the slot
//! owners' answers with its leaves. It opens the vault with keys that it has already, because it answers for slots.
//!
//! Read `permits` (who may work here), `service`, `helper`, then `wire`.

mod helper;
mod limited;
mod permits;
mod service;
mod wire;

pub use helper::{Ask, RemoteHelper};
pub(crate) use limited::keep_for_next;
pub use permits::Desk;
pub(crate) use service::RangeService;
