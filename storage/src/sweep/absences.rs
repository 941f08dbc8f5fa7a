//! Tells which missing packs garbage collection explains. Verify and index rebuilds use it, because they have no access to the log.

use std::collections::{BTreeMap, BTreeSet};

use super::names::list;
use super::{List, read_list};
use crate::error::Result;
use crate::ids::{ListId, PackId, Writer};
use crate::vault::claim::list_claims;
use crate::vault::{Vault, names};

/// Maximum number of listings, if pack lists are deleted before they are read.
const LISTINGS_MAX: u32 = 3;

/// The newest pack lists in a store. Several attempts at a garbage collection run may each have written one.
#[derive(Debug, Default)]
pub struct ExpectedAbsences(BTreeMap<ListId, List>);

impl ExpectedAbsences {
    /// Reads the newest pack lists of a store.
    pub async fn read(vault: &Vault) -> Result<Self> {
        let mut absences = Self::default();
        absences.renew(vault).await?;
        Ok(absences)
    }

    /// Reads pack lists that were written since. After an error, the known lists stay.
    pub async fn renew(&mut self, vault: &Vault) -> Result<()> {
        for _ in 0..LISTINGS_MAX {
            let newest = newest(vault).await?;
            let (mut lists, mut has_all) = (BTreeMap::new(), true);
            for id in newest {
                match self.0.get(&id) {
                    Some(list) => drop(lists.insert(id, list.clone())),
                    None => match read_list(vault, id).await {
                        Ok(list) => drop(lists.insert(id, list)),
                        Err(error) if error.is_missing() => has_all = false,
                        Err(error) => return Err(error),
                    },
                }
            }
            self.0 = lists;
            if has_all {
                break;
            }
        }
        Ok(())
    }

    /// Packs that a list calls good. The store should have them.
    pub fn good(&self) -> impl Iterator<Item = PackId> {
        self.0.values().flat_map(List::good)
    }

    /// Packs that a list calls good or condemned.
    pub(crate) fn kept(&self) -> impl Iterator<Item = PackId> {
        let struck = self.0.values().flat_map(List::struck);
        self.good().chain(struck.map(|(_, pack)| pack))
    }

    /// Whether a list knows all packs of this writer that must exist.
    pub(crate) fn cover(&self, writer: Writer) -> bool {
        self.0.values().any(|list| list.had_ended(writer))
    }

    /// Whether a pack may be missing from the store: no point needs it, or its live pieces were moved.
    pub fn explain(&self, pack: PackId) -> bool {
        self.0.values().any(|list| list.explains_absence(pack))
    }
}

/// The lists of the newest run of the vault's holder, or of the last holder that had any.
async fn newest(vault: &Vault) -> Result<BTreeSet<ListId>> {
    let lists = list(vault.backend.as_ref(), names::LISTS, names::parse_list).await?;
    // Claims only order the lists of different holders.
    let claims = match lists.iter().all(|id| id.cluster == lists[0].cluster) {
        true => Vec::new(),
        false => list_claims(vault.backend.as_ref()).await?.listed,
    };
    let age = |id: &ListId| {
        let claim = claims.iter().find(|claim| claim.cluster == id.cluster);
        (claim.map(|claim| claim.number), id.begin)
    };
    let newest = lists.iter().map(age).max();
    Ok(lists.into_iter().filter(|id| Some(age(id)) == newest).collect())
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use tresor_vocabulary::ids::SessionId;

    use super::*;
    use crate::backend::Backend as _;
    use crate::ids::{ClusterId, PartId, Writer};
    use crate::sweep::test_vault::{CLUSTER, TestVault};
    use crate::sweep::{PackStatus, put_list};
    use crate::vault::claim::ListedClaim;

    fn id(cluster: ClusterId, begin: u64, session: u64) -> ListId {
        ListId {
            cluster,
            begin,
            session: SessionId(session),
        }
    }

    #[tokio::test]
    async fn the_newest_list_of_the_newest_holder_explains() {
        let stage = TestVault::new();
        let vault = &stage.vault;
        let pack = |seq| PackId::new(Writer::new(CLUSTER, SessionId(5), PartId(1)), seq);
        let mut absences = ExpectedAbsences::read(vault).await.unwrap();
        assert!(!absences.explain(pack(0)), "nothing was ever let go");
        let put = async |id, good: &[u32]| {
            let mut list = List::new(id);
            list.former.insert(CLUSTER);
            good.iter().for_each(|seq| list.add(pack(*seq), PackStatus::Good));
            put_list(vault, &list).await.unwrap();
        };
        put(id(CLUSTER, 10, 11), &[0]).await;
        put(id(CLUSTER, 20, 21), &[1]).await;
        absences.renew(vault).await.unwrap();
        assert!(absences.explain(pack(0)) && !absences.explain(pack(1)));

        let taker = ClusterId(1);
        for (number, cluster) in [(1, CLUSTER), (2, taker)] {
            let claim = ListedClaim { number, cluster };
            stage.store.create(&claim.object_name(), &[]).await.unwrap();
        }
        put(id(taker, 3, 4), &[0, 1]).await;
        absences.renew(vault).await.unwrap();
        assert!(!absences.explain(pack(0)) && absences.explain(pack(2)));
        // Another attempt at the same cycle.
        put(id(taker, 3, 5), &[1]).await;
        absences.renew(vault).await.unwrap();
        assert!(absences.explain(pack(0)) && !absences.explain(pack(1)));
    }
}
