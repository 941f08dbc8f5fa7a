//! `tresor item …`.

mod many;
mod moving;
mod output;
mod protect;

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::args::{ItemListArgs, ItemRenameArgs, ItemUnprotectArgs, ItemVerb};
use tresor_cli_base::cluster::ListedRows;
use tresor_cli_base::confirm::confirm;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_proto::v1::{
    GetItemRequest, ItemSpec, ListItemsRequest, LocateItemRequest, UnprotectItemRequest, UpdateItemRequest,
};
use tresor_vocabulary::human;

use super::machine;
use super::output::note_more;
use output::{ItemOutput, table};

pub use protect::check;

#[derive(Serialize)]
struct Items {
    items: Vec<ItemOutput>,
    more: bool,
}

pub async fn run(app: &App, verb: ItemVerb) -> Result<Answer, CliError> {
    match verb {
        ItemVerb::Protect(args) => Box::pin(protect::run(app, *args)).await,
        ItemVerb::List(args) => list(app, args).await,
        ItemVerb::Show { item } => show(app, item).await,
        ItemVerb::Rename(args) => rename(app, args).await,
        ItemVerb::Move(args) => Box::pin(moving::run(app, args)).await,
        ItemVerb::Unprotect(args) => unprotect(app, args).await,
        ItemVerb::Each(args) => Box::pin(many::run(app, args)).await,
        ItemVerb::Accept { item } => {
            let request = tresor_proto::v1::AcceptItemRequest {
                name: item.clone(),
                vault: app.cluster_vault(None),
                ..Default::default()
            };
            let accepted = app.need_cluster("item accept")?.accept_item(request).await;
            let shown = ItemOutput::from(accepted.doing(|| format!("could not accept the change of {item}"))?);
            Ok(app.screen.answer(&shown, || {
                human::plain(&format!(
                    "accepted the change of {item}, and released its last clean point"
                ))
            }))
        }
        ItemVerb::Locate { item, worker } => locate(app, item, worker).await,
        ItemVerb::Discover(args) => machine::discover(app, args).await,
        ItemVerb::Rule(verb) => machine::rule(app, verb).await,
    }
}

async fn list(app: &App, args: ItemListArgs) -> Result<Answer, CliError> {
    let cluster = app.cluster_to_list("item list")?;
    let selected = many::request(app, args.select);
    let is_filtered =
        !selected.labels.is_empty() || !selected.policy.is_empty() || !selected.host.is_empty() || args.state.is_some();
    let request = ListItemsRequest {
        // The command line spells states with hyphens instead of spaces.
        state: args.state.map(|state| state.replace('-', " ")).unwrap_or_default(),
        ..selected
    };
    let most = args.limit.most(app.screen.is_for_person());
    let listed = match cluster {
        Some(cluster) => cluster.items(request, most).await,
        None => Ok(ListedRows::new()),
    };
    let listed = listed.doing(|| String::from("could not list items"))?;
    let shown = Items {
        items: listed.rows.into_iter().map(ItemOutput::from).collect(),
        more: listed.more,
    };
    note_more(app, shown.more, shown.items.len());
    Ok(app.screen.answer(&shown, || match shown.items.is_empty() {
        false => table(&shown.items, app.now),
        true if is_filtered => String::from("no such items"),
        true => String::from("no items; `tresor item protect ITEM DISK` makes one"),
    }))
}

async fn show(app: &App, name: String) -> Result<Answer, CliError> {
    let request = GetItemRequest {
        name: name.clone(),
        vault: app.cluster_vault(None),
    };
    let item = app.need_cluster("item show")?.get_item(request).await;
    let item = ItemOutput::from(item.doing(|| format!("could not show item {name}"))?);
    Ok(app.screen.answer(&item, || item.text(app.now)))
}

async fn locate(app: &App, name: String, worker: Option<String>) -> Result<Answer, CliError> {
    let request = LocateItemRequest {
        name: name.clone(),
        vault: app.cluster_vault(None),
        worker: worker.clone().unwrap_or_default(),
        ..Default::default()
    };
    let item = app.need_cluster("item locate")?.locate_item(request).await;
    let item = ItemOutput::from(item.doing(|| format!("could not locate item {name}"))?);
    let host = worker.unwrap_or_else(|| String::from("the only worker"));
    Ok(app.screen.answer(&item, || {
        human::plain(&format!(
            "backups of {name} read its disks on {host}, until the VM runs elsewhere"
        ))
    }))
}

async fn rename(app: &App, args: ItemRenameArgs) -> Result<Answer, CliError> {
    let cluster = app.need_cluster("item rename")?;
    let ItemRenameArgs { item, name } = args;
    let vault = app.cluster_vault(None);
    let doing = || format!("could not rename item {item}");
    let request = GetItemRequest {
        name: item.clone(),
        vault: vault.clone(),
    };
    let known = cluster.get_item(request).await.doing(doing)?;
    let request = UpdateItemRequest {
        name: item.clone(),
        vault,
        spec: Some(ItemSpec {
            name,
            ..known.spec.unwrap_or_default()
        }),
        version: known.version,
        ..Default::default()
    };
    let shown = ItemOutput::from(cluster.update_item(request).await.doing(doing)?);
    Ok(app.screen.answer(&shown, || {
        human::plain(&format!("renamed item {item} to {}", shown.item))
    }))
}

async fn unprotect(app: &App, args: ItemUnprotectArgs) -> Result<Answer, CliError> {
    let cluster = app.need_cluster("item unprotect")?;
    let name = human::plain(&args.item);
    confirm(
        &app.screen,
        args.yes,
        &format!("The cluster will no longer back up {name}. Continue?"),
    )?;
    let request = UnprotectItemRequest {
        name: args.item,
        vault: app.cluster_vault(None),
        ..Default::default()
    };
    let item = cluster.unprotect_item(request).await;
    let item = item.doing(|| format!("could not unprotect item {name}"))?;
    if cluster.is_of_home() {
        Box::pin(super::machine::after_unprotect(app, &item)).await;
    }
    let item = ItemOutput::from(item);
    Ok(app.screen.answer(&item, || {
        human::plain(&format!(
            "{} is no longer backed up; its points in vault {} stay",
            item.item, item.vault
        ))
    }))
}
