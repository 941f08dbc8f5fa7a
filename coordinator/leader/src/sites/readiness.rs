//! Says what would hinder a failover now, as conditions with their evidence. A release and a preview judge the same conditions.
//! An unplanned failover never waits for them.

use std::collections::BTreeSet;

use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::site::{
    FailoverFlags, MEMBERS_MAX, Plan, Progress, RunKind, RunOptions, SiteTask, StepKind,
};
use tresor_vocabulary::human;
use tresor_vocabulary::values::{ConditionState, PlanConditionKind};

use super::choice::peer;
use super::{Gap, HOUR, SiteView, members};
use crate::inventory::PowerState;

#[derive(Debug, Default)]
pub struct Readiness {
    /// The problems of all conditions.
    pub problems: Vec<String>,
    pub warnings: Vec<String>,
    /// The standby site lacks a first point of some VM.
    pub is_seeding: bool,
    pub is_checking: bool,
    pub checked: Option<Time>,
    /// The age of the oldest point that a failover would use, milliseconds.
    pub rpo: Option<i64>,
    pub running: u32,
    pub duplicates: u32,
    /// One of each kind.
    #[doc(hidden)]
    pub conditions: Vec<PlanCondition>,
}

/// A condition that is unknown and has no problem does not count. That keeps released pairings and plans for a bare host ready.
#[derive(Debug)]
pub struct PlanCondition {
    pub kind: PlanConditionKind,
    pub state: ConditionState,
    pub evidence: Option<Time>,
    pub problems: Vec<String>,
}

impl PlanCondition {
    pub(super) fn new(kind: PlanConditionKind, evidence: Option<Time>, problems: Vec<String>) -> Self {
        let state = match (problems.is_empty(), evidence) {
            (false, _) => ConditionState::False,
            (true, Some(_)) => ConditionState::True,
            (true, None) => ConditionState::Unknown,
        };
        Self {
            state,
            ..Self::unknown(kind, evidence, problems)
        }
    }

    pub(super) fn unknown(kind: PlanConditionKind, evidence: Option<Time>, problems: Vec<String>) -> Self {
        Self {
            kind,
            state: ConditionState::Unknown,
            evidence,
            problems,
        }
    }
}

impl Readiness {
    pub(super) fn condition(&self, kind: PlanConditionKind) -> &PlanCondition {
        let found = self.conditions.iter().find(|condition| condition.kind == kind);
        found.expect("readiness has a condition of each kind")
    }
}

pub(super) fn span(ms: i64) -> String {
    human::age(ms / 1000)
}

impl SiteView<'_> {
    pub fn readiness(self, plan: &Plan) -> Readiness {
        let mut found = Readiness::default();
        let of_hosts = self.check_hosts(&mut found);
        let (last_points, start) = match self.is_standby() {
            true => (
                self.primary_condition(),
                self.check_start(plan, found.checked, of_hosts),
            ),
            false => (self.check_last_points(of_hosts), self.standby_condition()),
        };
        found.conditions = vec![
            self.check_runs(&mut found),
            self.check_points(plan, &mut found),
            last_points,
            start,
        ];
        let mut known = BTreeSet::new();
        let problems = found.conditions.iter().flat_map(|condition| &condition.problems);
        found.problems = problems.filter(|problem| known.insert(*problem)).cloned().collect();
        found.warnings.extend(self.warnings(plan));
        found
    }

    fn check_points(self, plan: &Plan, found: &mut Readiness) -> PlanCondition {
        let (state, site) = (self.state, self.site);
        let (points, mut problems) = self.replicated();
        let mut times = Vec::from_iter(
            points
                .iter()
                .filter_map(|(item, id)| Some((state.rank(*id)?.1, self.name(*item)))),
        );
        times.sort_unstable();
        let age = |time: Time| {
            if site.record.release.is_some() {
                0
            } else {
                self.now.since(time)
            }
        };
        found.is_seeding = points.len() < site.record.members.len();
        found.rpo = times.first().map(|(time, _)| age(*time));
        for (time, name) in times.iter().take_while(|(time, _)| age(*time) > plan.rpo) {
            let [rpo, goal] = [age(*time), plan.rpo].map(|ms| human::elapsed(ms.unsigned_abs().div_ceil(1000) * 1000));
            problems.push(format!("the RPO of {name} is {rpo}, and its goal is {goal}"));
        }
        if site.record.members.is_empty() {
            problems.push(String::from("the plan has no VM"));
        }
        if !self.is_standby() {
            if let Some(problem) = self.missing_peer() {
                problems = vec![problem];
            }
            if state.quota(self.vault).is_some_and(|(quota, used)| used >= quota) {
                problems.push(String::from(
                    "the vault has reached its quota, so replication has stopped; `tresor vault quota` raises it",
                ));
            }
            if members(state, self.vault, plan).len() > MEMBERS_MAX {
                problems.push(format!(
                    "the plan names more than {MEMBERS_MAX} VMs, so it takes no new ones"
                ));
            }
        }
        let unaccepted = super::exclusions::unaccepted(state, plan, site.record.members.keys().copied());
        problems.extend(unaccepted.into_iter().map(|(_, problem)| problem));
        PlanCondition::new(
            PlanConditionKind::Points,
            times.first().map(|(time, _)| *time),
            problems,
        )
    }

    fn missing_peer(self) -> Option<String> {
        let (site, vault) = (
            self.site.other_site()?,
            &self.state.vaults().get(&self.vault)?.spec.name,
        );
        peer(self.state, self.vault, self.site).is_none().then(|| {
            format!(
                "no store of site {site} is in the vault; one that still has its data rejoins when it answers, \
                 and an empty one needs `tresor vault store add {vault} URL --region {site}`"
            )
        })
    }

    fn check_last_points(self, mut problems: Vec<String>) -> PlanCondition {
        let preflight = self.state.primary_preflight(self.vault);
        problems.extend(preflight.problems);
        problems.extend(
            self.state
                .check_not_fenced(self.vault)
                .err()
                .map(|fence| fence.to_string()),
        );
        problems.extend(self.failed_jobs(&[SiteTask::Autostart]));
        // During a run, VMs are expected to be missing. The node of one command may not have seen them yet.
        let is_settled = self.site.active_run().is_none() && !self.site.is_moving();
        let knows_vms = self.presence.knows_machines(self.now_ms) && !self.presence.machines().is_empty();
        let (_, gaps) = self.machines_and_gaps(RunKind::Release, &RunOptions::default(), FailoverFlags::default());
        for gap in gaps {
            match gap {
                Gap::PeerBehind => problems.push(self.missing_peer().unwrap_or_else(|| gap.to_string())),
                Gap::NoHostHas(name) if is_settled && knows_vms => {
                    problems.push(format!(
                        "no host has {name}; if it is deleted, run `tresor item unprotect {name}`"
                    ));
                }
                _ => {}
            }
        }
        PlanCondition::new(PlanConditionKind::LastPoints, preflight.checked, problems)
    }

    fn check_start(self, plan: &Plan, checked: Option<Time>, mut problems: Vec<String>) -> PlanCondition {
        let (site, hosts) = (self.site, self.placement());
        if !plan.sites.contains(&site.name) {
            problems.push(format!("the plan does not name this site, {}", site.name));
        }
        for (_, member) in site.record.members.iter().filter(|(item, _)| !hosts.contains_key(item)) {
            problems.push(format!(
                "no host with libvirt and the step's label can run {}",
                member.name
            ));
        }
        let hooks = plan
            .steps
            .iter()
            .filter(|step| matches!(step.kind, StepKind::Hook { .. }) && self.hook_host(Some(step)).is_none());
        problems.extend(hooks.map(|step| format!("no worker can {}", step.kind)));
        problems.extend(site.replica_problems.values().flatten().cloned());
        problems.extend(self.replicas_in_use().into_values());
        problems.extend(self.demoted_volumes(plan).into_iter().map(|(_, problem)| problem));
        problems.extend(self.failed_drill());
        problems.extend(self.failed_jobs(&[SiteTask::Read, SiteTask::Inspect, SiteTask::Replicate]));
        PlanCondition::new(PlanConditionKind::Start, checked, problems)
    }

    fn check_runs(self, found: &mut Readiness) -> PlanCondition {
        let mut problems = Vec::new();
        if let Some(run) = self.site.run.as_ref().filter(|run| run.state == Progress::Halted) {
            let step = &run.steps[run.at];
            let why = if step.note.is_empty() {
                run.describe(step.action)
            } else {
                step.note.clone()
            };
            problems.push(format!("a {} is halted at step {}: {why}", run.kind.word(), run.at + 1));
        }
        let may_run = usize::from(!self.is_standby() && self.state.check_not_fenced(self.vault).is_ok());
        for (item, member) in &self.site.record.members {
            let running = self
                .sightings(*item)
                .into_iter()
                .filter(|(_, power)| *power == PowerState::Running);
            let hosts = Vec::from_iter(running.map(|(host, _)| host));
            found.running += u32::from(!hosts.is_empty());
            if hosts.len() > may_run {
                found.duplicates += 1;
                problems.push(format!(
                    "{} runs on {}, and another copy may run",
                    member.name,
                    hosts.join(" and ")
                ));
            }
        }
        problems.extend(self.failed_jobs(&[SiteTask::Claim, SiteTask::Fence, SiteTask::Discard]));
        if !self.is_standby() {
            problems.extend(self.failed_drill());
            problems.extend(self.failed_jobs(&[SiteTask::Read]));
        }
        PlanCondition::new(PlanConditionKind::Runs, Some(self.state.now()), problems)
    }

    fn failed_drill(self) -> Option<String> {
        let failed = self.site.drill.as_ref().filter(|drill| drill.state == Progress::Failed);
        failed.map(|_| String::from("the last drill has failed"))
    }

    /// The recent periodic jobs of these tasks that have failed.
    pub(super) fn failed_jobs(self, tasks: &[SiteTask]) -> Vec<String> {
        let recent = self.site.jobs.iter().filter(|((task, _), last)| {
            tasks.contains(task) && last.job.0 > self.site.recheck && self.now.since(last.at) < 2 * HOUR
        });
        recent
            .filter_map(|((task, _), last)| {
                let why = self.failure(last.job)?;
                Some(format!(
                    "job {} ({}) has failed: {why}",
                    last.job,
                    super::runs::task_name(*task)
                ))
            })
            .collect()
    }

    /// Returns the problems that the hosts of this site have found.
    fn check_hosts(self, found: &mut Readiness) -> Vec<String> {
        let (site, mut problems) = (self.site, Vec::new());
        let checks = self.reads().into_iter().take(1).chain(self.inspections());
        for (job, _) in checks.filter(|(job, _)| self.worker(&job.host).is_some()) {
            let is_open = site
                .jobs
                .get(&job.slot())
                .is_some_and(|last| self.state.is_open(last.job));
            let is_fresh = job.task == SiteTask::Read && site.read.is_some_and(|read| read.0 > site.recheck);
            found.is_checking |= !is_fresh && (is_open || self.is_due(&job, i64::MAX) || self.has_unchecked_vm(&job));
            match (job.task, site.hosts.get(&job.host)) {
                (SiteTask::Read, _) => {}
                (_, None) => problems.push(format!("host {} is not checked yet", job.host)),
                (_, Some(host)) => {
                    let named = |text: &String| format!("{}: {text}", job.host);
                    problems.extend(host.result.problems.iter().map(named));
                    found.warnings.extend(host.result.warnings.iter().map(named));
                    found.checked = found.checked.into_iter().chain([host.checked]).min();
                }
            }
        }
        problems
    }
}
