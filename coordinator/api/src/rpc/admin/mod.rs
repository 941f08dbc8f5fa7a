//! The calls of people and programs, with one file for each noun.
//!
//! Before a handler runs, the gate has decided who calls and whether they may. A handler that changes something first checks the
//! message. It finds out what the names mean, in a state that is as new as the request. Then it proposes one command under the caller's
//! key, and answers from the state. If a change is sent again, it happens only once, and the answer is that of the first one.

mod audit;
mod backup;
mod channels;
mod detached;
pub mod items;
mod job_log;
mod jobs;
mod lending;
mod limits;
mod machines;
mod nodes;
mod overview;
mod plans;
mod points;
mod policies;
mod removals;
mod search;
mod sign_ins;
mod stores;
mod sweeps;
mod tokens;
mod vaults;
mod watch;

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;

use std::sync::Arc;

use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};
use tresor_proto::v1;
use tresor_proto::v1::admin_server::Admin;
use tresor_vocabulary::ids::hex;

use super::caller::Caller;
use super::context::{Pieces, Services, opened};
use super::permissions;
use super::refused::Answer;
use crate::state::entry::Actor;
use crate::view::convert;
use crate::view::fields::time_text;

#[derive(Clone)]
pub(crate) struct AdminService {
    services: Services,
    watches: Arc<Semaphore>,
    backups: Arc<Semaphore>,
    stopping: CancellationToken,
}

impl AdminService {
    pub(crate) fn new(services: Services) -> Self {
        Self {
            services,
            watches: Arc::new(Semaphore::new(watch::WATCHES_MAX)),
            // Only one at a time, because each holds a copy of all rows.
            backups: Arc::new(Semaphore::new(1)),
            stopping: CancellationToken::new(),
        }
    }

    /// The same; what its callers hold open ends when `stopping` does.
    #[must_use]
    pub(crate) fn until(self, stopping: CancellationToken) -> Self {
        Self { stopping, ..self }
    }
}

/// Calls that are answered with one message. It matters to some who makes them.
macro_rules! calls {
    (anybody { $($free:ident($asked:ident) -> $seen:ident;)* } caller { $($own:ident($wanted:ident) -> $done:ident;)* }) => {
        #[tonic::async_trait]
        impl Admin for AdminService {
            $(async fn $free(&self, request: Request<v1::$asked>) -> Result<Response<v1::$seen>, Status> {
                let (_, message) = opened(request)?;
                self.services.answer(self.services.$free(message).await)
            })*

            $(async fn $own(&self, request: Request<v1::$wanted>) -> Result<Response<v1::$done>, Status> {
                let (caller, message) = opened(request)?;
                self.services.answer(self.services.$own(&caller, message).await)
            })*

            type WatchJobStream = Pieces<v1::Job>;
            async fn watch_job(&self, request: Request<v1::WatchJobRequest>) -> Result<Response<Pieces<v1::Job>>, Status> {
                let (_, message) = opened(request)?;
                self.services.answer(watch::watch_job(&self.services, &self.watches, message.id).await)
            }

            type LendKeyStream = Pieces<v1::KeyLent>;
            async fn lend_key(&self, request: Request<v1::LendKeyRequest>) -> Result<Response<Pieces<v1::KeyLent>>, Status> {
                let (_, message) = opened(request)?;
                self.services.answer(lending::lend_key(&self.services, message, self.stopping.clone()).await)
            }

            type BackupClusterStream = Pieces<v1::BackupPiece>;
            async fn backup_cluster(
                &self,
                request: Request<v1::BackupClusterRequest>,
            ) -> Result<Response<Pieces<v1::BackupPiece>>, Status> {
                let (caller, _) = opened(request)?;
                self.services.answer(backup::backup_cluster(&self.services, &self.backups, &caller).await)
            }
        }
    };
}

calls! {
    anybody {
        get_status(GetStatusRequest) -> StatusReport;
        explain(ExplainRequest) -> ExplainResponse;
        get_vault(GetVaultRequest) -> Vault;
        list_vaults(ListVaultsRequest) -> ListVaultsResponse;
        put_catalogue(PutCatalogueRequest) -> PutCatalogueResponse;
        get_policy(GetPolicyRequest) -> Policy;
        list_policies(ListPoliciesRequest) -> ListPoliciesResponse;
        list_limits(ListLimitsRequest) -> ListLimitsResponse;
        list_channels(ListChannelsRequest) -> ListChannelsResponse;
        test_channel(TestChannelRequest) -> TestChannelResponse;
        preview_policy(PreviewPolicyRequest) -> PreviewPolicyResponse;
        get_item(GetItemRequest) -> Item;
        list_items(ListItemsRequest) -> ListItemsResponse;
        list_machines(ListMachinesRequest) -> ListMachinesResponse;
        list_rules(ListRulesRequest) -> ListRulesResponse;
        get_point(GetPointRequest) -> Point;
        list_points(ListPointsRequest) -> ListPointsResponse;
        plan_restore(StartRestoreRequest) -> RestorePlan;
        get_job(GetJobRequest) -> Job;
        get_job_log(GetJobLogRequest) -> JobLog;
        list_jobs(ListJobsRequest) -> ListJobsResponse;
        list_workers(ListWorkersRequest) -> ListWorkersResponse;
        get_worker(GetWorkerRequest) -> Worker;
        list_coordinators(ListCoordinatorsRequest) -> ListCoordinatorsResponse;
        list_tokens(ListTokensRequest) -> ListTokensResponse;
        verify_audit(VerifyAuditRequest) -> VerifyAuditResponse;
    }
    caller {
        who_am_i(WhoAmIRequest) -> WhoAmIResponse;
        create_vault(CreateVaultRequest) -> Job;
        change_keys(ChangeKeysRequest) -> Job;
        remove_vault(RemoveVaultRequest) -> Empty;
        delete_vault(DeleteVaultRequest) -> Job;
        sweep_vault(SweepVaultRequest) -> Sweep;
        add_store(AddStoreRequest) -> Store;
        set_store(SetStoreRequest) -> Store;
        remove_store(RemoveStoreRequest) -> RemoveStoreResponse;
        verify_store(VerifyStoreRequest) -> Job;
        fail_over(FailOverRequest) -> FailOverResponse;
        create_policy(CreatePolicyRequest) -> Policy;
        update_policy(UpdatePolicyRequest) -> Policy;
        remove_policy(RemovePolicyRequest) -> Empty;
        set_limit(SetLimitRequest) -> LimitRow;
        remove_limit(RemoveLimitRequest) -> Empty;
        add_channel(AddChannelRequest) -> ChannelRow;
        remove_channel(RemoveChannelRequest) -> Empty;
        protect_item(ProtectItemRequest) -> Item;
        update_item(UpdateItemRequest) -> Item;
        unprotect_item(UnprotectItemRequest) -> Item;
        add_rule(AddRuleRequest) -> Rule;
        remove_rule(RemoveRuleRequest) -> Empty;
        hold_point(HoldPointRequest) -> Point;
        release_point(ReleasePointRequest) -> Point;
        remove_point(RemovePointRequest) -> Point;
        undelete_point(UndeletePointRequest) -> Point;
        start_backup(StartBackupRequest) -> Job;
        start_restore(StartRestoreRequest) -> Job;
        note_restore(NoteRestoreRequest) -> Empty;
        start_verify(StartVerifyRequest) -> Job;
        start_serve(StartServeRequest) -> Job;
        open_files(OpenFilesRequest) -> FilesOpened;
        cancel_job(CancelJobRequest) -> Job;
        retry_job(RetryJobRequest) -> Job;
        drain_worker(DrainWorkerRequest) -> Worker;
        remove_worker(RemoveWorkerRequest) -> Empty;
        remove_coordinator(RemoveCoordinatorRequest) -> Empty;
        transfer_leader(TransferLeaderRequest) -> Empty;
        confirm_clock(ConfirmClockRequest) -> Empty;
        confirm_key_copy(ConfirmKeyCopyRequest) -> Empty;
        create_join_token(CreateJoinTokenRequest) -> NewToken;
        create_api_token(CreateApiTokenRequest) -> NewToken;
        start_session(StartSessionRequest) -> NewToken;
        end_session(EndSessionRequest) -> Empty;
        revoke_token(RevokeTokenRequest) -> Empty;
        list_audit(ListAuditRequest) -> ListAuditResponse;
    }
}

impl Services {
    pub(crate) async fn who_am_i(&self, caller: &Caller, _: v1::WhoAmIRequest) -> Answer<v1::WhoAmIResponse> {
        self.look(|state| {
            let expires = match (&caller.actor, caller.visit) {
                (_, Some(visit)) => state.visits().get(&visit).map(|visit| visit.expires),
                (Actor::Token(id), None) => state.tokens().get(id).and_then(|token| token.expires),
                _ => None,
            };
            let cluster = state.cluster();
            Ok(v1::WhoAmIResponse {
                name: caller.name.clone(),
                role: caller.role.clone(),
                cluster: cluster.map(|cluster| hex(&cluster.id)).unwrap_or_default(),
                cluster_name: cluster.map(|cluster| cluster.name.clone()).unwrap_or_default(),
                expires: time_text(expires),
                coordinators: convert::coordinators(state),
                denied: permissions::denied(&caller.role),
            })
        })
        .await
    }
}
