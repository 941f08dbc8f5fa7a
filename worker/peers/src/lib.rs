//! What workers do for each other: the sharded index ([`slots`]), reading parts of a disk ([`helpers`]), and relaying a store.
//! [`vaults`] opens vaults for them and for jobs.
//!
//! **Index.** Without slot owners (in standalone mode, or with `--no-slots`) each worker has its own index, which costs only duplicates. A
//! request carries up to 512 ids, and each owner gets up to four requests at once.
//!
//! An owner answers `Reserved` if another session has just asked for the same chunk. The backup asks again 8 GiB later, or at the end of
//! the disk. Reservations are only hints in memory.
//!
//! A worker trusts a database only if it belongs to the vault and claim, and its last recorded packs are in the store.
//! The incarnation (`Life`) that the worker names must also have used it last. Otherwise the worker rebuilds it, as it does after damage.
//!
//! **Helpers.** A disk of 2 GiB or more is cut into ranges of 1 to 8 GiB. A helper checks the claim, the session and the disk's size, and
//! reports nothing to the log. Jobs come first: a helper that needs the permit for a lease cancels its range.
//!
//! The same path must mean the same disk on every helper. An item without a host, or with a host that several workers share, promises that.
#![allow(missing_docs, reason = "inner crate")]

pub mod helpers;
pub mod key_loans;
pub mod lease_stores;
mod metadata_cache;
mod meter;
pub mod relay;
pub mod slots;
pub mod traffic;
pub mod unfinished_disks;
pub mod vaults;
