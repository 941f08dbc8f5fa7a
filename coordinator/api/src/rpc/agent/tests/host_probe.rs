//! Workers look at disks before an item is protected.

use super::*;
use crate::rpc::refused::Refused;

fn protect(number: u8, name: &str, format: &str) -> v1::ProtectItemRequest {
    let disk = v1::AdminDisk {
        name: String::from("vda"),
        path: String::from("/vm/web.snap1"),
        format: format.to_owned(),
    };
    v1::ProtectItemRequest {
        idempotency_key: vec![number; 16].into(),
        spec: Some(v1::ItemSpec {
            name: name.to_owned(),
            vault: String::from("main"),
            host: String::from("w1"),
            disks: vec![disk],
            ..Default::default()
        }),
        ..Default::default()
    }
}

/// What a worker is told that has no room for a job, and can look.
async fn told(story: &Story, worker: WorkerId, wait_ms: u32) -> v1::NextLeaseResponse {
    let request = v1::NextLeaseRequest {
        life: LIFE.to_vec().into(),
        free: 0,
        wait_ms,
        looks: true,
        ..Default::default()
    };
    let answer = Agent::next_lease(&story.service, story.by(worker, request)).await;
    answer.unwrap().into_inner()
}

async fn report(story: &Story, worker: WorkerId, id: u64, message: &str) {
    let request = v1::ReportLookRequest {
        diff: None,
        log: Default::default(),
        kind: String::new(),
        life: LIFE.to_vec().into(),
        id,
        message: message.to_owned(),
        hint: String::from("pass --source-format qcow2"),
        plan: None,
    };
    Agent::report_look(&story.service, story.by(worker, request))
        .await
        .unwrap();
}

#[tokio::test]
async fn a_worker_looks_at_the_disks_of_a_new_item_and_what_it_asks_is_asked() {
    let story = Story::with_vault().await;
    let services = story.service.services.clone();
    let caller = Caller {
        actor: Actor::Local { uid: 1000 },
        name: String::from("alice"),
        role: String::from("admin"),
        visit: None,
        scope: Default::default(),
    };
    // No worker has said that it looks: the first backup asks.
    services.protect_item(&caller, protect(1, "old", "")).await.unwrap();

    for worker in [story.w1, story.w2] {
        assert_eq!(told(&story, worker, 0).await, v1::NextLeaseResponse::default());
    }
    let worker = async {
        let look = told(&story, story.w1, 20_000).await.look.unwrap();
        assert_eq!(look.disks[0].path, "/vm/web.snap1");
        report(&story, story.w2, look.id, "of a host that was not asked").await;
        report(&story, story.w1, look.id, "it begins like a qcow2 image").await;
    };
    let (refused, ()) = tokio::join!(services.protect_item(&caller, protect(2, "web", "")), worker);
    let Err(Refused::Disks { why, hint }) = refused else {
        panic!("{refused:?}")
    };
    assert_eq!(
        (why.as_str(), hint.as_str()),
        ("it begins like a qcow2 image", "pass --source-format qcow2")
    );

    // Who says how it is read is not asked, and nobody looks.
    services
        .protect_item(&caller, protect(3, "web", "qcow2"))
        .await
        .unwrap();
    let worker = async {
        let look = told(&story, story.w1, 20_000).await.look.unwrap();
        report(&story, story.w1, look.id, "").await;
    };
    let (made, ()) = tokio::join!(services.protect_item(&caller, protect(4, "mail", "")), worker);
    assert!(made.unwrap().protected);
}
