//! A set of ids as ranges. It stays small while batches end roughly in order. Pure.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use crate::ids::PackId;

/// The most ranges in a checkpoint. The next attempt checks the dropped ones again.
const RECORDED_MAX: usize = 1024;

/// Half-open ranges of keys, by their starts. They neither overlap nor touch.
#[derive(Debug, Default)]
pub(super) struct KeyRanges(BTreeMap<Vec<u8>, Vec<u8>>);

/// The key of a pack or an index segment. Keys have the order of their ids.
pub(super) fn pack_key(pack: PackId) -> [u8; 28] {
    let mut key = [0; 28];
    key[..8].copy_from_slice(&pack.writer.cluster.0.to_be_bytes());
    key[8..16].copy_from_slice(&pack.writer.session.0.to_be_bytes());
    key[16..24].copy_from_slice(&pack.writer.part.0.to_be_bytes());
    key[24..].copy_from_slice(&pack.seq.to_be_bytes());
    key
}

impl KeyRanges {
    fn last_up_to(&self, key: &[u8]) -> Option<(&Vec<u8>, &Vec<u8>)> {
        self.0
            .range::<[u8], _>((Bound::Unbounded, Bound::Included(key)))
            .next_back()
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.last_up_to(key).is_some_and(|(_, end)| key < end.as_slice())
    }

    /// Adds a listed key, with the gap up to the `next` listed one. An object that appears in that gap is newer than the verify.
    pub(super) fn insert<K: AsRef<[u8]>>(&mut self, key: K, next: Option<K>) {
        let mut start = key.as_ref().to_vec();
        let mut end = next.map_or_else(|| [key.as_ref(), &[0]].concat(), |next| next.as_ref().to_vec());
        while let Some((other, other_end)) = self.last_up_to(&end).filter(|(_, other_end)| **other_end >= start) {
            let other = other.clone();
            end = end.max(other_end.clone());
            self.0.remove(&other);
            start = start.min(other);
        }
        self.0.insert(start, end);
    }

    pub(super) fn to_borders(&self) -> Vec<Bytes> {
        let borders = self.0.iter().take(RECORDED_MAX).flat_map(|(start, end)| [start, end]);
        borders.map(|key| Bytes::copy_from_slice(key)).collect()
    }

    pub(super) fn from_borders(borders: &[Bytes]) -> Self {
        let ranges = borders.as_chunks::<2>().0.iter();
        Self(ranges.map(|[start, end]| (start.to_vec(), end.to_vec())).collect())
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn ranges_have_exactly_the_added_keys_and_join_neighbours(added in vec(0..20_u8, 0..60)) {
            let mut ranges = KeyRanges::default();
            for number in &added {
                ranges.insert([3 * number], (*number < 19).then_some([3 * number + 3]));
            }
            let ranges = KeyRanges::from_borders(&ranges.to_borders());
            for number in 0..21 {
                prop_assert_eq!(ranges.contains(&[3 * number]), added.contains(&number));
            }
            let ends = (0..20).filter(|number| added.contains(number) && !added.contains(&(number + 1)));
            prop_assert_eq!(ranges.0.len(), ends.count());
        }
    }
}
