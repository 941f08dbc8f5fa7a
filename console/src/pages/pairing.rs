//! Pairs two sites: the primary shows a pairing code, and the standby takes it.

use std::time::Duration;

use askama::Template;
use tokio::time::{sleep, timeout};
use tresor_proto::v1;
use tresor_vocabulary::values::VaultState;

use super::pairing_code::{ManagedKey, PairingCode};
use super::{connections, vault_keys};
use crate::api::PAUSE;
use crate::ask::{RequestContext, key_for};
use crate::command_line::CommandLine;
use crate::frame::{FormProblem, Frame, Section};
use crate::labels::url;
use crate::reply::{PageError, Reply, secret_page};

/// The primary removes the code's key slot unless the standby reports within this time.
const CONFIRM_WITHIN: &str = "24h";
/// How long the cluster may take to queue the first read of the store.
const QUEUE_PATIENCE: Duration = Duration::from_secs(15);

#[derive(Template)]
#[template(path = "pairing_code.html")]
struct CodePage {
    frame: Frame,
    plan: v1::RecoveryPlan,
    code: String,
    key: v1::VaultKeyFile,
}

pub(super) fn export_command(vault: &str) -> CommandLine {
    CommandLine::new("tresor vault export-key")
        .argument(vault)
        .argument("FILE")
        .option("confirm-within", CONFIRM_WITHIN)
}

pub(crate) async fn create_code(ask: RequestContext) -> Result<Reply, PageError> {
    let form_key = ask.key()?;
    let plan = ask
        .api
        .get_recovery_plan(v1::GetRecoveryPlanRequest { name: ask.text("name") })
        .await?;
    let vault = ask
        .api
        .get_vault(v1::GetVaultRequest {
            name: plan.vault_id.clone(),
        })
        .await?;
    let vault = vault_keys::listed(&ask, &form_key, vault).await?;
    let store = vault
        .stores
        .iter()
        .find(|store| store.stays() && store.region == plan.other_site);
    let store = store.ok_or_else(|| {
        PageError::invalid(
            format!("the vault has no store at site {}", plan.other_site),
            "add a replica in its settings",
        )
    })?;
    let request = v1::ExportVaultKeyRequest {
        vault: vault.id.clone(),
        own_slot: true,
        confirm_within: CONFIRM_WITHIN.to_owned(),
    };
    let mut key = ask.api.export_vault_key(request).await?;
    // The key opens nothing before its slot is in the store.
    if let Some(job) = key.job.take() {
        ask.api.finished(job).await?;
    }
    let code = PairingCode {
        vault: vault.name.clone(),
        vault_id: vault.id.clone(),
        site: plan.other_site.clone(),
        store: store.url.clone(),
        primary_store: vault.url.clone(),
        key_file: std::mem::take(&mut key.text),
        managed: key.managed.take().map(Into::into),
    };
    secret_page(&CodePage {
        frame: ask
            .frame
            .titled(format!("Pair with site {}", plan.other_site), Section::Recovery),
        code: code.write(),
        plan,
        key,
    })
}

#[derive(Template)]
#[template(path = "standby.html")]
struct StandbyPage {
    frame: Frame,
    typed: String,
    name: String,
    code: Option<PairingCode>,
    problem: Option<FormProblem>,
    /// The buckets without a connection, each with the address of its form.
    unconnected: Vec<(String, String)>,
    command: CommandLine,
}

fn vault_name(ask: &RequestContext, code: &PairingCode) -> String {
    Some(ask.text("name"))
        .filter(|name| !name.is_empty())
        .unwrap_or_else(|| code.vault.clone())
}

fn unconnected(code: &PairingCode, known: &[v1::Connection]) -> Vec<(String, String)> {
    let bucket = |store: &String| {
        let (scheme, path) = store
            .split_once("://")
            .filter(|(scheme, _)| ["s3", "az", "gs"].contains(scheme))?;
        let bucket = path.split('/').next()?;
        Some((
            format!("{scheme}://{bucket}"),
            url("/stores", &[("kind", scheme), ("bucket", bucket)]),
        ))
    };
    let stores = [&code.store, &code.primary_store].into_iter();
    let mut buckets = Vec::from_iter(
        stores
            .filter(|store| connections::of_store(known, store).is_none())
            .filter_map(bucket),
    );
    buckets.dedup();
    buckets
}

pub(crate) async fn show_standby(ask: RequestContext) -> Result<Reply, PageError> {
    let typed = ask.text("code");
    let read = (!typed.is_empty()).then(|| PairingCode::read(&typed)).transpose();
    let problem = read.as_ref().err().and_then(FormProblem::of);
    let code = read.unwrap_or_default();
    let blank = PairingCode::default();
    let shown = code.as_ref().unwrap_or(&blank);
    let command = CommandLine::new("tresor vault standby")
        .argument_or(&vault_name(&ask, shown), "VAULT")
        .flag("store", true)
        .argument_or(&shown.store, "URL");
    secret_page(&StandbyPage {
        unconnected: unconnected(shown, &connections::all(&ask).await),
        command: match &shown.managed {
            Some(key) => command.option("key-manager", key.key_manager()),
            None => command.option("key-file", "FILE"),
        },
        name: ask.text("name"),
        frame: ask.frame.titled("Become a standby", Section::Recovery),
        typed,
        code,
        problem,
    })
}

async fn newest_job(ask: &RequestContext, vault: &str) -> Result<Option<v1::Job>, PageError> {
    let request = v1::ListJobsRequest {
        vault: vault.to_owned(),
        page_size: 1,
        ..Default::default()
    };
    Ok(ask.api.list_jobs(request).await?.jobs.pop())
}

/// Waits until a worker has opened the store with the key. `after` is the newest job before the pairing.
async fn first_read(ask: &RequestContext, vault: &str, after: u64) -> Result<(), PageError> {
    let queued = async {
        loop {
            match newest_job(ask, vault).await?.filter(|job| job.id > after) {
                Some(job) => return Ok::<_, PageError>(job),
                None => sleep(PAUSE).await,
            }
        }
    };
    let no_worker = |_| {
        PageError::invalid(
            "no worker has begun to read the store",
            "join a host to this cluster first",
        )
    };
    let job = timeout(QUEUE_PATIENCE, queued).await.map_err(no_worker)??;
    ask.api.finished(job).await.map(drop)
}

pub(crate) async fn add_standby(ask: RequestContext) -> Result<Reply, PageError> {
    let (key, code) = (ask.key()?, PairingCode::read(&ask.text("code"))?);
    if ask.frame.home.is_some() {
        return Err(PageError::invalid(
            "a home keeps its keys itself",
            "run `tresor vault standby NAME`",
        ));
    }
    let plan_page = Reply::Go(url("/plans", &[("vault", &code.vault_id)]));
    // ◆ A failed pairing removes the vault below, so it must be a vault that this request has added.
    match ask
        .api
        .get_vault(v1::GetVaultRequest {
            name: code.vault_id.clone(),
        })
        .await
    {
        Ok(known) if known.state() == Some(VaultState::Standby) => {
            // The standby's former key may have expired, or the primary has removed it.
            let request = v1::ImportKeyRequest {
                idempotency_key: key_for(&key, "key"),
                vault: known.id,
                key_file: code.key_file.into(),
                managed: code.managed.as_ref().map(ManagedKey::slots),
            };
            return ask.api.import_key(request).await.map(|_| plan_page);
        }
        Ok(known) => {
            let hint = format!("paste the code into the console of site {}", code.site);
            return Err(PageError::invalid(
                format!("this site holds vault {}", known.name),
                hint,
            ));
        }
        Err(PageError::Missing(_)) => {}
        Err(error) => return Err(error),
    }
    let before = newest_job(&ask, "").await?.map_or(0, |job| job.id);
    let request = v1::AddStandbyRequest {
        idempotency_key: key_for(&key, "standby"),
        name: vault_name(&ask, &code),
        url: code.store.clone(),
        region: code.site.clone(),
        key_file: code.key_file.clone().into(),
        managed: code.managed.as_ref().map(ManagedKey::slots),
    };
    let vault = ask.api.add_standby(request).await?;
    match first_read(&ask, &vault.id, before).await {
        Err(error) if !error.is_pending() => {
            let request = v1::RemoveVaultRequest {
                idempotency_key: key_for(&key, "undo"),
                name: vault.id,
            };
            Err(match ask.api.remove_vault(request).await {
                Ok(_) => error,
                Err(_) => error.after(&format!("vault {} was added, and cannot be read", vault.name)),
            })
        }
        _ => Ok(plan_page),
    }
}

#[cfg(test)]
mod tests {
    use tresor_vocabulary::failure::Kind;

    use super::*;
    use crate::testing::{Cluster, KEY, html};

    fn form() -> String {
        let code = PairingCode {
            vault: String::from("main"),
            vault_id: String::from("7"),
            site: String::from("b"),
            store: String::from("s3://far/main"),
            primary_store: String::from("s3://near/main"),
            key_file: String::from("the key"),
            managed: None,
        };
        format!("{KEY}&code={}", code.write())
    }

    #[tokio::test]
    async fn the_preview_names_each_bucket_without_a_connection() {
        let far = v1::Connection {
            settings: Some(v1::StoreConnection {
                url: String::from("s3://far"),
                ..Default::default()
            }),
            ..Default::default()
        };
        let cluster = Cluster::new().answers(
            "ListConnections",
            &v1::ListConnectionsResponse { connections: vec![far] },
        );
        let reply = show_standby(cluster.ask(&form())).await;
        assert!(matches!(reply, Ok(Reply::Secret(_))));
        let page = html(reply);
        assert!(page.contains("bucket=near") && !page.contains("bucket=far"), "{page}");
    }

    #[tokio::test]
    async fn an_existing_standby_takes_the_key_of_a_new_code() {
        let vault = v1::Vault {
            state: VaultState::Standby.into(),
            ..Default::default()
        };
        let cluster = Cluster::new().answers("GetVault", &vault);
        assert!(add_standby(cluster.ask(&form())).await.is_ok());
        assert_eq!(
            cluster.asked::<v1::ImportKeyRequest>("ImportKey")[0].key_file,
            "the key"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_pairing_removes_only_the_vault_that_it_has_added() {
        let vault = v1::Vault {
            id: String::from("7"),
            state: VaultState::Ready.into(),
            ..Default::default()
        };
        let cluster = || {
            Cluster::new()
                .answers("AddStandby", &vault)
                .answers("ListJobs", &v1::ListJobsResponse::default())
        };
        let cases = [
            (cluster().refuses("GetVault", Kind::Missing, "no vault"), 1),
            (cluster().answers("GetVault", &vault), 0),
            (cluster().refuses("GetVault", Kind::Retry, "no leader"), 0),
        ];
        for (cluster, removals) in cases {
            assert!(add_standby(cluster.ask(&form())).await.is_err());
            let mut asked = cluster.asked::<v1::RemoveVaultRequest>("RemoveVault");
            asked.dedup();
            assert_eq!(asked.len(), removals);
        }
    }
}
