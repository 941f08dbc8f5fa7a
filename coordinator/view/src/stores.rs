//! The stores of a replicated vault, as messages. Pure.

use tresor_coordinator_leader::copies::{is_unanswered, last_check};
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::Command;
use tresor_coordinator_state::command::{Fault, StoreTask};
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::rows::JobState;
use tresor_coordinator_state::stores::{ReplicaState, Store};
use tresor_proto::v1;
use tresor_vocabulary::failure;
use tresor_vocabulary::ids::{PointId, VaultId};
use tresor_vocabulary::storage_class::StorageClass;
use tresor_vocabulary::values::{StoreRole, StoreState};

use super::error::shown;
use super::fields::{span_text, time_text};
use crate::error::{RequestError, found};
use crate::resolve;

#[doc(hidden)]
#[deprecated(note = "use `store_state`")]
pub fn state_text(state: &State, vault: VaultId, number: u16) -> &'static str {
    store_state(state, vault, number).word()
}

pub fn store_state(state: &State, vault: VaultId, number: u16) -> StoreState {
    let store = state.stores().get(&vault).and_then(|row| row.stores.get(&number));
    match (store.map(|store| &store.standing), fault_of(state, vault, number)) {
        (Some(ReplicaState::Going), _) => StoreState::BeingDeleted,
        (_, Some((Fault::TakenOver, ..))) => StoreState::TakenOver,
        (Some(ReplicaState::Drained), _) => StoreState::Drained,
        (Some(ReplicaState::Doubted { why, .. }), _) if why.is_empty() => StoreState::Copying,
        (Some(ReplicaState::Doubted { .. }), _) => StoreState::Doubted,
        (_, Some((fault, ..))) => fault.into(),
        (_, None) => StoreState::Whole,
    }
}

/// Why the cluster cannot use a store, and since when, according to its claims or its failing copy jobs.
pub(crate) fn fault_of(state: &State, vault: VaultId, number: u16) -> Option<(Fault, Time, &str)> {
    let seen = state.condition(vault, number).and_then(|known| known.fault.as_ref());
    let seen = seen.map(|(fault, since, why)| (*fault, *since, why.as_str()));
    let store = state.stores().get(&vault).and_then(|row| row.stores.get(&number));
    let copied = store.and_then(|store| {
        let failing = store.failing.as_ref();
        let why = failing.map_or("replication does not reach it", |failing| {
            &failing.newest.failure.message
        });
        let since = failing.map(|failing| failing.since).or(store.away)?;
        // A store that never had a copy puts no data at risk.
        let is_away = store.heard.is_some() && (store.away.is_some() || is_unanswered(state, store));
        match is_taken_over(store) {
            true => Some((Fault::TakenOver, since, why)),
            false => is_away.then_some((Fault::Away, since, why)),
        }
    });
    seen.or(copied)
}

/// Whether a copy job found a higher claim than ours in the store.
pub(crate) fn is_taken_over(store: &Store) -> bool {
    let newest = store.failing.as_ref().map(|failing| failing.newest.failure.kind);
    newest == Some(failure::Kind::Fenced)
}

/// Why a store is not removed, although its replacement has caught up.
fn stays_because(state: &State, vault: VaultId, number: u16) -> Option<String> {
    let mut stores = state.stores().get(&vault)?.stores.iter();
    let takes_over = |(new, store): (&u16, &Store)| {
        store.replaces == Some(number) && store.counts() && state.lacks_from(vault, *new).is_none()
    };
    let (new, _) = stores.find(|store| takes_over(*store))?;
    if let Err(refusal) = state.check_removal_with(vault, number, false, &|other| other == *new) {
        return Some(shown(&refusal.to_string()));
    }
    let (check, _) = last_check(state, vault, *new, state.now())?;
    let failure = check
        .attempts
        .last()?
        .failure
        .as_ref()
        .filter(|_| check.state == JobState::Failed)?;
    Some(format!(
        "the new store could not be checked: {}",
        shown(&failure.message)
    ))
}

/// The stores of a vault that can restore a point alone; none if the vault has one store.
pub fn whole_in(state: &State, vault: VaultId, point: PointId) -> Vec<u32> {
    let row = state.stores().get(&vault).filter(|row| !row.is_alone());
    let numbers = row.into_iter().flat_map(|row| row.stores.keys());
    let whole = numbers.filter(|number| state.restores(vault, **number, point));
    whole.map(|number| (*number).into()).collect()
}

pub fn message(state: &State, vault: VaultId, number: u16) -> Option<v1::Store> {
    let store = state.stores().get(&vault)?.stores.get(&number)?;
    let (behind, left_out) = (state.behind(vault, number), state.left_out_of(vault, number));
    let mut tasks = [StoreTask::Copy, StoreTask::Empty].into_iter();
    let job = tasks.find_map(|task| state.open_store_job(vault, number, task));
    let start = job.and_then(|job| Some(state.jobs().get(&job)?.spec.not_before));
    let why = match &store.standing {
        ReplicaState::Doubted { why, .. } if why.is_empty() && start > Some(state.now()) => {
            format!("the copy starts at {}", time_text(start))
        }
        ReplicaState::Doubted { why, .. } => shown(why),
        ReplicaState::Counts { .. } if left_out > 0 => {
            format!("damaged points that nobody could copy there: {left_out}")
        }
        _ => String::new(),
    };
    let failing = store.failing.as_ref();
    let suspicion = state
        .condition(vault, number)
        .and_then(|known| known.suspicions.first());
    Some(v1::Store {
        number: number.into(),
        url: store.url.clone(),
        region: store.region.clone(),
        role: String::from(if store.follows {
            StoreRole::Follows
        } else {
            StoreRole::Direct
        }),
        state: store_state(state, vault, number).into(),
        why,
        points: match store.counts() {
            true => state.points_in(vault).all.saturating_sub(behind.points + left_out),
            false => 0,
        },
        behind_points: behind.points,
        behind_bytes: behind.bytes,
        behind_since: time_text(behind.since),
        away_since: time_text(store.away),
        read_at: time_text(state.store_read_at(vault, number)),
        job: job.map_or(0, |job| job.0),
        read_every: span_text(state.replica_read_every(vault, number)),
        error: failing
            .map(|failing| failing.newest.failure.message.as_str())
            .or(fault_of(state, vault, number).map(|(.., why)| why))
            .or(suspicion.map(|suspicion| suspicion.why.as_str()))
            .map(shown)
            .unwrap_or_default(),
        old_keys_since: time_text(state.old_keys_since(vault, number)),
        stays_because: stays_because(state, vault, number).unwrap_or_default(),
    })
}

/// Empty if the vault has only one store.
pub fn messages(state: &State, vault: VaultId) -> Vec<v1::Store> {
    let row = state.stores().get(&vault).filter(|row| !row.is_alone());
    let numbers = row.into_iter().flat_map(|row| row.stores.keys());
    numbers.filter_map(|number| message(state, vault, *number)).collect()
}

/// Whether a store is asynchronous by default: its region differs from the main store's, or neither has one and only one is a directory.
pub fn follows(state: &State, vault: VaultId, url: &str, region: &str) -> bool {
    let is_folder = |url: &str| url.starts_with("file:");
    state.vaults().get(&vault).is_some_and(|row| {
        let is_far = is_folder(&row.spec.url) != is_folder(url);
        region != row.spec.region || region.is_empty() && is_far
    })
}

/// The command that gives a store the storage class of a request.
#[doc(hidden)]
pub fn set_storage_class(state: &State, request: &v1::SetStorageClassRequest) -> Result<Command, RequestError> {
    let vault = resolve::vault(state, &request.vault)?;
    let store = resolve::store(state, vault, &request.store)?;
    let url = found(state.store_url(vault, store).ok(), "store", &request.store)?;
    let class = match request.storage_class.trim() {
        "" | "default" => None,
        name => Some(StorageClass::of_store(url, name).map_err(|rule| RequestError::invalid("storage_class", rule))?),
    };
    Ok(Command::SetStorageClass { vault, store, class })
}
