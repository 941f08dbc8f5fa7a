//! Decides where chunks end.
//!
//! Chunks end only at grain boundaries. A chunk with at least `min` grains ends after a grain whose 64-bit keyed MAC is 0 modulo the profile's
//! divisor. It also ends at `max` grains, before a zero grain, and at the end of the segment. The rule looks at nothing before the chunk's start,
//! so cutting may begin at any cut. The MAC covers the whole grain with a key of the vault. So an attacker who chooses content and watches lengths
//! cannot compute the boundaries, as in the attacks on gear and polynomial hashes published in 2025. A one-bit change moves them only here.

use aegis::aegis128l::Aegis128LMac;

use super::hole::is_zero;
use super::profile::{Lengths, Profile};
use crate::bounds::GRAIN;
use crate::keys::Key;

/// The length of a hole or a chunk. Tiles cover a segment without gaps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tile {
    /// Reads as zeros.
    Hole {
        /// Length in grains.
        grains: u16,
    },
    /// Contains data.
    Chunk {
        /// Length in grains.
        grains: u8,
    },
}

impl Tile {
    /// Length in grains.
    pub fn grains(self) -> u32 {
        match self {
            Self::Hole { grains } => u32::from(grains),
            Self::Chunk { grains } => u32::from(grains),
        }
    }
}

/// The content-defined chunker of one vault. Cheap to clone; holds the cut key.
#[derive(Clone)]
pub struct Cutter {
    lengths: Lengths,
    mac: Aegis128LMac<16>,
}

impl std::fmt::Debug for Cutter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cutter")
            .field("lengths", &self.lengths)
            .finish_non_exhaustive()
    }
}

impl Cutter {
    /// Creates the chunker from a vault's profile and its `K_cut`.
    pub fn new(profile: Profile, cut: &Key) -> Self {
        let derived = cut.derive("tresor v1 cut mac", &[]);
        let mut key = [0; 16];
        key.copy_from_slice(&derived.expose()[..16]);
        Self {
            lengths: profile.lengths(),
            mac: Aegis128LMac::new(&key),
        }
    }

    fn ends_after(&self, grain: &[u8]) -> bool {
        let mut mac = self.mac.clone();
        mac.update(grain);
        let tag: [u8; 16] = mac.finalize();
        let (head, _) = tag.split_first_chunk::<8>().expect("a tag has 16 bytes");
        u64::from_le_bytes(*head).is_multiple_of(self.lengths.divisor)
    }

    /// Cuts `data`, which starts at a cut, into tiles that cover it, and appends them to `tiles`.
    ///
    /// With `at_end`, `data` reaches to the end of its segment, and all of it is used. Otherwise the last run may
    /// continue beyond the data, so it is left out. Returns the number of grains used.
    ///
    /// # Panics
    /// If `data` ends inside a grain, or is longer than a segment.
    pub fn cut(&self, data: &[u8], at_end: bool, tiles: &mut Vec<Tile>) -> u32 {
        let (grains, rest) = data.as_chunks::<{ GRAIN as usize }>();
        assert!(
            rest.is_empty() && grains.len() <= crate::bounds::SEGMENT_GRAINS as usize,
            "whole grains of one segment"
        );
        let Lengths { min, divisor, max } = self.lengths;
        let mut consumed = 0;
        let mut chunk = 0_u32;
        let mut hole = 0_u32;
        for grain in grains {
            if is_zero(grain) {
                if chunk > 0 {
                    tiles.push(Tile::Chunk { grains: chunk as u8 });
                    consumed += chunk;
                    chunk = 0;
                }
                hole += 1;
                continue;
            }
            if hole > 0 {
                tiles.push(Tile::Hole { grains: hole as u16 });
                consumed += hole;
                hole = 0;
            }
            chunk += 1;
            if chunk == max || (chunk >= min && divisor != 0 && self.ends_after(grain)) {
                tiles.push(Tile::Chunk { grains: chunk as u8 });
                consumed += chunk;
                chunk = 0;
            }
        }
        if at_end && chunk > 0 {
            tiles.push(Tile::Chunk { grains: chunk as u8 });
            consumed += chunk;
        }
        if at_end && hole > 0 {
            tiles.push(Tile::Hole { grains: hole as u16 });
            consumed += hole;
        }
        consumed
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    pub(crate) fn cutter(profile: Profile) -> Cutter {
        Cutter::new(profile, &Key::from_bytes([7; 32]))
    }

    /// Grains of a few values, 0 among them, so that equal content and holes occur.
    pub(crate) fn segment(values: &[u8]) -> Vec<u8> {
        values
            .iter()
            .flat_map(|v| std::iter::repeat_n(*v, GRAIN as usize))
            .collect()
    }

    fn values() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop_oneof![Just(0_u8), any::<u8>(), any::<u8>()], 0..200)
    }

    proptest! {
        #[test]
        fn tiles_cover_the_segment_and_keep_the_bounds(values in values(), which in 0..3_usize) {
            let profile = Profile::ALL[which];
            let data = segment(&values);
            let mut tiles = Vec::new();
            prop_assert_eq!(cutter(profile).cut(&data, true, &mut tiles) as usize, values.len());
            let mut at = 0;
            for (i, tile) in tiles.iter().enumerate() {
                let range = &values[at..at + tile.grains() as usize];
                at += tile.grains() as usize;
                match tile {
                    Tile::Hole { .. } => {
                        prop_assert!(range.iter().all(|v| *v == 0));
                        let next_is_hole = matches!(tiles.get(i + 1), Some(Tile::Hole { .. }));
                        prop_assert!(!next_is_hole);
                    }
                    Tile::Chunk { grains } => {
                        prop_assert!(range.iter().all(|v| *v != 0));
                        prop_assert!(u32::from(*grains) <= profile.lengths().max);
                    }
                }
            }
            prop_assert_eq!(at, values.len());
        }

        #[test]
        fn cutting_may_begin_at_any_cut_and_stop_before_the_end(values in values(), stop in 0..200_usize) {
            let data = segment(&values);
            let cutter = cutter(Profile::Grain32k);
            let mut whole = Vec::new();
            cutter.cut(&data, true, &mut whole);
            let stop = stop.min(values.len()) * GRAIN as usize;
            let mut parts = Vec::new();
            let first = cutter.cut(&data[..stop], false, &mut parts) as usize * GRAIN as usize;
            cutter.cut(&data[first..], true, &mut parts);
            prop_assert_eq!(parts, whole);
        }
    }

    #[test]
    fn another_key_cuts_elsewhere() {
        let data = segment(&(0..200).map(|v| v as u8 | 1).collect::<Vec<_>>());
        let cut = |key| {
            let mut tiles = Vec::new();
            Cutter::new(Profile::Grain32k, &Key::from_bytes([key; 32])).cut(&data, true, &mut tiles);
            tiles
        };
        assert_ne!(cut(1), cut(2));
    }
}
