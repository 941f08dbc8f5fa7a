//! Pack uploads in flight.
//!
//! Later backups can use a pack when the index has its pieces. If a backup stopped between the put and the index, nobody
//! would find the pack, although it costs space. So a backup that stops lets its uploads finish, for a limited time.

use std::time::Duration;

use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::VaultError;
use crate::error::Result;
use tracing::Instrument as _;

/// Uploads that outlive their writer, until they are settled or the last handle is dropped.
#[derive(Debug, Default)]
pub struct Uploads {
    running: TaskTracker,
    stop: CancellationToken,
}

impl Uploads {
    /// Starts an upload. It fails with [`VaultError::Stopped`] if it is cancelled before it completes.
    pub(super) fn spawn<T: Send + 'static>(
        &self,
        put: impl Future<Output = Result<T>> + Send + 'static,
    ) -> JoinHandle<Result<T>> {
        let put = self.stop.clone().run_until_cancelled_owned(put);
        self.running
            .spawn(async move { put.await.unwrap_or_else(|| Err(VaultError::Stopped.into())) }.in_current_span())
    }

    /// Waits up to `patience` for running uploads, then cancels the rest. After this returns, no upload runs or starts.
    pub async fn settle(&self, patience: Duration) {
        self.running.close();
        if tokio::time::timeout(patience, self.running.wait()).await.is_err() {
            tracing::info!(packs = self.running.len(), "gave up packs that were being sent");
        }
        self.stop.cancel();
        self.running.wait().await;
    }
}

impl Drop for Uploads {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::error::Error;
    use std::sync::Arc;
    use tokio::sync::Semaphore;

    fn is_stopped<T>(ended: std::result::Result<Result<T>, tokio::task::JoinError>) -> bool {
        matches!(ended.unwrap(), Err(Error::Vault(VaultError::Stopped)))
    }

    #[tokio::test]
    async fn what_is_on_its_way_arrives_before_the_wait_ends() {
        let uploads = Uploads::default();
        let gate = Arc::new(Semaphore::new(0));
        let inner = Arc::clone(&gate);
        let put = uploads.spawn(async move {
            inner.acquire().await.unwrap().forget();
            Ok(7)
        });
        let open = async {
            tokio::task::yield_now().await;
            gate.add_permits(1);
        };
        tokio::join!(uploads.settle(Duration::from_secs(60)), open);
        assert_eq!(put.await.unwrap().unwrap(), 7);
    }

    #[tokio::test(start_paused = true)]
    async fn a_put_that_hangs_is_ended_when_patience_is() {
        let uploads = Uploads::default();
        let put = uploads.spawn(std::future::pending::<Result<()>>());
        uploads.settle(Duration::from_secs(5)).await;
        assert!(put.is_finished() && is_stopped(put.await));
        assert!(is_stopped(uploads.spawn(std::future::pending::<Result<()>>()).await));
    }

    #[tokio::test]
    async fn puts_end_with_their_last_owner() {
        let uploads = Uploads::default();
        let put = uploads.spawn(std::future::pending::<Result<()>>());
        drop(uploads);
        assert!(is_stopped(put.await));
    }
}
