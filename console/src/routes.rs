//! All routes, each with the permission that it needs. Paths are fixed, and names go into the query.

use futures::future::BoxFuture;

use crate::ask::RequestContext;
use crate::frame::FormProblem;
use crate::pages::{
    approvals, audit, bulk, channels, cluster, cluster_settings, connections, fail_over, files, find, first_steps,
    item, item_cures, item_drills, item_edit, items, job, jobs, join, mass_restore, new_vault, overview, pairing,
    plan_edit, plans, point, policies, policy, protect, recovery_kit, reports, restore, restore_many, rules, tenants,
    tokens, vault, vault_costs, vault_keys, vault_locks, vault_settings, vault_stores, vaults, worker,
};
use crate::reply::{PageError, Reply};

pub(crate) struct Route {
    /// POST if true, else GET.
    pub(crate) is_change: bool,
    pub(crate) path: &'static str,
    /// The `Admin` method that the user must be allowed to call. The cluster checks each call again.
    pub(crate) needs: &'static str,
    /// After a refusal, the GET route of the same path draws the form again.
    pub(crate) keeps_form: bool,
    pub(crate) run: fn(RequestContext) -> BoxFuture<'static, Result<Reply, PageError>>,
}

macro_rules! route {
    (GET $path:literal $needs:ident $run:path) => {
        route!(@ false, false, $path $needs $run)
    };
    (POST $path:literal $needs:ident $run:path) => {
        route!(@ true, false, $path $needs $run)
    };
    (POST $path:literal $needs:ident $run:path, keeps_form) => {
        route!(@ true, true, $path $needs $run)
    };
    (@ $is_change:literal, $keeps_form:literal, $path:literal $needs:ident $run:path) => {
        Route {
            is_change: $is_change,
            path: $path,
            needs: stringify!($needs),
            keeps_form: $keeps_form,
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
    route!(POST "/approvals/rule" RequireApproval approvals::set_rule),
    route!(GET "/audit" ListAudit audit::show),
    route!(POST "/backup" StartBackup bulk::back_up),
    route!(GET "/channels" ListChannels channels::show),
    route!(POST "/channels" AddChannel channels::add, keeps_form),
    route!(POST "/channels/remove" RemoveChannel channels::remove),
    route!(POST "/channels/test" TestChannel channels::test),
    route!(GET "/cluster" ListWorkers cluster::show),
    route!(GET "/cluster/confirm-clock" ConfirmClock cluster_settings::ask_clock),
    route!(POST "/cluster/confirm-clock" ConfirmClock cluster_settings::confirm_clock, keeps_form),
    route!(GET "/cluster/confirm-key" ConfirmKeyCopy cluster_settings::ask_key_copy),
    route!(POST "/cluster/confirm-key" ConfirmKeyCopy cluster_settings::confirm_key_copy, keeps_form),
    route!(GET "/cluster/join" CreateJoinToken join::show),
    route!(POST "/cluster/join" CreateJoinToken join::create_token, keeps_form),
    route!(POST "/cluster/limit" SetLimit cluster_settings::limit_store),
    route!(POST "/cluster/zone" SetZone cluster_settings::set_zone),
    route!(GET "/drill" StartDrill item_cures::ask_drill),
    route!(GET "/files" OpenFiles files::show),
    route!(GET "/files/archive" OpenFiles files::archive),
    route!(GET "/files/get" OpenFiles files::get),
    route!(GET "/find" ListItems find::show),
    route!(GET "/item" GetItem item::show),
    route!(GET "/item/accept" AcceptItem item_cures::ask_accept),
    route!(POST "/item/accept" AcceptItem item_cures::accept, keeps_form),
    route!(GET "/item/drills" SetItemDrills item_drills::show),
    route!(POST "/item/drills" SetItemDrills item_drills::change, keeps_form),
    route!(GET "/item/edit" UpdateItem item_edit::show),
    route!(POST "/item/edit" UpdateItem item_edit::change),
    route!(GET "/item/locate" LocateItem item_cures::ask_host),
    route!(POST "/item/locate" LocateItem item_cures::locate, keeps_form),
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
    route!(GET "/plan/edit" ApplyRecoveryPlan plan_edit::show),
    route!(POST "/plan/edit" ApplyRecoveryPlan plan_edit::save, keeps_form),
    route!(POST "/plan/failover" StartFailover plans::fail_over),
    route!(GET "/plan/forget-standby" ForgetRecoveryPart plans::ask_forget_standby),
    route!(POST "/plan/forget-standby" ForgetRecoveryPart plans::forget_standby, keeps_form),
    route!(GET "/plan/new" ApplyRecoveryPlan plan_edit::choose_vault),
    route!(POST "/plan/pair" ExportVaultKey pairing::create_code),
    route!(POST "/plan/release" ReleaseRecoveryPlan plans::release),
    route!(GET "/plan/remove" RemoveRecoveryPlan plans::ask_removal),
    route!(POST "/plan/remove" RemoveRecoveryPlan plans::remove, keeps_form),
    route!(GET "/plans" ListRecoveryPlans plans::list),
    route!(POST "/point/copy" StartBackupCopy point::copy),
    route!(POST "/point/drill" StartDrill point::drill),
    route!(POST "/point/hold" HoldPoint point::hold),
    route!(POST "/point/release" ReleasePoint point::release),
    route!(POST "/point/remove" RemovePoint point::remove),
    route!(POST "/point/undelete" UndeletePoint point::undelete),
    route!(POST "/point/verify" StartVerify point::verify),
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
    route!(GET "/rules" ListRules rules::show),
    route!(POST "/rules" AddRule rules::add, keeps_form),
    route!(POST "/rules/remove" RemoveRule rules::remove),
    route!(GET "/standby" AddStandby pairing::show_standby),
    route!(POST "/standby" AddStandby pairing::add_standby, keeps_form),
    route!(GET "/stores" ListConnections connections::show),
    route!(POST "/stores" SetConnection connections::save, keeps_form),
    route!(GET "/stores/remove" RemoveConnection connections::ask_removal),
    route!(POST "/stores/remove" RemoveConnection connections::remove, keeps_form),
    route!(GET "/tenants" ListTokens tenants::show),
    route!(POST "/tenants" CreateApiToken tenants::add, keeps_form),
    route!(POST "/tenants/remove-group" AllowGroup tenants::remove_group),
    route!(GET "/tokens" ListTokens tokens::show),
    route!(POST "/tokens" CreateApiToken tokens::create, keeps_form),
    route!(POST "/tokens/revoke" RevokeToken tokens::revoke),
    route!(GET "/vault" GetVault vault::show),
    route!(GET "/vault/accept-loss" AcceptLoss vault_settings::ask_loss),
    route!(POST "/vault/accept-loss" AcceptLoss vault_settings::accept_loss, keeps_form),
    route!(GET "/vault/fail-over" FailOver fail_over::show),
    route!(POST "/vault/fail-over" FailOver fail_over::start),
    route!(POST "/vault/keys/check" CheckKeyAccess vault_keys::check),
    route!(POST "/vault/keys/list" ChangeKeySlot vault_keys::list),
    route!(POST "/vault/keys/manager" ChangeKeySlot vault_keys::add_manager),
    route!(GET "/vault/keys/remove" ChangeKeySlot vault_keys::ask_removal),
    route!(POST "/vault/keys/remove" ChangeKeySlot vault_keys::remove, keeps_form),
    route!(GET "/vault/kit" ChangeKeySlot recovery_kit::show),
    route!(POST "/vault/kit" ChangeKeySlot recovery_kit::activate, keeps_form),
    route!(POST "/vault/kit/save" ChangeKeySlot recovery_kit::save),
    route!(POST "/vault/locks" SetLock vault_locks::set),
    route!(POST "/vault/locks/check" CheckLocks vault_locks::check),
    route!(POST "/vault/locks/review" SetLock vault_locks::review),
    route!(POST "/vault/prices" SetPrices vault_costs::set_prices),
    route!(POST "/vault/quota" SetQuota vault_settings::set_quota),
    route!(GET "/vault/remove" RemoveVault vault_settings::ask_removal),
    route!(POST "/vault/remove" RemoveVault vault_settings::remove, keeps_form),
    route!(GET "/vault/settings" SetQuota vault_settings::show),
    route!(POST "/vault/storage-class" SetStorageClass vault::set_storage_class),
    route!(GET "/vault/store" AddStore vault_stores::show_new),
    route!(POST "/vault/store" AddStore vault_stores::add, keeps_form),
    route!(POST "/vault/store/fill" SetStore vault_stores::fill),
    route!(GET "/vault/store/remove" RemoveStore vault_stores::ask_removal),
    route!(POST "/vault/store/remove" RemoveStore vault_stores::remove, keeps_form),
    route!(POST "/vault/sweep" SweepVault vault::sweep),
    route!(POST "/vault/verify" StartVerify vault::verify),
    route!(GET "/vaults" ListVaults vaults::show),
    route!(GET "/vaults/new" CreateVault new_vault::show),
    route!(POST "/vaults/new" CreateVault new_vault::create, keeps_form),
    route!(GET "/worker" GetWorker worker::show),
    route!(POST "/worker/drain" DrainWorker worker::drain),
    route!(POST "/worker/remove" RemoveWorker worker::remove),
];

fn find(is_change: bool, path: &str) -> Option<&'static Route> {
    ROUTES
        .iter()
        .find(|route| route.path == path && route.is_change == is_change)
}

/// Checks the user's role, and runs the handler of a request.
pub(crate) async fn run(mut ask: RequestContext, is_change: bool, path: &str) -> Result<Reply, PageError> {
    let route =
        find(is_change, path).ok_or_else(|| PageError::Missing(String::from("The console has no such page.")))?;
    if let Some(why) = ask.frame.who.may(route.needs) {
        return Err(PageError::Denied(why));
    }
    if !is_change {
        return draw(ask, route).await;
    }
    let error = match (route.run)(ask.clone()).await {
        Err(error) => error,
        reply => return reply,
    };
    ask.frame.problem = FormProblem::of(&error);
    match find(false, path).filter(|_| route.keeps_form && ask.frame.problem.is_some()) {
        Some(form) => draw(ask, form).await.map_err(|_| error),
        None => Err(error),
    }
}

async fn draw(mut ask: RequestContext, route: &Route) -> Result<Reply, PageError> {
    if first_steps::is_guided(&ask) {
        ask.frame.guide = Some(first_steps::read(&ask).await?);
    }
    (route.run)(ask).await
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
            assert!(!route.keeps_form || find(false, route.path).is_some(), "{}", route.path);
        }
    }
}
