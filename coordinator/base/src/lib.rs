//! What the replicated state is built from: tables, time, replies and checked texts.

#![allow(missing_docs, reason = "inner crate")]

mod actor;
pub mod admission;
pub mod error;
pub mod reply;
pub mod table;
pub mod texts;
mod time;

pub use actor::Actor;
pub use time::Time;
