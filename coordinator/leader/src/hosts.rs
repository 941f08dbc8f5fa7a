//! Decides which hosts of items to note before their jobs are forgotten. See `state::hosts`. Pure.

use std::collections::BTreeMap;

use tresor_vocabulary::ids::{ItemId, JobId, WorkerId};

use crate::state::command::Command;
use crate::state::{BATCH_MAX, State};

/// Jobs that may end between two looks of the leader, a second apart. It looks for what is due twice in that time, and queues at most [`super::pass::DUE_MAX`] jobs.
const SOON: usize = 2 * super::pass::DUE_MAX;

/// Notes hosts that no job will tell soon. In a cluster that remembers all of its jobs there are none.
pub fn due(state: &State) -> Option<Command> {
    noted(state, state.forgotten_after(SOON))
}

/// Where these jobs, the first first, backed items up that name no host themselves, as far as that is not noted yet. What finds no room is found again next time.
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
