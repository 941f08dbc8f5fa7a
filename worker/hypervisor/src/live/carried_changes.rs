//! The CBT state that the point of a stopped VM stores. Pure.
//!
//! No new bitmap can be started on a stopped VM. So its points continue the bitmap of an earlier point, and store each disk's changes since then.
//!
//! ◆ The current disks differ from the earlier point only where the bitmap is dirty now. The last point differs from it only in its stored extents.
//! So the union of both covers every change since the last point. That holds even if an older copy of an image was put back.

use std::collections::BTreeMap;
use std::fmt;

use tresor_storage::bounds::SEGMENT;
use tresor_vocabulary::ids::PointId;
use tresor_worker_host::extent::{Extent, align, normalise};

#[doc(hidden)]
pub use crate::released::live_carried_changes::*;

/// An earlier point, and what had changed since then on the disks of a point.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CarriedChanges {
    /// The point at which the bitmap began.
    pub marked: PointId,
    /// Changes by disk target. A disk without an entry has no valid tracking.
    pub changed: BTreeMap<String, Vec<Extent>>,
}

impl CarriedChanges {
    pub fn new(marked: PointId) -> Self {
        Self {
            marked,
            changed: BTreeMap::new(),
        }
    }

    /// Adds a disk of `size` bytes with the extents that were read. They are rounded to whole segments to keep the list short.
    pub fn add(&mut self, target: &str, changed: &[Extent], size: u64) {
        self.changed.insert(target.to_owned(), align(changed, SEGMENT, size));
    }

    /// Parses the `Display` format.
    pub fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        let mut past = Self::new(lines.next()?.parse().ok()?);
        for line in lines {
            let mut words = line.splitn(3, ' ');
            let (offset, length) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
            let changed = past.changed.entry(words.next()?.to_owned()).or_default();
            changed.push(Extent::new(offset, length));
        }
        let sets = past.changed.values_mut();
        sets.for_each(|set| *set = normalise(std::mem::take(set)));
        Some(past)
    }
}

/// The point, then one line per change: offset, length, target. Each disk also has a zero-length line, so that unchanged disks appear.
impl fmt::Display for CarriedChanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.marked)?;
        for (target, changed) in &self.changed {
            writeln!(f, "0 0 {target}")?;
            for Extent { offset, length } in changed {
                writeln!(f, "{offset} {length} {target}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
    use super::*;

    #[test]
    fn what_a_point_keeps_of_the_record_is_read_back() {
        let mut past = CarriedChanges::new(PointId([7; 16]));
        past.add(
            "vda",
            &[Extent::new(5, 1), Extent::new(3 * SEGMENT, SEGMENT)],
            10 * SEGMENT,
        );
        past.add("vd b", &[], SEGMENT);
        assert_eq!(past.changed["vda"][0], Extent::new(0, SEGMENT));
        assert_eq!(CarriedChanges::parse(&past.to_string()).unwrap(), past);
    }

    #[test]
    fn what_cannot_be_read_whole_counts_as_nothing() {
        let point = PointId([7; 16]);
        for wrong in ["", "vda", &format!("{point}\n1 vda"), &format!("{point}\n1 x vda")] {
            assert_eq!(CarriedChanges::parse(wrong), None, "{wrong:?}");
        }
    }
}
