//! The coordinator's gRPC services, for people, workers and other coordinators, and its metrics.
//!
//! - `Agent.ReportMachines` reports the VMs that a worker sees. The answer names obsolete bitmaps.
//! - `Agent.Gather` is the barrier of a consistency group.
//! - `Agent.Watch` streams the whole slot map from any coordinator. It ends with the worker's life, or after ten seconds without a leader.
//!   Neighbouring slots of one grant are one run, so a thousand workers need some tens of kilobytes. A session that opens later is in the
//!   next map.
//! - `Agent.IndexVaults` gives slot owners the keys of vaults.
//! - `Agent.RenewSlots` asks for a new grant after a rebuild. The worker answers nothing about that vault meanwhile.
//!
//! The leader has a new item's disks inspected, and restores planned, through the call by which workers ask for work (`rpc/host_probe`).
//!
//! If only a passphrase opens a vault, the command lends the node the key while it runs. The log never has this key, so later jobs wait for
//! the next command.
//!
//! The leader counts items, points and waiting jobs between scrapes, in steps that hold the state for milliseconds. So a scrape's cost does
//! not grow with the fleet.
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
