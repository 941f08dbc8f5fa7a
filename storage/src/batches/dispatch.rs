//! The loop of a divided job: it keeps the queue filled, runs batches itself, and collects the results.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, sleep_until};
use tresor_vocabulary::ids::random_bytes;

use super::{BatchState, DividedWork, Divider, QueueChange, QueueStatus, RunBy, Task, TaskResult};
use crate::error::Result;

/// The pause between exchanges while helpers have batches, and while they have none.
const POLL: Duration = Duration::from_millis(200);
const POLL_ALONE: Duration = Duration::from_secs(5);
/// An idle job waits at least this long for a helper. That helper may hang in its store, and still renew its lease.
const PATIENCE_MIN: Duration = Duration::from_secs(30);
/// Each helper has one batch running, and one queued.
const BATCHES_PER_HELPER: usize = 2;
/// An exchange adds no further task beyond this size.
const ADDED_BYTES: usize = 1 << 20;

/// A batch that the job has offered to helpers.
struct OfferedBatch {
    id: u64,
    task: Task,
    state: OfferState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OfferState {
    /// The queue has not answered since.
    Sent,
    Queued,
    Running,
}

/// Where each batch of a phase is. It does no I/O.
struct Dispatch<'a> {
    work: &'a mut dyn DividedWork,
    helpers: usize,
    /// The oldest first.
    offered: Vec<OfferedBatch>,
    /// The job runs these itself, so that a task that always fails ends the job with its error.
    failed: VecDeque<Task>,
    /// Batches that the queue has, and the job no longer needs.
    obsolete: BTreeSet<u64>,
    /// The checkpoint that the queue has, or is about to get.
    recorded: Option<Bytes>,
}

impl Dispatch<'_> {
    /// The job's own next task. At the end it takes back queued batches, and running ones if they `are_late`.
    fn own_task(&mut self, are_late: bool) -> Option<Task> {
        let task = self.failed.pop_front();
        if let Some(task) = task.or_else(|| self.work.next_task(1 + self.helpers)) {
            return Some(task);
        }
        let queued = self
            .offered
            .iter()
            .rposition(|batch| batch.state != OfferState::Running);
        let late = (are_late && !self.offered.is_empty()).then_some(0);
        let batch = self.offered.remove(queued.or(late)?);
        self.obsolete.insert(batch.id);
        Some(batch.task)
    }

    fn next_change(&mut self) -> QueueChange {
        let is_sent = |batch: &&OfferedBatch| batch.state == OfferState::Sent;
        let sent = self.offered.iter().filter(is_sent);
        let mut bytes: usize = sent.map(|batch| batch.task.encoded_len()).sum();
        // Failed batches count, so that a queue that refuses everything does not leave all tasks to the job.
        while self.offered.len() + self.failed.len() < self.helpers * BATCHES_PER_HELPER
            && bytes < ADDED_BYTES
            && let Some(task) = self.work.next_task(1 + self.helpers)
        {
            bytes += task.encoded_len();
            // ◆ A random id never takes the result of an earlier phase or attempt for this task's.
            let (id, state) = (u64::from_le_bytes(random_bytes()), OfferState::Sent);
            self.offered.push(OfferedBatch { id, task, state });
        }
        let before = std::mem::replace(&mut self.recorded, self.work.checkpoint());
        let sent = self.offered.iter().filter(is_sent);
        QueueChange {
            add: sent.map(|batch| (batch.id, batch.task.to_bytes())).collect(),
            remove: self.obsolete.iter().copied().collect(),
            checkpoint: self.recorded.clone().filter(|_| self.recorded != before),
            reads_checkpoint: false,
        }
    }

    fn take_status(&mut self, status: Option<QueueStatus>) -> Result<()> {
        let Some(mut status) = status else {
            self.recorded = None;
            return Ok(());
        };
        self.helpers = status.helpers;
        self.obsolete = status.batches.keys().copied().collect();
        for batch in std::mem::take(&mut self.offered) {
            let state = match status.batches.remove(&batch.id) {
                Some(BatchState::Queued) => OfferState::Queued,
                Some(BatchState::Running) => OfferState::Running,
                Some(BatchState::Done(result)) => {
                    match TaskResult::from_bytes(result) {
                        Some(result) => self.work.accept(result, RunBy::Helper)?,
                        None => self.failed.push_back(batch.task),
                    }
                    continue;
                }
                None => {
                    tracing::info!("no helper has completed a batch, so this job runs it itself");
                    self.failed.push_back(batch.task);
                    continue;
                }
            };
            self.obsolete.remove(&batch.id);
            self.offered.push(OfferedBatch { state, ..batch });
        }
        Ok(())
    }
}

impl Divider {
    /// Returns when `work` has the results of all its tasks. Fails with the first error of `run_here`.
    pub async fn run<'a>(
        &self,
        work: &mut dyn DividedWork,
        run_here: &(dyn Fn(Task) -> BoxFuture<'a, Result<TaskResult>> + Sync),
    ) -> Result<()> {
        let mut dispatch = Dispatch {
            work,
            helpers: 0,
            offered: Vec::new(),
            failed: VecDeque::new(),
            obsolete: BTreeSet::new(),
            recorded: None,
        };
        dispatch.take_status(self.queue.exchange(QueueChange::default()).await)?;
        // Each of these holds at most one future.
        let (mut own, mut exchange) = (FuturesUnordered::new(), FuturesUnordered::new());
        let (mut own_began, mut exchange_at) = (Instant::now(), Instant::now());
        let (mut patience, mut idle_since) = (PATIENCE_MIN, None::<Instant>);
        loop {
            let now = Instant::now();
            if own.is_empty() {
                match dispatch.own_task(idle_since.is_some_and(|since| now >= since + patience)) {
                    Some(task) => {
                        own.push(run_here(task));
                        own_began = now;
                    }
                    None if dispatch.offered.is_empty() => break,
                    None => idle_since = idle_since.or(Some(now)),
                }
            }
            if exchange.is_empty() && now >= exchange_at {
                exchange.push(self.queue.exchange(dispatch.next_change()));
            }
            tokio::select! {
                biased;
                Some(status) = exchange.next() => {
                    let has_offers = status.is_some() && !dispatch.offered.is_empty();
                    exchange_at = Instant::now() + if has_offers { POLL } else { POLL_ALONE };
                    dispatch.take_status(status)?;
                }
                Some(result) = own.next() => {
                    dispatch.work.accept(result?, RunBy::Job)?;
                    patience = patience.max(2 * own_began.elapsed());
                    exchange_at = now;
                }
                () = sleep_until(exchange_at), if exchange.is_empty() => {}
            }
        }
        if let Some(status) = exchange.next().await {
            dispatch.take_status(status)?;
        }
        self.queue.exchange(dispatch.next_change()).await;
        Ok(())
    }

    /// The checkpoint of an earlier attempt, and the results that have arrived since. It waits a while for that attempt's batches.
    pub(crate) async fn earlier_progress(&self) -> (Bytes, Vec<TaskResult>) {
        let (deadline, mut status) = (Instant::now() + PATIENCE_MIN, QueueStatus::default());
        let change = QueueChange {
            reads_checkpoint: true,
            ..QueueChange::default()
        };
        while let Some(newer) = self.queue.exchange(change.clone()).await {
            status = newer;
            if Instant::now() >= deadline || !status.batches.values().any(|state| *state == BatchState::Running) {
                break;
            }
            sleep(POLL).await;
        }
        let results = status.batches.into_values().filter_map(|state| match state {
            BatchState::Done(result) => TaskResult::from_bytes(result),
            BatchState::Queued | BatchState::Running => None,
        });
        (status.checkpoint, results.collect())
    }
}
