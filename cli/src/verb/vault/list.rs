//! `tresor vault list` of a home. Its node knows the states and the figures.

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::error::CliError;
use tresor_cli_base::screen::Answer;

use super::output::{VaultOutput, VaultRow, table};

#[derive(Serialize)]
struct VaultListed {
    vault: String,
    id: String,
    url: String,
    added_at: String,
    key_file: bool,
}

pub(super) async fn run(app: &App) -> Result<Answer, CliError> {
    let home = app.home("vault list")?;
    let vaults = home.vaults()?.into_iter().map(|entry| VaultListed {
        key_file: home.has_key(entry.id),
        vault: entry.name,
        id: entry.id.to_string(),
        url: entry.url,
        added_at: entry.added_at,
    });
    let known = match app.node_of_home() {
        Some(node) => node.vaults(Default::default(), None).await?.rows,
        None => Vec::new(),
    };
    let row = |vault: &VaultListed| {
        let known = known.iter().find(|known| known.id == vault.id).cloned();
        VaultRow {
            name: vault.vault.clone(),
            url: vault.url.clone(),
            ..known.map(|known| VaultOutput::from(known).row()).unwrap_or_default()
        }
    };
    Ok(app.screen.rows("vaults", vaults, |vaults| {
        table(&Vec::from_iter(vaults.iter().map(row)))
    }))
}
