//! A VM's turn to read its disks. The VMs of a lease read one after another, and commit together.
//!
//! In a batch of replication, a turn has a time slice. A VM that needs longer leaves the batch, and the leader gives it a job of its own.

use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::CancellationToken;
use tresor_worker_host::blocking::lock;

use crate::agent::job_error::JobError;

/// No VM reads more than this in a time slice, so one with more leaves at once. After a host's boot, all of its VMs read in full.
pub(super) const SLICE_BYTES_MAX: u64 = 4 << 30;

/// How long a batch waits for the backup job of a VM that has left it.
pub(super) const CLEANUP_MAX: Duration = Duration::from_secs(2);

pub(super) struct Turn {
    permit: Mutex<Option<OwnedSemaphorePermit>>,
    /// Stops this VM's backup alone.
    pub(super) cancel: CancellationToken,
}

impl Turn {
    pub(super) fn new(permit: Option<OwnedSemaphorePermit>, job: &CancellationToken) -> Self {
        Self {
            permit: Mutex::new(permit),
            cancel: job.child_token(),
        }
    }

    /// Lets the next VM begin. Only the first call returns `true`: either the disks are read, or the time slice is over.
    /// ◆ So the time slice never interrupts a backup that has begun its commit.
    pub(super) fn end(&self) -> bool {
        lock(&self.permit).take().is_some()
    }

    /// Runs a VM's backup. ◆ It is awaited after its cancellation, because no upload may outlast the commit of the other VMs.
    pub(super) async fn limit(
        &self,
        slice: Option<Duration>,
        mut backup: impl Future<Output = Result<(), JobError>> + Unpin,
    ) -> Result<(), JobError> {
        let Some(slice) = slice else {
            return backup.await;
        };
        match tokio::time::timeout(slice, &mut backup).await {
            Ok(made) => made,
            Err(_) if self.end() => {
                self.cancel.cancel();
                backup.await.or(Err(JobError::TimeSliceOver))
            }
            Err(_) => backup.await,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::sync::Semaphore;
    use tresor_worker_pipeline::error::WorkerError;

    use super::*;

    /// Plays a backup that reads for `reading` seconds, and commits for a minute.
    async fn back_up(slice: Option<u64>, reading: u64) -> Result<(), JobError> {
        let (permits, job) = (Arc::new(Semaphore::new(1)), CancellationToken::new());
        let turn = Turn::new(Arc::clone(&permits).try_acquire_owned().ok(), &job);
        // Real time: none passes, because the tests pause the clock.
        let pause = |seconds| tokio::time::sleep(Duration::from_secs(seconds));
        let backup = turn.cancel.run_until_cancelled(async {
            pause(reading).await;
            turn.end();
            pause(60).await;
        });
        let backup = Box::pin(async { backup.await.ok_or(WorkerError::Interrupted.into()) });
        let made = turn.limit(slice.map(Duration::from_secs), backup).await;
        assert!(permits.available_permits() == 1 && !job.is_cancelled());
        made
    }

    #[tokio::test(start_paused = true)]
    async fn a_time_slice_ends_a_slow_read_but_no_slow_commit() {
        assert!(matches!(back_up(Some(4), 5).await, Err(JobError::TimeSliceOver)));
        assert!(back_up(Some(4), 3).await.is_ok());
        assert!(back_up(None, 3600).await.is_ok());
    }
}
