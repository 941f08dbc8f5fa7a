//! Serves a coordinator's listeners: gRPC over TLS and on an embedded node's socket, and HTTP for monitoring.
//!
//! All gRPC calls pass `gate`, which authenticates the caller first. Shutdown is bounded: waiting calls end, responses in progress
//! get a few seconds, and then connections are closed.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::codegen::http::Request;
use tonic::service::Routes;
use tower::limit::ConcurrencyLimit;
use tower::{Service, ServiceExt as _};
use tresor_coordinator_node::node::Handle;
use tresor_coordinator_security::{ClusterKey, Permission};
use tresor_coordinator_view::config::LARGE_FILE_BYTES_MAX;
use tresor_proto::tls::inside::InProcessIncoming;
use tresor_proto::tls::local::LocalIncoming;
use tresor_proto::tls::verify::VerifyError;
use tresor_proto::tls::{Acceptor, Connection, SharedIdentity, http2};
use tresor_proto::v1::admin_server::AdminServer;
use tresor_proto::v1::agent_server::AgentServer;
use tresor_proto::v1::join_server::JoinServer;
use tresor_proto::v1::key_check_server::KeyCheckServer;
use tresor_proto::v1::peer_server::{Peer, PeerServer};
use tresor_proto::v1::root_login_server::RootLoginServer;
use tresor_runtime::net::Listener;

use super::admin::AdminService;
use super::agent::{AgentService, LocalVaultKeys};
use super::auth::RemovedNodes;
use super::caller::Caller;
use super::connection::Cuttable;
use super::context::Services;
use super::gate::{Gate, GateLayer};
use super::http::{self, Monitored};
use super::join::JoinService;
use super::metrics::{Metrics, MetricsCollector, MetricsContext};
use super::peer::PeerService;
use super::permissions::Access;
use super::reflection;

#[doc(hidden)]
pub use crate::released::rpc_server::*;

/// Maximum admin request. An item with 128 disks has 600 KB.
const ADMIN_BYTES_MAX: usize = 4 << 20;
/// Maximum worker request: ten thousand points of a vault that is taken over, or a hundred thousand damaged points.
const AGENT_BYTES_MAX: usize = 8 << 20;
/// Maximum join request: a token, a CSR and two names.
const JOIN_BYTES_MAX: usize = 64 << 10;
/// Maximum request from another coordinator. A snapshot piece has at most 3 MiB, and a Raft message 2 MiB.
const PEER_BYTES_MAX: usize = 4 << 20;
/// Maximum response: a page of a list, and one more row.
const ANSWER_BYTES_MAX: usize = 8 << 20;
/// The file of `PreviewLargeConfig`, and its secrets.
const LARGE_CONFIG_BYTES_MAX: usize = LARGE_FILE_BYTES_MAX + ADMIN_BYTES_MAX;
/// The changes of the largest file repeat its entries as differences and as requests.
const ADMIN_ANSWER_BYTES_MAX: usize = 4 * LARGE_FILE_BYTES_MAX;
/// Grace period for responses in progress at shutdown.
const GRACE: Duration = Duration::from_secs(3);
/// How long shutdown waits for connections after closing them by force.
const CUT: Duration = Duration::from_secs(1);

/// Where a coordinator listens. One without a network is embedded.
#[derive(Debug, Default)]
pub struct Listeners {
    /// For other coordinators, workers, people and programs, over TLS.
    pub network: Option<TcpListener>,
    /// The local socket, for other commands of the user who owns this node.
    pub local: Option<LocalIncoming>,
    /// In-process connections of an embedded node.
    pub inside: Option<InProcessIncoming>,
    /// For metrics and health probes.
    pub http: Option<TcpListener>,
}

/// As [`Listeners`], with a network that may be simulated.
#[doc(hidden)]
#[derive(Debug)]
pub struct AnyListeners {
    pub network: Option<Listener>,
    pub local: Option<LocalIncoming>,
    pub inside: Option<InProcessIncoming>,
    pub http: Option<TcpListener>,
}

impl From<Listeners> for AnyListeners {
    fn from(listeners: Listeners) -> Self {
        Self {
            network: listeners.network.map(Listener::from),
            local: listeners.local,
            inside: listeners.inside,
            http: listeners.http,
        }
    }
}

pub struct ServerParts<P> {
    pub services: Services,
    pub key: ClusterKey,
    pub identity: SharedIdentity,
    /// Vault keys held outside the log. None if the log has all keys.
    pub keys_here: Option<Arc<dyn LocalVaultKeys>>,
    pub peer: P,
    pub metrics: Arc<Metrics>,
    /// The coordinator's directory. None disables the disk metrics.
    pub folder: Option<std::path::PathBuf>,
    /// Renders other metrics of this process in Prometheus' text format, to be appended to ours.
    pub beside: Option<Arc<dyn Fn() -> String + Send + Sync>>,
}

#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error("prepare TLS")]
    Tls(#[from] VerifyError),
    #[error("serve gRPC")]
    Grpc(#[from] tonic::transport::Error),
    #[error("serve HTTP")]
    Http(#[source] io::Error),
    #[error("a part of the server panicked")]
    Panicked,
}

/// Serves until `stop` is cancelled, or a listener fails. Returns within a few seconds of either.
pub async fn serve<P: Peer>(
    listeners: Listeners,
    served: ServerParts<P>,
    stop: CancellationToken,
) -> Result<(), ServeError> {
    serve_on(listeners.into(), served, stop).await
}

async fn serve_on<P: Peer>(
    listeners: AnyListeners,
    served: ServerParts<P>,
    stop: CancellationToken,
) -> Result<(), ServeError> {
    let watching = MetricsCollector {
        services: served.services.clone(),
        metrics: Arc::clone(&served.metrics),
        around: MetricsContext {
            identity: served.identity.clone(),
            folder: served.folder.clone(),
        },
        beside: served.beside.clone(),
    };
    // This ends with `stop`, or when one part of the server ends.
    let stopping = stop.child_token();
    let gate = Gate::new(
        served.services.handle.clone(),
        served.identity.clone(),
        Arc::clone(&served.metrics),
        stopping.clone(),
    );
    if listeners.http.is_some() {
        // Without an HTTP listener, nothing reads these metrics.
        tokio::spawn(watching.clone().run(stopping.clone()));
    }
    let identity = served.identity.clone();
    let routes = routes(served, &stopping);
    let handle = watching.services.handle.clone();
    run_on(listeners, &identity, handle, Arc::new(watching), gate, routes, stopping).await
}

/// As [`serve`]. Boxed, so that this crate compiles the services, and not each crate that awaits them.
#[doc(hidden)]
#[inline(never)]
pub fn serve_boxed(
    listeners: AnyListeners,
    served: ServerParts<PeerService>,
    stop: CancellationToken,
) -> BoxFuture<'static, Result<(), ServeError>> {
    Box::pin(serve_on(listeners, served, stop))
}

fn routes<P: Peer>(served: ServerParts<P>, stopping: &CancellationToken) -> Routes {
    let ServerParts {
        services,
        key,
        keys_here,
        peer,
        folder,
        ..
    } = served;
    // The commands of a home report a full disk themselves.
    if let Some(folder) = folder.filter(|_| keys_here.is_none()) {
        tokio::spawn(super::own_disk::watch(
            folder,
            services.handle.clone(),
            stopping.clone(),
        ));
    }
    let (reporter, health) = tonic_health::server::health_reporter();
    tokio::spawn(report_health(reporter, services.handle.clone(), stopping.clone()));
    let mut agent = AgentService::new(services.clone(), key.clone(), stopping.clone());
    agent.keys_here = keys_here;
    let admin = AdminServer::new(AdminService::new(services.clone()).until(stopping.clone()))
        .max_encoding_message_size(ADMIN_ANSWER_BYTES_MAX);
    let large_config = one_at_a_time(admin.clone().max_decoding_message_size(LARGE_CONFIG_BYTES_MAX));
    let mut routes = Routes::builder();
    routes
        .add_service(admin.max_decoding_message_size(ADMIN_BYTES_MAX))
        .add_service(
            AgentServer::new(agent)
                .max_decoding_message_size(AGENT_BYTES_MAX)
                .max_encoding_message_size(ANSWER_BYTES_MAX),
        )
        .add_service(RootLoginServer::new(services.clone()).max_decoding_message_size(JOIN_BYTES_MAX))
        .add_service(KeyCheckServer::new(services.clone()).max_decoding_message_size(JOIN_BYTES_MAX))
        .add_service(
            JoinServer::new(JoinService::new(services, key))
                .max_decoding_message_size(JOIN_BYTES_MAX)
                .max_encoding_message_size(ANSWER_BYTES_MAX),
        )
        .add_service(
            PeerServer::new(peer)
                .max_decoding_message_size(PEER_BYTES_MAX)
                .max_encoding_message_size(ANSWER_BYTES_MAX),
        )
        .add_service(health.max_decoding_message_size(JOIN_BYTES_MAX))
        .add_service(reflection::today())
        .add_service(reflection::draft());
    let router = routes.routes().into_axum_router();
    router
        .route_service("/tresor.v1.Admin/PreviewLargeConfig", large_config)
        .into()
}

/// Serves one request of a role that manages items, and one of a reader, at a time.
///
/// The limit applies before the body is read, so waiting requests take no memory.
/// Readers have a slot of their own, because a slow upload of theirs must not delay a change.
fn one_at_a_time<S, B>(
    service: S,
) -> impl Service<Request<B>, Response = S::Response, Error = S::Error, Future: Send> + Clone
where
    S: Service<Request<B>, Future: Send> + Clone + Send,
    B: Send,
{
    let (of_managers, of_readers) = (
        ConcurrencyLimit::new(service.clone(), 1),
        ConcurrencyLimit::new(service, 1),
    );
    tower::service_fn(move |request: Request<B>| {
        let caller = request.extensions().get::<Caller>();
        match caller.is_some_and(|caller| Access::With(Permission::ManageItems).is_given_to(&caller.role)) {
            true => of_managers.clone().oneshot(request),
            false => of_readers.clone().oneshot(request),
        }
    })
}

/// Reports gRPC health as serving while this process knows a leader.
async fn report_health(reporter: tonic_health::server::HealthReporter, handle: Handle, stopping: CancellationToken) {
    use tonic_health::ServingStatus::{NotServing, Serving};
    let mut leadership = handle.leadership();
    loop {
        let has_leader = leadership.borrow_and_update().leader.is_some();
        let is_over = stopping.is_cancelled();
        let status = if has_leader && !is_over { Serving } else { NotServing };
        for service in ["", "tresor.v1.Admin", "tresor.v1.Agent", "tresor.v1.Join"] {
            reporter.set_service_status(service, status).await;
        }
        if is_over {
            return;
        }
        tokio::select! {
            changed = leadership.changed() => if changed.is_err() {
                // The node's task has ended, so there is nothing to serve.
                stopping.cancelled().await;
            },
            () = stopping.cancelled() => {}
        }
    }
}

pub async fn run(
    listeners: Listeners,
    identity: &SharedIdentity,
    handle: Handle,
    watched: Arc<dyn Monitored>,
    gate: Gate,
    routes: Routes,
    stopping: CancellationToken,
) -> Result<(), ServeError> {
    run_on(listeners.into(), identity, handle, watched, gate, routes, stopping).await
}

async fn run_on(
    listeners: AnyListeners,
    identity: &SharedIdentity,
    handle: Handle,
    watched: Arc<dyn Monitored>,
    gate: Gate,
    routes: Routes,
    stopping: CancellationToken,
) -> Result<(), ServeError> {
    let cut = CancellationToken::new();
    let gate = GateLayer(Arc::new(gate));
    let mut parts: JoinSet<Result<(), ServeError>> = JoinSet::new();
    let mut all: Vec<BoxStream<'static, io::Result<Connection>>> = Vec::new();
    if let Some(listener) = listeners.network {
        // A worker that was offline for long has an expired certificate. The gate lets it do nothing but renew.
        let acceptor = Acceptor::for_renewals(identity, Arc::new(RemovedNodes::new(handle)))?;
        all.push(acceptor.incoming_from(listener).boxed());
    }
    all.extend(listeners.local.map(|listener| listener.boxed()));
    all.extend(listeners.inside.map(|listener| listener.boxed()));
    for listener in all {
        let cut = cut.clone();
        let incoming = listener.map(move |accepted| accepted.map(|connection| Cuttable::new(connection, cut.clone())));
        let server = http2::server().layer(gate.clone()).add_routes(routes.clone());
        let stop = stopping.clone().cancelled_owned();
        parts.spawn(async move { Ok(server.serve_with_incoming_shutdown(incoming, stop).await?) });
    }
    if let Some(listener) = listeners.http {
        let pages = http::serve(listener, watched, stopping.clone(), cut.clone());
        parts.spawn(async move { pages.await.map_err(ServeError::Http) });
    }
    // No part should end before it is told to. If one does, the others end, too.
    let first = tokio::select! {
        ended = parts.join_next() => ended,
        () = stopping.cancelled() => None,
    };
    stopping.cancel();
    let mut result = first.map_or(Ok(()), ended);
    if tokio::time::timeout(GRACE, end(&mut parts, &mut result)).await.is_err() {
        tracing::debug!("connections that are still open are cut");
        cut.cancel();
        let _ = tokio::time::timeout(CUT, end(&mut parts, &mut result)).await;
    }
    // Connections are separate tasks, and may outlive their listener.
    cut.cancel();
    result
}

/// Waits for all tasks, and keeps the first error.
async fn end(parts: &mut JoinSet<Result<(), ServeError>>, result: &mut Result<(), ServeError>) {
    while let Some(part) = parts.join_next().await {
        let part = ended(part);
        if result.is_ok() {
            *result = part;
        }
    }
}

fn ended(part: Result<Result<(), ServeError>, tokio::task::JoinError>) -> Result<(), ServeError> {
    part.unwrap_or(Err(ServeError::Panicked))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use futures::future::{pending, ready};
    use tresor_coordinator_state::entry::Actor;

    use super::*;

    #[tokio::test]
    async fn a_stalled_upload_of_a_reader_delays_only_other_readers() {
        let service = one_at_a_time(tower::service_fn(|request: Request<BoxFuture<'static, ()>>| {
            request.into_body().unit_error()
        }));
        let call = |role: &str, upload: BoxFuture<'static, ()>| {
            let mut request = Request::new(upload);
            request.extensions_mut().insert(Caller {
                actor: Actor::Local { uid: 1000 },
                name: String::from("alice"),
                role: role.to_owned(),
                visit: None,
                scope: Default::default(),
            });
            Box::pin(service.clone().oneshot(request))
        };
        let is_served = |role| call(role, ready(()).boxed()).now_or_never().is_some();
        let mut stalled = call("read-only", pending().boxed());
        assert!(stalled.as_mut().now_or_never().is_none());
        assert!(is_served("admin"));
        assert!(!is_served("auditor"));
        drop(stalled);
        assert!(is_served("auditor"));
    }
}
