//! Runs the pipeline for each kind of lease.

mod accounting;
mod backup;
mod backup_copy;
mod batch;
mod catalogue;
mod check;
mod claim;
mod critical_objects;
mod dates;
mod delete;
mod derived_objects;
mod drill;
mod files;
mod inspection;
mod key_slots;
mod keyless_verify;
mod keys;
mod locks;
mod lost_points;
mod machine;
mod manager;
mod provider_restore;
mod restore;
mod retired_stores;
pub(super) mod rollback;
mod serve;
mod site;
mod standby;
mod standby_reports;
mod start;
mod store;
mod store_repair;
mod sweep;
mod verify;

use std::collections::BTreeSet;

use futures::future::BoxFuture;
use tresor_proto::v1::batch_work::Of;
use tresor_proto::v1::{self, lease::Work as Message};
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::values::{self, TrafficTask};

use super::job::Job;
use super::job_error::JobError;
use super::port::store::StoreTask;
use super::port::{Outcome, Work};

pub(super) use claim::{vault_error, withdraw_claim};
pub(super) use drill::damage_in_recipes;
pub(super) use provider_restore::ProviderRestore;
pub(super) use restore::{access_of, images_of, place_of, refuse_saved};
pub(super) use standby::survey_stores;
pub use verify::verify_report;

/// The result of a successful attempt.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "an attempt makes one, which is moved once")]
pub(super) enum AttemptSuccess {
    /// The coordinator has already accepted the report with the point.
    Committed,
    Report {
        outcome: Outcome,
        counts: Counts,
        report: Option<v1::Report>,
    },
    /// The result of a key job, and the stores that have the newest keys.
    Keyed(Outcome, BTreeSet<u16>),
}

/// The properties of a kind of job that the agent needs. Each job's module defines its own.
#[derive(Debug, Clone, Copy)]
pub(super) struct JobProfile {
    /// The kind in logs and metrics.
    pub(super) word: &'static str,
    pub(super) mode: Mode,
}

/// How an attempt depends on its lease and its worker. The module `lease` gives the reasons.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// The log refuses the result of a lost lease, so the attempt may go on.
    Fenced,
    /// ◆ Nothing fences a late write or deletion. So the attempt stops when its lease expires by the worker's own clock.
    NeedsLease,
    /// As `NeedsLease`, but without a permit.
    Urgent,
    /// The attempt only reads, and needs no permit.
    Reader,
    /// The attempt needs no permit, and its process outlives this worker. The next attempt finds that process.
    Detached,
}

type Runner<'a> = Box<dyn FnOnce(&'a Job) -> BoxFuture<'a, Result<AttemptSuccess, JobError>> + Send + 'a>;

fn runner<'a, F>(run: impl FnOnce(&'a Job) -> F + Send + 'a) -> Runner<'a>
where
    F: Future<Output = Result<AttemptSuccess, JobError>> + Send + 'a,
{
    Box::new(|job| Box::pin(run(job)))
}

/// The task for which a job's traffic counts.
pub(super) fn traffic_task(work: &Work) -> TrafficTask {
    let of_store = |is_copy| {
        if is_copy {
            TrafficTask::Replication
        } else {
            TrafficTask::Verify
        }
    };
    match work {
        Work::Backup(_) => TrafficTask::Backup,
        Work::Restore(_) | Work::Serve(_) | Work::Files(_) | Work::Start(_) | Work::Plain(Message::Restore(_)) => {
            TrafficTask::Restore
        }
        Work::Verify(_) => TrafficTask::Verify,
        Work::Sweep(_) => TrafficTask::GarbageCollection,
        Work::Store(work) => of_store(matches!(work.task, StoreTask::Copy { .. })),
        Work::Plain(Message::Drill(_)) => TrafficTask::Drill,
        Work::Plain(Message::BackupCopy(_)) => TrafficTask::BackupCopy,
        Work::Plain(Message::Batch(batch)) => match &batch.of {
            Some(Of::Store(work)) => of_store(work.task() == Some(values::StoreTask::Copy)),
            Some(Of::Verify(_)) => TrafficTask::Verify,
            Some(Of::Locks(_)) | None => TrafficTask::Other,
        },
        Work::Claim { .. } | Work::Plain(_) => TrafficTask::Other,
    }
}

/// The dispatch table for all kinds of work.
fn kind(work: &Work) -> (JobProfile, Runner<'_>) {
    match work {
        Work::Backup(work) if work.machine.is_some() => (backup::PROFILE, runner(|job| machine::run(job, work))),
        Work::Backup(work) => (backup::PROFILE, runner(|job| backup::run(job, work))),
        Work::Restore(work) => (restore::PROFILE, runner(|job| restore::run(job, work, false))),
        Work::Plain(Message::Restore(work)) => (restore::PROFILE, runner(|job| restore::run_message(job, work))),
        Work::Verify(work) => (verify::PROFILE, runner(|job| verify::run(job, work))),
        Work::Claim { make, term } => (claim::PROFILE, runner(|job| claim::run(job, make.as_ref(), *term))),
        Work::Plain(Message::Site(work)) => (site::profile(work), runner(|job| site::run(job, work))),
        Work::Sweep(work) => (sweep::profile(work), runner(|job| sweep::run(job, work))),
        Work::Store(work) => (store::profile(work), runner(|job| store::run(job, work))),
        Work::Serve(work) => (serve::PROFILE, runner(|job| serve::run(job, work))),
        Work::Files(work) => (files::PROFILE, runner(|job| files::run(job, work))),
        Work::Start(work) => (start::PROFILE, runner(|job| start::run(job, work, None))),
        Work::Plain(Message::Catalogue(work)) => (catalogue::PROFILE, runner(|job| catalogue::run(job, work.index))),
        Work::Plain(Message::Keys(work)) => (keys::PROFILE, runner(|job| keys::run(job, work))),
        Work::Plain(Message::Delete(work)) => (delete::PROFILE, runner(|job| delete::run(job, work.is_empty))),
        Work::Plain(Message::Drill(work)) => (drill::PROFILE, runner(|job| drill::run(job, work))),
        Work::Plain(Message::Locks(work)) => (locks::PROFILE, runner(|job| locks::run(job, work))),
        Work::Plain(Message::Batch(work)) => (batch::PROFILE, runner(|job| batch::run(job, work))),
        Work::Plain(Message::BackupCopy(work)) => (backup_copy::PROFILE, runner(|job| backup_copy::run(job, work))),
        // These arrive as the variants above. Naming them makes the compiler ask for the row of a new kind.
        Work::Plain(
            Message::Backup(_)
            | Message::Machines(_)
            | Message::RestoreMachine(_)
            | Message::StartMachine(_)
            | Message::Verify(_)
            | Message::Claim(_)
            | Message::Sweep(_)
            | Message::Store(_)
            | Message::Serve(_)
            | Message::Files(_),
        ) => (UNKNOWN, runner(|_| async { Err(JobError::Unable(UNKNOWN.word)) })),
    }
}

const UNKNOWN: JobProfile = JobProfile::new("unknown", Mode::NeedsLease);

impl JobProfile {
    const fn new(word: &'static str, mode: Mode) -> Self {
        Self { word, mode }
    }

    pub(super) fn of(work: &Work) -> Self {
        kind(work).0
    }
}

pub(super) async fn run(job: &Job) -> Result<AttemptSuccess, JobError> {
    kind(&job.lease.work).1(job).await
}
