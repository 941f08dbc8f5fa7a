//! The changes of a site's row, and the results of its jobs.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tresor_vocabulary::ids::{ItemId, PointId};
use tresor_vocabulary::values::AuditAction;

use crate::{Plan, Record, RunKind, RunMachine, RunOptions, Stamp};

/// New variants come last.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SiteChange {
    /// Sets the plan, and the step of each VM.
    Apply(Box<Plan>, BTreeMap<ItemId, usize>),
    Remove,
    /// Updates the VMs after their items have changed.
    Members(BTreeMap<ItemId, usize>),
    Check,
    /// Gives up short points without an undelete period.
    Expire(Vec<PointId>),
    Start(RunKind, RunOptions),
    Continue {
        step: Option<usize>,
        skips: bool,
    },
    Cancel {
        nonce: u64,
    },
    Commit,
    /// The leader's decision about a step. It is refused if the run has gone on.
    Step {
        run: u64,
        step: usize,
        event: StepEvent,
    },
    /// Stops listing and saving a VM's old disks.
    ForgetOldDisks(ItemId),
    /// Stops expecting reports.
    ForgetStandby,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StepEvent {
    Done,
    Failed(String),
    Chosen(BTreeMap<ItemId, RunMachine>),
    /// A VM gets another host, because a person has removed its worker.
    Moved(ItemId, String),
}

/// The place of a job in a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepSlot {
    pub run: u64,
    pub step: usize,
    pub key: String,
}

/// See `SiteReport` in `agent.proto`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteResult {
    /// The newest record in any store.
    pub record: Option<Record>,
    pub stores: BTreeMap<String, StoreView>,
    pub seen: String,
    pub machines: BTreeMap<ItemId, MachineResult>,
    pub host: HostResult,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreView {
    pub claim: u64,
    pub outranks: bool,
    pub stamp: Option<Stamp>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostResult {
    pub problems: Vec<String>,
    pub warnings: Vec<String>,
    pub memory: u64,
    pub waits: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineResult {
    pub memory: u64,
    pub replica: Option<PointId>,
    pub old_term: Option<u64>,
    pub is_saved: bool,
    pub paths: String,
    pub old_addresses: Vec<String>,
    pub addresses: Vec<String>,
}

impl SiteChange {
    #[doc(hidden)]
    #[deprecated(note = "use `audit_action`")]
    pub fn action(&self) -> &'static str {
        self.audit_action().word()
    }

    pub fn audit_action(&self) -> AuditAction {
        match self {
            Self::Apply(..) => AuditAction::ApplyPlan,
            Self::Remove => AuditAction::RemovePlan,
            Self::Check => AuditAction::CheckPlan,
            Self::Start(RunKind::Drill, _) => AuditAction::DrillPlan,
            Self::Start(RunKind::Release, _) => AuditAction::ReleasePlan,
            Self::Start(_, options) if options.is_planned => AuditAction::StartPlannedFailover,
            Self::Start(_, options) if options.is_confirmed => AuditAction::ConfirmFencingAndStartFailover,
            Self::Start(..) => AuditAction::StartFailover,
            Self::Continue { skips: true, .. } => AuditAction::SkipStep,
            Self::Continue { .. } => AuditAction::ContinueRun,
            Self::Cancel { .. } => AuditAction::CancelRun,
            Self::Commit => AuditAction::CommitFailover,
            Self::ForgetOldDisks(_) => AuditAction::ForgetOldDisks,
            Self::ForgetStandby => AuditAction::ForgetStandby,
            Self::Members(_) | Self::Expire(_) | Self::Step { .. } => AuditAction::MaintainPlan,
        }
    }
}
