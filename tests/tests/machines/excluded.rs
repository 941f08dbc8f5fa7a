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

fn excluding(patterns: &[&str]) -> v1::MachineSpec {
    v1::MachineSpec {
        exclude_disks: patterns.iter().map(|pattern| (*pattern).to_owned()).collect(),
        ..Default::default()
    }
}

fn disks(job: &v1::Job) -> Vec<&str> {
    let report = job.report.as_ref().unwrap();
    report.disks.iter().map(|disk| disk.name.as_str()).collect()
}

/// The patterns of the command at the end of a warning or a cure.
fn patterns_in(text: &str) -> Vec<&str> {
    let options = text.split(" --exclude-disk ").skip(1);
    options.map(|pattern| pattern.trim_matches('\'')).collect()
}

async fn source(story: &Story) -> v1::Condition {
    let mut conditions = story.item("web").await.conditions.into_iter();
    conditions.find(|condition| condition.kind == "source").unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_data_disk_that_gets_the_target_of_an_excluded_one_stays_in_the_points() {
    let story = Story::unprotected(Bitmaps::Memory, &[("web", &[SIZE; 3])]).await;
    story.protect_as("web", excluding(&["vdb"])).await;
    assert_eq!(disks(&story.back_up("web").await), ["vda", "vdc"]);
    story.host.power_off("web").await;
    story.host.remove_disk("web", 1).await;

    // A script that repeats the old command confirms nothing.
    for _ in 0..2 {
        assert_eq!(disks(&story.back_up("web").await), ["vda", "vdb"]);
        story.protect_as("web", excluding(&["vdb"])).await;
    }
    let warnings = story.item("web").await.warnings;
    assert!(warnings[0].contains("vdc.qcow2) is still backed up"), "{warnings:?}");
    assert_eq!(source(&story).await.state, "true");

    story.protect_as("web", excluding(&patterns_in(&warnings[0]))).await;
    assert_eq!(disks(&story.back_up("web").await), ["vda"]);
    assert_eq!(story.item("web").await.warnings, [""; 0]);
    story.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shared_disk_needs_consent_and_a_point_names_a_disk_that_has_gone() {
    let story = Story::new(&[("web", &[SIZE; 3])]).await;
    story.back_up("web").await;
    story.host.power_off("web").await;
    story.host.share_disk("web", 1).await;
    story.host.remove_disk("web", 2).await;
    let notes = story.point(&story.back_up("web").await).await.notes;
    assert!(notes.concat().contains("no longer has disk vdc"), "{notes:?}");

    let lacking = source(&story).await;
    assert_eq!((&*lacking.state, &*lacking.reason), ("false", "source incomplete"));
    story.protect_as("web", excluding(&patterns_in(&lacking.cure))).await;
    assert_eq!(source(&story).await.state, "true");
    story.back_up("web").await;
    assert_eq!(source(&story).await.state, "true");
    story.protect_as("web", excluding(&[])).await;
    assert_eq!(source(&story).await.state, "false");
    story.end().await;
}
