//! Jobs that workers do apart: they need no permit, and their points stay.

use super::*;
use crate::work::ServeJob;
use crate::{DETACHED_MAX, UNDO_MS};

fn serve() -> JobSpec {
    JobSpec {
        work: Work::Serve(ServeJob {
            point: point_id(1),
            host: String::from("w1"),
            disks: Vec::new(),
            listen: String::new(),
        }),
        ..backup_of(ITEM)
    }
}

/// Whether the first point can be given up, which was hidden long ago.
fn goes(bench: &mut Bench) -> bool {
    let points = vec![point_id(1)];
    bench.by(Actor::Cluster, Command::GiveUpPoints { points });
    !bench.state.points().contains(&point_id(1))
}

#[test]
fn a_point_stays_as_long_as_a_job_serves_it_also_between_attempts() {
    let (mut bench, worker) = Bench::with_points(2);
    bench.hide(&[point_id(1)], false);
    let job = bench.queue(serve());
    bench.pass(2 * UNDO_MS);
    assert!(!goes(&mut bench), "it waits");
    let leased = bench.lease(job, worker);
    assert!(!goes(&mut bench), "it runs");
    let retry_at = Some(bench.now);
    bench.by(
        Actor::Cluster,
        Command::ExpireLease {
            job,
            epoch: leased.epoch,
            retry_at,
        },
    );
    assert!(!goes(&mut bench), "its worker is gone, and a machine may run on it");
    bench.does(Command::Cancel { job });
    assert!(!goes(&mut bench), "its worker has to say that nothing needs it");
    let leased = bench.lease(job, worker);
    let failed = |kind| Command::Fail {
        job,
        epoch: leased.epoch,
        failure: failure(kind),
        retry_at,
    };
    bench.by(Actor::Worker(worker), failed(failure::Kind::Retry));
    assert!(!goes(&mut bench), "it does not say so yet");
    // The host never returns.
    bench.does(Command::Cancel { job });
    assert!(goes(&mut bench));
}

#[test]
fn its_worker_ends_a_job_that_was_cancelled() {
    let (mut bench, worker) = Bench::with_points(1);
    let job = bench.queue(serve());
    let leased = bench.lease(job, worker);
    bench.does(Command::Cancel { job });
    bench.by(
        Actor::Worker(worker),
        Command::Fail {
            job,
            epoch: leased.epoch,
            failure: failure(failure::Kind::Cancelled),
            retry_at: Some(bench.now),
        },
    );
    assert_eq!(bench.state.jobs().get(&job).unwrap().state, JobState::Cancelled);
}

#[test]
fn it_takes_no_permit_and_a_worker_has_so_many_at_most() {
    let (mut bench, worker) = Bench::with_points(1);
    for _ in 0..DETACHED_MAX {
        let job = bench.queue(serve());
        bench.lease(job, worker);
    }
    let another = bench.queue(serve());
    let refusal = bench.refuses(Actor::Cluster, Bench::lease_command(another, worker));
    assert!(matches!(refusal, Refusal::Held(_)), "{refusal}");
    bench.start_backup(ITEM, worker);
}

#[test]
fn the_data_of_a_vault_stay_while_a_job_serves_them() {
    let (mut bench, _) = Bench::with_points(1);
    let job = bench.queue(serve());
    bench.does(Command::Unprotect { item: ITEM });
    let delete = JobSpec {
        work: Work::Delete,
        ..backup_of(ITEM)
    };
    let refusal = bench.refuses(PERSON, Command::Enqueue(delete.clone()));
    assert!(refusal.to_string().contains("reads vault"), "{refusal}");
    bench.does(Command::Cancel { job });
    bench.does(Command::Enqueue(delete));
}

#[test]
fn a_source_workers_export_keeps_only_the_point_of_its_job_and_that_job() {
    let (mut bench, source) = Bench::with_points(2);
    bench.raise_version(crate::damage::DAMAGE_FORM);
    let other = bench.source("hv2");
    bench.make_source(source);
    let job = bench.queue(serve());
    bench.lease(job, source);
    let believes = |worker, point| bench.state.believes_source_reads(worker, job, point_id(point));
    assert!(believes(source, 1) && !believes(source, 2) && !believes(other, 1));

    assert!(!bench.state.grants_detached_reads(job));
    let reads = crate::observations::Observation::DetachedReads(source, [point_id(1)].into());
    bench.by(Actor::Cluster, Command::Observe(reads));
    assert!(bench.state.grants_detached_reads(job));
}
