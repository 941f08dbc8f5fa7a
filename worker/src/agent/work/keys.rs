//! Writes the next revision of a vault's keys for a lease. A standalone command has drafted it, or `key_slots` does.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::join_all;
use tokio::time::timeout;
use tresor_proto::v1;
use tresor_storage::backend::{Backend, Copies, Member};
use tresor_storage::keys::{RevisionObject, Unlock};
use tresor_storage::vault::Vault;
use tresor_storage::vault::revisions::put_change;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::values::SlotAction;

use super::critical_objects::write_spare;
use super::{AttemptSuccess, JobProfile, Mode, key_slots};
use crate::agent::job::Job;
use crate::agent::job_error::JobError;
use crate::agent::port::Outcome;

pub(super) const PROFILE: JobProfile = JobProfile::new("keys", Mode::Urgent);

/// The job has one attempt, which stops with its lease. So once the command sees a failure, the revision cannot be written later.
pub(super) async fn run(job: &Job, work: &v1::KeysWork) -> Result<AttemptSuccess, JobError> {
    if work.revision.is_empty() && work.change.is_none() {
        return Err(JobError::Lease(String::from(
            "the node that had the new keys has ended; run the command again",
        )));
    }
    let claim = job.claim()?;
    let vault = job.open_vault().await?;
    job.unless_stopped(vault.lists.check(&vault.vault, claim.cluster, job.lease.session))
        .await?;
    let unlock = Unlock::Slot(vault.keys.secret().clone());
    let mut there = BTreeSet::from_iter(vault.vault.copies().map(|copies| copies.main().number));
    let (next, proof) = match &work.change {
        None => (
            RevisionObject {
                name: work.name.clone(),
                bytes: work.revision.clone(),
            },
            None,
        ),
        Some(change) if change.action() == Some(SlotAction::Check) => {
            let listing = Box::pin(job.unless_stopped(key_slots::list(job, &vault, &unlock))).await?;
            return Ok(AttemptSuccess::Keyed(Outcome::Slots(listing), there));
        }
        Some(change) => key_slots::draft(job, &vault, work, change).map(|(next, proof)| (next, Some(proof)))?,
    };
    let (main, header, unlock, next) = (Vault::in_main(&vault.vault), &vault.header_hash, &unlock, &next);
    let id = main.id;
    let revision = &vault.keys.check_next(next).ok();
    let put = |store: Arc<dyn Backend>| async move {
        let putting = put_change(store.as_ref(), id, header, claim, unlock, next);
        Box::pin(putting).await?;
        if let Some(revision) = revision {
            write_spare(
                job,
                store.as_ref(),
                revision,
                tresor_storage::manifest::hash(&next.bytes),
            )
            .await;
        }
        Ok::<_, tresor_storage::Error>(())
    };
    job.unless_stopped(put(Arc::clone(&main.backend))).await?;
    let outcome = match proof {
        Some(proof) => Outcome::Slots(Box::pin(job.unless_stopped(key_slots::list(job, &vault, &proof))).await?),
        None => Outcome::Nothing,
    };
    let Some(copies) = vault.vault.copies() else {
        return Ok(AttemptSuccess::Keyed(outcome, there));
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
    there.extend(others.into_iter().flatten());
    Ok(AttemptSuccess::Keyed(outcome, there))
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
