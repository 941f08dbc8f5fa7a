//! `tresor restore`.

use std::path::PathBuf;

use clap::Args;
use tresor_worker::source::DiskFormat;

use super::common::{DetachArgs, parse_label};
use super::formats::written;
use super::limit::OwnLimitArgs;
use super::machine::NewMachineArgs;

/// Restores the disks of a recovery point, and checks every byte
///
/// The command writes one disk to a file or a block device, and several disks into a directory as DISK.EXT. It changes
/// existing files only with --overwrite or --in-place. An interrupted restore continues when you repeat it.
///
/// Several items form a mass restore, in the order of their policies' priority. Each gets its own directory in PATH.
/// HOST may then be a list, such as kvm-7,kvm-8, and the items are spread over these hosts.
#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// The point: its id or a prefix of it, ITEM for the item's newest point, or ITEM@TIME for the newest at that
    /// time
    #[arg(value_name = "POINT", required_unless_present_any = ["all_of", "all", "labels", "tenant"])]
    pub points: Vec<String>,

    /// Restore all items whose disks or VMs are on this host, or were there at their last backup. Each gets its newest
    /// undamaged point
    #[arg(long, value_name = "HOST", conflicts_with_all = ["points", "disks"])]
    pub all_of: Option<String>,

    /// Restore all items, or those of --vault
    #[arg(long, conflicts_with_all = ["points", "disks", "all_of"])]
    pub all: bool,

    /// Restore the items with this label; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_label, conflicts_with_all = ["points", "disks"])]
    pub labels: Vec<(String, String)>,

    /// Restore the items of this tenant: the name of a limited token, or a group of single sign-on
    #[arg(long, value_name = "NAME", conflicts_with_all = ["points", "disks"])]
    pub tenant: Option<String>,

    /// For several items: give each its newest undamaged point up to this time, as in ITEM@TIME
    #[arg(long, value_name = "TIME")]
    pub at: Option<String>,

    /// For several items: give one with a suspect change its last clean point
    #[arg(long)]
    pub last_clean: bool,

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
