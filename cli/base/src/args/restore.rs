//! `tresor restore`.

use std::path::PathBuf;

use clap::Args;
use tresor_worker::source::DiskFormat;

use super::common::DetachArgs;
use super::formats::written;
use super::limit::OwnLimitArgs;
use super::machine::NewMachineArgs;

/// Restores the disks of a recovery point, and checks every byte
///
/// The command writes one disk to a file or a block device, and several disks into a directory as DISK.EXT. It changes
/// existing files only with --overwrite or --in-place. Several points go into one directory, with a directory for each item.
#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// The point: its id or a prefix of it, ITEM for the item's newest point, or ITEM@TIME for the newest at that
    /// time
    #[arg(value_name = "POINT", required_unless_present = "all_of")]
    pub points: Vec<String>,

    /// Restore all items whose disks or VMs are on this host, or were there at their last backup. Each gets its newest
    /// undamaged point
    #[arg(long, value_name = "HOST", conflicts_with_all = ["points", "disks"])]
    pub all_of: Option<String>,

    /// Restore only this disk; may be repeated [default: all]
    #[arg(long = "disk", value_name = "NAME")]
    pub disks: Vec<String>,

    /// The target: a file or block device for one disk, a directory for several. In a cluster HOST:PATH, or PATH with
    /// --worker [default in a cluster, with --in-place or --overwrite: the item's own disk]
    #[arg(long, value_name = "PATH", value_hint = clap::ValueHint::AnyPath, required_unless_present_any = ["vm", "in_place", "overwrite"])]
    pub to: Option<PathBuf>,

    /// Write this format, for Azure vhd-fixed [default: by PATH's extension, else raw]
    #[arg(long, value_name = "FORMAT", value_parser = written())]
    pub format: Option<DiskFormat>,

    /// Replace existing files
    #[arg(long, conflicts_with = "in_place")]
    pub overwrite: bool,

    /// Change the existing disk, and write only the differences. Until it is complete, the disk stays as it was, or cannot
    /// boot. Without --to, a stopped VM is rolled back: it keeps its definition, and its disks first get a safety point
    #[arg(long)]
    pub in_place: bool,

    /// With --in-place: the existing image may have backing files outside its directory. They are only read
    #[arg(long, requires = "in_place")]
    pub allow_backing: bool,

    /// Write disks that were encrypted on their host as plain text
    #[arg(long)]
    pub decrypt: bool,

    /// Write nothing, but show what the restore would read, write and replace, and how long it would take
    #[arg(long)]
    pub dry_run: bool,

    /// Continue after damage. Damaged ranges become zeros, or stay as they are with --in-place. The command names them,
    /// and ends with exit code 3
    #[arg(long)]
    pub allow_damage: bool,

    /// In a cluster: the host whose worker writes the disks
    #[arg(long, value_name = "HOST")]
    pub worker: Option<String>,

    #[command(flatten)]
    pub machine: NewMachineArgs,

    #[command(flatten)]
    pub limit: OwnLimitArgs,

    #[command(flatten)]
    pub detach: DetachArgs,
}
