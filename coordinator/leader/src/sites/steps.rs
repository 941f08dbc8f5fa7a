//! What each action of a run needs. One function decides one action, from the state alone, so a new leader goes on where the old one stopped.

use std::collections::{BTreeMap, BTreeSet};

use tresor_coordinator_state::command::{DrillChecks, Work};
use tresor_coordinator_state::rows::JobState;
use tresor_coordinator_state::site::{Action, Group, PlanStep, Progress, Run, RunKind, SiteTask, StepEvent, StepKind};
use tresor_coordinator_state::work::{BackupJob, DrillJob, SiteJob};
use tresor_proto::site::{SiteOperation, WITHOUT_REPLICA};
use tresor_vocabulary::ids::{ItemId, JobId};
use tresor_vocabulary::rule::{Rule, holds};

use super::choice::peer;
use super::runs::{Pending, wait_for};
use super::{Gap, HOUR, MINUTE, Machines, SiteView, by_host};

/// The VMs of a run by host, with their points. `step` selects those of one step of the plan.
fn machines_by_host(run: &Run, step: Option<usize>) -> BTreeMap<&str, Machines> {
    let machines = run
        .machines
        .iter()
        .filter(|(_, vm)| step.is_none_or(|step| vm.step == step));
    by_host(machines.map(|(item, vm)| (vm.host.as_str(), *item, vm.point.map(|(id, _)| id))))
}

fn hook(name: &str, arguments: &[&str], is_repeatable: bool) -> SiteOperation {
    SiteOperation::Hook {
        name: name.to_owned(),
        arguments: arguments.iter().map(|word| (*word).to_owned()).collect(),
        is_repeatable,
    }
}

impl SiteView<'_> {
    pub(super) fn step(self, run: &Run, action: Action) -> Result<StepEvent, Pending> {
        match action {
            Action::Choose => return self.choose_points_and_hosts(run),
            Action::Backup => return self.last_points(run),
            Action::Plan(number) => match self.plan_step(run, number)? {
                StepEvent::Done => self.check_errors(run, number)?,
                event => return Ok(event),
            },
            Action::AwaitRelease => self.await_release(run)?,
            Action::FenceHook => self.run_fence_hook(run)?,
            Action::Claim => self.claim_vault(run)?,
            Action::Record => self.record_term(run)?,
            Action::Settle => self.await_earlier_jobs(run)?,
            Action::Withdraw => self.withdraw_starts(run)?,
            Action::CheckPrimary => self.preflight_here(run)?,
            Action::Replicate => self.await_fresh_points(run)?,
            Action::CheckStandby => self.preflight_there(run)?,
            Action::Stop(step) => {
                self.on_each_host(run, &SiteOperation::Stop, self.present_machines(run, Some(step)))?;
            }
            Action::Retire if run.kind == RunKind::Release => {
                self.on_each_host(run, &SiteOperation::Retire, self.present_machines(run, None))?;
            }
            Action::Retire => self.evict_started_machines(run)?,
            Action::Copy => self.await_copy(run)?,
            Action::Confirm => self.await_confirmation(run)?,
            Action::Survey => self.survey_other_site(run)?,
        }
        Ok(StepEvent::Done)
    }

    /// As [`machines_by_host`], without the withdrawn VMs.
    fn present_machines(self, run: &Run, step: Option<usize>) -> BTreeMap<&str, Machines> {
        let mut hosts = machines_by_host(run, step);
        hosts.retain(|_, machines| {
            machines.retain(|(item, _)| !self.is_withdrawn(*item));
            !machines.is_empty()
        });
        hosts
    }

    /// ◆ Only a VM's host knows whether the VM has run there. Without its answer, going back could lose writes or start a second copy.
    fn withdraw_starts(self, run: &Run) -> Result<(), Pending> {
        let mut hosts = self.present_machines(run, None);
        hosts.retain(|host, _| self.state.worker_named(host).is_some());
        if let Some((host, machines)) = hosts.iter().find(|(host, _)| self.worker(host).is_none()) {
            let names = Vec::from_iter(machines.iter().map(|(item, _)| self.name(*item))).join(", ");
            let why = format!("host {host} does not answer, so nobody knows whether it has started {names}");
            return Err(self.after_grace(run, why));
        }
        self.on_each_host(run, &SiteOperation::Withdraw, hosts)
    }

    /// A planned failover needs the other site's release, and all of its points.
    fn await_release(self, run: &Run) -> Result<(), Pending> {
        self.once(run, SiteOperation::Read, self.any_worker())?;
        let release = self.site.record.release.as_ref();
        let is_whole = release.is_some_and(|points| points.values().all(|id| self.state.points().contains(id)));
        if !is_whole && holds(Rule::Release) {
            return Err(Pending::Failed(format!(
                "site {} has not released the plan; run `tresor recovery release` there, or use --now if it is lost",
                self.site.record.primary
            )));
        }
        Ok(())
    }

    fn run_fence_hook(self, run: &Run) -> Result<(), Pending> {
        let name = run.plan.fence.as_deref().unwrap_or_default();
        let arguments = ["fence", self.site.other_site().unwrap_or_default()];
        self.once(run, hook(name, &arguments, false), self.hook_host(None))
    }

    fn claim_vault(self, run: &Run) -> Result<(), Pending> {
        let above_rival = !run.options.is_planned;
        self.once(run, SiteOperation::Claim { above_rival }, self.any_worker())
    }

    /// ◆ If this site died after a start, the other one would never learn that the VMs ran here.
    fn record_term(self, run: &Run) -> Result<(), Pending> {
        if self.is_recorded() || !holds(Rule::Record) {
            return Ok(());
        }
        self.once(run, SiteOperation::Record, self.any_worker())
    }

    fn choose_points_and_hosts(self, run: &Run) -> Result<StepEvent, Pending> {
        let error = match self.choose_machines(run.kind, &run.options) {
            Ok(machines) => return Ok(StepEvent::Chosen(machines)),
            Err(error) => error,
        };
        match error.lacks_host() || run.kind == RunKind::Release {
            true => Err(self.after_grace(run, error.to_string())),
            false => Err(Pending::Failed(error.to_string())),
        }
    }

    fn await_earlier_jobs(self, run: &Run) -> Result<(), Pending> {
        let starts_nothing = run.kind == RunKind::Restart && run.machines.is_empty();
        let open = self
            .open_jobs()
            .filter(|job| matches!(job.task, SiteTask::Start | SiteTask::Stop | SiteTask::Retire));
        let busy = open
            .flat_map(|job| &job.machines)
            .filter(|(item, _)| !self.is_withdrawn(*item));
        let names = Vec::from_iter(busy.map(|(item, _)| self.name(*item)));
        let what = format!(
            "the jobs of {}; a VM completes its disks only while it runs",
            names.join(", ")
        );
        wait_for(starts_nothing || names.is_empty(), &what)
    }

    /// ◆ A VM may have migrated since its start, so every host that had one is asked.
    fn evict_started_machines(self, run: &Run) -> Result<(), Pending> {
        let present = run.machines.keys().filter_map(|item| self.host_of(*item));
        let hosts = self.site.used.iter().map(String::as_str).chain(present);
        let hosts = BTreeSet::from_iter(hosts.filter(|host| self.state.worker_named(host).is_some()));
        let members = Vec::from_iter(self.site.record.members.keys().map(|item| (*item, None)));
        let machines = hosts.into_iter().map(|host| (host, members.clone()));
        self.on_each_host(run, &SiteOperation::Evict, machines.collect())
    }

    /// A release ends only when the other site's store can restore each last point alone.
    fn await_copy(self, run: &Run) -> Result<(), Pending> {
        let is_whole = |(store, _)| {
            let mut points = run.machines.values().filter_map(|vm| vm.point);
            points.all(|(id, _)| self.state.restores(self.vault, store, id))
        };
        let is_copied = peer(self.state, self.vault, self.site).is_some_and(is_whole);
        wait_for(is_copied || !holds(Rule::Release), "the copy to the other site")
    }

    fn await_confirmation(self, run: &Run) -> Result<(), Pending> {
        // The other store may have missed the first catalogue.
        if !self.is_confirmed() && self.now.since(run.since) >= MINUTE / 4 {
            self.once(run, SiteOperation::Record, self.any_worker())?;
        }
        wait_for(self.is_confirmed(), "the other site's store")
    }

    /// A cancelled release starts its VMs only if the other site has not taken them.
    fn survey_other_site(self, run: &Run) -> Result<(), Pending> {
        self.once(run, SiteOperation::Read, self.any_worker())?;
        let there = peer(self.state, self.vault, self.site).and_then(|(_, store)| self.site.stores.get(&store.url));
        let why = match there {
            Some(store) if !store.outranks => return Ok(()),
            Some(_) => "the other site has taken the vault over",
            None => "the other site's store is silent",
        };
        Err(Pending::Failed(format!(
            "{why}; skip this step only if that site runs none of the VMs"
        )))
    }

    /// A step that the plan's author wrote.
    fn plan_step(self, run: &Run, number: usize) -> Result<StepEvent, Pending> {
        let step = &run.plan.steps[number];
        match (&step.kind, run.kind) {
            (StepKind::Start(group), RunKind::Drill) => self.drill(run, number, group)?,
            (StepKind::Start(group), _) => return self.start_group(run, number, group),
            (StepKind::Hook { name, .. }, RunKind::Drill) => self.run_hook_in_lab(run, name)?,
            (StepKind::Hook { name, is_repeatable }, _) => self.run_hook(run, step, name, *is_repeatable)?,
            (StepKind::Manual(_), _) => {}
        }
        Ok(StepEvent::Done)
    }

    /// A run is not done while an I/O error has paused one of its VMs. So its last automatic step looks at all of them again.
    fn check_errors(self, run: &Run, number: usize) -> Result<(), Pending> {
        let steps = &run.plan.steps;
        let last = steps.iter().rposition(|step| !matches!(step.kind, StepKind::Manual(_)));
        if run.kind != RunKind::Failover || last != Some(number) {
            return Ok(());
        }
        // A person or the plan may have accepted the failure of a step.
        let counts = |step: usize| {
            step == number
                || run
                    .steps
                    .iter()
                    .any(|known| (known.action, known.state) == (Action::Plan(step), Progress::Done))
        };
        let running = run.machines.iter().filter(|(_, vm)| !vm.stays_off && counts(vm.step));
        let mut hosts = by_host(running.map(|(item, vm)| (vm.host.as_str(), *item, None)));
        hosts.retain(|host, _| self.rehearses(host) && self.worker(host).is_some());
        let job = |(host, machines)| {
            let job = self.run_job(run, SiteOperation::CheckErrors, host, machines);
            (format!("errors on {host}"), Work::Site(job))
        };
        self.finish(run, hosts.into_iter().map(job).collect())
    }

    /// Starts and checks the VMs of one step.
    fn start_group(self, run: &Run, number: usize, group: &Group) -> Result<StepEvent, Pending> {
        let (mut jobs, in_use) = (Vec::new(), self.replicas_in_use());
        for (host, machines) in machines_by_host(run, Some(number)) {
            for (item, point) in machines {
                let name = self.name(item);
                let is_queued = run.steps[run.at].jobs.contains_key(name);
                let has_disks = run.options.uses_old_disks && !self.is_withdrawn(item);
                if let Some(other) = self
                    .host_of(item)
                    .filter(|other| self.is_withdrawn(item) && !is_queued && *other != host)
                {
                    return Err(Pending::Failed(
                        Gap::UnknownCopy(name.to_owned(), other.to_owned()).to_string(),
                    ));
                }
                if self.state.worker_named(host).is_none() && !has_disks && !is_queued {
                    return self.move_to_other_host(item);
                }
                let job = |operation| self.run_job(run, operation, host, vec![(item, point)]);
                let power_on = !run.machines[&item].stays_off;
                let start = match has_disks {
                    true => SiteOperation::Restart { power_on },
                    false => SiteOperation::Start { power_on },
                };
                let mut start = job(start);
                start
                    .arguments
                    .extend(in_use.contains_key(&item).then(|| WITHOUT_REPLICA.to_owned()));
                jobs.push((name.to_owned(), Work::Site(start)));
                if power_on {
                    let checks = group.checks.clone();
                    jobs.push((
                        format!("check of {name}"),
                        Work::Site(job(SiteOperation::Check { checks })),
                    ));
                }
            }
        }
        self.finish(run, jobs).map(|()| StepEvent::Done)
    }

    /// Places a VM anew, because the worker of its host was removed before the start.
    fn move_to_other_host(self, item: ItemId) -> Result<StepEvent, Pending> {
        match self.placement().get(&item) {
            Some(host) => Ok(StepEvent::Moved(item, (*host).to_owned())),
            None => Err(Pending::Failed(format!("no host can run {}", self.name(item)))),
        }
    }

    /// ◆ A drill's hooks run only inside its lab. Before the first VM there is none.
    fn run_hook_in_lab(self, run: &Run, name: &str) -> Result<(), Pending> {
        match self.lab(run) {
            Some((_, host)) => self.once(run, hook(name, &["drill"], false), Some(&host)),
            None => Ok(()),
        }
    }

    fn run_hook(self, run: &Run, step: &PlanStep, name: &str, is_repeatable: bool) -> Result<(), Pending> {
        // A guest may have got its address since its checks. A host that fails keeps the known ones.
        let mut hosts = machines_by_host(run, None);
        hosts.retain(|host, _| self.worker(host).is_some());
        match self.on_each_host(run, &SiteOperation::ReadAddresses, hosts) {
            Ok(()) | Err(Pending::Failed(_)) => {}
            Err(pending @ (Pending::Commands(_) | Pending::Waits(_))) => return Err(pending),
        }
        let hook = hook(name, &["failover", &self.site.name], is_repeatable);
        self.once(run, hook, self.hook_host(Some(step)))
    }

    /// A job of the run's current step.
    fn run_job(self, run: &Run, operation: SiteOperation, host: &str, machines: Machines) -> SiteJob {
        SiteJob {
            timeout: run.timeout(run.steps[run.at].action),
            nonce: run.options.nonce,
            ..self.job_for(operation, host, machines)
        }
    }

    /// Runs an operation on one host. The job's key names no host, so that no second host gets the job.
    pub(super) fn once(self, run: &Run, operation: SiteOperation, host: Option<&str>) -> Result<(), Pending> {
        // Only a hook needs to know the VMs.
        let is_hook = matches!(operation, SiteOperation::Hook { .. });
        let members = self.site.record.members.keys();
        let running = members.filter(|item| is_hook && run.machines.get(item).is_none_or(|vm| !vm.stays_off));
        let machines = running.map(|item| (*item, None)).collect();
        let job = SiteJob {
            lab: self.lab(run).map_or(0, |(lab, _)| lab.0),
            ..self.run_job(run, operation, host.unwrap_or_default(), machines)
        };
        let key = job.task.word();
        wait_for(
            host.is_some() || run.steps[run.at].jobs.contains_key(key),
            "a fitting worker",
        )?;
        self.finish(run, vec![(key.to_owned(), Work::Site(job))])
    }

    /// Runs an operation on each of these hosts, for its VMs.
    fn on_each_host(
        self,
        run: &Run,
        operation: &SiteOperation,
        hosts: BTreeMap<&str, Machines>,
    ) -> Result<(), Pending> {
        let job = |(host, machines)| {
            let job = self.run_job(run, operation.clone(), host, machines);
            (format!("{} on {host}", job.task.word()), Work::Site(job))
        };
        self.finish(run, hosts.into_iter().map(job).collect())
    }

    /// Backs up the stopped VMs of a release.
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
        let present = run.machines.keys().filter(|item| !self.is_withdrawn(**item));
        self.finish(run, present.map(backup).collect())?;
        let mut machines = run.machines.clone();
        for (item, machine) in machines.iter_mut().filter(|(item, _)| !self.is_withdrawn(**item)) {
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
