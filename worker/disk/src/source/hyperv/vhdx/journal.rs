//! The journal (2.3), which the format calls its log.
//!
//! Writers log each table change before they apply it. An image that was not closed needs a replay, as after a power loss or a copy
//! of an image in use. The replay follows two rules:
//! - An entry is atomic. Each of its sectors has its sequence number, and one checksum covers them all. Missing sectors mean a torn write.
//! - Each entry names its tail, the oldest entry that may be unapplied. The newest complete sequence from tail to head is replayed.
//!   Later entries were still being written, so none of their changes reached the image.
//!
//! Entries cannot overlap, because only an entry's first sector begins with the signature. So scanning every sector is cheap.

use std::collections::BTreeMap;

use super::header::{checksum, seal};
use super::{Extent, HeaderError, Identity, Overlay};
use crate::source::header::{array, le32, le64};
use crate::source::hyperv::overlay::{Change, PAGE};

type Sector = [u8; PAGE];

/// Bytes before the descriptors of an entry.
const HEAD: usize = 64;
const DESCRIPTOR: usize = 32;

/// An entry with all its sectors present. Positions are sector numbers in the journal.
#[derive(Debug)]
struct Entry {
    start: usize,
    length: usize,
    /// The oldest entry that may be unapplied.
    tail: usize,
    number: u64,
    /// Guaranteed minimum size of the file, in bytes.
    file_min: u64,
    /// File size that holds all allocated structures, in bytes.
    file_used: u64,
    changes: Vec<Change>,
    /// The checksum is right.
    is_sound: bool,
}

/// Replays the journal of a `size`-byte file into an overlay. That is empty if no entry was finished: QEMU names the journal in the header first.
///
/// Fails with `Malformed` if there are entries but no complete sequence, and with `Cut` if they require a longer file.
pub(super) fn replay(journal: &[u8], id: &Identity, size: u64) -> Result<Overlay, HeaderError> {
    let (sectors, _) = journal.as_chunks::<PAGE>();
    let entries = (0..sectors.len()).filter_map(|start| Entry::parse(sectors, start, id));
    let (entries, damaged): (Vec<Entry>, Vec<Entry>) = entries.partition(|entry| entry.is_sound);
    if entries.is_empty() && damaged.is_empty() {
        return Ok(Overlay::default());
    }
    let mut entries: BTreeMap<usize, Entry> = entries.into_iter().map(|entry| (entry.start, entry)).collect();
    let next = |entry: &Entry| {
        let next = entries.get(&((entry.start + entry.length) % sectors.len()))?;
        (Some(next.number) == entry.number.checked_add(1)).then_some(next)
    };
    // The entries from the tail of `head` to `head` itself, if none is missing.
    let sequence = |head: &Entry| {
        let first = entries.get(&head.tail)?;
        let sequence: Vec<&Entry> = std::iter::successors(Some(first), |entry| next(entry)).collect();
        let is_whole = sequence.last().is_some_and(|last| last.start == head.start);
        is_whole.then(|| sequence.iter().map(|entry| entry.start).collect::<Vec<_>>())
    };
    let mut heads: Vec<&Entry> = entries.values().filter(|entry| next(entry).is_none()).collect();
    heads.sort_unstable_by_key(|head| std::cmp::Reverse(head.number));
    let (sequence, file_min, file_used) = heads
        .into_iter()
        .find_map(|head| Some((sequence(head)?, head.file_min, head.file_used)))
        .ok_or(HeaderError::Malformed(
            "its journal is damaged: no sequence of entries is complete",
        ))?;
    if file_min > size {
        return Err(HeaderError::Cut(file_min - size));
    }
    let active = sequence.iter().filter_map(|start| entries.remove(start));
    Ok(Overlay::new(
        size.max(file_used),
        active.flat_map(|entry| entry.changes),
    ))
}

impl Entry {
    /// The entry that begins in this sector, if it belongs to the present image and has all its sectors.
    fn parse(sectors: &[Sector], start: usize, id: &Identity) -> Option<Self> {
        let sector = |number: usize| &sectors[(start + number) % sectors.len()];
        let head = sector(0);
        if !head.starts_with(b"loge") || array(head, 32).ok()? != *id {
            return None;
        }
        let long = |at: usize| le64(head, at).ok();
        let word = |at: usize| le32(head, at).ok().map(|word| word as usize);
        let (bytes, tail, number, count) = (word(8)?, word(12)?, long(16)?, word(24)?);
        let length = bytes / PAGE;
        let tables = (HEAD + count * DESCRIPTOR).div_ceil(PAGE);
        let is_aligned = bytes.is_multiple_of(PAGE) && tail.is_multiple_of(PAGE);
        if !is_aligned || number == 0 || length > sectors.len() || tables > length {
            return None;
        }
        let mut changes = Vec::new();
        let mut data = tables..length;
        for at in (0..count).map(|number| HEAD + number * DESCRIPTOR) {
            let descriptor = &sector(at / PAGE)[at % PAGE..][..DESCRIPTOR];
            let to = le64(descriptor, 16).ok()?;
            if le64(descriptor, 24).ok()? != number || !to.is_multiple_of(PAGE as u64) {
                return None;
            }
            let change = match &descriptor[..4] {
                b"zero" => Change::Zeros(Extent::new(to, le64(descriptor, 8).ok()?)),
                b"desc" => Change::Page(to, page(sector(data.next()?), descriptor, number)?),
                _ => return None,
            };
            let length = change.extent().length;
            if !length.is_multiple_of(PAGE as u64) || to.checked_add(length)? > i64::MAX as u64 {
                return None;
            }
            changes.push(change);
        }
        // Check this before the checksum. Complete entries cannot overlap, so each sector is checksummed only once.
        if !data.is_empty() {
            return None;
        }
        let sum = (1..length).fold(checksum(head), |crc, number| crc32c::crc32c_append(crc, sector(number)));
        Some(Self {
            start,
            length,
            tail: tail / PAGE,
            number,
            file_min: long(48)?,
            file_used: long(56)?,
            changes,
            is_sound: le32(head, 4).ok()? == sum,
        })
    }
}

/// The page that a sector of an entry contains. The page's first and last bytes are in the descriptor, because the
/// sector has the entry's number in their place.
fn page(sector: &Sector, descriptor: &[u8], number: u64) -> Option<Box<Sector>> {
    let (high, low) = (le32(sector, 4).ok()?, le32(sector, PAGE - 4).ok()?);
    if !sector.starts_with(b"data") || u64::from(high) << 32 | u64::from(low) != number {
        return None;
    }
    let mut page = Box::new(*sector);
    page[..8].copy_from_slice(&descriptor[8..16]);
    page[PAGE - 4..].copy_from_slice(&descriptor[4..8]);
    Some(page)
}

/// Fuzz entry point: fixes the checksums of the entries in `bytes`, then replays them as a journal.
pub(super) fn parse_foreign(bytes: &[u8]) {
    let mut journal = bytes.to_vec();
    journal.resize(bytes.len().next_multiple_of(PAGE), 0);
    let id = array(&journal, 32).unwrap_or_default();
    for start in (0..journal.len()).step_by(PAGE) {
        let length = le32(&journal, start + 8).map_or(0, |length| length as usize);
        if journal[start..].starts_with(b"loge")
            && let Some(entry) = journal.get_mut(start..start.saturating_add(length))
        {
            seal(entry);
        }
    }
    let _ = replay(&journal, &id, u64::MAX);
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
    use super::super::build::entry;
    use super::*;
    use proptest::prelude::*;

    const ID: Identity = [5; 16];
    const SECTORS: usize = 40;
    /// Bytes of the file, and of the part of it that changes.
    const SIZE: u64 = 1 << 20;
    const CHANGING: usize = 16 * PAGE;

    fn some_change() -> impl Strategy<Value = Change> {
        let page = |(at, byte): (u64, u8)| {
            let mut page = Box::new([byte; PAGE]);
            page[..8].copy_from_slice(&at.to_le_bytes());
            page[PAGE - 1] = !byte;
            Change::Page(at * PAGE as u64, page)
        };
        let zeros = |(at, count): (u64, u64)| Change::Zeros(Extent::new(at * PAGE as u64, count * PAGE as u64));
        prop_oneof![
            (0..16_u64, any::<u8>()).prop_map(page),
            (0..12_u64, 1..5_u64).prop_map(zeros),
        ]
    }

    /// A journal of these entries, which name the first of them as their tail, from a sector on; and where each begins.
    fn journal(start: usize, number: u64, entries: &[Vec<Change>]) -> (Vec<u8>, Vec<usize>) {
        let mut journal = vec![0; SECTORS * PAGE];
        let (mut at, mut starts) = (start, Vec::new());
        for (place, changes) in entries.iter().enumerate() {
            starts.push(at % SECTORS);
            for sector in entry(&ID, number + place as u64, start, [SIZE, SIZE], changes).chunks(PAGE) {
                journal[at % SECTORS * PAGE..][..PAGE].copy_from_slice(sector);
                at += 1;
            }
        }
        (journal, starts)
    }

    /// What a file full of ones is after the changes.
    fn changed(overlay: &Overlay) -> Vec<u8> {
        let mut bytes = vec![1; CHANGING];
        overlay.apply(0, &mut bytes);
        bytes
    }

    fn of(entries: &[Vec<Change>]) -> Vec<u8> {
        changed(&Overlay::new(SIZE, entries.concat()))
    }

    proptest! {
        #[test]
        fn a_journal_gives_back_the_changes_in_their_order_wherever_it_begins(
            start in 0..SECTORS,
            number in prop_oneof![1..9_u64, Just(u64::from(u32::MAX) - 1)],
            entries in prop::collection::vec(prop::collection::vec(some_change(), 0..7), 1..5),
        ) {
            let (journal, _) = journal(start, number, &entries);
            prop_assert!(changed(&replay(&journal, &ID, SIZE).unwrap()) == of(&entries));
        }

        #[test]
        fn one_wrong_byte_takes_its_whole_entry_and_all_that_follow(
            start in 0..SECTORS,
            entries in prop::collection::vec(prop::collection::vec(some_change(), 0..7), 3),
            damaged in 0..3_usize,
            at in 0..PAGE,
        ) {
            let (mut journal, starts) = journal(start, 9, &entries);
            journal[starts[damaged] * PAGE + at] ^= 0x10;
            // The entries before it were carried out or are here; those behind it were still being written.
            match replay(&journal, &ID, SIZE) {
                Ok(overlay) => prop_assert!(damaged > 0 && changed(&overlay) == of(&entries[..damaged])),
                Err(_) => prop_assert_eq!(damaged, 0),
            }
        }
    }

    #[test]
    fn changes_that_were_carried_out_are_not_made_again() {
        let [old, new] = [1, 2].map(|byte| Change::Page(0, Box::new([byte; PAGE])));
        let entries = [
            entry(&ID, 4, 0, [SIZE; 2], &[old]),
            entry(&ID, 5, 2, [SIZE; 2], std::slice::from_ref(&new)),
        ];
        let journal = [entries.concat(), vec![0; PAGE]].concat();
        let overlay = replay(&journal, &ID, SIZE).unwrap();
        assert!(changed(&overlay) == of(&[vec![new]]));
    }

    #[test]
    fn a_journal_to_which_nothing_was_written_yet_changes_nothing() {
        let (journal, _) = journal(3, 1, &[vec![Change::Page(0, Box::new([1; PAGE]))]]);
        assert!(!replay(&journal, &ID, SIZE).unwrap().is_empty());
        // Of another time, or of which the last sector has not arrived.
        let mut torn = journal.clone();
        torn[4 * PAGE..5 * PAGE].fill(0);
        for (journal, id) in [
            (&journal[..], [6; 16]),
            (&torn[..], ID),
            (&[0; 2 * PAGE][..], ID),
            (&[][..], ID),
        ] {
            assert!(replay(journal, &id, SIZE).unwrap().is_empty());
        }
    }

    #[test]
    fn damage_and_a_file_that_was_cut_are_refused() {
        let (journal, _) = journal(3, 1, &[Vec::new()]);
        let mut damaged = journal.clone();
        damaged[3 * PAGE + 100] ^= 1;
        assert!(matches!(replay(&damaged, &ID, SIZE), Err(HeaderError::Malformed(_))));
        assert!(matches!(replay(&journal, &ID, SIZE - 7), Err(HeaderError::Cut(7))));
    }

    #[test]
    fn entries_that_claim_the_whole_journal_cost_little() {
        // All claims together are 64 GiB.
        let sectors = 4096;
        let mut head = entry(&ID, 1, 0, [SIZE; 2], &[]);
        head[8..12].copy_from_slice(&((sectors * PAGE) as u32).to_le_bytes());
        let wait = tresor_testkit::wait::Wait::within(std::time::Duration::from_secs(5));
        assert!(replay(&head.repeat(sectors), &ID, SIZE).unwrap().is_empty());
        wait.check("the journal is read");
        // Each claim is refused before its checksum is computed.
        let journal = head.repeat(sectors);
        assert!(Entry::parse(journal.as_chunks().0, 0, &ID).is_none());
    }
}
