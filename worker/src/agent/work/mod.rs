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
use std::path::{Path, PathBuf};

use tresor_proto::v1;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::failure::Kind;

use super::error::JobError;
use super::job::Job;
use super::port::store::StoreTask;
use super::port::sweep::SweepStep;
use super::port::{Outcome, Work};
use crate::source::{DiskFormat, SourceSpec};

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

impl Work {
    /// Whether it must end when its lease is over by the worker's own clock: see [`super::lease`].
    pub(super) fn stops_without_lease(&self) -> bool {
        match self {
            Self::Restore(_) | Self::Claim { .. } | Self::Keys { .. } | Self::Delete { .. } => true,
            // Another attempt may put a list meanwhile. Only what deletes must not go on.
            Self::Sweep(work) => work.step == SweepStep::Delete,
            // ◆ Two copy jobs may bring the same, but only one may delete.
            Self::Store(work) => !matches!(work.task, StoreTask::Verify(_) | StoreTask::Test | StoreTask::Check),
            Self::Backup(_) | Self::Verify(_) | Self::Catalogue { .. } => false,
            // They only read, or belong to one process on this host, which the next attempt finds.
            Self::Serve(_) | Self::Files(_) | Self::Start(_) => false,
        }
    }
}

pub(crate) fn source_spec(
    path: &str,
    format: &str,
    allow_live: bool,
    allow_backing: bool,
) -> Result<SourceSpec, JobError> {
    Ok(SourceSpec {
        path: host_path(path)?,
        format: disk_format(format)?,
        allow_live,
        allow_backing,
    })
}

/// A path of this host. A relative one would mean another place with every way in which the worker is started.
fn host_path(text: &str) -> Result<PathBuf, JobError> {
    let path = Path::new(text);
    if path.is_absolute() {
        return Ok(path.to_owned());
    }
    Err(JobError::Lease(format!("{text:?} is not an absolute path")))
}

/// A format by its name; none: by the extension.
fn disk_format(text: &str) -> Result<Option<DiskFormat>, JobError> {
    if text.is_empty() {
        return Ok(None);
    }
    text.parse()
        .map(Some)
        .map_err(|error| JobError::Lease(format!("{error}")))
}
