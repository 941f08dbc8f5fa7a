//! The pipelines between disks and a vault: [`backup`] and [`restore`].
//!
//! # Threads and bounds
//!
//! At most 16 blocking threads wait in system calls and in the index, and encrypt packs in batches of 1 MiB. Lookups of a few ids in memory
//! need no other thread. Cutting, compressing and opening frames run on `cores`, each thread with its own zstd contexts.
//!
//! A backup works on at most cores + 2 segments, or two for each of four disks (`backup/read`). At most 12 frames wait, or two for each
//! core. They keep two to six more segments until a core has copied their chunks (`backup/frames`). Two packs are uploaded while a third
//! fills.
//!
//! A restore fetches parts of packs, and all cores open the first part, three frames at a time. So one request feeds many cores, and its
//! memory is soon free (`restore/share`). If a frame fails, the restore tries each chunk by the recipe's hint, then by the index. It
//! reports unreadable data as ranges of the disk.
//!
//! # Deduplication and repair
//!
//! **A chunk is stored once.** The frame builder remembers each chunk that the index did not know. It forgets the chunk when its pack is
//! durable and indexed, and every segment looked up earlier has passed. So an answer "new" is never older than this memory.
//!
//! **An unchanged disk costs its reading and one manifest.** A segment with the parent's fingerprint is neither cut nor hashed. A leaf with
//! the parent's name needs no lookup. After an unchanged segment of a cached, unthrottled raw disk, the next fingerprint comes straight
//! from the page cache.
//!
//! **Backups repair damage.** Every lease carries the damage that verifies found. The backup ignores hints to it, stores what the disk
//! still has, and writes the nodes above again.
//!
//! # Speed
//!
//! Segments are looked up in parallel and ordered afterwards, so cutting hides the index's latency. Idle cores compress harder, up to zstd
//! level 8. A backup measures CPU load over a whole upload, because a slow store makes the cores work in bursts.
//!
//! On the benchmark's disks, these ideas gain little or nothing:
//!
//! - Skipping incompressible data: zstd spends only 2 % of its time on it.
//! - Other tables, windows or match lengths for zstd 1: none is both faster and smaller.
//! - Profile-guided builds of zstd gain 1.5 %. Cutting, naming and fingerprinting in one pass gains 3 to 4 %.
//! - Builds for newer processors gain nothing. Nor does hashing many chunks at once, which needs an unstable part of blake3.
//!
//! zstd 3 stores 5 % less than level 1 and takes 1.8 times as long. Three steps are serial. Of 3.8 s of work, ordering chunks takes 0.05 s,
//! filling packs 0.15 s, and hashing them 0.09 s.
#![allow(missing_docs, reason = "inner crate")]

pub mod backup;
pub mod control;
pub mod cores;
pub mod damage;
mod disk_attributes;
pub mod error;
pub mod files;
pub mod home;
pub mod index;
pub mod limits;
pub mod objects;
pub mod path_guard;
pub mod point_disk;
#[doc(hidden)]
mod released;
pub mod restore;
