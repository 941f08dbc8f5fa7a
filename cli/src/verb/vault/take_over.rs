//! `tresor vault take-over`.

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_proto::v1::{ListVaultsRequest, Vault};
use tresor_storage::keys::{Change, NewKeySlot, Unlock};
use tresor_storage::vault::claim;
use tresor_vocabulary::human;
use tresor_worker::home::{self, Home, HomeError, OpenVault, Stores as _, VaultEntry, VaultSelector};

use super::key::home_key;
use crate::verb::bootstrap::VaultAddition;

#[derive(Serialize)]
struct FormerHolder {
    host: String,
    since: String,
}

#[derive(Serialize)]
struct TakeOverOutput {
    vault: String,
    id: String,
    url: String,
    claim: u64,
    from: Option<FormerHolder>,
    /// The key slot of this home's new key file.
    slot_made: Option<String>,
}

pub(super) async fn run(app: &App, name: Option<&str>) -> Result<Answer, CliError> {
    let home = app.home("vault take-over")?;
    let name = app.vault_name(&home, name)?;
    refuse_known(app, &home, &name).await?;
    let taken = Box::pin(take_over(app, &home, &name)).await;
    let shown = taken.doing(|| format!("could not take over vault {name}"))?;
    Ok(app.screen.answer(&shown, || text(&shown)))
}

async fn take_over(app: &App, home: &Home, name: &str) -> Result<TakeOverOutput, CliError> {
    let open = Box::pin(open(app, home, name)).await?;
    let adding = Box::pin(VaultAddition::begin(app, home, name, &open.url)).await?;
    let former = claim::holder(open.vault.backend.as_ref(), open.vault.id).await?;
    let entry = Box::pin(adding.take_over(&open)).await?;
    let slot_made = own_key(app, home, &open, &entry).await?;
    adding.enter(&entry)?;
    if let Some(node) = app.node_of_home() {
        Box::pin(super::locks::resume(app, &node, &entry.id.to_string())).await;
    }
    let from = former.and_then(|(_, claim)| claim).map(|claim| FormerHolder {
        host: claim.holder,
        since: claim.claimed_at,
    });
    Ok(TakeOverOutput {
        claim: home::kept_claim(home, entry.id)?.map_or(0, |claim| claim.number),
        vault: entry.name,
        id: entry.id.to_string(),
        url: entry.url,
        from,
        slot_made,
    })
}

/// Opens the vault at `--store`, or the named one. Any key that opens the vault authorises the takeover.
async fn open(app: &App, home: &Home, name: &str) -> Result<OpenVault, CliError> {
    let known = home.vaults()?.into_iter().find(|entry| entry.name == name);
    let store = app.store().map(|url| app.stores.open(url, false));
    let url = store.transpose().map_err(HomeError::from)?.map(|store| store.url);
    let place = match (&known, &url) {
        (Some(known), Some(url)) if known.url != *url => return Err(HomeError::NameTaken(name.to_owned()).into()),
        (None, Some(url)) => VaultSelector::Url(url),
        // Use only the first store that opens. The claim is written there first.
        _ => VaultSelector::Alone(name),
    };
    let opening = home::open_for_reading(Some(home), place, &app.secrets, &app.stores);
    Ok(Box::pin(opening).await?)
}

/// Refuses a vault that the node of this home already manages. A new claim would stop the node's own jobs.
async fn refuse_known(app: &App, home: &Home, name: &str) -> Result<(), CliError> {
    let Some(node) = app.node_of_home() else { return Ok(()) };
    let listed = node.vaults(ListVaultsRequest::default(), None).await;
    let managed = listed
        .doing(|| String::from("could not list the vaults of the node"))?
        .rows;
    // Ignore leftovers of an interrupted command, which the home does not list.
    let named = home.vaults()?;
    let is_named = |vault: &&Vault| named.iter().any(|entry| entry.id.to_string() == vault.id);
    let Some(vault) = managed.iter().filter(is_named).find(|vault| vault.name == name) else {
        return Ok(());
    };
    Err(CliError::usage_hint(
        format!("the node of this home already manages vault {}", human::plain(name)),
        format!(
            "if another home has taken it over, run `tresor item unprotect ITEM` for its items, then `tresor vault remove {name}`, which keeps the data, then `tresor vault take-over {name} --store {}`",
            vault.url
        ),
    ))
}

/// Creates a key file in this home if a recovery kit opened the vault, so that the kit can be put away. A passphrase changes nothing.
pub(super) async fn own_key(
    app: &App,
    home: &Home,
    open: &OpenVault,
    entry: &VaultEntry,
) -> Result<Option<String>, CliError> {
    if home.has_key(entry.id) || !matches!(open.unlock, Unlock::Kit(_)) {
        return Ok(None);
    }
    let opening = home::open_for_change(home, entry, &app.secrets, &app.stores);
    let vault = Box::pin(opening).await?;
    // The former home keeps its key slot, so its owner can still read until that slot is removed.
    let slot = format!("home-{}", vault.claim.cluster);
    let add = |unlock| Change::Add(NewKeySlot::full(&slot, unlock));
    Box::pin(home_key(app, home, &vault, add, format!("add key slot {slot}")))
        .await
        .doing(|| String::from("could not make a key file for this home"))?;
    Ok(Some(slot))
}

fn text(shown: &TakeOverOutput) -> String {
    let from = match &shown.from {
        Some(FormerHolder { host, since }) => format!(", which {} held since {since}", human::plain(host)),
        None => String::new(),
    };
    let key = match &shown.slot_made {
        Some(slot) => format!("\nthis home now has its own key file, in key slot {slot}"),
        None => String::new(),
    };
    format!(
        "this home now writes to vault {} at {}{from}{key}",
        shown.vault, shown.url
    )
}
