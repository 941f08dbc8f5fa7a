//! A planned move halts after the standby's claim, and goes back.

use std::sync::atomic::Ordering;

use tresor_proto::v1;

use super::site::{VM, why_halted};
use super::world::{A, B, World};

/// Site `b` loses its bridge after the preflight, so libvirt refuses the VM.
async fn halted_at_its_start(has_replica: bool) -> World {
    let mut world = World::paired(has_replica).await;
    world.write(A).await;
    let [a, b] = &world.sites;
    a.release().await;
    a.finish_run().await;
    b.host.lacks_bridge.store(true, Ordering::Relaxed);
    b.fail_over(Default::default()).await;
    let run = b.run().await;
    assert!(why_halted(&run).contains("no bridge"), "{run:#?}");
    assert!(
        run.next
            .iter()
            .any(|next| next.site == "a" && next.command.contains("failback shop --from"))
    );
    world
}

async fn go_back(world: &mut World) {
    world.sites[B].release().await;
    world.sites[B].finish_run().await;
    world.sites[A].check().await;
    world.take_release(A, &world.written).await.unwrap();
    world.sites[B].host.lacks_bridge.store(false, Ordering::Relaxed);
    world.settle(A).await.unwrap();
    world.audit(A).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_vm_that_never_ran_goes_back_without_its_disks() {
    go_back(&mut halted_at_its_start(false).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_vm_that_a_person_started_and_stopped_goes_back_with_its_writes() {
    let mut world = halted_at_its_start(true).await;
    world.sites[B].host.start(VM).await;
    world.write(B).await;
    world.sites[B].host.power_off(VM).await;
    go_back(&mut world).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_vm_and_one_of_a_later_step_go_back_together() {
    let mut world = World::paired_with(false, &["web"], "[[step]]\nmanual = 'look'\n[[step]]\nstart = ['web']").await;
    world.sites[A].release().await;
    world.sites[A].finish_run().await;
    world.sites[B].fail_over(Default::default()).await;
    assert!(why_halted(&world.sites[B].run().await).starts_with("manual"));
    world.write(B).await;
    go_back(&mut world).await;
    assert!(world.sites[A].host.runs("web").await);
}

/// Begins to go back while the other store is silent, and cancels that.
async fn turn_twice(world: &World) -> v1::RecoveryRun {
    let b = &world.sites[B];
    b.block(A, "", false);
    b.release().await;
    let has_withdrawn = async |plan: &v1::RecoveryPlan| plan.run.as_ref().unwrap().steps[0].state == "done";
    b.until("the start is withdrawn", has_withdrawn).await;
    b.cancel().await;
    b.unblock();
    loop {
        let run = b.run().await;
        if !why_halted(&run).contains("store is silent") {
            return run;
        }
        b.resume().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_can_change_its_direction_any_number_of_times() {
    let world = halted_at_its_start(true).await;
    assert!(why_halted(&turn_twice(&world).await).contains("no bridge"));
    world.sites[B].host.lacks_bridge.store(false, Ordering::Relaxed);
    assert_eq!(turn_twice(&world).await.state, "done");
    assert_eq!(world.disk(B).await.as_ref(), Some(&world.written));
    world.has_one_copy().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_a_move_goes_back_neither_without_its_host_nor_without_the_other_store() {
    let mut world = halted_at_its_start(false).await;
    let b = &mut world.sites[B];
    b.kill_worker();
    b.release().await;
    assert!(why_halted(&b.run().await).contains("nobody knows whether it has started db"));
    b.block(A, "", false);
    b.start_worker();
    b.resume().await;
    assert!(why_halted(&b.run().await).contains("store is unreachable"));
    b.unblock();
    b.finish_run().await;
    world.take_release(A, &world.written).await.unwrap();
}
