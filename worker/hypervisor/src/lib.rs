//! Backs up and restores VMs through libvirt or QMP ([`live`]), and tracks the detached processes that VMs depend on ([`processes`]).
#![allow(missing_docs, reason = "inner crate")]

pub mod live;
pub mod processes;

use tresor_worker_disk::qemu;
use tresor_worker_disk::sink;
use tresor_worker_disk::source;
use tresor_worker_host::blocking;
use tresor_worker_host::byte_locks;
use tresor_worker_host::extent;
use tresor_worker_lease::detached;
use tresor_worker_lease::failure;
use tresor_worker_lease::job_error;
use tresor_worker_lease::port;
use tresor_worker_nbd as nbd;
use tresor_worker_pipeline::backup;
use tresor_worker_pipeline::control;
use tresor_worker_pipeline::error;
use tresor_worker_pipeline::files;
use tresor_worker_pipeline::home;
use tresor_worker_pipeline::restore;
