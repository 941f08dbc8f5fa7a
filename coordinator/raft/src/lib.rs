//! Raft consensus without I/O ([`raft`]), and the durable store of a member's log and rows ([`store`]). Neither knows what the entries mean.
//!
//! A snapshot travels over its own connection, as all rows in key order. The receiver stores them beside its current rows, checks their
//! count and digest, and reads them back. One synced batch then makes them current.
#![allow(missing_docs, reason = "inner crate")]

pub mod raft;
#[doc(hidden)]
mod released;
pub mod store;
