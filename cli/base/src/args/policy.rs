//! `tresor policy …`.

use clap::{Args, Subcommand};

use super::needs::{Needs, NodeCreation};

/// What can be done with policies.
#[derive(Debug, Subcommand)]
pub enum PolicyVerb {
    Create(PolicyCreateArgs),
    /// Lists policies
    List,
    /// Shows a policy, also in plain words
    Show(PolicyNameArgs),
    Edit(PolicyEditArgs),
    /// Removes a policy that no item uses
    Remove(PolicyNameArgs),
    Preview(PolicyPreviewArgs),
}

/// One policy.
#[derive(Debug, Args)]
pub struct PolicyNameArgs {
    /// The policy
    #[arg(value_name = "NAME")]
    pub name: String,
}

/// When is backed up, and how long it is kept.
#[derive(Debug, Args)]
pub struct PolicyOptions {
    /// When to back up: "daily 02:30", "weekly sun 03:00", "monthly 1,last 04:00", "hourly :15", "every 15m", "cron 30
    /// 2 * * 1-5"
    #[arg(long, value_name = "TEXT")]
    pub schedule: Option<String>,

    /// The time zone of schedule, windows and retention, by its IANA name: Europe/Berlin
    #[arg(long, value_name = "ZONE")]
    pub zone: Option<String>,

    /// Start backups only in these hours: "mon-fri 20:00-06:00"; may be repeated
    #[arg(long = "window", value_name = "TEXT")]
    pub windows: Vec<String>,

    /// Spread the backups of many items over this time: 10m
    #[arg(long, value_name = "TIME")]
    pub jitter: Option<String>,

    /// The retention (GFS), which says which points to keep: "last 3, daily 7, weekly 4, monthly 12, yearly 2"
    #[arg(long, value_name = "TEXT")]
    pub retention: Option<String>,

    /// Make backup copies in this vault; --copy-retention says of which points
    #[arg(long, value_name = "VAULT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub copy_to: Option<String>,
    /// The retention of the backup copies: "monthly 12, yearly 7"
    #[arg(long, value_name = "TEXT")]
    pub copy_retention: Option<String>,
    /// Make no more backup copies. The existing ones stay until you remove them
    #[arg(long, conflicts_with_all = ["copy_to", "copy_retention"])]
    pub no_copies: bool,
    /// Waiting jobs with a higher priority run first; 0 is normal
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub priority: Option<i32>,

    /// An item is late once this time has passed since its last successful backup: 26h. With a schedule, the next
    /// backup must also be overdue by this time or one hour, whichever is shorter. Protecting the item or changing the
    /// policy's schedule or time zone restarts the count
    #[arg(long, value_name = "TIME")]
    pub late_after: Option<String>,

    /// Back up all VMs under this policy at one instant, as a consistency group. freeze: their guest agents freeze the
    /// file systems; suspend: the VMs are paused; none: each VM is backed up separately
    #[arg(long, value_name = "HOW", value_parser = ["freeze", "suspend", "none"])]
    pub together: Option<String>,

    /// Boot each item from its newest point this often, to prove that it can be recovered: 7d; off removes all drill
    /// settings of the policy
    #[arg(long, value_name = "TIME")]
    pub drill_every: Option<String>,

    /// Start drills only in these hours: "sat-sun 08:00-18:00", or always; may be repeated
    #[arg(long = "drill-window", value_name = "TEXT")]
    pub drill_windows: Vec<String>,

    /// A check for items that have none of their own: agent, port:22, hook:NAME, or default; may be repeated
    #[arg(long = "drill-check", value_name = "CHECK")]
    pub drill_checks: Vec<String>,

    /// How long a guest has to pass its checks: 10m
    #[arg(long, value_name = "TIME")]
    pub drill_timeout: Option<String>,
}

/// Makes a policy, and first explains it in plain words
///
/// A policy does nothing until you give it to an item: `tresor item protect NAME --policy POLICY`.
#[derive(Debug, Args)]
pub struct PolicyCreateArgs {
    /// Its name
    #[arg(value_name = "NAME")]
    pub name: String,

    #[command(flatten)]
    pub options: PolicyOptions,

    /// Do not ask
    #[arg(long)]
    pub yes: bool,
}

/// Changes a policy, and first explains the result in plain words
///
/// Settings that you do not name stay as they are. Soon afterwards the cluster removes recovery points that the changed
/// policy does not keep.
#[derive(Debug, Args)]
pub struct PolicyEditArgs {
    /// The policy
    #[arg(value_name = "NAME")]
    pub name: String,

    /// Give it another name
    #[arg(long, value_name = "NAME")]
    pub rename: Option<String>,

    #[command(flatten)]
    pub options: PolicyOptions,

    /// Allow backups to start at any time
    #[arg(long, conflicts_with = "windows")]
    pub no_windows: bool,

    /// Do not ask
    #[arg(long)]
    pub yes: bool,
}

/// Explains a policy in plain words, and shows its next runs and which points of an item it keeps
///
/// The options show what the policy NAME would do if you changed it in this way.
#[derive(Debug, Args)]
pub struct PolicyPreviewArgs {
    /// The policy [default: a new one made from the options]
    #[arg(value_name = "NAME")]
    pub name: Option<String>,

    #[command(flatten)]
    pub options: PolicyOptions,

    /// Show which points of this item the policy keeps, and why
    #[arg(long, value_name = "NAME")]
    pub item: Option<String>,

    /// How many of the next runs to show
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(0..=1000))]
    pub runs: u32,
}

impl PolicyVerb {
    pub(super) fn needs(&self) -> Needs<'_> {
        match self {
            Self::Create(_) => Needs::STATE.founds(NodeCreation::Needed),
            _ => Needs::STATE,
        }
    }
}
