//! Tracks which VMs are off or deleted at the primary, so that an unplanned failover does not boot a retired server.
//!
//! The points cannot tell that. A deleted VM gets none, and a release stops VMs that are meant to run.

use std::collections::BTreeMap;

use tresor_coordinator_state::command::Command;
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::observations::Observation;
use tresor_coordinator_state::site::{FailoverFlags, RunOptions, SiteObservation};
use tresor_vocabulary::ids::ItemId;

use super::SiteView;
use crate::inventory::PowerState;

/// How many heartbeats a VM must be off before that counts. So a reboot, a migration or a late report of its host does not.
const OFF_BEATS: i64 = 6;

impl SiteView<'_> {
    /// Whether a VM is off or deleted. `None` if its host does not say, or waits to start it after a boot.
    fn is_off(self, item: ItemId) -> Option<bool> {
        let sightings = self.sightings(item);
        if sightings.iter().any(|(_, power)| *power != PowerState::Off) {
            return Some(false);
        }
        let located = self.state.location(item).map(|location| location.worker.as_str());
        let host = located.or(sightings.first().map(|(host, _)| *host))?;
        let worker = self.state.worker_named(host)?;
        let has_reported = self.presence.is_present(self.state, worker, self.now_ms)
            && self.presence.machines().workers().any(|id| id == worker);
        let waits = self.site.hosts.get(host).is_some_and(|host| host.result.waits);
        (has_reported && !waits).then_some(true)
    }

    /// Updates `seen_off`, and returns the command that brings the log up to date.
    pub(super) fn track_power(self, seen_off: &mut BTreeMap<ItemId, Time>) -> Option<Command> {
        if !self.is_primary() || !self.state.has_preflight() || self.site.is_moving() {
            seen_off.clear();
            return None;
        }
        // An unfinished run has VMs that are off against everybody's will.
        let is_settled = self.site.run.as_ref().is_none_or(|run| run.state.has_completed());
        let (known, before) = (&self.evidence().off_since, std::mem::take(seen_off));
        let mut off = BTreeMap::new();
        for &item in self.site.record.members.keys() {
            match (self.is_off(item), known.get(&item)) {
                (Some(true) | None, Some(since)) => _ = off.insert(item, *since),
                (Some(true), None) if is_settled => {
                    let since = before.get(&item).copied().unwrap_or(self.now);
                    seen_off.insert(item, since);
                    if self.now.since(since) >= OFF_BEATS * self.beat() {
                        off.insert(item, since);
                    }
                }
                _ => {}
            }
        }
        (off != *known).then_some(Command::Observe(Observation::Site(
            self.vault,
            SiteObservation::Off(off),
        )))
    }

    /// Whether a failover with these options leaves a VM off.
    pub(super) fn stays_off(self, item: ItemId, options: &RunOptions, flags: FailoverFlags) -> bool {
        if flags.starts_all {
            return false;
        }
        if self.released_points(options).is_some() {
            return self.site.record.were_off.contains(&item);
        }
        let since = self.evidence().off_since.get(&item);
        since.is_some_and(|since| options.at.is_none_or(|at| at >= *since))
    }
}
