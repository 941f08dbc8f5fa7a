//! The page of one item: its state, timeline of recovery points, jobs and policy.

use askama::Template;
use futures::try_join;
use jiff::{SignedDuration, Timestamp};
use tresor_proto::v1;
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::shell;
use tresor_vocabulary::values::{ConditionReason, ConditionState, Cure, ItemState, JobKind, JobState};

use super::items::{brief_why, host_of, item_url};
use super::job_display::{job_url, result, sign, took};
use super::vaults::StatusBadge;
use crate::ask::RequestContext;
use crate::clock::Clock;
use crate::cures::CureButton;
use crate::draw::{self, Dot};
use crate::frame::{Frame, Section};
use crate::labels::{Appearance, Label as _, count, item_state, many, url};
use crate::pickers::{Select, vault_names};
use crate::reply::{PageError, Reply, page};
use crate::report::recovery::DrillsRow;

/// The timeline shows at most this many of the newest points.
const POINTS: u32 = 1000;
const JOBS: u32 = 5;
const ROWS: usize = 50;

/// The selected recovery point.
struct SelectedPoint {
    id: String,
    time: String,
    about: Vec<String>,
    is_held: bool,
    /// For a soft-deleted point, the deadline for undelete.
    undo_until: String,
    harmed: bool,
    restore_url: String,
    files_url: String,
}

struct PointRow {
    time: String,
    url: String,
    about: String,
    age: String,
}

struct JobRow {
    url: String,
    kind: String,
    started: String,
    sign: StatusBadge,
    result: String,
    took: String,
}

struct Disk {
    name: String,
    format: String,
    place: String,
}

/// Why the item is not safe.
struct Alarm {
    icon: &'static str,
    title: &'static str,
    why: String,
    /// Which point can be restored, and the data loss.
    way_out: String,
}

#[derive(Template)]
#[template(path = "item.html")]
struct Page {
    frame: Frame,
    id: String,
    name: String,
    vault: String,
    vault_url: String,
    policy: String,
    policy_url: String,
    host: String,
    host_url: String,
    tags: Vec<String>,
    standing: ItemState,
    protected: bool,
    /// Why its manager has ended its protection; empty if none has.
    retired: String,
    is_copy: bool,
    alarm: Option<Alarm>,
    reasons: Vec<String>,
    points: String,
    line: String,
    chosen: Option<SelectedPoint>,
    /// The table of points, if requested.
    rows: Option<Vec<PointRow>>,
    range: String,
    back: String,
    next: String,
    table_url: String,
    hidden_url: String,
    has_hidden: bool,
    jobs: Vec<JobRow>,
    jobs_url: String,
    words: Vec<String>,
    due: String,
    disks: Vec<Disk>,
    machine: String,
    excluded: String,
    warnings: Vec<String>,
    change_url: String,
    command: String,
    restore_why: Option<String>,
    files_why: Option<String>,
    backup_why: Option<String>,
    hold_why: Option<String>,
    remove_why: Option<String>,
    verify_why: Option<String>,
    drill_why: Option<String>,
    conditions: Vec<ConditionRow>,
    /// None if the user may not copy points, or there is no other vault.
    copy_target: Option<Select>,
    /// The evidence of drills: labels and values.
    drills: Vec<(&'static str, String)>,
    change_why: Option<String>,
}

fn consistency(point: &v1::Point) -> String {
    let words = match Consistency::of(&point.consistency) {
        Some(Consistency::Crash) => "Crash-consistent.",
        Some(Consistency::Filesystem) => "File-system-consistent.",
        Some(Consistency::Application) => "Application-consistent.",
        None => return point.consistency.clone(),
    };
    match point.reason.as_str() {
        "" => words.to_owned(),
        reason => format!("{words} {reason}"),
    }
}

fn about(point: &v1::Point, clock: &Clock) -> Vec<String> {
    let mut about = Vec::new();
    if !point.origin.is_empty() {
        about.push(format!("A backup copy in vault {}.", point.vault));
    }
    about.extend(point.copied_to.iter().map(|vault| format!("Vault {vault} has a copy.")));
    about.push(consistency(point));
    if !point.held.is_empty() {
        about.push(format!("Legal hold: {}", point.held));
    }
    if !point.keep_until.is_empty() {
        about.push(format!("Kept until {} at least.", clock.short(&point.keep_until)));
    }
    if !point.group.is_empty() {
        about.push(String::from("Part of a consistency group."));
    }
    let immutable = point.immutable_until.values().max();
    about.extend(immutable.map(|until| format!("Immutable until {}.", clock.short(until))));
    about.extend((!point.suspect.is_empty()).then(|| clock.sentence(&point.suspect)));
    about.extend(point.notes.iter().map(|note| clock.sentence(note)));
    about
}

fn chosen(point: &v1::Point, is_newest: bool, clock: &Clock) -> SelectedPoint {
    let age = clock.ago(&point.time);
    let age = if is_newest {
        format!("The newest, {age}.")
    } else {
        format!("{age}.")
    };
    let mut told = vec![age];
    told.extend(about(point, clock));
    SelectedPoint {
        id: point.id.clone(),
        time: clock.full(&point.time),
        about: told,
        is_held: !point.held.is_empty(),
        undo_until: match point.hidden_at.as_str() {
            "" => String::new(),
            _ => clock.short(&point.undo_until),
        },
        harmed: point.harmed,
        restore_url: url("/restore", &[("point", &point.id)]),
        files_url: url("/files", &[("point", &point.id)]),
    }
}

/// The URL of the item's page with this point selected.
pub(super) fn point_url(point: &v1::Point) -> String {
    let item = url(
        "/item",
        &[
            ("name", &point.item_name),
            ("vault", &point.vault),
            ("point", &point.id),
        ],
    );
    format!("{item}#points")
}

/// As [`point_url`], but a backup copy stays on the page of its source.
fn url_on_page(point: &v1::Point, ask: &RequestContext) -> String {
    let page = [
        ("name", ask.fields.get("name")),
        ("vault", ask.fields.get("vault")),
        ("point", &point.id),
    ];
    match point.origin.is_empty() {
        true => point_url(point),
        false => format!("{}#points", url("/item", &page)),
    }
}

fn points_title(item: &v1::Item) -> String {
    let copies = item
        .copies
        .iter()
        .map(|copies| format!(", {} in vault {}", count(copies.points), copies.vault));
    many(item.points, "recovery point") + &String::from_iter(copies)
}

/// Draws the timeline of points and failed backups.
fn line(points: &[v1::Point], jobs: &[v1::Job], chosen: &str, is_safe: bool, ask: &RequestContext) -> String {
    let clock = &ask.frame.clock;
    let dot = |point: &v1::Point| {
        let label = match point.held.as_str() {
            "" => clock.full(&point.time),
            held => format!("{}, legal hold: {held}", clock.full(&point.time)),
        };
        Some(Dot {
            time: point.time.parse().ok()?,
            label: if point.harmed {
                format!("{label}, damaged")
            } else {
                label
            },
            is_damaged: point.harmed,
            url: url_on_page(point, ask),
            is_held: !point.held.is_empty(),
            is_chosen: point.id == chosen,
        })
    };
    let dots: Vec<Dot> = points
        .iter()
        .filter(|point| point.hidden_at.is_empty())
        // A copy would cover the dot of its origin.
        .filter(|copy| {
            copy.origin.is_empty()
                || !points
                    .iter()
                    .any(|point| point.id == copy.origin && point.hidden_at.is_empty())
        })
        .filter_map(dot)
        .collect();
    let newest = points.iter().find(|point| point.hidden_at.is_empty());
    let failed = jobs
        .iter()
        .filter(|job| job.kind() == Some(JobKind::Backup) && job.state() == Some(JobState::Failed));
    let misses: Vec<(Timestamp, String)> = failed
        .filter_map(|job| {
            let why = format!("{}: no point, {}", clock.short(&job.ended), clock.sentence(&job.why));
            Some((job.ended.parse().ok()?, why))
        })
        .collect();
    let newest = newest.map_or_else(String::new, |point| clock.short(&point.time));
    draw::timeline(&dots, &misses, &newest, is_safe, ask.now)
}

fn alarm(item: &v1::Item, standing: ItemState, because: &[String], ask: &RequestContext) -> Option<Alarm> {
    let title = match standing {
        ItemState::Damaged => "Not safe: its newest point is damaged",
        ItemState::Failing => "Not safe: its last backup failed",
        ItemState::Late => "Not safe: its backup is late",
        ItemState::Never => "Not safe: it has never been backed up",
        ItemState::NeedsDrill => "Not safe: no drill has passed in time",
        ItemState::AtRisk => "Not safe: a restore may not be possible, or may lack a protection",
        _ => return None,
    };
    let clock = &ask.frame.clock;
    let newest = item.newest_time.parse::<Timestamp>().ok();
    let lost = newest.map(|newest| ask.now.duration_since(newest)).filter(|lost| {
        lost.is_positive() && !matches!(standing, ItemState::Damaged | ItemState::NeedsDrill | ItemState::AtRisk)
    });
    Some(Alarm {
        icon: standing.icon(),
        title,
        why: match because.first() {
            Some(first) => first.clone(),
            None => brief_why(item, standing, clock),
        },
        way_out: lost.map_or_else(String::new, |lost| {
            format!(
                "You can restore the point of {}. The changes of the {} since then would be lost.",
                clock.short(&item.newest_time),
                span(lost)
            )
        }),
    })
}

struct ConditionRow {
    kind: String,
    state: ConditionState,
    why: String,
    evidence: String,
    cure: String,
    /// Only if the user's role allows it.
    button: Option<CureButton>,
}

fn conditions(item: &v1::Item, frame: &Frame) -> Vec<ConditionRow> {
    let (clock, vault) = (&frame.clock, item.spec.as_ref().map_or("", |spec| &spec.vault));
    let button = |cure: Cure| CureButton::new(cure, if cure.is_for_item() { &item.id } else { vault }, &frame.who);
    let row = |condition: &v1::Condition| ConditionRow {
        button: condition
            .reason()
            .and_then(ConditionReason::cure)
            .map(button)
            .filter(CureButton::is_allowed),
        kind: condition.kind.clone(),
        state: condition.state().unwrap_or(ConditionState::Unknown),
        why: condition.why.clone(),
        evidence: if condition.evidence_at.is_empty() {
            String::new()
        } else {
            clock.short(&condition.evidence_at)
        },
        cure: condition.cure.clone(),
    };
    item.conditions.iter().map(row).collect()
}

fn drills(drills: Option<v1::ItemDrills>, clock: &Clock) -> Vec<(&'static str, String)> {
    let details = drills
        .into_iter()
        .flat_map(|drills| DrillsRow::from(drills).details(""));
    details
        .filter(|(_, value)| !value.is_empty())
        .map(|(label, value)| (label, clock.sentence(&value)))
        .collect()
}

/// `4 h 42 min`
fn span(span: SignedDuration) -> String {
    let minutes = span.as_mins();
    match minutes {
        ..60 => format!("{minutes} min"),
        60..2880 => format!("{} h {:02} min", minutes / 60, minutes % 60),
        _ => format!("{} days", minutes / 1440),
    }
}

fn disks(spec: &v1::ItemSpec) -> Vec<Disk> {
    let disk = |disk: &v1::AdminDisk| Disk {
        name: disk.name.clone(),
        format: disk.format.clone(),
        place: match spec.host.as_str() {
            "" => disk.path.clone(),
            host => format!("{host}:{}", disk.path),
        },
    };
    spec.disks.iter().map(disk).collect()
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    let (name, vault) = (ask.fields.get("name"), ask.fields.get("vault"));
    let has_hidden = ask.fields.is("hidden", "1");
    let get = v1::GetItemRequest {
        name: name.to_owned(),
        vault: vault.to_owned(),
    };
    let points = v1::ListPointsRequest {
        page_size: POINTS,
        item: name.to_owned(),
        vault: vault.to_owned(),
        hidden: has_hidden,
        with_copies: true,
        ..v1::ListPointsRequest::default()
    };
    let jobs = v1::ListJobsRequest {
        page_size: JOBS,
        item: name.to_owned(),
        vault: vault.to_owned(),
        ..v1::ListJobsRequest::default()
    };
    let found = try_join!(
        ask.api.get_item(get),
        ask.api.list_points(points),
        ask.api.list_jobs(jobs)
    );
    let (item, points, jobs) = match found {
        // Items in different vaults may share a name.
        Err(PageError::Refused { .. }) if vault.is_empty() => return Ok(Reply::Go(url("/items", &[("q", name)]))),
        found => found?,
    };
    let (points, jobs) = (points.points, jobs.jobs);
    let spec = item.spec.clone().unwrap_or_default();
    let standing = item_state(&item.state);
    let wanted = match ask.fields.get("point") {
        "" => item.newest_point.as_str(),
        point => point,
    };
    let known = points.iter().find(|point| point.id == wanted);
    let (explained, policy, point) = try_join!(
        explained(&ask, &item.id),
        policy(&ask, &spec.policy),
        older(&ask, wanted, known)
    )?;
    let mut other_vaults = ask.optional("StartBackupCopy", vault_names(&ask)).await;
    other_vaults.retain(|name| *name != spec.vault);
    let clock = &ask.frame.clock;
    let reasons: Vec<String> = explained.iter().map(|sentence| clock.sentence(sentence)).collect();
    let who = &ask.frame.who;
    let own = [("name", spec.name.as_str()), ("vault", spec.vault.as_str())];
    let with = |more: &[(&str, &str)]| format!("{}#points", url("/item", &[&own[..], more].concat()));
    let from = usize::try_from(ask.fields.number("from").unwrap_or(0)).unwrap_or(0);
    let turn = |from: usize| {
        with(&[
            ("list", "1"),
            ("hidden", ask.fields.get("hidden")),
            ("from", &from.to_string()),
        ])
    };
    let row = |point: &v1::Point| PointRow {
        time: clock.full(&point.time),
        url: url_on_page(point, &ask),
        about: match point.hidden_at.as_str() {
            "" => about(point, clock).join(" "),
            _ => format!(
                "Soft-deleted. You can undelete it until {}.",
                clock.short(&point.undo_until)
            ),
        },
        age: clock.ago(&point.time),
    };
    let is_table = ask.fields.is("list", "1") || has_hidden;
    let rows: Option<Vec<PointRow>> = is_table.then(|| points.iter().skip(from).take(ROWS).map(row).collect());
    let last = from + rows.as_ref().map_or(0, Vec::len);
    page(&Page {
        vault_url: url("/vault", &[("name", &spec.vault)]),
        policy_url: url("/policy", &[("name", &spec.policy)]),
        host: host_of(&item).to_owned(),
        host_url: url("/items", &[("host", host_of(&item))]),
        tags: spec
            .labels
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect(),
        standing,
        protected: item.protected,
        retired: item.retired.clone(),
        is_copy: !item.copy_of.is_empty(),
        alarm: alarm(&item, standing, &reasons, &ask),
        reasons,
        points: points_title(&item),
        line: line(&points, &jobs, wanted, !standing.is_unsafe(), &ask),
        chosen: point.map(|point| chosen(&point, point.id == item.newest_point, clock)),
        range: match last > from && points.len() > ROWS {
            true => format!("{} to {} of {}", from + 1, last, count(points.len() as u64)),
            false => String::new(),
        },
        rows,
        back: match from {
            0 => String::new(),
            from => turn(from.saturating_sub(ROWS)),
        },
        next: match is_table && last < points.len() {
            true => turn(last),
            false => String::new(),
        },
        table_url: match is_table {
            true => with(&[]),
            false => with(&[("list", "1")]),
        },
        hidden_url: with(&[("list", "1"), ("hidden", "1")]),
        has_hidden,
        jobs: jobs.iter().map(|job| job_row(job, clock)).collect(),
        jobs_url: url("/jobs", &[("item", &spec.name), ("vault", &spec.vault)]),
        words: policy,
        due: due(&item.next_due, &ask),
        disks: disks(&spec),
        excluded: spec
            .machine
            .as_ref()
            .map(|machine| machine.exclude_disks.join(", "))
            .unwrap_or_default(),
        warnings: item.warnings.iter().map(|warning| clock.sentence(warning)).collect(),
        machine: match &spec.machine {
            Some(machine) if machine.offered => String::from("offered by its platform"),
            Some(machine) => [&*machine.uuid, &machine.qmp, &machine.provider].concat(),
            None => String::new(),
        },
        change_url: url("/items/policy", &[("item", &item.id)]),
        command: format!("tresor backup --item {}", shell::word(&spec.name)),
        restore_why: who.may("StartRestore"),
        files_why: who.may("OpenFiles"),
        backup_why: who.may("StartBackup"),
        hold_why: who.may("HoldPoint"),
        remove_why: who.may("RemovePoint"),
        verify_why: who.may("StartVerify"),
        drill_why: who.may("StartDrill"),
        copy_target: (!other_vaults.is_empty()).then(|| Select::new("Vault", "to", "").names(&other_vaults)),
        conditions: conditions(&item, &ask.frame),
        drills: drills(item.drills.clone(), &ask.frame.clock),
        change_why: who.may("UpdateItem"),
        frame: ask.frame.titled(spec.name.as_str(), Section::Items),
        id: item.id,
        policy: spec.policy,
        name: spec.name,
        vault: spec.vault,
    })
}

/// When the next backup is due; empty if unknown.
fn due(time: &str, ask: &RequestContext) -> String {
    let clock = &ask.frame.clock;
    match time.parse::<Timestamp>() {
        Ok(due) if due <= ask.now => format!("A backup has been due since {}.", clock.short(time)),
        Ok(_) => format!("The next backup is due {}, at {}.", clock.ago(time), clock.short(time)),
        Err(_) => String::new(),
    }
}

fn job_row(job: &v1::Job, clock: &Clock) -> JobRow {
    let attempt = job.attempts.last();
    JobRow {
        url: job_url(job),
        kind: crate::labels::job_kind(&job.kind).to_owned(),
        started: clock.short(attempt.map_or(&job.created, |attempt| &attempt.started)),
        sign: sign(job),
        result: result(job, clock),
        took: took(attempt),
    }
}

async fn explained(ask: &RequestContext, id: &str) -> Result<Vec<String>, PageError> {
    let request = v1::ExplainRequest {
        kind: String::from("item"),
        name: id.to_owned(),
    };
    Ok(ask.api.explain(request).await?.because)
}

/// Describes a policy in sentences. Empty if the item has none.
async fn policy(ask: &RequestContext, name: &str) -> Result<Vec<String>, PageError> {
    if name.is_empty() {
        return Ok(Vec::new());
    }
    let request = v1::GetPolicyRequest { name: name.to_owned() };
    match ask.api.get_policy(request).await {
        // The policy was just renamed.
        Err(PageError::Missing(_)) => Ok(Vec::new()),
        policy => Ok(policy?.words),
    }
}

/// Returns `known`, or fetches a point that is older than the listed ones.
async fn older(ask: &RequestContext, wanted: &str, known: Option<&v1::Point>) -> Result<Option<v1::Point>, PageError> {
    if known.is_some() || wanted.is_empty() {
        return Ok(known.cloned());
    }
    let request = v1::GetPointRequest {
        name: wanted.to_owned(),
    };
    match ask.api.get_point(request).await {
        Err(PageError::Missing(_)) => Ok(None),
        point => point.map(Some),
    }
}

/// Unprotects an item. Its policy's retention still applies to its points.
pub(crate) async fn unprotect(ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::UnprotectItemRequest {
        idempotency_key: ask.key()?,
        name: ask.fields.get("item").to_owned(),
        vault: String::new(),
    };
    let item = ask.api.unprotect_item(request).await?;
    // The cluster deletes an unprotected item that has no points.
    Ok(Reply::Go(match item.points {
        0 => String::from("/items"),
        _ => item_url(&item.spec.unwrap_or_default()),
    }))
}

/// Protects an item again with its previous settings.
pub(crate) async fn protect(ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::GetItemRequest {
        name: ask.fields.get("item").to_owned(),
        vault: String::new(),
    };
    let spec = ask.api.get_item(request).await?.spec;
    let request = v1::ProtectItemRequest {
        idempotency_key: ask.key()?,
        no_policy: spec.as_ref().is_some_and(|spec| spec.policy.is_empty()),
        spec,
        also: false,
    };
    let item = ask.api.protect_item(request).await?;
    Ok(Reply::Go(item_url(&item.spec.unwrap_or_default())))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
