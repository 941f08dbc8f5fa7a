//! `tresor vault store …` and `tresor vault fail-over`.

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::args::{
    FailOverArgs, StoreAddArgs, StoreOfArgs, StoreRemoveArgs, StoreReplaceArgs, StoreSetArgs, StoreVerb,
    StoreVerifyArgs, VaultCreateArgs,
};
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::confirm::confirm;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_proto::v1::{
    self, AddStoreRequest, FailOverRequest, RemoveStoreRequest, SetStoreRequest, VerifyStoreRequest,
};
use tresor_vocabulary::human;
use tresor_vocabulary::storage_class::StorageClass;
use tresor_vocabulary::values::{StoreAction, StoreState};

use super::backup_readiness::wait_turned;
use super::cluster::of_either;
use super::create::spelled;
use super::replication_wait::{AddedStore, ReplicationGoal, wait};
use super::store_shown::{StoreOutput, table};
use super::verify_output::Verified;
use crate::verb::bootstrap::follow_stores;
use crate::verb::job::{Finished, finish};
use crate::verb::status::store_fault;
use crate::verb::wait_new;

/// Maximum points listed in text output.
const POINTS_SHOWN: usize = 20;
/// A vault up to this many bytes is copied without confirmation. A vault without points holds only its keys and some catalogues.
const LITTLE: u64 = 64 << 10;

#[derive(Serialize)]
struct StoresOutput {
    vault: String,
    stores: Vec<StoreOutput>,
}

#[derive(Serialize)]
struct RemovedOutput {
    vault: String,
    store: String,
    data_deleted: bool,
    /// The number of points that no other store had. `points` lists the first few.
    points_given_up: u64,
    points: Vec<PointNamed>,
    /// The number of further points that no remaining store can fully restore. `damaged` lists the first few.
    points_damaged: u64,
    damaged: Vec<PointNamed>,
    /// The store keeps the old versions of the deleted objects.
    versions_stay: bool,
}

#[derive(Serialize)]
struct PointNamed {
    point: String,
    item: String,
    time: String,
}

impl From<v1::Point> for PointNamed {
    fn from(point: v1::Point) -> Self {
        Self {
            point: point.id,
            item: point.item_name,
            time: point.time,
        }
    }
}

#[derive(Serialize)]
struct FailedOver {
    vault: String,
    /// The number of points that the failover targets lack. `points` lists the first few.
    only_there: u64,
    points: Vec<PointNamed>,
    /// None with `--dry-run`.
    stores: Option<Vec<StoreOutput>>,
}

pub(super) async fn run(app: &App, cluster: &Cluster, verb: StoreVerb) -> Result<Answer, CliError> {
    match verb {
        StoreVerb::Add(args) => add(app, cluster, args).await,
        StoreVerb::List { name } => list(app, cluster, name.as_deref()).await,
        StoreVerb::Drain(args) => act(app, cluster, args, StoreAction::Drain).await,
        StoreVerb::Fill(args) => act(app, cluster, args, StoreAction::Fill).await,
        StoreVerb::Remove(args) => remove(app, cluster, args).await,
        StoreVerb::Replace(args) => replace(app, cluster, args).await,
        StoreVerb::Verify(args) => verify(app, cluster, args).await,
        StoreVerb::Set(args) if args.lock.is_some() => Box::pin(super::locks::set(app, cluster, args)).await,
        StoreVerb::Set(args) => set(app, cluster, args).await,
    }
}

/// A store to add to a vault.
pub(super) struct StoreAddition {
    pub(super) url: String,
    pub(super) region: String,
    /// If empty, the region decides the role.
    pub(super) role: String,
    /// The store to replace, or empty.
    pub(super) replaces: String,
    pub(super) skip_read: bool,
    /// Wait only until the initial copy has started.
    pub(super) detach: bool,
}

/// Adds a store, and waits until it is in sync and any replaced store is removed. Returns the updated vault.
///
/// If nothing can be copied to the store, it is removed again. The usual cause is a wrong URL or wrong credentials.
async fn join(app: &App, cluster: &Cluster, vault: &v1::Vault, joins: StoreAddition) -> Result<v1::Vault, CliError> {
    let url = match cluster.is_of_home() {
        // Resolve the path only in standalone mode: a cluster's workers may see a different directory there.
        true => spelled(app, &joins.url)?,
        false => joins.url,
    };
    let shown = human::url(&url);
    let request = AddStoreRequest {
        vault: vault.id.clone(),
        url,
        region: joins.region,
        role: joins.role,
        replaces: joins.replaces.clone(),
        skip_read: joins.skip_read,
        ..Default::default()
    };
    let doing = || format!("could not add store {shown}");
    let store = cluster.add_store(request).await.doing(doing)?;
    let added = AddedStore {
        number: store.number,
        url: &store.url,
    };
    let joined = Box::pin(wait(app, cluster, vault, ReplicationGoal::Joined(added))).await;
    let now = match joined {
        Err(error) if !matches!(error, CliError::Interrupted) => {
            let request = RemoveStoreRequest {
                vault: vault.id.clone(),
                store: store.number.to_string(),
                ..Default::default()
            };
            if let Err(error) = cluster.remove_store(request).await {
                let error = CliError::from(error).chain();
                app.screen
                    .say(&format!("warning: could not take the store out again: {error}"));
            }
            return Err(error).doing(doing);
        }
        joined => joined?,
    };
    follow_stores(app, cluster, &now);
    if joins.detach {
        return Ok(now);
    }
    let mut now = Box::pin(wait(app, cluster, vault, ReplicationGoal::Whole(added))).await?;
    // The replaced store may already be removed.
    let replaced = now.stores.iter().find(|other| is_named(other, &joins.replaces));
    if let Some(number) = replaced.map(|replaced| replaced.number) {
        now = Box::pin(wait(app, cluster, vault, ReplicationGoal::Replaced(added, number))).await?;
    }
    // From now on the home finds the vault in the new store, too.
    follow_stores(app, cluster, &now);
    Ok(now)
}

/// A new vault's stores other than the first.
pub(super) fn further(app: &App, args: &VaultCreateArgs) -> Result<Vec<StoreAddition>, CliError> {
    let urls = app.more_stores();
    if args.region.len() > urls.len() + 1 {
        return Err(CliError::usage("there are more regions than stores"));
    }
    let joins = urls.iter().zip(1..).map(|(url, at)| StoreAddition {
        url: url.clone(),
        region: args.region_of(at),
        role: String::new(),
        replaces: String::new(),
        skip_read: false,
        detach: false,
    });
    Ok(joins.collect())
}

/// Adds a new vault's other stores. The vault exists even if this fails, so the error says that only a store is missing.
pub(super) async fn join_all(
    app: &App,
    cluster: &Cluster,
    vault: &str,
    joins: Vec<StoreAddition>,
) -> Result<(), CliError> {
    for joins in joins {
        let url = human::url(&joins.url);
        let joining = async {
            let vault = cluster.get_vault(vault).await?;
            Box::pin(join(app, cluster, &vault, joins)).await
        };
        joining
            .await
            .doing(|| format!("made vault {vault}, but not with all of its stores"))?;
        app.screen.note(&format!("added the store {url} to vault {vault}"));
    }
    Ok(())
}

/// Advice to renew the recovery kit or the cluster backup after a store was added.
fn kit_again(cluster: &Cluster, vault: &str) -> String {
    match cluster.is_of_home() {
        true => format!(
            "older recovery kits do not name this store; print a new one: tresor vault recovery-kit {}",
            human::plain(vault)
        ),
        false => String::from(
            "older backups of the cluster's state do not name this store; make a new one, which opens only with cluster.key: tresor cluster backup FILE",
        ),
    }
}

fn joined(app: &App, cluster: &Cluster, vault: v1::Vault) -> Answer {
    for warning in super::lifecycle::warnings(&vault) {
        app.screen.say(&format!("warning: {warning}"));
    }
    app.screen.note(&kit_again(cluster, &vault.name));
    listed(app, vault)
}

fn listed(app: &App, vault: v1::Vault) -> Answer {
    let shown = StoresOutput {
        stores: StoreOutput::all(vault.stores),
        vault: vault.name,
    };
    app.screen.answer(&shown, || match shown.stores.as_slice() {
        [] if vault.url.is_empty() => format!(
            "other teams share vault {}, so only an unlimited role sees its stores",
            human::plain(&shown.vault)
        ),
        [] => format!(
            "vault {} has one store, {}{}; `tresor vault store add` adds another one",
            human::plain(&shown.vault),
            human::url(&vault.url),
            match vault.read_every.as_str() {
                "" => String::new(),
                span => format!(", of which every byte is read within {span}"),
            }
        ),
        stores => table(stores, app.now),
    })
}

async fn list(app: &App, cluster: &Cluster, name: Option<&str>) -> Result<Answer, CliError> {
    let mut vault = of_either(app, cluster, name).await?;
    // No worker monitors the stores between commands, so probe them now.
    for store in vault
        .stores
        .iter_mut()
        .filter(|store| app.is_node_brief() && store.state() == Some(StoreState::Whole))
    {
        if let Some(why) = store_fault(app, &store.url).await {
            (store.state, store.error) = (StoreState::Away.into(), why);
        }
    }
    Ok(listed(app, vault))
}

/// After a take-over, only garbage collection has seen what the former owner wrote.
fn stored_bytes(vault: &v1::Vault) -> u64 {
    vault
        .bytes_stored
        .max(vault.sweep.as_ref().map_or(0, |sweep| sweep.stored))
}

fn name_billed_reads<'u>(app: &App, vault: &v1::Vault, is_waived: bool, survivors: impl IntoIterator<Item = &'u str>) {
    for url in survivors
        .into_iter()
        .filter(|url| !is_waived && StorageClass::is_offered_by(url))
    {
        let (size, url) = (human::size(stored_bytes(vault)), human::url(url));
        app.screen.say(&format!(
            "this reads the whole vault ({size} counted so far) from {url}, which its provider may bill; --skip-read waives that"
        ));
    }
}

/// Asks for confirmation before a large copy, because the store's provider may bill for reads.
fn ask_first(app: &App, yes: bool, vault: &v1::Vault) -> Result<(), CliError> {
    let bytes = stored_bytes(vault);
    if bytes <= LITTLE {
        return Ok(());
    }
    let question = format!(
        "The initial replication reads {} from {} and writes them to the new store. Go on?",
        human::size(bytes),
        human::url(&vault.url)
    );
    confirm(&app.screen, yes, &question)
}

async fn add(app: &App, cluster: &Cluster, args: StoreAddArgs) -> Result<Answer, CliError> {
    let vault = of_either(app, cluster, Some(&args.name)).await?;
    ask_first(app, args.yes, &vault)?;
    if let Some(at) = &args.at {
        let at = human::start_time(at, &jiff::tz::TimeZone::system())
            .ok_or_else(|| CliError::usage("--at must be a time such as 2026-12-24T22:00"))?
            .to_string();
        let request = AddStoreRequest {
            vault: vault.id,
            url: if cluster.is_of_home() {
                spelled(app, &args.url)?
            } else {
                args.url
            },
            region: args.region,
            role: args.role.unwrap_or_default(),
            at: at.clone(),
            ..Default::default()
        };
        cluster
            .add_store(request)
            .await
            .doing(|| String::from("could not add the store"))?;
        app.screen.note(&format!(
            "the first copy starts at {at}; until then nothing checks the store"
        ));
        return Ok(joined(app, cluster, of_either(app, cluster, Some(&args.name)).await?));
    }

    let joins = StoreAddition {
        url: args.url,
        region: args.region,
        role: args.role.unwrap_or_default(),
        replaces: String::new(),
        skip_read: false,
        detach: args.detach,
    };
    let now = Box::pin(join(app, cluster, &vault, joins)).await?;
    Ok(joined(app, cluster, now))
}

async fn replace(app: &App, cluster: &Cluster, args: StoreReplaceArgs) -> Result<Answer, CliError> {
    let vault = of_either(app, cluster, Some(&args.of.name)).await?;
    super::locks::warn_of_last_lock(app, &vault, &args.of.store);
    name_billed_reads(app, &vault, args.skip_read, [args.url.as_str()]);
    ask_first(app, args.yes, &vault)?;
    let old = vault.stores.iter().find(|store| is_named(store, &args.of.store));
    // A vault that has one store does not list it.
    let region = old.map_or(&vault.region, |old| &old.region);
    let joins = StoreAddition {
        url: args.url,
        region: args.region.unwrap_or_else(|| region.clone()),
        role: String::new(),
        replaces: args.of.store,
        skip_read: args.skip_read,
        detach: args.detach,
    };
    let now = Box::pin(join(app, cluster, &vault, joins)).await?;
    Ok(joined(app, cluster, now))
}

fn is_named(store: &v1::Store, name: &str) -> bool {
    store.url == name.trim_end_matches('/') || store.number.to_string() == name
}

/// Drains a store, or resumes replication to it.
async fn act(app: &App, cluster: &Cluster, args: StoreOfArgs, action: StoreAction) -> Result<Answer, CliError> {
    let vault = of_either(app, cluster, Some(&args.name)).await?;
    let request = SetStoreRequest {
        vault: vault.id.clone(),
        store: args.store,
        action: action.into(),
        ..Default::default()
    };
    change(app, cluster, &vault, request).await
}

async fn set(app: &App, cluster: &Cluster, args: StoreSetArgs) -> Result<Answer, CliError> {
    if let (Some(store), Some(class)) = (&args.store, &args.storage_class) {
        return super::storage_class::set(app, cluster, &args.name, store, class).await;
    }
    if let Some(store) = args
        .store
        .as_ref()
        .filter(|_| args.prices.is_some() || args.maintenance_budget.is_some())
    {
        return super::costs::set(app, cluster, store, &args).await;
    }
    if args.role.is_none() && args.read_every.is_none() && args.least.is_none() {
        return Err(CliError::usage(
            "say what changes: --role, --read-every, --lock, --storage-class, --prices, --maintenance-budget or --least",
        ));
    }
    let vault = of_either(app, cluster, Some(&args.name)).await?;
    let request = SetStoreRequest {
        vault: vault.id.clone(),
        store: args.store.unwrap_or_default(),
        role: args.role.unwrap_or_default(),
        read_every: args.read_every.unwrap_or_default(),
        least: args.least.unwrap_or_default(),
        ..Default::default()
    };
    change(app, cluster, &vault, request).await
}

async fn change(app: &App, cluster: &Cluster, vault: &v1::Vault, request: SetStoreRequest) -> Result<Answer, CliError> {
    let name = human::plain(&vault.name);
    let changed = cluster.set_store(request).await;
    changed.doing(|| format!("could not change the stores of vault {name}"))?;
    Ok(listed(app, cluster.get_vault(&vault.id).await?))
}

async fn remove(app: &App, cluster: &Cluster, args: StoreRemoveArgs) -> Result<Answer, CliError> {
    let of = args.of;
    let (name, store) = (human::plain(&of.name), human::url(&of.store));
    let vault = of_either(app, cluster, Some(&of.name)).await?;
    let remaining = vault.stores.iter().filter(|store| !is_named(store, &of.store));
    name_billed_reads(
        app,
        &vault,
        args.skip_read || args.lost,
        remaining.map(|store| store.url.as_str()),
    );
    if args.delete_data {
        let check = match args.skip_read {
            true => "The remaining stores are checked only for missing objects, and not for changed bytes",
            false => "A remaining store is read whole first",
        };
        let question = format!("This deletes all data of vault {name} in store {store} for ever. {check}. Go on?");
        confirm(&app.screen, args.yes, &question)?;
    }
    super::locks::warn_of_last_lock(app, &vault, &of.store);
    let doing = || format!("could not take store {store} out of vault {name}");
    let request = RemoveStoreRequest {
        vault: vault.id.clone(),
        store: of.store.clone(),
        delete_data: args.delete_data,
        lost: args.lost,
        skip_read: args.skip_read,
        ..Default::default()
    };
    if args.lost && !args.yes {
        let trial = RemoveStoreRequest {
            dry_run: true,
            ..request.clone()
        };
        let gone = cluster.remove_store(trial).await.doing(doing)?;
        let points: Vec<PointNamed> = gone.points.into_iter().map(PointNamed::from).collect();
        let count = match gone.given_up {
            0 => String::from("no recovery point"),
            count => {
                let points = named(&points, count);
                app.screen
                    .say(&format!("only store {store} has:\n{}", points.trim_end()));
                human::many(count as usize, "recovery point")
            }
        };
        let damaged: Vec<PointNamed> = gone.damaged_points.into_iter().map(PointNamed::from).collect();
        let also = match gone.damaged {
            0 => String::new(),
            count => {
                app.screen.say(&format!(
                    "no other store can restore these whole:\n{}",
                    named(&damaged, count).trim_end()
                ));
                format!(" It leaves {} damaged.", human::many(count as usize, "recovery point"))
            }
        };
        app.screen
            .say("a lost store can no longer repair corrupt data in the other stores");
        let question = format!("This takes store {store} out of vault {name}, and gives up {count}.{also} Go on?");
        confirm(&app.screen, false, &question)?;
    }
    let removed = cluster.remove_store(request).await;
    if removed.is_err() && app.is_node_brief() {
        // The check may have found missing objects, and no other process would resync them.
        let _ = Box::pin(fill_due(app, cluster, &vault)).await;
    }
    let removed = removed.doing(doing)?;
    let leaving = vault.stores.iter().find(|store| is_named(store, &of.store));
    let versions_stay = args.delete_data && leaving.is_some_and(|store| vault.versioned.contains(&store.url));
    if removed.job > 0 {
        Box::pin(wait_new(app, cluster, removed.job)).await.doing(doing)?;
    }
    follow_stores(app, cluster, &cluster.get_vault(&vault.id).await?);
    let shown = RemovedOutput {
        vault: vault.name,
        store: store.clone(),
        data_deleted: args.delete_data,
        points_given_up: removed.given_up,
        points_damaged: removed.damaged,
        damaged: removed.damaged_points.into_iter().map(PointNamed::from).collect(),
        versions_stay,
        points: removed.points.into_iter().map(PointNamed::from).collect(),
    };
    Ok(app.screen.answer(&shown, || removed_text(&shown)))
}

fn removed_text(shown: &RemovedOutput) -> String {
    let data = if shown.versions_stay {
        "its data are marked as deleted, but their old versions stay until a lifecycle rule for noncurrent versions removes them"
    } else if shown.data_deleted {
        "its data are deleted"
    } else {
        "its data stay there"
    };
    let lost = match shown.points_given_up {
        0 => String::new(),
        count => {
            let points = human::many(count as usize, "recovery point");
            format!("; {points} had no other copy:\n{}", named(&shown.points, count))
        }
    };
    let (store, vault) = (&shown.store, human::plain(&shown.vault));
    let mut text = format!("took store {store} out of vault {vault}; {data}{}", lost.trim_end());
    if shown.points_damaged > 0 {
        let points = human::many(shown.points_damaged as usize, "recovery point");
        text.push_str(&format!(
            "\nno remaining store can restore {points} whole:\n{}",
            named(&shown.damaged, shown.points_damaged)
        ));
    }
    text.trim_end().to_owned()
}

/// Lists the first of `count` points, one per line.
fn named(points: &[PointNamed], count: u64) -> String {
    let some = points.iter().take(POINTS_SHOWN);
    let mut text: String = some
        .map(|point| format!("  {} of {}\n", point.time, human::plain(&point.item)))
        .collect();
    if count as usize > POINTS_SHOWN.min(points.len()) {
        text.push_str("  …\n");
    }
    text
}

async fn verify(app: &App, cluster: &Cluster, args: StoreVerifyArgs) -> Result<Answer, CliError> {
    let Some(level) = args.level else {
        return Box::pin(super::locks::verify(
            app,
            cluster,
            Some(&args.of.name),
            Some(args.of.store),
            None,
            args.detach.detach,
        ))
        .await;
    };
    let vault = of_either(app, cluster, Some(&args.of.name)).await?;
    let doing = || format!("could not verify store {}", human::url(&args.of.store));
    let request = VerifyStoreRequest {
        vault: vault.id,
        store: args.of.store.clone(),
        level: level.word().to_owned(),
        ..Default::default()
    };
    let job = cluster.verify_store(request).await.doing(doing)?;
    let finished = Box::pin(finish(app, cluster, job, args.detach.detach)).await;
    match finished.doing(doing)? {
        Finished::Detached(answer) => Ok(answer),
        Finished::Done(job) => Ok(Verified::new(app, cluster, *job).answer(app)),
    }
}

pub(super) async fn fail_over(app: &App, cluster: &Cluster, args: FailOverArgs) -> Result<Answer, CliError> {
    let vault = of_either(app, cluster, Some(&args.name)).await?;
    let name = human::plain(&vault.name);
    let doing = || format!("could not make other stores the direct ones of vault {name}");
    if app.is_node_brief() {
        // A store that was offline when the last command ended may be online again.
        Box::pin(wait(app, cluster, &vault, ReplicationGoal::Answered))
            .await
            .doing(doing)?;
    }
    let request = FailOverRequest {
        vault: vault.id.clone(),
        to: args.to,
        now: args.now,
        dry_run: args.dry_run,
        ..Default::default()
    };
    let said = cluster.fail_over(request).await.doing(doing)?;
    let stores = match args.dry_run {
        true => None,
        false => {
            let begun = cluster.get_vault(&vault.id).await.doing(doing)?;
            let now = match begun.turning.is_empty() {
                true => begun,
                false => Box::pin(wait_turned(app, cluster, &begun)).await.doing(doing)?,
            };
            follow_stores(app, cluster, &now);
            Some(StoreOutput::all(now.stores))
        }
    };
    let shown = FailedOver {
        vault: vault.name,
        only_there: said.only_there,
        points: said.points.into_iter().map(PointNamed::from).collect(),
        stores,
    };
    Ok(app.screen.answer(&shown, || failed_over(&shown, app.now)))
}

fn failed_over(shown: &FailedOver, now: jiff::Timestamp) -> String {
    let mut text = String::new();
    if shown.only_there > 0 {
        let count = human::many(shown.only_there as usize, "recovery point");
        text.push_str(&format!("only the other stores have {count}:\n"));
        text.push_str(&named(&shown.points, shown.only_there));
    }
    match &shown.stores {
        Some(stores) => text.push_str(&table(stores, now)),
        None if shown.only_there == 0 => text.push_str("these stores have every recovery point"),
        None => {}
    }
    text.trim_end().to_owned()
}

/// Waits until all reachable stores of a vault have a backup's new point. Needed with a per-command node.
pub(super) async fn fill_due(app: &App, cluster: &Cluster, vault: &v1::Vault) -> Result<(), CliError> {
    if vault.stores.is_empty() {
        return Ok(());
    }
    let now = Box::pin(wait(app, cluster, vault, ReplicationGoal::AllWhole)).await?;
    for store in StoreOutput::all(now.stores) {
        if let Some(why) = store.why_behind() {
            app.screen.say(&format!(
                "warning: store {} does not have everything ({why}); a later backup tries again",
                store.url()
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn point(item: &str) -> PointNamed {
        PointNamed {
            point: "ab".repeat(16),
            item: item.to_owned(),
            time: String::from("2026-03-10T02:00:00Z"),
        }
    }

    #[test]
    fn a_lost_store_that_leaves_says_which_points_go_with_it() {
        let mut shown = RemovedOutput {
            vault: String::from("main"),
            store: String::from("file:///old"),
            data_deleted: false,
            points_given_up: 3,
            points_damaged: 0,
            damaged: Vec::new(),
            versions_stay: false,
            points: vec![point("web"), point("db")],
        };
        insta::assert_snapshot!(removed_text(&shown), @"
        took store file:///old out of vault main; its data stay there; 3 recovery points had no other copy:
          2026-03-10T02:00:00Z of web
          2026-03-10T02:00:00Z of db
          …
        ");
        shown.points_given_up = 0;
        assert_eq!(
            removed_text(&shown),
            "took store file:///old out of vault main; its data stay there"
        );
    }

    #[test]
    fn a_fail_over_names_what_only_the_other_stores_have() {
        let mut shown = FailedOver {
            vault: String::from("main"),
            only_there: 2,
            points: vec![point("web"), point("db")],
            stores: None,
        };
        let now = "2026-03-10T12:00:00Z".parse().expect("a time");
        insta::assert_snapshot!(failed_over(&shown, now), @"
        only the other stores have 2 recovery points:
          2026-03-10T02:00:00Z of web
          2026-03-10T02:00:00Z of db
        ");
        (shown.only_there, shown.points) = (0, Vec::new());
        assert_eq!(failed_over(&shown, now), "these stores have every recovery point");
    }

    #[test]
    fn a_first_copy_starts_at_the_beginning_of_its_day_or_minute() {
        let zone = jiff::tz::TimeZone::fixed(jiff::tz::offset(1));
        for text in ["2026-12-29", "2026-12-29 00:00", "2026-12-28T23:00:00Z"] {
            assert_eq!(
                super::human::start_time(text, &zone),
                "2026-12-28T23:00:00Z".parse().ok()
            );
        }
        assert_eq!(super::human::start_time("soon", &zone), None);
    }
}
