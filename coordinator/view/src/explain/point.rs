//! Explains why a point is kept, expires, or can no longer be undeleted.

use tresor_coordinator_leader::backup_copies::PolicyCopies;
use tresor_coordinator_state::UNDO_MS;
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::rows::{Item, Point};
use tresor_vocabulary::ids::PointId;

use super::Explanation;
use crate::error::{RequestError, found};
use crate::policy::retained;
use crate::status::ClusterView;

pub(crate) fn explain_point(seen: ClusterView<'_>, id: PointId) -> Result<Explanation, RequestError> {
    let state = seen.state;
    let point = found(state.points().get(&id), "point", id)?;
    let item = found(state.items().get(&point.item), "item", point.item)?;
    let mut because = match point.hidden {
        Some(at) => hidden(seen, id, point, at),
        None => visible(seen, id, point, item),
    };
    if point.harmed {
        because.push(String::from(
            "It is damaged, so it does not count as one of the points that the policy keeps.",
        ));
    }
    let pinned = state.sessions().values().filter(|session| session.pins.contains(&id));
    because.extend(pinned.map(|session| {
        format!(
            "Job {} needs it, so it is not deleted before that job ends.",
            session.job
        )
    }));
    let how = if point.hidden.is_some() { "removed" } else { "visible" };
    Ok(Explanation {
        what: format!(
            "point {id} of item {} at {} ({}): {how}",
            item.spec.name,
            point.time,
            point.consistency.word()
        ),
        because,
    })
}

fn hidden(seen: ClusterView<'_>, id: PointId, point: &Point, at: Time) -> Vec<String> {
    let until = at.plus(UNDO_MS);
    let mut because = vec![format!("It was removed at {at}.")];
    if let Some(reason) = point.held.as_deref() {
        because.push(format!("It is held ({reason}), so it is not deleted."));
    }
    because.push(match until > seen.now {
        _ if seen.state.soft_deleted_fallback(point.item) == Some(id) => format!(
            "It is not deleted, because all newer points are damaged. `tresor point undelete {id}` shows it again."
        ),
        true => format!("Until {until}, `tresor point undelete {id}` shows it again."),
        false => format!("Since {until} it may be deleted at any time; until that happens, `tresor point undelete {id}` shows it again."),
    });
    because.extend(stopped(seen));
    because
}

fn stopped(seen: ClusterView<'_>) -> Option<String> {
    let marks = seen.state.marks();
    marks.expiry_stopped.map(|_| {
        String::from(if seen.presence.is_of_home() && marks.clock_is_doubted() {
            "The clock has jumped. Nothing expires until a command three hours to seven days later finds the same time."
        } else if seen.state.has_only_rested() {
            "The cluster was off. Nothing expires until its clocks have agreed for a day, or until you run `tresor cluster confirm-clock`."
        } else {
            "The clock has jumped. Nothing expires until a person has checked it and runs `tresor cluster confirm-clock`."
        })
    })
}

fn visible(seen: ClusterView<'_>, id: PointId, point: &Point, item: &Item) -> Vec<String> {
    let policy_id = seen.state.copying_policy(point.item).or(item.spec.policy);
    let Some(policy) = policy_id.and_then(|policy| seen.state.policies().get(&policy)) else {
        let mut because = vec![String::from(
            "Its item has no policy, so it stays until somebody removes it.",
        )];
        because.extend(point.held.as_deref().map(|reason| format!("It is held: {reason}.")));
        return because;
    };
    let name = &policy.spec.name;
    let Some(Ok(_)) = policy_id.and_then(|policy| seen.plans.get(policy)) else {
        return vec![format!("Policy {name} has errors, so every point stays.")];
    };
    let Some((retention, zone)) = seen.plans.retention_of(seen.state, point.item, item) else {
        return vec![format!(
            "Policy {name} has no retention, so the point stays until somebody removes it."
        )];
    };
    let points: Vec<_> = retained(seen.state, point.item).collect();
    let verdicts = tresor_coordinator_leader::pass::verdicts(seen.state, &points, Some(retention), zone, seen.now);
    let reasons = verdicts
        .into_iter()
        .find(|verdict| verdict.id == id)
        .map(|verdict| verdict.reasons);
    let awaits_copy =
        PolicyCopies::of(seen.state, seen.plans, point.item).is_some_and(|copies| copies.due(seen.now).contains(&id));
    match reasons.as_deref() {
        None | Some([]) if awaits_copy => vec![String::from("It stays until its backup copy is made.")],
        None | Some([]) if points.len() < 2 => vec![String::from("It stays, because an item keeps its newest point.")],
        None | Some([]) => {
            let mut because = vec![format!(
                "No rule of policy {name} ({retention}) keeps it, so it will be removed soon."
            )];
            because.extend(stopped(seen));
            because
        }
        Some(reasons) => {
            let held = point.held.as_deref();
            let reasons = reasons.iter().map(|reason| match (reason, held) {
                (tresor_coordinator_schedule::retention::Reason::Held, Some(why)) => format!("It stays: held ({why})."),
                (reason, _) => format!("It stays: {reason}."),
            });
            let rule = format!("Policy {name} keeps {}.", retention.words());
            reasons.chain([rule]).collect()
        }
    }
}
