//! Decides what a manager's listing changes about items. Pure.
//!
//! ◆ Only the manager's word that a machine is deleted or shelved retires its item. A machine that the listing lacks stays protected.

use tresor_coordinator_state::State;
use tresor_coordinator_state::command::Command;
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::managed::{ManagedChange, ManagedItem};
use tresor_coordinator_state::observations::Observation;
use tresor_coordinator_state::rules::Rule;
use tresor_coordinator_state::tagged::Tagged;
use tresor_vocabulary::disk_record::ManagerCheck;
use tresor_vocabulary::ids::{ItemId, MachineId};
use tresor_vocabulary::values::Retirement;

use super::tags::{self, Wish};
use super::{ManagedMachine, is_active, worker_on};
use crate::presence::Presence;

/// The most changes of one pass. The rest follow a second later.
const CHANGES_MAX: usize = 200;

pub fn due(state: &State, presence: &mut Presence, now_ms: u64) -> Vec<Command> {
    presence.expire_managers(now_ms);
    if presence.machines().managers.is_empty() || !state.has_damage_tables() {
        return Vec::new();
    }
    let rules = state.rules_in_order();
    let (mut commands, mut changes) = (Vec::new(), Vec::new());
    for listing in presence.machines().managers.values() {
        let Some(listed_at) = listing.current_at else { continue };
        for (id, machine) in listing.machines.iter() {
            for item in state.items_of_machine(*id).filter(|item| is_active(state, *item)) {
                let listed = ListedItem {
                    state,
                    rules: &rules,
                    item,
                    id: *id,
                    machine,
                };
                changes.extend(listed.change(presence, listed_at).map(|change| (item, Tagged(change))));
                commands.extend(listed.confirmed_move().map(Command::Observe));
            }
        }
    }
    commands.truncate(CHANGES_MAX);
    changes.truncate(CHANGES_MAX);
    commands.extend((!changes.is_empty()).then_some(Command::Observe(Observation::Managed(changes))));
    commands
}

struct ListedItem<'a> {
    state: &'a State,
    rules: &'a [(&'a str, &'a Rule)],
    item: ItemId,
    id: MachineId,
    machine: &'a ManagedMachine,
}

fn retire(why: Retirement) -> ManagedChange {
    ManagedChange::Retire {
        why: why.word().to_owned(),
    }
}

impl ListedItem<'_> {
    fn change(&self, presence: &Presence, listed_at: Time) -> Option<ManagedChange> {
        let machine = self.machine;
        let join = || ManagedChange::Join {
            provider: machine.provider.clone(),
            machine: machine.id.clone(),
            name: machine.seen.name.clone(),
            owner: machine.owner.clone(),
        };
        let Some(row) = self.state.managed(self.item) else {
            return Some(join());
        };
        if row.provider != machine.provider {
            // Two providers may list one cloud. The item changes only when its own provider is gone.
            return (!presence.providers.0.contains_key(&row.provider)).then(join);
        }
        match (machine.absence, row.retired()) {
            (Some(Retirement::Shelved), Some(Retirement::Untagged)) => None,
            (Some(why), retired) => (retired != Some(why)).then(|| retire(why)),
            (None, _) if row.name != machine.seen.name => Some(join()),
            (None, Some(Retirement::Untagged)) if self.wish() == Wish::NoBackups => None,
            (None, Some(_)) => self.state.resumed_spec(self.item).map(|_| ManagedChange::Resume),
            (None, None) => self.check(listed_at).or_else(|| self.follow_tag(row)),
        }
    }

    /// Compares a point that was made while the manager did not answer with its present list of disks.
    fn check(&self, listed_at: Time) -> Option<ManagedChange> {
        let record = self.state.disk_record(self.item)?;
        let is_due = record.manager == Some(ManagerCheck::Pending) && self.machine.busy.is_empty();
        let point = is_due.then(|| self.state.newest_point(self.item)).flatten()?;
        (self.state.points().get(&point)?.time < listed_at).then(|| ManagedChange::Check {
            point,
            expected: self.machine.expected.clone(),
        })
    }

    fn wish(&self) -> Wish {
        tags::wish_for(self.state, self.rules, self.item, (self.id, self.machine))
    }

    fn follow_tag(&self, row: &ManagedItem) -> Option<ManagedChange> {
        let (state, is_tagged) = (self.state, !self.machine.tag.is_empty());
        let spec = &state.items().get(&self.item)?.spec;
        let policy = spec.policy.and_then(|policy| state.policies().get(&policy));
        let is_followed = !is_tagged || policy.is_some_and(|policy| policy.spec.name == self.machine.tag);
        if is_followed && is_tagged == row.is_tagged {
            return None;
        }
        let policy = match self.wish() {
            // ◆ Under the two-person rule, one member of a project cannot end the backups either.
            Wish::NoBackups if !state.guards_backups(spec.vault) => return Some(retire(Retirement::Untagged)),
            Wish::Policy(policy) if spec.policy != Some(policy) => state.policy_choice(self.item, policy),
            Wish::Policy(_) | Wish::NoBackups | Wish::Refused(_) | Wish::Overruled => None,
        };
        (policy.is_some() || is_tagged != row.is_tagged).then_some(ManagedChange::Tag { is_tagged, policy })
    }

    /// The manager has moved the VM, so its word confirms the new host.
    fn confirmed_move(&self) -> Option<Observation> {
        let moved = self.state.unconfirmed_move(self.item)?;
        let host = worker_on(self.state, &self.machine.host)?;
        (self.state.worker_named(&moved.to) == Some(host))
            .then(|| Observation::Migrated(self.item, Tagged(moved.clone())))
    }
}
