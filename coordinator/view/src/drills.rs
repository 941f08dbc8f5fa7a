//! Converts the settings and records of drills from and to messages.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use tresor_coordinator_leader::drills::{Proof, deadline, proof};
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::Work;
use tresor_coordinator_state::drills::{CHECKS_MAX, DrillChecks, DrillRecord, DrillSchedule};
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::rows::{Item, Job};
use tresor_proto::drill::Check;
use tresor_proto::v1;
use tresor_vocabulary::ids::{ItemId, JobId, hex};

use super::error::RequestError;
use super::fields::{span, span_text, time_text};
use super::policy::windows;

const SECOND: i64 = 1000;
const DAY: i64 = 24 * 3600 * SECOND;

#[doc(hidden)]
pub fn span_within(field: &'static str, text: &str, range: RangeInclusive<i64>) -> Result<Option<i64>, RequestError> {
    match span(field, text)? {
        Some(span) if !range.contains(&span) => {
            let rule = format!(
                "must be from {} to {}",
                span_text(*range.start()),
                span_text(*range.end())
            );
            Err(RequestError::invalid(field, rule))
        }
        span => Ok(span),
    }
}

/// Parses how long a drill keeps its VM.
pub fn keep(text: &str) -> Result<i64, RequestError> {
    Ok(span_within("keep", text, SECOND..=7 * DAY)?.unwrap_or(0))
}

pub fn checks(message: Option<&v1::DrillChecks>) -> Result<DrillChecks, RequestError> {
    let Some(message) = message else {
        return Ok(DrillChecks::default());
    };
    if message.checks.len() > CHECKS_MAX {
        return Err(RequestError::invalid("checks", format!("must be {CHECKS_MAX} at most")));
    }
    let checks = message
        .checks
        .iter()
        .map(|text| text.parse().map(|check: Check| check.to_string()));
    let mut checks: Vec<String> = checks
        .collect::<Result<_, String>>()
        .map_err(|why| RequestError::invalid("checks", why))?;
    let mut known = BTreeSet::new();
    checks.retain(|check| known.insert(check.clone()));
    Ok(DrillChecks {
        checks,
        timeout: span_within("timeout", &message.timeout, SECOND..=DAY / 4)?,
    })
}

/// Parses a policy's drills. The outer `None` means "not specified".
pub fn schedule(policy: Option<&v1::PolicySpec>) -> Result<Option<Option<DrillSchedule>>, RequestError> {
    const EVERY: &str = "spec.drills.every";
    let Some(message) = policy.and_then(|policy| policy.drills.as_ref()) else {
        return Ok(None);
    };
    if message.every == "off" {
        return Ok(Some(None));
    }
    let every = span_within(EVERY, &message.every, 60 * SECOND..=366 * DAY)?;
    Ok(Some(Some(DrillSchedule {
        every: every.ok_or_else(|| RequestError::invalid(EVERY, "is missing; drills need an interval, such as 7d"))?,
        windows: windows("spec.drills.windows", &message.windows)?,
        checks: checks(message.checks.as_ref())?,
    })))
}

fn checks_message(checks: &DrillChecks) -> v1::DrillChecks {
    v1::DrillChecks {
        checks: checks.checks.clone(),
        timeout: checks.timeout.map(span_text).unwrap_or_default(),
    }
}

pub(crate) fn schedule_message(schedule: &DrillSchedule) -> v1::DrillSchedule {
    v1::DrillSchedule {
        every: span_text(schedule.every),
        windows: schedule.windows.clone(),
        checks: Some(checks_message(&schedule.checks)),
    }
}

/// Describes a policy's drills in one sentence.
pub fn words(schedule: &DrillSchedule) -> String {
    let mut text = format!(
        "A drill boots each item from its newest point every {}",
        span_text(schedule.every)
    );
    if !schedule.windows.is_empty() {
        text.push_str(&format!(", starting within {}", schedule.windows.join("; ")));
    }
    match schedule.checks.checks.as_slice() {
        [] => format!("{text}, and asks its guest agent."),
        checks => format!("{text}, and checks {}.", checks.join(", ")),
    }
}

fn record(record: &DrillRecord) -> v1::Drill {
    let report = record.report.clone();
    let checks = report.checks.into_iter().map(|(check, result)| v1::CheckResult {
        check,
        result: result.word().to_owned(),
    });
    v1::Drill {
        job: record.job.0,
        time: record.time.to_string(),
        point: record.point.to_string(),
        point_time: record.point_time.to_string(),
        manifest: hex(&record.manifest),
        worker: record.worker.clone(),
        hash: record.hash(),
        report: Some(v1::DrillReport {
            result: report.result.word().to_owned(),
            reason: report.reason,
            checks: checks.collect(),
            recovery_ms: report.recovery_ms,
            memory: report.memory,
            machine: report.machine,
            screenshot: report.screenshot,
            screenshot_hash: report.screenshot_hash,
        }),
    }
}

/// The result of a job's newest attempt.
pub(crate) fn of_job(state: &State, id: JobId, job: &Job) -> Option<v1::Drill> {
    let Work::Drill(drill) = &job.spec.work else {
        return None;
    };
    let found = state.item_drills(drill.item)?.of_job(id)?;
    (found.time >= job.attempts.last()?.started).then(|| record(found))
}

pub(crate) fn of_item(state: &State, id: ItemId, item: &Item, now: Time) -> Option<v1::ItemDrills> {
    let (row, deadline) = (state.item_drills(id), deadline(state, id, item));
    (row.is_some() || deadline.is_some()).then(|| v1::ItemDrills {
        state: proof(state, id, item, now).word().to_owned(),
        why: unproven_because(state, id, item, now),
        last: row.and_then(|row| row.last.as_deref()).map(record),
        last_pass: row.and_then(|row| row.passed.as_deref()).map(record),
        deadline: time_text(deadline),
        checks: row.map(|row| checks_message(&row.checks)),
    })
}

/// Why an item's recovery is not proven; empty if it is, or need not be.
pub fn unproven_because(state: &State, id: ItemId, item: &Item, now: Time) -> String {
    let last = state
        .item_drills(id)
        .and_then(|row| row.last.as_deref())
        .filter(|last| !last.report.reason.is_empty());
    let last = last
        .map(|last| format!("; job {}: {}", last.job, last.report.reason))
        .unwrap_or_default();
    match proof(state, id, item, now) {
        Proof::Failed(failed) => format!("its drill failed (job {}): {}", failed.job, failed.report.reason),
        Proof::Overdue(deadline) => format!("a drill had to pass by {deadline}{last}"),
        Proof::Unproven => format!("no drill has passed yet{last}"),
        Proof::Passed | Proof::Exempt => String::new(),
    }
}
