//! Converts jobs and their attempts into messages. Pure.

use std::collections::BTreeMap;

use tresor_coordinator_leader::presence::JobProgress;
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::Work;
use tresor_coordinator_state::rows::{Attempt, Job, JobState};
use tresor_coordinator_state::work::{BackupJob, GroupBackupJob, InstantRestoreJob, MachineRestoreJob};
use tresor_proto::v1;
use tresor_vocabulary::ids::{ItemId, JobId, WorkerId};
use tresor_vocabulary::values;

use super::{item_name, vault_name, worker_name, zone_of};
use crate::drills;
use crate::fields::time_text;

pub fn job_state_text(state: JobState) -> &'static str {
    job_state(state).word()
}

fn job_state(state: JobState) -> values::JobState {
    match state {
        JobState::Queued { .. } => values::JobState::Queued,
        JobState::Leased => values::JobState::Running,
        JobState::Done { .. } => values::JobState::Done,
        JobState::Failed => values::JobState::Failed,
        JobState::Cancelled => values::JobState::Cancelled,
    }
}

pub fn item_of(state: &State, job: &Job) -> Option<ItemId> {
    match &job.spec.work {
        Work::Backup(BackupJob { item, .. }) => Some(*item),
        Work::Offered(job) => Some(job.backup.item),
        Work::BackupCopy(job) => Some(state.source_of(job.source).unwrap_or(job.source)),
        work => Some(state.points().get(&work.point()?)?.item),
    }
}

/// Like `zone_of`, for a job's item. All VMs of one job share a policy.
pub fn zone_of_job(state: &State, job: &Job) -> String {
    let several = job.spec.work.items().first().copied();
    zone_of(state, item_of(state, job).or(several))
}

pub(crate) fn items_text(state: &State, items: &[ItemId]) -> String {
    let names: Vec<String> = items.iter().map(|item| item_name(state, *item)).collect();
    names.join(", ")
}

/// `progress` is the worker's latest report, if the job is running.
pub fn job(state: &State, id: JobId, job: &Job, progress: Option<&JobProgress>) -> v1::Job {
    let running = job.running();
    let progress = progress.filter(|_| running.is_some()).cloned().unwrap_or_default();
    let point = match (&job.spec.work, job.state) {
        (_, JobState::Done { point: Some(made) }) => Some(made),
        (work, _) => work.point(),
    };
    let target = match job.spec.work.restore() {
        Some((_, host, target)) => Some(format!("{host}:{}", target.path)),
        None => match job.spec.work.site() {
            Some(work) => Some(format!("{} on {}", work.task.word(), work.host)),
            None => job.spec.work.host().map(str::to_owned),
        },
    };
    let last_failure = job.attempts.last().and_then(|attempt| attempt.failure.as_ref());
    let last_failure = job.failure.as_ref().or(last_failure);
    let why = match job.state {
        JobState::Failed | JobState::Queued { .. } => last_failure.map(|failure| failure.message.clone()),
        _ => None,
    };
    let mut counts = v1::JobCounts::from(job.counts);
    counts.bytes_stored = counts.bytes_stored.max(progress.bytes_stored);
    let not_before = match job.state {
        JobState::Queued { not_before } => not_before,
        _ => job.spec.not_before,
    };
    let older = usize::try_from(job.attempts_made)
        .unwrap_or(0)
        .saturating_sub(job.attempts.len());
    let numbered = (older + 1..).zip(&job.attempts);
    let item = item_of(state, job);
    v1::Job {
        id: id.0,
        kind: job.spec.work.profile().word.to_owned(),
        vault: vault_name(state, job.spec.vault),
        item: match item {
            Some(item) => item_name(state, item),
            None => items_text(state, &job.spec.work.all_items()),
        },
        item_id: item.map(|item| item.to_string()).unwrap_or_default(),
        zone: zone_of_job(state, job),
        point: point.map(|point| point.to_string()).unwrap_or_default(),
        state: job_state_text(job.state).to_owned(),
        created: job.created.to_string(),
        not_before: not_before.to_string(),
        ended: time_text(job.ended),
        why: why.unwrap_or_default(),
        priority: job.spec.priority,
        attempts: numbered
            .map(|(number, attempt)| attempt_message(state, number, attempt))
            .collect(),
        worker: running
            .map(|attempt| worker_name(state, attempt.worker))
            .unwrap_or_default(),
        seconds_left: crate::backlogs::seconds_left(state, job, &progress),
        stage: progress.stage,
        bytes_done: progress.bytes_done,
        bytes_total: progress.bytes_total,
        counts: Some(counts),
        target: target.unwrap_or_default(),
        machine_name: match &job.spec.work {
            Work::RestoreMachine(MachineRestoreJob { machine, .. })
            | Work::StartMachine(InstantRestoreJob { machine, .. }) => machine.name.clone(),
            Work::Rollback(job) => job.restore.machine.name.clone(),
            _ => String::new(),
        },
        cancel_requested: job.cancel_requested,
        findings: job.findings,
        // The report is not in the log. Callers that show a single job add it.
        report: None,
        machines: machines_of_job(state, job),
        served: progress.served,
        retried_error: progress.retried_error,
        suspect: point
            .and_then(|point| crate::intruder::suspect_point(state, point))
            .unwrap_or_default(),
        drill: drills::of_job(state, id, job),
        safety_point: job
            .spec
            .work
            .rollback()
            .and_then(|job| job.safety_point)
            .map(|point| point.to_string())
            .unwrap_or_default(),
    }
}

/// The VMs of a group backup.
fn machines_of_job(state: &State, job: &Job) -> Vec<v1::JobMachine> {
    let Work::Together(GroupBackupJob { made, .. }) = &job.spec.work else {
        return Vec::new();
    };
    let workers: BTreeMap<ItemId, WorkerId> = state.backed_up(job).into_iter().collect();
    let machine = |item: ItemId| {
        let made = made.iter().find(|made| made.item == item);
        v1::JobMachine {
            item_id: item.to_string(),
            is_made: made.is_some(),
            counts: made.map(|made| v1::JobCounts {
                bytes_logical: made.bytes_logical,
                bytes_read: made.bytes_read,
                bytes_new: made.bytes_new,
                bytes_stored: made.bytes_stored,
                ..v1::JobCounts::default()
            }),
            worker: workers
                .get(&item)
                .map(|worker| worker_name(state, *worker))
                .unwrap_or_default(),
        }
    };
    job.spec.work.all_items().into_iter().map(machine).collect()
}

pub fn attempt_message(state: &State, number: usize, attempt: &Attempt) -> v1::Attempt {
    let failure = attempt.failure.as_ref();
    v1::Attempt {
        number: u32::try_from(number).unwrap_or(u32::MAX),
        worker: worker_name(state, attempt.worker),
        epoch: attempt.epoch.0,
        started: attempt.started.to_string(),
        ended: time_text(attempt.ended),
        failure: failure.map(|failure| failure.message.clone()).unwrap_or_default(),
        kind: failure
            .map(|failure| failure.kind.word().to_owned())
            .unwrap_or_default(),
        hint: failure.map(|failure| failure.hint.clone()).unwrap_or_default(),
    }
}
