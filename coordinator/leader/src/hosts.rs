//! Decides which items' hosts to record before their backup jobs are pruned from the state. See `state::hosts`. Pure.

use std::collections::BTreeMap;

use tresor_coordinator_state::command::Command;
use tresor_coordinator_state::{BATCH_MAX, State};
use tresor_vocabulary::ids::{ItemId, JobId, WorkerId};

/// Jobs that may end in the second between two calls. The leader runs two passes in that time, each of [`super::pass::DUE_MAX`] jobs.
const SOON: usize = 2 * super::pass::DUE_MAX;

/// Records the hosts of jobs that will soon be pruned. Returns None while the cluster still keeps all of its jobs.
pub fn due(state: &State) -> Option<Command> {
    noted(state, state.forgotten_after(SOON))
}

/// Records where `jobs` (oldest first) backed up items that name no host, unless known. Anything beyond one batch is found next time.
pub(super) fn noted(state: &State, jobs: impl Iterator<Item = JobId>) -> Option<Command> {
    let jobs = jobs.filter_map(|id| state.jobs().get(&id));
    let last: BTreeMap<ItemId, WorkerId> = jobs.flat_map(|job| state.backed_up(job)).collect();
    let news = last.into_iter().filter_map(|(item, worker)| {
        let names_none = state.items().get(&item)?.spec.host.is_empty();
        let host = state.workers().get(&worker)?.name.as_str();
        let is_news = names_none && state.noted_host(item) != Some(host);
        is_news.then(|| (item, host.to_owned()))
    });
    let hosts: Vec<(ItemId, String)> = news.take(BATCH_MAX).collect();
    (!hosts.is_empty()).then_some(Command::NoteHosts { hosts })
}
