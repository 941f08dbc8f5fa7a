//! Reports and failed backups become the faults of a worker.

use tresor_vocabulary::values::WorkerFaultKind;

use super::*;

impl Story {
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
        let mut story = Story::with_vault().await;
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
        let has_suspicion = |state: &State| {
            state
                .condition(MAIN, 0)
                .is_some_and(|known| !known.suspicions.is_empty())
        };
        assert_eq!(story.node.read(has_suspicion), is_suspect);
    }
}
