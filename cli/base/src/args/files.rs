//! `tresor files …`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Subcommand, ValueHint};

/// What can be done with files of recovery points.
#[derive(Debug, Subcommand)]
pub enum FilesVerb {
    Ls(FilesLsArgs),
    Get(FilesGetArgs),
    Tar(FilesTarArgs),
    Find(FilesFindArgs),
    /// Shows the file systems of a recovery point, and where the VM mounts them
    Volumes {
        /// The point: its id or a prefix of it, ITEM for the item's newest point, or ITEM@TIME for the newest at that
        /// time
        #[arg(value_name = "POINT")]
        point: String,

        #[command(flatten)]
        open: OpenFilesArgs,
    },
}

/// How a point is opened.
#[derive(Debug, Args)]
pub struct OpenFilesArgs {
    /// Open the VM's encrypted disks with the passphrase in this file's first line; may be repeated
    #[arg(long = "disk-passphrase-file", value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub passphrase_files: Vec<PathBuf>,

    /// In a cluster: the host whose worker reads the disks [default: the least busy one]
    #[arg(long, value_name = "HOST")]
    pub worker: Option<String>,
}

/// Where a path begins, and how its point is opened.
#[derive(Debug, Args)]
pub struct TreeArgs {
    /// Resolve PATH on this disk, with the partition number first if it has partitions; or on a volume, such as
    /// vg0/root [default: as the VM mounts them]
    #[arg(long, value_name = "NAME")]
    pub disk: Option<String>,

    #[command(flatten)]
    pub open: OpenFilesArgs,
}

/// Lists a directory of a recovery point, or shows one file
#[derive(Debug, Args)]
pub struct FilesLsArgs {
    /// The point: its id or a prefix of it, ITEM for the item's newest point, or ITEM@TIME for the newest at that
    /// time
    #[arg(value_name = "POINT")]
    pub point: String,

    /// The path in the VM, such as /etc or C:/Users
    #[arg(value_name = "PATH", default_value = "/")]
    pub path: OsString,

    #[command(flatten)]
    pub tree: TreeArgs,
}

/// Restores a file or a directory from a recovery point (file-level restore)
///
/// Only root can restore file ownership; for other users the command skips it. Device files and the setuid and setgid
/// bits need both root and --special.
#[derive(Debug, Args)]
pub struct FilesGetArgs {
    /// The point: its id or a prefix of it, ITEM for the item's newest point, or ITEM@TIME for the newest at that
    /// time
    #[arg(value_name = "POINT")]
    pub point: String,

    /// The path in the VM, such as /etc/fstab or C:/Users
    #[arg(value_name = "PATH")]
    pub path: OsString,

    /// The target directory
    #[arg(long, value_name = "DIR", default_value = ".", value_hint = ValueHint::DirPath)]
    pub to: PathBuf,

    /// Replace existing files, and add to existing directories
    #[arg(long)]
    pub overwrite: bool,

    /// Also restore device files, and the setuid and setgid bits
    #[arg(long)]
    pub special: bool,

    /// Write nothing, but show how much space the files need, and whether they already exist
    #[arg(long)]
    pub dry_run: bool,

    #[command(flatten)]
    pub tree: TreeArgs,
}

/// Writes a file or a directory of a recovery point to standard output, as a tar archive
///
/// For example, to restore onto another VM: tresor files tar web /srv | ssh web tar -x --xattrs --acls -C /
#[derive(Debug, Args)]
pub struct FilesTarArgs {
    /// The point: its id or a prefix of it, ITEM for the item's newest point, or ITEM@TIME for the newest at that
    /// time
    #[arg(value_name = "POINT")]
    pub point: String,

    /// The path in the VM, such as /srv or C:/Users
    #[arg(value_name = "PATH")]
    pub path: OsString,

    #[command(flatten)]
    pub tree: TreeArgs,
}

/// Finds files by their name in the recovery points of an item, the newest point first
#[derive(Debug, Args)]
pub struct FilesFindArgs {
    /// The item
    #[arg(value_name = "ITEM")]
    pub item: String,

    /// The file's name, case-insensitive. * and ? are wildcards
    #[arg(value_name = "NAME")]
    pub name: OsString,

    /// Look only at points from this time on: a date with or without a time, such as 2026-11-22
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,

    /// Look only at points up to this time
    #[arg(long, value_name = "TIME")]
    pub until: Option<String>,

    #[command(flatten)]
    pub open: OpenFilesArgs,
}
