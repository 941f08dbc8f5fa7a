//! The index's entry for one id, and the rules for changing it.
//!
//! The rules are pure, and every index implementation is a map with these rules.
//! A location is **good** if the index may answer with its pack ([`super::ActivePackList`]). These invariants hold:
//! 1. A good location is replaced only when it is lost.
//! 2. A lost location gives [`LookupResult::New`] until another one is inserted. Inserting the same one does not repair it, since that may be a retry.
//! 3. A location that is not good gives [`LookupResult::New`], too, and the next insert replaces it. Readers still find it until then.
//! 4. If nothing changes, nothing is written. A lookup never writes.
//! 5. A rebuild never undoes what sessions did meanwhile.

use crate::ids::{ChunkId, Location, PackId, Writer};

use super::LookupResult;

#[doc(hidden)]
pub use crate::released::index_entry::*;

/// The index entry of one id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Entry {
    /// Where the piece is stored.
    pub location: Location,
    /// The piece at this location is damaged or missing.
    pub is_lost: bool,
}

impl Entry {
    /// Creates an entry that is not lost.
    pub fn new(location: Location) -> Self {
        let is_lost = false;
        Self { location, is_lost }
    }
}

/// What a lookup answers. `is_good` says whether the index may answer with the entry's pack.
pub fn answer(existing: Option<Entry>, is_good: impl Fn(PackId) -> bool) -> LookupResult {
    match existing {
        Some(entry) if !entry.is_lost && is_good(entry.location.pack) => LookupResult::Known(entry.location),
        Some(_) | None => LookupResult::New,
    }
}

/// The entry after an insert of `new`. Compare with `existing` to know whether to write.
pub fn decide_insert(existing: Option<Entry>, new: Location, is_good: impl Fn(PackId) -> bool) -> Entry {
    match existing {
        None => Entry::new(new),
        // This may be a retry by the session that wrote the damaged pack, so it says nothing new about the damage.
        Some(entry) if entry.location == new => entry,
        Some(entry) if !entry.is_lost && is_good(entry.location.pack) => entry,
        Some(_) => Entry::new(new),
    }
}

/// Marks the entry as lost. Returns `None` if it has another location by now, or is already marked.
pub fn decide_lost(existing: Option<Entry>, location: Location) -> Option<Entry> {
    let entry = existing.filter(|entry| entry.location == location && !entry.is_lost)?;
    Some(Entry { is_lost: true, ..entry })
}

/// One entry as a rebuild finds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct RebuiltEntry {
    /// The piece's content id.
    pub id: ChunkId,
    /// Where the piece is stored.
    pub location: Location,
    /// Whether a checkpoint says that the piece at this location is damaged or missing.
    pub is_lost: bool,
}

/// Merges an entry from a rebuild with what sessions did before or meanwhile. Compare with `existing` to know whether to write.
///
/// An intact entry is inserted. A lost one marks only an entry at the same location, where a retried insert of the damaged piece may have come first.
pub fn decide_fill(existing: Option<Entry>, found: &RebuiltEntry, is_good: impl Fn(PackId) -> bool) -> Entry {
    match existing {
        None => Entry {
            location: found.location,
            is_lost: found.is_lost,
        },
        Some(entry) if found.is_lost => decide_lost(existing, found.location).unwrap_or(entry),
        Some(_) => decide_insert(existing, found.location, is_good),
    }
}

/// Returns the location for a reader. Condemned packs count, because they still exist.
pub fn locate(existing: Option<Entry>) -> Option<Location> {
    existing.filter(|entry| !entry.is_lost).map(|entry| entry.location)
}

/// An [`Entry`] as a database row: the writer by its number in a table, integers little-endian.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Row {
    /// Number of the pack's writer.
    pub writer: u32,
    /// The pack's number within its writer.
    pub seq: u32,
    /// [`Location::frame_offset`]
    pub frame_offset: u32,
    /// [`Location::frame_length`]
    pub frame_length: u32,
    /// [`Location::place`]
    pub place: u32,
    /// [`Entry::is_lost`]
    pub is_lost: bool,
}

/// Last byte of the row of a lost entry. Other rows end with 0.
const LOST: u8 = 2;

impl Row {
    /// Bytes of a row.
    pub const LENGTH: usize = 21;
    /// Bytes of a row of index version 2, which has an obsolete 8-byte number before the last byte.
    const LENGTH_2: usize = 29;

    /// Converts an entry, given its writer's number in the table.
    pub fn new(entry: &Entry, writer: u32) -> Self {
        let at = entry.location;
        Self {
            writer,
            seq: at.pack.seq,
            frame_offset: at.frame_offset,
            frame_length: at.frame_length,
            place: at.place,
            is_lost: entry.is_lost,
        }
    }

    /// The entry, given the writer of that number.
    pub fn entry(&self, writer: Writer) -> Entry {
        Entry {
            location: Location {
                pack: PackId::new(writer, self.seq),
                frame_offset: self.frame_offset,
                frame_length: self.frame_length,
                place: self.place,
            },
            is_lost: self.is_lost,
        }
    }

    /// Encodes the row.
    pub fn encode(&self) -> [u8; Self::LENGTH] {
        let mut bytes = [0; Self::LENGTH];
        let numbers = [self.writer, self.seq, self.frame_offset, self.frame_length, self.place];
        for (to, number) in bytes.chunks_exact_mut(4).zip(numbers) {
            to.copy_from_slice(&number.to_le_bytes());
        }
        bytes[20] = if self.is_lost { LOST } else { 0 };
        bytes
    }

    /// Decodes a row. Returns `None` for a wrong length or an unknown last byte.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        if ![Self::LENGTH, Self::LENGTH_2].contains(&bytes.len()) {
            return None;
        }
        let number = |at: usize| u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]]);
        Some(Self {
            writer: number(0),
            seq: number(4),
            frame_offset: number(8),
            frame_length: number(12),
            place: number(16),
            is_lost: match bytes.last()? {
                0 => false,
                &LOST => true,
                _ => return None,
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tresor_vocabulary::ids::SessionId;

    use super::*;
    use crate::ids::{ClusterId, PartId};

    fn pack(seq: u32) -> PackId {
        let writer = Writer::new(ClusterId(1), SessionId(2), PartId(3));
        PackId { writer, seq }
    }

    fn at(seq: u32) -> Location {
        Location {
            pack: pack(seq),
            frame_offset: 96,
            frame_length: 4096,
            place: seq,
        }
    }

    fn entry(seq: u32, is_lost: bool) -> Entry {
        Entry {
            location: at(seq),
            is_lost,
        }
    }

    fn is_good(_: PackId) -> bool {
        true
    }

    fn is_struck(_: PackId) -> bool {
        false
    }

    #[test]
    fn lookups_answer_good_places_alone() {
        assert_eq!(answer(None, is_good), LookupResult::New);
        assert_eq!(answer(Some(entry(1, false)), is_good), LookupResult::Known(at(1)));
        assert_eq!(answer(Some(entry(1, true)), is_good), LookupResult::New);
        assert_eq!(answer(Some(entry(1, false)), is_struck), LookupResult::New);
    }

    #[test]
    fn the_first_good_place_wins_and_replaces_one_that_is_lost_or_struck() {
        type IsGood = fn(PackId) -> bool;
        let cases: [(Option<Entry>, u32, IsGood, Entry); 7] = [
            (None, 1, is_good, entry(1, false)),
            (Some(entry(1, false)), 2, is_good, entry(1, false)),
            (Some(entry(1, true)), 2, is_good, entry(2, false)),
            (Some(entry(1, false)), 2, is_struck, entry(2, false)),
            (Some(entry(1, true)), 2, is_struck, entry(2, false)),
            (Some(entry(1, true)), 1, is_good, entry(1, true)),
            (Some(entry(1, false)), 1, is_struck, entry(1, false)),
        ];
        for (existing, new, is_good, after) in cases {
            assert_eq!(decide_insert(existing, at(new), is_good), after, "{existing:?} + {new}");
        }
    }

    #[test]
    fn only_what_still_lies_there_is_marked_lost() {
        assert_eq!(decide_lost(None, at(1)), None);
        assert_eq!(decide_lost(Some(entry(2, false)), at(1)), None);
        assert_eq!(decide_lost(Some(entry(1, false)), at(1)), Some(entry(1, true)));
        assert_eq!(decide_lost(Some(entry(1, true)), at(1)), None);
    }

    #[test]
    fn a_row_of_another_length_or_with_an_unknown_end_is_refused() {
        let row = Row::new(&entry(7, true), 9);
        let bytes = row.encode();
        assert_eq!(bytes[..8], [9, 0, 0, 0, 7, 0, 0, 0]);
        assert_eq!(Row::decode(&bytes), Some(row));
        assert_eq!(Row::decode(&bytes[..20]), None);
        assert_eq!(Row::decode(&[&bytes[..], &[0]].concat()), None);
        let mut unknown = bytes;
        unknown[20] = 4;
        assert_eq!(Row::decode(&unknown), None);
    }

    #[test]
    fn rows_of_the_version_before_are_read() {
        for is_lost in [false, true] {
            let row = Row::new(&entry(7, is_lost), 9);
            let bytes = row.encode();
            let before = [&bytes[..20], &77u64.to_le_bytes(), &bytes[20..]].concat();
            assert_eq!(Row::decode(&before), Some(row));
        }
    }

    proptest! {
        #[test]
        fn rows_survive_their_bytes(
            (writer, seq, frame_offset, frame_length, place) in any::<(u32, u32, u32, u32, u32)>(),
            is_lost: bool,
        ) {
            let row = Row { writer, seq, frame_offset, frame_length, place, is_lost };
            prop_assert_eq!(Row::decode(&row.encode()), Some(row));
        }

        #[test]
        fn rows_of_any_bytes_are_read_or_refused(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            if let Some(row) = Row::decode(&bytes) {
                prop_assert_eq!(&row.encode()[..20], &bytes[..20]);
            }
        }
    }

    #[derive(Debug, Clone)]
    enum Step {
        Lookup,
        Insert(u32),
        Lose(u32),
        Strike(u32),
        Fill(u32, bool),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            Just(Step::Lookup),
            (0..4u32).prop_map(Step::Insert),
            (0..4u32).prop_map(Step::Lose),
            (0..4u32).prop_map(Step::Strike),
            (0..4u32, any::<bool>()).prop_map(|(seq, is_lost)| Step::Fill(seq, is_lost)),
        ]
    }

    proptest! {
        /// The reference model for one id: the current location, whether it is lost, and which packs are condemned.
        #[test]
        fn any_history_agrees_with_the_story(steps in proptest::collection::vec(step(), 0..40)) {
            let (mut counts, mut lost, mut struck) = (None, false, [false; 4]);
            let mut kept: Option<Entry> = None;
            for step in steps {
                let before = kept;
                let is_good = |pack: PackId| !struck[pack.seq as usize];
                let was_good = counts.is_some_and(|seq: u32| !lost && !struck[seq as usize]);
                match step {
                    Step::Lookup => {
                        let expected = counts.filter(|_| was_good).map_or(LookupResult::New, |seq| LookupResult::Known(at(seq)));
                        prop_assert_eq!(answer(kept, is_good), expected);
                    }
                    Step::Insert(seq) => {
                        kept = Some(decide_insert(kept, at(seq), is_good));
                        if !was_good && counts != Some(seq) {
                            (counts, lost) = (Some(seq), false);
                        }
                    }
                    Step::Lose(seq) => {
                        kept = decide_lost(kept, at(seq)).or(kept);
                        lost |= counts == Some(seq);
                    }
                    Step::Strike(seq) => struck[seq as usize] = true,
                    Step::Fill(seq, is_lost) => {
                        let found = RebuiltEntry { id: ChunkId([0; 32]), location: at(seq), is_lost };
                        kept = Some(decide_fill(kept, &found, is_good));
                        if counts.is_none() {
                            (counts, lost) = (Some(seq), is_lost);
                        } else if is_lost {
                            lost |= counts == Some(seq);
                        } else if !was_good && counts != Some(seq) {
                            (counts, lost) = (Some(seq), false);
                        }
                    }
                }
                prop_assert_eq!(kept, counts.map(|seq| entry(seq, lost)));
                prop_assert_eq!(locate(kept), counts.filter(|_| !lost).map(at));
                if let Some(before) = before.filter(|_| was_good) {
                    prop_assert_eq!(kept.map(|after| after.location), Some(before.location), "a good place was replaced");
                }
            }
        }
    }
}
