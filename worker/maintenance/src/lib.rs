//! Maintains a vault: garbage collection ([`sweep`]) and replication between its stores ([`copies`]).
#![allow(missing_docs, reason = "inner crate")]

pub mod copies;
pub mod sweep;

use tresor_worker_disk::source;
use tresor_worker_host::blocking;
use tresor_worker_host::extent;
use tresor_worker_lease::port;
use tresor_worker_pipeline::backup;
use tresor_worker_pipeline::control;
use tresor_worker_pipeline::cores;
use tresor_worker_pipeline::damage;
use tresor_worker_pipeline::error;
use tresor_worker_pipeline::home;
use tresor_worker_pipeline::point_disk;
