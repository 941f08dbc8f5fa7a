//! What the leader knows about workers without the log: when it last heard of each, how far their jobs are, and when their leases end.
//!
//! Times are milliseconds of the leader's monotonic clock. A new leader has not heard of anybody. It gives every lease its
//! full length again, so that a change of leaders alone ends none. Only results are logged, such as the end of a lease.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use prost::Message as _;
use tresor_proto::v1;
use tresor_vocabulary::ids::{Epoch, JobId, MachineId, MemberId, PointId, VaultId, WorkerId};

use super::capabilities::Skills;
use super::capacity::Rooms;
use super::group_barrier::Moments;
use super::index_warmup::Forming;
use super::inventory::{Seen, Sightings};
use super::limits::{is_host_of, running};
use super::shares::{Given, Said, Shared, Shares};
use super::timing::Timing;
use super::unfinished::Unfinished;
use crate::state::State;
use crate::state::limits::LimitSubject;
use crate::state::rows::{Vault, VaultState};

/// How long a lease lasts after it was granted or renewed, milliseconds. Long enough for a new leader (5 s) and a few lost beats.
pub const LEASE_MS: u64 = 30_000;
/// How often a worker is to beat, milliseconds: twice in a lease may be lost.
pub const BEAT_MS: u64 = 10_000;
/// A worker that was not heard of for so long gets no new leases, milliseconds.
pub const SILENT_MS: u64 = 25_000;
/// Jobs whose reports are remembered: who waits for a job asks within moments of its end.
pub(crate) const REPORTS_MAX: usize = 256;
/// Largest report that is remembered, bytes: some thousand findings. A backup of 128 disks has less than 20 KB.
pub(crate) const REPORT_BYTES_MAX: usize = 1 << 20;

/// Attempts that have ended of which it is remembered how far they were said to be: for the logs of those that nobody reported.
pub(crate) const LAST_HEARD_MAX: usize = 1024;

/// How far a job is, as its worker said last.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct JobProgress {
    pub stage: String,
    pub bytes_done: u64,
    pub bytes_total: u64,
    pub bytes_stored: u64,
    /// Of a job that serves a point: where its disks are.
    pub served: Vec<v1::ServedDisk>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Held {
    epoch: Epoch,
    until: u64,
    progress: JobProgress,
}

/// What was heard of an attempt last.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LastHeard {
    pub at: u64,
    pub progress: JobProgress,
}

/// When a worker was heard of, and what it said.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Heard {
    pub life: [u8; 16],
    pub at: u64,
    /// Its wall clock minus ours, milliseconds.
    pub clock_ms: i64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SaidLease {
    pub job: JobId,
    /// The fence.
    pub epoch: Epoch,
    pub progress: JobProgress,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BeatAnswer {
    pub held: Vec<(JobId, Epoch)>,
    /// Those of them that are to end.
    pub cancelled: Vec<(JobId, Epoch)>,
}

/// The leader's knowledge of workers.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Presence {
    workers: BTreeMap<WorkerId, Heard>,
    leases: BTreeMap<JobId, Held>,
    /// What was heard last of attempts that have ended; the oldest are forgotten.
    ended: BTreeMap<Epoch, LastHeard>,
    /// When the certificates end that workers showed last, Unix seconds.
    certificates: BTreeMap<WorkerId, i64>,
    /// Vaults whose newest catalogue had no room for all of their rows.
    cut: BTreeSet<VaultId>,
    /// Vaults whose keys commands lend now.
    lent: BTreeSet<VaultId>,
    /// Its one worker is in this process, and begins when there is work: it is not missed before.
    begins_when_needed: bool,
    /// Coordinator and worker are one process, the node of a home.
    is_of_home: bool,
    /// What attempts made, in detail.
    reports: BTreeMap<JobId, (Epoch, Arc<v1::Report>)>,
    /// How limits are divided among workers.
    shares: Shares,
    /// Whether slots of the index lack owners.
    forming: Forming,
    /// How long it waits for them.
    timing: Timing,
    /// Machines that workers see. Shared, because copies of all of this are made for every look.
    machines: Arc<Sightings>,
    /// Groups on the way to one moment.
    pub moments: Moments,
    /// How full stores are.
    pub rooms: Rooms,
    /// When stores were looked at.
    pub checks: super::checks::Checks,
    /// Disks that restores in place have not finished.
    pub unfinished: Unfinished,
    /// What each worker knows, and in which life it said so.
    skills: BTreeMap<WorkerId, ([u8; 16], Skills)>,
    /// Workers whose last heartbeat shows that they cannot check stores.
    pub without_checks: BTreeSet<WorkerId>,
    /// Coordinators that do not know all that this program knows, or have not said so, and what they know.
    behind: BTreeMap<MemberId, Skills>,
    /// Points that processes read whose jobs the log does not know.
    read: BTreeMap<WorkerId, BTreeSet<PointId>>,
    /// Vaults in which a command wants space to be freed and stores to be filled, if this coordinator stands for one.
    wanted: BTreeSet<VaultId>,
    /// When a job failed last in a vault because something did not answer, by the monotonic clock.
    unanswered: BTreeMap<VaultId, u64>,
    /// When it began to lead.
    began: u64,
}

impl Presence {
    /// Notes when the certificate ends that a worker showed, Unix seconds; none: it showed none that is known here, and what it showed before may have
    /// been renewed since.
    pub fn note_certificate(&mut self, worker: WorkerId, ends: Option<i64>) {
        match ends {
            Some(ends) => self.certificates.insert(worker, ends),
            None => self.certificates.remove(&worker),
        };
    }

    /// When the certificate of a worker ends, Unix seconds, if it has shown one.
    pub fn certificate_ends(&self, worker: WorkerId) -> Option<i64> {
        self.certificates.get(&worker).copied()
    }

    /// When the certificates end that workers showed last, Unix seconds.
    pub fn certificates(&self) -> impl Iterator<Item = (WorkerId, i64)> + '_ {
        self.certificates.iter().map(|(worker, ends)| (*worker, *ends))
    }

    /// Notes whether all of a vault's rows fitted into the catalogue that was just encoded.
    pub fn note_catalogue(&mut self, vault: VaultId, is_whole: bool) {
        if is_whole {
            self.cut.remove(&vault);
        } else {
            self.cut.insert(vault);
        }
    }

    /// Whether the newest catalogue of a vault had no room for all of its rows, as far as this coordinator knows.
    pub fn is_cut(&self, vault: VaultId) -> bool {
        self.cut.contains(&vault)
    }

    /// Notes which points processes on a worker's host read for jobs that the log does not know: a log that lost its newest entries may have had those jobs.
    pub fn note_read(&mut self, worker: WorkerId, points: BTreeSet<PointId>) {
        match points.is_empty() {
            true => self.read.remove(&worker),
            false => self.read.insert(worker, points),
        };
    }

    /// Whether such a process reads a point, as far as its worker was heard.
    pub fn is_read(&self, point: PointId) -> bool {
        self.read.values().any(|points| points.contains(&point))
    }

    /// Notes the vaults whose keys commands lend now.
    pub fn note_lent(&mut self, vaults: BTreeSet<VaultId>) {
        self.lent = vaults;
    }

    /// The vaults whose keys commands lend now.
    pub fn lent(&self) -> &BTreeSet<VaultId> {
        &self.lent
    }

    /// Whether nobody here can open a vault: its key is not in the log, and no command lends it. Who deletes its data needs no key.
    pub fn lacks_key(&self, state: &State, vault: VaultId) -> bool {
        let needs_one = |row: &Vault| !row.has_key() && !matches!(row.state, VaultState::Deleting { .. });
        state.vaults().get(&vault).is_some_and(needs_one) && !self.lent.contains(&vault)
    }

    /// Of a coordinator that stands for one command of a person: its one worker is there whenever there is work.
    pub fn of_one_command() -> Self {
        Self {
            begins_when_needed: true,
            ..Self::of_one_process()
        }
    }

    /// Of the coordinator of a home that is served: its one worker is in its process, and that of an earlier process ended with it. So nobody has a share of a
    /// limit that was given before.
    pub fn of_one_process() -> Self {
        Self {
            is_of_home: true,
            shares: Shares::of_one_process(),
            ..Self::default()
        }
    }

    /// Whether coordinator and worker are one process, the node of a home.
    pub fn is_of_home(&self) -> bool {
        self.is_of_home
    }

    /// Of a leader that began now, after that entry of the log: what leaders before it knew of workers is not known to it.
    pub fn of_new_leader(now: u64, entry: u64, timing: Timing) -> Self {
        Self {
            shares: Shares::of_new_leader(now, timing.lease_ms, entry),
            timing,
            moments: Moments::of_new_leader(entry),
            began: now,
            ..Self::default()
        }
    }

    /// Notes what a worker knows in this life.
    pub fn note_skills(&mut self, worker: WorkerId, life: [u8; 16], skills: Skills) {
        self.skills.insert(worker, (life, skills));
    }

    /// What a worker has said in its present life that it knows. That of a home is of the same program as its coordinator.
    pub fn skills_of(&self, state: &State, worker: WorkerId) -> Skills {
        if self.is_of_home {
            return Skills::ALL;
        }
        let life = state.workers().get(&worker).and_then(|row| row.life);
        let said = self.skills.get(&worker).filter(|(said, _)| Some(*said) == life);
        said.map(|(_, skills)| *skills).unwrap_or_default()
    }

    /// Whether a worker knows all that this cluster does already.
    pub fn is_skilled(&self, state: &State, worker: WorkerId) -> bool {
        self.skills_of(state, worker).covers(Skills::used(state))
    }

    /// Whether the present life of a worker was heard of, and does not know all that this cluster does. One that was not heard yet may know it.
    pub fn is_outdated(&self, state: &State, worker: WorkerId) -> bool {
        let needed = Skills::used(state);
        if needed == Skills::default() {
            return false;
        }
        let life = state.workers().get(&worker).and_then(|row| row.life);
        let is_heard = self.workers.get(&worker).is_some_and(|heard| Some(heard.life) == life);
        is_heard && !self.skills_of(state, worker).covers(needed)
    }

    /// Notes which coordinators do not know all that this program knows, or have not said so, and what they know.
    pub fn note_behind(&mut self, members: BTreeMap<MemberId, Skills>) {
        self.behind = members;
    }

    /// Coordinators that lack a skill, or have not said that they have it.
    pub fn behind(&self, needed: Skills) -> impl Iterator<Item = MemberId> {
        let behind = self.behind.iter().filter(move |(_, skills)| !skills.covers(needed));
        behind.map(|(id, _)| *id)
    }

    /// Notes that a job failed because something did not answer. It may have been a store.
    pub fn note_unanswered(&mut self, vault: VaultId, now_ms: u64) {
        self.unanswered.insert(vault, now_ms);
    }

    /// When a job failed last in a vault because something did not answer.
    pub(crate) fn unanswered(&self, vault: VaultId) -> Option<u64> {
        self.unanswered.get(&vault).copied()
    }

    /// Whether this coordinator stands for one command of a person.
    pub fn is_of_one_command(&self) -> bool {
        self.begins_when_needed
    }

    /// Notes that a command wants the space of a vault to be freed, and its stores to be filled.
    pub fn want_space(&mut self, vault: VaultId) {
        self.wanted.insert(vault);
    }

    /// Whether this coordinator frees space in a vault, and fills its stores. One that stands for a command does so only where a command wants it: a person who
    /// restores a point waits for nothing else.
    pub fn frees_space(&self, vault: VaultId) -> bool {
        !self.begins_when_needed || self.wanted.contains(&vault)
    }

    /// Takes which machines a worker sees: all of them.
    pub fn note_machines(&mut self, state: &State, worker: WorkerId, machines: BTreeMap<MachineId, Seen>) {
        let is_there = |worker: WorkerId| state.workers().get(&worker).is_some_and(|row| !row.removed);
        if self.machines.are(worker, &machines) && self.machines.workers().all(is_there) {
            return;
        }
        let known = Arc::make_mut(&mut self.machines);
        known.keep(is_there);
        known.note(worker, machines);
    }

    /// Machines that workers see.
    pub fn machines(&self) -> &Sightings {
        &self.machines
    }

    /// Whether every worker has had the time to tell which machines it sees.
    pub fn knows_machines(&self, now: u64) -> bool {
        self.is_of_home || now.saturating_sub(self.began) >= self.timing.machines_ms
    }

    /// Whether a worker has a machine now. The one worker of a home is asked for any: it may not run before there is work.
    pub(crate) fn has_machine(&self, worker: WorkerId, machine: MachineId) -> bool {
        self.is_of_home || self.machines.place(machine).is_some_and(|(at, _)| at == worker)
    }

    /// Notes whether slots of the index have no owner that answers, though some worker may have them.
    pub fn note_owners(&mut self, lacks_owners: bool, now: u64) {
        self.forming.note(lacks_owners, now, self.timing.heard_ms);
    }

    /// Whether backups wait until the slots of the index have owners.
    pub fn holds_backups(&self, now: u64) -> bool {
        self.forming.holds_backups(now)
    }

    /// How long it waits for workers.
    pub fn timing(&self) -> Timing {
        self.timing
    }

    /// Answers what a worker says of its shares of limits: of every limit that it shares with others, what it acts on from now.
    pub fn share(
        &mut self,
        state: &State,
        worker: WorkerId,
        life: [u8; 16],
        said: &BTreeMap<LimitSubject, Said>,
        now: u64,
    ) -> BTreeMap<LimitSubject, Given> {
        let Some(row) = state.workers().get(&worker) else {
            return BTreeMap::new();
        };
        let shared = state.limits().iter().filter(|(subject, _)| match subject {
            LimitSubject::Store(_) => true,
            LimitSubject::Host(_) => is_host_of(subject, row),
            LimitSubject::Worker(_) | LimitSubject::Job(_) => false,
        });
        shared
            .map(|(subject, limit)| {
                let jobs = running(state, subject);
                let shared = Shared {
                    subject,
                    since: limit.since,
                    jobs: &jobs,
                };
                let said = said.get(subject).copied().unwrap_or_default();
                let given = self
                    .shares
                    .exchange(shared, (worker, life), said, now, self.timing.lease_ms);
                (subject.clone(), given)
            })
            .collect()
    }

    /// Remembers what an attempt made, for those who wait for its job. One that is too large is forgotten at once, and so is that of the oldest job when
    /// there are too many.
    pub fn note_report(&mut self, job: JobId, epoch: Epoch, report: v1::Report) {
        if report.encoded_len() > REPORT_BYTES_MAX {
            return;
        }
        self.reports.insert(job, (epoch, Arc::new(report)));
        while self.reports.len() > REPORTS_MAX {
            self.reports.pop_first();
        }
    }

    /// What an attempt made, if it is remembered.
    pub fn report(&self, job: JobId, epoch: Epoch) -> Option<Arc<v1::Report>> {
        let (of, report) = self.reports.get(&job)?;
        (*of == epoch).then(|| Arc::clone(report))
    }

    /// Notes that a worker lives.
    pub fn hear(&mut self, worker: WorkerId, life: [u8; 16], clock_ms: i64, now: u64) {
        let heard = Heard {
            life,
            at: now,
            clock_ms,
        };
        self.workers.insert(worker, heard);
    }

    /// Renews the leases that a worker says it has, as far as the log agrees.
    pub fn beat(
        &mut self,
        state: &State,
        worker: WorkerId,
        life: [u8; 16],
        said: &[SaidLease],
        now: u64,
    ) -> BeatAnswer {
        let mut answer = BeatAnswer::default();
        for lease in said {
            let Some(job) = state.jobs().get(&lease.job) else {
                continue;
            };
            let holds = job.running().is_some_and(|attempt| {
                attempt.worker == worker && attempt.epoch == lease.epoch && attempt.life == life
            });
            if !holds {
                continue;
            }
            let before = self.leases.insert(
                lease.job,
                Held {
                    epoch: lease.epoch,
                    until: now + self.timing.lease_ms,
                    progress: lease.progress.clone(),
                },
            );
            if let Some(before) = before.filter(|before| before.epoch != lease.epoch) {
                self.note_ended(before);
            }
            answer.held.push((lease.job, lease.epoch));
            if job.cancel_requested {
                answer.cancelled.push((lease.job, lease.epoch));
            }
        }
        answer
    }

    /// Leases that have ended: whose worker was not heard of in time, is removed, or has another life. Leases that were not known yet get a full
    /// term; what is known of ended jobs is dropped.
    pub fn expired(&mut self, state: &State, now: u64) -> Vec<(JobId, Epoch)> {
        let mut expired = Vec::new();
        let mut known = BTreeMap::new();
        for id in state.leases() {
            let Some(attempt) = state.jobs().get(&id).and_then(|job| job.running()) else {
                continue;
            };
            let held = match self.leases.remove(&id) {
                Some(held) if held.epoch == attempt.epoch => held,
                other => {
                    other.into_iter().for_each(|held| self.note_ended(held));
                    Held {
                        epoch: attempt.epoch,
                        until: now + self.timing.lease_ms,
                        progress: JobProgress::default(),
                    }
                }
            };
            // Another life of the worker cannot continue the work of the earlier one.
            let alive = state
                .workers()
                .get(&attempt.worker)
                .is_some_and(|worker| !worker.removed && worker.life == Some(attempt.life));
            if !alive || held.until <= now {
                expired.push((id, attempt.epoch));
            }
            known.insert(id, held);
        }
        for held in std::mem::replace(&mut self.leases, known).into_values() {
            self.note_ended(held);
        }
        expired
    }

    fn note_ended(&mut self, held: Held) {
        // Nobody ever heard where this one was, so there is nothing to report.
        if held.progress.stage.is_empty() {
            return;
        }
        let last = LastHeard {
            at: held.until.saturating_sub(self.timing.lease_ms),
            progress: held.progress,
        };
        self.ended.insert(held.epoch, last);
        while self.ended.len() > LAST_HEARD_MAX {
            self.ended.pop_first();
        }
    }

    /// What was heard of an attempt last, whether it still runs or not.
    pub fn last_heard(&self, job: JobId, epoch: Epoch) -> Option<LastHeard> {
        let running = self.leases.get(&job).filter(|held| held.epoch == epoch);
        let running = running
            .filter(|held| !held.progress.stage.is_empty())
            .map(|held| LastHeard {
                at: held.until.saturating_sub(self.timing.lease_ms),
                progress: held.progress.clone(),
            });
        running.or_else(|| self.ended.get(&epoch).cloned())
    }

    /// What was heard of a worker last.
    pub fn heard(&self, worker: WorkerId) -> Option<Heard> {
        self.workers.get(&worker).copied()
    }

    /// The wall clocks of workers minus ours, as each said last, milliseconds.
    pub fn clocks(&self) -> impl Iterator<Item = i64> + '_ {
        self.workers.values().map(|heard| heard.clock_ms)
    }

    /// Whether a worker may get new leases: heard of lately, in the life that is registered.
    pub fn is_present(&self, state: &State, worker: WorkerId, now: u64) -> bool {
        let life = state.workers().get(&worker).and_then(|row| row.life);
        if self.begins_when_needed && life.is_some() {
            return true;
        }
        self.workers
            .get(&worker)
            .is_some_and(|heard| Some(heard.life) == life && now.saturating_sub(heard.at) < self.timing.silent_ms)
    }

    /// How far a job is.
    pub fn progress(&self, job: JobId) -> Option<&JobProgress> {
        self.leases.get(&job).map(|held| &held.progress)
    }
}
