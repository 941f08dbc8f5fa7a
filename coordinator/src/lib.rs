//! The replicated control plane. It decides what is backed up, restored, verified, kept and removed, when, and by which
//! worker. It never touches the data of a disk.
//!
//! Everything that decides is pure, and takes the time as a value. The log is applied to [`state`]. [`schedule`] says
//! what is due and which points stay, and [`lead`] has the leader's own decisions. [`view`] says what people and
//! programs see. `notify` decides who gets messages, and sends them.
//!
//! The Raft [`node`] makes several coordinators agree on one order of commands. [`rpc`] has the services for people,
//! workers and other coordinators.
//!
//! # Example
#![doc = "```"]
#![doc = include_str!("example.rs")]
#![doc = "```"]

pub mod clocks;
pub mod lead;
pub mod node;
pub(crate) mod notify;
pub(crate) mod peers;
pub mod process;
pub mod raft;
pub mod rpc;
pub mod schedule;
pub mod security;
#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod simulation;
pub mod state;
pub mod store;
#[cfg(test)]
pub(crate) mod testing;
pub mod view;
