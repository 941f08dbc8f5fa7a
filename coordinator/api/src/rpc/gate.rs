//! Middleware for every service: authentication, authorisation, forwarding to the leader, and timeouts.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use http::{HeaderValue, Request, Response};
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::{Code, Status};
use tower::{Layer, Service, ServiceExt as _};
use tracing::Instrument as _;
use tresor_coordinator_node::node::{Handle, Leadership};
use tresor_coordinator_view::convert;
use tresor_proto::tls::{PeerInfo, SharedIdentity};
use tresor_proto::{members, trace};
use tresor_vocabulary::ids::MemberId;

use super::auth::{self, Auth, AuthRejection, Identity, RemovedNodes, refusal};
use super::caller::Caller;
use super::forward::{self, CertificateEnd, Forwarder};
use super::metrics::{DenialReason, Metrics};
use super::permissions::{self, Access};

/// The timeout until a response begins. The longest call waits 30 s for work, and then 10 s for a quorum.
const CALL_TIME: Duration = Duration::from_secs(60);
/// How long a call waits if there is no leader. Elections take a second or two.
const LEADER_TIME: Duration = Duration::from_secs(5);
/// The delay before a call that could not be forwarded is told to retry. A new leader ends it early. The delay is staggered over
/// [`AWAY_SPREAD`] callers, so that they do not retry together. Client timeouts are far longer.
const AWAY_TIME: Duration = Duration::from_millis(100);
const AWAY_STEP: Duration = Duration::from_millis(10);
const AWAY_SPREAD: u32 = 16;
/// A joining node's token is in the request body, so the gate counts its failures from the response.
const JOIN: &str = "/tresor.v1.Join/Join";
const ADMIN: &str = "/tresor.v1.Admin/";
/// Calls between coordinators last as long as their connection.
const PEER: &str = "/tresor.v1.Peer/";

pub struct Gate {
    handle: Handle,
    auth: Auth,
    forwarder: Forwarder,
    metrics: Arc<Metrics>,
    stopping: CancellationToken,
    /// The term of the leader that was last found unreachable.
    unreached: AtomicU64,
    /// Counts callers that waited for another leader, to stagger them.
    waits: AtomicU32,
}

impl Gate {
    pub fn new(handle: Handle, identity: SharedIdentity, metrics: Arc<Metrics>, stopping: CancellationToken) -> Self {
        let removed = Arc::new(RemovedNodes::new(handle.clone()));
        Self {
            auth: Auth::new(handle.clone(), MemberId(identity.current().name().id)),
            forwarder: Forwarder::new(identity, removed),
            handle,
            metrics,
            stopping,
            unreached: AtomicU64::new(0),
            waits: AtomicU32::new(0),
        }
    }

    async fn answer<S>(&self, mut request: Request<Body>, inner: S) -> Response<Body>
    where
        S: Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Send,
        S::Future: Send,
    {
        let Some((path, access)) = permissions::row(request.uri().path()) else {
            self.metrics.denied(DenialReason::Method);
            let text = "this coordinator does not know this call";
            let hint = "use the same version of tresor on both sides";
            return refusal(Code::Unimplemented, "invalid", text, hint, "").into_http();
        };
        let Some(peer) = request.extensions().get::<PeerInfo>().cloned() else {
            return refusal(Code::Internal, "bug", "the call has no sender", "", "").into_http();
        };
        let mut response = match self.admit(path, access, &peer, &mut request).await {
            Ok((identity, was_forwarded)) => {
                let is_undecided = identity == Identity::Undecided;
                let response = self.serve(path, identity, was_forwarded, request, inner).await;
                let is_refused = code(&response) == Code::Unauthenticated;
                if is_refused && (is_undecided || path == JOIN) {
                    self.auth.note_failure(&peer);
                }
                response
            }
            Err(refused) => {
                self.metrics.denied(refused.why);
                tracing::debug!(path, ?peer, why = ?refused.why, status = %refused.status, "call refused");
                refused.status.into_http()
            }
        };
        let code = code(&response);
        if code == Code::Ok && (path.starts_with(ADMIN) || path == members::HEALTH_CHECK) {
            self.name_members(&mut response);
        }
        self.metrics.request(path, code);
        response
    }

    /// A forwarded response keeps the leader's list, because this member's may be older.
    fn name_members(&self, response: &mut Response<Body>) {
        if let Ok(list) = HeaderValue::from_str(&self.handle.read(convert::coordinators).join(",")) {
            response.headers_mut().entry(members::HEADER).or_insert(list);
        }
    }

    /// Authenticates the call, and stores the caller in the request's extensions. Also returns whether the call was forwarded.
    async fn admit(
        &self,
        path: &str,
        access: Access,
        peer: &PeerInfo,
        request: &mut Request<Body>,
    ) -> Result<(Identity, bool), AuthRejection> {
        if path == JOIN {
            self.auth.check_guesses(auth::place(peer), None)?;
        }
        let wall = jiff::Timestamp::now();
        let identity = self.auth.admit(access, request.headers(), peer, wall).await?;
        // Strip the forwarding headers, so that services learn the caller only from the extensions.
        let headers = request.headers_mut();
        let shown = CertificateEnd::take(headers, peer);
        headers.remove(forward::CALLER);
        let was_forwarded = headers.remove(forward::FORWARDED).is_some();
        if let Some(shown) = shown {
            request.extensions_mut().insert(shown);
        }
        if let Identity::Known(caller) = &identity {
            request.extensions_mut().insert(caller.clone());
        }
        Ok((identity, was_forwarded))
    }

    async fn serve<S>(
        &self,
        path: &str,
        identity: Identity,
        was_forwarded: bool,
        request: Request<Body>,
        inner: S,
    ) -> Response<Body>
    where
        S: Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Send,
        S::Future: Send,
    {
        let (caller, is_undecided) = match identity {
            Identity::Known(caller) => (Some(caller), false),
            Identity::Nobody => (None, false),
            Identity::Undecided => (None, true),
        };
        let work = async {
            if permissions::is_for_leader(path) {
                let lead = self.leadership().await;
                if !lead.is_me {
                    return self.hand_on(lead, caller, was_forwarded, request).await;
                }
            }
            if is_undecided {
                // This member became the leader a moment ago.
                return refusal(Code::Unavailable, "retry", "the leader has changed", "try again", "").into_http();
            }
            let Ok(response) = inner.oneshot(request).await;
            response
        };
        if path.starts_with(PEER) {
            // Peer calls have no timeout.
            return tokio::select! {
                response = work => response,
                () = self.stopping.cancelled() => {
                    refusal(Code::Unavailable, "retry", "this coordinator is stopping", "", "").into_http()
                }
            };
        }
        tokio::time::timeout(CALL_TIME, work).await.unwrap_or_else(|_| {
            refusal(
                Code::DeadlineExceeded,
                "retry",
                "the call took too long",
                "try again",
                "",
            )
            .into_http()
        })
    }

    /// The current leadership. Waits briefly if no leader is known.
    async fn leadership(&self) -> Leadership {
        let mut leadership = self.handle.leadership();
        let known = leadership.wait_for(|lead| lead.leader.is_some());
        let known = tokio::time::timeout(LEADER_TIME, known).await;
        match known {
            Ok(Ok(lead)) => *lead,
            // There is no leader, or the node's task has ended.
            _ => *self.handle.leadership().borrow(),
        }
    }

    /// Waits briefly for another leader. An immediate retry would only fail again.
    async fn wait_for_another(&self, lead: Leadership) {
        let mut leadership = self.handle.leadership();
        let changed =
            leadership.wait_for(|now| now.leader.is_some() && (now.leader, now.term) != (lead.leader, lead.term));
        let turn = self.waits.fetch_add(1, Ordering::Relaxed) % AWAY_SPREAD;
        // The caller is told to retry, whether or not the leader changed.
        let _ = tokio::time::timeout(AWAY_TIME + AWAY_STEP * turn, changed).await;
    }

    async fn hand_on(
        &self,
        lead: Leadership,
        caller: Option<Caller>,
        was_forwarded: bool,
        request: Request<Body>,
    ) -> Response<Body> {
        let address = lead
            .leader
            .and_then(|leader| Some((leader, self.handle.read(|state| auth::address(state, leader))?)));
        let Some((leader, address)) = address else {
            let text = "no coordinator leads at the moment";
            return refusal(Code::Unavailable, "retry", text, "try again in a moment", "").into_http();
        };
        if was_forwarded {
            let text = "this coordinator no longer leads";
            return refusal(Code::Unavailable, "retry", text, "try again in a moment", &address).into_http();
        }
        self.metrics.forwarded();
        match self.forwarder.forward(request, leader, &address, caller.as_ref()).await {
            Ok(response) => response,
            Err(error) => {
                // Callers retry until there is another leader. So log at info level only once per term.
                let is_news = self.unreached.swap(lead.term, Ordering::Relaxed) != lead.term;
                {
                    let error = &error as &dyn std::error::Error;
                    if is_news {
                        tracing::info!(%leader, %address, error, term = lead.term, "could not forward a call");
                    } else {
                        tracing::debug!(%leader, %address, error, "could not forward a call");
                    }
                }
                self.wait_for_another(lead).await;
                let text = format!("cannot reach coordinator {leader}, which leads");
                refusal(Code::Unavailable, "retry", text, "try again in a moment", &address).into_http()
            }
        }
    }
}

/// The gRPC code from the response headers. For a stream, this shows only how it began.
fn code(response: &Response<Body>) -> Code {
    Status::from_header_map(response.headers()).map_or(Code::Ok, |status| status.code())
}

#[derive(Clone)]
pub(crate) struct GateLayer(pub Arc<Gate>);

impl<S> Layer<S> for GateLayer {
    type Service = Gated<S>;

    fn layer(&self, inner: S) -> Gated<S> {
        Gated {
            gate: Arc::clone(&self.0),
            inner,
        }
    }
}

#[derive(Clone)]
pub(crate) struct Gated<S> {
    gate: Arc<Gate>,
    inner: S,
}

impl<S> Service<Request<Body>> for Gated<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Clone + Send + 'static,
    S::Future: Send,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        // Authentication comes first. The inner service's readiness is checked with the call.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let gate = Arc::clone(&self.gate);
        let inner = self.inner.clone();
        let method = permissions::row(request.uri().path()).map_or("none", |(path, _)| path);
        let span = trace::call(request.headers(), method);
        Box::pin(async move { Ok(gate.answer(request, inner).await) }.instrument(span))
    }
}
