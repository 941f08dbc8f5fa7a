//! The listing of a vault's packs. One worker makes it for a batch of slot grants, and passes it on to the others.

use std::collections::BTreeMap;

use crate::backend::ListedObject;
use crate::error::{FormatError, Result};
use crate::ids::{PackId, Writer};
use crate::index::runs::{Runs, take, take_u32};
use crate::vault::{Vault, names};

const VERSION: u32 = 1;
const WHAT: &str = "list of packs";
/// Maximum invalid names to report.
const STRANGE_MAX: usize = 100;

/// Packs that a listing showed, with their lengths: 8 B each in memory, and some 4 B encoded.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PackList {
    packs: BTreeMap<Writer, Vec<(u32, u32)>>,
    count: usize,
    strange: Vec<String>,
}

impl PackList {
    /// Lists `packs/` in all stores that answer. Invalid names are kept separately.
    pub async fn list(vault: &Vault) -> Result<Self> {
        let mut found = UnsortedPacks::default();
        let mut strange = Vec::new();
        let note = |listed: ListedObject| match names::parse_pack(&listed.name) {
            // Of an oversized object only the trailer is read, and its check rejects the object.
            Some(id) => found.add(id, listed.length),
            None if strange.len() < STRANGE_MAX => strange.push(listed.name),
            None => {}
        };
        vault.list_each(names::PACKS, note).await?;
        Ok(Self {
            strange,
            ..found.sorted()
        })
    }

    fn made_of(packs: BTreeMap<Writer, impl IntoIterator<Item = (u32, u32)>>) -> Self {
        let sorted = packs
            .into_iter()
            .map(|(writer, packs)| (writer, packs.into_iter().collect()));
        let packs: BTreeMap<Writer, Vec<(u32, u32)>> = sorted.collect();
        Self {
            count: packs.values().map(Vec::len).sum(),
            packs,
            strange: Vec::new(),
        }
    }

    /// Adds the packs of a listing that continues this one. Panics if a writer's packs do not ascend.
    #[doc(hidden)]
    pub fn append(&mut self, later: Self) {
        self.count += later.count;
        for (writer, packs) in later.packs {
            let known = self.packs.entry(writer).or_default();
            assert!(
                known
                    .last()
                    .zip(packs.first())
                    .is_none_or(|(last, next)| last.0 < next.0),
                "packs ascend"
            );
            known.extend(packs);
        }
    }

    /// Number of packs.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether the listing has no packs.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The first invalid names found in `packs/`. They are not encoded.
    pub fn strange(&self) -> &[String] {
        &self.strange
    }

    /// The length of a listed pack. It saturates at `u32::MAX` for an oversized object.
    pub fn length(&self, pack: PackId) -> Option<u32> {
        let packs = self.packs.get(&pack.writer)?;
        let at = packs.binary_search_by_key(&pack.seq, |(seq, _)| *seq).ok()?;
        Some(packs[at].1)
    }

    /// All packs and their lengths, ascending.
    pub fn iter(&self) -> impl Iterator<Item = (PackId, u32)> {
        self.packs.iter().flat_map(|(writer, packs)| {
            let pack = |(seq, length): &(u32, u32)| {
                let pack = PackId::new(*writer, *seq);
                (pack, *length)
            };
            packs.iter().map(pack)
        })
    }

    /// Writers and the numbers and lengths of their packs, ascending.
    #[cfg(feature = "rocks")]
    pub(super) fn writers(&self) -> impl Iterator<Item = (Writer, &[(u32, u32)])> {
        self.packs.iter().map(|(writer, packs)| (*writer, packs.as_slice()))
    }

    /// The numbers and lengths of a writer's packs, ascending.
    #[cfg(feature = "rocks")]
    pub(super) fn of(&self, writer: Writer) -> Option<&[(u32, u32)]> {
        self.packs.get(&writer).map(Vec::as_slice)
    }

    /// Encodes the listing: version u32 (1), a set of packs as in checkpoints, then each pack's length as u32.
    pub fn encode(&self) -> Vec<u8> {
        let mut runs = Runs::default();
        for (pack, _) in self.iter() {
            assert!(runs.push(pack), "packs are told in their order");
        }
        let mut bytes = Vec::with_capacity(4 + runs.encoded_length() + self.count * 4);
        bytes.extend_from_slice(&VERSION.to_le_bytes());
        runs.encode(&mut bytes);
        for (_, length) in self.iter() {
            bytes.extend_from_slice(&length.to_le_bytes());
        }
        bytes
    }

    /// Decodes a listing, with memory bounded by the input's length. Fails with [`FormatError::Unsupported`] for another version.
    pub fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        let mut rest = bytes;
        let version = take_u32(&mut rest, WHAT)?;
        FormatError::check_version("version of a list of packs", version, VERSION)?;
        let runs = Runs::decode(&mut rest, WHAT)?;
        // Count the packs before allocating anything. A few bytes can claim billions of packs.
        let packs = runs.packs();
        let mut lengths = take(&mut rest, packs.saturating_mul(4), WHAT)?;
        if !rest.is_empty() {
            return Err(FormatError::Malformed(WHAT, "bytes behind its end"));
        }
        let mut list = BTreeMap::new();
        for (writer, runs) in runs.iter() {
            let mut packs = Vec::new();
            for (first, last) in runs {
                for seq in *first..=*last {
                    packs.push((seq, take_u32(&mut lengths, WHAT)?));
                }
            }
            list.insert(writer, packs);
        }
        Ok(Self::made_of(list))
    }
}

/// Collects a listing, with 8 bytes for each pack.
#[derive(Debug, Default)]
pub(crate) struct UnsortedPacks(BTreeMap<Writer, Vec<(u32, u32)>>);

impl UnsortedPacks {
    pub(crate) fn add(&mut self, pack: PackId, length: u64) {
        let packs = self.0.entry(pack.writer).or_default();
        if packs.len() == packs.capacity() {
            // Doubling would leave a quarter of the memory unused.
            packs.reserve_exact(4 + packs.len() / 4);
        }
        packs.push((pack.seq, u32::try_from(length).unwrap_or(u32::MAX)));
    }

    /// Of several copies of a pack, the longest counts, because the others may be truncated.
    pub(crate) fn sorted(mut self) -> PackList {
        for packs in self.0.values_mut() {
            packs.sort_unstable_by_key(|(seq, length)| (*seq, std::cmp::Reverse(*length)));
            packs.dedup_by_key(|(seq, _)| *seq);
        }
        PackList::made_of(self.0)
    }
}

impl FromIterator<(PackId, u32)> for PackList {
    fn from_iter<I: IntoIterator<Item = (PackId, u32)>>(packs: I) -> Self {
        let mut found: BTreeMap<Writer, BTreeMap<u32, u32>> = BTreeMap::new();
        for (pack, length) in packs {
            found.entry(pack.writer).or_default().insert(pack.seq, length);
        }
        Self::made_of(found)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;
    use tresor_vocabulary::ids::SessionId;

    use super::*;
    use crate::ids::{ClusterId, PartId};

    fn pack((part, seq): (u64, u32)) -> PackId {
        let writer = Writer::new(ClusterId(1), SessionId(2), PartId(part));
        PackId { writer, seq }
    }

    proptest! {
        #[test]
        fn any_list_survives_its_bytes(
            packs in proptest::collection::btree_map((0..4u64, prop_oneof![0..20u32, any::<u32>()]), any::<u32>(), 0..50),
            absent in (0..4u64, 0..20u32),
        ) {
            let packs: BTreeMap<PackId, u32> = packs.into_iter().map(|(name, length)| (pack(name), length)).collect();
            let list: PackList = packs.clone().into_iter().collect();
            prop_assert_eq!(list.len(), packs.len());
            prop_assert_eq!(list.length(pack(absent)), packs.get(&pack(absent)).copied());
            let bytes = list.encode();
            let back = PackList::decode(&bytes);
            prop_assert_eq!(back.as_ref(), Ok(&list));
            prop_assert_eq!(list.iter().collect::<BTreeMap<_, _>>(), packs);
            for cut in 0..bytes.len() {
                prop_assert!(PackList::decode(&bytes[..cut]).is_err(), "cut at {cut}");
            }
        }

        #[test]
        fn any_bytes_are_read_exactly_or_refused(bytes in proptest::collection::vec(prop_oneof![0..3u8, any::<u8>()], 0..200)) {
            let bytes = [&[1, 0, 0, 0], &bytes[..]].concat();
            if let Ok(list) = PackList::decode(&bytes) {
                prop_assert_eq!(list.encode(), bytes);
            }
        }
    }

    #[test]
    fn a_run_of_millions_without_lengths_is_refused_by_counting() {
        let mut runs = Runs::default();
        assert!(runs.push(pack((1, 0))));
        let mut bytes = 1u32.to_le_bytes().to_vec();
        runs.encode(&mut bytes);
        let at = bytes.len() - 4;
        bytes[at..].copy_from_slice(&u32::MAX.to_le_bytes());
        assert!(matches!(PackList::decode(&bytes), Err(FormatError::Truncated(..))));
    }
}
