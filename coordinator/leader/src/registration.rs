//! Decides whether a process may register with a worker's identity. Pure.
//!
//! ◆ One identity runs on one host. A clone has other disks at the same paths, and would store them as the first host's items.
//!
//! | the new process has | it may be | it registers |
//! |---|---|---|
//! | the same host name and boot id | a restart | at once |
//! | another machine id | a clone | never |
//! | anything else | a reboot, a renamed host, a rescheduled pod, or a clone | when the registered process has timed out |
//!
//! If the registered process outlives that timeout, the other host is a clone. The log records it, so it cannot take over during a restart.

use std::collections::BTreeMap;

use tresor_coordinator_state::State;
use tresor_coordinator_state::observations::HostIdentity;
use tresor_vocabulary::ids::WorkerId;

use super::presence::Presence;

/// How long a refused host is remembered, in milliseconds. A refused process tries again much sooner.
const REMEMBERED_MS: u64 = 120_000;
/// The most refused hosts in memory.
const REFUSED_MAX: usize = 1024;

/// A process that asks to register.
#[derive(Debug, Clone)]
pub struct Applicant {
    pub worker: WorkerId,
    pub life: [u8; 16],
    pub host: HostIdentity,
    /// Another process has displaced this one.
    pub is_displaced: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    Admit,
    /// The registered process may still live.
    Wait,
    Duplicate,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct RefusedHost {
    first_ms: u64,
    last_ms: u64,
    is_duplicate: bool,
}

/// The hosts that this leader has refused lately.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct RefusedHosts(BTreeMap<(WorkerId, HostIdentity), RefusedHost>);

/// Decides about a registration, and remembers a refusal.
pub fn admit(state: &State, presence: &mut Presence, applicant: &Applicant, now_ms: u64) -> Admission {
    let key = (applicant.worker, applicant.host.clone());
    let refused = &mut presence.refused.0;
    refused.retain(|_, host| now_ms.saturating_sub(host.last_ms) < REMEMBERED_MS);
    let first_ms = refused.remove(&key).map_or(now_ms, |host| host.first_ms);
    let admission = decide(state, presence, applicant, first_ms, now_ms);
    if admission != Admission::Admit && presence.refused.0.len() < REFUSED_MAX {
        let host = RefusedHost {
            first_ms,
            last_ms: now_ms,
            is_duplicate: admission == Admission::Duplicate,
        };
        presence.refused.0.insert(key, host);
    }
    admission
}

/// The workers whose identity a second process uses now, each with the name of that process's host.
pub fn duplicates(presence: &Presence, now_ms: u64) -> impl Iterator<Item = (WorkerId, &str)> {
    let refused = presence.refused.0.iter();
    let current =
        refused.filter(move |(_, host)| host.is_duplicate && now_ms.saturating_sub(host.last_ms) < REMEMBERED_MS);
    current.map(|((worker, host), _)| (*worker, host.name.as_str()))
}

/// `first_ms` is the time of the applicant's first try.
fn decide(state: &State, presence: &Presence, applicant: &Applicant, first_ms: u64, now_ms: u64) -> Admission {
    let Applicant { worker, host, .. } = applicant;
    let row = state.workers().get(worker);
    let Some(row) = row.filter(|row| row.life.is_some_and(|life| life != applicant.life)) else {
        return Admission::Admit;
    };
    // A home's claims already name its host.
    if presence.is_of_home() {
        return Admission::Admit;
    }
    let known = state.worker_host(*worker);
    let differ = |ours: &str, theirs: &str| !ours.is_empty() && !theirs.is_empty() && ours != theirs;
    if known.is_some_and(|known| differ(&known.machine_id, &host.machine_id)) {
        return Admission::Duplicate;
    }
    let has_same_name = host.name == row.facts.host;
    let is_same_host = has_same_name && !known.is_some_and(|known| differ(&known.boot_id, &host.boot_id));
    if is_same_host && !applicant.is_displaced {
        return Admission::Admit;
    }
    // A clone with a name of its own is recognised after its reboot, too.
    let is_this = |clone: &HostIdentity| clone == host || clone.name == host.name && !has_same_name;
    if !is_same_host && state.worker_clones(*worker).iter().any(is_this) {
        return Admission::Duplicate;
    }
    let timeout_ms = presence.timing().silent_ms;
    match presence.heard(*worker) {
        Some(heard) if now_ms.saturating_sub(heard.at) >= timeout_ms => Admission::Admit,
        // A dead process's last long poll counts as a heartbeat for some seconds, but never for a whole timeout.
        Some(heard) if heard.at >= first_ms + timeout_ms => Admission::Duplicate,
        Some(_) => Admission::Wait,
        // ◆ A new leader has not heard the registered process yet.
        None if (known.is_some() || !host.boot_id.is_empty()) && presence.led_for(now_ms) < timeout_ms => {
            Admission::Wait
        }
        None => Admission::Admit,
    }
}

#[cfg(test)]
mod tests;
