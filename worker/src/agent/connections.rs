//! Opens stores by the cluster's connections, and tests a connection before the cluster saves it.

use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use futures::{StreamExt as _, TryStreamExt as _};
use tresor_proto::v1;
use tresor_storage::backend::{BackendError, OpenStore, RetryPolicy, StoreConfig, open};
use tresor_storage::bounds::HEADER_MAX;
use tresor_storage::ids::ClusterId;
use tresor_storage::vault::claim::{ListedClaim, check_standing};
use tresor_storage::vault::{VaultError, names};
use tresor_storage::{Error, manifest};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::VaultId;
use tresor_worker_host::blocking::blocking;
use tresor_worker_pipeline::error::cause;
use tresor_worker_pipeline::home::{Connections, Stores};

use super::failure::Failure;

/// A user waits for the test, so it repeats no request.
const TEST_TIMEOUT: Duration = Duration::from_secs(8);

/// The worker's own settings, below the connections of its cluster.
pub(super) struct ConnectedStores {
    pub(super) own: Arc<dyn Stores>,
    pub(super) connections: Connections,
}

impl Stores for ConnectedStores {
    fn open(&self, url: &str, create: bool) -> Result<OpenStore, BackendError> {
        self.own.open_connected(url, create, &self.connections)
    }
}

/// Why a connection does not work; `None` if it does.
pub(super) async fn test(test: v1::ConnectionTest) -> Option<Failure> {
    let connection = test.connection.unwrap_or_default();
    let config = StoreConfig {
        retry: RetryPolicy::NEVER,
        ..Connections::config_of(&connection)
    };
    let testing = async {
        if test.stores.is_empty() {
            let store = opened(connection.url(), &config).await?;
            let first = store.backend.list(names::CLUSTER).take(1).try_collect::<Vec<_>>().await;
            return first.map(drop).map_err(|error| failure(connection.url(), error));
        }
        let tests = Vec::from_iter(test.stores.iter().map(|store| test_store(store, &config)));
        try_join_all(tests).await.map(drop)
    };
    let tested = tokio::time::timeout(TEST_TIMEOUT, Box::pin(testing)).await;
    let why = format!("the store has not answered within {} s", TEST_TIMEOUT.as_secs());
    let hint = "check the endpoint and the firewall; without a secret, the worker needs an instance role";
    tested.map_or_else(|_| Some(Failure::new(Kind::Retry, why, hint)), Result::err)
}

fn failure(url: &str, error: impl Into<Error>) -> Failure {
    let error = error.into();
    let hint = error.hint().unwrap_or_default();
    Failure::new(error.kind(), format!("{url}: {}", chain(&error)), hint)
}

async fn opened(url: &str, config: &StoreConfig) -> Result<OpenStore, Failure> {
    let (place, config) = (url.to_owned(), config.clone());
    let opened = blocking(move || open(&place, &config)).await;
    opened.map_err(|error| failure(url, error))
}

/// ◆ Another bucket with the same name must not take the store's place. So the store must show the vault's header and our claim.
async fn test_store(tested: &v1::TestedStore, config: &StoreConfig) -> Result<(), Failure> {
    let check = tested.claim.clone().unwrap_or_default();
    let (url, store) = (&check.url, opened(&check.url, config).await?.backend);
    let header = store
        .read(names::HEADER, HEADER_MAX)
        .await
        .map_err(|error| match error {
            BackendError::NotFound(_) => failure(url, VaultError::NoVault(String::from("that endpoint"))),
            error => failure(url, error),
        })?;
    if manifest::hash(&header) != tested.header[..] {
        let why = format!("{url}: that endpoint has another vault");
        return Err(Failure::new(
            Kind::Invalid,
            why,
            "to move a vault, add the other bucket as a store",
        ));
    }
    if let (Ok(vault), 1..) = (VaultId::from_slice(&check.vault), check.number) {
        let ours = ListedClaim {
            number: check.number,
            cluster: ClusterId(check.cluster),
        };
        if let Err(error) = check_standing(store.as_ref(), vault, ours).await
            && !(tested.may_be_outranked && matches!(cause(&error), Error::Vault(VaultError::TakenOver(..))))
        {
            return Err(failure(url, error));
        }
    }
    // A conditional put of an existing object needs the right to write, and leaves nothing that a lock could keep.
    if check.number > 0 && !config.overwrites {
        match store.create(names::HEADER, &[header]).await {
            Ok(()) | Err(BackendError::Exists(_)) => {}
            Err(error) => return Err(failure(url, error)),
        }
    }
    Ok(())
}
