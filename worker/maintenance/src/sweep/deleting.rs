//! Deletes in one store what a list of packs lets go. Cycles do so in the main store, and copy jobs in the others.
//!
//! ◆ Call `lead_on` before anything else: hints into packs that go must lead on.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tresor_proto::damage::Damage;
use tresor_storage::backend::{Backend, BackendError, delete_if_allowed};
use tresor_storage::ids::{ListId, PackId, Writer};
use tresor_storage::sweep::{List, Moved, Names, Paper, Standing, put_moved, read_moved, read_papers};
use tresor_storage::vault::{Vault, VaultError, names};
use tresor_storage::{Doing as _, Error};

use super::SweepError;
use crate::control::{ControlError, catalogue};
use crate::damage::frame_of;
use crate::error::{WorkerError, cause};

/// Objects that are deleted between two looks at the claims. An object store takes so many in one request.
pub const BATCH: usize = 1000;
/// Small objects that are put, read or deleted at the same time.
pub(super) const IN_FLIGHT: usize = 16;

/// Where something is deleted.
#[async_trait]
pub trait Place: Sync {
    /// The vault in that store alone.
    fn here(&self) -> &Vault;

    /// ◆ Fails if another cluster has taken the vault over.
    async fn check_claim(&self) -> Result<(), ControlError>;
}

/// Packs that a list lets go and that are still there, with their lengths.
pub fn gone(list: &List, names: &Names) -> BTreeMap<PackId, u32> {
    let packs = names.packs.iter();
    packs
        .filter(|(pack, _)| list.standing(*pack) == Standing::Gone)
        .collect()
}

/// What it takes to lead hints on.
pub(crate) struct Leading<'a> {
    /// Where the papers of the cycle are read.
    pub papers: &'a Vault,
    /// Who puts objects into `moved/`.
    pub writer: Writer,
}

/// Makes sure that hints into gone packs lead on to what was moved. `here` is the vault in the store where they go. Returns the packs whose objects in `moved/` no hint
/// needs.
pub(crate) async fn lead_on(
    here: &Vault,
    leading: &Leading<'_>,
    list: &List,
    (names, gone): (&Names, &BTreeMap<PackId, u32>),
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
                Ok(Paper::Moved(some)) => some,
                Ok(_) => continue,
                // A later cycle deletes papers after all of this. Then each pack that goes has its object, or is gone already.
                Err(error)
                    if (error.is_missing() || error.is_unseen())
                        && gone.keys().all(|pack| names.moved.contains(pack)) =>
                {
                    break;
                }
                Err(error) => return Err(error.into()),
            };
            let (moved, empty): (Vec<Moved>, Vec<Moved>) = some.into_iter().partition(|moved| moved.places().len() > 0);
            unneeded.extend(empty.into_iter().map(|moved| moved.pack));
            let moved = moved
                .into_iter()
                .filter(|moved| list.standing(moved.pack) == Standing::Gone);
            let puts = moved.map(|moved| put_and_read(here, leading.writer, moved));
            let puts = stream::iter(puts.collect::<Vec<_>>()).buffer_unordered(IN_FLIGHT);
            puts.try_for_each(|()| async { Ok(()) }).await?;
        }
    }
    Ok(unneeded)
}

/// Packs whose objects in `moved/` no hint needs, by the papers of a list. Papers that are gone tell nothing: then these objects stay.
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
                Ok(Paper::Moved(some)) => {
                    let empty = some.into_iter().filter(|moved| moved.places().len() == 0);
                    unneeded.extend(empty.map(|moved| moved.pack));
                }
                Ok(_) => {}
                Err(error) if error.is_missing() || error.is_unseen() => break,
                Err(error) => return Err(error.into()),
            }
        }
    }
    Ok(unneeded)
}

/// ◆ Puts an object that leads to where pieces are now, and reads it back: soon it is the only one that knows.
///
/// There may be one that leads elsewhere, because the log fell back into this cycle after an earlier end of it. That one is as good if it has all pieces.
async fn put_and_read(here: &Vault, writer: Writer, moved: Moved) -> Result<(), WorkerError> {
    if let Err(error) = put_moved(here, writer, &moved).await
        && !matches!(cause(&error), Error::Vault(VaultError::Collision(..)))
    {
        return Err(error.into());
    }
    match read_moved(here, moved.pack).await?.covers(&moved) {
        true => Ok(()),
        false => Err(SweepError::NotKept(names::moved(moved.pack)).into()),
    }
}

/// Packs that have to stay in a store, although a list lets them go. `damage` is what no store has whole.
///
/// ◆ What was moved out of a pack may be damaged by now. Then the old pack has the only whole copy, and restores look for it there. It stays until nobody needs the
/// damaged one any more.
pub(crate) async fn still_needed(
    here: &Vault,
    damage: &Damage,
    gone: impl IntoIterator<Item = PackId>,
) -> Result<BTreeSet<PackId>, WorkerError> {
    if damage.is_empty() {
        return Ok(BTreeSet::new());
    }
    let looks = gone.into_iter().map(|pack| async move {
        let is_needed = match read_moved(here, pack).await {
            Ok(moved) => moved.places().any(|new| damage.has(frame_of(&new))),
            // Nobody needs anything of it.
            Err(error) if error.is_missing() => false,
            Err(error) if error.is_lost() => true,
            Err(error) => return Err(error),
        };
        Ok(is_needed.then_some(pack))
    });
    let looks = stream::iter(looks.collect::<Vec<_>>()).buffer_unordered(IN_FLIGHT);
    let needed: Vec<Option<PackId>> = looks.try_collect().await?;
    Ok(needed.into_iter().flatten().collect())
}

/// Deletes packs. Returns those that the store keeps, as it may lock them for a time.
///
/// # Errors
/// [`SweepError::Undeletable`] if it keeps all of them; those of the store.
pub(crate) async fn delete_packs(
    place: &dyn Place,
    packs: &BTreeMap<PackId, u32>,
) -> Result<BTreeSet<PackId>, WorkerError> {
    let names: Vec<String> = packs.keys().map(|pack| names::pack(*pack)).collect();
    let kept = delete_all(place, &names).await?;
    if !kept.is_empty() && kept.len() == names.len() {
        return Err(SweepError::Undeletable.into());
    }
    Ok(kept.iter().filter_map(|name| names::parse_pack(name)).collect())
}

/// Deletes objects, and looks at the claims again and again. Returns those that the store keeps.
pub async fn delete_all(place: &dyn Place, names: &[String]) -> Result<BTreeSet<String>, WorkerError> {
    let mut kept = BTreeSet::new();
    for some in names.chunks(BATCH) {
        place.check_claim().await?;
        kept.extend(objects(place.here().backend.as_ref(), some).await?);
    }
    if !kept.is_empty() {
        tracing::warn!(
            count = kept.len(),
            "the store keeps objects that nobody needs; a later cycle tries again"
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
    // One of them may be locked, and the others not.
    let deletes = names.iter().map(|name| async move {
        let is_deleted = delete_if_allowed(backend, name).await;
        is_deleted.map(|is_deleted| (!is_deleted).then(|| name.clone()))
    });
    let deletes = stream::iter(deletes.collect::<Vec<_>>()).buffer_unordered(IN_FLIGHT);
    let kept: Vec<Option<String>> = deletes.try_collect().await.doing(|| String::from("delete objects"))?;
    Ok(kept.into_iter().flatten().collect())
}

/// Index segments of sessions that had ended and of which no pack is left.
pub fn segments(list: &List, names: &Names, kept: &BTreeSet<PackId>) -> Vec<String> {
    let packs = names.packs.iter().map(|(pack, _)| pack);
    let left = packs.filter(|pack| list.standing(*pack) != Standing::Gone || kept.contains(pack));
    let left: BTreeSet<Writer> = left.map(|pack| pack.writer).collect();
    let segments = names.segments.iter();
    let unneeded = segments.filter(|segment| list.had_ended(segment.writer) && !left.contains(&segment.writer));
    unneeded.map(|segment| names::index_segment(*segment)).collect()
}

/// Lists and papers of earlier cycles. What a catalogue names stays, and what `stay` has.
pub(crate) async fn outdated(
    place: &dyn Place,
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
