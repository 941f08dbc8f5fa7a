//! The replicated control plane. It decides what is backed up, restored, verified, kept and removed, when, and by which
//! worker. It never touches the data of a disk.
//!
//! All decisions are pure, and take the time as a value. The log is applied to [`state`]. [`schedule`] computes due backups and
//! retention, and [`lead`] has the leader's own decisions. [`view`] builds what clients see. `notify` sends notifications.
//!
//! The Raft [`node`] makes coordinators agree on one order of commands. [`rpc`] has the services for users, workers and other coordinators.
//!
//! This crate re-exports the inner crates in `coordinator/*/`. Its own code starts, joins and recovers a coordinator (`process`), and
//! simulates clusters (`simulation`).
//!
//! # Example
#![doc = "```"]
#![doc = include_str!("example.rs")]
#![doc = "```"]

pub mod process;
#[doc(hidden)]
mod released;
#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod simulation;

pub use tresor_coordinator_api::rpc;
pub use tresor_coordinator_leader as lead;
pub use tresor_coordinator_node::clocks;
pub use tresor_coordinator_node::node;
pub use tresor_coordinator_raft::raft;
pub use tresor_coordinator_raft::store;
pub use tresor_coordinator_schedule as schedule;
pub use tresor_coordinator_security as security;
pub use tresor_coordinator_state as state;
pub use tresor_coordinator_view as view;
