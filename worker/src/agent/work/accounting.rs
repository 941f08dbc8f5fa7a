//! Accounts for the points that a vault's former owner has named. One listing may omit them, and one read may miss them.

use std::collections::BTreeSet;

use futures::TryStreamExt as _;
use tresor_proto::v1::{self, report_store_request::Finding};
use tresor_storage::ErrorContext as _;
use tresor_storage::catalogue::Catalogue;
use tresor_storage::sweep::List;
use tresor_storage::vault::create::has_objects;
use tresor_storage::vault::{Vault, names};
use tresor_vocabulary::ids::PointId;
use tresor_vocabulary::rule::{Rule, holds};
use tresor_worker_maintenance::sweep::{ManifestProbe, read_found};
use tresor_worker_pipeline::control::catalogue::{NewestCatalogue, read_newest_whole, read_of_former_owner};

use super::{claim, retired_stores};
use crate::agent::job::Job;
use crate::agent::job_error::JobError;
use crate::agent::port::Work;

/// More than the log names, and few enough for one message.
const NAMED_MAX: usize = 1000;
/// The same for undeleted points, which have 16 bytes each.
const UNDELETED_MAX: usize = 20_000;

/// ◆ Call this after the adoption of the points, and before the claim is reported.
pub(super) async fn report(
    job: &Job,
    main: &Vault,
    newest: &NewestCatalogue,
    list: Option<&List>,
) -> Result<(), JobError> {
    if job.integrity().is_none() || !holds(Rule::Account) {
        return Ok(());
    }
    let catalogue = &newest.catalogue;
    let logged = job
        .ask("list the points", || job.coordinator.points(job.lease.id, None))
        .await?;
    let found = BTreeSet::from_iter(logged.iter().map(|logged| logged.point));
    // An older list also names points that were deleted since.
    let marked = list
        .filter(|list| Some(list.id) == catalogue.list)
        .into_iter()
        .flat_map(|list| &list.points);
    let marked = marked.filter(|point| !catalogue.hidden.contains_key(point) && !catalogue.held.contains_key(point));
    let missing = catalogue
        .held
        .keys()
        .chain(marked)
        .filter(|point| !found.contains(point));
    let named = |point: &PointId| v1::CatalogueHeld {
        point: point.0.to_vec().into(),
        reason: catalogue.held.get(point).cloned().unwrap_or_default(),
    };
    let undeleted = logged
        .iter()
        .filter(|logged| logged.hidden_at.is_some() && !catalogue.hidden.contains_key(&logged.point));
    let lacks_catalogue = newest.id.is_none() && !found.is_empty() && job.unless_stopped(had_catalogue(main)).await?;
    let mut accounting = v1::Accounting {
        missing: missing.take(NAMED_MAX).map(named).collect(),
        is_incomplete: lacks_catalogue || !newest.damaged.is_empty(),
        undeleted: undeleted
            .take(UNDELETED_MAX)
            .map(|logged| logged.point.0.to_vec().into())
            .collect(),
        catalogue_index: newest.id.map_or(0, |id| id.index),
        protections: catalogue.protections.clone(),
        ..Default::default()
    };
    // The rows also name points that replication has yet to bring. A failover has accepted that loss with its RPO.
    if !matches!(job.lease.work, Work::Plain(v1::lease::Work::Site(_))) {
        accounting.former_state = catalogue.cluster_state.clone();
        accounting.successor = job
            .unless_stopped(retired_stores::successor(main.backend.as_ref()))
            .await?;
    }
    let sent = job
        .reports()
        .send(&job.lease.vault.url, Finding::Accounting(accounting))
        .await;
    sent.map_err(|error| JobError::of_call("account for the points of the vault", error))
}

/// The first release wrote no catalogue before it needed one. The versions that write pack lists or spares do.
async fn had_catalogue(main: &Vault) -> tresor_storage::Result<bool> {
    let store = main.backend.as_ref();
    Ok(has_objects(store, names::LISTS).await? || has_objects(store, names::SPARES).await?)
}

/// Looks again for the points and the catalogue that the takeover has missed, and has the log adopt what it finds.
pub(super) async fn find_missing(job: &Job, main: &Vault) -> Result<(), JobError> {
    let Some(told) = job.integrity() else { return Ok(()) };
    let missing = told.missing_points.iter();
    let missing = BTreeSet::from_iter(missing.filter_map(|point| PointId::from_slice(point).ok()));
    if !missing.is_empty() {
        adopt(job, main, &read_newest_whole(main).await?.catalogue, &missing).await?;
    }
    if told.lacks_catalogue
        && let Some(former) = read_of_former_owner(main, job.claim()?.cluster).await?
    {
        // The log also takes the holds of points that it has already.
        adopt(job, main, &former, &former.held.keys().copied().collect()).await?;
        claim::inherit(job, &former).await?;
    }
    Ok(())
}

/// Reports those of `points` that the store has, with their holds in `catalogue`.
async fn adopt(job: &Job, main: &Vault, catalogue: &Catalogue, points: &BTreeSet<PointId>) -> Result<(), JobError> {
    let (mut listing, mut found) = (main.backend.list(names::POINTS), Vec::new());
    while let Some(object) = listing.try_next().await.doing(|| String::from("list the points"))? {
        if names::parse_point(&object.name).is_some_and(|(_, point)| points.contains(&point))
            && let ManifestProbe::Point(point, _) = read_found(main, catalogue, object.name).await?
        {
            found.push(*point);
        }
    }
    for batch in found.chunks(claim::BATCH) {
        job.ask("report the points that were found", || {
            job.coordinator.adopt_points(job.lease.id, batch)
        })
        .await?;
    }
    Ok(())
}
