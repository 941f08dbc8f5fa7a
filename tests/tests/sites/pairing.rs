//! What the sites tell each other through the standby's store, and what a person can make them forget.

use std::sync::atomic::Ordering;

use tresor_proto::v1;

use super::protections::change_keys;
use super::site::{PLAN, Site, VM};
use super::world::{A, B, World, now};
use crate::in_process::key;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fault_of_the_standby_reaches_the_primary_in_a_sealed_report() {
    let mut world = World::paired(false).await;
    let [a, b] = &world.sites;
    let status = call!(b, get_status, GetStatusRequest {}).unwrap();
    assert_eq!(status.verdict.unwrap().summary, "this site is the standby of plan shop");
    b.host.lacks_bridge.store(true, Ordering::Relaxed);
    b.check().await;
    let plan = world.until_reported(A, "false").await;
    assert_eq!(plan.state, "not ready");
    let item = call!(a, get_item, GetItemRequest { name: VM.into() }).unwrap();
    assert!(format!("{item:?}").contains("plan not ready"));

    assert!(!a.cluster.path("store-a/reports").exists());
    for report in std::fs::read_dir(a.cluster.path("store-b/reports")).unwrap() {
        let bytes = std::fs::read(report.unwrap().path()).unwrap_or_default();
        assert!(!String::from_utf8_lossy(&bytes).contains("bridge"));
    }
    b.host.lacks_bridge.store(false, Ordering::Relaxed);
    b.check().await;
    world.until_reported(A, "true").await;

    world.sites[B].cut_power().await;
    let a = &world.sites[A];
    a.check().await;
    let (name, standby, old_disks) = (PLAN.into(), true, String::new());
    let plan = call!(
        a,
        forget_recovery_part,
        ForgetRecoveryPartRequest {
            idempotency_key: key(),
            name,
            standby,
            old_disks
        }
    )
    .unwrap();
    assert!(plan.conditions[3].why.starts_with("the standby is not checked"));
}

async fn export(site: &Site, within: &str) -> v1::VaultKeyFile {
    let (vault, own_slot, confirm_within) = (String::from("main"), true, within.to_owned());
    let file = call!(
        site,
        export_vault_key,
        ExportVaultKeyRequest {
            vault,
            own_slot,
            confirm_within
        }
    )
    .unwrap();
    site.cluster.done(file.job.clone().unwrap()).await;
    file
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_key_slot_that_a_report_names_outlives_its_deadline() {
    let world = World::paired(false).await;
    let [a, b] = &world.sites;
    change_keys(a, "check").await;
    let (vault, key_file) = (String::from("main"), export(a, "1d").await.text.into());
    let is_pending = |plan: &v1::RecoveryPlan| plan.warnings.concat().contains("slot standby will be removed");
    assert!(is_pending(&a.plan().await));
    call!(
        b,
        import_key,
        ImportKeyRequest {
            idempotency_key: key(),
            vault,
            key_file
        }
    )
    .unwrap();

    // The two-person rule does not hold the removal back.
    call!(
        a,
        require_approval,
        RequireApprovalRequest {
            idempotency_key: key(),
            delay: "7d".into()
        }
    )
    .unwrap();
    assert_eq!(export(a, "1s").await.slot, "standby-2");
    let is_settled = async |plan: &v1::RecoveryPlan| {
        let slots = a.vault().await.keys.unwrap().listing.unwrap().slots;
        slots.iter().map(|slot| &slot.slot).eq(["cluster", "standby"]) && !is_pending(plan)
    };
    a.until("one slot is confirmed, and the other one removed", is_settled)
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_vm_that_was_off_stays_off_after_a_fire_unless_a_person_starts_all() {
    let mut world = World::paired_with(true, &["web"], "[[step]]\nstart = ['web']").await;
    world.sites[A].host.power_off("web").await;
    world.sites[A].check().await;
    let failover = Some(v1::StartFailoverRequest {
        name: PLAN.into(),
        ..now()
    });
    let knows = async |_: &_| {
        let preview = call!(
            world.sites[B],
            preview_failover,
            PreviewFailoverRequest {
                failover: failover.clone()
            }
        );
        preview.unwrap().machines[1].stays_off
    };
    world.sites[B].until("it knows that the VM is off", knows).await;
    world.sites[A].cut_power().await;
    world.fail_over(B).await.unwrap();
    let b = &world.sites[B];
    let plan = b
        .until("its disks are restored", async |plan| plan.streaming == 0)
        .await;
    assert!(!b.host.runs("web").await && plan.run.unwrap().machines[0].lost_ms > 0);

    let (start_all, consistency) = (true, String::from("crash"));
    b.fail_over(v1::StartFailoverRequest {
        start_all,
        consistency,
        ..now()
    })
    .await;
    b.finish_run().await;
    assert!(b.host.runs("web").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn burnt_disks_leave_the_plan_ready_and_can_be_forgotten() {
    let mut world = World::paired(true).await;
    world.fail_over(B).await.unwrap();
    world.settle(B).await.unwrap();
    let [a, b] = &world.sites;
    std::fs::remove_file(a.host.folder().join("db/vda.qcow2")).unwrap();
    b.release().await;
    b.finish_run().await;
    world.take_release(A, &world.written).await.unwrap();
    let only_warns =
        async |plan: &v1::RecoveryPlan| plan.warnings.concat().contains("(save) has failed") && plan.state == "ready";
    a.until("the failed save is only a warning", only_warns).await;
    let (idempotency_key, name, old_disks) = (key(), String::from(PLAN), String::from(VM));
    let plan = call!(
        a,
        forget_recovery_part,
        ForgetRecoveryPartRequest {
            idempotency_key,
            name,
            old_disks
        }
    )
    .unwrap();
    assert!(plan.machines[0].old_disks.is_empty() && !plan.warnings.concat().contains("old disks"));
}
