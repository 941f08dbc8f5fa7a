//! Presents the state to users and programs, and resolves their input.
//!
//! Everything here is pure: it takes the state or its rows, the leader's knowledge of workers, and the time. So all interfaces
//! give the same answers: the services in `rpc`, notifications, and commands. This crate knows none of them.
//!
//! - `status`: is everything protected, what runs, and which problems need an operator;
//! - `explain`: why a job, an item or a point is in its state;
//! - `compliance`: the state of each item;
//! - `conditions`: the evidence on which an item's safety rests;
//! - `verdict`: one verdict on all items and stores;
//! - `convert`: rows of the state as messages;
//! - `sweep`: garbage collection, as a message;
//! - `machine`: VMs, and rules that protect them, as messages;
//! - `policy`, `limits`: policies and limits as messages;
//! - [`fields`], `resolve`: parsing of user input, and lookup of names;
//! - `expiry`: how many points a change of retention expires;
//! - `toml_outline`: the limits of TOML files;
//! - `error`: errors in a request;
//! - [`catalogue`]: the part of the state that a vault stores beside its data.
#![allow(missing_docs, reason = "inner crate")]

#[doc(hidden)]
pub mod backlogs;
#[doc(hidden)]
pub mod backup_copies;
pub mod catalogue;
pub mod compliance;
pub mod conditions;
pub mod config;
#[doc(hidden)]
pub mod connections;
pub mod convert;
#[doc(hidden)]
pub mod costs;
mod disk_coverage;
pub mod drills;
pub mod error;
#[doc(hidden)]
pub mod exclusions;
#[doc(hidden)]
pub mod expiry;
pub mod explain;
pub mod field_mask;
pub mod fields;
pub mod foreign_hosts;
#[doc(hidden)]
pub mod growth;
mod halted_run;
mod integrity;
pub mod intruder;
pub mod keys;
pub mod limits;
pub mod machine;
#[doc(hidden)]
pub mod mass_restore;
pub mod metrics;
pub mod own_target;
#[doc(hidden)]
pub mod owner_change;
pub mod plan_file;
pub mod policy;
pub mod resolve;
pub mod scope;
#[doc(hidden)]
pub mod self_service;
pub mod sites;
pub mod status;
pub mod stores;
pub mod sweep;
pub mod tenant;
mod toml_outline;
#[doc(hidden)]
pub mod trust;
mod vm_names;

pub use error::RequestError;
#[doc(hidden)]
mod released;
pub mod verdict;
