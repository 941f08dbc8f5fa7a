//! Runs one member of the cluster. [`node`] drives Raft, the state and the leader's decisions, and [`peers`] carries messages between members.
#![allow(missing_docs, reason = "inner crate")]

pub mod clocks;
pub mod node;
pub mod peers;

use tresor_coordinator_leader as lead;
use tresor_coordinator_raft::raft;
use tresor_coordinator_raft::store;
use tresor_coordinator_state as state;
#[cfg(any(test, feature = "testing"))]
use tresor_coordinator_state::testing;
