//! Irreversibly deletes a vault's data for a lease.
//!
//! Objects that make a point visible are deleted first, then the data that it needs, then the keys. So an interrupted deletion leaves no point
//! that only looks complete.
//!
//! The header and our claim show that the store holds this vault and has no other writer. A final attempt deletes them, once the log knows that
//! all else is gone. An earlier attempt fails if it finds no header, because the disk may be unmounted. The final one then has nothing left to do.
//!
//! When one store is removed from a replicated vault, a single attempt deletes everything in it.

use futures::{StreamExt as _, TryStreamExt as _, stream};
use tresor_storage::backend::{Backend, OpenStore};
use tresor_storage::vault::VaultError;
use tresor_storage::vault::claim::{ListedClaim, check_standing};
use tresor_storage::vault::create::open_header;
use tresor_storage::vault::names::{
    CATALOGUE, CLUSTER, CYCLES, HEADER, INDEX, KEYS, LISTS, MOVED, PACKS, POINTS, REPORTS, SLOTS, SPARES,
};
use tresor_storage::{Error, ErrorContext as _};
use tresor_vocabulary::counts::{Counts, Requests};
use tresor_vocabulary::ids::{VaultId, hex};

use super::check::SurvivorProof;
use super::claim::vault_error;
use super::{AttemptSuccess, JobProfile, Mode};
use crate::agent::job::Job;
use crate::agent::job_error::JobError;
use crate::agent::port::Outcome;
use crate::agent::progress::Stage;

const DELETES_IN_FLIGHT: usize = 16;
/// How many object names to keep in memory.
const BATCH: usize = 10_000;
/// All directories except the claims, in order of deletion.
const FOLDERS: [&str; 11] = [
    REPORTS, POINTS, CATALOGUE, LISTS, CYCLES, INDEX, SLOTS, PACKS, MOVED, SPARES, KEYS,
];

pub(super) const PROFILE: JobProfile = JobProfile::new("delete", Mode::NeedsLease);

pub(super) async fn run(job: &Job, is_empty: bool) -> Result<AttemptSuccess, JobError> {
    job.enter(Stage::Deleting);
    let lease = &job.lease.vault;
    let claim = job.claim()?;
    let store = open(job, &lease.url).await?;
    let backend = store.backend.as_ref();
    if !has_vault(job, &store, is_empty).await? {
        return Ok(done(0));
    }
    let ours = DeletionClaim {
        vault: lease.id,
        claim,
        may_be_gone: is_empty,
    };
    job.unless_stopped(async {
        match is_empty {
            true => delete_last(backend, ours).await,
            false => delete_data(backend, ours).await,
        }
    })
    .await
    .map(done)
}

/// Deletes everything in one of several stores.
pub(super) async fn empty(job: &Job, proof: SurvivorProof<'_>) -> Result<AttemptSuccess, JobError> {
    job.enter(Stage::Deleting);
    let claim = job.claim()?;
    let store = open(job, proof.leaving_url()).await?;
    let backend = store.backend.as_ref();
    // An earlier attempt may have deleted everything without getting a reply to its report.
    let may_be_gone = job.lease.attempt > 1;
    if !has_vault(job, &store, may_be_gone).await? {
        return Ok(done(0));
    }
    let ours = DeletionClaim {
        vault: job.lease.vault.id,
        claim,
        may_be_gone,
    };
    let deleting = async { Ok::<_, Error>(delete_data(backend, ours).await? + delete_last(backend, ours).await?) };
    job.unless_stopped(deleting).await.map(done)
}

async fn open(job: &Job, url: &str) -> Result<OpenStore, JobError> {
    job.unless_stopped(job.vaults.opened_for(job.lease.id.job, url, false))
        .await
}

/// Checks that the store holds the lease's vault. With `may_be_gone`, a missing header means that nothing of the vault is left.
async fn has_vault(job: &Job, store: &OpenStore, may_be_gone: bool) -> Result<bool, JobError> {
    let lease = &job.lease.vault;
    let header = job.unless_stopped(open_header(store.backend.as_ref(), &store.url));
    let (header, hash) = match header.await {
        Err(error) if may_be_gone && matches!(vault_error(&error), Some(VaultError::NoVault(..))) => return Ok(false),
        header => header?,
    };
    let url = store.url.clone();
    if header.vault != lease.id {
        // Somebody has created another vault there since our header was deleted.
        if may_be_gone {
            return Ok(false);
        }
        return Err(JobError::OtherVault {
            url,
            expected: lease.id.to_string(),
            found: header.vault.to_string(),
        });
    }
    match lease.header.filter(|expected| *expected != hash) {
        Some(expected) => Err(JobError::Header {
            url,
            expected: hex(&expected),
            found: hex(&hash),
        }),
        None => Ok(true),
    }
}

/// Deletes all but the claims and the header.
async fn delete_data(backend: &dyn Backend, ours: DeletionClaim) -> Result<u64, Error> {
    let mut deleted = 0;
    for folder in FOLDERS {
        deleted += delete_folder(backend, folder, ours).await?;
    }
    Ok(deleted)
}

async fn delete_last(backend: &dyn Backend, ours: DeletionClaim) -> Result<u64, Error> {
    let claims = delete_folder(backend, CLUSTER, ours).await?;
    // Our own claim is deleted too. A takeover from now on writes a new claim, which the check sees.
    let ours = DeletionClaim {
        may_be_gone: true,
        ..ours
    };
    ours.check(backend).await?;
    backend.delete(HEADER).await.doing(|| format!("delete {HEADER}"))?;
    Ok(claims + 1)
}

/// The claim under which the vault is deleted.
#[derive(Clone, Copy)]
struct DeletionClaim {
    vault: VaultId,
    claim: ListedClaim,
    /// An earlier attempt may have deleted it.
    may_be_gone: bool,
}

impl DeletionClaim {
    /// Fails if somebody else has taken the vault over.
    async fn check(self, backend: &dyn Backend) -> Result<(), Error> {
        match check_standing(backend, self.vault, self.claim).await {
            Err(Error::Vault(VaultError::ClaimGone(..))) if self.may_be_gone => Ok(()),
            standing => standing,
        }
    }
}

fn done(deleted: u64) -> AttemptSuccess {
    AttemptSuccess::Report {
        outcome: Outcome::Nothing,
        counts: Counts {
            requests: Requests {
                delete: deleted,
                ..Requests::default()
            },
            ..Counts::default()
        },
        report: None,
    }
}

/// A takeover writes its claim before any data. So this lists, then checks the claims, then deletes, and never deletes a new owner's object.
async fn delete_folder(backend: &dyn Backend, folder: &'static str, ours: DeletionClaim) -> Result<u64, Error> {
    let mut deleted = 0;
    loop {
        // Start a new listing after each batch, because a listing may not survive deletions.
        let listing = backend.list(folder).take(BATCH).try_collect::<Vec<_>>();
        let batch = listing.await.doing(|| format!("list {folder}"))?;
        ours.check(backend).await?;
        let count = batch.len();
        let deletes = stream::iter(batch)
            .map(|object| async move { backend.delete(&object.name).await })
            .buffer_unordered(DELETES_IN_FLIGHT);
        let deleting = deletes.try_for_each(|()| async { Ok(()) });
        deleting.await.doing(|| format!("delete {folder}"))?;
        deleted += count as u64;
        if count < BATCH {
            return Ok(deleted);
        }
    }
}
