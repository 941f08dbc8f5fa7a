//! Joins nodes to the cluster, and renews their certificates.
//!
//! First one log entry consumes the token and assigns a node id. Then the certificate for that id is issued.
//! So every certificate names a node that the log knows, and no token exceeds its uses, even across leader changes.
//! If a response is lost, the node retries with the same key. It gets the same id, and another certificate for it.
//!
//! ◆ **Who may renew.** The caller must have proved, in this connection's handshake, that they have the private key of the node's current
//! certificate. Hosts may be off for longer than a certificate lasts, so a worker's expired certificate is accepted here, too.
//! These rules keep an old copy of a worker's disk from being useful for ever:
//!
//! 1. A removed worker is rejected by its id. The handshake checks that, and this code checks it again against an up-to-date log.
//! 2. An expired certificate renews nothing if its worker has used a newer one, or if it was issued while a clock was ahead. The log knows each
//!    worker's newest used certificate ([`tresor_coordinator_state::certificates`]). So this holds across leader changes and full cluster restarts.
//! 3. The new certificate is for the key that signed the request. A replayed request yields a certificate whose private key the attacker lacks.
//!
//! A coordinator has the CA, and renews its own certificate (`process`). An expired one allows nothing.

use std::collections::BTreeSet;
use std::sync::Arc;

use tonic::{Request, Response, Status};
use tresor_coordinator_leader::certificates::may_renew;
use tresor_coordinator_leader::departures;
use tresor_coordinator_node::node::NodeError;
use tresor_coordinator_node::node::handle::Membership;
use tresor_coordinator_security::token::TokenHash;
use tresor_coordinator_security::{Authority, AuthorityError, ClusterKey};
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{Command, MemberSpec, WorkerSpec};
use tresor_coordinator_state::entry::{Actor, IdempotencyKey, Time};
use tresor_coordinator_state::reply::Reply;
use tresor_coordinator_state::rows::TokenUse;
use tresor_coordinator_view::convert;
use tresor_proto::tls::{PeerName, Role};
use tresor_proto::token::JoinToken;
use tresor_proto::v1;
use tresor_proto::v1::join_server::Join;
use tresor_vocabulary::address::{ADDRESSES_MAX, Address};
use tresor_vocabulary::ids::{MemberId, TokenId, WorkerId};

use super::auth::refusal;
use super::context::{Services, opened};
use super::forward::CertificateEnd;
use super::refused::{Answer, Refused, denied};

/// The message for every rejected join token.
const NOT_GOOD: &str = "this cluster does not accept the join token";

#[derive(Clone)]
pub(crate) struct JoinService {
    services: Services,
    key: ClusterKey,
    /// Serialises membership changes.
    turn: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug)]
enum JoinFailure {
    /// The token is invalid; the hint says why.
    Token(&'static str),
    Refused(Refused),
}

impl<E: Into<Refused>> From<E> for JoinFailure {
    fn from(error: E) -> Self {
        Self::Refused(error.into())
    }
}

/// Validates a join token and returns its role. The log checks the remaining uses, because a retried request has already consumed one.
fn check(state: &State, token: &JoinToken, now: Time) -> Result<Role, &'static str> {
    let row = state
        .tokens()
        .get(&token.id)
        .ok_or("it is unknown; perhaps it belongs to another cluster")?;
    let hash: TokenHash = postcard::from_bytes(&row.hash).map_err(|_| "its row is damaged")?;
    if !hash.matches(token.id, &token.secret) {
        return Err("its secret is wrong");
    }
    let TokenUse::Join { role, .. } = &row.used_for else {
        return Err("it is a token for a person or a program; hosts join with a join token");
    };
    if row.revoked {
        return Err("it was revoked; make another one with `tresor cluster join-token create`");
    }
    if row.expires.is_some_and(|end| end <= now) {
        return Err("it has expired; make another one with `tresor cluster join-token create`");
    }
    role.parse()
        .map_err(|_| "it is for a kind of node that this program does not know")
}

/// A join's idempotency key. It is derived from the caller's key, the token and the node, so a replayed key cannot get another node's id.
fn key(token: TokenId, request: &v1::JoinRequest) -> Answer<IdempotencyKey> {
    if request.idempotency_key.len() != 16 {
        let rule = "must have 16 bytes, drawn at random for each joining";
        return Err(Refused::invalid("idempotency_key", rule));
    }
    let mut hasher = blake3::Hasher::new_derive_key("tresor control v1 joining");
    hasher.update(&request.idempotency_key);
    hasher.update(&token.0);
    for text in [&request.name, &request.address] {
        hasher.update(&(text.len() as u64).to_le_bytes());
        hasher.update(text.as_bytes());
    }
    Ok(*hasher.finalize().as_bytes().first_chunk().expect("a hash has 32 bytes"))
}

/// Checks that `text` is a `host:port` that other nodes can connect to.
fn check_address(text: &str) -> Answer<()> {
    match text.parse::<Address>() {
        Ok(address) if !address.is_unspecified() => Ok(()),
        _ => {
            let rule = "must be host:port where other coordinators and workers reach it";
            Err(Refused::invalid("address", rule))
        }
    }
}

/// The host names for a worker's certificate, which clients of NBD exports check. Until it registers, a worker has only its own name.
fn hosts_of(state: &State, role: Role, id: u64) -> Vec<String> {
    let Some(row) = state.workers().get(&WorkerId(id)).filter(|_| role == Role::Worker) else {
        return Vec::new();
    };
    let serves = row.facts.serves.parse::<Address>().ok();
    let names = [
        Some(row.name.clone()),
        Some(row.facts.host.clone()),
        serves.map(|at| at.host),
    ];
    let names: BTreeSet<String> = names.into_iter().flatten().collect();
    names.into_iter().collect()
}

impl JoinService {
    /// `key` is the cluster key, which unwraps the CA's key.
    pub(crate) fn new(services: Services, key: ClusterKey) -> Self {
        Self {
            services,
            key,
            turn: Arc::default(),
        }
    }

    fn status(&self, error: &JoinFailure) -> Status {
        match error {
            JoinFailure::Token(hint) => refusal(tonic::Code::Unauthenticated, "denied", NOT_GOOD, hint, ""),
            JoinFailure::Refused(refused) => self.services.status(refused),
        }
    }

    /// Opens the cluster's CA. Joins are rare, so it is opened for each certificate and then dropped.
    fn authority(&self) -> Answer<Authority> {
        let doing = "open the cluster's CA";
        let handle = &self.services.handle;
        let wrapped = handle.read(|state| state.cluster().map(|cluster| cluster.ca_key.clone()));
        let wrapped = wrapped
            .ok_or("the cluster is not founded")
            .map_err(Refused::secrets(doing))?;
        Authority::open(&wrapped, &self.key).map_err(Refused::secrets(doing))
    }

    /// Issues a certificate for a node that the log knows.
    fn issue(&self, csr: &[u8], role: Role, id: u64) -> Answer<(Authority, Vec<u8>)> {
        let authority = self.authority()?;
        let name = PeerName {
            cluster: authority.cluster(),
            role,
            id,
        };
        let now = self.services.clock.wall().timestamp().as_second();
        let hosts = self.services.handle.read(|state| hosts_of(state, role, id));
        let issued = authority
            .issue_at(csr, name, &hosts, now)
            .map_err(|error| match error {
                AuthorityError::Request(_) | AuthorityError::RequestLength(_) | AuthorityError::RequestKey => {
                    Refused::invalid("csr", error.to_string())
                }
                _ => Refused::Secrets {
                    doing: format!("make a certificate for {}", name.short()),
                    why: error.to_string(),
                },
            })?;
        Ok((authority, issued.der))
    }

    async fn join(&self, request: v1::JoinRequest) -> Result<v1::JoinResponse, JoinFailure> {
        let token: JoinToken = request
            .token
            .parse()
            .map_err(|_| JoinFailure::Token("it is incomplete; copy all of it, beginning with tresor_join_"))?;
        let handle = &self.services.handle;
        // Another leader may have just created the token, so it may not be applied here yet.
        handle.barrier().await?;
        let checked = handle.read(|state| {
            let now = self.services.now(state);
            let ca = state
                .cluster()
                .map(|cluster| tresor_proto::tls::Fingerprint::of(&cluster.ca_certificate));
            (check(state, &token, now), ca)
        });
        let role = match checked {
            (Ok(role), ca) if ca == Some(token.ca) => role,
            (Ok(_), _) => return Err(JoinFailure::Token("it belongs to another CA")),
            (Err(hint), _) => {
                tracing::info!(token = %token, reason = hint, "join token refused");
                return Err(JoinFailure::Token(hint));
            }
        };
        if let Some(expected) = request
            .expected_role
            .parse::<Role>()
            .ok()
            .filter(|expected| *expected != role)
        {
            return Err(Refused::invalid("token", format!("is for a {role}; make one for a {expected}")).into());
        }
        // Validate the CSR first, so that a bad one consumes no token. No node has id 0, and this certificate is discarded.
        self.issue(&request.csr, role, 0)?;
        let key = key(token.id, &request)?;
        // Use this coordinator's name, because it has checked the token, and the caller has no name yet.
        let actor = Actor::Member(handle.me());
        let command = match role {
            Role::Worker => {
                let spec = WorkerSpec {
                    name: request.name.clone(),
                    token: Some(token.id),
                };
                match request.ephemeral {
                    true => Command::AddEphemeralWorker(spec),
                    false => Command::AddWorker(spec),
                }
            }
            Role::Coordinator => {
                check_address(&request.address)?;
                Command::AddMember(MemberSpec {
                    member: MemberId(0),
                    name: request.name.clone(),
                    address: request.address.clone(),
                    token: Some(token.id),
                })
            }
        };
        if matches!(command, Command::AddEphemeralWorker(_)) {
            self.forget_namesake(&request.name).await?;
        }
        let applied = handle.change(actor, Some(key), command).await?;
        let Reply::Made(id) = applied.reply else {
            return Err(Refused::Bug("a joining was answered with something else").into());
        };
        // The node may have been removed before this retry.
        self.check_present(role, id)?;
        if role == Role::Coordinator {
            self.add_members(MemberId(id)).await?;
        }
        let (authority, certificate) = self.issue(&request.csr, role, id)?;
        tracing::info!(%role, id, name = request.name, "a node has joined");
        let (cluster_name, members, coordinators) = handle.read(|state| {
            let name = state.cluster().map(|cluster| cluster.name.clone());
            let present = state.members().iter().filter(|(_, member)| !member.removed);
            let members = present.take(ADDRESSES_MAX).map(|(id, member)| v1::CoordinatorAddress {
                id: id.0,
                address: member.address.clone(),
            });
            (
                name.unwrap_or_default(),
                members.collect(),
                convert::coordinators(state),
            )
        });
        Ok(v1::JoinResponse {
            id,
            role: role.to_string(),
            cluster: authority.cluster().to_vec().into(),
            cluster_name,
            certificate: certificate.into(),
            ca_certificate: authority.certificate().der().to_vec().into(),
            coordinators,
            members,
            ephemeral: handle.read(|state| role == Role::Worker && state.is_ephemeral(WorkerId(id))),
            cluster_key: match role {
                Role::Coordinator => self.key.expose().to_vec().into(),
                Role::Worker => bytes::Bytes::new(),
            },
        })
    }

    /// Lets an ephemeral worker with a fixed name start again after a crash.
    async fn forget_namesake(&self, name: &str) -> Answer<()> {
        let (handle, now_ms) = (&self.services.handle, self.services.clock.monotonic_ms());
        if let Some(worker) =
            handle.read(|state| departures::crashed_namesake(state, &self.services.known(), name, now_ms))
        {
            handle
                .change_if_due(Actor::Cluster, Command::RemoveWorker { worker })
                .await?;
        }
        Ok(())
    }

    /// Adds the log's coordinators up to `up_to` to Raft, in id order, because Raft accepts no other order.
    /// On a retry `up_to` may be a member already. A leader change may also have interrupted an earlier join.
    async fn add_members(&self, up_to: MemberId) -> Answer<()> {
        let _turn = self.turn.lock().await;
        let handle = &self.services.handle;
        let standing = handle.standing().await?;
        let missing: Vec<(MemberId, String)> = handle.read(|state| {
            let rows = state.members().range(..=up_to);
            let missing =
                rows.filter(|(id, row)| !row.removed && standing.members.iter().all(|member| member.member != **id));
            missing.map(|(id, row)| (*id, row.address.clone())).collect()
        });
        for (member, address) in missing {
            match handle.membership(Membership::Add { member, address }).await {
                Ok(()) => {}
                // Another change is running, or there are too few members.
                Err(NodeError::Refused(refusal)) => {
                    tracing::warn!(%member, %refusal, "cannot add a coordinator yet");
                    return Err(Refused::Busy("cannot change the members of the cluster at the moment"));
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn check_present(&self, role: Role, id: u64) -> Answer<()> {
        let removed = self.services.handle.read(|state| match role {
            Role::Worker => state.workers().get(&WorkerId(id)).map(|row| row.removed),
            Role::Coordinator => state.members().get(&MemberId(id)).map(|row| row.removed),
        });
        match removed {
            Some(false) => Ok(()),
            _ => Err(denied(format!("{role} {id} was removed from the cluster"))),
        }
    }

    /// Checks that a worker may renew its certificate with this expiry: see [`may_renew`].
    fn check_newest(&self, id: WorkerId, CertificateEnd(ends): CertificateEnd) -> Answer<()> {
        let now = self.services.clock.wall().timestamp().as_second();
        let newest = self.services.handle.read(|state| state.newest_certificate(id));
        match may_renew(ends, newest, now) {
            true => Ok(()),
            false => Err(denied(format!(
                "the certificate is not valid now, and worker {id} has used a newer one; remove the worker, and let it join again"
            ))),
        }
    }

    async fn renew(&self, actor: &Actor, shown: Option<CertificateEnd>, csr: &[u8]) -> Answer<v1::RenewResponse> {
        let (role, id) = match actor {
            Actor::Worker(id) => (Role::Worker, id.0),
            Actor::Member(id) => (Role::Coordinator, id.0),
            other => return Err(denied(format!("{other} is no node"))),
        };
        // Catch up, so that a removal that another leader acknowledged applies here.
        self.services.handle.barrier().await?;
        self.check_present(role, id)?;
        // A coordinator of an earlier version does not send this, and admits only valid certificates.
        if let (Actor::Worker(worker), Some(shown)) = (actor, shown) {
            self.check_newest(*worker, shown)?;
        }
        let (authority, certificate) = self.issue(csr, role, id)?;
        tracing::info!(%role, id, "a node's certificate was renewed");
        Ok(v1::RenewResponse {
            certificate: certificate.into(),
            ca_certificate: authority.certificate().der().to_vec().into(),
        })
    }
}

#[tonic::async_trait]
impl Join for JoinService {
    async fn join(&self, request: Request<v1::JoinRequest>) -> Result<Response<v1::JoinResponse>, Status> {
        let answer = self.join(request.into_inner()).await;
        answer.map(Response::new).map_err(|error| self.status(&error))
    }

    async fn renew(&self, request: Request<v1::RenewRequest>) -> Result<Response<v1::RenewResponse>, Status> {
        let shown = request.extensions().get::<CertificateEnd>().copied();
        let (caller, request) = opened(request)?;
        let answer = self.renew(&caller.actor, shown, &request.csr).await;
        self.services.answer(answer)
    }
}
