//! Workers that were off for longer than a certificate lasts: through the real listeners of a leader and of a member that follows it.

use tonic::{Code, Status};
use tresor_coordinator_state::command::Command;
use tresor_coordinator_state::testing::{Acts as _, LIFE};
use tresor_proto::tls::{Identity, PrivateKey, Role, SharedIdentity};
use tresor_proto::token::JoinToken;
use tresor_proto::v1;
use tresor_proto::v1::agent_client::AgentClient;
use tresor_proto::v1::join_client::JoinClient;

use super::super::testing::Cluster;
use super::forwarding::{Pair, info};

async fn register(cluster: &Cluster, address: &str, identity: &SharedIdentity) -> Result<(), Status> {
    let request = v1::RegisterRequest {
        life: LIFE.to_vec().into(),
        host: String::from("host-1"),
        permits: 2,
        ..v1::RegisterRequest::default()
    };
    let mut agent = AgentClient::new(cluster.node(address, identity.clone()));
    agent.register(request).await.map(drop)
}

async fn renew(cluster: &Cluster, address: &str, identity: &SharedIdentity) -> Result<Identity, Status> {
    let key = PrivateKey::generate().unwrap();
    let request = v1::RenewRequest {
        csr: key.request().unwrap().into(),
    };
    let mut join = JoinClient::new(cluster.node(address, identity.clone()));
    let answer = join.renew(request).await?.into_inner();
    let ca = cluster.authority.certificate().clone();
    Ok(Identity::new(&key, &answer.certificate, ca).unwrap())
}

#[tokio::test]
async fn a_worker_that_was_off_for_months_renews_its_certificate_at_any_coordinator_and_works_again() {
    let mut pair = Pair::new().await;
    let (worker, _) = pair.cluster.worker(&mut pair.leader, "w1");
    pair.catch_up();
    for address in [pair.leader_address.clone(), pair.address.clone()] {
        let identity = pair.cluster.ended(Role::Worker, worker.0, 90);
        let refused = register(&pair.cluster, &address, &identity).await.unwrap_err();
        // It is asked again, as after no answer: what it has to report must not be given up.
        assert_eq!(
            (refused.code(), info(&refused).kind.as_str()),
            (Code::Unavailable, "retry")
        );
        assert!(refused.message().contains("has expired"), "{refused:?}");
        let renewed = renew(&pair.cluster, &address, &identity).await.unwrap();
        assert_eq!(renewed.name(), identity.current().name());
        identity.replace(renewed).unwrap();
        register(&pair.cluster, &address, &identity).await.unwrap();
        pair.catch_up();
    }
}

#[tokio::test]
async fn an_old_copy_of_a_workers_disk_renews_nothing_once_the_worker_has_used_a_newer_certificate() {
    let mut pair = Pair::new().await;
    let (worker, _) = pair.cluster.worker(&mut pair.leader, "w1");
    pair.catch_up();
    let copied = pair.cluster.ended(Role::Worker, worker.0, 20);
    let newest = pair.cluster.ended(Role::Worker, worker.0, 10);
    let addresses = [pair.leader_address.clone(), pair.address.clone()];
    // What was issued and never used replaced nothing: its answer may have been lost.
    for address in &addresses {
        renew(&pair.cluster, address, &copied).await.unwrap();
    }
    // The member that follows has yet to hear of it; the leader decides.
    pair.leader.does(Command::NoteCertificates {
        used: vec![(worker, newest.current().validity().not_after)],
    });
    for address in &addresses {
        let refused = renew(&pair.cluster, address, &copied).await.unwrap_err();
        assert_eq!(
            (refused.code(), info(&refused).kind.as_str()),
            (Code::PermissionDenied, "denied")
        );
        assert!(refused.message().contains("has used a newer one"), "{refused:?}");
        renew(&pair.cluster, address, &newest).await.unwrap();
    }
    // A removed worker gets nothing, whichever certificate it shows.
    pair.leader.does(Command::RemoveWorker { worker });
    for address in &addresses {
        renew(&pair.cluster, address, &newest).await.unwrap_err();
    }
    pair.catch_up();
    renew(&pair.cluster, &pair.address, &newest).await.unwrap_err();
}

#[tokio::test]
async fn a_certificate_of_next_year_opens_its_own_renewal_and_nothing_else() {
    let mut pair = Pair::new().await;
    let (worker, _) = pair.cluster.worker(&mut pair.leader, "w1");
    pair.catch_up();
    // A coordinator issued it whose clock was ahead.
    let ahead = pair.cluster.ended(Role::Worker, worker.0, -395);
    let addresses = [pair.leader_address.clone(), pair.address.clone()];
    for address in &addresses {
        let refused = register(&pair.cluster, address, &ahead).await.unwrap_err();
        assert_eq!(
            (refused.code(), info(&refused).kind.as_str()),
            (Code::Unavailable, "retry")
        );
        renew(&pair.cluster, address, &ahead).await.unwrap();
    }
    // The worker goes on with what it got; an old copy of its disk does not.
    let next = pair.cluster.ended(Role::Worker, worker.0, -30);
    pair.leader.does(Command::NoteCertificates {
        used: vec![(worker, next.current().validity().not_after)],
    });
    for address in &addresses {
        register(&pair.cluster, address, &next).await.unwrap();
        let refused = renew(&pair.cluster, address, &ahead).await.unwrap_err();
        assert_eq!(refused.code(), Code::PermissionDenied);
    }
}

#[tokio::test]
async fn who_shows_an_ended_certificate_may_try_no_more_tokens_than_who_shows_none() {
    let mut pair = Pair::new().await;
    let (worker, _) = pair.cluster.worker(&mut pair.leader, "w1");
    let identity = pair.cluster.ended(Role::Worker, worker.0, 1);
    let mut join = JoinClient::new(pair.cluster.node(&pair.leader_address, identity));
    let mut last = Code::Ok;
    for _ in 0..15 {
        let guess = JoinToken::random(pair.cluster.authority.fingerprint()).unwrap();
        let request = v1::JoinRequest {
            token: guess.reveal().to_string(),
            name: String::from("w2"),
            ..v1::JoinRequest::default()
        };
        last = join.join(request).await.unwrap_err().code();
    }
    assert_eq!(last, Code::ResourceExhausted);
}
