//! Lists a vault's objects at the start of a garbage collection run.

use std::collections::BTreeSet;

use futures::TryStreamExt;
use tresor_vocabulary::ids::{ItemId, PointId};

use super::moved_places::list_moved;
use crate::backend::{Backend, ListedObject};
use crate::error::{ErrorContext, Result};
use crate::ids::{ListId, PackId};
use crate::index::rebuild::PackList;
use crate::vault::claim::{ListedClaim, list_claims};
use crate::vault::{Vault, names};

/// The listing of a vault. Each collection is sorted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VaultListing {
    /// Packs with their lengths.
    pub packs: PackList,
    /// Manifests of points.
    pub manifests: Vec<(ItemId, PointId)>,
    /// Packs that have an object in `moved/`.
    pub moved: BTreeSet<PackId>,
    /// Index segments.
    pub segments: Vec<PackId>,
    /// Pack lists, including those of which only some parts exist.
    pub lists: Vec<ListId>,
    /// Claims, the one with the highest rank first.
    pub claims: Vec<ListedClaim>,
}

/// Lists a vault's objects.
///
/// ◆ Call this after Begin. Then it shows all packs of sessions that had ended by then, except delayed uploads.
///
/// Packs, segments and manifests are listed in all reachable stores, and everything else in the main store. Packs are listed last, because
/// manifests, segments and `moved/` objects are written after the packs that they name. So those packs never appear to be missing.
pub async fn read_names(vault: &Vault) -> Result<VaultListing> {
    let main = vault.main_store();
    let claims = list_claims(main).await?.listed;
    Ok(VaultListing {
        claims,
        lists: list(main, names::LISTS, parse_list).await?,
        manifests: list_all(vault, names::POINTS, names::parse_point).await?,
        moved: list_moved(main).await?,
        segments: list_all(vault, names::INDEX, names::parse_index_segment).await?,
        packs: PackList::list(vault).await?,
    })
}

/// The list to which an object belongs: it is the head, or a part.
fn parse_list(name: &str) -> Option<ListId> {
    let part = || names::parse_list_part(name).map(|(id, _)| id);
    names::parse_list(name).or_else(part)
}

/// Lists a directory in all reachable stores.
async fn list_all<T: Ord + Send>(vault: &Vault, folder: &str, parse: fn(&str) -> Option<T>) -> Result<Vec<T>> {
    let mut found = BTreeSet::new();
    vault
        .list_each(folder, |listed| found.extend(parse(&listed.name)))
        .await?;
    Ok(found.into_iter().collect())
}

/// Lists a directory, and skips names that do not parse.
pub(super) async fn list<T: Ord>(backend: &dyn Backend, folder: &str, parse: fn(&str) -> Option<T>) -> Result<Vec<T>> {
    let mut found = BTreeSet::new();
    let mut listing = backend.list(folder);
    while let Some(ListedObject { name, .. }) = listing.try_next().await.doing(|| format!("list {folder}"))? {
        found.extend(parse(&name));
    }
    Ok(found.into_iter().collect())
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use tresor_vocabulary::ids::{SessionId, VaultId};

    use super::*;
    use crate::backend::Memory;
    use crate::chunk::Profile;
    use crate::ids::{ClusterId, PartId, Writer};
    use crate::keys::Keyring;

    #[tokio::test]
    async fn every_object_is_found_in_its_place_and_strange_ones_nowhere() {
        let store = Memory::new();
        let backend = Arc::new(store.clone());
        let vault = Vault::new(VaultId([1; 16]), Profile::default(), backend, Keyring::generate());
        assert_eq!(read_names(&vault).await.unwrap(), VaultListing::default());
        let pack = |seq| PackId::new(Writer::new(ClusterId(7), SessionId(5), PartId(1)), seq);
        let list = |begin| ListId {
            cluster: ClusterId(7),
            begin,
            session: SessionId(9),
        };
        let claim = ListedClaim {
            number: 1,
            cluster: ClusterId(7),
        };
        let point = (ItemId([2; 16]), PointId([3; 16]));
        for name in [
            names::pack(pack(2)),
            names::pack(pack(0)),
            names::moved(pack(1)),
            names::index_segment(pack(4)),
            names::list(list(8)),
            names::list_part(list(8), 0),
            names::list_part(list(6), 3),
            names::point(point.0, point.1),
            claim.object_name(),
            "points/notes".into(),
            "lists/notes".into(),
        ] {
            store.create(&name, &[Bytes::from_static(b"four")]).await.unwrap();
        }
        let expected = VaultListing {
            packs: [(pack(0), 4), (pack(2), 4)].into_iter().collect(),
            manifests: vec![point],
            moved: BTreeSet::from([pack(1)]),
            segments: vec![pack(4)],
            lists: vec![list(6), list(8)],
            claims: vec![claim],
        };
        assert_eq!(read_names(&vault).await.unwrap(), expected);
    }
}
