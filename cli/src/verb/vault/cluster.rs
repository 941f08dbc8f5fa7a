//! `tresor vault …` in a cluster. The cluster has the keys, and its workers use the stores.

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::args::{VaultCreateArgs, VaultRemoveArgs, VaultVerb, VaultVerifyArgs};
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_proto::v1::{self, CreateVaultRequest, ListVaultsRequest, StartVerifyRequest};
use tresor_vocabulary::human;

use tresor_worker::home::MAIN;

use super::output::{self, VaultOutput};
use super::stores::{self, StoreAddition, further, join_all};
use super::verify_output::{Verified, verify_all};
use super::{key_slots, sweep};
use crate::verb::job::{Finished, finish, wait_done};

use crate::verb::point::named_point;

#[derive(Serialize)]
struct Removed {
    vault: String,
    data_deleted: bool,
}

pub(super) async fn run(app: &App, cluster: &Cluster, verb: VaultVerb) -> Result<Answer, CliError> {
    match verb {
        VaultVerb::Create(args) => create(app, cluster, args).await,
        VaultVerb::TakeOver { name } => take_over(app, cluster, name.as_deref()).await,
        VaultVerb::Standby { name, region } => Box::pin(super::standby::run(app, cluster, &name, region)).await,
        VaultVerb::ExportKey {
            name,
            file,
            confirm_within,
        } => super::standby::export_key(app, cluster, &name, &file, confirm_within).await,
        VaultVerb::AcceptLoss { name, yes } => super::accept_loss::run(app, cluster, &name, yes).await,
        VaultVerb::List => list(app, cluster).await,
        VaultVerb::Show { name } => {
            let vault = get(app, cluster, name.as_deref()).await?;
            let format = super::upgrade::known_format(&vault);
            if format.is_none() && vault.claim > 1 {
                app.screen.note(&format!(
                    "the cluster has not read this vault's format yet; `tresor vault key list --vault {}` reads it",
                    vault.name
                ));
            }
            let mut shown = VaultOutput::from(vault);
            shown.format = format;
            Ok(app.screen.answer(&shown, || shown.text(app.now)))
        }
        VaultVerb::Quota { name, bytes } => {
            let vault = cluster
                .set_quota(v1::SetQuotaRequest {
                    vault: name.clone(),
                    bytes,
                    ..Default::default()
                })
                .await;
            let shown = VaultOutput::from(vault.doing(|| format!("could not set the quota of vault {name}"))?);
            Ok(app.screen.answer(&shown, || shown.text(app.now)))
        }
        VaultVerb::Remove(args) => remove(app, cluster, args).await,
        VaultVerb::Verify(args) => run_verify(app, cluster, args).await,
        VaultVerb::Sweep(args) => Box::pin(sweep::run(app, cluster, args)).await,
        VaultVerb::Store(verb) => Box::pin(stores::run(app, cluster, verb)).await,
        VaultVerb::FailOver(args) => Box::pin(stores::fail_over(app, cluster, args)).await,
        VaultVerb::Seed(_) => Err(app.not_in_cluster("vault seed")),
        VaultVerb::Rebuild { .. } => Err(app.not_in_cluster("vault rebuild")),
        VaultVerb::RecoveryKit(args) => Box::pin(super::kit::in_cluster(app, cluster, &args)).await,
        VaultVerb::Upgrade(args) => Box::pin(super::upgrade::in_cluster(app, cluster, &args)).await,
        VaultVerb::Key(verb) => Box::pin(key_slots::run(app, cluster, verb)).await,
    }
}

pub(super) async fn get(app: &App, cluster: &Cluster, name: Option<&str>) -> Result<v1::Vault, CliError> {
    let name = match app.cluster_vault(name) {
        name if name.is_empty() => meant(cluster).await?,
        name => name,
    };
    let vault = cluster.get_vault(&name).await;
    vault.doing(|| format!("could not read vault {name}"))
}

/// As [`get`], but also in standalone mode, where the home resolves vault names.
pub(super) async fn of_either(app: &App, cluster: &Cluster, name: Option<&str>) -> Result<v1::Vault, CliError> {
    if !cluster.is_of_home() {
        return get(app, cluster, name).await;
    }
    let name = app.vault_name(&app.home("vault")?, name)?;
    let vault = cluster.get_vault(&name).await;
    vault.doing(|| format!("could not find vault {}", human::plain(&name)))
}

/// The default vault: `main`, or the only one.
async fn meant(cluster: &Cluster) -> Result<String, CliError> {
    let listed = cluster.vaults(ListVaultsRequest::default(), None).await;
    let mut names: Vec<String> = listed
        .doing(|| String::from("could not list vaults"))?
        .rows
        .into_iter()
        .map(|vault| vault.name)
        .collect();
    if names.iter().any(|name| name == MAIN) {
        return Ok(MAIN.to_owned());
    }
    if names.len() == 1 {
        return Ok(names.remove(0));
    }
    Err(CliError::usage_hint(
        format!("the cluster has {}; name one", human::many(names.len(), "vault")),
        "`tresor vault list` lists them",
    ))
}

fn store(app: &App, name: &str) -> Result<String, CliError> {
    let url = app.store().ok_or_else(|| {
        CliError::usage_hint(
            format!("vault {name} of a cluster needs a store that its workers reach"),
            "use --store URL",
        )
    })?;
    Ok(url.to_owned())
}

async fn create(app: &App, cluster: &Cluster, args: VaultCreateArgs) -> Result<Answer, CliError> {
    if args.passphrase {
        return Err(app.not_in_cluster("--passphrase"));
    }
    let further = further(app, &args)?;
    let request = CreateVaultRequest {
        url: store(app, &args.name)?,
        region: args.region_of(0),
        name: args.name,
        profile: args.profile.name().to_owned(),
        managed: key_slots::for_new_vault(app),
        ..Default::default()
    };
    make(app, cluster, request, further, Some(args.format), "make").await
}

async fn take_over(app: &App, cluster: &Cluster, name: Option<&str>) -> Result<Answer, CliError> {
    let name = match app.cluster_vault(name) {
        name if name.is_empty() => app.settings.vault.value.clone(),
        name => name,
    };
    let url = store(app, &name)?;
    let (key_file, managed) = Box::pin(key_slots::existing_key(app, &url, false)).await?;
    let request = CreateVaultRequest {
        name,
        url,
        take_over: true,
        key_file,
        managed,
        ..Default::default()
    };
    make(app, cluster, request, Vec::new(), None, "take over").await
}

async fn make(
    app: &App,
    cluster: &Cluster,
    request: CreateVaultRequest,
    further: Vec<StoreAddition>,
    format: Option<u32>,
    verb: &str,
) -> Result<Answer, CliError> {
    let name = human::plain(&request.name);
    let made = async {
        let job = cluster.create_vault(request).await?;
        Box::pin(wait_done(app, cluster, job)).await
    };
    made.await.doing(|| format!("could not {verb} vault {name}"))?;
    join_all(app, cluster, &name, further).await?;

    let vault = Box::pin(key_slots::settled(app, cluster, &name)).await?;
    for warning in super::lifecycle::warnings(&vault)
        .into_iter()
        .chain(key_slots::warnings(&vault))
        .chain(vault.protection_warnings.clone())
    {
        app.screen.say(&format!("warning: {warning}"));
    }
    let vault = match format {
        Some(2) => super::upgrade::new_in_cluster(app, cluster, &vault).await?,
        _ => vault,
    };
    let shown = VaultOutput::from(vault);
    let key_advice = match app.secrets.key_manager().filter(|_| app.secrets.key_file().is_none()) {
        Some(manager) => format!("key manager {manager} opens it"),
        None => String::from(
            "keep a copy of a coordinator's file cluster.key elsewhere, \
             because the vault and `tresor cluster backup FILE` open only with it",
        ),
    };
    Ok(app.screen.answer(&shown, || {
        format!("the cluster now has vault {name} at {}; {key_advice}", shown.url)
    }))
}

async fn list(app: &App, cluster: &Cluster) -> Result<Answer, CliError> {
    let listed = cluster
        .vaults(ListVaultsRequest::default(), None)
        .await
        .doing(|| String::from("could not list vaults"))?;
    let vaults = listed.rows.into_iter().map(VaultOutput::from);
    Ok(app.screen.rows("vaults", vaults, output::list))
}

async fn remove(app: &App, cluster: &Cluster, args: VaultRemoveArgs) -> Result<Answer, CliError> {
    if args.delete_data {
        return Err(app.not_in_cluster("--delete-data"));
    }
    let removed = cluster.remove_vault(&args.name).await;
    removed.doing(|| format!("could not remove vault {}", args.name))?;
    let shown = Removed {
        vault: args.name,
        data_deleted: false,
    };
    Ok(app.screen.answer(&shown, || {
        format!(
            "removed vault {} from the cluster; its data stays, and `tresor vault take-over` brings it back",
            human::plain(&shown.vault)
        )
    }))
}

async fn run_verify(app: &App, cluster: &Cluster, args: VaultVerifyArgs) -> Result<Answer, CliError> {
    if args.pack.is_some() {
        return Err(app.not_in_cluster("--pack"));
    }
    let Some(level) = args.level else {
        return Box::pin(super::locks::verify(
            app,
            cluster,
            args.name.as_deref(),
            None,
            args.point.as_deref(),
            args.detach.detach,
        ))
        .await;
    };
    let vault = app.cluster_vault(args.name.as_deref());
    let doing = || match vault.as_str() {
        // The cluster chooses the vault if the user named none.
        "" => String::from("could not verify the vault"),
        vault => format!("could not verify vault {vault}"),
    };
    if args.point.is_none()
        && !args.detach.detach
        && let Ok(vault) = of_either(app, cluster, args.name.as_deref()).await
        && !vault.stores.is_empty()
    {
        return Box::pin(verify_all(app, cluster, vault, level)).await;
    }
    let point = match &args.point {
        Some(point) => named_point(app, cluster, point).await.doing(doing)?,
        None => String::new(),
    };
    let request = StartVerifyRequest {
        vault: vault.clone(),
        point,
        level: level.word().to_owned(),
        ..Default::default()
    };
    let job = cluster.start_verify(request).await.doing(doing)?;
    let finished = Box::pin(finish(app, cluster, job, args.detach.detach)).await;
    let job = match finished.doing(doing)? {
        Finished::Detached(answer) => return Ok(answer),
        Finished::Done(job) => job,
    };
    Ok(Verified::new(app, cluster, *job).answer(app))
}
