//! What replication, verify and garbage collection have left to do in a vault, and how long that will take.

use tresor_coordinator_leader::presence::{JobProgress, Presence};
use tresor_coordinator_leader::sweeps::{TIME_TO_STOP, moves_max};
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::StoreTask;
use tresor_coordinator_state::rows::Job;
use tresor_coordinator_state::sweeps::PackListSummary;

use tresor_proto::v1;
use tresor_vocabulary::ids::{JobId, VaultId};
use tresor_vocabulary::values::MaintenanceTask;

/// Garbage collection repacks a pack that has fewer live tenths than this.
const LIVE_TENTHS_MIN: u64 = 7;

/// Bytes left, and the seconds that they take if that is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Remaining {
    bytes: u64,
    seconds: Option<u64>,
}

impl Remaining {
    const NOTHING: Self = Self {
        bytes: 0,
        seconds: Some(0),
    };

    /// A job knows its own total better than the `logged` bytes do.
    fn of_job(progress: Option<&JobProgress>, logged: impl FnOnce() -> u64) -> Self {
        let known = progress.filter(|progress| progress.bytes_done < progress.bytes_total);
        let bytes = known.map_or_else(logged, |progress| progress.bytes_total - progress.bytes_done);
        let rate = progress
            .map(|progress| progress.bytes_per_second)
            .filter(|rate| *rate > 0);
        let seconds = if bytes == 0 {
            Some(0)
        } else {
            rate.map(|rate| bytes.div_ceil(rate))
        };
        Self { bytes, seconds }
    }

    /// The jobs of several stores run side by side.
    fn beside(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(other.bytes),
            seconds: self.seconds.zip(other.seconds).map(|(one, other)| one.max(other)),
        }
    }
}

/// The time that the current phase of a running job still takes at its rate so far; 0 if unknown.
pub(crate) fn seconds_left(state: &State, job: &Job, progress: &JobProgress) -> u64 {
    let copies_to = job.copies_to().filter(|_| progress.bytes_per_second > 0);
    let logged = || copies_to.map_or(0, |(vault, store)| state.behind(vault, store).bytes);
    Remaining::of_job(Some(progress), logged).seconds.unwrap_or(0)
}

/// One entry for each task, also if nothing is left.
pub fn of_vault(state: &State, presence: &Presence, vault: VaultId) -> Vec<v1::Backlog> {
    let progress = |id: JobId| {
        presence
            .progress(id)
            .filter(|_| state.jobs().get(&id).is_some_and(|job| job.running().is_some()))
    };
    let backlog = |task: MaintenanceTask| {
        let left = match task {
            MaintenanceTask::Replication => {
                let stores = state.stores_of(vault).into_iter().map(|(store, _)| {
                    let job = state.open_store_job(vault, store, StoreTask::Copy);
                    Remaining::of_job(job.and_then(progress), || state.behind(vault, store).bytes)
                });
                stores.fold(Remaining::NOTHING, Remaining::beside)
            }
            MaintenanceTask::Verify => {
                let jobs = state.open_verifies(vault);
                let jobs = jobs.map(|job| Remaining::of_job(progress(job), || state.stored_in(vault)));
                jobs.fold(Remaining::NOTHING, Remaining::beside)
            }
            MaintenanceTask::GarbageCollection => garbage(state, vault),
        };
        v1::Backlog {
            task: task.into(),
            bytes: left.bytes,
            seconds_left: left.seconds,
        }
    };
    MaintenanceTask::ALL.map(backlog).to_vec()
}

fn garbage(state: &State, vault: VaultId) -> Remaining {
    let row = state.sweeps().get(&vault);
    let Some((row, list)) = row.and_then(|row| Some((row, row.list.as_ref()?))) else {
        return Remaining::NOTHING;
    };
    let workers = state
        .workers()
        .values()
        .filter(|row| !row.removed && row.facts.jobs && row.facts.allows_maintenance());
    let (bytes, runs) = garbage_runs(&list.said, moves_max(list.said.stored, workers));
    let is_stopped = row.is_paused
        || row.failures > 0
        || state.marks().expiry_stopped.is_some()
        || state.store_in_doubt(vault).is_some();
    Remaining {
        bytes,
        seconds: (bytes == 0 || !is_stopped).then_some(runs.saturating_mul(TIME_TO_STOP as u64 / 1000)),
    }
}

/// The bytes that garbage collection has yet to free, and the daily runs that it needs at most.
///
/// The next run frees the condemned packs. Dead data beyond the tolerated share waits for later runs, each of which moves `moves_max`.
fn garbage_runs(list: &PackListSummary, moves_max: u64) -> (u64, u64) {
    let dead_beside = |live: u64| live / LIVE_TENTHS_MIN * (10 - LIVE_TENTHS_MIN);
    let dead = list.stored.saturating_sub(list.needed);
    let condemned = dead.min(list.struck.iter().map(|struck| struck.bytes).sum());
    // A list that condemns nothing has found nothing worth moving.
    if condemned == 0 {
        return (0, 0);
    }
    let waiting = (dead - condemned).saturating_sub(dead_beside(list.needed));
    (condemned + waiting, 1 + waiting.div_ceil(dead_beside(moves_max).max(1)))
}

#[cfg(test)]
mod tests {
    use tresor_coordinator_state::sweeps::CondemnedBatch;

    use super::*;

    #[test]
    fn dead_data_beyond_the_budget_takes_further_runs() {
        let runs = |stored, bytes| {
            let list = PackListSummary {
                stored,
                needed: 700,
                struck: vec![CondemnedBatch { at: 1, packs: 1, bytes }],
                ..Default::default()
            };
            garbage_runs(&list, 70)
        };
        assert_eq!(runs(900, 0), (0, 0));
        assert_eq!(runs(1100, 100), (100, 1));
        assert_eq!(runs(1400, 100), (400, 11));
    }

    #[test]
    fn a_backlog_without_a_rate_has_no_time() {
        let progress = JobProgress {
            bytes_done: 200,
            bytes_total: 1000,
            bytes_per_second: 100,
            ..Default::default()
        };
        let (running, queued) = (
            Remaining::of_job(Some(&progress), || 5000),
            Remaining::of_job(None, || 50),
        );
        assert_eq!((running.bytes, running.seconds), (800, Some(8)));
        let both = running.beside(queued);
        assert_eq!((both.bytes, both.seconds), (850, None));
    }
}
