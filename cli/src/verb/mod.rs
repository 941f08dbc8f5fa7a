//! Runs each verb: opens what it needs, calls the other crates, and formats the output.

mod backup;
mod backup_copies;
mod bootstrap;
mod cluster;
mod config;
mod connection;
mod console;
mod coordinator;
pub(crate) mod host;
mod paths;
mod process;
mod status;
mod support;
mod vault;
mod worker;

use tresor_cli_base::app::App;
use tresor_cli_base::args::needs::{NodeRequirement, VaultScope};
use tresor_cli_base::args::{ConfigVerb, ItemVerb, NodeVerb, PointVerb, StoreVerb, VaultVerb, Verb, WorkerVerb};
use tresor_cli_base::cluster::SavedLogin;
use tresor_cli_base::config::Origin;
use tresor_cli_base::config::address::Target;
use tresor_cli_base::error::CliError;
use tresor_cli_base::exit::Code;
use tresor_cli_base::point_reads;
use tresor_cli_base::screen::Answer;
use tresor_cli_commands::{
    apply, approval, audit, catalogue_summary, completion, disk_location, disks, explain, files, hosts, item, job,
    limit, login, machine, man, notify, output, point, policy, provider, recovery, reference, report, restore, serve,
    sign_in,
};

use std::time::Instant;

pub(crate) use job::{has_ended, wait, wait_done, wait_new};
pub(crate) use vault::first_vault;

pub(crate) async fn run(app: &App, verb: Verb) -> Result<Answer, CliError> {
    let begun = Instant::now();
    if !app.more_stores().is_empty() && !matches!(verb, Verb::Vault(VaultVerb::Create(_))) {
        return Err(CliError::usage("only `tresor vault create` takes several stores"));
    }
    let only_reads = verb.needs().without == tresor_cli_base::args::needs::NodeFallback::Reads
        || matches!(verb, Verb::Point(tresor_cli_base::args::PointVerb::Diff(_)));
    if app.stores.as_of.is_some()
        && !(only_reads && app.store().is_some() || matches!(verb, Verb::Vault(VaultVerb::Seed(_))))
    {
        return Err(CliError::usage_hint(
            "--as-of needs --store URL and a command that only reads",
            "`tresor vault seed OLD NEW` takes --as-of, and makes a vault that can be written",
        ));
    }
    paths::guard(app, &verb)?;
    note_logins(app, &verb);
    match (Box::pin(bootstrap::enter(app, &verb)).await, &verb) {
        // A failing node may be the reason for the support bundle.
        (Err(error), Verb::SupportBundle(_)) if !matches!(error, CliError::Interrupted) => {
            app.screen.say(&format!("warning: {}", error.chain()));
        }
        (Err(error), Verb::Backup(_)) => {
            backup::leave_metrics(app, begun, Err(&error));
            return Err(error);
        }
        (entered, _) => entered?,
    }
    let is_backup = matches!(&verb, Verb::Backup(args) if !args.detach.detach);
    let protects = matches!(
        &verb,
        Verb::Point(PointVerb::Hold { .. } | PointVerb::Lock { .. } | PointVerb::Copy(_))
            | Verb::Approval(_)
            | Verb::Item(ItemVerb::Move(_))
            | Verb::Vault(VaultVerb::Verify(_) | VaultVerb::Store(StoreVerb::Remove(_) | StoreVerb::Replace(_)))
    );
    let result = tokio::select! {
        result = Box::pin(dispatch(app, verb)) => result,
        never = Box::pin(point_reads::keep_reporting(app)) => match never {},
    };
    Box::pin(point_reads::report(app)).await;
    if result.is_ok() {
        Box::pin(bootstrap::put_catalogues(app, protects)).await;
    }
    let has_backed_up = is_backup && result.is_ok();
    let is_interrupted = match &result {
        Err(CliError::Interrupted) => true,
        Err(error) if error.leaves_stalled_job() => true,
        // A full store is an exception: it is one more reason to run garbage collection.
        Err(error) if error.failure().code() != Code::Full => false,
        _ => is_backup && Box::pin(vault::do_due(app)).await,
    };
    if has_backed_up && !is_interrupted {
        Box::pin(backup_copies::verify_other_vaults(app)).await;
    }
    let Some(seat) = app.leave_node() else { return result };
    // After an interruption, do not wait for the jobs of other commands.
    let left = seat.leave(is_interrupted).await;
    let answer = result?;
    if let Err(error) = left {
        // The command itself succeeded, so only warn.
        app.screen.say(&format!(
            "warning: the node of this home ended with an error: {}",
            error.chain()
        ));
    }
    Ok(answer)
}

/// Says that a command acts on the home, if the user has a login and has chosen neither.
fn note_logins(app: &App, verb: &Verb) {
    let needs = verb.needs();
    let uses_home =
        needs.wants != NodeRequirement::Nothing || matches!(verb, Verb::Point(_) | Verb::Vault(VaultVerb::Key(_)));
    let reads_store = app.store().is_some() && needs.vaults != VaultScope::Given;
    let is_chosen = app.settings.cluster.origin != Origin::Default || app.settings.cluster.value != Target::None;
    if !uses_home || reads_store || is_chosen {
        return;
    }
    let logins = SavedLogin::names(&app.settings.home.value).unwrap_or_default();
    if let Some(first) = logins.first() {
        app.screen.say(&format!(
            "note: this command acts on the local home, not on cluster {}; choose with --cluster {first} or --cluster ''",
            logins.join(" or ")
        ));
    }
}

/// Refuses what this home cannot do, before the command makes anything.
pub(crate) fn check(app: &App, verb: &Verb, has_node: bool) -> Result<(), CliError> {
    match verb {
        Verb::Backup(args) => backup::check(app, args, has_node),
        Verb::Item(ItemVerb::Protect(args)) if !has_node => item::check(args),
        Verb::Vault(VaultVerb::Remove(args)) if !has_node => vault::check_removal(app, args),
        _ => Ok(()),
    }
}

async fn dispatch(app: &App, verb: Verb) -> Result<Answer, CliError> {
    Box::pin(backup_copies::open_vaults(app, &verb)).await?;
    match verb {
        Verb::Backup(args) => Box::pin(backup::run(app, &args)).await,
        Verb::Restore(args) => Box::pin(restore::run(app, &args)).await,
        Verb::Serve(args) => Box::pin(serve::run(app, &args)).await,
        Verb::Recovery(
            tresor_cli_base::args::RecoveryVerb::Failover(args) | tresor_cli_base::args::RecoveryVerb::Failback(args),
        ) if app.store().is_some() => Box::pin(vault::standby::fail_over(app, args)).await,
        Verb::Recovery(verb) => Box::pin(recovery::run(app, verb)).await,
        Verb::Status { check } => Box::pin(status::run(app, check)).await,
        Verb::Vault(verb) => Box::pin(vault::run(app, verb)).await,
        Verb::Item(verb) => Box::pin(item::run(app, verb)).await,
        Verb::Policy(verb) => Box::pin(policy::run(app, verb)).await,
        Verb::Point(verb) => Box::pin(point::run(app, verb)).await,
        Verb::Files(verb) => Box::pin(files::run(app, verb)).await,
        Verb::MassRestore(verb) => Box::pin(tresor_cli_commands::mass_restore::run(app, verb)).await,
        Verb::Job(verb) => Box::pin(job::run(app, verb)).await,
        Verb::Export => Box::pin(apply::export(app)).await,
        Verb::Apply(args) => Box::pin(apply::apply(app, args)).await,
        Verb::Explain(args) => Box::pin(explain::run(app, args)).await,
        Verb::Console(args) => Box::pin(console::run(app, args)).await,
        Verb::Setup(args) => Box::pin(host::setup::run(app, *args)).await,
        Verb::Doctor => Box::pin(host::doctor::run(app)).await,
        Verb::Login(args) if args.local => Box::pin(host::root_login::run(app, args)).await,
        Verb::Login(args) => Box::pin(login::login(app, args)).await,
        Verb::Logout(args) => login::logout(app, args),
        Verb::Cluster(verb) => Box::pin(cluster::run(app, verb)).await,
        Verb::Coordinator(verb) => Box::pin(coordinator::run(app, verb)).await,
        Verb::Worker(verb @ WorkerVerb::Start(_)) => {
            host::stale_mounts::restarting(Box::pin(worker::run(app, verb))).await
        }
        Verb::Worker(verb) => Box::pin(worker::run(app, verb)).await,
        Verb::Provider(verb) => Box::pin(provider::run(app, verb)).await,
        Verb::Limit(verb) => Box::pin(limit::run(app, verb)).await,
        Verb::Connection(verb) => Box::pin(connection::run(app, verb)).await,
        Verb::Notify(verb) => Box::pin(notify::run(app, verb)).await,
        Verb::Node(NodeVerb::Start(args)) => {
            host::stale_mounts::restarting(Box::pin(process::node::run(app, args))).await
        }
        Verb::Node(NodeVerb::TakeOver) => Box::pin(process::node::take_over(app)).await,
        Verb::Approval(verb) => Box::pin(approval::run(app, verb)).await,
        Verb::Audit(verb) => Box::pin(audit::run(app, verb)).await,
        Verb::Report(verb) => Box::pin(report::run(app, verb)).await,
        Verb::SupportBundle(args) => Box::pin(support::run(app, args)).await,
        Verb::Config(ConfigVerb::Show) => config::show(app),
        Verb::Completion { shell } => Ok(completion::run(shell)),
        Verb::Man { folder } => man::run(&folder),
        Verb::Reference => Ok(reference::run()),
    }
}
