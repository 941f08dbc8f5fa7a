//! Recovery plans as text.

use tresor_proto::v1::{RecoveryPlan, RecoveryRun};
use tresor_vocabulary::human::{self, Table, plain};
use tresor_vocabulary::values::{PlanRole, RunKind, RunState};

fn span(ms: u64) -> String {
    human::elapsed(ms / 1000 * 1000)
}

fn time(text: &str) -> String {
    text.parse().map_or(String::from("never"), human::time)
}

fn rpo(plan: &RecoveryPlan) -> String {
    format!(
        "{} (goal {})",
        plan.rpo_ms.map_or(String::from("no points"), span),
        span(plan.rpo_goal_ms)
    )
}

pub(super) fn table(plans: &[RecoveryPlan]) -> String {
    if plans.is_empty() {
        return String::from("no recovery plans; `tresor recovery apply FILE` makes one");
    }
    let mut table = Table::new(&["plan", "vault", "site", "role", "state", "rpo", "last run"]);
    for plan in plans {
        let run = plan.run.as_ref().map(|run| format!("{} {}", run.kind, run.state));
        table.row([
            plan.name.clone(),
            plan.vault.clone(),
            plan.site.clone(),
            plan.role.clone(),
            plan.state.clone(),
            rpo(plan),
            run.unwrap_or_default(),
        ]);
    }
    table.render()
}

pub(super) fn readiness(plan: &RecoveryPlan) -> String {
    let mut text = format!(
        "plan {} is {} at site {} ({})",
        plan.name,
        plan.state,
        plain(&plan.site),
        plan.role
    );
    for (word, lines) in [("problem", &plan.problems), ("warning", &plan.warnings)] {
        text.extend(lines.iter().map(|line| format!("\n  {word}: {}", plain(line))));
    }
    text
}

pub(super) fn run(plan: &RecoveryPlan, run: &RecoveryRun) -> String {
    let mut text = format!(
        "{} of version {} at site {}, started {}: {}",
        run.kind,
        run.version,
        plain(&plan.site),
        time(&run.started),
        run.state
    );
    if run.has_completed() && matches!(run.kind(), Some(RunKind::Failover | RunKind::Drill)) {
        text += &format!(", RPO {}, RTO {}", span(run.rpo_ms), span(run.rto_ms));
    }
    for step in &run.steps {
        text += &format!("\n  {:9} {}", step.state, plain(&step.what));
        if !step.note.is_empty() {
            text += &format!("\n            {}", plain(&step.note));
        }
    }
    let (command, effect) = match (run.kind(), run.state()) {
        (_, Some(RunState::Halted)) => ("tresor recovery continue", "at the site of the run continues it"),
        (Some(RunKind::Failover), Some(RunState::Done)) => ("tresor recovery commit", "accepts the failover"),
        (Some(RunKind::Release), Some(RunState::Done)) if plan.role() == Some(PlanRole::Released) => {
            ("tresor recovery failover", "at the other site starts the VMs")
        }
        _ => return text,
    };
    format!("{text}\n`{command} {}` {effect}", plan.name)
}

pub(super) fn plan(plan: &RecoveryPlan) -> String {
    let mut pairs = vec![
        ("vault", plan.vault.clone()),
        ("version", plan.version.to_string()),
        ("term", plan.term.to_string()),
        ("other site", plan.other_site.clone()),
        ("every", span(plan.every_ms)),
        ("RPO", rpo(plan)),
        ("checked", time(&plan.checked_at)),
        ("drill passed", time(&plan.drill_passed_at)),
    ];
    pairs.extend(plan.steps.iter().map(|step| ("step", step.clone())));
    pairs.extend(
        plan.machines
            .iter()
            .flat_map(|vm| &vm.old_disks)
            .map(|disks| ("old disks", disks.clone())),
    );
    let mut table = Table::new(&["vm", "host", "state", "point at the standby", "replica"]);
    for vm in &plan.machines {
        table.row([
            vm.name.clone(),
            vm.host.clone(),
            vm.state.clone(),
            vm.point_time.parse().map(human::time).unwrap_or_default(),
            vm.replica.clone(),
        ]);
    }
    let runs = plan.drill.iter().chain(&plan.run).map(|one| run(plan, one));
    Vec::from_iter(
        [readiness(plan), human::pairs(&pairs), table.render()]
            .into_iter()
            .chain(runs),
    )
    .join("\n\n")
}
