//! Moves the data: disk sources and sinks, and the pipelines between them and a vault.
//!
//! # Where to start
//!
//! **A backup begins in `backup/pipeline.rs`**, with [`backup::run`]: it opens a session, has the disks read, and
//! commits the point. What it calls follows the way of the bytes: `backup/read.rs`, `segment.rs`, `frames.rs` and
//! `packer.rs`. The packer hands packs to the crate `storage`, which puts them into the store.
//!
//! A restore begins in `restore/disks.rs`, with [`restore::run_disks`].
//!
//! Both read a disk through [`source`], write one through [`sink`], and ask [`control`] who may write and when a point
//! counts. [`agent`] calls them for a coordinator, and asks an [`index`] what the vault has already. [`home`] makes
//! vaults and reads them without a coordinator. [`metrics`] counts what the pipelines do. [`sweep`] frees the space of
//! what no recovery point needs any more. [`copies`] brings each of several stores what it lacks.
//!
//! # Example
#![doc = "```"]
#![doc = include_str!("example.rs")]
#![doc = "```"]

pub mod agent;
pub mod metrics;

use tresor_worker_host::blocking;
use tresor_worker_peers::helpers;
use tresor_worker_peers::relay;
use tresor_worker_pipeline::damage;
use tresor_worker_pipeline::files;

pub use tresor_worker_disk::sink;
pub use tresor_worker_disk::source;
pub use tresor_worker_disk::unfinished;
pub use tresor_worker_host::extent;
pub use tresor_worker_host::progress;
pub use tresor_worker_hypervisor::live;
pub use tresor_worker_hypervisor::processes;
pub use tresor_worker_lease::detached;
pub use tresor_worker_maintenance::copies;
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
pub use tresor_worker_pipeline::point_disk;
pub use tresor_worker_pipeline::restore;

pub use error::WorkerError;
