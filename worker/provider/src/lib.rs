//! Providers: programs that add a platform for discovery, backup and restore. `docs/providers.md` specifies their protocol.
//!
//! ```text
//! worker (session) ──► guard (guard) ──► the provider's process
//! ```
//! The guard is a separate process, so a provider can clean up after its worker has died. The worker decides which changes it trusts
//! (`trust`). Begin with `protocol` and `backup`.
#![allow(missing_docs, reason = "inner crate")]

pub mod backup;
pub mod check;
pub mod config;
pub mod discovery;
mod disk;
pub mod guard;
pub mod libvirt;
pub mod protocol;
pub mod rbd;
pub mod restore;
pub mod session;
pub mod trust;

use tresor_worker_disk::{qemu, sink, source};
use tresor_worker_host::{blocking, extent};
use tresor_worker_hypervisor::live;
use tresor_worker_lease::detached::lines;
use tresor_worker_lease::port;
use tresor_worker_nbd as nbd;
