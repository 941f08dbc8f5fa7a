//! `tresor vault remove`.

use std::time::Duration;

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::args::VaultRemoveArgs;
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::confirm::ask;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_proto::v1::{ListItemsRequest, ListVaultsRequest, UnprotectItemRequest, Vault};
use tresor_vocabulary::human;
use tresor_vocabulary::ids::VaultId;
use tresor_vocabulary::values::VaultState;
use tresor_worker::home::{Home, HomeError};

use crate::verb::bootstrap::adopt;
use crate::verb::wait_done;

#[derive(Serialize)]
struct Removed {
    vault: String,
    id: String,
    url: String,
    data_deleted: bool,
    objects_deleted: u64,
    /// Stores that keep the old versions of the deleted objects.
    versioned: Vec<String>,
}

/// Rejects an unknown vault before the command starts a node.
pub(crate) fn check(app: &App, args: &VaultRemoveArgs) -> Result<(), CliError> {
    app.refuse_store(&args.name)?;
    app.home("vault remove")?.vault(&args.name)?;
    Ok(())
}

/// Removes a vault from the home, and deletes its data if requested.
///
/// The node's row for a deleted vault is removed last. So after an interruption, the same command finds the row and finishes the removal.
pub(super) async fn run(app: &App, args: &VaultRemoveArgs) -> Result<Answer, CliError> {
    let name = &args.name;
    app.refuse_store(name)?;
    let home = app.home("vault remove")?;
    let node = app.node_of_home();
    let managed = match &node {
        Some(node) => node.vaults(ListVaultsRequest::default(), None).await?.rows,
        None => Vec::new(),
    };
    let (id, url, is_named) = find(&home, &managed, name)?;
    let mut objects_deleted = 0;
    if args.delete_data {
        confirm(app, args, &url)?;
        let node = node.as_ref().ok_or_else(|| app.none_chosen("vault remove"))?;
        let row = managed.iter().find(|vault| vault.id == id.to_string());
        let has_begun = row.is_some_and(|vault| vault.state() == Some(VaultState::BeingDeleted));
        if !has_begun && is_named {
            Box::pin(adopt(app, &home, node, name)).await?;
            // Deletion needs write access: the home must have the keys, and no other owner may hold the claim.
            drop(app.open_for_change(&home, name).await?);
        }
        objects_deleted = Box::pin(delete_data(app, node, &id.to_string())).await?;
        if is_named {
            forget(&home, name).await?;
        }
    }
    if let Some(node) = &node {
        // The node must forget the vault before the home does. Otherwise each of its jobs there would fail.
        let letting_go = Box::pin(let_go(node, &id.to_string())).await;
        letting_go.doing(|| format!("could not remove vault {}", human::plain(name)))?;
    }
    if let Some(seat) = app.seat() {
        seat.take_back(id);
    }
    if is_named && !args.delete_data {
        forget(&home, name).await?;
    }
    let shown = Removed {
        vault: name.clone(),
        id: id.to_string(),
        url,
        data_deleted: args.delete_data,
        versioned: managed
            .into_iter()
            .filter(|vault| vault.id == id.to_string())
            .flat_map(|vault| vault.versioned)
            .collect(),
        objects_deleted,
    };
    Ok(app.screen.answer(&shown, || text(&shown, &home)))
}

/// Returns a vault's id and URL, and whether the home lists it. After an interrupted add or removal, only the node may know the vault.
fn find(home: &Home, managed: &[Vault], name: &str) -> Result<(VaultId, String, bool), CliError> {
    let missing = match home.vault(name) {
        Ok(entry) => return Ok((entry.id, entry.url, true)),
        Err(error @ HomeError::NoVault { .. }) => error,
        Err(error) => return Err(error.into()),
    };
    let Some(left) = managed.iter().find(|vault| vault.name == name) else {
        return Err(missing.into());
    };
    // A command that adds a vault holds this lock until the home lists the vault. So no add of this vault is in progress.
    let _lock = home.lock_vaults(Duration::ZERO)?;
    let named = home.vaults()?;
    if named.iter().any(|entry| entry.id.to_string() == left.id) {
        return Err(missing.into());
    }
    Ok((id_of(left)?, left.url.clone(), false))
}

fn id_of(vault: &Vault) -> Result<VaultId, CliError> {
    let id = vault.id.parse();
    id.map_err(|_| CliError::usage(format!("the node says that {:?} is the id of a vault", vault.id)))
}

async fn forget(home: &Home, name: &str) -> Result<(), CliError> {
    let (home, forgotten) = (home.clone(), name.to_owned());
    let forgetting = tokio::task::spawn_blocking(move || home.forget_vault(&forgotten)).await;
    let forgotten = forgetting.map_err(|_| CliError::Interrupted)?;
    forgotten.doing(|| format!("could not remove vault {name}"))?;
    Ok(())
}

/// Has the node start or resume deleting a vault's data. Returns the number of deleted objects.
async fn delete_data(app: &App, node: &Cluster, id: &str) -> Result<u64, CliError> {
    let deleting = async {
        unprotect(node, id).await?;
        let job = node.delete_vault(id).await?;
        Box::pin(wait_done(app, node, job)).await
    };
    let job = Box::pin(deleting)
        .await
        .doing(|| String::from("could not delete the vault's data"))?;
    Ok(job.counts.map_or(0, |counts| counts.deletes))
}

/// Unprotects items without a policy, which only get manual backups. The user must unprotect the other items first.
async fn unprotect(node: &Cluster, vault: &str) -> Result<(), CliError> {
    let listing = ListItemsRequest {
        vault: vault.to_owned(),
        ..Default::default()
    };
    for item in node.items(listing, None).await?.rows {
        let has_policy = item.spec.as_ref().is_some_and(|spec| !spec.policy.is_empty());
        if item.protected && !has_policy {
            let request = UnprotectItemRequest {
                name: item.id,
                vault: vault.to_owned(),
                ..Default::default()
            };
            node.unprotect_item(request).await?;
        }
    }
    Ok(())
}

async fn let_go(node: &Cluster, id: &str) -> Result<(), CliError> {
    let known = node.vaults(ListVaultsRequest::default(), None).await?.rows;
    if known.iter().any(|vault| vault.id == id) {
        unprotect(node, id).await?;
        node.remove_vault(id).await?;
    }
    Ok(())
}

/// Asks for the vault's name, unless `--yes` has it.
fn confirm(app: &App, args: &VaultRemoveArgs, url: &str) -> Result<(), CliError> {
    let name = &args.name;
    if let Some(yes) = &args.yes {
        if yes == name {
            return Ok(());
        }
        return Err(CliError::usage(format!(
            "--yes names {yes:?}, but the vault is {name:?}"
        )));
    }
    if !app.screen.can_ask() {
        return Err(CliError::usage_hint(
            "deleting a vault's data needs a confirmation",
            format!("use --yes {name}"),
        ));
    }
    app.screen.say(&format!(
        "This deletes every recovery point of vault {name} at {url} for ever."
    ));
    let line = ask("Type the vault's name to confirm: ")?;
    if line == *name {
        Ok(())
    } else {
        Err(CliError::usage("not confirmed: nothing was deleted"))
    }
}

fn text(shown: &Removed, home: &Home) -> String {
    if !shown.data_deleted {
        let again = format!("tresor vault take-over {} --store {}", shown.vault, shown.url);
        return format!(
            "removed vault {} from this home; its data and key file stay, and `{again}` brings it back",
            shown.vault
        );
    }
    if let Some(stay) = super::lifecycle::versions_stay(&shown.versioned) {
        let objects = human::count(shown.objects_deleted);
        return format!(
            "removed vault {}, and marked its {objects} objects as deleted, but {stay}",
            shown.vault
        );
    }
    format!(
        "deleted vault {} with its {} objects at {}; if it had a key file, the file stays below {}",
        shown.vault,
        human::count(shown.objects_deleted),
        shown.url,
        home.root().join("keys").display()
    )
}
