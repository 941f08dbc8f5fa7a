//! Plans and shows mass restores. Pure.
//!
//! `selection` chooses items and points, the leader's `Spread` chooses hosts, and `forecast` estimates the time.

mod forecast;
mod selection;

use tresor_coordinator_leader::presence::Presence;
use tresor_coordinator_state::State;
use tresor_coordinator_state::mass_restores::{Hosts, ItemEnd, MassItem, MassOptions, MassRestore};
use tresor_proto::v1;
use tresor_vocabulary::values::JobState;

pub use forecast::{has_download_limit, seconds};
pub use selection::{ChosenItem, Selection, select};

use crate::convert;

/// An item of a mass restore, or of its preview.
pub fn item_message(state: &State, presence: &Presence, options: &MassOptions, item: &MassItem) -> v1::MassRestoreItem {
    let row = item.item.and_then(|id| state.items().get(&id));
    let point = item.point.and_then(|id| state.points().get(&id));
    let job = item.job.and_then(|id| state.jobs().get(&id));
    let item_state = state.mass_item_state(item);
    let progress = item.job.filter(|_| item_state == JobState::Running);
    let progress = progress
        .and_then(|job| presence.progress(job))
        .cloned()
        .unwrap_or_default();
    let why = match (item_state, &item.end) {
        (JobState::Failed, Some(ItemEnd::Failed(why))) => why.clone(),
        (JobState::Queued | JobState::Cancelled, _) => {
            let failure = job.and_then(|job| job.attempts.last()?.failure.as_ref());
            failure.map(|failure| failure.message.clone()).unwrap_or_default()
        }
        _ => progress.retried_error,
    };
    v1::MassRestoreItem {
        name: item.name.clone(),
        item: row.map_or(&item.name, |row| &row.spec.name).clone(),
        item_id: item.item.map(|id| id.to_string()).unwrap_or_default(),
        vault: row
            .map(|row| convert::vault_name(state, row.spec.vault))
            .unwrap_or_default(),
        point: item.point.map(|point| point.to_string()).unwrap_or_default(),
        time: point.map(|point| point.time.to_string()).unwrap_or_default(),
        zone: convert::zone_of(state, item.item),
        priority: item.priority,
        host: item.host.clone(),
        path: options.path(&item.name),
        state: item_state.into(),
        job: item.job.map_or(0, |job| job.0),
        why,
        bytes_fetched: item.needs.download,
        bytes_needed: item.needs.space,
        memory: item.needs.memory,
        bytes_done: progress.bytes_done,
        bytes_total: progress.bytes_total,
    }
}

/// Sums the items up. This is a preview until the caller gives it a number and a state.
pub fn summary(options: &MassOptions, hosts: &Hosts, items: Vec<v1::MassRestoreItem>) -> v1::MassRestore {
    let count = |wanted: JobState| items.iter().filter(|item| item.state() == Some(wanted)).count() as u64;
    let sum = |of: fn(&v1::MassRestoreItem) -> u64| items.iter().map(of).fold(0, u64::saturating_add);
    v1::MassRestore {
        state: JobState::Queued.into(),
        path: options.folder.clone(),
        hosts: hosts.keys().cloned().collect(),
        queued: count(JobState::Queued),
        running: count(JobState::Running),
        done: count(JobState::Done),
        failed: count(JobState::Failed),
        cancelled: count(JobState::Cancelled),
        bytes_fetched: sum(|item| item.bytes_fetched),
        bytes_needed: sum(|item| item.bytes_needed),
        items,
        ..Default::default()
    }
}

pub fn message(state: &State, presence: &Presence, id: u64, row: &MassRestore) -> v1::MassRestore {
    let items = state.mass_items(id);
    let items = items.map(|(_, item)| item_message(state, presence, &row.options, item));
    let all = summary(&row.options, &row.hosts, items.collect());
    let state = match all {
        _ if all.queued + all.running > 0 => JobState::Running,
        _ if all.failed > 0 => JobState::Failed,
        _ if all.cancelled > 0 => JobState::Cancelled,
        _ => JobState::Done,
    };
    v1::MassRestore {
        id,
        state: state.into(),
        created: row.created.to_string(),
        ..all
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
