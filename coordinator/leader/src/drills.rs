//! Decides when an item is drilled and where, and whether its recovery is proven. Pure.
//!
//! Backups and restores go first. A scheduled drill starts only on a worker that runs neither, takes no permit, and ends when a restore starts there.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{Command, JobSpec, Work};
use tresor_coordinator_state::drills::DrillRecord;
use tresor_coordinator_state::entry::{Actor, Time};
use tresor_coordinator_state::rows::{Item, JobState, VaultState, Worker};
use tresor_coordinator_state::work::DrillJob;
use tresor_proto::drill::DrillResult;
use tresor_vocabulary::ids::{ItemId, VaultId, WorkerId};
use tresor_vocabulary::values::DrillState;

use super::placement::{VAULT_JOBS_MAX, lacks_label, unfit_apart, unreached_store};
use super::plans::{Plan, Plans};
use super::presence::Presence;

const HOUR: i64 = 3600 * 1000;
/// Items examined per pass. 100,000 items take under two minutes.
const ITEMS: usize = 1000;
/// Pairs of a due item and a worker that one pass compares, because the leader is unresponsive meanwhile.
const PAIRS: usize = 100_000;
/// Scheduled drills start only while their vault runs fewer jobs. The rest of its limit stays free for backups and restores.
const VAULT_JOBS: u64 = VAULT_JOBS_MAX / 4;
/// A drill that its worker has not taken by then is cancelled, milliseconds.
const QUEUED_MS: i64 = 2 * 60 * 1000;
/// The least time between the starts of a worker's scheduled drills. Otherwise a host that fails at once would attract all due items.
const PACE_MS: i64 = 3 * 60 * 1000;

/// The leader's memory for drills.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Drills {
    /// The bytes of memory that each worker offers to drills.
    pub memory: BTreeMap<WorkerId, u64>,
    /// The last item that a pass examined.
    cursor: Option<ItemId>,
    /// When each worker last got a scheduled drill.
    started: BTreeMap<WorkerId, Time>,
}

/// What drills say about an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Proof<'s> {
    Exempt,
    Failed(&'s DrillRecord),
    /// No drill has passed by this deadline.
    Overdue(Time),
    Passed,
    /// No drill has passed yet, and none is overdue.
    Unproven,
}

impl Proof<'_> {
    pub const WORDS: [&'static str; 5] = DrillState::WORDS;

    pub fn word(self) -> &'static str {
        let state = match self {
            Self::Failed(_) => DrillState::Failed,
            Self::Overdue(_) => DrillState::Overdue,
            Self::Unproven => DrillState::Unproven,
            Self::Passed => DrillState::Passed,
            Self::Exempt => DrillState::Exempt,
        };
        state.word()
    }

    pub fn is_unsafe(self) -> bool {
        matches!(self, Self::Failed(_) | Self::Overdue(_))
    }
}

pub fn proof<'s>(state: &'s State, id: ItemId, item: &Item, now: Time) -> Proof<'s> {
    let (row, deadline) = (state.item_drills(id), deadline(state, id, item));
    // Without a schedule, no later drill would clear a failure. So it ends with its point.
    let is_visible = |failed: &DrillRecord| {
        state
            .points()
            .get(&failed.point)
            .is_some_and(|point| point.hidden.is_none())
    };
    match (row.and_then(|row| row.failed.as_deref()), deadline) {
        _ if row.is_some_and(|row| row.is_exempt) => Proof::Exempt,
        (Some(failed), _) if deadline.is_some() || is_visible(failed) => Proof::Failed(failed),
        (_, Some(deadline)) if deadline <= now => Proof::Overdue(deadline),
        _ if row.is_some_and(|row| row.passed.is_some()) => Proof::Passed,
        _ => Proof::Unproven,
    }
}

/// The interval of an item's scheduled drills, and since when it applies.
fn schedule(state: &State, id: ItemId, item: &Item) -> Option<(i64, Time)> {
    let policy = state.policy_drills(item.spec.policy?)?;
    let applies = item.protected && state.item_drills(id).is_none_or(|row| !row.is_exempt);
    applies.then(|| (policy.schedule.every, policy.since.max(item.since)))
}

/// When an item becomes overdue without another pass. The grace period leaves time for two retries.
pub fn deadline(state: &State, id: ItemId, item: &Item) -> Option<Time> {
    let (every, since) = schedule(state, id, item)?;
    let passed = state.item_drills(id).and_then(|row| row.passed.as_ref());
    let from = passed.map_or(since, |passed| passed.time.max(since));
    Some(from.plus(every).plus((every / 4).max(HOUR)))
}

/// When an item's next scheduled drill is due.
fn due_at(state: &State, plan: &Plan, id: ItemId, item: &Item) -> Option<Time> {
    let (every, since) = schedule(state, id, item)?;
    // A window may close while a due drill waits for a worker.
    let latest_start = |due: Time| plan.next_drill_start(due.plus(every / 10));
    let Some((row, queued)) = state.item_drills(id).and_then(|row| Some((row, row.queued?))) else {
        // Ids are random, so first drills spread over three quarters of the interval. Later drills keep that spread.
        let share = i64::from(u16::from_le_bytes([id.0[14], id.0[15]]));
        let first = since.plus((every / 4 * 3).saturating_mul(share) >> 16);
        let is_in_time = latest_start(first).is_some_and(|start| start < since.plus(every));
        return Some(if is_in_time { first } else { since });
    };
    let has_result = row.last.as_ref().is_some_and(|last| last.time >= queued);
    let retry = queued.plus(if has_result { every / 7 } else { HOUR.min(every / 7) });
    // A drill is due a little early, so that waiting for a worker or a window does not stretch the interval.
    let passed = row.passed.as_ref().filter(|_| row.failed.is_none());
    let due = passed.map_or(retry, |passed| retry.max(passed.time.plus(every / 10 * 9)));
    // If the next window after that opens too late, an earlier one must do.
    let is_in_time = latest_start(due).map(|start| start.plus(HOUR / 2)) < deadline(state, id, item);
    Some(if is_in_time { due } else { retry })
}

/// A worker that can run drills now.
#[derive(Debug, Clone, Copy)]
struct Host<'s> {
    id: WorkerId,
    row: &'s Worker,
    memory: u64,
    /// The worker has a backup, a restore or a drill.
    is_busy: bool,
}

fn runs(state: &State, worker: WorkerId, is_meant: impl Fn(&Work) -> bool) -> bool {
    let mut jobs = state.leases_of(worker).filter_map(|job| state.jobs().get(&job));
    jobs.any(|job| is_meant(&job.spec.work))
}

fn hosts<'s>(state: &'s State, presence: &Presence, now_ms: u64) -> Vec<Host<'s>> {
    let drilling: BTreeSet<&str> = state.open_drills().map(|(_, _, drill)| drill.host.as_str()).collect();
    let host = |(&id, &memory): (&WorkerId, &u64)| {
        let row = state.workers().get(&id).filter(|row| !row.removed && memory > 0)?;
        let is_busy = drilling.contains(row.name.as_str())
            || runs(state, id, |work| work.is_backup() || work.restore().is_some());
        unfit_apart(state, presence, id, row, now_ms).is_none().then_some(Host {
            id,
            row,
            memory,
            is_busy,
        })
    };
    presence.drills.memory.iter().filter_map(host).collect()
}

/// The best host for an item, which may be busy. If no host has enough memory, the drill still runs and reports that.
fn best<'h, 's>(state: &State, hosts: &'h mut [Host<'s>], id: ItemId, item: &Item) -> Option<&'h mut Host<'s>> {
    let last = state.item_drills(id).and_then(|row| row.last.as_deref());
    // The host may have been the cause, so the retry goes elsewhere.
    let suspect = last
        .filter(|last| last.report.result != DrillResult::Passed)
        .map(|last| &last.worker);
    let memory = last.map_or(0, |last| last.report.memory);
    // Each drill starts its search at another host, so that idle hosts share the work. That includes retries without a result.
    let queued = state.item_drills(id).and_then(|row| row.queued).unwrap_or_default();
    let hash = blake3::Hasher::new()
        .update(&id.0)
        .update(&queued.0.to_le_bytes())
        .finalize();
    let start = usize::from_le_bytes(*hash.as_bytes().first_chunk()?).checked_rem(hosts.len())?;
    let (before, after) = hosts.split_at_mut(start);
    let able = after.iter_mut().chain(before).filter(|host| {
        // ◆ A drill gives its host all data of the point.
        let may_read = !state.is_source(host.id) || state.confirmed_host(id) == Some(&host.row.name);
        may_read
            && unreached_store(state, host.row, item.spec.vault).is_none()
            && lacks_label(host.row, &item.spec).is_none()
    });
    able.min_by_key(|host| (host.memory < memory, Some(&host.row.name) == suspect, host.is_busy))
}

/// The worker for a drill that a person requests.
pub fn choose_host(state: &State, presence: &Presence, id: ItemId, now_ms: u64) -> Option<WorkerId> {
    if presence.is_of_home() {
        // The only worker may start after the request.
        return state.workers_by_name().next().map(|(_, worker)| worker);
    }
    best(state, &mut hosts(state, presence, now_ms), id, state.items().get(&id)?).map(|host| host.id)
}

/// Cancels stuck drills, which would block their items, and scheduled drills that are in the way of a restore.
fn cancellations(state: &State, now: Time) -> Vec<Command> {
    let unwanted = state.open_drills().filter(|(_, job, _)| {
        let is_stuck = matches!(job.state, JobState::Queued { not_before } if now.since(not_before) >= QUEUED_MS);
        let yields = job
            .running()
            .is_some_and(|attempt| runs(state, attempt.worker, |work| work.restore().is_some()));
        !job.cancel_requested && (is_stuck || yields && job.by == Actor::Cluster)
    });
    unwanted.map(|(job, ..)| Command::Cancel { job }).collect()
}

/// One pass over the next items. It queues at most one drill for each idle worker.
pub fn due(state: &State, plans: &Plans, presence: &mut Presence, now: Time, now_ms: u64) -> Vec<Command> {
    let mut commands = cancellations(state, now);
    if !state.has_drill_schedules() {
        return commands;
    }
    let plan_of = |(id, _): (&_, _)| {
        Some((
            *id,
            plans.get(*id)?.ok().filter(|_| state.policy_drills(*id).is_some())?,
        ))
    };
    let mut open: BTreeMap<_, &Plan> = state.policies().iter().filter_map(plan_of).collect();
    open.retain(|_, plan| plan.next_drill_start(now) == Some(now));
    if open.is_empty() {
        return commands;
    }
    let mut hosts = hosts(state, presence, now_ms);
    presence
        .drills
        .started
        .retain(|_, at| (*at..at.plus(PACE_MS)).contains(&now));
    for host in &mut hosts {
        host.is_busy |= presence.drills.started.contains_key(&host.id);
    }
    let (mut idle, mut pairs) = (hosts.iter().filter(|host| !host.is_busy).count(), 0);
    let mut queued: BTreeMap<VaultId, u64> = BTreeMap::new();
    for (_, job, _) in state.open_drills().filter(|(_, job, _)| job.running().is_none()) {
        *queued.entry(job.spec.vault).or_default() += 1;
    }
    let from = presence.drills.cursor.map_or(Bound::Unbounded, Bound::Excluded);
    let items = state
        .items()
        .range((from, Bound::Unbounded))
        .chain(state.items().iter());
    for (&id, item) in items.take(ITEMS.min(state.items().len())) {
        if idle == 0 || pairs >= PAIRS {
            break;
        }
        presence.drills.cursor = Some(id);
        let vault = item.spec.vault;
        let due = item
            .spec
            .policy
            .and_then(|policy| due_at(state, open.get(&policy)?, id, item));
        let queued = queued.entry(vault).or_default();
        let may_start = due.is_some_and(|due| due <= now)
            && state.open_drill(id).is_none()
            && state.running_in(vault) + *queued < VAULT_JOBS
            && !presence.lacks_key(state, vault)
            && state
                .vaults()
                .get(&vault)
                .is_some_and(|row| matches!(row.state, VaultState::Ready(_)));
        let Some(point) = may_start.then(|| state.newest_point(id)).flatten() else {
            continue;
        };
        pairs += hosts.len();
        if let Some(host) = best(state, &mut hosts, id, item).filter(|host| !host.is_busy) {
            host.is_busy = true;
            presence.drills.started.insert(host.id, now);
            idle -= 1;
            *queued += 1;
            let work = Work::Drill(DrillJob::new(id, point, &host.row.name));
            commands.push(Command::Enqueue(JobSpec::at_once(vault, work, now)));
        }
    }
    commands
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
