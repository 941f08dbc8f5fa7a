//! Holds and soft-deleted points that do not fit into a catalogue. They go into further parts, which earlier versions ignore.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message as _;
use tresor_vocabulary::ids::PointId;

use super::{Catalogue, PARTS_MAX, SoftDeletion, StatePart, held_message, hidden_message, read_held, read_hidden};
use crate::error::{FormatError, Result};
use crate::stored;

/// The points in one part. With the longest reasons, they take 14 MB.
const PART_POINTS: usize = 50_000;
/// Enough for a vault whose three million points are all held and soft-deleted.
pub(super) const OVERFLOW_PARTS_MAX: usize = 128;

/// The points beyond the bounds of a catalogue.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Overflow {
    pub hidden: BTreeMap<PointId, SoftDeletion>,
    pub held: BTreeMap<PointId, String>,
}

impl Overflow {
    /// The contents of the parts.
    pub fn encode(&self) -> Vec<Bytes> {
        let (mut held, mut hidden) = (
            self.held.iter().map(held_message),
            self.hidden.iter().map(hidden_message),
        );
        let next_part = || {
            let held = Vec::from_iter(held.by_ref().take(PART_POINTS));
            let hidden = Vec::from_iter(hidden.by_ref().take(PART_POINTS - held.len()));
            let part = stored::CatalogOverflow { hidden, held }.encode_to_vec();
            (!part.is_empty()).then(|| part.into())
        };
        std::iter::from_fn(next_part).collect()
    }
}

impl Catalogue {
    /// The parts with the overflow, and their numbers. These follow the numbers that the cluster's state may use.
    #[doc(hidden)]
    pub fn overflow_parts(&self) -> impl Iterator<Item = (u16, StatePart)> {
        (PARTS_MAX as u16..).zip(self.overflow.iter().copied())
    }

    /// The numbers of all parts: first those of the cluster's state, then those of the overflow.
    #[doc(hidden)]
    pub fn part_numbers(&self) -> Vec<u16> {
        let overflow = self.overflow_parts().map(|(number, _)| number);
        (0..).take(self.parts.len()).chain(overflow).collect()
    }

    /// Adds the points of one part. The catalogue may then be too large to seal.
    #[doc(hidden)]
    pub fn add_overflow(&mut self, part: Bytes) -> Result<()> {
        let malformed = |_| FormatError::Malformed("part of a catalogue", "is not the message it must be");
        let part = stored::CatalogOverflow::decode(part).map_err(malformed)?;
        self.hidden.extend(read_hidden(part.hidden)?);
        self.held.extend(read_held(part.held)?);
        Ok(())
    }
}
