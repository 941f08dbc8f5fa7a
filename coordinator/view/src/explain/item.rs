//! Explains why an item is late, fails or has no point, or that it is healthy.

use tresor_coordinator_state::access::Scope;
use tresor_coordinator_state::rows::VaultState;
use tresor_vocabulary::ids::ItemId;

use super::Explanation;
use super::job::explain_job;
use crate::compliance::ComplianceEvaluator;
use crate::convert;
use crate::error::{RequestError, found};
use crate::scope::has_job;
use crate::status::{ClusterView, at_risk_because, failing_because, never_because, unscheduled_because};

pub(crate) fn explain_item(seen: ClusterView<'_>, scope: &Scope, id: ItemId) -> Result<Explanation, RequestError> {
    let state = seen.state;
    let item = found(state.items().get(&id), "item", id)?;
    let board = ComplianceEvaluator::on_node(state, seen.plans, seen.presence, seen.now);
    let standing = board.item(state, id, item);
    let vault = convert::vault_name(state, item.spec.vault);
    let mut because = Vec::new();
    let mut say = |sentence: String| because.push(sentence);
    if !item.protected {
        let left = match state.points_of(id).count() {
            1 => String::from("1 of its points is left"),
            points => format!("{points} of its points are left"),
        };
        say(format!("It is not protected, so Tresor does not back it up; {left}."));
        if let Some(why) = state.retired(id) {
            say(format!("Its manager has retired it, because its machine is {why}."));
        }
    }
    if item.protected && item.failures > 0 {
        say(format!("It fails: {}.", failing_because(item).trim_end_matches('.')));
    }
    if item.protected && standing.newest.is_none() {
        say(format!(
            "It has no point: {}.",
            never_because(state, id, item, &standing)
        ));
    }
    if let Some(since) = standing.late_since {
        let why = board.late_because(state, item, since);
        say(format!("It is late since {since}: {why}."));
    }
    if let Some(why) =
        crate::drills::of_item(state, id, item, seen.now).and_then(|drills| tresor_proto::some(drills.why))
    {
        say(format!("Its recovery is not proven: {why}."));
    }
    if standing.risks().next().is_some() {
        say(format!("It is at risk: {}", at_risk_because(state, item, &standing)));
    }
    if let Some(since) = state.machines().get(&id).and_then(|machine| machine.distrusted) {
        say(format!(
            "Since {since} each backup reads all of its disks, because the dirty bitmap had missed some changes."
        ));
        say(String::from("Protect the VM again to trust the bitmap again."));
    }
    if standing.unscheduled {
        say(format!("It has no schedule: {}.", unscheduled_because(state, item)));
    }
    let is_claiming = state
        .vaults()
        .get(&item.spec.vault)
        .is_some_and(|vault| vault.state == VaultState::Claiming);
    if item.protected && is_claiming {
        say(format!(
            "Vault {vault} is still being made. Backups wait until it is ready."
        ));
    }
    if let Some((point, time)) = standing.newest {
        let harmed = state.points().get(&point).is_some_and(|point| point.harmed);
        let harm = if harmed { ", but it is damaged" } else { "" };
        say(format!("Its newest point is {point} of {time}{harm}."));
    }
    let is_own = |job: &_| state.jobs().get(job).is_some_and(|job| has_job(state, scope, job));
    if let Some(job) = state.open_backup(id).filter(is_own) {
        let explained = explain_job(seen, job)?;
        say(format!("Now {}.", explained.what));
        explained.because.into_iter().for_each(&mut say);
    } else if let Some(due) = standing.next_due {
        say(match due <= seen.now {
            true => format!("A backup has been due since {due}."),
            false => format!("The next backup is due at {due}."),
        });
    }
    if let Some(policy) = item.spec.policy.and_then(|policy| state.policies().get(&policy)) {
        say(format!("Its policy is {}, since {}.", policy.spec.name, item.since));
    }
    Ok(Explanation {
        what: format!(
            "item {} in vault {vault}: {}",
            item.spec.name,
            standing.shown_state().word()
        ),
        because,
    })
}
