//! The rows of site recovery: a plan, the record that two sites exchange, and runs. Pure.
//!
//! Each site has its own cluster. The primary puts a [`Record`] into the vault's catalogue, and the standby reads it from its own store.
//! The claim decides who writes to the vault. ◆ Only the term decides who runs the VMs.
//! The state applies a [`SiteChange`], and the leader's `sites` module decides the next one.

#![allow(missing_docs, reason = "inner crate")]

mod change;
mod evidence;
mod plan;
mod record;
mod reports;
mod run;
mod site;

pub use change::*;
#[doc(hidden)]
pub use evidence::*;
pub use plan::*;
pub use record::*;
#[doc(hidden)]
pub use reports::*;
pub use run::*;
pub use site::*;
pub use tresor_proto::site::SiteTask;
pub use tresor_proto::stored_texts::{BRANCH_HOLD, FAILOVER_HOLD};

/// The log version that introduced site recovery.
pub const SITES_FORM: u16 = 14;

/// The most VMs in a plan. Its record must fit into one log entry.
pub const MEMBERS_MAX: usize = 1500;
