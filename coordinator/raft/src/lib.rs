//! Raft consensus without I/O ([`raft`]), and the durable store of a member's log and rows ([`store`]). Neither knows what the entries mean.
#![allow(missing_docs, reason = "inner crate")]

pub mod raft;
pub mod store;
