//! The API for workers: they acquire, renew and end leases.
//!
//! These handlers decide nothing. A lease and its end are log entries. Reports are proposed in the worker's name, and the log rejects foreign or
//! stale leases. Only the leader keeps two things outside the log: when each worker was last seen, and the progress of its jobs.
//!
//! - `work`: registration, the lease poll and heartbeats;
//! - `lease`: the lease message;
//! - `trust`: what limited workers may call and report;
//! - `grants`: what gateways allow to source workers;
//! - `reports`: the end of an attempt, and its results;
//! - `detached`: which detached processes may continue, and the audit of file reads;
//! - `contents`: streams of points and catalogue contents;
//! - `machines`: the VM inventory, and the barrier for consistency groups;
//! - `observations`: the hosts of workers and VMs, which the log records;
//! - `providers`: the providers of workers, and their VMs;
//! - `watch`: the slot map and the index's vaults;
//! - `slot_map`: the slot map message;
//! - `stores`: replication of multi-store vaults;
//! - `batches`: the batches of divided jobs;
//! - `regrant`: new grants after an owner lost its slot data;
//! - `report_parsing`: conversion of messages to commands.

mod accounting;
mod batches;
mod conditions;
mod contents;
mod detached;
mod grants;
mod health;
mod integrity;
pub mod lease;
mod leave;
mod machines;
mod managers;
mod observations;
mod progress;
mod providers;
mod regrant;
mod report_parsing;
mod reports;
mod sites;
mod slot_map;
mod stores;
mod traffic;
mod trust;
mod watch;
mod work;

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;

use std::sync::Arc;

use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};
use tresor_coordinator_leader::capabilities::Capabilities;
use tresor_coordinator_security::ClusterKey;
use tresor_coordinator_state::State;
use tresor_coordinator_state::entry::Actor;
use tresor_coordinator_state::rows::{Attempt, Job};
use tresor_coordinator_view::error::found;
use tresor_proto::v1;
use tresor_proto::v1::agent_server::Agent;
use tresor_vocabulary::ids::{Epoch, JobId, VaultId, WorkerId};
use zeroize::Zeroizing;

use self::trust::Callers;
use super::context::{MessageStream, Services, opened};
use super::forward::CertificateEnd;
use super::refused::{Answer, denied, fenced};

#[doc(hidden)]
pub use crate::released::rpc_agent::*;

/// The tracing target for events that the job's requester also receives. A command that coordinates its own job filters them from its output.
pub const ASKED: &str = "tresor_coordinator::asked";

/// Workers share this many locks for their registrations. A prime spreads their ids evenly.
const REGISTRATION_LOCKS: usize = 251;

/// Vault keys from the standalone node's home. Key changes happen there, while the log keeps the key from the time of the takeover.
pub trait LocalVaultKeys: Send + Sync + 'static {
    /// The platform's key of a vault, if the home has it.
    fn vault_key(&self, vault: VaultId) -> Option<Zeroizing<[u8; 32]>>;
}

#[derive(Clone)]
pub(crate) struct AgentService {
    services: Services,
    key: ClusterKey,
    /// Takes precedence over the log as the source of vault keys.
    pub(super) keys_here: Option<Arc<dyn LocalVaultKeys>>,
    watches: watch::Watches,
    traffic: traffic::PendingTraffic,
    /// A registration holds its worker's lock until the log has it, so that two hosts are never admitted at once.
    registrations: Arc<[tokio::sync::Mutex<()>; REGISTRATION_LOCKS]>,
    stopping: CancellationToken,
}

fn own_attempt(state: &State, worker: WorkerId, job: JobId, epoch: Epoch) -> Answer<(&Job, &Attempt)> {
    let row = found(state.jobs().get(&job), "job", job)?;
    match row.running() {
        Some(attempt) if attempt.epoch == epoch && attempt.worker == worker => Ok((row, attempt)),
        Some(attempt) if attempt.epoch == epoch => Err(denied(format!("worker {worker} does not have this lease"))),
        _ => Err(fenced(format!("job {job} does not run under this lease any more"))),
    }
}

fn worker_of<T>(request: Request<T>) -> Result<(WorkerId, T), Status> {
    let (caller, message) = opened(request)?;
    match caller.actor {
        Actor::Worker(id) => Ok((id, message)),
        other => Err(denied(format!("{other} is no worker")).status("")),
    }
}

impl AgentService {
    /// `key` unwraps vault keys. Waiting calls end when `stopping` is cancelled.
    pub(crate) fn new(services: Services, key: ClusterKey, stopping: CancellationToken) -> Self {
        Self {
            services,
            key,
            keys_here: None,
            watches: watch::Watches::default(),
            traffic: traffic::PendingTraffic::default(),
            registrations: Arc::new(std::array::from_fn(|_| tokio::sync::Mutex::default())),
            stopping,
        }
    }

    /// Records that a worker is alive, and its capabilities. `clock_ms` is its wall clock minus ours, if reported.
    fn hear(&self, worker: WorkerId, life: [u8; 16], clock_ms: Option<i64>, skills: Capabilities) {
        let now = self.services.clock.monotonic_ms();
        let mut presence = self.services.known();
        // ◆ A poll for work may reach a new leader before a heartbeat. Every release that knows keys also checks stores.
        if !skills.keys && presence.heard(worker).is_none_or(|heard| heard.life != life) {
            presence.without_checks.insert(worker);
        }
        let clock_ms = clock_ms.or_else(|| presence.heard(worker).map(|heard| heard.clock_ms));
        presence.hear(worker, life, clock_ms.unwrap_or(0), now);
        // Do this under the same lock, because the leader revokes the slots of a live worker that lacks a capability.
        presence.note_capabilities(worker, life, skills);
    }

    /// Rejects all incarnations of a worker except the one that registered last.
    fn check_life(&self, worker: WorkerId, life: [u8; 16]) -> Answer<()> {
        self.services.handle.read(|state| {
            let row = state.workers().get(&worker).filter(|row| !row.removed);
            let row = found(row, "worker", worker)?;
            if row.life == Some(life) {
                return Ok(());
            }
            Err(fenced(format!(
                "another process of worker {} has registered since, or this one has not",
                row.name
            )))
        })
    }
}

/// Dispatches each call to the method of the same name, with the authenticated worker. Each row says which [`Callers`] it has.
///
/// A response that makes a worker open a store has its connections, because it may come before the next heartbeat.
macro_rules! calls {
    ($($callers:ident: $name:ident($request:ident) -> $answer:ty $(, with $connections:ident)?;)*) => {
        #[tonic::async_trait]
        impl Agent for AgentService {
            type CatalogueStream = MessageStream<v1::CataloguePiece>;
            type PointsStream = MessageStream<v1::AgentPoints>;
            type OwedStream = MessageStream<v1::OwedRows>;
            type WatchStream = MessageStream<v1::WatchUpdate>;

            $(async fn $name(&self, request: Request<v1::$request>) -> Result<Response<$answer>, Status> {
                let (worker, message) = worker_of(request)?;
                self.services.answer(self.check_caller(worker, Callers::$callers))?;
                let answer = self.$name(worker, message).await;
                $(let answer = answer.map(|mut answer| {
                    answer.$connections = self.services.connections_for(worker, 0);
                    answer
                });)?
                self.services.answer(answer)
            })*

            async fn beat(&self, request: Request<v1::BeatRequest>) -> Result<Response<v1::BeatResponse>, Status> {
                // The expiry of the certificate that the worker presented, here or to the forwarding coordinator.
                let ends = request.extensions().get::<CertificateEnd>().map(|shown| shown.0);
                let (worker, message) = worker_of(request)?;
                self.services.known().note_certificate(worker, ends);
                let known = message.connections;
                self.services.note_connections(worker, known);
                let answer = self.beat(worker, message).await.map(|answer| v1::BeatResponse {
                    connections: self.services.connections_for(worker, known),
                    ..answer
                });
                self.services.answer(answer)
            }

            async fn report_look(&self, request: Request<v1::ReportLookRequest>) -> Result<Response<v1::ReportLookResponse>, Status> {
                let (worker, message) = worker_of(request)?;
                self.services.looks.report(worker, message);
                Ok(Response::new(v1::ReportLookResponse {}))
            }
        }
    };
}

calls! {
    All: register(RegisterRequest) -> v1::RegisterResponse, with connections;
    All: next_lease(NextLeaseRequest) -> v1::NextLeaseResponse, with connections;
    All: complete(CompleteRequest) -> v1::CompleteResponse;
    All: fail(FailRequest) -> v1::FailResponse;
    All: report_log(ReportLogRequest) -> v1::ReportLogResponse;
    Trusted: report_traffic(ReportTrafficRequest) -> v1::ReportTrafficResponse;
    Trusted: catalogue(CatalogueRequest) -> MessageStream<v1::CataloguePiece>;
    All: points(AgentPointsRequest) -> MessageStream<v1::AgentPoints>;
    Trusted: adopt_points(AdoptPointsRequest) -> v1::AdoptPointsResponse;
    Trusted: owed(OwedRequest) -> MessageStream<v1::OwedRows>;
    Trusted: report_copied(ReportCopiedRequest) -> v1::ReportCopiedResponse;
    Trusted: exchange_batches(ExchangeBatchesRequest) -> v1::ExchangeBatchesResponse;
    Trusted: doubt_store(DoubtStoreRequest) -> v1::DoubtStoreResponse;
    Trusted: report_store(ReportStoreRequest) -> v1::ReportStoreResponse;
    All: watch(WatchRequest) -> MessageStream<v1::WatchUpdate>;
    Trusted: index_vaults(IndexVaultsRequest) -> v1::IndexVaultsResponse, with connections;
    Trusted: renew_slots(RenewSlotsRequest) -> v1::RenewSlotsResponse;
    Trusted: lease_of(LeaseOfRequest) -> v1::LeaseOfResponse;
    Trusted: source_grant(SourceGrantRequest) -> v1::SourceGrantResponse, with connections;
    All: current_gateways(CurrentGatewaysRequest) -> v1::CurrentGatewaysResponse;
    All: report_machines(ReportMachinesRequest) -> v1::ReportMachinesResponse;
    All: confirm_source(ConfirmSourceRequest) -> v1::ConfirmSourceResponse;
    All: report_providers(ReportProvidersRequest) -> v1::ReportProvidersResponse;
    Trusted: report_managed(ReportManagedRequest) -> v1::ReportManagedResponse;
    Trusted: next_manager_question(NextManagerQuestionRequest) -> v1::NextManagerQuestionResponse;
    All: ask_manager(AskManagerRequest) -> v1::AskManagerResponse;
    All: gather(GatherRequest) -> v1::GatherResponse;
    All: note_files(NoteFilesRequest) -> v1::NoteFilesResponse;
    All: report_drill(ReportDrillRequest) -> v1::ReportDrillResponse;
    All: check_targets(CheckTargetsRequest) -> v1::CheckTargetsResponse;
    All: report_health(ReportHealthRequest) -> v1::ReportHealthResponse;
    All: leave(LeaveRequest) -> v1::LeaveResponse;
}
