//! The gRPC messages between coordinators, workers and API clients, and their mutual authentication.
//!
//! `proto/tresor/v1/admin.proto` has the calls of API clients, `agent.proto` those of workers, and `join.proto`
//! those of a new node. `peer.proto` is for coordinators among themselves, `slots.proto`, `parts.proto` and `objects.proto` for workers
//! among themselves. [`tls`] authenticates peers, [`damage`] lists damaged frames, and [`points`] chooses the point to restore.
//!
//! **Versions.** A field keeps its meaning and its number for ever. New fields mean nothing where they are missing. A
//! coordinator works with workers that are one minor version older or newer.
//!
//! **Lists of calls.** The build generates three macros. Each takes the name of another macro, and calls it with one row for each method.
//!
//! | macro | row |
//! |---|---|
//! | `permissions!` | `"/tresor.v1.Admin/GetJob" ReadState;` |
//! | `admin_calls!`, `admin_streams!` | `cancel_job(CancelJobRequest) -> Job, key [idempotency_key], only [id: u64], slow false, path "/tresor.v1.Admin/CancelJob";` |
//!
//! `key` is empty for a call that is safe to repeat. `only` is the request's single other field, if it is a name or number.
//!
//! # Example
#![doc = "```"]
#![doc = include_str!("example.rs")]
#![doc = "```"]

pub mod attempt_log;
#[doc(hidden)]
pub mod connections;
mod counts;
pub mod damage;
pub mod drill;
#[doc(hidden)]
pub mod encoded;
mod failed;
pub mod files_ticket;
#[doc(hidden)]
pub mod gateway;
#[doc(hidden)]
pub mod input_limits;
mod manager;
#[doc(hidden)]
pub mod members;
pub mod metrics;
mod owner_change;
pub mod points;
#[doc(hidden)]
pub mod protocol_level;
mod refused;
#[doc(hidden)]
mod released;
pub mod site;
#[doc(hidden)]
pub mod stored_texts;
pub mod tls;
pub mod token;
pub mod trace;
#[doc(hidden)]
pub mod values;

use tresor_vocabulary::values::Role;

#[doc(hidden)]
pub use crate::released::root::*;

include!(concat!(env!("OUT_DIR"), "/calls.rs"));

/// Maps an empty protobuf string to `None`.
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

    /// The package's file descriptor set, for gRPC reflection.
    pub const DESCRIPTORS: &[u8] = tonic::include_file_descriptor_set!("tresor.v1");
    /// The source of `admin.proto`, which defines the public API.
    pub const ADMIN: &str = include_str!("../proto/tresor/v1/admin.proto");
    /// The source of `agent.proto`, the workers' API, which `admin.proto` imports.
    pub const AGENT: &str = include_str!("../proto/tresor/v1/agent.proto");
}

impl v1::Scope {
    /// What a list of tokens says about the scope of this role.
    pub fn summary(&self, role: &str) -> String {
        match Role::of(role) == Some(Role::Restorer) && self.overwrite_any {
            true => String::from("may overwrite any disk"),
            false => self.limits(),
        }
    }

    /// The limits as text; empty without any.
    pub fn limits(&self) -> String {
        let vaults = self.vaults.iter().map(|name| format!("vault {name}"));
        Vec::from_iter(vaults.chain(self.labels.iter().map(|(key, value)| format!("{key}={value}")))).join(", ")
    }
}
