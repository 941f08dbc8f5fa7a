//! The protocol between a worker and the coordinators: leases and reports ([`port`]), their gRPC [`client`], and the errors of an attempt.
//!
//! NBD exports, file-level restore and instant recovery do not count against a worker's concurrent jobs, because a user waits for them.
//! Processes on which a VM may run outlive their worker (`detached`), and the log keeps their points while their jobs are open. Such a
//! process without a lease ends only when a coordinator says that its job has ended.
#![allow(missing_docs, reason = "inner crate")]

pub mod calls;
pub mod client;
pub mod detached;
pub mod dial;
pub mod failure;
pub mod gateway;
mod host_ids;
pub mod job_error;
pub mod listener;
pub mod paths;
pub mod port;
#[doc(hidden)]
mod released;
pub mod revoked;
pub mod slot_map;
pub mod wire;
