//! The promise of the preflight. If it fails, no VM stops. If it passes and no new fault comes, the move ends with all VMs running.

use std::sync::atomic::Ordering;

use tresor_proto::v1;
use tresor_tests::random::{Random, Replay, seeds};
use tresor_worker::live::hypervisor::{Hypervisor as _, VmAction};
use tresor_worker::live::xml::Element;

use super::protections::{change_keys, give_standby_its_slot};
use super::site::{VM, why_halted};
use super::world::{A, B, World};
use crate::in_process::key;

const OTHER: &str = "web";

/// What happens before a move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Event {
    FullQuota,
    KeyRotation,
    TwoPersonRule,
    DeletedVm,
    MissingBridge,
    ManagedVm,
    /// The standby's store takes no more packs.
    FailingCopies,
}

async fn cause(world: &World, event: Event) {
    let ([a, b], idempotency_key) = (&world.sites, key());
    match event {
        Event::FullQuota => {
            let (vault, bytes) = (String::from("main"), 1);
            call!(
                a,
                set_quota,
                SetQuotaRequest {
                    idempotency_key,
                    vault,
                    bytes
                }
            )
            .unwrap();
        }
        Event::KeyRotation => {
            Box::pin(give_standby_its_slot(a, b)).await;
            change_keys(a, "rotate").await;
        }
        Event::TwoPersonRule => {
            let delay = String::from("7d");
            call!(a, require_approval, RequireApprovalRequest { idempotency_key, delay }).unwrap();
        }
        Event::DeletedVm => {
            a.host.power_off(OTHER).await;
            a.host.manage(a.host.id(OTHER), VmAction::Undefine).await.unwrap();
        }
        Event::MissingBridge => b.host.lacks_bridge.store(true, Ordering::Relaxed),
        Event::ManagedVm => {
            let metadata = Element::parse("<metadata><kubevirt xmlns='http://kubevirt.io'/></metadata>");
            a.host.set_metadata(OTHER, metadata.unwrap()).await;
        }
        Event::FailingCopies => a.block(B, "put packs/", false),
    }
}

/// Checks the promise for a move from `a` to `b`. Returns why the preflight has failed.
async fn moves_after(events: &[Event]) -> Result<(), String> {
    println!("{events:?}");
    let mut world = World::paired_with(true, &[OTHER], "[[step]]\nstart = ['web']").await;
    world.until_reported(A, "true").await;
    for event in events {
        Box::pin(cause(&world, *event)).await;
    }
    world.write(A).await;
    let [a, b] = &world.sites;
    a.release().await;
    let release = a.run().await;
    if why_halted(&release).starts_with("preflight") {
        assert!(a.host.runs(VM).await && !a.host.calls().concat().contains("Shutdown"));
        assert_eq!(a.plan().await.state, "not ready");
        return Err(why_halted(&release));
    }
    assert_eq!(release.state, "done", "{release:#?}");
    b.fail_over(Default::default()).await;
    let failover = b.run().await;
    assert_eq!(failover.state, "done", "{failover:#?}");
    assert!(b.host.runs(OTHER).await && !a.host.runs(OTHER).await && !a.host.runs(VM).await);
    assert_eq!(world.disk(B).await.as_ref(), Some(&world.written));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn neither_a_full_quota_nor_a_new_key_nor_the_two_person_rule_halts_a_move() {
    moves_after(&[Event::KeyRotation, Event::FullQuota, Event::TwoPersonRule])
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fault_since_the_last_report_halts_a_move_before_any_shutdown() {
    let why = moves_after(&[Event::MissingBridge]).await.unwrap_err();
    assert!(why.contains("site b reports: kvm: db: the host has no bridge"), "{why}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_managed_vm_halts_a_move_before_any_shutdown() {
    let why = moves_after(&[Event::ManagedVm]).await.unwrap_err();
    assert!(why.contains("KubeVirt manages the VM"), "{why}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_a_deleted_vm_halts_a_move_before_any_shutdown() {
    assert!(moves_after(&[Event::DeletedVm]).await.unwrap_err().contains(OTHER));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_random_events_keep_the_promise_of_the_preflight() {
    for seed in seeds(1..5) {
        let (_replay, mut random) = (Replay(seed), Random::seeded(seed));
        let mut events = vec![Event::KeyRotation, Event::FullQuota, Event::TwoPersonRule];
        events.retain(|_| random.one_in(2));
        let fault = [Event::DeletedVm, Event::MissingBridge, Event::FailingCopies].get(random.place(6));
        events.extend(fault);
        assert_eq!(moves_after(&events).await.is_err(), fault.is_some());
    }
}
