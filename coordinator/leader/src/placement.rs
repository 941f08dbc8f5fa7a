//! Which job a worker gets.
//!
//! Of the jobs that a worker may have, the first by: whether somebody waits for its data, as for those of a restore; priority; the vault that has the fewest
//! running jobs; the item's policy that has the fewest; the longest wait; the number. So one vault with ten thousand waiting items does not keep others from
//! their turn. Backups wait some seconds for the owners of the shared index, where those are about to come (`index_warmup`).

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt;

use tresor_vocabulary::failure;
use tresor_vocabulary::ids::{ItemId, JobId, MachineId, PolicyId, VaultId, WorkerId};

use super::limits::full;
use super::plans::Plans;
use super::presence::Presence;
use super::relays::are_relayed;
use crate::schedule::{Compiled, retry_at};
use crate::state::command::{ItemSpec, Reach, StoreTask, Urgency, Work};
use crate::state::entry::Time;
use crate::state::queue::{Kind, Place};
use crate::state::rows::{Job, JobState, VaultState, Worker};
use crate::state::stores::Stores;
use crate::state::work::StoreJob;
use crate::state::{APART_MAX, State};

/// How many jobs run in one vault at a time: its store gets no more at once, whatever the number of workers.
pub const VAULT_JOBS_MAX: u64 = 256;
/// How long a job that failed on one worker waits for another one that may have it, milliseconds.
pub(crate) const ELSEWHERE_MS: i64 = 120_000;

/// Workers that read for one backup besides the one that has it. With more, what they read waits for the store.
pub(crate) const HELPERS_MAX: usize = 7;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unfit {
    /// It was not heard of lately, or never registered.
    #[error("is offline")]
    Silent,
    #[error("drains")]
    Drained,
    #[error("is at its limit of concurrent jobs")]
    Busy,
    /// It answers for slots of the index only.
    #[error("runs no jobs")]
    NoJobs,
    /// It does not know all that this cluster does: [`Skills`](super::capabilities::Skills).
    #[error("runs an older version, which does not know all that this cluster does")]
    Old,
    #[error("does not reach {0}")]
    Store(String),
    #[error("does not run on {0}, where the disks are")]
    Host(String),
    #[error("does not have the VM now")]
    Machine,
    /// It lacks a label: `key=value`.
    #[error("has no label {0}")]
    Label(String),
    /// The job failed there just now, or another worker is nearer to its store.
    #[error("lets another worker try first, which may do it better")]
    Elsewhere,
    #[error("waits: {limit} is limited to {max} jobs at a time")]
    Limited {
        /// Of what: `host hv1`.
        limit: String,
        max: u32,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Waiting {
    Until {
        time: Time,
        after_failure: bool,
    },
    Window,
    VaultBusy,
    Index,
    /// Its vault is about to change to other stores.
    FailOver,
    /// Its vault wants each point in more stores than can take it now.
    Stores,
    /// It deletes the data of its vault, where other jobs run.
    Alone,
    /// Only a passphrase opens its vault, and nobody has typed it.
    Key,
    /// No worker is fit: the name of each, and why not it.
    NoWorker(Vec<(String, Unfit)>),
    /// Nothing keeps it: it is next.
    Next,
}

impl fmt::Display for Waiting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Until {
                time,
                after_failure: true,
            } => write!(f, "it failed, and the next attempt begins at {time}"),
            Self::Until { time, .. } => write!(f, "it may not begin before {time}"),
            Self::Window => f.write_str("the backup windows of its policy are closed"),
            Self::VaultBusy => write!(
                f,
                "its vault already has {VAULT_JOBS_MAX} running jobs, which is the limit"
            ),
            Self::FailOver => {
                f.write_str("its vault is about to change to other stores, and these still lack something")
            }
            Self::Stores => f.write_str(
                "its vault wants each point in more stores than can take it now; `tresor vault store list` says why, and `tresor vault store set VAULT --least 1` accepts fewer",
            ),
            Self::Alone => f.write_str("it begins when the other jobs of its vault have ended"),
            Self::Index => f.write_str("the workers are about to share the index, so it begins in some seconds"),
            Self::Key => {
                f.write_str("only a passphrase opens its vault, so it begins when a command hands the passphrase over")
            }
            Self::NoWorker(workers) if workers.is_empty() => f.write_str("no worker has joined yet"),
            Self::NoWorker(_) => f.write_str("no worker can do it now"),
            Self::Next => f.write_str("it is about to begin"),
        }
    }
}

/// Whether the data of a vault are being deleted. The job that does so runs alone, and no other one waits there.
fn is_being_deleted(state: &State, vault: VaultId) -> bool {
    let row = state.vaults().get(&vault);
    row.is_some_and(|row| matches!(row.state, VaultState::Deleting { .. }))
}

/// Whether backups wait until the vault has changed to other stores.
fn is_turning(state: &State, vault: VaultId) -> bool {
    state.stores().get(&vault).is_some_and(|row| !row.turning.is_empty())
}

/// Whether a job backs up what could not count now: too few stores would have it.
fn is_short_of_stores(state: &State, job: &Job) -> bool {
    let items = job.spec.work.items();
    !items.is_empty() && state.is_short(job.spec.vault, items)
}

/// The policy of what a job backs up.
fn policy_of(state: &State, job: &Job) -> Option<PolicyId> {
    state.items().get(job.spec.work.items().first()?)?.spec.policy
}

/// By whose windows a job begins: those of a scheduled backup's policy. What a person starts runs at once.
fn calendar_of<'p>(state: &State, plans: &'p Plans, job: &Job) -> Option<&'p Compiled> {
    job.spec.occurrence?;
    plans.get(policy_of(state, job)?)?.ok()?.calendar.as_ref()
}

/// Whether a job may begin now, as far as windows say.
fn window_is_open(state: &State, plans: &Plans, job: &Job, now: Time) -> bool {
    calendar_of(state, plans, job).is_none_or(|calendar| calendar.is_open(now.timestamp()))
}

/// Since when a job waits that could have begun: since its time came, or the windows of its policy opened if that was later. None where it does not wait,
/// or may not begin now. Upkeep of stores is meant to wait while there are backups.
pub fn kept_waiting_since(state: &State, plans: &Plans, job: &Job, now: Time) -> Option<Time> {
    if matches!(job.spec.work, Work::Sweep(_) | Work::Store(_)) {
        return None;
    }
    let JobState::Queued { not_before } = job.state else {
        return None;
    };
    if not_before > now {
        return None;
    }
    match calendar_of(state, plans, job) {
        Some(calendar) => Some(not_before.max(calendar.open_since(now.timestamp())?.into())),
        None => Some(not_before),
    }
}

/// Why a worker cannot work in a vault; none: it reaches a store of it.
pub fn unreached_store(state: &State, worker: &Worker, vault: VaultId) -> Option<Unfit> {
    unreached_all(worker, state.urls_of(vault))
}

/// The first of some stores, if a worker reaches none of them.
fn unreached_all<'u>(worker: &Worker, urls: impl IntoIterator<Item = &'u str>) -> Option<Unfit> {
    let mut first = None;
    for url in urls {
        if reaches_store(worker, url) {
            return None;
        }
        first = first.or(Some(url));
    }
    first.map(|url| Unfit::Store(url.to_owned()))
}

/// Why a worker cannot do a job, as far as stores go. With several stores, a backup needs one to which it may write, and a copy needs its own and another one.
fn unreached_for(state: &State, worker: &Worker, job: &Job) -> Option<Unfit> {
    let vault = job.spec.vault;
    let Some(row) = state.stores().get(&vault) else {
        return unreached_store(state, worker, vault);
    };
    let url = |number: &u16| row.stores.get(number).map(|store| store.url.as_str());
    match job.spec.work.reach() {
        Reach::One(store, _) => unreached_all(worker, url(&store)).or_else(|| {
            let beyond = unreached_all(worker, sources(row, job));
            beyond.filter(|_| !are_relayed(state, sources(row, job)))
        }),
        Reach::Any => unreached_store(state, worker, vault),
        Reach::Written => unreached_all(worker, row.writing().iter().filter_map(url)),
        Reach::Main => unreached_all(worker, url(&row.main)),
    }
}

/// The stores from which a job copies to another one; none if it is no such job.
fn sources<'s>(row: &'s Stores, job: &Job) -> impl Iterator<Item = &'s str> {
    let to = match job.spec.work {
        Work::Store(StoreJob {
            store,
            task: StoreTask::Copy,
        }) => Some(store),
        _ => None,
    };
    let others = row
        .stores
        .iter()
        .filter(move |(number, _)| to.is_some_and(|to| to != **number));
    others.map(|(_, store)| store.url.as_str())
}

/// How far a worker is from what a job sees to; less is better. Whoever reaches both sides of a copy needs nobody else. Whoever is in the region of a store hears its
/// answers sooner.
fn distance(state: &State, worker: &Worker, job: &Job) -> (bool, bool) {
    let (row, Work::Store(StoreJob { store, .. })) = (state.stores().get(&job.spec.vault), &job.spec.work) else {
        return (false, false);
    };
    let needs_relay = row.is_some_and(|row| unreached_all(worker, sources(row, job)).is_some());
    let region = row.and_then(|row| row.stores.get(store)).map(|store| &store.region);
    let is_elsewhere = region.is_some_and(|region| !region.is_empty() && *region != worker.facts.region);
    (needs_relay, is_elsewhere)
}

/// Whether a worker says that it reaches a store.
pub fn reaches_store(worker: &Worker, url: &str) -> bool {
    let stores = &worker.facts.stores;
    stores.is_empty() || stores.iter().any(|prefix| url.starts_with(prefix))
}

fn unfit_for_disks(worker: &Worker, item: &ItemSpec) -> Option<Unfit> {
    let wanted = item.host.as_str();
    let here = wanted.is_empty() || wanted == worker.name || wanted == worker.facts.host;
    if !here {
        let wanted = wanted.to_owned();
        return Some(Unfit::Host(wanted));
    }
    lacks_label(worker, item)
}

fn lacks_label(worker: &Worker, item: &ItemSpec) -> Option<Unfit> {
    let lacks = |(key, value): &(&String, &String)| worker.facts.labels.get(*key) != Some(*value);
    item.worker_labels
        .iter()
        .find(lacks)
        .map(|(key, value)| Unfit::Label(format!("{key}={value}")))
}

/// The UUID of an item that is a machine of libvirt.
pub fn machine_of(state: &State, item: ItemId) -> Option<MachineId> {
    state.machines().get(&item)?.spec.at.id()
}

fn unfit_for_item(state: &State, presence: &Presence, id: WorkerId, worker: &Worker, item: ItemId) -> Option<Unfit> {
    let spec = &state.items().get(&item)?.spec;
    match machine_of(state, item) {
        Some(machine) if !presence.has_machine(id, machine) => Some(Unfit::Machine),
        Some(_) => lacks_label(worker, spec),
        None => unfit_for_disks(worker, spec),
    }
}

/// Why a worker cannot back an item up, whatever it does now; none: it reaches its disks and its vault's store.
pub fn unreached(state: &State, worker: &Worker, item: &ItemSpec) -> Option<Unfit> {
    unreached_store(state, worker, item.vault).or_else(|| unfit_for_disks(worker, item))
}

/// Why this job is not for this worker, whatever others do; none: it may have it.
fn unfit_for_work(state: &State, presence: &Presence, id: WorkerId, worker: &Worker, job: &Job) -> Option<Unfit> {
    if matches!(
        job.spec.work,
        Work::Store(StoreJob {
            task: StoreTask::Check,
            ..
        })
    ) && presence.without_checks.contains(&id)
    {
        return Some(Unfit::Old);
    }
    unreached_for(state, worker, job).or_else(|| match (job.spec.work.items().first(), job.spec.work.host()) {
        // Of several machines the first decides: they are on one host, or the job goes on where the others are.
        (Some(item), _) => unfit_for_item(state, presence, id, worker, *item),
        // Its name alone: files of a restore belong on the one machine that was named.
        (_, Some(host)) if host != worker.name => Some(Unfit::Host(host.to_owned())),
        _ => None,
    })
}

fn unfit_now(state: &State, presence: &Presence, id: WorkerId, worker: &Worker, now_ms: u64) -> Option<Unfit> {
    match () {
        () if !presence.is_present(state, id, now_ms) => Some(Unfit::Silent),
        () if worker.drained => Some(Unfit::Drained),
        () if !worker.facts.jobs => Some(Unfit::NoJobs),
        () if !presence.is_skilled(state, id) => Some(Unfit::Old),
        () if state.running_on(id).permits >= u64::from(worker.facts.permits) => Some(Unfit::Busy),
        () => None,
    }
}

/// Whether some worker could take a job, now or when it has a free permit.
pub fn has_worker(state: &State, presence: &Presence, job: &Job, now_ms: u64) -> bool {
    state.workers().iter().filter(|(_, row)| !row.removed).any(|(id, row)| {
        unfit_for_work(state, presence, *id, row, job).is_none()
            && unfit_now(state, presence, *id, row, now_ms).is_none_or(|unfit| unfit == Unfit::Busy)
    })
}

/// The limit of jobs at a time that keeps a worker from this one: of its store, of the worker, of the host.
fn limited(state: &State, plans: &Plans, worker: WorkerId, job: &Job, now: Time) -> Option<Unfit> {
    if plans.limits().is_empty() {
        return None;
    }
    let (limit, max) = full(state, plans.limits(), worker, job.spec.vault, now.timestamp())?;
    let limit = limit.to_string();
    Some(Unfit::Limited { limit, max })
}

/// Whether a job failed on this worker and should be tried elsewhere first, or a worker that is nearer to its store may have it.
fn should_go_elsewhere(
    state: &State,
    presence: &Presence,
    id: WorkerId,
    job_id: JobId,
    job: &Job,
    now: Time,
    now_ms: u64,
) -> bool {
    let JobState::Queued { not_before } = job.state else {
        return false;
    };
    let row = state.workers().get(&id);
    let ours = row.map_or((false, false), |row| distance(state, row, job));
    let failed = has_failed_there(id, job_id, job);
    if !failed && ours == (false, false) || now.since(not_before) >= ELSEWHERE_MS {
        return false;
    }
    state.workers().iter().any(|(other, worker)| {
        *other != id
            && !worker.removed
            && (failed || distance(state, worker, job) < ours)
            && unfit_for_work(state, presence, *other, worker, job).is_none()
            && unfit_now(state, presence, *other, worker, now_ms).is_none()
    })
}

/// Whether a job failed on this worker just now, in a way that another one may avoid.
fn has_failed_there(id: WorkerId, job_id: JobId, job: &Job) -> bool {
    let Some(last) = job.attempts.last().filter(|last| last.worker == id) else {
        return false;
    };
    let (Some(ended), Some(failure)) = (last.ended, &last.failure) else {
        return false;
    };
    let seed = job_id.0.to_be_bytes();
    let retry = || retry_at(job.attempts_made, ended.timestamp(), failure.kind, &seed);
    failure.kind == failure::Kind::Lost || retry().is_some_and(|retry| retry.elsewhere)
}

/// What decides between two jobs: the urgency of their kinds, since when they wait, their numbers.
type Rank = ((Reverse<Urgency>, u64, u64), Time, JobId);

/// Why a worker cannot begin a job now that is done apart. It needs no permit, and goes by no limit of jobs at a time: somebody waits for it.
fn unfit_apart(state: &State, presence: &Presence, id: WorkerId, worker: &Worker, now_ms: u64) -> Option<Unfit> {
    match unfit_now(state, presence, id, worker, now_ms) {
        None | Some(Unfit::Busy) if state.running_on(id).apart >= APART_MAX => Some(Unfit::Busy),
        Some(Unfit::Busy) => None,
        unfit => unfit,
    }
}

/// The job that a worker begins apart now, if there is one for it.
pub fn choose_apart(state: &State, presence: &Presence, id: WorkerId, now: Time, now_ms: u64) -> Option<JobId> {
    let worker = state.workers().get(&id).filter(|worker| !worker.removed)?;
    if unfit_apart(state, presence, id, worker, now_ms).is_some() {
        return None;
    }
    let may_begin = |job: &JobId| {
        let job = state.jobs().get(job);
        // In a home, the command that asked for such a job does it. The job keeps the point.
        let job = job.filter(|job| !presence.is_of_home() || !job.spec.work.is_done_by_command());
        job.is_some_and(|job| unfit_for_work(state, presence, id, worker, job).is_none())
    };
    for (kind, line) in state.waiting_at(&Place::Worker(worker.name.clone())) {
        if !kind.is_apart || presence.lacks_key(state, kind.vault) {
            continue;
        }
        let mut due = line.take_while(|(not_before, _)| *not_before <= now);
        if let Some((_, job)) = due.find(|(_, job)| may_begin(job)) {
            return Some(job);
        }
    }
    None
}

/// The job that a worker gets now, if there is one for it. `choose_apart` gives those that need no permit.
///
/// Cost: a look at the first job of every place that the worker is, every machine on it among them, and of every kind; and at those after it that failed on
/// this worker just now.
pub fn choose(
    state: &State,
    presence: &Presence,
    plans: &Plans,
    id: WorkerId,
    now: Time,
    now_ms: u64,
) -> Option<JobId> {
    let worker = state.workers().get(&id).filter(|worker| !worker.removed)?;
    if unfit_now(state, presence, id, worker, now_ms).is_some() {
        return None;
    }
    let mut places = vec![
        Place::Anywhere,
        Place::Host(worker.name.clone()),
        Place::Host(worker.facts.host.clone()),
        Place::Worker(worker.name.clone()),
    ];
    match presence.is_of_home() {
        true => places.extend(state.awaited_machines().map(Place::Machine)),
        false => places.extend(presence.machines().on(id).map(Place::Machine)),
    }
    let holds_backups = presence.holds_backups(now_ms);
    // ◆ What a fail-over waits for is copied by jobs of the same workers. So backups that wait for it keep no other job waiting.
    // Nobody reads disks either for a point that could not count.
    let is_held = |kind: &Kind| {
        let is_backup = kind.reach == Reach::Written;
        is_backup && (holds_backups || is_turning(state, kind.vault) || state.is_short(kind.vault, &[]))
    };
    let mut best: Option<Rank> = None;
    for place in &places {
        for (kind, line) in state.waiting_at(place) {
            let in_vault = state.running_in(kind.vault);
            let urgency = (kind.urgency, in_vault, state.running_under(kind.policy));
            if kind.is_apart
                || is_held(kind)
                || in_vault >= VAULT_JOBS_MAX
                || in_vault > 0 && is_being_deleted(state, kind.vault)
                || best.is_some_and(|(found, ..)| urgency > found)
                || kind.reach.needs_key() && presence.lacks_key(state, kind.vault)
            {
                continue;
            }
            let mut is_first = true;
            for (not_before, job_id) in line.take_while(|(not_before, _)| *not_before <= now) {
                let rank = (urgency, not_before, job_id);
                let Some(job) = state.jobs().get(&job_id) else { break };
                if best.is_some_and(|best| rank >= best) {
                    break;
                }
                // What is so of the first is so of all of its kind.
                if is_first
                    && (unfit_for_work(state, presence, id, worker, job).is_some()
                        || !window_is_open(state, plans, job, now)
                        || limited(state, plans, id, job, now).is_some())
                {
                    break;
                }
                is_first = false;
                if is_short_of_stores(state, job) {
                    continue;
                }
                if !should_go_elsewhere(state, presence, id, job_id, job, now, now_ms) {
                    best = Some(rank);
                    break;
                }
            }
        }
    }
    best.map(|(.., job)| job)
}

/// Whether a worker could read for a job that another one has, whatever it does now. Disks of machines are read by the worker that began their backup alone.
pub fn can_help(state: &State, presence: &Presence, id: WorkerId, worker: &Worker, job: &Job) -> bool {
    let reads_machines = job.spec.work.items().iter().any(|item| state.machines().contains(item));
    !worker.removed && !reads_machines && unfit_for_work(state, presence, id, worker, job).is_none()
}

/// Other workers that could read the disks of a job that one has: those that reach them and the store, have the vault's key because they answer for slots of
/// the index, and have room now. The idlest first.
pub fn helpers(state: &State, presence: &Presence, of: WorkerId, job: JobId, now_ms: u64) -> Vec<WorkerId> {
    let Some(job) = state.jobs().get(&job) else {
        return Vec::new();
    };
    let answer: BTreeSet<WorkerId> = state.slots().values().map(|slot| slot.worker).collect();
    let mut fit: Vec<(usize, WorkerId)> = state
        .workers()
        .iter()
        .filter(|(id, _)| **id != of && answer.contains(*id))
        .filter(|(id, worker)| {
            unfit_now(state, presence, **id, worker, now_ms).is_none() && can_help(state, presence, **id, worker, job)
        })
        .map(|(id, _)| (state.leases_of(*id).count(), *id))
        .collect();
    fit.sort_unstable();
    fit.truncate(HELPERS_MAX);
    fit.into_iter().map(|(_, id)| id).collect()
}

/// Why a queued job waits; none if it does not wait.
pub fn explain(
    state: &State,
    presence: &Presence,
    plans: &Plans,
    id: JobId,
    now: Time,
    now_ms: u64,
) -> Option<Waiting> {
    let job = state.jobs().get(&id)?;
    let JobState::Queued { not_before } = job.state else {
        return None;
    };
    if not_before > now {
        return Some(Waiting::Until {
            time: not_before,
            after_failure: !job.attempts.is_empty(),
        });
    }
    if !window_is_open(state, plans, job, now) {
        return Some(Waiting::Window);
    }
    if state.running_in(job.spec.vault) >= VAULT_JOBS_MAX {
        return Some(Waiting::VaultBusy);
    }
    if state.running_in(job.spec.vault) > 0 && is_being_deleted(state, job.spec.vault) {
        return Some(Waiting::Alone);
    }
    if job.spec.work.reach().needs_key() && presence.lacks_key(state, job.spec.vault) {
        return Some(Waiting::Key);
    }
    let is_backup = job.spec.work.reach() == Reach::Written;
    if is_backup && presence.holds_backups(now_ms) {
        return Some(Waiting::Index);
    }
    if is_backup && is_turning(state, job.spec.vault) {
        return Some(Waiting::FailOver);
    }
    if is_short_of_stores(state, job) {
        return Some(Waiting::Stores);
    }
    let mut workers = Vec::new();
    for (worker_id, worker) in state.workers().iter().filter(|(_, worker)| !worker.removed) {
        let unfit = unfit_for_work(state, presence, *worker_id, worker, job).or_else(|| {
            if job.spec.work.is_apart() {
                return unfit_apart(state, presence, *worker_id, worker, now_ms);
            }
            let goes_elsewhere = || should_go_elsewhere(state, presence, *worker_id, id, job, now, now_ms);
            unfit_now(state, presence, *worker_id, worker, now_ms)
                .or_else(|| limited(state, plans, *worker_id, job, now))
                .or_else(|| goes_elsewhere().then_some(Unfit::Elsewhere))
        });
        match unfit {
            Some(unfit) => workers.push((worker.name.clone(), unfit)),
            None => return Some(Waiting::Next),
        }
    }
    Some(Waiting::NoWorker(workers))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
