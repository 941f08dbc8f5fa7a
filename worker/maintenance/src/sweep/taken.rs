//! What a cluster goes by that takes a vault over: nobody tells it what the former holder's log knew.

use futures::{Stream, StreamExt as _, TryStreamExt as _, future, stream};
use tresor_storage::catalogue::Catalogue;
use tresor_storage::sweep::List;
use tresor_storage::vault::{Vault, names};
use tresor_storage::{Doing as _, Error, Result};
use tresor_vocabulary::ids::PointId;
use tresor_vocabulary::rule::{Rule, holds};

use super::found::{self, Found};
use crate::control::catalogue::is_damage;
use crate::control::lists::read_or_before;
use crate::control::manifests;
use crate::port::LoggedPoint;

/// Manifests read at once: they are small, and the store bounds what is in flight.
const READS: usize = 24;

/// The list of packs that the newest catalogue names.
///
/// ◆ The former holder may have begun to delete by this list, and its deletes may come late. So the cluster goes by it, too.
///
/// # Errors
/// Those of the store; damage of this list and of the one before.
pub async fn list_of_former(vault: &Vault, catalogue: &Catalogue) -> Result<Option<List>> {
    match catalogue.list.filter(|_| holds(Rule::Adopt)) {
        Some(list) => read_or_before(vault, list).await.map(Some),
        None => Ok(None),
    }
}

/// The points of the vault, and what is left of others. `list` is that of the former holder.
///
/// ◆ A manifest counts only if the marks of the list saw its point, or if its session had not ended when that cycle began. Others were given up, and their data
/// may be gone.
pub fn points_of_former<'a>(
    vault: &'a Vault,
    catalogue: &'a Catalogue,
    list: Option<&'a List>,
) -> impl Stream<Item = Result<Found>> + Send + 'a {
    let counts = move |found: &Found| match found {
        Found::Point(point, writer) => list.is_none_or(|list| list.counts(point.point, *writer)),
        Found::Unreadable | Found::Gone => true,
    };
    let manifests = vault.backend.list(names::POINTS).map_err(Error::from);
    let manifests = manifests.try_filter(|object| future::ready(names::parse_point(&object.name).is_some()));
    let reads = manifests.map(move |object| async move {
        match object {
            Ok(object) => found::read(vault, catalogue, object.name).await,
            Err(error) => Err(error).doing(|| String::from("list the points")),
        }
    });
    let read = reads.buffer_unordered(READS);
    read.try_filter(move |found| future::ready(counts(found)))
}

/// Which of the points that a log knows the former holder gave up since. Their data may be gone. `list` is that of the former holder.
///
/// A log can be older than the vault: somebody made it again from a backup, or its cluster held the vault before. ◆ A point of the list whose manifest is missing
/// was not given up but lost, and people have to see that.
///
/// # Errors
/// Those of the store.
pub async fn given_up_by_former(vault: &Vault, list: &List, logged: Vec<LoggedPoint>) -> Result<Vec<PointId>> {
    let doubtful = logged.into_iter().filter(|logged| !list.points.contains(&logged.point));
    let doubtful: Vec<LoggedPoint> = doubtful.collect();
    let reads = doubtful.into_iter().map(|logged| async move {
        let point = logged.point;
        let counts = match manifests::read(vault, &names::point(logged.item, point)).await {
            Ok((manifest, _)) => list.counts(point, manifest.writer),
            Err(error) if error.is_missing() => false,
            // Nobody can tell whether it counts, so it stays.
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
