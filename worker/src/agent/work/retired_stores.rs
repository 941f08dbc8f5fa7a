//! Marks a store that was removed from its vault with its data. The marker has the URL at which the vault went on.
//!
//! Such a store looks like the whole vault. Without the marker, a cluster from an older backup would call its outdated points safe.

use std::time::Duration;

use tresor_storage::backend::{Backend, BackendError, delete_if_allowed};
use tresor_storage::bounds::URL_MAX;
use tresor_storage::vault::claim::check_standing;
use tresor_storage::{ErrorContext as _, Result};
use tresor_vocabulary::causes::chain;

use crate::agent::job::Job;
use crate::agent::job_error::JobError;

/// Objects in this folder belong to one store, so no copy takes them along.
const MARKER: &str = "reports/retired";
/// A store is often removed because it fails.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Tries each of the lease's retired stores once.
pub(super) async fn mark(job: &Job) {
    for url in job.integrity().map_or(&[][..], |told| &told.retired_stores) {
        let marked = tokio::time::timeout(TIMEOUT, put_marker(job, url)).await;
        if let Err(error) = marked.unwrap_or_else(|_| Err(JobError::Slow(url.clone()))) {
            tracing::warn!(
                url,
                error = chain(&error),
                "could not mark a removed store; make a new cluster backup"
            );
        }
    }
}

async fn put_marker(job: &Job, url: &str) -> Result<(), JobError> {
    let (store, vault) = (job.vaults.opened_apart(url).await?.backend, &job.lease.vault);
    check_standing(store.as_ref(), vault.id, job.claim()?).await?;
    match store.create(MARKER, &[vault.url.clone().into()]).await {
        Err(BackendError::Exists(..)) => Ok(()),
        put => Ok(put.doing(|| format!("write {MARKER}"))?),
    }
}

/// Empty if the store has no marker.
pub(super) async fn successor(store: &dyn Backend) -> Result<String> {
    match store.read(MARKER, URL_MAX).await.doing(|| format!("read {MARKER}")) {
        Err(error) if error.is_missing() => Ok(String::new()),
        Err(error) if error.is_lost() => Ok(String::from("another store")),
        read => Ok(String::from_utf8_lossy(&read?).into_owned()),
    }
}

/// Call this for a store that joins its vault again.
pub(super) async fn unmark(store: &dyn Backend) -> Result<()> {
    if !successor(store).await?.is_empty() {
        delete_if_allowed(store, MARKER)
            .await
            .doing(|| format!("delete {MARKER}"))?;
    }
    Ok(())
}
