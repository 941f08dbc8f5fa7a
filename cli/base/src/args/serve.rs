//! `tresor serve`.

use clap::Args;

/// Exports the disks of a recovery point over NBD, to read them without a restore
///
/// Prints an address for each NBD export. QEMU, nbdcopy, libguestfs and other clients use it as a read-only disk. In a
/// home the command serves until you interrupt it. In a cluster a worker serves until you cancel its job. The point is
/// kept as long as it is served.
#[derive(Debug, Args)]
pub struct ServeArgs {
    /// The point: its id or a prefix of it, ITEM for the item's newest point, or ITEM@TIME for the newest at that
    /// time
    #[arg(value_name = "POINT")]
    pub point: String,

    /// Serve only this disk; may be repeated [default: all]
    #[arg(long = "disk", value_name = "NAME")]
    pub disks: Vec<String>,

    /// Where clients connect. In a home: the path of a new Unix socket. In a cluster: tls, for a port of the worker's
    /// host that takes certificates of the cluster [default: a socket that only this user, or the worker's, can open]
    #[arg(long, value_name = "ADDRESS")]
    pub listen: Option<String>,

    /// In a cluster: the host whose worker serves [default: this host]
    #[arg(long, value_name = "HOST")]
    pub worker: Option<String>,
}
