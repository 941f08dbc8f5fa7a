//! Describes what a run does to each VM. A preview and a result use the same words.

use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::rows::JobState;
use tresor_coordinator_state::site::{Action, FailoverFlags, Plan, Run, RunKind, RunMachine, RunOptions};
use tresor_proto::v1;
use tresor_vocabulary::human;
use tresor_vocabulary::ids::{ItemId, PointId};
use tresor_vocabulary::values::PlanConditionKind;

use super::{Gap, SiteView, exclusions};

#[doc(hidden)]
impl SiteView<'_> {
    /// What a failover with these options would do now.
    pub fn preview(self, plan: &Plan, options: &RunOptions, flags: FailoverFlags) -> v1::FailoverPreview {
        let (mut machines, mut gaps) = self.machines_and_gaps(RunKind::Failover, options, flags);
        if options.is_planned && self.released_points(options).is_none() {
            // The release makes new points, also for a VM that has none yet.
            gaps.retain(|gap| !matches!(gap, Gap::Points(_)));
            let planned = |(item, host): (ItemId, &str)| {
                let machine = RunMachine {
                    step: self.site.record.members[&item].step,
                    host: host.to_owned(),
                    stays_off: self.stays_off(item, options, flags),
                    ..RunMachine::default()
                };
                (item, machine)
            };
            machines = self.placement().into_iter().map(planned).collect();
        }
        let mut problems = Vec::from_iter(gaps.iter().map(Gap::to_string));
        let unaccepted = exclusions::unaccepted(self.state, plan, self.site.record.members.keys().copied());
        problems.extend(unaccepted.into_iter().map(|(_, problem)| problem));
        if self.is_standby() && !options.uses_old_disks {
            problems.extend(
                self.readiness(plan)
                    .condition(PlanConditionKind::Start)
                    .problems
                    .clone(),
            );
        }
        let machines = self.in_order(machines.iter());
        let machines = machines.map(|(item, vm)| self.describe_move(*item, vm, options, self.now));
        v1::FailoverPreview {
            machines: machines.collect(),
            problems,
        }
    }

    /// The VMs of a run.
    pub fn run_machines(self, run: &Run) -> Vec<v1::RecoveryRunMachine> {
        let describe = |(item, vm): (&ItemId, &RunMachine)| {
            let mut described = match run.kind {
                RunKind::Failover => self.describe_move(*item, vm, &run.options, run.started),
                RunKind::Release | RunKind::Restart | RunKind::Drill => self.describe(*item, vm),
            };
            // No step waits for the disks of a VM that stays off, so only this shows that they have failed.
            let step = run.steps.iter().find(|step| step.action == Action::Plan(vm.step));
            let start = step
                .and_then(|step| step.jobs.get(self.name(*item)))
                .filter(|_| vm.stays_off);
            match start.and_then(|id| Some((self.state.jobs().get(id)?.state, self.failure(*id)))) {
                None | Some((JobState::Done { .. }, _)) => {}
                Some((_, Some(why))) => described.notes.push(format!("its restore has failed: {why}")),
                Some((_, None)) => described.notes.push(String::from("its disks are not restored yet")),
            }
            described
        };
        self.in_order(run.machines.iter()).map(describe).collect()
    }

    fn in_order<'m>(
        self,
        machines: impl Iterator<Item = (&'m ItemId, &'m RunMachine)>,
    ) -> impl Iterator<Item = (&'m ItemId, &'m RunMachine)> {
        let mut machines = Vec::from_iter(machines);
        machines.sort_by_key(|(item, vm)| (vm.step, self.name(**item)));
        machines.into_iter()
    }

    fn describe(self, item: ItemId, vm: &RunMachine) -> v1::RecoveryRunMachine {
        v1::RecoveryRunMachine {
            name: self.name(item).to_owned(),
            host: vm.host.clone(),
            point: vm.point.map(|(id, _)| id.to_string()).unwrap_or_default(),
            point_time: vm.point.map(|(_, time)| time.to_string()).unwrap_or_default(),
            stays_off: vm.stays_off,
            ..Default::default()
        }
    }

    /// Describes a VM of a failover whose command came at `started`.
    fn describe_move(
        self,
        item: ItemId,
        vm: &RunMachine,
        options: &RunOptions,
        started: Time,
    ) -> v1::RecoveryRunMachine {
        let mut described = self.describe(item, vm);
        match self.evidence().starts.get(&item).filter(|found| found.host == vm.host) {
            _ if options.uses_old_disks => described.notes.push(String::from("it uses its old disks at this site")),
            Some(found) => described.lacks.clone_from(&found.lacks),
            None => described
                .notes
                .push(String::from("its host has not checked its devices")),
        }
        let plan = self.state.start_plan(item);
        if let Some(plan) = plan.filter(|plan| plan.host == vm.host && !options.uses_old_disks) {
            described.devices.clone_from(&plan.devices);
        }
        let is_released = |point: PointId| {
            self.released_points(options)
                .is_some_and(|all| all.get(&item) == Some(&point))
        };
        if let Some((point, time)) = vm
            .point
            .filter(|(point, _)| !options.is_planned && !is_released(*point))
        {
            described.lost_ms = started.since(time).max(0).unsigned_abs();
            described.notes.extend(self.passed_over(item, point, started));
        }
        described
    }

    /// Names the newest point of the same term, if that is later than the chosen one.
    fn passed_over(self, item: ItemId, chosen: PointId, started: Time) -> Option<String> {
        let (term, time) = self.state.rank(chosen)?;
        let points = self
            .state
            .points_of(item)
            .filter_map(|id| Some((id, self.state.points().get(&id)?)));
        let (_, newest) = points.take_while(|(_, row)| row.time > time).find(|(id, row)| {
            row.time <= started && row.hidden.is_none() && self.state.tag(*id).lineage.term == term
        })?;
        let damaged = if newest.harmed { ", which is damaged" } else { "" };
        let time = human::time(newest.time.timestamp());
        Some(format!("it does not use its newer point of {time}{damaged}"))
    }

    /// Whether the last common instant of a consistency group is so old that a person must choose.
    pub fn has_old_instant(self, options: &RunOptions) -> bool {
        let mixed = RunOptions {
            accepts_gaps: true,
            ..*options
        };
        self.points(options).0 != self.points(&mixed).0
    }
}
