//! Recovery plans as text.

use tresor_proto::v1::{FailoverPreview, RecoveryPlan, RecoveryRun, RecoveryRunMachine};
use tresor_vocabulary::human::{self, Table, plain};
use tresor_vocabulary::values::DeviceFate;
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
    if let Some(run) = plan.run.as_ref().filter(|run| run.is_active()) {
        text = format!("a {} is {}; {text}", run.kind, run.state);
    }
    for (word, lines) in [("problem", &plan.problems), ("warning", &plan.warnings)] {
        text.extend(lines.iter().map(|line| format!("\n  {word}: {}", plain(line))));
    }
    if plan.conditions.is_empty() {
        return text;
    }
    let mut table = Table::new(&["condition", "site", "state", "evidence", "meaning"]);
    for condition in &plan.conditions {
        let evidence = match condition.evidence_at.as_str() {
            "" => String::from("none"),
            at => human::ago(at, jiff::Timestamp::now()),
        };
        table.row([
            condition.kind.clone(),
            condition.site.clone(),
            condition.state.clone(),
            evidence,
            condition.why.clone(),
        ]);
    }
    format!("{text}\n\n{}", table.render())
}

/// The VMs of a failover or of its preview, and below them what each one lacks.
fn moved(machines: &[RecoveryRunMachine]) -> String {
    let mut table = Table::new(&["vm", "host", "power", "point", "point's time", "lost writes"]);
    for vm in machines {
        let (point, at) = match vm.point.as_str() {
            "" => (String::from("new"), String::from("after the shutdown")),
            id => (id.chars().take(12).collect(), time(&vm.point_time)),
        };
        let lost = match vm.lost_ms {
            0 => String::from("none"),
            ms => format!("up to {}", span(ms.next_multiple_of(1000))),
        };
        let power = String::from(if vm.stays_off { "stays off" } else { "on" });
        table.row([vm.name.clone(), vm.host.clone(), power, point, at, lost]);
    }
    let mut text = table.render();
    for vm in machines {
        // The sentences about what it lacks have the dropped devices.
        let mapped = vm
            .devices
            .iter()
            .filter(|device| device.fate() == Some(DeviceFate::Mapped));
        let mapped = Vec::from_iter(mapped.filter_map(crate::output::device_change));
        let remarks = mapped.iter().chain(&vm.lacks).chain(&vm.notes);
        text.extend(remarks.map(|remark| format!("\n  {}: {}", plain(&vm.name), plain(remark))));
    }
    text
}

pub(super) fn preview(preview: &FailoverPreview) -> String {
    let mut lines = Vec::from_iter((!preview.machines.is_empty()).then(|| moved(&preview.machines)));
    if preview.machines.iter().any(|vm| vm.stays_off) {
        lines.push(String::from("--start-all also starts the VMs that were off or deleted"));
    }
    lines.extend(
        preview
            .problems
            .iter()
            .map(|problem| format!("problem: {}", plain(problem))),
    );
    if preview.problems.is_empty() {
        lines.push(String::from("no problem is known"));
    }
    lines.join("\n")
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
    for (number, step) in (1..).zip(&run.steps) {
        text += &format!("\n  {number:2}. {:9} {}", step.state, plain(&step.what));
        if !step.note.is_empty() {
            text += &format!("\n{:16}{}", "", plain(&step.note));
        } else if step.state() == Some(RunState::Running) && !run.waits_for.is_empty() {
            text += &format!("\n{:16}waiting for {}", "", plain(&run.waits_for));
        }
    }
    if run.kind() == Some(RunKind::Failover) && !run.machines.is_empty() {
        text += &format!("\n\n{}\n", moved(&run.machines));
        if plan.role() == Some(PlanRole::Primary) && !plan.left_behind.is_empty() {
            text += &format!("left behind: {}\n", plain(&plan.left_behind.join(", ")));
        }
    }
    if !run.next.is_empty() {
        text += "\nyou can go on with:";
        for next in &run.next {
            text += &format!(
                "\n  at site {}: {}\n      {}",
                plain(&next.site),
                plain(&next.command),
                plain(&next.effect)
            );
        }
        return text;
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
    pairs.extend(
        (1..)
            .zip(&plan.steps)
            .map(|(number, step)| ("step", format!("{number}. {step}"))),
    );
    pairs.extend(
        plan.machines
            .iter()
            .flat_map(|vm| &vm.old_disks)
            .map(|disks| ("old disks", disks.clone())),
    );
    let mut table = Table::new(&["vm", "host", "state", "point at the standby", "rpo", "replica"]);
    for vm in &plan.machines {
        table.row([
            vm.name.clone(),
            vm.host.clone(),
            vm.state.clone(),
            vm.point_time.parse().map(human::time).unwrap_or_default(),
            vm.rpo_ms.map(span).unwrap_or_default(),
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
