//! The faults of workers that still send heartbeats. Pure.
//!
//! A worker reports faults of its disk and its hypervisor. Its peers report that they do not reach it. Its failed backups show the rest.
//! Every fault expires unless new evidence renews it, so a worker returns by itself, and a new leader needs no history.
//!
//! No rule for safety rests on this. A wrong fault only moves work and slots to other workers.

use std::collections::{BTreeMap, BTreeSet};

use tresor_coordinator_state::State;
use tresor_vocabulary::human;
use tresor_vocabulary::ids::{VaultId, WorkerId};
use tresor_vocabulary::values::WorkerFaultKind;

use super::presence::Presence;

/// How long a reported fault lasts, in milliseconds. Workers repeat their reports every ten seconds.
pub(crate) const REPORT_MS: u64 = 30_000;
/// How long a peer must be silent before that counts, in milliseconds. A loaded owner may miss one lookup.
pub(crate) const PEER_SILENT_MS: u64 = 4000;
/// The same for a peer that the leader does not hear either. A restart that is quicker keeps the slots and their data.
pub(crate) const PEER_UNHEARD_MS: u64 = 5000;
/// A silent peer counts as alive if it has reached the leader this long after its silence began.
const PEER_ALIVE_MS: u64 = 2000;
/// Consecutive failed backups that make a fault.
const FAILURES_MIN: u32 = 3;
/// How long failed backups count after the last one, in milliseconds.
pub(crate) const FAILURES_MS: u64 = 10 * 60_000;
/// How long a worker gets no work after such a failure, in milliseconds. Then it may try a job, whose success ends the fault.
pub(crate) const PAUSE_MS: u64 = 60_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkerFault {
    pub kind: WorkerFaultKind,
    pub why: String,
}

/// A slot owner that does not answer a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SilentPeer {
    pub worker: WorkerId,
    /// The address that was probed.
    pub serves: String,
    pub silent_ms: u64,
}

/// An attempt of a backup that has just ended.
#[derive(Debug, Clone, Copy)]
pub struct EndedBackup {
    pub worker: WorkerId,
    pub life: [u8; 16],
    pub vault: VaultId,
    /// Whether several hosts may read its disks. Other backups say nothing about a shared mount.
    pub is_portable: bool,
    pub started_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Reported {
    life: [u8; 16],
    why: String,
    at: u64,
}

/// A worker's consecutive failures of one kind in one vault.
#[derive(Debug, Clone, PartialEq, Eq)]
struct FailureStreak {
    life: [u8; 16],
    count: u32,
    first_at: u64,
    last_at: u64,
    last_error: String,
    /// A backup that another worker ran during the streak has succeeded. So this is no outage that all workers share.
    others_succeed: bool,
}

impl FailureStreak {
    fn is_fault(&self) -> bool {
        self.count >= FAILURES_MIN && self.others_succeed
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WorkerHealth {
    reported: BTreeMap<WorkerId, BTreeMap<WorkerFaultKind, Reported>>,
    streaks: BTreeMap<WorkerId, BTreeMap<(VaultId, WorkerFaultKind), FailureStreak>>,
    /// The last backup that has shown that a vault's store, or its shared disks, work: its worker and its end.
    successes: BTreeMap<(VaultId, WorkerFaultKind), (WorkerId, u64)>,
}

fn life_of(state: &State, worker: WorkerId) -> Option<[u8; 16]> {
    state.workers().get(&worker).filter(|row| !row.removed)?.life
}

impl WorkerHealth {
    /// Records a fault of a worker's current incarnation.
    pub fn note_fault(&mut self, state: &State, worker: WorkerId, fault: WorkerFault, now_ms: u64) {
        if let Some(life) = life_of(state, worker) {
            let reported = Reported {
                life,
                why: fault.why,
                at: now_ms,
            };
            self.reported.entry(worker).or_default().insert(fault.kind, reported);
        }
    }

    /// Ends a reported fault before it expires.
    pub(crate) fn end_fault(&mut self, worker: WorkerId, kind: WorkerFaultKind) {
        if let Some(reports) = self.reported.get_mut(&worker) {
            reports.remove(&kind);
        }
    }

    pub fn note_success(&mut self, backup: EndedBackup, now_ms: u64) {
        let source = backup.is_portable.then_some(WorkerFaultKind::Source);
        for kind in source.into_iter().chain([WorkerFaultKind::Store]) {
            let key = (backup.vault, kind);
            self.successes.insert(key, (backup.worker, now_ms));
            let own_streak = self.streaks.get_mut(&backup.worker).and_then(|own| own.remove(&key));
            // During an outage of shared disks, this worker would have failed, too. For stores, the claim checks tell that better.
            let was_spared = kind == WorkerFaultKind::Source && own_streak.is_none();
            // Otherwise a backup that began after a worker's last failure may only show that an outage has ended.
            for streak in self.streaks.values_mut().filter_map(|streaks| streaks.get_mut(&key)) {
                streak.others_succeed |=
                    backup.started_ms <= streak.last_at || was_spared && streak.count >= FAILURES_MIN;
            }
        }
        self.streaks.retain(|_, streaks| {
            streaks.retain(|_, streak| now_ms.saturating_sub(streak.last_at) < FAILURES_MS);
            !streaks.is_empty()
        });
    }

    /// Records a failure whose cause is on the worker's host, or otherwise at the vault's store.
    pub fn note_failure(&mut self, backup: EndedBackup, is_of_host: bool, error: &str, now_ms: u64) {
        let kind = match (is_of_host, backup.is_portable) {
            (false, _) => WorkerFaultKind::Store,
            (true, true) => WorkerFaultKind::Source,
            (true, false) => return,
        };
        let (key, streaks) = ((backup.vault, kind), self.streaks.entry(backup.worker).or_default());
        let earlier = streaks
            .remove(&key)
            .filter(|streak| streak.life == backup.life && now_ms.saturating_sub(streak.last_at) < FAILURES_MS);
        let (count, first_at, others_succeed) = earlier.map_or((0, now_ms, false), |streak| {
            (streak.count, streak.first_at, streak.others_succeed)
        });
        let success = self.successes.get(&key);
        let streak = FailureStreak {
            life: backup.life,
            count: count.saturating_add(1),
            first_at,
            last_at: now_ms,
            last_error: error.to_owned(),
            others_succeed: others_succeed
                || success.is_some_and(|(worker, ended)| *worker != backup.worker && *ended > first_at),
        };
        streaks.insert(key, streak);
    }

    fn current_reports(
        &self,
        state: &State,
        worker: WorkerId,
        now_ms: u64,
    ) -> impl Iterator<Item = (WorkerFaultKind, &Reported)> {
        let reports = self.reported.get(&worker);
        let life = reports.and_then(|_| life_of(state, worker));
        let all = reports.into_iter().flatten().map(|(kind, report)| (*kind, report));
        all.filter(move |(_, report)| Some(report.life) == life && now_ms.saturating_sub(report.at) < REPORT_MS)
    }

    fn current_streaks(
        &self,
        state: &State,
        worker: WorkerId,
        now_ms: u64,
    ) -> impl Iterator<Item = (WorkerFaultKind, &FailureStreak)> {
        let streaks = self.streaks.get(&worker);
        let life = streaks.and_then(|_| life_of(state, worker));
        let all = streaks.into_iter().flatten().map(|((_, kind), streak)| (*kind, streak));
        all.filter(move |(_, streak)| {
            streak.is_fault() && Some(streak.life) == life && now_ms.saturating_sub(streak.last_at) < FAILURES_MS
        })
    }

    /// A worker's faults, at most one of each kind.
    pub fn faults(&self, state: &State, worker: WorkerId, now_ms: u64) -> Vec<WorkerFault> {
        let reported = self
            .current_reports(state, worker, now_ms)
            .map(|(kind, report)| (kind, report.why.clone()));
        let failing = self.current_streaks(state, worker, now_ms).map(|(kind, streak)| {
            let FailureStreak { count, last_error, .. } = streak;
            let why = format!("{count} backups in a row failed there, while other workers succeeded: {last_error}");
            (kind, why)
        });
        let by_kind: BTreeMap<WorkerFaultKind, String> = reported.chain(failing).collect();
        by_kind
            .into_iter()
            .map(|(kind, why)| WorkerFault { kind, why })
            .collect()
    }

    /// The kinds of a worker's faults. A kind may repeat.
    pub fn kinds(&self, state: &State, worker: WorkerId, now_ms: u64) -> impl Iterator<Item = WorkerFaultKind> {
        let reported = self.current_reports(state, worker, now_ms).map(|(kind, _)| kind);
        reported.chain(self.current_streaks(state, worker, now_ms).map(|(kind, _)| kind))
    }

    pub fn is_faulty(&self, state: &State, worker: WorkerId, now_ms: u64) -> bool {
        self.kinds(state, worker, now_ms).next().is_some()
    }

    /// Whether a worker has just failed several backups in a row. That may be its own fault, or an outage that all workers share.
    pub(crate) fn is_failing(&self, worker: WorkerId, now_ms: u64) -> bool {
        let mut streaks = self.streaks.get(&worker).into_iter().flat_map(BTreeMap::values);
        streaks.any(|streak| streak.count >= FAILURES_MIN && now_ms.saturating_sub(streak.last_at) < PAUSE_MS)
    }

    /// Whether a worker should get no work that a healthy worker can do.
    pub(crate) fn is_paused(&self, state: &State, worker: WorkerId, now_ms: u64) -> bool {
        let mut streaks = self.current_streaks(state, worker, now_ms);
        self.current_reports(state, worker, now_ms).next().is_some()
            || streaks.any(|(_, streak)| now_ms.saturating_sub(streak.last_at) < PAUSE_MS)
    }
}

/// Records the peers that do not answer a worker. Returns those that need no more probes.
///
/// If a worker reaches most slot owners, the silent ones have the fault. Otherwise its own network is the likelier cause.
pub fn note_silent_peers(
    state: &State,
    presence: &mut Presence,
    reporter: WorkerId,
    peers: &[SilentPeer],
    now_ms: u64,
) -> Vec<WorkerId> {
    let is_there = |peer: &&SilentPeer| {
        let row = state.workers().get(&peer.worker);
        row.is_some_and(|row| !row.removed && row.facts.serves == peer.serves)
            && presence.is_present(state, peer.worker, now_ms)
    };
    let (silent, gone): (Vec<&SilentPeer>, Vec<&SilentPeer>) = peers.iter().partition(is_there);
    let is_alive = |peer: &SilentPeer| {
        let alive_from = now_ms.saturating_sub(peer.silent_ms).saturating_add(PEER_ALIVE_MS);
        presence.heard(peer.worker).is_some_and(|heard| heard.at >= alive_from)
    };
    // If most owners are silent but unheard, they may be dead, or the reporter may be cut off. Their next heartbeats decide that.
    let reaches_most = !misses_most_owners(state, reporter, &silent);
    let counts = |peer: &&SilentPeer| match is_alive(peer) {
        true => peer.silent_ms >= PEER_SILENT_MS,
        false => reaches_most && peer.silent_ms >= PEER_UNHEARD_MS,
    };
    let silent: Vec<&SilentPeer> = silent.into_iter().filter(counts).collect();
    let fault = |why: String| WorkerFault {
        kind: WorkerFaultKind::Peers,
        why,
    };
    if misses_most_owners(state, reporter, &silent) {
        let why = format!("it does not reach {}", human::many(silent.len(), "other worker"));
        presence.health.note_fault(state, reporter, fault(why), now_ms);
    } else if reaches_most {
        let name = state.workers().get(&reporter).map_or("", |row| &row.name);
        for peer in silent {
            let heard = presence.heard(peer.worker).map_or(0, |heard| heard.at);
            let advice = if now_ms.saturating_sub(heard) >= PEER_SILENT_MS {
                "; it may have stopped"
            } else {
                ""
            };
            let why = format!("worker {name} does not reach it at {}{advice}", peer.serves);
            presence.health.note_fault(state, peer.worker, fault(why), now_ms);
        }
    }
    gone.into_iter().map(|peer| peer.worker).collect()
}

fn misses_most_owners(state: &State, reporter: WorkerId, silent: &[&SilentPeer]) -> bool {
    if silent.len() < 2 {
        return false;
    }
    // The silent ones may have lost their slots by now.
    let owners = state.slots().values().map(|slot| slot.worker);
    let mut called: BTreeSet<WorkerId> = owners.chain(silent.iter().map(|peer| peer.worker)).collect();
    called.remove(&reporter);
    2 * silent.len() > called.len()
}
