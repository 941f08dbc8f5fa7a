//! Decides what the current step of a run needs next.

use tresor_coordinator_state::command::{Command, DrillChecks, Work};
use tresor_coordinator_state::rows::JobState;
use tresor_coordinator_state::site::{
    Action, Group, Progress, Run, RunKind, SiteChange, SiteTask, StepEvent, StepKind, StepSlot,
};
use tresor_coordinator_state::work::{BackupJob, DrillJob, SiteJob};
use tresor_proto::drill::DrillResult;
use tresor_proto::site::UNCONFIRMED;
use tresor_proto::stored_texts;
use tresor_vocabulary::ids::JobId;
use tresor_vocabulary::rule::{Rule, holds};
use tresor_vocabulary::values::FailureCause;

use super::choice::peer;
use super::{HOUR, MINUTE, SiteView, by_host};

/// Why a step is not done.
enum Pending {
    Commands(Vec<Command>),
    Waits(String),
    Failed(String),
}

fn wait_for(is_done: bool, what: &str) -> Result<(), Pending> {
    is_done.then_some(()).ok_or_else(|| Pending::Waits(what.to_owned()))
}

fn keyed(job: SiteJob) -> (String, Work) {
    (format!("{} on {}", job.task.word(), job.host), Work::Site(job))
}

impl SiteView<'_> {
    pub(super) fn advance(self, run: &Run) -> Vec<Command> {
        let Some(action) = run.action().filter(|_| run.state == Progress::Running) else {
            let is_over =
                run.kind == RunKind::Drill && run.ended.is_some_and(|ended| self.now.since(ended) >= run.options.keep);
            let is_left = |id: &JobId| {
                is_over
                    && self
                        .state
                        .jobs()
                        .get(id)
                        .is_some_and(|job| !job.state.is_final() && !job.cancel_requested)
            };
            return run.jobs().filter(is_left).map(|job| Command::Cancel { job }).collect();
        };
        // ◆ A step times out a minute earlier than this, unless the cluster was down. The other site may have taken over meanwhile.
        let is_stale = matches!(run.kind, RunKind::Failover | RunKind::Restart)
            && self.now.since(run.since) >= run.timeout(action) + 2 * MINUTE;
        let event = match self.step(run, action) {
            _ if is_stale => StepEvent::Failed(String::from(
                "the cluster was down during this step; continue if the other site runs none of the VMs",
            )),
            Ok(event) => event,
            Err(Pending::Commands(commands)) if self.now.since(run.since) < run.timeout(action) + MINUTE => {
                return commands;
            }
            Err(Pending::Commands(_)) => StepEvent::Failed(String::from("the cluster refuses the jobs of this step")),
            Err(Pending::Failed(why)) => StepEvent::Failed(why),
            // A job has the same timeout, and a better reason.
            Err(Pending::Waits(what)) if self.now.since(run.since) >= run.timeout(action) + MINUTE => {
                StepEvent::Failed(format!("the step timed out while waiting for {what}"))
            }
            Err(Pending::Waits(_)) => return Vec::new(),
        };
        vec![self.change(SiteChange::Step {
            run: run.id,
            step: run.at,
            event,
        })]
    }

    fn step(self, run: &Run, action: Action) -> Result<StepEvent, Pending> {
        let (state, site) = (self.state, self.site);
        let job = |task, host: &str, machines| SiteJob {
            timeout: run.timeout(action),
            nonce: run.options.nonce,
            ..self.job(task, host, machines)
        };
        // The key names no host, so that no second host gets the job.
        let once = |task: SiteTask, host: Option<&str>, force, arguments: &[&str]| {
            let is_queued = run.steps[run.at].jobs.contains_key(task.word());
            wait_for(host.is_some() || is_queued, "a fitting worker")?;
            let machines = site
                .record
                .members
                .keys()
                .filter(|item| task == SiteTask::Hook && run.machines.get(item).is_none_or(|vm| !vm.stays_off))
                .map(|item| (*item, None))
                .collect();
            let lab = self.lab(run).map_or(0, |(lab, _)| lab.0);
            let job = SiteJob {
                force,
                lab,
                arguments: arguments.iter().map(|word| (*word).to_owned()).collect(),
                ..job(task, host.unwrap_or_default(), machines)
            };
            self.finish(run, vec![(task.word().to_owned(), Work::Site(job))])
        };
        let hosts = |step: Option<usize>| {
            by_host(
                run.machines
                    .iter()
                    .filter(|(_, vm)| step.is_none_or(|step| vm.step == step))
                    .map(|(item, vm)| (vm.host.as_str(), *item, vm.point.map(|(id, _)| id))),
            )
        };
        match action {
            Action::AwaitRelease => {
                once(SiteTask::Read, self.any_worker(), false, &[])?;
                let is_whole = site
                    .record
                    .release
                    .as_ref()
                    .is_some_and(|points| points.values().all(|id| state.points().contains(id)));
                if !is_whole && holds(Rule::Release) {
                    return Err(Pending::Failed(format!(
                        "site {} has not released the plan; run `tresor recovery release` there, or use --now if it is lost",
                        site.record.primary
                    )));
                }
            }
            Action::FenceHook => once(
                SiteTask::Hook,
                self.hook_host(None),
                false,
                &[
                    run.plan.fence.as_deref().unwrap_or_default(),
                    "fence",
                    site.other_site().unwrap_or_default(),
                ],
            )?,
            Action::Claim => once(SiteTask::Claim, self.any_worker(), !run.options.is_planned, &[])?,
            // ◆ If this site died after a start, the other one would never learn that the VMs ran here.
            Action::Record if self.is_recorded() || !holds(Rule::Record) => {}
            Action::Record => once(SiteTask::Record, self.any_worker(), false, &[])?,
            Action::Choose => {
                return self
                    .choose_machines(run.kind, &run.options)
                    .map(StepEvent::Chosen)
                    .map_err(|why| {
                        let may_pass = why.lacks_host() || run.kind == RunKind::Release;
                        match may_pass && self.now.since(run.since) < MINUTE {
                            // Workers report their VMs twice a minute, and a failed copy job is soon repeated.
                            true => Pending::Waits(why.to_string()),
                            false => Pending::Failed(why.to_string()),
                        }
                    });
            }
            Action::Settle => wait_for(
                run.kind == RunKind::Restart && run.machines.is_empty()
                    || !self
                        .open_tasks()
                        .any(|task| matches!(task, SiteTask::Start | SiteTask::Stop | SiteTask::Retire)),
                "earlier jobs of the plan",
            )?,
            Action::Stop(step) => self.finish(
                run,
                hosts(Some(step))
                    .into_iter()
                    .map(|(host, machines)| keyed(job(SiteTask::Stop, host, machines)))
                    .collect(),
            )?,
            Action::Backup => return self.last_points(run),
            Action::Retire if run.kind == RunKind::Release => self.finish(
                run,
                hosts(None)
                    .into_iter()
                    .map(|(host, machines)| keyed(job(SiteTask::Retire, host, machines)))
                    .collect(),
            )?,
            // ◆ A VM may have migrated since its start, so every host that had one is asked.
            Action::Retire => {
                let hosts = site
                    .used
                    .iter()
                    .map(String::as_str)
                    .chain(run.machines.keys().filter_map(|item| self.host_of(*item)));
                let hosts =
                    std::collections::BTreeSet::from_iter(hosts.filter(|host| state.worker_named(host).is_some()));
                self.finish(
                    run,
                    hosts
                        .into_iter()
                        .map(|host| {
                            keyed(SiteJob {
                                force: true,
                                ..job(
                                    SiteTask::Retire,
                                    host,
                                    site.record.members.keys().map(|item| (*item, None)).collect(),
                                )
                            })
                        })
                        .collect(),
                )?;
            }
            Action::Copy => {
                let is_whole = |(store, _)| {
                    run.machines
                        .values()
                        .filter_map(|vm| vm.point)
                        .all(|(id, _)| state.restores(self.vault, store, id))
                };
                wait_for(
                    peer(state, self.vault, site).is_some_and(is_whole) || !holds(Rule::Release),
                    "the copy to the other site",
                )?;
            }
            Action::Confirm => {
                // The other store may have missed the first catalogue.
                if !self.is_confirmed() && self.now.since(run.since) >= MINUTE / 4 {
                    once(SiteTask::Record, self.any_worker(), false, &[])?;
                }
                wait_for(self.is_confirmed(), "the other site's store")?;
            }
            Action::Survey => {
                once(SiteTask::Read, self.any_worker(), false, &[])?;
                let why = match peer(state, self.vault, site).and_then(|(_, store)| site.stores.get(&store.url)) {
                    Some(store) if !store.outranks => return Ok(StepEvent::Done),
                    Some(_) => "the other site has claimed the vault",
                    None => "the other site's store is silent",
                };
                return Err(Pending::Failed(format!(
                    "{why}; skip this step only if that site runs none of the VMs"
                )));
            }
            Action::Plan(number) => {
                let step = &run.plan.steps[number];
                match (&step.kind, run.kind) {
                    (StepKind::Start(group), RunKind::Drill) => self.drill(run, number, group)?,
                    (StepKind::Start(group), _) => {
                        let mut jobs = Vec::new();
                        for (host, machines) in hosts(Some(number)) {
                            for (item, point) in machines {
                                if state.worker_named(host).is_none()
                                    && !run.options.uses_old_disks
                                    && !run.steps[run.at].jobs.contains_key(self.name(item))
                                {
                                    return self
                                        .placement()
                                        .get(&item)
                                        .map(|host| StepEvent::Moved(item, (*host).to_owned()))
                                        .ok_or_else(|| {
                                            Pending::Failed(format!("no host can run {}", self.name(item)))
                                        });
                                }
                                let (task, runs) = (
                                    if run.options.uses_old_disks {
                                        SiteTask::Restart
                                    } else {
                                        SiteTask::Start
                                    },
                                    !run.machines[&item].stays_off,
                                );
                                jobs.push((
                                    self.name(item).to_owned(),
                                    Work::Site(SiteJob {
                                        force: runs,
                                        ..job(task, host, vec![(item, point)])
                                    }),
                                ));
                                let check = SiteJob {
                                    arguments: group.checks.clone(),
                                    ..job(SiteTask::Check, host, vec![(item, point)])
                                };
                                jobs.extend(runs.then(|| (format!("check of {}", self.name(item)), Work::Site(check))));
                            }
                        }
                        self.finish(run, jobs)?;
                    }
                    // ◆ A drill's hooks run only inside its lab. Before the first VM there is none.
                    (StepKind::Hook { name, .. }, RunKind::Drill) => {
                        if let Some((_, host)) = self.lab(run) {
                            once(SiteTask::Hook, Some(&host), false, &[name, "drill"])?;
                        }
                    }
                    (StepKind::Hook { name, is_repeatable }, _) => {
                        // A guest may have got its address since its checks. A host that fails keeps the known ones.
                        let asks = hosts(None).into_iter().filter(|(host, _)| self.worker(host).is_some());
                        let asks = asks.map(|(host, machines)| {
                            keyed(SiteJob {
                                force: true,
                                ..job(SiteTask::Check, host, machines)
                            })
                        });
                        if let Err(pending @ (Pending::Commands(_) | Pending::Waits(_))) =
                            self.finish(run, asks.collect())
                        {
                            return Err(pending);
                        }
                        let arguments = [name, "failover", &site.name];
                        once(SiteTask::Hook, self.hook_host(Some(step)), *is_repeatable, &arguments)?;
                    }
                    (StepKind::Manual(_), _) => {}
                }
            }
        }
        Ok(StepEvent::Done)
    }

    /// Whether the other site's store has this site's newest record.
    pub(super) fn is_confirmed(self) -> bool {
        let (stamp, peer) = (self.site.record.stamp, peer(self.state, self.vault, self.site));
        peer.and_then(|(_, store)| self.site.stores.get(&store.url)?.stamp)
            .is_some_and(|there| (there.term, there.serial) == (stamp.term, stamp.serial))
    }

    /// Queues the missing jobs of the step, and waits for all. A start may go on streaming, and a drill's VM stays.
    fn finish(self, run: &Run, wanted: Vec<(String, Work)>) -> Result<(), Pending> {
        let (mut missing, mut open, mut failed) = (Vec::new(), Vec::new(), Vec::new());
        for (key, work) in wanted {
            let Some(&id) = run.steps[run.at].jobs.get(&key) else {
                let is_blocked = match &work {
                    Work::Drill(drill) => self.state.open_drill(drill.item).is_some(),
                    work => work.items().iter().any(|item| self.state.open_backup(*item).is_some()),
                };
                if is_blocked {
                    open.push(format!("another job of {key}"));
                } else {
                    missing.push(self.queue(
                        work,
                        Some(StepSlot {
                            run: run.id,
                            step: run.at,
                            key,
                        }),
                    ));
                }
                continue;
            };
            let drill = match &work {
                Work::Drill(drill) => self.state.item_drills(drill.item).and_then(|row| row.of_job(id)),
                _ => None,
            };
            match (self.state.jobs().get(&id).map(|job| job.state), drill) {
                (_, Some(drill)) if drill.report.result != DrillResult::Passed => {
                    failed.push(format!("{key}: {}", drill.report.reason));
                }
                (Some(JobState::Done { .. }), _) | (_, Some(_)) => {}
                (Some(JobState::Leased), _) if work.outlives_attempts() => {}
                (Some(JobState::Leased), _) => open.push(key),
                // A start with prepared disks never fails for good, but no retry helps before a person continues.
                (Some(JobState::Queued { .. }), _)
                    if self.failure(id).and_then(stored_texts::cause_in) == Some(FailureCause::Unconfirmed)
                        && work.host().is_some_and(|host| run.is_unconfirmed(host, self.now)) =>
                {
                    failed.push(format!("{key}: {UNCONFIRMED}"));
                }
                (Some(JobState::Queued { .. }), _) => open.push(format!(
                    "{key} ({})",
                    self.failure(id).unwrap_or("no worker has begun it")
                )),
                _ => failed.push(format!(
                    "{key}: {}",
                    self.failure(id).unwrap_or("its job was cancelled")
                )),
            }
        }
        match () {
            () if !missing.is_empty() => Err(Pending::Commands(missing)),
            () if !failed.is_empty() => Err(Pending::Failed(failed.join("; "))),
            () => wait_for(open.is_empty(), &open.join(", ")),
        }
    }

    fn last_points(self, run: &Run) -> Result<StepEvent, Pending> {
        let backup = |item: &_| {
            (
                self.name(*item).to_owned(),
                Work::Backup(BackupJob {
                    item: *item,
                    keep_until: None,
                }),
            )
        };
        self.finish(run, run.machines.keys().map(backup).collect())?;
        let mut machines = run.machines.clone();
        for (item, machine) in &mut machines {
            let job = self.state.jobs().get(&run.steps[run.at].jobs[self.name(*item)]);
            let point = job.and_then(|job| match job.state {
                JobState::Done { point } => point,
                _ => None,
            });
            machine.point = point.and_then(|id| Some((id, self.state.points().get(&id)?.time)));
            machine
                .point
                .ok_or_else(|| Pending::Failed(format!("the last point of {} is gone", self.name(*item))))?;
        }
        Ok(StepEvent::Chosen(machines))
    }

    /// The job and the host of a drill's lab, which belongs to its first VM.
    fn lab(self, run: &Run) -> Option<(JobId, String)> {
        let first = run.jobs().min().filter(|_| run.kind == RunKind::Drill)?;
        Some((first, self.state.jobs().get(&first)?.spec.work.host()?.to_owned()))
    }

    fn drill(self, run: &Run, step: usize, group: &Group) -> Result<(), Pending> {
        let lab = self.lab(run).map(|(lab, _)| lab);
        // The leader ends the VMs. This bound only counts if the cluster is lost.
        let keep = run.plan.steps.iter().map(|step| step.timeout + MINUTE).sum::<i64>() + run.options.keep + HOUR;
        let checks = DrillChecks {
            checks: group.checks.clone(),
            timeout: Some(run.plan.steps[step].timeout),
        };
        let drills = run
            .machines
            .iter()
            .filter(|(_, vm)| vm.step == step)
            .filter_map(|(item, vm)| {
                Some((
                    self.name(*item).to_owned(),
                    Work::Drill(DrillJob {
                        checks: checks.clone(),
                        keep,
                        lab,
                        ..DrillJob::new(*item, vm.point?.0, &vm.host)
                    }),
                ))
            });
        match lab.map(|lab| (lab, self.state.jobs().get(&lab).map(|job| job.state))) {
            None => self.finish(run, drills.take(1).collect()),
            Some((_, Some(JobState::Leased))) => self.finish(run, drills.collect()),
            Some((_, Some(JobState::Queued { .. }))) => wait_for(false, "the lab"),
            Some((lab, _)) => Err(Pending::Failed(format!(
                "the lab has ended: {}",
                self.failure(lab).unwrap_or("its job was cancelled")
            ))),
        }
    }
}
