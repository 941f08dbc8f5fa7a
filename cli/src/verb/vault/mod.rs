//! `tresor vault …`.

mod accept_loss;
mod backup_readiness;
mod cluster;
mod costs;
mod create;
mod gc_run;
mod key;
use tresor_cli_base::app::App;
use tresor_cli_base::args::{KeyVerb, VaultVerb};
use tresor_cli_base::error::CliError;
use tresor_cli_base::screen::Answer;

pub(crate) mod key_slots;
mod kit;
mod lifecycle;
mod list;
mod locks;
pub(crate) mod output;
mod rebuild;
mod remove;
mod replication_wait;
mod seed;
mod show;
mod space;
pub(crate) mod standby;
mod standby_key;
mod storage_class;
mod store_shown;
mod stores;
mod sweep;
mod take_over;
mod upgrade;
mod verify;
mod verify_output;

pub(crate) use backup_readiness::{has_other_main, make_ready};
pub(crate) use create::first_vault;
pub(crate) use output::VaultOutput;
pub(crate) use remove::check as check_removal;
pub(crate) use sweep::{do_due, is_interrupted, verify_due};

pub(crate) async fn run(app: &App, verb: VaultVerb) -> Result<Answer, CliError> {
    let new_file = if let VaultVerb::Key(KeyVerb::Add(args)) = &verb {
        args.new_key_file.clone().filter(|path| !path.exists())
    } else {
        None
    };
    Box::pin(dispatch(app, verb)).await.inspect_err(|error| {
        // The key opens nothing, and its file would stop the approved command.
        if let Some(path) = new_file.filter(|_| error.needs_approval()) {
            let _ = std::fs::remove_file(path);
        }
    })
}

async fn dispatch(app: &App, verb: VaultVerb) -> Result<Answer, CliError> {
    if matches!(verb, VaultVerb::Create(_)) && app.store().is_some_and(|url| url.starts_with("memory:")) {
        return Err(CliError::usage(
            "--store must be a directory or a bucket: a store in memory loses everything when its process ends",
        ));
    }
    if matches!(&verb, VaultVerb::Create(args) if args.passphrase) && app.secrets.key_manager().is_some() {
        return Err(CliError::usage_hint(
            "a new vault has either a passphrase or a key manager",
            "`tresor vault key add` adds the other one",
        ));
    }
    if matches!(&verb, VaultVerb::Create(args) if !args.passphrase) && app.secrets.passphrase_file().is_some() {
        app.screen
            .note("the passphrase file does not apply to the new vault, because --passphrase is missing");
    }
    let cluster = match verb {
        // Seeding needs only the two stores.
        VaultVerb::Seed(_) => None,
        // These verbs tell the cluster which store to use.
        VaultVerb::Create(_)
        | VaultVerb::TakeOver { .. }
        | VaultVerb::Standby { .. }
        | VaultVerb::Key(KeyVerb::Import) => app.cluster_with_store()?,
        _ => app.cluster()?,
    };
    // In standalone mode the vault keys are in the home. The node verifies whole vaults, but not a single pack.
    let is_for_node = match &verb {
        VaultVerb::Verify(args) => args.pack.is_none(),
        verb => matches!(
            verb,
            VaultVerb::Standby { .. }
                | VaultVerb::Quota { .. }
                | VaultVerb::AcceptLoss { .. }
                | VaultVerb::Sweep(_)
                | VaultVerb::Store(_)
                | VaultVerb::FailOver(_)
        ),
    };
    if let Some(cluster) = cluster.filter(|cluster| is_for_node || !cluster.is_of_home()) {
        return Box::pin(cluster::run(app, &cluster, verb)).await;
    }
    match verb {
        VaultVerb::Create(args) => Box::pin(create::run(app, &args)).await,
        VaultVerb::Quota { .. } => Err(app.none_chosen("vault quota")),
        VaultVerb::Standby { .. } => Err(app.none_chosen("vault standby")),
        VaultVerb::ExportKey { .. } => Err(CliError::usage_hint(
            "only a cluster exports its key",
            "in a home, `tresor vault key add` makes a key file",
        )),
        VaultVerb::AcceptLoss { name, .. } => Err(without_node(app, Some(&name), "vault accept-loss")?),
        VaultVerb::List => Box::pin(list::run(app)).await,
        VaultVerb::Show { name } => Box::pin(show::run(app, name.as_deref())).await,
        VaultVerb::Verify(args) => Box::pin(verify::run(app, &args)).await,
        // Only a node knows which jobs are running, and so which data can be deleted.
        VaultVerb::Sweep(args) => Err(without_node(app, args.name.as_deref(), "vault sweep")?),
        // The node knows which points each store has.
        VaultVerb::Store(verb) => Err(without_node(app, verb.vault(), "vault store")?),
        VaultVerb::FailOver(args) => Err(without_node(app, Some(&args.name), "vault fail-over")?),
        VaultVerb::Seed(args) => Box::pin(seed::run(app, &args)).await,
        VaultVerb::Rebuild { name } => Box::pin(rebuild::run(app, name.as_deref())).await,
        VaultVerb::TakeOver { name } => Box::pin(take_over::run(app, name.as_deref())).await,
        VaultVerb::RecoveryKit(args) => Box::pin(kit::run(app, &args)).await,
        VaultVerb::Remove(args) => Box::pin(remove::run(app, &args)).await,
        VaultVerb::Upgrade(args) => Box::pin(upgrade::in_home(app, &args)).await,
        VaultVerb::Key(verb) => Box::pin(key::run(app, verb)).await,
    }
}

/// The error for a verb that needs this home's node when there is none. Usually the vault name is unknown, which is returned as `Err`.
fn without_node(app: &App, name: Option<&str>, verb: &'static str) -> Result<CliError, CliError> {
    app.refuse_store(name.unwrap_or(&app.settings.vault.value))?;
    if app.settings.home.value.exists() {
        let home = app.home(verb)?;
        if !home.vaults()?.is_empty() {
            home.vault(&app.vault_name(&home, name)?)?;
        }
    }
    Ok(app.none_chosen(verb))
}

pub(crate) fn kit_advice(vault: &str) -> String {
    format!("print its recovery kit now, and keep it in a safe place: tresor vault recovery-kit {vault}")
}
