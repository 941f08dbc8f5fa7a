//! What a backup or a restore must never do to a guest.

use tresor_proto::v1;
use tresor_tests::machine::Trouble;
use tresor_worker::live::hypervisor::Hypervisor as _;

use super::{SIZE, Story};
use crate::in_process::key;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_backup_crashes_an_old_qemu_or_thaws_the_freeze_of_another_program() {
    let story = Story::new(&[("web", &[SIZE])]).await;
    let host = &story.host;
    host.trouble("web", Trouble::IoThread { qemu: 7 }).await;
    let job = story.begin("web").await;
    let failed = story.cluster.failing(job.id).await;
    assert!(
        failed.attempts[0].failure.contains("can crash QEMU 7.2.0"),
        "{failed:?}"
    );
    assert!(host.calls().is_empty() && host.bitmaps("web").await.is_empty());

    host.trouble("web", Trouble::IoThread { qemu: 10 }).await;
    host.freeze(host.id("web"), &[], std::time::Duration::MAX)
        .await
        .unwrap();
    let made = story.back_up("web").await;
    let point = story.point(&made).await;
    assert!(
        point.consistency == "crash" && point.reason.contains("another program"),
        "{point:?}"
    );
    assert_eq!(host.calls(), ["freeze", "begin"]);
    story.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_restore_changes_the_disks_or_the_definition_of_a_saved_machine() {
    let story = Story::new(&[("web", &[SIZE])]).await;
    let host = &story.host;
    let point = story.back_up("web").await.point;
    host.write("web", 0, 0, vec![1; 512]).await;
    host.save("web").await;
    let before = host.copy("web", 0).await;
    let own = host.config().folders.with_file_name("web");
    let machine = v1::MachineTarget {
        name: String::from("web"),
        same_identity: true,
        ..Default::default()
    };
    for (path, in_place, machine) in [
        (own.join("vda.qcow2"), true, None),
        (own.join("vda.qcow2"), false, None),
        (own.clone(), false, Some(machine.clone())),
        (story.cluster.path("elsewhere"), false, Some(machine)),
    ] {
        let request = story.cluster.ask(v1::StartRestoreRequest {
            idempotency_key: key(),
            point: point.clone(),
            host: String::from("w1"),
            path: path.display().to_string(),
            in_place,
            overwrite: !in_place,
            machine,
            ..Default::default()
        });
        let job = story.cluster.admin.clone().start_restore(request).await;
        let failed = story.cluster.failing(job.unwrap().into_inner().id).await;
        assert!(
            failed.attempts[0].failure.contains("has saved memory"),
            "{path:?}: {failed:?}"
        );
    }
    assert!(host.copy("web", 0).await == before && host.made().await.0.is_empty());
    story.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_between_the_new_bitmap_and_the_job_makes_no_point() {
    let story = Story::new(&[("web", &[SIZE])]).await;
    story.host.trouble("web", Trouble::LateSnapshot).await;
    let job = story.begin("web").await;
    let failed = story.cluster.failing(job.id).await;
    assert!(failed.attempts[0].failure.contains("got another image"), "{failed:?}");
    story.cancel(job.id).await;
    super::until_free(&story.host, "web").await;
    story.end().await;
}
