//! Divided jobs. A running verify, copy or lock round queues batches of its work, and collects their results.
//!
//! A batch is a job with the lowest priority, so it needs no scheduler of its own. It has one attempt, and never enters the history.
//! Batches, results and the checkpoint outlive an attempt of the divided job. They go when that job ends.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_vocabulary::counts::{Counts, Requests};
use tresor_vocabulary::failure;
use tresor_vocabulary::ids::{Epoch, JobId, SessionId, VaultId, WorkerId};

use super::State;
use super::command::{JobSpec, StoreTask, Work};
use super::entry::{Actor, Time};
use super::rows::{Job, JobState};
use super::work::{BatchJob, StoreRequirement};

/// The most workers that run batches of one vault at once.
pub const HELPERS_MAX: usize = 128;
/// The most batches of one job, including those whose results wait.
const BATCHES_MAX: u64 = 4 * HELPERS_MAX as u64;
/// The size limit of a task, a result or a checkpoint: a quarter of a log entry.
pub const PAYLOAD_BYTES_MAX: usize = 256 << 10;
/// A worker that has failed a batch gets no other batch of that job for this long, milliseconds.
const EXCLUDED_MS: i64 = 10 * 60 * 1000;
/// A batch that its job takes back after this time counts as failed, milliseconds. Earlier, its lease has only crossed the job's request.
const LATE_MS: i64 = 20_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DivisionChange {
    /// Queues a batch, unless the job has one with this id.
    Add { id: u64, task: Vec<u8> },
    /// One entry drops the results, and records the checkpoint that includes them.
    Settle {
        remove: Vec<u64>,
        checkpoint: Option<Vec<u8>>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Division {
    /// ◆ The session of the first divided attempt. The job's result says nothing about damage that was reported since.
    pub began: SessionId,
    /// Only workers decode it.
    pub checkpoint: Vec<u8>,
    /// Attempts that do not count towards the retry limit, because the job made progress after it lost its worker.
    pub excused_attempts: u32,
    /// When workers last failed a batch.
    failures: BTreeMap<WorkerId, Time>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Batch {
    Open(JobId),
    Done(Vec<u8>),
}

fn is_divisible(work: &Work) -> bool {
    match work {
        Work::Store(job) => job.task != StoreTask::Empty,
        Work::Verify(_) | Work::Locks(_) => work.point().is_none(),
        _ => false,
    }
}

fn check_payload(field: &'static str, bytes: &[u8]) -> Result<(), Refusal> {
    match bytes.len() <= PAYLOAD_BYTES_MAX {
        true => Ok(()),
        false => Err(Refusal::invalid(field, "is too large")),
    }
}

/// The cluster's clock may have been set back since.
fn is_recent(failed: Time, now: Time) -> bool {
    now.since(failed).abs() < EXCLUDED_MS
}

impl State {
    pub fn division(&self, job: JobId) -> Option<&Division> {
        self.divisions.get(&job)
    }

    /// A job's batches, by its own ids.
    pub fn batches_of(&self, job: JobId) -> impl Iterator<Item = (u64, &Batch)> {
        let rows = self.batches.range((job, 0)..=(job, u64::MAX));
        rows.map(|((_, id), batch)| (*id, batch))
    }

    /// The workers that run batches of a job.
    pub fn helpers_of(&self, job: JobId) -> impl Iterator<Item = WorkerId> {
        self.batches_of(job).filter_map(|(_, batch)| match batch {
            Batch::Open(id) => Some(self.jobs.get(id)?.running()?.worker),
            Batch::Done(_) => None,
        })
    }

    /// For a batch, the divided job. For any other job, that job.
    pub fn whole_job<'s>(&'s self, job: &'s Job) -> &'s Job {
        let divided = job.spec.work.batch().and_then(|batch| self.jobs.get(&batch.of));
        divided.unwrap_or(job)
    }

    /// Users see only the divided job, and none of its batches.
    pub fn is_batch(&self, job: JobId) -> bool {
        self.views.open_batches.contains(&job)
    }

    /// Whether helpers may still upload to a store.
    pub fn has_copy_batches(&self, vault: VaultId, store: u16) -> bool {
        let mut batches = self.views.open_batches.iter().filter_map(|id| self.jobs.get(id));
        batches.any(|job| {
            job.spec.vault == vault && job.spec.work.reach() == StoreRequirement::One(store, StoreTask::Copy)
        })
    }

    /// How many jobs run, and how many are queued, without batches.
    pub fn whole_jobs_count(&self) -> (usize, usize) {
        let running = self.leases().filter(|id| !self.is_batch(*id)).count();
        (
            running,
            self.open_jobs_count() - self.views.open_batches.len() - running,
        )
    }

    /// Whether a worker has recently failed a batch of this job. A broken worker is always free, and would fail all others, too.
    pub fn has_failed_batch(&self, job: JobId, worker: WorkerId) -> bool {
        let failed = self.division(job).and_then(|row| row.failures.get(&worker));
        failed.is_some_and(|at| is_recent(*at, self.clock.now))
    }

    /// The session with which the work of a job's result began.
    pub(super) fn first_session(&self, job: JobId, current: SessionId) -> SessionId {
        self.division(job).map_or(current, |row| row.began)
    }

    pub(super) fn divide(
        &mut self,
        index: u64,
        actor: &Actor,
        (of, epoch): (JobId, Epoch),
        change: &DivisionChange,
    ) -> Result<Reply, Refusal> {
        let (job, attempt) = self.attempt(of, epoch)?;
        Self::check_speaker(actor, attempt)?;
        if !is_divisible(&job.spec.work) {
            return Err(Refusal::invalid("job", "is of a kind that has no batches"));
        }
        let session = attempt.session;
        match change {
            DivisionChange::Add { id, .. } if self.batches.contains(&(of, *id)) => {}
            DivisionChange::Add { id, task } => {
                if job.cancel_requested {
                    return Err(Refusal::held(format!("job {of} is being cancelled")));
                }
                check_payload("task", task)?;
                Refusal::check_room("batches of a job", self.batches_of(of).count(), BATCHES_MAX)?;
                self.check_room_for_job()?;
                let work = Work::Batch(BatchJob {
                    of,
                    id: *id,
                    reach: job.spec.work.reach(),
                    task: task.clone(),
                });
                let spec = JobSpec {
                    priority: i32::MIN,
                    ..JobSpec::at_once(job.spec.vault, work, self.clock.now)
                };
                self.begin_division(of, session);
                self.batches.insert((of, *id), Batch::Open(JobId(index)));
                self.queue(index, &Actor::Cluster, &spec);
            }
            DivisionChange::Settle { remove, checkpoint } => {
                check_payload("checkpoint", checkpoint.as_deref().unwrap_or_default())?;
                let failure = job.attempts.iter().rev().find_map(|attempt| attempt.failure.as_ref());
                let was_lost = failure.is_some_and(|failure| failure.kind == failure::Kind::Lost);
                let excused = was_lost.then_some(job.attempts_made.saturating_sub(1));
                self.begin_division(of, session);
                if let Some(checkpoint) = checkpoint
                    && let Some(row) = self.divisions.get_mut(&of).filter(|row| row.checkpoint != *checkpoint)
                {
                    row.checkpoint.clone_from(checkpoint);
                    row.excused_attempts = excused.unwrap_or(row.excused_attempts);
                }
                remove.iter().for_each(|id| self.remove_batch(of, *id));
            }
        }
        Ok(Reply::Done)
    }

    fn begin_division(&mut self, job: JobId, began: SessionId) {
        if !self.divisions.contains(&job) {
            let row = Division {
                began,
                checkpoint: Vec::new(),
                excused_attempts: 0,
                failures: BTreeMap::new(),
            };
            self.divisions.insert(job, row);
        }
    }

    fn remove_batch(&mut self, of: JobId, id: u64) {
        let Some(Batch::Open(job)) = self.batches.remove(&(of, id)) else {
            return;
        };
        let running = self.jobs.get(&job).and_then(Job::running);
        if let Some(late) = running.filter(|attempt| self.clock.now.since(attempt.started) >= LATE_MS) {
            self.note_batch_failure(of, late.worker);
        }
        // The job is open, so this is never refused.
        let _ = self.cancel(job);
    }

    /// Cancels a job's batches, and drops their results.
    pub(super) fn remove_batches(&mut self, job: JobId) {
        for id in Vec::from_iter(self.batches_of(job).map(|(id, _)| id)) {
            self.remove_batch(job, id);
        }
    }

    fn note_batch_failure(&mut self, job: JobId, worker: WorkerId) {
        let now = self.clock.now;
        self.divisions.change(&job, |row| {
            row.failures.retain(|_, at| is_recent(*at, now));
            row.failures.insert(worker, now);
        });
    }

    /// Keeps a result for the divided job, unless that job has taken the batch back.
    pub(super) fn take_batch_result(
        &mut self,
        job: JobId,
        batch: &BatchJob,
        requests: Requests,
        result: &[u8],
    ) -> Result<(), Refusal> {
        check_payload("result", result)?;
        let key = (batch.of, batch.id);
        if self.batches.get(&key) == Some(&Batch::Open(job)) {
            self.batches.insert(key, Batch::Done(result.to_vec()));
            let counts = Counts {
                requests,
                ..Counts::default()
            };
            self.change_job(batch.of, |job| job.counts += counts);
        }
        Ok(())
    }

    /// Cleans up after any job that has ended. A failed batch loses its row, which tells the divided job.
    pub(super) fn end_division(&mut self, id: JobId) {
        self.remove_batches(id);
        self.divisions.remove(&id);
        let Some(job) = self.jobs.get(&id) else { return };
        let Some(key) = job.spec.work.batch().map(|batch| (batch.of, batch.id)) else {
            return;
        };
        // A lost worker has most likely restarted, and may help again.
        let failed = job.attempts.last().filter(|attempt| {
            job.state == JobState::Failed
                && attempt
                    .failure
                    .as_ref()
                    .is_some_and(|failure| failure.kind != failure::Kind::Lost)
        });
        if let Some(attempt) = failed {
            self.note_batch_failure(key.0, attempt.worker);
        }
        if self.batches.get(&key) == Some(&Batch::Open(id)) {
            self.batches.remove(&key);
        }
        self.forget_job(id);
    }

    pub(super) fn check_divisions(&self) -> Result<(), String> {
        let is_open = |id: &JobId| self.jobs.get(id).is_some_and(|job| !job.state.is_final());
        if let Some((job, _)) = self.divisions.iter().find(|(job, _)| !is_open(job)) {
            return Err(format!("job {job} is divided, and has ended"));
        }
        for ((of, id), batch) in self.batches.iter() {
            if !self.divisions.contains(of) || matches!(batch, Batch::Open(job) if !is_open(job)) {
                return Err(format!("batch {id} of job {of} has no open job"));
            }
        }
        Ok(())
    }
}
