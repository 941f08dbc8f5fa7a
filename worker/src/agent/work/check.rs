//! Checks that one store alone can restore the points, before another replica is removed.
//!
//! ◆ The log knows only what was written. Since then the store may have been emptied, thinned out by an expiry rule, or unmounted.
//! This reads header, keys, claim and manifests from that store alone, and follows every recipe to its packs. It reads no chunks and writes nothing.

use std::sync::Arc;

use tresor_storage::backend::Backend;
use tresor_storage::keys::Unlock;
use tresor_storage::vault::claim::check_standing;
use tresor_storage::vault::create::open_header;
use tresor_storage::vault::names;
use tresor_storage::vault::revisions::open_keys;
use tresor_storage::verify::{self, Options, Report, Scope, Target};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::ids::hex;
use tresor_vocabulary::level::Level;
use tresor_worker_pipeline::control::stores::is_there;
use tresor_worker_pipeline::damage::is_in;
use tresor_worker_pipeline::error::WorkerError;

use super::store::refuse_empty_folder;
use super::{AttemptSuccess, verify as verifying};
use crate::agent::job::Job;
use crate::agent::job_error::JobError;
use crate::agent::port::Work;
use crate::agent::port::store::{LeaseStoreState, VaultStore};
use crate::agent::progress::Stage;
use crate::agent::vaults::JobVault;

/// The report names the points that the store cannot restore.
pub(super) async fn run(job: &Job, store: &VaultStore) -> Result<AttemptSuccess, JobError> {
    refuse_empty_folder(job, store).await?;
    let vault = job.open_vault().await?;
    let report = examine(job, &vault, store).await?;
    Ok(verifying::done(&vault, &report, false))
}

/// ◆ Fails unless some other store needs nothing from the store that will be emptied. Hours may have passed since the removal was checked.
pub(super) async fn refuse_last_copy(job: &Job, leaving: &VaultStore) -> Result<(), JobError> {
    let last_copy = |why: String| JobError::LastCopy {
        url: leaving.url.clone(),
        why,
    };
    let place = job.vaults.opened(&leaving.url, false).await?.backend;
    let mut why = String::from("no other store is whole");
    let stores = job.lease.vault.stores.iter();
    for other in stores.filter(|other| other.standing == LeaseStoreState::Counts) {
        let lacking = async {
            let vault = job.open_vault().await?;
            let report = examine(job, &vault, other).await?;
            first_lacking(&vault, &report, place.as_ref()).await
        };
        why = match Box::pin(lacking).await {
            Ok(None) => return Ok(()),
            Ok(Some(object)) => format!("store {} lacks {object}", other.url),
            Err(error @ JobError::Worker(WorkerError::Interrupted)) => return Err(error),
            Err(error) => format!("could not check store {}: {}", other.url, chain(&error)),
        };
    }
    Err(last_copy(why))
}

/// Finds a needed object that the examined store lacks and `leaving` has. Ignores packs that no store has intact.
async fn first_lacking(vault: &JobVault, report: &Report, leaving: &dyn Backend) -> Result<Option<String>, JobError> {
    if report.findings_more > 0 {
        return Ok(Some(format!("more than {} objects", report.findings.len())));
    }
    for finding in report.findings.iter().filter(|finding| !finding.harms.is_empty()) {
        let pack = names::parse_pack(&finding.object);
        if pack.is_some_and(|pack| is_in(&vault.damage, pack)) {
            continue;
        }
        // The pack's data may have been moved. Then the other store lacks the object that redirects to the new location.
        for name in std::iter::once(finding.object.clone()).chain(pack.map(names::moved)) {
            if is_there(leaving, &name).await? {
                return Ok(Some(name));
            }
        }
    }
    Ok(None)
}

async fn examine(job: &Job, vault: &JobVault, store: &VaultStore) -> Result<Report, JobError> {
    let member = vault.vault.copies().and_then(|copies| copies.member(store.number));
    let member = member.ok_or_else(|| JobError::Lease(format!("the vault has no store {}", store.number)))?;
    let backend = member.backend.as_ref();
    let (_, hash) = job.unless_stopped(open_header(backend, &store.url)).await?;
    if hash != vault.header_hash {
        return Err(JobError::Header {
            url: store.url.clone(),
            expected: hex(&vault.header_hash),
            found: hex(&hash),
        });
    }
    let unlock = Unlock::Slot(vault.keys.secret().clone());
    job.unless_stopped(open_keys(backend, vault.vault.id, &hash, &unlock))
        .await?;
    job.unless_stopped(check_standing(backend, vault.vault.id, job.claim()?))
        .await?;

    let logged = job
        .ask("list the points", || job.coordinator.points(job.lease.id, None))
        .await?;
    let options = Options {
        is_copy: true,
        ..verifying::expect(Scope::Vault, &logged)
    };
    job.enter(Stage::Verifying);
    let there = Arc::new(vault.vault.in_store(Arc::clone(&member.backend)));
    let target = verifying::surveyed(job, Target::opened(there, None), &store.url).await?;
    // ◆ Batches read the job's own store. A job that empties a store examines the others.
    let is_own = matches!(job.lease.work, Work::Store(work) if work.store == store.number);
    let target = if is_own { target } else { target.with_divider(None) };
    let progress = job.activity.count_verify();
    let verifying = Box::pin(verify::run(&target, Level::Recipes, &options, &progress));
    let report = job.unless_stopped(verifying).await?;
    verifying::check(&report)?;
    Ok(report)
}
