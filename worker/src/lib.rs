//! Moves the data: disk sources and sinks, and the pipelines between them and a vault.
//!
//! This crate has the agent and the metrics, and re-exports the inner crates in `worker/*/`.
//!
//! # Where to start
//!
//! **A backup begins in `worker/pipeline/src/backup/pipeline.rs`**, with [`backup::run`]. It opens a session, reads the disks, and commits
//! the point. The data flows through `backup/read.rs`, `segment.rs`, `frames.rs` and `packer.rs`.
//! The packer hands packs to the crate `storage`, which uploads them.
//!
//! A restore begins in `worker/pipeline/src/restore/disks.rs`, with [`restore::run_disks`].
//!
//! The pipelines read disks through [`source`], write them through [`sink`], and ask [`control`] who may write and when a point commits.
//! [`agent`] calls them for a coordinator, and asks an [`index`] which chunks the vault has. [`home`] creates and reads vaults without a
//! coordinator. [`metrics`] counts the pipelines' work. [`sweep`] does garbage collection, and [`copies`] does replication.
//!
//! # Attempts
//!
//! A worker renews a lease at once, and then with every heartbeat. It opens a vault only if the header has the BLAKE3 hash that the log knows.
//! It deletes a manifest only if the log certainly refused its report. If an earlier try got no reply, it first looks up the result.
//!
//! A lease carries its job's limit, and workers learn of changed limits within a second. Reporting a job log delays no job, and delays a
//! shutdown by at most three seconds.
//!
//! # Cost of metrics
//!
//! `cargo bench -p tresor-benches --bench cut` measures it.
//!
//! | segment | additions | clock reads | time for metrics | time for the work |
//! |---|---|---|---|---|
//! | new | about 60 | about 40 | 1 µs | 7 ms to compress (0.02 %) |
//! | unchanged | about 6 | about 4 | 0.17 µs | 210 µs to compare its fingerprint (0.1 %) |
//!
//! An unchanged segment in the page cache takes 32 more additions per throttle. A store request costs two clock reads.
//!
//! # Example
#![doc = "```"]
#![doc = include_str!("example.rs")]
#![doc = "```"]

pub mod agent;
// Only the command line needs it.
#[doc(hidden)]
pub mod doctor;
pub mod metrics;
#[doc(hidden)]
pub mod point_diff;
#[doc(hidden)]
mod released;

#[doc(hidden)]
pub use tresor_worker_disk::nfs;
pub use tresor_worker_disk::sink;
pub use tresor_worker_disk::source;
pub use tresor_worker_disk::unfinished;
pub use tresor_worker_drill as drill;
pub use tresor_worker_host::extent;
pub use tresor_worker_host::progress;
pub use tresor_worker_hypervisor::live;
pub use tresor_worker_hypervisor::processes;
pub use tresor_worker_lease::detached;
pub use tresor_worker_maintenance::copies;
pub use tresor_worker_maintenance::locks;
pub use tresor_worker_maintenance::sweep;
pub use tresor_worker_mount::guest_files;
pub use tresor_worker_mount::served;
pub use tresor_worker_nbd as nbd;
pub use tresor_worker_peers::slots;
pub use tresor_worker_pipeline::backup;
pub use tresor_worker_pipeline::control;
pub use tresor_worker_pipeline::error;
pub use tresor_worker_pipeline::home;
pub use tresor_worker_pipeline::index;
pub use tresor_worker_pipeline::limits;
// Only the command line needs it.
#[doc(hidden)]
pub use tresor_worker_pipeline::path_guard;
pub use tresor_worker_pipeline::point_disk;
pub use tresor_worker_pipeline::restore;
pub use tresor_worker_provider as provider;
pub use tresor_worker_site as site;

pub use error::WorkerError;

#[doc(hidden)]
pub use crate::released::root::*;
