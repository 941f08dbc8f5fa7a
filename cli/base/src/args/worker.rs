//! `tresor worker …`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use tresor_vocabulary::values::TrustLevel;

use super::needs::Needs;

/// What can be done with workers.
#[derive(Debug, Subcommand)]
pub enum WorkerVerb {
    Start(Box<super::WorkerStartArgs>),
    /// Lists the workers: their jobs, their slots of the chunk index, the stores that they reach, and when they last
    /// reported
    List,
    /// Shows one worker, how many items it can back up, and which workers could take its slots of the chunk index
    Show {
        /// The worker
        #[arg(value_name = "NAME")]
        name: String,
    },
    Drain(WorkerDrainArgs),
    /// Lets a drained worker get new work again
    Undrain {
        /// The worker
        #[arg(value_name = "NAME")]
        name: String,
    },
    Trust(WorkerTrustArgs),
    Remove(WorkerRemoveArgs),
    /// Lists the connections of a worker for your firewalls: coordinators, other workers and stores
    Endpoints {
        /// The worker [default: any]
        #[arg(value_name = "NAME")]
        name: Option<String>,
    },
    Clean(WorkerCleanArgs),
    /// Removes the dirty bitmaps that would block a revert or a resize. Tresor's libvirt hook runs it
    ///
    /// Its standard input is the definition of a VM that is about to start, or that has stopped.
    Hook,
    /// Guards one running VM during its backup. Workers start it themselves, or systemd does
    ///
    /// Its standard input is the worker's socket. It freezes or pauses the VM while the backup begins, and then resumes
    /// it. It also ends the backup job, even if the worker dies.
    Guard,
    /// Serves a recovery point for a job of a worker. Workers start it themselves, or systemd does
    ///
    /// Its standard input is the worker's socket. It keeps running when the worker stops, because a VM may run from its
    /// NBD export. It ends with its job.
    Serve,
    /// Runs the isolated network of a drill. Workers start it themselves, or systemd does
    ///
    /// Its standard input is the worker's socket. It ends when the worker closes that socket, or dies.
    Lab,
}

/// Sets what a worker may do
///
/// A worker with full trust opens stores, and is a gateway for source workers. A source worker backs up and restores only
/// its own host, through gateways. Its running jobs start again. Also remove the store's credentials or mount from its host.
#[derive(Debug, Args)]
pub struct WorkerTrustArgs {
    /// The worker
    #[arg(value_name = "NAME")]
    pub name: String,

    /// Its new trust
    #[arg(value_name = "LEVEL", value_parser = TrustLevel::WORDS)]
    pub level: String,

    /// Give it only the work and the key of this vault; may be repeated [default: all vaults]
    #[arg(long, value_name = "NAME")]
    pub only_vault: Vec<String>,
}

/// Removes Tresor's changed block tracking (dirty bitmaps and checkpoints) from a VM or from images on this host
///
/// Run it on the host, as root. It needs no cluster and no vault. The next backup of such a disk reads all of it.
#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub struct WorkerCleanArgs {
    /// A qcow2 image that no VM uses now; its backing images are cleaned, too
    #[arg(value_name = "IMAGE")]
    pub images: Vec<PathBuf>,

    /// A libvirt VM, running or shut off: its name or its UUID
    #[arg(long, value_name = "MACHINE")]
    pub machine: Option<String>,

    /// All libvirt VMs of this host
    #[arg(long, conflicts_with = "machine")]
    pub all: bool,

    /// A QEMU without libvirt, by its QMP socket
    #[arg(long, value_name = "SOCKET")]
    pub qmp: Option<PathBuf>,
}

/// Drains a worker: it gets no new work and finishes its jobs. Its chunk index slots move to other workers, 256 per minute
#[derive(Debug, Args)]
pub struct WorkerDrainArgs {
    /// The worker
    #[arg(value_name = "NAME")]
    pub name: String,

    /// Wait until the worker has no jobs and no slots, so that you can stop it
    #[arg(long)]
    pub wait: bool,
}

/// Removes a worker from the cluster permanently: others get its jobs and its chunk index slots. You need not drain a
/// dead worker
#[derive(Debug, Args)]
pub struct WorkerRemoveArgs {
    /// The worker
    #[arg(value_name = "NAME")]
    pub name: String,

    /// Also remove a live worker that still has slots; other workers then rebuild them
    #[arg(long)]
    pub force: bool,

    /// Do not ask
    #[arg(long)]
    pub yes: bool,
}

impl WorkerVerb {
    pub(super) fn needs(&self) -> Needs<'_> {
        match self {
            Self::Start(_) | Self::Clean(_) | Self::Hook | Self::Guard | Self::Serve | Self::Lab => Needs::NOTHING,
            _ => Needs::STATE,
        }
    }
}
