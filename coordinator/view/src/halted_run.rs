//! The ways on from a halted run of a recovery plan. They follow the rules of `State::change_run`.

use tresor_coordinator_leader::sites::SiteView;
use tresor_coordinator_state::site::{Action, Progress, Run, RunKind, StepKind};
use tresor_proto::v1::RecoveryCommand;

pub(crate) fn next_commands(view: SiteView<'_>, run: &Run) -> Vec<RecoveryCommand> {
    let Some(action) = run.action().filter(|_| run.state == Progress::Halted) else {
        return Vec::new();
    };
    let (here, there) = (view.site.name.as_str(), view.site.other_site().unwrap_or_default());
    let for_plan = |command: &str, options: &str| format!("{command} {}{options}", run.plan.name);
    let mut commands = Vec::new();
    let mut add = |site: &str, command: String, effect: &str| {
        commands.push(RecoveryCommand {
            site: site.to_owned(),
            command,
            effect: effect.to_owned(),
        });
    };

    if matches!(action, Action::Plan(step) if matches!(run.plan.steps[step].kind, StepKind::Manual(_))) {
        add(
            here,
            for_plan("tresor recovery continue", ""),
            "confirms that the manual step is done",
        );
    } else {
        add(
            here,
            for_plan("tresor recovery continue", ""),
            "repeats the step, once you have mended its cause",
        );
        if run.is_skippable(action) {
            add(
                here,
                for_plan("tresor recovery continue", " --skip"),
                effect_of_skip(action),
            );
        }
    }
    if let Some(effect) = effect_of_cancel(run, action) {
        add(here, for_plan("tresor recovery cancel", ""), effect);
    }
    match (run.kind, action) {
        (RunKind::Failover, Action::Choose) if view.has_old_instant(&run.options) => {
            let effect = "starts the group from its last common instant, and all other VMs from their newest points";
            add(
                here,
                for_plan("tresor recovery failover", &options_for_common_instant(view, run)),
                effect,
            );
        }
        (RunKind::Failover, Action::AwaitRelease) => {
            add(
                there,
                for_plan("tresor recovery release", ""),
                "shuts the VMs down there; then continue here",
            );
            add(
                here,
                for_plan("tresor recovery failover", " --now"),
                "does not wait for the other site, and loses its last writes",
            );
        }
        (RunKind::Release, Action::Withdraw) => {
            let effect = "gives a host up for good, with its writes since the last points; then continue";
            add(here, String::from("tresor worker remove HOST"), effect);
        }
        _ => {}
    }
    let is_released = run.kind == RunKind::Failover && run.options.is_planned && run.has_passed(Action::AwaitRelease);
    if is_released || view.state.can_go_back(view.vault, run) {
        let effect = format!("takes the VMs back and loses no write; CLUSTER is the login of site {here}");
        add(there, for_plan("tresor recovery failback", " --from CLUSTER"), &effect);
    }
    if run.goes_back() {
        let effect = "does not wait for this site, whose VMs you must stop first, and loses their last writes";
        add(there, for_plan("tresor recovery failback", " --now"), effect);
    }
    commands
}

/// The options that repeat a halted failover with `--common-instant`.
fn options_for_common_instant(view: SiteView<'_>, run: &Run) -> String {
    let mut options = String::from(" --now --common-instant");
    options.extend(run.options.at.map(|at| format!(" --at {at}")));
    options.extend(
        run.options
            .consistency
            .map(|least| format!(" --consistency {}", least.word())),
    );
    if view
        .state
        .site_evidence(view.vault)
        .flags_of(run.options.nonce)
        .starts_all
    {
        options.push_str(" --start-all");
    }
    options
}

fn effect_of_skip(action: Action) -> &'static str {
    match action {
        Action::FenceHook | Action::Survey => "confirms that the other site runs none of the VMs",
        Action::Choose => {
            "starts the newest points, also of different instants, and leaves VMs without a point or host behind"
        }
        Action::CheckStandby => "shuts the VMs down although the other site may not start them",
        _ => "goes on without this step",
    }
}

fn effect_of_cancel(run: &Run, action: Action) -> Option<&'static str> {
    Some(match (run.kind, action) {
        (RunKind::Release, Action::Withdraw) => return None,
        (RunKind::Release, _) if run.machines.is_empty() => "ends the move; no VM was stopped",
        (RunKind::Release, _) => "ends the move, and starts the VMs here again",
        (RunKind::Failover, Action::Plan(_)) => {
            "pauses the failover, so that `tresor recovery apply` can change the mappings; `continue` resumes it"
        }
        (_, Action::AwaitRelease | Action::FenceHook | Action::Claim | Action::Plan(_)) => {
            "ends the run, and stops no VM"
        }
        _ => return None,
    })
}
