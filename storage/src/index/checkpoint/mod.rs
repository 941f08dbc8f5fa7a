//! Checkpoints of slots in the store. With them, a new owner of a slot need not read the footers of all packs.
//!
//! A checkpoint belongs to one *group* of slots. It consists of pieces of limited size, and each is encrypted and written once.
//! Piece 0, the head, is written last, and commits the checkpoint. A checkpoint is a snapshot of the entries of the slots in its name.
//! It also lists packs, and is complete for these packs and slots. It may be stale. A rebuild reads the packs that it lacks,
//! and ignores entries of packs that are missing or being deleted. So a checkpoint is never wrong, only more or less useful.
//!
//! A checkpoint also records *lost* entries, for which an index answers "new". An owner that forgot them would refer backups to known damage.
//!
//! [`CheckpointId`] and names are in `ids` and `vault::names`. `piece` encodes and decodes, and `read` and `write` use it.

mod piece;
mod read;
#[cfg(feature = "rocks")]
mod write;

use std::collections::{BTreeMap, BTreeSet};

use futures::TryStreamExt;

use super::slot::GROUP;
use crate::backend::delete_if_allowed;
use crate::error::{ErrorContext, Result};
use crate::ids::{CheckpointId, ClusterId};
use crate::vault::{Vault, names};

pub use piece::{CheckpointPiece, Entries, Head, PackSet};
pub use read::CheckpointReader;
#[cfg(feature = "rocks")]
pub use write::{CheckpointWritten, write};

#[doc(hidden)]
pub use crate::released::index_checkpoint::*;

/// Number of newest checkpoints to keep for each slot. One may be damaged, or an owner may still be reading the older one.
pub const KEPT: usize = 2;
/// New packs since a group's last checkpoint that justify another one. One index segment holds as many footers.
pub const GROWTH_MIN: u64 = crate::bounds::INDEX_SEGMENT_PACKS_MAX as u64;

/// The listing of a group's checkpoints.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct CheckpointListing {
    /// Checkpoints that have a head, the newest first.
    pub whole: Vec<CheckpointId>,
    /// The listed pieces by checkpoint. It includes checkpoints without a head: interrupted, or being written or deleted.
    pub pieces: BTreeMap<CheckpointId, BTreeSet<u32>>,
    /// Names that are not valid piece names.
    pub strange: Vec<String>,
}

impl CheckpointListing {
    fn of(listed: impl IntoIterator<Item = String>, group: u8) -> Self {
        let mut found = Self::default();
        for name in listed {
            match names::parse_checkpoint(&name) {
                Some((id, piece)) if id.group == group => {
                    found.pieces.entry(id).or_default().insert(piece);
                }
                _ => found.strange.push(name),
            }
        }
        let has_head = |(id, pieces): (&CheckpointId, &BTreeSet<u32>)| pieces.contains(&0).then_some(*id);
        found.whole = found.pieces.iter().filter_map(has_head).collect();
        found.whole.sort_unstable_by_key(|id| std::cmp::Reverse(age(id)));
        found
    }
}

fn age(id: &CheckpointId) -> (u64, u32, CheckpointId) {
    (id.writer.session.0, id.number, *id)
}

/// Lists the checkpoints of a group: one listing.
pub async fn list(vault: &Vault, group: u8) -> Result<CheckpointListing> {
    let listed = vault
        .backend
        .list(&names::checkpoints(group))
        .map_ok(|listed| listed.name);
    let listed: Vec<String> = listed
        .try_collect()
        .await
        .doing(|| format!("list checkpoints of slot group {group}"))?;
    Ok(CheckpointListing::of(listed, group))
}

/// The newest checkpoints of a group that a cluster wrote, the newest first.
pub async fn newest(vault: &Vault, group: u8, cluster: ClusterId) -> Result<Vec<CheckpointId>> {
    let listed = list(vault, group).await?;
    Ok(of_cluster(listed.whole, cluster).collect())
}

fn of_cluster(ids: Vec<CheckpointId>, cluster: ClusterId) -> impl Iterator<Item = CheckpointId> {
    ids.into_iter().filter(move |id| id.writer.cluster == cluster)
}

/// Picks for each slot the newest checkpoint that has it, and omits slots without one. `newest_first` comes from [`newest`].
pub fn plan_reads(newest_first: &[CheckpointId], slots: u64) -> Vec<(CheckpointId, u64)> {
    let mut left = slots;
    let mut plan = Vec::new();
    for id in newest_first {
        let here = id.slots & left;
        if here != 0 {
            plan.push((*id, here));
            left &= !here;
        }
    }
    plan
}

/// Returns the deletable checkpoints: for each of their slots there are [`KEPT`] newer ones of the same cluster.
///
/// If a group has two owners, a checkpoint of one does not count for the other's slots. So the last checkpoint with a slot is never deleted.
pub fn plan_deletes(listed: &CheckpointListing) -> Vec<CheckpointId> {
    let is_superseded = |id: &CheckpointId| {
        (0..GROUP).filter(|slot| id.slots >> slot & 1 == 1).all(|slot| {
            let newer = listed.whole.iter().filter(|other| {
                other.writer.cluster == id.writer.cluster && other.slots >> slot & 1 == 1 && age(other) > age(id)
            });
            newer.take(KEPT).count() == KEPT
        })
    };
    listed.pieces.keys().filter(|id| is_superseded(id)).copied().collect()
}

/// Deletes a group's outdated checkpoints and the remains of interrupted ones, and returns their number.
/// A store that refuses deletes causes no error. After an error, earlier deletions stay in effect.
pub async fn prune(vault: &Vault, group: u8, cluster: ClusterId) -> Result<u64> {
    let listed = list(vault, group).await?;
    let mut deleted = 0;
    for id in of_cluster(plan_deletes(&listed), cluster) {
        // Delete the head first, so that no reader starts on the remaining pieces.
        for piece in listed.pieces.get(&id).into_iter().flatten() {
            let name = names::checkpoint(id, *piece);
            if !delete_if_allowed(vault.backend.as_ref(), &name)
                .await
                .doing(|| format!("delete checkpoint {name}"))?
            {
                return Ok(deleted);
            }
        }
        deleted += 1;
    }
    Ok(deleted)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tresor_vocabulary::ids::SessionId;

    use super::*;
    use crate::ids::{PartId, Writer};

    fn checkpoint() -> impl Strategy<Value = (CheckpointId, bool)> {
        let one = (1..3u64, 0..4u64, 0..2u64, 0..4u32, 1..16u64, any::<bool>());
        one.prop_map(|(cluster, session, part, number, slots, has_head)| {
            let writer = Writer::new(ClusterId(cluster), SessionId(session), PartId(part));
            let id = CheckpointId {
                group: 5,
                writer,
                number,
                slots,
            };
            (id, has_head)
        })
    }

    fn listed(checkpoints: &BTreeMap<CheckpointId, bool>) -> CheckpointListing {
        let names = checkpoints.iter().flat_map(|(id, has_head)| {
            let head = has_head.then(|| names::checkpoint(*id, 0));
            head.into_iter().chain([names::checkpoint(*id, 1)])
        });
        CheckpointListing::of(names, 5)
    }

    proptest! {
        #[test]
        fn every_slot_is_read_from_the_newest_that_has_it(
            checkpoints in proptest::collection::btree_map(checkpoint(), Just(()), 0..20), slots in 0..16u64,
        ) {
            let checkpoints: BTreeMap<_, _> = checkpoints.into_keys().collect();
            let whole = listed(&checkpoints).whole;
            let plan = plan_reads(&whole, slots);
            for slot in (0..4).filter(|slot| slots >> slot & 1 == 1) {
                let of_slot = whole.iter().filter(|id| id.slots >> slot & 1 == 1);
                let newest = of_slot.max_by_key(|id| (id.writer.session, id.number)).map(|id| (id.writer.session, id.number));
                let planned: Vec<_> = plan.iter().filter(|(_, slots)| slots >> slot & 1 == 1).collect();
                prop_assert!(planned.len() <= 1);
                let planned = planned.first().map(|(id, _)| (id.writer.session, id.number));
                prop_assert_eq!(planned, newest, "slot {}", slot);
            }
            prop_assert!(plan.iter().all(|(id, some)| *some != 0 && some & !(id.slots & slots) == 0));
        }

        #[test]
        fn the_newest_two_of_every_slot_and_cluster_stay(
            checkpoints in proptest::collection::btree_map(checkpoint(), Just(()), 0..30),
        ) {
            let checkpoints: BTreeMap<_, _> = checkpoints.into_keys().collect();
            let listed = listed(&checkpoints);
            let deleted: BTreeSet<_> = plan_deletes(&listed).into_iter().collect();
            for cluster in 1..3 {
                for slot in 0..4 {
                    let has = |id: &&CheckpointId| id.writer.cluster == ClusterId(cluster) && id.slots >> slot & 1 == 1;
                    for kept in listed.whole.iter().filter(has).take(KEPT) {
                        prop_assert!(!deleted.contains(kept), "{kept} of slot {slot}");
                    }
                }
            }
            for id in &deleted {
                for slot in (0..4).filter(|slot| id.slots >> slot & 1 == 1) {
                    let newer = listed.whole.iter().filter(|other| {
                        other.writer.cluster == id.writer.cluster && other.slots >> slot & 1 == 1 && age(other) > age(id)
                    });
                    prop_assert!(newer.count() >= KEPT);
                }
            }
        }
    }

    #[test]
    fn names_of_other_groups_are_strange_here() {
        let writer = Writer::new(ClusterId(1), SessionId(1), PartId(1));
        let id = CheckpointId {
            group: 6,
            writer,
            number: 0,
            slots: 1,
        };
        let found = CheckpointListing::of([names::checkpoint(id, 0), "slots/05/x".into()], 5);
        assert_eq!((found.whole.len(), found.strange.len()), (0, 2));
    }
}
