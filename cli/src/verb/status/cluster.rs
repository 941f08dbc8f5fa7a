//! `tresor status` of a cluster.

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::exit::Code;
use tresor_cli_base::screen::Answer;
use tresor_proto::v1::{self, GetStatusRequest};
use tresor_vocabulary::human::{self, Table};
use tresor_vocabulary::values::Verdict;

use super::layout::StatusText;
use crate::verb::coordinator::CoordinatorOutput;
use crate::verb::job::{self, JobOutput};
use crate::verb::output::some;
use crate::verb::vault::VaultOutput;
use crate::verb::worker::WorkerOutput;

/// Maximum rows in text output, per kind of problem and for running jobs. `--json` has all.
pub(super) const ROWS_SHOWN: usize = 30;
const NO_FILES: &str = "not installed; install the package tresor-files-image on a worker that others reach";

#[derive(Debug, Serialize)]
pub(super) struct NoteOutput {
    item: String,
    item_id: String,
    vault: String,
    why: Option<String>,
    newest_time: Option<String>,
    /// The time zone of the item's policy, for text output.
    #[serde(skip)]
    zone: String,
}

/// The answer to "is it safe?", as the cluster gives it.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct VerdictOutput {
    /// `safe`, `not safe` or `damaged`.
    pub(crate) state: String,
    pub(crate) summary: String,
}

impl From<v1::Verdict> for VerdictOutput {
    fn from(verdict: v1::Verdict) -> Self {
        Self {
            state: verdict.state,
            summary: verdict.summary,
        }
    }
}

/// Sets the exit code of `--check`. A missing verdict counts as not safe.
pub(super) fn checked(answer: Answer, check: bool, verdict: Option<&VerdictOutput>) -> Answer {
    match verdict.and_then(VerdictOutput::state) {
        Some(Verdict::Safe) => answer,
        Some(Verdict::Damaged) => answer.with_code_if(check, Code::Damage),
        Some(Verdict::NotSafe) | None => answer.with_code_if(check, Code::Failed),
    }
}

impl VerdictOutput {
    pub(crate) fn state(&self) -> Option<Verdict> {
        Verdict::of(&self.state)
    }
}

#[derive(Debug, Serialize)]
pub(super) struct StatusOutput {
    cluster: String,
    time: String,
    items: u64,
    /// None if the coordinators have an earlier version.
    pub(super) verdict: Option<VerdictOutput>,
    protected: u64,
    /// Items whose newest job failed.
    failing: Vec<NoteOutput>,
    late: Vec<NoteOutput>,
    /// Items without a drill that has passed in time.
    needs_drill: Vec<NoteOutput>,
    /// Items with another condition that is false or unknown.
    at_risk: Vec<NoteOutput>,
    /// Protected items without any point.
    never: Vec<NoteOutput>,
    /// Protected items without a policy.
    no_schedule: Vec<NoteOutput>,
    running: Vec<JobOutput>,
    queued: u64,
    /// Problems that need an operator.
    pub(super) warnings: Vec<String>,
    coordinators: Vec<CoordinatorOutput>,
    workers: Vec<WorkerOutput>,
    pub(super) vaults: Vec<VaultOutput>,
    /// Workers that can serve file-level restores now.
    file_workers: Vec<String>,
}

impl NoteOutput {
    fn is_of_same(&self, other: &Self) -> bool {
        (&self.item_id, &self.item, &self.vault) == (&other.item_id, &other.item, &other.vault)
    }
}

impl From<v1::ItemNote> for NoteOutput {
    fn from(note: v1::ItemNote) -> Self {
        Self {
            item: note.name,
            item_id: note.item,
            vault: note.vault,
            why: some(note.why),
            newest_time: some(note.newest),
            zone: note.zone,
        }
    }
}

impl From<v1::StatusReport> for StatusOutput {
    fn from(report: v1::StatusReport) -> Self {
        let notes = |notes: Vec<v1::ItemNote>| notes.into_iter().map(NoteOutput::from).collect();
        Self {
            cluster: report.cluster_name,
            time: report.time,
            items: report.items,
            verdict: report.verdict.map(VerdictOutput::from),
            protected: report.protected,
            failing: notes(report.failing),
            late: notes(report.late),
            needs_drill: notes(report.needs_drill),
            at_risk: notes(report.at_risk),
            never: notes(report.never),
            no_schedule: notes(report.unscheduled),
            running: report.running.into_iter().map(JobOutput::from).collect(),
            queued: report.queued,
            warnings: report.attention,
            coordinators: report.coordinators.into_iter().map(CoordinatorOutput::from).collect(),
            workers: report.workers.into_iter().map(WorkerOutput::from).collect(),
            vaults: report.vaults.into_iter().map(VaultOutput::from).collect(),
            file_workers: report.file_workers,
        }
    }
}

pub(super) async fn run(app: &App, cluster: &Cluster, check: bool) -> Result<Answer, CliError> {
    let shown = ask(cluster).await?;
    let answer = app.screen.answer(&shown, || text(&shown, app.now));
    Ok(checked(answer, check, shown.verdict.as_ref()))
}

pub(super) async fn ask(cluster: &Cluster) -> Result<StatusOutput, CliError> {
    let report = cluster.get_status(GetStatusRequest::default()).await;
    let report = report.doing(|| String::from("could not get the status"))?;
    Ok(StatusOutput::from(report))
}

fn text(shown: &StatusOutput, now: jiff::Timestamp) -> String {
    let text = StatusText {
        headline: format!("cluster {}: {}", shown.cluster, protection(shown)),
        members: nodes(shown),
        files: match shown.file_workers.as_slice() {
            [] if shown.workers.is_empty() => None,
            [] => Some(NO_FILES.to_owned()),
            workers => Some(format!("available on {}", human::many(workers.len(), "worker"))),
        },
        vaults: shown.vaults.iter().map(VaultOutput::row).collect(),
        report: Some(shown),
        warnings: &shown.warnings,
    };
    text.render(now)
}

/// An item with all its problems. Each problem has its own list, but the text names the item only once.
struct ItemProblems<'n> {
    note: &'n NoteOutput,
    states: Vec<String>,
    why: Vec<&'n str>,
}

impl<'n> ItemProblems<'n> {
    fn of(note: &'n NoteOutput) -> Self {
        Self {
            note,
            states: Vec::new(),
            why: Vec::new(),
        }
    }
}

/// The items with problems, and the running and waiting jobs.
pub(super) fn attention(shown: &StatusOutput, now: jiff::Timestamp) -> String {
    let mut text = String::new();
    let mut troubles: Vec<ItemProblems<'_>> = Vec::new();
    let mut more = String::new();
    for (state, notes) in [
        ("failing", &shown.failing[..]),
        ("late", &shown.late),
        ("never", &shown.never),
        ("needs-drill", &shown.needs_drill),
        ("at-risk", &shown.at_risk),
        ("no-schedule", &shown.no_schedule),
    ] {
        for note in notes.iter().take(ROWS_SHOWN) {
            let known = troubles.iter().position(|trouble| trouble.note.is_of_same(note));
            let at = known.unwrap_or_else(|| {
                troubles.push(ItemProblems::of(note));
                troubles.len() - 1
            });
            troubles[at].states.push(state.replace('-', " "));
            troubles[at].why.extend(note.why.as_deref());
        }
        if notes.len() > ROWS_SHOWN {
            let count = human::count((notes.len() - ROWS_SHOWN) as u64);
            more.push_str(&format!("and {count} more: tresor item list --state {state}\n"));
        }
    }
    if !troubles.is_empty() {
        let mut table = Table::new(&["item", "vault", "is", ">newest", ""]);
        for ItemProblems { note, states, why } in troubles {
            let newest = note.newest_time.as_deref().map(|time| human::ago(time, now));
            table.row([
                note.item.clone(),
                note.vault.clone(),
                states.join(", "),
                newest.unwrap_or_else(|| String::from("none")),
                human::in_zone(&why.join("; "), &note.zone),
            ]);
        }
        text.push_str(&format!("\n{}\n{more}", table.render()));
    }
    if !shown.running.is_empty() {
        let some = &shown.running[..shown.running.len().min(ROWS_SHOWN)];
        text.push_str(&format!("\n{}\n", job::table(some, now)));
    }
    let hidden = shown.running.len().saturating_sub(ROWS_SHOWN);
    match (hidden, shown.queued) {
        (0, 0) => {}
        (0, 1) => text.push_str("1 job waits\n"),
        (0, queued) => text.push_str(&format!("{} jobs wait\n", human::count(queued))),
        (hidden, queued) => text.push_str(&format!(
            "{} more jobs run, {} wait: tresor job list\n",
            human::count(hidden as u64),
            human::count(queued)
        )),
    }
    text
}

fn protection(shown: &StatusOutput) -> String {
    let (items, protected) = (human::count(shown.items), human::count(shown.protected));
    let summary = shown.verdict.as_ref().map(|verdict| human::plain(&verdict.summary));
    let summary = summary.unwrap_or_else(|| format!("{protected} of {items} items are protected"));
    match shown.items.saturating_sub(shown.protected) {
        _ if shown.items == 0 => format!("{summary}; `tresor item protect ITEM DISK…` protects an item"),
        0 => summary,
        not => format!(
            "{summary}; {} more only keep their points: tresor item list --state unprotected",
            human::count(not)
        ),
    }
}

/// One line about the cluster's members: `3 coordinators, c1 leads; 12 workers: 11 ready, 1 silent; 2 vaults`.
fn nodes(shown: &StatusOutput) -> String {
    let leader = shown.coordinators.iter().find(|coordinator| coordinator.leader);
    let leader = leader.map_or_else(
        || String::from("none leads"),
        |leader| format!("{} leads", human::plain(&leader.coordinator)),
    );
    let silent = shown
        .coordinators
        .iter()
        .filter(|coordinator| !coordinator.reachable)
        .count();
    let silent = match silent {
        0 => String::new(),
        count => format!(", {count} of them not answering"),
    };
    let mut states = std::collections::BTreeMap::new();
    for worker in &shown.workers {
        *states.entry(worker.state.as_str()).or_insert(0_u64) += 1;
    }
    let states: Vec<String> = states
        .iter()
        .map(|(state, count)| format!("{count} {}", human::plain(state)))
        .collect();
    let states = if states.is_empty() {
        String::new()
    } else {
        format!(": {}", states.join(", "))
    };
    let coordinators = match shown.coordinators.len() {
        // A limited caller sees none.
        0 => String::new(),
        count => format!("{}{silent}, {leader}; ", human::many(count, "coordinator")),
    };
    format!(
        "{coordinators}{}{states}; {}",
        human::many(shown.workers.len(), "worker"),
        human::many(shown.vaults.len(), "vault")
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verb::coordinator::tests::two;
    use crate::verb::job::running_job;

    fn note(name: &str, why: &str, newest: &str) -> v1::ItemNote {
        v1::ItemNote {
            item: "ab".repeat(16),
            name: name.to_owned(),
            vault: String::from("main"),
            why: why.to_owned(),
            newest: newest.to_owned(),
            ..Default::default()
        }
    }

    #[expect(clippy::unnecessary_wraps, reason = "the field is optional")]
    fn verdict(state: &str, summary: &str) -> Option<v1::Verdict> {
        Some(v1::Verdict {
            state: state.to_owned(),
            summary: summary.to_owned(),
        })
    }

    fn now() -> jiff::Timestamp {
        "2026-03-10T13:00:00Z".parse().expect("a time")
    }

    #[test]
    fn the_text_of_a_cluster_that_needs_a_person() {
        let worker = |state: &str| v1::Worker {
            state: state.to_owned(),
            ..Default::default()
        };
        let report = v1::StatusReport {
            time: String::from("2026-03-10T13:00:00Z"),
            cluster_name: String::from("prod"),
            items: 830,
            protected: 812,
            verdict: verdict("not safe", "3 of 812 items are not safe"),
            unscheduled: vec![
                note("lab-1", "it has no policy", "2026-03-01T00:00:00Z"),
                note("lab-2", "it has no policy", ""),
            ],
            never: vec![
                v1::ItemNote {
                    zone: String::from("Europe/Berlin"),
                    ..note("new-1", "due at 2026-03-11T02:30:00Z", "")
                },
                note("lab-2", "none is due", ""),
            ],
            late: vec![note("db-1", "no worker on kvm-9", "2026-03-07T02:30:00Z")],
            failing: vec![note("web-03", "disk /vm/web.img is missing", "2026-03-10T02:30:00Z")],
            running: vec![running_job()],
            queued: 4,
            attention: vec![String::from("coordinator c2 does not answer: start it, or remove it")],
            workers: vec![worker("ready"), worker("silent"), worker("ready")],
            coordinators: two().into(),
            vaults: vec![v1::Vault::default()],
            file_workers: vec![String::from("kvm-2")],
            ..Default::default()
        };
        insta::assert_snapshot!(text(&StatusOutput::from(report), now()), @"
        cluster prod: 3 of 812 items are not safe; 18 more only keep their points: tresor item list --state unprotected
        2 coordinators, 1 of them not answering, c1 leads; 3 workers: 2 ready, 1 silent; 1 vault
        file-level restore: available on 1 worker

        VAULT  STATE  STORE  ITEMS  POINTS  WRITTEN  TO FREE
                                 0

        ITEM    VAULT  IS                  NEWEST
        web-03  main   failing               10 h  disk /vm/web.img is missing
        db-1    main   late                   3 d  no worker on kvm-9
        new-1   main   never                 none  due at 2026-03-11T03:30:00+01:00
        lab-2   main   never, no schedule    none  none is due; it has no policy
        lab-1   main   no schedule            9 d  it has no policy

        JOB  WHAT              STATE    AGE  WORKER
        812  backup of web-03  running  1 h  kvm-2   3.0 GiB of 20.0 GiB
        4 jobs wait

        warning: coordinator c2 does not answer: start it, or remove it
        ");
    }

    #[test]
    fn a_cluster_that_is_well_says_so_in_two_lines() {
        let report = v1::StatusReport {
            cluster_name: String::from("prod"),
            items: 2,
            protected: 2,
            verdict: verdict("safe", "all 2 items are safe"),
            coordinators: vec![two()[0].clone()],
            ..Default::default()
        };
        insta::assert_snapshot!(text(&StatusOutput::from(report), now()), @"
        cluster prod: all 2 items are safe
        1 coordinator, c1 leads; 0 workers; 0 vaults
        ");
    }

    #[test]
    fn a_vault_with_space_to_free_has_a_line() {
        let wait = v1::SweepWait {
            bytes: 12 << 30,
            goes_at: String::from("2026-03-11T13:00:00Z"),
            ..Default::default()
        };
        let vault = v1::Vault {
            name: String::from("main"),
            sweep: Some(v1::Sweep {
                waits: vec![wait],
                ..Default::default()
            }),
            ..Default::default()
        };
        let report = v1::StatusReport {
            cluster_name: String::from("prod"),
            items: 2,
            protected: 2,
            verdict: verdict("safe", "all 2 items are safe"),
            vaults: vec![vault, v1::Vault::default()],
            ..Default::default()
        };
        insta::assert_snapshot!(text(&StatusOutput::from(report), now()), @"
        cluster prod: all 2 items are safe
        0 workers; 2 vaults

        VAULT  STATE  STORE  ITEMS  POINTS  WRITTEN  TO FREE
        main                     0
                                 0
        vault main: 12.0 GiB will be freed in 24 h
        ");
    }

    #[test]
    fn of_many_late_items_some_are_named_and_the_rest_counted() {
        let report = v1::StatusReport {
            items: 40,
            protected: 40,
            late: (0..ROWS_SHOWN + 7).map(|n| note(&format!("vm-{n}"), "", "")).collect(),
            ..Default::default()
        };
        let text = text(&StatusOutput::from(report), now());
        assert!(text.contains("and 7 more: tresor item list --state late"), "{text}");
        assert_eq!(text.matches("vm-").count(), ROWS_SHOWN);
    }
}
