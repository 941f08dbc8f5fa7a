//! `tresor worker endpoints` lists the addresses that a worker has to reach.

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_proto::v1::{
    ListConnectionsRequest, ListCoordinatorsRequest, ListVaultsRequest, ListWorkersRequest, Trust, Vault, Worker,
};
use tresor_vocabulary::human::{self, Table};
use tresor_vocabulary::values::TrustLevel;
use url::Url;

#[derive(Debug, PartialEq, Serialize)]
struct Endpoint {
    name: String,
    address: String,
}

#[derive(Debug, Serialize)]
struct Store {
    vault: String,
    url: String,
    /// The endpoint from the store's connection or this host's settings, or the provider's default. Workers may have other settings.
    address: String,
}

#[derive(Debug, Serialize)]
struct Endpoints {
    coordinators: Vec<Endpoint>,
    workers: Vec<Endpoint>,
    stores: Vec<Store>,
}

/// A store's address: its configured endpoint, or the provider's default. `None` for a local directory.
fn address_of(url: &str, endpoint: Option<&str>) -> Option<String> {
    let (scheme, _) = url.split_once("://")?;
    let provider = match scheme {
        "s3" => "*.amazonaws.com:443",
        "gs" => "storage.googleapis.com:443",
        "az" | "azure" | "abfs" | "abfss" => "*.blob.core.windows.net:443",
        _ => return None,
    };
    let own = endpoint.and_then(|endpoint| {
        let endpoint = Url::parse(endpoint).ok()?;
        Some(format!(
            "{}:{}",
            endpoint.host_str()?,
            endpoint.port_or_known_default()?
        ))
    });
    Some(own.unwrap_or_else(|| provider.to_owned()))
}

fn urls(vault: &Vault) -> Vec<&str> {
    match vault.stores.as_slice() {
        [] => vec![vault.url.as_str()],
        several => several.iter().map(|store| store.url.as_str()).collect(),
    }
}

/// Lists the addresses for one worker, or for all.
pub(super) async fn run(app: &App, name: Option<&str>) -> Result<Answer, CliError> {
    let cluster = app.need_cluster("worker endpoints")?;
    let doing = || String::from("could not list the connections of workers");
    let coordinators = cluster
        .list_coordinators(ListCoordinatorsRequest {})
        .await
        .doing(doing)?;
    let workers = cluster
        .workers(ListWorkersRequest::default(), None)
        .await
        .doing(doing)?
        .rows;
    let vaults = cluster
        .vaults(ListVaultsRequest::default(), None)
        .await
        .doing(doing)?
        .rows;
    let reaches = match name {
        Some(name) => {
            let own = workers.iter().find(|worker| worker.name == name);
            own.map(|own| own.stores.clone()).ok_or_else(|| {
                CliError::usage_hint(
                    format!("there is no worker {}", human::plain(name)),
                    "`tresor worker list` lists the workers",
                )
            })?
        }
        None => Vec::new(),
    };
    let is_source = |worker: &Worker| worker.trust.as_ref().and_then(Trust::level) == Some(TrustLevel::Source);
    let opens_stores = !workers
        .iter()
        .any(|worker| Some(worker.name.as_str()) == name && is_source(worker));
    let is_reached = |url: &str| {
        opens_stores && (reaches.is_empty() || reaches.iter().any(|prefix| url.starts_with(prefix.as_str())))
    };
    // Only an admin may list the connections, and an older cluster has none.
    let connections = cluster
        .list_connections(ListConnectionsRequest {})
        .await
        .unwrap_or_default()
        .connections;
    let endpoint = |url: &str| {
        let connection = connections
            .iter()
            .find(|connection| connection.stores.iter().any(|store| store == url));
        match connection.and_then(|connection| connection.settings.as_ref()) {
            Some(settings) => Some(settings.endpoint.as_str()),
            None => app.stores.endpoint(url),
        }
    };
    let shown = Endpoints {
        coordinators: coordinators
            .coordinators
            .into_iter()
            .map(|coordinator| Endpoint {
                name: coordinator.name,
                address: coordinator.address,
            })
            .collect(),
        workers: workers
            .into_iter()
            .filter(|worker| !worker.serves.is_empty() && Some(worker.name.as_str()) != name)
            .map(|worker| Endpoint {
                name: worker.name,
                address: worker.serves,
            })
            .collect(),
        stores: vaults
            .iter()
            .flat_map(|vault| urls(vault).into_iter().map(move |url| (vault, url)))
            .filter(|(_, url)| is_reached(url))
            .filter_map(|(vault, url)| {
                Some(Store {
                    address: address_of(url, endpoint(url))?,
                    url: human::url(url),
                    vault: vault.name.clone(),
                })
            })
            .collect(),
    };
    Ok(app.screen.answer(&shown, || table(&shown)))
}

fn table(shown: &Endpoints) -> String {
    let mut table = Table::new(&["what", "name", "address", ""]);
    for coordinator in &shown.coordinators {
        let cells = ["coordinator", &coordinator.name, &coordinator.address, ""];
        table.row(cells.map(str::to_owned));
    }
    for worker in &shown.workers {
        table.row(["worker", &worker.name, &worker.address, ""].map(str::to_owned));
    }
    for store in &shown.stores {
        let note = format!("{}, or the endpoint in the worker's settings", store.url);
        table.row(["store", &store.vault, &store.address, &note].map(str::to_owned));
    }
    table.render()
}

#[cfg(test)]
mod tests {
    use tresor_proto::v1;

    use super::*;

    #[test]
    fn all_stores_of_a_vault_have_to_be_reached() {
        let mut vault = Vault {
            url: String::from("s3://near/main"),
            ..Vault::default()
        };
        assert_eq!(urls(&vault), ["s3://near/main"]);
        vault.stores = ["s3://near/main", "gs://far/main"]
            .map(|url| v1::Store {
                url: url.to_owned(),
                ..v1::Store::default()
            })
            .to_vec();
        assert_eq!(urls(&vault), ["s3://near/main", "gs://far/main"]);
    }

    #[test]
    fn what_has_to_be_reached_is_listed_by_kind() {
        let endpoint = |name: &str, address: &str| Endpoint {
            name: name.to_owned(),
            address: address.to_owned(),
        };
        let shown = Endpoints {
            coordinators: vec![endpoint("c1", "c1.x.org:7420")],
            workers: vec![endpoint("kvm-7", "kvm-7.x.org:7430")],
            stores: vec![Store {
                vault: String::from("main"),
                url: String::from("s3://backup/main"),
                address: address_of("s3://backup/main", None).unwrap_or_default(),
            }],
        };
        insta::assert_snapshot!(table(&shown), @"
        WHAT         NAME   ADDRESS
        coordinator  c1     c1.x.org:7420
        worker       kvm-7  kvm-7.x.org:7430
        store        main   *.amazonaws.com:443  s3://backup/main, or the endpoint in the worker's settings
        ");
        assert_eq!(
            address_of("file:///srv/main", None),
            None,
            "nothing has to be opened for it"
        );
        for (endpoint, address) in [
            ("https://minio.x.org", "minio.x.org:443"),
            ("http://minio.x.org/", "minio.x.org:80"),
            ("http://[::1]:9000", "[::1]:9000"),
        ] {
            let at = address_of("s3://backup/main", Some(endpoint));
            assert_eq!(at.as_deref(), Some(address));
        }
    }
}
