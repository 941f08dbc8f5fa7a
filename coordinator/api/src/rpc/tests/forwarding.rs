//! Calls that come to a member that does not lead.

use std::sync::Arc;
use std::time::Duration;

use tokio_stream::StreamExt as _;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};
use tresor_coordinator_node::node::testing::TestNode;
use tresor_coordinator_security::Purpose;
use tresor_coordinator_state::command::{Command, MemberSpec};
use tresor_coordinator_state::testing::{Acts as _, LIFE, MAIN};
use tresor_proto::tls::{PeerInfo, Role, SharedIdentity};
use tresor_proto::token::ApiToken;
use tresor_proto::v1::admin_client::AdminClient;
use tresor_proto::v1::agent_client::AgentClient;
use tresor_proto::v1::peer_server::Peer;
use tresor_proto::v1::{self, ErrorInfo};
use tresor_vocabulary::ids::{JobId, MemberId, WorkerId};

use super::super::forward::CertificateEnd;
use super::super::metrics::Metrics;
use super::super::server::{Listeners, ServerParts, serve};
use super::super::testing::{Cluster, Stop, listener, now_seconds};

/// Takes nothing, and says so when the stream ends.
pub(super) struct NoPeer;

#[tonic::async_trait]
impl Peer for NoPeer {
    async fn messages(
        &self,
        request: Request<Streaming<v1::RaftMessage>>,
    ) -> Result<tonic::Response<v1::MessagesEnd>, Status> {
        let mut messages = request.into_inner();
        while messages.message().await?.is_some() {}
        Ok(tonic::Response::new(v1::MessagesEnd {}))
    }

    async fn snapshot(
        &self,
        _: Request<Streaming<v1::SnapshotPiece>>,
    ) -> Result<tonic::Response<v1::SnapshotResult>, Status> {
        Ok(tonic::Response::new(v1::SnapshotResult::default()))
    }
}

/// A member with all its services, as coordinator `id`.
pub(super) async fn member(cluster: &Cluster, node: &TestNode, id: u64, listeners: Listeners) -> Stop {
    let stop = CancellationToken::new();
    let served = ServerParts {
        services: cluster.services(node),
        key: cluster.key.clone(),
        identity: cluster.identity(Role::Coordinator, id),
        keys_here: None,
        peer: NoPeer,
        metrics: Arc::new(Metrics::new()),
        folder: None,
        beside: None,
    };
    tokio::spawn(serve(listeners, served, stop.clone()));
    Stop(stop)
}

fn over(network: tokio::net::TcpListener) -> Listeners {
    Listeners {
        network: Some(network),
        ..Listeners::default()
    }
}

/// A leader, coordinator 2, and a member that follows it, coordinator 1. Every entry of one is an entry of the other.
pub(super) struct Pair {
    pub(super) cluster: Cluster,
    pub(super) leader: TestNode,
    follower: TestNode,
    pub(super) leader_address: String,
    pub(super) address: String,
    copied: usize,
    /// The leader's server.
    leads: Option<Stop>,
    _follows: Stop,
}

impl Pair {
    pub(super) async fn new() -> Self {
        let cluster = Cluster::new();
        let (to_follower, address) = listener().await;
        let (to_leader, leader_address) = listener().await;
        // Each test node calls itself 1; who it is to others stands in its certificate.
        let mut leader = cluster.found(&address);
        leader.does(Command::AddMember(MemberSpec {
            member: MemberId(2),
            name: String::from("c2"),
            address: leader_address.clone(),
            token: None,
        }));
        let follower = TestNode::empty();
        follower.set_leader(MemberId(2));
        let leads = member(&cluster, &leader, 2, over(to_leader)).await;
        let follows = member(&cluster, &follower, 1, over(to_follower)).await;
        let mut pair = Self {
            cluster,
            leader,
            follower,
            leader_address,
            address,
            copied: 0,
            leads: Some(leads),
            _follows: follows,
        };
        pair.catch_up();
        pair
    }

    /// Applies at the follower what the leader has applied.
    pub(super) fn catch_up(&mut self) {
        let entries = self.leader.entries();
        for entry in &entries[self.copied..] {
            self.follower
                .apply(entry.actor.clone(), entry.key, entry.command.clone());
        }
        self.copied = entries.len();
    }

    fn admin(&self) -> AdminClient<Channel> {
        AdminClient::new(self.cluster.program(&self.address))
    }
}

fn with<T>(token: &ApiToken, message: T) -> Request<T> {
    let mut request = Request::new(message);
    token.attach(request.metadata_mut());
    request
}

pub(super) fn info(status: &Status) -> ErrorInfo {
    <ErrorInfo as prost::Message>::decode(status.details()).unwrap()
}

#[tokio::test]
async fn a_member_that_follows_has_the_leader_answer_in_the_callers_name() {
    let mut pair = Pair::new().await;
    let token = pair.cluster.token(&mut pair.leader, "operator", None);
    pair.catch_up();
    let answer = pair
        .admin()
        .who_am_i(with(&token, v1::WhoAmIRequest {}))
        .await
        .unwrap()
        .into_inner();
    assert_eq!(
        (answer.name.as_str(), answer.role.as_str()),
        ("operator token", "operator")
    );
    // The leader's permissions hold, and its log says who it was.
    let refused = pair
        .admin()
        .confirm_clock(with(&token, v1::ConfirmClockRequest::default()))
        .await
        .unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
    let admin = pair.cluster.token(&mut pair.leader, "admin", None);
    pair.catch_up();
    let request = v1::CreateJoinTokenRequest {
        idempotency_key: vec![7; 16].into(),
        role: String::from("worker"),
        ..v1::CreateJoinTokenRequest::default()
    };
    pair.admin().create_join_token(with(&admin, request)).await.unwrap();
    let entry = pair.leader.entries().pop().unwrap();
    assert_eq!(entry.actor, tresor_coordinator_state::entry::Actor::Token(admin.id));
}

#[tokio::test]
async fn a_token_that_only_the_leader_knows_yet_is_good_everywhere() {
    let mut pair = Pair::new().await;
    let token = pair.cluster.token(&mut pair.leader, "auditor", None);
    let answer = pair
        .admin()
        .who_am_i(with(&token, v1::WhoAmIRequest {}))
        .await
        .unwrap()
        .into_inner();
    assert_eq!(answer.role, "auditor");
    let unknown = ApiToken::random().unwrap();
    let refused = pair
        .admin()
        .who_am_i(with(&unknown, v1::WhoAmIRequest {}))
        .await
        .unwrap_err();
    assert_eq!(
        (refused.code(), info(&refused).kind.as_str()),
        (Code::Unauthenticated, "denied")
    );
}

#[tokio::test]
async fn a_token_that_the_leader_has_revoked_is_revoked_everywhere() {
    let mut pair = Pair::new().await;
    let token = pair.cluster.token(&mut pair.leader, "admin", None);
    pair.catch_up();
    pair.cluster.revoke(&mut pair.leader, token.id);
    let refused = pair
        .admin()
        .who_am_i(with(&token, v1::WhoAmIRequest {}))
        .await
        .unwrap_err();
    assert_eq!(refused.code(), Code::Unauthenticated);
}

#[tokio::test]
async fn a_browser_signs_in_and_out_through_any_member() {
    let mut pair = Pair::new().await;
    let token = pair.cluster.token(&mut pair.leader, "operator", None);
    pair.catch_up();
    let mut admin = pair.admin();
    let start = v1::StartSessionRequest {
        idempotency_key: vec![7; 16].into(),
        from: String::from("192.0.2.7"),
    };
    let made = admin.start_session(with(&token, start.clone())).await.unwrap();
    let session: ApiToken = made.into_inner().token.parse().unwrap();
    for _ in 0..2 {
        // At first only the leader knows it.
        let answer = admin.who_am_i(with(&session, v1::WhoAmIRequest {})).await.unwrap();
        let answer = answer.into_inner();
        let who = (answer.name.as_str(), answer.role.as_str(), answer.expires.is_empty());
        assert_eq!(who, ("operator token", "operator", false));
        pair.catch_up();
    }
    let again = admin.start_session(with(&session, start)).await.unwrap_err();
    assert_eq!(info(&again).field, "authorization");

    let end = v1::EndSessionRequest {
        idempotency_key: vec![8; 16].into(),
    };
    let no_session = admin.end_session(with(&token, end.clone())).await.unwrap_err();
    assert_eq!(no_session.code(), Code::InvalidArgument);
    admin.end_session(with(&session, end)).await.unwrap();
    // A page that is still open asks again and again. Others sign in from there all the same.
    for _ in 0..30 {
        let refused = admin.who_am_i(with(&session, v1::WhoAmIRequest {})).await.unwrap_err();
        assert_eq!(refused.code(), Code::Unauthenticated, "{refused}");
        assert!(info(&refused).hint.contains("sign in again"));
    }
    let other = pair.cluster.token(&mut pair.leader, "auditor", None);
    pair.catch_up();
    admin.who_am_i(with(&other, v1::WhoAmIRequest {})).await.unwrap();
}

#[tokio::test]
async fn a_sign_in_link_works_once_and_only_while_its_token_does() {
    let mut pair = Pair::new().await;
    let token = pair.cluster.token(&mut pair.leader, "operator", None);
    pair.catch_up();
    let mut admin = pair.admin();
    let mut links = Vec::new();
    for key in 1..=2 {
        let request = v1::CreateSignInLinkRequest {
            idempotency_key: vec![key; 16].into(),
        };
        let link = admin.create_sign_in_link(with(&token, request)).await.unwrap();
        links.push(link.into_inner().secret);
    }
    let redeem = |link: &str, key: u8| {
        let request = v1::RedeemSignInLinkRequest {
            idempotency_key: vec![key; 16].into(),
            secret: link.to_owned(),
            from: String::from("192.0.2.7"),
        };
        let mut admin = admin.clone();
        async move {
            admin
                .redeem_sign_in_link(request)
                .await
                .map(|made| made.into_inner().token)
                .map_err(|status| status.code())
        }
    };
    let denied = Err(Code::PermissionDenied);
    let (id, _) = links[0].split_once('-').unwrap();
    assert_eq!(redeem(&format!("{id}-{}", "0".repeat(64)), 4).await, denied);

    let session = redeem(&links[0], 4).await.unwrap();
    assert_eq!(
        redeem(&links[0], 4).await.as_ref(),
        Ok(&session),
        "a retry gets the same session"
    );
    assert_eq!(redeem(&links[0], 5).await, denied);
    let session: ApiToken = session.parse().unwrap();
    let who = pair
        .admin()
        .who_am_i(with(&session, v1::WhoAmIRequest {}))
        .await
        .unwrap();
    assert_eq!(who.into_inner().role, "operator");

    pair.cluster.revoke(&mut pair.leader, token.id);
    assert_eq!(redeem(&links[1], 6).await, denied);
}

#[tokio::test]
async fn a_call_through_a_coordinator_that_was_removed_is_to_be_made_of_another_one() {
    let mut pair = Pair::new().await;
    let token = pair.cluster.token(&mut pair.leader, "operator", None);
    pair.catch_up();
    let mut admin = pair.admin();
    admin.who_am_i(with(&token, v1::WhoAmIRequest {})).await.unwrap();
    // The follower has not heard of it, and its connection to the leader still stands.
    pair.leader.does(Command::RemoveMember { member: MemberId(1) });
    let refused = admin.who_am_i(with(&token, v1::WhoAmIRequest {})).await.unwrap_err();
    let info = info(&refused);
    assert_eq!(
        (refused.code(), info.kind.as_str(), info.leader.as_str()),
        (Code::Unavailable, "retry", pair.leader_address.as_str())
    );
}

#[tokio::test]
async fn guesses_through_a_member_that_follows_are_counted_there() {
    let pair = Pair::new().await;
    let mut last = Code::Ok;
    let mut admin = pair.admin();
    for _ in 0..15 {
        let guess = ApiToken::random().unwrap();
        last = admin
            .who_am_i(with(&guess, v1::WhoAmIRequest {}))
            .await
            .unwrap_err()
            .code();
    }
    assert_eq!(last, Code::ResourceExhausted);
}

#[tokio::test]
async fn streams_and_calls_that_wait_pass_through() {
    let mut pair = Pair::new().await;
    let (worker, identity) = pair.cluster.worker(&mut pair.leader, "w1");
    let token = pair.cluster.token(&mut pair.leader, "read-only", None);
    pair.catch_up();
    // A worker waits for work at the member that follows.
    let mut agent = AgentClient::new(pair.cluster.node(&pair.address, identity));
    let mut asking = agent.clone();
    let wait = tokio::spawn(async move {
        let request = v1::NextLeaseRequest {
            life: LIFE.to_vec().into(),
            free: 1,
            wait_ms: 20_000,
            ..Default::default()
        };
        asking.next_lease(request).await
    });
    tresor_testkit::wait::observe(Duration::from_millis(200)).await;
    assert!(!wait.is_finished(), "there is no work yet");
    let secret = [9; 32];
    let key = pair.cluster.key.wrap_for_log(Purpose::VaultKey(MAIN), &secret).unwrap();
    let job = pair
        .leader
        .makes(Command::AddVault(tresor_coordinator_state::command::VaultSpec {
            vault: MAIN,
            name: String::from("main"),
            url: String::from("file:///srv/main"),
            region: String::new(),
            profile: String::new(),
            origin: tresor_coordinator_state::command::VaultOrigin::Make,
            key,
        }));
    let lease = wait.await.unwrap().unwrap().into_inner().lease.unwrap();
    assert_eq!(lease.id.unwrap().job, job);
    assert_eq!(lease.vault.unwrap().key.as_ref(), secret);
    // A person watches the job there.
    let mut jobs = pair
        .admin()
        .watch_job(with(&token, v1::WatchJobRequest { id: job }))
        .await
        .unwrap()
        .into_inner();
    assert_eq!(jobs.next().await.unwrap().unwrap().state, "running");
    let complete = v1::CompleteRequest {
        source: 0,
        placed: None,
        report: None,
        id: lease.id,
        session: lease.session,
        counts: None,
        outcome: Some(v1::complete_request::Outcome::Claimed(v1::Claimed {
            n: 1,
            cluster: 5,
            header: vec![3; 32].into(),
            ..v1::Claimed::default()
        })),
    };
    agent.complete(complete).await.unwrap();
    let last = loop {
        match jobs.next().await {
            Some(job) => {
                let job = job.unwrap();
                if job.state == "done" {
                    break job;
                }
            }
            None => panic!("the stream ended before the job"),
        }
    };
    assert_eq!(last.id, job);
    assert!(jobs.next().await.is_none(), "a job that has ended changes no more");
    assert_eq!(
        worker,
        WorkerId(
            pair.leader
                .read(|state| state.jobs().get(&JobId(job)).unwrap().attempts[0].worker.0)
        )
    );
}

#[tokio::test]
async fn a_certificate_that_was_renewed_is_known_whichever_coordinator_it_is_shown_to() {
    let mut pair = Pair::new().await;
    let (worker, renewed) = pair.cluster.worker(&mut pair.leader, "w1");
    let token = pair.cluster.token(&mut pair.leader, "read-only", None);
    pair.catch_up();
    let name = renewed.current().name();
    // Made 25 days ago, and good for 30.
    let old = pair
        .cluster
        .authority
        .identity(name, now_seconds() - 25 * 86_400)
        .unwrap();
    let beat = v1::BeatRequest {
        life: LIFE.to_vec().into(),
        wall_ms: jiff::Timestamp::now().as_millisecond(),
        ..v1::BeatRequest::default()
    };
    let told = async |pair: &Pair| {
        let request = with(&token, v1::GetStatusRequest::default());
        let report = pair.admin().get_status(request).await.unwrap().into_inner();
        report
            .attention
            .join("\n")
            .contains("The certificate of worker w1 ends")
    };
    let mut at_leader = AgentClient::new(pair.cluster.node(&pair.leader_address, SharedIdentity::new(old)));
    at_leader.beat(beat.clone()).await.unwrap();
    assert!(told(&pair).await, "worker {worker} has five days left");
    let mut at_follower = AgentClient::new(pair.cluster.node(&pair.address, renewed));
    at_follower.beat(beat).await.unwrap();
    assert!(!told(&pair).await, "it has thirty again");
}

#[test]
fn only_a_coordinator_says_when_the_certificate_of_another_ends() {
    let cluster = Cluster::new();
    let said = |role| {
        let peer = PeerInfo::Remote {
            address: ([127, 0, 0, 1], 1).into(),
            certificate: Some(cluster.identity(role, 7).current().certificate().clone()),
        };
        let mut headers = http::HeaderMap::new();
        headers.insert("tresor-certificate-end", http::HeaderValue::from(5_i64));
        let end = CertificateEnd::take(&mut headers, &peer);
        assert!(headers.is_empty(), "no service sees what was said");
        end
    };
    assert_eq!(said(Role::Coordinator), Some(CertificateEnd(5)));
    assert!(said(Role::Worker).unwrap().0 > now_seconds());
}

#[tokio::test]
async fn a_call_that_was_handed_on_is_not_handed_on_again() {
    let mut pair = Pair::new().await;
    let token = pair.cluster.token(&mut pair.leader, "admin", None);
    pair.catch_up();
    // Each believes that the other one leads.
    pair.leader.set_leader(MemberId(2));
    let refused = pair
        .admin()
        .who_am_i(with(&token, v1::WhoAmIRequest {}))
        .await
        .unwrap_err();
    assert_eq!(refused.code(), Code::Unavailable);
    let info = info(&refused);
    assert_eq!(
        (info.kind.as_str(), info.leader.as_str()),
        ("retry", pair.leader_address.as_str())
    );
}

#[tokio::test]
#[ignore = "long tier"]
async fn long_a_leader_that_is_gone_is_to_be_asked_again_and_one_that_comes_is_waited_for() {
    let mut pair = Pair::new().await;
    let token = pair.cluster.token(&mut pair.leader, "admin", None);
    pair.catch_up();
    let mut admin = pair.admin();
    admin.who_am_i(with(&token, v1::WhoAmIRequest {})).await.unwrap();
    drop(pair.leads.take());
    tokio::time::sleep(Duration::from_millis(300)).await;
    let refused = admin.who_am_i(with(&token, v1::WhoAmIRequest {})).await.unwrap_err();
    assert_eq!(
        (refused.code(), info(&refused).kind.as_str()),
        (Code::Unavailable, "retry")
    );
    // Nobody leads any more; the member that is left is elected while the call waits.
    pair.follower.forget_leader();
    let elected = pair.follower.clone();
    tokio::spawn(async move {
        tokio::time::sleep(Duration::from_millis(500)).await;
        elected.set_leader(MemberId(1));
    });
    let begun = std::time::Instant::now();
    let answer = admin
        .who_am_i(with(&token, v1::WhoAmIRequest {}))
        .await
        .unwrap()
        .into_inner();
    assert_eq!(answer.role, "admin");
    assert!(
        begun.elapsed() >= Duration::from_millis(400),
        "it waited for the election"
    );
}
