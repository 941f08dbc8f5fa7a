//! Formats jobs for display: subject, progress and result. Pure.

use jiff::Timestamp;
use tresor_proto::v1;
use tresor_vocabulary::human;
use tresor_vocabulary::values::{JobKind, JobState};

use super::vaults::StatusBadge;
use crate::clock::Clock;
use crate::labels::{many, url};
use crate::report::recovery::DrillRow;

/// Seconds that a job must run before its rate is estimated.
const BEGUN: i64 = 10;

pub(super) struct Progress {
    pub(super) percent: u64,
    /// `3.4 TiB of 4.1 TiB, 310.0 MiB/s`
    pub(super) text: String,
    /// `about 12 min left`; empty if unknown.
    pub(super) left: String,
}

/// A running job's progress; none until its total is known.
pub(super) fn progress(job: &v1::Job, now: Timestamp) -> Option<Progress> {
    if job.state() != Some(JobState::Running) || job.bytes_total == 0 {
        return None;
    }
    let done = job.bytes_done.min(job.bytes_total);
    let percent = u64::try_from(u128::from(done) * 100 / u128::from(job.bytes_total)).unwrap_or(100);
    let mut progress = Progress {
        percent,
        text: format!("{} of {}", human::size(done), human::size(job.bytes_total)),
        left: String::new(),
    };
    let begun = job.attempts.last().and_then(|attempt| attempt.started.parse().ok());
    let seconds = begun.map_or(0, |begun: Timestamp| now.duration_since(begun).as_secs());
    if job.seconds_left > 0 || seconds >= BEGUN && done > 0 {
        // The leader knows the rate better, because an attempt may resume earlier work.
        let rate = match job.seconds_left {
            0 => done as f64 / seconds as f64,
            left => (job.bytes_total - done).max(1) as f64 / left as f64,
        };
        let left = (job.bytes_total - done) as f64 / rate;
        progress.text = format!("{}, {}/s", progress.text, human::size(rate as u64));
        progress.left = human::time_left(left as u64);
    }
    Some(progress)
}

/// The item of a job, or its vault.
pub(super) fn subject(job: &v1::Job) -> String {
    match job.item.as_str() {
        "" if job.vault.is_empty() => format!("job {}", job.id),
        "" => format!("vault {}", job.vault),
        item => item.to_owned(),
    }
}

pub(super) fn job_url(job: &v1::Job) -> String {
    url("/job", &[("id", &job.id.to_string())])
}

/// Where the job runs, or a restore's target; empty if not assigned yet.
pub(super) fn place(job: &v1::Job) -> String {
    let last = job.attempts.last().map_or("", |attempt| attempt.worker.as_str());
    match (job.target.as_str(), job.worker.as_str(), last) {
        (target, ..) if job.kind() == Some(JobKind::Restore) && !target.is_empty() => format!("to {target}"),
        ("", "", "") => String::new(),
        (target, "", "") => format!("on {target}"),
        (_, "", last) => format!("on {last}"),
        (_, worker, _) => format!("on {worker}"),
    }
}

/// The badge of a state alone.
pub(super) fn sign_of_state(state: Option<JobState>) -> StatusBadge {
    sign(&v1::Job {
        state: state.unwrap_or(JobState::Queued).into(),
        ..Default::default()
    })
}

pub(super) fn sign(job: &v1::Job) -> StatusBadge {
    let (icon, tone) = match job.state() {
        Some(JobState::Done) if job.findings > 0 => ("late", "warn"),
        Some(JobState::Done) => ("ok", "good"),
        Some(JobState::Failed) => ("failing", "bad"),
        Some(JobState::Running) => ("jobs", ""),
        Some(JobState::Cancelled) => ("off", "soft"),
        Some(JobState::Queued) | None => ("never", "soft"),
    };
    let word = match job.state() {
        Some(JobState::Queued) => "waiting",
        Some(JobState::Done) if job.findings > 0 => "found damage",
        Some(JobState::Running) if job.cancel_requested => "cancelling",
        _ => &job.state,
    };
    StatusBadge {
        icon,
        tone,
        word: word.to_owned(),
    }
}

/// The job's result, stage or full error, as a sentence.
pub(super) fn result(job: &v1::Job, clock: &Clock) -> String {
    let counts = job.counts.unwrap_or_default();
    match (job.state(), job.kind()) {
        (Some(JobState::Done), Some(JobKind::Drill)) => job
            .drill
            .clone()
            .map_or_else(|| String::from("passed"), |drill| DrillRow::from(drill).summary()),
        (Some(JobState::Done), Some(JobKind::Verify)) => match job.findings {
            0 => String::from("no errors"),
            findings => format!("{} found", many(findings, "verify error")),
        },
        (Some(JobState::Done), Some(JobKind::Backup)) if counts.bytes_logical > 0 => format!(
            "{} new of {}, {} stored",
            human::size(counts.bytes_new),
            human::size(counts.bytes_logical),
            human::size(counts.bytes_stored)
        ),
        (Some(JobState::Done), Some(JobKind::Restore)) if counts.bytes_logical > 0 => format!(
            "{} of disk, {} read from the vault",
            human::size(counts.bytes_logical),
            human::size(counts.bytes_read)
        ),
        (Some(JobState::Running), _) if !job.retried_error.is_empty() => {
            format!("retrying: {}", clock.sentence(&job.retried_error))
        }
        (Some(JobState::Queued), _) if !job.why.is_empty() => {
            format!(
                "retries at {}: {}",
                clock.short(&job.not_before),
                clock.sentence(&job.why)
            )
        }
        (Some(JobState::Running), Some(JobKind::Claim)) => String::from("setting up"),
        (Some(JobState::Running), _) => job.stage.clone(),
        _ => clock.sentence(&job.why),
    }
}

/// An attempt's duration; empty if it has not ended.
pub(super) fn took(attempt: Option<&v1::Attempt>) -> String {
    let time = |text: &str| text.parse::<Timestamp>().ok();
    let span = attempt.and_then(|attempt| time(&attempt.started).zip(time(&attempt.ended)));
    span.map_or_else(String::new, |(started, ended)| {
        let milliseconds = ended.duration_since(started).as_millis();
        human::elapsed(u64::try_from(milliseconds).unwrap_or(0))
    })
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
pub(super) mod tests {
    use super::*;
    use crate::testing::frame;

    /// A backup that began 100 seconds before the time of all tests.
    pub(in crate::pages) fn running(item: &str) -> v1::Job {
        v1::Job {
            id: 812,
            kind: String::from("backup"),
            vault: String::from("main"),
            item: item.to_owned(),
            state: String::from("running"),
            created: String::from("2026-12-21T02:11:00Z"),
            worker: String::from("kvm-31"),
            stage: String::from("reading"),
            bytes_done: 25 << 30,
            bytes_total: 100 << 30,
            attempts: vec![v1::Attempt {
                number: 1,
                worker: String::from("kvm-31"),
                started: String::from("2026-12-21T02:11:01Z"),
                ..v1::Attempt::default()
            }],
            ..v1::Job::default()
        }
    }

    #[test]
    fn progress_is_bytes_of_a_known_total() {
        let now = "2026-12-21T02:12:41Z".parse().unwrap();
        let mut job = running("web");
        let progress = |job: &v1::Job| progress(job, now);
        let known = progress(&job).unwrap();
        assert_eq!(known.percent, 25);
        assert_eq!(known.text, "25.0 GiB of 100.0 GiB, 256.0 MiB/s");
        assert_eq!(known.left, "about 5 min left");
        job.bytes_done = 0;
        assert_eq!(progress(&job).unwrap().left, "", "nobody can tell yet");
        job.bytes_done = u64::MAX;
        assert_eq!(progress(&job).unwrap().percent, 100, "a disk may grow");
        job.bytes_total = 0;
        assert!(progress(&job).is_none());
    }

    #[test]
    fn what_came_of_a_job_is_said() {
        let clock = frame().clock;
        let counts = v1::JobCounts {
            bytes_new: 3 << 30,
            bytes_logical: 61 << 30,
            bytes_stored: 1 << 30,
            ..v1::JobCounts::default()
        };
        let job = |kind: &str, state: &str, why: &str| v1::Job {
            kind: kind.to_owned(),
            state: state.to_owned(),
            why: why.to_owned(),
            not_before: String::from("2026-12-21T02:20:00Z"),
            counts: Some(counts),
            ..v1::Job::default()
        };
        for (kind, state, why, said) in [
            ("backup", "done", "", "3.0 GiB new of 61.0 GiB, 1.0 GiB stored"),
            ("verify", "done", "", "no errors"),
            ("backup", "failed", "disk root is gone", "disk root is gone"),
            ("backup", "queued", "kvm-1 is away", "retries at 03:20: kvm-1 is away"),
            ("backup", "queued", "", ""),
        ] {
            assert_eq!(result(&job(kind, state, why), &clock), said);
        }
        assert_eq!(sign(&job("backup", "queued", "")).word, "waiting");
        assert_eq!(took(running("web").attempts.last()), "", "it has not ended");
    }
}
