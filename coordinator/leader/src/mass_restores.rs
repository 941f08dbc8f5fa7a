//! Spreads the items of a mass restore over hosts, and keeps it going. Pure.
//!
//! Its jobs are ordinary ones, so `placement` starts them by priority on each host.

use std::collections::BTreeMap;

use tresor_coordinator_state::State;
use tresor_coordinator_state::command::Command;
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::limits::LIMITS_MAX;
use tresor_coordinator_state::mass_restores::{
    HostRoom, Hosts, ItemMove, MassChange, MassItem, MassOptions, MassRestore, Needs,
};
use tresor_vocabulary::human;
use tresor_vocabulary::values::JobState;

use super::presence::Presence;

/// The jobs that one pass queues for one mass restore.
const QUEUED_A_PASS: usize = 200;
/// After so many leases of silence, a host's waiting items move: five minutes. So a reboot keeps the host's partial files in use.
const SILENT_LEASES: u64 = 10;
/// How long the points of failed items stay pinned for a retry, in milliseconds.
const RETRY_MS: i64 = 7 * 24 * 3600 * 1000;

/// Why no host takes an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NoHost {
    #[error("none of its hosts takes jobs now")]
    Offline,
    #[error("no host has {} of space left for it", human::size(*.0))]
    Space(u64),
    #[error("no host with enough space has {} of memory left for it", human::size(*.0))]
    Memory(u64),
}

#[derive(Debug, Clone, Copy)]
struct HostLoad {
    room: HostRoom,
    used: Needs,
    items: u64,
}

impl HostLoad {
    fn has_space(&self, needs: Needs) -> bool {
        self.room
            .space
            .is_none_or(|room| self.used.space.saturating_add(needs.space) <= room)
    }

    fn has_memory(&self, needs: Needs) -> bool {
        self.room
            .memory
            .is_none_or(|room| self.used.memory.saturating_add(needs.memory) <= room)
    }
}

/// The load of each host.
#[derive(Debug, Clone)]
pub struct Spread {
    hosts: BTreeMap<String, HostLoad>,
    /// A VM that does not start needs no memory yet. It still prefers a host that has enough.
    needs_memory: bool,
}

impl Spread {
    pub fn new(hosts: &Hosts, options: &MassOptions) -> Self {
        let load = |room: &HostRoom| HostLoad {
            room: *room,
            used: Needs::default(),
            items: 0,
        };
        Self {
            hosts: hosts.iter().map(|(name, room)| (name.clone(), load(room))).collect(),
            needs_memory: options.starts_vms(),
        }
    }

    /// Counts an item whose host is settled.
    pub fn add(&mut self, host: &str, needs: Needs) {
        if let Some(HostLoad { used, items, .. }) = self.hosts.get_mut(host) {
            used.download = used.download.saturating_add(needs.download);
            used.space = used.space.saturating_add(needs.space);
            used.memory = used.memory.saturating_add(needs.memory);
            *items += 1;
        }
    }

    pub fn fits(&self, host: &str, needs: Needs) -> bool {
        let load = self.hosts.get(host);
        load.is_some_and(|load| load.has_space(needs) && (!self.needs_memory || load.has_memory(needs)))
    }

    /// Gives an item the fitting host with the fewest bytes to download. So items that are placed earlier also finish earlier.
    pub fn place(&mut self, needs: Needs) -> Result<String, NoHost> {
        let lacks_memory = |load: &HostLoad| !load.has_memory(needs);
        let hosts = self.hosts.iter();
        let best = hosts
            .filter(|(_, load)| load.has_space(needs))
            .min_by_key(|(_, load)| (lacks_memory(load), load.used.download, load.items));
        let host = match best {
            None if self.hosts.is_empty() => return Err(NoHost::Offline),
            None => return Err(NoHost::Space(needs.space)),
            Some((_, load)) if self.needs_memory && lacks_memory(load) => return Err(NoHost::Memory(needs.memory)),
            Some((host, _)) => host.clone(),
        };
        self.add(&host, needs);
        Ok(host)
    }
}

/// Whether a worker takes new jobs now.
pub fn takes_jobs(state: &State, presence: &Presence, host: &str, now_ms: u64) -> bool {
    let worker = state.worker_named(host);
    let worker = worker.filter(|id| presence.is_of_home() || presence.is_present(state, *id, now_ms));
    let row = worker.and_then(|id| state.workers().get(&id));
    row.is_some_and(|row| row.facts.jobs && !row.drained)
}

/// Whether a worker is removed, drains, or has long been silent. A new leader gives each the full time.
fn is_gone(state: &State, presence: &Presence, host: &str, now_ms: u64) -> bool {
    let Some(id) = state.worker_named(host) else {
        return true;
    };
    let heard = presence.heard(id).map(|heard| now_ms.saturating_sub(heard.at));
    let silent_ms = heard.unwrap_or_else(|| presence.led_for(now_ms));
    silent_ms >= SILENT_LEASES * presence.timing().lease_ms || state.workers().get(&id).is_some_and(|row| row.drained)
}

/// The commands that queue the next jobs of a mass restore. Jobs with a limit leave half of the table of limits to others.
pub fn next_jobs(state: &State, id: u64) -> Vec<Command> {
    let has_limit = state
        .mass_restores()
        .get(&id)
        .is_some_and(|row| row.options.limit.is_some());
    let room = match has_limit {
        true => (LIMITS_MAX / 2).saturating_sub(state.limits().len()),
        false => usize::MAX,
    };
    let count = state.mass_items_without_job(id).min(room).min(QUEUED_A_PASS);
    vec![Command::MassRestore(MassChange::QueueNext(id)); count]
}

/// The commands that are due for all mass restores.
pub fn due(state: &State, presence: &Presence, now: Time, now_ms: u64) -> Vec<Command> {
    let mut commands = Vec::new();
    for (&id, row) in state.mass_restores().iter() {
        // A command's own node does not continue what a killed command has left.
        let is_running = |(_, item): (u64, &MassItem)| state.mass_item_state(item) == JobState::Running;
        if !presence.is_of_one_command() || state.mass_items(id).any(is_running) {
            commands.extend(next_jobs(state, id));
        }
        let moves = moves_from_gone_hosts(state, presence, (id, row), now_ms);
        if !moves.is_empty() {
            commands.push(Command::MassRestore(MassChange::Move(id, moves)));
        }
        if now.since(row.changed) >= RETRY_MS
            && state.mass_items(id).any(|(_, item)| item.is_pinned)
            && !state.is_mass_restore_open(id)
        {
            commands.push(Command::MassRestore(MassChange::Unpin(id)));
        }
    }
    commands
}

fn moves_from_gone_hosts(
    state: &State,
    presence: &Presence,
    (id, row): (u64, &MassRestore),
    now_ms: u64,
) -> Vec<ItemMove> {
    let mut present = row.hosts.clone();
    present.retain(|host, _| takes_jobs(state, presence, host, now_ms));
    if present.is_empty() || present.len() == row.hosts.len() {
        return Vec::new();
    }
    let (mut spread, mut stranded) = (Spread::new(&present, &row.options), Vec::new());
    for (number, item) in state.mass_items(id) {
        let item_state = state.mass_item_state(item);
        if item_state == JobState::Queued
            && is_gone(state, presence, &item.host, now_ms)
            && !state.is_bound_to_host(&row.options, item)
        {
            stranded.push((number, item.needs));
        } else if !item_state.can_retry() {
            spread.add(&item.host, item.needs);
        }
    }
    let placed = |(number, needs)| Some((number, spread.place(needs).ok()?));
    stranded.into_iter().filter_map(placed).collect()
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
