//! The pipelines between disks and a vault: [`backup`] and [`restore`].
#![allow(missing_docs, reason = "inner crate")]

pub mod backup;
pub mod control;
pub mod cores;
pub mod damage;
pub mod error;
pub mod files;
pub mod home;
pub mod index;
pub mod limits;
pub mod objects;
pub mod point_disk;
pub mod restore;

use tresor_worker_disk::sink;
use tresor_worker_disk::source;
use tresor_worker_disk::unfinished;
use tresor_worker_host::blocking;
use tresor_worker_host::clock;
use tresor_worker_host::extent;
use tresor_worker_host::progress;
use tresor_worker_nbd as nbd;
