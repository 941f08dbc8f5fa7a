//! The leader's own decisions: what is due, which worker runs it, which leases have ended, and which points expire.
//! They are pure functions of the state, the workers' presence and the time. The leader proposes the commands that they return.
//!
//! Two coordinators that both believe they lead may propose the same command. The state machine queues an occurrence once, leases a job
//! to one worker, ends a lease once, and rechecks every expiry.
//!
//! - [`plans`]: compiled policies;
//! - [`pass`]: the periodic scan for due backups, expired points and vault maintenance;
//! - `placement`: which job a worker gets, and why another does not get it;
//! - `detached`: what becomes of processes that outlive their workers;
//! - [`drills`]: when and where items are drilled;
//! - [`sites`]: recovery plans: replication, readiness, failovers;
//! - `limits`: the limits in force now;
//! - `shares`: how a limit is divided among the workers that use it;
//! - `retries`: when a failed attempt is tried again;
//! - `slots`: which worker owns which index slots;
//! - `index_warmup`: whether backups wait for slot owners;
//! - [`sweeps`]: when garbage collection runs, and which jobs it has;
//! - [`copies`]: replication between the stores of a vault;
//! - `backup_copies`: which points a policy copies into another vault;
//! - `checks`: when the claims and objects of stores are checked;
//! - `hosts`: records the hosts of items before their jobs are pruned;
//! - [`capabilities`]: features that all nodes must support before the cluster uses them;
//! - `capacity`: how full stores are;
//! - `unfinished`: disks left by interrupted in-place restores;
//! - `inventory`: which VMs workers see;
//! - `sources`: which host's copy of a VM backups read;
//! - `registration`: which host may run a worker's identity;
//! - `providers`: which workers have a provider, and which one lists its VMs;
//! - `managers`: what platforms such as OpenStack say about their machines;
//! - `rules`: which VMs are protected automatically;
//! - `group_barrier`: synchronises the jobs of a consistency group;
//! - [`timing`]: the leader's timeouts and intervals;
//! - `health`: the faults of workers that still send heartbeats;
//! - `presence`: the leader's in-memory knowledge of workers.
//!
//! Before the log forgets a backup's job, the leader notes which worker made it. So a restore with `--all-of` finds the items of a lost host.
//!
//! The leader plans slot moves twice a second, and first grants neighbouring slots together. It counts `moved` refusals in memory, so a new
//! leader knows none.
//!
//! A consistency group's job counts as one job, and has up to 64 VMs. Heartbeats divide a shared limit among workers by their demand.
#![allow(missing_docs, reason = "inner crate")]

#[doc(hidden)]
pub mod backup_copies;
pub mod capabilities;
pub mod capacity;
pub mod certificates;
pub mod checks;
pub mod copies;
pub mod departures;
pub mod detached;
pub mod drills;
#[doc(hidden)]
pub mod gateways;
pub mod group_barrier;
pub mod health;
pub mod hosts;
pub(crate) mod index_warmup;
pub mod inventory;
pub mod key_access;
pub mod limits;
pub mod locks;
#[doc(hidden)]
pub mod managers;
#[doc(hidden)]
pub mod mass_restores;
pub mod pass;
pub mod placement;
pub mod plans;
pub mod presence;
pub mod providers;
#[doc(hidden)]
pub mod registration;
pub mod relays;
#[doc(hidden)]
mod released;
pub mod retries;
pub mod rules;
pub mod shares;
pub mod sites;
pub mod slots;
#[doc(hidden)]
pub mod sources;
#[doc(hidden)]
pub mod stalls;
pub mod sweeps;
pub mod timing;
pub mod unfinished;

pub use placement::{VAULT_JOBS_MAX, choose};
pub use presence::Presence;
pub use slots::SlotBalancer;

#[doc(hidden)]
pub use crate::released::root::*;

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
