//! What a leader decides by itself: what is due, who does it, what has ended, what expires. Pure functions of the state, of what is known of
//! workers, and of the time; whoever leads proposes what they return.
//!
//! Two leaders that believe to lead at once may both propose the same: the state makes an occurrence a job once, gives a job to one worker, ends
//! a lease once, and checks every expiry again.
//!
//! - [`plans`]: policies ready to be asked;
//! - [`pass`]: one look at everything: what becomes due, what expires, what upkeep vaults need;
//! - `placement`: which job a worker gets, and why another does not get it;
//! - `detached`: what becomes of processes that outlive their workers;
//! - `limits`: what limits of use say now;
//! - `shares`: how a limit is divided among the workers that use it;
//! - `retries`: when a failed attempt is tried again;
//! - `slots`: who answers for which share of the index;
//! - `index_warmup`: whether backups wait for that;
//! - [`sweeps`]: when garbage collection runs, and which jobs it has;
//! - [`copies`]: what vaults with several stores need;
//! - `checks`: when the claims and the objects of stores are looked at;
//! - `hosts`: where items were that jobs will not tell any more;
//! - [`capabilities`]: what everybody has to know before the cluster begins with it;
//! - `capacity`: how full stores are;
//! - `unfinished`: which disks restores in place have not finished;
//! - `inventory`: which VMs workers see;
//! - `rules`: which of them are protected by themselves;
//! - `group_barrier`: how the jobs of a group meet at one moment;
//! - [`timing`]: how long it waits for workers;
//! - `presence`: what the leader knows of workers and does not log.
//!
//! Before the log forgets a backup's job, the leader notes which worker made it. So a restore with `--all-of` finds the items of a lost host.
//!
//! The leader plans slot moves twice a second, and first grants neighbouring slots together. It counts `moved` refusals in memory, so a new
//! leader knows none.
//!
//! A consistency group's job counts as one job, and has up to 64 VMs. Heartbeats divide a shared limit among workers by their demand.
#![allow(missing_docs, reason = "inner crate")]

pub mod capabilities;
pub mod capacity;
pub mod certificates;
pub mod checks;
pub mod copies;
pub mod detached;
pub mod group_barrier;
pub mod hosts;
pub(crate) mod index_warmup;
pub mod inventory;
pub mod limits;
pub mod pass;
pub mod placement;
pub mod plans;
pub mod presence;
pub mod relays;
pub mod retries;
pub mod rules;
pub mod shares;
pub mod slots;
pub mod sweeps;
pub mod timing;
pub mod unfinished;

use tresor_coordinator_schedule as schedule;
use tresor_coordinator_state as state;
#[cfg(test)]
use tresor_coordinator_state::testing;

pub use placement::{VAULT_JOBS_MAX, choose};
pub use presence::Presence;
pub use slots::Moves;

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
