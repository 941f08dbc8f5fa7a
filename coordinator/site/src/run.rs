//! One run of a plan. The row has all that a new leader needs to go on.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::Time;
use tresor_coordinator_base::reply::Refusal;
use tresor_coordinator_base::texts::shortened;
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::ids::{ItemId, JobId, PointId};

use crate::{Plan, StepKind};

pub use tresor_vocabulary::values::{RunKind, RunState as Progress};

const HOUR: i64 = 3600 * 1000;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunOptions {
    /// Random, drawn by the proposer.
    pub nonce: u64,
    pub is_planned: bool,
    /// A person says that the other site runs none of the VMs.
    pub is_confirmed: bool,
    pub at: Option<Time>,
    pub consistency: Option<Consistency>,
    pub uses_old_disks: bool,
    /// A person accepts VMs without a point, and groups without a common instant.
    pub accepts_gaps: bool,
    /// How long a drill's VMs stay, milliseconds.
    pub keep: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    AwaitRelease,
    FenceHook,
    Claim,
    Record,
    Choose,
    /// The plan's step with this number.
    Plan(usize),
    Settle,
    Stop(usize),
    Backup,
    Retire,
    Copy,
    Confirm,
    /// ◆ Reads the other store before a cancelled release starts its VMs. The other site may have failed over meanwhile.
    Survey,
    /// ◆ Finds out which VMs of a halted failover have never run, and keeps them from starting.
    Withdraw,
    /// The three steps of a release's preflight. The fresh points give the standby the definitions that it will really start.
    CheckPrimary,
    Replicate,
    CheckStandby,
}

impl Action {
    #[doc(hidden)]
    pub const PREFLIGHT: [Self; 3] = [Self::CheckPrimary, Self::Replicate, Self::CheckStandby];
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    pub action: Action,
    pub state: Progress,
    pub note: String,
    pub jobs: BTreeMap<String, JobId>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunMachine {
    pub step: usize,
    /// ◆ Only the removal of this worker changes it. A host that lost its lease may have started the VM.
    pub host: String,
    pub point: Option<(PointId, Time)>,
    /// The VM was off before its release.
    pub stays_off: bool,
    pub old_addresses: Vec<String>,
    pub addresses: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// The log index that started it.
    pub id: u64,
    pub kind: RunKind,
    pub options: RunOptions,
    pub plan: Plan,
    pub version: u64,
    pub state: Progress,
    pub started: Time,
    pub ended: Option<Time>,
    /// The current step, and when it began or was resumed.
    pub at: usize,
    pub since: Time,
    pub steps: Vec<Step>,
    pub machines: BTreeMap<ItemId, RunMachine>,
    /// ◆ The hosts whose workers have restarted since a person last started or continued the run. They boot no VM.
    pub restarted: BTreeSet<String>,
}

impl Run {
    pub fn is_active(&self) -> bool {
        self.state.is_active()
    }

    pub fn action(&self) -> Option<Action> {
        self.steps.get(self.at).map(|step| step.action)
    }

    pub fn has_passed(&self, action: Action) -> bool {
        self.steps[..self.at].iter().any(|step| step.action == action)
    }

    /// Whether a failover has chosen its points, and is not committed.
    pub fn is_uncommitted(&self) -> bool {
        self.kind == RunKind::Failover && self.has_passed(Action::Choose) && self.state != Progress::Committed
    }

    /// The first step of the plan that the run has yet to do. ◆ A hook that it has reached may have had its effect.
    #[doc(hidden)]
    pub fn first_pending_step(&self) -> usize {
        match self.action() {
            Some(Action::Plan(step)) => step + usize::from(matches!(self.plan.steps[step].kind, StepKind::Hook { .. })),
            _ => 0,
        }
    }

    /// Gives a restart the manual steps and hooks from `first` on, which the failover before it has not done.
    #[doc(hidden)]
    pub fn add_pending_steps(&mut self, first: usize) {
        let wanted = (0..self.plan.steps.len()).filter(|step| *step >= first || self.plan.group(*step).is_some());
        let actions = Vec::from_iter(wanted.map(Action::Plan));
        self.steps.retain(|step| !matches!(step.action, Action::Plan(_)));
        self.add_steps(actions);
    }

    /// Whether this release takes a halted planned move back.
    #[doc(hidden)]
    pub fn goes_back(&self) -> bool {
        self.steps.iter().any(|step| step.action == Action::Withdraw)
    }

    /// Whether the run is running this action now.
    #[doc(hidden)]
    pub fn is_at(&self, action: Action) -> bool {
        self.state == Progress::Running && self.action() == Some(action)
    }

    /// Adds steps to a run that has not begun, in front of the one with the action `next`.
    #[doc(hidden)]
    pub fn insert_steps(&mut self, next: Action, actions: &[Action]) {
        let mut all = Vec::from_iter(self.steps.drain(..).map(|step| step.action));
        let at = all.iter().position(|action| *action == next).unwrap_or(0);
        all.splice(at..at, actions.iter().copied());
        self.add_steps(all);
        self.enter(self.started);
    }

    /// Whether the run has yet to start a group, or is starting it now.
    pub fn is_starting(&self, group: usize) -> bool {
        self.steps.iter().any(|step| {
            step.action == Action::Plan(group) && matches!(step.state, Progress::Waiting | Progress::Running)
        })
    }

    /// ◆ Whether a person must confirm before a host boots a VM. The other site may have taken over since the last command.
    pub fn is_unconfirmed(&self, host: &str, now: Time) -> bool {
        let is_late = |action| now.since(self.since) > self.timeout(action);
        self.restarted.contains(host) || self.action().is_some_and(is_late)
    }

    pub fn jobs(&self) -> impl Iterator<Item = JobId> {
        self.steps.iter().flat_map(|step| step.jobs.values().copied())
    }

    /// The age of the oldest chosen point at the command.
    pub fn rpo(&self) -> i64 {
        self.machines
            .values()
            .filter_map(|machine| machine.point)
            .map(|(_, time)| self.started.since(time))
            .max()
            .unwrap_or(0)
    }

    pub fn rto(&self) -> i64 {
        self.ended.map_or(0, |ended| ended.since(self.started))
    }

    pub fn timeout(&self, action: Action) -> i64 {
        match action {
            Action::Plan(step) | Action::Stop(step) => self.plan.steps[step].timeout,
            Action::Settle | Action::Backup | Action::Retire | Action::Copy => 12 * HOUR,
            Action::Withdraw | Action::Replicate => 12 * HOUR,
            _ => HOUR / 6,
        }
    }

    /// ◆ No step can be skipped that keeps two sites from running a VM, or that saves writes.
    /// Skipping the fence hook, the survey or the standby's check is a person's confirmation.
    pub fn is_skippable(&self, action: Action) -> bool {
        match action {
            Action::Plan(_) | Action::FenceHook | Action::Survey | Action::CheckStandby => true,
            Action::Choose => self.kind == RunKind::Failover,
            _ => false,
        }
    }

    pub fn describe(&self, action: Action) -> String {
        String::from(match action {
            Action::Plan(step) => return self.plan.steps[step].kind.to_string(),
            Action::Stop(step) => return self.plan.steps[step].kind.to_string().replacen("start", "shut down", 1),
            Action::AwaitRelease => "read the release of the other site",
            Action::FenceHook => "run the fence hook",
            Action::Claim => "take the vault over",
            Action::Record if self.kind == RunKind::Release => "record the release",
            Action::Record => "record that this site runs the VMs",
            Action::Choose if self.kind == RunKind::Release => "check the VMs and the other site's store",
            Action::Choose => "choose points and hosts",
            Action::Settle => "wait for earlier jobs and for complete disks",
            Action::Backup => "make the last points",
            Action::Retire => "undefine the VMs",
            Action::Copy => "copy the last points to the other site",
            Action::Survey => "check that the other site has not failed over",
            Action::Withdraw => "withdraw the starts of VMs that have not run",
            Action::CheckPrimary => "preflight: check that this site can make the last points",
            Action::Replicate => "preflight: replicate a fresh point of each VM",
            Action::CheckStandby => "preflight: check that the other site can start these points",
            Action::Confirm => "confirm that the other site has the release",
        })
    }

    pub(crate) fn add_steps(&mut self, actions: impl IntoIterator<Item = Action>) {
        self.steps.extend(actions.into_iter().map(|action| Step {
            action,
            state: Progress::Waiting,
            note: String::new(),
            jobs: BTreeMap::new(),
        }));
    }

    /// Takes the plan's steps. A failover may find a newer plan when it claims the vault.
    pub fn follow(&mut self, plan: &Plan, version: u64) {
        (self.plan, self.version) = (plan.clone(), version);
        self.steps.retain(|step| !matches!(step.action, Action::Plan(_)));
        match self.kind {
            RunKind::Release => {}
            RunKind::Restart => self.add_steps(plan.groups().map(|(step, _)| Action::Plan(step))),
            RunKind::Failover | RunKind::Drill => self.add_steps((0..plan.steps.len()).map(Action::Plan)),
        }
    }

    fn is_manual(&self) -> bool {
        matches!(self.action(), Some(Action::Plan(step)) if matches!(self.plan.steps[step].kind, StepKind::Manual(_)))
    }

    /// Begins the current step, or ends the run after the last one.
    pub(crate) fn enter(&mut self, now: Time) {
        (self.since, self.ended) = (now, None);
        self.state = match (self.action(), self.is_manual()) {
            (None, _) => {
                let has_failed =
                    self.kind == RunKind::Drill && self.steps.iter().any(|step| step.state == Progress::Failed);
                return self.end(if has_failed { Progress::Failed } else { Progress::Done }, now);
            }
            (_, true) if self.kind == RunKind::Drill => return self.advance(Progress::Skipped, now),
            (_, true) => Progress::Halted,
            _ => Progress::Running,
        };
        (self.steps[self.at].state, self.steps[self.at].note) = (self.state, String::new());
    }

    pub fn end(&mut self, state: Progress, now: Time) {
        (self.state, self.ended) = (state, Some(now));
        if let Some(step) = self.steps.get_mut(self.at) {
            step.state = state;
        }
    }

    pub fn advance(&mut self, state: Progress, now: Time) {
        self.steps[self.at].state = state;
        self.at += 1;
        self.enter(now);
    }

    pub fn fail(&mut self, why: &str, now: Time) {
        self.steps[self.at].note = shortened(why, 2048);
        match self.action() {
            Some(Action::Plan(step)) if self.plan.steps[step].may_fail => self.advance(Progress::Failed, now),
            _ if self.kind == RunKind::Drill => self.end(Progress::Failed, now),
            _ => (self.state, self.steps[self.at].state) = (Progress::Halted, Progress::Halted),
        }
    }

    /// Repeats or skips the halted step. A cancelled failover can go on, because its site already has the term.
    pub fn resume(&mut self, step: Option<usize>, skips: bool, now: Time) -> Result<(), Refusal> {
        let is_open = self.state == Progress::Halted || self.state == Progress::Cancelled && self.is_uncommitted();
        let action = self
            .action()
            .filter(|_| is_open && step.is_none_or(|step| step == self.at));
        let action = action.ok_or_else(|| Refusal::held("the run is not halted at this step"))?;
        self.restarted.clear();
        match skips {
            true if !self.is_skippable(action) => {
                return Err(Refusal::held(format!(
                    "you cannot skip this step: {}",
                    self.describe(action)
                )));
            }
            true if action == Action::Choose => {
                self.options.accepts_gaps = true;
                self.enter(now);
            }
            true => self.advance(Progress::Skipped, now),
            false if self.is_manual() => self.advance(Progress::Done, now),
            false => self.enter(now),
        }
        Ok(())
    }
}
