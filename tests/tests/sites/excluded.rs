//! A VM with an excluded disk moves to the other site and back.

use std::path::PathBuf;

use tresor_proto::v1;
use tresor_worker::live::domain::Domain;
use tresor_worker::live::hypervisor::Hypervisor as _;

use super::site::{PLAN, Site, VM};
use super::world::{A, B, World, now, read_image};
use crate::in_process::key;

const SIZE: usize = 1 << 20;

async fn scratch_image(site: &Site) -> PathBuf {
    let definition = site.host.definition(site.host.id(VM)).await.unwrap();
    Domain::of(&definition)
        .unwrap()
        .disk("vdb")
        .unwrap()
        .image
        .clone()
        .unwrap()
        .into()
}

async fn spec(site: &Site) -> v1::ItemSpec {
    call!(site, get_item, GetItemRequest { name: VM.into() })
        .unwrap()
        .spec
        .unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plan_must_accept_an_excluded_disk_and_a_failback_finds_it_unchanged() {
    let mut world = World::paired(false).await;
    let a = &world.sites[A];
    a.host.power_off(VM).await;
    a.host.add_disk(VM, SIZE).await;
    a.host.start(VM).await;
    a.host.write(VM, 1, 0, vec![7; SIZE]).await;
    let original = scratch_image(a).await;
    let mut excluding = spec(a).await;
    excluding.machine.as_mut().unwrap().exclude_disks.push("vdb".into());
    call!(
        a,
        update_item,
        UpdateItemRequest {
            idempotency_key: key(),
            name: VM.into(),
            spec: Some(excluding)
        }
    )
    .unwrap();

    let (plan, setting) = (a.plan().await, r#"excluded_disks."db" = ["vdb"]"#);
    assert!(
        plan.state == "not ready" && plan.problems.concat().contains(setting),
        "{plan:?}"
    );
    world.replicate(A).await;
    let (a, b) = (&world.sites[A], &world.sites[B]);
    let is_previewed = async |_: &_| {
        let failover = Some(v1::StartFailoverRequest {
            name: PLAN.into(),
            ..now()
        });
        let preview = call!(b, preview_failover, PreviewFailoverRequest { failover });
        preview.unwrap().problems.concat().contains(setting)
    };
    b.until("its preview names the exclusion", is_previewed).await;
    let toml = format!("{setting}\n{}", plan.files[&plan.version]);
    call!(
        a,
        apply_recovery_plan,
        ApplyRecoveryPlanRequest {
            idempotency_key: key(),
            toml
        }
    )
    .unwrap();
    world.replicate(A).await;

    world.move_to(B).await.unwrap();
    assert!(read_image(&scratch_image(&world.sites[B]).await) == vec![0; SIZE]);
    assert_eq!(spec(&world.sites[B]).await.machine.unwrap().exclude_disks, ["vdb"]);
    world.replicate(B).await;
    world.move_to(A).await.unwrap();
    assert_eq!(scratch_image(&world.sites[A]).await, original);
    assert!(read_image(&original) == vec![7; SIZE]);
}
