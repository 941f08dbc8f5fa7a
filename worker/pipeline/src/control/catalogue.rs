//! Finds the current catalogue, for readers and for the writer.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::TryStreamExt as _;
use tresor_storage::bounds::SMALL_OBJECT_MAX;
use tresor_storage::catalogue::{CATALOGUES_KEPT, Catalogue, CatalogueId, StatePart, newest_first, open_part};
use tresor_storage::ids::{ClusterId, ListId};
use tresor_storage::vault::claim::list_claims;
use tresor_storage::vault::{Vault, VaultError, names};
use tresor_storage::{Error, ErrorContext as _, FormatError, Result};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::failure::Kind;

#[doc(hidden)]
pub use crate::released::control_catalogue::*;

/// How many names in `catalog/` are listed. Each cluster keeps at most three catalogues, with at most 192 parts each.
const NAMES_MAX: usize = 16_384;
/// How often to list again if a listed catalogue has vanished, which means that a newer one exists.
const LISTINGS_MAX: u32 = 3;

/// The newest readable catalogue.
#[derive(Debug, Default)]
pub struct NewestCatalogue {
    /// `None` if no catalogue was ever written, or none is readable.
    pub id: Option<CatalogueId>,
    pub catalogue: Catalogue,
    /// Newer catalogues that are unreadable.
    pub damaged: Vec<(String, Error)>,
}

/// Reads the newest undamaged catalogue. An older one can only show a point that was soft-deleted since, or hide an undeleted one.
/// Both points still exist. Fails with [`Kind::Unsupported`] for a catalogue of a newer version.
pub async fn read_newest(vault: &Vault) -> Result<NewestCatalogue> {
    let mut listings = 0;
    'list: loop {
        listings += 1;
        let mut found = NewestCatalogue::default();
        for id in list(vault).await? {
            let name = id.object_name();
            match read(vault, id).await {
                Err(error) if error.is_missing() && listings < LISTINGS_MAX => continue 'list,
                Ok(catalogue) => {
                    found.id = Some(id);
                    found.catalogue = catalogue;
                    break;
                }
                Err(error) if is_damage(&error) => {
                    tracing::warn!(
                        object = name,
                        error = chain(&error),
                        "cannot read a catalogue; using the one before it"
                    );
                    found.damaged.push((name, error));
                }
                Err(error) => return Err(error),
            }
        }
        return Ok(found);
    }
}

/// Reads one catalogue. If it is damaged in one store, the other stores are tried.
async fn read(vault: &Vault, id: CatalogueId) -> Result<Catalogue> {
    let name = id.object_name();
    let open = |bytes: &Bytes| Catalogue::open(&vault.keyring, vault.id, id, bytes);
    let read = vault.read_small(&name, SMALL_OBJECT_MAX, open).await;
    read.doing(|| format!("read {name}"))
}

/// Reads the cluster state from all parts of a catalogue. Fails with [`Kind::Corrupt`] if a part is missing or does not match.
pub async fn read_state(vault: &Vault, id: CatalogueId, catalogue: &Catalogue) -> Result<Vec<u8>> {
    let mut state = catalogue.cluster_state.to_vec();
    for (number, part) in (0..).zip(&catalogue.parts) {
        state.extend_from_slice(&read_part(vault, id, number, *part).await?);
    }
    Ok(state)
}

async fn read_part(vault: &Vault, id: CatalogueId, number: u16, part: StatePart) -> Result<Bytes> {
    let name = id.part_name(number);
    let open = |bytes: &Bytes| {
        let read = open_part(&vault.keyring, vault.id, id, number, bytes)?;
        match StatePart::of(&read) == part {
            true => Ok(read),
            false => Err(Error::from(FormatError::Malformed(
                "part of a catalogue",
                "is not the one that the catalogue names",
            ))),
        }
    };
    let read = vault.read_small(&name, SMALL_OBJECT_MAX, open).await;
    read.doing(|| format!("read {name}"))
}

/// As [`read_newest`], with all held and soft-deleted points. ◆ Whoever adopts points needs this, or it would drop their holds.
///
/// A lost part must not prevent a takeover. Its holds then come from older catalogues, which may also bring released holds back.
#[doc(hidden)]
pub async fn read_newest_whole(vault: &Vault) -> Result<NewestCatalogue> {
    let mut found = read_newest(vault).await?;
    // ◆ One listing may omit the newest catalogue, or all of them.
    if list(vault)
        .await?
        .first()
        .is_some_and(|newest| Some(*newest) != found.id)
    {
        found = read_newest(vault).await?;
    }
    let Some(newest) = found.id else { return Ok(found) };
    let lost = add_overflow(vault, newest, &mut found.catalogue).await?;
    if lost.is_empty() {
        return Ok(found);
    }
    found.damaged.extend(lost);
    for id in list(vault).await? {
        let mut older = match read(vault, id).await {
            Err(error) if is_damage(&error) => continue,
            read => read?,
        };
        add_overflow(vault, id, &mut older).await?;
        for (point, reason) in older.held {
            found.catalogue.held.entry(point).or_insert(reason);
        }
    }
    Ok(found)
}

/// The newest readable catalogue of another cluster than `ours`, with all holds that can still be read.
#[doc(hidden)]
pub async fn read_of_former_owner(vault: &Vault, ours: ClusterId) -> Result<Option<Catalogue>> {
    for id in list(vault).await?.into_iter().filter(|id| id.cluster != ours) {
        let mut catalogue = match read(vault, id).await {
            Err(error) if is_damage(&error) => continue,
            read => read?,
        };
        add_overflow(vault, id, &mut catalogue).await?;
        return Ok(Some(catalogue));
    }
    Ok(None)
}

/// Returns the parts that are lost.
async fn add_overflow(vault: &Vault, id: CatalogueId, catalogue: &mut Catalogue) -> Result<Vec<(String, Error)>> {
    let mut lost = Vec::new();
    for (number, part) in Vec::from_iter(catalogue.overflow_parts()) {
        match read_part(vault, id, number, part).await {
            Err(error) if is_damage(&error) => {
                tracing::error!(error = chain(&error), "a catalogue has lost holds or soft deletions");
                lost.push((id.part_name(number), error));
            }
            read => catalogue.add_overflow(read?)?,
        }
    }
    Ok(lost)
}

/// Reads the newest readable cluster state, and the id of its catalogue. Skips catalogues of homes that held the vault later.
/// Fails with [`Kind::Unsupported`] for a catalogue of a newer version.
pub async fn read_newest_of_coordinators(vault: &Vault) -> Result<Option<(CatalogueId, Vec<u8>)>> {
    for id in list(vault).await? {
        let name = id.object_name();
        let read = match read(vault, id).await {
            Ok(catalogue) if catalogue.is_of_cluster() => read_state(vault, id, &catalogue).await,
            Ok(_) => continue,
            Err(error) => Err(error),
        };
        match read {
            Ok(state) => return Ok(Some((id, state))),
            Err(error) if is_damage(&error) => tracing::warn!(
                object = name,
                error = chain(&error),
                "cannot read a catalogue; using the one before it"
            ),
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

/// The pack lists that catalogues refer to. Unreadable catalogues are skipped, because no reader can use them.
pub async fn lists_named(vault: &Vault) -> Result<BTreeSet<ListId>> {
    let mut named = BTreeSet::new();
    for id in list(vault).await? {
        match read(vault, id).await {
            Ok(catalogue) => named.extend(catalogue.list),
            Err(error) if is_damage(&error) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(named)
}

/// The earlier catalogues (newest first) that can be deleted once `ours` exists. The newest three stay, including ours.
/// The newest one of each former cluster stays too, because only it has that cluster's policies and holds.
/// All of `before` rank below `ours`, except later ones of its own cluster that a late writer does not know.
pub fn superseded(before: &[CatalogueId], ours: CatalogueId) -> impl Iterator<Item = CatalogueId> {
    let mut clusters = BTreeSet::from([ours.cluster]);
    let older = before
        .iter()
        .filter(move |id| id.cluster != ours.cluster || id.index < ours.index);
    older
        .enumerate()
        .filter(move |(place, id)| !clusters.insert(id.cluster) && *place >= CATALOGUES_KEPT - 1)
        .map(|(_, id)| *id)
}

/// Whether an error concerns one object, rather than the store, the keys or the program.
pub fn is_damage(error: &Error) -> bool {
    match error {
        Error::While(_, source) => is_damage(source),
        Error::Format(error) => error.kind() != Kind::Unsupported,
        Error::Backend(error) => matches!(error.kind(), Kind::Corrupt | Kind::Missing),
        // No revision has these keys. The header may be damaged as well.
        Error::Key(_) => true,
        Error::Index(_) | Error::Vault(_) => false,
    }
}

/// Lists all catalogues, newest first.
pub async fn list(vault: &Vault) -> Result<Vec<CatalogueId>> {
    Ok(list_with_parts(vault).await?.0)
}

/// The parts that can be deleted if only the catalogues in `stay` remain: those of deleted catalogues and of interrupted attempts.
/// Our parts with later numbers stay, because they belong to a running attempt.
pub fn unneeded(
    parts: &[(CatalogueId, u16)],
    stay: &BTreeSet<(ClusterId, u64)>,
    ours: CatalogueId,
) -> Vec<(CatalogueId, u16)> {
    let is_unneeded = |(id, _): &&(CatalogueId, u16)| {
        let is_later = id.cluster == ours.cluster && id.index >= ours.index;
        !is_later && !stay.contains(&(id.cluster, id.index))
    };
    parts.iter().filter(is_unneeded).copied().collect()
}

/// As [`list`], and also returns all parts.
pub async fn list_with_parts(vault: &Vault) -> Result<(Vec<CatalogueId>, Vec<(CatalogueId, u16)>)> {
    let (catalogues, parts) = list_unsorted(vault).await?;
    // Claims only order the catalogues of different clusters.
    if catalogues.iter().all(|id| id.cluster == catalogues[0].cluster) {
        return Ok((newest_first(catalogues, &[]), parts));
    }
    // The claims were listed after the catalogues, so every listed catalogue has its writer's claim.
    let claims: Vec<_> = list_claims(vault.backend.as_ref())
        .await?
        .listed
        .iter()
        .map(|c| (c.number, c.cluster))
        .collect();
    Ok((newest_first(catalogues, &claims), parts))
}

/// All catalogues and parts, unordered, for callers that need only those of one cluster.
pub async fn list_unsorted(vault: &Vault) -> Result<(Vec<CatalogueId>, Vec<(CatalogueId, u16)>)> {
    let mut catalogues = Vec::new();
    let mut parts = Vec::new();
    let mut listing = vault.backend.list(names::CATALOGUE);
    while let Some(object) = listing.try_next().await.doing(|| String::from("list the catalogues"))? {
        if catalogues.len() + parts.len() >= NAMES_MAX {
            return Err(VaultError::TooMany(names::CATALOGUE, NAMES_MAX).into());
        }
        let parsed = names::parse_catalogue(&object.name);
        catalogues.extend(parsed.map(|(cluster, index)| CatalogueId { cluster, index }));
        let parsed = names::parse_catalogue_part(&object.name);
        parts.extend(parsed.map(|(cluster, index, number)| (CatalogueId { cluster, index }, number)));
    }
    Ok((catalogues, parts))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(cluster: u64, index: u64) -> CatalogueId {
        CatalogueId {
            cluster: ClusterId(cluster),
            index,
        }
    }

    #[test]
    fn parts_stay_with_their_catalogues_and_those_of_a_later_attempt_are_left() {
        let ours = id(7, 50);
        let stay = BTreeSet::from([(ClusterId(7), 50), (ClusterId(7), 40), (ClusterId(3), 90)]);
        let parts = [
            (id(7, 50), 0),
            (id(7, 40), 0),
            (id(3, 90), 1),
            // Parts of a deleted catalogue, an interrupted attempt, a fenced cluster, and a later attempt.
            (id(7, 30), 0),
            (id(7, 45), 0),
            (id(3, 91), 0),
            (id(7, 51), 0),
        ];
        assert_eq!(
            unneeded(&parts, &stay, ours),
            [(id(7, 30), 0), (id(7, 45), 0), (id(3, 91), 0)]
        );
    }

    #[test]
    fn the_newest_three_stay_and_a_later_one_is_never_deleted() {
        let superseded = |before: &[CatalogueId]| superseded(before, id(7, 50)).collect::<Vec<_>>();
        assert_eq!(superseded(&[]), []);
        assert_eq!(superseded(&[id(7, 40), id(3, 9)]), []);
        assert_eq!(
            superseded(&[id(7, 40), id(7, 30), id(7, 20), id(3, 9), id(3, 8)]),
            [id(7, 20), id(3, 8)],
            "the newest of another cluster stays: nobody else knows what it says"
        );
        // A repeated or late write keeps catalogues with the same or a later number.
        assert_eq!(superseded(&[id(7, 60), id(7, 50), id(7, 40), id(7, 30)]), []);
    }
}
