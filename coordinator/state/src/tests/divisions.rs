//! The batches of divided jobs.

use super::*;
use crate::divisions::{Batch, DivisionChange};

fn change(leased: Leased, change: DivisionChange) -> Command {
    let (job, epoch) = (leased.job, leased.epoch);
    Command::Divide { job, epoch, change }
}

fn add(leased: Leased, id: u64) -> Command {
    change(leased, DivisionChange::Add { id, task: vec![7] })
}

pub(super) fn settle(leased: Leased, remove: &[u64], checkpoint: u8) -> Command {
    let (remove, checkpoint) = (remove.to_vec(), Some(vec![checkpoint]));
    change(leased, DivisionChange::Settle { remove, checkpoint })
}

impl Bench {
    pub(super) fn queue_batch(&mut self, leased: Leased, id: u64) -> JobId {
        self.by(Actor::Worker(leased.worker), add(leased, id));
        match self.state.batches_of(leased.job).find(|(known, _)| *known == id) {
            Some((_, Batch::Open(job))) => *job,
            other => panic!("{other:?}"),
        }
    }

    fn lease_anew(&mut self, Leased { job, epoch, worker, .. }: Leased) -> Leased {
        let retry_at = Some(self.now);
        self.by(Actor::Cluster, Command::ExpireLease { job, epoch, retry_at });
        self.lease(job, worker)
    }
}

/// A running verify of the whole vault, and another worker.
fn verifying() -> (Bench, Leased, WorkerId) {
    let (mut bench, worker) = Bench::with_points(1);
    let work = Work::Verify(crate::work::VerifyJob {
        point: None,
        level: String::from("all"),
    });
    let job = bench.queue(JobSpec {
        work,
        ..verify_of(None)
    });
    let (leased, helper) = (bench.lease(job, worker), bench.worker("helper", 4));
    (bench, leased, helper)
}

#[test]
fn results_and_the_checkpoint_outlive_an_attempt_and_go_with_the_job() {
    let (mut bench, first, helper) = verifying();
    let batch = bench.queue_batch(first, 1);
    assert_eq!(bench.queue_batch(first, 1), batch, "a repeated request adds nothing");
    let helping = bench.lease(batch, helper);
    bench.queue_batch(first, 2);
    assert_eq!(bench.state.whole_jobs_count(), (1, 0));
    bench.by(Actor::Cluster, settle(first, &[], 5));

    let second = bench.lease_anew(first);
    bench.completes(helping, Outcome::Batch(counts(0), vec![9]));
    assert!(!bench.state.jobs().contains(&batch));
    assert_eq!(
        bench.state.batches_of(first.job).next(),
        Some((1, &Batch::Done(vec![9])))
    );
    assert_eq!(bench.state.division(first.job).unwrap().checkpoint, [5]);
    bench.refuses(Actor::Worker(first.worker), settle(first, &[1], 6));
    bench.refuses(Actor::Worker(helper), settle(second, &[1], 6));

    for (checkpoint, excused) in [(5, 0), (6, 1)] {
        bench.by(Actor::Cluster, settle(second, &[], checkpoint));
        assert_eq!(bench.state.division(first.job).unwrap().excused_attempts, excused);
    }
    bench.completes(second, crate::testing::examined(0, &[]));
    assert_eq!(
        (bench.state.division(first.job), bench.state.open_jobs_count()),
        (None, 0)
    );
}

#[test]
fn a_cancellation_reaches_all_batches_at_once() {
    let (mut bench, leased, helper) = verifying();
    let [running, queued] = [1, 2].map(|id| bench.queue_batch(leased, id));
    let helping = bench.lease(running, helper);
    bench.does(Command::Cancel { job: leased.job });
    assert!(bench.state.jobs().get(&running).unwrap().cancel_requested && !bench.state.jobs().contains(&queued));
    bench.refuses(Actor::Worker(leased.worker), add(leased, 3));
    bench.completes(helping, Outcome::Batch(counts(0), vec![9]));
    assert_eq!(
        bench.state.batches_of(leased.job).count(),
        0,
        "a late result is dropped"
    );
}

#[test]
fn a_resumed_verify_clears_no_damage_that_was_found_after_its_first_attempt_began() {
    for is_divided in [true, false] {
        let (mut bench, first, _) = verifying();
        if is_divided {
            bench.by(Actor::Cluster, settle(first, &[], 5));
        }
        bench.by(
            Actor::Cluster,
            Command::ReportFindings {
                vault: VAULT,
                harmed: vec![point_id(1)],
            },
        );
        let second = bench.lease_anew(first);
        bench.completes(second, crate::testing::examined(0, &[]));
        assert_eq!(bench.state.points().get(&point_id(1)).unwrap().harmed, is_divided);
    }
}
