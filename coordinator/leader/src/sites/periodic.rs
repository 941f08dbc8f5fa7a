//! The jobs that a plan needs outside its runs.

use std::collections::{BTreeMap, BTreeSet};

use tresor_coordinator_schedule::Calendar;
use tresor_coordinator_state::command::{Command, Work};
use tresor_coordinator_state::rows::JobState;
use tresor_coordinator_state::site::{Action, MEMBERS_MAX, Plan, RunKind, RunOptions, SiteChange, SiteTask, StepKind};
use tresor_coordinator_state::work::SiteJob;
use tresor_proto::site::SiteOperation;
use tresor_vocabulary::failure::Kind;

use super::{HOUR, MINUTE, Machines, SECOND, SiteView, by_host, members};

/// ◆ How long a replica stays after its VM has left the plan, so that a mistake can be undone.
const DISCARD_AFTER: i64 = 7 * 24 * HOUR;

impl<'s> SiteView<'s> {
    pub(super) fn periodic(self) -> Vec<Command> {
        let site = self.site;
        let jobs = [
            self.reads(),
            self.fences(),
            self.inspections(),
            self.replicas(),
            self.saves(),
            Vec::from_iter(self.reports()),
        ]
        .into_iter()
        .flatten();
        let jobs = jobs.filter(|(job, pause)| self.is_due(job, *pause));
        let mut commands: Vec<Command> = jobs.map(|(job, _)| self.queue(Work::Site(job), None)).collect();
        let is_stuck = |id: &_| {
            self.state.jobs().get(id).is_some_and(|job| {
                matches!(job.state, JobState::Queued { .. })
                    && job.spec.work.host().and_then(|host| self.worker(host)).is_none()
            })
        };
        commands.extend(
            site.jobs
                .values()
                .map(|last| last.job)
                .filter(is_stuck)
                .map(|job| Command::Cancel { job }),
        );
        let Some(plan) = site.record.plan.as_ref().filter(|_| site.active_run().is_none()) else {
            return commands;
        };
        if self.is_primary() && site.record.release.is_none() {
            let steps = members(self.state, self.vault, plan);
            if steps.len() <= MEMBERS_MAX && self.state.members_of(&steps) != site.record.members {
                commands.push(self.change(SiteChange::Members(steps)));
            }
        }
        if self.is_standby() && !self.presence.is_of_one_command() && self.is_drill_due(plan) == Some(true) {
            commands.push(self.change(SiteChange::Start(RunKind::Drill, RunOptions::default())));
        }
        commands
    }

    /// Whether this is a standby that checks its hosts. A failover that only waits for the release does not end that.
    pub(super) fn inspects_hosts(self) -> bool {
        let run = self.site.active_run();
        self.is_standby() && run.is_none_or(|run| run.action() == Some(Action::AwaitRelease))
    }

    /// Whether a check has a VM that was not in its host's last one, or that another host has checked since.
    pub(super) fn has_unchecked_vm(self, job: &SiteJob) -> bool {
        let last = self.site.jobs.get(&job.slot());
        let Some((last, before)) = last
            .filter(|_| matches!(job.task, SiteTask::Autostart | SiteTask::Inspect))
            .and_then(|last| Some((last.job, self.state.jobs().get(&last.job)?.spec.work.site()?)))
        else {
            return false;
        };
        let has_moved = |item| {
            let found = self.evidence().starts.get(item);
            job.task == SiteTask::Inspect
                && self.failure(last).is_none()
                && found.is_some_and(|found| found.host != job.host)
        };
        let is_new = |item| before.machines.iter().all(|(known, _)| known != item);
        job.machines.iter().any(|(item, _)| is_new(item) || has_moved(item))
    }

    pub(super) fn is_due(self, job: &SiteJob, pause: i64) -> bool {
        let Some(worker) = self.worker(&job.host) else {
            return false;
        };
        let Some(last) = self.site.jobs.get(&job.slot()) else {
            return true;
        };
        let failure = self.last_failure(last.job);
        let is_denied = failure.is_some_and(|failure| failure.kind == Kind::Denied);
        let is_passing = failure.is_some_and(|failure| failure.kind == Kind::Retry);
        let pause = match self.failure(last.job) {
            // The catalogue that follows a failover often overtakes the first save. That failure needs no long pause.
            Some(_) if job.task == SiteTask::Save && !is_passing => 60 * self.beat(),
            // The credentials of a released pairing may allow no write.
            Some(_) if job.task == SiteTask::Report && is_denied => 30 * self.beat(),
            Some(_) => pause.clamp(self.beat(), 6 * self.beat()),
            None => pause,
        };
        let has_restarted = job.task == SiteTask::Autostart && last.life != worker.life;
        !self.state.is_open(last.job)
            && (self.now.since(last.at) >= pause
                || last.job.0 < self.site.recheck
                || has_restarted
                || self.now.since(last.at) >= self.beat() / 2 && self.has_unchecked_vm(job))
    }

    /// A standby follows its store. A primary looks for a higher term when a claim has fenced it, for stores that return, and for reports.
    pub(super) fn reads(self) -> Vec<(SiteJob, i64)> {
        let (state, site) = (self.state, self.site);
        let action = site
            .active_run()
            .filter(|run| run.state == tresor_coordinator_state::site::Progress::Running)
            .and_then(|run| run.action());
        let Some(host) = self.any_worker().filter(|_| action != Some(Action::Claim)) else {
            return Vec::new();
        };
        let is_fenced = state.stores_of(self.vault).iter().any(|(store, _)| {
            state.condition(self.vault, *store).is_some_and(|known| {
                matches!(
                    known.fault,
                    Some((tresor_coordinator_state::command::Fault::TakenOver, ..))
                )
            })
        });
        let beat = self.beat();
        let pause = match () {
            () if self.is_standby() => site
                .plan()
                .map_or(beat, |plan| (plan.every / 3).min(MINUTE) * beat / (10 * SECOND)),
            () if action == Some(Action::Confirm) => SECOND,
            () if is_fenced || !self.is_primary() || !site.detached.is_empty() => beat,
            () if site.hosts.values().any(|host| host.result.waits) => beat,
            () if site.record.plan.is_none() => return Vec::new(),
            () => self.report_pause(),
        };
        let mut jobs = vec![(self.job_for(SiteOperation::Read, host, Vec::new()), pause)];
        // ◆ The old site may have claimed its own store again while it was cut off. Its term is lower, so this site outranks that claim.
        let is_stale = site.stores.values().any(|store| {
            store.outranks
                && store
                    .stamp
                    .is_some_and(|stamp| stamp.claim == store.claim && stamp.term < site.term())
        });
        if is_stale && self.is_primary() && !site.is_moving() {
            jobs.push((
                SiteJob {
                    nonce: self.nonce(),
                    ..self.job_for(SiteOperation::Claim { above_rival: true }, host, Vec::new())
                },
                MINUTE,
            ));
        }
        jobs
    }

    /// Fences each host that had the VMs, and each where one appears. After a failback, a running VM may be the live one.
    fn fences(self) -> Vec<(SiteJob, i64)> {
        let site = self.site;
        let seen = site
            .fenced
            .iter()
            .filter(|_| self.is_standby() && site.active_run().is_none())
            .flat_map(|item| self.sightings(*item))
            .map(|(host, _)| (host, MINUTE));
        let hosts: BTreeMap<&str, i64> = seen
            .chain(site.unfenced.iter().map(|host| (host.as_str(), self.beat())))
            .collect();
        let job = |(host, pause)| {
            // A VM that no other host has may be the live one. The worker spares it, and its host stays unfenced.
            let may_be_live =
                |item: &&_| !self.is_standby() && self.sightings(**item).iter().all(|(other, _)| *other == host);
            let machines = site.fenced.iter().map(|item| (*item, None)).collect();
            let fence = SiteOperation::Fence {
                spare: site.fenced.iter().filter(may_be_live).copied().collect(),
                also_running: self.is_standby(),
            };
            (self.job_for(fence, host, machines), pause)
        };
        hosts
            .into_iter()
            .filter(|_| self.is_standby() || site.active_run().is_none())
            .map(job)
            .collect()
    }

    /// The time between two checks of a host. A finding is checked again soon, so that it does not outlast its cause.
    fn inspection_pause(self, host: &str, machines: &Machines) -> i64 {
        let has_problem = self
            .site
            .hosts
            .get(host)
            .is_some_and(|known| !known.result.problems.is_empty());
        let mut obstacles = machines
            .iter()
            .filter_map(|(item, _)| self.evidence().obstacles.get(item));
        match has_problem || obstacles.any(|found| !found.is_empty()) {
            true => 6 * self.beat(),
            false => HOUR,
        }
    }

    /// The periodic checks of hosts.
    pub(super) fn inspections(self) -> Vec<(SiteJob, i64)> {
        let site = self.site;
        if self.is_primary() && !site.is_moving() {
            let mut hosts = by_host(
                site.record
                    .members
                    .keys()
                    .filter(|item| !self.is_withdrawn(**item))
                    .filter_map(|item| Some((self.source_of(*item)?.0, *item, None))),
            );
            site.used.iter().for_each(|host| _ = hosts.entry(host).or_default());
            let job = |(host, machines): (&str, Machines)| {
                let known = site.hosts.get(host).filter(|known| known.result.waits);
                let limit = site.plan().ok().and_then(|plan| plan.start_after);
                let despite_silence = known.is_some_and(|known| {
                    known.may_start
                        || known
                            .waits_since
                            .zip(limit)
                            .is_some_and(|(since, limit)| self.now.since(since) >= limit)
                });
                let pause = if known.is_some() {
                    self.beat()
                } else if site.record.plan.is_some() {
                    self.inspection_pause(host, &machines)
                } else {
                    i64::MAX
                };
                (
                    self.job_for(SiteOperation::Autostart { despite_silence }, host, machines),
                    pause,
                )
            };
            // ◆ A host that was never fenced may have a stale copy.
            return hosts
                .into_iter()
                .filter(|(host, _)| !site.unfenced.contains(*host))
                .map(job)
                .collect();
        }
        let Some(plan) = site.record.plan.as_ref().filter(|_| self.inspects_hosts()) else {
            return Vec::new();
        };
        let mut hosts: BTreeMap<&str, (Machines, BTreeSet<String>)> = BTreeMap::new();
        let mut add = |host: &'s str, machine, checks: &[String]| {
            let (machines, all_checks) = hosts.entry(host).or_default();
            machines.extend(machine);
            all_checks.extend(checks.iter().cloned());
        };
        for (item, host) in self.placement() {
            let checks = plan
                .group(site.record.members[&item].step)
                .map_or(&[][..], |group| &group.checks);
            add(
                host,
                self.state.newest_point(item).map(|point| (item, Some(point))),
                checks,
            );
        }
        let hooks = plan.steps.iter().filter_map(|step| match &step.kind {
            StepKind::Hook { name, .. } => Some((name, Some(step))),
            _ => None,
        });
        for (name, step) in hooks.chain(plan.fence.iter().map(|name| (name, None))) {
            if let Some(host) = self.hook_host(step) {
                add(host, None, &[format!("hook:{name}")]);
            }
        }
        let demoted = self.demoted_volumes(plan);
        let job = |(host, (machines, checks))| {
            let longest = match () {
                () if demoted.iter().any(|(at, _)| *at == host) => 6 * self.beat(),
                // Such a worker rehearses only the VMs whose definition has changed.
                () if self.rehearses(host) => 5 * MINUTE,
                () => HOUR,
            };
            let (checks, pause) = (
                Vec::from_iter(checks),
                self.inspection_pause(host, &machines).min(longest),
            );
            (self.job_for(SiteOperation::Inspect { checks }, host, machines), pause)
        };
        hosts.into_iter().map(job).collect()
    }

    /// One warning for each replica that awaits its deletion.
    pub fn pending_deletions(self) -> impl Iterator<Item = String> {
        self.site.replicas.values().filter_map(|replica| {
            let (at, _) = replica.ended.filter(|(_, deletes)| *deletes)?;
            let (host, paths, at) = (&replica.host, &replica.paths, at.plus(DISCARD_AFTER));
            Some(format!(
                "the replica {host}:{paths} will be deleted after {at}, because its VM has left the plan"
            ))
        })
    }

    pub(super) fn replicas(self) -> Vec<(SiteJob, i64)> {
        let site = self.site;
        if site.active_run().is_some() || self.presence.is_of_one_command() {
            return Vec::new();
        }
        let mut jobs = Vec::new();
        let is_over = |(at, deletes): (_, bool)| {
            !deletes || self.now.since(at) >= DISCARD_AFTER && self.state.marks().expiry_stopped.is_none()
        };
        if let Some((item, replica)) = site
            .replicas
            .iter()
            .find(|(_, replica)| replica.ended.is_some_and(is_over) && self.worker(&replica.host).is_some())
        {
            let delete_images = replica.ended.is_some_and(|(_, deletes)| deletes);
            let discard = SiteOperation::Discard { delete_images };
            jobs.push((self.job_for(discard, &replica.host, vec![(*item, None)]), 0));
        }
        // Fencing may turn released disks into replicas, so it goes first.
        if !self.is_standby() || site.unfenced.iter().any(|host| self.worker(host).is_some()) {
            return jobs;
        }
        let in_use = self.replicas_in_use();
        let behind = self.placement().into_iter().filter_map(|(item, host)| {
            let point = self.state.newest_point(item).filter(|_| !in_use.contains_key(&item))?;
            let is_wanted = match site
                .replicas
                .get(&item)
                .filter(|replica| self.state.worker_named(&replica.host).is_some())
            {
                Some(replica) => replica.host == host && replica.point != point && replica.ended.is_none(),
                None => site.plan().ok()?.group(site.record.members[&item].step)?.has_replicas,
            };
            is_wanted.then_some((host, item, Some(point)))
        });
        let pause = |host| {
            if site.replica_problems.contains_key(host) {
                6 * self.beat()
            } else {
                0
            }
        };
        jobs.extend(by_host(behind).into_iter().map(|(host, machines)| {
            (
                self.job_for(SiteOperation::Replicate { adopt: Vec::new() }, host, machines),
                pause(host),
            )
        }));
        jobs
    }

    /// ◆ Once this site holds the vault again, the disks of its fenced VMs become held points. Each host saves one VM at a time.
    fn saves(self) -> Vec<(SiteJob, i64)> {
        let may_save = self.is_primary() && self.site.active_run().is_none() && !self.presence.is_of_one_command();
        let mut unsaved: Vec<_> = self
            .site
            .old_disks
            .iter()
            .filter(|(_, old)| may_save && !old.is_saved)
            .map(|(key, _)| key)
            .collect();
        // The order rotates, so that a lost disk blocks no other.
        let first = (self.nonce() as usize).checked_rem(unsaved.len()).unwrap_or(0);
        unsaved.rotate_left(first);
        let jobs = unsaved.into_iter().map(|(item, term, host)| {
            (
                host,
                (
                    SiteJob {
                        term: *term,
                        ..self.job_for(SiteOperation::Save, host, vec![(*item, None)])
                    },
                    0,
                ),
            )
        });
        BTreeMap::from_iter(jobs).into_values().collect()
    }

    fn is_drill_due(self, plan: &Plan) -> Option<bool> {
        let calendar = Calendar {
            schedule: plan.drill.parse().ok()?,
            zone: plan.zone.clone(),
            jitter: Default::default(),
            windows: None,
        };
        let added = self.state.vaults().get(&self.vault)?.added.timestamp();
        let last = self.site.drill.as_ref();
        let is_due = calendar
            .compile(added)
            .ok()?
            .standing(self.now.timestamp())
            .due(&self.vault.0, last.map(|run| run.started.timestamp()), added)
            .is_some();
        Some(
            is_due
                && plan.sites.contains(&self.site.name)
                && last.is_none_or(|run| !run.is_active())
                && self.presence.knows_machines(self.now_ms),
        )
    }
}
