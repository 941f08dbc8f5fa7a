//! Implements the port over gRPC: one try of each call, with a deadline, and the meaning of its status.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::sync::Mutex;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt as _;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status, Streaming};
use tresor_proto::damage::Damage;
use tresor_proto::trace;
use tresor_proto::v1::agent_client::AgentClient;
use tresor_proto::v1::{self, ErrorInfo};
use tresor_vocabulary::causes::innermost;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{ItemId, JobId, MachineId, PointId, WorkerId};
use tresor_vocabulary::values::{BarrierAction, BarrierStep};
use tresor_worker_host::blocking::lock;
use tresor_worker_pipeline::control::POINTS_MAX;
use tresor_worker_pipeline::home::Connections;
use tresor_worker_pipeline::limits::ShareReport;

use super::failure::Failure;
use super::port::machine::DiscoveredVm;
use super::port::store::{CopyJobResult, LeaseBacklogRow};
use super::port::sweep::ItemShare;
use super::port::{
    AdoptedPoint, CallError, CatalogueContent, Completion, Coordinator, Facts, HeartbeatReply, IndexVaults, LeaseId,
    LeaseProgress, Life, LoggedPoint, Offer, PeerLease, Registered, StoreSpace, WatchStream,
};
use super::wire;

/// Deadline of a call that waits for a log entry. A newly elected leader needs some seconds.
const CALL: Duration = Duration::from_secs(20);
/// Deadline of a heartbeat. The next one follows soon.
const BEAT: Duration = Duration::from_secs(8);
/// Deadline for reporting an attempt's log or a host probe. Nothing depends on either.
const LOG: Duration = Duration::from_secs(5);
/// Deadline of a call that waits for other workers. The coordinator answers sooner, even if they are not ready.
const GATHER: Duration = Duration::from_secs(40);
/// Added to the requested wait to get the deadline of a long poll for work.
const POLL_SLACK: Duration = Duration::from_secs(10);
/// Idle timeout of a stream.
const STREAM_SILENCE: Duration = Duration::from_secs(30);
/// Largest accepted message. Stream messages have about a megabyte.
const MESSAGE_MAX: usize = 8 << 20;
/// After this many unanswered calls in a row, the client tries another coordinator.
const PATIENCE: u32 = 2;

/// The error kind for index slots that have moved.
const MOVED: &str = "moved";

/// A source of gRPC channels to coordinators.
pub trait Channels: Send + Sync + 'static {
    /// A channel to the currently preferred coordinator. It connects on first use, and reconnects after a failure.
    fn channel(&self) -> Channel;

    /// Prefers another coordinator from now on.
    fn skip(&self);

    /// Receives the coordinators' addresses from each response that has them. A source with one fixed coordinator ignores them.
    fn learn(&self, _coordinators: &[String]) {}
}

pub struct Client<C> {
    channels: C,
    current: Mutex<Current>,
    connections: Connections,
}

struct Current {
    client: AgentClient<Channel>,
    /// The channel's generation. A call on an older channel says nothing about the current one.
    number: u64,
    failures: u32,
}

fn client_of(channel: Channel) -> AgentClient<Channel> {
    AgentClient::new(channel).max_decoding_message_size(MESSAGE_MAX)
}

pub fn request<M>(message: M, deadline: Duration) -> Request<M> {
    let mut request = Request::new(message);
    // This makes the server stop waiting when the client does.
    request.set_timeout(deadline);
    trace::carry_in(&mut request);
    request
}

impl<C: Channels> Client<C> {
    /// A client that connects when it is first used.
    pub fn new(channels: C) -> Self {
        let client = client_of(channels.channel());
        Self {
            channels,
            connections: Connections::default(),
            current: Mutex::new(Current {
                client,
                number: 0,
                failures: 0,
            }),
        }
    }

    async fn call<T, F, R>(&self, deadline: Duration, call: F) -> Result<T, CallError>
    where
        F: FnOnce(AgentClient<Channel>) -> R,
        R: Future<Output = Result<Response<T>, Status>>,
    {
        let (client, number) = {
            let current = lock(&self.current);
            (current.client.clone(), current.number)
        };
        let result = answered(deadline, call(client)).await;
        self.note(number, matches!(result, Err(CallError::Unanswered { .. })));
        result
    }

    /// Switches to another channel after several unanswered calls.
    fn note(&self, number: u64, is_silent: bool) {
        let mut current = lock(&self.current);
        if current.number != number {
            return;
        }
        current.failures = if is_silent { current.failures + 1 } else { 0 };
        if current.failures >= PATIENCE {
            self.channels.skip();
            *current = Current {
                client: client_of(self.channels.channel()),
                number: number + 1,
                failures: 0,
            };
        }
    }
}

pub async fn answered<T>(
    deadline: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, CallError> {
    match tokio::time::timeout(deadline, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(error_of(&status)),
        Err(_) => Err(CallError::Unanswered(format!(
            "nothing within {} s",
            deadline.as_secs()
        ))),
    }
}

/// The next message of a stream; none at its normal end.
async fn next<M>(stream: &mut Streaming<M>) -> Result<Option<M>, CallError> {
    match tokio::time::timeout(STREAM_SILENCE, stream.message()).await {
        Ok(Ok(message)) => Ok(message),
        Ok(Err(status)) => Err(error_of(&status)),
        Err(_) => Err(CallError::Unanswered(format!(
            "a stream was silent for {} s",
            STREAM_SILENCE.as_secs()
        ))),
    }
}

/// Classifies a gRPC status. A coordinator's status carries its kind. Any other comes from a proxy or a broken connection, and is final
/// only if a broken connection never has its code.
pub fn error_of(status: &Status) -> CallError {
    let why = || match status.message() {
        "" => status.code().to_string(),
        message => message.to_owned(),
    };
    if let Some(info) = ErrorInfo::of(status) {
        if info.kind == MOVED {
            return CallError::Moved(why());
        }
        // Coordinators describe a call that they do not know as invalid.
        let kind = match status.code() {
            Code::Unimplemented => Kind::Unsupported,
            _ => info.kind(),
        };
        return match kind {
            Kind::Retry => CallError::Unanswered(why()),
            kind => CallError::Refused {
                kind,
                why: why(),
                hint: info.hint,
            },
        };
    }
    let kind = match status.code() {
        // A broken connection has many codes, but always a source.
        _ if status.source().is_some() => Kind::Retry,
        Code::NotFound => Kind::Missing,
        Code::InvalidArgument | Code::AlreadyExists | Code::OutOfRange => Kind::Invalid,
        Code::PermissionDenied | Code::Unauthenticated => Kind::Denied,
        Code::FailedPrecondition => Kind::Fenced,
        Code::Unimplemented => Kind::Unsupported,
        Code::DataLoss => Kind::Corrupt,
        Code::Ok
        | Code::Cancelled
        | Code::Unknown
        | Code::DeadlineExceeded
        | Code::ResourceExhausted
        | Code::Aborted
        | Code::Internal
        | Code::Unavailable => Kind::Retry,
    };
    match kind {
        Kind::Retry => CallError::Unanswered(innermost(status).to_string()),
        kind => CallError::Refused {
            kind,
            why: why(),
            hint: String::new(),
        },
    }
}

impl<C: Channels> Client<C> {
    fn vaults_of(&self, mut answer: v1::IndexVaultsResponse) -> Result<IndexVaults, CallError> {
        self.connections.update(answer.connections.take());
        wire::index_vaults(answer)
    }

    async fn list_points(&self, message: v1::AgentPointsRequest) -> Result<Vec<LoggedPoint>, CallError> {
        let mut stream = self
            .call(CALL, |mut client| async move { client.points(message).await })
            .await?;
        let mut points = Vec::new();
        while let Some(piece) = next(&mut stream).await? {
            for point in &piece.points {
                points.push(wire::logged_point(point)?);
            }
            if points.len() > POINTS_MAX {
                return Err(CallError::Unreadable(format!("more than {POINTS_MAX} points")));
            }
        }
        Ok(points)
    }
}

/// One try of a unary call. The server stops working on it at the deadline.
macro_rules! one_try {
    ($self:ident, $deadline:expr, $call:ident($message:ident)) => {{
        let deadline = $deadline;
        let call = |mut client: AgentClient<Channel>| async move { client.$call(request($message, deadline)).await };
        $self.call(deadline, call).await
    }};
}

#[async_trait]
impl<C: Channels> Coordinator for Client<C> {
    async fn register(&self, life: Life, facts: &Facts) -> Result<Registered, CallError> {
        let message = v1::RegisterRequest {
            life: life.0.to_vec().into(),
            host_ids: Some(crate::host_ids::of_this_host()),
            ..facts.clone()
        };
        let mut answer = one_try!(self, CALL, register(message))?;
        self.connections.reset(answer.connections.take());
        self.channels.learn(&answer.coordinators);
        wire::registered(answer)
    }

    async fn next_lease(&self, life: Life, free: u32, wait: Duration, files: bool) -> Result<Option<Offer>, CallError> {
        let message = wire::next_lease(life, free, wait, files);
        let deadline = wait + POLL_SLACK;
        let mut answer = one_try!(self, deadline, next_lease(message))?;
        self.connections.update(answer.connections.take());
        wire::offer(answer)
    }

    async fn beat(
        &self,
        life: Life,
        leases: Vec<LeaseProgress>,
        shares: BTreeMap<String, ShareReport>,
        rooms: Vec<StoreSpace>,
        apart: Vec<(JobId, PointId)>,
        unfinished: Vec<v1::UnfinishedDisk>,
    ) -> Result<HeartbeatReply, CallError> {
        let message = v1::BeatRequest {
            apart: apart.into_iter().map(wire::detached::process).collect(),
            unfinished,
            connections: self.connections.digest(),
            ..wire::beat(life, jiff::Timestamp::now().as_millisecond(), leases, shares, rooms)
        };
        let mut answer = one_try!(self, BEAT, beat(message))?;
        self.connections.update(answer.connections.take());
        self.channels.learn(&answer.coordinators);
        Ok(wire::beat_answer(answer))
    }

    async fn note_files(&self, lease: LeaseId, by: &str, paths: Vec<String>) -> Result<(), CallError> {
        let message = v1::NoteFilesRequest {
            id: wire::some_id(lease),
            by: by.to_owned(),
            paths,
        };
        one_try!(self, CALL, note_files(message)).map(|v1::NoteFilesResponse {}| ())
    }

    async fn report_drill(&self, lease: LeaseId, report: &v1::DrillReport) -> Result<(), CallError> {
        let message = v1::ReportDrillRequest {
            id: wire::some_id(lease),
            report: Some(report.clone()),
        };
        one_try!(self, CALL, report_drill(message)).map(|v1::ReportDrillResponse {}| ())
    }

    async fn complete(&self, completion: &Completion) -> Result<(), CallError> {
        let message = wire::complete(completion);
        one_try!(self, CALL, complete(message)).map(|v1::CompleteResponse {}| ())
    }

    async fn fail(&self, lease: LeaseId, failure: &Failure) -> Result<(), CallError> {
        let message = wire::fail(lease, failure);
        one_try!(self, CALL, fail(message)).map(|v1::FailResponse {}| ())
    }

    async fn report_look(
        &self,
        life: Life,
        look: u64,
        asks: Option<&Failure>,
        plan: Option<v1::RestorePlan>,
    ) -> Result<(), CallError> {
        let message = wire::report_look(life, look, asks, plan);
        one_try!(self, LOG, report_look(message)).map(|v1::ReportLookResponse {}| ())
    }

    async fn report_diff(
        &self,
        life: Life,
        look: u64,
        compared: Result<v1::PointDiff, Failure>,
    ) -> Result<(), CallError> {
        let mut message = wire::report_look(life, look, compared.as_ref().err(), None);
        match compared {
            Ok(diff) => message.diff = Some(diff),
            Err(failure) => message.kind = failure.kind.word().to_owned(),
        }
        one_try!(self, LOG, report_look(message)).map(|v1::ReportLookResponse {}| ())
    }

    async fn report_running_log(&self, life: Life, look: u64, log: Vec<u8>) -> Result<(), CallError> {
        let message = v1::ReportLookRequest {
            log: log.into(),
            ..wire::report_look(life, look, None, None)
        };
        one_try!(self, LOG, report_look(message)).map(|v1::ReportLookResponse {}| ())
    }

    async fn report_log(&self, lease: LeaseId, log: Vec<u8>) -> Result<(), CallError> {
        let message = v1::ReportLogRequest {
            id: wire::some_id(lease),
            log: log.into(),
        };
        one_try!(self, LOG, report_log(message)).map(|v1::ReportLogResponse {}| ())
    }

    async fn catalogue(&self, lease: LeaseId) -> Result<CatalogueContent, CallError> {
        let message = v1::CatalogueRequest {
            id: wire::some_id(lease),
        };
        let mut stream = self
            .call(CALL, |mut client| async move { client.catalogue(message).await })
            .await?;
        let mut catalogue = wire::Catalogue::default();
        while let Some(piece) = next(&mut stream).await? {
            catalogue.add(piece)?;
        }
        Ok(catalogue.finish())
    }

    async fn points(&self, lease: LeaseId, only: Option<PointId>) -> Result<Vec<LoggedPoint>, CallError> {
        let message = v1::AgentPointsRequest {
            id: wire::some_id(lease),
            point: only.map(|point| point.0.to_vec().into()).unwrap_or_default(),
            ..Default::default()
        };
        self.list_points(message).await
    }

    async fn points_of(&self, lease: LeaseId, share: ItemShare) -> Result<Vec<LoggedPoint>, CallError> {
        self.list_points(wire::sweep::points_of(lease, share)).await
    }

    async fn adopt_points(&self, lease: LeaseId, points: &[AdoptedPoint]) -> Result<u64, CallError> {
        let message = wire::adopt_points(lease, points);
        Ok(one_try!(self, CALL, adopt_points(message))?.adopted)
    }

    async fn inherit(&self, lease: LeaseId, protections: &[Bytes], former_state: &Bytes) -> Result<(), CallError> {
        let message = v1::AdoptPointsRequest {
            protections: protections.to_vec(),
            former_state: former_state.clone(),
            ..wire::adopt_points(lease, &[])
        };
        one_try!(self, CALL, adopt_points(message)).map(drop)
    }

    async fn drop_points(&self, lease: LeaseId, points: &[PointId]) -> Result<(), CallError> {
        let message = wire::sweep::drop_points(lease, points);
        one_try!(self, CALL, adopt_points(message)).map(drop)
    }

    async fn owed(&self, lease: LeaseId, after: u64) -> Result<Vec<LeaseBacklogRow>, CallError> {
        let message = v1::OwedRequest {
            id: wire::some_id(lease),
            after,
        };
        let mut stream = self
            .call(CALL, |mut client| async move { client.owed(message).await })
            .await?;
        // The caller requests the rest after it has replicated these rows.
        match next(&mut stream).await? {
            Some(piece) => piece.rows.iter().map(wire::store::owed_row).collect(),
            None => Ok(Vec::new()),
        }
    }

    async fn report_copied(&self, lease: LeaseId, copied: &CopyJobResult) -> Result<(), CallError> {
        let message = v1::ReportCopiedRequest {
            id: wire::some_id(lease),
            copied: Some(wire::store::copied(copied)),
        };
        one_try!(self, CALL, report_copied(message)).map(|v1::ReportCopiedResponse {}| ())
    }

    async fn doubt_store(&self, lease: LeaseId, store: u16, why: &str, damage: &Damage) -> Result<(), CallError> {
        let message = wire::store::doubt_store(lease, store, (why, damage));
        one_try!(self, CALL, doubt_store(message)).map(|v1::DoubtStoreResponse {}| ())
    }

    async fn report_store(&self, report: &v1::ReportStoreRequest) -> Result<(), CallError> {
        let message = report.clone();
        one_try!(self, CALL, report_store(message)).map(|v1::ReportStoreResponse {}| ())
    }

    async fn report_health(&self, report: &v1::ReportHealthRequest) -> Result<v1::ReportHealthResponse, CallError> {
        let message = report.clone();
        one_try!(self, CALL, report_health(message))
    }

    async fn report_traffic(&self, traffic: Vec<v1::ReportedTraffic>) -> Result<(), CallError> {
        let message = v1::ReportTrafficRequest { traffic };
        one_try!(self, LOG, report_traffic(message)).map(|v1::ReportTrafficResponse {}| ())
    }

    async fn exchange_batches(
        &self,
        message: v1::ExchangeBatchesRequest,
    ) -> Result<v1::ExchangeBatchesResponse, CallError> {
        one_try!(self, CALL, exchange_batches(message))
    }

    async fn check_targets(&self) -> Result<v1::CheckTargetsResponse, CallError> {
        let message = v1::CheckTargetsRequest {};
        one_try!(self, LOG, check_targets(message))
    }

    async fn leave(&self, life: Life) -> Result<bool, CallError> {
        let message = v1::LeaveRequest {
            life: life.0.to_vec().into(),
        };
        one_try!(self, CALL, leave(message)).map(|answer| answer.may_exit)
    }

    async fn watch(&self, life: Life) -> Result<WatchStream, CallError> {
        let message = v1::WatchRequest {
            life: life.0.to_vec().into(),
        };
        let stream = self
            .call(CALL, |mut client| async move { client.watch(message).await })
            .await?;
        // This stream may be idle for days. HTTP/2 detects a dead connection.
        Ok(stream
            .map(|update| match update {
                Ok(update) => wire::watch_update(update),
                Err(status) => Err(error_of(&status)),
            })
            .boxed())
    }

    async fn source_grant(&self, message: v1::SourceGrantRequest) -> Result<v1::SourceGrantResponse, CallError> {
        let mut answer = one_try!(self, CALL, source_grant(message))?;
        self.connections.update(answer.connections.take());
        Ok(answer)
    }

    async fn current_gateways(&self, lease: LeaseId) -> Result<Vec<v1::Helper>, CallError> {
        let lease = wire::some_id(lease);
        let message = v1::CurrentGatewaysRequest { lease };
        one_try!(self, CALL, current_gateways(message)).map(|answer| answer.gateways)
    }

    fn connections(&self) -> Connections {
        self.connections.clone()
    }

    async fn complete_for_source(&self, message: v1::CompleteRequest) -> Result<(), CallError> {
        one_try!(self, CALL, complete(message)).map(|v1::CompleteResponse {}| ())
    }

    async fn lease_of(&self, life: Life, lease: LeaseId, holder: WorkerId) -> Result<PeerLease, CallError> {
        let message = wire::lease_of(life, lease, holder);
        wire::others_lease(one_try!(self, CALL, lease_of(message))?)
    }

    async fn index_vaults(&self, life: Life) -> Result<IndexVaults, CallError> {
        let message = v1::IndexVaultsRequest {
            life: life.0.to_vec().into(),
            helps_with: None,
        };
        self.vaults_of(one_try!(self, CALL, index_vaults(message))?)
    }

    async fn helper_vaults(&self, life: Life, lease: LeaseId, holder: WorkerId) -> Result<IndexVaults, CallError> {
        let message = v1::IndexVaultsRequest {
            life: life.0.to_vec().into(),
            helps_with: Some(wire::lease_of(life, lease, holder)),
        };
        self.vaults_of(one_try!(self, CALL, index_vaults(message))?)
    }

    async fn renew_slots(&self, life: Life, version: u64) -> Result<(), CallError> {
        let message = v1::RenewSlotsRequest {
            life: life.0.to_vec().into(),
            version,
        };
        one_try!(self, CALL, renew_slots(message)).map(drop)
    }

    async fn report_machines(
        &self,
        life: Life,
        machines: &[DiscoveredVm],
        drill_memory: u64,
    ) -> Result<Vec<(MachineId, ItemId)>, CallError> {
        self.report_host(life, machines, drill_memory, None).await
    }

    async fn report_host(
        &self,
        life: Life,
        machines: &[DiscoveredVm],
        drill_memory: u64,
        inventory: Option<v1::HostInventory>,
    ) -> Result<Vec<(MachineId, ItemId)>, CallError> {
        let message = v1::ReportMachinesRequest {
            inventory,
            ..wire::machine::report_machines(life, machines, drill_memory)
        };
        wire::machine::forget(one_try!(self, CALL, report_machines(message))?)
    }

    async fn confirm_source(
        &self,
        lease: LeaseId,
        item: ItemId,
        copy: &v1::VmCopy,
    ) -> Result<v1::ConfirmSourceResponse, CallError> {
        let message = v1::ConfirmSourceRequest {
            lease: wire::some_id(lease),
            item: item.0.to_vec().into(),
            copy: Some(copy.clone()),
        };
        one_try!(self, CALL, confirm_source(message))
    }

    async fn report_providers(
        &self,
        request: v1::ReportProvidersRequest,
    ) -> Result<v1::ReportProvidersResponse, CallError> {
        one_try!(self, CALL, report_providers(request))
    }

    async fn report_managed(&self, request: v1::ReportManagedRequest) -> Result<v1::ReportManagedResponse, CallError> {
        one_try!(self, CALL, report_managed(request))
    }

    async fn next_manager_question(
        &self,
        request: v1::NextManagerQuestionRequest,
    ) -> Result<v1::NextManagerQuestionResponse, CallError> {
        one_try!(self, CALL, next_manager_question(request))
    }

    async fn ask_manager(
        &self,
        lease: LeaseId,
        item: ItemId,
        step: v1::ManagerStep,
    ) -> Result<v1::AskManagerResponse, CallError> {
        let message = v1::AskManagerRequest {
            lease: wire::some_id(lease),
            item: item.0.to_vec().into(),
            step: step.into(),
        };
        one_try!(self, CALL, ask_manager(message))
    }

    async fn gather(
        &self,
        life: Life,
        lease: LeaseId,
        reached: BarrierStep,
    ) -> Result<Option<BarrierAction>, CallError> {
        let message = wire::machine::gather(life, lease, reached);
        Ok(wire::machine::gathered(&one_try!(self, GATHER, gather(message))?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(kind: &str) -> Status {
        ErrorInfo {
            kind: kind.to_owned(),
            hint: String::from("look"),
            ..Default::default()
        }
        .into_status("no")
    }

    #[test]
    fn what_a_coordinator_refuses_is_final_and_has_its_kind() {
        for (word, kind) in [
            ("invalid", Kind::Invalid),
            ("missing", Kind::Missing),
            ("corrupt", Kind::Corrupt),
            ("fenced", Kind::Fenced),
            ("full", Kind::Full),
            ("denied", Kind::Denied),
            ("bug", Kind::Bug),
            ("of tomorrow", Kind::Unsupported),
        ] {
            let refused = CallError::Refused {
                kind,
                why: String::from("no"),
                hint: String::from("look"),
            };
            assert_eq!(error_of(&info(word)), refused, "{word}");
        }
        assert!(matches!(error_of(&info("retry")), CallError::Unanswered(_)));
        let invalid = info("invalid");
        let details = invalid.details().to_vec().into();
        let unknown_call =
            Status::with_details_and_metadata(Code::Unimplemented, "no", details, invalid.metadata().clone());
        assert_eq!(error_of(&unknown_call).kind(), Kind::Unsupported);
    }

    #[test]
    fn without_a_coordinators_word_only_codes_that_no_broken_connection_has_are_final() {
        for code in [
            Code::Unavailable,
            Code::DeadlineExceeded,
            Code::Aborted,
            Code::Unknown,
            Code::Internal,
            Code::Cancelled,
            Code::ResourceExhausted,
        ] {
            let error = error_of(&Status::new(code, "x"));
            assert!(matches!(error, CallError::Unanswered(_)), "{code:?}");
        }
        for (code, kind) in [
            (Code::NotFound, Kind::Missing),
            (Code::FailedPrecondition, Kind::Fenced),
            (Code::PermissionDenied, Kind::Denied),
            (Code::Unauthenticated, Kind::Denied),
            (Code::InvalidArgument, Kind::Invalid),
            (Code::Unimplemented, Kind::Unsupported),
        ] {
            assert_eq!(error_of(&Status::new(code, "x")).kind(), kind, "{code:?}");
        }
        let broken = Status::from_error("connection reset".into());
        assert!(matches!(error_of(&broken), CallError::Unanswered(why) if why == "connection reset"));
    }

    #[derive(Default)]
    struct Counted {
        made: std::sync::atomic::AtomicU32,
        skipped: std::sync::atomic::AtomicU32,
    }

    impl Channels for std::sync::Arc<Counted> {
        fn channel(&self) -> Channel {
            self.made.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            // Nobody listens on the discard port of this machine, or closes at once.
            Channel::from_static("http://127.0.0.1:9").connect_lazy()
        }

        fn skip(&self) {
            self.skipped.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        }
    }

    #[tokio::test]
    async fn a_coordinator_that_does_not_answer_twice_is_left_for_another() {
        let channels = std::sync::Arc::new(Counted::default());
        let client = Client::new(std::sync::Arc::clone(&channels));
        for _ in 0..4 {
            let error = client
                .beat(
                    Life::random(),
                    Vec::new(),
                    BTreeMap::new(),
                    Vec::new(),
                    Vec::new(),
                    Vec::new(),
                )
                .await
                .map(|_| ());
            assert!(matches!(error, Err(CallError::Unanswered(_))), "{error:?}");
        }
        let count = |number: &std::sync::atomic::AtomicU32| number.load(std::sync::atomic::Ordering::Relaxed);
        assert_eq!((count(&channels.skipped), count(&channels.made)), (2, 3));
    }
}
