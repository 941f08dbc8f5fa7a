//! The gRPC services for users, programs and nodes.
//!
//! The gate authenticates and authorises each call, and attaches its `Caller`. Handlers validate the message, and wait until this
//! member's state is as new as the request. Then they propose the change under the caller's idempotency key, and answer from the state.
//! [`tresor_coordinator_view`] interprets requests and builds responses.
//!
//! - `server` listens. `gate` runs `auth` and `permissions` before every service, and passes calls to the leader (`forward`);
//! - `admin`: one file for each noun of the command line;
//! - `agent`, `join`, `peer`: the calls of workers, new nodes and other coordinators;
//! - `context`: what all handlers use;
//! - `page`: pagination of lists;
//! - `host_probe`: what workers check before an item is protected;
//! - `reflection`: lists the calls, for tools;
//! - `lent_keys`: vault keys that commands lend to a standalone node;
//! - `refused`: errors and their gRPC statuses;
//! - `tickets`: credentials for reading a point's files from a worker.

pub mod admin;
pub mod agent;
mod auth;
mod caller;
mod connection;
mod connections;
pub mod context;
mod forward;
mod fuzz_entry;
mod gate;
mod host_probe;
pub mod http;
mod join;
pub mod key_loans;
mod lent_keys;
mod login_throttle;
mod manager_questions;
pub mod metrics;
mod own_disk;
mod page;
pub mod peer;
mod permissions;
mod reflection;
mod refused;
mod resources;
pub mod server;
mod tickets;
mod traces;

#[doc(hidden)]
pub use fuzz_entry::parse_foreign;

#[doc(hidden)]
pub use crate::released::rpc::*;

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
pub(crate) mod testing;
#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
