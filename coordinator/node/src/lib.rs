//! Runs one member of the cluster. [`node`] drives Raft, the state and the leader's decisions, and [`peers`] carries messages between members.
//!
//! Every message between coordinators names the log versions that its sender supports. Clock correction slews timestamps by at most an eighth.
//! In standalone mode, an entry sets the log's clock back if an earlier command's clock was over a week ahead.
//!
//! A removed coordinator is cut off at once, often before it learns of its removal. If it knows no leader, it asks the other coordinators
//! with its own certificate, and exits at the first refusal. If it never heard from any, it asks those through which it joined.
#![allow(missing_docs, reason = "inner crate")]

pub mod clocks;
pub mod node;
pub mod peers;
#[doc(hidden)]
mod released;
