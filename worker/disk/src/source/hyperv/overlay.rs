//! Replays an image's journal in memory. Pure.

use std::collections::BTreeMap;

use tresor_worker_host::extent::{self, Extent};

use super::Read;
use crate::source::header::HeaderError;

/// The unit of a journal write.
pub(super) const PAGE: usize = 4096;

/// Changes of a file that are only in its journal. A reader sees the file as if they were made, but the file stays the same.
#[derive(Debug, Default)]
pub(super) struct Overlay {
    /// New pages by offset. They take precedence over `zeros`.
    pages: BTreeMap<u64, Box<[u8; PAGE]>>,
    /// Zeroed ranges; normalised once all changes are known.
    zeros: Vec<Extent>,
    /// The minimum length of the file after replay.
    size: u64,
}

impl Overlay {
    /// Applies `changes` in order.
    pub(super) fn new(size: u64, changes: impl IntoIterator<Item = Change>) -> Self {
        let mut overlay = Self {
            size,
            ..Self::default()
        };
        for change in changes {
            let extent = change.extent();
            overlay.size = overlay.size.max(extent.end());
            match change {
                Change::Page(at, page) => {
                    overlay.pages.insert(at, page);
                }
                Change::Zeros(extent) => {
                    let older: Vec<u64> = overlay
                        .pages
                        .range(extent.offset..extent.end())
                        .map(|(at, _)| *at)
                        .collect();
                    for at in older {
                        overlay.pages.remove(&at);
                    }
                    overlay.zeros.push(extent);
                }
            }
        }
        overlay.zeros = extent::normalise(overlay.zeros);
        overlay
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pages.is_empty() && self.zeros.is_empty()
    }

    pub(super) fn size(&self) -> u64 {
        self.size
    }

    /// Applies the changes to bytes that were read from the file at `offset`.
    pub(super) fn apply(&self, offset: u64, bytes: &mut [u8]) {
        let within = Extent::new(offset, bytes.len() as u64);
        let first = self.zeros.partition_point(|zeros| zeros.end() <= offset);
        for zeros in self.zeros[first..].iter().take_while(|z| z.offset < within.end()) {
            bytes[inside(within, zeros.clip(within))].fill(0);
        }
        let first = offset.saturating_sub(PAGE as u64 - 1);
        for (at, page) in self.pages.range(first..within.end()) {
            let page_extent = Extent::new(*at, PAGE as u64);
            let both = page_extent.clip(within);
            bytes[inside(within, both)].copy_from_slice(&page[inside(page_extent, both)]);
        }
    }

    /// Reads the file through `read`, with the changes applied.
    pub(super) fn read(&self, read: &Read<'_>, offset: u64, length: usize) -> Result<Vec<u8>, HeaderError> {
        let mut bytes = read(offset, length)?;
        // The file may have to grow first.
        let there = self.size.saturating_sub(offset).min(length as u64) as usize;
        if bytes.len() < there {
            bytes.resize(there, 0);
        }
        self.apply(offset, &mut bytes);
        Ok(bytes)
    }
}

/// The range of `part` within a buffer that holds `whole`.
fn inside(whole: Extent, part: Extent) -> std::ops::Range<usize> {
    let start = part.offset.saturating_sub(whole.offset) as usize;
    start..start + part.length as usize
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Change {
    /// A page at a page-aligned offset.
    Page(u64, Box<[u8; PAGE]>),
    Zeros(Extent),
}

impl Change {
    pub(super) fn extent(&self) -> Extent {
        match self {
            Self::Page(at, _) => Extent::new(*at, PAGE as u64),
            Self::Zeros(extent) => *extent,
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
    use super::*;
    use proptest::prelude::*;

    const PAGES: u64 = 12;

    fn some_change() -> impl Strategy<Value = Change> {
        let page = |(at, byte)| Change::Page(at * PAGE as u64, Box::new([byte; PAGE]));
        let zeros = |(at, count): (u64, u64)| Change::Zeros(Extent::new(at * PAGE as u64, count * PAGE as u64));
        prop_oneof![
            (0..PAGES, 1..=u8::MAX).prop_map(page),
            (0..PAGES, 1..5_u64).prop_map(zeros),
        ]
    }

    proptest! {
        #[test]
        fn a_file_reads_as_if_all_changes_had_been_made(
            changes in prop::collection::vec(some_change(), 0..12),
            held in 0..9 * PAGE,
            offset in 0..15 * PAGE,
            length in 0..5 * PAGE,
        ) {
            let file = vec![0xee_u8; held];
            let mut model = file.clone();
            for change in &changes {
                let extent = change.extent();
                model.resize(model.len().max(extent.end() as usize), 0);
                let part = &mut model[extent.offset as usize..extent.end() as usize];
                match change {
                    Change::Page(_, page) => part.copy_from_slice(&page[..]),
                    Change::Zeros(_) => part.fill(0),
                }
            }
            let overlay = Overlay::new(held as u64, changes);
            let part = |bytes: &[u8], offset: u64, length: usize| {
                let start = bytes.len().min(offset as usize);
                bytes[start..bytes.len().min(start + length)].to_vec()
            };
            let read = overlay.read(&|offset, length| Ok(part(&file, offset, length)), offset as u64, length);
            prop_assert!(read.unwrap() == part(&model, offset as u64, length));
            prop_assert_eq!(overlay.size(), model.len() as u64);
        }
    }
}
