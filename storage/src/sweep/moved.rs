//! Objects in `moved/`: the new locations of the live pieces of a gone pack.
//!
//! ```text
//! moved    version u32 (1) · new packs u32 × { writer 3 × u64 · seq u32 }
//!          · places u32 × { old frame u32 · old place u32 · new pack u32, its number above · frame offset u32 · frame length u32 · place u32 }
//! ```
//! Packs and old places ascend, so such an object has only one encoding. It is named after the old pack.

use std::collections::{BTreeMap, BTreeSet};

use super::{finished, put, read};
use crate::bounds::PACK_CHUNKS_MAX;
use crate::error::{ErrorContext, FormatError, Result};
use crate::ids::{Location, PackId, Writer};
use crate::index::runs::{encode_writer, take, take_u32, take_writer};
use crate::seal::ObjectKind;
use crate::vault::{Vault, names};

const VERSION: u32 = 1;
const WHAT: &str = "object in moved/";
/// Encoded sizes of a pack row and a place row.
const PACK: u64 = 28;
const PLACE: u64 = 24;

/// Maps the live pieces of a gone pack to their new locations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Moved {
    /// The gone pack.
    pub pack: PackId,
    /// By the frame's offset in the gone pack, and the place in the frame.
    places: BTreeMap<(u32, u32), Location>,
}

impl Moved {
    /// Creates an empty map for a gone pack.
    pub fn new(pack: PackId) -> Self {
        let places = BTreeMap::new();
        Self { pack, places }
    }

    /// Records a piece's new location. Panics unless `old` is in this pack and `new` in another.
    pub fn insert(&mut self, old: Location, new: Location) {
        assert!(
            old.pack == self.pack && new.pack != self.pack,
            "a piece moves from this pack to another"
        );
        self.places.insert((old.frame_offset, old.place), new);
    }

    /// The new location of the piece that was at `old`.
    pub fn get(&self, old: Location) -> Option<Location> {
        let place = self.places.get(&(old.frame_offset, old.place));
        place.copied().filter(|_| old.pack == self.pack)
    }

    /// Whether this maps every old location that `other` maps.
    pub fn covers(&self, other: &Self) -> bool {
        self.pack == other.pack && other.places.keys().all(|old| self.places.contains_key(old))
    }

    /// The new locations, in the order of the old ones.
    pub fn places(&self) -> impl ExactSizeIterator<Item = Location> {
        self.places.values().copied()
    }

    /// Encodes the map in its canonical form.
    pub fn encode(&self) -> Vec<u8> {
        let packs: BTreeSet<PackId> = self.places().map(|new| new.pack).collect();
        let mut bytes = VERSION.to_le_bytes().to_vec();
        bytes.extend_from_slice(&(packs.len() as u32).to_le_bytes());
        let mut numbers = BTreeMap::new();
        for (number, pack) in (0u32..).zip(packs) {
            encode_writer(pack.writer, &mut bytes);
            bytes.extend_from_slice(&pack.seq.to_le_bytes());
            numbers.insert(pack, number);
        }
        bytes.extend_from_slice(&(self.places.len() as u32).to_le_bytes());
        for ((frame, place), new) in &self.places {
            let number = numbers[&new.pack];
            for field in [*frame, *place, number, new.frame_offset, new.frame_length, new.place] {
                bytes.extend_from_slice(&field.to_le_bytes());
            }
        }
        bytes
    }

    /// Decodes the object of `pack`, and refuses non-canonical encodings.
    pub fn decode(pack: PackId, bytes: &[u8]) -> Result<Self, FormatError> {
        let mut rest = bytes;
        let rest = &mut rest;
        FormatError::check_version("version of an object in moved/", take_u32(rest, WHAT)?, VERSION)?;
        let count = take_u32(rest, WHAT)?;
        let mut rows = take(rest, u64::from(count) * PACK, WHAT)?;
        let mut packs = Vec::new();
        while !rows.is_empty() {
            packs.push(PackId::new(take_writer(&mut rows, WHAT)?, take_u32(&mut rows, WHAT)?));
        }
        let count = take_u32(rest, WHAT)?;
        FormatError::check_bound("places of an object in moved/", count, PACK_CHUNKS_MAX)?;
        let mut rows = take(rest, u64::from(count) * PLACE, WHAT)?;
        finished(rest, WHAT)?;
        let mut moved = Self::new(pack);
        while !rows.is_empty() {
            let old = (take_u32(&mut rows, WHAT)?, take_u32(&mut rows, WHAT)?);
            let new = packs.get(take_u32(&mut rows, WHAT)? as usize).copied();
            let new = Location {
                pack: new.ok_or(FormatError::Malformed(WHAT, "names a pack that it does not list"))?,
                frame_offset: take_u32(&mut rows, WHAT)?,
                frame_length: take_u32(&mut rows, WHAT)?,
                place: take_u32(&mut rows, WHAT)?,
            };
            moved.places.insert(old, new);
        }
        // A location in the old pack would make readers loop. Duplicate or unsorted rows re-encode to other bytes.
        match moved.places().all(|new| new.pack != pack) && moved.encode() == bytes {
            true => Ok(moved),
            false => Err(FormatError::Malformed(WHAT, "packs or places are out of order")),
        }
    }
}

/// Uploads the object of a gone pack, and returns the bytes written. Fails with a collision if one with other contents exists.
pub async fn put_moved(vault: &Vault, writer: Writer, moved: &Moved) -> Result<u64> {
    let name = names::moved(moved.pack);
    put(vault, ObjectKind::Moved, writer, moved.pack.seq, &name, &moved.encode()).await
}

/// Reads the object of a gone pack. Fails with "not found" if nothing was moved out of the pack.
pub async fn read_moved(vault: &Vault, pack: PackId) -> Result<Moved> {
    let name = names::moved(pack);
    let (_, bytes) = read(vault, ObjectKind::Moved, &name).await?;
    Moved::decode(pack, &bytes).doing(|| format!("read {name}"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tresor_vocabulary::ids::SessionId;

    use super::*;
    use crate::ids::{ClusterId, PartId};

    fn pack(seq: u32) -> PackId {
        PackId::new(Writer::new(ClusterId(7), SessionId(50), PartId(1)), seq)
    }

    fn at(seq: u32, frame_offset: u32, place: u32) -> Location {
        Location {
            pack: pack(seq),
            frame_offset,
            frame_length: 100,
            place,
        }
    }

    #[test]
    fn a_place_of_the_gone_pack_leads_to_the_new_one() {
        let mut moved = Moved::new(pack(0));
        moved.insert(at(0, 92, 3), at(1, 92, 0));
        assert_eq!(moved.get(at(0, 92, 3)), Some(at(1, 92, 0)));
        assert_eq!(moved.get(at(0, 92, 4)), None);
        assert_eq!(moved.get(at(2, 92, 3)), None, "another pack");
    }

    #[test]
    fn an_object_covers_another_if_it_has_all_of_its_places() {
        let (mut ours, mut theirs) = (Moved::new(pack(0)), Moved::new(pack(0)));
        ours.insert(at(0, 92, 3), at(1, 92, 0));
        assert!(ours.covers(&theirs) && !theirs.covers(&ours));
        theirs.insert(at(0, 92, 3), at(2, 500, 7));
        assert!(ours.covers(&theirs), "wherever it leads");
        assert!(!ours.covers(&Moved::new(pack(1))), "of another pack");
    }

    #[test]
    fn a_place_that_leads_back_is_refused() {
        let mut moved = Moved::new(pack(0));
        moved.insert(at(0, 92, 3), at(1, 92, 0));
        assert!(Moved::decode(pack(1), &moved.encode()).is_err());
    }

    proptest! {
        #[test]
        fn any_survives_its_bytes(places in proptest::collection::btree_map((0..9u32, any::<u32>()), (1..4u32, any::<u32>(), any::<u32>()), 0..30)) {
            let mut moved = Moved::new(pack(0));
            for ((frame, place), (seq, new_frame, new_place)) in places {
                moved.insert(at(0, frame, place), at(seq, new_frame, new_place));
            }
            let bytes = moved.encode();
            for cut in 0..bytes.len() {
                prop_assert!(Moved::decode(pack(0), &bytes[..cut]).is_err(), "cut at {cut}");
            }
            prop_assert!(Moved::decode(pack(0), &[&bytes[..], &[0]].concat()).is_err());
            prop_assert_eq!(Moved::decode(pack(0), &bytes), Ok(moved));
        }

        #[test]
        fn any_bytes_are_read_exactly_or_refused(bytes in proptest::collection::vec(prop_oneof![0..3u8, any::<u8>()], 0..120)) {
            let bytes = [&VERSION.to_le_bytes()[..], &bytes[..]].concat();
            if let Ok(moved) = Moved::decode(pack(0), &bytes) {
                prop_assert_eq!(moved.encode(), bytes);
            }
        }
    }
}
