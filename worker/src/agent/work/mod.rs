//! Runs the pipeline for each kind of lease.

mod backup;
mod catalogue;
mod check;
mod claim;
mod dates;
mod delete;
mod files;
mod keys;
mod locked;
mod machine;
mod restore;
mod serve;
mod start;
mod store;
mod sweep;
mod verify;

use std::collections::BTreeSet;

use tresor_proto::v1;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::failure::Kind;

use super::job::Job;
use super::job_error::JobError;
use super::port::store::StoreTask;
use super::port::{Outcome, Work};

pub(super) use claim::{vault_error, withdraw_claim};
pub(super) use restore::{place_of, refuse_saved};
pub use verify::verify_report;

/// How an attempt ended well.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "an attempt makes one, which is moved once")]
pub(super) enum Done {
    /// The coordinator took it already, with its point.
    Committed,
    Report {
        outcome: Outcome,
        counts: Counts,
        report: Option<v1::Report>,
    },
    /// The keys of a vault with several stores have changed. These stores have the new ones.
    Keyed(BTreeSet<u16>),
}

pub(super) async fn run(job: &Job) -> Result<Done, JobError> {
    match &job.lease.work {
        Work::Backup(work) if work.machine.is_some() => Box::pin(machine::run(job, work)).await,
        Work::Backup(work) => Box::pin(backup::run(job, work)).await,
        Work::Restore(work) => Box::pin(restore::run(job, work)).await,
        Work::Verify(work) => Box::pin(verify::run(job, work)).await,
        Work::Claim { make } => {
            let done = Box::pin(claim::run(job, make.as_ref())).await?;
            Box::pin(job.reports().survey(&job.lease.vault.url)).await;
            Ok(done)
        }
        Work::Catalogue { index } => Box::pin(catalogue::run(job, *index)).await,
        Work::Keys { name, revision } => Box::pin(keys::run(job, name, revision)).await,
        Work::Delete { is_empty } => Box::pin(delete::run(job, *is_empty)).await,
        Work::Sweep(work) => Box::pin(sweep::run(job, work)).await,
        Work::Store(work) => match (Box::pin(store::run(job, work)).await, work.task) {
            (Err(error), StoreTask::Verify(level)) if error.kind() == Kind::Denied && !level.needs_keys() => {
                tracing::info!(why = chain(&error), "verifying the store without the vault's key");
                Box::pin(locked::verify(job, work.store, level)).await
            }
            (done, _) => done,
        },
        Work::Serve(work) => Box::pin(serve::run(job, work)).await,
        Work::Files(work) => Box::pin(files::run(job, work)).await,
        Work::Start(work) => Box::pin(start::run(job, work)).await,
    }
}
