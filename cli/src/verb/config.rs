//! `tresor config show`.

use std::collections::BTreeMap;

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::cluster::SavedLogin;
use tresor_cli_base::config::address::list;
use tresor_cli_base::config::{SettingRow, StoreTable};
use tresor_cli_base::error::CliError;
use tresor_cli_base::screen::Answer;
use tresor_vocabulary::human::Table;

#[derive(Serialize)]
struct LoginOutput {
    cluster: String,
    cluster_id: Option<String>,
    addresses: Option<String>,
    ca_fingerprint: Option<String>,
    /// Why this login cannot be used.
    problem: Option<String>,
}

#[derive(Serialize)]
struct ConfigOutput<'a> {
    settings: Vec<SettingRow>,
    stores: &'a BTreeMap<String, StoreTable>,
    /// The logins of `tresor login`, without their secrets.
    logins: Vec<LoginOutput>,
}

/// Shows every setting and its origin. Secrets are in files, and the settings only name those.
pub(crate) fn show(app: &App) -> Result<Answer, CliError> {
    let shown = look_at(app)?;
    Ok(app.screen.answer(&shown, || text(&shown)))
}

/// The same data for a support bundle.
pub(crate) fn look(app: &App) -> Result<impl Serialize, CliError> {
    look_at(app)
}

fn look_at(app: &App) -> Result<ConfigOutput<'_>, CliError> {
    let home = &app.settings.home.value;
    let login = |name: String| match SavedLogin::load(home, &name) {
        Ok(kept) => LoginOutput {
            cluster_id: kept.as_ref().map(|kept| kept.cluster.clone()),
            ca_fingerprint: kept.as_ref().and_then(SavedLogin::ca_fingerprint),
            addresses: kept.map(|kept| list(&kept.addresses)),
            cluster: name,
            problem: None,
        },
        Err(error) => LoginOutput {
            cluster: name,
            cluster_id: None,
            addresses: None,
            ca_fingerprint: None,
            problem: Some(error.chain()),
        },
    };
    Ok(ConfigOutput {
        settings: app.settings.shown(),
        stores: &app.settings.stores,
        logins: SavedLogin::names(home)?.into_iter().map(login).collect(),
    })
}

fn text(shown: &ConfigOutput<'_>) -> String {
    let mut table = Table::new(&["setting", "value", "from"]);
    for SettingRow { setting, value, origin } in &shown.settings {
        let value = value.clone().unwrap_or_else(|| String::from("-"));
        table.row([(*setting).to_owned(), value, origin.describe()]);
    }
    let mut text = table.render();
    for (url, store) in shown.stores {
        text.push_str(&format!("\n\n[stores.{url:?}]\n"));
        // The table was parsed from TOML, so serializing it cannot fail.
        text.push_str(toml::to_string(store).unwrap_or_default().trim_end());
    }
    if !shown.logins.is_empty() {
        let mut table = Table::new(&["login", "cluster", "addresses", "ca fingerprint", ""]);
        for login in &shown.logins {
            table.row([
                login.cluster.clone(),
                login.cluster_id.clone().unwrap_or_default(),
                login.addresses.clone().unwrap_or_default(),
                login.ca_fingerprint.clone().unwrap_or_default(),
                login.problem.clone().unwrap_or_default(),
            ]);
        }
        text.push_str(&format!("\n\n{}", table.render()));
    }
    text
}
