//! `tresor recovery …`.

use clap::{Args, Subcommand};

use super::common::DetachArgs;
use super::needs::{Needs, NodeCreation, VaultScope};

/// What can be done to prove recovery.
#[derive(Debug, Subcommand)]
pub enum RecoveryVerb {
    Drill(DrillArgs),
    Set(RecoverySetArgs),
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
    /// ITEM for the item's newest point, ITEM@TIME for the newest at that time, or a point's id or a prefix of it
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

impl RecoveryVerb {
    pub(super) fn needs(&self) -> Needs<'_> {
        match self {
            Self::Drill(_) => Needs::WORKER
                .named("recovery drill")
                .founds(NodeCreation::ByTheWay)
                .vaults(VaultScope::There(None)),
            Self::Set(_) => Needs::STATE,
        }
    }
}
