//! Starts, advances and ends the runs of a recovery plan.

use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_site::{
    Action, PeriodicJob, Progress, Run, RunKind, RunOptions, Site, SiteChange, SiteTask, StepEvent, StepSlot,
};
use tresor_proto::stored_texts::Hold;
use tresor_vocabulary::ids::{JobId, VaultId};
use tresor_vocabulary::values::AuditAction;

use super::State;
use super::command::JobSpec;
use super::entry::Actor;
use super::rows::JobState;

impl State {
    pub fn is_open(&self, job: JobId) -> bool {
        self.jobs.get(&job).is_some_and(|job| !job.state.is_final())
    }

    /// ◆ A step has one job for each key, whichever leader proposes it.
    pub(super) fn queue_for_site(&mut self, spec: &JobSpec, slot: Option<&StepSlot>) -> Result<Reply, Refusal> {
        let mut site = self.sites.known("plan of vault", &spec.vault)?.clone();
        let (job, at) = (JobId(self.clock.applied), self.clock.now);
        let before = match (slot, spec.work.site()) {
            (Some(StepSlot { run, step, key }), _) => {
                site.running(*run, *step)?.steps[*step].jobs.insert(key.clone(), job)
            }
            (None, Some(work)) => {
                let life = self.worker_named(&work.host).and_then(|id| self.workers.get(&id)?.life);
                let before = site.jobs.insert(work.slot(), PeriodicJob { job, at, life });
                before.map(|before| before.job).filter(|job| self.is_open(*job))
            }
            (None, None) => return Err(Refusal::invalid("work", "belongs to no plan")),
        };
        before.map_or(Ok(()), |job| Err(Refusal::exists("job", job)))?;
        let reply = self.enqueue(job.0, &Actor::Cluster, spec)?;
        if let Some(work) = spec.work.site().filter(|work| {
            matches!(
                work.task,
                SiteTask::Start | SiteTask::Restart | SiteTask::Stop | SiteTask::Autostart
            )
        }) {
            site.used.insert(work.host.clone());
        }
        self.sites.insert(spec.vault, site);
        Ok(reply)
    }

    /// Cancels a job, and refuses its result. A VM that runs from the store keeps its job.
    pub(super) fn abort(&mut self, id: JobId) {
        let Some(job) = self.jobs.get(&id) else { return };
        let (runs, lasts) = (job.running().is_some(), job.spec.work.outlives_attempts());
        if !job.cancel_requested {
            let _ = self.cancel(id);
        }
        if runs && !lasts {
            self.end_attempt(id, None, None);
        }
    }

    pub(super) fn end_drill(&mut self, site: &mut Site) {
        let Some(drill) = &mut site.drill else { return };
        drill.jobs().for_each(|job| drop(self.cancel(job)));
        if drill.is_active() {
            drill.end(Progress::Cancelled, self.clock.now);
        }
    }

    pub(super) fn commit(&mut self, site: &mut Site) {
        let Some(run) = site.run.as_mut().filter(|run| run.is_uncommitted()) else {
            return;
        };
        run.state = Progress::Committed;
        for (point, _) in run.machines.values().filter_map(|machine| machine.point) {
            self.change_point(point, |row| {
                drop(row.held.take_if(|why| Hold::of(why) == Hold::Failover));
            });
        }
    }

    /// `site` is a copy, which a refusal discards.
    pub(super) fn change_run(&mut self, vault: VaultId, site: &mut Site, change: &SiteChange) -> Result<(), Refusal> {
        let (now, at) = (self.clock.now, (self.clock.applied, self.clock.now));
        let role = (self.is_standby(vault), self.check_not_fenced(vault).is_err());
        let is_released = !role.0 && site.record.release.is_some();
        let is_open = |drill: &Run| drill.is_active() || drill.jobs().any(|job| self.is_open(job));
        let has_drill = site.drill.as_ref().is_some_and(is_open);
        match (change, site.run.clone()) {
            (SiteChange::Start(kind, options), _) => {
                let run = self.build_run(vault, site, (*kind, *options), role)?;
                self.end_drill(site);
                if *kind == RunKind::Drill {
                    site.drill = Some(run);
                    return Ok(());
                }
                // Production needs the memory of all drills, and cannot wait for a replica that is being seeded.
                let updates = site.jobs.iter().filter(|((task, _), _)| *task == SiteTask::Replicate);
                let drills = self.open_drills().map(|(job, ..)| job).collect::<Vec<_>>();
                drills
                    .into_iter()
                    .chain(updates.map(|(_, last)| last.job))
                    .for_each(|job| drop(self.cancel(job)));
                self.cancel_step(site);
                self.commit(site);
                site.run = Some(run);
            }
            (SiteChange::Step { run, step, event }, _) => self.end_step(vault, site, (*run, *step), event)?,
            (SiteChange::Continue { step: None, .. }, _)
                if site.active_run().is_none() && site.hosts.values().any(|host| host.result.waits) =>
            {
                site.hosts
                    .values_mut()
                    .for_each(|host| host.may_start = host.result.waits);
                site.recheck = at.0;
            }
            (SiteChange::Continue { step, skips }, Some(mut run)) => {
                let halted = run.at;
                run.resume(*step, *skips, now)?;
                if *skips {
                    self.cancel_step(site);
                } else {
                    run.steps[halted].jobs.retain(|_, job| self.keeps_job(*job));
                    if self.has_preflight() {
                        self.retry_starts_now(vault);
                    }
                }
                site.run = Some(run);
            }
            // ◆ The drill goes first. Cancelling it must not take a release back.
            (SiteChange::Cancel { .. }, _) if has_drill && site.active_run().is_none() => self.end_drill(site),
            // ◆ A restart must know which VMs have disks here.
            (SiteChange::Cancel { .. }, Some(run)) if run.is_active() && run.action() == Some(Action::Withdraw) => {
                return Err(Refusal::held("the hosts must first say which VMs have run here"));
            }
            (SiteChange::Cancel { nonce }, Some(run))
                if run.kind == RunKind::Release && run.is_active() || is_released && !run.is_active() =>
            {
                let options = RunOptions {
                    nonce: *nonce,
                    is_planned: true,
                    uses_old_disks: true,
                    ..RunOptions::default()
                };
                let mut restart = site.new_run((RunKind::Restart, options), role, at)?;
                if let Some(first) = self.site_evidence(vault).pending_from {
                    restart.add_pending_steps(first);
                }
                self.cancel_step(site);
                site.run = Some(restart);
            }
            (SiteChange::Cancel { .. }, Some(mut run)) if run.is_active() => {
                // ◆ A claim may have succeeded after its step timed out.
                let has_term = site.record.stamp.serial > run.id && site.record.primary == site.name && !role.0;
                let is_early = matches!(run.action(), Some(Action::AwaitRelease | Action::FenceHook))
                    || (run.action(), run.state) == (Some(Action::Claim), Progress::Halted) && !has_term;
                if !is_early && !matches!(run.action(), Some(Action::Plan(_))) {
                    return Err(Refusal::held(
                        "the other site may already be fenced, so the run must first choose its points",
                    ));
                }
                self.cancel_step(site);
                run.end(Progress::Cancelled, now);
                site.run = Some(run);
            }
            (SiteChange::Commit, Some(run)) if run.is_uncommitted() => {
                site.check_idle()?;
                self.commit(site);
            }
            (SiteChange::Commit, _) => return Err(Refusal::held("the plan has no failover to commit")),
            _ => return Err(Refusal::held("the plan has no open run")),
        }
        self.ask_for_preflight(vault, site);
        Ok(())
    }

    fn build_run(
        &mut self,
        vault: VaultId,
        site: &Site,
        (kind, options): (RunKind, RunOptions),
        role: (bool, bool),
    ) -> Result<Run, Refusal> {
        let has_preflight = kind == RunKind::Release && self.has_preflight();
        let mut run = match site
            .run
            .as_ref()
            .filter(|run| has_preflight && self.can_go_back(vault, run))
        {
            Some(failover) => self.reverse(vault, site, failover)?,
            None => site.new_run((kind, options), role, (self.clock.applied, self.clock.now))?,
        };
        if kind != RunKind::Drill && !run.goes_back() {
            self.change_evidence(vault, |evidence| {
                (evidence.withdrawn, evidence.pending_from) = Default::default();
            });
        }
        if has_preflight {
            run.insert_steps(Action::Choose, &Action::PREFLIGHT);
        }
        Ok(run)
    }

    /// A step of the preflight that has just begun accepts no older evidence. A new record makes the standby check again.
    fn ask_for_preflight(&mut self, vault: VaultId, site: &mut Site) {
        match &site.run {
            Some(run) if run.is_at(Action::CheckPrimary) => site.recheck = self.clock.applied,
            Some(run) if run.is_at(Action::CheckStandby) => self.publish(vault, site),
            _ => {}
        }
    }

    /// Cancels the current step's jobs, except starts that have begun.
    fn cancel_step(&mut self, site: &Site) {
        for id in site
            .active_run()
            .into_iter()
            .flat_map(|run| run.steps[run.at].jobs.values())
        {
            if self
                .jobs
                .get(id)
                .is_some_and(|job| !job.spec.work.outlives_attempts() || job.attempts.is_empty())
            {
                let _ = self.cancel(*id);
            }
        }
    }

    /// Whether a repeated step keeps a job. A job that waits for a host is replaced, unless that host may have started its VM.
    fn keeps_job(&mut self, id: JobId) -> bool {
        let Some(job) = self.jobs.get(&id) else { return false };
        let work = &job.spec.work;
        match job.state {
            JobState::Done { .. } => work.site().is_none_or(|work| !work.operation().is_repeated()),
            JobState::Failed | JobState::Cancelled => false,
            JobState::Leased => true,
            _ if work.outlives_attempts() && work.host().is_some_and(|host| self.worker_named(host).is_some()) => true,
            JobState::Queued { .. } => {
                self.end_job(id, JobState::Cancelled);
                false
            }
        }
    }

    fn end_step(
        &mut self,
        vault: VaultId,
        site: &mut Site,
        (id, step): (u64, usize),
        event: &StepEvent,
    ) -> Result<(), Refusal> {
        let (mut run, now) = (site.running(id, step)?.clone(), self.clock.now);
        let mut ending = Progress::Done;
        match (event, run.steps[step].action, run.kind) {
            (StepEvent::Failed(why), ..) => run.fail(why, now),
            (StepEvent::Moved(item, host), _, kind) => {
                if let Some(vm) = run.machines.get_mut(item) {
                    vm.host.clone_from(host);
                    if kind == RunKind::Failover || self.site_evidence(vault).withdrawn.contains(item) {
                        self.locate_by_failover(*item, host);
                    }
                }
            }
            (StepEvent::Chosen(machines), action, kind) => {
                for (point, _) in machines.values().filter_map(|machine| machine.point) {
                    self.points.known("point", &point)?;
                }
                run.machines.clone_from(machines);
                if action == Action::Choose {
                    run.follow(site.plan()?, site.record.version);
                }
                if kind == RunKind::Failover {
                    self.begin_from_points(vault, site, &run);
                }
            }
            (StepEvent::Done, Action::Copy, _) => {
                let points = run.machines.iter().filter_map(|(item, vm)| Some((*item, vm.point?.0)));
                site.record.release = Some(points.collect());
                let off = run.machines.iter().filter(|(_, vm)| vm.stays_off);
                site.record.were_off = off.map(|(item, _)| *item).collect();
                self.publish(vault, site);
            }
            (StepEvent::Done, Action::Retire, RunKind::Failover) => {
                site.record.begin_term(&site.name, site.record.stamp.claim);
                self.publish(vault, site);
            }
            (StepEvent::Done, Action::Withdraw, _) => self.withdraw_from_removed_hosts(vault, &mut run),
            (StepEvent::Done, Action::CheckPrimary, _) if self.has_unchecked_source(vault, site) => {
                run.steps[step].note = String::from("a worker of an earlier version cannot check its disks");
                ending = Progress::Skipped;
            }
            (StepEvent::Done, Action::CheckStandby, _) if self.site_evidence(vault).report().is_none() => {
                run.steps[step].note = String::from("the other site writes no reports, so this site cannot check it");
                ending = Progress::Skipped;
            }
            (StepEvent::Done, ..) => {}
        }
        if matches!(event, StepEvent::Done | StepEvent::Chosen(_)) {
            run.advance(ending, now);
        }
        if !run.is_active() {
            let (kind, state, rpo, rto) = (run.kind.word(), run.state.word(), run.rpo(), run.rto());
            let what = format!(
                "{kind} {id} of version {} {state}, RPO {rpo} ms, RTO {rto} ms",
                run.version
            );
            self.audit_site(vault, AuditAction::EndRun, &what);
            if (run.kind, run.state) == (RunKind::Drill, Progress::Done) {
                site.drill_passed = Some((now, run.version));
            }
        }
        *site.running(id, step)? = run;
        Ok(())
    }

    /// Holds the chosen points and those that follow them, and protects the VMs here.
    fn begin_from_points(&mut self, vault: VaultId, site: &mut Site, run: &Run) {
        for (item, machine) in &run.machines {
            if let Some((point, _)) = machine.point {
                site.record.fork(*item, point, self.rank(point).unwrap_or_default());
                self.mark_branches(&site.record, *item);
                self.change_point(point, |row| {
                    row.held = row.held.take().or(Some(Hold::Failover.text().into()));
                });
                // The failover relies on an existing hold, so a tenant may no longer release it.
                self.hold_owners.remove(&point);
            }
            site.record
                .members
                .get(item)
                .inspect(|member| self.import(*item, member));
            self.locate_by_failover(*item, &machine.host);
        }
        self.change_evidence(vault, |evidence| {
            let left = site
                .record
                .members
                .iter()
                .filter(|(item, _)| !run.machines.contains_key(item));
            evidence.left_behind = left.map(|(_, member)| member.name.clone()).collect();
            let stays_off = |item: &_| run.machines.get(item).is_some_and(|vm| vm.stays_off);
            evidence.off_since.retain(|item, _| stays_off(item));
        });
        for item in std::mem::take(&mut site.suspended) {
            self.set_protected(item, true);
        }
        site.replicas
            .retain(|item, replica| run.machines.get(item).is_none_or(|vm| vm.host != replica.host));
        self.publish(vault, site);
    }
}
