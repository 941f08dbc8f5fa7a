//! The connections of buckets: their endpoints and credentials.

use askama::Template;
use tresor_proto::v1;

use super::confirmation::Confirmation;
use crate::ask::RequestContext;
use crate::command_line::CommandLine;
use crate::frame::{Frame, Section};
use crate::labels::url;
use crate::pickers::BucketForm;
use crate::reply::{PageError, Reply, page};

#[derive(Template)]
#[template(path = "connections.html")]
struct Page {
    frame: Frame,
    /// Each connection with its settings.
    rows: Vec<(v1::Connection, v1::StoreConnection)>,
    form: BucketForm,
    /// The form edits this connection; empty for a new one.
    edited: String,
}

/// The connections, for pickers. A home has none, and an older cluster does not know them.
pub(super) async fn all(ask: &RequestContext) -> Vec<v1::Connection> {
    let listing = ask.api.list_connections(v1::ListConnectionsRequest {});
    ask.optional("ListConnections", listing).await.connections
}

/// The connection that workers use for a store: the one with the longest URL.
pub(super) fn of_store<'c>(all: &'c [v1::Connection], store: &str) -> Option<&'c v1::StoreConnection> {
    let covers = |settings: &&v1::StoreConnection| format!("{store}/").starts_with(&format!("{}/", settings.url));
    all.iter()
        .filter_map(|known| known.settings.as_ref())
        .filter(covers)
        .max_by_key(|settings| settings.url.len())
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    let known = all(&ask).await;
    let rows = Vec::from_iter(
        known
            .iter()
            .map(|row| (row.clone(), row.settings.clone().unwrap_or_default())),
    );
    let edited = ask.text("edit");
    let form = match rows.iter().find(|(_, settings)| settings.url == edited) {
        Some((_, settings)) if !ask.fields.has("bucket") => BucketForm::of_saved("", settings.clone()),
        _ => BucketForm::read(&ask.fields, "", &known),
    };
    page(&Page {
        frame: ask.frame.titled("Store connections", Section::Vaults),
        rows,
        form,
        edited,
    })
}

pub(crate) async fn save(ask: RequestContext) -> Result<Reply, PageError> {
    let key = ask.key()?;
    let form = BucketForm::read(&ask.fields, "", &all(&ask).await);
    match form.url() == ask.text("edit") {
        true => drop(ask.api.set_connection(form.request(&key)?).await?),
        false => form.connect(&ask.api, &key).await?,
    }
    Ok(Reply::Go(String::from("/stores")))
}

pub(crate) async fn ask_removal(ask: RequestContext) -> Result<Reply, PageError> {
    let bucket = ask.text("url");
    let known = all(&ask).await;
    let row = known
        .iter()
        .find(|row| row.settings.as_ref().is_some_and(|settings| settings.url == bucket));
    let row = row.ok_or_else(|| PageError::Missing(format!("There is no connection {bucket}.")))?;
    let effect = match row.stores.as_slice() {
        [] => String::from("No store uses this connection."),
        stores => format!(
            "Workers then reach {} only with their own settings. Without any, its backups and restores fail.",
            stores.join(", ")
        ),
    };
    let confirmation = Confirmation {
        title: format!("Remove the connection {bucket}"),
        section: Section::Vaults,
        paragraphs: vec![effect, String::from("Nothing in the bucket is deleted.")],
        action: "/stores/remove",
        button: String::from("Remove the connection"),
        command: CommandLine::new("tresor connection remove")
            .argument(&bucket)
            .to_string(),
        back: String::from("/stores"),
        fields: vec![("url", bucket)],
        ..Confirmation::default()
    };
    confirmation.show(ask)
}

pub(crate) async fn remove(ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::RemoveConnectionRequest {
        idempotency_key: ask.key()?,
        url: ask.text("url"),
    };
    ask.api.remove_connection(request).await?;
    Ok(Reply::Go(String::from("/stores")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, html, query_of};

    #[tokio::test]
    async fn a_new_secret_keeps_all_other_settings_and_never_returns_to_a_page() {
        let settings = v1::StoreConnection {
            url: String::from("s3://backups/eu"),
            endpoint: String::from("https://s3.example.org"),
            access_key_id: String::from("AKIA"),
            ca_certificates: String::from("-----BEGIN-----\nAAAA\n-----END-----\n"),
            request_timeout_seconds: 90,
            skip_signature: true,
            overwrites: true,
            server_side_encryption: String::from("aws:kms"),
            ..Default::default()
        };
        let connections = vec![v1::Connection {
            settings: Some(settings.clone()),
            ..Default::default()
        }];
        assert!(
            of_store(&connections, "s3://backups/eu/main").is_some()
                && of_store(&connections, "s3://backups/eu2").is_none()
        );
        let cluster = Cluster::new().answers("ListConnections", &v1::ListConnectionsResponse { connections });
        let form =
            query_of(&html(show(cluster.ask("edit=s3://backups/eu")).await)).replace("secret=", "secret=hunter2");
        save(cluster.ask(&form)).await.expect("it is saved");
        let asked: Vec<v1::SetConnectionRequest> = cluster.asked("SetConnection");
        assert_eq!(
            (asked[0].settings.as_ref(), &*asked[0].secret),
            (Some(&settings), "hunter2")
        );
        assert!(!html(show(cluster.ask(&form)).await).contains("hunter2"));
    }
}
