//! Leases: a worker's right to run an attempt, from the grant to its end.
//!
//! A lease's epoch is the log index of its grant, and the same entry opens the attempt's session under the same number.
//! A worker's report names both. It is accepted only while the job's newest attempt has that epoch and the session is open.
//! So of all workers that believe they hold a job's lease, at most one can complete it, and only once.

use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::failure;
use tresor_vocabulary::ids::{Epoch, ItemId, JobId, PointId, SessionId, VaultId, WorkerId};
use tresor_vocabulary::rule::{Rule, holds};

use super::command::{CommittedPoint, Completion, Failure, Outcome, Work};
use super::entry::{Actor, Time};
use super::indexes::Change::{Comes, Goes};
use super::observations::OBSERVATIONS_FORM;
use super::rows::{Attempt, Job, JobFailure, JobState, Point, Session};
use super::slots::check_bits;
use super::stores::Stores;

use super::work::{AttemptEnding, Completed};
use super::{ATTEMPTS_KEPT, DETACHED_MAX, State};
use crate::locks::LockTask;
use crate::work::{GroupBackupJob, LocksJob, StoreJob};

impl State {
    pub(super) fn lease(&mut self, index: u64, id: JobId, worker: WorkerId, life: [u8; 16]) -> Result<Reply, Refusal> {
        let job = self.job(id)?;
        let now = self.clock.now;
        match job.state {
            JobState::Queued { not_before } if not_before <= now => {}
            JobState::Queued { .. } => return Err(Refusal::held(format!("job {id} waits"))),
            _ => return Err(Refusal::fenced(format!("job {id} does not wait for a worker"))),
        }
        let row = self.present_worker(worker)?;
        if row.life != Some(life) {
            return Err(Refusal::fenced(format!("worker {} has another life", row.name)));
        }
        if row.drained {
            return Err(Refusal::held(format!("worker {} drains", row.name)));
        }
        if !row.facts.jobs {
            return Err(Refusal::held(format!("worker {} runs no jobs", row.name)));
        }
        self.check_lasting_host(worker, &job.spec.work)?;
        self.check_trusted(worker, &job.spec)?;
        let (taken, max) = match job.spec.work.is_detached() {
            true => (self.running_on(worker).apart, DETACHED_MAX),
            false => (
                self.permits_taken(worker, job.spec.work.is_maintenance()),
                u64::from(row.facts.permits),
            ),
        };
        // Memory bounds the VMs of a plan.
        if taken >= max
            && !self.skips_permit(&job.spec)
            && !(job.spec.work.is_detached() && self.sites.contains(&job.spec.vault))
        {
            let why = format!("worker {} has no free permit", row.name);
            return Err(Refusal::held(why));
        }
        if let Some(host) = job.spec.work.host()
            && host != row.name
        {
            let does = if job.spec.work.is_detached() { "runs" } else { "writes" };
            return Err(Refusal::held(format!("job {id} {does} on {host}, not on {}", row.name)));
        }
        if job.spec.work == Work::Delete && self.running_in(job.spec.vault) > 0 {
            return Err(Refusal::held("other jobs of the vault have to end first"));
        }
        let is_turning = |row: &Stores| !row.turning.is_empty();
        if !job.spec.work.items().is_empty() && self.stores.get(&job.spec.vault).is_some_and(is_turning) {
            return Err(Refusal::held("the vault is about to change to other stores"));
        }
        let pins = self.pins_of(job.spec.vault, &job.spec.work, worker)?;
        let restore = self.is_source(worker).then(|| job.spec.work.clone());
        let (epoch, session) = (Epoch(index), SessionId(index));
        let copies_to = job.copies_to();
        let session = match job.attempts.last() {
            Some(before) if !holds(Rule::Session) => before.session,
            _ => session,
        };
        let row = Session {
            vault: job.spec.vault,
            job: id,
            epoch,
            start_epoch: self.list_number(job.spec.vault),
            pins,
            writes: !job.spec.work.items().is_empty(),
        };
        if let Work::Locks(LocksJob {
            store,
            task: LockTask::Lock(_, until),
        }) = job.spec.work
        {
            // The attempt may lock the header, and then fail.
            self.disown_doubted_locks(row.vault, store, until);
        }
        for point in &row.pins {
            self.views.note_pin(Comes, *point);
        }
        self.sessions.insert(session, row);
        if let Some(work) = restore {
            self.invite_restored_vm(worker, &work);
        }
        let mut forgotten = Vec::new();
        self.change_job(id, |job| {
            job.state = JobState::Leased;
            job.attempts_made += 1;
            job.attempts.push(Attempt {
                worker,
                life,
                epoch,
                session,
                started: now,
                ended: None,
                failure: None,
            });
            let surplus = job.attempts.len().saturating_sub(ATTEMPTS_KEPT);
            forgotten.extend(job.attempts.drain(..surplus).map(|attempt| attempt.epoch));
        });
        for epoch in forgotten {
            self.drop_log(epoch);
        }
        if let Some((vault, store)) = copies_to {
            self.try_left_out_again(vault, store);
        }
        Ok(Reply::Leased { epoch, session })
    }

    /// How many of a worker's permits are closed to a new job. Running maintenance closes them only to other maintenance.
    pub fn permits_taken(&self, worker: WorkerId, for_maintenance: bool) -> u64 {
        let running = self.running_on(worker);
        // ◆ All members must grant the same leases, and those of earlier log versions count every job.
        match for_maintenance || self.clock.form < OBSERVATIONS_FORM {
            // A batch must not delay the copy job of a recovery plan. Placement gives a batch only a wholly free permit.
            true => running.permits - running.batches,
            false => running.permits - running.maintenance,
        }
    }

    /// The points that a session of this work pins: a backup's parents, or the point that a reader reads.
    ///
    /// ◆ Refused if the point is gone. A soft-deleted point may be read, but is never a parent: [`State::newest_point`] returns a visible one.
    fn pins_of(&self, vault: VaultId, work: &Work, worker: WorkerId) -> Result<Vec<PointId>, Refusal> {
        let parents = |items| self.parents_among(vault, items, |point| self.may_inherit(point, worker));
        if let Some(point) = work.point() {
            self.points.known("point", &point)?;
            // A backup copy reads one point, and has a parent in its own vault.
            return Ok([vec![point], parents(work.items())].concat());
        }
        let is_protected = |item| self.items.get(item).is_some_and(|item| item.protected);
        match work.items() {
            [] => Ok(Vec::new()),
            items if items.iter().all(is_protected) => Ok(parents(items)),
            _ => Err(Refusal::held("the item is no longer protected")),
        }
    }

    /// The pinned points from which a session may inherit data. The point that a backup copy reads is in another vault.
    #[doc(hidden)]
    pub fn parents_in(&self, session: SessionId, work: &Work) -> Vec<PointId> {
        let origin = work
            .backup_copy()
            .map(|copy| copy.point)
            .or(work.rollback().map(|job| job.restore.point));
        let pins = self.sessions.get(&session).into_iter().flat_map(|row| &row.pins);
        pins.copied().filter(|point| Some(*point) != origin).collect()
    }

    /// The running attempt, if its epoch is `epoch`.
    pub(super) fn attempt(&self, id: JobId, epoch: Epoch) -> Result<(&Job, &Attempt), Refusal> {
        let job = self.job(id)?;
        match job.running() {
            Some(attempt) if attempt.epoch == epoch => Ok((job, attempt)),
            running if !holds(running.map_or(Rule::Abort, |_| Rule::Epoch)) => {
                let newest = running.or(job.attempts.last());
                newest
                    .map(|attempt| (job, attempt))
                    .ok_or_else(|| Refusal::missing("attempt", epoch))
            }
            Some(_) => Err(Refusal::fenced(format!("job {id} was leased anew"))),
            None => Err(Refusal::fenced(format!(
                "job {id} does not run under this lease any more"
            ))),
        }
    }

    /// Checks that `actor` may report on an attempt: only its worker and the cluster may.
    pub(super) fn check_speaker(actor: &Actor, attempt: &Attempt) -> Result<(), Refusal> {
        match actor {
            Actor::Cluster => Ok(()),
            Actor::Worker(_) if !holds(Rule::Epoch) => Ok(()),
            Actor::Worker(worker) if *worker == attempt.worker => Ok(()),
            other => Err(Refusal::denied(format!("{other} does not have this lease"))),
        }
    }

    pub(super) fn expire_lease(
        &mut self,
        actor: &Actor,
        id: JobId,
        epoch: Epoch,
        retry_at: Option<Time>,
    ) -> Result<Reply, Refusal> {
        let (_, attempt) = self.attempt(id, epoch)?;
        Self::check_speaker(actor, attempt)?;
        if let Some(job) = self.jobs.get(&id).filter(|job| job.spec.work == Work::Claim) {
            self.note_abandoned_claim(job.spec.vault);
        }
        let failure = Failure {
            kind: failure::Kind::Lost,
            message: String::from("the worker was not heard of in time"),
            hint: String::new(),
        };
        self.end_attempt(id, Some(&failure), retry_at);
        Ok(Reply::Done)
    }

    pub(super) fn fail(
        &mut self,
        actor: &Actor,
        id: JobId,
        epoch: Epoch,
        failure: &Failure,
        retry_at: Option<Time>,
    ) -> Result<Reply, Refusal> {
        let (_, attempt) = self.attempt(id, epoch)?;
        Self::check_speaker(actor, attempt)?;
        self.end_attempt(id, Some(&failure.short()), retry_at);
        Ok(Reply::Done)
    }

    /// Ends the running attempt without a result: the session is aborted, and the job is requeued, failed or cancelled.
    pub(super) fn end_attempt(&mut self, id: JobId, failure: Option<&Failure>, retry_at: Option<Time>) {
        let now = self.clock.now;
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        // Only its worker can report that a detached job has ended.
        let is_wanted = !job.cancel_requested || job.spec.work.outlives_attempts();
        let cancelled = !is_wanted || failure.is_some_and(|failure| failure.kind == failure::Kind::Cancelled);
        let mut work = job.spec.work.clone();
        let all = work.items().to_vec();
        if let Work::Together(GroupBackupJob { items, .. }) = &mut work {
            // Items that were unprotected meanwhile are not retried.
            items.retain(|item| self.items.get(item).is_some_and(|item| item.protected));
        }
        work.part(self.clock.applied);
        let cancelled = cancelled || work.items().is_empty() && !all.is_empty();
        let vault = job.spec.vault;
        if let Some(session) = job.running().map(|attempt| attempt.session) {
            self.close_session(session);
            self.count_unfinished_upload(vault, &all, session);
        }
        if let (Work::Store(StoreJob { store, task }), Some(failure)) = (&work, failure) {
            self.note_store_failed((vault, *store, *task), id, failure);
        }
        if work == Work::Claim && failure.is_none() {
            self.note_abandoned_claim(vault);
        }
        let failed = failure.cloned();
        self.change_job(id, |job| {
            if !cancelled {
                job.spec.work.clone_from(&work);
            }
            if let Some(attempt) = job.attempts.last_mut() {
                attempt.ended = Some(now);
                attempt.failure = failed;
            }
            // Leave the leased state first, whatever state follows.
            job.state = JobState::Queued {
                not_before: retry_at.unwrap_or(now),
            };
        });
        if cancelled {
            self.end_job(id, JobState::Cancelled);
        } else if retry_at.is_none() {
            self.end_job(id, JobState::Failed);
            for item in work.items() {
                if let Some(failure) = failure
                    && let Some(item) = self.items.get_mut(item)
                {
                    item.failures += 1;
                    item.last_failure = Some(JobFailure {
                        time: now,
                        failure: failure.clone(),
                        job: id,
                    });
                }
            }
        }
        for item in all {
            self.drop_item_if_empty(item);
        }
    }

    /// ◆ A closed session has no row, and its number is never reused, so all its later reports are refused.
    pub(super) fn close_session(&mut self, session: SessionId) {
        if let Some(row) = self.sessions.remove(&session) {
            for point in row.pins {
                self.views.note_pin(Goes, point);
            }
        }
    }

    /// Whether this exact completion was already accepted. A worker that lost the reply in a leader change must get success on its retry.
    /// If it were fenced instead, it would discard its dirty bitmap and read whole disks next time.
    fn is_taken(&self, actor: &Actor, completion: &Completion) -> bool {
        let Some(job) = self.jobs.get(&completion.job) else {
            return false;
        };
        let (JobState::Done { point }, Some(attempt)) = (job.state, job.attempts.last()) else {
            return false;
        };
        let (outcome, ..) = completion.outcome.parts();
        let made = match (outcome, &job.spec.work) {
            (Outcome::Backup(made), _) => Some(made.point),
            (Outcome::Machines(done), Work::Backup(_) | Work::Offered(_)) => {
                done.made.first().map(|made| made.point.point)
            }
            _ => None,
        };
        attempt.epoch == completion.epoch
            && attempt.session == completion.session
            && made == point
            && Self::check_speaker(actor, attempt).is_ok()
    }

    /// ◆ One entry completes the attempt, commits the session and makes the point visible.
    pub(super) fn complete(&mut self, index: u64, actor: &Actor, completion: &Completion) -> Result<Reply, Refusal> {
        let id = completion.job;
        if self.is_taken(actor, completion) {
            return Ok(Reply::Done);
        }
        let (job, attempt) = self.attempt(id, completion.epoch)?;
        Self::check_speaker(actor, attempt)?;
        let is_open = attempt.session == completion.session && self.sessions.contains(&completion.session);
        let is_open = is_open || !holds(Rule::Epoch) || !holds(Rule::Abort);
        if !is_open {
            return Err(Refusal::fenced(format!("session {} is not open", completion.session)));
        }
        let vault = job.spec.vault;
        let work = job.spec.work.clone();
        let (started, worker) = (attempt.started, attempt.worker);
        // A backup copy is manual or suspect only as `commit_copy` says.
        let is_copy = work.backup_copy().is_some();
        let is_manual = job.spec.occurrence.is_none() && !is_copy && !self.approvals.is_empty();
        let (outcome, placed, inherited) = completion.outcome.parts();
        let done = Completed {
            index,
            job: id,
            epoch: completion.epoch,
            session: completion.session,
            vault,
            work: &work,
            started,
            outcome,
            placed,
            whole_in: match (&work, outcome) {
                // The rollback has written new images, and no safety point.
                (Work::Rollback(_), Outcome::Done { .. }) => Vec::new(),
                _ => self.check_placed((vault, completion.session), &work, placed)?,
            },
            inherited,
        };
        let ending = work.kind().complete(self, &done)?;
        self.mark_unconfirmed_points(worker, outcome);
        if let Outcome::Measured(_, samples) = &completion.outcome
            && !is_copy
            && work.rollback().is_none()
        {
            samples
                .iter()
                .for_each(|(point, sample)| _ = self.observe(*point, *sample));
        }
        if let (AttemptEnding::Point(_, point), true) = (&ending, is_manual) {
            self.manual.insert(*point, ());
        }
        let (counts, point) = match ending {
            AttemptEnding::Done(counts) | AttemptEnding::Again(counts) => (counts, None),
            AttemptEnding::Point(counts, point) => (counts, Some(point)),
            AttemptEnding::Settled => return Ok(Reply::Done),
        };
        self.close_session(completion.session);
        let now = self.clock.now;
        self.change_job(id, |job| {
            if let Some(attempt) = job.attempts.last_mut() {
                attempt.ended = Some(now);
            }
            // Add, because a deletion has several successful attempts, and a group job may have points from earlier ones.
            job.counts += counts;
        });
        if matches!(ending, AttemptEnding::Again(_)) {
            self.change_job(id, |job| job.state = JobState::Queued { not_before: now });
            return Ok(Reply::Done);
        }
        self.end_job(id, JobState::Done { point });
        if point.is_some() && self.stores.get(&vault).is_none_or(Stores::is_alone) {
            // The backup has found our claim. In a home without a running node, nothing else checks it.
            self.clear_fault(vault, None);
        }
        if !matches!(work, Work::Store(_)) {
            // Copied bytes were counted when they were first stored.
            self.add_stored(vault, counts);
        }
        Ok(Reply::Done)
    }

    /// Commits an item's validated point.
    pub(super) fn commit_point(
        &mut self,
        item: ItemId,
        keep_until: Option<Time>,
        started: Time,
        point: &CommittedPoint,
    ) {
        self.enter_committed(item, keep_until, started, point);
        if let Some(row) = self.items.get(&item) {
            self.unfinished_backups.remove(&(row.spec.vault, item));
        }
        let now = self.clock.now;
        self.items.change(&item, |item| {
            item.last_success = Some(now);
            item.failures = 0;
            item.last_failure = None;
        });
    }

    /// As [`Self::commit_point`], for a point that does not count as a backup of its item.
    pub(super) fn enter_committed(
        &mut self,
        item: ItemId,
        keep_until: Option<Time>,
        started: Time,
        point: &CommittedPoint,
    ) {
        let now = self.clock.now;
        let row = Point {
            item,
            // The worker has its own clock. Clamping to the attempt keeps an item's points in commit order. Otherwise a clock
            // that is ahead would keep its point the newest, and the parent of all that follow.
            time: point.time.max(started).min(now),
            keep_until,
            manifest: point.manifest,
            consistency: point.consistency,
            hidden: None,
            held: None,
            harmed: false,
        };
        let term = self.term_of(item);
        self.change_tag(point.point, |tag| tag.lineage.term = term);
        if let Some(vault) = self.vault_of(&row) {
            self.change_integrity(vault, |row| row.newest_point = Some(point.point));
        }
        self.enter_point(point.point, row);
        self.note_lacking(&point.slots_missing);
    }

    pub(super) fn add_stored(&mut self, vault: VaultId, counts: Counts) {
        if counts.bytes_stored > 0
            && let Some(vault) = self.vaults.get_mut(&vault)
        {
            vault.bytes_stored = vault.bytes_stored.saturating_add(counts.bytes_stored);
        }
    }

    pub(super) fn check_commit(
        &self,
        index: u64,
        vault: VaultId,
        session: SessionId,
        point: &CommittedPoint,
    ) -> Result<(), Refusal> {
        if self.points.contains(&point.point) || self.given_up.contains(&point.point) {
            return Err(Refusal::exists("point", point.point));
        }
        self.check_room_for_points(vault, 1)?;
        // A version that the log has not reached yet is invalid, and would pass every check below.
        if point.slot_map >= index || point.findings_seen >= index {
            return Err(Refusal::invalid("slot_map", "is of a later log than this"));
        }
        self.check_slots(session, &point.slots, point.slot_map)?;
        check_bits("slots_missing", &point.slots_missing)?;
        self.check_not_fenced(vault)?;
        let vault = self.vaults.known("vault", &vault)?;
        // ◆ Damage that was found since the session last checked may affect data that it inherited.
        if point.findings_seen < vault.findings {
            return Err(Refusal::fenced(format!(
                "a verify found damage in vault {} meanwhile, so the backup has to check what it reused",
                vault.spec.name
            )));
        }
        Ok(())
    }
}
