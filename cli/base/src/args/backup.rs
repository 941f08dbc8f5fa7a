//! `tresor backup`.

use clap::Args;

use super::common::DetachArgs;
use super::formats::FormatArgs;
use super::limit::OwnLimitArgs;

/// Backs up the disks of one VM as one recovery point
///
/// The first backup makes the vault "main" in this home, and an item if its name is new. Every point is complete, but a
/// backup stores only data that the vault does not have yet.
///
/// In a cluster a worker makes the backup, and the command waits for it. --item ITEM backs up the disks that the
/// cluster knows for this item. With DISK the command makes an item that does not exist yet.
#[derive(Debug, Args)]
pub struct BackupArgs {
    /// A disk: PATH, or NAME=PATH to give it a name (default: the file's name without its extension). In a cluster
    /// HOST:PATH or NAME=HOST:PATH, or PATH with --worker. PATH may be an NBD address
    #[arg(required_unless_present_any = ["item", "machine"], value_name = "DISK")]
    #[arg(value_hint = clap::ValueHint::FilePath)]
    pub disks: Vec<String>,

    /// Back up this libvirt VM, even while it runs: its name, HOST:NAME, or its UUID together with --item. The item
    /// gets the VM's name
    #[arg(long, value_name = "MACHINE", conflicts_with = "disks")]
    pub machine: Option<String>,
    /// Back up the disks that a platform offers on this host under this name. The job ends with the command
    #[arg(long, value_name = "NAME", requires = "item", conflicts_with_all = ["disks", "machine", "detach"])]
    pub offer: Option<String>,

    /// The item that the disks belong to [default: the name of the first disk; in standalone mode, the command then
    /// refuses another file of that name]
    #[arg(long, value_name = "NAME")]
    pub item: Option<String>,

    /// Keep the point at least until this time, whatever the policy says: YYYY-MM-DD (including that day, UTC) or an
    /// RFC 3339 time
    #[arg(long, value_name = "DATE")]
    pub keep_until: Option<String>,

    #[command(flatten)]
    pub formats: FormatArgs,

    /// Also read disks that are in use or change during the backup; marks the point as live
    #[arg(long)]
    pub allow_live: bool,

    /// Let images refer to files outside their directory. Use this only for images from a trusted source
    #[arg(long)]
    pub allow_backing: bool,

    /// In a cluster: the host whose worker reads the disks
    #[arg(long, value_name = "HOST")]
    pub worker: Option<String>,

    #[command(flatten)]
    pub limit: OwnLimitArgs,

    #[command(flatten)]
    pub detach: DetachArgs,
}
