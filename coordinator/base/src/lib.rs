//! What the replicated state is built from: tables, time, replies, checked texts and plain values.

#![allow(missing_docs, reason = "inner crate")]

pub mod access;
mod actor;
pub mod admission;
pub mod approvals;
pub mod backlog;
pub mod channels;
pub mod conditions;
pub mod differences;
pub mod drills;
pub mod error;
pub mod key_slots;
pub mod limits;
pub mod locks;
pub mod machines;
pub mod reply;
pub mod rows;
pub mod signal;
pub mod specs;
pub mod stores;
pub mod sweeps;
pub mod table;
pub mod texts;
mod time;

pub use actor::Actor;
pub use time::Time;
