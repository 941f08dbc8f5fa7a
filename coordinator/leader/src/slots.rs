//! Assigns index slots to workers. [`plan`] is pure, and [`SlotBalancer`] is the leader's memory between two plans.
//!
//! `owners` chooses the workers that share the slots.
//! Unowned slots are granted at once. A restarted worker gets its slots back with all their data. Slots of a dead, removed or leaving
//! worker go to the owners with the fewest. Slots of a live owner move only to rebalance, after a worker joins or drains.
//! Such a move costs a rebuild, and sessions that rely on the slot must repeat their lookups. So these moves come in batches
//! (`BATCH_SLOTS`, `BATCH_MS`). They wait up to `WAIT_MS` if a session was refused twice because of moved slots.
//!
//! A slot covers all vaults. A worker that does not reach a vault's store cannot index its chunks, and backups would store them again.
//! So such a worker gets no slots while another one reaches all stores.
//!
//! ◆ Once garbage collection has first run, a worker without support for pack lists gets no slots. It would return packs that are about
//! to be deleted. All slot owners supported pack lists when the first run began ([`super::capabilities`]). So only a new incarnation
//! can lack that support, and the slots of the former incarnation answer no lookups.
//!
//! Two leaders may make the same plan. Each grant names the newest grant that its leader knew, and the log accepts only one of them.

mod owners;

use std::collections::{BTreeMap, BTreeSet};

use tresor_coordinator_state::command::Command;
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::rows::{Slot, VaultState, Worker};
use tresor_coordinator_state::{SLOTS, State};
use tresor_vocabulary::ids::{SessionId, WorkerId};
use tresor_vocabulary::values::WorkerFaultKind;

use super::placement::reaches_store;
use super::presence::Presence;

#[doc(hidden)]
pub use crate::released::slots::*;

/// Maximum slots per rebalancing batch: a sixteenth of the index. They are rebuilt before the next batch, and most sessions use others.
pub(crate) const BATCH_SLOTS: usize = 256;
/// Interval between rebalancing batches, in milliseconds. By then the new owners have rebuilt their slots, and refused sessions have
/// retried. A second worker has its half after eight batches.
pub(crate) const BATCH_MS: u64 = 60_000;
/// Minimum interval between grants, in milliseconds. After each grant every worker gets the whole map, 80 KiB with a thousand workers.
/// If all restart together, each of three coordinators sends about 15 MiB in a second. A restarted worker waits two seconds more.
pub(crate) const GRANT_MS: u64 = 2000;
/// How long planned moves wait for sessions that were refused twice, in milliseconds. Such a session usually ends within
/// minutes. Then one batch goes anyway, so that a cluster can drain a worker even if some session is always unlucky.
pub(crate) const WAIT_MS: u64 = 10 * 60_000;
/// Refusals of a session after which planned moves wait for it.
pub(crate) const REFUSALS: u32 = 2;
/// Minimum interval between regrants of incomplete slots, in milliseconds. A worker that cannot open a vault misses entries from
/// every session, and rebuilding its slots each time would not help.
pub(crate) const LACKS_MS: u64 = 10 * 60_000;
/// Delay of the first grants after the last worker joined, in milliseconds. Workers of a new cluster join together.
/// If the first one got all slots, they would have to move again.
pub(crate) const SETTLE_MS: i64 = 5000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Liveness {
    /// The current incarnation sent a recent heartbeat, so the worker may get slots.
    Here,
    /// No recent heartbeat, or none yet to this leader. The worker keeps its slots.
    Quiet,
    /// No heartbeat for a whole lease. The worker's slots go to others.
    Dead,
}

/// A worker that serves index slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Server {
    pub stand: Liveness,
    /// The worker should own no slots: it drains, reaches fewer stores than others, or is not needed.
    pub drained: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SlotOwnership {
    pub worker: WorkerId,
    /// Whether the owner's current incarnation was granted this slot, and it needs no rebuild. Otherwise the slot is not properly served.
    pub(crate) is_live: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    /// Grants of slots without a live owner.
    pub at_once: Vec<(u16, WorkerId)>,
    /// All pending rebalancing moves between live owners.
    pub moves: Vec<(u16, WorkerId)>,
}

/// How many slots each of these workers should have, so that the numbers differ by at most one. Workers with the most
/// slots now get the extra ones. All workers count the same, and weights would belong only here.
fn shares(loads: &BTreeMap<WorkerId, usize>, slots: usize) -> BTreeMap<WorkerId, usize> {
    let mut by_load: Vec<(usize, WorkerId)> = loads.iter().map(|(id, load)| (*load, *id)).collect();
    by_load.sort_unstable_by(|(a_load, a), (b_load, b)| b_load.cmp(a_load).then(a.cmp(b)));
    let (base, more) = (slots / loads.len().max(1), slots % loads.len().max(1));
    let share = |(place, (_, id)): (usize, (usize, WorkerId))| (id, base + usize::from(place < more));
    by_load.into_iter().enumerate().map(share).collect()
}

/// Distributes `give` slots to the least loaded workers, up to a load of `cap`. Returns how many each gets.
fn fill(loads: &BTreeMap<WorkerId, usize>, give: usize, cap: usize) -> BTreeMap<WorkerId, usize> {
    let mut lowest: BTreeSet<(usize, WorkerId)> = loads.iter().map(|(id, load)| (*load, *id)).collect();
    let mut gets = BTreeMap::new();
    for _ in 0..give {
        match lowest.pop_first() {
            Some((load, id)) if load < cap => {
                *gets.entry(id).or_insert(0) += 1;
                lowest.insert((load + 1, id));
            }
            _ => break,
        }
    }
    gets
}

/// Assigns slots in order, a contiguous range to each worker, so that the map has few runs.
fn hand_out(slots: impl IntoIterator<Item = u16>, gets: BTreeMap<WorkerId, usize>) -> Vec<(u16, WorkerId)> {
    let owners = gets.into_iter().flat_map(|(id, count)| std::iter::repeat_n(id, count));
    slots.into_iter().zip(owners).collect()
}

/// Assigns the slots `0..count`, in a few steps per slot and worker. `owned` has the slots with an owner.
/// `servers` has the workers that serve slots and are not removed.
pub fn plan(count: u16, owned: &BTreeMap<u16, SlotOwnership>, servers: &BTreeMap<WorkerId, Server>) -> Plan {
    // All workers that should own slots, as far as the leader knows. Only those that are online get slots now.
    let shares_in = |id: &WorkerId| {
        let server = servers.get(id);
        server.is_some_and(|server| server.stand != Liveness::Dead && !server.drained)
    };
    let is_here = |id: &WorkerId| servers.get(id).is_some_and(|server| server.stand == Liveness::Here);
    let anyone_gets = servers.keys().any(|id| shares_in(id) && is_here(id));
    let mut loads: BTreeMap<WorkerId, usize> = servers.keys().filter(|id| shares_in(id)).map(|id| (*id, 0)).collect();
    let mut at_once = Vec::new();
    let mut orphans = Vec::new();
    // Slots that a drained worker still serves, and the slots of the remaining owners.
    let mut leaving = Vec::new();
    let mut had: BTreeMap<WorkerId, Vec<u16>> = BTreeMap::new();
    for slot in 0..count {
        let Some(owner) = owned.get(&slot) else {
            orphans.push(slot);
            continue;
        };
        let id = owner.worker;
        let is_dead = servers.get(&id).is_none_or(|server| server.stand == Liveness::Dead);
        if shares_in(&id) {
            *loads.entry(id).or_insert(0) += 1;
            if !owner.is_live && is_here(&id) {
                at_once.push((slot, id));
            } else {
                had.entry(id).or_default().push(slot);
            }
        } else if is_dead {
            orphans.push(slot);
        } else if owner.is_live {
            leaving.push(slot);
        } else if anyone_gets {
            // A drained worker restarted. Its slots must move anyway, so move them now, while nobody serves them.
            orphans.push(slot);
        } else if is_here(&id) {
            at_once.push((slot, id));
        }
    }
    if !anyone_gets {
        return Plan {
            at_once,
            moves: Vec::new(),
        };
    }
    let here: BTreeMap<WorkerId, usize> = loads
        .iter()
        .filter(|(id, _)| is_here(id))
        .map(|(id, load)| (*id, *load))
        .collect();
    // An offline worker may be back in a moment, so no other worker gets more than an equal share.
    let cap = usize::from(count).div_ceil(loads.len());
    let gets = fill(&here, orphans.len(), cap);
    for (id, more) in &gets {
        *loads.entry(*id).or_insert(0) += more;
    }
    let left = orphans.len() - gets.values().sum::<usize>();
    at_once.extend(hand_out(orphans, gets));
    at_once.sort_unstable();
    let all_shared: usize = loads.values().sum::<usize>() + leaving.len() + left;
    let shares = shares(&loads, all_shared);
    let share_of = |id: &WorkerId| shares.get(id).copied().unwrap_or(0);
    // Take the surplus from the end, so that the worker's remaining slots stay contiguous.
    let mut moving = leaving;
    for (id, slots) in &had {
        let surplus = loads.get(id).copied().unwrap_or(0).saturating_sub(share_of(id));
        moving.extend(slots.iter().rev().take(surplus));
    }
    moving.sort_unstable();
    let room = loads.iter().filter(|(id, _)| is_here(id));
    let room = room
        .map(|(id, load)| (*id, share_of(id).saturating_sub(*load)))
        .collect();
    Plan {
        at_once,
        moves: hand_out(moving, room),
    }
}

/// The leader's rebalancing state. A new leader starts empty: it gives every worker a full lease term, and may send a batch at once.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SlotBalancer {
    /// When this leader began tracking, by its monotonic clock.
    since: Option<u64>,
    granted_at: Option<u64>,
    /// When incomplete slots were last regranted.
    mended_at: Option<u64>,
    /// When a rebalancing batch was last proposed.
    batch_at: Option<u64>,
    /// Since when a batch waits for sessions.
    waits_since: Option<u64>,
    /// Open sessions that were refused because of moved slots, and how often.
    refused: BTreeMap<SessionId, u32>,
    /// Overrides the number of slots in tests.
    count: Option<u16>,
}

impl SlotBalancer {
    /// Resets the state for a new term.
    pub fn begin(&mut self, now_ms: u64) {
        *self = Self {
            since: Some(now_ms),
            count: self.count,
            ..Self::default()
        };
    }

    /// Limits the number of slots, and makes `lacks_owners` return false. Simulations also need backups that begin without owners.
    #[cfg(any(test, feature = "testing"))]
    pub fn set_count(&mut self, count: u16) {
        self.count = Some(count);
    }

    /// Notes that a commit of a session was refused because of a slot that moved.
    pub fn refused(&mut self, session: SessionId) {
        *self.refused.entry(session).or_insert(0) += 1;
    }

    fn server(&self, state: &State, presence: &Presence, id: WorkerId, now_ms: u64) -> Option<Server> {
        let row = state.workers().get(&id)?;
        let is_old = presence.is_outdated(state, id);
        if row.removed || row.facts.serves.is_empty() || row.life.is_none() || is_old || state.trust(id).is_limited() {
            return None;
        }
        let since = self.since.unwrap_or(now_ms);
        let heard = presence.heard(id).map_or(since, |heard| heard.at.max(since));
        let stand = match () {
            () if presence.is_present(state, id, now_ms) => Liveness::Here,
            () if now_ms.saturating_sub(heard) < presence.timing().lease_ms => Liveness::Quiet,
            () => Liveness::Dead,
        };
        Some(Server {
            stand,
            drained: row.drained,
        })
    }

    /// The plan for the current state, ignoring the delays of rebalancing.
    pub fn plan(&self, state: &State, presence: &Presence, now_ms: u64) -> Plan {
        let ids = state.workers().iter().map(|(id, _)| *id);
        let mut servers: BTreeMap<WorkerId, Server> = ids
            .filter_map(|id| Some((id, self.server(state, presence, id, now_ms)?)))
            .collect();
        if servers.is_empty() {
            return Plan::default();
        }
        spare_who_reaches_less(state, &mut servers);
        spare_faulty(state, presence, &mut servers, now_ms);
        spare_leaving(state, presence, &mut servers);
        owners::spare_surplus(state, &mut servers);
        let lives: BTreeMap<WorkerId, Option<[u8; 16]>> = servers
            .keys()
            .map(|id| (*id, state.workers().get(id).and_then(|row| row.life)))
            .collect();
        // A worker that reaches no owner leaves new gaps with each backup. Rebuilding for it would cost all other workers their deduplication.
        let is_cut_off = |id: &WorkerId| {
            presence
                .health
                .kinds(state, *id, now_ms)
                .any(|kind| kind == WorkerFaultKind::Peers)
        };
        let mends = self.mended_at.is_none_or(|at| now_ms.saturating_sub(at) >= LACKS_MS)
            && !state.workers().iter().any(|(id, _)| is_cut_off(id));
        let rows = state.slots().iter().map(|(slot, row)| {
            let owned = SlotOwnership {
                worker: row.worker,
                // An incomplete slot is regranted to its owner, and starts empty.
                is_live: lives.get(&row.worker) == Some(&Some(row.life)) && !(row.lacks && mends),
            };
            (*slot, owned)
        });
        plan(self.count.unwrap_or(SLOTS), &rows.collect(), &servers)
    }

    /// Whether some slots have no live owner, as in a cluster's first seconds or after all hosts were off. False if no worker can own slots.
    pub fn lacks_owners(&self, state: &State, presence: &Presence, now_ms: u64) -> bool {
        if self.count.is_some() {
            return false;
        }
        let rows = state.workers().iter();
        let servers: BTreeMap<WorkerId, (Server, Option<[u8; 16]>)> = rows
            .filter_map(|(id, row)| Some((*id, (self.server(state, presence, *id, now_ms)?, row.life))))
            .collect();
        let may_have = |(server, _): &(Server, Option<[u8; 16]>)| server.stand != Liveness::Dead && !server.drained;
        if !servers.values().any(may_have) {
            return false;
        }
        let answers = |slot: &&Slot| {
            let owner = servers.get(&slot.worker);
            owner.is_some_and(|(server, life)| server.stand == Liveness::Here && *life == Some(slot.life))
        };
        state.slots().values().filter(answers).count() < usize::from(SLOTS)
    }

    /// The grants that are due now.
    pub fn due(&mut self, state: &State, presence: &Presence, now: Time, now_ms: u64) -> Option<Command> {
        self.since.get_or_insert(now_ms);
        self.refused.retain(|session, _| state.sessions().contains(session));
        if self
            .granted_at
            .is_some_and(|at| now_ms.saturating_sub(at) < presence.timing().grant_ms)
        {
            return None;
        }
        let grants = self.grants(state, presence, now, now_ms)?;
        self.granted_at = Some(now_ms);
        let lacks = |slot: &u16| state.slots().get(slot).is_some_and(|row| row.lacks);
        if grants.iter().any(|(slot, _)| lacks(slot)) {
            self.mended_at = Some(now_ms);
        }
        Some(Command::GrantSlots {
            seen: state.marks().slot_map,
            grants,
        })
    }

    fn grants(&mut self, state: &State, presence: &Presence, now: Time, now_ms: u64) -> Option<Vec<(u16, WorkerId)>> {
        if state.slots().is_empty() && is_settling(state, now, presence.timing().settle_ms) {
            return None;
        }
        let plan = self.plan(state, presence, now_ms);
        if !plan.at_once.is_empty() {
            return Some(plan.at_once);
        }
        if plan.moves.is_empty() {
            self.waits_since = None;
            return None;
        }
        let is_early = self
            .batch_at
            .is_some_and(|at| now_ms.saturating_sub(at) < presence.timing().batch_ms);
        if is_early {
            return None;
        }
        let since = *self.waits_since.get_or_insert(now_ms);
        let is_awaited = self.refused.values().any(|count| *count >= REFUSALS);
        if is_awaited && now_ms.saturating_sub(since) < WAIT_MS {
            return None;
        }
        self.waits_since = None;
        self.batch_at = Some(now_ms);
        let mut grants = plan.moves;
        grants.truncate(BATCH_SLOTS);
        Some(grants)
    }
}

/// Treats workers that do not reach all claimed vaults as drained, unless no eligible worker reaches them all.
fn spare_who_reaches_less(state: &State, servers: &mut BTreeMap<WorkerId, Server>) {
    let claimed = state.vaults().iter();
    let claimed = claimed.filter(|(_, vault)| matches!(vault.state, VaultState::Ready(_)));
    let urls: BTreeSet<Vec<&str>> = claimed.map(|(id, _)| state.urls_of(*id).collect()).collect();
    // One store per vault is enough to read what the index needs.
    let reaches_less = |row: &Worker| !urls.iter().all(|urls| urls.iter().any(|url| reaches_store(row, url)));
    let less = state.workers().iter().filter(|(_, row)| reaches_less(row));
    let less: BTreeSet<WorkerId> = less.map(|(id, _)| *id).collect();
    let may_have = |(id, server): (&WorkerId, &Server)| {
        let may = !server.drained && server.stand != Liveness::Dead;
        may && !less.contains(id)
    };
    if servers.iter().any(may_have) {
        for (_, server) in servers.iter_mut().filter(|(id, _)| less.contains(*id)) {
            server.drained = true;
        }
    }
}

/// Takes the slots from workers whose faults harm the index, unless no healthy worker could take them.
fn spare_faulty(state: &State, presence: &Presence, servers: &mut BTreeMap<WorkerId, Server>, now_ms: u64) {
    let judged = |id: WorkerId, server: Server| {
        let kinds = presence.health.kinds(state, id, now_ms);
        kinds.fold(server, |server, kind| match kind {
            // Every backup waits for such an owner, so its slots move at once.
            WorkerFaultKind::Disk | WorkerFaultKind::Peers => Server {
                stand: Liveness::Dead,
                ..server
            },
            // It still answers, but cannot rebuild a slot.
            WorkerFaultKind::Store => Server {
                drained: true,
                ..server
            },
            // The index needs neither, and each move costs a rebuild.
            WorkerFaultKind::Source | WorkerFaultKind::Hypervisor => server,
        })
    };
    let judged: BTreeMap<WorkerId, Server> = servers.iter().map(|(id, server)| (*id, judged(*id, *server))).collect();
    if judged
        .values()
        .any(|server| server.stand == Liveness::Here && !server.drained)
    {
        *servers = judged;
    }
}

/// Takes the slots from stopping workers at once, unless no other worker could take them.
fn spare_leaving(state: &State, presence: &Presence, servers: &mut BTreeMap<WorkerId, Server>) {
    let leaving = state
        .workers()
        .iter()
        .filter(|(id, row)| presence.is_leaving(**id, row));
    let leaving: BTreeSet<WorkerId> = leaving.map(|(id, _)| *id).collect();
    let takes =
        |(id, server): (&WorkerId, &Server)| server.stand == Liveness::Here && !server.drained && !leaving.contains(id);
    let has_taker = servers.iter().any(takes);
    for (_, server) in servers.iter_mut().filter(|(id, _)| leaving.contains(*id)) {
        server.drained = true;
        if has_taker {
            server.stand = Liveness::Dead;
        }
    }
}

/// Whether a worker joined within the last `settle_ms`.
fn is_settling(state: &State, now: Time, settle_ms: i64) -> bool {
    let mut present = state.workers().values().filter(|row| !row.removed);
    present.any(|row| now.since(row.joined) < settle_ms)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
