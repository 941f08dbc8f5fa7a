//! What the log keeps of workers' reports, for the next leader.

use tresor_coordinator_leader::pass::expired_in;
use tresor_coordinator_leader::plans::Plans;
use tresor_coordinator_state::UNDO_MS;
use tresor_coordinator_state::access::Scope;
use tresor_coordinator_state::machines::{MachineSpec, VmLocator};
use tresor_coordinator_state::observations::Observation;
use tresor_vocabulary::provider::machine_id;

use super::*;

#[tokio::test]
async fn a_clone_is_refused_and_the_first_process_keeps_its_registration() {
    let story = Story::begin();
    let register = |life: [u8; 16], host: &str| {
        let request = v1::RegisterRequest {
            life: life.to_vec().into(),
            host: host.to_owned(),
            host_ids: Some(v1::HostIds {
                machine: format!("machine-{host}"),
                boot: format!("boot-{host}"),
            }),
            ..Default::default()
        };
        Agent::register(&story.service, story.by(story.w1, request))
    };
    register(LIFE, "w1").await.unwrap();
    let refusal = register([9; 16], "clone").await.unwrap_err();
    assert!(refusal.message().contains("belongs to host w1"), "{refusal}");
    story.beat(story.w1, &[]).await.unwrap();
    assert_eq!(story.node.read(|state| state.worker_clones(story.w1).len()), 1);
}

#[tokio::test]
async fn no_leader_gives_up_a_point_that_a_detached_process_reads() {
    let mut story = Story::with_vault().await;
    let point = story.point("web", 1).await;
    story.node.does(Command::HidePoints {
        points: vec![point],
        by_retention: false,
    });
    let process = v1::Apart {
        job: 999_999,
        point: point.0.to_vec().into(),
    };
    for (apart, is_kept) in [(vec![process], true), (Vec::new(), false)] {
        let request = v1::BeatRequest {
            life: LIFE.to_vec().into(),
            apart,
            ..Default::default()
        };
        Agent::beat(&story.service, story.by(story.w1, request)).await.unwrap();
        let due = story
            .node
            .read(|state| expired_in(state, &Plans::default(), MAIN, state.now().plus(UNDO_MS)));
        assert_eq!(due.is_empty(), is_kept);
    }
}

#[tokio::test]
async fn an_older_worker_counts_as_old_before_its_first_heartbeat() {
    let story = Story::begin();
    story.next(story.w1).await.unwrap();
    assert!(story.service.services.presence().without_checks.contains(&story.w1));
}

#[tokio::test]
async fn the_log_knows_the_source_of_each_image_that_a_provider_has_restored() {
    let mut story = Story::with_vault().await;
    let point = story.point("web", 1).await;
    let target = RestoreTarget {
        disk: String::new(),
        path: String::from("provider:ceph:vms/copy"),
        format: String::new(),
        overwrite: false,
        in_place: false,
    };
    story.enqueue(Work::Restore(RestoreJob {
        point,
        host: String::from("w1"),
        target,
    }));
    let lease = story.next(story.w1).await.unwrap().unwrap();
    let report = v1::Report {
        created_machine: String::from("vms/copy-a,vms/copy-b"),
        ..Default::default()
    };
    let request = v1::CompleteRequest {
        outcome: Some(Outcome::Nothing(v1::Nothing {})),
        report: Some(report),
        ..made(&lease, 0)
    };
    story.complete(story.w1, request).await.unwrap();
    let source = story
        .node
        .read(|state| state.restored_from(machine_id("ceph:vms/copy-b")));
    assert_eq!(source, Some(tresor_coordinator_state::testing::item_id("web", MAIN)));
}

#[tokio::test]
async fn a_tenants_restore_onto_a_foreign_id_fails_that_items_backups_until_the_machine_is_gone() {
    let mut story = Story::with_vault().await;
    let (source, lost) = (story.node.protects("hr-web", MAIN, None), ItemId([9; 16]));
    story.node.does(Command::ProtectMachine {
        item: lost,
        spec: tresor_coordinator_state::testing::item_spec("shop-db", MAIN, None),
        machine: MachineSpec::new(VmLocator::Provider(String::from("ceph:vms/a,vms/b"))),
        also: false,
    });
    let hr = Scope {
        labels: [(String::from("team"), String::from("hr"))].into(),
        ..Scope::default()
    };
    let restored = machine_id("ceph:vms/b");
    story.node.acts(
        Actor::Cluster,
        Command::Observe(Observation::Restored(source, vec![restored], hr)),
    );
    let lists = async |story: &Story, ids: &[&str], error: &str| {
        let machines = ids.iter().map(|id| v1::ProvidedMachine {
            id: (*id).to_owned(),
            seen: Some(v1::SeenMachine {
                name: String::from("copy"),
                ..Default::default()
            }),
            ..Default::default()
        });
        let request = v1::ReportProvidersRequest {
            life: LIFE.to_vec().into(),
            providers: [(String::from("ceph"), String::new())].into(),
            listing: Some(v1::ProviderListing {
                provider: String::from("ceph"),
                machines: machines.collect(),
                error: error.to_owned(),
            }),
        };
        AgentService::report_providers(&story.service, story.w1, request)
            .await
            .unwrap();
        story
            .node
            .read(|state| (state.restored_from(restored), state.is_displaced(lost)))
    };
    assert_eq!(
        lists(&story, &[], "").await,
        (Some(source), true),
        "a listing from before the restore"
    );
    assert_eq!(lists(&story, &["vms/b"], "").await, (Some(source), true));

    let job = story.enqueue(Work::Backup(BackupJob {
        item: lost,
        keep_until: None,
    }));
    assert!(story.next(story.w1).await.unwrap().is_none());
    let failure = story
        .node
        .read(|state| state.jobs().get(&job).unwrap().attempts[0].failure.clone());
    assert!(failure.unwrap().message.contains("another tenant's restored machine"));

    assert_eq!(lists(&story, &[], "timeout").await, (Some(source), true));
    assert_eq!(lists(&story, &[], "").await, (None, false));
}
