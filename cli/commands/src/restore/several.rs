//! `tresor restore` of several items. They form a mass restore, or else get one job each.

use std::collections::BTreeSet;

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::args::RestoreArgs;
use tresor_cli_base::cluster::{Cluster, ClusterError};
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::exit::Code;
use tresor_cli_base::screen::Answer;
use tresor_proto::v1::{Job, MassRestore, RestorePlan, StartRestoreRequest};
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::human;
use tresor_vocabulary::targets::{IMAGES, folder_name};

use super::all_of::{self, RestoreOmissions};
use super::cluster::{common, machine_target, place, planned};
use super::mass;
use super::plan::{self, PreviewOutput};
use crate::job::{JobOutput, table};
use crate::mass_restore::{self, wait::Restores};
use crate::point::named_point;

/// Digits of a point id used to make a name unique.
const POINT_DIGITS: usize = 8;

pub(super) struct PointToRestore {
    pub(super) point: String,
    pub(super) item: String,
    pub(super) item_id: String,
}

#[derive(Serialize)]
pub(super) struct RefusedRestore {
    item: String,
    why: String,
}

/// The points that the arguments select.
#[derive(Default)]
pub(super) struct RestoreSelection {
    pub(super) wanted: Vec<PointToRestore>,
    /// Items that cannot be restored.
    pub(super) refused: Vec<RefusedRestore>,
    pub(super) left_out: RestoreOmissions,
}

#[derive(Serialize)]
struct RestoresOutput {
    /// The number of the mass restore. An older cluster has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    mass_restore: Option<u64>,
    jobs: Vec<JobOutput>,
    /// Items for which no job could be started.
    refused: Vec<RefusedRestore>,
    #[serde(flatten)]
    left_out: RestoreOmissions,
}

pub(super) async fn run(app: &App, args: &RestoreArgs) -> Result<Answer, CliError> {
    let Some(cluster) = app.cluster()? else {
        let hint = "restore one point after the other";
        return Err(CliError::usage_hint(
            "a store that no home knows is read point by point",
            hint,
        ));
    };
    let provider = args.machine.provider.as_ref();
    if provider.is_some_and(|provider| provider.contains(':') || args.machine.machine.is_some()) {
        return Err(CliError::usage_hint(
            "--provider goes with one point if it names a machine, or stands beside --machine",
            "for several items, give only the provider's name",
        ));
    }
    if !args.disks.is_empty() {
        return Err(CliError::usage("--disk goes with one point"));
    }

    let of_machine = args.machine.machine.clone().filter(|_| !cluster.is_of_home());
    let otherwise = args.machine.machine.as_ref().map(|_| IMAGES.to_owned());
    let (host, folder) = match provider {
        Some(_) => (args.worker.clone().unwrap_or_default(), String::new()),
        None => place(&cluster, args, of_machine, otherwise).await?,
    };
    let chooses_points = args.at.is_some() || args.last_clean;
    let RestoreSelection {
        wanted,
        mut refused,
        left_out,
    } = match &args.all_of {
        Some(of) => Box::pin(all_of::find(app, &cluster, of, !chooses_points)).await?,
        None => RestoreSelection {
            wanted: named(app, &cluster, &args.points).await?,
            ..RestoreSelection::default()
        },
    };
    let request = mass::request(app, &cluster, args, (&host, &folder), &wanted).await?;
    // These requests have the released output, and older coordinators can serve them.
    let is_released = provider.is_none()
        && !request.all
        && request.hosts.len() == 1
        && !chooses_points
        && args.labels.is_empty()
        && args.tenant.is_none();
    let singles = single_requests(args, (&host, &folder), wanted);
    let has_items = request.all || !singles.is_empty();
    if args.dry_run && (is_released || !has_items) {
        let totals = mass::plan(app, &cluster, &request).await.ok();
        return preview(app, &cluster, (singles, totals), (refused, left_out)).await;
    }
    if args.dry_run {
        return Box::pin(mass::preview(app, &cluster, &request, (refused, left_out))).await;
    }

    let mut restores = Restores::default();
    if has_items {
        match Box::pin(mass::start(app, &cluster, request)).await {
            Ok(started) => restores = Restores::of(app, &cluster, started).await?,
            // The cluster is older, or the caller's role is limited. An unknown host is reported for each item.
            Err(ClusterError::Refused(refusal))
                if is_released && matches!(refusal.kind, Kind::Unsupported | Kind::Denied | Kind::Missing) =>
            {
                restores.jobs = start_singly(app, &cluster, singles, &mut refused).await?;
            }
            Err(error) => return Err(error).doing(|| String::from("could not start the mass restore")),
        }
    }
    let mut told = BTreeSet::new();
    refused.extend(mass::refusals(app, &restores, &mut told));
    if !args.detach.detach {
        restores.wait(app, &cluster).await?;
        refused.extend(mass::refusals(app, &restores, &mut told));
    }
    let code = restores.code(app, args.detach.detach);
    let code = code.or((!refused.is_empty()).then_some(Code::Failed));
    if let Some(mass) = restores.mass.as_ref().filter(|_| code.is_some() || args.detach.detach) {
        app.screen.note(&mass_restore::output::standing(mass));
    }
    let shown = RestoresOutput {
        mass_restore: restores.mass.map(|mass| mass.id),
        jobs: restores.jobs.into_iter().map(JobOutput::from).collect(),
        refused,
        left_out,
    };
    let answer = app.screen.answer(&shown, || match shown.jobs.is_empty() {
        true => String::from("nothing is restored"),
        false => table(&shown.jobs, app.now.max(jiff::Timestamp::now())),
    });
    Ok(answer.with_code(code.unwrap_or(Code::Done)))
}

/// One request for each point, with the name of its item.
fn single_requests(
    args: &RestoreArgs,
    (host, folder): (&str, &str),
    wanted: Vec<PointToRestore>,
) -> Vec<(String, StartRestoreRequest)> {
    let mut taken = BTreeSet::new();
    let request = |PointToRestore { point, item, .. }: PointToRestore| {
        let name = name_apart(&mut taken, &point, &item);
        let request = StartRestoreRequest {
            point,
            host: host.to_owned(),
            // A folder, also for one disk.
            path: format!("{}/{}/", folder.trim_end_matches('/'), folder_name(&name)),
            machine: args.machine.machine.as_ref().map(|_| machine_target(args, &name)),
            ..common(args)
        };
        (item, request)
    };
    wanted.into_iter().map(request).collect()
}

async fn start_singly(
    app: &App,
    cluster: &Cluster,
    requests: Vec<(String, StartRestoreRequest)>,
    refused: &mut Vec<RefusedRestore>,
) -> Result<Vec<Job>, CliError> {
    let mut jobs = Vec::new();
    for (item, request) in requests {
        match cluster.start_restore(request).await {
            Ok(job) => {
                super::warn_suspect(app, &job.suspect);
                app.awaits(job.id);
                jobs.push(job);
            }
            // Restore the others anyway: in a disaster, one conflicting VM must not block the rest.
            Err(ClusterError::Refused(refusal)) => refused.push(not_begun(app, item, refusal.message.clone())),
            Err(error) => return Err(error).doing(|| format!("could not restore {}", human::plain(&item))),
        }
    }
    Ok(jobs)
}

/// Prints why an item is not restored, and returns that for the output.
pub(super) fn not_begun(app: &App, item: String, why: String) -> RefusedRestore {
    let (shown, why_shown) = (human::plain(&item), human::plain(&why));
    app.screen
        .say(&format!("error: could not restore {shown}: {why_shown}"));
    RefusedRestore { item, why }
}

#[derive(Serialize)]
struct PlansOutput {
    dry_run: bool,
    plans: Vec<PreviewOutput>,
    refused: Vec<RefusedRestore>,
    #[serde(flatten)]
    left_out: RestoreOmissions,
    /// Set if each restore fits into the free space alone, but not all together.
    warning: Option<String>,
    /// The order and the totals. An older cluster has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    mass_restore: Option<MassRestore>,
}

async fn preview(
    app: &App,
    cluster: &Cluster,
    (mut requests, totals): (Vec<(String, StartRestoreRequest)>, Option<MassRestore>),
    (mut refused, left_out): (Vec<RefusedRestore>, RestoreOmissions),
) -> Result<Answer, CliError> {
    if let Some(totals) = &totals {
        mass_restore::warn(app, totals);
        mass::follow_plan(&mut requests, totals);
    }
    let mut plans = Vec::new();
    for (item, request) in requests {
        match planned(cluster, request).await {
            Ok(plan) => plans.push(plan),
            Err(ClusterError::Refused(refusal)) => refused.push(not_begun(app, item, refusal.message.clone())),
            Err(error) => return Err(error).doing(|| format!("could not plan the restore of {}", human::plain(&item))),
        }
    }
    let shown = PlansOutput {
        dry_run: true,
        warning: lacks_room(&plans),
        plans: plans
            .into_iter()
            .map(|(of, plan)| PreviewOutput::new(of, plan))
            .collect(),
        refused,
        left_out,
        mass_restore: totals,
    };
    let failed = !shown.refused.is_empty();
    let answer = app.screen.answer(&shown, || {
        let texts = shown.plans.iter().map(PreviewOutput::text);
        let warning = shown.warning.clone();
        let totals = shown.mass_restore.as_ref().map(mass_restore::output::totals);
        texts.chain(warning).chain(totals).collect::<Vec<_>>().join("\n\n")
    });
    Ok(answer.with_code_if(failed, Code::Failed))
}

/// Warns if the restores together need more than the target's free space. Each plan checks only its own disks.
fn lacks_room(plans: &[(plan::PlanSubject, RestorePlan)]) -> Option<String> {
    let disks = plans.iter().flat_map(|(_, plan)| &plan.disks);
    let free = disks.clone().filter_map(|disk| disk.bytes_free).min()?;
    let needed: u64 = disks.map(|disk| disk.bytes_needed).sum();
    (needed > free).then(|| {
        let (needed, free) = (human::size(needed), human::size(free));
        format!("warning: all of them need {needed} together, and only {free} are free")
    })
}

/// A unique target name for an item. Names can collide across vaults or after truncation; the later one gets its point id as a prefix.
fn name_apart(taken: &mut BTreeSet<String>, point: &str, item: &str) -> String {
    if taken.insert(folder_name(item)) {
        return item.to_owned();
    }
    let point: String = point.chars().take(POINT_DIGITS).collect();
    let name = format!("{point}-{item}");
    taken.insert(folder_name(&name));
    name
}

/// Resolves the points that the user named, without duplicates.
async fn named(app: &App, cluster: &Cluster, points: &[String]) -> Result<Vec<PointToRestore>, CliError> {
    let mut wanted: Vec<PointToRestore> = Vec::new();
    for text in points {
        let name = named_point(app, cluster, text).await?;
        let point = cluster.get_point(&name).await;
        let point = point.doing(|| format!("could not find {}", human::plain(text)))?;
        if wanted.iter().all(|other| other.point != point.id) {
            wanted.push(PointToRestore {
                point: point.id,
                item: point.item_name,
                item_id: point.item,
            });
        }
    }
    Ok(wanted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_items_go_into_one_folder() {
        let (long, longer) = ("x".repeat(300), "x".repeat(301));
        let items = ["web", "web", "db", &long, &longer];
        let mut taken = BTreeSet::new();
        let named = |(at, item): (usize, &&str)| name_apart(&mut taken, &format!("{at}2345678abc"), item);
        let names: Vec<String> = items.iter().enumerate().map(named).collect();
        assert_eq!(names[..3], ["web", "12345678-web", "db"]);
        assert_eq!(taken.len(), items.len());
    }
}
