//! Says which packs are rightly missing, to readers that do not know the log: they verify a store, or make an index from it.

use std::collections::{BTreeMap, BTreeSet};

use super::names::list;
use super::{List, read_list};
use crate::error::Result;
use crate::ids::{ListId, PackId};
use crate::vault::claim::list_claims;
use crate::vault::{Vault, names};

/// How often the names are read again, because a list was deleted after it was listed.
const LISTINGS_MAX: u32 = 3;

/// The newest list in a store. Several attempts at a cycle may each have put one.
#[derive(Debug, Default)]
pub struct Absences(BTreeMap<ListId, List>);

impl Absences {
    /// Reads the newest list of a store.
    ///
    /// # Errors
    /// Those of the store; damage.
    pub async fn read(vault: &Vault) -> Result<Self> {
        let mut absences = Self::default();
        absences.renew(vault).await?;
        Ok(absences)
    }

    /// Reads a list that was put since.
    ///
    /// # Errors
    /// Those of the store; damage. What was known stays.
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

    /// Whether it is right that the store does not have a pack: no point needs it, or what points need was moved.
    pub fn explain(&self, pack: PackId) -> bool {
        self.0.values().any(|list| list.explains_absence(pack))
    }
}

/// The lists of the newest cycle of whoever holds the vault, or of the last holder that had any.
async fn newest(vault: &Vault) -> Result<BTreeSet<ListId>> {
    let claims = list_claims(vault.backend.as_ref()).await?.listed;
    let lists = list(vault.backend.as_ref(), names::LISTS, names::parse_list).await?;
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
    use crate::sweep::stage::{CLUSTER, Stage};
    use crate::sweep::{Standing, put_list};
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
        let stage = Stage::new();
        let vault = &stage.vault;
        let pack = |seq| PackId::new(Writer::new(CLUSTER, SessionId(5), PartId(1)), seq);
        let mut absences = Absences::read(vault).await.unwrap();
        assert!(!absences.explain(pack(0)), "nothing was ever let go");
        let put = async |id, good: &[u32]| {
            let mut list = List::new(id);
            list.former.insert(CLUSTER);
            good.iter().for_each(|seq| list.add(pack(*seq), Standing::Good));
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
