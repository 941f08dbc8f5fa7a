//! Sets the storage class of a store's packs.

use std::collections::BTreeMap;

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_proto::{some, v1};
use tresor_vocabulary::human;

#[derive(Serialize)]
struct Output {
    vault: String,
    /// By the store's URL.
    storage_classes: BTreeMap<String, String>,
    min_age: Option<String>,
}

pub(super) async fn set(
    app: &App,
    cluster: &Cluster,
    vault: &str,
    store: &str,
    class: &str,
) -> Result<Answer, CliError> {
    let request = v1::SetStorageClassRequest {
        vault: vault.to_owned(),
        store: store.to_owned(),
        storage_class: class.to_owned(),
        ..Default::default()
    };
    let changed = cluster
        .set_storage_class(request)
        .await
        .doing(|| format!("could not set the storage class of store {store}"))?;
    if !changed.storage_classes.is_empty() {
        app.screen
            .note("a cold class bills each byte that a verify reads; --read-every sets how often that happens");
    }
    let shown = Output {
        vault: changed.name,
        storage_classes: changed.storage_classes,
        min_age: changed.sweep.and_then(|sweep| some(sweep.min_age)),
    };
    Ok(app.screen.answer(&shown, || {
        human::pairs(&[
            ("vault", shown.vault.clone()),
            (
                "new packs",
                some(text(&shown.storage_classes)).unwrap_or_else(|| String::from("default class")),
            ),
            ("min age", shown.min_age.clone().unwrap_or_else(|| String::from("none"))),
        ])
    }))
}

pub(super) fn text(classes: &BTreeMap<String, String>) -> String {
    Vec::from_iter(classes.iter().map(|(url, class)| format!("{class} in {url}"))).join(", ")
}
