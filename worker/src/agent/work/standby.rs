//! Follows a vault that another site holds, and claims it for a failover.
//!
//! Each read adopts only the manifests that are new. So the claim has little left to read, however many points the vault has.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tresor_proto::v1;
use tresor_storage::ids::ClusterId;
use tresor_storage::sweep::List;
use tresor_storage::vault::claim::{ClaimStatus, ListedClaim, check_standing, claim_for_site, decide, list_claims};
use tresor_storage::vault::{Vault, names};
use tresor_vocabulary::causes::chain;
use tresor_worker_maintenance::sweep::{ManifestProbe, list_of_former, read_found};
use tresor_worker_pipeline::control::catalogue::{NewestCatalogue, read_newest, read_newest_whole};

use super::claim::{BATCH, claimant, inherit, list_in_effect, report_doubt};
use crate::agent::job::Job;
use crate::agent::job_error::JobError;
use crate::agent::port::{Claimed, Outcome};
use crate::agent::vaults::{JobVault, Vaults};

/// A store that takes longer counts as silent.
const STORE_TIMEOUT: Duration = Duration::from_secs(10);

const READS: usize = 24;

/// Reads each store alone, and returns those that answer, each with the term of its catalogue.
pub(super) async fn survey(job: &Job, vault: &JobVault, urls: &[String]) -> Vec<(v1::SiteStoreReport, u64)> {
    survey_stores(&job.vaults, (&vault.vault, job.lease.vault.claim), urls).await
}

/// As [`survey`], for a host whose VMs wait for their start. A source worker without a gateway counts all stores as silent.
pub(super) async fn survey_after_boot(job: &Job, urls: &[String]) -> Result<Vec<(v1::SiteStoreReport, u64)>, JobError> {
    if !job.is_source() {
        return Ok(survey(job, &job.open_vault().await?, urls).await);
    }
    let surveying = async { job.open_vault().await.ok()?.gateways.as_ref()?.survey().await.ok() };
    let surveyed = tokio::time::timeout(3 * STORE_TIMEOUT, surveying).await;
    Ok(surveyed.ok().flatten().unwrap_or_default())
}

pub(in crate::agent) async fn survey_stores(
    vaults: &Vaults,
    (vault, ours): (&Vault, Option<ListedClaim>),
    urls: &[String],
) -> Vec<(v1::SiteStoreReport, u64)> {
    let read = |url: String| async move {
        let there = vault.in_store(vaults.opened_apart(&url).await?.backend);
        let claims = list_claims(there.backend.as_ref()).await?.listed;
        let catalogue = read_newest(&there).await?.catalogue;
        let outranks = matches!(decide(&claims, ours), ClaimStatus::Outranked { .. });
        // An unmounted directory has no claim.
        Ok::<_, JobError>(claims.first().map(|claim| {
            (
                v1::SiteStoreReport {
                    url,
                    claim: claim.number,
                    outranks,
                    record: catalogue.site_record,
                },
                catalogue.term,
            )
        }))
    };
    let reads = join_all(
        urls.iter()
            .map(|url| tokio::time::timeout(STORE_TIMEOUT, read(url.clone()))),
    )
    .await;
    reads
        .into_iter()
        .filter_map(|read| {
            read.ok()?
                .inspect_err(|error| tracing::debug!(error = chain(error), "a store is silent"))
                .ok()?
        })
        .collect()
}

/// ◆ A claim above a higher term would end the backups of the live VMs. Returns the highest claim in the other stores.
pub(super) async fn check_term(job: &Job, vault: &JobVault, others: &[String], known: u64) -> Result<u64, JobError> {
    let own = read_newest(&Vault::in_main(&vault.vault)).await?.catalogue;
    let stores = if own.site_record.is_empty() {
        Vec::new()
    } else {
        survey(job, vault, others).await
    };
    match stores.iter().map(|(_, term)| *term).fold(own.term, u64::max) {
        term if term > known => Err(JobError::Recovery(String::from(
            "a failover has moved this vault to another site; only `tresor vault standby` and `tresor recovery failover` take it over",
        ))),
        _ => Ok(stores.iter().map(|(store, _)| store.claim).max().unwrap_or(0)),
    }
}

pub(super) async fn read(job: &Job, work: &v1::SiteWork) -> Result<v1::SiteReport, JobError> {
    let vault = job.open_vault().await?;
    if work.standby {
        let newest = read_newest_whole(&vault.vault).await?;
        let report = follow(job, &vault.vault, work, &newest).await?;
        if report.seen != work.seen && !newest.catalogue.protections.is_empty() {
            inherit(job, &newest.catalogue).await?;
        }
        return Ok(report);
    }
    let (stores, standby) = tokio::join!(
        survey(job, &vault, &work.stores),
        newest_report(job, &vault, &work.peers)
    );
    Ok(v1::SiteReport {
        stores: stores.into_iter().map(|(store, _)| store).collect(),
        standby,
        ..Default::default()
    })
}

/// The standby's report, from the first of its stores that has one. A failed read only lets the known report age.
async fn newest_report(job: &Job, vault: &JobVault, urls: &[String]) -> Option<v1::StandbyReport> {
    for url in urls {
        match tokio::time::timeout(STORE_TIMEOUT, super::standby_reports::read(job, &vault.vault, url)).await {
            Ok(Ok(Some(report))) => return Some(report),
            Ok(Err(error)) => tracing::debug!(error = chain(&error), "could not read the standby's report"),
            Ok(Ok(None)) | Err(_) => {}
        }
    }
    None
}

/// Makes the standby's points equal those of its store.
async fn follow(
    job: &Job,
    vault: &Vault,
    work: &v1::SiteWork,
    newest: &NewestCatalogue,
) -> Result<v1::SiteReport, JobError> {
    let (id, catalogue) = (job.lease.id, &newest.catalogue);
    let list_name = catalogue.list.map(names::list).unwrap_or_default();
    let seen = format!(
        "{} {list_name}",
        newest.id.map(|id| id.object_name()).unwrap_or_default()
    );
    let (is_new, has_new_list) = (seen != work.seen, !work.seen.ends_with(&list_name));
    let logged = job.ask("list the points", || job.coordinator.points(id, None));
    let listed = vault
        .backend
        .list(names::POINTS)
        .try_filter_map(|object| std::future::ready(Ok(names::parse_point(&object.name))));
    let (logged, listed, list) = tokio::join!(
        logged,
        listed.try_collect::<BTreeSet<_>>(),
        list_of_former(vault, catalogue)
    );
    let (listed, list): (_, Option<List>) = (listed?, list?);
    let logged: BTreeMap<_, _> = logged?
        .into_iter()
        .map(|point| ((point.item, point.point), point.hidden_at.is_some()))
        .collect();
    // ◆ A listing may omit names, so a missing manifest is read before its point is dropped. A pack list may have given a point up.
    let changed = logged.iter().filter(|(name @ (_, point), is_hidden)| {
        !listed.contains(*name)
            || has_new_list && list.as_ref().is_some_and(|list| !list.points.contains(point))
            || is_new && (catalogue.held.contains_key(point) || catalogue.hidden.contains_key(point) != **is_hidden)
    });
    let wanted: Vec<_> = changed
        .map(|(name, _)| name)
        .chain(listed.iter().filter(|name| !logged.contains_key(name)))
        .copied()
        .collect();
    for batch in wanted.chunks(BATCH) {
        let reads = batch
            .iter()
            .map(|(item, point)| read_found(vault, catalogue, names::point(*item, *point)));
        let read: Vec<ManifestProbe> = stream::iter(reads.collect::<Vec<_>>())
            .buffered(READS)
            .try_collect()
            .await?;
        let (mut found, mut gone) = (Vec::new(), Vec::new());
        for (name, probe) in batch.iter().zip(read) {
            match probe {
                ManifestProbe::Point(point, writer)
                    if list.as_ref().is_none_or(|list| list.counts(point.point, writer)) =>
                {
                    found.push(*point);
                }
                ManifestProbe::Point(..) | ManifestProbe::Gone if logged.contains_key(name) => gone.push(name.1),
                _ => {}
            }
        }
        job.ask("hand over the points of the vault", || {
            job.coordinator.adopt_points(id, &found)
        })
        .await?;
        if !gone.is_empty() {
            job.ask("report points that were given up", || {
                job.coordinator.drop_points(id, &gone)
            })
            .await?;
        }
    }
    let store = is_new.then(|| v1::SiteStoreReport {
        url: job.lease.vault.url.clone(),
        record: catalogue.site_record.clone(),
        ..Default::default()
    });
    Ok(v1::SiteReport {
        stores: Vec::from_iter(store),
        seen,
        ..Default::default()
    })
}

/// ◆ Claims first, and reads afterwards. From then on the other site deletes nothing in this store.
pub(super) async fn claim(job: &Job, work: &v1::SiteWork, above_rival: bool) -> Result<Outcome, JobError> {
    let vault = job.open_vault().await?;
    vault.vault.cutter()?;
    let (main, (claimant, settle), mut known) = (
        Vault::in_main(&vault.vault),
        claimant(job, &vault),
        (work.claim, ClusterId(work.nonce)),
    );
    if !work.standby {
        let highest = Box::pin(check_term(job, &vault, &work.stores, work.term)).await?;
        if above_rival {
            known.0 = known.0.max(highest);
        } else {
            // ◆ A release is taken back where the other site would take it.
            if work.peers.is_empty() {
                return Err(JobError::Recovery(String::from(
                    "the other site's store is not in the vault",
                )));
            }
            for url in &work.peers {
                let there = job.vaults.opened_apart(url).await?;
                tresor_storage::vault::create::open_header(there.backend.as_ref(), url).await?;
                claim_for_site(there.backend.as_ref(), &claimant, known, true, settle).await?;
            }
        }
    }
    let claim = claim_for_site(main.backend.as_ref(), &claimant, known, !above_rival, settle).await?;
    let newest = read_newest_whole(&main).await?;
    let report = if work.standby {
        let report = follow(job, &main, work, &newest).await?;
        inherit(job, &newest.catalogue).await?;
        report
    } else {
        v1::SiteReport::default()
    };
    let list = list_of_former(&main, &newest.catalogue).await?;
    if work.standby {
        report_doubt(job, &newest.catalogue, list.as_ref()).await;
        Box::pin(super::accounting::report(job, &main, &newest, list.as_ref())).await?;
    }
    let list = list_in_effect(&newest.catalogue, list.as_ref());
    check_standing(main.backend.as_ref(), main.id, claim).await?;
    Ok(Outcome::Site(
        Box::new(report),
        Some(Claimed {
            claim,
            header: vault.header_hash,
            points_unreadable: 0,
            damage: tresor_worker_pipeline::damage::of_catalogue(&newest.catalogue),
            list,
            stores: Vec::new(),
        }),
    ))
}
