//! Compares the listings of two stores. Each store is listed once.

use std::collections::BTreeSet;

use futures::TryStreamExt as _;
use tresor_vocabulary::ids::{ItemId, PointId};

use crate::backend::Backend;
use crate::error::{ErrorContext, Result};
use crate::ids::PackId;
use crate::index::rebuild::PackList;
use crate::vault::names;

/// Objects that one store lacks and the other has.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MissingObjects {
    /// Packs with their lengths. A pack whose length differs between the stores counts as missing in both.
    pub packs: PackList,
    /// Index segments.
    pub segments: Vec<PackId>,
    /// Manifests.
    pub points: Vec<(ItemId, PointId)>,
    /// Names of key revisions, pack lists, and objects in `moved/`.
    pub others: Vec<String>,
}

/// The differences between two stores.
#[derive(Debug, Clone, Default)]
pub struct StoreDiff {
    /// Objects that the first store lacks.
    pub one_lacks: MissingObjects,
    /// Objects that the second store lacks.
    pub other_lacks: MissingObjects,
    /// All packs of the second store.
    pub other_packs: PackList,
}

/// Objects of a store.
#[derive(Default)]
struct StoreInventory {
    packs: PackList,
    segments: BTreeSet<PackId>,
    points: BTreeSet<(ItemId, PointId)>,
    others: BTreeSet<String>,
}

/// Lists both stores, and returns the objects that each one lacks.
///
/// ◆ A listing may omit names, so this alone does not prove a store complete. A verify must check its names against index segments and the log.
pub async fn compare(one: &dyn Backend, other: &dyn Backend) -> Result<StoreDiff> {
    let (one, other) = futures::future::try_join(StoreInventory::list(one), StoreInventory::list(other)).await?;
    Ok(StoreDiff {
        one_lacks: one.lacks(&other),
        other_lacks: other.lacks(&one),
        other_packs: other.packs,
    })
}

impl StoreInventory {
    async fn list(store: &dyn Backend) -> Result<Self> {
        let mut has = Self::default();
        let mut packs = Vec::new();
        let folders = [
            names::POINTS,
            names::INDEX,
            names::KEYS,
            names::LISTS,
            names::MOVED,
            // List packs last, because a pack is written before any object that needs it.
            names::PACKS,
        ];
        for folder in folders {
            let mut listing = store.list(folder);
            while let Some(listed) = listing.try_next().await.doing(|| format!("list {folder}"))? {
                let name = listed.name;
                if let Some(pack) = names::parse_pack(&name) {
                    packs.push((pack, u32::try_from(listed.length).unwrap_or(u32::MAX)));
                } else if let Some(segment) = names::parse_index_segment(&name) {
                    has.segments.insert(segment);
                } else if let Some(point) = names::parse_point(&name) {
                    has.points.insert(point);
                } else if is_other(&name) {
                    has.others.insert(name);
                }
            }
        }
        has.packs = packs.into_iter().collect();
        Ok(has)
    }

    fn lacks(&self, other: &Self) -> MissingObjects {
        let packs = other.packs.iter();
        MissingObjects {
            packs: packs
                .filter(|(pack, length)| self.packs.length(*pack) != Some(*length))
                .collect(),
            segments: other.segments.difference(&self.segments).copied().collect(),
            points: other.points.difference(&self.points).copied().collect(),
            others: other.others.difference(&self.others).cloned().collect(),
        }
    }
}

/// Whether a name belongs in `others`. Unknown names are ignored.
fn is_other(name: &str) -> bool {
    names::parse_key_revision(name).is_some()
        || names::parse_list(name).is_some()
        || names::parse_list_part(name).is_some()
        || names::parse_moved(name).is_some()
}
