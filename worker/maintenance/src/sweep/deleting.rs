//! Deletes a pack list's gone packs in one store. Garbage collection does this in the main store, and copy jobs do it in replicas.
//!
//! ◆ Call `lead_on` first: hints into deleted packs need their redirects in `moved/`. The packs themselves need a `proof`.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tresor_storage::backend::{Backend, BackendError, delete_if_allowed};
use tresor_storage::ids::{ListId, PackId, Writer};
use tresor_storage::sweep::{List, Moved, PackStatus, StepResult, VaultListing, put_moved, read_moved, read_papers};
use tresor_storage::vault::{Vault, VaultError, names};
use tresor_storage::{Error, ErrorContext as _};
use tresor_vocabulary::failure::Kind;
use tresor_worker_pipeline::control::{ControlError, catalogue};
use tresor_worker_pipeline::error::{WorkerError, cause};

use super::SweepError;

/// Objects deleted between two claim checks. An object store accepts this many in one request.
pub const BATCH: usize = 1000;
/// Concurrent writes, reads or deletes of small objects.
pub(super) const IN_FLIGHT: usize = 16;

/// A store in which objects are deleted.
#[async_trait]
pub trait DeletionTarget: Sync {
    /// The vault, restricted to this store.
    fn here(&self) -> &Vault;

    /// ◆ Fails if another cluster has taken the vault over.
    async fn check_claim(&self) -> Result<(), ControlError>;
}

/// Packs that the list calls gone and that still exist, with their lengths.
pub fn gone(list: &List, names: &VaultListing) -> BTreeMap<PackId, u32> {
    let packs = names.packs.iter();
    packs
        .filter(|(pack, _)| list.standing(*pack) == PackStatus::Gone)
        .collect()
}

/// The inputs for writing redirects.
pub(crate) struct RedirectContext<'a> {
    /// The vault from which the run's step results are read.
    pub papers: &'a Vault,
    /// The writer of the objects in `moved/`.
    pub writer: Writer,
}

/// Writes the redirects from gone packs to their moved pieces, in the store of `here`. Returns the packs whose objects in `moved/` no hint needs.
pub(crate) async fn lead_on(
    here: &Vault,
    leading: &RedirectContext<'_>,
    list: &List,
    (names, gone): (&VaultListing, &BTreeMap<PackId, u32>),
) -> Result<BTreeSet<PackId>, WorkerError> {
    let mut unneeded = BTreeSet::new();
    for session in &list.moves {
        let attempt = ListId {
            session: *session,
            ..list.id
        };
        let mut papers = read_papers(leading.papers, attempt);
        while let Some(paper) = papers.try_next().await.transpose() {
            let some = match paper {
                Ok(StepResult::Moved(some)) => some,
                Ok(_) => continue,
                // A later run deletes step results only after this work. By then each gone pack has its redirect or is deleted.
                Err(error)
                    if (error.is_lost() || error.is_unseen()) && gone.keys().all(|pack| names.moved.contains(pack)) =>
                {
                    break;
                }
                Err(error) => return Err(error.into()),
            };
            let (moved, empty): (Vec<Moved>, Vec<Moved>) = some.into_iter().partition(|moved| moved.places().len() > 0);
            unneeded.extend(empty.into_iter().map(|moved| moved.pack));
            let moved = moved
                .into_iter()
                .filter(|moved| list.standing(moved.pack) == PackStatus::Gone);
            let puts = moved.map(|moved| put_and_read(here, leading.writer, moved));
            let puts = stream::iter(puts.collect::<Vec<_>>()).buffer_unordered(IN_FLIGHT);
            puts.try_for_each(|()| async { Ok(()) }).await?;
        }
    }
    Ok(unneeded)
}

/// Whether a step result with the list's moves is missing or corrupt. No store can apply the list then.
pub(crate) async fn has_lost_moves(vault: &Vault, list: &List) -> bool {
    for session in &list.moves {
        let attempt = ListId {
            session: *session,
            ..list.id
        };
        let is_lost = async || {
            let read = read_papers(vault, attempt).try_for_each(|_| async { Ok(()) }).await;
            read.is_err_and(|error| error.is_lost())
        };
        // One wrong answer is no damage.
        if is_lost().await && is_lost().await {
            return true;
        }
    }
    false
}

/// Packs whose objects in `moved/` no hint needs, according to the list's step results. If those results are lost, the objects stay.
pub async fn unneeded(vault: &Vault, list: &List) -> Result<BTreeSet<PackId>, WorkerError> {
    let mut unneeded = BTreeSet::new();
    for session in &list.moves {
        let attempt = ListId {
            session: *session,
            ..list.id
        };
        let mut papers = read_papers(vault, attempt);
        while let Some(paper) = papers.try_next().await.transpose() {
            match paper {
                Ok(StepResult::Moved(some)) => {
                    let empty = some.into_iter().filter(|moved| moved.places().len() == 0);
                    unneeded.extend(empty.map(|moved| moved.pack));
                }
                Ok(_) => {}
                Err(error) if error.is_lost() || error.is_unseen() => break,
                Err(error) => return Err(error.into()),
            }
        }
    }
    Ok(unneeded)
}

/// ◆ Writes a redirect and reads it back: soon it is the only record of the new locations.
///
/// A different redirect may exist, if the log was rolled back into this run after the run had ended. It is accepted if it covers all pieces.
async fn put_and_read(here: &Vault, writer: Writer, moved: Moved) -> Result<(), WorkerError> {
    let was_corrupt = match put_moved(here, writer, &moved).await {
        Err(error) if is_corrupt(&error) => true,
        Err(error) if !matches!(cause(&error), Error::Vault(VaultError::Collision(..))) => return Err(error.into()),
        _ => false,
    };
    match read_moved(here, moved.pack).await {
        Ok(there) if there.covers(&moved) => Ok(()),
        Ok(_) => Err(SweepError::NotKept(names::moved(moved.pack)).into()),
        // An earlier attempt's redirect has rotted, and a retry would not help. The proof keeps its old pack.
        Err(error) if was_corrupt && is_corrupt(&error) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

fn is_corrupt(error: &Error) -> bool {
    error.kind() == Kind::Corrupt
}

/// Deletes objects, and checks the claims before each batch. Returns those that the store keeps.
pub async fn delete_all(place: &dyn DeletionTarget, names: &[String]) -> Result<BTreeSet<String>, WorkerError> {
    let mut kept = BTreeSet::new();
    for some in names.chunks(BATCH) {
        place.check_claim().await?;
        kept.extend(objects(place.here().backend.as_ref(), some).await?);
    }
    if !kept.is_empty() {
        tracing::warn!(
            count = kept.len(),
            "the store keeps unused objects; a later garbage collection run tries again"
        );
    }
    Ok(kept)
}

/// Deletes objects. Returns those that the store keeps.
pub async fn objects(backend: &dyn Backend, names: &[String]) -> Result<BTreeSet<String>, WorkerError> {
    match backend.delete_many(names).await {
        Ok(()) => return Ok(BTreeSet::new()),
        Err(BackendError::Denied(..) | BackendError::Refused(..)) => {}
        Err(error) => Err(error).doing(|| String::from("delete objects"))?,
    }
    // Delete one by one: only some of the objects may be locked.
    let deletes = names.iter().map(|name| async move {
        let is_deleted = delete_if_allowed(backend, name).await;
        is_deleted.map(|is_deleted| (!is_deleted).then(|| name.clone()))
    });
    let deletes = stream::iter(deletes.collect::<Vec<_>>()).buffer_unordered(IN_FLIGHT);
    let kept: Vec<Option<String>> = deletes.try_collect().await.doing(|| String::from("delete objects"))?;
    Ok(kept.into_iter().flatten().collect())
}

/// Index segments of ended sessions that have no pack left.
pub fn segments(list: &List, names: &VaultListing, kept: &BTreeSet<PackId>) -> Vec<String> {
    let packs = names.packs.iter().map(|(pack, _)| pack);
    let left = packs.filter(|pack| list.standing(*pack) != PackStatus::Gone || kept.contains(pack));
    // `collect` would first hold one writer for each pack.
    let mut writers = BTreeSet::<Writer>::new();
    writers.extend(left.map(|pack| pack.writer));
    let segments = names.segments.iter();
    let unneeded = segments.filter(|segment| list.had_ended(segment.writer) && !writers.contains(&segment.writer));
    unneeded.map(|segment| names::index_segment(*segment)).collect()
}

/// Pack lists and step results of earlier runs, except those in `stay` or named by a catalogue.
pub(crate) async fn outdated(
    place: &dyn DeletionTarget,
    list: &List,
    mut stay: BTreeSet<ListId>,
) -> Result<Vec<String>, WorkerError> {
    let here = place.here();
    stay.extend(catalogue::lists_named(here).await?);
    stay.insert(list.id);
    let is_outdated = |id: &ListId| list.had_ended(id.writer()) && !stay.contains(id);
    let mut outdated = Vec::new();
    for folder in [names::LISTS, names::CYCLES] {
        let mut listing = here.backend.list(folder);
        while let Some(object) = listing.try_next().await.doing(|| format!("list {folder}"))? {
            let name = &object.name;
            let of = names::parse_list(name)
                .or_else(|| names::parse_list_part(name).map(|(id, _)| id))
                .or_else(|| names::parse_paper(name).map(|(id, _)| id));
            if of.as_ref().is_some_and(is_outdated) {
                outdated.push(object.name);
            }
        }
    }
    Ok(outdated)
}
