//! The verbs that only use a node or a cluster. Verbs that start one, or that create and change vaults, are in the program's crate.
#![allow(clippy::result_large_err, reason = "a command fails only once")]
#![allow(missing_docs, reason = "inner crate")]

pub mod apply;
pub mod approval;
pub mod audit;
pub mod catalogue_summary;
pub mod completion;
mod conditions;
mod config_files;
pub mod disk_location;
pub mod disks;
pub mod explain;
pub mod files;
pub mod hosts;
pub mod item;
pub mod job;
pub mod limit;
pub mod login;
pub mod machine;
pub mod man;
pub mod mass_restore;
pub mod notify;
pub mod output;
pub mod point;
pub mod policy;
pub mod provider;
pub mod recovery;
pub mod reference;
pub mod report;
pub mod restore;
mod secret_files;
pub mod serve;
pub mod sign_in;
