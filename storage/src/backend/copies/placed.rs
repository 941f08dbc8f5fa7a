//! Records which objects an attempt wrote to the stores of a vault, and which packs it relies on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::ids::{PackId, Writer};
use crate::sweep::PlaceRanges;

/// Where the objects of an attempt are.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AttemptPlacement {
    /// Stores that have everything that the attempt wrote or relies on.
    pub whole_in: BTreeSet<u16>,
    /// The attempt's own objects, by writer.
    pub parts: Vec<WriterOutput>,
    /// Packs of other writers to which new leaves and nodes may refer.
    pub relies: Vec<PackRun>,
}

/// The objects that one writer uploaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WriterOutput {
    /// The writer of these objects.
    pub writer: Writer,
    /// The writer's packs are numbered `0..packs`.
    pub packs: u32,
    /// The writer's index segments are numbered `0..segments`.
    pub segments: u32,
}

/// Consecutive packs of one writer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PackRun {
    /// The pack with the lowest number.
    pub first: PackId,
    /// Number of packs in the run.
    pub count: u32,
}

/// Corruption in one store's copy of a pack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PackDamage {
    /// The store's number.
    pub store: u16,
    /// The damaged pack.
    pub pack: PackId,
    /// Offset of the damaged frame, or `None` if another part of the pack is damaged.
    pub frame: Option<u32>,
}

#[derive(Debug, Default)]
pub(super) struct PackSet(BTreeMap<Writer, PlaceRanges>);

impl PackSet {
    pub(super) fn add(&mut self, run: PackRun) {
        let first = run.first.seq;
        let packs = self.0.entry(run.first.writer).or_default();
        packs.add(first, first.saturating_add(run.count));
    }

    pub(super) fn add_one(&mut self, first: PackId) {
        self.add(PackRun { first, count: 1 });
    }

    pub(super) fn contains(&self, pack: PackId) -> bool {
        let packs = self.0.get(&pack.writer);
        packs.is_some_and(|packs| packs.contains(pack.seq))
    }

    /// Its runs, ascending.
    pub(super) fn runs(&self) -> impl Iterator<Item = PackRun> {
        self.0.iter().flat_map(|(writer, packs)| {
            packs.ranges().map(|(first, end)| PackRun {
                first: PackId::new(*writer, first),
                count: end - first,
            })
        })
    }
}

/// Caches which packs each store has, from this process's checks and uploads, so that it checks each pack only once.
#[derive(Debug, Default)]
pub struct KnownPacks(Mutex<BTreeMap<u16, PackSet>>);

impl KnownPacks {
    fn stores(&self) -> MutexGuard<'_, BTreeMap<u16, PackSet>> {
        // A set is never left half updated, so poisoning is harmless.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Clears the cache of a store that may have lost data.
    pub fn forget(&self, store: u16) {
        self.stores().remove(&store);
    }

    pub(super) fn add(&self, store: u16, packs: impl IntoIterator<Item = PackId>) {
        let mut stores = self.stores();
        let known = stores.entry(store).or_default();
        packs.into_iter().for_each(|pack| known.add_one(pack));
    }

    /// Returns those of `packs` that a store is known to have.
    pub(super) fn of(&self, store: u16, packs: &BTreeSet<PackId>) -> BTreeSet<PackId> {
        let stores = self.stores();
        let known = stores.get(&store);
        let is_known = |pack: &PackId| known.is_some_and(|known| known.contains(*pack));
        packs.iter().copied().filter(is_known).collect()
    }
}

#[cfg(test)]
mod tests {
    use tresor_vocabulary::ids::SessionId;

    use super::*;
    use crate::ids::{ClusterId, PartId};

    fn pack(session: u64, seq: u32) -> PackId {
        PackId::new(Writer::new(ClusterId(7), SessionId(session), PartId(1)), seq)
    }

    #[test]
    fn packs_are_told_as_runs() {
        let mut set = PackSet::default();
        for seq in [3, 1, 2, 7] {
            set.add_one(pack(5, seq));
        }
        set.add(PackRun {
            first: pack(4, 0),
            count: 9,
        });
        let runs: Vec<_> = set.runs().map(|run| (run.first, run.count)).collect();
        assert_eq!(runs, [(pack(4, 0), 9), (pack(5, 1), 3), (pack(5, 7), 1)]);
        assert!(set.contains(pack(5, 2)) && !set.contains(pack(5, 4)) && !set.contains(pack(6, 2)));
    }

    #[test]
    fn what_is_known_of_a_store_can_be_forgotten() {
        let known = KnownPacks::default();
        known.add(1, [pack(5, 0), pack(5, 1)]);
        known.add(2, [pack(5, 0)]);
        let asked = BTreeSet::from([pack(5, 0), pack(5, 1), pack(5, 2)]);
        assert_eq!(known.of(1, &asked).len(), 2);
        known.forget(1);
        assert!(known.of(1, &asked).is_empty());
        assert_eq!(known.of(2, &asked), BTreeSet::from([pack(5, 0)]));
    }
}
