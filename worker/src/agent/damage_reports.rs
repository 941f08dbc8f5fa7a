//! Reports the corruption that an attempt's readers have met, whether the attempt has failed or has worked around it.

use std::collections::BTreeMap;

use tresor_proto::damage::Damage;
use tresor_proto::v1::report_store_request::Finding;
use tresor_worker_pipeline::damage::of_harm;

use super::calls::{CallRetryPolicy, repeat};
use super::job::Job;
use super::port::CallError;

const REASON: &str = "a job met damage there";

pub(super) async fn send(job: &Job) {
    let Some(vault) = job.opened.get() else { return };
    let mut by_store: BTreeMap<u16, Damage> = BTreeMap::new();
    for harm in vault.damage_met() {
        let damage = by_store.entry(harm.store).or_default();
        *damage = damage.with(&of_harm(&harm));
    }
    let stores = vault.copies().map(|copies| copies.members().len());
    let is_lost = stores == Some(by_store.len()) && !job.lease.vault.damage.covers(&common(&by_store));
    for (store, damage) in by_store {
        let sent = match vault.copies() {
            Some(_) => request_repair(job, store, &damage).await,
            None => report_loss(job, &damage).await,
        };
        if let Err(error) = sent {
            // The next verify that reads this store finds it, too.
            tracing::warn!(store, %error, "could not report damage in a store");
        }
    }
    if is_lost {
        // ◆ A failed repair marks no point. The verify that follows this suspicion changes the verdict.
        let suspicion = Finding::Suspicion(String::from("a job met the same damage in all stores"));
        job.reports().offer(&job.lease.vault.url, suspicion).await;
    }
}

/// The damage that all of these stores have.
fn common(by_store: &BTreeMap<u16, Damage>) -> Damage {
    let spans = by_store.values().flat_map(Damage::spans).copied();
    spans
        .filter(|span| by_store.values().all(|damage| damage.has(span.first)))
        .collect()
}

async fn request_repair(job: &Job, store: u16, damage: &Damage) -> Result<(), CallError> {
    let call = || job.coordinator.doubt_store(job.lease.id, store, REASON, damage);
    repeat("report damage in a store", CallRetryPolicy::WORKING, &job.give_up, call)
        .await
        .result
}

/// The first report makes backups store the data again. The second starts a verify, which reads these packs and marks their points.
async fn report_loss(job: &Job, damage: &Damage) -> Result<(), CallError> {
    let (reports, vault) = (job.reports(), &job.lease.vault);
    if vault.damage.covers(damage) {
        return Ok(());
    }
    reports
        .send(&vault.url, Finding::Unreadable(damage.to_bytes().into()))
        .await?;
    reports.send(&vault.url, Finding::Suspicion(REASON.to_owned())).await
}
