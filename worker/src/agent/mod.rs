//! The worker's side of a cluster. It asks a coordinator for leases, works on them, and reports.
//!
//! ```text
//! runner   registers a life ▸ waits for leases ▸ beats for those it has ▸ stops what lost its lease
//!   job    one attempt: a lease ▸ work/{backup, restore, verify, claim, catalogue} ▸ its report, until that is heard
//!     control   the pipelines' port over the lease: the commit is the report
//!     together  the same for several machines, whose points count in one report
//! ```
//! The coordinator's log gives each lease an epoch, and accepts reports only with the newest one. So an attempt that lost its
//! lease may store what it likes, but none of it counts. [`join`] makes a process a worker. Then read [`port`] (calls to the
//! coordinator), `lease` (when a lease is over, and what must stop), `runner`, `job`, `control`, `vaults` and `work`.

mod asking;
pub(crate) mod calls;
pub mod client;
mod config;
mod control;
mod coordinators;
pub mod error;
pub mod failure;
mod hints;
mod job;
pub(crate) mod job_error;
pub mod join;
mod lease;
pub(crate) mod listener;
mod log;
mod look;
pub(crate) mod paths;
mod places;
pub mod port;
mod progress;
mod runner;
mod running;
mod start;
mod store_reports;
mod together;
mod unfinished_disks;
pub(crate) mod vaults;
pub(crate) mod wire;
pub(crate) mod work;

pub use client::{Channels, Client};
pub use config::{AgentConfig, PERMITS_MAX};
pub use coordinators::Coordinators;
pub use error::AgentError;
pub use failure::Failure;
pub use join::{JoinError, Membership};
pub use log::{ASKED, JobLogs};
pub use port::Coordinator;
pub(crate) use progress::{Activity, Totals};
pub use start::run;
pub use wire::{lease_vault, offer};
pub use work::verify_report;
