//! Decides from QEMU's map which ranges of a disk can be read from its files. Pure.

use tresor_worker_host::extent::Extent;

use crate::qemu::MapEntry;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Content {
    Zeros,
    /// Plain data in the file of the image at this depth.
    File {
        depth: usize,
        offset: u64,
    },
}

/// A range of the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Piece {
    pub(super) range: Extent,
    pub(super) content: Content,
}

/// The ranges whose content is certain, in ascending order. QEMU reads all others.
#[derive(Debug, Default)]
pub(super) struct Layout(Vec<Piece>);

impl Layout {
    /// `None` unless the entries cover exactly `window`. `file_sizes` has the chain's files, from the top.
    pub(super) fn new(entries: &[MapEntry], window: Extent, file_sizes: &[u64]) -> Option<Self> {
        let (mut pieces, mut end) = (Vec::new(), window.offset);
        for entry in entries {
            if entry.start != end {
                return None;
            }
            end = end.checked_add(entry.length)?;
            let range = Extent::between(entry.start, end);
            pieces.extend(content(entry, file_sizes).map(|content| Piece { range, content }));
        }
        (end == window.end()).then_some(Self(pieces))
    }

    /// The consecutive pieces of a range. `None` if any part of it needs QEMU.
    pub(super) fn pieces(&self, wanted: Extent) -> Option<Vec<Piece>> {
        let first = self.0.partition_point(|piece| piece.range.end() <= wanted.offset);
        let mut known = self.0[first..].iter();
        let (mut pieces, mut at) = (Vec::new(), wanted.offset);
        while at < wanted.end() {
            let mut piece = *known.next().filter(|piece| piece.range.offset <= at)?;
            if let Content::File { offset, .. } = &mut piece.content {
                *offset += at - piece.range.offset;
            }
            piece.range = Extent::between(at, piece.range.end().min(wanted.end()));
            at = piece.range.end();
            pieces.push(piece);
        }
        Some(pieces)
    }
}

fn content(entry: &MapEntry, file_sizes: &[u64]) -> Option<Content> {
    // A zero cluster may keep its offset, and the file still has the old data there.
    if entry.zero {
        return Some(Content::Zeros);
    }
    let (depth, offset) = (entry.depth, entry.offset.filter(|_| entry.data)?);
    // QEMU pads a file's last sector or cluster with zeros.
    let is_in_file = offset.checked_add(entry.length)? <= *file_sizes.get(depth)?;
    is_in_file.then_some(Content::File { depth, offset })
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    const WINDOW: Extent = Extent {
        offset: 100,
        length: 50,
    };
    const PLAIN: MapEntry = MapEntry {
        start: 100,
        length: 50,
        depth: 0,
        zero: false,
        data: true,
        offset: Some(10),
    };

    #[test]
    fn doubtful_ranges_stay_with_qemu() {
        let is_direct = |entry| Layout::new(&[entry], WINDOW, &[60]).unwrap().pieces(WINDOW).is_some();
        assert!(is_direct(PLAIN));
        assert!(!is_direct(MapEntry { data: false, ..PLAIN }));
        assert!(!is_direct(MapEntry { depth: 1, ..PLAIN }));
        for offset in [None, Some(11), Some(u64::MAX)] {
            assert!(!is_direct(MapEntry { offset, ..PLAIN }), "{offset:?}");
        }
    }

    #[test]
    fn a_map_with_a_gap_or_an_overlap_is_not_used() {
        for entries in [
            &[][..],
            &[PLAIN, PLAIN],
            &[MapEntry { start: 0, ..PLAIN }],
            &[MapEntry { length: 49, ..PLAIN }],
        ] {
            assert!(Layout::new(entries, WINDOW, &[60]).is_none(), "{entries:?}");
        }
    }
}
