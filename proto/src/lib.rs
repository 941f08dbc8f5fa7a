//! The messages between coordinators, workers and programs, and how two processes prove to each other who they are.
//!
//! `proto/tresor/v1/admin.proto` has the calls of people and programs, `agent.proto` those of workers, and `join.proto`
//! those of a new node. `peer.proto` is for coordinators among themselves, `slots.proto`, `parts.proto` and `objects.proto` for workers
//! among themselves. [`tls`] proves who is who, [`damage`] lists what nobody may rely on, and [`points`] chooses what is restored.
//!
//! **Versions.** A field keeps its meaning and its number for ever. New fields mean nothing where they are missing. A
//! coordinator works with workers that are one minor version older or newer.
//!
//! **Lists of calls.** The build generates three macros. Each takes the name of another macro, and calls it with one row for each method.
//!
//! | macro | row |
//! |---|---|
//! | `permissions!` | `"/tresor.v1.Admin/GetJob" ReadState;` |
//! | `admin_calls!`, `admin_streams!` | `cancel_job(CancelJobRequest) -> Job, key [idempotency_key], only [id: u64], slow false;` |
//!
//! `key` is empty for a call that is safe to repeat. `only` is the request's single other field, if it is a name or number.
//!
//! # Example
#![doc = "```"]
#![doc = include_str!("example.rs")]
#![doc = "```"]

pub mod attempt_log;
mod counts;
pub mod damage;
mod failed;
pub mod files_ticket;
pub mod points;
mod refused;
pub mod tls;
pub mod token;
pub mod trace;

include!(concat!(env!("OUT_DIR"), "/calls.rs"));

/// A text of a message; none where it is empty.
pub fn some(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

/// Messages, clients and servers of package `tresor.v1`, generated.
#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::pedantic,
    clippy::nursery,
    reason = "generated; documented in the .proto files"
)]
pub mod v1 {
    tonic::include_proto!("tresor.v1");

    /// All of it as a descriptor set, for reflection.
    pub const DESCRIPTORS: &[u8] = tonic::include_file_descriptor_set!("tresor.v1");
    /// The definition of what people and programs may call, as it was written.
    pub const ADMIN: &str = include_str!("../proto/tresor/v1/admin.proto");
    /// What it takes from the definition of what workers call.
    pub const AGENT: &str = include_str!("../proto/tresor/v1/agent.proto");
}
