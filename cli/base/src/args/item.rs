//! `tresor item …`.

use clap::{Args, Subcommand};
use tresor_vocabulary::values::ItemState;

use super::common::DetachArgs;
use super::common::{CountArgs, parse_label};
use super::formats::FormatArgs;
use super::machine::{ItemDiscoverArgs, MachineArgs, RuleVerb};
use super::needs::{Needs, NodeCreation, VaultScope};

/// What can be done with items.
#[derive(Debug, Subcommand)]
pub enum ItemVerb {
    Protect(Box<ItemProtectArgs>),
    List(ItemListArgs),
    /// Shows one item: its disks, its policy, its newest point, and its next backup
    Show {
        /// The item
        #[arg(value_name = "ITEM")]
        item: String,
    },
    Rename(ItemRenameArgs),
    Move(ItemMoveArgs),
    Unprotect(ItemUnprotectArgs),
    Each(ItemEachArgs),

    /// Accepts a change that looked like ransomware, and releases the item's last clean point
    Accept {
        /// The item
        #[arg(value_name = "ITEM")]
        item: String,
    },
    /// States which host has the current disks of a VM that is off, or confirms its move to a source worker
    ///
    /// Backups follow a running VM by themselves. They read a stopped copy on another host only if it provably has the
    /// same storage. Make sure that you name the right host: backups of outdated disks let the good points expire.
    Locate {
        /// The item
        #[arg(value_name = "ITEM")]
        item: String,

        /// The worker on that host [default: the only worker]
        #[arg(long, value_name = "NAME")]
        worker: Option<String>,
    },
    Discover(ItemDiscoverArgs),
    /// Rules: which new VMs the cluster protects automatically
    #[command(subcommand, arg_required_else_help = true)]
    Rule(RuleVerb),
}

/// Protects an item: from now on its policy says when to back it up
///
/// The policy's schedule or `tresor backup --item ITEM` makes the first recovery point. Without --policy the item gets
/// the policy "default", if it exists, and the command explains that policy first. Without DISK the command changes an
/// existing item, and protects it again if it was not protected. Settings that you do not name stay as they are.
#[derive(Debug, Args)]
pub struct ItemProtectArgs {
    /// The item
    #[arg(value_name = "ITEM")]
    pub item: String,

    /// A disk: HOST:PATH, or PATH with --worker. NAME=HOST:PATH gives it a name (default: the file's name without its
    /// extension)
    #[arg(value_name = "DISK")]
    pub disks: Vec<String>,

    /// The policy that says when to back up the item, and which points to keep
    #[arg(long, value_name = "NAME")]
    pub policy: Option<String>,

    /// Give it no policy, not even "default": backups run only on demand, and its points stay
    #[arg(long, conflicts_with = "policy")]
    pub no_policy: bool,

    /// The host whose worker reads the disks
    #[arg(long, value_name = "HOST")]
    pub worker: Option<String>,

    /// Any worker with this label may read the disks; may be repeated
    #[arg(long = "worker-label", value_name = "KEY=VALUE", value_parser = parse_label)]
    pub worker_labels: Vec<(String, String)>,

    /// Give the item this label; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_label)]
    pub labels: Vec<(String, String)>,

    #[command(flatten)]
    pub machine: MachineArgs,

    #[command(flatten)]
    pub formats: FormatArgs,

    /// Also read disks that are in use or change during a backup; marks the points as live
    #[arg(long)]
    pub allow_live: bool,

    /// Let images refer to files outside their directory. Use this only for images from a trusted source
    #[arg(long)]
    pub allow_backing: bool,

    /// Protect the item here even if another vault already protects it
    #[arg(long)]
    pub also: bool,
}

/// Selects items. An item must match all options.
#[derive(Debug, Args)]
pub struct SelectArgs {
    /// Only items with this label; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_label)]
    pub labels: Vec<(String, String)>,

    /// Only items with this policy
    #[arg(long, value_name = "NAME")]
    pub policy: Option<String>,

    /// Only items on this host
    #[arg(long, value_name = "HOST")]
    pub host: Option<String>,
}

/// Backs up, changes or unprotects all items that --label, --policy and --host select
///
/// `tresor item list` with the same options shows them first. If an item fails, the others continue, and the exit code
/// is 1.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("action").required(true).args(["back_up", "set_policy", "unprotect"]))]
pub struct ItemEachArgs {
    #[command(flatten)]
    pub select: SelectArgs,

    /// Queue a backup of each
    #[arg(long)]
    pub back_up: bool,

    /// Give them this policy
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub set_policy: Option<String>,

    /// Stop backing them up, and keep their points
    #[arg(long)]
    pub unprotect: bool,

    /// Do not ask
    #[arg(long)]
    pub yes: bool,
}

/// Lists items by name
#[derive(Debug, Args)]
pub struct ItemListArgs {
    #[command(flatten)]
    pub select: SelectArgs,

    /// Show only those in this state
    #[arg(long, value_name = "STATE")]
    #[arg(value_parser = ItemState::WORST_FIRST.map(typed))]
    pub state: Option<String>,

    #[command(flatten)]
    pub limit: CountArgs,
}

/// Renames an item, and keeps its points
#[derive(Debug, Args)]
pub struct ItemRenameArgs {
    /// The item
    #[arg(value_name = "ITEM")]
    pub item: String,

    /// Its new name
    #[arg(value_name = "NAME")]
    pub name: String,
}

/// Moves an item and its points into another vault
///
/// A job copies each point and verifies the copy, while backups go on. Only then does the item change its vault, and
/// the original points are soft-deleted. If the job is interrupted, the same command resumes it.
#[derive(Debug, Args)]
pub struct ItemMoveArgs {
    /// The item
    #[arg(value_name = "ITEM")]
    pub item: String,
    /// Its new vault
    #[arg(long, value_name = "VAULT")]
    pub to: String,
    /// Its policy after the move; "" for none [default: its present one]
    #[arg(long, value_name = "NAME")]
    pub policy: Option<String>,
    /// A label that it has after the move; may be repeated. These replace all its present labels
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_label)]
    pub labels: Vec<(String, String)>,
    /// Remove all its labels with the move
    #[arg(long, conflicts_with = "labels")]
    pub no_labels: bool,
    /// Only show who gains or keeps access, and which protections end
    #[arg(long)]
    pub dry_run: bool,
    /// Do not read all copies again before the originals are removed. That saves billed reads, and misses later corruption
    #[arg(long)]
    pub skip_read: bool,
    /// Do not ask
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub detach: DetachArgs,
}

/// Stops backing up an item, and keeps its existing points
#[derive(Debug, Args)]
pub struct ItemUnprotectArgs {
    /// The item
    #[arg(value_name = "ITEM")]
    pub item: String,

    /// Do not ask
    #[arg(long)]
    pub yes: bool,
}

impl ItemVerb {
    pub(super) fn needs(&self) -> Needs<'_> {
        match self {
            Self::Protect(_) => Needs::STATE.founds(NodeCreation::Needed).vaults(VaultScope::Meant),
            Self::Move(_) => Needs::WORKER
                .founds(NodeCreation::ByTheWay)
                .vaults(VaultScope::There(None)),
            // The worker discovers the VMs.
            Self::Discover(_) => Needs::WORKER,
            _ => Needs::STATE,
        }
    }
}

/// A state as a person types it, without blanks.
fn typed(state: ItemState) -> &'static str {
    match state {
        ItemState::NeedsDrill => "needs-drill",
        ItemState::AtRisk => "at-risk",
        ItemState::NoSchedule => "no-schedule",
        state => state.word(),
    }
}
