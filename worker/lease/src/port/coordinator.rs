//! The calls that a worker makes to its coordinator.

use super::*;

/// One coordinator, or any of several equivalent ones. A call is refused as fenced if `life` is not the worker's latest incarnation,
/// or if it reports on a lease that has ended.
#[async_trait]
pub trait Coordinator: Send + Sync + 'static {
    /// Registers a new process and its capabilities, ignoring the `life` in `facts`. Earlier incarnations lose their leases.
    async fn register(&self, life: Life, facts: &Facts) -> Result<Registered, CallError>;

    /// Waits at most `wait` for work. If the future is dropped, a lease may have been granted unnoticed, and then expires.
    /// `files` says whether this worker can do file-level restores.
    async fn next_lease(&self, life: Life, free: u32, wait: Duration, files: bool) -> Result<Option<Offer>, CallError>;

    /// Sends a heartbeat. It renews this worker's leases, and reports their progress. It also reports the share of each
    /// limit that the worker uses, and for how much work, and how full stores are. `apart` lists the jobs and points of detached processes
    /// that run here without a lease. `unfinished` lists this host's disks with an unfinished in-place restore.
    async fn beat(
        &self,
        life: Life,
        leases: Vec<LeaseProgress>,
        shares: BTreeMap<String, ShareReport>,
        rooms: Vec<StoreSpace>,
        apart: Vec<(JobId, PointId)>,
        unfinished: Vec<v1::UnfinishedDisk>,
    ) -> Result<HeartbeatReply, CallError>;

    /// Reports a successful attempt. Its point is committed when this returns `Ok`.
    async fn complete(&self, completion: &Completion) -> Result<(), CallError>;

    async fn fail(&self, lease: LeaseId, failure: &Failure) -> Result<(), CallError>;

    /// Reports a host probe: why the user must confirm first, if so, or what a restore would do. Nothing depends on it.
    async fn report_look(
        &self,
        life: Life,
        look: u64,
        asks: Option<&Failure>,
        plan: Option<v1::RestorePlan>,
    ) -> Result<(), CallError>;

    /// Returns the result of a look that compares two points.
    #[doc(hidden)]
    async fn report_diff(
        &self,
        life: Life,
        look: u64,
        compared: Result<v1::PointDiff, Failure>,
    ) -> Result<(), CallError> {
        self.report_look(life, look, compared.err().as_ref(), None).await
    }

    /// Answers a look that asks for the log of a running attempt.
    #[doc(hidden)]
    async fn report_running_log(&self, life: Life, look: u64, _log: Vec<u8>) -> Result<(), CallError> {
        self.report_look(life, look, None, None).await
    }

    /// Saves an attempt's log, as [`attempt_log`](tresor_proto::attempt_log) encodes it. Nothing depends on it.
    async fn report_log(&self, lease: LeaseId, log: Vec<u8>) -> Result<(), CallError>;

    /// Fetches the content that a catalogue job must write.
    async fn catalogue(&self, lease: LeaseId) -> Result<CatalogueContent, CallError>;

    /// The log's points of the lease's vault: all, or just `only` if it exists. This works even after the lease has ended.
    async fn points(&self, lease: LeaseId, only: Option<PointId>) -> Result<Vec<LoggedPoint>, CallError>;

    /// The points of some items of the lease's vault, each item read atomically. Includes purged points while their manifests may exist.
    async fn points_of(&self, lease: LeaseId, share: ItemShare) -> Result<Vec<LoggedPoint>, CallError>;

    /// Adds points found in the vault to the log, and skips known ones. Returns how many were added.
    ///
    /// A catalogue job reports the manifests of [`CatalogueContent::undated`] this way, and ends with an empty list.
    async fn adopt_points(&self, lease: LeaseId, points: &[AdoptedPoint]) -> Result<u64, CallError>;

    /// Makes the log drop purged points whose manifests are deleted. A claim job reports the points that the vault's former owner purged.
    async fn drop_points(&self, lease: LeaseId, points: &[PointId]) -> Result<(), CallError>;

    /// Reports the protections in the catalogue of a vault's former owner. `former_state` has the rows of a catalogue that lacks them.
    async fn inherit(&self, _lease: LeaseId, _protections: &[Bytes], _former_state: &Bytes) -> Result<(), CallError> {
        Ok(())
    }

    /// The next page of the backlog of the lease's store after the entry `after`, in log order. An empty page ends the backlog.
    async fn owed(&self, lease: LeaseId, after: u64) -> Result<Vec<LeaseBacklogRow>, CallError>;

    /// Reports the progress of a running copy job.
    async fn report_copied(&self, lease: LeaseId, copied: &CopyJobResult) -> Result<(), CallError>;

    /// Reports that a store of the lease's vault may lack data that the log expects there, and any damage found in it.
    async fn doubt_store(&self, lease: LeaseId, store: u16, why: &str, damage: &Damage) -> Result<(), CallError>;

    /// Changes the batches of a divided job. By default no other worker helps.
    #[doc(hidden)]
    async fn exchange_batches(&self, _: v1::ExchangeBatchesRequest) -> Result<v1::ExchangeBatchesResponse, CallError> {
        Ok(v1::ExchangeBatchesResponse::default())
    }

    /// Reports what this worker has found out about a store.
    async fn report_store(&self, report: &v1::ReportStoreRequest) -> Result<(), CallError>;

    /// Reports this worker's faults, and the peers that do not answer it. By default nobody learns of them.
    async fn report_health(&self, _report: &v1::ReportHealthRequest) -> Result<v1::ReportHealthResponse, CallError> {
        Ok(v1::ReportHealthResponse::default())
    }

    /// Reports the traffic of this worker's stores since the last report. By default nobody learns of it.
    #[doc(hidden)]
    async fn report_traffic(&self, _traffic: Vec<v1::ReportedTraffic>) -> Result<(), CallError> {
        Ok(())
    }

    /// What this worker must reach, for `tresor doctor`.
    #[doc(hidden)]
    async fn check_targets(&self) -> Result<v1::CheckTargetsResponse, CallError> {
        Ok(v1::CheckTargetsResponse::default())
    }

    /// Asks that other workers get this one's index slots. Returns whether it may exit; by default it may.
    async fn leave(&self, _life: Life) -> Result<bool, CallError> {
        Ok(true)
    }

    /// Subscribes to cluster changes that affect all jobs of the worker.
    async fn watch(&self, life: Life) -> Result<WatchStream, CallError>;

    /// Describes a lease that another worker holds.
    async fn lease_of(&self, life: Life, lease: LeaseId, holder: WorkerId) -> Result<PeerLease, CallError>;

    /// The connections of stores that the coordinators' responses have brought. By default there are none.
    #[doc(hidden)]
    fn connections(&self) -> Connections {
        Connections::default()
    }

    /// Asks what a source worker may do at this gateway. By default the cluster has no source workers.
    #[doc(hidden)]
    async fn source_grant(&self, _: v1::SourceGrantRequest) -> Result<v1::SourceGrantResponse, CallError> {
        Err(CallError::no_sources())
    }

    /// The gateways that the lease of this source worker would get now.
    #[doc(hidden)]
    async fn current_gateways(&self, _: LeaseId) -> Result<Vec<v1::Helper>, CallError> {
        Err(CallError::no_sources())
    }

    /// Reports the attempt of a source worker, whose points this gateway has checked.
    #[doc(hidden)]
    async fn complete_for_source(&self, _: v1::CompleteRequest) -> Result<(), CallError> {
        Err(CallError::no_sources())
    }

    /// All claimed vaults with their keys, for a worker that owns index slots.
    async fn index_vaults(&self, life: Life) -> Result<IndexVaults, CallError>;

    /// The vault of a backup that this worker helps with, perhaps among others. By default only a slot owner gets it.
    async fn helper_vaults(&self, life: Life, _lease: LeaseId, _holder: WorkerId) -> Result<IndexVaults, CallError> {
        self.index_vaults(life).await
    }

    /// Requests a new grant of all slots that `life` owns in the map `version`, to rebuild them: data that it answered for is gone.
    /// A new slot map signals completion.
    async fn renew_slots(&self, life: Life, version: u64) -> Result<(), CallError>;

    /// Reports all VMs of the hypervisor. Returns the checkpoints that no backup needs any more, by VM and item.
    /// An older coordinator, which grants no leases for VMs, answers [`Kind::Unsupported`].
    async fn report_machines(
        &self,
        life: Life,
        machines: &[DiscoveredVm],
        drill_memory: u64,
    ) -> Result<Vec<(MachineId, ItemId)>, CallError>;

    /// As [`Self::report_machines`], with the host's networks, storage and hooks.
    #[doc(hidden)]
    async fn report_host(
        &self,
        life: Life,
        machines: &[DiscoveredVm],
        drill_memory: u64,
        _inventory: Option<v1::HostInventory>,
    ) -> Result<Vec<(MachineId, ItemId)>, CallError> {
        self.report_machines(life, machines, drill_memory).await
    }

    /// Asks whether a backup may read this host's copy of an item's VM. An older coordinator answers [`Kind::Unsupported`].
    async fn confirm_source(
        &self,
        _lease: LeaseId,
        _item: ItemId,
        _copy: &v1::VmCopy,
    ) -> Result<v1::ConfirmSourceResponse, CallError> {
        Err(CallError::Refused {
            kind: Kind::Unsupported,
            why: String::from("the coordinator does not record where VMs run"),
            hint: String::new(),
        })
    }

    /// Reports the worker's providers, and perhaps the VMs of one.
    async fn report_providers(
        &self,
        request: v1::ReportProvidersRequest,
    ) -> Result<v1::ReportProvidersResponse, CallError>;

    /// Reports the changes of a manager's machines. An older coordinator answers [`Kind::Unsupported`].
    #[doc(hidden)]
    async fn report_managed(&self, _request: v1::ReportManagedRequest) -> Result<v1::ReportManagedResponse, CallError> {
        Err(knows_no_managers())
    }

    /// Returns a manager's answer, and waits some seconds for the next question.
    #[doc(hidden)]
    async fn next_manager_question(
        &self,
        _request: v1::NextManagerQuestionRequest,
    ) -> Result<v1::NextManagerQuestionResponse, CallError> {
        Err(knows_no_managers())
    }

    /// Asks the manager of an item's VM. Without an answer, the caller repeats the call.
    #[doc(hidden)]
    async fn ask_manager(
        &self,
        _lease: LeaseId,
        _item: ItemId,
        _step: v1::ManagerStep,
    ) -> Result<v1::AskManagerResponse, CallError> {
        Err(knows_no_managers())
    }

    /// Waits at the consistency group's barrier. None: other members have not arrived yet, and the caller must repeat the call.
    ///
    /// Every error but [`CallError::Unanswered`] means [`BarrierAction::Alone`]. The call is fenced if the lease has ended.
    async fn gather(
        &self,
        life: Life,
        lease: LeaseId,
        reached: BarrierStep,
    ) -> Result<Option<BarrierAction>, CallError>;

    /// Records in the audit trail who reads which files of the lease's point. No file is served before this returns `Ok`.
    /// The call is fenced if the lease has ended.
    async fn note_files(&self, lease: LeaseId, by: &str, paths: Vec<String>) -> Result<(), CallError>;

    /// Records the result of a drill. The call is idempotent, and fenced if the lease has ended.
    async fn report_drill(&self, lease: LeaseId, report: &v1::DrillReport) -> Result<(), CallError>;
}

fn knows_no_managers() -> CallError {
    CallError::Refused {
        kind: Kind::Unsupported,
        why: String::from("the coordinator knows no managers"),
        hint: String::new(),
    }
}
