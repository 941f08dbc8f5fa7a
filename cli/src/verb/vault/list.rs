//! `tresor vault list` reads only the home, and contacts no store.

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::error::CliError;
use tresor_cli_base::screen::Answer;
use tresor_vocabulary::human::Table;

#[derive(Serialize)]
struct VaultListed {
    vault: String,
    id: String,
    url: String,
    added_at: String,
    key_file: bool,
}

pub(super) fn run(app: &App) -> Result<Answer, CliError> {
    let home = app.home("vault list")?;
    let vaults = home.vaults()?.into_iter().map(|entry| VaultListed {
        key_file: home.has_key(entry.id),
        vault: entry.name,
        id: entry.id.to_string(),
        url: entry.url,
        added_at: entry.added_at,
    });
    Ok(app.screen.rows("vaults", vaults, text))
}

fn text(vaults: &[VaultListed]) -> String {
    if vaults.is_empty() {
        return String::from("no vaults in this home; the first backup makes one");
    }
    let mut table = Table::new(&["vault", "store", "key", "since"]);
    for vault in vaults {
        let key = if vault.key_file { "in this home" } else { "elsewhere" };
        table.row([
            vault.vault.clone(),
            vault.url.clone(),
            key.to_owned(),
            vault.added_at.clone(),
        ]);
    }
    table.render()
}
