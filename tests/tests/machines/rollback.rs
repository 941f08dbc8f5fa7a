//! A restore in place over a stopped VM.

use tresor_proto::v1;

use super::{SIZE, Story};
use crate::in_process::key;

fn request(point: &str) -> v1::StartRestoreRequest {
    v1::StartRestoreRequest {
        idempotency_key: key(),
        point: point.into(),
        in_place: true,
        ..Default::default()
    }
}

async fn preview(story: &Story, point: &str) -> v1::RestorePlan {
    let plan = story
        .cluster
        .admin
        .clone()
        .plan_restore(story.cluster.ask(request(point)))
        .await;
    plan.unwrap().into_inner()
}

async fn roll_back(story: &Story, point: &str) -> v1::Job {
    let job = story
        .cluster
        .admin
        .clone()
        .start_restore(story.cluster.ask(request(point)))
        .await;
    story.cluster.done(job.unwrap().into_inner()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rollback_writes_into_the_present_disks_and_its_safety_point_undoes_it() {
    let story = Story::new(&[("web", &[SIZE; 2])]).await;
    story.host.write("web", 0, 0, vec![1; 1 << 20]).await;
    let good = story.back_up("web").await;
    let mut then = story.host.now("web").await;
    story.host.write("web", 0, 4096, vec![2; 4096]).await;
    assert!(
        preview(&story, "web")
            .await
            .refused
            .contains("VM web, and it is not shut off")
    );
    story.host.power_off("web").await;
    story.host.add_disk("web", SIZE).await;
    let wrong = story.host.now("web").await;
    then.push(wrong[2].clone());

    let plan = preview(&story, "web").await;
    assert!(plan.rolls_back && plan.refused.is_empty(), "{plan:?}");
    assert!(plan.devices.iter().all(|device| device.fate == "same") && plan.devices.len() >= 3);
    assert_eq!(plan.warnings, ["disk vdc is not in the point, and stays as it is"]);
    let job = roll_back(&story, "web").await;
    let report = job.report.unwrap();
    assert!(report.rolled_back && report.disks[1].bytes_written == 0, "{report:?}");
    assert!(story.host.made().await.0.is_empty(), "the VM keeps its definition");
    assert_eq!(story.item("web").await.newest_point, good.point);
    assert_eq!(story.points("web").await.len(), 1);
    story
        .assert_has(&story.back_up("web").await, &then, "rolled back")
        .await;

    assert!(roll_back(&story, &job.safety_point).await.report.unwrap().rolled_back);
    story.assert_has(&story.back_up("web").await, &wrong, "undone").await;
    story.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_is_missing_or_does_not_fit_means_new_images() {
    let story = Story::new(&[("web", &[SIZE; 2])]).await;
    story.back_up("web").await;
    story.host.power_off("web").await;
    story.host.resize("web", 1, 2 * SIZE).await;
    let plan = preview(&story, "web").await;
    assert!(
        !plan.rolls_back && plan.warnings[0].starts_with("the VM gets new images"),
        "{plan:?}"
    );
    story.host.remove_disk("web", 1).await;
    let plan = preview(&story, "web").await;
    assert!(plan.warnings[0].ends_with("the VM no longer has disk vdb"), "{plan:?}");
    story.end().await;
}
