//! Drills: boots a recovery point on throw-away overlays in an isolated network, and checks the guest.
//!
//! ```text
//! store ▸ disks (NBD) ▸ overlay ▸ VM ▸ loopback port ▸ lab::member ▸ (gRPC between hosts) ▸ lab::hub ▸ lab::process ▸ bridge
//! ```
//! Begin with `run`. `definition` and `lab::addressing` are pure.
//!
//! **A kill leaves nothing, because every resource hangs on a file descriptor of the worker.** libvirt destroys the VM when the connection
//! that created it closes. The lab ends with its socket, and its namespaces with it. Overlays and the NBD socket are unlinked before the
//! guest runs. `workspace` removes the rest: an empty directory, files from a kill during the start, and the VM of a crashed libvirt.
#![allow(missing_docs, reason = "inner crate")]

mod checks;
mod definition;
mod disks;
pub mod host;
pub mod lab;
mod machine;
pub mod probe;
mod run;
mod workspace;

use std::error::Error;
use std::path::PathBuf;
use std::sync::Arc;

use tresor_vocabulary::causes::chain;
use tresor_vocabulary::failure::Kind;
use tresor_worker_hypervisor::live;
use tresor_worker_lease::detached::DetachedLauncher;
use tresor_worker_pipeline::error::WorkerError;

pub use run::{Drill, DrillRequest, Drills};

/// A worker's settings for drills.
#[derive(Debug, Clone)]
pub struct DrillConfig {
    pub host: Arc<dyn host::DrillHost>,
    /// Starts the process of a lab.
    pub labs: DetachedLauncher,
    /// The directory for overlays. QEMU must be able to enter it.
    pub folder: PathBuf,
    /// libvirt's directory for running VMs, which belongs to QEMU's user.
    pub libvirt: PathBuf,
    pub hooks: PathBuf,
    /// Bytes of memory that the VMs of drills may use together.
    pub memory: u64,
}

/// Why a drill did not pass.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DrillError {
    /// The drill could not tell, for instance because of its host.
    #[error("{0}")]
    Unproven(String),
    /// The guest does not work.
    #[error("{0}")]
    Failed(String),
    /// The point's data is missing or corrupt.
    #[error("the point is damaged: {0}")]
    Damaged(String),
}

impl DrillError {
    /// An error of the host, which says nothing about the point.
    fn of_host<E: Error + 'static>(doing: &str) -> impl FnOnce(E) -> Self {
        move |error| Self::Unproven(format!("could not {doing}: {}", chain(&error)))
    }

    /// An error from reading the point.
    pub fn of_point(error: impl Into<WorkerError>) -> Self {
        let error = error.into();
        match error.kind() {
            Kind::Corrupt | Kind::Missing => Self::Damaged(chain(&error)),
            _ => Self::of_host("read the point")(error),
        }
    }
}

impl From<live::hypervisor::HypervisorError> for DrillError {
    fn from(error: live::hypervisor::HypervisorError) -> Self {
        Self::Unproven(chain(&error))
    }
}
