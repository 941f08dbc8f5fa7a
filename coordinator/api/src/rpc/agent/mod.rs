//! What workers ask of the leader: work, its renewal, its end.
//!
//! Nothing here decides what counts. A lease is an entry of the log, and so is its end; what a worker says is passed on in its name, and the log
//! refuses what is not its own or not the present one. Two things are kept beside the log, by the leader alone: when a worker was heard of, and how
//! far its jobs are.
//!
//! - `work`: a process registers, waits for work, and renews what it has;
//! - `lease`: what a worker is told with a lease;
//! - `reports`: the end of an attempt, and what was found;
//! - `detached`: its detached jobs: which processes go on, and who reads files there;
//! - `contents`: what workers read of the log: points, and what a catalogue seals;
//! - `machines`: which machines workers see, and how groups of them meet at one moment;
//! - `watch`: what concerns all work of a process: the map of the index's slots and its vaults;
//! - `slot_map`: that map as a message;
//! - `stores`: what there is to say of vaults with several stores;
//! - `regrant`: an owner of slots lost what it had of them;
//! - `words`: from messages to commands.

mod conditions;
mod contents;
mod detached;
pub mod lease;
mod machines;
mod regrant;
mod reports;
mod slot_map;
mod stores;
mod watch;
mod words;
mod work;

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;

use std::sync::Arc;

use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};
use tresor_proto::v1;
use tresor_proto::v1::agent_server::Agent;
use tresor_vocabulary::ids::{Epoch, JobId, VaultId, WorkerId};
use zeroize::Zeroizing;

use super::context::{Pieces, Services, opened};
use super::forward::CertificateEnd;
use super::refused::{Answer, denied, fenced};
use crate::lead::capabilities::Skills;
use crate::security::ClusterKey;
use crate::state::State;
use crate::state::entry::Actor;
use crate::state::rows::{Attempt, Job};
use crate::view::error::found;

/// The target of what whoever asked for a job is told besides. A command that is a coordinator for its own job leaves it out of its lines.
pub const ASKED: &str = "tresor_coordinator::asked";

/// Keys of vaults beside the log: those of the home whose node this is. There they are changed, and what the log has is of when a vault was taken over.
pub trait KeysHere: Send + Sync + 'static {
    /// The platform's key of a vault, if it is here.
    fn vault_key(&self, vault: VaultId) -> Option<Zeroizing<[u8; 32]>>;
}

/// Serves workers.
#[derive(Clone)]
pub(crate) struct AgentService {
    services: Services,
    key: ClusterKey,
    /// Asked for the key of a vault before the log.
    pub(super) keys_here: Option<Arc<dyn KeysHere>>,
    watches: watch::Watches,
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
    /// Serves from a node. `key` opens the keys of vaults; calls that wait end when `stopping` does.
    pub(crate) fn new(services: Services, key: ClusterKey, stopping: CancellationToken) -> Self {
        Self {
            services,
            key,
            keys_here: None,
            watches: watch::Watches::default(),
            stopping,
        }
    }

    /// Notes that a worker is there, and what it knows. `clock_ms`: its wall clock minus ours, if it said.
    fn hear(&self, worker: WorkerId, life: [u8; 16], clock_ms: Option<i64>, skills: Skills) {
        let now = self.services.clock.monotonic_ms();
        let mut presence = self.services.known();
        let clock_ms = clock_ms.or_else(|| presence.heard(worker).map(|heard| heard.clock_ms));
        presence.hear(worker, life, clock_ms.unwrap_or(0), now);
        // At once, since the leader takes the slots of a worker that was heard and lacks something.
        presence.note_skills(worker, life, skills);
    }

    /// Refuses all lives of a worker but the one that registered last.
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

/// Calls that are answered by the function of the same name, to which the worker is known.
macro_rules! calls {
    ($($name:ident($request:ident) -> $answer:ty;)*) => {
        #[tonic::async_trait]
        impl Agent for AgentService {
            type CatalogueStream = Pieces<v1::CataloguePiece>;
            type PointsStream = Pieces<v1::AgentPoints>;
            type OwedStream = Pieces<v1::OwedRows>;
            type WatchStream = Pieces<v1::WatchUpdate>;

            $(async fn $name(&self, request: Request<v1::$request>) -> Result<Response<$answer>, Status> {
                let (worker, message) = worker_of(request)?;
                self.services.answer(self.$name(worker, message).await)
            })*

            async fn beat(&self, request: Request<v1::BeatRequest>) -> Result<Response<v1::BeatResponse>, Status> {
                // The certificate that the worker shows now, here or to the coordinator that hands its call on.
                let ends = request.extensions().get::<CertificateEnd>().map(|shown| shown.0);
                let (worker, message) = worker_of(request)?;
                self.services.known().note_certificate(worker, ends);
                self.services.answer(self.beat(worker, message).await)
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
    register(RegisterRequest) -> v1::RegisterResponse;
    next_lease(NextLeaseRequest) -> v1::NextLeaseResponse;
    complete(CompleteRequest) -> v1::CompleteResponse;
    fail(FailRequest) -> v1::FailResponse;
    report_log(ReportLogRequest) -> v1::ReportLogResponse;
    catalogue(CatalogueRequest) -> Pieces<v1::CataloguePiece>;
    points(AgentPointsRequest) -> Pieces<v1::AgentPoints>;
    adopt_points(AdoptPointsRequest) -> v1::AdoptPointsResponse;
    owed(OwedRequest) -> Pieces<v1::OwedRows>;
    report_copied(ReportCopiedRequest) -> v1::ReportCopiedResponse;
    doubt_store(DoubtStoreRequest) -> v1::DoubtStoreResponse;
    report_store(ReportStoreRequest) -> v1::ReportStoreResponse;
    watch(WatchRequest) -> Pieces<v1::WatchUpdate>;
    index_vaults(IndexVaultsRequest) -> v1::IndexVaultsResponse;
    renew_slots(RenewSlotsRequest) -> v1::RenewSlotsResponse;
    lease_of(LeaseOfRequest) -> v1::LeaseOfResponse;
    report_machines(ReportMachinesRequest) -> v1::ReportMachinesResponse;
    gather(GatherRequest) -> v1::GatherResponse;
    note_files(NoteFilesRequest) -> v1::NoteFilesResponse;
}
