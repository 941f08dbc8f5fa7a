//! Reads a vault's state for a cluster that takes it over, and that has no access to the former holder's log.

use futures::{Stream, StreamExt as _, TryStreamExt as _, future, stream};
use tresor_storage::catalogue::Catalogue;
use tresor_storage::sweep::List;
use tresor_storage::vault::{Vault, names};
use tresor_storage::{ErrorContext as _, Result};
use tresor_vocabulary::ids::{ItemId, PointId};
use tresor_vocabulary::rule::{Rule, holds};
use tresor_worker_lease::port::LoggedPoint;
use tresor_worker_pipeline::control::catalogue::is_damage;
use tresor_worker_pipeline::control::lists::read_unless_missing;
use tresor_worker_pipeline::control::manifests;

use super::adoption::{self, ManifestProbe};

/// Manifests read at once: they are small, and the store bounds what is in flight.
const READS: usize = 24;

/// The pack list that the newest catalogue names. Fails if both this list and the previous one are damaged. `None` if both are missing.
///
/// ◆ The former holder may have begun to delete by this list, and its deletes may arrive late. So the new cluster uses the same list.
pub async fn list_of_former(vault: &Vault, catalogue: &Catalogue) -> Result<Option<List>> {
    match catalogue.list.filter(|_| holds(Rule::Adopt)) {
        Some(list) => read_unless_missing(vault, list).await,
        None => Ok(None),
    }
}

/// Why the new owner must verify the store before it calls a point safe. `list` is the result of [`list_of_former`].
///
/// ◆ A catalogue says where damage is, but not which points it affects.
pub fn doubt_of_former(catalogue: &Catalogue, list: Option<&List>) -> Option<&'static str> {
    if catalogue.list.is_some() && list.is_none() {
        return Some("its pack lists are gone, so it may show points that were removed");
    }
    (!tresor_worker_pipeline::damage::of_catalogue(catalogue).is_empty())
        .then_some("the vault's former owner knew of damage")
}

/// The vault's points, and its unreadable or deleted manifests, item by item. `list` is the former holder's.
///
/// ◆ A manifest is valid only if the list's marks saw its point, or its session had not ended when that run began.
/// Other points were discarded, and their data may be gone.
pub fn points_of_former<'a>(
    vault: &'a Vault,
    catalogue: &'a Catalogue,
    list: Option<&'a List>,
) -> impl Stream<Item = Result<ManifestProbe>> + Send + 'a {
    let counts = move |found: &ManifestProbe| match found {
        ManifestProbe::Point(point, writer) => list.is_none_or(|list| list.counts(point.point, *writer)),
        ManifestProbe::Unreadable | ManifestProbe::Gone => true,
    };
    let manifests = stream::once(listed_points(vault)).map_ok(|points| stream::iter(points).map(Ok));
    let reads = manifests
        .try_flatten()
        .map_ok(move |(item, point)| adoption::read(vault, catalogue, names::point(item, point)));
    reads
        .try_buffered(READS)
        .try_filter(move |found| future::ready(counts(found)))
}

/// The points that have a manifest, sorted by their item.
async fn listed_points(vault: &Vault) -> Result<Vec<(ItemId, PointId)>> {
    let mut points = Vec::new();
    let mut listing = vault.backend.list(names::POINTS);
    while let Some(object) = listing.try_next().await.doing(|| String::from("list the points"))? {
        points.extend(names::parse_point(&object.name));
    }
    points.sort_unstable();
    Ok(points)
}

/// The points in the log that the former holder has since discarded. Their data may be gone. `list` is the former holder's.
///
/// A log can be older than the vault: it was restored from a backup, or its cluster held the vault earlier.
/// ◆ A point of the list whose manifest is missing is lost, not discarded, and the operator must see that.
pub async fn given_up_by_former(vault: &Vault, list: &List, logged: Vec<LoggedPoint>) -> Result<Vec<PointId>> {
    let doubtful = logged.into_iter().filter(|logged| !list.points.contains(&logged.point));
    let doubtful: Vec<LoggedPoint> = doubtful.collect();
    let reads = doubtful.into_iter().map(|logged| async move {
        let point = logged.point;
        let counts = match manifests::read(vault, &names::point(logged.item, point)).await {
            Ok((manifest, _)) => list.counts(point, manifest.writer),
            Err(error) if error.is_missing() => false,
            // The point's validity is unknown, so keep it.
            Err(error) if is_damage(&error) => true,
            Err(error) => return Err(error),
        };
        Ok((!counts).then_some(point))
    });
    let mut reads = Box::pin(stream::iter(reads).buffer_unordered(READS));
    let mut given_up = Vec::new();
    while let Some(read) = reads.try_next().await? {
        given_up.extend(read);
    }
    Ok(given_up)
}
