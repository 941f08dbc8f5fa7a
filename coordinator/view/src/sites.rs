//! Recovery plans as messages and in words.

use std::collections::BTreeMap;
use std::time::Duration;

use tresor_coordinator_leader::Presence;
use tresor_coordinator_leader::sites::{PlanCondition, SiteView};
use tresor_coordinator_state::State;
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::site::{Plan, Run};
use tresor_proto::v1;
use tresor_vocabulary::ids::{ItemId, VaultId};
use tresor_vocabulary::values::{ConditionState, PlanConditionKind, PlanRole, PlanState};

use super::error::RequestError;
use super::fields::time_text;
use super::status::ClusterView;

/// The most problems or warnings in a message.
const TEXTS_MAX: usize = 50;

pub(crate) fn span(ms: i64) -> String {
    tresor_coordinator_schedule::words::span_text(Duration::from_millis(ms.unsigned_abs()))
}

/// Finds a plan by its name. Two sites may have used one name, so its vault's id works, too.
pub fn resolve(state: &State, name: &str) -> Result<VaultId, RequestError> {
    let vaults = state.sites().iter().map(|(id, _)| *id);
    match *Vec::from_iter(vaults.filter(|id| {
        state
            .recovery_plan(*id)
            .is_some_and(|plan| plan.name == name || id.to_string() == name)
    })) {
        [vault] => Ok(vault),
        [] => Err(RequestError::Missing {
            what: "recovery plan",
            name: name.chars().take(80).collect(),
        }),
        _ => Err(RequestError::invalid(
            "name",
            "names several plans; use the id of the plan's vault",
        )),
    }
}

pub fn view<'s>(
    state: &'s State,
    presence: &'s Presence,
    vault: VaultId,
    (now, now_ms): (Time, u64),
) -> Option<SiteView<'s>> {
    Some(SiteView {
        state,
        presence,
        vault,
        site: state.sites().get(&vault)?,
        now,
        now_ms,
    })
}

/// All plans, without their details.
pub fn all(state: &State, presence: &Presence, time: (Time, u64)) -> Vec<v1::RecoveryPlan> {
    state
        .sites()
        .iter()
        .filter_map(|(vault, _)| summary(view(state, presence, *vault, time)?))
        .collect()
}

fn first(mut texts: Vec<String>) -> Vec<String> {
    if let Some(more @ 1..) = texts.len().checked_sub(TEXTS_MAX) {
        texts.splice(TEXTS_MAX.., [format!("and {more} more")]);
    }
    texts
}

fn run(view: SiteView<'_>, run: &Run) -> v1::RecoveryRun {
    v1::RecoveryRun {
        id: run.id,
        kind: run.kind.word().to_owned(),
        state: run.state.word().to_owned(),
        version: run.version,
        started: run.started.to_string(),
        ended: time_text(run.ended),
        rpo_ms: if run.options.is_planned || run.options.uses_old_disks {
            0
        } else {
            run.rpo().unsigned_abs()
        },
        rto_ms: run.rto().unsigned_abs(),
        steps: run
            .steps
            .iter()
            .map(|step| v1::RecoveryStep {
                what: run.describe(step.action),
                state: step.state.word().to_owned(),
                note: step.note.clone(),
                jobs: step.jobs.values().map(|job| job.0).collect(),
                skippable: run.is_skippable(step.action),
            })
            .collect(),
        points: run
            .machines
            .iter()
            .filter_map(|(item, vm)| Some((view.name(*item).to_owned(), vm.point?.0.to_string())))
            .collect(),
        planned: run.options.is_planned,
        ..Default::default()
    }
}

fn run_details(view: SiteView<'_>, one: &Run) -> v1::RecoveryRun {
    v1::RecoveryRun {
        machines: view.run_machines(one),
        next: super::halted_run::next_commands(view, one),
        waits_for: view.waits_for(one).unwrap_or_default(),
        ..run(view, one)
    }
}

fn condition(view: SiteView<'_>, condition: PlanCondition) -> v1::RecoveryCondition {
    use {ConditionState as Is, PlanConditionKind as Kind};
    let is_here = match condition.kind {
        Kind::Runs => true,
        Kind::LastPoints => !view.is_standby(),
        Kind::Points | Kind::Start => view.is_standby(),
    };
    let why = match (condition.kind, condition.state) {
        (Kind::Runs, Is::True) => "no run is halted, and no VM runs twice",
        (Kind::Runs, _) => "a run, a job or a VM needs a person",
        (Kind::Points, Is::True) => "each VM has a point within the RPO goal",
        (Kind::Points, _) => "replication misses its goal",
        (Kind::LastPoints, Is::True) => "the primary can make the last points",
        (Kind::LastPoints, Is::False) => "a planned move could not make its last points",
        (Kind::LastPoints, Is::Unknown) => "the primary's disks are not checked",
        (Kind::Start, Is::True) => "the standby can start the VMs",
        (Kind::Start, Is::False) => "the standby could not start all VMs",
        (Kind::Start, Is::Unknown) if !is_here && view.state.site_evidence(view.vault).report().is_none() => {
            "the standby is not checked, because it writes no reports"
        }
        (Kind::Start, Is::Unknown) => "the standby is not checked",
    };
    v1::RecoveryCondition {
        kind: condition.kind.into(),
        site: if is_here {
            &view.site.name
        } else {
            view.site.other_site().unwrap_or_default()
        }
        .to_owned(),
        state: condition.state.into(),
        evidence_at: time_text(condition.evidence),
        why: why.to_owned(),
        problems: first(condition.problems),
    }
}

fn summary(view: SiteView<'_>) -> Option<v1::RecoveryPlan> {
    let (site, plan) = (view.site, view.site.record.plan.as_ref()?);
    let found = view.readiness(plan);
    Some(v1::RecoveryPlan {
        name: plan.name.clone(),
        vault: view.state.vaults().get(&view.vault)?.spec.name.clone(),
        vault_id: view.vault.to_string(),
        version: site.record.version,
        site: site.name.clone(),
        other_site: site.other_site()?.to_owned(),
        role: String::from(match (view.is_standby(), &site.record.release) {
            (true, _) => PlanRole::Standby,
            (_, Some(_)) => PlanRole::Released,
            _ => PlanRole::Primary,
        }),
        term: site.term(),
        state: String::from(
            match (found.is_seeding && site.detached.is_empty(), found.problems.is_empty()) {
                (true, _) => PlanState::Seeding,
                (_, true) => PlanState::Ready,
                _ => PlanState::NotReady,
            },
        ),
        problems: first(found.problems),
        warnings: first(view.pending_deletions().chain(found.warnings).collect()),
        checking: found.is_checking,
        checked_at: time_text(found.checked),
        every_ms: plan.every.unsigned_abs(),
        rpo_ms: found.rpo.map(i64::unsigned_abs),
        rpo_goal_ms: plan.rpo.unsigned_abs(),
        rto_goal_ms: plan.rto.unsigned_abs(),
        fence_hook: plan.fence.clone().unwrap_or_default(),
        steps: plan.steps.iter().map(|step| step.kind.to_string()).collect(),
        run: site.run.as_ref().map(|one| run(view, one)),
        drill: site.drill.as_ref().map(|one| run(view, one)),
        drill_passed_at: time_text(site.drill_passed.map(|(at, _)| at)),
        running: found.running,
        duplicates: found.duplicates,
        waits_for_boot: site.hosts.values().any(|host| host.result.waits),
        conditions: Vec::from_iter(found.conditions.into_iter().map(|one| condition(view, one))),
        awaits_report: view.awaits_report(),
        left_behind: view.left_behind(plan).into_iter().map(str::to_owned).collect(),
        ..Default::default()
    })
}

pub fn details(view: SiteView<'_>) -> Option<v1::RecoveryPlan> {
    let (site, (points, _), hosts) = (
        view.site,
        view.replicated(),
        if view.is_standby() {
            view.placement()
        } else {
            BTreeMap::new()
        },
    );
    let time = |point| time_text(view.state.points().get(point).map(|point| point.time));
    let age = |point| match site.record.release {
        Some(_) => Some(0),
        None => Some(
            view.now
                .since(view.state.points().get(point)?.time)
                .max(0)
                .unsigned_abs(),
        ),
    };
    let mut members = Vec::from_iter(&site.record.members);
    members.sort_by_key(|(_, member)| (member.step, &member.name));
    let machines = members.into_iter().map(|(item, member)| {
        let seen = view.sightings(*item).first().copied();
        let old = site
            .old_disks
            .range((*item, 0, String::new())..)
            .take_while(|((of, ..), _)| of == item);
        v1::RecoveryMachine {
            name: member.name.clone(),
            host: seen
                .map(|(host, _)| host)
                .or(hosts.get(item).copied())
                .unwrap_or_default()
                .to_owned(),
            state: seen.map_or("", |(_, power)| power.word()).to_owned(),
            point: points.get(item).map(ToString::to_string).unwrap_or_default(),
            point_time: points.get(item).map(time).unwrap_or_default(),
            rpo_ms: points.get(item).and_then(age),
            step: member.step as u32 + 1,
            replica: site
                .replicas
                .get(item)
                .map(|replica| {
                    format!(
                        "{}:{} ({})",
                        replica.host,
                        replica.paths,
                        if view.state.newest_point(*item) == Some(replica.point) {
                            "current"
                        } else {
                            "behind"
                        }
                    )
                })
                .unwrap_or_default(),
            old_disks: old
                .map(|((.., host), old)| {
                    format!(
                        "{host}:{} ({})",
                        old.paths,
                        if old.is_saved { "saved" } else { "not saved yet" }
                    )
                })
                .collect(),
        }
    });
    Some(v1::RecoveryPlan {
        machines: machines.collect(),
        run: site.run.as_ref().map(|one| run_details(view, one)),
        drill: site.drill.as_ref().map(|one| run_details(view, one)),
        files: site.files.clone(),
        streaming: view.streaming() as u32,
        ..summary(view)?
    })
}

/// The line of `tresor status` for a plan that needs a person.
pub(crate) fn attention(seen: ClusterView<'_>, vault: VaultId) -> Option<String> {
    let view = view(seen.state, seen.presence, vault, (seen.now, seen.now_ms))?;
    let plan = summary(view)?;
    let problem = plan
        .problems
        .first()
        .map(|problem| format!("is {}: {problem}", plan.state));
    let why = match view.open_release().or(problem) {
        Some(why) => why,
        None if plan.left_behind.is_empty() => return None,
        None => format!(
            "has left these VMs behind, without backups: {}",
            first(plan.left_behind).join(", ")
        ),
    };
    Some(format!(
        "Recovery plan {0} {why}. Run: tresor recovery show {0}",
        plan.name
    ))
}

/// What applying a plan would change.
pub fn changes(state: &State, vault: VaultId, plan: &Plan, members: &BTreeMap<ItemId, usize>) -> Vec<String> {
    let before = state
        .sites()
        .get(&vault)
        .map(|site| site.record.clone())
        .unwrap_or_default();
    let mut changes = Vec::new();
    match &before.plan {
        Some(old) if old == plan => {}
        Some(old) => {
            for (sign, one, other) in [('-', old, plan), ('+', plan, old)] {
                let mut others: Vec<&str> = other.text.lines().collect();
                let lines = one.text.lines().filter(|line| {
                    others
                        .iter()
                        .position(|known| known == line)
                        .map(|at| others.swap_remove(at))
                        .is_none()
                        && !line.trim().is_empty()
                });
                changes.extend(lines.map(|line| format!("{sign} {line}")));
            }
            changes.push(format!(
                "The steps are: {}.",
                Vec::from_iter(plan.steps.iter().map(|step| step.kind.to_string())).join("; ")
            ));
        }
        None => changes.push(format!(
            "Each VM gets a point every {}, which stays for {}.",
            span(plan.every),
            span(plan.keep)
        )),
    }
    let names = |items: &mut dyn Iterator<Item = &ItemId>| {
        let mut names = Vec::from_iter(items.filter_map(|item| Some(state.items().get(item)?.spec.name.clone())));
        names.sort();
        Some(first(names).join(", ")).filter(|names| !names.is_empty())
    };
    changes.extend(names(&mut members.keys().filter(|item| !before.members.contains_key(item))).map(|names| format!("These VMs join the plan, and lose libvirt's autostart: {names}. After a boot, the cluster starts them once it has read the other site's store.")));
    changes.extend(
        names(&mut before.members.keys().filter(|item| !members.contains_key(item))).map(|names| {
            format!(
                "These VMs leave the plan: {names}. Their replicas {}.",
                if plan.deletes_replicas {
                    "are deleted after seven days"
                } else {
                    "stay"
                }
            )
        }),
    );
    changes
}
