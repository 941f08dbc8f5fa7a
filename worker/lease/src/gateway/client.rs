//! Makes each call at one of a lease's gateways, and repeats it at the next if that one fails.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};
use tresor_proto::trace;
use tresor_proto::v1::{self, gateway_client::GatewayClient};
use tresor_storage::backend::{BackendError, Counters, OpenStore};
use tresor_storage::index::ChunkIndex;
use tresor_storage::throttle::ThrottleChain;
use tresor_storage::vault::piece_source::PieceSource;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{PointId, WorkerId};
use tresor_vocabulary::pauses::{Backoff, BackoffBounds};
use tresor_worker_host::blocking::lock;

use super::discovery::GatewayDiscovery;
use super::index::GatewayIndex;
use super::pieces::GatewayPieces;
use super::store::GatewayStore;
use super::wire::{MESSAGE_MAX, call_error};
use crate::calls::RetriedResult;
use crate::client::answered;
use crate::dial::TlsDial;
use crate::port::CallError;

/// How long a call is repeated after its first failure. A store gets the same time.
const RETRY_TIME: Duration = Duration::from_secs(240);
const PAUSES: BackoffBounds = BackoffBounds {
    first: Duration::from_millis(200),
    longest: Duration::from_secs(15),
};
/// A call has no deadline, because the gateway may wait for a limit or a slow store. It asks this often whether the gateway is alive.
const PROBE_EVERY: Duration = Duration::from_secs(15);
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);
/// The shortest time between two searches for other gateways, however many calls wait.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(1);

pub(super) type Client = GatewayClient<Channel>;

/// The gateways of one lease or look.
pub struct Gateways {
    access: v1::GatewayAccess,
    dial: TlsDial,
    list: Mutex<Arc<GatewayList>>,
    discovery: Option<Arc<dyn GatewayDiscovery>>,
    last_discovery: Mutex<Option<Instant>>,
    counters: Arc<Counters>,
    begun: OnceCell<Vec<PointId>>,
}

struct GatewayList {
    gateways: Vec<Gateway>,
    /// The gateway that answered last. Calls stay there, because it has the job's caches.
    current: AtomicUsize,
}

impl GatewayList {
    fn new(dial: &TlsDial, addresses: &[v1::Helper]) -> Arc<Self> {
        let gateways = addresses.iter().filter_map(|address| {
            Some(Gateway {
                address: address.clone(),
                shared: connect(dial, address)?,
                idle: Mutex::default(),
            })
        });
        Arc::new(Self {
            gateways: gateways.collect(),
            current: AtomicUsize::new(0),
        })
    }

    fn has(&self, address: &v1::Helper) -> bool {
        self.gateways.iter().any(|gateway| gateway.address == *address)
    }
}

struct Gateway {
    address: v1::Helper,
    shared: Client,
    /// Connections of ended uploads.
    idle: Mutex<Vec<Client>>,
}

/// The connection that a call uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Connection {
    Shared,
    /// An upload that waits for the gateway's memory would use up the flow control window of all other calls.
    Own,
}

fn connect(dial: &TlsDial, address: &v1::Helper) -> Option<Client> {
    let channel = dial.channel(WorkerId(address.worker), &address.serves)?;
    Some(GatewayClient::new(channel).max_decoding_message_size(MESSAGE_MAX))
}

pub(super) fn traced<M>(message: M) -> Request<M> {
    let mut request = Request::new(message);
    trace::carry_in(&mut request);
    request
}

/// Whether another gateway may do better. One of them may lack a mount or a permission.
fn is_of_one_gateway(error: &CallError) -> bool {
    matches!(error.kind(), Kind::Missing | Kind::Denied | Kind::Unsupported)
}

/// ◆ No failure of a call says that data are missing or corrupt. Only the answer to a read does.
pub(super) fn backend_error(operation: &'static str, name: &str, error: CallError) -> BackendError {
    let (kind, name) = (error.kind(), name.to_owned());
    let cause = match error {
        CallError::Unanswered(why) => why.into(),
        error => error.to_string().into(),
    };
    match kind {
        Kind::Full => BackendError::Full(operation, name, cause),
        Kind::Denied => BackendError::Denied(operation, name, cause),
        Kind::Invalid | Kind::Unsupported | Kind::Bug => BackendError::Refused(operation, name, cause),
        _ => BackendError::Unavailable(operation, name, cause),
    }
}

impl Gateways {
    /// Connects on first use. Without `discovery`, only the gateways of `route` are ever tried.
    pub fn new(dial: TlsDial, route: &v1::GatewayRoute, discovery: Option<Arc<dyn GatewayDiscovery>>) -> Arc<Self> {
        Arc::new(Self {
            access: route.access.unwrap_or_default(),
            list: Mutex::new(GatewayList::new(&dial, &route.gateways)),
            dial,
            discovery,
            last_discovery: Mutex::default(),
            counters: Arc::default(),
            begun: OnceCell::new(),
        })
    }

    /// All stores of the vault, as one. It has no packs to read.
    pub fn store(self: &Arc<Self>, url: &str) -> OpenStore {
        let gateways = Arc::clone(self);
        OpenStore::delegated(url, Arc::clone(&self.counters), move |pace| GatewayStore {
            gateways: Arc::clone(&gateways),
            pace,
        })
    }

    pub fn pieces(self: &Arc<Self>, pace: ThrottleChain) -> Arc<dyn PieceSource> {
        let gateways = Arc::clone(self);
        Arc::new(GatewayPieces { gateways, pace })
    }

    pub fn index(self: &Arc<Self>) -> Arc<dyn ChunkIndex> {
        Arc::new(GatewayIndex(Arc::clone(self)))
    }

    pub(super) fn access(&self) -> Option<v1::GatewayAccess> {
        Some(self.access)
    }

    pub(super) fn plain_request(&self) -> Request<v1::GatewayRequest> {
        traced(v1::GatewayRequest { access: self.access() })
    }

    /// Has a gateway check the vault before a backup, once. Returns the parents from which the backup must not inherit.
    pub async fn begin(&self) -> Result<&[PointId], CallError> {
        let begin = || async {
            let begun = self.call(|mut client| async move { client.begin(self.plain_request()).await });
            let points = begun.await?.unusable_parents;
            let points = points.iter().filter_map(|point| PointId::from_slice(point).ok());
            Ok::<_, CallError>(points.collect())
        };
        Ok(self.begun.get_or_try_init(begin).await?)
    }

    /// Completes the attempt through a gateway, which checks its points first.
    pub async fn commit(&self, completion: &v1::CompleteRequest) -> RetriedResult<()> {
        let commit = |mut client: Client| async move {
            let message = v1::GatewayCommitRequest {
                access: self.access(),
                completion: Some(completion.clone()),
            };
            client.commit(traced(message)).await.map(drop)
        };
        self.repeat(Connection::Shared, commit).await
    }

    /// Has a gateway check that the stores have all packs of a point, or all its chunks. Returns the first damage.
    pub async fn check_point(&self, point: PointId, resolves_chunks: bool) -> Result<Option<String>, CallError> {
        let check = |mut client: Client| async move {
            let message = v1::GatewayCheckRequest {
                access: self.access(),
                point: point.0.to_vec().into(),
                resolves_chunks,
            };
            client.check_point(traced(message)).await
        };
        Ok(tresor_proto::some(self.call(check).await?.damage))
    }

    /// The claims and terms in the stores of a recovery plan.
    pub async fn survey(&self) -> Result<Vec<(v1::SiteStoreReport, u64)>, CallError> {
        let survey = self.call(|mut client| async move { client.survey(self.plain_request()).await });
        let stores = survey.await?.stores.into_iter();
        Ok(stores.filter_map(|one| Some((one.store?, one.term))).collect())
    }

    pub(super) async fn call<T, R>(&self, call: impl Fn(Client) -> R) -> Result<T, CallError>
    where
        R: Future<Output = Result<Response<T>, Status>>,
    {
        let answered = self.repeat(Connection::Shared, call).await;
        answered.result.map(Response::into_inner)
    }

    /// Tries one gateway after another, until one answers, all refuse, or the time is over.
    pub(super) async fn repeat<T, R>(&self, connection: Connection, call: impl Fn(Client) -> R) -> RetriedResult<T>
    where
        R: Future<Output = Result<T, Status>>,
    {
        let (mut backoff, mut failing_since, mut was_unclear) = (Backoff::new(PAUSES), None, false);
        loop {
            let list = Arc::clone(&lock(&self.list));
            let first = list.current.load(Ordering::Relaxed);
            let (mut silence, mut refusal) = (None, None);
            for number in (first..list.gateways.len()).chain(0..first) {
                match self.try_at(&list.gateways[number], connection, &call).await {
                    Err(error @ CallError::Unanswered(_)) => {
                        was_unclear = true;
                        // The first is the gateway in use. The last may have been offline for long.
                        silence.get_or_insert(error);
                    }
                    Err(error) if is_of_one_gateway(&error) => refusal = Some(error),
                    result => {
                        list.current.store(number, Ordering::Relaxed);
                        return RetriedResult { result, was_unclear };
                    }
                }
            }
            let is_over = failing_since.get_or_insert_with(Instant::now).elapsed() >= RETRY_TIME;
            match silence {
                Some(CallError::Unanswered(why)) if !is_over => self.counters.note_retried(why),
                silence => {
                    let nobody = || CallError::Unanswered(String::from("the vault has no gateway"));
                    let result = Err(refusal.or(silence).unwrap_or_else(nobody));
                    return RetriedResult { result, was_unclear };
                }
            }
            // The search runs within the pause, so that a silent leader does not delay the next try at the known gateways.
            let pause_end = Instant::now() + backoff.pause();
            let _ = timeout_at(pause_end, self.discover()).await;
            if Arc::ptr_eq(&list, &lock(&self.list)) {
                sleep_until(pause_end).await;
            }
        }
    }

    /// Replaces the list if the cluster has a gateway or an address that the list lacks.
    async fn discover(&self) {
        let Some(discovery) = &self.discovery else { return };
        {
            let mut last = lock(&self.last_discovery);
            if last.is_some_and(|last| last.elapsed() < DISCOVERY_INTERVAL) {
                return;
            }
            *last = Some(Instant::now());
        }
        let current = discovery.current_gateways().await;
        let (current, mut list) = (GatewayList::new(&self.dial, &current), lock(&self.list));
        if !current.gateways.iter().all(|gateway| list.has(&gateway.address)) {
            let names = Vec::from_iter(current.gateways.iter().map(|gateway| &gateway.address.name));
            tracing::info!(gateways = ?names, "no gateway answers, so the job tries the current ones");
            *list = current;
        }
    }

    async fn try_at<T, R>(
        &self,
        gateway: &Gateway,
        connection: Connection,
        call: impl Fn(Client) -> R,
    ) -> Result<T, CallError>
    where
        R: Future<Output = Result<T, Status>>,
    {
        let own = (connection == Connection::Own).then(|| lock(&gateway.idle).pop());
        let own = own.and_then(|idle| idle.or_else(|| connect(&self.dial, &gateway.address)));
        let calling = call(own.clone().unwrap_or_else(|| gateway.shared.clone()));
        let result = tokio::select! {
            biased;
            result = calling => result.map_err(|status| call_error(&status)),
            silence = self.probe(gateway) => Err(silence),
        };
        lock(&gateway.idle).extend(own.filter(|_| result.is_ok()));
        let name = &gateway.address.name;
        result.map_err(|error| match error {
            CallError::Unanswered(why) => CallError::Unanswered(format!("gateway {name}: {why}")),
            CallError::Refused { kind, why, hint } => CallError::Refused {
                kind,
                why: format!("gateway {name}: {why}"),
                hint,
            },
            error => error,
        })
    }

    /// Returns once a gateway stops answering. Until then, it records why the gateway's calls wait.
    async fn probe(&self, gateway: &Gateway) -> CallError {
        loop {
            sleep(PROBE_EVERY).await;
            match answered(PROBE_TIMEOUT, gateway.shared.clone().delay(self.plain_request())).await {
                Ok(delay) if delay.retried_error.is_empty() => {}
                Ok(delay) => {
                    let why = format!("gateway {}: {}", gateway.address.name, delay.retried_error);
                    self.counters.note_retried(why);
                }
                Err(error) => return error,
            }
        }
    }
}
