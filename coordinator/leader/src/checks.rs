//! Schedules store checks: claims are read every few seconds, and object names are verified daily, with a share of the scrub. Pure.
//!
//! The leader keeps the last request times in memory. A failed check repeats after an hour, and a new leader asks early at most once.

pub mod access;

use std::collections::BTreeMap;

use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{Command, JobSpec, StoreTask, Work};
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::rows::{VaultState, Worker};
use tresor_coordinator_state::work::{StoreJob, VerifyJob};
use tresor_proto::{protocol_level, v1};
use tresor_vocabulary::ids::{PointId, VaultId, WorkerId};
use tresor_vocabulary::level::Level;
use tresor_vocabulary::values::{ClaimState, WorkerFaultKind};

use super::placement::opens_store;
use super::presence::Presence;

const HOUR: i64 = 3600 * 1000;
const DAY: i64 = 24 * HOUR;
/// Interval between checks when each command runs its own node, in milliseconds. It is under a day, as nightly backups vary by minutes.
const NEARLY_DAY: i64 = 20 * HOUR;
/// Interval between claim reads of a vault's only store, in milliseconds. Jobs read claims too, so this only detects a lost store sooner.
const ONLY_STORE_MS: u64 = 60 * 1000;
/// After this many missed heartbeats, another worker takes over reading a store's claims.
const BEATS_MISSED: u64 = 3;

/// The log index of a suspicion, and its point. One entry may suspect many points, and each needs its own verify.
type VerifyCause = (u64, Option<PointId>);

/// When the leader last requested each check.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Checks {
    /// The request time, and what caused the request.
    verifies: BTreeMap<(VaultId, u16), (Time, Option<VerifyCause>)>,
    /// The reading worker, and the monotonic request time.
    claims: BTreeMap<(VaultId, u16), (WorkerId, u64)>,
    suspects: BTreeMap<(VaultId, u16), access::Suspects>,
    /// The request time of a round, and the version of the store's locks at that time.
    pub(super) rounds: BTreeMap<(VaultId, u16), (Time, u64)>,
    /// The same for probes and proofs.
    pub(super) lock_checks: BTreeMap<(VaultId, u16), (Time, u64)>,
}

/// The verifies and lock rounds that are due in all vaults.
pub fn due(state: &State, presence: &mut Presence, now: Time) -> Vec<Command> {
    let vaults = state.vaults().iter();
    vaults.flat_map(|(id, _)| due_in(state, presence, *id, now)).collect()
}

/// As [`due`], in one vault.
pub fn due_in(state: &State, presence: &mut Presence, vault: VaultId, now: Time) -> Vec<Command> {
    let is_ready = state
        .vaults()
        .get(&vault)
        .is_some_and(|row| matches!(row.state, VaultState::Ready(_)));
    let mut due = Vec::new();
    let awaits_claim = state
        .vaults()
        .get(&vault)
        .is_some_and(|row| row.state == VaultState::Claiming);
    for (number, _) in state.stores_of(vault) {
        if is_ready || awaits_claim && state.store_locks(vault, number).is_some_and(|row| row.policy.is_some()) {
            due.extend(super::locks::due(state, presence, (vault, number), now));
        }
        if !is_ready {
            continue;
        }
        let suspicion = state
            .condition(vault, number)
            .and_then(|known| known.suspicions.first());
        let cause = suspicion
            .map(|known| (known.at, known.point.filter(|point| state.points().contains(point))))
            .or(state.store_integrity(vault, number).reread_after.map(|at| (at, None)));
        let is_recent =
            |(asked, of): &(Time, Option<VerifyCause>)| now.since(*asked) < HOUR && (cause.is_none() || cause == *of);
        if presence.checks.verifies.get(&(vault, number)).is_some_and(is_recent) {
            continue;
        }
        let Some(work) = verify(state, presence, (vault, number), now) else {
            continue;
        };
        let mut open = state.open_jobs().filter_map(|id| state.jobs().get(&id));
        let is_open = open.any(|job| job.spec.vault == vault && job.spec.work == work);
        // An open verify may have begun before the cause, and then does not settle it.
        if !is_open || cause.is_none() {
            presence.checks.verifies.insert((vault, number), (now, cause));
        }
        if !is_open {
            due.push(Command::Enqueue(JobSpec {
                // Backups go first, unless they could deduplicate against lost data.
                priority: if suspicion.is_some() { 1 } else { -1 },
                ..JobSpec::at_once(vault, work, now)
            }));
        }
    }
    due
}

/// The verify that a store needs now.
fn verify(state: &State, presence: &Presence, (vault, number): (VaultId, u16), now: Time) -> Option<Work> {
    let has_key = !presence.lacks_key(state, vault);
    let several = state.stores().get(&vault).filter(|row| !row.is_alone());
    let (looks, added) = match several {
        Some(row) => {
            // Stores that are offline or out of sync are left to copy jobs.
            let store = row.stores.get(&number).filter(|store| store.is_present())?;
            // While no other store is in sync, the log records a verify for the vault instead of the store.
            match row.others(number).next() {
                Some(_) => (store.looks.clone(), store.added),
                None => (state.looks(vault), store.added),
            }
        }
        None => (
            state.looks(vault),
            state.vaults().get(&vault).filter(|_| has_key)?.added,
        ),
    };
    let of_vault = |point, level: Level| {
        Work::Verify(VerifyJob {
            point,
            level: level.word().to_owned(),
        })
    };
    let suspicion = state
        .condition(vault, number)
        .and_then(|known| known.suspicions.first());
    let point = suspicion
        .and_then(|known| known.point)
        .filter(|point| state.points().contains(point));
    if point.is_some() {
        return has_key.then(|| of_vault(point, Level::All));
    }
    let age = |time: Option<Time>| now.since(time.unwrap_or(added));
    let pause = if presence.is_of_one_command() { NEARLY_DAY } else { DAY };
    let integrity = state.store_integrity(vault, number);
    // A user's verify reads no share, so it must not put the scrub off for ever.
    let is_scrub_late = integrity.scrub.until.is_some_and(|until| now.since(until) >= 2 * DAY)
        && state.all_workers_reach(protocol_level::INTEGRITY);
    let is_daily =
        (is_scrub_late || age(looks.last().map(|look| look.verified.at)) >= pause) && state.points_in(vault).all > 0;
    let has_entries = || state.has_damage_tables() && state.damage_table(vault).to_read(number) != Default::default();
    let needs_reread = has_key && integrity.reread_after.is_some() && has_entries();
    let read_every = state.read_alone_every(vault);
    let level = match () {
        () if several.is_none() && read_every > 0 && age(state.read_whole_at(vault)) >= read_every => Level::All,
        () if suspicion.is_none() && !is_daily && !needs_reread => return None,
        // Level `names` can miss a pack that vanished with its index segment. If data may be missing, `recipes` finds all of it.
        () if has_key
            && (suspicion.is_some() || has_entries() || looks.iter().any(|look| look.verified.findings > 0)) =>
        {
            Level::Recipes
        }
        () => Level::Names,
    };
    Some(match several {
        Some(_) => Work::Store(StoreJob {
            store: number,
            task: StoreTask::Verify(level),
        }),
        None => of_vault(None, level),
    })
}

/// Whether a worker may read claims for the whole cluster. One that fails where others succeed would call a healthy store lost.
fn may_read(state: &State, presence: &Presence, id: WorkerId, worker: &Worker, now_ms: u64) -> bool {
    let mut faults = presence.health.kinds(state, id, now_ms);
    worker.facts.jobs && !faults.any(|kind| kind == WorkerFaultKind::Store)
}

/// The stores whose claims a worker must read, for the response to its heartbeat.
///
/// ◆ With several stores, claims are read at each heartbeat (10 s): another site may take over the vault in a store that no backup writes.
/// Each store keeps one reader, so that workers with different views of it do not flood the log.
pub fn claim_checks(state: &State, presence: &mut Presence, worker: WorkerId, now_ms: u64) -> Vec<v1::ClaimCheck> {
    let reader = state.workers().get(&worker).filter(|_| !presence.is_of_one_command());
    let Some(reader) = reader else { return Vec::new() };
    presence.checks.suspects.retain(|_, suspects| suspects.expire(now_ms));
    let may_read = may_read(state, presence, worker, reader, now_ms);
    let pause_ms = presence.timing().beat_ms / 2;
    let mut checks = Vec::new();
    for (id, vault) in state.vaults().iter() {
        let VaultState::Ready(claim) = vault.state else {
            continue;
        };
        let stores = state.stores_of(*id);
        let is_alone = stores.len() < 2;
        for (number, url) in stores {
            if !has_claim(state, *id, number) || !opens_store(state, reader, *id, url) {
                continue;
            }
            let key = (*id, number);
            let fault = state.condition(*id, number).and_then(|known| known.fault.as_ref());
            let is_disputed = presence.checks.suspects.contains_key(&key);
            let is_suspect = presence
                .checks
                .suspects
                .get(&key)
                .is_some_and(|suspects| suspects.has(worker));
            // While the store itself has a fault, its suspects would only repeat that.
            let is_retested = fault.is_none()
                && presence
                    .checks
                    .suspects
                    .get_mut(&key)
                    .is_some_and(|suspects| suspects.ask(worker, pause_ms, now_ms));
            let is_eligible = match is_suspect {
                true => !access::has_other_reader(state, presence, key, worker, now_ms),
                false => may_read,
            };
            // A new leader does not know the disputes that its predecessor had begun.
            let is_urgent = !is_alone || fault.is_some() || is_disputed || presence.is_newly_elected(now_ms);
            let is_due = is_retested || is_eligible && takes_turn(presence, key, worker, is_urgent, now_ms);
            if !is_due {
                continue;
            }
            let known = match fault {
                // The worker reports only a result that differs from this one, and a dispute needs every result.
                _ if is_disputed => "",
                Some((fault, ..)) => fault.word(),
                None => ClaimState::Ours.word(),
            };
            checks.push(v1::ClaimCheck {
                vault: id.0.to_vec().into(),
                url: url.to_owned(),
                number: claim.n,
                cluster: claim.cluster,
                known: known.to_owned(),
            });
        }
    }
    checks
}

/// All stores whose claims a worker should be able to read, whoever's turn it is.
#[doc(hidden)]
pub fn all_claim_checks(state: &State, worker: WorkerId) -> Vec<v1::ClaimCheck> {
    let Some(reader) = state.workers().get(&worker) else {
        return Vec::new();
    };
    let mut checks = Vec::new();
    for (id, vault) in state.vaults().iter() {
        let (claim, cluster) = match vault.state {
            VaultState::Ready(claim) => (claim.n, claim.cluster),
            VaultState::Claiming => (0, 0),
            _ => continue,
        };
        for (number, url) in state.stores_of(*id) {
            if has_claim(state, *id, number) && opens_store(state, reader, *id, url) {
                checks.push(v1::ClaimCheck {
                    vault: id.0.to_vec().into(),
                    url: url.to_owned(),
                    number: claim,
                    cluster,
                    known: String::new(),
                });
            }
        }
    }
    checks
}

/// A new store lacks the cluster's claim until a worker has written it.
#[doc(hidden)]
pub fn has_claim(state: &State, vault: VaultId, store: u16) -> bool {
    let row = state.stores().get(&vault).and_then(|row| row.stores.get(&store));
    row.is_none_or(|store| store.heard.is_some())
}

/// Whether it is a worker's turn to read a store's claims. If so, it becomes the store's reader.
fn takes_turn(presence: &mut Presence, key: (VaultId, u16), worker: WorkerId, is_urgent: bool, now_ms: u64) -> bool {
    let (beat_ms, failed) = (presence.timing().beat_ms, presence.unanswered(key.0));
    let Checks { claims, suspects, .. } = &mut presence.checks;
    let (last, at) = claims.entry(key).or_insert((worker, now_ms));
    let is_quiet = !is_urgent && failed.is_none_or(|failed| failed <= *at);
    let pause = if is_quiet { ONLY_STORE_MS } else { beat_ms / 2 };
    let is_vacant = *last == worker || suspects.get(&key).is_some_and(|suspects| suspects.has(*last));
    let patience = if is_vacant { 0 } else { BEATS_MISSED * beat_ms };
    let is_due = now_ms.saturating_sub(*at) >= pause + patience;
    if is_due {
        (*last, *at) = (worker, now_ms);
    }
    is_due
}

#[cfg(test)]
mod tests;
