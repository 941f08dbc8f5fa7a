//! Compares the listings of two stores. Each store is listed once.

use std::collections::BTreeSet;

use tresor_vocabulary::ids::{ItemId, PointId};

use crate::backend::{Backend, ListedObject};
use crate::error::{ErrorContext, Result};
use crate::ids::PackId;
use crate::index::rebuild::{PackList, UnsortedPacks};
use crate::vault::{listing, names};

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
        let mut packs = UnsortedPacks::default();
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
            let mut note = |listed: ListedObject| {
                let name = listed.name;
                if let Some(pack) = names::parse_pack(&name) {
                    packs.add(pack, listed.length);
                } else if let Some(segment) = names::parse_index_segment(&name) {
                    has.segments.insert(segment);
                } else if let Some(point) = names::parse_point(&name) {
                    has.points.insert(point);
                } else if is_other(&name) {
                    has.others.insert(name);
                }
                true
            };
            listing::visit(store, folder, &mut note)
                .await
                .doing(|| format!("list {folder}"))?;
        }
        has.packs = packs.sorted();
        Ok(has)
    }

    fn lacks(&self, other: &Self) -> MissingObjects {
        let mut packs = UnsortedPacks::default();
        for (pack, length) in other.packs.iter() {
            if self.packs.length(pack) != Some(length) {
                packs.add(pack, length.into());
            }
        }
        MissingObjects {
            packs: packs.sorted(),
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
