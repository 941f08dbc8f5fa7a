//! All routes, each with the permission that it needs. Paths are fixed, and names go into the query.

use futures::future::BoxFuture;

use crate::ask::RequestContext;
use crate::pages::{
    approvals, audit, bulk, cluster, fail_over, files, find, item, item_edit, items, job, jobs, mass_restore, overview,
    plans, point, policies, policy, protect, reports, restore, restore_many, settings, vault, vault_costs, vaults,
    worker,
};
use crate::reply::{PageError, Reply};

pub(crate) struct Route {
    /// POST if true, else GET.
    pub(crate) is_change: bool,
    pub(crate) path: &'static str,
    /// The `Admin` method that the user must be allowed to call. The cluster checks each call again.
    pub(crate) needs: &'static str,
    pub(crate) run: fn(RequestContext) -> BoxFuture<'static, Result<Reply, PageError>>,
}

macro_rules! route {
    (GET $path:literal $needs:ident $run:path) => {
        Route {
            is_change: false,
            path: $path,
            needs: stringify!($needs),
            run: |ask| Box::pin($run(ask)),
        }
    };
    (POST $path:literal $needs:ident $run:path) => {
        Route {
            is_change: true,
            path: $path,
            needs: stringify!($needs),
            run: |ask| Box::pin($run(ask)),
        }
    };
}

/// Sorted by path.
#[rustfmt::skip]
pub(crate) const ROUTES: &[Route] = &[
    route!(GET "/" GetStatus overview::show),
    route!(GET "/approvals" ListApprovals approvals::show),
    route!(POST "/approvals" DecideApproval approvals::decide),
    route!(GET "/audit" ListAudit audit::show),
    route!(POST "/backup" StartBackup bulk::back_up),
    route!(GET "/channels" ListChannels settings::channels),
    route!(POST "/channels" AddChannel settings::add_channel),
    route!(POST "/channels/remove" RemoveChannel settings::remove_channel),
    route!(POST "/channels/test" TestChannel settings::test_channel),
    route!(GET "/cluster" ListWorkers cluster::show),
    route!(POST "/cluster/join" CreateJoinToken cluster::join),
    route!(POST "/cluster/limit" SetLimit settings::limit_store),
    route!(GET "/files" OpenFiles files::show),
    route!(GET "/files/archive" OpenFiles files::archive),
    route!(GET "/files/get" OpenFiles files::get),
    route!(GET "/find" ListItems find::show),
    route!(GET "/item" GetItem item::show),
    route!(GET "/item/edit" UpdateItem item_edit::show),
    route!(POST "/item/edit" UpdateItem item_edit::change),
    route!(GET "/item/move" PlanItemMove item_edit::review_move),
    route!(POST "/item/move" StartItemMove item_edit::move_to_vault),
    route!(POST "/item/protect" ProtectItem item::protect),
    route!(POST "/item/unprotect" UnprotectItem item::unprotect),
    route!(GET "/items" ListItems items::show),
    route!(GET "/items/policy" UpdateItem bulk::ask_policy),
    route!(POST "/items/policy" UpdateItem bulk::change_policy),
    route!(GET "/job" GetJob job::show),
    route!(POST "/job/cancel" CancelJob job::cancel),
    route!(POST "/job/limit" SetLimit job::limit),
    route!(POST "/job/retry" RetryJob job::retry),
    route!(GET "/jobs" ListJobs jobs::show),
    route!(GET "/mass-restore" GetMassRestore mass_restore::show),
    route!(POST "/mass-restore/cancel" CancelMassRestore mass_restore::cancel),
    route!(POST "/mass-restore/retry" RetryMassRestore mass_restore::retry),
    route!(GET "/plan" GetRecoveryPlan plans::show),
    route!(POST "/plan/cancel" CancelRecoveryRun plans::cancel),
    route!(POST "/plan/check" CheckRecoveryPlan plans::check),
    route!(POST "/plan/commit" CommitFailover plans::commit),
    route!(POST "/plan/continue" ContinueRecoveryRun plans::resume),
    route!(POST "/plan/drill" DrillRecoveryPlan plans::drill),
    route!(POST "/plan/failover" StartFailover plans::fail_over),
    route!(POST "/plan/release" ReleaseRecoveryPlan plans::release),
    route!(GET "/plans" ListRecoveryPlans plans::list),
    route!(POST "/point/hold" HoldPoint point::hold),
    route!(POST "/point/release" ReleasePoint point::release),
    route!(POST "/point/remove" RemovePoint point::remove),
    route!(POST "/point/undelete" UndeletePoint point::undelete),
    route!(POST "/point/verify" StartVerify point::verify),
    route!(POST "/point/copy" StartBackupCopy point::copy),
    route!(POST "/point/drill" StartDrill point::drill),
    route!(GET "/policies" ListPolicies policies::show),
    route!(GET "/policy" GetPolicy policy::show),
    route!(POST "/policy" UpdatePolicy policy::change),
    route!(POST "/policy/new" CreatePolicy policy::create),
    route!(POST "/policy/remove" RemovePolicy policy::remove),
    route!(GET "/protect" ProtectItem protect::show),
    route!(POST "/protect" ProtectItem protect::start),
    route!(GET "/reports" ListItems reports::show),
    route!(GET "/reports/save" ListItems reports::save),
    route!(GET "/restore" StartRestore restore::show),
    route!(POST "/restore" StartRestore restore::start),
    route!(GET "/restore-many" StartRestore restore_many::show),
    route!(POST "/restore-many" StartRestore restore_many::start),
    route!(GET "/restore-many/plan" PlanRestore restore_many::plan),
    route!(GET "/restore/plan" PlanRestore restore::plan),
    route!(GET "/tokens" ListTokens settings::tokens),
    route!(POST "/tokens" CreateApiToken settings::create_token),
    route!(POST "/tokens/revoke" RevokeToken settings::revoke_token),
    route!(GET "/vault" GetVault vault::show),
    route!(GET "/vault/fail-over" FailOver fail_over::show),
    route!(POST "/vault/fail-over" FailOver fail_over::start),
    route!(POST "/vault/prices" SetPrices vault_costs::set_prices),
    route!(POST "/vault/storage-class" SetStorageClass vault::set_storage_class),
    route!(POST "/vault/store" AddStore vault::add_store),
    route!(POST "/vault/sweep" SweepVault vault::sweep),
    route!(POST "/vault/verify" StartVerify vault::verify),
    route!(GET "/vaults" ListVaults vaults::show),
    route!(GET "/vaults/new" CreateVault settings::new_vault),
    route!(POST "/vaults/new" CreateVault settings::create_vault),
    route!(GET "/worker" GetWorker worker::show),
    route!(POST "/worker/drain" DrainWorker worker::drain),
    route!(POST "/worker/remove" RemoveWorker worker::remove),
];

pub(crate) fn find(is_change: bool, path: &str) -> Option<&'static Route> {
    ROUTES
        .iter()
        .find(|route| route.path == path && route.is_change == is_change)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use tresor_proto::v1;

    use super::*;

    #[test]
    fn each_address_is_there_once_and_needs_a_method_that_exists() {
        let all: BTreeSet<_> = ROUTES.iter().map(|route| (route.path, route.is_change)).collect();
        assert_eq!(all.len(), ROUTES.len());
        let pool = prost_reflect::DescriptorPool::decode(v1::DESCRIPTORS).expect("the build wrote it");
        let admin = pool.get_service_by_name("tresor.v1.Admin").expect("it is there");
        for route in ROUTES {
            assert!(
                admin.methods().any(|method| method.name() == route.needs),
                "{}",
                route.needs
            );
        }
    }
}
