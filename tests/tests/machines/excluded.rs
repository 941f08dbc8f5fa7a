//! Disks that a user excludes from the backups of a VM.

use tresor_proto::v1;
use tresor_worker::live::Bitmaps;
use tresor_worker::live::domain::Domain;

use super::{SIZE, Story};
use crate::in_process::key;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_excluded_disk_is_not_read_and_a_restored_vm_gets_an_empty_one() {
    let story = Story::unprotected(Bitmaps::Memory, &[("web", &[SIZE; 3])]).await;
    let machine = v1::MachineSpec {
        exclude_disks: vec!["path:*/vdb.qcow2".into(), "vdz".into()],
        ..Default::default()
    };
    story.protect_as("web", machine).await;
    let item = story.item("web").await;
    assert_eq!(item.excluded_disks, ["vdb"]);
    assert_eq!(item.warnings, ["the pattern vdz excludes no disk of the VM"]);

    // Only the excluded disk has data.
    story.host.write("web", 1, 0, vec![7; 1 << 20]).await;
    let running = story.back_up("web").await;
    story.host.power_off("web").await;
    for job in [running, story.back_up("web").await] {
        assert_eq!(job.counts.as_ref().unwrap().bytes_read, 0);
        assert!(story.point(&job).await.notes.concat().contains("vdb"));
        assert_eq!(
            Vec::from_iter(job.report.unwrap().disks.into_iter().map(|disk| disk.name)),
            ["vda", "vdc"]
        );
    }

    let request = story.cluster.ask(v1::StartRestoreRequest {
        idempotency_key: key(),
        point: "web".into(),
        host: "w1".into(),
        path: story.cluster.path("web-2").display().to_string(),
        machine: Some(v1::MachineTarget {
            name: "web-2".into(),
            ..Default::default()
        }),
        ..Default::default()
    });
    let restore = story.cluster.admin.clone().start_restore(request).await;
    story.cluster.done(restore.unwrap().into_inner()).await;
    let restored = Domain::of(&story.host.made().await.0[0]).unwrap();
    assert_eq!(
        Vec::from_iter(restored.disks.iter().map(|disk| &disk.target)),
        ["vda", "vdb", "vdc"]
    );
    let empty = story.cluster.path("web-2/empty-1.qcow2");
    assert!(empty.exists() && restored.disks[1].image.as_deref() == empty.to_str());
    story.end().await;
}
