//! The verbs of recovery plans and their runs.

use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::json;
use tresor_cli_base::app::App;
use tresor_cli_base::args::{DrillArgs, RunArgs};
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::confirm::confirm;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::exit::Code;
use tresor_cli_base::screen::Answer;
use tresor_proto::v1::{self, RecoveryPlan, RecoveryRun};
use tresor_vocabulary::human;
use tresor_vocabulary::key_manager::is_standby_slot;
use tresor_vocabulary::values::{PlanRole, PlanState, RunKind, RunState};

use super::output;
use crate::job::{JobOutput, wait_done};

pub(super) type Reply = Result<Answer, CliError>;

/// Gives the standby of a new plan a key slot under the vault's key manager. Without a key manager, `vault export-key` makes the slot.
async fn add_managed_slot(app: &App, cluster: &Cluster, plan: &str) -> Result<(), CliError> {
    let vault = cluster
        .get_vault(&cluster.get_recovery_plan(plan).await?.vault_id)
        .await?;
    let keys = vault.keys.unwrap_or_default();
    let is_managed = !keys.access.is_empty() && keys.access.iter().all(|access| !access.key_manager.is_empty());
    let has_slot = keys
        .listing
        .iter()
        .flat_map(|listing| &listing.slots)
        .any(|slot| is_standby_slot(&slot.slot));
    if is_managed && !has_slot {
        let key = cluster
            .export_vault_key(v1::ExportVaultKeyRequest {
                vault: vault.id,
                own_slot: true,
                ..Default::default()
            })
            .await?;
        if let Some(job) = key.job {
            Box::pin(crate::job::wait_done(app, cluster, job)).await?;
            app.screen.note(&format!(
                "the standby site has key slot {}, under the vault's key manager",
                key.slot
            ));
        }
    }
    Ok(())
}

pub(super) async fn apply(app: &App, cluster: &Cluster, file: &Path, dry_run: bool, yes: bool) -> Reply {
    let doing = || format!("could not apply {}", file.display());
    let toml = String::from_utf8(crate::apply::read_bytes(file)?)
        .map_err(|_| CliError::usage("the file is not UTF-8"))
        .doing(doing)?;
    let request = |dry_run| v1::ApplyRecoveryPlanRequest {
        toml: toml.clone(),
        dry_run,
        ..Default::default()
    };
    let preview = cluster.apply_recovery_plan(request(true)).await.doing(doing)?;
    let changes = Vec::from_iter(preview.changes.iter().map(|line| human::plain(line))).join("\n");
    if changes.is_empty() {
        return Ok(app
            .screen
            .answer(&preview, || format!("plan {} is unchanged", preview.name)));
    }
    if dry_run {
        return Ok(app.screen.answer(&preview, || changes));
    }
    app.screen.note(&changes);
    confirm(&app.screen, yes, &format!("apply plan {}?", preview.name))?;
    let applied = cluster.apply_recovery_plan(request(false)).await.doing(doing)?;
    if applied.version == 1
        && !cluster.is_of_home()
        && let Err(error) = Box::pin(add_managed_slot(app, cluster, &applied.name)).await
    {
        app.screen.say(&format!(
            "warning: could not give the standby site a key slot of its own: {}",
            error.chain()
        ));
    }
    if app.is_node_brief() {
        app.screen
            .say("warning: a home replicates only while `tresor node start` runs");
    }
    Ok(app.screen.answer(&applied, || {
        format!("applied version {} of plan {}", applied.version, applied.name)
    }))
}

pub(super) async fn list(app: &App) -> Reply {
    let plans = match app.cluster_to_list("recovery list")? {
        Some(cluster) => cluster.list_recovery_plans(Default::default()).await?.plans,
        None => Vec::new(),
    };
    Ok(app.screen.rows("plans", plans.into_iter(), output::table))
}

pub(super) async fn show(app: &App, cluster: &Cluster, name: &str, toml: Option<Option<u64>>) -> Reply {
    let plan = cluster.get_recovery_plan(name).await?;
    let Some(version) = toml.map(|version| version.unwrap_or(plan.version)) else {
        return Ok(app.screen.answer(&plan, || output::plan(&plan)));
    };
    let text = plan
        .files
        .get(&version)
        .ok_or_else(|| CliError::usage(format!("this site has no version {version} of the plan")))?;
    Ok(app.screen.answer(&json!({ "version": version, "toml": text }), || {
        text.trim_end().to_owned()
    }))
}

/// Reads the plan until `is_done`.
pub(super) async fn until(
    app: &App,
    cluster: &Cluster,
    mut plan: RecoveryPlan,
    mut is_done: impl FnMut(&RecoveryPlan) -> bool,
) -> Result<RecoveryPlan, CliError> {
    let (_signals, interrupted) = app.signals()?;
    while !is_done(&plan) {
        if tokio::time::timeout(
            Duration::from_millis(250 + plan.machines.len() as u64),
            interrupted.cancelled(),
        )
        .await
        .is_ok()
        {
            app.screen.say(&format!(
                "nothing is cancelled; `tresor recovery show {}` shows the progress",
                plan.name
            ));
            return Err(CliError::Interrupted);
        }
        plan = cluster.get_recovery_plan(&plan.vault_id).await?;
    }
    Ok(plan)
}

/// Has a site check its stores and hosts, and waits for the result.
pub(super) async fn checked(app: &App, cluster: &Cluster, name: &str) -> Result<RecoveryPlan, CliError> {
    let plan = cluster.check_recovery_plan(name).await?;
    until(app, cluster, plan, |plan| !plan.checking).await
}

pub(super) async fn check(app: &App, cluster: &Cluster, name: &str) -> Reply {
    /// The standby reads its store at least once a minute.
    const REPORT_TIMEOUT: Duration = Duration::from_secs(120);
    let (plan, begun) = (checked(app, cluster, name).await?, Instant::now());
    if plan.awaits_report {
        app.screen.note(&format!(
            "waiting for the report of site {}",
            human::plain(&plan.other_site)
        ));
    }
    let plan = until(app, cluster, plan, |plan| {
        !plan.awaits_report || begun.elapsed() > REPORT_TIMEOUT
    })
    .await?;
    if plan.awaits_report {
        app.screen
            .note("no new report has arrived, so this result uses the last one");
    }
    Ok(app
        .screen
        .answer(&plan, || output::readiness(&plan))
        .with_code_if(plan.state() != Some(PlanState::Ready), Code::Failed))
}

pub(super) async fn remove(app: &App, cluster: &Cluster, name: &str, yes: bool) -> Reply {
    let name = &cluster.get_recovery_plan(name).await?.name;
    confirm(
        &app.screen,
        yes,
        &format!("end the replication of plan {name}, so that no site can fail over?"),
    )?;
    cluster.remove_recovery_plan(name).await?;
    Ok(app.screen.answer(&json!({ "removed": name }), || {
        format!("removed plan {name}; only its VMs with a policy get further backups")
    }))
}

/// Tells each step as it begins, until the run has ended or halted.
pub(super) async fn follow(
    app: &App,
    cluster: &Cluster,
    plan: RecoveryPlan,
    which: fn(&RecoveryPlan) -> &Option<RecoveryRun>,
    detach: bool,
) -> Reply {
    // The node of a home may end with this command.
    let is_brief = cluster.is_of_home() && app.is_node_brief();
    let mut told = which(&plan)
        .iter()
        .flat_map(|run| &run.steps)
        .position(|step| step.state() == Some(RunState::Running))
        .unwrap_or(usize::MAX);
    let mut told_at = Instant::now();
    let mut plan = until(app, cluster, plan, |plan| {
        which(plan).as_ref().is_none_or(|run| {
            for step in run
                .steps
                .iter()
                .take_while(|step| step.state() != Some(RunState::Waiting))
                .skip(told)
            {
                (told, told_at) = (told + 1, Instant::now());
                app.screen.note(&format!(
                    "site {}, step {told} of {}: {}",
                    human::plain(&plan.site),
                    run.steps.len(),
                    human::plain(&step.what)
                ));
            }
            if !run.waits_for.is_empty() && told_at.elapsed() > Duration::from_secs(30) {
                told_at = Instant::now();
                app.screen
                    .note(&format!("  waiting for {}", human::plain(&run.waits_for)));
            }
            run.state() != Some(RunState::Running) || detach && !is_brief
        })
    })
    .await?;
    let run = which(&plan).clone().unwrap_or_default();
    if is_brief && run.state() == Some(RunState::Done) && run.kind() == Some(RunKind::Failover) {
        app.screen.note("the VMs run, and this command waits until their disks are complete; `tresor node start` then keeps them protected");
        plan = until(app, cluster, plan, |plan| plan.streaming == 0).await?;
    }
    if run.kind() == Some(RunKind::Failover)
        && let Ok(vault) = cluster.get_vault(&plan.vault_id).await
    {
        for warning in &vault.protection_warnings {
            app.screen.say(&format!("warning: {}", human::plain(warning)));
        }
    }
    let has_failed = !matches!(
        run.state(),
        Some(RunState::Running | RunState::Done | RunState::Committed)
    ) || run.steps.iter().any(|step| step.state() == Some(RunState::Failed));
    Ok(app
        .screen
        .answer(&plan, || output::run(&plan, &run))
        .with_code_if(has_failed, Code::Failed))
}

pub(super) async fn drill(app: &App, cluster: &Cluster, args: &DrillArgs) -> Reply {
    if !args.checks.checks.is_empty() || args.checks.timeout.is_some() || args.lab.is_some() || args.worker.is_some() {
        return Err(CliError::usage("a plan has its own checks, timeouts, hosts and lab"));
    }
    if args.keep.is_some() && app.is_node_brief() {
        return Err(CliError::usage_hint(
            "the VMs would end with this command",
            "run `tresor node start`, or leave out --keep",
        ));
    }
    let request = v1::DrillRecoveryPlanRequest {
        name: args.point.clone(),
        keep: args.keep.clone().unwrap_or_default(),
        ..Default::default()
    };
    follow(
        app,
        cluster,
        cluster.drill_recovery_plan(request).await?,
        |plan| &plan.drill,
        args.detach.detach,
    )
    .await
}

pub(super) async fn release(app: &App, cluster: &Cluster, args: &RunArgs, yes: bool) -> Reply {
    let plan = cluster.get_recovery_plan(&args.plan.name).await?;
    confirm(
        &app.screen,
        yes,
        &format!(
            "shut down {} at site {}?",
            human::many(plan.machines.len(), "VM"),
            human::plain(&plan.site)
        ),
    )?;
    follow(
        app,
        cluster,
        cluster.release_recovery_plan(&plan.vault_id).await?,
        |plan| &plan.run,
        args.detach,
    )
    .await
}

pub(super) async fn resume(app: &App, cluster: &Cluster, args: &RunArgs, skip: bool) -> Reply {
    let before = cluster.get_recovery_plan(&args.plan.name).await?;
    let state = before.run.as_ref().and_then(|run| run.state());
    if state == Some(RunState::Running) && !skip {
        return follow(app, cluster, before, |plan| &plan.run, args.detach).await;
    }
    let plan = cluster
        .continue_recovery_run(v1::ContinueRecoveryRunRequest {
            name: before.vault_id,
            skip,
            ..Default::default()
        })
        .await?;
    if before.waits_for_boot && state != Some(RunState::Halted) {
        return check(app, cluster, &plan.vault_id).await;
    }
    follow(app, cluster, plan, |plan| &plan.run, args.detach).await
}

pub(super) async fn cancel(app: &App, cluster: &Cluster, args: &RunArgs) -> Reply {
    let plan = cluster.cancel_recovery_run(&args.plan.name).await?;
    if plan
        .run
        .as_ref()
        .is_some_and(|run| run.state() == Some(RunState::Running))
    {
        return follow(app, cluster, plan, |plan| &plan.run, args.detach).await;
    }
    if plan.role() == Some(PlanRole::Primary)
        && plan
            .run
            .as_ref()
            .is_some_and(|run| run.kind() == Some(RunKind::Failover) && run.state() == Some(RunState::Cancelled))
    {
        app.screen.note(&format!(
            "`tresor recovery continue {}` resumes the failover",
            plan.name
        ));
    }
    Ok(app.screen.answer(&plan, || {
        format!(
            "cancelled; this site is the {} of plan {}, and runs {} of its VMs",
            plan.role, plan.name, plan.running
        )
    }))
}

pub(super) async fn commit(app: &App, cluster: &Cluster, name: &str) -> Reply {
    let plan = cluster.commit_failover(name).await?;
    Ok(app.screen.answer(&plan, || {
        format!("committed the failover of plan {}; branch points stay held", plan.name)
    }))
}

/// Forgets the old disks of a VM, or else the standby.
pub(super) async fn forget(app: &App, cluster: &Cluster, name: &str, old_disks: Option<String>, yes: bool) -> Reply {
    let plan = cluster.get_recovery_plan(name).await?;
    let (what, effect) = match &old_disks {
        Some(item) => (
            format!("the old disks of {}", human::plain(item)),
            "No point will get their last writes",
        ),
        None => (
            format!("the standby at site {}", human::plain(&plan.other_site)),
            "The plan is then ready without its reports",
        ),
    };
    confirm(&app.screen, yes, &format!("forget {what}? {effect}"))?;
    let request = v1::ForgetRecoveryPartRequest {
        name: plan.vault_id,
        standby: old_disks.is_none(),
        old_disks: old_disks.unwrap_or_default(),
        ..Default::default()
    };
    let plan = cluster
        .forget_recovery_part(request)
        .await
        .doing(|| format!("could not forget {what}"))?;
    Ok(app.screen.answer(&plan, || format!("forgot {what}")))
}

pub(super) async fn adopt(app: &App, cluster: &Cluster, item: String, images: &[String], yes: bool) -> Reply {
    let host = images
        .first()
        .and_then(|image| image.split_once(':'))
        .map_or("", |(host, _)| host);
    let paths = images
        .iter()
        .map(|image| Some(image.strip_prefix(host)?.strip_prefix(':')?.to_owned()))
        .collect::<Option<Vec<_>>>();
    let paths = paths.ok_or_else(|| CliError::usage("name each image as HOST:PATH, all on one host"))?;
    let (images, name) = (human::plain(&images.join(", ")), human::plain(&item));
    confirm(
        &app.screen,
        yes,
        &format!("overwrite {images} with the disks of {name}?"),
    )?;
    let job = cluster
        .adopt_replica(v1::AdoptReplicaRequest {
            item,
            host: host.to_owned(),
            paths,
            ..Default::default()
        })
        .await?;
    let job = Box::pin(wait_done(app, cluster, job))
        .await
        .doing(|| format!("could not adopt {images}"))?;
    Ok(app.screen.answer(&JobOutput::from(job), || {
        format!("the replica of {name} is now {images}")
    }))
}
