//! Previews and starts the mass restore of `tresor restore`.

use std::collections::{BTreeMap, BTreeSet};

use jiff::tz::TimeZone;
use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::args::RestoreArgs;
use tresor_cli_base::cluster::{Cluster, ClusterError};
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::exit::Code;
use tresor_cli_base::screen::Answer;
use tresor_coordinator::view::fields::parse_point_time;
use tresor_proto::v1::{ListWorkersRequest, MassRestore, MassRestoreRequest, StartRestoreRequest};
use tresor_vocabulary::ids::{hex, random_bytes};
use tresor_vocabulary::values::JobState;

use super::all_of::RestoreOmissions;
use super::cluster::{common, has_provider_options, machine_target};
use super::several::{PointToRestore, RefusedRestore, not_begun};
use crate::mass_restore::wait::Restores;
use crate::mass_restore::{self, output};

/// Splits a list of hosts, unless a worker has the whole text as its name.
async fn hosts_of(cluster: &Cluster, text: &str) -> Result<Vec<String>, CliError> {
    if text.contains(',') {
        let workers = cluster.workers(ListWorkersRequest::default(), None).await?.rows;
        if workers.iter().all(|worker| worker.name != text) {
            return Ok(text.split(',').map(str::to_owned).collect());
        }
    }
    Ok(vec![text.to_owned()])
}

/// `wanted` has the points that the user has named, or those of a host.
pub(super) async fn request(
    app: &App,
    cluster: &Cluster,
    args: &RestoreArgs,
    (hosts, folder): (&str, &str),
    wanted: &[PointToRestore],
) -> Result<MassRestoreRequest, CliError> {
    let at = args.at.as_deref().map(|text| {
        let hint = "write a date with or without a time, such as 2026-11-22 or 2026-11-22T03:00";
        parse_point_time(text, &TimeZone::system()).ok_or_else(|| CliError::usage_hint("--at is no time", hint))
    });
    let all = args.points.is_empty() && args.all_of.is_none();
    let mut request = MassRestoreRequest {
        all,
        vault: if all { app.cluster_vault(None) } else { String::new() },
        labels: args.labels.iter().cloned().collect(),
        tenant: args.tenant.clone().unwrap_or_default(),
        at: at.transpose()?.map(|at| at.to_string()).unwrap_or_default(),
        last_clean: args.last_clean,
        hosts: match hosts {
            "" if args.machine.provider.is_some() => Vec::new(),
            _ => hosts_of(cluster, hosts).await?,
        },
        restore: Some(StartRestoreRequest {
            path: folder.to_owned(),
            provider: args.machine.provider.clone().unwrap_or_default(),
            machine: (args.machine.machine.is_some() || has_provider_options(args)).then(|| machine_target(args, "")),
            ..common(args)
        }),
        preview_id: hex(&random_bytes::<8>()),
        ..Default::default()
    };
    match args.all_of.is_some() || args.at.is_some() || args.last_clean {
        true => request.items = wanted.iter().map(|wanted| wanted.item_id.clone()).collect(),
        false => request.points = wanted.iter().map(|wanted| wanted.point.clone()).collect(),
    }
    Ok(request)
}

/// Repeats the preview until the workers have checked all items. Stops if a call has checked none.
pub(super) async fn plan(
    app: &App,
    cluster: &Cluster,
    request: &MassRestoreRequest,
) -> Result<MassRestore, ClusterError> {
    let mut before = Vec::new();
    loop {
        let plan = cluster.plan_mass_restore(request.clone()).await?;
        if plan.unchecked == 0 || plan.items == before {
            return Ok(plan);
        }
        app.screen.note(&format!(
            "workers still check {} of {} items",
            plan.unchecked,
            plan.items.len()
        ));
        before = plan.items;
    }
}

#[derive(Serialize)]
struct PreviewOutput {
    dry_run: bool,
    mass_restore: MassRestore,
    refused: Vec<RefusedRestore>,
    #[serde(flatten)]
    left_out: RestoreOmissions,
}

pub(super) async fn preview(
    app: &App,
    cluster: &Cluster,
    request: &MassRestoreRequest,
    (refused, left_out): (Vec<RefusedRestore>, RestoreOmissions),
) -> Result<Answer, CliError> {
    let planned = plan(app, cluster, request).await;
    let shown = PreviewOutput {
        dry_run: true,
        mass_restore: planned.doing(|| String::from("could not plan the mass restore"))?,
        refused,
        left_out,
    };
    mass_restore::warn(app, &shown.mass_restore);
    let has_obstacles = shown.mass_restore.failed > 0 || !shown.refused.is_empty();
    let answer = app.screen.answer(&shown, || output::preview(&shown.mass_restore));
    Ok(answer.with_code_if(has_obstacles, Code::Failed))
}

/// Gives single requests the order and the points of a mass restore's preview.
pub(super) fn follow_plan(requests: &mut [(String, StartRestoreRequest)], plan: &MassRestore) {
    let planned = plan.items.iter().enumerate().filter(|(_, item)| !item.point.is_empty());
    let planned = BTreeMap::from_iter(planned.map(|(place, item)| (&item.path, (place, &item.point))));
    for (_, request) in requests.iter_mut() {
        if let Some((_, point)) = planned.get(&request.path) {
            request.point.clone_from(point);
        }
    }
    requests.sort_by_key(|(_, request)| planned.get(&request.path).map(|(place, _)| *place));
}

/// Several hosts share the items by their sizes, so the workers measure all of them first.
pub(super) async fn start(
    app: &App,
    cluster: &Cluster,
    request: MassRestoreRequest,
) -> Result<MassRestore, ClusterError> {
    if request.hosts.len() > 1 {
        app.screen.note(&output::totals(&plan(app, cluster, &request).await?));
    }
    let started = cluster.start_mass_restore(request).await?;
    mass_restore::warn(app, &started);
    Ok(started)
}

/// Prints and returns the items that got no job, except those whose numbers are in `told` already.
pub(super) fn refusals(app: &App, restores: &Restores, told: &mut BTreeSet<usize>) -> Vec<RefusedRestore> {
    let items = restores.mass.iter().flat_map(|mass| &mass.items).enumerate();
    let refused = items.filter(|(_, item)| item.job == 0 && item.state().is_some_and(JobState::can_retry));
    let new = refused.filter(|(number, _)| told.insert(*number));
    let why =
        |item: &tresor_proto::v1::MassRestoreItem| tresor_proto::some(item.why.clone()).unwrap_or(item.state.clone());
    new.map(|(_, item)| not_begun(app, item.item.clone(), why(item)))
        .collect()
}
