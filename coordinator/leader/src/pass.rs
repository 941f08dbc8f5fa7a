//! The leader's periodic scan for due backups, expired leases, expired points and vault maintenance.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use tresor_coordinator_schedule::retention::Verdict;
use tresor_coordinator_schedule::{CalendarInstant, PointView, Retention, plan};
use tresor_coordinator_state::approvals::DEFAULT_DELAY;
use tresor_coordinator_state::command::{Command, JobSpec, VmLocator, Work};
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::groups::TOGETHER_MAX;
use tresor_coordinator_state::observations::OBSERVATIONS_FORM;
use tresor_coordinator_state::rows::{Item, Point, Policy, VaultState};
use tresor_coordinator_state::work::{BackupJob, GroupBackupJob};
use tresor_coordinator_state::{State, UNDO_MS};
use tresor_vocabulary::failure;
use tresor_vocabulary::ids::{ItemId, PointId, PolicyId, SessionId, VaultId, WorkerId};
use tresor_vocabulary::rule::{Rule, holds};

use super::backup_copies::PolicyCopies;
use super::plans::Plans;
use super::presence::Presence;
use super::retries;
use super::sources::VmCopies;

/// Maximum jobs queued per pass, so that the log is not flooded. The rest wait for the next pass, a second later.
pub const DUE_MAX: usize = 2000;
/// Items checked for expiry per pass. 100,000 items take under two minutes.
pub const EXPIRY_ITEMS: usize = 1000;
/// Points checked per pass, which always finishes its last item. Three million points take five minutes.
/// The leader is unresponsive during a pass, and 100,000 points took a third of a second on a busy host.
pub const EXPIRY_POINTS: usize = 10_000;
/// Maximum points that one command soft-deletes or deletes.
const POINTS_A_COMMAND: usize = 500;
/// How long changes are batched before a catalogue is written, in milliseconds.
pub const CATALOGUE_MS: i64 = 10 * 60 * 1000;
/// Each so many points of a vault add that interval once more. So its catalogues take about 28 MB in ten minutes at most.
const CATALOGUE_POINTS: u64 = 250_000;
/// Where the last expiry scan stopped.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Cursor(Option<ItemId>);

pub fn expired_leases(state: &State, presence: &mut Presence, now: Time, now_ms: u64) -> Vec<Command> {
    presence
        .expired(state, now_ms)
        .into_iter()
        .map(|(job, epoch)| Command::ExpireLease {
            job,
            epoch,
            retry_at: retries::retry_at(state, job, failure::Kind::Lost, now),
        })
        .collect()
}

/// Backups that are due now: at most [`DUE_MAX`], the longest overdue first. Consistency groups come from [`due_groups`].
pub fn due_backups(state: &State, plans: &Plans, now: Time) -> Vec<Command> {
    // Compute only once what all items of a policy share.
    let standings: BTreeMap<_, (CalendarInstant<'_>, &Policy)> = state
        .policies()
        .iter()
        .filter_map(|(id, policy)| {
            let calendar = plans.get(*id)?.ok()?.calendar.as_ref()?;
            Some((*id, (calendar.standing(now.timestamp()), policy)))
        })
        .collect();
    let mut due = Vec::new();
    for (id, item) in state.items().iter() {
        if !item.protected || state.open_backup(*id).is_some() || state.group_of(*id, item).is_some() {
            continue;
        }
        let Some((standing, policy)) = item.spec.policy.and_then(|policy| standings.get(&policy)) else {
            continue;
        };
        let vault = state.vaults().get(&item.spec.vault);
        let ready = vault.is_some_and(|vault| matches!(vault.state, VaultState::Ready(_)));
        let last = item.last_occurrence.map(Time::timestamp);
        if let Some(start) = standing.due(&id.0, last, since(item, policy))
            && ready
        {
            due.push((
                Time::from(start.at),
                *id,
                item.spec.vault,
                Time::from(start.occurrence),
                policy.spec.priority,
            ));
        }
    }
    // After a long time without a leader, all items are due. Sort only those that are queued now.
    if due.len() > DUE_MAX {
        due.select_nth_unstable(DUE_MAX);
        due.truncate(DUE_MAX);
    }
    due.sort_unstable();
    due.into_iter()
        .map(|(_, item, vault, occurrence, priority)| {
            Command::Enqueue(JobSpec {
                priority,
                occurrence: Some(occurrence),
                ..JobSpec::at_once(vault, Work::Backup(BackupJob { item, keep_until: None }), now)
            })
        })
        .collect()
}

/// Due backups of consistency groups: one job per host and vault, all sharing one barrier.
/// The group does not wait for a VM whose previous backup still runs. That VM is queued afterwards.
pub fn due_groups(state: &State, presence: &Presence, plans: &Plans, now: Time, now_ms: u64) -> Vec<Command> {
    // Until all workers have reported, unreported VMs would be treated as gone.
    if state.together().is_empty() || !presence.knows_machines(now_ms) {
        return Vec::new();
    }
    let mut members: BTreeMap<PolicyId, Vec<(ItemId, &Item)>> = BTreeMap::new();
    for (id, _) in state.machines().iter() {
        if let Some(item) = state.items().get(id).filter(|item| item.protected)
            && let Some(policy) = state.group_of(*id, item)
            && state.open_backup(*id).is_none()
        {
            members.entry(policy).or_default().push((*id, item));
        }
    }
    let mut commands = Vec::new();
    for (id, members) in members {
        let (Some(policy), Some(Ok(plan))) = (state.policies().get(&id), plans.get(id)) else {
            continue;
        };
        let Some(calendar) = &plan.calendar else { continue };
        let standing = calendar.standing(now.timestamp());
        // All of them start at one time, so the jitter is drawn for the policy.
        let due = members.into_iter().filter_map(|(item, row)| {
            let vault = state.vaults().get(&row.spec.vault)?;
            let last = row.last_occurrence.map(Time::timestamp);
            let due = standing.due(&id.0, last, since(row, policy))?;
            matches!(vault.state, VaultState::Ready(_)).then_some((Time::from(due.occurrence), item, row.spec.vault))
        });
        commands.extend(together(state, presence, (id, policy.spec.priority), due, now));
    }
    commands.truncate(DUE_MAX);
    commands
}

/// The worker that hosts a VM: it reports the VM, or runs on the host of a QEMU without libvirt.
fn worker_of(state: &State, presence: &Presence, item: ItemId) -> Option<WorkerId> {
    match &state.machines().get(&item)?.spec.at {
        VmLocator::Libvirt(_) => VmCopies::of(state, presence, item).source().ok(),
        VmLocator::Provider(_) | VmLocator::Offered => None,
        VmLocator::Qmp(_) => {
            let host = &state.items().get(&item)?.spec.host;
            let mut workers = state.workers().iter().filter(|(_, row)| !row.removed && row.facts.jobs);
            let on_host =
                workers.find(|(id, row)| row.name == *host || row.facts.host == *host && !state.is_source(**id));
            on_host.map(|(worker, _)| *worker)
        }
    }
}

/// The jobs for the due VMs of one policy. A VM that no worker sees gets its own job, which waits until one does.
fn together(
    state: &State,
    presence: &Presence,
    (policy, priority): (PolicyId, i32),
    due: impl Iterator<Item = (Time, ItemId, VaultId)>,
    now: Time,
) -> Vec<Command> {
    let mut groups: BTreeMap<(Time, VaultId, Option<WorkerId>), Vec<ItemId>> = BTreeMap::new();
    let mut alone = Vec::new();
    for (occurrence, item, vault) in due {
        // A standalone node's only worker has all VMs, but may not have reported them yet.
        let at = worker_of(state, presence, item).filter(|_| !presence.is_of_home());
        match at.is_some() || presence.is_of_home() {
            true => groups.entry((occurrence, vault, at)).or_default().push(item),
            false => alone.push((occurrence, item, vault)),
        }
    }
    let mut jobs: BTreeMap<Time, Vec<(VaultId, Vec<ItemId>)>> = BTreeMap::new();
    for ((occurrence, vault, _), items) in groups {
        let of = jobs.entry(occurrence).or_default();
        of.extend(items.chunks(TOGETHER_MAX).map(|some| (vault, some.to_vec())));
    }
    let enqueue = |vault, work, occurrence| {
        Command::Enqueue(JobSpec {
            vault,
            work,
            priority,
            not_before: now,
            occurrence: Some(occurrence),
        })
    };
    let mut commands = Vec::new();
    for (occurrence, jobs) in jobs {
        if let [(vault, items)] = jobs.as_slice()
            && let [item] = items.as_slice()
        {
            alone.push((occurrence, *item, *vault));
            continue;
        }
        let count = u32::try_from(jobs.len()).unwrap_or(u32::MAX);
        commands.extend(jobs.into_iter().map(|(vault, items)| {
            let moment = moment_of(policy, occurrence, now);
            let work = Work::Together(GroupBackupJob {
                items,
                moment,
                jobs: count,
                made: Vec::new(),
            });
            enqueue(vault, work, occurrence)
        }));
    }
    commands.extend(alone.into_iter().map(|(occurrence, item, vault)| {
        let keep_until = None;
        enqueue(vault, Work::Backup(BackupJob { item, keep_until }), occurrence)
    }));
    commands
}

/// A barrier id that is unique to the group, and never 0.
fn moment_of(policy: PolicyId, occurrence: Time, now: Time) -> u64 {
    let mut hasher = blake3::Hasher::new_derive_key("tresor 2026 moment of a group");
    hasher.update(&policy.0);
    for time in [occurrence, now] {
        hasher.update(&time.0.to_le_bytes());
    }
    let hash = hasher.finalize();
    u64::from_le_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes")).max(1)
}

/// When a policy's schedule starts to apply to an item. Earlier occurrences are not caught up.
pub fn since(item: &Item, policy: &Policy) -> jiff::Timestamp {
    item.since.max(policy.since).timestamp()
}

/// Soft-deletes points that retention no longer keeps, and deletes those whose undelete period is over.
/// Scans the next [`EXPIRY_ITEMS`] items, or fewer once it reaches [`EXPIRY_POINTS`].
pub fn expired_points(state: &State, plans: &Plans, cursor: &mut Cursor, now: Time) -> Vec<Command> {
    let mut expired = Expired::default();
    if state.marks().expiry_stopped.is_some() {
        return Vec::new();
    }
    let from = cursor.0.map_or(std::ops::Bound::Unbounded, std::ops::Bound::Excluded);
    let mut last = None;
    let mut looked = 0;
    let mut points = 0;
    let mut is_cut = false;
    for (id, item) in state
        .items()
        .range((from, std::ops::Bound::Unbounded))
        .take(EXPIRY_ITEMS)
    {
        if points >= EXPIRY_POINTS {
            is_cut = true;
            break;
        }
        last = Some(*id);
        looked += 1;
        points += expired.look_at(state, plans, (*id, item), now);
    }
    let is_end = looked < EXPIRY_ITEMS && !is_cut;
    cursor.0 = if is_end { None } else { last };
    expired.commands(state, now)
}

/// Like [`expired_points`], for all items of a vault at once. A single-command node does not live for several passes.
pub fn expired_in(state: &State, plans: &Plans, vault: VaultId, now: Time) -> Vec<Command> {
    let mut expired = Expired::default();
    if state.marks().expiry_stopped.is_some() {
        return Vec::new();
    }
    for (id, item) in state.items().iter().filter(|(_, item)| item.spec.vault == vault) {
        expired.look_at(state, plans, (*id, item), now);
    }
    expired.commands(state, now)
}

/// The points of an item that its retention judges, the newest first.
pub(crate) fn retention_input(state: &State, item: ItemId) -> Vec<PointView<PointId>> {
    let has_plan = state
        .items()
        .get(&item)
        .is_some_and(|item| state.recovery_plan(item.spec.vault).is_some());
    state
        .points_of(item)
        .filter_map(|id| retention_view(state, id, state.points().get(&id)?, has_plan))
        .collect()
}

/// ◆ A short point or a branch point must not take the place of a point that the policy keeps.
fn retention_view(state: &State, id: PointId, point: &Point, has_plan: bool) -> Option<PointView<PointId>> {
    let is_short = has_plan && state.tag(id).lineage.is_short;
    (state.is_current(id) && !is_short).then(|| PointView {
        id,
        time: point.time.timestamp(),
        keep_until: point.keep_until.map(Time::timestamp),
        held: point.held.is_some(),
        damaged: point.harmed,
    })
}

/// Applies a retention to the points of one item.
///
/// ◆ The points of an unconfirmed host displace only each other. While such a host has the VM, no other point expires.
pub fn verdicts(
    state: &State,
    points: &[PointView<PointId>],
    retention: Option<&Retention>,
    zone: &jiff::tz::TimeZone,
    now: Time,
) -> Vec<Verdict<PointId>> {
    let item = points.first().and_then(|point| state.points().get(&point.id));
    let keeps_confirmed = item.is_some_and(|point| state.keeps_confirmed_points(point.item));
    let (unconfirmed, confirmed): (Vec<_>, Vec<_>) = points.iter().partition(|point| state.is_unconfirmed(point.id));
    let mut all = verdicts_with_manual(state, &confirmed, retention.filter(|_| !keeps_confirmed), zone, now);
    if !unconfirmed.is_empty() {
        all.extend(verdicts_with_manual(state, &unconfirmed, retention, zone, now));
    }
    all
}

/// ◆ Under the two-person rule, seven junk backups must not empty `last 7`.
/// So a manual backup never displaces a scheduled point, and it displaces manual ones only after the rule's delay.
fn verdicts_with_manual(
    state: &State,
    points: &[PointView<PointId>],
    retention: Option<&Retention>,
    zone: &jiff::tz::TimeZone,
    now: Time,
) -> Vec<Verdict<PointId>> {
    let judge = |points: &[PointView<PointId>]| plan(points, retention, zone, now.timestamp());
    if !holds(Rule::Faster) || !points.iter().any(|point| state.is_manual(point.id)) {
        return judge(points);
    }
    let delay = state
        .approvals()
        .and_then(|row| row.rule.delay)
        .unwrap_or(DEFAULT_DELAY);
    let counts_from = |point: &PointView<PointId>| Time::from(point.time).plus(delay);
    let (recent, settled): (Vec<_>, Vec<_>) = points
        .iter()
        .copied()
        .partition(|point| state.is_manual(point.id) && counts_from(point) > now);
    let recent = Vec::from_iter(recent.iter().map(|point| PointView {
        keep_until: point.keep_until.max(Some(counts_from(point).timestamp())),
        ..*point
    }));
    let scheduled = Vec::from_iter(points.iter().filter(|point| !state.is_manual(point.id)).copied());
    let mut all = judge(&recent);
    all.extend(
        judge(&settled)
            .into_iter()
            .filter(|verdict| state.is_manual(verdict.id)),
    );
    all.extend(judge(&scheduled));
    all
}

/// Drops the deletion of points that a detached process reads for a job unknown to the log.
pub fn spare_read(presence: &Presence, commands: Vec<Command>) -> Vec<Command> {
    let mut spared = commands;
    for command in &mut spared {
        if let Command::GiveUpPoints { points } = command {
            points.retain(|point| !presence.is_read(*point));
        }
    }
    spared.retain(|command| !matches!(command, Command::GiveUpPoints { points } if points.is_empty()));
    spared
}

#[derive(Debug, Default)]
struct Expired {
    /// Points that retention no longer keeps.
    hidden: Vec<PointId>,
    /// Soft-deleted points whose undelete period is over.
    given_up: Vec<PointId>,
}

impl Expired {
    /// Adds an item's expired points. Returns the item's total number of points.
    fn look_at(&mut self, state: &State, plans: &Plans, (id, item): (ItemId, &Item), now: Time) -> usize {
        let vault = item.spec.vault;
        // ◆ A takeover that has missed a part of the vault may have missed holds, too.
        if state.is_standby(vault) || state.unaccounted(vault).is_some() {
            return 0;
        }
        let has_plan = state.recovery_plan(vault).is_some();

        let mut points = 0;
        let mut views = Vec::new();
        let fallback = state.soft_deleted_fallback(id);
        for point_id in state.points_of(id) {
            points += 1;
            let Some(point) = state.points().get(&point_id) else {
                continue;
            };
            match point.hidden {
                Some(_) if state.has_detached_reader(point_id) || fallback == Some(point_id) => {}
                Some(at) if now.since(at) >= UNDO_MS && point.held.is_none() && !state.is_pinned(point_id) => {
                    self.given_up.push(point_id);
                }
                Some(_) => {}
                None => views.extend(retention_view(state, point_id, point, has_plan)),
            }
        }
        if views.len() >= 2
            && let Some((retention, zone)) = plans.retention_of(state, id, item)
        {
            let verdicts = verdicts(state, &views, Some(retention), zone, now);
            // ◆ A point that is due for its backup copy stays until it has one.
            let awaiting_copy =
                LazyCell::new(|| PolicyCopies::of(state, plans, id).map_or_else(Vec::new, |copies| copies.due(now)));
            let expired = verdicts
                .iter()
                .filter(|verdict| !verdict.is_kept() && !crate::sites::is_needed(state, vault, id, verdict.id));
            self.hidden.extend(
                expired
                    .map(|verdict| verdict.id)
                    .filter(|point| !awaiting_copy.contains(point)),
            );
        }
        points
    }

    fn commands(mut self, state: &State, now: Time) -> Vec<Command> {
        // The cluster was off, and no operator has confirmed its clock since. Keep the full undelete period in case the clock is wrong.
        if !self.given_up.is_empty() && state.believed_lately(now) {
            self.given_up.clear();
        }
        let hide = |points: &[PointId]| Command::HidePoints {
            points: points.to_vec(),
            by_retention: true,
        };
        let give_up = |points: &[PointId]| Command::GiveUpPoints {
            points: points.to_vec(),
        };
        let hide = self.hidden.chunks(POINTS_A_COMMAND).map(hide);
        hide.chain(self.given_up.chunks(POINTS_A_COMMAND).map(give_up))
            .collect()
    }
}

/// Lifts the released bounds, once half of one is used. Usually another feature has raised the log by then.
pub fn lift_bounds(state: &State) -> Option<Command> {
    let to = tresor_coordinator_state::bounds::BOUNDS_FORM;
    let is_large =
        state.points().len() as u64 > state.points_max() / 2 || state.workers().len() as u64 > state.workers_max() / 2;
    (is_large && state.marks().form < to).then_some(Command::RaiseVersion { to })
}

/// Resumes vault removals, which may have been interrupted.
pub fn removals(state: &State) -> Vec<Command> {
    let going = state
        .vaults()
        .iter()
        .filter(|(_, row)| row.state == VaultState::Removing);
    going.map(|(vault, _)| Command::RemoveVault { vault: *vault }).collect()
}

/// Queues jobs for outdated catalogues: a vault's first at once, later ones after changes were batched.
/// `lent` are the vaults whose keys commands lend. Other vaults without a key in the log are skipped, as their jobs would only wait.
pub fn catalogues_due(state: &State, lent: &BTreeSet<VaultId>, now: Time) -> Vec<Command> {
    let mut commands = Vec::new();
    for (id, vault) in state.vaults().iter() {
        let old = vault
            .catalogue
            .is_none_or(|(put_at, session)| now.since(put_at) >= catalogue_interval(state, *id, session.0));
        let ready = matches!(vault.state, VaultState::Ready(_)) && (vault.has_key() || lent.contains(id));
        // A new protection does not wait for other changes.
        let is_urgent = state.has_unwritten_protection(*id) || lacks_replicas(state, *id, vault.catalogue);
        if ready && (old || is_urgent) && vault.catalogue_is_behind() && state.open_upkeep(*id, false).is_none() {
            commands.push(catalogue(*id, now));
        }
    }
    commands
}

/// Whether the newest catalogue is older than the vault's first replica. A takeover would then not know that other stores exist.
fn lacks_replicas(state: &State, vault: VaultId, catalogue: Option<(Time, SessionId)>) -> bool {
    let written = catalogue.map_or(0, |(_, session)| session.0);
    state.stores().get(&vault).is_some_and(|row| row.since > written)
}

/// How long changes wait after the catalogue with the number `written`, in milliseconds.
fn catalogue_interval(state: &State, vault: VaultId, written: u64) -> i64 {
    let mut stores = state
        .stores()
        .get(&vault)
        .into_iter()
        .flat_map(|row| row.stores.values());
    // ◆ Earlier log versions do not tell a new hold from other changes.
    let is_pressing = state.marks().form < OBSERVATIONS_FORM
        || state.sites().contains(&vault)
        || state.counted_list(vault) > written
        || stores.any(|store| store.stands_since() > written)
        || state.vaults().get(&vault).is_some_and(|row| row.findings > written);
    let points = if is_pressing { 0 } else { state.points_in(vault).all };
    CATALOGUE_MS * (1 + points / CATALOGUE_POINTS) as i64
}

/// Queues the job that writes a vault's catalogue.
pub fn catalogue(vault: VaultId, now: Time) -> Command {
    Command::Enqueue(JobSpec {
        // This goes before other queued jobs, because it is short and saves state that nothing else saves.
        priority: 1,
        ..JobSpec::at_once(vault, Work::Catalogue, now)
    })
}
