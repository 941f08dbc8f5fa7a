//! Restores on a host whose VMs a platform such as Nova manages.

use tresor_proto::v1;
use tresor_worker::live::xml::Element;

use super::{SIZE, Story};
use crate::in_process::key;

const NOVA: &str =
    "<n:instance xmlns:n='http://openstack.org/xmlns/libvirt/nova/1.1'><n:name>shop</n:name></n:instance>";
const OVIRT: &str = "<o:vm xmlns:o='http://ovirt.org/vm/1.0'/>";

async fn managed(metadata: &str) -> Story {
    let story = Story::new(&[("web", &[SIZE])]).await;
    let metadata = Element::new("metadata").holding(Element::parse(metadata).unwrap());
    story.host.set_metadata("web", metadata).await;
    story.back_up("web").await;
    story.host.power_off("web").await;
    story
}

async fn restore(story: &Story, machine: v1::MachineTarget) -> v1::Job {
    let request = story.cluster.ask(v1::StartRestoreRequest {
        idempotency_key: key(),
        point: "web".into(),
        host: "w1".into(),
        path: story.cluster.path("restored").display().to_string(),
        overwrite: machine.same_identity,
        machine: Some(machine),
        ..Default::default()
    });
    let started = story.cluster.admin.clone().start_restore(request).await;
    started.unwrap().into_inner()
}

fn target(name: &str) -> v1::MachineTarget {
    v1::MachineTarget {
        name: name.into(),
        same_identity: name == "web",
        ..Default::default()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn novas_host_gets_neither_a_redefined_nor_a_new_vm() {
    let story = managed(NOVA).await;
    for (name, why) in [("web", "Nova manages VM web"), ("copy", "Nova manages this host")] {
        let job = restore(&story, target(name)).await;
        let failed = story.cluster.failing(job.id).await;
        assert!(failed.attempts[0].failure.contains(why), "{failed:?}");
    }
    assert!(story.host.made().await.0.is_empty() && !story.cluster.path("restored").exists());
    story.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_managers_vm_is_not_redefined_and_a_copy_beside_it_gets_a_warning() {
    let story = managed(OVIRT).await;
    let job = restore(&story, target("web")).await;
    let failed = story.cluster.failing(job.id).await;
    assert!(
        failed.attempts[0].failure.contains("oVirt manages VM web"),
        "{failed:?}"
    );

    let job = restore(&story, target("copy")).await;
    let warnings = story.cluster.done(job).await.report.unwrap().warnings;
    assert!(warnings.concat().contains("oVirt manages this host"), "{warnings:?}");
    let made = story.host.made().await.0;
    assert!(made[0].to_string().contains("urn:tresor:unmanaged"), "{made:?}");
    story.end().await;
}
