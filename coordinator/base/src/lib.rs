//! What the replicated state is built from: tables, time, replies, checked texts and plain values.

#![allow(missing_docs, reason = "inner crate")]

pub mod admission;
pub mod channels;
pub mod error;
pub mod key_slots;
pub mod limits;
pub mod machines;
pub mod reply;
pub mod sweeps;
pub mod table;
pub mod texts;
mod time;

pub use time::Time;
