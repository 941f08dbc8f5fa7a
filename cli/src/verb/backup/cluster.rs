//! `tresor backup` starts a job and waits for it.

use std::time::{Duration, Instant};

use jiff::Timestamp;
use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::args::BackupArgs;
use tresor_cli_base::cluster::{Cluster, ClusterError};
use tresor_cli_base::config::Origin;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::metrics::{self, BackupRun};
use tresor_cli_base::screen::Answer;
use tresor_proto::v1::{
    AdminDisk, DiskReport, Item, ItemSpec, Job, ListJobsRequest, MachineSpec, Point, ProtectItemRequest,
    StartBackupRequest, Store, UpdateItemRequest, Vault,
};
use tresor_storage::vault::naming::check_item_name;
use tresor_vocabulary::counts::{Counts, Requests};
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::human;
use tresor_vocabulary::ids::{MachineId, hex};
use tresor_vocabulary::values::{JobKind, JobState, StoreState};
use tresor_worker::provider::backup::hold_offer;
use tresor_worker::provider::protocol::ProviderError;

use super::disk_identity::{DiskPaths, refuse_others};
use super::home::keep_until;
use crate::verb::disk_location::{name_formats, parse_placed_disks, wire_disks};
use crate::verb::disks::item_name;
use crate::verb::hosts::{settle_disks, this_host};
use crate::verb::job::{Finished, finish, wait, wait_until};
use crate::verb::limit::own_rule;
use crate::verb::machine;
use crate::verb::output::{how_read, some};
use crate::verb::vault::{has_other_main, make_ready};

/// How many of an item's jobs to search for a leftover of an earlier command.
const LEFT_MAX: usize = 100;
/// How long an offer waits for its worker. The platform's snapshot grows meanwhile.
const OFFER_WAIT: Duration = Duration::from_secs(600);

#[derive(Serialize)]
struct DiskOutput {
    name: String,
    size: u64,
    root: String,
    /// For a VM: "changes" for an incremental read, or the reason for a full read.
    read: Option<String>,
}

#[derive(Serialize)]
struct StoreOutput {
    store: u32,
    url: String,
    /// Whether this store alone can restore the point. Other stores get the point later, by replication.
    whole: bool,
    /// Since when the store has been unreachable.
    away_since: Option<String>,
}

#[derive(Serialize)]
struct BackupOutput {
    point: String,
    item: String,
    item_id: Option<String>,
    vault: String,
    time: Option<String>,
    consistency: Option<String>,
    /// None if the cluster no longer has the details.
    live: Option<bool>,
    disks: Option<Vec<DiskOutput>>,
    /// Present only if the vault has several stores.
    #[serde(skip_serializing_if = "Option::is_none")]
    stores: Option<Vec<StoreOutput>>,
    job: u64,
    worker: Option<String>,
    bytes_read: u64,
    bytes_new: u64,
    bytes_stored: u64,
    bytes_logical: u64,
    chunks_new: u64,
    chunks_known: u64,
    requests: Requests,
    elapsed_ms: u64,
}

pub(super) async fn run(app: &App, cluster: &Cluster, args: &BackupArgs) -> Result<Answer, CliError> {
    let begun = Instant::now();
    let result = make(app, cluster, args).await;
    leave_metrics(app, begun, result.as_ref().map(|(_, counts)| *counts));
    result.map(|(answer, _)| answer)
}

/// Writes a backup's metrics to the configured file, if any. A failure here does not fail the backup.
pub(crate) fn leave_metrics(app: &App, begun: Instant, ended: Result<Option<Counts>, &CliError>) {
    let Some(path) = app.settings.metrics_file.value.as_deref() else {
        return;
    };
    let run = BackupRun {
        ended: Timestamp::now().as_second(),
        seconds: begun.elapsed().as_secs_f64(),
        failure: ended.err().map(CliError::failure),
        counts: ended.ok().flatten(),
        requests: match ended {
            Ok(counts) => counts.unwrap_or_default().requests,
            Err(error) => requests_of(error),
        },
    };
    if let Err(error) = metrics::write(path, &run) {
        app.screen
            .say(&format!("warning: could not write the metrics: {}", error.chain()));
    }
}

fn requests_of(error: &CliError) -> Requests {
    match error {
        CliError::While(_, source) => requests_of(source),
        CliError::Cluster(ClusterError::JobFailed { requests, .. }) => **requests,
        _ => Requests::default(),
    }
}

/// Makes the backup. The counts are none if the command did not wait for the job.
async fn make(app: &App, cluster: &Cluster, args: &BackupArgs) -> Result<(Answer, Option<Counts>), CliError> {
    let _offer = args
        .offer
        .as_ref()
        .map(|name| hold_offer(&app.host(), name))
        .transpose()?;
    let request = request(app, cluster, args).await?;
    let name = human::plain(&request.item);
    let doing = || format!("could not back up {name}");
    Box::pin(make_ready(app, cluster)).await.doing(doing)?;
    let job = start(app, cluster, request.clone()).await.doing(doing)?;
    let mut finished = Box::pin(finish(app, cluster, job, args.detach.detach)).await;
    let goes_elsewhere = match &finished {
        Err(error) => Box::pin(has_other_main(app, cluster, error)).await?,
        Ok(_) => false,
    };
    if goes_elsewhere {
        let job = start(app, cluster, request).await.doing(doing)?;
        finished = Box::pin(finish(app, cluster, job, args.detach.detach)).await;
    }
    let job = match finished.doing(doing)? {
        Finished::Detached(answer) => return Ok((answer, None)),
        Finished::Done(job) => *job,
    };
    let counts = job.counts.map(Counts::from);
    // The worker in this process has printed the warnings already.
    let warnings = job.report.iter().flat_map(|report| &report.warnings);
    for warning in warnings.filter(|_| !app.is_node()) {
        app.screen.say(&format!("warning: {}", human::plain(warning)));
    }
    // The point exists, even if this lookup fails.
    let point = cluster.get_point(&job.point).await.ok();
    if let Some(point) = point.as_ref().filter(|point| !point.suspect.is_empty()) {
        app.screen.say(&format!("warning: {}", human::plain(&point.suspect)));
    }
    let vault = match &point {
        // `whole_in` is empty for a vault with a single store.
        Some(point) if !point.whole_in.is_empty() => cluster.get_vault(&point.vault).await.ok(),
        _ => None,
    };
    crate::verb::backup_copies::make_due(app, &job.item_id).await;
    let shown = shown(job, point, vault);
    let answer = app.screen.answer(&shown, || {
        if app.screen.is_terminal() {
            text(&shown)
        } else {
            shown.point.clone()
        }
    });
    Ok((answer, counts))
}

/// Starts the job. If this process runs the node, it first cancels this item's leftover backup, which may have had other options.
/// A backup that waits for the vault's key in a running node runs first.
async fn start(app: &App, cluster: &Cluster, request: StartBackupRequest) -> Result<Job, CliError> {
    let lends_key = app.seat().is_some_and(|seat| !seat.lent().is_empty());
    // A job whose host has died would block all later offers of its VM.
    let replaces = !request.offer.is_empty()
        && cluster
            .find_item(&request.item, &request.vault)
            .await?
            .and_then(|item| item.spec?.machine)
            .is_some_and(|machine| machine.offered);
    if app.is_node() || lends_key || replaces {
        for state in ["queued", "running"] {
            let asked = ListJobsRequest {
                item: request.item.clone(),
                vault: request.vault.clone(),
                state: state.to_owned(),
                ..Default::default()
            };
            let listed = match cluster.jobs(asked, Some(LEFT_MAX)).await {
                // The cluster does not know the item, so it has no job.
                Err(ClusterError::Refused(refusal)) if refusal.kind == Kind::Missing => break,
                listed => listed?,
            };
            let Some(job) = listed.rows.into_iter().find(|job| job.kind() == Some(JobKind::Backup)) else {
                continue;
            };
            if app.is_left_over(job.id) || replaces {
                end(app, cluster, job).await?;
            } else if lends_key {
                Box::pin(wait(app, cluster, job)).await?;
            }
        }
    }
    let is_offer = !request.offer.is_empty();
    let job = cluster.start_backup(request).await?;
    if !is_offer {
        return Ok(job);
    }
    let id = job.id;
    match tokio::time::timeout(
        OFFER_WAIT,
        Box::pin(wait_until(app, cluster, job, |job| {
            job.state() != Some(JobState::Queued)
        })),
    )
    .await
    {
        Ok(job) => job,
        Err(_) => {
            cluster.end_job(id).await?;
            Err(ProviderError::retry("the worker did not take the offer in time")
                .with_hint("run `tresor worker list`")
                .into())
        }
    }
}

/// Cancels a job of an earlier process, and waits for its end. The job ends when the worker of this process has registered.
async fn end(app: &App, cluster: &Cluster, job: Job) -> Result<(), CliError> {
    cluster.end_job(job.id).await?;
    let job = Box::pin(wait(app, cluster, job)).await?;
    tracing::debug!(
        job = job.id,
        state = job.state,
        "an unfinished job of an earlier command has ended"
    );
    Ok(())
}

async fn request(app: &App, cluster: &Cluster, args: &BackupArgs) -> Result<StartBackupRequest, CliError> {
    let keep_until = keep_until(app, args)?;
    let mut request = StartBackupRequest {
        vault: app.meant_vault(cluster)?,
        keep_until: keep_until.unwrap_or_default(),
        limit: own_rule(args.limit),
        ..Default::default()
    };
    if args.disks.is_empty() {
        if args.worker.is_some() && args.offer.is_none()
            || !args.formats.is_empty()
            || args.allow_live
            || args.allow_backing
        {
            return Err(CliError::usage_hint(
                "these options need a DISK; without one, the item's saved settings apply",
                "to change the saved settings, run `tresor item protect ITEM` with the same options",
            ));
        }
        let name = args.machine.as_deref().and_then(|text| text.rsplit(':').next());
        if args.item.is_none() && name.is_some_and(|name| name.parse::<MachineId>().is_ok()) {
            return Err(CliError::usage_hint(
                "the UUID of a VM is no name for its item",
                "name the item, too: --item NAME",
            ));
        }
        request.item = args.item.as_deref().or(name).unwrap_or_default().to_owned();
        check_item_name(&request.item).map_err(|error| CliError::usage(error.to_string()))?;
        if let Some(offer) = &args.offer {
            request.offer.clone_from(offer);
            request.host = match &args.worker {
                Some(worker) => worker.clone(),
                None => this_host(cluster).await?,
            };
            request.spec = Some(ItemSpec {
                machine: Some(MachineSpec {
                    offered: true,
                    ..Default::default()
                }),
                ..Default::default()
            });
        }
        if let Some(text) = &args.machine {
            let named = machine::named(app, cluster, text).await?;
            if args.item.is_none()
                && cluster.find_item(&request.item, &request.vault).await?.is_none()
                && let Some(item) = machine::item_of(cluster, &named, &request.vault).await?
            {
                app.screen.note(&human::plain(&format!("VM {text} is item {item}")));
                request.item = item;
            }
            request.spec = Some(ItemSpec {
                name: request.item.clone(),
                vault: request.vault.clone(),
                machine: Some(named),
                ..Default::default()
            });
        }
        return Ok(request);
    }
    let placed = parse_placed_disks(&args.disks, args.worker.as_deref())?;
    request.item = item_name(args.item.as_deref(), &placed.there)?;
    let (host, disks) = settle_disks(cluster, placed).await?;
    if !args.detach.detach
        && let Some(why) = crate::verb::hosts::unknown(cluster, &host).await
    {
        return Err(CliError::usage_hint(
            why,
            "with --detach, the job waits until that worker joins",
        ));
    }
    let mut spec = ItemSpec {
        name: request.item.clone(),
        vault: request.vault.clone(),
        host,
        disks: wire_disks(&disks, &args.formats)?,
        allow_live: args.allow_live,
        allow_backing: args.allow_backing,
        ..Default::default()
    };
    let known = cluster.find_item(&request.item, &request.vault).await?;
    name_formats(&mut spec.disks, known.as_ref().and_then(|item| item.spec.as_ref()));
    if !is_known(app, cluster, known, &spec, args.item.is_some()).await?
        && cluster.is_of_home()
        && app.settings.vault.origin != Origin::Default
    {
        // The user chose this vault explicitly, so allow the item to exist in another vault, too.
        let also = ProtectItemRequest {
            spec: Some(spec.clone()),
            also: true,
            // An item that a manual backup adds gets no policy, because the user asked for no schedule.
            no_policy: true,
            ..Default::default()
        };
        cluster.protect_item(also).await?;
    }
    request.spec = Some(spec);
    Ok(request)
}

/// Whether the item exists. Rejects disks that differ from a protected item's, because the cluster would back up the saved ones.
/// In standalone mode it rejects other files only if the user did not name the item.
async fn is_known(
    app: &App,
    cluster: &Cluster,
    known: Option<Item>,
    spec: &ItemSpec,
    is_named: bool,
) -> Result<bool, CliError> {
    let Some(known) = known else {
        return Ok(false);
    };
    let Item {
        id,
        spec: known,
        version,
        protected,
        ..
    } = known;
    let known = known.unwrap_or_default();
    if cluster.is_of_home()
        && !is_named
        && let Some(moved) = refuse_others(&known.name, &paths(&known), &paths(spec))?
    {
        app.screen.note(&moved);
    }
    if !protected || is_same(&known, spec) {
        return Ok(true);
    }
    if cluster.is_of_home() && known.policy.is_empty() {
        // The item has the disks of the last manual backup. No schedule uses them, so this backup may replace them.
        let changed = UpdateItemRequest {
            name: id,
            spec: Some(ItemSpec {
                host: spec.host.clone(),
                disks: spec.disks.clone(),
                allow_live: spec.allow_live,
                allow_backing: spec.allow_backing,
                ..known
            }),
            version,
            ..Default::default()
        };
        cluster.update_item(changed).await?;
        return Ok(true);
    }
    let place = |disk: &AdminDisk| (disk.name.clone(), disk.path.clone());
    if known.disks.iter().map(place).eq(spec.disks.iter().map(place)) && is_there(&known, spec) {
        return Err(CliError::usage_hint(
            human::plain(&format!(
                "item {} has the same disks, but reads them with other settings",
                known.name
            )),
            "`tresor backup --item ITEM` uses the saved settings; to change them, run `tresor item protect ITEM` with --source-format, --allow-live or --allow-backing",
        ));
    }
    let places = known.disks.iter().map(|disk| format!("{}={}", disk.name, disk.path));
    let places: Vec<String> = places.collect();
    Err(CliError::usage_hint(
        human::plain(&format!("item {} has other disks: {}", known.name, places.join(", "))),
        "`tresor backup --item ITEM` backs up those disks; another name after --item makes another item",
    ))
}

fn paths(spec: &ItemSpec) -> DiskPaths {
    let disks = spec.disks.iter();
    disks.map(|disk| (disk.name.clone(), disk.path.clone())).collect()
}

fn is_same(known: &ItemSpec, asked: &ItemSpec) -> bool {
    let ways = known.allow_live == asked.allow_live && known.allow_backing == asked.allow_backing;
    is_there(known, asked) && ways && known.disks == asked.disks
}

/// Whether the saved disks may be on the requested host.
fn is_there(known: &ItemSpec, asked: &ItemSpec) -> bool {
    known.host.is_empty() || known.host == asked.host
}

/// The stores that have the point or will receive it.
fn stores_of(point: &Point, vault: Vault) -> Vec<StoreOutput> {
    let shown = |store: Store| StoreOutput {
        store: store.number,
        url: human::url(&store.url),
        whole: point.whole_in.contains(&store.number),
        away_since: some(store.away_since),
    };
    let is_in_use = |store: &Store| !store.state().is_some_and(StoreState::is_retired);
    let stores = vault.stores.into_iter().filter(is_in_use);
    stores.map(shown).collect()
}

/// `vault` is the point's vault, and is set only if it has several stores.
fn shown(job: Job, point: Option<Point>, vault: Option<Vault>) -> BackupOutput {
    let counts = Counts::from(job.counts.unwrap_or_default());
    let point = point.unwrap_or_default();
    let stores = vault.map(|vault| stores_of(&point, vault));
    let worker = job.attempts.last().map(|attempt| attempt.worker.clone());
    let disk = |disk: DiskReport| DiskOutput {
        name: disk.name,
        size: disk.size,
        root: hex(&disk.root),
        read: some(disk.read),
    };
    let live = job.report.as_ref().map(|report| report.live);
    BackupOutput {
        point: job.point,
        item: job.item,
        item_id: some(point.item),
        vault: job.vault,
        time: some(point.time),
        consistency: some(point.consistency),
        live,
        disks: job.report.map(|report| report.disks.into_iter().map(disk).collect()),
        stores,
        job: job.id,
        worker,
        bytes_read: counts.bytes_read,
        bytes_new: counts.bytes_new,
        bytes_stored: counts.bytes_stored,
        bytes_logical: counts.bytes_logical,
        chunks_new: counts.chunks_new,
        chunks_known: counts.chunks_known,
        requests: counts.requests,
        elapsed_ms: counts.took_ms,
    }
}

/// The point's replication status: `whole in 1 of 2; s3://far/main gets it later`.
fn stores_text(stores: &[StoreOutput]) -> String {
    let whole = stores.iter().filter(|store| store.whole).count();
    let mut text = format!("whole in {whole} of {}", stores.len());
    for store in stores.iter().filter(|store| !store.whole) {
        let why = match store.away_since {
            Some(_) => "does not answer, and gets it later",
            None => "gets it later",
        };
        text.push_str(&format!("; {} {why}", store.url));
    }
    text
}

fn text(shown: &BackupOutput) -> String {
    let live = if shown.live == Some(true) { ", read live" } else { "" };
    let consistency = match &shown.consistency {
        Some(consistency) => format!(" ({consistency}-consistent{live})"),
        None => String::new(),
    };
    let mut text = format!(
        "backed up {} into vault {}: point {}{consistency}\n",
        human::plain(&shown.item),
        human::plain(&shown.vault),
        human::plain(&shown.point),
    );
    let rate = human::size(shown.bytes_logical.saturating_mul(1000) / shown.elapsed_ms.max(1));
    let disks = match &shown.disks {
        Some(disks) => {
            let named = |disk: &DiskOutput| {
                let read = how_read(disk.read.as_deref());
                human::plain(&format!("{} {}{read}", disk.name, human::size(disk.size)))
            };
            disks.iter().map(named).collect::<Vec<_>>().join(", ")
        }
        None => human::size(shown.bytes_logical),
    };
    let mut pairs = vec![
        ("disks", disks),
        (
            "read",
            format!(
                "{} in {}, {rate}/s of disk",
                human::size(shown.bytes_read),
                human::elapsed(shown.elapsed_ms)
            ),
        ),
        (
            "new",
            format!(
                "{} in {} chunks; {} known",
                human::size(shown.bytes_new),
                human::count(shown.chunks_new),
                human::count(shown.chunks_known)
            ),
        ),
        (
            "stored",
            format!(
                "{} with {}",
                human::size(shown.bytes_stored),
                human::many(shown.requests.put as usize, "put")
            ),
        ),
        (
            "job",
            match &shown.worker {
                Some(worker) => format!("{} on {worker}", shown.job),
                None => shown.job.to_string(),
            },
        ),
    ];
    if let Some(stores) = &shown.stores {
        pairs.push(("stores", stores_text(stores)));
    }
    text.push_str(&human::pairs(&pairs));
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use tresor_proto::v1::{Attempt, JobCounts, Report};

    #[test]
    fn the_text_of_a_backup_by_a_cluster() {
        let job = Job {
            id: 812,
            item: String::from("web-03"),
            vault: String::from("main"),
            point: "ab".repeat(16),
            attempts: vec![Attempt {
                worker: String::from("kvm-7"),
                ..Default::default()
            }],
            counts: Some(JobCounts {
                bytes_read: 3 << 30,
                bytes_new: 210 << 20,
                bytes_stored: 88 << 20,
                bytes_logical: 20 << 30,
                took_ms: 12_345,
                chunks_new: 7_512,
                chunks_known: 104_233,
                puts: 5,
                ..Default::default()
            }),
            report: Some(Report {
                disks: vec![DiskReport {
                    name: String::from("vda"),
                    size: 20 << 30,
                    ..Default::default()
                }],
                ..Default::default()
            }),
            ..Default::default()
        };
        let point = Point {
            consistency: String::from("crash"),
            ..Default::default()
        };
        insta::assert_snapshot!(text(&shown(job, Some(point), None)), @"
        backed up web-03 into vault main: point abababababababababababababababab (crash-consistent)
        disks   vda 20.0 GiB
        read    3.0 GiB in 12.3 s, 1.6 GiB/s of disk
        new     210.0 MiB in 7 512 chunks; 104 233 known
        stored  88.0 MiB with 5 puts
        job     812 on kvm-7
        ");
    }

    #[test]
    fn the_answer_says_in_which_stores_the_point_is() {
        let store = |number, url: &str, state: &str, away_since: &str| Store {
            number,
            url: url.to_owned(),
            state: state.to_owned(),
            away_since: away_since.to_owned(),
            ..Default::default()
        };
        let vault = Vault {
            stores: vec![
                store(0, "file:///srv/backup", "whole", ""),
                store(1, "file:///mnt/nas", "whole", "2026-03-10T12:00:00Z"),
                store(2, "s3://far/main", "whole", ""),
                store(3, "s3://old/main", "drained", ""),
            ],
            ..Default::default()
        };
        let point = Point {
            whole_in: vec![0],
            ..Default::default()
        };
        let shown = shown(Job::default(), Some(point), Some(vault));
        let expected =
            "stores  whole in 1 of 3; file:///mnt/nas does not answer, and gets it later; s3://far/main gets it later";
        assert!(text(&shown).contains(expected), "{}", text(&shown));
    }
}
