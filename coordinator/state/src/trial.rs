//! Tries commands on a copy of the configuration, so that a whole file is checked before anything changes.

use tresor_coordinator_base::reply::{Refusal, Reply};

use super::State;
use super::command::Command;
use super::entry::{Actor, Entry};
use super::indexes::SecondaryIndexes;

/// A state without points, jobs and history. It is never stored.
pub struct Trial(State);

impl Trial {
    pub fn of(state: &State) -> Self {
        let mut copy = State {
            clock: state.clock.clone(),
            ..State::default()
        };
        macro_rules! copy { ($($table:ident)*) => { $(copy.$table = state.$table.clone();)* }; }
        copy!(cluster vaults stores quotas vault_keys policies together policy_drills items item_drills machines rules workers limits channels sites
            policy_copies copy_links storage_classes prices exclusions disk_records managed rule_options channel_owners settings);
        copy.views = SecondaryIndexes::of(&copy);
        Self(copy)
    }

    pub fn state(&self) -> &State {
        &self.0
    }

    pub fn apply(&mut self, command: Command) -> Result<Reply, Refusal> {
        self.0.clock.applied += 1;
        let entry = Entry {
            now: self.0.clock.now,
            actor: Actor::Founder,
            key: None,
            command,
        };
        self.0.decide(self.0.clock.applied, &entry)
    }
}
