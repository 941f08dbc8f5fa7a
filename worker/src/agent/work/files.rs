//! Opens a point for file-level restore, and serves its files to clients with a ticket.
//!
//! The helper VM that reads the files belongs to this process and ends with it. The next attempt starts a new one, so at most a listing is lost.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::PointId;
use tresor_worker_mount::guest_files::{self, AccessAudit, BrowseSession, FileAccess};
use tresor_worker_pipeline::control::manifests::read_logged;
use tresor_worker_pipeline::error::WorkerError;

use super::{AttemptSuccess, JobProfile, Mode};
use crate::agent::job::Job;
use crate::agent::job_error::JobError;
use crate::agent::port::detached::FilesWork;
use crate::agent::port::{Coordinator, LeaseId, Outcome};
use crate::agent::progress::Stage;

/// How often to check whether the point is still in use.
const LOOK: Duration = Duration::from_secs(5);

/// Writes to the cluster's audit trail.
struct Trail {
    lease: LeaseId,
    coordinator: Arc<dyn Coordinator>,
}

#[async_trait]
impl AccessAudit for Trail {
    async fn note(&self, _: PointId, by: &str, seen: FileAccess) -> Result<(), (Kind, String)> {
        let (FileAccess::Names(what) | FileAccess::Contents(what)) = seen;
        let noted = self.coordinator.note_files(self.lease, by, vec![what]).await;
        noted.map_err(|error| (error.kind(), chain(&error)))
    }
}

pub(super) const PROFILE: JobProfile = JobProfile::new("files", Mode::Reader);

pub(super) async fn run(job: &Job, work: &FilesWork) -> Result<AttemptSuccess, JobError> {
    // Only workers that accept connections get these jobs.
    job.slots.as_ref().ok_or(JobError::Unable(PROFILE.word))?;
    let image = guest_files::image().map_err(WorkerError::from)?;
    let vault = job.open_vault().await?;
    let manifest = read_logged(&vault.vault, work.of.item, work.of.point, &work.of.manifest);
    let manifest = job.unless_stopped(manifest).await?;
    let reader = vault.reader(Box::pin(job.index_for_reading(&vault, Duration::ZERO)).await);
    let reading = BrowseSession::new(
        (job.lease.id.job, work.secret.clone()),
        Arc::new(Trail {
            lease: job.lease.id,
            coordinator: Arc::clone(&job.coordinator),
        }),
        reader,
        manifest,
        image,
    );
    let seat = job.open_points.sit(Arc::new(reading));
    job.enter(Stage::Serving);
    let idle = async {
        while !seat.is_over() {
            tokio::time::sleep(LOOK).await;
        }
        Ok::<_, JobError>(())
    };
    job.unless_stopped(idle).await?;
    drop(seat);
    Ok(AttemptSuccess::Report {
        outcome: Outcome::Nothing,
        counts: Counts {
            requests: vault.meter().requests(),
            ..Counts::default()
        },
        report: None,
    })
}
