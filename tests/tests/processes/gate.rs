//! The real clusters of the gate. Their leases outlast the test, and a bandwidth limit holds each backup. So no step races with another.

use super::cluster::{Cluster, Pace};
use super::program::until;

/// At the limit of [`begin_held_backup`], this takes longer than any test may.
const DISK: usize = 12 << 20;

/// Starts a cluster and a backup that runs, but cannot end. Returns the job and the disk's bytes, too.
fn begin_held_backup(coordinators: usize) -> (Cluster, u64, Vec<u8>) {
    let mut cluster = Cluster::start_paced(coordinators, Pace::Endless);
    cluster.add_worker("w1");
    cluster.make_vault();
    let bytes = cluster.fill("web", 1, DISK);
    let begun = cluster.verb(&["backup", "--item", "web", "--limit-upload", "10kB/s", "--detach"]);
    let job = begun["job"].as_u64().unwrap();
    // A lease may be granted and never arrive. So only the worker can say that it works.
    let name = format!("job={job} ");
    until("the worker has the lease", || {
        cluster.log("w1").contains(&name).then_some(())
    });
    (cluster, job, bytes)
}

/// Lets the backup end, and expects exactly one point. Returns the number of attempts.
fn finish(cluster: &Cluster, job: u64, bytes: &[u8]) -> usize {
    assert!(cluster.manifests().is_empty(), "the limit did not hold the backup");
    cluster.verb(&["limit", "remove", "job", &job.to_string()]);
    let done = cluster.job_is(job, "done");
    assert_eq!(cluster.points(), [done.point].into());
    assert_eq!(cluster.manifests(), cluster.points());
    cluster.assert_restores("web", "w1", bytes);
    done.attempts.len()
}

#[test]
fn a_backup_goes_on_under_its_lease_when_the_leader_is_killed() {
    let (mut cluster, job, bytes) = begin_held_backup(3);
    let attempts = cluster.job(job).attempts.len();
    let leader = cluster.leader();
    cluster.kill(&leader);
    assert_eq!(finish(&cluster, job, &bytes), attempts);
    cluster.restart(&leader);
    cluster.settle();
    cluster.assert_replicas_agree();
}

#[test]
fn a_killed_worker_that_starts_again_ends_its_lease_and_repeats_the_backup() {
    let (mut cluster, job, bytes) = begin_held_backup(1);
    let attempts = cluster.job(job).attempts.len();
    cluster.kill("w1");
    cluster.restart("w1");
    // The lease cannot run out. So only the worker's new incarnation can have ended the attempt.
    assert_eq!(finish(&cluster, job, &bytes), attempts + 1);
    assert_eq!(cluster.job(job).attempts[attempts - 1].kind, "lost");
}
