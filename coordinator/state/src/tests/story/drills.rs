//! The story goes on with drills, which came in log version 13.

use super::*;
use crate::testing::{drill_report, drill_schedule};
use crate::work::DrillJob;
use tresor_proto::drill::DrillResult;

pub(in super::super) fn drills() -> (Vec<Entry>, Bench) {
    let (_, mut bench) = conditions();
    bench.log = Some(Vec::new());
    let schedule = drill_schedule(7 * DAY);
    let (item, worker) = (item_id(90), bench.worker("lab", 1));
    bench.by(
        PERSON,
        Command::SetItemDrills {
            item,
            checks: schedule.checks.clone(),
            is_exempt: false,
        },
    );
    bench.by(
        PERSON,
        Command::SetPolicy {
            policy: PolicyId([13; 16]),
            version: None,
            spec: policy_spec("drilled"),
            together: None,
            drills: Some(schedule),
        },
    );
    let job = bench.queue(JobSpec {
        work: Work::Drill(DrillJob::new(item, point_id(93), "lab")),
        ..backup_of(ITEM)
    });
    let epoch = bench.lease(job, worker).epoch;
    bench.by(
        Actor::Worker(worker),
        Command::RecordDrill {
            job,
            epoch,
            report: drill_report(DrillResult::Passed),
        },
    );
    (bench.log.take().unwrap(), bench)
}
