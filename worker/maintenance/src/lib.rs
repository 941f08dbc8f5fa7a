//! Maintains a vault: garbage collection ([`sweep`]) and replication between its stores ([`copies`]).
//!
//! **Garbage collection deletes nothing that a point needs.** An index answers new sessions only with good packs. So only sessions that
//! were already open can come to need a condemned pack. The pack is deleted when all of them have ended, and a later run marks nothing in
//! it. If anything cannot be read, the run ends without a list.
//!
//! A run takes no lock, writes no index row for a chunk, and compares no clocks. It adopts a manifest that the log does not know as a point.
//! It moves the newest points' chunks first, at zstd level 9, because nobody waits for it.
//! A full store needs `sweep/evict`, because a reserve object would not help above a quota.
//!
//! **Each store is a complete vault**, so one store and one key are enough for a restore. An object is missing only when every store has said so.
//! An unreachable store has said nothing. Before a replica is removed, a check job proves that another store restores all points.
#![allow(missing_docs, reason = "inner crate")]

pub mod copies;
pub mod locks;
#[doc(hidden)]
mod released;
pub mod sweep;
