//! `tresor recovery …`.

use clap::{Args, Subcommand};
use tresor_vocabulary::consistency::Consistency;

use super::cluster::YesArgs;
use super::common::DetachArgs;
use super::needs::{Needs, NodeCreation, VaultScope};

/// Drills, recovery plans and failovers.
#[derive(Debug, Subcommand)]
pub enum RecoveryVerb {
    Drill(DrillArgs),
    Set(RecoverySetArgs),
    /// Creates or changes a recovery plan from a TOML file
    ///
    /// Run this at the primary site. It explains the change and asks first. The standby site reads the plan from its store.
    Apply {
        /// The plan
        #[arg(value_name = "FILE")]
        file: std::path::PathBuf,
        /// Only explain the change
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        yes: YesArgs,
    },
    /// Lists the recovery plans
    List,
    /// Shows a plan: role, RPO, readiness, VMs, and the last run and drill
    Show {
        #[command(flatten)]
        plan: PlanArg,
        /// Print the plan's file, or one of its last ten versions
        #[arg(long, value_name = "VERSION", num_args = 0..=1, require_equals = true)]
        toml: Option<Option<u64>>,
    },
    /// Checks now whether a failover would work; the exit code is 1 if the plan is not ready
    Check(PlanArg),
    /// Ends a plan's replication; its VMs keep running and stay protected
    Remove {
        #[command(flatten)]
        plan: PlanArg,
        #[command(flatten)]
        yes: YesArgs,
    },
    /// Shuts a plan's VMs down, and hands their last points to the other site
    ///
    /// This is the first half of a planned failover. It stops no VM before both sites have passed the preflight.
    /// `tresor recovery cancel` starts the VMs here again.
    Release {
        #[command(flatten)]
        run: RunArgs,
        #[command(flatten)]
        yes: YesArgs,
    },
    /// Starts a plan's VMs at this site
    ///
    /// Without --now, the other site must release them first, and no write is lost. On a host without a cluster, --store and
    /// a key make this home the standby first. The exit code is 1 if the run halts. Ctrl-C does not end the run.
    Failover(FailoverArgs),
    /// Brings a plan's VMs back to this site; the same as failover
    ///
    /// With --from, this also takes a halted planned move back, wherever it has halted. No write is lost.
    Failback(FailoverArgs),
    /// Repeats a halted step, or confirms a manual one
    ///
    /// Without a halted run, it starts the VMs that wait after their host's boot.
    Continue {
        #[command(flatten)]
        run: RunArgs,
        /// Skip the step. For the fence hook, this confirms that the other site is down
        #[arg(long)]
        skip: bool,
    },
    /// Ends a run or a plan's drill; it stops no production VM and no backup
    ///
    /// Cancelling a release starts its VMs here again.
    Cancel(RunArgs),
    /// Accepts a failover, and releases the holds on the points that it started from
    Commit(PlanArg),
    /// Stops waiting for old disks that are lost, or for a standby that no longer exists
    #[command(group = clap::ArgGroup::new("what").required(true).args(["old_disks", "standby"]))]
    Forget {
        #[command(flatten)]
        plan: PlanArg,
        /// No longer list or save the old disks of this VM; no file is deleted
        #[arg(long, value_name = "ITEM")]
        old_disks: Option<String>,
        /// Expect no reports, until a standby writes one again
        #[arg(long)]
        standby: bool,
        #[command(flatten)]
        yes: YesArgs,
    },
    /// Turns existing images at the standby site into a VM's warm replica, and overwrites what differs
    Adopt {
        /// The VM
        #[arg(value_name = "ITEM")]
        item: String,
        /// One raw or qcow2 file for each disk, in the order of `tresor point show`
        #[arg(value_name = "HOST:PATH", required = true)]
        images: Vec<String>,
        #[command(flatten)]
        yes: YesArgs,
    },
}

/// What a guest must pass.
#[derive(Debug, Args)]
pub struct CheckArgs {
    /// A check that the guest must pass: agent, port:5432, port:10.0.0.5:5432 or hook:NAME; may be repeated
    #[arg(long = "check", value_name = "CHECK")]
    pub checks: Vec<String>,

    /// How long the guest has to pass its checks: 10m
    #[arg(long, value_name = "TIME")]
    pub timeout: Option<String>,
}

/// Boots a recovery point in an isolated network, and checks that the guest works
///
/// The VM runs straight from the store, and its writes are thrown away. Checks and timeout default to those of the item,
/// then to those of its policy, then to the guest agent and 10m. The exit code is 0 if the drill passed, 3 if the point
/// is damaged, and 1 if it failed otherwise or is unproven.
#[derive(Debug, Args)]
pub struct DrillArgs {
    /// ITEM for the item's newest point, ITEM@TIME for the newest at that time, a point's id or a prefix of it, or a recovery plan
    #[arg(value_name = "ITEM")]
    pub point: String,

    #[command(flatten)]
    pub checks: CheckArgs,

    /// Keep the VM for this long after its checks, to look at it: 2h
    #[arg(long, value_name = "TIME")]
    pub keep: Option<String>,

    /// Put the VM into the network of this running drill, also on another host
    #[arg(long, value_name = "JOB", value_parser = clap::value_parser!(u64).range(1..))]
    pub lab: Option<u64>,

    /// In a cluster: the worker that runs the VM [default: an idle one with libvirt]
    #[arg(long, value_name = "HOST")]
    pub worker: Option<String>,

    #[command(flatten)]
    pub detach: DetachArgs,
}

/// Changes how an item is drilled
///
/// Settings that you do not name stay as they are. `tresor policy edit POLICY --drill-every 7d` schedules drills.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true).args(["checks", "timeout", "exempt", "reset"]))]
pub struct RecoverySetArgs {
    /// The item
    #[arg(value_name = "ITEM")]
    pub item: String,

    #[command(flatten)]
    pub checks: CheckArgs,

    /// Schedule no drills for the item, and leave its drills out of the verdict; for disks that hold only data
    #[arg(long)]
    pub exempt: bool,

    /// First remove the item's own checks, timeout and exemption
    #[arg(long)]
    pub reset: bool,
}

#[derive(Debug, Args)]
pub struct PlanArg {
    /// The plan's name
    #[arg(value_name = "PLAN")]
    pub name: String,
}

#[derive(Debug, Args)]
pub struct RunArgs {
    #[command(flatten)]
    pub plan: PlanArg,
    /// Do not wait for the run
    #[arg(long)]
    pub detach: bool,
}

#[derive(Debug, Args)]
pub struct FailoverArgs {
    #[command(flatten)]
    pub run: RunArgs,
    /// Release the plan in this cluster first; a name from `tresor login`
    #[arg(long, value_name = "CLUSTER", conflicts_with = "now")]
    pub from: Option<String>,
    /// Do not wait for the other site; its writes since the last replicated points are left behind
    #[arg(long)]
    pub now: bool,
    /// Use the newest points at this time. Before the commit, this repeats a failover with other points
    #[arg(long, value_name = "TIME", requires = "now")]
    pub at: Option<String>,
    /// Use only points that are at least this consistent
    #[arg(long, value_name = "LEVEL", requires = "now", value_parser = Consistency::ALL.map(Consistency::word))]
    pub consistency: Option<String>,
    /// Start the disks that this site had when it was fenced; the other site's points become branch points
    #[arg(long, requires = "now", conflicts_with_all = ["at", "consistency"])]
    pub old_disks: bool,
    /// Start each consistency group from its last common instant, however old that is
    #[arg(long, requires = "now", conflicts_with = "old_disks")]
    pub common_instant: bool,
    /// Also start the VMs that were off or deleted at the other site
    #[arg(long)]
    pub start_all: bool,
    /// Only run the preflight, and show each VM's host, point, lost writes and missing devices; the exit code is 1 if it finds a problem
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub yes: YesArgs,
}

impl RecoveryVerb {
    pub(super) fn needs(&self) -> Needs<'_> {
        match self {
            Self::Drill(_) => Needs::WORKER
                .named("recovery drill")
                .founds(NodeCreation::ByTheWay)
                .vaults(VaultScope::There(None)),
            Self::Set(_) | Self::List | Self::Show { .. } | Self::Commit(_) | Self::Forget { .. } => Needs::STATE,
            Self::Failover(_) | Self::Failback(_) => Needs::WORKER
                .named("recovery")
                .founds(NodeCreation::ByTheWay)
                .vaults(VaultScope::Given),
            _ => Needs::WORKER.named("recovery"),
        }
    }
}
