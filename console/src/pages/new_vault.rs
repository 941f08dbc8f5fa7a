//! Creates a vault with its connection, replica, locks and key manager.
//!
//! These are several calls, and a later one may fail. Each is left out once the cluster has its result, so the form can be sent again.

use askama::Template;
use bytes::Bytes;
use tresor_proto::v1;
use tresor_vocabulary::values::{JobKind, VaultState};

use super::vault_locks::LockChoice;
use super::{connections, first_steps, recovery_kit};
use crate::ask::{RequestContext, key_for};
use crate::command_line::CommandLine;
use crate::frame::{Frame, Section};
use crate::labels::url;
use crate::pickers::{KeyManagerPicker, StorePicker};
use crate::reply::{PageError, Reply, page};

struct VaultForm {
    name: String,
    store: StorePicker,
    is_geo_redundant: bool,
    site: String,
    other_site: String,
    replica: StorePicker,
    locks: LockChoice,
    key_manager: String,
}

impl VaultForm {
    async fn read(ask: &RequestContext) -> Self {
        let (fields, known) = (&ask.fields, connections::all(ask).await);
        Self {
            name: fields.text_or("name", if first_steps::is_guided(ask) { "main" } else { "" }),
            store: StorePicker::read(fields, "", &known),
            is_geo_redundant: fields.is("redundancy", "geo"),
            site: fields.text_or("region", &ask.frame.cluster),
            other_site: fields.text("replica_region"),
            replica: StorePicker::read(fields, "replica_", &known),
            locks: LockChoice::read(fields),
            key_manager: KeyManagerPicker::read(fields),
        }
    }

    /// Each store with its region.
    fn stores(&self) -> Vec<(&StorePicker, &str)> {
        match self.is_geo_redundant {
            true => vec![(&self.store, &self.site), (&self.replica, &self.other_site)],
            false => vec![(&self.store, "")],
        }
    }

    fn urls(&self) -> Vec<String> {
        self.stores().iter().map(|(store, _)| store.url(&self.name)).collect()
    }

    /// Only a bucket has locks.
    fn locked_urls(&self) -> Vec<String> {
        let mut urls = self.urls();
        urls.retain(|url| self.locks.is_on() && !url.starts_with("file:"));
        urls
    }

    fn check(&self) -> Result<(), PageError> {
        if self.is_geo_redundant && (self.site.is_empty() || self.other_site.is_empty() || self.site == self.other_site)
        {
            return Err(PageError::invalid("each of the two sites needs a name of its own", ""));
        }
        // ◆ A bucket's name has one connection. With two endpoints, both stores would end up at the second one.
        let covers = |one: &StorePicker, other: &StorePicker| {
            let bucket = one.new_connection();
            bucket.is_some_and(|bucket| other.url(&self.name).starts_with(&format!("{}/", bucket.url())))
        };
        if self.is_geo_redundant && (covers(&self.store, &self.replica) || covers(&self.replica, &self.store)) {
            return Err(PageError::invalid(
                "both sites have a bucket of the same name",
                "give the bucket at the other site another name",
            ));
        }
        if self.is_geo_redundant && self.store.url(&self.name) == self.replica.url(&self.name) {
            return Err(PageError::invalid(
                "both sites have the same store",
                "choose a store at the other site",
            ));
        }
        if self.locks.is_on() && self.locked_urls().is_empty() {
            return Err(PageError::invalid(
                "a directory has no object locks",
                "choose a bucket, or no locks",
            ));
        }
        Ok(())
    }

    fn commands(&self) -> Vec<CommandLine> {
        let stores = self.stores();
        let connections = stores
            .iter()
            .filter_map(|(store, _)| Some(store.new_connection()?.command()));
        let create = CommandLine::new("tresor vault create")
            .argument_or(&self.name, "NAME")
            .options("store", self.urls())
            .options("region", stores.iter().map(|(_, region)| region))
            .option("key-manager", &self.key_manager);
        let locks = self
            .locked_urls()
            .into_iter()
            .map(|store| self.locks.command(&self.name, &store));
        connections.chain([create]).chain(locks).collect()
    }
}

#[derive(Template)]
#[template(path = "new_vault.html")]
struct Page {
    frame: Frame,
    form: VaultForm,
    key_manager: KeyManagerPicker,
    has_workers: bool,
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    let workers = v1::ListWorkersRequest {
        page_size: 1,
        ..Default::default()
    };
    page(&Page {
        form: VaultForm::read(&ask).await,
        key_manager: KeyManagerPicker::fetch(&ask, "None: the cluster keeps the key").await,
        has_workers: !ask.api.list_workers(workers).await?.workers.is_empty(),
        frame: ask.frame.titled("New vault", Section::Vaults),
    })
}

async fn find(ask: &RequestContext, name: &str) -> Result<Option<v1::Vault>, PageError> {
    match ask.api.get_vault(v1::GetVaultRequest { name: name.to_owned() }).await {
        Ok(vault) => Ok(Some(vault)),
        Err(PageError::Missing(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Creates the vault, unless an earlier try of this form has done that.
async fn make(ask: &RequestContext, key: &Bytes, form: &VaultForm) -> Result<v1::Vault, PageError> {
    let store = form.store.url(&form.name);
    // A vault with points is somebody's vault in use, and this form must not change it.
    let is_unfinished = |vault: &v1::Vault| vault.url == store && vault.points == 0 && vault.items == 0;
    let job = match find(ask, &form.name).await?.filter(is_unfinished) {
        Some(vault) if vault.state() == Some(VaultState::Ready) => return check_key(form, vault),
        Some(vault) => {
            let jobs = v1::ListJobsRequest {
                vault: vault.id,
                kind: JobKind::Claim.into(),
                page_size: 1,
                ..Default::default()
            };
            ask.api.list_jobs(jobs).await?.jobs.pop().unwrap_or_default()
        }
        None => {
            let request = v1::CreateVaultRequest {
                idempotency_key: key_for(key, "vault"),
                name: form.name.clone(),
                url: store,
                region: form.stores()[0].1.to_owned(),
                managed: tresor_proto::some(form.key_manager.clone()).map(|key_manager| v1::ManagedSlots {
                    key_manager,
                    ..Default::default()
                }),
                ..Default::default()
            };
            ask.api.create_vault(request).await?
        }
    };
    let id = job.id;
    if let Err(error) = ask.api.finished(job).await {
        if !error.is_pending() {
            give_up(ask, key, (id, &form.name)).await;
        }
        return Err(error.after("the vault could not be created"));
    }
    let made = find(ask, &form.name).await?;
    made.ok_or_else(|| PageError::Missing(format!("Somebody has removed vault {} meanwhile.", form.name)))
}

/// The user must not believe in a key manager that an earlier try did not have.
fn check_key(form: &VaultForm, vault: v1::Vault) -> Result<v1::Vault, PageError> {
    let managers = vault
        .keys
        .iter()
        .flat_map(|keys| &keys.access)
        .map(|access| &access.key_manager);
    match managers.max().cloned().unwrap_or_default() == form.key_manager {
        true => Ok(vault),
        false => Err(PageError::invalid(
            format!("vault {} exists, and has other keys", vault.name),
            "change them in its settings",
        )),
    }
}

/// Frees the name of a vault that was not made, for a corrected form. If that fails, the overview reports the vault.
async fn give_up(ask: &RequestContext, key: &Bytes, (job, name): (u64, &str)) {
    let cancel = v1::CancelJobRequest {
        idempotency_key: key_for(key, "cancel"),
        id: job,
    };
    let _ = ask.api.cancel_job(cancel).await;
    // ◆ A retry of the job may have made the vault meanwhile.
    if let Ok(Some(vault)) = find(ask, name).await
        && vault.state() == Some(VaultState::BeingMade)
    {
        let removal = v1::RemoveVaultRequest {
            idempotency_key: key_for(key, "removal"),
            name: vault.id,
        };
        let _ = ask.api.remove_vault(removal).await;
    }
}

async fn add_replica_and_locks(
    ask: &RequestContext,
    key: &Bytes,
    form: &VaultForm,
    vault: &v1::Vault,
) -> Result<(), PageError> {
    let replica = form.replica.url(&form.name);
    if form.is_geo_redundant && vault.stores.iter().all(|store| store.url != replica) {
        let request = v1::AddStoreRequest {
            idempotency_key: key_for(key, "replica"),
            vault: vault.id.clone(),
            url: replica,
            region: form.other_site.clone(),
            ..Default::default()
        };
        ask.api
            .add_store(request)
            .await
            .map_err(|error| error.after("its second store was not added"))?;
    }
    // Nobody can undo a lock. So every store must pass its probe before the first one is locked.
    let not_locked = |store: &str| format!("store {store} was not locked");
    for store in form.locked_urls() {
        form.locks
            .probe(ask, key, (&vault.id, &store))
            .await
            .map_err(|error| error.after(&not_locked(&store)))?;
    }
    for store in form.locked_urls() {
        form.locks
            .apply(ask, key, (&vault.id, &store))
            .await
            .map_err(|error| error.after(&not_locked(&store)))?;
    }
    Ok(())
}

pub(crate) async fn create(ask: RequestContext) -> Result<Reply, PageError> {
    let key = ask.key()?;
    if ask.frame.home.is_some() {
        return Err(PageError::invalid(
            "a home keeps the keys of its vaults itself",
            "run `tresor vault create`",
        ));
    }
    let form = VaultForm::read(&ask).await;
    form.check()?;
    for (store, _) in form.stores() {
        if let Some(bucket) = store.new_connection() {
            let saved = bucket.connect(&ask.api, &key).await;
            saved.map_err(|error| error.after(bucket.url()))?;
        }
    }
    let vault = make(&ask, &key, &form).await?;
    let completed = add_replica_and_locks(&ask, &key, &form, &vault).await;
    completed.map_err(|error| {
        error.after(&format!(
            "vault {} exists now, and this form can complete it",
            vault.name
        ))
    })?;
    let next = if recovery_kit::can_be_recovered(&vault) {
        "/vault"
    } else {
        "/vault/kit"
    };
    first_steps::go_on(&ask, url(next, &[("name", &vault.name)])).await
}

#[cfg(test)]
mod tests {
    use tresor_vocabulary::failure::Kind;

    use super::*;
    use crate::testing::{Cluster, KEY, assert_harmless, done_job, drawn, html, redirect};

    const GEO: &str = "name=main&kind=s3&bucket=here&key_id=id&secret=hunter2&redundancy=geo&region=a&replica_region=b\
        &replica_kind=directory&replica_directory=/mnt/b/&lock=30d&lock_mode=governance";

    fn vault(state: &str) -> v1::Vault {
        v1::Vault {
            id: String::from("11"),
            name: String::from("main"),
            url: String::from("s3://here/main"),
            state: state.to_owned(),
            ..Default::default()
        }
    }

    #[tokio::test]
    async fn a_second_try_completes_the_vault_and_locks_only_its_bucket() {
        let cluster = Cluster::new()
            .answers("GetVault", &vault("ready"))
            .answers("CheckLocks", &done_job());
        assert_eq!(
            redirect(create(cluster.ask(&format!("{KEY}&{GEO}"))).await),
            "/vault/kit?name=main"
        );
        assert_eq!(cluster.asked::<v1::CreateVaultRequest>("CreateVault"), []);
        assert_eq!(
            cluster.asked::<v1::SetConnectionRequest>("SetConnection")[0].secret,
            "hunter2"
        );
        let replica = cluster.asked::<v1::AddStoreRequest>("AddStore").remove(0);
        assert_eq!((&*replica.url, &*replica.region), ("file:///mnt/b", "b"));
        let locks = cluster.asked::<v1::SetLockRequest>("SetLock");
        assert_eq!(
            (locks.len(), &*locks[0].store, &*locks[0].mode),
            (1, "s3://here/main", "governance")
        );
    }

    #[tokio::test]
    async fn two_buckets_of_one_name_are_refused_before_any_change() {
        let cluster = Cluster::new();
        let form = GEO.replace(
            "replica_kind=directory",
            "replica_kind=s3&replica_bucket=here&replica_folder=far&replica_endpoint=https://far",
        );
        let refused = create(cluster.ask(&format!("{KEY}&{form}"))).await;
        assert!(matches!(refused, Err(PageError::Refused { message, .. }) if message.contains("same name")));
        assert_eq!(cluster.asked::<v1::SetConnectionRequest>("SetConnection"), []);
    }

    #[tokio::test]
    async fn a_new_vault_never_replaces_a_connection_that_stores_use() {
        for (encryption, is_refused) in [("", false), ("aws:kms", true)] {
            let connections = vec![v1::Connection {
                settings: Some(v1::StoreConnection {
                    url: String::from("s3://here"),
                    access_key_id: String::from("id"),
                    server_side_encryption: encryption.to_owned(),
                    ..Default::default()
                }),
                stores: vec![String::from("s3://here/other")],
                ..Default::default()
            }];
            let cluster = Cluster::new()
                .answers("ListConnections", &v1::ListConnectionsResponse { connections })
                .answers("GetVault", &vault("ready"))
                .answers("CheckLocks", &done_job());
            assert_eq!(create(cluster.ask(&format!("{KEY}&{GEO}"))).await.is_err(), is_refused);
            assert_eq!(cluster.asked::<v1::SetConnectionRequest>("SetConnection"), []);
        }
    }

    #[tokio::test]
    async fn a_failed_probe_locks_nothing_and_shows_the_form_again_without_its_secret() {
        let cluster =
            Cluster::new()
                .answers("GetVault", &vault("ready"))
                .refuses("CheckLocks", Kind::Invalid, "no object lock");
        let page = html(crate::routes::run(cluster.ask(&format!("{KEY}&{GEO}")), true, "/vaults/new").await);
        assert!(
            page.contains("vault main exists now") && page.contains("no object lock"),
            "{page}"
        );
        assert!(
            page.contains("value=\"/mnt/b/\"") && !page.contains("hunter2"),
            "{page}"
        );
        assert_eq!(cluster.asked::<v1::SetLockRequest>("SetLock"), []);
    }

    #[tokio::test]
    async fn a_vault_in_use_is_never_changed() {
        let used = v1::Vault {
            points: 1,
            ..vault("ready")
        };
        let cluster =
            Cluster::new()
                .answers("GetVault", &used)
                .refuses("CreateVault", Kind::Fenced, "vault main exists");
        assert!(create(cluster.ask(&format!("{KEY}&{GEO}"))).await.is_err());
        assert_eq!(cluster.asked::<v1::AddStoreRequest>("AddStore"), []);
        assert_eq!(cluster.asked::<v1::RemoveVaultRequest>("RemoveVault"), []);
    }

    #[test]
    fn the_page_shows_its_commands() {
        let page = drawn(async { show(Cluster::new().ask(GEO)).await });
        for command in [
            "tresor connection set s3://here --access-key-id id --secret-file FILE",
            "tresor vault create main --store s3://here/main --store file:///mnt/b --region a --region b",
            "tresor vault store set main s3://here/main --lock 30d --lock-mode governance",
        ] {
            assert!(page.contains(command), "{command} is not in {page}");
        }
        assert_harmless(|name| {
            let fields = url(
                "",
                &["name", "bucket", "region", "folder", "ca"].map(|field| (field, name)),
            );
            drawn(async { show(Cluster::new().ask(&fields[1..])).await })
        });
    }
}
