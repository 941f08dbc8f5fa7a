//! Providers: programs that add a platform for discovery, backup and restore. `docs/reference/providers.md` specifies their protocol.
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
mod manager;
pub mod protocol;
pub mod rbd;
pub mod restore;
pub mod session;
pub mod trust;
