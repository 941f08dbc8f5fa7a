//! Reports and failed backups become the faults of a worker.

use tresor_vocabulary::values::{ClaimState, WorkerFaultKind};

use super::*;

impl Story {
    /// A backup of the first worker has missed an object, and these whole stores.
    async fn with_failed_backup(missed_stores: Vec<u32>) -> Self {
        let mut story = Self::with_vault().await;
        story.beat(story.w2, &[]).await.unwrap();
        story.service.services.known().without_checks.clear();
        let request = v1::FailRequest {
            id: story.backup("web").await.id,
            kind: String::from("missing"),
            message: String::from("it is not there"),
            report: Some(v1::Report {
                missed_stores,
                ..Default::default()
            }),
            ..Default::default()
        };
        Agent::fail(&story.service, story.by(story.w1, request)).await.unwrap();
        story
    }

    async fn report_claim(&self, worker: WorkerId, claim: ClaimState) {
        let request = v1::ReportStoreRequest {
            vault: MAIN.0.to_vec().into(),
            url: self.node.read(|state| state.store_url(MAIN, 0).unwrap().to_owned()),
            finding: Some(v1::report_store_request::Finding::Access(v1::StoreAccess {
                state: claim.word().to_owned(),
                ..Default::default()
            })),
        };
        let reported = Agent::report_store(&self.service, self.by(worker, request));
        reported.await.unwrap();
    }

    fn suspects_store(&self) -> bool {
        self.node
            .read(|state| state.condition(MAIN, 0).is_some_and(|known| known.suspects(None)))
    }

    fn faults(&self, worker: WorkerId) -> Vec<WorkerFaultKind> {
        let services = &self.service.services;
        let now_ms = services.clock.monotonic_ms();
        self.node.read(|state| {
            let faults = services.known().health.faults(state, worker, now_ms);
            faults.into_iter().map(|fault| fault.kind).collect()
        })
    }
}

#[tokio::test(start_paused = true)]
async fn a_worker_that_reports_a_fault_leaves_a_job_to_a_healthy_one() {
    let mut story = Story::with_vault().await;
    story.beat(story.w2, &[]).await.unwrap();
    let fault = |kind: &str| v1::WorkerFault {
        kind: kind.to_owned(),
        why: String::from("it is broken"),
    };
    let report = v1::ReportHealthRequest {
        life: LIFE.to_vec().into(),
        faults: vec![fault("disk"), fault("a kind of a later version")],
        ..Default::default()
    };
    let reported = Agent::report_health(&story.service, story.by(story.w1, report));
    reported.await.unwrap();
    assert_eq!(story.faults(story.w1), [WorkerFaultKind::Disk]);

    let item = story.node.protects("web", MAIN, None);
    story.enqueue(Work::Backup(BackupJob { item, keep_until: None }));
    assert!(story.next(story.w1).await.unwrap().is_none());
    assert!(story.next(story.w2).await.unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn failed_backups_are_a_fault_once_another_worker_has_succeeded_meanwhile() {
    let mut story = Story::with_vault().await;
    let item = story.node.protects("web", MAIN, None);
    story.enqueue(Work::Backup(BackupJob { item, keep_until: None }));
    let healthy = story.next(story.w2).await.unwrap().unwrap();
    for name in ["a", "b", "c"] {
        let lease = story.backup(name).await;
        story.fail(story.w1, &lease, "denied").await.unwrap();
    }
    assert_eq!(story.faults(story.w1), []);

    story.complete(story.w2, made(&healthy, 1)).await.unwrap();
    assert_eq!(story.faults(story.w1), [WorkerFaultKind::Store]);
    assert_eq!(story.faults(story.w2), []);
}

#[tokio::test(start_paused = true)]
async fn a_worker_without_its_mount_makes_no_store_suspect_but_a_missing_object_does() {
    for (missed_stores, is_suspect) in [(vec![0], false), (vec![], true)] {
        let story = Story::with_failed_backup(missed_stores).await;
        assert_eq!(story.suspects_store(), is_suspect);
    }
}

#[tokio::test(start_paused = true)]
async fn a_store_that_returns_before_a_second_worker_has_judged_it_is_verified() {
    let story = Story::with_failed_backup(vec![0]).await;
    story.report_claim(story.w2, ClaimState::Ours).await;
    story.report_claim(story.w1, ClaimState::Ours).await;
    assert!(story.suspects_store());
}

#[tokio::test(start_paused = true)]
async fn a_mount_that_returns_to_the_only_worker_without_it_causes_no_verify() {
    let story = Story::with_failed_backup(vec![0]).await;
    story.report_claim(story.w2, ClaimState::Ours).await;
    story.report_claim(story.w1, ClaimState::Lost).await;
    story.report_claim(story.w1, ClaimState::Ours).await;
    assert!(!story.suspects_store());
}

#[tokio::test(start_paused = true)]
async fn a_worker_learns_its_stores_and_its_faults_for_the_doctor() {
    let story = Story::with_vault().await;
    let faults = vec![v1::WorkerFault {
        kind: WorkerFaultKind::Disk.into(),
        why: String::from("it is broken"),
    }];
    let report = v1::ReportHealthRequest {
        life: LIFE.to_vec().into(),
        faults: faults.clone(),
        ..Default::default()
    };
    Agent::report_health(&story.service, story.by(story.w1, report))
        .await
        .unwrap();
    for (worker, faults) in [(story.w1, faults), (story.w2, Vec::new())] {
        let asked = Agent::check_targets(&story.service, story.by(worker, v1::CheckTargetsRequest {}));
        let targets = asked.await.unwrap().into_inner();
        assert_eq!((targets.stores.len(), targets.faults), (1, faults));
    }
}
