//! Tells a broken worker from a broken store. Pure.
//!
//! A worker without its mount, or with wrong credentials, sees a store that is gone. So one worker's failure is only a suspicion.
//! The leader asks a second worker to read the store's claims. If that succeeds, the first worker has the fault. Otherwise the store has it.
//! If no second worker exists, or none answers in time, the first report counts. A take-over counts at once, and never comes here.

use std::collections::BTreeMap;

use tresor_coordinator_state::State;
use tresor_vocabulary::human;
use tresor_vocabulary::ids::{VaultId, WorkerId};
use tresor_vocabulary::values::WorkerFaultKind;

use super::{BEATS_MISSED, may_read};
use crate::health::WorkerFault;
use crate::placement::opens_store;
use crate::presence::Presence;

/// The most suspects of one store. Each reads its claims with every heartbeat.
const SUSPECTS_MAX: usize = 64;
/// How long a worker stays a suspect without another failure, in milliseconds.
const SUSPECT_MS: u64 = 120_000;

type StoreKey = (VaultId, u16);

/// The workers that have failed at one store.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Suspects {
    workers: BTreeMap<WorkerId, Suspect>,
    /// The last worker that read the claims, and when.
    success: Option<(WorkerId, u64)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Suspect {
    since: u64,
    failed_at: u64,
    asked_at: Option<u64>,
    /// Another worker has read the store between two failures of this one.
    is_at_fault: bool,
    /// A job's failure that calls for a verify, unless this worker turns out to be at fault.
    deferred: Option<String>,
}

impl Suspects {
    pub(super) fn has(&self, worker: WorkerId) -> bool {
        self.workers.contains_key(&worker)
    }

    /// Drops old suspicions. Returns whether any remain.
    pub(super) fn expire(&mut self, now_ms: u64) -> bool {
        self.workers
            .retain(|_, suspect| now_ms.saturating_sub(suspect.failed_at) < SUSPECT_MS);
        !self.workers.is_empty()
    }

    /// Whether a suspect must read the claims again now. If so, it counts as asked.
    pub(super) fn ask(&mut self, worker: WorkerId, pause_ms: u64, now_ms: u64) -> bool {
        let is_due = |suspect: &&mut Suspect| suspect.asked_at.is_none_or(|at| now_ms.saturating_sub(at) >= pause_ms);
        let due = self.workers.get_mut(&worker).filter(is_due);
        due.map(|suspect| suspect.asked_at = Some(now_ms)).is_some()
    }
}

/// Whether a worker other than `except` could read a store's claims, and has not failed there.
pub(super) fn has_other_reader(
    state: &State,
    presence: &Presence,
    key: StoreKey,
    except: WorkerId,
    now_ms: u64,
) -> bool {
    let (suspects, url) = (presence.checks.suspects.get(&key), state.store_url(key.0, key.1).ok());
    state.workers().iter().any(|(id, row)| {
        *id != except
            && url.is_some_and(|url| opens_store(state, row, key.0, url))
            && presence.is_present(state, *id, now_ms)
            && !presence.without_checks.contains(id)
            && may_read(state, presence, *id, row, now_ms)
            && !suspects.is_some_and(|suspects| suspects.has(*id))
    })
}

fn suspect(state: &State, presence: &mut Presence, key: StoreKey, worker: WorkerId, now_ms: u64) {
    if !presence.checks.suspects.contains_key(&key) && !has_other_reader(state, presence, key, worker, now_ms) {
        return;
    }
    let workers = &mut presence.checks.suspects.entry(key).or_default().workers;
    if workers.len() < SUSPECTS_MAX || workers.contains_key(&worker) {
        let first = Suspect {
            since: now_ms,
            failed_at: now_ms,
            asked_at: None,
            is_at_fault: false,
            deferred: None,
        };
        workers.entry(worker).or_insert(first).failed_at = now_ms;
    }
}

/// Records that a worker's work in a vault has failed, perhaps at one of its stores.
pub fn suspect_worker(state: &State, presence: &mut Presence, vault: VaultId, worker: WorkerId, now_ms: u64) {
    let Some(row) = state.workers().get(&worker) else {
        return;
    };
    for (store, url) in state.stores_of(vault) {
        if opens_store(state, row, vault, url) {
            suspect(state, presence, (vault, store), worker, now_ms);
        }
    }
}

/// Whether a second worker will judge a store of which one worker sees nothing. Otherwise that worker's failure counts against the store.
pub fn awaits_second_opinion(state: &State, presence: &Presence, key: StoreKey, worker: WorkerId, now_ms: u64) -> bool {
    let (vault, store) = key;
    let row = state.stores().get(&vault).and_then(|row| row.stores.get(&store));
    let is_read = row.is_none_or(|store| store.counts() && store.heard.is_some());
    let has_fault = state.condition(vault, store).is_some_and(|known| known.fault.is_some());
    is_read && !has_fault && has_other_reader(state, presence, key, worker, now_ms)
}

fn suspect_mut(presence: &mut Presence, key: StoreKey, worker: WorkerId) -> Option<&mut Suspect> {
    presence.checks.suspects.get_mut(&key)?.workers.get_mut(&worker)
}

/// Keeps a job's suspicion of lost data until a second worker has judged the store.
pub fn defer_suspicion(presence: &mut Presence, key: StoreKey, worker: WorkerId, why: String) {
    if let Some(suspect) = suspect_mut(presence, key, worker) {
        suspect.deferred = Some(why);
    }
}

/// Takes a worker's deferred suspicion, unless the worker was at fault. A store that was gone may have returned incomplete.
pub fn take_suspicion(presence: &mut Presence, key: StoreKey, worker: WorkerId) -> Option<String> {
    let suspect = suspect_mut(presence, key, worker)?;
    suspect.deferred.take().filter(|_| !suspect.is_at_fault)
}

/// Records that a worker has found our claim in a store.
pub fn note_reached(presence: &mut Presence, key: StoreKey, worker: WorkerId, now_ms: u64) {
    let Some(suspects) = presence.checks.suspects.get_mut(&key) else {
        return;
    };
    suspects.success = Some((worker, now_ms));
    if suspects.workers.remove(&worker).is_some() {
        presence.health.end_fault(worker, WorkerFaultKind::Store);
    }
}

/// Records that a worker has not found our claim in a store. Returns whether that counts as a fault of the store.
pub fn note_unreached(
    state: &State,
    presence: &mut Presence,
    key: StoreKey,
    worker: WorkerId,
    why: &str,
    now_ms: u64,
) -> bool {
    let was_suspect = presence
        .checks
        .suspects
        .get(&key)
        .is_some_and(|suspects| suspects.has(worker));
    suspect(state, presence, key, worker, now_ms);
    let Some(suspects) = presence.checks.suspects.get(&key) else {
        return true;
    };
    let since = suspects.workers.get(&worker).map_or(now_ms, |suspect| suspect.since);
    let patience_ms = BEATS_MISSED * presence.timing().beat_ms;
    let refutes = |(other, at): &(WorkerId, u64)| {
        was_suspect && *other != worker && *at >= since && now_ms.saturating_sub(*at) < patience_ms
    };
    if let Some((other, _)) = suspects.success.filter(refutes) {
        let other = state.workers().get(&other).map_or("", |row| &row.name);
        let url = human::url(state.store_url(key.0, key.1).unwrap_or_default());
        let check = if url.starts_with("file:") {
            "mount"
        } else {
            "credentials and network"
        };
        let fault = WorkerFault {
            kind: WorkerFaultKind::Store,
            why: format!("it cannot use {url}, which worker {other} can; check its {check}: {why}"),
        };
        presence.health.note_fault(state, worker, fault, now_ms);
        if let Some(suspect) = suspect_mut(presence, key, worker) {
            suspect.is_at_fault = true;
        }
        return false;
    }
    // Two suspects may share a broken mount. So only a worker that was asked as a healthy one confirms another's failure.
    let is_unrefuted = |suspect: &Suspect| suspects.success.is_none_or(|(_, at)| suspect.since > at);
    let mut others = suspects.workers.iter().filter(|(id, _)| **id != worker);
    let confirms = !was_suspect && others.any(|(_, suspect)| is_unrefuted(suspect));
    confirms || now_ms.saturating_sub(since) >= patience_ms || !has_other_reader(state, presence, key, worker, now_ms)
}
