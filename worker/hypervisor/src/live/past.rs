//! What the point of a machine that was off says of a record of changes. Pure.
//!
//! Nobody can begin a new record on a machine that is off. So its points go on with the record that began at an earlier point, and keep what had changed on each disk since
//! then.
//!
//! ◆ The disks now differ from those of the earlier point only where the record says so now. Those of the last point differ from them only where that point says so.
//! So the disks now differ from those of the last point only where one of both says so. That holds, too, if somebody has put back a copy of an image since.

use std::collections::BTreeMap;
use std::fmt;

use tresor_storage::bounds::SEGMENT;
use tresor_vocabulary::ids::PointId;

use crate::extent::{Extent, align, normalise};

/// An earlier point, and what had changed since then on the disks of a point.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Past {
    /// The point whose bitmap began the record.
    pub marked: PointId,
    /// Changes by the disk's target. A disk that is not in it has no record that counts.
    pub changed: BTreeMap<String, Vec<Extent>>,
}

impl Past {
    /// Without changes so far.
    pub fn new(marked: PointId) -> Self {
        Self {
            marked,
            changed: BTreeMap::new(),
        }
    }

    /// Adds a disk of this size with what was read of it, in whole segments: so it stays short.
    pub fn add(&mut self, target: &str, changed: &[Extent], size: u64) {
        self.changed.insert(target.to_owned(), align(changed, SEGMENT, size));
    }

    /// Reads what [`Self`] writes as text.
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

/// The point, and then a line for each change: offset, length, target. A disk without changes has one of no bytes.
impl fmt::Display for Past {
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
        let mut past = Past::new(PointId([7; 16]));
        past.add(
            "vda",
            &[Extent::new(5, 1), Extent::new(3 * SEGMENT, SEGMENT)],
            10 * SEGMENT,
        );
        past.add("vd b", &[], SEGMENT);
        assert_eq!(past.changed["vda"][0], Extent::new(0, SEGMENT));
        assert_eq!(Past::parse(&past.to_string()).unwrap(), past);
    }

    #[test]
    fn what_cannot_be_read_whole_counts_as_nothing() {
        let point = PointId([7; 16]);
        for wrong in ["", "vda", &format!("{point}\n1 vda"), &format!("{point}\n1 x vda")] {
            assert_eq!(Past::parse(wrong), None, "{wrong:?}");
        }
    }
}
