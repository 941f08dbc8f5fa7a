//! Chooses the next job for a worker.
//!
//! Eligible jobs rank by: a user waiting for the data (as in a restore), priority, fewest running jobs in the vault, fewest under the
//! item's policy, longest wait, and job id. So one vault with ten thousand queued items does not starve the others.
//! A restore from a vault whose store has just stalled a job goes after other restores (`stalls`).
//! Backups wait some seconds if the index slots are about to get owners (`index_warmup`).

#[doc(hidden)]
pub mod batches;
pub(crate) mod elsewhere;
mod helpers;
mod reach;

use std::cmp::Reverse;

use std::fmt;

use tresor_coordinator_schedule::CompiledCalendar;
use tresor_coordinator_state::command::{ItemSpec, StoreRequirement, StoreTask, Urgency, Work};
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::queue::{JobClass, JobLocation};
use tresor_coordinator_state::rows::{Job, JobState, VaultState, Worker};
use tresor_coordinator_state::trust::Distrust;
use tresor_coordinator_state::work::StoreJob;
use tresor_coordinator_state::{DETACHED_MAX, State};
use tresor_vocabulary::ids::{ItemId, JobId, MachineId, PolicyId, VaultId, WorkerId};

use super::gateways::has_gateway;
use super::limits::{covers_stores, full};
use super::plans::Plans;
use super::presence::Presence;
use super::sources::{SourceProblem, VmCopies, awaits_fence};
use elsewhere::{should_go_elsewhere, yields_to_healthy};
use reach::{distance, unreached_for};

pub use helpers::{can_help, helpers};
pub use reach::{opens_store, reaches_store, unreached_store};

#[doc(hidden)]
pub use crate::released::placement::*;

/// Maximum concurrent jobs in one vault, unless its stores have concurrency limits. It protects a store of unknown capacity.
pub const VAULT_JOBS_MAX: u64 = 256;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unfit {
    /// The worker sent no recent heartbeat, or never registered.
    #[error("is offline")]
    Silent,
    #[error("drains")]
    Drained,
    #[error("is at its limit of concurrent jobs")]
    Busy,
    /// The worker only serves index slots.
    #[error("runs no jobs")]
    NoJobs,
    /// The worker lacks a feature that this cluster uses: [`Capabilities`](super::capabilities::Capabilities).
    #[error("runs an older version, which does not know all that this cluster does")]
    Old,
    #[error("does not reach {0}")]
    Store(String),
    #[error("does not run on {0}, where the disks are")]
    Host(String),
    #[error("does not have the VM now")]
    Machine,
    #[error("does not have the provider {0}")]
    Provider(String),
    /// It lacks a label: `key=value`.
    #[error("has no label {0}")]
    Label(String),
    /// The job has failed there, or another worker is nearer to its store.
    #[error("lets another worker try first, which may do it better")]
    Elsewhere,
    #[error("waits: {limit} is limited to {max} jobs at a time")]
    Limited {
        /// The limit's subject, such as `host hv1`.
        limit: String,
        max: u32,
    },
    #[error("has a copy of the VM that may be outdated: {0}")]
    OtherCopy(SourceProblem),
    #[error("has a fault, and leaves the job to a healthy worker")]
    Faulty,
    #[error("has the label tresor.maintenance=off")]
    NoMaintenance,
    #[error("is ephemeral, so it hosts no VM")]
    Ephemeral,
    #[error("runs maintenance, and its --memory or its version allows no other job beside that")]
    Maintenance,
    #[doc(hidden)]
    #[error("{0}")]
    Distrusted(Distrust),
    #[doc(hidden)]
    #[error("is a source worker, and no gateway to the vault's stores is online")]
    NoGateway,
    #[doc(hidden)]
    #[error("waits for the manager of the VM: {0}")]
    Manager(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WaitReason {
    Until {
        time: Time,
        after_failure: bool,
    },
    Window,
    VaultBusy,
    Index,
    FailOver,
    /// Too few stores are available for the vault's write quorum.
    Stores,
    /// The job deletes its vault's data, and other jobs still run there.
    Alone,
    /// The vault needs a passphrase, and no command has supplied it.
    Key,
    KeyManager,
    SecondKey,
    /// No worker is eligible. Holds each worker's name and reason.
    NoWorker(Vec<(String, Unfit)>),
    /// Nothing blocks the job.
    Next,
}

impl fmt::Display for WaitReason {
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
                "its vault already has {VAULT_JOBS_MAX} running jobs, which is the limit; `tresor limit set store VAULT --concurrency N` sets another"
            ),
            Self::FailOver => {
                f.write_str("its vault is about to change to other stores, and these still lack something")
            }
            Self::Stores => f.write_str(
                "its vault wants each point in more stores than can take it now; `tresor vault store list` says why, and `tresor vault store set VAULT --least 1` accepts fewer",
            ),
            Self::Alone => f.write_str("it begins when the other jobs of its vault have ended"),
            Self::Index => f.write_str("the workers are about to share the index, so it begins in some seconds"),
            Self::KeyManager => f.write_str("it waits for its vault's key manager: tresor vault key check"),
            Self::SecondKey => f.write_str("it waits for a second key of its vault: tresor vault recovery-kit"),
            Self::Key => {
                f.write_str("only a passphrase opens its vault, so it begins when a command hands the passphrase over")
            }
            Self::NoWorker(workers) if workers.is_empty() => f.write_str("no worker has joined yet"),
            Self::NoWorker(_) => f.write_str("no worker can do it now"),
            Self::Next => f.write_str("it is about to begin"),
        }
    }
}

/// Whether a vault's data is being deleted. The deleting job runs alone, and no other job is queued there.
fn is_being_deleted(state: &State, vault: VaultId) -> bool {
    let row = state.vaults().get(&vault);
    row.is_some_and(|row| matches!(row.state, VaultState::Deleting { .. }))
}

/// Whether a failover is pending, which blocks backups.
fn is_turning(state: &State, vault: VaultId) -> bool {
    state.stores().get(&vault).is_some_and(|row| !row.turning.is_empty())
}

/// Whether a job is a backup that could not reach its write quorum now.
fn is_short_of_stores(state: &State, job: &Job) -> bool {
    let items = job.spec.work.items();
    !items.is_empty() && state.is_short(job.spec.vault, items)
}

fn policy_of(state: &State, job: &Job) -> Option<PolicyId> {
    state.items().get(job.spec.work.items().first()?)?.spec.policy
}

/// The calendar whose backup windows apply to a job. Only scheduled backups have one; manual jobs run at once.
fn calendar_of<'p>(state: &State, plans: &'p Plans, job: &Job) -> Option<&'p CompiledCalendar> {
    job.spec.occurrence?;
    plans.get(policy_of(state, job)?)?.ok()?.calendar.as_ref()
}

fn window_is_open(state: &State, plans: &Plans, job: &Job, now: Time) -> bool {
    calendar_of(state, plans, job).is_none_or(|calendar| calendar.is_open(now.timestamp()))
}

/// Since when a queued job could have begun: its earliest start, or the opening of its backup window if later.
/// None if it is not queued or may not begin now. Also None for store maintenance, which is meant to wait for backups.
pub fn kept_waiting_since(state: &State, plans: &Plans, job: &Job, now: Time) -> Option<Time> {
    if matches!(
        job.spec.work,
        Work::Sweep(_) | Work::Store(_) | Work::Batch(_) | Work::BackupCopy(_)
    ) {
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

fn unfit_for_disks(worker: &Worker, item: &ItemSpec) -> Option<Unfit> {
    let wanted = item.host.as_str();
    let here = wanted.is_empty() || wanted == worker.name || wanted == worker.facts.host;
    if !here {
        let wanted = wanted.to_owned();
        return Some(Unfit::Host(wanted));
    }
    lacks_label(worker, item)
}

pub(crate) fn lacks_label(worker: &Worker, item: &ItemSpec) -> Option<Unfit> {
    let lacks = |(key, value): &(&String, &String)| worker.facts.labels.get(*key) != Some(*value);
    item.worker_labels
        .iter()
        .find(lacks)
        .map(|(key, value)| Unfit::Label(format!("{key}={value}")))
}

/// The UUID of an item that is a libvirt VM.
pub fn machine_of(state: &State, item: ItemId) -> Option<MachineId> {
    Some(&state.machines().get(&item)?.spec.at)
        .filter(|at| at.is_qemu())?
        .id()
}

fn unfit_for_item(state: &State, presence: &Presence, id: WorkerId, worker: &Worker, item: ItemId) -> Option<Unfit> {
    let spec = &state.items().get(&item)?.spec;
    if let Some((provider, _)) = state.machines().get(&item).and_then(|row| row.spec.at.provider())
        && !presence.has_provider(id, provider)
    {
        return Some(Unfit::Provider(provider.to_owned()));
    }
    if let Some(why) = super::managers::why_busy(state, presence, item) {
        return Some(Unfit::Manager(why.to_owned()));
    }
    match machine_of(state, item) {
        Some(_) if awaits_fence(state, item, &worker.name) => Some(Unfit::Machine),
        // A standalone worker may not start before there is work. Its backup still asks before it reads.
        Some(_) if presence.is_of_home() => lacks_label(worker, spec),
        Some(_) => {
            let copies = VmCopies::of(state, presence, item);
            match copies.source() == Ok(id) {
                true => lacks_label(worker, spec),
                false => Some(copies.problem_on(id).map_or(Unfit::Machine, Unfit::OtherCopy)),
            }
        }
        None => unfit_for_disks(worker, spec),
    }
}

/// Why a worker cannot back up an item, regardless of load. None if it reaches the disks and the vault's store.
pub fn unreached(state: &State, worker: &Worker, item: &ItemSpec) -> Option<Unfit> {
    let is_foreign = item.host != worker.name && state.trust_of(worker).is_source;
    unreached_store(state, worker, item.vault)
        .or_else(|| unfit_for_disks(worker, item))
        .or_else(|| is_foreign.then_some(Unfit::Distrusted(Distrust::Item)))
}

/// Why a worker is not eligible for a job, regardless of load. None if it is.
fn unfit_for_work(state: &State, presence: &Presence, id: WorkerId, worker: &Worker, job: &Job) -> Option<Unfit> {
    if let Some(why) = state.distrust(id, &job.spec) {
        return Some(Unfit::Distrusted(why));
    }
    if let Some(batch) = job.spec.work.batch() {
        return batches::unfit_for_batch(state, presence, id, worker, batch.of);
    }
    if job.spec.work.is_maintenance() && !worker.facts.allows_maintenance() {
        return Some(Unfit::NoMaintenance);
    }
    if state.is_too_ephemeral(id, &job.spec.work) {
        return Some(Unfit::Ephemeral);
    }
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
    if crate::capabilities::is_too_old(state, id, &job.spec) {
        return Some(Unfit::Old);
    }
    if let Some(copy) = job.spec.work.backup_copy() {
        // Workers of earlier versions report no host.
        let is_old = state.worker_host(id).is_none() && !presence.is_of_home();
        let unreached =
            || unreached_for(state, worker, job).or_else(|| unreached_store(state, worker, copy.source_vault));
        return is_old.then_some(Unfit::Old).or_else(unreached);
    }
    // ◆ A released worker would write manifests and catalogues without their term.
    if state.sites().contains(&job.spec.vault) && presence.without_checks.contains(&id) {
        return Some(Unfit::Old);
    }
    unreached_for(state, worker, job).or_else(|| match (job.spec.work.items().first(), job.spec.work.host()) {
        // Match only the worker's name: a restore must write its files on exactly the named worker.
        (_, Some(host)) if host != worker.name => Some(Unfit::Host(host.to_owned())),
        // In a group the first VM decides. The VMs share a host, or the job continues where the others are.
        (Some(item), _) => unfit_for_item(state, presence, id, worker, *item)
            .filter(|unfit| !serves_rest_of_group(state, presence, id, job, unfit)),
        _ => None,
    })
}

/// A group's first VM must not block the others if it has no source. The worker asks before it reads each VM, and leaves that one out.
fn serves_rest_of_group(state: &State, presence: &Presence, id: WorkerId, job: &Job, unfit: &Unfit) -> bool {
    // Workers of earlier versions report no host, and do not ask.
    let asks = state.worker_host(id).is_some();
    let is_here = |item: &ItemId| VmCopies::of(state, presence, *item).source() == Ok(id);
    let is_ready = |item: &ItemId| is_here(item) && super::managers::why_busy(state, presence, *item).is_none();
    matches!(unfit, Unfit::OtherCopy(_) | Unfit::Manager(_)) && asks && job.spec.work.items().iter().any(is_ready)
}

fn unfit_now(state: &State, presence: &Presence, id: WorkerId, worker: &Worker, now_ms: u64) -> Option<Unfit> {
    match () {
        () if !presence.is_present(state, id, now_ms) => Some(Unfit::Silent),
        () if worker.drained => Some(Unfit::Drained),
        () if !worker.facts.jobs => Some(Unfit::NoJobs),
        () if !presence.is_skilled(state, id) => Some(Unfit::Old),
        // The worker of a home runs one job at a time, whatever its kind.
        () if state.permits_taken(id, presence.is_of_home()) >= u64::from(worker.facts.permits) => Some(Unfit::Busy),
        () => None,
    }
}

fn has_room_for_maintenance(state: &State, id: WorkerId, worker: &Worker) -> bool {
    state.permits_taken(id, true) < u64::from(worker.facts.permits)
}

fn is_held_by_maintenance(state: &State, presence: &Presence, id: WorkerId) -> bool {
    presence.without_permit.contains(&id) && state.running_on(id).maintenance > 0
}

/// Whether a source worker's job has to wait for a gateway. ◆ The tasks of a recovery plan never do, because fencing needs no store.
fn lacks_gateway(state: &State, presence: &Presence, id: WorkerId, job: &Job, now_ms: u64) -> bool {
    let needs = (job.spec.vault, job.spec.work.reach());
    state.is_source(id) && job.spec.work.site().is_none() && !has_gateway(state, presence, needs, now_ms)
}

/// As [`unfit_now`], for one job. Maintenance also waits for other maintenance.
fn unfit_now_for(
    state: &State,
    presence: &Presence,
    id: WorkerId,
    worker: &Worker,
    job: &Job,
    now_ms: u64,
) -> Option<Unfit> {
    let is_busy = || job.spec.work.is_maintenance() && !has_room_for_maintenance(state, id, worker);
    unfit_now(state, presence, id, worker, now_ms).or_else(|| is_busy().then_some(Unfit::Busy))
}

/// The least busy worker that can restore from a vault through a provider. Healthy workers go first.
pub fn provider_worker(
    state: &State,
    presence: &Presence,
    (vault, provider): (VaultId, &str),
    now_ms: u64,
) -> Option<WorkerId> {
    let able = state.workers().iter().filter(|(id, row)| {
        !row.removed
            && presence.has_provider(**id, provider)
            && state.trust(**id).opens(vault)
            && unreached_store(state, row, vault).is_none()
            && (presence.is_of_home()
                || unfit_now(state, presence, **id, row, now_ms).is_none_or(|unfit| unfit == Unfit::Busy))
    });
    let load = |id: &WorkerId| {
        (
            presence.health.is_faulty(state, *id, now_ms),
            state.running_on(*id).permits,
        )
    };
    able.map(|(id, _)| *id).min_by_key(load)
}

/// Whether some worker could take a job, now or when it has a free permit.
pub fn has_worker(state: &State, presence: &Presence, job: &Job, now_ms: u64) -> bool {
    state.workers().iter().filter(|(_, row)| !row.removed).any(|(id, row)| {
        unfit_for_work(state, presence, *id, row, job).is_none()
            && unfit_now(state, presence, *id, row, now_ms).is_none_or(|unfit| unfit == Unfit::Busy)
    })
}

fn is_vault_busy(state: &State, plans: &Plans, vault: VaultId, now: Time) -> bool {
    state.running_in(vault) >= VAULT_JOBS_MAX && !covers_stores(state, plans.limits(), vault, now.timestamp())
}

/// The concurrency limit of a store, worker or host that keeps a worker from this job, if any.
fn limited(state: &State, plans: &Plans, worker: WorkerId, job: &Job, now: Time) -> Option<Unfit> {
    if plans.limits().is_empty() {
        return None;
    }
    let (limit, max) = full(state, plans.limits(), worker, job.spec.vault, now.timestamp())?;
    let limit = limit.to_string();
    Some(Unfit::Limited { limit, max })
}

/// The sort key of jobs: the urgency of their kind, their earliest start, and their id.
type Rank = ((Reverse<bool>, Reverse<Urgency>, u64, u64), Time, JobId);

/// Why a worker cannot begin a detached job now. A user waits for such a job, so it ignores permits and concurrency limits.
pub(crate) fn unfit_apart(
    state: &State,
    presence: &Presence,
    id: WorkerId,
    worker: &Worker,
    now_ms: u64,
) -> Option<Unfit> {
    match unfit_now(state, presence, id, worker, now_ms) {
        None | Some(Unfit::Busy) if state.running_on(id).apart >= DETACHED_MAX => Some(Unfit::Busy),
        Some(Unfit::Busy) => None,
        unfit => unfit,
    }
}

fn lacks_key(state: &State, presence: &Presence, vault: VaultId, is_key_job: bool) -> bool {
    presence.lacks_key(state, vault) && !(is_key_job && presence.keyed_changes.contains(&vault))
}

/// The next detached job or key job for a worker, if any.
pub fn choose_apart(state: &State, presence: &Presence, id: WorkerId, now: Time, now_ms: u64) -> Option<JobId> {
    let worker = state.workers().get(&id).filter(|worker| !worker.removed)?;
    let is_full = match unfit_apart(state, presence, id, worker, now_ms) {
        None => false,
        Some(Unfit::Busy) => true,
        Some(_) => return None,
    };
    let may_begin = |job: &JobId| {
        let job = state.jobs().get(job);
        // In standalone mode, the requesting command runs such a job itself. The job only pins the point.
        let job = job.filter(|job| !presence.is_of_home() || !job.spec.work.is_done_by_command());
        job.is_some_and(|job| {
            unfit_for_work(state, presence, id, worker, job).is_none()
                && !lacks_gateway(state, presence, id, job, now_ms)
        })
    };
    for (kind, line) in state.waiting_at(&JobLocation::Worker(worker.name.clone())) {
        if !kind.is_detached || is_full && !state.sites().contains(&kind.vault) || presence.lacks_key(state, kind.vault)
        {
            continue;
        }
        let mut due = line.take_while(|(not_before, _)| *not_before <= now);
        if let Some((_, job)) = due.find(|(_, job)| may_begin(job)) {
            return Some(job);
        }
    }
    let kinds = state.waiting_at(&JobLocation::Anywhere);
    let key_jobs = kinds.filter(|(kind, _)| kind.is_key_job && !lacks_key(state, presence, kind.vault, true));
    key_jobs.flat_map(|(_, line)| line).find_map(|(not_before, job)| {
        (not_before <= now && state.skips_permit(&state.jobs().get(&job)?.spec) && may_begin(&job)).then_some(job)
    })
}

/// The next job for a worker, if any. `choose_apart` returns those that need no permit.
///
/// Cost: reads the head of each kind's queue for every place that the worker matches, including each of its VMs.
/// It reads further only past jobs that have failed on this worker.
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
        JobLocation::Anywhere,
        JobLocation::Host(worker.name.clone()),
        JobLocation::Host(worker.facts.host.clone()),
        JobLocation::Worker(worker.name.clone()),
    ];
    match presence.is_of_home() {
        true => places.extend(state.awaited_machines().map(JobLocation::Machine)),
        false => places.extend(presence.machines().defined_on(id).map(JobLocation::Machine)),
    }
    let holds_backups = presence.holds_backups(now_ms);
    // ◆ The same workers run the copy jobs that a failover waits for. So backups blocked by the failover must not block other jobs.
    // Backups that cannot reach their write quorum do not start either.
    let is_held = |kind: &JobClass| {
        let is_backup = kind.reach == StoreRequirement::Written;
        is_backup
            && (holds_backups
                || state.lacks_second_key(kind.vault)
                || is_turning(state, kind.vault)
                || state.is_short(kind.vault, &[]))
    };
    let takes_maintenance = has_room_for_maintenance(state, id, worker);
    let takes_batch = batches::has_room(state, id, worker);
    let mut best: Option<Rank> = None;
    for place in &places {
        for (kind, line) in state.waiting_at(place) {
            let in_vault = state.running_in(kind.vault);
            let goes_first = kind.urgency.0.is_awaited && !presence.stalled.has(kind.vault, now_ms);
            let urgency = (
                Reverse(goes_first),
                kind.urgency,
                in_vault,
                state.running_under(kind.policy),
            );
            if kind.is_detached
                || kind.is_maintenance && !takes_maintenance
                || kind.batch_of.is_some() && !(takes_batch && batches::vault_has_room(state, kind.vault))
                || is_held(kind)
                || is_vault_busy(state, plans, kind.vault, now)
                || in_vault > 0 && is_being_deleted(state, kind.vault)
                || best.is_some_and(|(found, ..)| urgency > found)
                || kind.reach.needs_key() && presence.lacks_key(state, kind.vault)
                || kind.source_vault.is_some_and(|vault| presence.lacks_key(state, vault))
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
                if state.is_too_ephemeral(id, &job.spec.work) {
                    continue;
                }
                // These checks give the same result for all jobs of a kind, so only the first is checked.
                if is_first
                    && (unfit_for_work(state, presence, id, worker, job).is_some()
                        || lacks_gateway(state, presence, id, job, now_ms)
                        || !window_is_open(state, plans, job, now)
                        || limited(state, plans, id, job, now).is_some()
                        || yields_to_healthy(state, presence, id, job, now_ms))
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

/// Why a queued job waits; none if it does not wait.
pub fn explain(
    state: &State,
    presence: &Presence,
    plans: &Plans,
    id: JobId,
    now: Time,
    now_ms: u64,
) -> Option<WaitReason> {
    let job = state.jobs().get(&id)?;
    let JobState::Queued { not_before } = job.state else {
        return None;
    };
    if not_before > now {
        return Some(WaitReason::Until {
            time: not_before,
            after_failure: !job.attempts.is_empty(),
        });
    }
    if !window_is_open(state, plans, job, now) {
        return Some(WaitReason::Window);
    }
    if is_vault_busy(state, plans, job.spec.vault, now) {
        return Some(WaitReason::VaultBusy);
    }
    if state.running_in(job.spec.vault) > 0 && is_being_deleted(state, job.spec.vault) {
        return Some(WaitReason::Alone);
    }
    let is_key_job = matches!(job.spec.work, Work::Keys(_));
    let vaults = [
        Some(job.spec.vault),
        job.spec.work.backup_copy().map(|copy| copy.source_vault),
    ];
    if job.spec.work.reach().needs_key()
        && let Some(locked) = vaults
            .into_iter()
            .flatten()
            .find(|vault| lacks_key(state, presence, *vault, is_key_job))
    {
        return Some(
            state
                .managed_keys(locked)
                .map_or(WaitReason::Key, |_| WaitReason::KeyManager),
        );
    }
    let is_backup = job.spec.work.reach() == StoreRequirement::Written;
    if is_backup && state.lacks_second_key(job.spec.vault) {
        return Some(WaitReason::SecondKey);
    }
    let mut present = state.workers().iter().filter(|(_, worker)| !worker.removed);
    let is_fit = |(id, worker): (&WorkerId, _)| {
        unfit_for_work(state, presence, *id, worker, job).is_none() && !lacks_gateway(state, presence, *id, job, now_ms)
    };
    if is_backup && presence.holds_backups(now_ms) && present.any(is_fit) {
        return Some(WaitReason::Index);
    }
    if is_backup && is_turning(state, job.spec.vault) {
        return Some(WaitReason::FailOver);
    }
    if is_short_of_stores(state, job) {
        return Some(WaitReason::Stores);
    }
    let mut workers = Vec::new();
    for (worker_id, worker) in state.workers().iter().filter(|(_, worker)| !worker.removed) {
        let unfit = unfit_for_work(state, presence, *worker_id, worker, job).or_else(|| {
            if lacks_gateway(state, presence, *worker_id, job, now_ms) {
                return Some(Unfit::NoGateway);
            }
            if job.spec.work.is_detached() || state.skips_permit(&job.spec) {
                return unfit_apart(state, presence, *worker_id, worker, now_ms);
            }
            let goes_elsewhere = || should_go_elsewhere(state, presence, *worker_id, id, job, now, now_ms);
            unfit_now_for(state, presence, *worker_id, worker, job, now_ms)
                .or_else(|| is_held_by_maintenance(state, presence, *worker_id).then_some(Unfit::Maintenance))
                .or_else(|| limited(state, plans, *worker_id, job, now))
                .or_else(|| yields_to_healthy(state, presence, *worker_id, job, now_ms).then_some(Unfit::Faulty))
                .or_else(|| goes_elsewhere().then_some(Unfit::Elsewhere))
        });
        match unfit {
            Some(unfit) => workers.push((worker.name.clone(), unfit)),
            None => return Some(WaitReason::Next),
        }
    }
    Some(WaitReason::NoWorker(workers))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
