//! The store engine of Tresor. It turns disks into chunks, frames, packs and recipes in any object store, and back.
//!
//! This crate knows nothing of jobs, schedules, Raft or the network protocol between processes. `docs/internals/format.md`
//! describes the bytes.
//!
//! # Where to start
//!
//! **Writing begins in `vault/writer.rs`**, with [`vault::PackWriter`]: it takes compressed frames, fills packs with
//! them, uploads the packs, and updates the index. Reading begins in `vault/reader.rs`, with [`vault::VaultReader`].
//!
//! To learn the terms first, read [`ids`] and [`bounds`]. Then follow a byte into the store. [`chunk`] cuts and hashes it, [`seal`] compresses
//! and encrypts it, and [`pack`] is the object that holds it. [`recipe`] maps it to a disk, and [`manifest`] groups disks into a recovery point.
//! [`index`] records its location, and [`backend`] is the store. [`sweep`] is garbage collection, and [`copy`] replicates a vault to other stores.
//!
//! # Design choices
//!
//! - **Buffers are pooled and page-aligned.** A frame is compressed into one, and encrypted in place in its pack's buffer. Otherwise
//!   copying and clearing pages would take a quarter of a first backup's time.
//! - **Tresor has its own `file://` store.** The one of `object_store` syncs only directories that it made itself, and leaves temporary
//!   files behind. On a local disk, unthrottled packs bypass the page cache, so they evict no data of VMs. Calls to a lost share hang, so
//!   they have their own threads, and a directory has a minute to open.
//! - **Small objects use zstd level 3, and data level 1.** Small objects are few, while data compression limits throughput.
//! - **Every key slot is an X25519 recipient.** So a holder of all keys can wrap new keys for every slot, and a rotation leaves none out.
//! - **Throttled data is sent in slices of 4 KiB to 256 KiB.** Each slice passes the limits of its job, worker and store.
//!
//! # Example
#![doc = "```"]
#![doc = include_str!("example.rs")]
#![doc = "```"]

#[doc(hidden)]
pub mod admission;
pub mod backend;
#[doc(hidden)]
pub mod batches;
pub mod bounds;
pub mod buffers;
pub mod catalogue;
#[cfg(test)]
mod checksummed;
pub mod chunk;
pub mod copy;
pub mod error;
pub mod ids;
pub mod index;
pub mod keys;
pub mod locks;
pub mod manifest;
pub mod pack;
pub mod recipe;
#[doc(hidden)]
mod released;
pub mod seal;
pub mod survey;
pub mod sweep;
pub mod tasks;
pub mod text;
pub mod throttle;
pub mod vault;
pub mod verify;

/// Messages stored as protocol buffers (`proto/tresor_storage.proto`).
#[expect(missing_docs, reason = "generated; the .proto file is commented")]
#[allow(
    rustdoc::invalid_html_tags,
    reason = "names of objects in the comments of the .proto file"
)]
pub mod stored {
    include!(concat!(env!("OUT_DIR"), "/tresor.storage.v1.rs"));
}

pub use error::{Error, ErrorContext, FormatError, Result};

#[doc(hidden)]
pub use crate::released::root::*;
