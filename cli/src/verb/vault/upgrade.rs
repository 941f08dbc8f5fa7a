//! `tresor vault upgrade`. The format is a part of the key revision, so the upgrade is a key change.

use serde_json::json;
use tresor_cli_base::app::App;
use tresor_cli_base::args::VaultUpgradeArgs;
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::confirm::confirm;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_storage::keys::Change;
use tresor_vocabulary::values::SlotAction;

use super::{key, key_slots};

pub(super) async fn in_home(app: &App, args: &VaultUpgradeArgs) -> Result<Answer, CliError> {
    let home = app.home("vault upgrade")?;
    let name = app.vault_name(&home, args.name.as_deref())?;
    let vault = app.open_for_change(&home, &name).await?;
    let what = String::from("upgrade to format 2");
    let change = Box::pin(key::change(
        app,
        &vault,
        &vault.open.unlock,
        &Change::Upgrade,
        what,
        None,
    ));
    run(app, args, &name, vault.open.keys.keyring.is_upgraded, change).await
}

pub(super) async fn in_cluster(app: &App, cluster: &Cluster, args: &VaultUpgradeArgs) -> Result<Answer, CliError> {
    let vault = super::cluster::get(app, cluster, args.name.as_deref()).await?;
    let asked = key_slots::slot_change(SlotAction::Upgrade, "", None)?;
    let change = Box::pin(key_slots::run_job(app, cluster, &vault, asked));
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
