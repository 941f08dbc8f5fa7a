//! The protocol between a worker and the coordinators: leases and reports ([`port`]), their gRPC [`client`], and the errors of an attempt.
#![allow(missing_docs, reason = "inner crate")]

pub mod calls;
pub mod client;
pub mod detached;
pub mod failure;
pub mod job_error;
pub mod listener;
pub mod paths;
pub mod port;
pub mod revoked;
pub mod slot_map;
pub mod wire;

use tresor_worker_disk::source;
use tresor_worker_host::blocking;
use tresor_worker_pipeline::control;
use tresor_worker_pipeline::error;
use tresor_worker_pipeline::home;
use tresor_worker_pipeline::index;
use tresor_worker_pipeline::limits;
