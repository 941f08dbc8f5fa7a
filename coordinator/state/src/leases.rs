//! Leases: a worker's right to run an attempt, from the grant to its end.
//!
//! A lease has the log index of its grant as its epoch, and the same entry opens the attempt's session under the same number. What a worker reports
//! names both, and counts only while the job's newest attempt has that epoch and the session is open: so of all workers that believe in a
//! lease of one job, at most one can complete it, and only once.

use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::failure;
use tresor_vocabulary::ids::{Epoch, ItemId, JobId, PointId, SessionId, VaultId, WorkerId};
use tresor_vocabulary::level::Level;
use tresor_vocabulary::rule::{Rule, holds};

use super::audit::Described;
use super::command::{CommittedPoint, Completion, Failure, Outcome, VaultClaim, Work};
use super::entry::{Actor, Time};
use super::indexes::Change::{Comes, Goes};
use super::reply::{Refusal, Reply};
use super::rows::{Attempt, FailedAt, Job, JobState, Point, Session, VaultState};
use super::slots::check_bits;
use super::stores::{StoreTask, Stores};
use super::texts::{check_batch, shortened};
use super::verify_results::Said;
use super::{APART_MAX, ATTEMPTS_KEPT, POINTS_MAX, State};

/// Longest text of a failure that is kept, bytes: eight attempts of every remembered job may have one.
const FAILURE_TEXT_MAX: usize = 1024;

/// The level of a verify. It was checked when its job was queued; one that is not known says the least.
fn level_of(word: &str) -> Level {
    Level::of(word).unwrap_or(Level::Names)
}

impl Failure {
    /// As it is kept. Its texts are cut and not refused: the attempt has failed, however long the story.
    pub(super) fn short(&self) -> Self {
        Self {
            kind: self.kind,
            message: shortened(&self.message, FAILURE_TEXT_MAX),
            hint: shortened(&self.hint, FAILURE_TEXT_MAX),
        }
    }
}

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
        let running = self.running_on(worker);
        let (taken, max) = match job.spec.work.is_apart() {
            true => (running.apart, APART_MAX),
            false => (running.permits, u64::from(row.facts.permits)),
        };
        if taken >= max {
            let why = format!("worker {} has no free permit", row.name);
            return Err(Refusal::held(why));
        }
        if let Some(host) = job.spec.work.host()
            && host != row.name
        {
            let does = if job.spec.work.is_apart() { "runs" } else { "writes" };
            return Err(Refusal::held(format!("job {id} {does} on {host}, not on {}", row.name)));
        }
        if job.spec.work == Work::Delete && self.running_in(job.spec.vault) > 0 {
            return Err(Refusal::held("other jobs of the vault have to end first"));
        }
        let is_turning = |row: &Stores| !row.turning.is_empty();
        if !job.spec.work.items().is_empty() && self.stores.get(&job.spec.vault).is_some_and(is_turning) {
            return Err(Refusal::held("the vault is about to change to other stores"));
        }
        let pins = self.pins_of(job.spec.vault, &job.spec.work)?;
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
        for point in &row.pins {
            self.views.note_pin(Comes, *point);
        }
        self.sessions.insert(session, row);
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

    /// What a session of this work holds: the parent of a backup, what a reader reads.
    ///
    /// ◆ Refused when that is gone. A hidden point may still be read, but no point is made against it: [`State::newest_point`] is a visible one.
    fn pins_of(&self, vault: VaultId, work: &Work) -> Result<Vec<PointId>, Refusal> {
        match work {
            Work::Backup { .. } | Work::Together { .. } => {
                let is_protected = |item| self.items.get(item).is_some_and(|item| item.protected);
                if !work.items().iter().all(is_protected) {
                    return Err(Refusal::held("the item is no longer protected"));
                }
                Ok(self.parents_of(vault, work.items()))
            }
            Work::Restore { point, .. }
            | Work::RestoreMachine { point, .. }
            | Work::StartMachine { point, .. }
            | Work::Serve { point, .. }
            | Work::Files { point, .. }
            | Work::Verify { point: Some(point), .. } => {
                self.points.known("point", point)?;
                Ok(vec![*point])
            }
            Work::Verify { point: None, .. } | Work::Claim | Work::Catalogue | Work::Keys { .. } | Work::Delete => {
                Ok(Vec::new())
            }
            // What is given up while a cycle runs stays in the store until the next one.
            Work::Sweep { .. } | Work::Store { .. } => Ok(Vec::new()),
        }
    }

    /// The running attempt, if `epoch` is its fence.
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

    /// Whether `actor` may speak for an attempt: its worker, or the cluster.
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

    /// Ends the running attempt without a result: the session is aborted, and the job waits again, has failed or is cancelled.
    pub(super) fn end_attempt(&mut self, id: JobId, failure: Option<&Failure>, retry_at: Option<Time>) {
        let now = self.clock.now;
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        // Of what is done apart, only its worker says that it has ended.
        let is_wanted = !job.cancel_requested || job.spec.work.is_apart();
        let cancelled = !is_wanted || failure.is_some_and(|failure| failure.kind == failure::Kind::Cancelled);
        let mut work = job.spec.work.clone();
        let all = work.items().to_vec();
        if let Work::Together { items, .. } = &mut work {
            // Those that were unprotected meanwhile are not tried again.
            items.retain(|item| self.items.get(item).is_some_and(|item| item.protected));
        }
        work.part(self.clock.applied);
        let cancelled = cancelled || work.items().is_empty() && !all.is_empty();
        let vault = job.spec.vault;
        if let Some(attempt) = job.running() {
            self.close_session(attempt.session);
        }
        if let (Work::Store { store, task }, Some(failure)) = (&work, failure) {
            self.note_store_failed((vault, *store, *task), id, failure);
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
            // Out of the leases, whatever comes next.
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
                    item.last_failure = Some(FailedAt {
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

    /// ◆ A closed session has no row, and its number is never given again: nothing that it still sends counts.
    pub(super) fn close_session(&mut self, session: SessionId) {
        if let Some(row) = self.sessions.remove(&session) {
            for point in row.pins {
                self.views.note_pin(Goes, point);
            }
        }
    }

    /// Whether exactly this was reported and taken before. A worker that lost the answer (the leader changed) has to hear it when it asks again: told
    /// that it is fenced, it would throw its bitmap away and read whole disks next time.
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
            (Outcome::Machines(done), Work::Backup { .. }) => done.made.first().map(|made| made.point.point),
            _ => None,
        };
        attempt.epoch == completion.epoch
            && attempt.session == completion.session
            && made == point
            && Self::check_speaker(actor, attempt).is_ok()
    }

    /// ◆ One entry completes the attempt, commits the session and shows the point.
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
        let started = attempt.started;
        let (outcome, placed, inherited) = completion.outcome.parts();
        // ◆ It claimed a store that was the main one when it began. The present one may have neither this claim nor the points that were read there.
        if work == Work::Claim && self.is_of_former_main(vault, completion.session) {
            return Err(Refusal::held("the vault has another main store since"));
        }
        let whole_in = self.check_placed((vault, completion.session), &work, placed)?;
        let put = (vault, completion.session);
        let (counts, point) = match (outcome, &work) {
            (Outcome::Backup(point), Work::Backup { item, keep_until }) => {
                self.check_commit(index, vault, completion.session, point)?;
                self.commit_point(*item, *keep_until, started, point);
                self.owe(put, vec![point.point], (placed, whole_in), point.counts);
                self.catalogue_falls_behind(vault);
                (point.counts, Some(point.point))
            }
            (Outcome::Machines(done), Work::Backup { .. } | Work::Together { .. }) => {
                self.check_machines_done(index, (vault, completion.session), &work, done)?;
                self.take_machines(&work, (started, completion.epoch), done);
                let points = done.made.iter().map(|made| made.point.point).collect();
                self.owe(put, points, (placed, whole_in), done.counts);
                self.note_made(id, done);
                self.catalogue_falls_behind(vault);
                if !done.failed.is_empty() {
                    self.add_stored(vault, done.counts);
                    self.go_on_with_failed(id, done);
                    return Ok(Reply::Done);
                }
                let is_one = matches!(work, Work::Backup { .. });
                let made = done.made.first().map(|made| made.point.point);
                (done.counts, made.filter(|_| is_one))
            }
            (
                Outcome::Verified {
                    counts,
                    harmed,
                    findings,
                    is_all,
                },
                Work::Verify { point, level },
            ) => {
                check_batch("harmed", harmed)?;
                let said = Said {
                    harmed,
                    is_all: *is_all,
                    findings: *findings,
                    damage: None,
                };
                self.take_findings(index, (id, completion.session), (vault, *point, level_of(level)), &said);
                (*counts, None)
            }
            (Outcome::Examined(found), Work::Verify { point, level }) => {
                check_batch("harmed", &found.harmed)?;
                let said = Said {
                    harmed: &found.harmed,
                    is_all: found.is_all,
                    findings: found.findings,
                    damage: Some((&found.damage, found.damage_is_all)),
                };
                self.take_findings(index, (id, completion.session), (vault, *point, level_of(level)), &said);
                (found.counts, None)
            }
            (Outcome::Claimed(claim), Work::Claim) => {
                self.set_claim(vault, *claim)?;
                self.sweep_under_claim(vault, None);
                self.find_stores_again(vault, inherited);
                (Counts::default(), None)
            }
            (Outcome::TakenOver { claim, damage }, Work::Claim) => {
                self.set_claim(vault, *claim)?;
                self.note_damage(vault, damage, false);
                self.sweep_under_claim(vault, None);
                self.find_stores_again(vault, inherited);
                (Counts::default(), None)
            }
            (Outcome::Adopted(found), Work::Claim) => {
                self.set_claim(vault, found.claim)?;
                self.note_damage(vault, &found.damage, false);
                self.sweep_under_claim(vault, Some(found.list));
                self.find_stores_again(vault, inherited);
                (Counts::default(), None)
            }
            (Outcome::Swept(swept), Work::Sweep { begin, part }) => {
                self.take_part(index, completion.session, vault, (*begin, *part), swept)?;
                self.owe(put, Vec::new(), (placed, whole_in), swept.counts);
                (swept.counts, None)
            }
            (Outcome::Copied { counts, copied }, Work::Store { store, task }) if *task == StoreTask::Copy => {
                self.take_copied(index, (vault, *store), completion.session, copied)?;
                let read = placed.map_or(&[][..], |placed| &placed.whole_in);
                self.note_keyed((vault, *store), completion.session, read);
                (*counts, None)
            }
            (Outcome::Examined(found), Work::Store { store, task })
                if matches!(task, StoreTask::Verify(_) | StoreTask::Test) =>
            {
                check_batch("harmed", &found.harmed)?;
                self.take_store_findings(index, (id, completion.session), (vault, *store, *task), found);
                (found.counts, None)
            }
            (Outcome::Examined(found), Work::Store { store, task }) if *task == StoreTask::Check => {
                check_batch("harmed", &found.harmed)?;
                let surprises = found
                    .harmed
                    .iter()
                    .filter(|point| self.is_believed_in(vault, *store, **point));
                let findings = surprises.count() as u64 + u64::from(!found.is_all);
                self.change_job(id, |job| job.findings = findings);
                (found.counts, None)
            }
            (Outcome::Done { counts }, Work::Store { store, task }) if *task == StoreTask::Empty => {
                self.forget_store(vault, *store);
                (*counts, None)
            }
            (
                Outcome::Done { counts },
                Work::Restore { .. }
                | Work::RestoreMachine { .. }
                | Work::StartMachine { .. }
                | Work::Serve { .. }
                | Work::Files { .. }
                | Work::Delete,
            ) => (*counts, None),
            (Outcome::Done { counts }, Work::Keys { key, .. }) => {
                if !key.is_empty() {
                    self.vaults.change(&vault, |vault| vault.spec.key.clone_from(key));
                    // Workers are told how it opens.
                    self.clock.vaults = self.clock.applied;
                }
                self.owe_keys(vault, placed);
                (*counts, None)
            }
            (Outcome::Done { counts }, Work::Catalogue) => {
                let put = Some((self.clock.now, completion.session));
                self.vaults.change(&vault, |vault| vault.catalogue = put);
                (*counts, None)
            }
            _ => return Err(Refusal::invalid("outcome", "is not what this job makes")),
        };
        self.close_session(completion.session);
        let now = self.clock.now;
        self.change_job(id, |job| {
            if let Some(attempt) = job.attempts.last_mut() {
                attempt.ended = Some(now);
            }
            // Several attempts of a deletion succeed, and machines of this job may have points from earlier ones.
            job.counts += counts;
        });
        if work == Work::Delete {
            if self.goes_on_deleting(vault) {
                self.change_job(id, |job| job.state = JobState::Queued { not_before: now });
                return Ok(Reply::Done);
            }
            self.note_deletion(id);
        }
        self.end_job(id, JobState::Done { point });
        if point.is_some() && self.stores.get(&vault).is_none_or(Stores::is_alone) {
            // The backup has found our claim. In a home without a running node, nobody else looks.
            self.clear_fault(vault, None);
        }
        if !matches!(work, Work::Store { .. }) {
            // What is copied was counted before.
            self.add_stored(vault, counts);
        }
        Ok(Reply::Done)
    }

    /// Shows the point of an item, after it was checked.
    pub(super) fn commit_point(
        &mut self,
        item: ItemId,
        keep_until: Option<Time>,
        started: Time,
        point: &CommittedPoint,
    ) {
        let now = self.clock.now;
        let row = Point {
            item,
            // The worker's clock is another one. Within the attempt, times of an item's points are in the order in which they came to count,
            // so that a clock that is ahead does not keep its point the newest, and the parent of all that follow.
            time: point.time.max(started).min(now),
            keep_until,
            manifest: point.manifest,
            consistency: point.consistency,
            hidden: None,
            held: None,
            harmed: false,
        };
        self.enter_point(point.point, row);
        self.note_lacking(&point.slots_missing);
        self.items.change(&item, |item| {
            item.last_success = Some(now);
            item.failures = 0;
            item.last_failure = None;
        });
    }

    fn add_stored(&mut self, vault: VaultId, counts: Counts) {
        if counts.bytes_stored > 0
            && let Some(vault) = self.vaults.get_mut(&vault)
        {
            vault.bytes_stored = vault.bytes_stored.saturating_add(counts.bytes_stored);
        }
    }

    /// The audit trail says that data were deleted, and who wanted it.
    fn note_deletion(&mut self, id: JobId) {
        if let Some(job) = self.jobs.get(&id) {
            let name = self.vaults.get(&job.spec.vault).map_or("?", |vault| &vault.spec.name);
            let mut what = format!("vault {name}: {} objects", job.counts.requests.delete);
            if !self
                .stores_with(job.spec.vault, |lifecycle| lifecycle.has_versions)
                .is_empty()
            {
                what.push_str("; their old versions stay in the bucket");
            }
            let by = job.by.clone();
            self.remember(Described::new("data deleted", &what), &by, &Reply::Done);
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
        Refusal::check_room("points", self.points.len(), POINTS_MAX)?;
        // A look at what no entry has said yet is none, and would pass every check below.
        if point.slot_map >= index || point.findings_seen >= index {
            return Err(Refusal::invalid("slot_map", "is of a later log than this"));
        }
        self.check_slots(session, &point.slots, point.slot_map)?;
        check_bits("slots_missing", &point.slots_missing)?;
        self.check_not_fenced(vault)?;
        let vault = self.vaults.known("vault", &vault)?;
        // ◆ Damage that was found since the session looked may lie under what it inherited.
        if point.findings_seen < vault.findings {
            return Err(Refusal::fenced(format!(
                "a verify found damage in vault {} meanwhile, so the backup has to check what it reused",
                vault.spec.name
            )));
        }
        Ok(())
    }

    fn set_claim(&mut self, id: VaultId, claim: VaultClaim) -> Result<(), Refusal> {
        let vault = self.vaults.known("vault", &id)?;
        // The same claim may be found again by a second attempt; a lower one, or another of its rank, is not ours any more.
        if let VaultState::Ready(before) = vault.state
            && claim != before
            && claim.n <= before.n
        {
            let why = format!("vault {} has claim {} already", vault.spec.name, before.n);
            return Err(Refusal::fenced(why));
        }
        self.vaults.change(&id, |vault| vault.state = VaultState::Ready(claim));
        self.clear_fault(id, None);
        self.clock.vaults = self.clock.applied;
        self.catalogue_falls_behind(id);
        Ok(())
    }
}
