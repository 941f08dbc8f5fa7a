//! The overview: the cluster's verdict, and the problems that need attention.

use askama::Template;
use futures::try_join;
use tresor_proto::v1;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::values::{CauseKind, Cure, ItemState, JobKind};

use super::first_steps::{Checklist, Progress as FirstSteps};
use super::items::{by_state, url_of};
use super::job_display::{Progress, job_url, place, progress, result, sign, subject};
use super::vaults::{Row as Vault, StatusBadge, row as vault_row};
use crate::ask::RequestContext;
use crate::clock::Clock;
use crate::cures::CureButton;
use crate::draw;
use crate::frame::{CurrentUser, Frame, Section, not_safe};
use crate::labels::{Appearance, count, item_state, job_kind, many, url};
use crate::reply::{PageError, Reply, page};

/// Running jobs that the page shows.
const JOBS: u32 = 5;
const VAULTS: usize = 3;
/// Causes that the page shows. The cluster lists only a few unrelated items, and counts the rest.
const CAUSES: usize = 20;

/// The headline with the verdict.
#[derive(Debug, PartialEq, Eq)]
struct VerdictHeadline {
    icon: &'static str,
    tone: &'static str,
    title: String,
    text: String,
}

struct State {
    standing: ItemState,
    count: String,
    url: String,
}

struct Action {
    text: String,
    url: String,
    /// Why the user lacks permission.
    why: Option<String>,
    class: &'static str,
}

/// One cause of unsafe items.
struct CauseRow {
    icon: &'static str,
    tone: &'static str,
    what: String,
    why: String,
    actions: Vec<Action>,
    cures: Vec<CureButton>,
    command: String,
}

struct Running {
    subject: String,
    url: String,
    about: String,
    progress: Option<Progress>,
}

/// The last verify or restore, as evidence that points are restorable.
struct RestoreEvidence {
    what: &'static str,
    sign: StatusBadge,
    about: String,
    url: String,
}

struct Tonight {
    percent: u64,
    text: String,
}

#[derive(Template)]
#[template(path = "overview.html")]
struct Page {
    frame: Frame,
    answer: Option<VerdictHeadline>,
    share: String,
    states: Vec<State>,
    needs: Vec<CauseRow>,
    /// The number of causes, for the heading.
    causes: String,
    nights: String,
    nights_text: String,
    tonight: Option<Tonight>,
    running: Vec<Running>,
    running_text: String,
    proofs: Vec<RestoreEvidence>,
    vaults: Vec<Vault>,
    checklist: Checklist,
    /// The number of VMs that nobody protects; empty if there is none.
    unprotected: String,
    lacks_channel: bool,
}

/// A standby site protects no item of its own, and needs no first steps.
fn standby_answer(vaults: &[v1::Vault]) -> Option<VerdictHeadline> {
    let vault = vaults
        .iter()
        .find(|vault| vault.state() == Some(tresor_vocabulary::values::VaultState::Standby))?;
    Some(VerdictHeadline {
        icon: "never",
        tone: "soft",
        title: format!("This site is the standby of vault {}", vault.name),
        text: String::from("The page Recovery shows whether it is ready."),
    })
}

/// The cluster's verdict, with a sentence about the other items. None if nothing is protected and nothing is wrong.
fn answer(verdict: &v1::Verdict, counts: &v1::ItemCounts) -> Option<VerdictHeadline> {
    let unscheduled = match counts.no_schedule {
        0 => String::new(),
        1 => String::from(" 1 item has no policy, so it is backed up only on demand."),
        some => format!(
            " {} have no policy, so they are backed up only on demand.",
            many(some, "item")
        ),
    };
    let mut title = verdict.summary.clone();
    if let Some(first) = title.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    let (icon, tone, text) = match (verdict.is_safe(), counts.ok) {
        (true, 0) if counts.no_schedule == 0 => return None,
        (true, 0) => {
            title = String::from("No backups are scheduled");
            ("late", "warn", String::new())
        }
        (true, _) => ("ok", "good", String::from("All scheduled backups are up to date.")),
        (_, 0) => ("failing", "bad", String::new()),
        (_, 1) => ("failing", "bad", String::from("1 item meets its policy.")),
        (_, ok) => ("failing", "bad", format!("{} meet their policies.", many(ok, "item"))),
    };
    Some(VerdictHeadline {
        icon,
        tone,
        title,
        text: format!("{text}{unscheduled}").trim_start().to_owned(),
    })
}

/// Derives a verdict from the counts, because older coordinators send none.
fn by_counts(counts: &v1::ItemCounts) -> v1::Verdict {
    let (state, summary) = match (not_safe(counts), counts.ok + counts.no_schedule + not_safe(counts)) {
        (0, 1) => ("safe", String::from("your item is safe")),
        (0, all) => ("safe", format!("all {} are safe", many(all, "item"))),
        (1, all) => ("not safe", format!("1 of {} is not safe", many(all, "item"))),
        (some, all) => (
            "not safe",
            format!("{} of {} are not safe", count(some), many(all, "item")),
        ),
    };
    let state = state.to_owned();
    v1::Verdict { state, summary }
}

fn actions(cause: &v1::Cause, who: &CurrentUser) -> Vec<Action> {
    let mut actions = Vec::new();
    let mut add = |text: String, url: String, why: Option<String>| {
        let class = if actions.is_empty() && cause.items > 0 {
            "main"
        } else {
            ""
        };
        actions.push(Action { text, url, why, class });
    };
    let name = cause.name.as_str();
    match &cause.which {
        _ if cause.kind() == Some(CauseKind::Item) && !name.is_empty() => {
            add(format!("Open {name}"), url("/item", &[("name", name)]), None);
        }
        Some(which) if cause.items > 0 => {
            let items = match cause.items {
                1 => String::from("item"),
                count => many(count, "item"),
            };
            add(format!("Show the {items}"), url_of(which), None);
        }
        _ => {}
    }
    match cause.kind() {
        // A warning's cure leads to a better page than a list.
        _ if name.is_empty() && cause.cure().is_some() => {}
        Some(CauseKind::Host) if cause.items > 0 => {
            // Include the host's items that have not missed a backup yet.
            let there = url("/restore-many", &[("all", "1"), ("host", name)]);
            add(String::from("Restore them elsewhere…"), there, who.may_restore_many());
        }
        Some(CauseKind::Limit) => add(String::from("See the limits"), String::from("/cluster#limits"), None),
        Some(CauseKind::Store | CauseKind::Vault | CauseKind::Damage | CauseKind::Quota) if !name.is_empty() => {
            add(format!("Open vault {name}"), url("/vault", &[("name", name)]), None);
        }
        Some(CauseKind::Host | CauseKind::Cluster) => {
            add(String::from("See the cluster"), String::from("/cluster"), None);
        }
        Some(CauseKind::Store | CauseKind::Vault | CauseKind::Damage | CauseKind::Quota) => {
            add(String::from("See the vaults"), String::from("/vaults"), None);
        }
        Some(CauseKind::Item) | None => {}
    }
    actions
}

fn cures(cause: &v1::Cause, who: &CurrentUser) -> Vec<CureButton> {
    let back_up = || {
        let which = cause.which.as_ref().filter(|_| cause.items > 0)?;
        Some(CureButton::back_up_all(&which.vault, &which.state, who))
    };
    let own = match (cause.cure(), cause.cure_subject.as_str()) {
        (Some(Cure::BackUp), "") => back_up(),
        // The cause's own link leads there.
        (Some(Cure::ShowVault), vault) if vault == cause.name => None,
        (cure, subject) => cure.map(|cure| CureButton::new(cure, subject, who)),
    };
    let of_damage = back_up().filter(|_| cause.kind() == Some(CauseKind::Damage));
    of_damage.into_iter().chain(own).collect()
}

/// A warning is one text with its advice. Only its first clause makes a heading.
fn heading_and_details(cause: &v1::Cause) -> (&str, &str) {
    let clauses = [". ", "; ", ": "]
        .into_iter()
        .filter_map(|end| cause.what.split_once(end));
    let first = clauses.min_by_key(|(heading, _)| heading.len());
    first
        .filter(|_| cause.why.is_empty())
        .unwrap_or((&cause.what, &cause.why))
}

fn need(cause: &v1::Cause, frame: &Frame) -> CauseRow {
    let (icon, tone) = match cause.state.as_str() {
        "warning" => ("late", "warn"),
        state => (item_state(state).icon(), item_state(state).tone()),
    };
    let (what, why) = heading_and_details(cause);
    CauseRow {
        icon,
        tone,
        what: frame.clock.sentence(what),
        why: frame.clock.sentence(why),
        actions: actions(cause, &frame.who),
        cures: cures(cause, &frame.who),
        command: cause.hint.clone(),
    }
}

fn tonight(tonight: v1::Tonight, clock: &Clock) -> Option<Tonight> {
    let v1::Tonight { done, to_come, ends } = tonight;
    let all = done + to_come;
    let ends = match ends.as_str() {
        "" => String::new(),
        ends => format!(" The last one ends at about {}.", clock.short(ends)),
    };
    (all > 0).then(|| Tonight {
        percent: done * 100 / all,
        text: format!(
            "{} backed up in the last 12 hours, {} due in the next 12.{ends}",
            many(done, "item"),
            count(to_come)
        ),
    })
}

fn nights_text(nights: &[v1::Night]) -> String {
    let sum = |of: fn(&v1::Night) -> u64| -> u64 { nights.iter().map(of).sum() };
    let (failed, done) = (sum(|night| night.failed), sum(|night| night.done));
    match failed {
        0 => format!("None of {} failed.", count(done)),
        failed => format!("{} of {} failed.", count(failed), count(done + failed)),
    }
}

/// Summarises the newest completed job of a kind.
fn proof(what: &'static str, jobs: &[v1::Job], clock: &Clock) -> Option<RestoreEvidence> {
    let job = jobs.first()?;
    let about = match job.kind() {
        Some(JobKind::Restore) => format!("{}, {}", subject(job), place(job)),
        Some(JobKind::Drill) => format!("{} {}", subject(job), result(job, clock)),
        _ => result(job, clock),
    };
    Some(RestoreEvidence {
        what,
        sign: sign(job),
        about: format!("{}: {about}", clock.short(&job.ended)),
        url: job_url(job),
    })
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    let newest = |kind: &str| v1::ListJobsRequest {
        page_size: 1,
        kind: kind.to_owned(),
        state: String::from("done"),
        ..v1::ListJobsRequest::default()
    };
    let running = v1::ListJobsRequest {
        page_size: JOBS,
        state: String::from("running"),
        count: true,
        ..v1::ListJobsRequest::default()
    };
    let api = &ask.api;
    let (status, running, verified, restored, drilled, first_steps) = try_join!(
        api.get_status(v1::GetStatusRequest { brief: true }),
        api.list_jobs(running),
        api.list_jobs(newest("verify")),
        api.list_jobs(newest("restore")),
        api.list_jobs(newest("drill")),
        FirstSteps::fetch(&ask),
    )?;
    if status.counts.is_none() && status.items > 0 {
        let why = "this cluster is older than its console, and does not report the states of its items";
        return Err(PageError::refused(Kind::Invalid, why, "upgrade its coordinators"));
    }
    let frame = &ask.frame;
    let clock = &frame.clock;
    let counts = status.counts.unwrap_or_default();
    let states = by_state(&counts);
    let protected: Vec<(ItemState, u64)> = states
        .iter()
        .copied()
        .filter(|(standing, _)| *standing != ItemState::Unprotected)
        .collect();
    let proofs = [
        proof("Verified", &verified.jobs, clock),
        proof("Restored", &restored.jobs, clock),
        proof("Drilled", &drilled.jobs, clock),
    ];
    let running_rows = running.jobs.iter().map(|job| Running {
        subject: subject(job),
        url: job_url(job),
        about: format!("{} {}", job_kind(&job.kind), place(job)),
        progress: progress(job, ask.now),
    });
    let verdict = status.verdict.unwrap_or_else(|| by_counts(&counts));
    page(&Page {
        answer: answer(&verdict, &counts).or_else(|| standby_answer(&first_steps.vaults)),
        share: draw::share(&protected),
        states: states
            .iter()
            .map(|(standing, number)| State {
                standing: *standing,
                count: count(*number),
                url: url("/items", &[("state", standing.word())]),
            })
            .collect(),
        needs: status
            .causes
            .iter()
            .take(CAUSES)
            .map(|cause| need(cause, frame))
            .collect(),
        causes: many(status.causes.len() as u64, "cause"),
        nights: match status.nights.as_slice() {
            [] => String::new(),
            nights => draw::nights(nights),
        },
        nights_text: nights_text(&status.nights),
        tonight: status.tonight.and_then(|known| tonight(known, clock)),
        running: running_rows.collect(),
        running_text: match running.running {
            0 => String::from("All jobs"),
            running => format!("All {}", many(running, "job")),
        },
        proofs: proofs.into_iter().flatten().collect(),
        checklist: first_steps.checklist(frame),
        unprotected: match status.new_machines {
            0 => String::new(),
            some => many(some, "VM"),
        },
        lacks_channel: !first_steps.has_channel && !frame.who.is_limited,
        vaults: first_steps.vaults.into_iter().take(VAULTS).map(vault_row).collect(),
        frame: ask.frame.titled("Overview", Section::Overview),
    })
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod fleet_tests;
#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
