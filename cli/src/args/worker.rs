//! `tresor worker …`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// What can be done with workers.
#[derive(Debug, Subcommand)]
pub(crate) enum WorkerVerb {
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
    Remove(WorkerRemoveArgs),
    /// Lists the connections of a worker for your firewalls: coordinators, other workers and stores
    Endpoints {
        /// The worker [default: any]
        #[arg(value_name = "NAME")]
        name: Option<String>,
    },
    Clean(WorkerCleanArgs),
    /// Removes the bitmaps that would hinder a revert or a resize. Tresor's libvirt hook runs it
    ///
    /// Its standard input is the definition of a machine that is about to start, or that has stopped.
    Hook,
    /// Looks after one running machine during its backup. Workers start it themselves, or systemd does
    ///
    /// Its standard input is the socket of the worker. It holds the guest while the backup begins, lets it go, and ends
    /// the backup job, also if the worker dies.
    Guard,
    /// Serves a recovery point for a job of a worker. Workers start it themselves, or systemd does
    ///
    /// Its standard input is the socket of the worker. It goes on when the worker stops, because a machine may run on what
    /// it serves. It ends with its job.
    Serve,
}

/// Removes all bitmaps and checkpoints of Tresor from a machine or from images of this host
///
/// Run it on the host, as root. It needs no cluster and no vault. The next backup of such a disk reads all of it.
#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub(crate) struct WorkerCleanArgs {
    /// A qcow2 image that no machine uses now; its backing images are cleaned, too
    #[arg(value_name = "IMAGE")]
    pub(crate) images: Vec<PathBuf>,

    /// A machine of libvirt, running or off: its name or its UUID
    #[arg(long, value_name = "MACHINE")]
    pub(crate) machine: Option<String>,

    /// A QEMU without libvirt, by its QMP socket
    #[arg(long, value_name = "SOCKET")]
    pub(crate) qmp: Option<PathBuf>,
}

/// Gives a worker no new work: it finishes its jobs, and its slots of the chunk index move to others, 256 a minute
#[derive(Debug, Args)]
pub(crate) struct WorkerDrainArgs {
    /// The worker
    #[arg(value_name = "NAME")]
    pub(crate) name: String,

    /// Wait until the worker has no jobs and no slots, so that you can stop it
    #[arg(long)]
    pub(crate) wait: bool,
}

/// Removes a worker from the cluster for ever: others get its jobs and its slots of the chunk index. You need not drain
/// a dead worker
#[derive(Debug, Args)]
pub(crate) struct WorkerRemoveArgs {
    /// The worker
    #[arg(value_name = "NAME")]
    pub(crate) name: String,

    /// Also remove a living worker that still has slots; others then build them again
    #[arg(long)]
    pub(crate) force: bool,

    /// Do not ask
    #[arg(long)]
    pub(crate) yes: bool,
}
