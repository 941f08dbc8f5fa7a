//! Converts backup copies from and to messages, and checks requests for them. Pure.

use std::collections::BTreeMap;

use tresor_coordinator_leader::backup_copies::PolicyCopies;
use tresor_coordinator_leader::plans::Plans;
use tresor_coordinator_schedule::Retention;
use tresor_coordinator_state::State;
use tresor_coordinator_state::backup_copies::{CopyRole, CopyRule};
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::extensions::Extension;
use tresor_coordinator_state::work::{BackupCopyJob, CopyPurpose};
use tresor_proto::v1;
use tresor_vocabulary::ids::{ItemId, PointId, PolicyId, VaultId};

use crate::convert::{item_name, vault_name};
use crate::error::{RequestError, found};
use crate::policy::retained;
use crate::{fields, resolve};

/// The copy rule that a policy has after a request. Older clients know no copies, so a request without them keeps the present rule.
pub fn rule(
    state: &State,
    policy: Option<PolicyId>,
    spec: Option<&v1::PolicySpec>,
) -> Result<Option<CopyRule>, RequestError> {
    let present = policy.and_then(|policy| state.copy_rule(policy));
    // The present rule may name a vault of another site.
    let is_new = |asked: &&v1::BackupCopies| present.is_none_or(|rule| rule_message(state, rule) != **asked);
    let Some(asked) = spec.and_then(|spec| spec.copies.as_ref()).filter(is_new) else {
        return Ok(present.cloned());
    };
    match (asked.vault.as_str(), asked.retention.trim()) {
        ("", "") => Ok(None),
        ("", _) => Err(RequestError::invalid(
            "spec.copies.vault",
            "must name the vault for the backup copies",
        )),
        (_, "") => Err(RequestError::invalid(
            "spec.copies.retention",
            "must say which copies to keep, such as `monthly 12, yearly 7`",
        )),
        (vault, retention) => {
            let retention = retention
                .parse::<Retention>()
                .map_err(|error| RequestError::invalid("spec.copies.retention", error.to_string()))?;
            Ok(Some(CopyRule {
                vault: resolve::vault(state, vault)?,
                retention: retention.to_string(),
            }))
        }
    }
}

/// The extension of a policy's command, if the request changes its copy rule.
pub fn extension(
    state: &State,
    policy: PolicyId,
    spec: Option<&v1::PolicySpec>,
) -> Result<Option<Extension>, RequestError> {
    let rule = rule(state, Some(policy), spec)?;
    Ok((rule.as_ref() != state.copy_rule(policy)).then_some(Extension::Copies(rule)))
}

pub(crate) fn rule_message(state: &State, rule: &CopyRule) -> v1::BackupCopies {
    v1::BackupCopies {
        vault: vault_name(state, rule.vault),
        retention: rule.retention.clone(),
    }
}

pub fn words(state: &State, rule: &CopyRule) -> String {
    let kept = rule
        .retention
        .parse()
        .map_or_else(|_| rule.retention.clone(), |retention: Retention| retention.words());
    format!(
        "It makes backup copies in vault {}, and keeps there {kept}.",
        vault_name(state, rule.vault)
    )
}

/// An item's copies by vault. A policy's target is listed before it has any.
pub fn of_item(state: &State, plans: &Plans, id: ItemId, now: Time) -> Vec<v1::ItemCopies> {
    let mut times: BTreeMap<VaultId, Vec<Time>> = BTreeMap::new();
    for (copy_item, row) in state
        .copy_items_of(id)
        .filter_map(|id| Some((id, state.items().get(&id)?)))
    {
        for point in retained(state, copy_item) {
            times.entry(row.spec.vault).or_default().push(point.time.into());
        }
    }
    let of_policy = PolicyCopies::of(state, plans, id);
    if let Some(copies) = of_policy {
        times.entry(copies.vault).or_default();
    }
    let message = |(vault, times): (VaultId, Vec<Time>)| {
        let due = of_policy
            .filter(|copies| copies.vault == vault)
            .map(|copies| copies.due(now));
        v1::ItemCopies {
            vault: vault_name(state, vault),
            of_policy: due.is_some(),
            points: times.len() as u64,
            newest_time: fields::time_text(times.into_iter().max()),
            due: due.iter().flatten().map(ToString::to_string).collect(),
        }
    };
    times.into_iter().map(message).collect()
}

/// The names of the vaults that have a copy of a point.
pub(crate) fn vaults_with_copy(state: &State, point: PointId, item: ItemId, time: Time) -> Vec<String> {
    // A move gives the points new ids, but they keep their times.
    let has_same_time = |copy_item: ItemId| {
        let nearest = state
            .points_up_to(copy_item, time, PointId([255; 16]))
            .find(|id| state.is_current(*id));
        nearest
            .and_then(|id| state.points().get(&id))
            .is_some_and(|row| row.time == time && !row.harmed)
    };
    let holders = state
        .copy_items_of(item)
        .filter(|id| state.copy_in(point, *id).is_some() || has_same_time(*id));
    holders
        .filter_map(|id| Some(vault_name(state, state.items().get(&id)?.spec.vault)))
        .collect()
}

/// The job for a copy that a user asks for. It refuses a copy that would expire at once.
pub fn copy_job(
    state: &State,
    plans: &Plans,
    point: PointId,
    vault: VaultId,
    keep_until: Option<Time>,
    now: Time,
) -> Result<BackupCopyJob, RequestError> {
    let mut job = found(
        BackupCopyJob::new(state, point, vault, CopyPurpose::Manual),
        "point",
        point,
    )?;
    job.keep_until = keep_until;
    let row = found(state.points().get(&point), "point", point)?;
    let view = retained(state, row.item)
        .find(|view| view.id == point)
        .ok_or_else(|| RequestError::Held {
            why: format!("point {point} is removed"),
            hint: format!("run `tresor point undelete {point}` first"),
        })?;
    let Some(copies) = PolicyCopies::of(state, plans, job.source).filter(|copies| copies.vault == vault) else {
        return Ok(job);
    };
    let is_kept = keep_until.max(row.keep_until) > Some(now) || copies.would_keep(view, now);
    if copies.due(now).contains(&point) {
        job.purpose = CopyPurpose::Policy;
    } else if !is_kept && job.source_vault != vault && state.copy_in(point, job.item).is_none() {
        return Err(RequestError::Held {
            why: format!(
                "vault {} keeps `{}` of this item, so this copy would expire at once",
                vault_name(state, vault),
                copies.retention
            ),
            hint: String::from("say how long to keep it, with --keep-until"),
        });
    }
    Ok(job)
}

/// The job that moves an item. It skips the points that an earlier job has copied.
pub fn move_job(state: &State, item: ItemId, vault: VaultId) -> Result<BackupCopyJob, RequestError> {
    let target = state.copy_item_in(item, vault, CopyRole::MoveTarget);
    // Only a commit ends a move. If no point is left, the job copies the newest one again.
    let newest = || {
        Some(
            retained(state, item)
                .find(|point| !point.damaged && state.is_current(point.id))?
                .id,
        )
    };
    let point = state.next_to_move(item, target).or_else(newest);
    point
        .and_then(|point| BackupCopyJob::new(state, point, vault, CopyPurpose::Move))
        .ok_or_else(|| RequestError::Held {
            why: format!("item {} has no intact point to move", item_name(state, item)),
            hint: String::from("unprotect it, and protect it in the other vault"),
        })
}
