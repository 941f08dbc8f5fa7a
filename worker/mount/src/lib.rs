//! Opens recovery points without a full restore: NBD exports ([`served`]) and file-level restore ([`guest_files`]).
//!
//! An export's process ends only when a worker tells it to, and nothing needs its point. In a cluster, a job opens the point for a
//! file-level restore. `guest_files/open_points` admits clients that show a coordinator's ticket.
#![allow(missing_docs, reason = "inner crate")]

pub mod guest_files;
pub mod served;

use tresor_worker_disk::qemu;
use tresor_worker_disk::source;
use tresor_worker_host::blocking;
use tresor_worker_hypervisor::live;
use tresor_worker_hypervisor::processes;
use tresor_worker_lease::detached;
use tresor_worker_lease::listener;
use tresor_worker_lease::port;
use tresor_worker_lease::revoked;
use tresor_worker_nbd as nbd;
use tresor_worker_pipeline::control;
use tresor_worker_pipeline::error;
use tresor_worker_pipeline::files;
use tresor_worker_pipeline::home;
use tresor_worker_pipeline::objects;
use tresor_worker_pipeline::path_guard;
use tresor_worker_pipeline::point_disk;
use tresor_worker_pipeline::restore;
