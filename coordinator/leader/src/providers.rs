//! Which workers have which providers, and which marks on their machines are obsolete. Only the leader keeps this, in memory.

use std::collections::BTreeMap;

use tresor_coordinator_state::State;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::WorkerId;
use tresor_vocabulary::provider::parse_mark;

/// The metadata key by which a rule names a provider.
pub const PROVIDER_KEY: &str = "tresor:provider";
/// How long the marks of an unprotected item without points count as obsolete.
const REMOVED_MS: i64 = 3_600_000;

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Provider {
    /// Why each worker cannot use the provider; empty: it can.
    pub workers: BTreeMap<WorkerId, String>,
    /// The worker whose listing came last, and why that failed; empty: it did not.
    pub listed: Option<(WorkerId, String)>,
}

impl Provider {
    pub fn usable(&self) -> impl Iterator<Item = WorkerId> {
        self.workers
            .iter()
            .filter(|(_, error)| error.is_empty())
            .map(|(worker, _)| *worker)
    }

    /// The one worker that lists. It keeps that task until it fails or goes offline.
    pub fn lister(&self, is_present: impl Fn(WorkerId) -> bool) -> Option<WorkerId> {
        let first = self
            .listed
            .as_ref()
            .map_or(0, |(worker, error)| worker.0 + u64::from(!error.is_empty()));
        self.usable()
            .filter(|worker| is_present(*worker))
            .min_by_key(|worker| worker.0.wrapping_sub(first))
    }
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Providers(pub BTreeMap<String, Provider>);

impl Providers {
    /// Replaces a worker's providers.
    pub fn note(&mut self, worker: WorkerId, reported: BTreeMap<String, String>) {
        self.0
            .values_mut()
            .for_each(|provider| drop(provider.workers.remove(&worker)));
        for (name, error) in reported {
            self.0.entry(name).or_default().workers.insert(worker, error);
        }
        self.0.retain(|_, provider| !provider.workers.is_empty());
    }

    pub fn has(&self, worker: WorkerId, name: &str) -> bool {
        self.0
            .get(name)
            .and_then(|provider| provider.workers.get(&worker))
            .is_some_and(String::is_empty)
    }
}

/// Whether no backup needs a mark that a listing has found.
///
/// ◆ The state must be newer than the listing. If no attempt runs then, the mark's attempt has ended, and its point can no longer commit.
/// ◆ After a take-over, another cluster continues the same items. So a mark of an unknown point goes only after an own attempt has failed.
pub fn is_obsolete(state: &State, mark: &str) -> bool {
    let Some((item, point)) = parse_mark(mark) else {
        return false;
    };
    let Some(row) = state.items().get(&item) else {
        return state
            .declined()
            .values()
            .any(|row| row.item == item && state.now().since(row.at) < REMOVED_MS);
    };
    let job = state.open_backup(item).and_then(|job| state.jobs().get(&job));
    if job.is_some_and(|job| job.running().is_some())
        || !state.machines().contains(&item)
        || state.is_standby(row.spec.vault)
    {
        return false;
    }
    if state.points().contains(&point) {
        return !row.protected || state.newest_point(item) != Some(point);
    }
    let ended = row
        .last_failure
        .as_ref()
        .filter(|_| row.failures > 0)
        .map(|last| &last.failure);
    job.and_then(|job| job.attempts.last()?.failure.as_ref())
        .or(ended)
        .is_some_and(|failure| failure.kind != Kind::Fenced)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_worker_lists_until_it_fails_or_goes_offline() {
        let workers = [(1, ""), (2, "bad settings"), (3, "")].map(|(id, error)| (WorkerId(id), error.to_owned()));
        for (last, error, offline, lister) in [
            (3, "", 0, 3),
            (3, "timeout", 0, 1),
            (1, "timeout", 0, 3),
            (1, "", 1, 3),
            (1, "timeout", 3, 1),
        ] {
            let provider = Provider {
                workers: workers.clone().into(),
                listed: Some((WorkerId(last), error.to_owned())),
            };
            assert_eq!(provider.lister(|worker| worker.0 != offline), Some(WorkerId(lister)));
        }
    }
}
