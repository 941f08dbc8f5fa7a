//! `tresor report …`. This module collects rows, and `tresor_console::report` aggregates and renders them.

use std::path::{Path, PathBuf};

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::args::{
    AuditReportArgs, CapacityArgs, ProtectionArgs, RecoveryReportArgs, ReportArgs, ReportFormat, ReportItemArgs,
    ReportVerb,
};
use tresor_cli_base::cluster::{Cluster, ClusterError, WalkControl};
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::exit::Code;
use tresor_cli_base::metrics;
use tresor_cli_base::screen::Answer;
use tresor_console::report::page::Page;
use tresor_console::report::window::{Window, end_of_second, read};
use tresor_console::report::{Head, audit, capacity, csv, html, protection, recovery, text};
use tresor_proto::v1::{
    self, ListAuditRequest, ListItemsRequest, ListJobsRequest, ListPointsRequest, ListVaultsRequest, VerifyAuditRequest,
};
use tresor_vocabulary::human;
use tresor_vocabulary::values::ItemState;
use tresor_worker::home::{self, KnownPoint, VaultSelector};

/// Default row limit of a table in interactive output.
const ROWS_FOR_PEOPLE: usize = 50;
/// The state of an item whose schedule is unknown here.
const NO_SCHEDULE: &str = ItemState::NoSchedule.word();

pub async fn run(app: &App, verb: ReportVerb) -> Result<Answer, CliError> {
    match verb {
        ReportVerb::Protection(args) => Box::pin(report_protection(app, args)).await,
        ReportVerb::Recovery(args) => Box::pin(report_recovery(app, args)).await,
        ReportVerb::Capacity(args) => Box::pin(report_capacity(app, args)).await,
        ReportVerb::Audit(args) => Box::pin(report_audit(app, args)).await,
    }
}

/// The parameters that all reports share.
struct ReportParameters {
    window: Window,
    format: ReportFormat,
    head: Head,
}

fn ask(
    app: &App,
    name: &'static str,
    args: &ReportArgs,
    items: Option<&ReportItemArgs>,
) -> Result<ReportParameters, CliError> {
    let window = Window::new(args.since.as_deref(), args.until.as_deref(), args.days, app.now);
    let window = window.map_err(CliError::usage)?;
    let vault = Some(app.cluster_vault(None)).filter(|vault| items.is_some() && !vault.is_empty());
    let labels = items.map_or(&[][..], |items| &items.labels);
    Ok(ReportParameters {
        window,
        format: format(app, args)?,
        head: Head {
            report: name,
            made: end_of_second(app.now).to_string(),
            source: String::new(),
            window,
            vault,
            policy: items.and_then(|items| items.policy.clone()),
            labels: labels.iter().map(|(key, value)| format!("{key}={value}")).collect(),
            notes: Vec::new(),
        },
    })
}

fn format(app: &App, args: &ReportArgs) -> Result<ReportFormat, CliError> {
    let ending = args.output.as_deref().and_then(Path::extension);
    let by_ending = match ending.and_then(|ending| ending.to_str()) {
        Some("html" | "htm") => Some(ReportFormat::Html),
        Some("csv") => Some(ReportFormat::Csv),
        Some("json") => Some(ReportFormat::Json),
        _ => None,
    };
    let format = match (args.format, &args.output) {
        (Some(format), None) if app.screen.is_json() && format != ReportFormat::Json => {
            return Err(CliError::usage_hint(
                "standard output has room for either --json or another --format",
                "use --output FILE for the report; --json then describes the file",
            ));
        }
        (Some(format), _) => format,
        (None, None) if app.screen.is_json() => ReportFormat::Json,
        (None, _) => by_ending.unwrap_or(ReportFormat::Table),
    };
    if args.table.is_some() && format != ReportFormat::Csv {
        return Err(CliError::usage("--table needs --format csv"));
    }
    Ok(format)
}

#[derive(Serialize)]
struct ReportFileOutput<'a> {
    report: &'a str,
    format: &'static str,
    output: PathBuf,
    bytes: u64,
}

/// Renders a report, and prints it or writes it to its file.
fn answer(
    app: &App,
    args: &ReportArgs,
    asked: &ReportParameters,
    value: &impl Serialize,
    page: impl FnOnce() -> Page,
) -> Result<Answer, CliError> {
    let by_person = app.screen.is_for_person() && args.output.is_none();
    let most = match args.limit {
        Some(0) => usize::MAX,
        Some(limit) => limit,
        None if by_person => ROWS_FOR_PEOPLE,
        None => usize::MAX,
    };
    if asked.format == ReportFormat::Json && app.screen.is_json() && args.output.is_none() {
        return Ok(app.screen.answer(value, String::new));
    }
    let (word, drawn) = match asked.format {
        ReportFormat::Json => {
            let json = serde_json::to_string_pretty(value).expect("reports have string keys and no failing parts");
            ("json", json + "\n")
        }
        ReportFormat::Table => ("table", text::draw(&page(), most) + "\n"),
        ReportFormat::Html => ("html", html::draw(&page())),
        ReportFormat::Csv => ("csv", table(&page(), args.table.as_deref())?),
    };
    let Some(output) = &args.output else {
        return Ok(app.screen.answer(value, || drawn));
    };
    metrics::replace(output, &drawn)?;
    let written = ReportFileOutput {
        report: asked.head.report,
        format: word,
        output: output.clone(),
        bytes: drawn.len() as u64,
    };
    Ok(app.screen.answer(&written, || {
        human::plain(&format!("wrote the report to {}", output.display()))
    }))
}

/// The table with this name. By default the last one, which is the main table.
fn table(page: &Page, name: Option<&str>) -> Result<String, CliError> {
    let found = match name {
        None => page.grids().last(),
        Some(name) => page.grids().find(|grid| grid.name == name),
    };
    let names: Vec<&str> = page.grids().map(|grid| grid.name).collect();
    found.map(csv::draw).ok_or_else(|| {
        CliError::usage(format!(
            "the report has no table {:?}; its tables are {}",
            name.unwrap_or_default(),
            names.join(", ")
        ))
    })
}

/// The cluster, store or home that the report is about.
fn source(app: &App, cluster: Option<&Cluster>) -> String {
    match (cluster, app.store()) {
        (Some(cluster), _) if !cluster.is_of_home() => format!("cluster {}", cluster.name()),
        (None, Some(url)) => format!("store {}", human::url(url)),
        _ => format!("home {}", app.settings.home.value.display()),
    }
}

async fn each_item(
    cluster: &Cluster,
    head: &Head,
    args: &ReportItemArgs,
    mut take: impl FnMut(v1::Item),
) -> Result<(), ClusterError> {
    let request = ListItemsRequest {
        vault: head.vault.clone().unwrap_or_default(),
        labels: args.labels.iter().cloned().collect(),
        // The cluster refuses an unknown name. An older one ignores this filter.
        policy: args.policy.clone().unwrap_or_default(),
        ..ListItemsRequest::default()
    };
    let items = cluster.each_item(request, |item| {
        let policy = item.spec.as_ref().map(|spec| &spec.policy);
        if args.policy.is_none() || args.policy.as_ref() == policy {
            take(item);
        }
    });
    items.await
}

/// Reads the report's jobs. Adds a note if the cluster has already dropped some jobs of the window.
async fn each_job(cluster: &Cluster, head: &mut Head, take: impl FnMut(v1::Job)) -> Result<(), ClusterError> {
    let request = ListJobsRequest {
        vault: head.vault.clone().unwrap_or_default(),
        ..ListJobsRequest::default()
    };
    cluster.each_job(request, take).await?;
    // Ask after reading all jobs, because each job that ended meanwhile may have evicted an old one.
    let request = ListJobsRequest {
        page_size: 1,
        ..ListJobsRequest::default()
    };
    let before = cluster.list_jobs(request).await?.forgotten_before;
    if read(&before).is_some_and(|before| before > head.window.since) {
        head.notes.push(format!(
            "The cluster no longer remembers jobs that ended before {before}. So the report does not count them, and times without a newer point may look too long."
        ));
    }
    Ok(())
}

/// Whether the node manages the report's vault. It knows nothing about an unmanaged vault.
fn is_held(known: &[v1::Vault], head: &Head) -> bool {
    let is_known = |name: &String| known.iter().any(|vault| vault.name == *name);
    head.vault.as_ref().is_none_or(is_known)
}

async fn report_protection(app: &App, args: ProtectionArgs) -> Result<Answer, CliError> {
    let mut asked = ask(app, "protection", &args.report, Some(&args.items))?;
    let cluster = app.cluster()?;
    let mut fold = protection::Fold::new(asked.window, app.now);
    asked.head.source = source(app, cluster.as_ref());
    let doing = || String::from("could not report on protection");
    let known = vaults(cluster.as_ref(), &asked.head).await.doing(doing)?;
    if let Some(cluster) = cluster.as_ref().filter(|_| is_held(&known, &asked.head)) {
        let is_meant = |vault: &&v1::Vault| asked.head.vault.as_ref().is_none_or(|name| *name == vault.name);
        known.iter().filter(is_meant).for_each(|vault| fold.vault(vault));
        let items = each_item(cluster, &asked.head, &args.items, |item| fold.item(item));
        items.await.doing(doing)?;
        let request = ListPointsRequest {
            vault: asked.head.vault.clone().unwrap_or_default(),
            hidden: true,
            ..ListPointsRequest::default()
        };
        let points = cluster.each_point(request, |point| fold.point(&point));
        points.await.doing(doing)?;
        let jobs = each_job(cluster, &mut asked.head, |job| fold.job(job));
        jobs.await.doing(doing)?;
    }
    let of_home = of_home(app, cluster.as_ref(), &known, &mut asked.head, &args.items).await?;
    for name in of_home.unread {
        fold.unread(name);
    }
    for vault in of_home.vaults {
        for item in vault.items {
            fold.item(item);
        }
        for point in &vault.points {
            fold.point(&point_of(&vault.name, point));
        }
    }
    let report = fold.finish(asked.head.clone());
    let answer = answer(app, &args.report, &asked, &report, || report.page())?;
    Ok(answer.with_code_if(args.check && !report.is_well(), Code::Failed))
}

async fn report_recovery(app: &App, args: RecoveryReportArgs) -> Result<Answer, CliError> {
    let mut asked = ask(app, "recovery", &args.report, Some(&args.items))?;
    let cluster = app.need_cluster("report recovery")?;
    asked.head.source = source(app, Some(&cluster));
    let mut report = recovery::Recovery::new(asked.head.clone());
    let items = each_item(&cluster, &asked.head, &args.items, |item| report.item(item));
    items.await.doing(|| String::from("could not report on recovery"))?;
    let answer = answer(app, &args.report, &asked, &report, || report.page())?;
    Ok(answer.with_code_if(args.check && !report.is_well(), Code::Failed))
}

async fn report_capacity(app: &App, args: CapacityArgs) -> Result<Answer, CliError> {
    let mut asked = ask(app, "capacity", &args.report, Some(&args.items))?;
    let cluster = app.cluster()?;
    let some_items = args.items.policy.is_some() || !args.items.labels.is_empty();
    let mut fold = capacity::Fold::new(asked.window, args.capacity, some_items);
    asked.head.source = source(app, cluster.as_ref());
    let doing = || String::from("could not report on capacity");
    let known = vaults(cluster.as_ref(), &asked.head).await.doing(doing)?;
    if let Some(cluster) = cluster.as_ref().filter(|_| is_held(&known, &asked.head)) {
        for vault in &known {
            if asked.head.vault.as_ref().is_none_or(|name| *name == vault.name) {
                fold.vault(vault.clone(), true);
            }
        }
        let items = each_item(cluster, &asked.head, &args.items, |item| fold.item(item));
        items.await.doing(doing)?;
        let jobs = each_job(cluster, &mut asked.head, |job| fold.job(&job));
        jobs.await.doing(doing)?;
    }
    let of_home = of_home(app, cluster.as_ref(), &known, &mut asked.head, &args.items).await?;
    for vault in of_home.vaults {
        let row = v1::Vault {
            name: vault.name.clone(),
            url: vault.url,
            items: vault.items.len() as u64,
            points: vault.points.len() as u64,
            ..v1::Vault::default()
        };
        fold.vault(row, false);
        for item in vault.items {
            fold.item(item);
        }
        for point in &vault.points {
            fold.job(&job_of(&vault.name, point));
        }
    }
    let report = fold.finish(asked.head.clone());
    answer(app, &args.report, &asked, &report, || report.page())
}

async fn report_audit(app: &App, args: AuditReportArgs) -> Result<Answer, CliError> {
    let mut asked = ask(app, "audit", &args.report, None)?;
    let cluster = app.need_cluster("report audit")?;
    asked.head.source = source(app, Some(&cluster));
    let doing = || String::from("could not report on the audit trail");
    let most = match args.report.limit {
        Some(0) | None => usize::MAX,
        Some(limit) => limit,
    };
    if let Some(contains) = &args.contains {
        asked
            .head
            .notes
            .push(format!("Only entries with {contains:?} in them."));
    }
    let mut fold = audit::Fold::new(asked.window, most);
    let request = ListAuditRequest {
        contains: args.contains.unwrap_or_default(),
        ..ListAuditRequest::default()
    };
    let entries = cluster.each_audited(request, |entry| match fold.entry(entry) {
        true => WalkControl::On,
        false => WalkControl::Enough,
    });
    entries.await.doing(doing)?;
    let chain = cluster.verify_audit(VerifyAuditRequest {}).await.doing(doing)?;
    let report = fold.finish(chain.into(), asked.head.clone());
    let answer = answer(app, &args.report, &asked, &report, || report.page())?;
    Ok(answer.with_code_if(args.check && !report.is_whole(), Code::Damage))
}

async fn vaults(cluster: Option<&Cluster>, head: &Head) -> Result<Vec<v1::Vault>, CliError> {
    let Some(cluster) = cluster else { return Ok(Vec::new()) };
    let vaults = cluster.vaults(ListVaultsRequest::default(), None).await?.rows;
    let is_there = |name: &String| vaults.iter().any(|vault| vault.name == *name);
    if !cluster.is_of_home()
        && let Some(name) = head.vault.as_ref().filter(|name| !is_there(name))
    {
        return Err(CliError::from(tresor_storage::vault::VaultError::NotThere(
            "vault",
            name.clone(),
        )));
    }
    Ok(vaults)
}

/// Vaults of the home that its node does not manage.
#[derive(Default)]
struct UnmanagedVaults {
    vaults: Vec<UnmanagedVault>,
    unread: Vec<String>,
}

/// A vault, as its manifests describe it.
struct UnmanagedVault {
    name: String,
    url: String,
    items: Vec<v1::Item>,
    points: Vec<KnownPoint>,
}

/// Reads the vaults that no node manages yet, and the store of `--store`.
async fn of_home(
    app: &App,
    cluster: Option<&Cluster>,
    known: &[v1::Vault],
    head: &mut Head,
    args: &ReportItemArgs,
) -> Result<UnmanagedVaults, CliError> {
    if cluster.is_some_and(|cluster| !cluster.is_of_home()) {
        return Ok(UnmanagedVaults::default());
    }
    // These vaults have no policies and no labels.
    let is_filtered = args.policy.is_some() || !args.labels.is_empty();
    let (mut found, mut unread) = (Vec::new(), Vec::new());
    if let Some(url) = app.store() {
        if is_filtered {
            return Ok(UnmanagedVaults::default());
        }
        let vault = app.open_for_reading("report", None).await?;
        found.push((vault.name.clone(), url.to_owned(), app.points(&vault).await?.points));
    } else {
        let home = app.home("report")?;
        if let Some(name) = head.vault.as_ref().filter(|_| !is_held(known, head)) {
            home.vault(name)?;
        }
        if is_filtered {
            return Ok(UnmanagedVaults::default());
        }
        for entry in home.vaults()? {
            let is_wanted = head.vault.as_ref().is_none_or(|name| *name == entry.name);
            if !is_wanted || known.iter().any(|vault| vault.id == entry.id.to_string()) {
                continue;
            }
            let secrets = app.secrets.without_asking();
            let opening = home::open_for_reading(Some(&home), VaultSelector::Named(&entry.name), &secrets, &app.stores);
            let opened = async {
                let vault = Box::pin(opening).await?;
                app.points(&vault).await
            };
            match opened.await {
                Ok(points) => found.push((entry.name, entry.url, points.points)),
                Err(error) => {
                    head.notes.push(format!(
                        "The report does not count vault {}, because the command could not read it: {}",
                        entry.name,
                        error.chain()
                    ));
                    unread.push(entry.name);
                }
            }
        }
    }
    if !found.is_empty() {
        let names: Vec<&str> = found.iter().map(|(name, ..)| name.as_str()).collect();
        head.notes.push(format!(
            "No node manages vault {}. So the report counts only its manifests, and knows neither failed backups nor deleted points.",
            names.join(", ")
        ));
    }
    let vaults = found.into_iter().map(|(name, url, points)| UnmanagedVault {
        items: items_of(&name, &points),
        name,
        url,
        points,
    });
    Ok(UnmanagedVaults {
        vaults: vaults.collect(),
        unread,
    })
}

/// The items of these points. The points are sorted, the newest first.
fn items_of(vault: &str, points: &[KnownPoint]) -> Vec<v1::Item> {
    let mut items = std::collections::BTreeMap::new();
    for point in points.iter().filter(|point| point.removed_at.is_none()) {
        let manifest = &point.manifest;
        items.entry(manifest.item).or_insert_with(|| v1::Item {
            id: manifest.item.to_string(),
            spec: Some(v1::ItemSpec {
                name: manifest.item_name.clone(),
                vault: vault.to_owned(),
                ..v1::ItemSpec::default()
            }),
            protected: true,
            state: NO_SCHEDULE.to_owned(),
            newest_point: manifest.point.to_string(),
            newest_time: manifest.time.clone(),
            ..v1::Item::default()
        });
    }
    items.into_values().collect()
}

fn point_of(vault: &str, point: &KnownPoint) -> v1::Point {
    let manifest = &point.manifest;
    v1::Point {
        id: manifest.point.to_string(),
        item: manifest.item.to_string(),
        vault: vault.to_owned(),
        time: manifest.time.clone(),
        consistency: manifest.consistency.word().to_owned(),
        hidden_at: point.removed_at.clone().unwrap_or_default(),
        ..v1::Point::default()
    }
}

/// The backup job that wrote a manifest, as far as the manifest describes it.
fn job_of(vault: &str, point: &KnownPoint) -> v1::Job {
    let manifest = &point.manifest;
    v1::Job {
        kind: String::from("backup"),
        vault: vault.to_owned(),
        item_id: manifest.item.to_string(),
        state: String::from("done"),
        created: manifest.time.clone(),
        ended: manifest.time.clone(),
        counts: Some(v1::JobCounts {
            bytes_read: manifest.bytes_read,
            bytes_new: manifest.bytes_new,
            bytes_stored: manifest.bytes_stored,
            bytes_logical: manifest.disks.iter().map(|disk| disk.root.size).sum(),
            ..v1::JobCounts::default()
        }),
        ..v1::Job::default()
    }
}
