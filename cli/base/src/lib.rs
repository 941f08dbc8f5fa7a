//! Code shared by all commands: [`args`], [`config`], output ([`screen`]), errors, the [`cluster`] client, and the standalone node ([`embedded`]).
//!
//! # The node of a home (`embedded`)
//!
//! A single coordinator leads at once, without an election. A backup adds six log entries: the term, the worker's start, the job, its
//! lease, its end, and the attempt's log. Each is synced once, and none waits for a timer. Opening the database writes nothing.
//!
//! Only the web console hands the node over to a `tresor node start`. Before a command's node exits, it waits up to a minute for catalogues.
//!
//! `tresor vault sweep` asks its own node for each step, so garbage collection ends with the command. If the disk is full, the node first
//! deletes its reserve file (`embedded/reserve_file`) to make room for its log.
#![allow(missing_docs, reason = "inner crate")]

pub mod app;
pub mod args;
pub mod cluster;
pub mod config;
pub mod confirm;
pub mod embedded;
pub mod error;
pub mod exit;
pub mod hint;
pub mod metrics;
pub mod named_points;
mod needed_points;
pub mod otlp;
pub mod point_reads;
pub mod resolve;
pub mod screen;
pub mod signals;
pub mod unlock;
