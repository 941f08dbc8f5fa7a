//! Counts jobs that end. Only the leader counts, so all coordinators together count each job once. Jobs that end while
//! the leader changes are missing.

use std::collections::BTreeSet;

use prometheus::{CounterVec, HistogramOpts, HistogramVec, Opts, Registry};
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::Work;
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::rows::{Job, JobState};
use tresor_coordinator_state::work::WORDS;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::failure;
use tresor_vocabulary::ids::JobId;

use super::page::{float, registered, seconds};

/// Maximum jobs counted per poll, which holds the state lock. The rest wait for the next poll.
const JOBS: usize = 10_000;

/// Buckets of job duration, in seconds: from an unchanged disk to a first backup over a slow network.
const TOOK: [f64; 9] = [1.0, 5.0, 15.0, 60.0, 300.0, 900.0, 3600.0, 14_400.0, 43_200.0];
/// Buckets of queue time, in seconds: from an idle worker to a night of queued backups.
const WAITED: [f64; 9] = [0.1, 0.5, 1.0, 5.0, 30.0, 120.0, 600.0, 3600.0, 28_800.0];

#[derive(Debug)]
pub(super) struct EndedJobMetrics {
    jobs: CounterVec,
    took: HistogramVec,
    waited: HistogramVec,
    attempts_failed: CounterVec,
    bytes: CounterVec,
    findings: CounterVec,
    /// The latest end time seen, and the jobs that ended at that time. None before the first poll.
    seen: Option<(Time, BTreeSet<JobId>)>,
}

fn outcome(state: JobState) -> Option<&'static str> {
    match state {
        JobState::Done { .. } => Some("done"),
        JobState::Failed => Some("failed"),
        JobState::Cancelled => Some("cancelled"),
        JobState::Queued { .. } | JobState::Leased => None,
    }
}

impl EndedJobMetrics {
    pub(super) fn new(registry: &Registry) -> Self {
        let counter = |name: &str, help: &str, labels: &[&str]| {
            registered(registry, CounterVec::new(Opts::new(name, help), labels))
        };
        let histogram = |name: &str, help: &str, buckets: &[f64]| {
            let options = HistogramOpts::new(name, help).buckets(buckets.to_vec());
            registered(registry, HistogramVec::new(options, &["kind"]))
        };
        let jobs = counter(
            "tresor_coordinator_jobs_ended_total",
            "Jobs that ended while this coordinator led, by kind and outcome: done, failed (after all attempts), cancelled.",
            &["kind", "outcome"],
        );
        // Export zero from the start: Prometheus sees no increase in a series that begins at 1.
        for kind in WORDS.iter().copied() {
            for outcome in ["done", "failed", "cancelled"] {
                jobs.with_label_values(&[kind, outcome]).inc_by(0.0);
            }
        }
        let findings = counter(
            "tresor_coordinator_verify_findings_total",
            "Problems that successful verifies found.",
            &[],
        );
        findings.with_label_values(&[] as &[&str]).inc_by(0.0);
        let attempts_failed = counter(
            "tresor_coordinator_attempts_failed_total",
            "Failed attempts of ended jobs, by kind of job and kind of failure. `lost`: the worker went offline.",
            &["kind", "reason"],
        );
        for kind in WORDS.iter().copied() {
            attempts_failed
                .with_label_values(&[kind, failure::Kind::Lost.word()])
                .inc_by(0.0);
        }
        let took = histogram(
            "tresor_coordinator_job_seconds",
            "Duration of the last attempt of ended jobs, by kind.",
            &TOOK,
        );
        let waited = histogram(
            "tresor_coordinator_job_wait_seconds",
            "How long ended jobs had waited for their first attempt, by kind.",
            &WAITED,
        );
        for kind in WORDS.iter().copied() {
            _ = (took.with_label_values(&[kind]), waited.with_label_values(&[kind]));
        }
        Self {
            jobs,
            took,
            waited,
            attempts_failed,
            bytes: counter(
                "tresor_coordinator_job_bytes_total",
                "Bytes of successful jobs, by kind of job: logical (the disks' size), read, new (new chunks of backups, or bytes that restores wrote), stored (put into the store).",
                &["kind", "what"],
            ),
            findings,
            seen: None,
        }
    }

    /// Counts jobs that ended since the last poll, if this coordinator `leads`. The first poll skips jobs that ended before startup.
    pub(super) fn look(&mut self, state: &State, leads: bool) {
        let Some((time, seen)) = self.seen.take() else {
            let newest = state.last_ended().unwrap_or(Time(i64::MIN));
            let then = state.ended_since(newest).map(|(_, id)| id).collect();
            self.seen = Some((newest, then));
            return;
        };
        let (mut newest, mut then) = (time, seen.clone());
        // Several jobs may share an end time, so remember the ids of the latest ones.
        let ended = state
            .ended_since(time)
            .filter(|(at, id)| *at > time || !seen.contains(id));
        for (at, id) in ended.take(JOBS) {
            if at > newest {
                newest = at;
                then.clear();
            }
            then.insert(id);
            if let (true, Some(job)) = (leads, state.jobs().get(&id)) {
                self.count(job);
            }
        }
        self.seen = Some((newest, then));
    }

    fn count(&self, job: &Job) {
        let kind = job.spec.work.profile().word;
        let Some(outcome) = outcome(job.state) else {
            return;
        };
        self.jobs.with_label_values(&[kind, outcome]).inc();
        if let Some(first) = job
            .attempts
            .first()
            .filter(|_| job.attempts_made as usize == job.attempts.len())
        {
            let ready = job.created.max(job.spec.not_before);
            let waited = seconds(first.started.since(ready).max(0));
            self.waited.with_label_values(&[kind]).observe(waited);
        }
        if let Some(last) = job.attempts.last()
            && let Some(ended) = last.ended
        {
            let took = seconds(ended.since(last.started).max(0));
            self.took.with_label_values(&[kind]).observe(took);
        }
        for failure in job.attempts.iter().filter_map(|attempt| attempt.failure.as_ref()) {
            let labels = [kind, failure.kind.word()];
            self.attempts_failed.with_label_values(&labels).inc();
        }
        if !matches!(job.state, JobState::Done { .. }) {
            return;
        }
        let Counts {
            bytes_logical,
            bytes_read,
            bytes_new,
            bytes_stored,
            ..
        } = job.counts;
        for (what, bytes) in [
            ("logical", bytes_logical),
            ("read", bytes_read),
            ("new", bytes_new),
            ("stored", bytes_stored),
        ] {
            self.bytes.with_label_values(&[kind, what]).inc_by(float(bytes));
        }
        if matches!(job.spec.work, Work::Verify(_)) {
            self.findings
                .with_label_values(&[] as &[&str])
                .inc_by(float(job.findings));
        }
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::rpc::metrics::page::encode;
    use tresor_coordinator_state::testing::Story;

    struct Watched {
        registry: Registry,
        ended: EndedJobMetrics,
    }

    impl Watched {
        fn new() -> Self {
            let registry = Registry::new();
            let ended = EndedJobMetrics::new(&registry);
            Self { registry, ended }
        }

        fn done(&self) -> u64 {
            let text = encode(&self.registry);
            let line = r#"tresor_coordinator_jobs_ended_total{kind="backup",outcome="done"} "#;
            let found = text.lines().find_map(|found| found.strip_prefix(line));
            found.map_or(0, |count| count.parse().unwrap())
        }
    }

    #[test]
    fn each_job_that_ends_is_counted_once_by_who_leads() {
        let mut story = Story::new();
        let web = story.protect("web", None);
        story.backs_up(web);
        let (mut leader, mut follower) = (Watched::new(), Watched::new());
        leader.ended.look(&story.state, true);
        follower.ended.look(&story.state, false);
        assert_eq!(leader.done(), 0, "it ended before");
        // At the time of the last one, and later.
        story.backs_up(web);
        leader.ended.look(&story.state, true);
        leader.ended.look(&story.state, true);
        assert_eq!(leader.done(), 1);
        story.advance(60_000);
        story.backs_up(web);
        story.backs_up(web);
        leader.ended.look(&story.state, true);
        assert_eq!(leader.done(), 3);
        follower.ended.look(&story.state, false);
        assert_eq!(follower.done(), 0);
        // The lead changes: what the former leader counted is not counted again.
        follower.ended.look(&story.state, true);
        assert_eq!(follower.done(), 0);
        story.backs_up(web);
        follower.ended.look(&story.state, true);
        assert_eq!(follower.done(), 1);
    }

    #[test]
    fn a_failure_is_counted_by_its_kind() {
        let mut story = Story::new();
        let web = story.protect("web", None);
        let mut watched = Watched::new();
        watched.ended.look(&story.state, true);
        story.fails(web);
        watched.ended.look(&story.state, true);
        let text = encode(&watched.registry);
        assert!(
            text.contains(r#"tresor_coordinator_jobs_ended_total{kind="backup",outcome="failed"} 1"#),
            "{text}"
        );
        assert!(
            text.contains("tresor_coordinator_attempts_failed_total{kind=\"backup\",reason="),
            "{text}"
        );
    }
}
