//! Checks that an entry's actor exists and may issue its command. Role permissions are checked before an entry is proposed.
//! These checks run in log order, whoever proposed the entry: every request of a node or token after its removal is refused.

use tresor_coordinator_base::reply::Refusal;

use super::State;
use super::command::Command;
use super::entry::{Actor, Entry};
use super::extensions::Extension;
use super::rows::TokenUse;

impl State {
    /// ◆ A removed or unknown node is refused by its id.
    pub(super) fn check_actor(&self, entry: &Entry) -> Result<(), Refusal> {
        let actor = &entry.actor;
        match actor {
            Actor::Worker(id) => {
                if self.workers.get(id).is_none_or(|worker| worker.removed) {
                    return Err(Refusal::denied(format!("worker {id} was removed")));
                }
                let its_own = match &entry.command {
                    Command::Register { worker, .. } | Command::Lease { worker, .. } => worker == id,
                    // The lease's own code checks whether the lease belongs to this worker.
                    Command::ExpireLease { .. } | Command::Complete(_) | Command::Fail { .. } => true,
                    Command::AdoptTagged { .. } | Command::KeepLog { .. } | Command::RecordDrill { .. } => true,
                    Command::AdoptPoints { .. } | Command::ReportFindings { .. } | Command::Note { .. } => true,
                    Command::DropGivenUp { .. } | Command::LosePoints { .. } => true,
                    Command::DoubtStore { .. } | Command::NoteCopied { .. } | Command::NoteDeleted { .. } => true,
                    Command::LeaveOut { .. } | Command::Divide { .. } | Command::NoteStore { .. } => true,
                    // This extension goes only with an adoption.
                    Command::Extended(_, Extension::FoundBy(_) | Extension::Disks(_)) => true,
                    _ => false,
                };
                if !its_own {
                    return Err(Refusal::denied("workers may not do this"));
                }
            }
            Actor::Member(id) => {
                if self.members.get(id).is_none_or(|member| member.removed) {
                    return Err(Refusal::denied(format!("coordinator {id} was removed")));
                }
            }
            Actor::Token(id) => {
                let good = self.tokens.get(id).is_some_and(|token| {
                    matches!(token.used_for, TokenUse::Api { .. }) && token.is_good(self.clock.now)
                });
                if !good {
                    return Err(Refusal::denied("this token was revoked, or has expired"));
                }
            }
            Actor::Cluster | Actor::Local { .. } | Actor::Founder => {}
        }
        let person = matches!(actor, Actor::Token(_) | Actor::Local { .. } | Actor::Founder);
        if matches!(entry.command, Command::ConfirmClock) && !person {
            return Err(Refusal::denied("only a person may confirm the clocks"));
        }
        let own = matches!(entry.command, Command::TurnClockBack { .. } | Command::BelieveClock);
        if own && *actor != Actor::Cluster {
            return Err(Refusal::denied("the node itself keeps its clock"));
        }
        Ok(())
    }
}
