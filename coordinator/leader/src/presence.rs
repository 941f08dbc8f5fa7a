//! The leader's in-memory knowledge of workers: last heartbeats, job progress and lease deadlines.
//!
//! Times are milliseconds of the leader's monotonic clock. A new leader starts empty and gives every lease a full term, so that
//! a leader change alone ends none. Only results are logged, such as the end of a lease.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use prost::Message as _;
use tresor_coordinator_state::State;
use tresor_coordinator_state::limits::LimitSubject;
use tresor_coordinator_state::rows::{Vault, VaultState, Worker};
use tresor_proto::v1;
use tresor_vocabulary::ids::{Epoch, JobId, MachineId, MemberId, PointId, VaultId, WorkerId};

use super::capabilities::Capabilities;
use super::capacity::StoreCapacities;
use super::group_barrier::GroupBarriers;
use super::index_warmup::IndexWarmup;
use super::inventory::{Listing, ReportedVm, VmInventory};
use super::limits::{is_host_of, running};
use super::managers::ManagerListing;
use super::providers::Providers;
use super::shares::{ReportedShare, ShareGrant, SharedLimit, Shares};
use super::timing::Timing;
use super::unfinished::Unfinished;

#[doc(hidden)]
pub use crate::released::presence::*;

/// Lease duration after a grant or renewal, in milliseconds. It outlasts an election (5 s) and a few lost heartbeats.
pub const LEASE_MS: u64 = 30_000;
/// Heartbeat interval, in milliseconds. Two heartbeats per lease may be lost.
pub const BEAT_MS: u64 = 10_000;
/// A worker without a heartbeat for this long gets no new leases, in milliseconds.
pub const SILENT_MS: u64 = 25_000;
/// Maximum cached job reports. A client that waits for a job fetches its report right after the end.
pub(crate) const REPORTS_MAX: usize = 256;
/// Maximum size of a cached report: some thousand verify errors. A backup of 128 disks has less than 20 KB.
pub(crate) const REPORT_BYTES_MAX: usize = 1 << 20;

/// Maximum ended attempts whose last progress is kept, for the logs of attempts that ended without a report.
pub(crate) const LAST_HEARD_MAX: usize = 1024;

/// A job's progress, as its worker last reported it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct JobProgress {
    pub stage: String,
    pub bytes_done: u64,
    pub bytes_total: u64,
    pub bytes_stored: u64,
    /// The exported disks, if the job serves a point.
    pub served: Vec<v1::ServedDisk>,
    /// The rate of the current phase, as the leader has measured it; 0 if unknown.
    pub bytes_per_second: u64,
    /// The latest error after which the job has repeated a request to a store; empty: none.
    pub retried_error: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct LeaseTimer {
    epoch: Epoch,
    until: u64,
    progress: JobProgress,
    /// The time and the bytes done at the first heartbeat of the current phase. An attempt that resumes earlier work begins above zero.
    phase_began: Option<(u64, u64)>,
    /// The last heartbeat that showed progress.
    moved_at: u64,
}

impl LeaseTimer {
    /// The timer after a heartbeat at `now`.
    fn renewed(before: Option<&Self>, lease: &ReportedLease, now: u64, lease_ms: u64) -> Self {
        let said = &lease.progress;
        let same_phase = before.filter(|before| {
            before.epoch == lease.epoch
                && before.progress.bytes_total == said.bytes_total
                && before.progress.bytes_done <= said.bytes_done
        });
        let (at, done) = same_phase
            .and_then(|before| before.phase_began)
            .unwrap_or((now, said.bytes_done));
        let rate = (said.bytes_done - done)
            .saturating_mul(1000)
            .checked_div(now.saturating_sub(at));
        let unmoved = same_phase.filter(|before| {
            let known = &before.progress;
            (&known.stage, known.bytes_done, known.bytes_stored) == (&said.stage, said.bytes_done, said.bytes_stored)
        });
        Self {
            moved_at: unmoved.map_or(now, |before| before.moved_at),
            epoch: lease.epoch,
            until: now + lease_ms,
            progress: JobProgress {
                bytes_per_second: rate.unwrap_or(0),
                ..said.clone()
            },
            phase_began: Some((at, done)),
        }
    }
}

/// An attempt's last reported progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LastProgress {
    pub at: u64,
    pub progress: JobProgress,
}

/// A worker's last heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LastHeartbeat {
    pub life: [u8; 16],
    pub at: u64,
    /// Its wall clock minus ours, milliseconds.
    pub clock_ms: i64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReportedLease {
    pub job: JobId,
    /// The fencing token.
    pub epoch: Epoch,
    pub progress: JobProgress,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BeatAnswer {
    pub held: Vec<(JobId, Epoch)>,
    /// The held leases whose jobs were cancelled.
    pub cancelled: Vec<(JobId, Epoch)>,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Presence {
    workers: BTreeMap<WorkerId, LastHeartbeat>,
    leases: BTreeMap<JobId, LeaseTimer>,
    /// The last progress of ended attempts. The oldest are evicted.
    ended: BTreeMap<Epoch, LastProgress>,
    /// Expiry of the certificate that each worker last presented, in Unix seconds.
    certificates: BTreeMap<WorkerId, i64>,
    /// Vaults whose newest catalogue was truncated.
    cut: BTreeSet<VaultId>,
    /// Vaults whose keys commands or key managers lend now.
    lent: BTreeSet<VaultId>,
    /// Single-command node: the only worker is in this process and starts on demand, so it never counts as offline.
    begins_when_needed: bool,
    /// Standalone mode: coordinator and worker are one process.
    is_of_home: bool,
    reports: BTreeMap<JobId, (Epoch, Arc<v1::Report>)>,
    shares: Shares,
    /// Whether index slots lack owners.
    forming: IndexWarmup,
    timing: Timing,
    /// In an `Arc`, because the whole struct is cloned for every pass.
    machines: Arc<VmInventory>,
    /// The log index of the last removal of a worker that `machines` reflects.
    removals: u64,
    pub providers: Arc<Providers>,
    /// Barriers of consistency groups in progress.
    pub moments: GroupBarriers,
    /// Free space in stores.
    pub rooms: StoreCapacities,
    pub checks: super::checks::Checks,
    pub drills: super::drills::Drills,
    /// The last item that the pass for backup copies examined.
    pub(crate) copy_cursor: Option<tresor_vocabulary::ids::ItemId>,
    pub health: super::health::WorkerHealth,
    pub key_checks: Arc<super::key_access::KeyChecks>,
    /// Vaults whose key job has a key of its own, such as a recovery kit.
    pub keyed_changes: BTreeSet<VaultId>,
    pub(crate) scans: super::sites::Scans,
    /// Disks left by interrupted in-place restores.
    pub unfinished: Unfinished,
    pub(crate) stalled: super::stalls::StalledVaults,
    /// Each worker's features, with the incarnation that reported them.
    skills: BTreeMap<WorkerId, ([u8; 16], Capabilities)>,
    /// Workers whose last heartbeat shows that they cannot check stores.
    pub without_checks: BTreeSet<WorkerId>,
    /// Coordinators that lack a feature of this version or have not reported it, with the features that they have.
    behind: BTreeMap<MemberId, Capabilities>,
    /// Points that detached processes read for jobs unknown to the log.
    read: BTreeMap<WorkerId, BTreeSet<PointId>>,
    /// On a single-command node, the vaults in which the command wants garbage collection and replication.
    wanted: BTreeSet<VaultId>,
    /// When a job in each vault last failed on an unreachable endpoint, by the monotonic clock.
    unanswered: BTreeMap<VaultId, u64>,
    pub(crate) refused: super::registration::RefusedHosts,
    /// The incarnations that have announced their exit.
    leaving: BTreeMap<WorkerId, [u8; 16]>,
    /// Workers whose last poll offered no permit. The log does not know their bound of memory.
    pub without_permit: BTreeSet<WorkerId>,
    /// When this coordinator became leader.
    began: u64,
}

impl Presence {
    /// Records the expiry of a worker's certificate, in Unix seconds. None drops the old value, since the certificate may have been renewed.
    pub fn note_certificate(&mut self, worker: WorkerId, ends: Option<i64>) {
        match ends {
            Some(ends) => self.certificates.insert(worker, ends),
            None => self.certificates.remove(&worker),
        };
    }

    /// Expiry of a worker's certificate in Unix seconds, if it has presented one.
    pub fn certificate_ends(&self, worker: WorkerId) -> Option<i64> {
        self.certificates.get(&worker).copied()
    }

    /// Expiry of the certificate that each worker last presented, in Unix seconds.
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

    /// Whether a vault's newest catalogue was truncated, as far as this coordinator knows.
    pub fn is_cut(&self, vault: VaultId) -> bool {
        self.cut.contains(&vault)
    }

    /// Records the points that a worker's detached processes read for unknown jobs. The log may have lost those jobs with its tail.
    pub fn note_read(&mut self, worker: WorkerId, points: BTreeSet<PointId>) {
        match points.is_empty() {
            true => self.read.remove(&worker),
            false => self.read.insert(worker, points),
        };
    }

    /// Whether a worker has reported that such a process reads the point.
    pub fn is_read(&self, point: PointId) -> bool {
        self.read.values().any(|points| points.contains(&point))
    }

    pub fn note_lent(&mut self, vaults: BTreeSet<VaultId>) {
        self.lent = vaults;
    }

    /// The vaults whose keys commands or key managers lend now.
    pub fn lent(&self) -> &BTreeSet<VaultId> {
        &self.lent
    }

    /// Whether a vault's key is neither in the log nor lent. Deleting a vault's data needs no key.
    pub fn lacks_key(&self, state: &State, vault: VaultId) -> bool {
        let needs_one = |row: &Vault| !row.has_key() && !matches!(row.state, VaultState::Deleting { .. });
        state.vaults().get(&vault).is_some_and(needs_one) && !self.lent.contains(&vault)
    }

    /// For a single-command node, whose only worker is available whenever there is work.
    pub fn of_one_command() -> Self {
        Self {
            begins_when_needed: true,
            ..Self::of_one_process()
        }
    }

    /// For a long-running standalone node. Its only worker is in this process, so no earlier worker still holds a share of a limit.
    pub fn of_one_process() -> Self {
        Self {
            is_of_home: true,
            shares: Shares::of_one_process(),
            ..Self::default()
        }
    }

    /// Whether this is a standalone node: coordinator and worker in one process.
    pub fn is_of_home(&self) -> bool {
        self.is_of_home
    }

    /// For a leader elected at `now`, after log index `entry`. It inherits no knowledge of workers.
    pub fn of_new_leader(now: u64, entry: u64, timing: Timing) -> Self {
        Self {
            shares: Shares::of_new_leader(now, timing.lease_ms, entry),
            timing,
            moments: GroupBarriers::of_new_leader(entry),
            began: now,
            ..Self::default()
        }
    }

    /// Records the features of this incarnation of a worker.
    pub fn note_capabilities(&mut self, worker: WorkerId, life: [u8; 16], skills: Capabilities) {
        self.skills.insert(worker, (life, skills));
    }

    #[doc(hidden)]
    #[deprecated(note = "use `note_capabilities`")]
    pub fn note_skills(&mut self, worker: WorkerId, life: [u8; 16], skills: Capabilities) {
        self.note_capabilities(worker, life, skills);
    }

    /// The features that a worker's current incarnation has reported. A standalone node's worker has all of them.
    pub fn skills_of(&self, state: &State, worker: WorkerId) -> Capabilities {
        if self.is_of_home {
            return Capabilities::ALL;
        }
        let life = state.workers().get(&worker).and_then(|row| row.life);
        let said = self.skills.get(&worker).filter(|(said, _)| Some(*said) == life);
        said.map(|(_, skills)| *skills).unwrap_or_default()
    }

    /// Whether a worker supports all features that this cluster uses.
    pub fn is_skilled(&self, state: &State, worker: WorkerId) -> bool {
        self.skills_of(state, worker).covers(Capabilities::used(state))
    }

    /// Whether a worker's current incarnation is known to lack a feature that this cluster uses. False before its first heartbeat.
    pub fn is_outdated(&self, state: &State, worker: WorkerId) -> bool {
        let needed = Capabilities::used(state);
        if needed == Capabilities::default() {
            return false;
        }
        let life = state.workers().get(&worker).and_then(|row| row.life);
        let is_heard = self.workers.get(&worker).is_some_and(|heard| Some(heard.life) == life);
        is_heard && !self.skills_of(state, worker).covers(needed)
    }

    pub fn note_behind(&mut self, members: BTreeMap<MemberId, Capabilities>) {
        self.behind = members;
    }

    /// Coordinators that lack a needed feature, or have not reported it.
    pub fn behind(&self, needed: Capabilities) -> impl Iterator<Item = MemberId> {
        let behind = self.behind.iter().filter(move |(_, skills)| !skills.covers(needed));
        behind.map(|(id, _)| *id)
    }

    /// Records that a job failed on an unreachable endpoint, which may have been a store.
    pub fn note_unanswered(&mut self, vault: VaultId, now_ms: u64) {
        self.unanswered.insert(vault, now_ms);
    }

    pub(crate) fn unanswered(&self, vault: VaultId) -> Option<u64> {
        self.unanswered.get(&vault).copied()
    }

    /// Whether this is a single-command node: a standalone node that lives only as long as one CLI command.
    pub fn is_of_one_command(&self) -> bool {
        self.begins_when_needed
    }

    /// Records that a command wants garbage collection and replication in a vault.
    pub fn want_space(&mut self, vault: VaultId) {
        self.wanted.insert(vault);
    }

    /// Whether this coordinator runs garbage collection and replication in a vault.
    /// A single-command node does so only on request, so that a restore waits for nothing else.
    pub fn frees_space(&self, vault: VaultId) -> bool {
        !self.begins_when_needed || self.wanted.contains(&vault)
    }

    /// Replaces the full list of VMs that a worker sees.
    pub fn note_machines(&mut self, state: &State, worker: WorkerId, machines: BTreeMap<MachineId, ReportedVm>) {
        let is_there = |worker: WorkerId| state.workers().get(&worker).is_some_and(|row| !row.removed);
        let removals = state.marks().removals;
        if std::mem::replace(&mut self.removals, removals) != removals {
            Arc::make_mut(&mut self.machines).keep(is_there);
        }
        if is_there(worker) && !self.machines.are(worker, &machines) {
            Arc::make_mut(&mut self.machines).note(worker, machines);
        }
    }

    /// Replaces a worker's providers, and drops the listings of providers that no worker has.
    pub fn note_providers(&mut self, worker: WorkerId, reported: BTreeMap<String, String>) {
        Arc::make_mut(&mut self.providers).note(worker, reported);
        let is_known = |name: &String| self.providers.0.contains_key(name);
        if !self
            .machines
            .listings
            .keys()
            .chain(self.machines.managers.keys())
            .all(is_known)
        {
            let machines = Arc::make_mut(&mut self.machines);
            machines.listings.retain(|name, _| is_known(name));
            machines.managers.retain(|name, _| is_known(name));
        }
    }

    /// The listing of a manager's provider, to which its worker adds a page.
    #[doc(hidden)]
    pub fn manager_listing(&mut self, provider: &str) -> &mut ManagerListing {
        let machines = Arc::make_mut(&mut self.machines);
        machines.listings.remove(provider);
        machines.managers.entry(provider.to_owned()).or_default()
    }

    pub(crate) fn expire_managers(&mut self, now: u64) {
        if self.machines.managers.values().any(|listing| listing.has_expired(now)) {
            let listings = Arc::make_mut(&mut self.machines).managers.values_mut();
            listings
                .filter(|listing| listing.has_expired(now))
                .for_each(ManagerListing::expire);
        }
    }

    /// Records a provider's VMs. After an error the last listing stays.
    pub fn note_listing(&mut self, worker: WorkerId, name: &str, listing: Listing, error: String) {
        let Some(provider) = Arc::make_mut(&mut self.providers).0.get_mut(name) else {
            return;
        };
        if error.is_empty() {
            Arc::make_mut(&mut self.machines)
                .listings
                .insert(name.to_owned(), (worker, Arc::new(listing)));
        }
        provider.listed = Some((worker, error));
    }

    /// Always true in standalone mode, where the worker may not start before there is work.
    pub fn has_provider(&self, worker: WorkerId, name: &str) -> bool {
        self.is_of_home || self.providers.has(worker, name)
    }

    pub fn machines(&self) -> &VmInventory {
        &self.machines
    }

    /// Whether every worker has had time to report its VMs.
    pub fn knows_machines(&self, now: u64) -> bool {
        self.is_of_home || self.led_for(now) >= self.timing.machines_ms
    }

    /// Whether this coordinator has won an election within the last two heartbeats.
    pub(crate) fn is_newly_elected(&self, now: u64) -> bool {
        self.began > 0 && self.led_for(now) <= 2 * self.timing.beat_ms
    }

    /// How long this coordinator has been the leader.
    pub(crate) fn led_for(&self, now: u64) -> u64 {
        now.saturating_sub(self.began)
    }

    /// Records whether index slots lack a live owner although an eligible worker exists.
    pub fn note_owners(&mut self, lacks_owners: bool, now: u64) {
        self.forming.note(lacks_owners, now, self.timing.heard_ms);
    }

    /// Whether backups wait until the slots of the index have owners.
    pub fn holds_backups(&self, now: u64) -> bool {
        self.forming.holds_backups(now)
    }

    pub fn timing(&self) -> Timing {
        self.timing
    }

    /// Takes a worker's reported shares, and returns its new share of each limit that it shares with other workers.
    pub fn share(
        &mut self,
        state: &State,
        worker: WorkerId,
        life: [u8; 16],
        said: &BTreeMap<LimitSubject, ReportedShare>,
        now: u64,
    ) -> BTreeMap<LimitSubject, ShareGrant> {
        let Some(row) = state.workers().get(&worker) else {
            return BTreeMap::new();
        };
        let shared = state.limits().iter().filter(|(subject, _)| match subject {
            LimitSubject::Store(_) => true,
            LimitSubject::Host(_) => is_host_of(subject, row),
            LimitSubject::Worker(_) | LimitSubject::Job(_) => false,
        });
        shared
            .filter(|(_, limit)| limit.rules.iter().any(|rule| rule.rates.needs_shares()))
            .map(|(subject, limit)| {
                let jobs = running(state, subject);
                let shared = SharedLimit {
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

    /// Caches an attempt's report for clients that wait for the job. Drops an oversized report, and evicts the oldest job when full.
    pub fn note_report(&mut self, job: JobId, epoch: Epoch, report: v1::Report) {
        if report.encoded_len() > REPORT_BYTES_MAX {
            return;
        }
        self.reports.insert(job, (epoch, Arc::new(report)));
        while self.reports.len() > REPORTS_MAX {
            self.reports.pop_first();
        }
    }

    pub fn report(&self, job: JobId, epoch: Epoch) -> Option<Arc<v1::Report>> {
        let (of, report) = self.reports.get(&job)?;
        (*of == epoch).then(|| Arc::clone(report))
    }

    /// Records a worker's heartbeat.
    pub fn hear(&mut self, worker: WorkerId, life: [u8; 16], clock_ms: i64, now: u64) {
        let heard = LastHeartbeat {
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
        said: &[ReportedLease],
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
            let timer = LeaseTimer::renewed(self.leases.get(&lease.job), lease, now, self.timing.lease_ms);
            let before = self.leases.insert(lease.job, timer);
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

    /// Returns the leases whose worker timed out, was removed or restarted. Unknown leases get a full term, and ended ones are dropped.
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
                    LeaseTimer {
                        epoch: attempt.epoch,
                        until: now + self.timing.lease_ms,
                        progress: JobProgress::default(),
                        phase_began: None,
                        moved_at: now,
                    }
                }
            };
            // A new incarnation of the worker cannot continue the old one's work.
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

    fn note_ended(&mut self, held: LeaseTimer) {
        // The attempt never reported progress, so there is nothing to keep.
        if held.progress.stage.is_empty() {
            return;
        }
        let last = LastProgress {
            at: held.until.saturating_sub(self.timing.lease_ms),
            progress: held.progress,
        };
        self.ended.insert(held.epoch, last);
        while self.ended.len() > LAST_HEARD_MAX {
            self.ended.pop_first();
        }
    }

    /// The last reported progress of an attempt, running or ended.
    pub fn last_heard(&self, job: JobId, epoch: Epoch) -> Option<LastProgress> {
        let running = self.leases.get(&job).filter(|held| held.epoch == epoch);
        let running = running
            .filter(|held| !held.progress.stage.is_empty())
            .map(|held| LastProgress {
                at: held.until.saturating_sub(self.timing.lease_ms),
                progress: held.progress.clone(),
            });
        running.or_else(|| self.ended.get(&epoch).cloned())
    }

    /// Records that an incarnation of a worker is about to exit.
    pub fn note_leaving(&mut self, worker: WorkerId, life: [u8; 16]) {
        self.leaving.insert(worker, life);
    }

    pub(crate) fn is_leaving(&self, id: WorkerId, worker: &Worker) -> bool {
        self.leaving.get(&id).is_some_and(|life| worker.life == Some(*life))
    }

    /// A worker's last heartbeat.
    pub fn heard(&self, worker: WorkerId) -> Option<LastHeartbeat> {
        self.workers.get(&worker).copied()
    }

    /// Each worker's last reported wall clock minus ours, in milliseconds.
    pub fn clocks(&self) -> impl Iterator<Item = i64> + '_ {
        self.workers.values().map(|heard| heard.clock_ms)
    }

    /// Whether a worker may get new leases: its registered incarnation sent a recent heartbeat, and has not announced its exit.
    pub fn is_present(&self, state: &State, worker: WorkerId, now: u64) -> bool {
        let life = state.workers().get(&worker).and_then(|row| row.life);
        if self.begins_when_needed && life.is_some() {
            return true;
        }
        self.workers.get(&worker).is_some_and(|heard| {
            Some(heard.life) == life
                && now.saturating_sub(heard.at) < self.timing.silent_ms
                && self.leaving.get(&worker) != Some(&heard.life)
        })
    }

    pub fn progress(&self, job: JobId) -> Option<&JobProgress> {
        self.leases.get(&job).map(|held| &held.progress)
    }

    /// Whether a running job only repeats failed requests to a store.
    pub(crate) fn has_stalled(&self, job: JobId, now: u64) -> bool {
        let failing = self
            .leases
            .get(&job)
            .filter(|held| !held.progress.retried_error.is_empty());
        failing.is_some_and(|held| now >= held.moved_at + super::stalls::STALLED_MS)
    }
}
