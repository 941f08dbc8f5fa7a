//! Tells a job what it must read of its stores, and parses what it has read.

use std::collections::BTreeSet;

use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{StoreTask, SweepKind, Work};
use tresor_coordinator_state::damage::{MORE_OBJECTS, OBJECTS_MAX, Reading};
use tresor_coordinator_state::entry::{Actor, Time};
use tresor_coordinator_state::rows::Job;
use tresor_coordinator_state::work::{StoreJob, VerifyJob};
use tresor_proto::{protocol_level, v1};
use tresor_vocabulary::ids::{ItemId, PointId, VaultId};
use tresor_vocabulary::rule::{Rule, holds};

use super::report_parsing::damage;
use crate::rpc::refused::Answer;

/// No object of a vault has a longer name.
const NAME_BYTES_MAX: usize = 128;

/// The store that a job verifies whole and alone.
pub(super) fn verified_store(state: &State, job: &Job) -> Option<u16> {
    match job.spec.work {
        Work::Store(StoreJob {
            store,
            task: StoreTask::Verify(_),
        }) => Some(store),
        Work::Verify(VerifyJob { point: None, .. }) if state.stores_of(job.spec.vault).len() == 1 => {
            Some(state.main_store(job.spec.vault))
        }
        _ => None,
    }
}

pub(super) fn of_lease(state: &State, job: &Job, started: Time) -> Option<v1::LeaseIntegrity> {
    if !state.has_damage_tables() {
        return None;
    }
    let (vault, work, verified) = (job.spec.vault, &job.spec.work, verified_store(state, job));
    let row = state.integrity(vault);
    let mut told = verified.map(|store| of_verify(state, vault, store)).unwrap_or_default();
    told.scrub = verified
        .filter(|_| job.by == Actor::Cluster)
        .map(|store| state.scrub_share(vault, store, started));
    told.distrusts_index = state.distrusts_index(vault);
    told.writes_spares = matches!(work, Work::Claim | Work::Keys(_) | Work::Verify(_) | Work::Store(_))
        && state.all_workers_reach(protocol_level::INTEGRITY);
    told.rewrites = state.all_workers_reach(protocol_level::DUPLICATES);
    if let Some(id) = row.and_then(|row| row.newest_point)
        && let Some(item) = item_of_witness(state, job, id)
    {
        (told.newest_item, told.newest_point) = (item.0.to_vec().into(), id.0.to_vec().into());
    }
    let record = |item: &ItemId| Some((item.to_string(), serde_json::to_string(state.disk_record(*item)?).ok()?));
    told.disk_records.extend(work.items().iter().filter_map(record));
    match work {
        Work::Store(StoreJob {
            task: StoreTask::FullCheck,
            ..
        }) => told.reads_survivor = holds(Rule::Survivor),
        Work::Store(StoreJob {
            store,
            task: StoreTask::Empty,
        }) => told.reads_survivor = !state.store_integrity(vault, *store).is_read_waived && holds(Rule::Survivor),
        Work::Sweep(_) => {
            told.replica_lags = state.has_lagging_replica(vault);
            let run = state.sweeps().get(&vault).and_then(|row| row.cycle.as_ref());
            // A dry run shows what a scheduled one would do. Neither a user nor a full store waits for a price.
            if run.is_some_and(|run| matches!(run.spec.kind, SweepKind::Daily | SweepKind::Dry) && !run.spec.is_urgent)
            {
                told.repack = state.repack_limits(vault);
            }
        }
        Work::Catalogue => told
            .retired_stores
            .extend(row.into_iter().flat_map(|row| row.retired.keys().cloned())),
        _ => {}
    }
    Some(told)
}

/// The item of the vault's newest point, if the main store must have its manifest.
fn item_of_witness(state: &State, job: &Job, id: PointId) -> Option<ItemId> {
    let vault = job.spec.vault;
    if let Some(point) = state.points().get(&id) {
        return state.restores(vault, state.main_store(vault), id).then_some(point.item);
    }
    // ◆ An operator may remove the point that a rollback has taken. Its manifest stays the witness until garbage collection can delete it.
    let row = state.sweeps().get(&vault);
    let run = row.and_then(|row| row.cycle.as_ref());
    // Each run may evict such manifests from a full store.
    let may_evict = matches!(job.spec.work, Work::Sweep(_)) || !state.evicted(vault).is_empty();
    let may_delete = run.is_some_and(|run| run.has_counted || run.spec.is_urgent);
    // A run that has failed in its deletion has not reported all manifests that are gone.
    let has_failed_deleting =
        row.is_some_and(|row| row.failures > 0 && row.ended.as_ref().is_some_and(|ended| ended.begin == row.known));
    let may_be_gone = state.stores_of(vault).len() > 1 || may_evict || may_delete || has_failed_deleting;
    state
        .given_up()
        .get(&id)
        .filter(|_| !may_be_gone)
        .map(|point| point.item)
}

fn of_verify(state: &State, vault: VaultId, store: u16) -> v1::LeaseIntegrity {
    let (ranges, objects) = state.damage_table(vault).to_read(store);
    let unaccounted = state.unaccounted(vault).filter(|_| store == state.main_store(vault));
    v1::LeaseIntegrity {
        recorded: ranges.to_bytes().into(),
        recorded_objects: objects.into_iter().collect(),
        missing_points: unaccounted
            .into_iter()
            .flat_map(|row| &row.points)
            .map(|missing| missing.point.0.to_vec().into())
            .collect(),
        lacks_catalogue: unaccounted.is_some_and(|row| row.is_incomplete),
        keeps_versions: state.store_locks(vault, store).is_some(),
        ..Default::default()
    }
}

pub(super) fn reading(message: &v1::StoreReading) -> Answer<Reading> {
    Ok(Reading {
        examined: damage(&message.examined)?,
        examined_objects: valid_names(&message.examined_objects).take(OBJECTS_MAX + 1).collect(),
        absent: damage(&message.absent)?,
        missing: damage(&message.missing)?,
        missing_objects: damaged_names(&message.missing_objects),
        corrupt_objects: damaged_names(&message.corrupt_objects),
        harmless: message.harmless,
        is_scrubbed: message.scrubbed,
    })
}

fn valid_names(names: &[String]) -> impl Iterator<Item = String> {
    names
        .iter()
        .filter(|name| name.len() <= NAME_BYTES_MAX && name.bytes().all(|byte| byte.is_ascii_graphic()))
        .cloned()
}

fn damaged_names(names: &[String]) -> BTreeSet<String> {
    let named = Vec::from_iter(valid_names(names).take(OBJECTS_MAX));
    let more = (named.len() < names.len()).then(|| MORE_OBJECTS.to_owned());
    named.into_iter().chain(more).collect()
}
