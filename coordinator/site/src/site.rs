//! What one cluster knows about a vault's site recovery, and which runs it may start.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::Time;
use tresor_coordinator_base::reply::Refusal;
use tresor_proto::site::SiteTask;
use tresor_vocabulary::ids::{ItemId, JobId, PointId};

use crate::{Action, HostResult, Plan, Progress, Record, Run, RunKind, RunOptions, SiteResult, StoreView};

const VERSIONS_KEPT: usize = 10;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Site {
    /// This site's name. A new standby learns it from the record.
    pub name: String,
    pub record: Record,
    /// The last earlier term in which this site ran the VMs.
    pub last_term: u64,
    pub files: BTreeMap<u64, String>,
    pub run: Option<Run>,
    pub drill: Option<Run>,
    /// The release that the last claim found.
    pub released: BTreeMap<ItemId, PointId>,
    /// The time and plan version of the last drill that passed.
    pub drill_passed: Option<(Time, u64)>,
    /// The last periodic job of each task and host. Tasks of the whole site have no host.
    pub jobs: BTreeMap<(SiteTask, String), PeriodicJob>,
    /// The log index from which readiness must be checked again.
    pub recheck: u64,
    /// The last successful read: its job, and the stores that answered.
    pub read: Option<JobId>,
    pub stores: BTreeMap<String, StoreView>,
    /// The catalogue and pack list that the standby has read.
    pub seen: String,
    /// Stores that rejoin the vault when they answer, with their regions. So a failover never waits for a lost store.
    pub detached: BTreeMap<String, String>,
    pub hosts: BTreeMap<String, Host>,
    /// The hosts that have had VMs of the plan in this term, and those of an earlier term that are not fenced yet.
    pub used: BTreeSet<String>,
    pub unfenced: BTreeSet<String>,
    /// The items that must not run here.
    pub fenced: BTreeSet<ItemId>,
    /// Items outside the plan, which are protected again after a failback.
    pub suspended: BTreeSet<ItemId>,
    pub memory: BTreeMap<ItemId, u64>,
    pub replicas: BTreeMap<ItemId, Replica>,
    /// Why the last update of replicas failed, by host.
    pub replica_problems: BTreeMap<String, Vec<String>>,
    /// The disks of stopped copies, by item, term and host.
    pub old_disks: BTreeMap<(ItemId, u64, String), OldDisks>,
    /// Short points that have expired since the last audit entry, and that entry's time.
    pub expired: (u64, Time),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeriodicJob {
    pub job: JobId,
    pub at: Time,
    /// The worker's incarnation. Another one may follow a boot of its host.
    pub life: Option<[u8; 16]>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    pub checked: Time,
    pub result: HostResult,
    pub waits_since: Option<Time>,
    /// A person lets the waiting VMs start.
    pub may_start: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    pub host: String,
    pub point: PointId,
    pub paths: String,
    /// When the VM left the plan, and whether the images are to be deleted.
    pub ended: Option<(Time, bool)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OldDisks {
    pub paths: String,
    pub is_saved: bool,
}

impl Site {
    pub fn plan(&self) -> Result<&Plan, Refusal> {
        self.record
            .plan
            .as_ref()
            .ok_or_else(|| Refusal::held("the vault has no recovery plan"))
    }

    pub fn term(&self) -> u64 {
        self.record.stamp.term
    }

    pub fn other_site(&self) -> Option<&str> {
        self.record
            .plan
            .as_ref()
            .map(|plan| plan.sites[1 - plan.side(&self.name)].as_str())
    }

    /// The site that ran the VMs in a term. Each site has every second term, but either may have term 0.
    #[doc(hidden)]
    pub fn site_of_term(&self, term: u64) -> Option<&str> {
        let sites = &self.record.plan.as_ref()?.sites;
        if term > 0 {
            return Some(&sites[(term % 2) as usize]);
        }
        if self.term() == 0 {
            return Some(&self.record.primary);
        }
        if self.last_term == 0 && !self.fenced.is_empty() {
            return Some(&self.name);
        }
        // The first failover left that site.
        let terms = self.record.forks.values().flatten().filter(|fork| fork.rank.0 == 0);
        let first = terms.map(|fork| fork.term).min().unwrap_or(self.term());
        Some(&sites[1 - (first % 2) as usize])
    }

    pub fn active_run(&self) -> Option<&Run> {
        self.run.as_ref().filter(|run| run.is_active())
    }

    pub fn runs_mut(&mut self) -> impl Iterator<Item = &mut Run> {
        self.run.iter_mut().chain(&mut self.drill)
    }

    /// A run that is at this step now.
    pub fn running(&mut self, id: u64, step: usize) -> Result<&mut Run, Refusal> {
        self.runs_mut()
            .find(|run| (run.id, run.at, run.state) == (id, step, Progress::Running))
            .ok_or_else(|| Refusal::fenced("the run has gone on"))
    }

    pub fn check_idle(&self) -> Result<(), Refusal> {
        match self.active_run() {
            Some(run) => Err(Refusal::held(format!(
                "a {} of the plan is {}; continue or cancel it first",
                run.kind.word(),
                run.state.word()
            ))),
            None => Ok(()),
        }
    }

    /// Whether a run has stopped the primary's VMs, or has yet to start them.
    pub fn is_moving(&self) -> bool {
        self.record.release.is_some()
            || self.active_run().is_some_and(|run| match run.kind {
                RunKind::Release => run.has_passed(Action::Choose),
                _ => !matches!(run.action(), Some(Action::Plan(_))),
            })
    }

    /// Takes a newer record.
    pub fn set_record(&mut self, record: Record, (index, now): (u64, Time)) {
        let deletes = record
            .plan
            .iter()
            .chain(&self.record.plan)
            .next()
            .is_some_and(|plan| plan.deletes_replicas);
        let wants = |record: &Record, item| {
            record
                .members
                .get(item)
                .and_then(|member| record.plan.as_ref()?.group(member.step))
                .map(|group| group.has_replicas)
        };
        for (item, replica) in &mut self.replicas {
            match (wants(&self.record, item), wants(&record, item)) {
                (_, None) | (Some(true), Some(false)) => drop(replica.ended.get_or_insert((now, deletes))),
                (Some(false), Some(false)) => {}
                _ => replica.ended = None,
            }
        }
        if let Some(plan) = &record.plan {
            self.files.insert(record.version, plan.text.clone());
        }
        while self.files.len() > VERSIONS_KEPT {
            self.files.pop_first();
        }
        (self.record, self.recheck) = (record, index);
        self.replica_problems.clear();
    }

    /// Builds a run. `is_outranked`: another cluster's claim fences this primary.
    pub fn new_run(
        &self,
        (kind, options): (RunKind, RunOptions),
        (is_standby, is_outranked): (bool, bool),
        (id, now): (u64, Time),
    ) -> Result<Run, Refusal> {
        use Action::*;
        let (plan, held) = (self.plan()?, |why: &str| Err(Refusal::held(why)));
        if !plan.sites.contains(&self.name) {
            return held("the plan does not name this site; add the standby again with --region");
        }
        let is_released = self.record.release.is_some();
        let is_again = !is_standby
            && self.run.as_ref().is_some_and(Run::is_uncommitted)
            && (options.at.is_some() || options.consistency.is_some());
        // An unplanned failover replaces a run that halted before it had a term.
        let is_stuck = self.active_run().is_some_and(|run| {
            run.state == Progress::Halted && (is_again || run.steps[run.at..].iter().any(|step| step.action == Claim))
        });
        // A failover that found no points has a term but no VMs, so another one only chooses again.
        let lacks_points = !is_standby
            && !is_outranked
            && !options.is_planned
            && self.active_run().is_some_and(|run| {
                (run.kind, run.state, run.action()) == (RunKind::Failover, Progress::Halted, Some(Choose))
            });
        if kind != RunKind::Restart && !(kind == RunKind::Failover && (is_stuck || lacks_points)) {
            self.check_idle()?;
        }
        let actions: Vec<Action> = match kind {
            RunKind::Drill if self.drill.as_ref().is_some_and(Run::is_active) => {
                return held("a drill of the plan is running");
            }
            RunKind::Drill => vec![Choose],
            RunKind::Release if is_standby || is_released => return held("this site does not run the plan's VMs"),
            RunKind::Release => [Settle, Choose]
                .into_iter()
                .chain(plan.groups().rev().map(|(step, _)| Stop(step)))
                .chain([Backup, Retire, Copy, Record, Confirm])
                .collect(),
            // ◆ The other site may be reading the release, so only a claim in its store takes the release back.
            RunKind::Restart if is_released => vec![Settle, Claim, Record],
            RunKind::Restart if is_outranked => {
                return held("the other site has taken the VMs over; fail back instead");
            }
            RunKind::Restart if self.run.as_ref().is_some_and(|run| !run.machines.is_empty()) => vec![Settle, Survey],
            RunKind::Restart => vec![Settle],
            RunKind::Failover if lacks_points && !is_again => vec![Choose],
            RunKind::Failover if options.is_planned && is_standby => vec![AwaitRelease, Claim, Record, Choose],
            RunKind::Failover if is_again && !is_outranked && !options.is_planned => {
                vec![Settle, Retire, Record, Choose]
            }
            RunKind::Failover if !is_standby && !(options.uses_old_disks && (is_outranked || is_released)) => {
                return held("this site is the primary; start a failover at the other site");
            }
            RunKind::Failover if plan.fence.is_some() => vec![FenceHook, Claim, Record, Choose],
            RunKind::Failover if options.is_confirmed => vec![Claim, Record, Choose],
            RunKind::Failover => {
                return held(
                    "the plan has no fence hook, so you must confirm that the other site runs none of its VMs",
                );
            }
        };
        let before = self.run.as_ref().filter(|_| kind == RunKind::Restart || is_again);
        let mut run = Run {
            id,
            kind,
            options,
            plan: Default::default(),
            version: 0,
            state: Progress::Running,
            started: now,
            ended: None,
            at: 0,
            since: now,
            steps: Vec::new(),
            machines: before.map(|run| run.machines.clone()).unwrap_or_default(),
            restarted: BTreeSet::new(),
        };
        run.add_steps(actions);
        run.follow(plan, self.record.version);
        run.enter(now);
        Ok(run)
    }

    /// Notes what a job has done on a host.
    pub fn note(&mut self, (task, host): (SiteTask, &str), items: &[ItemId], result: &SiteResult, now: Time) {
        match task {
            SiteTask::Inspect | SiteTask::Autostart => {
                let known = self.hosts.entry(host.to_owned()).or_default();
                *known = Host {
                    checked: now,
                    result: result.host.clone(),
                    waits_since: result.host.waits.then(|| known.waits_since.unwrap_or(now)),
                    may_start: known.may_start && result.host.waits,
                };
            }
            SiteTask::Replicate if result.host.problems.is_empty() => drop(self.replica_problems.remove(host)),
            SiteTask::Replicate => drop(
                self.replica_problems
                    .insert(host.to_owned(), result.host.problems.clone()),
            ),
            SiteTask::Fence if result.host.problems.is_empty() => drop(self.unfenced.remove(host)),
            SiteTask::Discard => self
                .replicas
                .retain(|item, replica| replica.host != host || !items.contains(item)),
            _ => {}
        }
        for (item, machine) in &result.machines {
            if machine.memory > 0 {
                self.memory.insert(*item, machine.memory);
            }
            if let Some(point) = machine.replica {
                let ended = self.replicas.get(item).and_then(|known| known.ended);
                self.replicas.insert(
                    *item,
                    Replica {
                        host: host.to_owned(),
                        point,
                        paths: machine.paths.clone(),
                        ended,
                    },
                );
            }
            if let Some(key) = machine.old_term.map(|term| (*item, term, host.to_owned())) {
                match machine.replica.is_some() || task == SiteTask::Restart {
                    true => self.old_disks.remove(&key),
                    false => self.old_disks.insert(
                        key,
                        OldDisks {
                            paths: machine.paths.clone(),
                            is_saved: machine.is_saved,
                        },
                    ),
                };
            }
            if let Some(known) = self
                .run
                .as_mut()
                .and_then(|run| run.machines.get_mut(item))
                .filter(|_| task == SiteTask::Check)
            {
                known.old_addresses.clone_from(&machine.old_addresses);
                if !machine.addresses.is_empty() {
                    known.addresses.clone_from(&machine.addresses);
                }
            }
        }
    }

    /// Notes that a host's worker has restarted.
    pub fn note_restart(&mut self, host: &str) {
        if let Some(run) = &mut self.run {
            run.restarted.insert(host.to_owned());
        }
    }

    /// Leaves the next step to a person, after the cluster was recovered from old rows.
    pub fn halt(&mut self, now: Time) {
        self.drill = None;
        if let Some(run) = self.run.as_mut().filter(|run| run.is_active()) {
            run.end(Progress::Halted, now);
            run.steps[run.at].note = String::from("the cluster was recovered, and the run may have gone further");
        }
    }

    /// Clamps the times that something waits for, when the cluster's clock is set back.
    pub fn turn_back(&mut self, to: Time) {
        self.jobs.values_mut().for_each(|job| job.at = job.at.min(to));
        self.runs_mut()
            .for_each(|run| (run.since, run.started) = (run.since.min(to), run.started.min(to)));
    }
}
