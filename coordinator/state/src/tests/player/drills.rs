//! Plausible commands for drills.

use super::*;
use crate::testing::{drill_report, drill_schedule};
use crate::work::DrillJob;
use tresor_proto::drill::DrillResult;

impl Player {
    pub(super) fn drill_command(&mut self) -> (Actor, Command) {
        let (item, state) = (self.item(), &self.bench.state);
        let running = state
            .open_drills()
            .find_map(|(id, job, _)| Some((id, job.running()?.epoch)));
        let command = match (running, state.newest_point(item), self.dice.below(4)) {
            (Some((job, epoch)), _, 1..) => {
                let report = drill_report(self.dice.pick(&[DrillResult::Passed, DrillResult::Failed]).unwrap());
                return (Actor::Cluster, Command::RecordDrill { job, epoch, report });
            }
            (_, Some(point), 1..) => Command::Enqueue(JobSpec {
                work: Work::Drill(DrillJob::new(item, point, "w1")),
                ..backup_of(ITEM)
            }),
            (.., 0) => Command::SetItemDrills {
                item,
                checks: drill_schedule(DAY).checks,
                is_exempt: self.dice.one_in(2),
            },
            _ => Command::SetPolicy {
                policy: self.policy(),
                version: Some(0),
                spec: policy_spec("nightly"),
                together: None,
                drills: Some(drill_schedule(DAY)),
            },
        };
        (PERSON, command)
    }
}
