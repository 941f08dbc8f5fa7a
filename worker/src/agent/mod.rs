//! The worker's side of a cluster. It asks a coordinator for leases, works on them, and reports.
//!
//! ```text
//! runner   registers a life ▸ waits for leases ▸ beats for those it has ▸ stops what lost its lease
//!   job    one attempt: a lease ▸ work/{backup, restore, verify, claim, catalogue} ▸ its report, until that is heard
//!     control   the pipelines' port over the lease: the commit is the report
//!     group_backup  the same for several machines, whose points count in one report
//! ```
//! The coordinator's log gives each lease an epoch, and accepts reports only with the newest one. So an attempt that lost its lease may
//! still write objects, but none of them commits. [`join`] makes a process a worker. Then read [`port`] (calls to the coordinator),
//! `lease` (when a lease expires, and what must stop), `runner`, `job`, `control`, `vaults` and `work`.

mod attempt_client;
mod batch_queue;
mod config;
mod connections;
mod control;
mod coordinators;
mod damage_reports;
mod doctor;
pub mod error;
mod gateway;
mod group_backup;
mod health;
mod hints;
mod host_prober;
mod job;
pub mod join;
mod lease;
mod leave;
mod log;
mod progress;
mod reporters;
mod runner;
mod running;
mod start;
mod store_checks;
mod store_reports;
pub(crate) mod work;

pub(crate) use tresor_worker_lease::calls;
pub use tresor_worker_lease::client;
pub use tresor_worker_lease::failure;
pub(crate) use tresor_worker_lease::job_error;
pub(crate) use tresor_worker_lease::paths;
pub use tresor_worker_lease::port;
pub(crate) use tresor_worker_lease::wire;
// A system test plays a hostile source worker with these.
#[doc(hidden)]
pub use tresor_worker_lease::{dial::TlsDial, gateway::Gateways};
use tresor_worker_peers::lease_stores;
pub(crate) use tresor_worker_peers::vaults;

pub use client::{Channels, Client};
pub use config::{AgentConfig, PERMITS_MAX};
pub use coordinators::Coordinators;
pub use error::AgentError;
pub use failure::Failure;
pub(crate) use health::write_block;
pub use join::{JoinError, Membership};
pub use log::{ASKED, JobLogs};
pub use port::Coordinator;
pub(crate) use progress::{Activity, Totals};
pub use start::run;
pub use wire::{lease_vault, offer};
pub use work::verify_report;
