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
pub mod apart;
pub mod backup;
mod blocking;
mod byte_locks;
mod clock;
pub mod control;
pub mod copies;
mod cores;
mod damage;
pub mod error;
pub mod extent;
mod files;
pub mod guest_files;
mod helpers;
pub mod home;
pub mod index;
pub mod limits;
pub mod live;
pub mod metrics;
pub mod nbd;
mod objects;
pub mod point_disk;
pub mod processes;
pub mod progress;
mod qemu;
mod relay;
pub mod restore;
pub mod served;
pub mod sink;
pub mod slots;
pub mod source;
pub mod sweep;
pub mod unfinished;

pub use error::WorkerError;
