//! Decides when a stopping worker may exit, and when the cluster forgets an ephemeral one. Pure.

use tresor_coordinator_state::State;
use tresor_coordinator_state::command::Command;
use tresor_coordinator_state::entry::Time;
use tresor_vocabulary::ids::WorkerId;

use super::presence::Presence;

/// How many leases an ephemeral worker may be silent: ten minutes. So it outlasts a short partition.
pub(crate) const SILENT_LEASES: u64 = 20;

/// Whether a worker has no slots left, or no other worker could take them.
pub fn may_exit(state: &State, presence: &Presence, worker: WorkerId, now_ms: u64) -> bool {
    let has_slots = state.slots().values().any(|slot| slot.worker == worker);
    let mut takers = state.workers().iter().filter(|(id, row)| {
        let serves = !row.removed && !row.drained && !row.facts.serves.is_empty();
        serves && !state.trust(**id).is_limited() && presence.is_present(state, **id, now_ms)
    });
    !has_slots || !takers.any(|(id, _)| *id != worker)
}

/// The crashed ephemeral worker that still has the name which a new one wants.
pub fn crashed_namesake(state: &State, presence: &Presence, name: &str, now_ms: u64) -> Option<WorkerId> {
    let worker = state.worker_named(name).filter(|worker| state.is_ephemeral(*worker))?;
    // One that has never registered may be the caller, which repeats its request.
    state.workers().get(&worker)?.life?;
    let is_known = presence.heard(worker).is_some() || presence.led_for(now_ms) >= presence.timing().silent_ms;
    (is_known && !presence.is_present(state, worker, now_ms)).then_some(worker)
}

/// Removes the ephemeral workers that have vanished without leaving. A new leader gives each the full time.
pub fn forget_vanished(state: &State, presence: &Presence, now: Time, now_ms: u64) -> Vec<Command> {
    let timeout_ms = SILENT_LEASES * presence.timing().lease_ms;
    let has_vanished = |worker: &WorkerId| {
        let silent_ms = match presence.heard(*worker) {
            Some(heard) => now_ms.saturating_sub(heard.at),
            None => {
                let joined = state.workers().get(worker).map_or(now, |row| row.joined);
                presence.led_for(now_ms).min(now.since(joined).unsigned_abs())
            }
        };
        silent_ms >= timeout_ms
    };
    let vanished = state.ephemeral_workers().filter(has_vanished);
    vanished.map(|worker| Command::RemoveWorker { worker }).collect()
}

#[cfg(test)]
mod tests {
    use tresor_coordinator_state::command::WorkerSpec;
    use tresor_coordinator_state::testing::{Acts as _, LIFE, Story, registers};

    use super::*;
    use crate::timing::Timing;

    #[test]
    fn only_an_ephemeral_worker_is_forgotten_and_only_after_this_leader_has_missed_it_for_long() {
        let mut story = Story::new();
        let worker = WorkerId(story.makes(Command::AddEphemeralWorker(WorkerSpec {
            name: String::from("e1"),
            token: None,
        })));
        story.advance(86_400_000);
        let mut presence = Presence::of_new_leader(1000, 0, Timing::default());
        let timeout = SILENT_LEASES * presence.timing().lease_ms;
        let due = |presence: &Presence, now_ms| forget_vanished(&story.state, presence, story.now, now_ms);
        assert_eq!(due(&presence, 999 + timeout), []);
        assert_eq!(due(&presence, 1000 + timeout), [Command::RemoveWorker { worker }]);

        presence.hear(worker, LIFE, 0, 5000);
        assert_eq!(due(&presence, 4999 + timeout), []);
        assert_eq!(due(&presence, 5000 + timeout).len(), 1);
    }

    #[test]
    fn the_name_of_an_ephemeral_worker_is_free_once_it_has_run_and_is_offline() {
        let (mut story, mut presence) = (Story::new(), Presence::default());
        let worker = WorkerId(story.makes(Command::AddEphemeralWorker(WorkerSpec {
            name: String::from("e1"),
            token: None,
        })));
        let silent = presence.timing().silent_ms;
        assert_eq!(crashed_namesake(&story.state, &presence, "e1", silent), None);
        registers(&mut story, worker, "e1", LIFE, None);
        presence.hear(worker, LIFE, 0, 0);
        let asked = [("e1", silent - 1), ("e1", silent), ("w1", silent)];
        let found = asked.map(|(name, now_ms)| crashed_namesake(&story.state, &presence, name, now_ms));
        assert_eq!(found, [None, Some(worker), None]);
    }
}
