//! The coordinator's gRPC services, for users, workers and other coordinators, and its metrics.
//!
//! - `Agent.ReportMachines` reports the VMs that a worker sees. The answer names obsolete bitmaps.
//! - `Agent.Gather` is the barrier of a consistency group.
//! - `Agent.Watch` streams the whole slot map from any coordinator. It ends with the worker's incarnation, or after ten seconds without a leader.
//!   Adjacent slots of one grant form one run, so a thousand workers need tens of kilobytes. A session that opens later is in the next map.
//! - `Agent.IndexVaults` gives slot owners the keys of vaults.
//! - `Agent.RenewSlots` asks for a new grant after a rebuild. The worker answers nothing about that vault meanwhile.
//!
//! The leader sends disk inspections and restore previews to workers in the response to their lease poll (`rpc/host_probe`).
//!
//! If only a passphrase opens a vault, a command lends the node the key while it runs. The log never has it, so later jobs wait for the next command.
//!
//! Between scrapes, the leader counts items, points and queued jobs in steps of milliseconds. So the cost of a scrape does not grow with the fleet.
#![allow(missing_docs, reason = "inner crate")]

#[doc(hidden)]
mod released;
pub mod rpc;
