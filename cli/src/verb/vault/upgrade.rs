//! `tresor vault upgrade`. The format is a part of the key revision, so the upgrade is a key change.

use serde_json::json;
use tresor_cli_base::app::App;
use tresor_cli_base::args::VaultUpgradeArgs;
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::confirm::confirm;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_proto::v1;
use tresor_storage::keys::Change;
use tresor_vocabulary::values::SlotAction;
use tresor_worker::home::{self, HeldVault, Home, UnlockSource};

use super::{key, key_slots};

pub(super) async fn in_home(app: &App, args: &VaultUpgradeArgs) -> Result<Answer, CliError> {
    let home = app.home("vault upgrade")?;
    let name = app.vault_name(&home, args.name.as_deref())?;
    let vault = app.open_for_change(&home, &name).await?;
    let change = change_in_home(app, &vault);
    run(app, args, &name, vault.open.keys.keyring.is_upgraded, change).await
}

pub(super) async fn in_cluster(app: &App, cluster: &Cluster, args: &VaultUpgradeArgs) -> Result<Answer, CliError> {
    let vault = super::cluster::get(app, cluster, args.name.as_deref()).await?;
    let change = change_in_cluster(app, cluster, &vault);
    run(app, args, &vault.name, key_slots::listing(&vault).upgraded, change).await
}

async fn run<T>(
    app: &App,
    args: &VaultUpgradeArgs,
    name: &str,
    is_upgraded: bool,
    change: impl Future<Output = Result<T, CliError>>,
) -> Result<Answer, CliError> {
    if !is_upgraded {
        let question =
            format!("Earlier versions of Tresor will no longer open vault {name}. Nobody can undo it. Go on?");
        confirm(&app.screen, args.yes, &question)?;
        change.await.doing(|| format!("could not upgrade vault {name}"))?;
    }
    let shown = json!({ "vault": name, "format": 2, "changed": !is_upgraded });
    let since = if is_upgraded { "already" } else { "now" };
    Ok(app
        .screen
        .answer(&shown, || format!("vault {name} {since} has format 2")))
}

async fn change_in_home(app: &App, vault: &HeldVault) -> Result<(), CliError> {
    let what = String::from("upgrade to format 2");
    Box::pin(key::change(
        app,
        vault,
        &vault.open.unlock,
        &Change::Upgrade,
        what,
        None,
    ))
    .await
    .map(drop)
}

async fn change_in_cluster(app: &App, cluster: &Cluster, vault: &v1::Vault) -> Result<v1::Vault, CliError> {
    let asked = key_slots::slot_change(SlotAction::Upgrade, "", None)?;
    Box::pin(key_slots::run_job(app, cluster, vault, asked)).await
}

/// The last step of `vault create --format 2` in a home.
pub(super) async fn new_in_home(app: &App, home: &Home, name: &str, unlock: &dyn UnlockSource) -> Result<(), CliError> {
    let upgrade = async {
        let vault = Box::pin(home::open_for_change(home, &home.vault(name)?, unlock, &app.stores)).await?;
        change_in_home(app, &vault).await
    };
    upgrade.await.doing(|| still_needs_upgrade(name))
}

/// The same in a cluster, where the two-person rule may stop it.
pub(super) async fn new_in_cluster(app: &App, cluster: &Cluster, vault: &v1::Vault) -> Result<v1::Vault, CliError> {
    change_in_cluster(app, cluster, vault)
        .await
        .doing(|| still_needs_upgrade(&vault.name))
}

fn still_needs_upgrade(name: &str) -> String {
    format!("made vault {name}, but it still needs `tresor vault upgrade {name}`")
}

/// The format of a cluster's vault. After a take-over, the cluster knows it only once a job has read the key slots.
pub(super) fn known_format(vault: &v1::Vault) -> Option<u32> {
    if key_slots::listing(vault).upgraded {
        return Some(2);
    }
    let is_own = vault.claim == 1;
    (is_own || vault.keys.as_ref().is_some_and(|keys| keys.listed)).then_some(1)
}
