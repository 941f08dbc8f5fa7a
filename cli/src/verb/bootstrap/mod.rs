//! Connects a verb with the node of its home.
//!
//! `Verb::needs` says what each verb needs. [`enter`] then runs the node in this process, or finds the process that runs it.
//!
//! Vault names and keys stay in the home. The node creates and claims the vaults (`adding`), and takes over those that it does not
//! know (`vaults`). The home then uses the node's claim, so a command may generate a vault's next keys. The node opens a vault with the
//! home's key file. Without that file, the command lends the node the key.

mod adding;
mod moved;
mod vaults;

use std::collections::BTreeSet;
use std::time::Duration;

use tresor_cli_base::app::App;
use tresor_cli_base::args::Verb;
use tresor_cli_base::args::needs::{Needs, NodeCreation, NodeFallback, NodeRequirement, VaultScope};
use tresor_cli_base::config::address::Target;
use tresor_cli_base::embedded::{
    Access, Host, MADE, NodeDirectory, NodeHandle, NodeOptions, NodeOwner, failed, find, found,
};
use tresor_cli_base::error::CliError;
use tresor_worker::home::Home;

pub(super) use adding::{NewVault, VaultAddition};
pub(super) use moved::take_over;
pub(super) use vaults::{adopt, adopt_all, follow_stores, keep_adopting, lend, lend_anew, put_catalogues};

/// How long to wait for a process that holds the lock but has no socket. It is just starting or stopping.
const PATIENCE: Duration = Duration::from_secs(20);
/// The same timeout for read-only commands. A restore then continues without the node.
const PATIENCE_TO_READ: Duration = Duration::from_secs(3);

/// Runs this home's node in-process, or finds the process that runs it. Does nothing if the verb needs no node, because it
/// targets another cluster or only reads a vault with its own key.
pub(super) async fn enter(app: &App, verb: &Verb) -> Result<(), CliError> {
    let row = verb.needs();
    if row.wants == NodeRequirement::Nothing
        || app.settings.cluster.value != Target::None
        || app.store().is_some() && row.vaults != VaultScope::Given
    {
        return Ok(());
    }
    let place = NodeDirectory::of(&app.settings.home.value);
    let is_made = place.coordinator().is_made();
    let is_made = is_made.map_err(|error| failed("could not open the node of this home", error))?;
    if !is_made && row.founds == NodeCreation::No {
        return Ok(());
    }
    // Check this before the command makes anything.
    super::check(app, verb, is_made)?;
    if reads_directly(app, row)? {
        return Ok(());
    }
    let only_reads = row.without == NodeFallback::Reads;
    if is_made {
        match place.check() {
            Err(error) if only_reads => {
                without_node(app, &error);
                return Ok(());
            }
            checked => checked?,
        }
    }
    match Box::pin(become_or_find(app, row, &place, is_made)).await {
        // Reading a vault needs only the vault and its key.
        Err(error) if only_reads && !matches!(error, CliError::Interrupted) => {
            without_node(app, &error);
            Ok(())
        }
        entered => entered,
    }
}

fn without_node(app: &App, error: &CliError) {
    app.screen.say(&format!(
        "warning: {}; reading the vault without the node",
        error.chain()
    ));
}

async fn become_or_find(app: &App, row: Needs<'_>, place: &NodeDirectory, is_made: bool) -> Result<(), CliError> {
    let patience = match row.without {
        NodeFallback::Reads => PATIENCE_TO_READ,
        NodeFallback::Fails => PATIENCE,
    };
    let works = row.wants == NodeRequirement::Worker;
    // If this process starts to run the node later, another command may be waiting for a vault.
    let may_work = works || row.founds != NodeCreation::No;
    let seat = |access| NodeHandle::new(&app.settings, &app.screen, place, row.name, may_work, access);
    let is_new = match find(place, row.name, patience).await? {
        NodeOwner::Guest { is_brief } => {
            let socket = place.socket();
            app.enter(seat(Access::Guest { socket, is_brief }));
            false
        }
        NodeOwner::Host(lock) => {
            let is_new = !is_made && found(place).await?;
            place.check()?;
            let serving = NodeOptions::once(is_new || works);
            let nothing = BTreeSet::new();
            let host = Box::pin(Host::start(&app.settings, place, lock, serving, &nothing)).await?;
            app.enter(seat(host.access()).with(host));
            is_new
        }
    };
    match Box::pin(settle(app, row, is_new)).await {
        Ok(true) => Ok(()),
        // Report the first error, not those of stopping the node.
        left => {
            if let Some(seat) = app.leave_node() {
                let _ = seat.leave(true).await;
            }
            left.map(drop)
        }
    }
}

/// Makes the node manage the vault that the verb needs. It leaves other vaults alone, because their stores may be offline.
/// Returns false if the command should read the vault directly, because the node does not manage it yet.
async fn settle(app: &App, row: Needs<'_>, is_new: bool) -> Result<bool, CliError> {
    let (home, node) = (app.home("node")?, app.node_of_home());
    let node = node.expect("it was entered before");
    let is_for_node = is_new && row.founds == NodeCreation::Needed;
    if is_for_node {
        app.screen.note(MADE);
    }
    // A protected item needs a vault. Its disks need a host, which the node knows once its worker has taken over a vault.
    if (is_for_node || row.vaults == VaultScope::Meant) && home.vaults()?.is_empty() {
        Box::pin(super::first_vault(app, &home)).await?;
    }
    if is_new && matches!(row.vaults, VaultScope::Unnamed | VaultScope::There(_)) {
        // The point or store may be in any vault.
        Box::pin(adopt_all(app, &home, &node)).await?;
    }
    let meant = meant_vault(app, &home, row)?;
    if let Some(entry) = meant.as_ref().and_then(|name| home.vault(name).ok()) {
        vaults::settle_key(app, &home, &entry).await;
    }
    match (row.vaults, meant) {
        (VaultScope::There(_), meant) if row.founds == NodeCreation::No => {
            return vaults::is_to_be_asked(app, &home, &node, meant).await;
        }
        (_, Some(name)) => {
            Box::pin(adopt(app, &home, &node, &name)).await?;
            Box::pin(lend(app, &home, &node, &name)).await?;
            if row.wants == NodeRequirement::Worker {
                Box::pin(vaults::check_key(app, &home, &name)).await?;
            }
            let id = home.vault(&name)?.id;
            if row.founds == NodeCreation::Needed && !home.has_key(id) && !vaults::is_managed(app, &home, id) {
                app.screen.note(&format!(
                    "only a passphrase opens vault {name}, so its schedules run only while `tresor node start --passphrase-file FILE` runs"
                ));
            }
        }
        // The job may belong to any vault.
        (VaultScope::Unnamed, None) if row.wants == NodeRequirement::Worker => {
            vaults::lend_all(app, &home, &node).await?;
        }
        (_, None) => {}
    }
    Ok(true)
}

fn meant_vault(app: &App, home: &Home, row: Needs<'_>) -> Result<Option<String>, CliError> {
    match row.vaults {
        VaultScope::There(given) => app.chosen_vault(home, given),
        VaultScope::Meant => app.chosen_vault(home, None),
        VaultScope::Unnamed | VaultScope::All | VaultScope::Given => Ok(None),
    }
}

/// Whether the verb can skip the node: the vault does not exist, or the verb only reads it with a key that the node lacks.
fn reads_directly(app: &App, row: Needs<'_>) -> Result<bool, CliError> {
    if !matches!(row.vaults, VaultScope::All | VaultScope::There(_)) {
        return Ok(false);
    }
    if !app.settings.home.value.exists() {
        return Ok(true);
    }
    let home = app.home("node")?;
    let vaults = home.vaults()?;
    if vaults.is_empty() {
        return Ok(true);
    }
    if row.vaults == VaultScope::All {
        return Ok(false);
    }
    let only_reads = row.founds == NodeCreation::No;
    let is_away = meant_vault(app, &home, row)?.is_some_and(|meant| {
        let entry = vaults.iter().find(|entry| entry.name == meant);
        entry.is_none_or(|entry| only_reads && !home.has_key(entry.id))
    });
    Ok(is_away || only_reads && app.has_explicit_key())
}
