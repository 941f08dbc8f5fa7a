//! Metrics of recovery plans. Both sites export them, and `vault_id` is the same at both.

use tresor_proto::v1::{RecoveryPlan, RecoveryRun};
use tresor_vocabulary::values::{PlanRole, PlanState, RunState};

use super::page::{Page, fact, float};

fn seconds(ms: u64) -> f64 {
    float(ms) / 1000.0
}

fn is(run: Option<&RecoveryRun>, state: &str) -> Option<f64> {
    Some(fact(run.is_some_and(|run| run.state == state)))
}

pub fn show_plans(page: &Page, plans: &[RecoveryPlan]) {
    let each = |name: &str, help: &str, number: fn(&RecoveryPlan) -> Option<f64>| {
        let numbers = plans
            .iter()
            .filter_map(|plan| Some(([&*plan.name, &*plan.site, &*plan.vault_id], number(plan)?)));
        page.gauges(name, help, ["plan", "site", "vault_id"], numbers);
    };
    each(
        "tresor_coordinator_plan_ready",
        "1 if nothing is known that would hinder a failover.",
        |plan| Some(fact(plan.state() == Some(PlanState::Ready))),
    );
    each(
        "tresor_coordinator_plan_primary",
        "1 if this site holds the vault of the plan.",
        |plan| Some(fact(plan.role() != Some(PlanRole::Standby))),
    );
    each(
        "tresor_coordinator_plan_term",
        "The term, which rises with each failover.",
        |plan| Some(float(plan.term)),
    );
    each(
        "tresor_coordinator_plan_rpo_seconds",
        "Age of the oldest point that a failover would use. Infinite if the standby site has none.",
        |plan| Some(plan.rpo_ms.map_or(f64::INFINITY, seconds)),
    );
    each(
        "tresor_coordinator_plan_rpo_goal_seconds",
        "The RPO that the plan asks for.",
        |plan| Some(seconds(plan.rpo_goal_ms)),
    );
    each(
        "tresor_coordinator_plan_running_machines",
        "VMs of the plan that run at this site.",
        |plan| Some(plan.running.into()),
    );
    each(
        "tresor_coordinator_plan_duplicate_machines",
        "VMs that run here although this site is fenced or the standby, or that run on two hosts.",
        |plan| Some(plan.duplicates.into()),
    );
    each(
        "tresor_coordinator_plan_halted",
        "1 if a run, or a VM after the boot of its host, waits for a person.",
        |plan| plan.waits_for_boot.then_some(1.0).or(is(plan.run.as_ref(), "halted")),
    );
    each(
        "tresor_coordinator_plan_drill_rto_seconds",
        "Duration of the last drill of the plan, or 0 unless it passed.",
        |plan| {
            Some(
                plan.drill
                    .as_ref()
                    .filter(|run| run.state() == Some(RunState::Done))
                    .map_or(0.0, |run| seconds(run.rto_ms)),
            )
        },
    );
    each(
        "tresor_coordinator_plan_drill_passed_timestamp_seconds",
        "When a drill of the plan last passed here, or 0.",
        |plan| {
            Some(
                plan.drill_passed_at
                    .parse()
                    .map_or(0.0, |at: jiff::Timestamp| float(at.as_second().unsigned_abs())),
            )
        },
    );
}
