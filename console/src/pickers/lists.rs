//! Fetches the names that pickers offer.

use tresor_proto::v1;
use tresor_vocabulary::values::VaultState;

use crate::ask::RequestContext;
use crate::reply::PageError;

/// The most choices of one picker.
pub(crate) const LIST_MAX: u32 = 500;

/// The vaults that take backups at this site.
pub(crate) async fn vault_names(ask: &RequestContext) -> Result<Vec<String>, PageError> {
    let request = v1::ListVaultsRequest {
        page_size: LIST_MAX,
        ..Default::default()
    };
    let vaults = ask.api.list_vaults(request).await?.vaults.into_iter();
    Ok(vaults
        .filter(|vault| vault.state() != Some(VaultState::Standby))
        .map(|vault| vault.name)
        .collect())
}

pub(crate) async fn policy_names(ask: &RequestContext) -> Result<Vec<String>, PageError> {
    let request = v1::ListPoliciesRequest {
        page_size: LIST_MAX,
        ..Default::default()
    };
    let policies = ask.api.list_policies(request).await?.policies.into_iter();
    Ok(policies.filter_map(|policy| Some(policy.spec?.name)).collect())
}

/// The workers that run jobs.
pub(crate) async fn worker_names(ask: &RequestContext) -> Result<Vec<String>, PageError> {
    let request = v1::ListWorkersRequest {
        page_size: LIST_MAX,
        ..Default::default()
    };
    let workers = ask.api.list_workers(request).await?.workers.into_iter();
    Ok(workers
        .filter(|worker| !worker.no_jobs)
        .map(|worker| worker.name)
        .collect())
}
