//! The coordinator's gRPC services, for people, workers and other coordinators, and its metrics.
#![allow(missing_docs, reason = "inner crate")]

pub mod rpc;

use tresor_coordinator_leader as lead;
use tresor_coordinator_node::clocks;
use tresor_coordinator_node::node;
use tresor_coordinator_notify as notify;
use tresor_coordinator_raft::store;
use tresor_coordinator_schedule as schedule;
use tresor_coordinator_security as security;
use tresor_coordinator_state as state;
#[cfg(test)]
use tresor_coordinator_state::testing;
use tresor_coordinator_view as view;
