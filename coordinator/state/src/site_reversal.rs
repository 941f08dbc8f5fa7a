//! Takes a halted planned failover back after its claim. That is a release, in which some VMs may never have run here.
//!
//! ◆ Such a VM goes back with the point that it came with, but only once it is *withdrawn*: no job can start it, and its disks have no writes.
//! The log knows that if the failover never reached the VM's step. Otherwise only its host knows. All other VMs get a last point.

use std::collections::BTreeSet;

use tresor_coordinator_base::reply::Refusal;
use tresor_coordinator_site::{Action, Progress, Run, RunKind, RunMachine, RunOptions, Site, SiteResult, SiteTask};
use tresor_vocabulary::ids::{ItemId, JobId, VaultId};

use super::State;
use super::rows::JobState;

impl State {
    /// Whether a run is a planned move that has stopped between its claim and its end. A cancelled way back continues such a move.
    #[doc(hidden)]
    pub fn can_go_back(&self, vault: VaultId, run: &Run) -> bool {
        let is_move = match run.kind {
            RunKind::Failover => run.options.is_planned && run.has_passed(Action::Claim),
            RunKind::Restart => self.site_evidence(vault).pending_from.is_some(),
            RunKind::Release | RunKind::Drill => false,
        };
        is_move && matches!(run.state, Progress::Halted | Progress::Cancelled)
    }

    /// Builds the release that replaces such a run.
    pub(super) fn reverse(&mut self, vault: VaultId, site: &Site, failover: &Run) -> Result<Run, Refusal> {
        let idle = Site {
            run: None,
            ..site.clone()
        };
        let role = (self.is_standby(vault), self.check_not_fenced(vault).is_err());
        // The release keeps the failover's nonce, by which hosts know its starts.
        let options = RunOptions {
            nonce: failover.options.nonce,
            is_planned: true,
            ..RunOptions::default()
        };
        let mut release = idle.new_run((RunKind::Release, options), role, (self.clock.applied, self.clock.now))?;
        release.insert_steps(Action::Settle, &[Action::Withdraw]);
        release.machines.clone_from(&failover.machines);

        let is_unreached = |group: usize| {
            let mut steps = failover.steps.iter();
            steps.any(|step| (step.action, step.state) == (Action::Plan(group), Progress::Waiting))
        };
        let unreached = failover.machines.iter().filter(|(_, vm)| is_unreached(vm.step));
        let mut withdrawn = BTreeSet::from_iter(unreached.map(|(item, _)| *item));
        withdrawn
            .retain(|item| failover.kind == RunKind::Failover || self.site_evidence(vault).withdrawn.contains(item));
        // The failover has found no host for these, or has not come that far.
        for (item, member) in &site.record.members {
            let point = site
                .released
                .get(item)
                .and_then(|id| Some((*id, self.points.get(id)?.time)));
            if point.is_some() && !failover.machines.contains_key(item) {
                let machine = RunMachine {
                    step: member.step,
                    point,
                    stays_off: site.record.were_off.contains(item),
                    ..RunMachine::default()
                };
                release.machines.insert(*item, machine);
                withdrawn.insert(*item);
                self.import(*item, member);
            }
        }
        self.change_evidence(vault, |evidence| {
            evidence.withdrawn = withdrawn;
            evidence.pending_from = evidence.pending_from.max(Some(failover.first_pending_step()));
        });
        Ok(release)
    }

    /// Takes a host's answer.
    pub(super) fn note_withdrawn(&mut self, vault: VaultId, result: &SiteResult) {
        let withdrawn = result.machines.iter().filter(|(_, vm)| vm.is_saved);
        self.withdraw(vault, withdrawn.map(|(item, _)| *item).collect());
        // The jobs of withdrawn starts end with their next attempt.
        self.retry_starts_now(vault);
    }

    /// A person who removes a worker says that its host is gone for good. So only the newest point is left of a VM that was still there.
    pub(super) fn withdraw_from_removed_hosts(&mut self, vault: VaultId, run: &mut Run) {
        let mut lost = Vec::new();
        for (&item, vm) in run
            .machines
            .iter_mut()
            .filter(|(_, vm)| self.worker_named(&vm.host).is_none())
        {
            // ◆ The VM may have migrated since its start.
            let moved = self
                .location(item)
                .filter(|at| !vm.host.is_empty() && self.worker_named(&at.worker).is_some());
            if let Some(location) = moved {
                vm.host.clone_from(&location.worker);
                continue;
            }
            let newest = self.newest_point(item).and_then(|id| Some((id, self.rank(id)?)));
            let own = newest.filter(|(_, (term, _))| *term == self.term_of(item));
            vm.point = own.map(|(id, (_, time))| (id, time)).or(vm.point);
            lost.push(item);
        }
        self.withdraw(vault, lost);
    }

    fn withdraw(&mut self, vault: VaultId, items: Vec<ItemId>) {
        self.change_evidence(vault, |evidence| {
            evidence.obstacles.retain(|item, _| !items.contains(item));
            evidence.withdrawn.extend(items);
        });
    }

    /// Ends the backoff of a plan's failed starts.
    pub(super) fn retry_starts_now(&mut self, vault: VaultId) {
        let not_before = self.clock.now;
        let waits = |id: &JobId| {
            self.jobs.get(id).is_some_and(|job| {
                job.spec.vault == vault
                    && matches!(job.state, JobState::Queued { .. })
                    && job.spec.work.site().is_some_and(|work| work.task == SiteTask::Start)
            })
        };
        for id in Vec::from_iter(self.open_jobs().filter(waits)) {
            self.change_job(id, |job| job.state = JobState::Queued { not_before });
        }
    }
}
