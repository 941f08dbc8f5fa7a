//! `tresor vault standby` and `export-key`, and the failover from a store and a key alone.

use std::path::Path;
use std::time::Duration;

use serde_json::json;
use tresor_cli_base::app::App;
use tresor_cli_base::args::FailoverArgs;
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::exit::Code;
use tresor_cli_base::screen::Answer;
use tresor_proto::v1;
use tresor_storage::keys::{KeyFile, Unlock, create_secret};
use tresor_vocabulary::ids::VaultId;
use tresor_vocabulary::values::VaultState;
use tresor_vocabulary::{human, key_file};
use tresor_worker::home::{self, OpenVault, VaultEntry, VaultSelector};

use super::VaultOutput;
use crate::verb::bootstrap::adopt;
use crate::verb::{recovery, wait_done};

pub(super) async fn export_key(
    app: &App,
    cluster: &Cluster,
    name: &str,
    file: &Path,
    confirm_within: Option<String>,
) -> Result<Answer, CliError> {
    let doing = || format!("could not export the key of vault {}", human::plain(name));
    if std::fs::symlink_metadata(file).is_ok() {
        return Err(CliError::usage(format!("{} exists", file.display())));
    }
    let vault = cluster.get_vault(name).await.doing(doing)?;
    let has_key_manager = vault
        .keys
        .iter()
        .flat_map(|keys| &keys.access)
        .any(|access| !access.key_manager.is_empty());
    // A standby needs a store of its own. The cluster refuses to export a key manager's key.
    let own_slot =
        vault.stores.len() > 1 && !has_key_manager && vault.state() == Some(VaultState::Ready) && !cluster.is_of_home();
    if own_slot {
        Box::pin(super::key_slots::listed(app, cluster, vault))
            .await
            .doing(doing)?;
    }
    let request = v1::ExportVaultKeyRequest {
        vault: name.to_owned(),
        own_slot,
        confirm_within: confirm_within.clone().unwrap_or_default(),
    };
    let key = cluster.export_vault_key(request).await.doing(doing)?;
    if confirm_within.is_some() && key.confirm_by.is_empty() {
        return Err(CliError::usage_hint(
            "the cluster has set no deadline, so no key file was written",
            "upgrade all coordinators",
        ));
    }
    create_secret(file, &key.text)?;
    if let Some(job) = key.job {
        let added = Box::pin(wait_done(app, cluster, job)).await;
        added.doing(|| {
            format!(
                "{} opens nothing, because the cluster could not add key slot {}",
                file.display(),
                key.slot
            )
        })?;
    }
    let shown = json!({ "vault": name, "key_file": file, "slot": tresor_proto::some(key.slot.clone()), "confirm_by": tresor_proto::some(key.confirm_by.clone()) });
    Ok(app.screen.answer(&shown, || {
        let slot = if key.slot.is_empty() {
            String::new()
        } else {
            format!(" for key slot {}", key.slot)
        };
        let deadline = key.confirm_by.parse().map(human::time);
        let deadline = deadline.map(|at| format!("\nthe slot is removed unless the standby reports before {at}"));
        format!(
            "wrote {}{slot}; keep it secret, and outside this site{}",
            file.display(),
            deadline.unwrap_or_default()
        )
    }))
}

pub(super) async fn run(app: &App, cluster: &Cluster, name: &str, region: Option<String>) -> Result<Answer, CliError> {
    let added = Box::pin(add(app, cluster, name, region)).await;
    if added
        .as_ref()
        .is_err_and(|error| error.failure().code() == Code::NotFound)
    {
        app.screen.say(
            "note: a new store is empty until its first copy starts; `tresor vault show` at the primary says when",
        );
    }
    let (vault, _) = added?;
    if vault.state() != Some(VaultState::Standby) {
        return Err(CliError::usage(format!(
            "this site holds vault {}; run `tresor vault standby` at the other site",
            vault.name
        )));
    }
    let plans = cluster.list_recovery_plans(Default::default()).await?.plans;
    let plan = plans
        .iter()
        .find(|plan| plan.vault_id == vault.id)
        .map_or(String::from("it has no recovery plan yet"), |plan| {
            format!("`tresor recovery check {}` checks its plan", plan.name)
        });
    let text = format!(
        "this site is the standby of vault {}, with {}; {plan}",
        vault.name,
        human::many(vault.points as usize, "point")
    );
    Ok(app.screen.answer(&VaultOutput::from(vault), || text))
}

/// Adds the standby unless the vault is known, and waits for its first read.
async fn add(
    app: &App,
    cluster: &Cluster,
    name: &str,
    region: Option<String>,
) -> Result<(v1::Vault, Option<OpenVault>), CliError> {
    let url = app
        .store()
        .ok_or_else(|| CliError::usage_hint("a standby needs this site's store of the vault", "use --store URL"))?;
    let is_managed = app.secrets.key_manager().is_some() && !app.has_explicit_key();
    // With a key file, only the workers of a cluster must reach the store.
    let open = match !cluster.is_of_home() && (is_managed || app.secrets.key_file().is_some()) {
        true => None,
        false => Some(
            Box::pin(home::open_for_reading(
                None,
                VaultSelector::Url(url),
                &app.secrets,
                &app.stores,
            ))
            .await?,
        ),
    };
    let (key, managed) = match open.as_ref().filter(|open| !matches!(open.unlock, Unlock::Managed(..))) {
        Some(open) => {
            open.vault.cutter()?;
            (
                key_file::write(open.vault.id, open.keys.secret().expose())
                    .as_bytes()
                    .to_vec()
                    .into(),
                None,
            )
        }
        None => super::key_slots::existing_key(app, url, true).await?,
    };
    let id = match managed.as_ref().and_then(|managed| managed.vault.first_chunk()) {
        Some(id) => VaultId(*id),
        None => {
            key_file::read(&String::from_utf8_lossy(&key))
                .map_err(CliError::usage)?
                .0
        }
    };
    let url = open.as_ref().map_or(url, |open| &open.url).to_owned();
    if let Some(seat) = app.seat() {
        seat.work().await?;
    }
    match cluster.get_vault(&id.to_string()).await {
        Ok(known)
            if known.url.trim_end_matches('/') != url.trim_end_matches('/')
                && known.state() == Some(VaultState::Standby) =>
        {
            return Err(CliError::usage(format!(
                "vault {} is already a standby, at {}",
                known.name,
                human::url(&known.url)
            )));
        }
        Ok(_) => {}
        Err(_) => {
            let doing = || format!("could not follow vault {}", human::plain(name));
            let request = v1::AddStandbyRequest {
                name: name.to_owned(),
                url: url.clone(),
                region: region.unwrap_or_default(),
                key_file: key,
                managed,
                ..Default::default()
            };
            let before = last_job(cluster, "").await?.map_or(0, |job| job.id);
            cluster.add_standby(request).await.doing(doing)?;
            if let Err(error) = Box::pin(first_read(app, cluster, &id.to_string(), before)).await {
                let _ = cluster.remove_vault(&id.to_string()).await;
                return Err(error).doing(doing);
            }
        }
    }
    let vault = cluster.get_vault(&id.to_string()).await?;
    if let Some(open) = open.as_ref().filter(|_| cluster.is_of_home()) {
        let home = app.home("vault standby")?;
        if let Some(manager) = app.secrets.key_manager().filter(|_| is_managed) {
            home.set_key_managers(id, std::slice::from_ref(manager))?;
        }
        if let (Unlock::File(key), false) = (&open.unlock, home.has_key(id)) {
            KeyFile::create(&home.key_path(id), id, key)?;
        }
        if home.vaults()?.iter().all(|known| known.id != id) {
            home.add_vault(
                &home.lock_vaults(Duration::from_secs(30))?,
                &VaultEntry {
                    name: vault.name.clone(),
                    id,
                    url,
                    others: Vec::new(),
                    added_at: home::now(),
                },
            )?;
        }
    }
    Ok((vault, open))
}

async fn last_job(cluster: &Cluster, vault: &str) -> Result<Option<v1::Job>, CliError> {
    let request = v1::ListJobsRequest {
        vault: vault.to_owned(),
        page_size: 1,
        ..Default::default()
    };
    Ok(cluster.list_jobs(request).await?.jobs.pop())
}

async fn first_read(app: &App, cluster: &Cluster, vault: &str, after: u64) -> Result<(), CliError> {
    for _ in 0..300 {
        if let Some(job) = last_job(cluster, vault).await?.filter(|job| job.id > after) {
            return Box::pin(wait_done(app, cluster, job)).await.map(drop);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Err(CliError::usage_hint(
        "no worker of this version reaches the store",
        "`tresor worker list` shows the workers",
    ))
}

pub(crate) async fn fail_over(app: &App, args: FailoverArgs) -> Result<Answer, CliError> {
    let cluster = app
        .cluster_with_store()?
        .ok_or_else(|| app.none_chosen("recovery failover"))?;
    let (vault, open) = Box::pin(add(app, &cluster, &app.settings.vault.value, None)).await?;
    let answer = Box::pin(recovery::fail_over(app, &cluster, args)).await?;
    if let Some(open) = open.filter(|_| cluster.is_of_home())
        && cluster.get_vault(&vault.id).await?.state() == Some(VaultState::Ready)
    {
        let keeping = async {
            let home = app.home("recovery failover")?;
            adopt(app, &home, &cluster, &vault.name).await?;
            super::take_over::own_key(app, &home, &open, &home.vault(&vault.name)?).await
        };
        if let Err(error) = Box::pin(keeping).await {
            app.screen.say(&format!(
                "warning: this home has no key file of its own: {}",
                error.chain()
            ));
        }
    }
    Ok(answer)
}
