//! Reports the damage that an attempt's readers have met, whether the attempt has failed or has worked around it.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::timeout;
use tresor_proto::damage::Damage;
use tresor_proto::v1::report_store_request::Finding;
use tresor_storage::vault::{Vault, names};
use tresor_worker_pipeline::damage::{is_in, of_harm};

use super::calls::{CallRetryPolicy, repeat};
use super::job::Job;
use super::port::{CallError, LeaseVault};
use super::store_reports::StoreReports;

const CONFIRMATION_MAX: Duration = Duration::from_secs(10);

pub(super) async fn send(job: &Job) {
    if let Some(vault) = job.opened.get().filter(|_| !job.is_source()) {
        send_of(job, &job.lease.vault, vault).await;
    }
}

/// `vault` is the lease's own, or the source of a backup copy.
pub(super) async fn send_of(job: &Job, lease: &LeaseVault, vault: &Vault) {
    let mut by_store: BTreeMap<u16, Damage> = BTreeMap::new();
    for harm in vault.damage_met() {
        let damage = by_store.entry(harm.store).or_default();
        *damage = damage.with(&of_harm(&harm));
    }
    for (store, damage) in by_store {
        tracing::debug!(store, met = ?damage, known = ?lease.damage, "reporting damage in a store");
        if let Err(error) = report(job, lease, store, &damage).await {
            // The next verify that reads this store finds it, too.
            tracing::warn!(store, %error, "could not report damage in a store");
        }
    }
    let mut findings = Vec::new();
    for (number, name) in vault.corrupt_manifests() {
        findings.push((number, Finding::Suspicion(format!("a job found {name} corrupt there"))));
    }
    // A released coordinator does not know this finding. A store that hangs must not delay the attempt's end.
    if job.integrity().is_some()
        && let Ok(missing) = timeout(CONFIRMATION_MAX, Box::pin(vault.missing_packs())).await
    {
        // No copy job brings a pack that is damaged everywhere. The verify after each report would ask for this job again.
        let is_known = |number: u16, pack| {
            let mut stores = lease.stores.iter();
            is_in(&lease.damage, pack) || stores.any(|store| store.number == number && is_in(&store.damage, pack))
        };
        let unknown = missing.into_iter().filter(|(number, pack)| !is_known(*number, *pack));
        findings.extend(unknown.map(|(number, pack)| (number, Finding::Lacks(names::pack(pack)))));
    }
    for (number, finding) in findings {
        if let Some(store) = lease.stores.iter().find(|store| store.number == number) {
            reports_on(job, lease).offer(&store.url, finding).await;
        }
    }
}

pub(super) fn reports_on(job: &Job, lease: &LeaseVault) -> StoreReports {
    StoreReports {
        vault: lease.id,
        url: lease.url.clone(),
        ..job.reports()
    }
}

pub(super) async fn report(job: &Job, lease: &LeaseVault, number: u16, corrupt: &Damage) -> Result<(), CallError> {
    const REASON: &str = "a job met damage there";
    let reports = reports_on(job, lease);
    let store = lease.stores.iter().find(|store| store.number == number);
    let (url, bytes) = (store.map_or(&lease.url, |store| &store.url), corrupt.to_bytes().into());
    if job.integrity().is_some() {
        return reports.send(url, Finding::Corrupt(bytes)).await;
    }
    // A log without damage tables has one call for a replica, and two for an only store.
    if store.is_some() && lease.id == job.lease.vault.id {
        let call = || job.coordinator.doubt_store(job.lease.id, number, REASON, corrupt);
        return repeat("report damage in a store", CallRetryPolicy::WORKING, &job.give_up, call)
            .await
            .result;
    }
    if store.is_none() && !lease.damage.covers(corrupt) {
        reports.send(url, Finding::Unreadable(bytes)).await?;
        reports.send(url, Finding::Suspicion(REASON.to_owned())).await?;
    }
    Ok(())
}
