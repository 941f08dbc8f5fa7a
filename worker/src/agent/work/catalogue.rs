//! Encrypts and writes a vault's catalogue for a lease.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{join_all, try_join3};
use tokio::time::timeout;
use tresor_storage::backend::{BackendError, delete_if_allowed};
use tresor_storage::bounds::SMALL_OBJECT_MAX;
use tresor_storage::catalogue::{Catalogue, CatalogueId, PART_STATE_MAX, StatePart, open_part, seal_part};
use tresor_storage::vault::claim::ListedClaim;
use tresor_storage::vault::{Vault, names};
use tresor_storage::{Error, ErrorContext as _};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::counts::Counts;
use tresor_worker_pipeline::control::ControlError;
use tresor_worker_pipeline::control::catalogue::{list_with_parts, superseded, unneeded};
use tresor_worker_pipeline::control::stores::{beside_main, check_claims};
use tresor_worker_pipeline::error::WorkerError;

use super::{AttemptSuccess, JobProfile, Mode, dates};
use crate::agent::attempt_client::AttemptClient;
use crate::agent::job::Job;
use crate::agent::job_error::JobError;
use crate::agent::port::Outcome;
use crate::agent::progress::Stage;

/// The largest cluster state that is stored inline: enough for some ten thousand points. The catalogue stays small even with the maximum
/// of soft-deleted and held points.
const STATE_BESIDE_MAX: usize = 1 << 20;
/// Timeout for each store of a replicated vault. Only the write to the main store is awaited without one.
const BESIDE: Duration = Duration::from_secs(60);
const DELETES_AT_ONCE: usize = 16;

pub(super) const PROFILE: JobProfile = JobProfile::new("catalogue", Mode::Fenced);

pub(super) async fn run(job: &Job, index: u64) -> Result<AttemptSuccess, JobError> {
    let claim = job.claim()?;
    let vault = job.open_vault().await?;
    job.enter(Stage::Cataloguing);
    let checking = vault.lists.check(&vault.vault, claim.cluster, job.lease.session);
    let bytes = Box::pin(write(&job.asking(), &vault.vault, (claim, checking), index)).await?;
    Box::pin(super::retired_stores::mark(job)).await;
    let counts = Counts {
        bytes_stored: bytes,
        ..Counts::default()
    };
    Ok(AttemptSuccess::Report {
        outcome: Outcome::Nothing,
        counts,
        report: None,
    })
}

/// Writes the coordinator's current view of the vault, and returns the bytes written. `checking` must succeed before anything is written.
///
/// Every store that can take the catalogue gets it. ◆ A store with a catalogue has the pack list that it names, because a takeover uses that list.
pub(super) async fn write(
    asking: &AttemptClient,
    vault: &Arc<Vault>,
    (claim, checking): (ListedClaim, impl Future<Output = Result<(), ControlError>>),
    index: u64,
) -> Result<u64, JobError> {
    let id = CatalogueId {
        cluster: claim.cluster,
        index,
    };
    // Send these requests concurrently, because the store may have high latency.
    let looking = try_join3(
        async { Ok::<_, JobError>(checking.await?) },
        check_claim(vault, claim),
        async { Ok::<_, JobError>(list_with_parts(vault).await?) },
    );
    let ((), (), (before, parts)) = asking.unless_stopped(looking).await?;
    // The numbers are log indexes. A later catalogue of ours means that a later job wrote it and this attempt is too late,
    // or that the log was rolled back and must not write at all.
    let there = before
        .iter()
        .filter(|other| other.cluster == id.cluster)
        .map(|other| other.index);
    if let Some(there) = there.max().filter(|there| *there > index) {
        return Err(JobError::LaterCatalogue { there, ours: index });
    }
    let read = || {
        asking.ask("read what the catalogue is to say", || {
            asking.coordinator.catalogue(asking.lease)
        })
    };
    let mut content = read().await?;
    if !content.undated.is_empty() {
        let undated = std::mem::take(&mut content.undated);
        Box::pin(dates::compare(asking, vault, undated)).await?;
        content = read().await?;
    }
    let mut catalogue = Catalogue {
        hidden: content.hidden,
        written_at: content.written_at,
        held: content.held,
        damage: content.damage.to_bytes().into(),
        list: content.list,
        stores: content.stores,
        site_record: content.site_record,
        term: content.term,
        protections: content.protections,
        ..Catalogue::default()
    };
    let mut states = Vec::new();
    if content.state.len() <= STATE_BESIDE_MAX {
        catalogue.cluster_state = content.state;
    } else {
        for number in 0..content.state.len().div_ceil(PART_STATE_MAX) {
            let from = number * PART_STATE_MAX;
            let state = content
                .state
                .slice(from..content.state.len().min(from + PART_STATE_MAX));
            catalogue.parts.push(StatePart::of(&state));
            states.push(state);
        }
    }
    for part in content.overflow.encode() {
        catalogue.overflow.push(StatePart::of(&part));
        states.push(part);
    }
    let (main, what) = (Vault::in_main(vault), (&catalogue, states.as_slice()));
    let bytes = asking.unless_stopped(put_whole(&main, id, what)).await?;
    let others = beside_main(vault);
    let putting = others.iter().map(|there| put_beside(there, id, what));
    let putting = async { Ok::<_, JobError>(join_all(putting).await) };
    asking.unless_stopped(putting).await?;
    // Write the object, then list the claims, as before every acknowledgement.
    if let Err(error) = asking.unless_stopped(check_claim(vault, claim)).await {
        if matches!(
            error,
            JobError::Worker(WorkerError::Control(ControlError::Fenced { .. }))
        ) {
            // The new owner's catalogues outrank this one. Delete it, or it would be the newest until the new owner writes one.
            let _ = vault.backend.delete(&id.object_name()).await;
        }
        return Err(error);
    }
    match others.is_empty() {
        true => delete_old(vault, &before, &parts, id).await,
        // ◆ A store may have only older catalogues, so each store is checked separately.
        false => {
            join_all(others.iter().chain([&*main]).map(|there| delete_old_in(there, id))).await;
        }
    }
    Ok(bytes)
}

async fn check_claim(vault: &Vault, claim: ListedClaim) -> Result<(), JobError> {
    Ok(check_claims(vault, claim).await?)
}

/// Writes the parts first, then the catalogue that names them. So a reader that finds the catalogue also finds its parts.
async fn put_whole(
    vault: &Vault,
    id: CatalogueId,
    (catalogue, states): (&Catalogue, &[Bytes]),
) -> Result<u64, JobError> {
    let mut bytes = 0;
    for (number, state) in catalogue.part_numbers().into_iter().zip(states) {
        bytes += put_part(vault, id, number, state.clone()).await?;
    }
    Ok(bytes + put(vault, id, catalogue).await?)
}

/// Writes the catalogue to a replica, if the replica has the pack list that it names. If this fails, a copy job does it later.
async fn put_beside(there: &Vault, id: CatalogueId, what: (&Catalogue, &[Bytes])) {
    let putting = async {
        if let Some(list) = what.0.list {
            let name = names::list(list);
            match there.backend.length(&name).await {
                Err(BackendError::NotFound(..)) => return Ok(()),
                there => there.doing(|| format!("look for {name}"))?,
            };
        }
        put_whole(there, id, what).await.map(drop)
    };
    match timeout(BESIDE, putting).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::warn!(error = chain(&error), "a store did not take the catalogue"),
        Err(_) => tracing::warn!("a store took too long to take the catalogue"),
    }
}

/// Deletes old catalogues in one of several stores, if it has the new one.
async fn delete_old_in(there: &Vault, ours: CatalogueId) {
    let deleting = async {
        let (before, parts) = list_with_parts(there).await?;
        if before.contains(&ours) {
            delete_old(there, &before, &parts, ours).await;
        }
        Ok::<_, Error>(())
    };
    match timeout(BESIDE, deleting).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::warn!(error = chain(&error), "cannot see to old catalogues in a store"),
        Err(_) => tracing::warn!("a store took too long to delete old catalogues"),
    }
}

/// Writes the catalogue. A readable one of the same name from an earlier attempt is as good, because it was encoded after the number was assigned.
async fn put(vault: &Vault, id: CatalogueId, catalogue: &Catalogue) -> Result<u64, JobError> {
    let name = id.object_name();
    let sealed = catalogue
        .seal(&vault.keyring, vault.id, id)
        .doing(|| format!("seal {name}"))?;
    let length = sealed.len() as u64;
    let put = vault.backend.create(&name, &[sealed]).await;
    if let Err(BackendError::Exists { .. }) = put {
        let doing = || format!("compare {name}");
        let there = vault.backend.read(&name, SMALL_OBJECT_MAX).await.doing(doing)?;
        Catalogue::open(&vault.keyring, vault.id, id, &there).doing(doing)?;
        return Ok(there.len() as u64);
    }
    put.doing(|| format!("write {name}"))?;
    Ok(length)
}

/// Writes a part. If the name exists, this attempt wrote it without getting a response, because no other job has the catalogue's number.
async fn put_part(vault: &Vault, id: CatalogueId, number: u16, state: Bytes) -> Result<u64, JobError> {
    let name = id.part_name(number);
    let expected = StatePart::of(&state);
    let sealed = seal_part(&vault.keyring, vault.id, id, number, state).doing(|| format!("seal {name}"))?;
    let length = sealed.len() as u64;
    let put = vault.backend.create(&name, &[sealed]).await;
    if let Err(BackendError::Exists { .. }) = put {
        let doing = || format!("compare {name}");
        let there = vault.backend.read(&name, SMALL_OBJECT_MAX).await.doing(doing)?;
        let there = open_part(&vault.keyring, vault.id, id, number, &there).doing(doing)?;
        if StatePart::of(&there) == expected {
            return Ok(length);
        }
    }
    put.doing(|| format!("write {name}"))?;
    Ok(length)
}

/// Deletes catalogues older than the newest three, with their parts. The catalogue is deleted first, because no reader looks for parts without it.
/// Leftovers are deleted next time, or stay if the store forbids deletion.
async fn delete_old(vault: &Vault, before: &[CatalogueId], parts: &[(CatalogueId, u16)], ours: CatalogueId) {
    let mut stay: BTreeSet<_> = before.iter().chain([&ours]).map(|id| (id.cluster, id.index)).collect();
    let mut catalogues = Vec::new();
    for id in superseded(before, ours) {
        stay.remove(&(id.cluster, id.index));
        catalogues.push(id.object_name());
    }
    let parts = unneeded(parts, &stay, ours);
    let parts: Vec<String> = parts.into_iter().map(|(id, number)| id.part_name(number)).collect();
    if delete_all(vault, &catalogues).await {
        delete_all(vault, &parts).await;
    }
}

/// Deletes the objects in concurrent batches. Returns whether the store allows deletion.
async fn delete_all(vault: &Vault, names: &[String]) -> bool {
    for some in names.chunks(DELETES_AT_ONCE) {
        let deleting = some.iter().map(|name| async move {
            let deleted = delete_if_allowed(vault.backend.as_ref(), name).await;
            deleted.unwrap_or_else(|error| {
                tracing::warn!(object = name, %error, "could not delete an old catalogue");
                true
            })
        });
        if join_all(deleting).await.contains(&false) {
            return false;
        }
    }
    true
}
