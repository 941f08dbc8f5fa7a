//! `tresor connection …`. No output has a secret.

use std::io::Read as _;
use std::path::Path;
use std::time::Duration;

use serde::Serialize;
use serde_json::json;
use tresor_cli_base::app::App;
use tresor_cli_base::args::{ConnectionRemoveArgs, ConnectionSetArgs, ConnectionVerb, CredentialArgs};
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::config::read_text;
use tresor_cli_base::confirm::confirm;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_proto::v1::{self, ListConnectionsRequest, SetConnectionRequest};
use tresor_vocabulary::human::{self, Table};

use crate::verb::output::some;

/// The longest secret on standard input, in bytes.
const SECRET_MAX: u64 = 64 << 10;
/// How often and how long a command asks whether all workers have a changed connection. That takes two heartbeats.
const POLL: Duration = Duration::from_millis(500);
const POLLS: u32 = 120;

#[derive(Debug, Serialize)]
struct ConnectionOutput {
    url: String,
    endpoint: Option<String>,
    region: Option<String>,
    access_key_id: Option<String>,
    has_secret: bool,
    has_ca_certificates: bool,
    allow_http: bool,
    skip_signature: bool,
    virtual_hosted: bool,
    create_only: bool,
    request_timeout_seconds: Option<u32>,
    server_side_encryption: Option<String>,
    kms_key_id: Option<String>,
    changed: String,
    stores: Vec<String>,
    outdated_workers: Vec<String>,
}

impl From<v1::Connection> for ConnectionOutput {
    fn from(connection: v1::Connection) -> Self {
        let settings = connection.settings.unwrap_or_default();
        Self {
            url: settings.url,
            endpoint: some(settings.endpoint),
            region: some(settings.region),
            access_key_id: some(settings.access_key_id),
            has_secret: connection.has_secret,
            has_ca_certificates: !settings.ca_certificates.is_empty(),
            allow_http: settings.allow_http,
            skip_signature: settings.skip_signature,
            virtual_hosted: settings.virtual_hosted,
            create_only: !settings.overwrites,
            request_timeout_seconds: Some(settings.request_timeout_seconds).filter(|seconds| *seconds > 0),
            server_side_encryption: some(settings.server_side_encryption),
            kms_key_id: some(settings.kms_key_id),
            changed: connection.changed,
            stores: connection.stores,
            outdated_workers: connection.outdated_workers,
        }
    }
}

pub(super) async fn run(app: &App, verb: ConnectionVerb) -> Result<Answer, CliError> {
    match verb {
        ConnectionVerb::Set(args) => {
            let request = request(settings(&args)?, &args.credentials)?;
            save(app, &app.need_cluster("connection set")?, request).await
        }
        ConnectionVerb::Rotate(args) => {
            let settings = v1::StoreConnection {
                url: args.url,
                ..Default::default()
            };
            let request = SetConnectionRequest {
                rotates: true,
                ..request(settings, &args.credentials)?
            };
            save(app, &app.need_cluster("connection rotate")?, request).await
        }
        ConnectionVerb::List => {
            let listed = list(&app.need_cluster("connection list")?).await?;
            Ok(app.screen.rows("connections", listed.into_iter(), table))
        }
        ConnectionVerb::Remove(args) => remove(app, args).await,
    }
}

fn settings(args: &ConnectionSetArgs) -> Result<v1::StoreConnection, CliError> {
    let certificates = args.ca_certificates_file.as_deref().map(read_text).transpose()?;
    if certificates.as_ref().is_some_and(|text| text.trim().is_empty()) {
        return Err(CliError::usage("the file of --ca-certificates-file is empty"));
    }
    Ok(v1::StoreConnection {
        url: args.url.clone(),
        endpoint: args.endpoint.clone().unwrap_or_default(),
        region: args.region.clone().unwrap_or_default(),
        access_key_id: String::new(),
        ca_certificates: certificates.map(|text| text.to_string()).unwrap_or_default(),
        allow_http: args.allow_http,
        skip_signature: args.skip_signature,
        virtual_hosted: args.virtual_hosted,
        overwrites: args.no_create_only,
        request_timeout_seconds: args.request_timeout.unwrap_or(0),
        server_side_encryption: args.server_side_encryption.clone().unwrap_or_default(),
        kms_key_id: args.kms_key_id.clone().unwrap_or_default(),
    })
}

fn request(settings: v1::StoreConnection, credentials: &CredentialArgs) -> Result<SetConnectionRequest, CliError> {
    let read = |path: Option<&Path>| path.map(secret).transpose().map(Option::unwrap_or_default);
    Ok(SetConnectionRequest {
        settings: Some(v1::StoreConnection {
            access_key_id: credentials.access_key_id.clone().unwrap_or_default(),
            ..settings
        }),
        secret: read(credentials.secret_file.as_deref())?,
        session_token: read(credentials.session_token_file.as_deref())?,
        ..Default::default()
    })
}

/// A file or standard input, without surrounding white space. Google's keys have several lines.
fn secret(path: &Path) -> Result<String, CliError> {
    let mut text = zeroize::Zeroizing::default();
    if path == Path::new("-") {
        let read = std::io::stdin().lock().take(SECRET_MAX).read_to_string(&mut text);
        read.map_err(CliError::file("read", "standard input"))?;
    } else {
        text = read_text(path)?;
    }
    some(text.trim().to_owned()).ok_or_else(|| CliError::usage(format!("{} is empty", path.display())))
}

async fn list(cluster: &Cluster) -> Result<Vec<ConnectionOutput>, CliError> {
    let listed = cluster.list_connections(ListConnectionsRequest {}).await;
    let listed = listed.doing(|| String::from("could not list the connections"))?;
    Ok(listed.connections.into_iter().map(ConnectionOutput::from).collect())
}

async fn save(app: &App, cluster: &Cluster, request: SetConnectionRequest) -> Result<Answer, CliError> {
    let (rotates, saved) = (request.rotates, cluster.set_connection(request).await);
    let mut shown = ConnectionOutput::from(saved.doing(|| String::from("could not save the connection"))?);
    for _ in 0..POLLS {
        // Workers get a connection that no store uses yet with the job that creates the first one.
        if shown.outdated_workers.is_empty() || shown.stores.is_empty() {
            break;
        }
        tokio::time::sleep(POLL).await;
        if let Some(now) = list(cluster).await?.into_iter().find(|now| now.url == shown.url) {
            shown = now;
        }
    }
    let url = human::plain(&shown.url);
    let text = match (shown.stores.is_empty(), shown.outdated_workers.is_empty()) {
        (true, _) => format!("tested and saved the connection to {url}; no store uses it yet"),
        (false, true) if rotates => {
            format!("all online workers use the new credentials of {url}; you can revoke the old ones in a minute")
        }
        (false, true) => format!("tested and saved the connection to {url}; all online workers use it"),
        (false, false) => {
            let workers = human::plain(&shown.outdated_workers.join(", "));
            app.screen.say(&format!(
                "warning: these workers do not use it yet, or have an earlier version: {workers}; keep the old credentials valid"
            ));
            format!("tested and saved the connection to {url}")
        }
    };
    Ok(app.screen.answer(&shown, || text))
}

async fn remove(app: &App, args: ConnectionRemoveArgs) -> Result<Answer, CliError> {
    let (cluster, url) = (app.need_cluster("connection remove")?, human::url(&args.url));
    let listed = list(&cluster).await?.into_iter();
    let used = listed.filter(|known| known.url == args.url.trim_end_matches('/'));
    for store in used.flat_map(|known| known.stores) {
        app.screen.say(&format!(
            "warning: the store {} uses this connection",
            human::url(&store)
        ));
    }
    let question =
        format!("Workers will reach the stores at {url} only with their own settings. Remove the connection?");
    confirm(&app.screen, args.yes, &question)?;
    let removed = cluster.remove_connection(&args.url).await;
    removed.doing(|| format!("could not remove the connection to {url}"))?;
    let shown = json!({"url": url, "removed": true});
    Ok(app.screen.answer(&shown, || format!("removed the connection to {url}")))
}

fn table(connections: &[ConnectionOutput]) -> String {
    if connections.is_empty() {
        return String::from("no connections; `tresor connection set URL` adds one");
    }
    let mut table = Table::new(&["url", "endpoint", "credentials", ">stores", "changed", ""]);
    for connection in connections {
        let credentials = match &connection.access_key_id {
            _ if connection.skip_signature => String::from("none"),
            _ if !connection.has_secret => String::from("instance role"),
            id => id.clone().unwrap_or_else(|| String::from("service account")),
        };
        let outdated = some(connection.outdated_workers.join(", "));
        table.row([
            connection.url.clone(),
            connection.endpoint.clone().unwrap_or_default(),
            credentials,
            connection.stores.len().to_string(),
            connection.changed.clone(),
            outdated
                .map(|workers| format!("not yet on {workers}"))
                .unwrap_or_default(),
        ]);
    }
    table.render()
}
