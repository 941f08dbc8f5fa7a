//! `tresor point …`.

use clap::{Args, Subcommand};

use super::common::CountArgs;
use super::common::DetachArgs;
use super::needs::{Needs, NodeCreation, VaultScope};

/// What can be done with recovery points.
#[derive(Debug, Subcommand)]
pub enum PointVerb {
    List(PointListArgs),
    /// Shows one recovery point
    Show {
        /// The point: its id or a prefix of it, ITEM for the item's newest point, or ITEM@TIME for the newest at that
        /// time
        #[arg(value_name = "POINT")]
        point: String,
    },
    Diff(PointDiffArgs),
    Copy(PointCopyArgs),
    /// Puts recovery points on legal hold: no user or policy can remove them until you release them
    Hold {
        /// The points: their ids or prefixes of them, or other names of points
        #[arg(required = true, value_name = "POINT")]
        points: Vec<String>,

        /// The reason for the hold, shown to other users
        #[arg(long, value_name = "TEXT")]
        reason: String,
    },
    /// Releases the legal hold on points: the retention of their policies applies again
    Release(PointNamesArgs),
    /// Makes a recovery point immutable in the vault's locked stores. Nobody can shorten that time
    Lock {
        /// The point
        #[arg(value_name = "POINT")]
        point: String,

        /// The end of the lock: 2033-12-31
        #[arg(long, value_name = "TIME")]
        until: String,

        /// Do not ask
        #[arg(long)]
        yes: bool,
    },

    Remove(PointRemoveArgs),
    /// Undeletes soft-deleted recovery points
    Undelete(PointNamesArgs),
}

/// Lists recovery points, newest first; in a cluster item by item
#[derive(Debug, Args)]
pub struct PointListArgs {
    /// Show only those of this item
    #[arg(value_name = "ITEM")]
    pub item: Option<String>,

    /// Also show soft-deleted points
    #[arg(long)]
    pub all: bool,

    #[command(flatten)]
    pub limit: CountArgs,
}

/// Copies a recovery point into another vault
///
/// The backup copy keeps the point's time, and needs nothing of the first vault. If the item's policy copies into that
/// vault, its retention for copies applies. Otherwise the copy stays until you remove it.
#[derive(Debug, Args)]
pub struct PointCopyArgs {
    /// The point: its id, ITEM for the item's newest point, or ITEM@TIME
    #[arg(value_name = "POINT")]
    pub point: String,
    /// The vault that gets the copy
    #[arg(long, value_name = "VAULT")]
    pub to: String,
    /// Keep the copy until then, whatever the retention says: 2033-12-31
    #[arg(long, value_name = "TIME")]
    pub keep_until: Option<String>,
    #[command(flatten)]
    pub detach: DetachArgs,
}

/// Points.
#[derive(Debug, Args)]
pub struct PointNamesArgs {
    /// The points: their ids or prefixes of them, or other names of points
    #[arg(required = true, value_name = "POINT")]
    pub points: Vec<String>,
}

/// Soft-deletes recovery points; `tresor point undelete` brings them back for at least seven days
#[derive(Debug, Args)]
pub struct PointRemoveArgs {
    #[command(flatten)]
    pub names: PointNamesArgs,

    /// Delete the points permanently now: nobody can undelete them, and the next garbage collection runs delete their data
    #[arg(long)]
    pub forget: bool,

    /// Do not ask
    #[arg(long)]
    pub yes: bool,
}

/// Shows which ranges of the disks differ between two points
///
/// The command compares recipes. It reads only the parts of them that differ, and no contents.
#[derive(Debug, Args)]
pub struct PointDiffArgs {
    /// The first point
    #[arg(value_name = "FROM")]
    pub from: String,

    /// The second point
    #[arg(value_name = "TO")]
    pub to: String,

    /// Compare only this disk
    #[arg(long, value_name = "NAME")]
    pub disk: Option<String>,
}

impl PointVerb {
    pub(super) fn needs(&self) -> Needs<'_> {
        match self {
            Self::List(_) | Self::Show { .. } => Needs::STATE.vaults(VaultScope::There(None)).or_reads(),
            Self::Hold { .. } | Self::Release(_) | Self::Remove(_) | Self::Undelete(_) => Needs::STATE
                .founds(NodeCreation::ByTheWay)
                .vaults(VaultScope::There(None)),
            Self::Lock { .. } | Self::Copy(_) => Needs::WORKER
                .founds(NodeCreation::ByTheWay)
                .vaults(VaultScope::There(None)),
            Self::Diff(_) => Needs::NOTHING,
        }
    }
}
