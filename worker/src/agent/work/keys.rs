//! Writes the next revision of a vault's keys for a lease. A standalone command created the revision, and already has the new secret.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use tokio::time::timeout;
use tresor_storage::backend::{Backend, Copies, Member};
use tresor_storage::keys::{RevisionObject, Unlock};
use tresor_storage::vault::Vault;
use tresor_storage::vault::revisions::put_change;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::counts::Counts;

use super::{AttemptSuccess, JobProfile, Mode};
use crate::agent::job::Job;
use crate::agent::job_error::JobError;
use crate::agent::port::Outcome;

pub(super) const PROFILE: JobProfile = JobProfile::new("keys", Mode::NeedsLease);

/// The job has one attempt, which stops with its lease. So once the command sees a failure, the revision cannot be written later.
pub(super) async fn run(job: &Job, name: &str, revision: &Bytes) -> Result<AttemptSuccess, JobError> {
    if revision.is_empty() {
        return Err(JobError::Lease(String::from(
            "the node that had the new keys has ended; run the command again",
        )));
    }
    let claim = job.claim()?;
    let vault = job.open_vault().await?;
    job.unless_stopped(vault.lists.check(&vault.vault, claim.cluster, job.lease.session))
        .await?;
    let unlock = Unlock::Slot(job.lease.vault.key.clone());
    let next = RevisionObject {
        name: name.to_owned(),
        bytes: revision.clone(),
    };
    let (main, header, unlock, next) = (Vault::in_main(&vault.vault), &vault.header_hash, &unlock, &next);
    let id = main.id;
    let put = |store: Arc<dyn Backend>| async move {
        let putting = put_change(store.as_ref(), id, header, claim, unlock, next);
        Box::pin(putting).await
    };
    job.unless_stopped(put(Arc::clone(&main.backend))).await?;
    let Some(copies) = vault.vault.copies() else {
        return Ok(AttemptSuccess::Report {
            outcome: Outcome::Nothing,
            counts: Counts::default(),
            report: None,
        });
    };
    // ◆ The new keys are now in effect, so this job succeeds whatever happens to the other stores. The log knows which stores still have the
    // old keys, and copy jobs update them.
    let others = copies
        .members()
        .iter()
        .filter(|other| other.number != copies.main().number);
    let putting = others.map(|other| has_taken(other, put(Arc::clone(&other.backend))));
    let putting = async { Ok::<_, JobError>(join_all(putting).await) };
    let others = job.unless_stopped(putting).await.unwrap_or_default();
    let main = std::iter::once(copies.main().number);
    let there: BTreeSet<u16> = main.chain(others.into_iter().flatten()).collect();
    Ok(AttemptSuccess::Keyed(there))
}

/// Returns the store's number if it accepts the new keys within the timeout.
async fn has_taken(store: &Member, putting: impl Future<Output = tresor_storage::Result<()>>) -> Option<u16> {
    let why = match timeout(Copies::PATIENCE, putting).await {
        Ok(Ok(())) => return Some(store.number),
        Ok(Err(error)) => chain(&error),
        Err(_) => String::from("it does not answer"),
    };
    tracing::warn!(store = store.number, why, "a store gets the new keys later");
    None
}
