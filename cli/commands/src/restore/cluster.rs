//! `tresor restore` in a cluster: a worker writes the disks.

use std::path::PathBuf;

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::args::RestoreArgs;
use tresor_cli_base::cluster::{Cluster, ClusterError};
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_proto::v1::{DevicePlan, DiskReport, Job, MachineTarget, RestorePlan, StartRestoreRequest};
use tresor_vocabulary::counts::{Counts, Requests};
use tresor_vocabulary::human;
use tresor_vocabulary::targets::{IMAGES, folder_name};
use tresor_worker::source::DiskFormat;

use super::home::DiskOutput;
use super::plan;
use crate::disk_location::{HostScoped, parse_place};
use crate::hosts::settle_path;
use crate::job::{Finished, finish};
use crate::limit::own_rule;
use crate::machine::wait_for_own;
use crate::output::some;
use crate::point::named_point;

#[derive(Serialize)]
struct RestoreOutput {
    point: String,
    item: Option<String>,
    vault: String,
    job: u64,
    worker: Option<String>,
    host: String,
    path: String,
    /// The VM that the restore defined.
    machine: Option<String>,
    /// None if the cluster no longer has the details.
    disks: Option<Vec<DiskOutput>>,
    /// The provider's id of the machine that it has created.
    #[serde(skip_serializing_if = "Option::is_none")]
    created: Option<String>,
    bytes_read: u64,
    bytes_logical: u64,
    requests: Requests,
    elapsed_ms: u64,
    /// The restore has written into the VM's present disks.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    rolled_back: bool,
    /// The point with the VM as it was before its rollback.
    #[serde(skip_serializing_if = "Option::is_none")]
    safety_point: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    devices: Vec<DevicePlan>,
}

pub(super) async fn run(app: &App, cluster: &Cluster, args: &RestoreArgs, point: &str) -> Result<Answer, CliError> {
    let request = request(app, cluster, args, point).await?;
    if args.dry_run {
        return preview(app, cluster, request).await;
    }
    let doing = || format!("could not restore {}", human::plain(point));
    let (host, path) = request
        .provider
        .split_once(':')
        .unwrap_or((&request.host, &request.path));
    let (host, path) = (host.to_owned(), path.to_owned());
    let machine = request.machine.as_ref().and_then(|machine| some(machine.name.clone()));
    let job = cluster.start_restore(request).await.doing(doing)?;
    // The cluster may give a tenant's VM a longer name.
    let machine = machine.map(|asked| some(job.machine_name.clone()).unwrap_or(asked));
    super::warn_suspect(app, &job.suspect);
    let filled = job.target.split_once(':').filter(|_| path.is_empty());
    let (host, path) = filled.map_or((host, path), |(host, path)| (host.to_owned(), path.to_owned()));
    let finished = Box::pin(finish(app, cluster, job, args.detach.detach)).await;
    let job = match finished.doing(doing)? {
        Finished::Detached(answer) => return Ok(answer),
        Finished::Done(job) => *job,
    };
    // The worker in this process has printed the warnings already.
    let warnings = job.report.iter().flat_map(|report| &report.warnings);
    for warning in warnings.filter(|_| !app.is_node()) {
        app.screen.say(&format!("warning: {}", human::plain(warning)));
    }
    let shown = shown(job, (host, path), machine);
    Ok(app.screen.answer(&shown, || text(&shown)))
}

async fn preview(app: &App, cluster: &Cluster, request: StartRestoreRequest) -> Result<Answer, CliError> {
    let doing = format!("could not plan the restore of {}", human::plain(&request.point));
    let (of, plan) = planned(cluster, request).await.doing(|| doing)?;
    Ok(plan::answer(app, of, plan))
}

/// Fetches the restore plan and the point that it is for.
pub(super) async fn planned(
    cluster: &Cluster,
    request: StartRestoreRequest,
) -> Result<(plan::PlanSubject, RestorePlan), ClusterError> {
    let point = cluster.get_point(&request.point).await?;
    let of = plan::PlanSubject {
        time: human::in_zone(&point.time, &point.zone),
        point: point.id,
        item: point.item_name,
        starts_now: request.start_now,
    };
    Ok((of, cluster.plan_restore(request).await?))
}

async fn request(
    app: &App,
    cluster: &Cluster,
    args: &RestoreArgs,
    point: &str,
) -> Result<StartRestoreRequest, CliError> {
    let disk = match args.disks.as_slice() {
        [] => String::new(),
        [disk] => disk.clone(),
        _ => {
            return Err(CliError::usage_hint(
                "a restore job restores either one disk or all disks",
                "use --disk once, or not at all",
            ));
        }
    };
    let machine = args.machine.machine.as_deref().map(|text| match text.split_once(':') {
        Some((host, name)) if !cluster.is_of_home() => (Some(host.to_owned()), name),
        _ => (None, text),
    });
    let of_machine = machine.as_ref().and_then(|(host, _)| host.clone());
    let folder = machine.as_ref().map(|(_, name)| machine_folder(name));
    let point = named_point(app, cluster, point).await?;
    let mut provider = args.machine.provider.clone().unwrap_or_default();
    if !provider.is_empty() && !provider.contains(':') {
        let found = cluster.get_point(&point).await;
        let found = found.doing(|| format!("could not find {}", human::plain(&point)))?;
        provider = format!("{provider}:{}", found.item_name);
    }
    // The cluster fills in the item's own target. A limited role may name no other.
    let is_limited = async || {
        Ok::<_, CliError>(
            cluster
                .who_am_i(Default::default())
                .await?
                .scope
                .is_some_and(|scope| !scope.limits().is_empty()),
        )
    };
    let is_own = args.to.is_none() && (machine.is_none() || !cluster.is_of_home() && is_limited().await?);
    if is_own && provider.is_empty() {
        // The cluster finds a VM's host and name in the worker's report.
        wait_for_own(app, cluster).await;
    }
    let (host, path) = match (provider.is_empty(), &machine) {
        (true, _) if is_own => (of_machine.or(args.worker.clone()).unwrap_or_default(), String::new()),
        (true, _) => place(cluster, args, of_machine, folder).await?,
        (false, Some(_)) => (place(cluster, args, of_machine, folder).await?.0, String::new()),
        (false, None) => (args.worker.clone().unwrap_or_default(), String::new()),
    };
    // A machine without a name is the provider's own.
    let machine = machine.or(has_provider_options(args).then_some((None, "")));
    let common = common(args);
    Ok(StartRestoreRequest {
        point,
        disk,
        host,
        path,
        provider,
        machine: machine.map(|(_, name)| machine_target(args, name)),
        ..common
    })
}

/// Whether a restore through a provider needs a machine without a name, which carries these options.
pub(super) fn has_provider_options(args: &RestoreArgs) -> bool {
    args.machine.start || !args.machine.networks.is_empty() || !args.machine.maps.is_empty()
}

/// The request fields that do not depend on the point.
pub(super) fn common(args: &RestoreArgs) -> StartRestoreRequest {
    StartRestoreRequest {
        allow_damage: args.allow_damage,
        allow_backing: args.allow_backing,
        format: args.format.map(DiskFormat::name).unwrap_or_default().to_owned(),
        overwrite: args.overwrite,
        in_place: args.in_place,
        decrypt: args.decrypt,
        limit: own_rule(args.limit),
        start_now: args.machine.start_now,
        ..Default::default()
    }
}

/// The default libvirt directory for a VM's disks.
fn machine_folder(name: &str) -> String {
    format!("{IMAGES}/{}", folder_name(name))
}

/// The VM that a restore defines.
pub(super) fn machine_target(args: &RestoreArgs, name: &str) -> MachineTarget {
    MachineTarget {
        name: name.to_owned(),
        same_identity: args.machine.same_identity,
        networks: args
            .machine
            .networks
            .iter()
            .chain(&args.machine.maps)
            .cloned()
            .collect(),
        start: args.machine.start || args.machine.start_now,
    }
}

/// The target host and path. `--to`, `--worker` and `--machine` must agree on the host. `otherwise` is the path without `--to`.
pub(super) async fn place(
    cluster: &Cluster,
    args: &RestoreArgs,
    of_machine: Option<String>,
    otherwise: Option<String>,
) -> Result<(String, String), CliError> {
    let to = match (&args.to, otherwise) {
        (Some(to), _) => to.clone(),
        (None, Some(folder)) => PathBuf::from(folder),
        (None, None) => {
            return Err(CliError::usage_hint(
                "name the target with --to PATH",
                "one item at a time can also go to its own disk, with --in-place",
            ));
        }
    };
    let not_text = || CliError::usage(format!("{}: paths in a cluster must be UTF-8", to.display()));
    let text = to.to_str().ok_or_else(not_text)?;
    let placed = match args.points.len() {
        1 if cluster.is_of_home() => parse_place(text)?,
        _ => parse_places(text)?,
    };
    let named = [
        ("--to", placed.host),
        ("--worker", args.worker.clone()),
        ("--machine", of_machine),
    ];
    let mut named = named.into_iter().filter_map(|(option, host)| Some((option, host?)));
    let host = named.next();
    if let Some((one, host)) = &host
        && let Some((other, second)) = named.find(|(_, second)| second != host)
    {
        return Err(CliError::usage(format!(
            "{one} names host {host}, but {other} names {second}"
        )));
    }
    let host = host.map(|(_, host)| host);
    let there = placed.there;
    let (host, path) = settle_path(cluster, HostScoped { host, there }).await?;
    Ok((host, path.to_str().ok_or_else(not_text)?.to_owned()))
}

/// As [`parse_place`], but the host may be a list with commas.
fn parse_places(text: &str) -> Result<HostScoped<String>, CliError> {
    let Some((hosts, path)) = text.split_once(':') else {
        return parse_place(text);
    };
    for host in hosts.split(',') {
        if parse_place(&format!("{host}:{path}"))?.host.is_none() {
            return parse_place(text);
        }
    }
    Ok(HostScoped {
        host: Some(hosts.to_owned()),
        there: path.to_owned(),
    })
}

fn shown(job: Job, (host, path): (String, String), machine: Option<String>) -> RestoreOutput {
    let counts = Counts::from(job.counts.unwrap_or_default());
    let disk = |disk: DiskReport| DiskOutput {
        name: disk.name,
        path: disk.path,
        format: disk.format,
        size: disk.size,
        bytes_written: disk.bytes_written,
        bytes_equal: disk.bytes_equal,
        bytes_fetched: disk.bytes_fetched,
        // A job with damage would have failed.
        damage: Vec::new(),
    };
    RestoreOutput {
        created: job
            .report
            .as_ref()
            .and_then(|report| some(report.created_machine.clone())),
        rolled_back: job
            .report
            .as_ref()
            .map_or(!job.safety_point.is_empty(), |report| report.rolled_back),
        safety_point: some(job.safety_point),
        devices: job
            .report
            .as_ref()
            .map(|report| report.devices.clone())
            .unwrap_or_default(),
        point: job.point,
        item: some(job.item),
        vault: job.vault,
        job: job.id,
        worker: job.attempts.last().map(|attempt| attempt.worker.clone()),
        host,
        path,
        machine,
        disks: job.report.map(|report| report.disks.into_iter().map(disk).collect()),
        requests: counts.requests,
        bytes_read: counts.bytes_read,
        bytes_logical: counts.bytes_logical,
        elapsed_ms: counts.took_ms,
    }
}

fn rollback_text(shown: &RestoreOutput) -> String {
    let written = shown.disks.iter().flatten().map(|disk| disk.bytes_written).sum();
    let mut text = human::plain(&format!(
        "rolled {} on {} back to point {}: {} written into its disks (zeros not counted), in {}",
        shown.item.as_deref().unwrap_or_default(),
        shown.host,
        shown.point,
        human::size(written),
        human::elapsed(shown.elapsed_ms),
    ));
    if let Some(point) = &shown.safety_point {
        text += &format!(
            "\nfor 7 days, this undoes it: tresor restore {} --in-place",
            human::plain(point)
        );
    }
    text
}

fn text(shown: &RestoreOutput) -> String {
    if shown.rolled_back {
        return rollback_text(shown);
    }
    // A rollback that has written new images may have chosen another directory.
    let first = shown
        .disks
        .iter()
        .flatten()
        .next()
        .filter(|_| shown.path.ends_with('/'));
    let folder = first
        .and_then(|disk| disk.path.rsplit_once('/'))
        .map(|(folder, _)| format!("{folder}/"));
    let machine = shown.machine.as_ref().map(|name| format!("; defined VM {name}"));
    // In an instant recovery the export server reads the data, so the job counts no bytes.
    let read = (shown.bytes_read > 0 || machine.is_none()).then(|| format!(", {} read", human::size(shown.bytes_read)));
    human::plain(&format!(
        "restored {} of point {} to {}:{}: {} of disk{}, in {}{}",
        shown.item.as_deref().unwrap_or("all"),
        shown.point,
        shown.host,
        folder.as_ref().unwrap_or(&shown.path),
        human::size(shown.bytes_logical),
        read.unwrap_or_default(),
        human::elapsed(shown.elapsed_ms),
        machine.unwrap_or_default()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tresor_proto::v1::JobCounts;

    #[test]
    fn the_text_of_a_restore_by_a_cluster() {
        let job = Job {
            id: 813,
            item: String::from("web-03"),
            point: "ab".repeat(16),
            counts: Some(JobCounts {
                bytes_read: 3 << 30,
                bytes_logical: 20 << 30,
                took_ms: 61_000,
                ..Default::default()
            }),
            ..Default::default()
        };
        let place = (String::from("kvm-7"), String::from("/vm/web.qcow2"));
        let shown = shown(job, place, None);
        insta::assert_snapshot!(text(&shown), @"restored web-03 of point abababababababababababababababab to kvm-7:/vm/web.qcow2: 20.0 GiB of disk, 3.0 GiB read, in 1 min 01 s");
    }
}
