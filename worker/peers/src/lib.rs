//! What workers do for each other: the sharded index ([`slots`]), reading parts of a disk ([`helpers`]), and relaying a store. [`vaults`] opens vaults for them and for jobs.
#![allow(missing_docs, reason = "inner crate")]

pub mod helpers;
pub mod places;
pub mod relay;
pub mod slots;
pub mod unfinished_disks;
pub mod vaults;

#[cfg(test)]
use tresor_worker_disk::sink;
use tresor_worker_disk::source;
use tresor_worker_disk::unfinished;
use tresor_worker_host::blocking;
use tresor_worker_host::progress;
use tresor_worker_lease::calls;
use tresor_worker_lease::client;
use tresor_worker_lease::job_error;
use tresor_worker_lease::listener;
use tresor_worker_lease::paths;
use tresor_worker_lease::port;
use tresor_worker_lease::revoked;
#[cfg(test)]
use tresor_worker_lease::slot_map;
use tresor_worker_lease::wire;
use tresor_worker_pipeline::backup;
use tresor_worker_pipeline::control;
use tresor_worker_pipeline::damage;
use tresor_worker_pipeline::error;
use tresor_worker_pipeline::files;
use tresor_worker_pipeline::home;
use tresor_worker_pipeline::index;
use tresor_worker_pipeline::limits;
use tresor_worker_pipeline::objects;
#[cfg(test)]
use tresor_worker_pipeline::restore;
