//! Probes the claims of the vaults that a home's policies copy into.
//!
//! Each backup would notice that its own vault was taken over. The next backup copy may be a year away.

use std::collections::{BTreeMap, BTreeSet};

use tresor_cli_base::app::App;
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::error::CliError;
use tresor_proto::v1;
use tresor_storage::vault::claim;
use tresor_worker::home::Stores as _;

use super::home::STORE_MAX;

/// A warning for each target that has a newer claim than the node's, by the vault's name.
pub(super) async fn taken_over(app: &App, node: &Cluster) -> Result<BTreeMap<String, String>, CliError> {
    let policies = node.policies(Default::default(), None).await?.rows;
    let used = policies.into_iter().filter(|policy| policy.items > 0);
    let mut found = BTreeMap::new();
    for name in BTreeSet::from_iter(used.filter_map(|policy| Some(policy.spec?.copies?.vault))) {
        // The conditions and the other probes report a target that is missing or does not answer.
        if let Ok(vault) = node.get_vault(&name).await
            && newest_claim(app, &vault).await > Some(vault.claim)
        {
            found.insert(
                name,
                String::from("another owner has taken it over, so it gets no more backup copies"),
            );
        }
    }
    Ok(found)
}

async fn newest_claim(app: &App, vault: &v1::Vault) -> Option<u64> {
    let store = app.stores.open(&vault.url, false).ok()?;
    let reading = claim::holder(store.backend.as_ref(), vault.id.parse().ok()?);
    let (newest, _) = tokio::time::timeout(STORE_MAX, reading).await.ok()?.ok()??;
    Some(newest.number)
}
