//! Every call of the Admin service that the command line makes, by its name.
//!
//! A call that only reads is repeated unchanged. A call that changes something gets an idempotency key here, so no verb can
//! forget it. Every repetition has the same key. So the change happens once, whether the request or the answer was lost.

use tonic::Streaming;
use tresor_proto::v1;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::random_bytes;

use super::{Cluster, ClusterError};

macro_rules! asks {
    ($($(#[$doc:meta])* $name:ident($request:ident) -> $answer:ty;)*) => {
        impl Cluster {
            $($(#[$doc])*
            pub(crate) async fn $name(&self, request: v1::$request) -> Result<$answer, ClusterError> {
                Box::pin(self.repeat(self.patience(), async |mut client| client.$name(request.clone()).await)).await
            })*
        }
    };
}

macro_rules! changes {
    ($($(#[$doc:meta])* $name:ident($request:ident) -> $answer:ty;)*) => {
        impl Cluster {
            $($(#[$doc])*
            pub(crate) async fn $name(&self, mut request: v1::$request) -> Result<$answer, ClusterError> {
                request.idempotency_key = random_bytes::<16>().to_vec().into();
                Box::pin(self.repeat(self.patience(), async |mut client| client.$name(request.clone()).await)).await
            })*
        }
    };
}

// Calls whose request has only a name, and an idempotency key if they change something.
macro_rules! of_one {
    ($($(#[$doc:meta])* $name:ident($request:ident { $key:ident: $type:ty $(, $once:ident)? }) -> $answer:ty;)*) => {
        impl Cluster {
            $($(#[$doc])*
            pub(crate) async fn $name(&self, $key: $type) -> Result<$answer, ClusterError> {
                let request = v1::$request { $key: $key.into(), $($once: random_bytes::<16>().to_vec().into())? };
                Box::pin(self.repeat(self.patience(), async |mut client| client.$name(request.clone()).await)).await
            })*
        }
    };
}

impl Cluster {
    /// Says what a restore would do. A worker looks at the target first.
    pub(crate) async fn plan_restore(&self, request: v1::StartRestoreRequest) -> Result<v1::RestorePlan, ClusterError> {
        let patience = self.patience().of_long_tries();
        Box::pin(self.repeat(patience, async |mut client| client.plan_restore(request.clone()).await)).await
    }
}

asks! {
    who_am_i(WhoAmIRequest) -> v1::WhoAmIResponse;
    get_status(GetStatusRequest) -> v1::StatusReport;
    explain(ExplainRequest) -> v1::ExplainResponse;
    list_vaults(ListVaultsRequest) -> v1::ListVaultsResponse;
    /// Lends the node of this home a key. The node keeps it until this stream ends.
    lend_key(LendKeyRequest) -> Streaming<v1::KeyLent>;
    list_policies(ListPoliciesRequest) -> v1::ListPoliciesResponse;
    preview_policy(PreviewPolicyRequest) -> v1::PreviewPolicyResponse;
    get_item(GetItemRequest) -> v1::Item;
    list_items(ListItemsRequest) -> v1::ListItemsResponse;
    list_machines(ListMachinesRequest) -> v1::ListMachinesResponse;
    list_rules(ListRulesRequest) -> v1::ListRulesResponse;
    list_points(ListPointsRequest) -> v1::ListPointsResponse;
    list_jobs(ListJobsRequest) -> v1::ListJobsResponse;
    list_workers(ListWorkersRequest) -> v1::ListWorkersResponse;
    list_coordinators(ListCoordinatorsRequest) -> v1::ListCoordinatorsResponse;
    list_limits(ListLimitsRequest) -> v1::ListLimitsResponse;
    list_channels(ListChannelsRequest) -> v1::ListChannelsResponse;
    list_tokens(ListTokensRequest) -> v1::ListTokensResponse;
    list_audit(ListAuditRequest) -> v1::ListAuditResponse;
    verify_audit(VerifyAuditRequest) -> v1::VerifyAuditResponse;
    /// The cluster's state in pieces. This call does not repeat the stream.
    backup_cluster(BackupClusterRequest) -> Streaming<v1::BackupPiece>;
}

of_one! {
    get_vault(GetVaultRequest { name: &str }) -> v1::Vault;
    get_policy(GetPolicyRequest { name: &str }) -> v1::Policy;
    get_point(GetPointRequest { name: &str }) -> v1::Point;
    get_job(GetJobRequest { id: u64 }) -> v1::Job;
    get_job_log(GetJobLogRequest { id: u64 }) -> v1::JobLog;
    get_worker(GetWorkerRequest { name: &str }) -> v1::Worker;
    /// Sends the job whenever it changes. This call does not repeat the stream, because the reader knows whether the job has ended.
    watch_job(WatchJobRequest { id: u64 }) -> Streaming<v1::Job>;
    /// Sends a test message. It has no idempotency key, because each call sends another message.
    test_channel(TestChannelRequest { name: &str }) -> v1::TestChannelResponse;
    /// Starts a catalogue job, if the vault's newest catalogue lacks something. It needs no idempotency key, because only one such job runs at a time.
    put_catalogue(PutCatalogueRequest { vault: &str }) -> v1::PutCatalogueResponse;
    /// Hands over the lead. It needs no idempotency key, because a second call changes nothing.
    transfer_leader(TransferLeaderRequest { to: &str }) -> v1::Empty;
    remove_vault(RemoveVaultRequest { name: &str, idempotency_key }) -> v1::Empty;
    /// Makes the node of this home delete the data of a vault.
    delete_vault(DeleteVaultRequest { name: &str, idempotency_key }) -> v1::Job;
    remove_policy(RemovePolicyRequest { name: &str, idempotency_key }) -> v1::Empty;
    remove_rule(RemoveRuleRequest { name: &str, idempotency_key }) -> v1::Empty;
    remove_channel(RemoveChannelRequest { name: &str, idempotency_key }) -> v1::Empty;
    release_point(ReleasePointRequest { name: &str, idempotency_key }) -> v1::Point;
    undelete_point(UndeletePointRequest { name: &str, idempotency_key }) -> v1::Point;
    cancel_job(CancelJobRequest { id: u64, idempotency_key }) -> v1::Job;
    retry_job(RetryJobRequest { id: u64, idempotency_key }) -> v1::Job;
    remove_coordinator(RemoveCoordinatorRequest { name: &str, idempotency_key }) -> v1::Empty;
    revoke_token(RevokeTokenRequest { id: &str, idempotency_key }) -> v1::Empty;
}

changes! {
    /// Makes or takes over a vault.
    create_vault(CreateVaultRequest) -> v1::Job;
    /// Makes the node of this home write the next revision of a vault's keys.
    change_keys(ChangeKeysRequest) -> v1::Job;
    /// Adds a store to a vault. The leader fills it.
    add_store(AddStoreRequest) -> v1::Store;
    set_store(SetStoreRequest) -> v1::Store;
    remove_store(RemoveStoreRequest) -> v1::RemoveStoreResponse;
    verify_store(VerifyStoreRequest) -> v1::Job;
    /// Makes other stores the direct ones of a vault, or says what they lack.
    fail_over(FailOverRequest) -> v1::FailOverResponse;
    /// Frees space in a vault, or says whether that happens by itself.
    sweep_vault(SweepVaultRequest) -> v1::Sweep;
    create_policy(CreatePolicyRequest) -> v1::Policy;
    update_policy(UpdatePolicyRequest) -> v1::Policy;
    set_limit(SetLimitRequest) -> v1::LimitRow;
    remove_limit(RemoveLimitRequest) -> v1::Empty;
    add_channel(AddChannelRequest) -> v1::ChannelRow;
    protect_item(ProtectItemRequest) -> v1::Item;
    update_item(UpdateItemRequest) -> v1::Item;
    unprotect_item(UnprotectItemRequest) -> v1::Item;
    /// Adds a rule that protects new machines.
    add_rule(AddRuleRequest) -> v1::Rule;
    hold_point(HoldPointRequest) -> v1::Point;
    /// Hides a point, or gives it up at once.
    remove_point(RemovePointRequest) -> v1::Point;
    start_backup(StartBackupRequest) -> v1::Job;
    start_restore(StartRestoreRequest) -> v1::Job;
    /// Has a worker serve a point. In a home the job only keeps the point.
    start_serve(StartServeRequest) -> v1::Job;
    /// Notes in the audit trail that this process restores a point.
    note_restore(NoteRestoreRequest) -> v1::Empty;
    /// Makes a worker open a point. That worker then hands its files over.
    open_files(OpenFilesRequest) -> v1::FilesOpened;
    start_verify(StartVerifyRequest) -> v1::Job;
    /// Stops giving new work to a worker, or starts again.
    drain_worker(DrainWorkerRequest) -> v1::Worker;
    remove_worker(RemoveWorkerRequest) -> v1::Empty;
    confirm_clock(ConfirmClockRequest) -> v1::Empty;
    confirm_key_copy(ConfirmKeyCopyRequest) -> v1::Empty;
    create_join_token(CreateJoinTokenRequest) -> v1::NewToken;
    create_api_token(CreateApiTokenRequest) -> v1::NewToken;
}

impl Cluster {
    /// An item of a vault. None if the cluster does not know it.
    pub(crate) async fn find_item(&self, name: &str, vault: &str) -> Result<Option<v1::Item>, ClusterError> {
        let (name, vault) = (name.to_owned(), vault.to_owned());
        match self.get_item(v1::GetItemRequest { name, vault }).await {
            Ok(item) => Ok(Some(item)),
            Err(ClusterError::Refused(refusal)) if refusal.kind == Kind::Missing => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Cancels a job, unless it has ended already.
    pub(crate) async fn end_job(&self, id: u64) -> Result<(), ClusterError> {
        match self.cancel_job(id).await {
            Err(ClusterError::Refused(_)) => Ok(()),
            cancelled => cancelled.map(drop),
        }
    }
}
