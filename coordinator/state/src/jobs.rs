//! Jobs: queues, cancels and retries them, and remembers ended ones for a while. `leases` has their attempts.

use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_site::SiteTask;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::failure;
use tresor_vocabulary::ids::{JobId, PointId};
use tresor_vocabulary::rule::{Rule, holds};

use super::command::{Failure, JobSpec, Work};
use super::entry::Actor;
use super::indexes::Change::{Comes, Goes};
use super::limits::LimitSubject;
use super::queue::needs;
use super::rows::{Job, JobState, VaultState};
use super::{ENDED_JOBS_MAX, OPEN_JOBS_MAX, State};
use crate::locks::LockTask;

use crate::work::{LocksJob, SiteJob};

const ROUTINE_JOBS_MAX: usize = 2000;

impl State {
    pub(super) fn job(&self, id: JobId) -> Result<&Job, Refusal> {
        self.jobs.known("job", &id)
    }

    /// Changes a job and updates the indexes.
    pub(super) fn change_job(&mut self, id: JobId, change: impl FnOnce(&mut Job)) {
        if let Some(mut job) = self.jobs.remove(&id) {
            self.views.note_job(Goes, id, &job, needs!(self));
            change(&mut job);
            self.views.note_job(Comes, id, &job, needs!(self));
            self.jobs.insert(id, job);
        }
    }

    fn check_work(&self, spec: &JobSpec) -> Result<(), Refusal> {
        if let Some(worker) = spec.work.host().and_then(|host| self.worker_named(host)) {
            self.check_lasting_host(worker, &spec.work)?;
            self.check_trusted(worker, spec)?;
        }
        let vault = match spec.work {
            Work::Delete => self.deletable_vault(spec.vault)?,
            Work::Site(_) => return spec.work.kind().admit(self, spec),
            _ if spec.work.point().is_some() => self.readable_vault(spec.vault)?,
            _ => self.lasting_vault(spec.vault)?,
        };
        // ◆ A claim may wait for a key for weeks. Locks must not end meanwhile, and a round without a claim only extends them.
        let is_round = matches!(
            spec.work,
            Work::Locks(LocksJob {
                task: LockTask::Round(1..),
                ..
            })
        ) && self.tracks_protections();
        if vault.state == VaultState::Claiming && spec.work != Work::Claim && !is_round {
            return Err(Refusal::held(format!("vault {} is still being made", vault.spec.name)));
        }
        spec.work.kind().admit(self, spec)
    }

    pub(super) fn check_point_in(&self, id: PointId, spec: &JobSpec) -> Result<(), Refusal> {
        if self.vault_of(self.points.known("point", &id)?) != Some(spec.vault) {
            return Err(Refusal::invalid("vault", format!("point {id} is in another vault")));
        }
        Ok(())
    }

    /// Validates a job that reads a point on a named worker.
    pub(super) fn check_reader(&self, point: PointId, host: &str, spec: &JobSpec) -> Result<(), Refusal> {
        self.check_point_in(point, spec)?;
        match self.worker_named(host) {
            Some(_) => Ok(()),
            None => Err(Refusal::missing("worker", host)),
        }
    }

    pub(super) fn enqueue(&mut self, index: u64, actor: &Actor, spec: &JobSpec) -> Result<Reply, Refusal> {
        self.check_work(spec)?;
        self.check_room_for_job()?;
        if spec.work == Work::Delete {
            self.begin_deletion(spec.vault);
        }
        Ok(self.queue(index, actor, spec))
    }

    pub(super) fn check_room_for_job(&self) -> Result<(), Refusal> {
        Refusal::check_room("jobs that wait or run", self.views.open.len(), OPEN_JOBS_MAX)
    }

    /// Queues a validated job.
    pub(super) fn queue(&mut self, index: u64, actor: &Actor, spec: &JobSpec) -> Reply {
        if let Some(copy) = spec.work.backup_copy() {
            self.prepare_copy(spec.vault, copy);
        }
        let id = JobId(index);
        let job = Job {
            spec: spec.clone(),
            by: actor.clone(),
            created: self.clock.now,
            state: JobState::Queued {
                not_before: spec.not_before,
            },
            attempts: Vec::new(),
            attempts_made: 0,
            cancel_requested: false,
            failure: None,
            ended: None,
            counts: Counts::default(),
            findings: 0,
        };
        self.views.note_job(Comes, id, &job, needs!(self));
        self.jobs.insert(id, job);
        if let Work::Drill(drill) = &spec.work {
            let now = self.clock.now;
            self.change_drills(drill.item, |row| row.queued = Some(now));
        }
        let last = spec.occurrence;
        let last = last.filter(|_| holds(Rule::Occurrence));
        if spec.occurrence.is_some() {
            for item in spec.work.items() {
                if let Some(item) = self.items.get_mut(item) {
                    item.last_occurrence = last;
                }
            }
        }
        Reply::Made(index)
    }

    pub(super) fn cancel(&mut self, id: JobId) -> Result<Reply, Refusal> {
        let job = self.job(id)?;
        // ◆ A detached process survives between attempts, and a VM may run on it. So its worker decides whether to end it. A second cancel forces it.
        let goes_on = job.spec.work.outlives_attempts() && job.attempts_made > 0 && !job.cancel_requested;
        match job.state {
            JobState::Queued { .. } if goes_on => {
                self.change_job(id, |job| job.cancel_requested = true);
                Ok(Reply::Done)
            }
            JobState::Queued { .. } => {
                self.end_job(id, JobState::Cancelled);
                Ok(Reply::Done)
            }
            // The worker learns of it with its next heartbeat and ends the attempt, or its lease expires.
            JobState::Leased => {
                self.remove_batches(id);
                self.change_job(id, |job| job.cancel_requested = true);
                Ok(Reply::Done)
            }
            _ => Err(Refusal::held(format!("job {id} has ended"))),
        }
    }

    pub(super) fn retry(&mut self, id: JobId) -> Result<Reply, Refusal> {
        let job = self.job(id)?;
        if !matches!(job.state, JobState::Failed | JobState::Cancelled) {
            return Err(Refusal::held(format!("job {id} has not failed, and was not cancelled")));
        }
        // Something else may have happened in between. So make the same checks as for a new job, except the one for the
        // scheduled time, which belongs to this job.
        if job.spec.work.site().is_some_and(|work| work.task != SiteTask::Start) {
            return Err(Refusal::held(
                "the plan repeats its jobs; `tresor recovery continue` resumes a run",
            ));
        }
        let mut spec = job.spec.clone();
        spec.occurrence = None;
        self.check_work(&spec)?;
        self.check_room_for_job()?;
        if let Some(copy) = spec.work.backup_copy() {
            self.prepare_copy(spec.vault, copy);
        }
        let (now, index) = (self.clock.now, self.clock.applied);
        self.change_job(id, |job| {
            job.spec.work.part(index);
            job.state = JobState::Queued { not_before: now };
            job.cancel_requested = false;
            job.failure = None;
            job.ended = None;
            // A person asked for it, so count the tries again from the start.
            job.attempts_made = 0;
        });
        Ok(Reply::Made(id.0))
    }

    /// Fails queued jobs whose point is gone, because they can never run.
    pub(super) fn end_readers_of(&mut self, point: PointId) {
        let readers = self.views.readers_of.get(&point).into_iter().flatten().copied();
        for id in readers.collect::<Vec<JobId>>() {
            self.change_job(id, |job| {
                job.failure = Some(Failure {
                    kind: failure::Kind::Missing,
                    message: format!("point {point} is gone"),
                    hint: String::from("tresor point list"),
                });
            });
            self.end_job(id, JobState::Failed);
        }
    }

    /// Ends a job, and evicts the oldest ended jobs if the history is full.
    pub(super) fn end_job(&mut self, id: JobId, state: JobState) {
        let now = self.clock.now;
        self.change_job(id, |job| {
            job.state = state;
            job.ended = Some(now);
        });
        if !matches!(state, JobState::Done { .. }) {
            self.note_part_failed(id);
        }
        if state == JobState::Cancelled {
            self.note_store_cancelled(id);
        }
        self.limits.remove(&LimitSubject::Job(id));
        self.end_division(id);
        self.end_copy(id, state);
        self.end_mass_items(id);
        for _ in 0..self.views.ended.len().saturating_sub(ENDED_JOBS_MAX).min(2) {
            if let Some(&(_, oldest)) = self
                .views
                .ended
                .iter()
                .find(|(_, job)| !self.grants_detached_reads(*job))
            {
                self.forget_job(oldest);
            }
        }
        if self.is_routine(id) {
            self.routine.insert(id, ());
        }
        if let Some((&oldest, ())) = self.routine.first().filter(|_| self.routine.len() > ROUTINE_JOBS_MAX) {
            self.forget_job(oldest);
        }
    }

    /// Whether a job is a success of replication. These would flush all other jobs from the history within hours.
    pub fn is_routine(&self, id: JobId) -> bool {
        let job = self.jobs.get(&id).filter(|job| self.sites.contains(&job.spec.vault));
        job.is_some_and(|job| {
            let is_frequent = |work: &SiteJob| {
                matches!(
                    work.task,
                    SiteTask::Read | SiteTask::Replicate | SiteTask::Autostart | SiteTask::Report
                )
            };
            let is_frequent =
                job.spec.is_replication() || job.copies_to().is_some() || job.spec.work.site().is_some_and(is_frequent);
            is_frequent && job.by == Actor::Cluster && matches!(job.state, JobState::Done { .. })
        })
    }

    pub(super) fn forget_job(&mut self, id: JobId) {
        self.routine.remove(&id);
        if let Some(job) = self.jobs.remove(&id) {
            self.views.note_job(Goes, id, &job, needs!(self));
            job.attempts.iter().for_each(|attempt| self.drop_log(attempt.epoch));
        }
    }
}
