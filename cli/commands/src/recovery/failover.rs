//! `tresor recovery failover` and `failback`: the preview, the question, and the runs at one site or both.

use tresor_cli_base::app::App;
use tresor_cli_base::args::FailoverArgs;
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::confirm::confirm;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::exit::Code;
use tresor_proto::v1::{self, RecoveryPlan, RecoveryRun};
use tresor_vocabulary::human::{self, plain};
use tresor_vocabulary::values::{PlanConditionKind, PlanRole, RunKind, RunState};

use super::output;
use super::plans::{Reply, checked, follow, until};

/// One site's cluster, and its view of the plan.
struct Site<'a> {
    cluster: &'a Cluster,
    plan: RecoveryPlan,
}

impl Site<'_> {
    fn is(&self, role: PlanRole) -> bool {
        self.plan.role() == Some(role)
    }

    fn active_run(&self, kind: RunKind) -> Option<&RecoveryRun> {
        self.plan
            .run
            .as_ref()
            .filter(|run| run.is_active() && run.kind() == Some(kind))
    }

    /// Whether the site has begun or finished a release.
    fn releases(&self) -> bool {
        self.is(PlanRole::Released) || self.active_run(RunKind::Release).is_some()
    }

    /// Continues the site's halted run.
    async fn repeat_step(&self) -> Result<RecoveryPlan, CliError> {
        let request = v1::ContinueRecoveryRunRequest {
            name: self.plan.vault_id.clone(),
            ..Default::default()
        };
        Ok(self.cluster.continue_recovery_run(request).await?)
    }

    async fn check(&mut self, app: &App) -> Result<(), CliError> {
        self.plan = checked(app, self.cluster, &self.plan.vault_id).await?;
        Ok(())
    }
}

pub async fn fail_over(app: &App, cluster: &Cluster, args: FailoverArgs) -> Reply {
    let plan = cluster.get_recovery_plan(&args.run.plan.name).await?;
    let from = args.from.as_ref().map(|target| {
        app.cluster_at(&target.parse().map_err(CliError::usage)?)?
            .ok_or_else(|| CliError::usage("--from needs the name of the other site's cluster"))
    });
    let (from, mut here, mut there) = (from.transpose()?, Site { cluster, plan }, None);
    if app.is_node_brief() {
        // The worker has just started, and has yet to say that it has libvirt.
        let mut tries = 0..40;
        let has_host =
            |plan: &RecoveryPlan| plan.machines.iter().any(|vm| !vm.host.is_empty()) || tries.next().is_none();
        until(app, cluster, here.plan.clone(), has_host).await?;
    }
    // An unplanned failover waits for no check, and shows the findings of the last one.
    if !args.now || args.dry_run {
        here.check(app).await?;
    }
    if let Some(cluster) = &from {
        let plan = cluster.get_recovery_plan(&here.plan.vault_id).await;
        let plan = plan.doing(|| format!("could not read the plan at site {}", plain(&here.plan.other_site)))?;
        let there = there.insert(Site { cluster, plan });
        let is_awaited = there.active_run(RunKind::Failover).is_some_and(|run| run.planned);
        if there.is(PlanRole::Standby) && (here.releases() || is_awaited && here.is(PlanRole::Primary)) {
            return Box::pin(cancel_release(app, &args, &here, there)).await;
        }
        check_roles(&here, there)?;
        if !there.releases() {
            there.check(app).await?;
        }
    }

    let request = v1::StartFailoverRequest {
        name: here.plan.vault_id.clone(),
        now: args.now,
        fenced: args.now && here.plan.fence_hook.is_empty(),
        at: args.at.clone().unwrap_or_default(),
        consistency: args.consistency.clone().unwrap_or_default(),
        old_disks: args.old_disks,
        start_all: args.start_all,
        common_instant: args.common_instant,
        ..Default::default()
    };
    let preview = preview(&args, &request, &here, there.as_ref()).await?;
    if args.dry_run {
        let answer = app.screen.answer(&preview, || {
            output::preview(&preview) + "\nthis was a dry run, and no VM was touched"
        });
        return Ok(answer.with_code_if(!preview.problems.is_empty(), Code::Failed));
    }
    app.screen.note(&output::preview(&preview));
    if let Some(problem) = preview
        .problems
        .first()
        .filter(|_| there.as_ref().is_some_and(|there| !there.releases()))
    {
        return Err(CliError::usage_hint(
            format!("the preflight has failed, and no VM was stopped: {}", plain(problem)),
            "mend that; or run `tresor recovery release` at the other site, which shows all ways on",
        ));
    }
    confirm(&app.screen, args.yes.yes, &question(&here.plan, &args))?;
    if let Some(there) = there {
        let released = Box::pin(release(app, there)).await;
        let released =
            released.doing(|| format!("could not release the plan at site {}", plain(&here.plan.other_site)))?;
        if released.code == Code::Failed {
            return Ok(released);
        }
    }
    let plan = cluster.start_failover(request).await?;
    follow(app, cluster, plan, |plan| &plan.run, args.run.detach).await
}

fn check_roles(here: &Site<'_>, there: &Site<'_>) -> Result<(), CliError> {
    if here.is(PlanRole::Released) && there.plan.term > here.plan.term {
        return Err(CliError::usage_hint(
            format!(
                "site {} has taken the VMs, but its store does not show that to this site",
                plain(&there.plan.site)
            ),
            "restore the link to that store, and continue a run that has halted before its term is recorded",
        ));
    }
    if !here.is(PlanRole::Standby) || there.is(PlanRole::Standby) {
        return Err(CliError::usage(
            "a planned failover needs the standby in --cluster, and the primary in --from",
        ));
    }
    Ok(())
}

/// The preview of this site. A planned move adds the findings of the primary.
async fn preview(
    args: &FailoverArgs,
    request: &v1::StartFailoverRequest,
    here: &Site<'_>,
    there: Option<&Site<'_>>,
) -> Result<v1::FailoverPreview, CliError> {
    // A released cluster has neither conditions nor previews, and would ignore the new options.
    if here.plan.conditions.is_empty() {
        if args.dry_run || args.start_all || args.common_instant {
            return Err(CliError::usage_hint(
                "the cluster does not know this option",
                "upgrade its coordinators",
            ));
        }
        return Ok(v1::FailoverPreview {
            problems: here.plan.problems.clone(),
            ..Default::default()
        });
    }
    let failover = Some(request.clone());
    let mut preview = here
        .cluster
        .preview_failover(v1::PreviewFailoverRequest { failover })
        .await?;
    // A move that goes back first withdraws its starts, and its store may still be rejoining. So only its run can judge that site.
    let goes_back = |site: &Site<'_>| site.plan.run.as_ref().is_some_and(RecoveryRun::is_unfinished_move);
    if !args.now && !there.is_some_and(|there| there.releases() || goes_back(there)) {
        let conditions = there.unwrap_or(here).plan.conditions.iter();
        let of_primary = conditions.filter(|condition| condition.kind() == Some(PlanConditionKind::LastPoints));
        preview
            .problems
            .extend(of_primary.flat_map(|condition| condition.problems.clone()));
    }
    Ok(preview)
}

fn question(plan: &RecoveryPlan, args: &FailoverArgs) -> String {
    let (count, here, other) = (
        human::many(plan.machines.len(), "VM"),
        plain(&plan.site),
        plain(&plan.other_site),
    );
    if !args.now {
        format!("move {count} from site {other} to site {here}?")
    } else if plan.role() != Some(PlanRole::Standby) && !args.old_disks {
        format!("stop the VMs that run here, and start {count} from these points?")
    } else if plan.fence_hook.is_empty() {
        format!("start {count} at site {here}? You confirm that site {other} runs none of them")
    } else {
        format!(
            "fence site {other} with hook {}, and start {count} at site {here}?",
            plan.fence_hook
        )
    }
}

/// Has the other site release the plan, or continues the release that it has begun.
async fn release(app: &App, there: Site<'_>) -> Reply {
    let is_halted = there.active_run(RunKind::Release).and_then(RecoveryRun::state) == Some(RunState::Halted);
    let plan = match there.releases() {
        true if is_halted => there.repeat_step().await?,
        true => there.plan,
        false => there.cluster.release_recovery_plan(&there.plan.vault_id).await?,
    };
    follow(app, there.cluster, plan, |plan| &plan.run, false).await
}

/// Takes a planned move back before the standby's claim. If that claim comes meanwhile, the store lets only one site win.
async fn cancel_release(app: &App, args: &FailoverArgs, here: &Site<'_>, there: &Site<'_>) -> Reply {
    let (site, other) = (plain(&here.plan.site), plain(&there.plan.site));
    let what = format!("cancel the move to site {other}, and run the VMs at site {site} again");
    if args.dry_run {
        return Ok(app
            .screen
            .answer(&v1::FailoverPreview::default(), || format!("this would {what}")));
    }
    confirm(&app.screen, args.yes.yes, &format!("{what}?"))?;
    if there.active_run(RunKind::Failover).is_some() {
        let cancelled = there.cluster.cancel_recovery_run(&there.plan.vault_id).await;
        cancelled.doing(|| format!("could not cancel the failover at site {other}"))?;
    }
    if !here.releases() {
        let text = || format!("the move is cancelled, and site {site} is still the primary");
        return Ok(app.screen.answer(&here.plan, text));
    }
    let name = here.plan.vault_id.clone();
    let plan = match here.active_run(RunKind::Restart).map(RecoveryRun::state) {
        None => here.cluster.cancel_recovery_run(&name).await?,
        Some(Some(RunState::Halted)) => here.repeat_step().await?,
        Some(_) => here.plan.clone(),
    };
    follow(app, here.cluster, plan, |plan| &plan.run, args.run.detach).await
}
