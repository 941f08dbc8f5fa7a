//! A coordinator without a network or a log, with the real one's rules: an index that only grows, an epoch for each lease, and the newest epoch alone counts.

mod as_worker;
mod stores;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tresor_storage::backend::AttemptPlacement;
use tresor_storage::catalogue::overflow::Overflow;
use tresor_storage::ids::ListId;
use tresor_storage::keys::Key;
use tresor_storage::throttle::Rates;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{Epoch, ItemId, JobId, PointId, SessionId, VaultId};
use tresor_worker::agent::Failure;
use tresor_worker::agent::port::sweep::{SweepJobResult, SweepStep};
use tresor_worker::agent::port::{
    AdoptedPoint, CallError, Claimed, Completion, Findings, Lease, LeaseId, LeaseProgress, LeaseVault, Life,
    LoggedPoint, Outcome, Work,
};
use tresor_worker::control::lists::{KnownList, LogLists};
use tresor_worker::limits::LimitsUpdate;

use super::until;

/// How long leases last.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Terms {
    pub(crate) lease: Duration,
    pub(crate) beat: Duration,
}

impl Default for Terms {
    /// Leases that no slow machine lets run out, and beats that no test waits for.
    fn default() -> Self {
        Self {
            lease: Duration::from_secs(120),
            beat: Duration::from_millis(100),
        }
    }
}

/// How a call is to go wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trouble {
    /// It is not heard.
    Lost,
    /// It is done, and its answer is lost.
    AnswerLost,
    /// The cluster refuses it.
    Refused,
}

/// A job as the log has it.
#[derive(Debug, Clone)]
pub(crate) struct JobRow {
    pub(crate) work: Work,
    pub(crate) attempts: u32,
    /// Who runs it.
    pub(crate) running: Option<(String, Life, Epoch)>,
    pub(crate) done: Option<Epoch>,
    pub(crate) point: Option<PointId>,
    pub(crate) counts: Counts,
    pub(crate) findings: Option<Findings>,
    pub(crate) swept: Option<SweepJobResult>,
    pub(crate) failures: Vec<Failure>,
    pub(crate) harmed: Vec<PointId>,
    pub(crate) placed: Option<AttemptPlacement>,
    pub(crate) cancel: bool,
    pub(crate) waits: bool,
}

#[derive(Debug, Default)]
struct State {
    index: u64,
    lives: BTreeMap<String, Life>,
    registered: Vec<(String, Life)>,
    jobs: BTreeMap<JobId, JobRow>,
    points: BTreeMap<PointId, (u64, LoggedPoint)>,
    /// Points whose manifests may still be there.
    given_up: Vec<LoggedPoint>,
    /// The list of packs that counts.
    list: Option<KnownList>,
    /// What was logged of attempts, as it came.
    logs: Vec<(LeaseId, tresor_proto::v1::AttemptLog)>,
    adopted: Vec<AdoptedPoint>,
    /// Points whose dates the log doubts, until all were compared.
    undated: Vec<LoggedPoint>,
    /// When manifests say that those were made.
    dated: Vec<(PointId, String)>,
    findings: u64,
    claimed: Option<Claimed>,
    catalogue_state: Bytes,
    overflow: Overflow,
    is_away: bool,
    drained: BTreeSet<String>,
    forgets: bool,
    calls: Vec<&'static str>,
    troubles: VecDeque<(&'static str, Trouble)>,
    progress: BTreeMap<LeaseId, LeaseProgress>,
    /// What each life has told last of unfinished disks.
    unfinished: BTreeMap<Life, Vec<tresor_proto::v1::UnfinishedDisk>>,
    spoilt: bool,
    owed: stores::Owed,
    loses_beats: bool,
    manual_retries: bool,
    /// What leases of jobs say of their limits.
    limits: BTreeMap<JobId, Rates>,
}

struct Shared {
    terms: Terms,
    vault: Mutex<LeaseVault>,
    limits: watch::Sender<LimitsUpdate>,
    state: Mutex<State>,
}

/// The coordinator; clones share it.
#[derive(Clone)]
pub(crate) struct Fake {
    shared: Arc<Shared>,
}

/// The coordinator as one worker reaches it.
pub(crate) struct AsWorker {
    fake: Fake,
    name: String,
}

fn fenced(why: &str) -> CallError {
    CallError::Refused {
        kind: Kind::Fenced,
        why: why.to_owned(),
        hint: String::new(),
    }
}

fn unanswered() -> CallError {
    CallError::Unanswered(String::from("the test says so"))
}

impl Fake {
    pub(crate) fn new(terms: Terms, url: String, key: Key) -> Self {
        let vault = LeaseVault {
            gateways: None,
            locks: Default::default(),
            storage_classes: Default::default(),
            integrity: None,
            keys: Default::default(),
            id: VaultId::random(),
            name: String::from("main"),
            url,
            region: String::from("eu-1"),
            profile: String::new(),
            key,
            claim: None,
            header: None,
            damage: Arc::default(),
            evicted: tresor_proto::damage::Damage::default(),
            lists: LogLists::default(),
            stores: Vec::new(),
        };
        Self {
            shared: Arc::new(Shared {
                terms,
                vault: Mutex::new(vault),
                limits: watch::Sender::default(),
                state: Mutex::default(),
            }),
        }
    }

    /// Limits from now on, of which each worker that works has all.
    pub(crate) fn limit(&self, rates: BTreeMap<String, Rates>) {
        let newest = Epoch(self.state().index);
        self.shared.limits.send_modify(|told| {
            told.rates = rates;
            told.lease = newest;
            told.jobs += 1;
        });
    }

    pub(crate) fn as_worker(&self, name: &str) -> AsWorker {
        AsWorker {
            fake: self.clone(),
            name: name.to_owned(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.shared.state.lock().unwrap()
    }

    pub(crate) fn vault(&self) -> LeaseVault {
        self.shared.vault.lock().unwrap().clone()
    }

    pub(crate) fn change_vault(&self, change: impl FnOnce(&mut LeaseVault)) {
        change(&mut self.shared.vault.lock().unwrap());
    }

    /// Queues a job.
    pub(crate) fn enqueue(&self, work: Work) -> JobId {
        self.enqueue_limited(work, Rates::NONE)
    }

    /// Queues a job whose leases come with this limit.
    pub(crate) fn enqueue_limited(&self, work: Work, limit: Rates) -> JobId {
        let mut state = self.state();
        state.index += 1;
        let id = JobId(state.index);
        state.limits.insert(id, limit);
        let row = JobRow {
            work,
            attempts: 0,
            running: None,
            done: None,
            point: None,
            counts: Counts::default(),
            findings: None,
            swept: None,
            failures: Vec::new(),
            harmed: Vec::new(),
            placed: None,
            cancel: false,
            waits: true,
        };
        state.jobs.insert(id, row);
        id
    }

    /// What was logged of an attempt at a job, once it is reported.
    pub(crate) fn log(&self, job: JobId) -> Option<tresor_proto::v1::AttemptLog> {
        let state = self.state();
        let log = state.logs.iter().find(|(lease, _)| lease.job == job);
        log.map(|(_, log)| log.clone())
    }

    pub(crate) fn job(&self, id: JobId) -> JobRow {
        self.state().jobs[&id].clone()
    }

    pub(crate) fn point_of(&self, id: JobId) -> Option<PointId> {
        self.job(id).point
    }

    /// Waits for the good end of a job.
    pub(crate) async fn done(&self, id: JobId) {
        until("a job's end", || {
            let job = self.job(id);
            assert!(
                job.waits || job.running.is_some() || job.done.is_some(),
                "{:?}",
                job.failures
            );
            job.done.is_some()
        })
        .await;
    }

    /// Waits for a failure of a job; the last one.
    pub(crate) async fn failed(&self, id: JobId) -> Failure {
        until("a job's failure", || {
            let job = self.job(id);
            assert!(job.done.is_none(), "it did not fail");
            !job.failures.is_empty()
        })
        .await;
        self.job(id).failures.last().cloned().unwrap()
    }

    pub(crate) fn cancel(&self, id: JobId) {
        self.state().jobs.get_mut(&id).unwrap().cancel = true;
    }

    /// The lease of a job has run out; it waits again if `again`.
    pub(crate) fn expire(&self, id: JobId, again: bool) {
        let mut state = self.state();
        let job = state.jobs.get_mut(&id).unwrap();
        assert!(job.running.take().is_some());
        job.waits = again;
    }

    /// From now on, a failed job runs again only after [`Self::retry`].
    pub(crate) fn retry_manually(&self) {
        self.state().manual_retries = true;
    }

    /// A job that failed is queued once more.
    pub(crate) fn retry(&self, id: JobId) {
        self.state().jobs.get_mut(&id).unwrap().waits = true;
    }

    /// Nobody answers any call.
    pub(crate) fn go_away(&self) {
        self.state().is_away = true;
    }

    pub(crate) fn come_back(&self) {
        self.state().is_away = false;
    }

    /// No beat is heard any more.
    pub(crate) fn lose_beats(&self) {
        self.state().loses_beats = true;
    }

    /// The next such call goes wrong.
    pub(crate) fn trouble(&self, call: &'static str, trouble: Trouble) {
        self.state().troubles.push_back((call, trouble));
    }

    /// Damage was found in the vault.
    pub(crate) fn note_findings(&self) {
        let mut state = self.state();
        state.index += 1;
        state.findings = state.index;
    }

    /// It does not remember what it has answered: repeated reports are refused.
    pub(crate) fn forget_answers(&self) {
        self.state().forgets = true;
    }

    /// Leases cannot be read.
    pub(crate) fn spoil_leases(&self) {
        self.state().spoilt = true;
    }

    pub(crate) fn drain(&self, worker: &str, drained: bool) {
        let mut state = self.state();
        match drained {
            true => drop(state.drained.insert(worker.to_owned())),
            false => drop(state.drained.remove(worker)),
        }
    }

    pub(crate) fn calls(&self, call: &str) -> usize {
        self.state().calls.iter().filter(|name| **name == call).count()
    }

    /// The lives that registered under a name.
    pub(crate) fn lives(&self, worker: &str) -> usize {
        self.state()
            .registered
            .iter()
            .filter(|(name, _)| name == worker)
            .count()
    }

    pub(crate) fn newest(&self, item: ItemId) -> Option<LoggedPoint> {
        let state = self.state();
        let visible = state
            .points
            .values()
            .filter(|(_, point)| point.item == item && point.hidden_at.is_none());
        visible.max_by_key(|(index, _)| *index).map(|(_, point)| point.clone())
    }

    pub(crate) fn point(&self, id: PointId) -> Option<LoggedPoint> {
        self.state().points.get(&id).map(|(_, point)| point.clone())
    }

    pub(crate) fn points_count(&self) -> usize {
        self.state().points.len()
    }

    pub(crate) fn hide(&self, id: PointId, at: &str) {
        self.state().points.get_mut(&id).unwrap().1.hidden_at = Some(at.to_owned());
    }

    /// Nobody can show a point again.
    pub(crate) fn give_up(&self, id: PointId) {
        let mut state = self.state();
        let (_, point) = state.points.remove(&id).unwrap();
        state.given_up.push(LoggedPoint {
            given_up: Some(0),
            ..point
        });
    }

    /// The log knows a point from earlier times.
    pub(crate) fn remember(&self, item: ItemId, id: PointId) {
        let point = LoggedPoint {
            point: id,
            item,
            manifest: [0; 32],
            hidden_at: None,
            given_up: None,
        };
        self.state().points.insert(id, (0, point));
    }

    /// The log falls back behind a point.
    pub(crate) fn forget(&self, id: PointId) {
        self.state().points.remove(&id).unwrap();
    }

    /// How many points were given up whose manifests may still be there.
    pub(crate) fn given_up(&self) -> usize {
        self.state().given_up.len()
    }

    /// Begins a cycle; its number. One that runs ends, and its list never counts.
    pub(crate) fn begin_cycle(&self) -> u64 {
        let (begin, newest) = (self.next_index(), self.list());
        self.change_vault(|vault| {
            let ended = vault.lists.ended.max(vault.lists.cycle);
            let cycle = begin;
            vault.lists = LogLists {
                newest,
                ended,
                cycle,
                uncounted: Vec::new(),
            };
        });
        begin
    }

    /// The newest list counts from now on.
    pub(crate) fn count_list(&self) {
        let counted = self.next_index();
        let listed = self.vault().lists.newest.unwrap();
        let newest = Some(KnownList { counted, ..listed });
        self.change_vault(|vault| vault.lists.newest = newest);
        let mut state = self.state();
        state.list = newest;
        state.owed.enter_list(counted);
    }

    fn list(&self) -> Option<KnownList> {
        self.state().list
    }

    fn next_index(&self) -> u64 {
        let mut state = self.state();
        state.index += 1;
        state.index
    }

    pub(crate) fn adopted(&self) -> Vec<AdoptedPoint> {
        self.state().adopted.clone()
    }

    /// Doubts the date of a point.
    pub(crate) fn doubt_date(&self, id: PointId) {
        let mut state = self.state();
        let point = state.points[&id].1.clone();
        state.undated.push(point);
    }

    /// The dates that points were said to have, once nothing is doubted any more.
    pub(crate) fn dated(&self) -> Option<Vec<(PointId, String)>> {
        let state = self.state();
        state.undated.is_empty().then(|| state.dated.clone())
    }

    pub(crate) fn set_overflow(&self, overflow: Overflow) {
        self.state().overflow = overflow;
    }

    pub(crate) fn set_catalogue_state(&self, state: &'static [u8]) {
        self.state().catalogue_state = Bytes::from_static(state);
    }

    pub(crate) fn claimed(&self) -> Option<Claimed> {
        self.state().claimed.clone()
    }

    /// What was said last of any lease of a job.
    pub(crate) fn progress(&self, job: JobId) -> Option<LeaseProgress> {
        let state = self.state();
        let said = state.progress.iter().rev().find(|(id, _)| id.job == job);
        said.map(|(_, progress)| progress.clone())
    }

    /// Unfinished disks that the present life of a worker has told last.
    pub(crate) fn unfinished(&self, worker: &str) -> Vec<tresor_proto::v1::UnfinishedDisk> {
        let state = self.state();
        let told = state.lives.get(worker).and_then(|life| state.unfinished.get(life));
        told.cloned().unwrap_or_default()
    }

    /// The stage that it is in by that.
    pub(crate) fn stage(&self, job: JobId) -> Option<&'static str> {
        self.progress(job).map(|progress| progress.stage)
    }

    /// Begins a call: whether it is heard, and whether its answer will be.
    fn hear(&self, call: &'static str) -> Result<bool, CallError> {
        let mut state = self.state();
        state.calls.push(call);
        if state.is_away || (call == "beat" && state.loses_beats) {
            return Err(unanswered());
        }
        let at = state.troubles.iter().position(|(name, _)| *name == call);
        match at.and_then(|at| state.troubles.remove(at)) {
            Some((_, Trouble::Lost)) => Err(unanswered()),
            Some((_, Trouble::AnswerLost)) => Ok(false),
            Some((_, Trouble::Refused)) => Err(CallError::Refused {
                kind: Kind::Invalid,
                why: format!("the test refuses {call}"),
                hint: String::new(),
            }),
            None => Ok(true),
        }
    }

    fn grant(&self, worker: &str, life: Life) -> Option<Lease> {
        let mut state = self.state();
        let (&id, _) = state.jobs.iter().find(|(_, job)| job.waits)?;
        state.index += 1;
        let (index, findings) = (state.index, state.findings);
        let start_epoch = state.list.map_or(0, |list| list.number);
        let limit = state.limits.get(&id).copied().filter(|limit| *limit != Rates::NONE);
        let job = state.jobs.get_mut(&id)?;
        job.waits = false;
        job.attempts += 1;
        job.running = Some((worker.to_owned(), life, Epoch(index)));
        Some(Lease {
            source: None,
            id: LeaseId {
                job: id,
                epoch: Epoch(index),
            },
            session: SessionId(index),
            start_epoch,
            attempt: job.attempts,
            term: self.shared.terms.lease,
            vault: self.vault(),
            findings,
            work: job.work.clone(),
            trace: None,
            limit,
        })
    }

    fn apply(&self, completion: &Completion) -> Result<(), CallError> {
        let mut state = self.state();
        state.index += 1;
        let (index, findings, forgets) = (state.index, state.findings, state.forgets);
        let Some(job) = state.jobs.get_mut(&completion.id.job) else {
            return Err(fenced("no such job"));
        };
        let epoch = Some(completion.id.epoch);
        if job.done == epoch && !forgets {
            return Ok(());
        }
        if job.running.as_ref().map(|(_, _, epoch)| *epoch) != epoch {
            return Err(fenced("the job does not run under this lease"));
        }
        if let Outcome::Point(made) = &completion.outcome
            && made.findings_seen < findings
        {
            return Err(fenced("damage was found in the vault while this ran"));
        }
        job.running = None;
        job.done = epoch;
        job.counts = completion.counts;
        job.placed.clone_from(&completion.placed);
        let work = job.work.clone();
        match (&completion.outcome, work) {
            (Outcome::Point(made), Work::Backup(work)) => {
                job.point = Some(made.point);
                job.harmed.clone_from(&made.harmed);
                let logged = LoggedPoint {
                    point: made.point,
                    item: work.item,
                    manifest: made.manifest,
                    hidden_at: None,
                    given_up: None,
                };
                state.owed.enter(index, vec![logged.clone()], completion.placed.clone());
                assert!(state.points.insert(made.point, (index, logged)).is_none());
            }
            (Outcome::Copied(copied), Work::Store(work)) => {
                state.owed.reached.insert(work.store, copied.clone());
                self.take_copied(work.store, copied);
            }
            (Outcome::Findings(findings), Work::Store(_)) => job.findings = Some(findings.clone()),
            (Outcome::Findings(findings), Work::Verify(_)) => {
                job.findings = Some(findings.clone());
                let before = Arc::clone(&self.vault().damage);
                if !findings.harmed.is_empty() || !before.covers(&findings.damage) {
                    state.findings = index;
                }
                let now = match findings.damage_is_all {
                    true => findings.damage.clone(),
                    false => before.with(&findings.damage),
                };
                self.change_vault(|vault| vault.damage = Arc::new(now));
            }
            (Outcome::Claimed(claimed), Work::Claim { .. }) => {
                state.claimed = Some(claimed.clone());
                self.change_vault(|vault| {
                    vault.claim = Some(claimed.claim);
                    vault.header = Some(claimed.header);
                    vault.damage = Arc::new(vault.damage.with(&claimed.damage));
                });
            }
            (Outcome::Swept(swept), Work::Sweep(work)) => {
                job.swept = Some(swept.clone());
                state.owed.enter(index, Vec::new(), completion.placed.clone());
                // The state stays locked, so no test sees the job done before the vault has changed.
                self.change_vault(|vault| {
                    if swept.list.is_some() {
                        let id = ListId {
                            cluster: vault.claim.unwrap().cluster,
                            begin: work.begin,
                            session: completion.session,
                        };
                        let (number, counted) = (index, 0);
                        vault.lists.newest = Some(KnownList { id, number, counted });
                    }
                    if work.step == SweepStep::Delete {
                        (vault.lists.ended, vault.lists.cycle) = (work.begin, 0);
                    }
                });
            }
            (Outcome::Nothing, Work::Restore(_) | Work::Plain(_) | Work::Store(_)) => {}
            (outcome, work) => panic!("{outcome:?} is not what {work:?} makes"),
        }
        Ok(())
    }

    fn end(&self, id: LeaseId, failure: &Failure) -> Result<(), CallError> {
        let mut state = self.state();
        let retries = !state.manual_retries && matches!(failure.kind, Kind::Retry | Kind::Lost);
        let Some(job) = state.jobs.get_mut(&id.job) else {
            return Err(fenced("no such job"));
        };
        if job.running.as_ref().map(|(_, _, epoch)| *epoch) != Some(id.epoch) {
            return Err(fenced("the job does not run under this lease"));
        }
        job.running = None;
        job.waits = retries;
        job.failures.push(failure.clone());
        Ok(())
    }
}
