//! Machines that move from one host to another.

use std::time::Instant;

use tresor_proto::v1;
use tresor_testkit::wait::limit;
use tresor_tests::machine::Host;
use tresor_tests::random::Random;
use tresor_worker::live::Bitmaps;

use super::{PAUSE, SIZE, Story, read, write};
use crate::in_process::PATIENCE;

/// As libvirt calls it.
const MIGRATION: &str = "Outgoing migration";

/// Who made the attempts of a job.
fn workers(job: &v1::Job) -> Vec<&str> {
    job.attempts.iter().map(|attempt| attempt.worker.as_str()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_a_backup_waits_for_a_migration_and_never_ends_it() {
    let story = Story::new(&[("web", &[SIZE])]).await;
    let host = &story.host;
    host.set_other_job("web", Some(MIGRATION)).await;
    let job = story.begin("web").await;
    let begun = Instant::now();
    // The backup looks once, waits, and looks again.
    while host.other_job_seen("web").await < 2 {
        assert!(
            begun.elapsed() < limit(PATIENCE),
            "nobody asks whether the migration has ended"
        );
        tokio::time::sleep(PAUSE).await;
    }
    assert!(host.calls().is_empty(), "{:?} came too early", host.calls());
    // The guest goes on meanwhile, and its point has that, too.
    write(host, "web", &[SIZE], &mut Random::seeded(23)).await;
    // The migration fails, so the machine stays here.
    let migration = host.set_other_job("web", None).await;
    assert_eq!(migration.as_deref(), Some(MIGRATION), "somebody has ended it");
    let made = story.cluster.done(job).await;
    assert_eq!(workers(&made), ["w1"], "it needs one attempt");
    story
        .assert_has(&made, &host.now("web").await, "after a migration")
        .await;
    story.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_a_machine_that_has_moved_is_backed_up_on_its_new_host() {
    let story = Story::with(Bitmaps::Images, &[("web", &[SIZE])]).await;
    let random = &mut Random::seeded(24);
    write(&story.host, "web", &[SIZE], random).await;
    let first = story.back_up("web").await;
    assert_eq!(workers(&first), ["w1"]);

    // Each host records a change, and the next backup needs both.
    write(&story.host, "web", &[SIZE], random).await;
    let other = Host::new(Bitmaps::Images, &[]).await;
    story.host.move_to("web", &other).await;
    write(&other, "web", &[SIZE], random).await;
    // A worker tells of its machines when it starts, and then only every half minute.
    let membership = story.cluster.join("w2").await;
    let second = story.cluster.start_beside("w2", &membership, Some(other.config()));
    let begun = Instant::now();
    while story.item("web").await.machine_at != "w2" {
        assert!(
            begun.elapsed() < limit(PATIENCE),
            "nobody sees the machine on its new host"
        );
        tokio::time::sleep(PAUSE).await;
    }
    let made = story.back_up("web").await;
    assert_eq!(workers(&made), ["w2"]);
    assert_eq!(read(&made), ["changes"]);
    story
        .assert_has(&made, &other.moment("web").await, "on its new host")
        .await;
    second.stop().await;
    story.end().await;
}
