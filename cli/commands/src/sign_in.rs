//! `tresor cluster sign-in …`.

use std::path::PathBuf;

use serde_json::{Value, json};
use tresor_cli_base::app::App;
use tresor_cli_base::args::SignInVerb;
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::config::read_text;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_proto::v1;
use tresor_vocabulary::human::{self, Table};
use tresor_vocabulary::ids::is_name;
use tresor_vocabulary::manager::{OWN_TENANT, OWNER_KEY, role_group};

/// It has no nested object, because scripts split the list of tokens at its braces.
pub fn scope_json(scope: &v1::Scope) -> Value {
    let labels = Vec::from_iter(scope.labels.iter().map(|(key, value)| format!("{key}={value}")));
    json!({"only_vaults": scope.vaults, "only_labels": labels, "overwrite_any": scope.overwrite_any})
}

async fn link(app: &App, cluster: &Cluster, console: &str) -> Result<Answer, CliError> {
    let console = console.trim_end_matches('/');
    let host = console.strip_prefix("https://").unwrap_or_default();
    if host.is_empty() || host.contains(['/', '?', '#', ' ']) {
        return Err(CliError::usage_hint(
            format!("{} is not the address of a console for a team", human::plain(console)),
            "write it as https://HOST or https://HOST:PORT",
        ));
    }
    let made = cluster
        .create_sign_in_link(v1::CreateSignInLinkRequest::default())
        .await;
    let made = made.doing(|| String::from("could not make a sign-in link"))?;
    let url = format!("{console}/sign-in?link={}", made.secret);
    app.screen
        .note("the link works once within ten minutes, and gives your rights to whoever opens it");
    Ok(app
        .screen
        .answer(&json!({"url": url, "expires": made.expires}), || url.clone()))
}

pub async fn run(app: &App, verb: SignInVerb) -> Result<Answer, CliError> {
    let cluster = app.need_cluster("cluster sign-in")?;
    let read = |path: Option<PathBuf>| {
        path.map_or(Ok(String::new()), |path| {
            read_text(&path).map(|text| text.trim().to_owned())
        })
    };
    let allow = |group, role, scope| v1::AllowGroupRequest {
        grant: Some(v1::GroupGrant { group, role, scope }),
        ..Default::default()
    };
    let all = match verb {
        SignInVerb::Link { console } => return link(app, &cluster, &console).await,
        SignInVerb::Set {
            issuer,
            client_id,
            client_secret_file,
            groups_claim,
            scopes,
            ca_file,
        } => {
            let provider = Some(v1::SignInProvider {
                issuer,
                client_id,
                groups_claim,
                scopes,
                ca_certificates: read(ca_file)?,
            });
            cluster
                .set_sign_in(v1::SetSignInRequest {
                    provider,
                    client_secret: read(client_secret_file)?,
                    ..Default::default()
                })
                .await
        }
        SignInVerb::Allow {
            mut group,
            provider,
            role,
            scope,
        } => {
            let mut scope = scope.message();
            if let Some(provider) = provider {
                if !is_name(&provider) {
                    return Err(CliError::usage("--provider is the name of a provider"));
                }
                group = role_group(&provider, &group);
                let labels = &mut scope.get_or_insert_default().labels;
                labels.insert(OWNER_KEY.to_owned(), OWN_TENANT.to_owned());
            }
            cluster.allow_group(allow(group, role, scope)).await
        }
        SignInVerb::Remove { group } => cluster.allow_group(allow(group, String::new(), None)).await,
        SignInVerb::Show => cluster.get_sign_in(Default::default()).await,
        SignInVerb::Off => cluster.set_sign_in(Default::default()).await,
    };
    let all = all.doing(|| String::from("could not configure single sign-on"))?;
    for warning in &all.warnings {
        app.screen.say(&format!("warning: {}", human::plain(warning)));
    }
    let (mut table, mut groups) = (Table::new(&["group", "role", "limited to"]), Vec::new());
    for v1::GroupGrant { group, role, scope } in all.groups {
        let scope = scope.unwrap_or_default();
        groups.push(json!({"group": group, "role": role, "scope": scope_json(&scope)}));
        table.row([group, role, scope.limits()]);
    }
    let provider = all.provider.as_ref().map(|of| json!({"issuer": of.issuer, "client_id": of.client_id, "groups_claim": of.groups_claim, "scopes": of.scopes}));
    let head = all.provider.map_or("single sign-on is off".into(), |of| {
        format!("people sign in at {}, with the client {}", of.issuer, of.client_id)
    });
    Ok(app.screen.answer(&json!({"provider": provider, "groups": groups}), || {
        match groups.is_empty() {
            true => human::plain(&head) + "; no group has a role, and `tresor cluster sign-in allow` gives one",
            false => format!("{}\n\n{}", human::plain(&head), table.render()),
        }
    }))
}
