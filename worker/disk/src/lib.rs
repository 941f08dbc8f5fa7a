//! Reads disk images and block devices ([`source`]) and writes them ([`sink`]). This crate knows nothing of vaults or jobs.
#![allow(missing_docs, reason = "inner crate")]

pub mod qemu;
pub mod sink;
pub mod source;
pub mod unfinished;

use tresor_worker_host::blocking;
use tresor_worker_host::byte_locks;
use tresor_worker_host::clock;
use tresor_worker_host::extent;
use tresor_worker_nbd as nbd;
