//! The services for people, programs and nodes, over gRPC.
//!
//! A call arrives with its `Caller`: the gate has found out who it is, and whether they may. Handlers check the message,
//! and wait until this member's state is as new as the request. Then they propose the change under the caller's
//! idempotency key, and answer from the state. [`crate::view`] finds out what requests mean, and what answers say.
//!
//! - `server` listens. Before every service stands `gate`: who calls (`auth`), and may they (`permissions`)? If another
//!   member leads, it passes the call on (`forward`);
//! - `admin`: one file for each noun of the command line;
//! - `agent`, `join`, `peer`: the calls of workers, new nodes and other coordinators;
//! - `context`: what all handlers use;
//! - `page`: lists in pages;
//! - `host_probe`: what workers check before an item is protected;
//! - `reflection`: lists the calls, for tools;
//! - `lent`: keys of vaults that commands lend to the node of a home;
//! - `refused`: the reason for a refusal, as a status;
//! - `tickets`: with which people read files of a point from a worker.

pub mod admin;
pub mod agent;
mod auth;
mod caller;
mod connection;
pub mod context;
mod forward;
mod gate;
mod host_probe;
pub mod http;
mod join;
mod lent;
mod login_throttle;
pub mod metrics;
mod page;
pub mod peer;
mod permissions;
mod reflection;
mod refused;
pub mod server;
mod tickets;
mod traces;

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
pub(crate) mod testing;
#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
