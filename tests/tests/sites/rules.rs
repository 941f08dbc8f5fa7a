//! Schedules that keep every promise, and that break one as soon as a rule is missing.

use std::process::Command;
use std::sync::atomic::Ordering;

use tresor_proto::v1;
use tresor_testkit::wait::until_async;
use tresor_tests::machine::Agent;
use tresor_vocabulary::rule::{Rule, drop_everywhere};

use super::site::{VM, why_halted};
use super::world::{A, B, Verdict, World, block, now, promise};

/// Makes a test of a schedule, and one for each rule that it needs.
macro_rules! schedule {
    ($schedule:ident, $($test:ident: $rule:ident => $broken:literal),*) => {
        mod $schedule {
            use super::*;

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn keeps_all_promises() {
                Box::pin($schedule()).await.unwrap();
            }

            $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $test() {
                drop_everywhere(Rule::$rule);
                let broken = Box::pin($schedule()).await.unwrap_err();
                assert!(broken.contains($broken), "{broken}");
            })*
        }
    };
}

/// A person takes a cut cable for a fire. Both sites go on, and the new primary collects garbage.
async fn a_partition() -> Verdict {
    let mut world = World::paired(true).await;
    world.cut();
    world.fail_over(B).await?;
    world.write(B).await;
    assert!(world.back_up(B).await);
    world.sites[B].sweep().await;
    // Manifests have whole seconds.
    let later = world.sites[B].points().await.remove(0).time;
    world.write(A).await;
    while world.sites[A].points().await[0].time[..19] <= later[..19] {
        assert!(world.back_up(A).await);
    }
    assert!(world.back_up(A).await);
    world.write(A).await;
    world.sites[A].unblock();
    let role = world.sites[A].check().await.role;
    promise(role == "standby", || String::from("the old site keeps its copy"))?;
    let (last, plan) = (world.sites[A].points().await.remove(0), world.sites[A].plan().await);
    promise(!last.held.is_empty() && plan.machines[0].point != last.id, || {
        String::from("the default point is a branch")
    })?;
    world.settle(B).await?;
    world.audit(B).await?;
    world.move_to(A).await?;
    world.audit(A).await
}
schedule!(
    a_partition,
    without_branches_the_old_site_has_the_newest_point: Branch => "the default point is a branch",
    without_saving_a_returning_store_loses_points: Returning => "an acknowledged point is lost",
    without_terms_both_sites_go_on: Term => "the old site keeps its copy"
);

/// A copy of the old site reaches the new site's store after the failover has listed it.
async fn a_late_copy() -> Verdict {
    let mut world = World::paired(false).await;
    world.cut();
    world.write(A).await;
    assert!(world.back_up(A).await);
    world.fail_over(B).await?;
    let paths = ["store-a/packs", "store-a/points", "store-b"].map(|name| world.sites[A].cluster.path(name));
    assert!(Command::new("cp").arg("-ru").args(paths).status().unwrap().success());
    world.settle(B).await?;
    world.audit(B).await
}
schedule!(a_late_copy, without_its_adoption_the_point_is_not_listed: Returning => "an acknowledged point is lost");

/// The new site claims the vault, but cannot write its term. The old site still reaches that store.
async fn a_claim_without_its_term() -> Verdict {
    let mut world = World::paired(true).await;
    world.sites[B].block(A, "", false);
    world.sites[B].block(B, "put catalog/", true);
    world.sites[B].fail_over(now()).await;
    let is_recording =
        async |plan: &v1::RecoveryPlan| !plan.run.as_ref().unwrap().steps[1].jobs.is_empty() || world.runs(B).await;
    world.sites[B].until("it records the term", is_recording).await;
    let knows = async |_: &_| world.sites[A].vault().await.stores[B].state == "taken over";
    world.sites[A].until("it sees the claim", knows).await;
    // Nothing would ever fence the old copy, if the new site died now.
    if world.sites[A].check().await.role == "primary" {
        world.has_one_copy().await?;
    }
    world.sites[A].block(B, "", false);
    world.write(A).await;
    promise(!world.back_up(A).await, || {
        String::from("an outranked site acknowledges a point")
    })?;
    world.sites[B].unblock();
    world.end_failover(B).await?;
    world.settle(B).await?;
    world.audit(B).await
}
schedule!(
    a_claim_without_its_term,
    without_the_record_the_old_site_never_learns: Record => "two copies run",
    without_fencing_by_claim_backups_go_on: Outranked => "an outranked site acknowledges"
);

/// Power returns before the link does.
async fn a_fire() -> Verdict {
    let mut world = World::paired(false).await;
    world.write(A).await;
    world.sites[A].cut_power().await;
    world.cut();
    world.fail_over(B).await?;
    world.write(B).await;
    world.sites[A].boot().await;
    let has_decided = async |plan: &v1::RecoveryPlan| plan.waits_for_boot || world.runs(A).await;
    world.sites[A].until("it decides about the VM", has_decided).await;
    world.has_one_copy().await?;
    world.settle(B).await?;
    world.move_to(A).await?;
    world.audit(A).await
}
schedule!(a_fire, without_the_survey_the_old_copy_boots: Autostart => "two copies run");

/// A cluster manager starts the guest again after its last point.
async fn a_restart_during_the_release() -> Verdict {
    let mut world = World::paired(true).await;
    // The guest shuts down only after the block, which must not meet the point of the preflight.
    world.sites[A].host.set_agent(VM, Agent::Silent).await;
    world.sites[A].release().await;
    until_async("the guest is asked to shut down", || {
        world.sites[A]
            .host
            .calls()
            .iter()
            .any(|call| call.starts_with("Shutdown"))
    })
    .await;
    world.sites[A].block(A, "put points/", true);
    world.sites[A].host.power_off(VM).await;
    world.sites[A].host.set_agent(VM, Agent::Obeys).await;
    until_async("the disk is read", || {
        world.sites[A].link.late.load(Ordering::Relaxed) > 0
    })
    .await;
    world.sites[A].host.start(VM).await;
    world.write(A).await;
    world.sites[A].host.power_off(VM).await;
    world.sites[A].unblock();
    let run = world.sites[A].run().await;
    if run.state == "done" {
        let has_release = async |plan: &v1::RecoveryPlan| plan.machines[0].point == run.points[VM];
        world.sites[B].until("it has the last point", has_release).await;
        return world.take_release(B, &world.written).await;
    }
    assert!(why_halted(&run).contains("has run since its last point"), "{run:#?}");
    world.sites[A].cancel().await;
    world.sites[A].finish_run().await;
    assert_eq!(world.disk(A).await.as_ref(), Some(&world.written));
    world.move_to(B).await
}
schedule!(a_restart_during_the_release, without_the_comparison_writes_are_lost: Release => "a planned move has lost");

/// The old site cancels while the new one has read the release, and is about to claim.
async fn a_release_that_both_sites_want() -> Verdict {
    let mut world = World::paired(true).await;
    world.sites[A].release().await;
    world.sites[A].finish_run().await;
    world.sites[B].block(B, "put cluster/", true);
    world.sites[B].fail_over(Default::default()).await;
    let is_claiming = async |plan: &v1::RecoveryPlan| {
        let run = plan.run.as_ref().unwrap();
        run.steps[0].state == "done" && world.sites[B].link.late.load(Ordering::Relaxed) > 0
    };
    world.sites[B].until("it claims", is_claiming).await;
    world.sites[B].kill_worker();
    world.sites[A].cancel().await;
    world.sites[A].finish_run().await;
    world.sites[B].unblock();
    world.cut();
    world.sites[B].start_worker();
    let mut run = world.sites[B].run().await;
    if why_halted(&run).starts_with("start") {
        world.sites[B].resume().await;
        run = world.sites[B].run().await;
    }
    world.has_one_copy().await?;
    assert!(why_halted(&run).starts_with("take the vault over"), "{run:#?}");
    world.sites[B].cancel().await;
    world.settle(A).await?;
    world.write(A).await;
    world.move_to(B).await
}
schedule!(a_release_that_both_sites_want, without_an_exclusive_claim_both_start: TakeBack => "two copies run");

/// Somebody writes to released disks, which would otherwise become the replica.
async fn a_write_to_released_disks() -> Verdict {
    let mut world = World::paired(true).await;
    let released = world.written.clone();
    world.sites[A].release().await;
    world.sites[A].finish_run().await;
    let ((offset, data), host) = (block(released.len()), world.sites[A].host.folder());
    std::fs::write(host.join("data"), &data).unwrap();
    let write = format!("write -q -s {} {offset} {}", host.join("data").display(), data.len());
    let written = Command::new("qemu-io")
        .args(["-c", &write])
        .arg(host.join("db/vda.qcow2"))
        .status();
    assert!(written.unwrap().success());
    world.written.insert(released.len());
    world.take_release(B, &released).await?;
    world.settle(B).await?;
    world.move_to(A).await?;
    world.audit(A).await
}
schedule!(a_write_to_released_disks, without_the_stamps_they_are_overwritten: OldDisks => "writes are lost");

/// The first site takes the VM back while the second one still streams its disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_vm_that_is_fenced_while_it_streams_is_saved() {
    let mut world = World::paired(false).await;
    world.sites[B].host.refuses_streams.store(true, Ordering::Relaxed);
    world.cut();
    world.fail_over(B).await.unwrap();
    world.write(B).await;
    world.sites[A].unblock();
    let is_fenced = async |plan: &v1::RecoveryPlan| !plan.machines[0].old_disks.is_empty();
    world.sites[A].until("it is fenced", is_fenced).await;
    let old_disks = true;
    world.sites[A]
        .fail_over(v1::StartFailoverRequest { old_disks, ..now() })
        .await;
    world.sites[A].finish_run().await;
    world.settle(A).await.unwrap();
    world.sites[B].host.refuses_streams.store(false, Ordering::Relaxed);
    world.move_to(B).await.unwrap();
    world.audit(B).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_from_an_earlier_point_keeps_the_writes_of_the_first_one() {
    let mut world = World::paired(true).await;
    let (first, at) = (
        world.written.clone(),
        world.sites[B].plan().await.machines.remove(0).point_time,
    );
    while world.sites[A].points().await[0].time[..19] <= at[..19] {
        assert!(world.back_up(A).await);
    }
    world.write(A).await;
    world.replicate(A).await;
    world.sites[A].cut_power().await;
    world.fail_over(B).await.unwrap();
    world.write(B).await;
    world.sites[B].fail_over(v1::StartFailoverRequest { at, ..now() }).await;
    world.sites[B].finish_run().await;
    assert_eq!(world.disk(B).await, Some(first));
    world.settle(B).await.unwrap();
    world.audit(B).await.unwrap();
}
