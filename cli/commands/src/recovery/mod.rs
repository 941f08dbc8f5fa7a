//! `tresor recovery …`.

mod failover;
mod output;
mod plans;

pub use failover::fail_over;

use serde_json::json;
use tresor_cli_base::app::App;
use tresor_cli_base::args::{DrillArgs, RecoverySetArgs, RecoveryVerb};
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::exit::Code;
use tresor_cli_base::screen::Answer;
use tresor_console::report::recovery::{DrillRow, DrillsRow};
use tresor_proto::drill::DrillResult;
use tresor_proto::v1::{DrillChecks, GetItemRequest, Job, SetItemDrillsRequest, StartDrillRequest};
use tresor_vocabulary::human;
use tresor_vocabulary::values::DrillState;

use super::job::{JobOutput, done, has_ended, queued, wait, wait_until};
use super::point::named_point;

pub async fn run(app: &App, verb: RecoveryVerb) -> Result<Answer, CliError> {
    let cluster = || app.need_cluster("recovery");
    match verb {
        RecoveryVerb::Drill(args) => Box::pin(drill(app, args)).await,
        RecoveryVerb::Set(args) => Box::pin(set(app, args)).await,
        RecoveryVerb::Apply { file, dry_run, yes } => {
            Box::pin(plans::apply(app, &cluster()?, &file, dry_run, yes.yes)).await
        }
        RecoveryVerb::List => Box::pin(plans::list(app)).await,
        RecoveryVerb::Show { plan, toml } => Box::pin(plans::show(app, &cluster()?, &plan.name, toml)).await,
        RecoveryVerb::Check(plan) => Box::pin(plans::check(app, &cluster()?, &plan.name)).await,
        RecoveryVerb::Remove { plan, yes } => Box::pin(plans::remove(app, &cluster()?, &plan.name, yes.yes)).await,
        RecoveryVerb::Release { run, yes } => Box::pin(plans::release(app, &cluster()?, &run, yes.yes)).await,
        RecoveryVerb::Failover(args) | RecoveryVerb::Failback(args) => {
            Box::pin(fail_over(app, &cluster()?, args)).await
        }
        RecoveryVerb::Continue { run, skip } => Box::pin(plans::resume(app, &cluster()?, &run, skip)).await,
        RecoveryVerb::Cancel(run) => Box::pin(plans::cancel(app, &cluster()?, &run)).await,
        RecoveryVerb::Commit(plan) => Box::pin(plans::commit(app, &cluster()?, &plan.name)).await,
        RecoveryVerb::Forget {
            plan, old_disks, yes, ..
        } => Box::pin(plans::forget(app, &cluster()?, &plan.name, old_disks, yes.yes)).await,
        RecoveryVerb::Adopt { item, images, yes } => {
            Box::pin(plans::adopt(app, &cluster()?, item, &images, yes.yes)).await
        }
    }
}

async fn drill(app: &App, args: DrillArgs) -> Result<Answer, CliError> {
    let cluster = app.need_cluster("recovery drill")?;
    let doing = || format!("could not drill {}", human::plain(&args.point));
    if args.detach.detach && app.is_node_brief() {
        return Err(CliError::usage_hint(
            "the drill would end with this command",
            "run `tresor node start`, or leave out --detach",
        ));
    }
    if cluster.get_recovery_plan(&args.point).await.is_ok() {
        return Box::pin(plans::drill(app, &cluster, &args)).await;
    }
    let request = StartDrillRequest {
        point: named_point(app, &cluster, &args.point).await?,
        host: args.worker.unwrap_or_default(),
        checks: Some(DrillChecks {
            checks: args.checks.checks,
            timeout: args.checks.timeout.unwrap_or_default(),
        }),
        keep: args.keep.clone().unwrap_or_default(),
        lab: args.lab.unwrap_or_default(),
        ..Default::default()
    };
    let job = cluster.start_drill(request).await.doing(doing)?;
    if args.detach.detach {
        return Ok(queued(app, &JobOutput::from(job)));
    }
    let kept = |job: &Job| {
        Some(job.drill.as_ref()?.report.as_ref()?.machine.clone())
            .filter(|name| args.keep.is_some() && !name.is_empty())
    };
    let job = Box::pin(wait_until(app, &cluster, job, |job| {
        has_ended(job) || kept(job).is_some()
    }))
    .await
    .doing(doing)?;
    let Some(drill) = job.drill.clone().map(DrillRow::from) else {
        let id = done(job).doing(doing)?.id;
        return Err(CliError::usage(format!(
            "a later drill has replaced the result of job {id}"
        )));
    };
    let text = format!(
        "{}: {}\n{}",
        human::plain(&job.item),
        human::plain(&drill.summary()),
        human::pairs(&drill.details(&job.zone))
    );
    let mut shown = json!(drill);
    (shown["item"], shown["machine"]) = (json!(job.item), json!(kept(&job)));
    if let (Some(machine), Some(keep), false) = (kept(&job), &args.keep, has_ended(&job)) {
        app.screen.note(&human::plain(&format!(
            "VM {machine} stays on {} for {keep}; `virsh console {machine}` opens it, and `tresor job cancel {}` ends it",
            job.worker, job.id
        )));
        if app.is_node_brief() {
            app.screen.note(&format!(
                "{}; the VM ends with this command",
                human::plain(&drill.summary())
            ));
            Box::pin(wait(app, &cluster, job)).await?;
        }
    }
    let code = if drill.has_damage() { Code::Damage } else { Code::Failed };
    Ok(app
        .screen
        .answer(&shown, || text)
        .with_code_if(DrillResult::of(&drill.result) != DrillResult::Passed, code))
}

async fn set(app: &App, args: RecoverySetArgs) -> Result<Answer, CliError> {
    let cluster = app.need_cluster("recovery set")?;
    let doing = || format!("could not change the drills of {}", human::plain(&args.item));
    let (name, vault) = (args.item.clone(), app.cluster_vault(None));
    let item = cluster.get_item(GetItemRequest { name, vault }).await.doing(doing)?;
    let before = item.drills.filter(|_| !args.reset).unwrap_or_default();
    let was_exempt = before.state() == Some(DrillState::Exempt);
    let known = before.checks.unwrap_or_default();
    let request = SetItemDrillsRequest {
        name: item.id,
        checks: Some(DrillChecks {
            checks: Some(args.checks.checks)
                .filter(|checks| !checks.is_empty())
                .unwrap_or(known.checks),
            timeout: args.checks.timeout.unwrap_or(known.timeout),
        }),
        exempt: args.exempt || was_exempt,
        ..Default::default()
    };
    let item = cluster.set_item_drills(request).await.doing(doing)?;
    let drills = DrillsRow::from(item.drills.unwrap_or_default());
    let shown = json!({"item": args.item, "drills": drills});
    Ok(app.screen.answer(&shown, || {
        format!(
            "changed the drills of {}\n{}",
            human::plain(&args.item),
            human::pairs(&drills.details(&item.zone))
        )
    }))
}
