//! Tells the operator how to open the console that `tresor setup` has started.

use std::process::Command;

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::cluster::SavedLogin;

use super::choices::{Choices, ConsoleTls};
use super::system::finish;
use crate::verb::console::self_signed;

/// The home of the console's service.
const CONSOLE_HOME: &str = "/var/lib/tresor-console";

#[derive(Serialize)]
pub(super) struct ConsoleAccess {
    /// Unknown behind a proxy.
    url: Option<String>,
    /// Of a self-signed certificate.
    certificate_fingerprint: Option<String>,
    /// Missing if root has no login on this host.
    sign_in_link: Option<String>,
}

impl ConsoleAccess {
    /// `address` is the `HOST:PORT` at which other hosts reach this one.
    pub(super) fn of(app: &App, choices: &Choices, address: &str) -> Self {
        let listen = choices.console_address();
        let url = match (&choices.console_tls, listen.ip().is_unspecified()) {
            (Some(ConsoleTls::BehindProxy), _) => None,
            (_, true) => address
                .rsplit_once(':')
                .map(|(host, _)| format!("https://{host}:{}", listen.port())),
            (_, false) => Some(format!("https://{listen}")),
        };
        let fingerprint = self_signed::fingerprint(CONSOLE_HOME.as_ref());
        let fingerprint = fingerprint.filter(|_| choices.console_tls == Some(ConsoleTls::SelfSigned));
        Self {
            certificate_fingerprint: fingerprint.map(|fingerprint| fingerprint.to_string()),
            sign_in_link: url.as_ref().and_then(|url| sign_in_link(app, choices, url)),
            url,
        }
    }

    pub(super) fn text(&self) -> String {
        let url = self.url.as_deref().unwrap_or("https://PROXY");
        let mut text = match &self.sign_in_link {
            Some(link) => format!("Open the console with this link. It works once within ten minutes:\n  {link}\n"),
            None => String::new(),
        };
        if let Some(fingerprint) = &self.certificate_fingerprint {
            text += &format!(
                "Your browser will warn of the self-signed certificate. Go on only if its SHA-256 fingerprint is:\n  {fingerprint}\n"
            );
        }
        text + &format!("For a new link, run this on a coordinator: tresor cluster sign-in link {url}")
    }
}

/// Uses the login of the first administrator, or else that of root on a coordinator.
fn sign_in_link(app: &App, choices: &Choices, url: &str) -> Option<String> {
    let home = &app.settings.home.value;
    let mut command = Command::new(std::env::current_exe().ok()?);
    command.env_remove("TRESOR_CLUSTER").arg("--quiet");
    if let Some(login) = choices
        .cluster
        .as_ref()
        .filter(|name| SavedLogin::names(home).is_ok_and(|all| all.contains(name)))
    {
        command.arg("--home").arg(home).args(["--cluster", login]);
    } else if !choices.needs(super::unit::Unit::Coordinator) {
        // Root's default may be another cluster, whose link this console must not get.
        return None;
    } else {
        let mut login = Command::new(command.get_program());
        finish(login.args(["--quiet", "--home"]).arg(home).args(["login", "--local"])).ok()?;
        command
            .arg("--home")
            .arg(home)
            .args(["--cluster", super::root_login::NAME]);
    }
    let link = finish(command.args(["cluster", "sign-in", "link", url])).ok()?;
    Some(link.trim().to_owned())
}
