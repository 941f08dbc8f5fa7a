//! Authenticates and authorises calls.
//!
//! A caller is identified in one of four ways, in this order:
//! 1. The standalone node's local socket, which file permissions protect. Or the node's own process, which contains the worker.
//! 2. A worker's or coordinator's certificate. The handshake checks it, and so does each call, because nodes are removed and certificates
//!    expire while connections last. An expired or not yet valid certificate allows its worker only one call: the renewal of that certificate.
//! 3. The caller that a forwarding coordinator names. A coordinator's key holder also has the cluster key, so this grants nothing extra.
//! 4. An API token, or the secret of a browser session. Its hash must be in the state.
//!
//! This member's state may lag the log. Removal, revocation and expiry are permanent, so they are rejected at once. An *unknown* identity may be
//! new, so only the leader rejects it, after a read barrier. Another member forwards the call, or asks the caller to retry.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use http::HeaderMap;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};
use tresor_coordinator_node::node::{Handle, NodeError};
use tresor_coordinator_security::Permission;
use tresor_coordinator_security::token::{ApiToken, TokenHash};
use tresor_coordinator_state::State;
use tresor_coordinator_state::access::Scope;
use tresor_coordinator_state::entry::{Actor, Time};
use tresor_coordinator_state::rows::{Token, TokenUse};
use tresor_coordinator_state::sign_ins::BrowserSignIn;
use tresor_proto::tls::{PeerCertificate, PeerError, PeerInfo, Revocations, Role as NodeRole};
use tresor_proto::v1::ErrorInfo;
use tresor_vocabulary::ids::{MemberId, TokenId, WorkerId};
use tresor_vocabulary::login_throttle::ClientNetwork;

use super::caller::Caller;
use super::forward;
use super::login_throttle::LoginThrottle;
use super::metrics::DenialReason;
use super::permissions::{Access, LOCAL};

/// The message for every rejected token, whatever the cause.
const NOT_GOOD: &str = "this cluster does not accept the token";

/// A rejected call, with its reason for the metrics.
#[derive(Debug)]
pub(crate) struct AuthRejection {
    pub why: DenialReason,
    pub status: Box<Status>,
}

impl AuthRejection {
    fn new(why: DenialReason, code: Code, message: impl Into<String>, hint: &str) -> Self {
        let kind = match code {
            Code::Unavailable | Code::ResourceExhausted => "retry",
            Code::Unimplemented => "invalid",
            _ => "denied",
        };
        Self {
            why,
            status: Box::new(refusal(code, kind, message, hint, "")),
        }
    }
}

/// A status with an [`ErrorInfo`] among its details.
pub(crate) fn refusal(code: Code, kind: &str, message: impl Into<String>, hint: &str, leader: &str) -> Status {
    let info = ErrorInfo {
        kind: kind.to_owned(),
        field: String::new(),
        hint: hint.to_owned(),
        leader: leader.to_owned(),
        cause: String::new(),
    };
    Status::with_details(code, message, prost::Message::encode_to_vec(&info).into())
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Identity {
    Known(Caller),
    /// The caller presented no credentials.
    Nobody,
    /// A token that this member does not know, but the leader may.
    Undecided,
}

/// Looks up removed nodes in the state, for every handshake and every call.
#[derive(Debug, Clone)]
pub(crate) struct RemovedNodes(Handle);

impl RemovedNodes {
    pub(crate) fn new(handle: Handle) -> Self {
        Self(handle)
    }
}

impl Revocations for RemovedNodes {
    fn is_revoked(&self, peer: &PeerCertificate) -> bool {
        self.0.read(|state| match peer.name.role {
            NodeRole::Worker => state
                .workers()
                .get(&WorkerId(peer.name.id))
                .is_some_and(|row| row.removed),
            NodeRole::Coordinator => state
                .members()
                .get(&MemberId(peer.name.id))
                .is_some_and(|row| row.removed),
        })
    }
}

enum TokenRow {
    Unknown,
    Found(Box<TokenRecord>),
}

/// A token's row, and the time of the lookup.
struct TokenRecord {
    row: Token,
    /// The browser session whose secret was presented. It has this token's permissions.
    visit: Option<BrowserSignIn>,
    scope: Scope,
    now: Time,
}

impl TokenRecord {
    /// Whether the presented secret matches the stored hash.
    fn is(&self, shown: &ApiToken) -> bool {
        let hash = self.visit.as_ref().map_or(&self.row.hash, |visit| &visit.hash);
        postcard::from_bytes::<TokenHash>(hash).is_ok_and(|hash| hash.matches(shown.id, &shown.secret))
    }

    /// The role, or why the token or session is invalid.
    fn role(&self) -> Result<String, &'static str> {
        match &self.visit {
            Some(visit) if visit.is_over(self.now) => Err("the session has ended; sign in again"),
            _ => good(&self.row, self.now),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Auth {
    handle: Handle,
    me: MemberId,
    removed: RemovedNodes,
    guesses: Mutex<LoginThrottle>,
    since: Instant,
}

impl Auth {
    pub(crate) fn new(handle: Handle, me: MemberId) -> Self {
        Self {
            removed: RemovedNodes::new(handle.clone()),
            handle,
            me,
            guesses: Mutex::new(LoginThrottle::default()),
            since: Instant::now(),
        }
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.since.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    fn guesses(&self) -> MutexGuard<'_, LoginThrottle> {
        // Poisoning is harmless: a panic leaves no partial update in the table.
        self.guesses.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Authenticates the caller, and checks that it has `access`.
    pub(crate) async fn admit(
        &self,
        access: Access,
        headers: &HeaderMap,
        peer: &PeerInfo,
        wall: jiff::Timestamp,
    ) -> Result<Identity, AuthRejection> {
        if access == Access::Anyone {
            return Ok(Identity::Nobody);
        }
        let identity = self.identify(access, headers, peer, wall).await?;
        match &identity {
            Identity::Known(caller) if access.admits(&caller.role, caller.scope.is_limited()) => Ok(identity),
            Identity::Known(caller) => {
                let message = format!(
                    "{} may not do this with the role {}; it needs the role {}",
                    caller.name,
                    caller.role,
                    access.holders()
                );
                Err(AuthRejection::new(
                    DenialReason::Role,
                    Code::PermissionDenied,
                    message,
                    "",
                ))
            }
            Identity::Nobody if access.is_for_people() => Err(AuthRejection::new(
                DenialReason::Nothing,
                Code::Unauthenticated,
                "the call has no token",
                "run `tresor login`",
            )),
            Identity::Nobody => Err(AuthRejection::new(
                DenialReason::Nothing,
                Code::Unauthenticated,
                format!("only a {} with its certificate may do this", access.holders()),
                "",
            )),
            Identity::Undecided => Ok(identity),
        }
    }

    async fn identify(
        &self,
        access: Access,
        headers: &HeaderMap,
        peer: &PeerInfo,
        wall: jiff::Timestamp,
    ) -> Result<Identity, AuthRejection> {
        let names_caller = headers.contains_key(forward::CALLER);
        let certificate = match peer {
            PeerInfo::Local { uid } => {
                return Ok(Identity::Known(Caller {
                    actor: Actor::Local { uid: *uid },
                    name: format!("local user {uid}"),
                    role: LOCAL.to_owned(),
                    visit: None,
                    scope: Default::default(),
                }));
            }
            PeerInfo::Inside { worker } => return self.worker(WorkerId(*worker)).await.map(Identity::Known),
            PeerInfo::Remote { certificate, .. } => certificate.as_ref(),
        };
        let Some(certificate) = certificate else {
            if names_caller {
                return Err(not_a_coordinator());
            }
            return self.by_token(headers, peer, wall).await;
        };
        match peer.check(&self.removed, wall.as_second()) {
            Ok(()) => {}
            Err(PeerError::OutOfTime { .. }) if is_own_renewal(access, certificate, names_caller) => {}
            Err(error) => return Err(self.unfit(&error, headers, certificate)),
        }
        let id = certificate.name.id;
        match certificate.name.role {
            NodeRole::Worker if names_caller => Err(not_a_coordinator()),
            NodeRole::Worker => self.worker(WorkerId(id)).await.map(Identity::Known),
            NodeRole::Coordinator if names_caller => self.forwarded(headers, wall).await.map(Identity::Known),
            // The forwarding member does not know the token.
            NodeRole::Coordinator if headers.contains_key(forward::FORWARDED) && access.is_for_people() => {
                self.by_token(headers, peer, wall).await
            }
            NodeRole::Coordinator => Ok(Identity::Known(self.member(MemberId(id)))),
        }
    }

    /// Rejects a node that was removed, or whose certificate is not currently valid.
    fn unfit(&self, error: &PeerError, headers: &HeaderMap, certificate: &PeerCertificate) -> AuthRejection {
        let message = error.to_string();
        let hands_on = headers.contains_key(forward::CALLER) || headers.contains_key(forward::FORWARDED);
        match (certificate.name.role, error) {
            (NodeRole::Coordinator, _) if hands_on => self.unfit_to_hand_on(message),
            // The worker renews its certificate itself, and should then retry on a new connection. It must not drop its report meanwhile.
            (NodeRole::Worker, PeerError::OutOfTime { .. }) => {
                AuthRejection::new(DenialReason::Certificate, Code::Unavailable, message, "")
            }
            _ => AuthRejection::new(
                DenialReason::Certificate,
                Code::Unauthenticated,
                message,
                "a removed host can join again as a new one",
            ),
        }
    }

    /// Rejects a call that a removed or expired coordinator forwarded. The caller is not at fault and nothing was applied, so it should retry here.
    fn unfit_to_hand_on(&self, message: String) -> AuthRejection {
        let here = self.handle.read(|state| address(state, self.me)).unwrap_or_default();
        let hint = "ask another coordinator; `tresor coordinator list` shows them";
        AuthRejection {
            why: DenialReason::Certificate,
            status: Box::new(refusal(Code::Unavailable, "retry", message, hint, &here)),
        }
    }

    /// The caller for a coordinator id. An unknown id means that this state lags, because a certificate is issued only after its log entry.
    fn member(&self, id: MemberId) -> Caller {
        let name = self
            .handle
            .read(|state| state.members().get(&id).map(|row| row.name.clone()));
        Caller {
            actor: Actor::Member(id),
            name: name.unwrap_or_else(|| format!("coordinator {id}")),
            role: NodeRole::Coordinator.to_string(),
            visit: None,
            scope: Default::default(),
        }
    }

    /// The caller for a worker id, unless the worker is unknown or removed.
    async fn worker(&self, id: WorkerId) -> Result<Caller, AuthRejection> {
        let look = |state: &State| state.workers().get(&id).map(|row| (row.name.clone(), row.removed));
        let mut found = self.handle.read(look);
        if found.is_none() {
            // The worker may have just joined.
            self.catch_up().await?;
            found = self.handle.read(look);
        }
        match found {
            Some((name, false)) => Ok(Caller {
                actor: Actor::Worker(id),
                name,
                role: NodeRole::Worker.to_string(),
                visit: None,
                scope: Default::default(),
            }),
            removed => {
                let what = removed.map_or("is not known", |_| "was removed");
                Err(AuthRejection::new(
                    DenialReason::Certificate,
                    Code::Unauthenticated,
                    format!("worker {id} {what} in this cluster"),
                    "a removed host can join again as a new one",
                ))
            }
        }
    }

    /// Waits for a read barrier, so that an identity unknown here is unknown to the whole cluster.
    async fn catch_up(&self) -> Result<(), AuthRejection> {
        self.handle.barrier().await.map_err(|error| AuthRejection {
            why: DenialReason::Certificate,
            status: Box::new(unavailable(&self.handle, &error)),
        })
    }

    /// The caller that a coordinator names, unless this state contradicts it. This member may be more current than the forwarding one.
    async fn forwarded(&self, headers: &HeaderMap, wall: jiff::Timestamp) -> Result<Caller, AuthRejection> {
        let caller = forward::read(headers).ok_or_else(|| {
            AuthRejection::new(
                DenialReason::Certificate,
                Code::InvalidArgument,
                "this coordinator does not understand the caller that another coordinator named",
                "run the same version of tresor on all coordinators",
            )
        })?;
        match &caller.actor {
            Actor::Token(id) => match self.token_row(caller.visit.unwrap_or(*id), wall).await? {
                Some(TokenRow::Found(found)) => match found.role() {
                    Ok(role) => Ok(Caller {
                        role,
                        scope: found.scope,
                        ..caller
                    }),
                    Err(hint) => Err(not_good(hint)),
                },
                _ => Err(not_good("it is unknown")),
            },
            Actor::Worker(id) => self.worker(*id).await,
            Actor::Member(id) => {
                let is_removed = |state: &State| state.members().get(id).is_some_and(|row| row.removed);
                if self.handle.read(is_removed) {
                    let message = format!("coordinator {id} was removed from the cluster");
                    return Err(AuthRejection::new(
                        DenialReason::Certificate,
                        Code::Unauthenticated,
                        message,
                        "",
                    ));
                }
                Ok(self.member(*id))
            }
            Actor::Local { .. } => Ok(caller),
            // These actors never make calls.
            Actor::Cluster | Actor::Founder => Err(not_a_coordinator()),
        }
    }

    /// Looks up a token. `None` if this member cannot tell whether it exists.
    async fn token_row(&self, id: TokenId, wall: jiff::Timestamp) -> Result<Option<TokenRow>, AuthRejection> {
        let look = |state: &State| {
            let visit = state.visits().get(&id);
            let token = visit.map_or(id, |visit| visit.of);
            let row = state.tokens().get(&token);
            row.map_or(TokenRow::Unknown, |row| {
                TokenRow::Found(Box::new(TokenRecord {
                    row: row.clone(),
                    visit: visit.cloned(),
                    scope: state
                        .token_access(token)
                        .map(|access| access.scope.clone())
                        .unwrap_or_default(),
                    now: expiry_clock(state, wall),
                }))
            })
        };
        if let found @ TokenRow::Found(..) = self.handle.read(look) {
            return Ok(Some(found));
        }
        if !self.handle.leadership().borrow().is_me {
            return Ok(None);
        }
        self.catch_up().await?;
        Ok(Some(self.handle.read(look)))
    }

    async fn by_token(
        &self,
        headers: &HeaderMap,
        peer: &PeerInfo,
        wall: jiff::Timestamp,
    ) -> Result<Identity, AuthRejection> {
        let place = place(peer);
        let token = match ApiToken::find(&MetadataMap::from_headers(only_authorization(headers))) {
            Ok(Some(token)) => token,
            Ok(None) => return Ok(Identity::Nobody),
            Err(error) => {
                self.check_guesses(place, None)?;
                self.note_failure(peer);
                return Err(not_good(&error.to_string()));
            }
        };
        self.check_guesses(place, Some(token.id))?;
        let Some(row) = self.token_row(token.id, wall).await? else {
            return Ok(Identity::Undecided);
        };
        let mut is_guess = true;
        let checked = match row {
            TokenRow::Unknown => Err("it is unknown; perhaps it belongs to another cluster"),
            TokenRow::Found(found) if found.is(&token) => {
                // An open page keeps polling after its session has ended. That is no brute-force attempt.
                is_guess = found.visit.is_none();
                found.role().map(|role| (found, role))
            }
            TokenRow::Found(_) => Err("its secret is wrong"),
        };
        match checked {
            Ok((found, role)) => {
                if let Some(place) = place {
                    self.guesses().succeeded(place, token.id, self.now_ms());
                }
                let TokenRecord { row, visit, scope, .. } = *found;
                Ok(Identity::Known(Caller {
                    actor: Actor::Token(visit.as_ref().map_or(token.id, |visit| visit.of)),
                    name: row.name,
                    role,
                    visit: visit.map(|_| token.id),
                    scope,
                }))
            }
            Err(hint) => {
                tracing::info!(token = %token, ?peer, reason = hint, "token refused");
                if is_guess {
                    self.note_failure(peer);
                }
                Err(not_good(hint))
            }
        }
    }

    /// Throttles an address with too many recent authentication failures.
    pub(crate) fn check_guesses(
        &self,
        place: Option<ClientNetwork>,
        token: Option<TokenId>,
    ) -> Result<(), AuthRejection> {
        let Some(place) = place else {
            return Ok(());
        };
        let now = self.now_ms();
        let guesses = self.guesses();
        let Some(wait) = guesses.wait(place, now) else {
            return Ok(());
        };
        if token.is_some_and(|token| guesses.is_known(place, token, now)) {
            return Ok(());
        }
        Err(AuthRejection::new(
            DenialReason::Guesses,
            Code::ResourceExhausted,
            format!(
                "too many invalid tokens came from this address; wait {} s",
                wait.div_ceil(1000)
            ),
            "",
        ))
    }

    /// Counts an authentication failure against the peer's address.
    pub(crate) fn note_failure(&self, peer: &PeerInfo) {
        if let Some(place) = place(peer) {
            self.guesses().failed(place, self.now_ms());
        }
    }
}

/// Whether a worker is renewing its own certificate. An expired one allows nothing else. `rpc/join` checks that it is the worker's newest.
fn is_own_renewal(access: Access, certificate: &PeerCertificate, names_caller: bool) -> bool {
    access == Access::With(Permission::Renew) && certificate.name.role == NodeRole::Worker && !names_caller
}

/// The address against which a caller's failures count. `None` for the local user, and for coordinators, which forward others' failures.
/// A peer with an expired certificate does not count as a node.
pub(crate) fn place(peer: &PeerInfo) -> Option<ClientNetwork> {
    match peer {
        PeerInfo::Remote { address, .. } if !peer.is_node(jiff::Timestamp::now().as_second()) => {
            Some(ClientNetwork::of(address.ip()))
        }
        _ => None,
    }
}

/// The `Unavailable` status for a node error, with the leader's address if known.
pub(crate) fn unavailable(handle: &Handle, error: &NodeError) -> Status {
    let leader = match error {
        NodeError::NotLeader(Some(leader)) => handle.read(|state| address(state, *leader)),
        _ => None,
    };
    refusal(
        Code::Unavailable,
        "retry",
        error.to_string(),
        "try again in a moment",
        &leader.unwrap_or_default(),
    )
}

pub(crate) fn address(state: &State, id: MemberId) -> Option<String> {
    state.members().get(&id).map(|member| member.address.clone())
}

fn not_a_coordinator() -> AuthRejection {
    AuthRejection::new(
        DenialReason::Certificate,
        Code::PermissionDenied,
        "only coordinators say on whose behalf a call is",
        "",
    )
}

fn not_good(hint: &str) -> AuthRejection {
    AuthRejection::new(DenialReason::Token, Code::Unauthenticated, NOT_GOOD, hint)
}

/// The time for token expiry. The state's clock stops without new entries, so this host's wall clock counts too, unless it awaits confirmation.
fn expiry_clock(state: &State, wall: jiff::Timestamp) -> Time {
    if state.marks().clock_is_doubted() {
        state.now()
    } else {
        state.now().max(wall.into())
    }
}

/// The role of a token with the right secret, or what is wrong with the token.
fn good(row: &Token, now: Time) -> Result<String, &'static str> {
    let TokenUse::Api { role } = &row.used_for else {
        return Err("it is a join token, which only lets hosts join");
    };
    if row.revoked {
        return Err(
            "it was revoked; ask an administrator for another one, or run `tresor login --local` as root on a coordinator, and then use --cluster this-host",
        );
    }
    if !row.is_good(now) {
        return Err(
            "it has expired; ask an administrator for another one, or run `tresor login --local` as root on a coordinator, and then use --cluster this-host",
        );
    }
    Ok(role.clone())
}

/// Copies only the authorization header, the one place where a token is accepted.
fn only_authorization(headers: &HeaderMap) -> HeaderMap {
    let mut only = HeaderMap::new();
    if let Some(value) = headers.get(http::header::AUTHORIZATION) {
        only.insert(http::header::AUTHORIZATION, value.clone());
    }
    only
}
