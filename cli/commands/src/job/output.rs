//! Output format of a job.

use jiff::Timestamp;
use serde::Serialize;
use tresor_console::report::recovery::DrillRow;
use tresor_proto::v1;
use tresor_vocabulary::human::{self, Table};
use tresor_vocabulary::values::{JobKind, JobState};

use super::wait::is_serving;
use crate::output::{ServedOutput, how_read, some};

#[derive(Debug, Serialize)]
pub struct JobOutput {
    pub job: u64,
    kind: String,
    pub state: String,
    vault: String,
    item: Option<String>,
    point: Option<String>,
    target: Option<String>,
    priority: i32,
    created: String,
    not_before: Option<String>,
    ended: Option<String>,
    why: Option<String>,
    cancel_requested: bool,
    worker: Option<String>,
    stage: Option<String>,
    bytes_done: u64,
    bytes_total: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    seconds_left: Option<u64>,
    /// The latest error after which a running job has repeated a request to a store.
    #[serde(skip_serializing_if = "Option::is_none")]
    retried_error: Option<String>,
    counts: Option<CountsOutput>,
    pub findings: u64,
    /// None if the cluster does not have the details, or not any more.
    disks: Option<Vec<DiskOutput>>,
    /// The point's disks that are currently exported.
    served: Vec<ServedOutput>,
    #[serde(skip_serializing_if = "Option::is_none")]
    drill: Option<DrillRow>,
    attempts: Vec<AttemptOutput>,
    /// The time zone of the item's policy, for text output.
    #[serde(skip)]
    zone: String,
}

/// How much data a finished job moved.
#[derive(Debug, Serialize)]
pub(crate) struct CountsOutput {
    bytes_read: u64,
    bytes_new: u64,
    bytes_stored: u64,
    bytes_logical: u64,
    elapsed_ms: u64,
}

/// A disk that the last attempt read or wrote.
#[derive(Debug, Serialize)]
struct DiskOutput {
    name: String,
    size: u64,
    /// For a VM: "changes" for an incremental read, or the reason for a full read.
    read: Option<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct AttemptOutput {
    attempt: u32,
    worker: String,
    epoch: u64,
    started: String,
    ended: Option<String>,
    failure: Option<String>,
    kind: Option<String>,
    hint: Option<String>,
}

impl From<v1::JobCounts> for CountsOutput {
    fn from(counts: v1::JobCounts) -> Self {
        Self {
            bytes_read: counts.bytes_read,
            bytes_new: counts.bytes_new,
            bytes_stored: counts.bytes_stored,
            bytes_logical: counts.bytes_logical,
            elapsed_ms: counts.took_ms,
        }
    }
}

impl From<v1::DiskReport> for DiskOutput {
    fn from(disk: v1::DiskReport) -> Self {
        Self {
            name: disk.name,
            size: disk.size,
            read: some(disk.read),
        }
    }
}

impl From<v1::Attempt> for AttemptOutput {
    fn from(attempt: v1::Attempt) -> Self {
        Self {
            attempt: attempt.number,
            worker: attempt.worker,
            epoch: attempt.epoch,
            started: attempt.started,
            ended: some(attempt.ended),
            failure: some(attempt.failure),
            kind: some(attempt.kind),
            hint: some(attempt.hint),
        }
    }
}

impl AttemptOutput {
    /// One line with the attempt and its outcome.
    pub(super) fn headline(&self) -> String {
        let end = match (&self.ended, &self.failure) {
            (None, _) => String::from("runs"),
            (Some(ended), None) => format!("ended {ended}"),
            (Some(ended), Some(failure)) => format!("failed {ended}: {}", human::plain(failure)),
        };
        let worker = human::plain(&self.worker);
        format!("attempt {} on {worker}, begun {}, {end}", self.attempt, self.started)
    }
}

impl From<v1::Job> for JobOutput {
    fn from(job: v1::Job) -> Self {
        Self {
            job: job.id,
            kind: job.kind,
            state: job.state,
            vault: job.vault,
            item: some(job.item),
            point: some(job.point),
            target: some(job.target),
            priority: job.priority,
            created: job.created,
            not_before: some(job.not_before),
            ended: some(job.ended),
            why: some(job.why),
            cancel_requested: job.cancel_requested,
            worker: some(job.worker),
            stage: some(job.stage),
            retried_error: some(job.retried_error),
            bytes_done: job.bytes_done,
            bytes_total: job.bytes_total,
            seconds_left: Some(job.seconds_left).filter(|seconds| *seconds > 0),
            // A job that has moved nothing yet has no counts.
            counts: job
                .counts
                .filter(|counts| *counts != v1::JobCounts::default())
                .map(CountsOutput::from),
            findings: job.findings,
            drill: job.drill.map(DrillRow::from),
            disks: job
                .report
                .map(|report| report.disks.into_iter().map(DiskOutput::from).collect()),
            served: job.served.into_iter().map(ServedOutput::from).collect(),
            attempts: job.attempts.into_iter().map(AttemptOutput::from).collect(),
            zone: job.zone,
        }
    }
}

/// The job in a few words: `backup of web-03`, `verify of vault main`.
pub(crate) fn about(kind: &str, item: Option<&str>, vault: &str) -> String {
    let what = match item {
        Some(item) => item.to_owned(),
        None if vault.is_empty() => return kind.to_owned(),
        None => format!("vault {vault}"),
    };
    human::plain(&format!("{kind} of {what}"))
}

impl JobOutput {
    pub fn about(&self) -> String {
        let about = about(&self.kind, self.item.as_deref(), &self.vault);
        // The target of a plan's job names its task.
        match self
            .target
            .as_ref()
            .filter(|_| JobKind::of(&self.kind) == Some(JobKind::Recovery))
        {
            Some(task) => format!("{about}: {}", human::plain(task)),
            None => about,
        }
    }

    pub(super) fn state(&self) -> Option<JobState> {
        JobState::of(&self.state)
    }

    /// Whether a cancel request is waiting for the worker. Queued jobs count too, because some jobs keep a process between attempts.
    pub(super) fn is_being_cancelled(&self) -> bool {
        self.cancel_requested && self.state().is_some_and(|state| !state.has_ended())
    }

    /// Whether this is an instant recovery whose VM runs on disks that are still being restored.
    pub(super) fn runs_machine(&self) -> bool {
        JobKind::of(&self.kind) == Some(JobKind::Restore) && self.stage.as_deref().is_some_and(is_serving)
    }

    /// When the job may start, if that is later than its creation.
    fn waits_until(&self) -> Option<&str> {
        let (until, time) = (self.not_before.as_deref()?, |text: &str| {
            text.parse::<jiff::Timestamp>().ok()
        });
        (self.state() == Some(JobState::Queued) && time(until) > time(&self.created)).then_some(until)
    }

    /// Formats a time in the zone of the item's policy.
    fn there(&self, time: &str) -> String {
        human::in_zone(time, &self.zone)
    }

    /// The state of the job in a few words.
    fn standing(&self) -> String {
        let mut text = match (self.state(), self.bytes_total) {
            (Some(JobState::Running), _) if let Some(error) = &self.retried_error => format!("retrying: {error}"),
            (Some(JobState::Running), 0) => self.stage.clone().unwrap_or_else(|| self.state.clone()),
            (Some(JobState::Running), total) => format!("{} of {}", human::size(self.bytes_done), human::size(total)),
            (Some(JobState::Failed | JobState::Cancelled), _) => self.why.clone().unwrap_or_default(),
            (Some(JobState::Done), _) if self.findings > 0 => human::many(self.findings as usize, "finding"),
            (Some(JobState::Done), _) => self
                .counts
                .as_ref()
                .map(|counts| human::elapsed(counts.elapsed_ms))
                .unwrap_or_default(),
            (Some(JobState::Queued) | None, _) => match (self.waits_until(), &self.why) {
                (Some(until), Some(why)) => format!("again at {}: {why}", self.there(until)),
                (Some(until), None) => format!("not before {}", self.there(until)),
                (None, why) => why.clone().unwrap_or_default(),
            },
        };
        if self.is_being_cancelled() {
            let comma = if text.is_empty() { "" } else { ", " };
            text.push_str(&format!("{comma}being cancelled"));
        }
        text
    }

    pub fn text(&self) -> String {
        let counts = self.counts.as_ref();
        let moved = counts.map(|counts| {
            format!(
                "{} read, {} new, {} stored, in {}",
                human::size(counts.bytes_read),
                human::size(counts.bytes_new),
                human::size(counts.bytes_stored),
                human::elapsed(counts.elapsed_ms)
            )
        });
        let state = match self.is_being_cancelled() {
            true => format!("{}, being cancelled", self.state),
            false => self.state.clone(),
        };
        let progress = match (self.state(), self.bytes_total) {
            (Some(JobState::Running), total) if total > 0 => {
                format!("{} of {}", human::size(self.bytes_done), human::size(total))
            }
            _ => String::new(),
        };
        let progress = match self.seconds_left.map(human::time_left) {
            Some(left) if progress.is_empty() => left,
            Some(left) => format!("{progress}, {left}"),
            None => progress,
        };
        // A divided job has counted only the requests of its batches so far.
        let moved = moved.filter(|_| progress.is_empty());
        let disk = |disk: &DiskOutput| {
            let read = how_read(disk.read.as_deref());
            format!("{} {}{read}", disk.name, human::size(disk.size))
        };
        let disks: Vec<String> = self.disks.iter().flatten().map(disk).collect();
        let served: Vec<&str> = self.served.iter().map(|disk| disk.address.as_str()).collect();
        let text = |value: &Option<String>| value.clone().unwrap_or_default();
        let mut shown = human::pairs(&[
            ("job", format!("{}, {}", self.job, self.about())),
            ("state", state),
            ("why", text(&self.why)),
            ("drill", self.drill.as_ref().map(DrillRow::summary).unwrap_or_default()),
            ("vault", self.vault.clone()),
            ("point", text(&self.point)),
            ("target", text(&self.target)),
            ("created", self.there(&self.created)),
            ("not before", self.there(self.waits_until().unwrap_or_default())),
            ("ended", self.there(&text(&self.ended))),
            ("priority", self.priority.to_string()),
            ("worker", text(&self.worker)),
            ("stage", text(&self.stage)),
            ("retrying", text(&self.retried_error)),
            ("progress", progress),
            ("moved", moved.unwrap_or_default()),
            ("disks", disks.join(", ")),
            ("served", served.join(", ")),
            (
                "findings",
                if self.findings > 0 {
                    human::count(self.findings)
                } else {
                    String::new()
                },
            ),
        ]);
        if self.attempts.is_empty() {
            return shown;
        }
        let mut table = Table::new(&[">attempt", "worker", "started", "ended", "failure"]);
        for attempt in &self.attempts {
            let text = |value: &Option<String>| value.clone().unwrap_or_default();
            table.row([
                attempt.attempt.to_string(),
                attempt.worker.clone(),
                self.there(&attempt.started),
                self.there(&text(&attempt.ended)),
                text(&attempt.failure),
            ]);
        }
        shown.push_str("\n\n");
        shown.push_str(&table.render());
        if let Some(hint) = self.attempts.last().and_then(|last| last.hint.as_deref()) {
            shown.push_str(&format!("\nhint: {}", human::plain(hint)));
        }
        shown
    }
}

pub fn table(jobs: &[JobOutput], now: Timestamp) -> String {
    let mut table = Table::new(&[">job", "what", "state", ">age", "worker", ""]);
    for job in jobs {
        table.row([
            job.job.to_string(),
            job.about(),
            job.state.clone(),
            human::ago(&job.created, now),
            job.worker.clone().unwrap_or_default(),
            job.standing(),
        ]);
    }
    table.render()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::running_job as running;

    #[test]
    fn the_text_of_a_job_that_runs_for_the_second_time() {
        insta::assert_snapshot!(JobOutput::from(running()).text(), @"
        job       812, backup of web-03
        state     running
        vault     main
        created   2026-03-10T12:00:00Z
        priority  5
        worker    kvm-2
        stage     reading
        progress  3.0 GiB of 20.0 GiB

        ATTEMPT  WORKER  STARTED               ENDED                 FAILURE
              1  kvm-1   2026-03-10T12:00:01Z  2026-03-10T12:00:31Z  the lease ran out
              2  kvm-2   2026-03-10T12:01:00Z
        ");
    }

    #[test]
    fn a_backup_of_a_machine_says_how_each_disk_was_read() {
        let disk = |name: &str, read: &str| v1::DiskReport {
            name: name.to_owned(),
            size: 1 << 30,
            read: read.to_owned(),
            ..Default::default()
        };
        let job = v1::Job {
            report: Some(v1::Report {
                disks: vec![disk("vda", "changes"), disk("vdb", "it is new"), disk("old", "")],
                ..Default::default()
            }),
            ..running()
        };
        let text = JobOutput::from(job).text();
        assert!(
            text.contains("vda 1.0 GiB (changes), vdb 1.0 GiB (all of it: it is new), old 1.0 GiB\n"),
            "{text}"
        );
    }

    #[test]
    fn the_table_of_jobs_says_how_each_stands() {
        let job = |id, state: &str| v1::Job {
            id,
            state: state.to_owned(),
            ..running()
        };
        let failed = v1::Job {
            why: String::from("no worker reaches kvm-7"),
            worker: String::new(),
            ..job(9, "failed")
        };
        let done = v1::Job {
            kind: String::from("verify"),
            item: String::new(),
            findings: 3,
            ..job(7, "done")
        };
        let asked = |id, state| v1::Job {
            cancel_requested: true,
            ..job(id, state)
        };
        let again = v1::Job {
            why: String::from("no space in s3://b"),
            not_before: String::from("2026-03-10T12:10:00Z"),
            worker: String::new(),
            ..job(8, "queued")
        };
        let there = v1::Job {
            zone: String::from("Asia/Tokyo"),
            id: 6,
            ..again.clone()
        };
        let (ends, waits) = (asked(11, "running"), asked(5, "queued"));
        let jobs: Vec<JobOutput> = [ends, job(10, "queued"), failed, again, done, there, waits]
            .map(JobOutput::from)
            .into();
        let now: Timestamp = "2026-03-10T13:00:00Z".parse().expect("a time");
        insta::assert_snapshot!(table(&jobs, now), @"
        JOB  WHAT                  STATE    AGE  WORKER
         11  backup of web-03      running  1 h  kvm-2   3.0 GiB of 20.0 GiB, being cancelled
         10  backup of web-03      queued   1 h  kvm-2
          9  backup of web-03      failed   1 h          no worker reaches kvm-7
          8  backup of web-03      queued   1 h          again at 2026-03-10T12:10:00Z: no space in s3://b
          7  verify of vault main  done     1 h  kvm-2   3 findings
          6  backup of web-03      queued   1 h          again at 2026-03-10T21:10:00+09:00: no space in s3://b
          5  backup of web-03      queued   1 h  kvm-2   being cancelled
        ");
    }
}
