//! Records which parts of a disk a VM reads while it boots, so that the next boot can prefetch them.
//!
//! A trace lists disk offsets in the order of their first read, so it works for every point of the disk.
//!
//! ```text
//! trace    "TRESORTRACE" · version u8 (1) · the numbers of parts, u32 each, little endian
//! ```

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tresor_vocabulary::durable;
use tresor_vocabulary::ids::{ItemId, hex};

/// Bytes of a part.
const PART: u64 = 64 << 10;
/// Most parts in a trace: half a gigabyte of disk, and 32 KiB in the file. A boot of Debian reads a tenth of that.
const PARTS_MAX: usize = 8192;
/// A shorter trace is not from a boot.
const PARTS_MIN: usize = 64;
/// A boot counts as over after this time.
const BOOT_TIME: Duration = Duration::from_secs(180);
/// A read of this size belongs to a disk copy. 99% of a boot's reads are shorter, and read-ahead covers long ones anyway.
const COPIED: u64 = 256 << 10;
/// Parts prefetched ahead of the VM. More would evict each other from the cache.
const LEAD: usize = 512;
const MAGIC: &[u8] = b"TRESORTRACE\x01";

/// The parts in which a range lies.
fn parts(range: &Range<u64>) -> Range<u32> {
    (range.start / PART) as u32..range.end.div_ceil(PART) as u32
}

pub(super) fn path(folder: &Path, item: ItemId, disk: &str) -> PathBuf {
    // Users choose disk names, so these may have any character.
    folder.join(format!("{item}-{}", hex(&disk.as_bytes()[..disk.len().min(64)])))
}

/// Records the first reads of a disk.
#[derive(Debug, Default)]
pub(super) struct Recording {
    parts: Vec<u32>,
    seen: BTreeSet<u32>,
    /// Where the copy's last read ended.
    copied: u64,
    is_complete: bool,
}

impl Recording {
    /// Whether a read belongs to a disk copy rather than to the boot. Instant recovery copies the disk while the VM boots, over the same connection.
    ///
    /// QEMU copies 512 KiB at once, from the start of the disk to its end. It skips what the guest has read, which is already in the image.
    /// So its shorter reads begin at the next unread part.
    pub(super) fn is_copy(&mut self, read: &Range<u64>) -> bool {
        let is_long = read.end - read.start >= COPIED;
        let goes_on = || {
            let mut later = self.copied.div_ceil(PART) as u32..;
            let next = later.find(|part| !self.seen.contains(part));
            next.map(|part| u64::from(part) * PART) == Some(read.start) && read.end.is_multiple_of(PART)
        };
        let is_copy = is_long || goes_on();
        if is_copy {
            self.copied = read.end;
        }
        is_copy
    }

    pub(super) fn note(&mut self, read: &Range<u64>) {
        for part in parts(read) {
            if !self.is_complete && self.parts.len() < PARTS_MAX && self.seen.insert(part) {
                self.parts.push(part);
            }
        }
    }

    /// Returns the trace once, when the boot is over. None: the boot continues, or it was no boot.
    /// `since` is the time since the first read, and `earlier` is the previous boot's trace.
    pub(super) fn finish(&mut self, since: Duration, earlier: &Replay) -> Option<Vec<u8>> {
        let is_over = since >= BOOT_TIME || self.parts.len() == PARTS_MAX;
        if !is_over || std::mem::replace(&mut self.is_complete, true) {
            return None;
        }
        self.encode(earlier)
    }

    /// Like `finish`, when the export ends before the boot is over.
    pub(super) fn cut_short(&mut self, earlier: &Replay) -> Option<Vec<u8>> {
        self.finish(BOOT_TIME, earlier)
    }

    /// With instant recovery, a VM may read only its first parts here, because its image soon has the others.
    /// So parts that only the previous boot read are appended, up to the previous trace's length.
    fn encode(&self, earlier: &Replay) -> Option<Vec<u8>> {
        let length = self.parts.len().max(earlier.parts.len());
        let rest = earlier.parts.iter().filter(|part| !self.seen.contains(*part));
        let parts = self.parts.iter().chain(rest).take(length);
        let numbers = parts.flat_map(|part| part.to_le_bytes());
        (self.parts.len() >= PARTS_MIN).then(|| MAGIC.iter().copied().chain(numbers).collect())
    }
}

pub(super) fn save(path: &Path, trace: &[u8]) -> io::Result<()> {
    if let Some(folder) = path.parent() {
        durable::make_folder(folder)?;
    }
    durable::replace(path, trace)
}

/// Prefetches along the trace of an earlier boot.
#[derive(Debug, Default)]
pub(super) struct Replay {
    parts: Vec<u32>,
    /// The index of each part in the trace.
    places: HashMap<u32, usize>,
    /// The number of parts prefetched so far.
    fetched: usize,
}

impl Replay {
    /// Reads a trace. A missing or invalid file gives an empty trace.
    pub(super) fn load(path: &Path) -> Self {
        std::fs::read(path)
            .map(|bytes| Self::decode(&bytes))
            .unwrap_or_default()
    }

    fn decode(bytes: &[u8]) -> Self {
        let numbers = bytes.strip_prefix(MAGIC).unwrap_or_default();
        let numbers = numbers.as_chunks::<4>().0.iter().take(PARTS_MAX);
        let parts: Vec<u32> = numbers.map(|number| u32::from_le_bytes(*number)).collect();
        Self {
            places: parts.iter().copied().zip(0..).collect(),
            parts,
            fetched: 0,
        }
    }

    /// What to fetch before the first read.
    pub(super) fn begin(&mut self) -> Vec<Range<u64>> {
        self.up_to(LEAD)
    }

    /// What to fetch after a read.
    pub(super) fn note(&mut self, read: &Range<u64>) -> Vec<Range<u64>> {
        let place = parts(read).filter_map(|part| self.places.get(&part).copied()).max();
        match place {
            // Prefetch in batches: a few parts cost as much as many.
            Some(place) if place + LEAD >= self.fetched + LEAD / 8 => self.up_to(place + LEAD),
            _ => Vec::new(),
        }
    }

    fn up_to(&mut self, end: usize) -> Vec<Range<u64>> {
        let end = end.min(self.parts.len());
        let mut ranges: Vec<Range<u64>> = Vec::new();
        for part in &self.parts[self.fetched.min(end)..end] {
            let start = u64::from(*part) * PART;
            match ranges.last_mut() {
                Some(last) if last.end == start => last.end += PART,
                _ => ranges.push(start..start + PART),
            }
        }
        self.fetched = self.fetched.max(end);
        ranges
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    /// A boot that reads every third part, and each twice.
    fn boot() -> impl Iterator<Item = Range<u64>> {
        let reads = (0..2000).map(|number| number / 2 * 3 * PART + 5);
        reads.map(|start| start..start + 4096)
    }

    #[test]
    fn the_next_boot_finds_everything_fetched() {
        let (mut recording, earlier) = (Recording::default(), Replay::default());
        for (number, read) in boot().enumerate() {
            assert!(!recording.is_copy(&read));
            let since = Duration::from_millis(number as u64);
            assert_eq!(recording.finish(since, &earlier), None);
            recording.note(&read);
        }
        let trace = recording.finish(BOOT_TIME, &earlier).unwrap();
        assert_eq!(recording.finish(BOOT_TIME, &earlier), None, "once");
        assert_eq!(trace.len(), MAGIC.len() + 4 * 1000);

        let folder = tempfile::tempdir().unwrap();
        let path = path(&folder.path().join("traces"), ItemId([1; 16]), "vda/../x");
        assert!(Replay::load(&path).begin().is_empty());
        save(&path, &trace).unwrap();
        let mut replay = Replay::load(&path);
        let mut fetched = replay.begin();
        let (mut calls, mut missed) = (0, 0);
        for read in boot() {
            let is_there = |range: &Range<u64>| range.start <= read.start && read.end <= range.end;
            missed += u32::from(!fetched.iter().any(is_there));
            let more = replay.note(&read);
            calls += u32::from(!more.is_empty());
            fetched.extend(more);
        }
        assert_eq!(missed, 0);
        assert!(calls < 20, "{calls} calls");
        assert_eq!(
            fetched.iter().map(|range| range.end - range.start).sum::<u64>(),
            1000 * PART
        );
    }

    /// QEMU copies all parts that are not in the image of the guest yet, in their order. What the guest reads comes into its image, too.
    #[test]
    fn a_trace_has_what_a_boot_reads_and_not_what_is_copied_meanwhile() {
        const COPIED_AT_ONCE: u32 = 8;
        let (mut recording, mut there, mut booted) = (Recording::default(), BTreeSet::new(), Vec::new());
        let mut read = |parts: Range<u32>, is_copy: bool| {
            let read = u64::from(parts.start) * PART..u64::from(parts.end) * PART;
            assert_eq!(recording.is_copy(&read), is_copy, "{parts:?}");
            if !is_copy {
                recording.note(&read);
            }
        };
        let mut next = 0;
        for number in 0..1000 {
            let part = number * 7919 % 30_000 + 100;
            if there.insert(part) {
                booted.push(part);
                read(part..part + 1, false);
            }
            let start = (next..).find(|part| !there.contains(part)).unwrap();
            next = (start + 1..start + COPIED_AT_ONCE)
                .find(|part| there.contains(part))
                .unwrap_or(start + COPIED_AT_ONCE);
            there.extend(start..next);
            read(start..next, true);
        }
        assert!(recording.parts == booted && booted.len() > 700, "{}", booted.len());
    }

    #[test]
    fn a_boot_of_which_only_the_beginning_was_seen_keeps_the_rest_of_the_earlier_one() {
        let trace = |parts: Range<u64>, earlier: &Replay| {
            let mut recording = Recording::default();
            recording.note(&(parts.start * PART..parts.end * PART));
            Replay::decode(&recording.cut_short(earlier).unwrap())
        };
        let earlier = trace(0..300, &Replay::default());
        let next = trace(200..400, &earlier);
        let want: Vec<u32> = (200..400).chain(0..100).collect();
        assert_eq!(next.parts, want);
    }

    #[test]
    fn a_look_at_a_disk_is_no_boot_and_rubbish_is_no_trace() {
        let mut recording = Recording::default();
        recording.note(&(0..4096));
        assert_eq!(recording.cut_short(&Replay::default()), None);
        for rubbish in [&b"rubbish"[..], b"", b"TRESORTRACE\x02\x01\0\0\0"] {
            assert!(Replay::decode(rubbish).parts.is_empty());
        }
    }
}
