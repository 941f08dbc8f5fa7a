//! Explains why a job waits, still runs, or failed.

use tresor_coordinator_leader::placement::{Unfit, WaitReason, explain};
use tresor_coordinator_leader::presence::LastProgress;
use tresor_coordinator_leader::relays::relays;
use tresor_coordinator_state::entry::{Actor, Time};
use tresor_coordinator_state::rows::{Attempt, Job, JobState};
use tresor_coordinator_state::work::JobSubjectNames;
use tresor_coordinator_state::{State, logs};
use tresor_vocabulary::failure;
use tresor_vocabulary::ids::JobId;

use super::Explanation;
use crate::convert;
use crate::error::{RequestError, found, shown};
use crate::policy::span_in_words;
use crate::status::ClusterView;

/// How long after an attempt's end its log may still arrive, milliseconds. Workers give up sooner.
const ON_ITS_WAY_MS: i64 = 15_000;
/// Up to this many workers are listed with their reasons. More are counted by reason.
const WORKERS_NAMED: usize = 10;

fn what(state: &State, id: JobId, job: &Job) -> String {
    let items = job.spec.work.all_items();
    let item = match convert::item_of(state, job) {
        Some(item) => convert::item_name(state, item),
        None if items.is_empty() => String::from("?"),
        None => convert::items_text(state, &items),
    };
    let names = JobSubjectNames {
        vault_id: job.spec.vault,
        vault: convert::vault_name(state, job.spec.vault),
        item,
        shorten: shown,
    };
    let does = job.spec.work.kind().describe(state, &names);
    match job.state {
        JobState::Failed => format!("job {id} {does}; it has failed"),
        other => format!("job {id} {does}; it is {}", convert::job_state_text(other)),
    }
}

pub fn explain_job(seen: ClusterView<'_>, id: JobId) -> Result<Explanation, RequestError> {
    let state = seen.state;
    let job = found(state.jobs().get(&id), "job", id)?;
    let mut because = match job.state {
        JobState::Queued { .. } => waits(seen, id, job),
        JobState::Leased => runs(seen, id, job),
        JobState::Done { point } => match point {
            Some(point) => vec![format!("It made point {point}.")],
            None if job.findings > 0 => vec![format!("It found {} damaged points.", job.findings)],
            None => vec![String::from("It succeeded.")],
        },
        JobState::Failed => failed(job),
        JobState::Cancelled => vec![String::from("It was cancelled.")],
    };
    because.extend(attempts(state, job));
    because.push(match job.spec.occurrence {
        Some(occurrence) => format!("It was queued at {} by the schedule, for {occurrence}.", job.created),
        None => match job.by {
            Actor::Token(token) => format!(
                "It was queued at {} by {} ({}).",
                job.created,
                state.token_name(token),
                job.by
            ),
            _ => format!("It was queued at {} by {}.", job.created, job.by),
        },
    });
    Ok(Explanation {
        what: what(state, id, job),
        because,
    })
}

fn waits(seen: ClusterView<'_>, id: JobId, job: &Job) -> Vec<String> {
    let mut because = Vec::new();
    if job.cancel_requested {
        because.push(String::from(
            "It is being cancelled: its worker has to end its process, and does so when no VM needs it. If that host never returns, cancel the job again. VMs that ran on the point then lose their disks.",
        ));
    }
    let waiting = explain(seen.state, seen.presence, seen.plans, id, seen.now, seen.now_ms);
    match &waiting {
        Some(WaitReason::Next) => because.push(String::from("It is about to begin.")),
        Some(waiting) => because.push(format!("It waits: {waiting}.")),
        None => {}
    }
    match waiting {
        Some(WaitReason::NoWorker(workers)) => because.extend(unfit(&workers)),
        Some(WaitReason::Next) => {
            because.extend(match before(seen, id, job) {
                0 => None,
                1 => Some(String::from("One more job of the same or a higher priority waits.")),
                more => Some(format!("{more} more jobs of the same or a higher priority wait.")),
            });
        }
        _ => {}
    }
    because
}

/// Counts the jobs that could be chosen before this one.
fn before(seen: ClusterView<'_>, id: JobId, job: &Job) -> usize {
    let others = seen.state.open_jobs().filter(|other| *other != id);
    others
        .filter_map(|other| seen.state.jobs().get(&other))
        .filter(|other| match other.state {
            JobState::Queued { not_before } => not_before <= seen.now && other.spec.urgency() >= job.spec.urgency(),
            _ => false,
        })
        .count()
}

/// Lists each worker's reason, or counts the workers by reason if there are many.
fn unfit(workers: &[(String, Unfit)]) -> Vec<String> {
    if workers.len() <= WORKERS_NAMED {
        return workers
            .iter()
            .map(|(name, why)| format!("Worker {name} {why}."))
            .collect();
    }
    // First name the workers that could do the job later, because waiting helps with them.
    let kind = |unfit: &Unfit| match unfit {
        Unfit::Busy => (0, String::from("are at their limit of concurrent jobs")),
        Unfit::Elsewhere => (1, String::from("let others try first, which may do it better")),
        Unfit::Faulty => (1, String::from("have a fault, and leave the job to a healthy worker")),
        Unfit::Silent => (2, String::from("are offline")),
        Unfit::NoGateway => (
            2,
            String::from("are source workers, and no gateway of the vault is online"),
        ),
        Unfit::Distrusted(_) => (9, String::from("are not trusted with this job")),
        Unfit::Limited { limit, max } => (0, format!("wait: {limit} is limited to {max} jobs at a time")),
        Unfit::Drained => (3, String::from("drain")),
        Unfit::NoJobs => (7, String::from("run no jobs")),
        Unfit::Old => (
            3,
            String::from("run an older version, which does not know all that this cluster does"),
        ),
        Unfit::Store(url) => (4, format!("do not reach {url}")),
        Unfit::Label(wanted) => (5, format!("have no label {wanted}")),
        Unfit::Host(wanted) => (6, format!("do not run on {wanted}, where the disks are")),
        Unfit::Provider(name) => (6, format!("do not have the provider {name}")),
        Unfit::OtherCopy(problem) => (5, format!("have a copy of the VM that may be outdated: {problem}")),
        Unfit::Manager(why) => (0, format!("wait for the manager of the VM: {why}")),
        Unfit::Maintenance => (0, String::from("run maintenance, and have no room beside it")),
        Unfit::NoMaintenance => (5, String::from("have the label tresor.maintenance=off")),
        Unfit::Ephemeral => (6, String::from("are ephemeral, so they host no VM")),
        Unfit::Machine => (6, String::from("do not have the VM now")),
    };
    let mut counts = std::collections::BTreeMap::new();
    for (_, unfit) in workers {
        *counts.entry(kind(unfit)).or_insert(0_usize) += 1;
    }
    let told = counts
        .into_iter()
        .map(|((_, why), count)| format!("{count} workers {why}."));
    told.collect()
}

fn runs(seen: ClusterView<'_>, id: JobId, job: &Job) -> Vec<String> {
    let Some(attempt) = job.running() else {
        return Vec::new();
    };
    let worker = convert::worker_name(seen.state, attempt.worker);
    let mut because = vec![format!(
        "It has been running on worker {worker} since {}.",
        attempt.started
    )];
    if let Some(progress) = seen.presence.progress(id).filter(|progress| !progress.stage.is_empty()) {
        because.push(format!(
            "The worker says: {}, {} of {} bytes.",
            shown(&progress.stage),
            progress.bytes_done,
            progress.bytes_total
        ));
        if !progress.retried_error.is_empty() {
            because.push(format!(
                "It has retried this error: {}.",
                shown(&progress.retried_error)
            ));
        }
    }
    let helpers = Vec::from_iter(
        seen.state
            .helpers_of(id)
            .map(|helper| convert::worker_name(seen.state, helper)),
    );
    match helpers.len() {
        0 => {}
        1..=WORKERS_NAMED => because.push(format!("Other workers run batches of it: {}.", helpers.join(", "))),
        count => because.push(format!("{count} other workers run batches of it.")),
    }
    for (store, relays) in relays(seen.state, seen.presence, attempt.worker, job, seen.now_ms) {
        let row = seen.state.stores().get(&job.spec.vault);
        let url = row
            .and_then(|row| row.stores.get(&store))
            .map_or("?", |store| store.url.as_str());
        let names = relays.iter().map(|relay| convert::worker_name(seen.state, *relay));
        because.push(format!(
            "Worker {worker} does not reach {}. What it needs of there comes through: {}.",
            shown(url),
            names.collect::<Vec<_>>().join(", ")
        ));
    }
    if !seen.presence.is_present(seen.state, attempt.worker, seen.now_ms) {
        because.push(format!(
            "Worker {worker} is offline. When its lease ends, another worker tries the job again."
        ));
    }
    if job.cancel_requested {
        because.push(String::from(
            "It is being cancelled. It ends with the next heartbeat of its worker, or with its lease.",
        ));
    }
    because
}

fn failed(job: &Job) -> Vec<String> {
    let of_attempt = job.attempts.last().and_then(|attempt| attempt.failure.as_ref());
    let Some(failure) = job.failure.as_ref().or(of_attempt) else {
        return vec![String::from("It failed.")];
    };
    let mut because = vec![format!("It failed: {}.", shown(&failure.message).trim_end_matches('.'))];
    if !failure.hint.is_empty() {
        because.push(format!("What to do: {}.", shown(&failure.hint).trim_end_matches('.')));
    }
    because.push(match failure.kind {
        _ if matches!(job.spec.work, tresor_coordinator_state::command::Work::Drill(_)) => {
            String::from("A drill has one attempt. A policy with drills repeats it later.")
        }
        failure::Kind::Invalid => {
            String::from("Another attempt would fail in the same way, so change the request first.")
        }
        kind => format!(
            "It was tried {}, and there are no more attempts after a failure of the kind {}.",
            times(job.attempts_made),
            kind.word()
        ),
    });
    because
}

fn times(count: u32) -> String {
    match count {
        1 => String::from("once"),
        count => format!("{count} times"),
    }
}

/// Describes failed attempts, the newest first. Skips the last attempt of a failed job, which `failed` describes.
fn attempts(state: &State, job: &Job) -> Vec<String> {
    let told = usize::from(job.state == JobState::Failed);
    let failed = |attempt: &Attempt| {
        let failure = attempt.failure.as_ref()?;
        let ended = attempt.ended?;
        Some(format!(
            "An attempt on worker {} failed at {ended} after {}: {}.",
            convert::worker_name(state, attempt.worker),
            span_in_words(ended.since(attempt.started)),
            shown(&failure.message).trim_end_matches('.')
        ))
    };
    job.attempts.iter().rev().skip(told).filter_map(failed).collect()
}

/// Explains why an attempt has no log, and adds its last known progress.
pub fn why_no_log(state: &State, attempt: &Attempt, heard: Option<(Time, LastProgress)>, now: Time) -> String {
    let last = match heard {
        Some((at, heard)) => {
            let progress = &heard.progress;
            let done = match progress.bytes_total {
                0 => String::new(),
                total => format!(", {} of {total} bytes done", progress.bytes_done),
            };
            format!("; it last reported at {at}: {}{done}", progress.stage)
        }
        None => String::new(),
    };
    let worker = convert::worker_name(state, attempt.worker);
    let Some(ended) = attempt.ended else {
        return format!("it is still running, and worker {worker} has not sent its log{last}");
    };
    // A log that arrived is deleted only with all older ones, when all together need too much space.
    let is_old = state.oldest_log().is_some_and(|oldest| attempt.epoch < oldest);
    let (count, bytes) = state.logs_count();
    let is_full = bytes + logs::LOG_BYTES_MAX as u64 > logs::LOGS_BYTES_MAX || count >= logs::LOGS_MAX;
    if is_old && is_full {
        return format!(
            "its log was deleted: all logs together take at most {} MiB, and the oldest are deleted first",
            logs::LOGS_BYTES_MAX >> 20
        );
    }
    let was_lost = attempt
        .failure
        .as_ref()
        .is_some_and(|failure| failure.kind == failure::Kind::Lost);
    if was_lost {
        return format!("worker {worker} went offline, and did not report its log{last}");
    }
    if now.since(ended) < ON_ITS_WAY_MS {
        return format!("worker {worker} has not reported its log yet");
    }
    format!("worker {worker} did not report its log{last}")
}
