#![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::ops::Range;
use std::time::Duration;

use futures::FutureExt as _;
use tokio::time::{Instant, sleep};

use super::messages::{VersionsResult, VersionsTask};
use super::testing::{HelperFn, LocalFleet};
use super::*;

const BATCH_SECONDS: u64 = 10;

/// Each task is a number, and its result is that number.
struct Numbers {
    rest: Range<u64>,
    accepted: Vec<u64>,
}

impl DividedWork for Numbers {
    fn next_task(&mut self, _: usize) -> Option<Task> {
        let foreign = self.rest.next()?;
        Some(Task::Versions(VersionsTask {
            foreign,
            ..Default::default()
        }))
    }

    fn accept(&mut self, result: TaskResult, _: RunBy) -> Result<(), FormatError> {
        let TaskResult::Versions(result) = result else {
            panic!("{result:?}")
        };
        self.accepted.push(result.foreign);
        Ok(())
    }
}

async fn echo(task: Task) -> TaskResult {
    let Task::Versions(VersionsTask { foreign, .. }) = task else {
        panic!("{task:?}")
    };
    sleep(Duration::from_secs(BATCH_SECONDS)).await;
    TaskResult::Versions(VersionsResult {
        foreign,
        ..Default::default()
    })
}

fn healthy() -> HelperFn {
    Box::new(|task| echo(task).map(Some).boxed())
}

/// Checks that each task has exactly one result. Returns the seconds on the paused clock.
async fn seconds(fleet: &Arc<LocalFleet>, tasks: u64) -> u64 {
    let (began, mut work) = (
        Instant::now(),
        Numbers {
            rest: 0..tasks,
            accepted: Vec::new(),
        },
    );
    fleet
        .divider()
        .run(&mut work, &|task| echo(task).map(Ok).boxed())
        .await
        .unwrap();
    work.accepted.sort_unstable();
    assert_eq!(work.accepted, Vec::from_iter(0..tasks));
    began.elapsed().as_secs()
}

#[tokio::test(start_paused = true)]
async fn workers_share_the_batches_and_leave_the_queue_empty() {
    for workers in [1, 4, 16] {
        let fleet = LocalFleet::new(workers - 1, None, healthy());
        assert!(seconds(&fleet, 128).await <= (128 / workers as u64 + 1) * BATCH_SECONDS);
        assert!(fleet.exchange(QueueChange::default()).await.unwrap().batches.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn each_task_has_one_result_despite_kills_late_helpers_and_lost_messages() {
    for seed in 0..20 {
        let fleet = LocalFleet::new(5, Some(seed), healthy());
        seconds(&fleet, 40).await;
        assert!(fleet.completed() > 0, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_ends_although_all_its_helpers_hang() {
    let fleet = LocalFleet::new(3, None, Box::new(|_| std::future::pending().boxed()));
    assert_eq!(seconds(&fleet, 12).await, 12 * BATCH_SECONDS + 30);
}
