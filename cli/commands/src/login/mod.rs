//! `tresor login` and `tresor logout`.

mod browser;
mod keystone;

use std::path::PathBuf;

use serde::Serialize;
use serde_json::json;
use tresor_cli_base::app::App;
use tresor_cli_base::args::{LoginArgs, LogoutArgs};
use tresor_cli_base::cluster::{Cluster, ClusterError, SavedLogin, meet, parse_token};
use tresor_cli_base::config::address::{Target, check_cluster_name, list, parse_addresses};
use tresor_cli_base::config::{Origin, read_text};
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_proto::tls::Fingerprint;
use tresor_proto::token::ApiToken;
use tresor_proto::v1::{WhoAmIRequest, WhoAmIResponse};
use tresor_vocabulary::human;
use zeroize::Zeroizing;

const TOKEN_FILE: &str = "TRESOR_TOKEN_FILE";

#[derive(Serialize)]
struct LoggedIn {
    cluster: String,
    cluster_id: String,
    addresses: Vec<String>,
    name: String,
    role: String,
    expires: Option<String>,
    folder: String,
}

/// Verifies the token against the cluster, then saves the login.
pub async fn login(app: &App, args: LoginArgs) -> Result<Answer, CliError> {
    let usage = |why: String| CliError::usage(why);
    let addresses = parse_addresses(args.addresses.as_deref().unwrap_or_default()).map_err(usage)?;
    let pinned = parse_fingerprint(args.ca_fingerprint.as_deref().unwrap_or_default())?;
    if let Some(name) = &args.name {
        check_cluster_name(name).map_err(usage)?;
    }
    let doing = || format!("could not log in to {}", list(&addresses));
    // Authenticate the cluster before asking for the token.
    let patience = app.settings.cluster_patience.value;
    let met = meet(&addresses, pinned, patience, &app.screen).await.doing(doing)?;
    let token = if args.sso || args.openstack {
        let cluster = Cluster::members(&list(&addresses), &met, &addresses, None, patience, &app.screen)?;
        let text = match args.openstack {
            true => Box::pin(keystone::sign_in(&cluster, &args)).await,
            false => Box::pin(browser::sign_in(app, &cluster, args.sso_port)).await,
        };
        parse_token(&text.doing(doing)?).map_err(|why| usage(why.to_string()))?
    } else {
        token(app, &args)?
    };
    let kept = SavedLogin {
        name: args.name.clone().unwrap_or_else(|| list(&addresses)),
        cluster: met.cluster,
        addresses: addresses.clone(),
        given: addresses.clone(),
        ca: met.ca,
        token,
    };
    Box::pin(verify_and_save(app, kept, args.name.is_some())).await
}

/// Saves a login if the cluster accepts its token. Unless it `is_named`, it gets the name of its cluster.
pub async fn verify_and_save(app: &App, mut kept: SavedLogin, is_named: bool) -> Result<Answer, CliError> {
    let given = list(&kept.given);
    let doing = || format!("could not log in to {given}");
    let cluster = Cluster::kept(&kept, app.settings.cluster_patience.value, &app.screen)?;
    let me = cluster.who_am_i(WhoAmIRequest {}).await.doing(doing)?;
    if !is_named {
        kept.name = name(&me, &kept.cluster);
    }
    // The cluster may know more addresses than the user typed.
    if let Some(known) = cluster.nearest_first(&me.coordinators) {
        kept.addresses = known;
    }
    let folder = kept.save(&app.settings.home.value).doing(doing)?;
    let shown = LoggedIn {
        cluster: kept.name,
        cluster_id: kept.cluster,
        addresses: kept.addresses.iter().map(ToString::to_string).collect(),
        name: me.name,
        role: me.role,
        expires: crate::output::some(me.expires),
        folder: folder.display().to_string(),
    };
    Ok(app.screen.answer(&shown, || text(&shown)))
}

/// Parses a fingerprint, also in the colon-separated form that some programs print. That of a Kubernetes Secret ends with a newline.
pub fn parse_fingerprint(text: &str) -> Result<Fingerprint, CliError> {
    let digits: String = text.trim().chars().filter(|c| *c != ':').collect();
    digits.to_ascii_lowercase().parse().map_err(|_| {
        CliError::usage(String::from(
            "--ca-fingerprint: write the 64 hexadecimal digits that `tresor cluster init` printed",
        ))
    })
}

/// Reads the token from the named file, or asks for it.
fn token(app: &App, args: &LoginArgs) -> Result<ApiToken, CliError> {
    let variable = std::env::var_os(TOKEN_FILE).filter(|path| !path.is_empty());
    let text = match args.token_file.clone().or(variable.map(PathBuf::from)) {
        Some(path) => read_text(&path)?,
        None if app.screen.can_ask() => {
            let asked = rpassword::prompt_password("Token: ").map(Zeroizing::new);
            asked.map_err(CliError::file("ask on", "the terminal"))?
        }
        None => {
            return Err(CliError::usage_hint(
                "no token, and no terminal to ask for it",
                format!("use --token-file FILE, or set {TOKEN_FILE}"),
            ));
        }
    };
    parse_token(&text).map_err(|why| CliError::usage(why.to_string()))
}

/// The cluster's own name if it is valid as a directory name, or else a name derived from its id.
fn name(me: &WhoAmIResponse, cluster: &str) -> String {
    if check_cluster_name(&me.cluster_name).is_ok() {
        return me.cluster_name.clone();
    }
    format!("cluster-{}", cluster.chars().take(8).collect::<String>())
}

fn text(shown: &LoggedIn) -> String {
    let until = match &shown.expires {
        Some(expires) => format!(" until {expires}"),
        None => String::new(),
    };
    human::plain(&format!(
        "you are {}, {} of cluster {}{until}; use it with --cluster {}, or TRESOR_CLUSTER={}",
        shown.name, shown.role, shown.cluster, shown.cluster, shown.cluster
    ))
}

pub fn logout(app: &App, args: LogoutArgs) -> Result<Answer, CliError> {
    let home = &app.settings.home.value;
    let name = match (args.name, &app.settings.cluster.value) {
        (Some(name), _) => name,
        (None, Target::Named(name)) => name.clone(),
        (None, Target::Members(addresses)) => SavedLogin::find(home, addresses)?.name,
        (None, Target::Socket(path)) => {
            let path = path.display();
            return Err(CliError::usage(format!(
                "there is no login for the node at unix:{path}"
            )));
        }
        (None, Target::None) => only(SavedLogin::names(home)?)?,
    };
    check_cluster_name(&name).map_err(CliError::usage)?;
    if !SavedLogin::forget(home, &name)? {
        return Err(ClusterError::NotKept { cluster: name }.into());
    }
    let still = matches!(&app.settings.cluster.value, Target::Named(chosen) if *chosen == name);
    if still && app.settings.cluster.origin == Origin::File {
        app.screen.note(&format!("config.toml still says cluster = \"{name}\""));
    }
    Ok(app.screen.answer(&json!({"cluster": name, "forgotten": true}), || {
        format!("deleted the login to cluster {name}; its token stays valid until you revoke it")
    }))
}

fn only(mut names: Vec<String>) -> Result<String, CliError> {
    match names.len() {
        1 => Ok(names.remove(0)),
        0 => Err(CliError::usage("there is no login here")),
        _ => Err(CliError::usage_hint(
            format!("there are several logins here: {}", names.join(", ")),
            "choose one: `tresor logout NAME`",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fingerprint_is_understood_as_it_is_printed_anywhere() {
        let plain = "ab".repeat(32);
        let colons = vec!["AB"; 32].join(":");
        for text in [&plain, &colons, &format!("{plain}\n")] {
            assert_eq!(parse_fingerprint(text).ok().map(|f| f.0), Some([0xab; 32]), "{text}");
        }
        for text in ["", "ab", &"g0".repeat(32), &"ab".repeat(33)] {
            assert!(parse_fingerprint(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_cluster_whose_name_no_folder_can_have_is_kept_under_its_id() {
        let me = |name: &str| WhoAmIResponse {
            cluster_name: name.to_owned(),
            ..Default::default()
        };
        let id = "0123456789abcdef".repeat(2);
        assert_eq!(name(&me("prod"), &id), "prod");
        for odd in ["", "../etc", "two words"] {
            assert_eq!(name(&me(odd), &id), "cluster-01234567");
        }
    }
}
