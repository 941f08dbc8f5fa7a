//! The lengths of one writer's packs or index segments, by sequence number. Pure.
//!
//! A verify keeps the whole listing in memory. Numbers have few gaps, so blocks take a third of the memory of a map.

const BLOCK: u32 = 16;

#[derive(Debug)]
struct Block {
    /// A multiple of [`BLOCK`].
    first: u32,
    /// One bit for each listed number.
    listed: u16,
    lengths: [u32; BLOCK as usize],
}

impl Block {
    fn get(&self, offset: u32) -> Option<u32> {
        (self.listed & (1 << offset) != 0).then(|| self.lengths[offset as usize])
    }

    fn entries(&self) -> impl Iterator<Item = (u32, u32)> {
        (0..BLOCK).filter_map(|offset| Some((self.first + offset, self.get(offset)?)))
    }
}

/// The blocks ascend, and none is empty.
#[derive(Debug, Default)]
pub(super) struct Lengths {
    blocks: Vec<Block>,
    count: usize,
}

impl Lengths {
    fn position(&self, seq: u32) -> Result<usize, usize> {
        self.blocks
            .binary_search_by_key(&(seq - seq % BLOCK), |block| block.first)
    }

    pub(super) fn insert(&mut self, seq: u32, length: u32) {
        let offset = seq % BLOCK;
        let at = self.position(seq).unwrap_or_else(|at| {
            if self.blocks.is_empty() {
                // Most writers need only one block.
                self.blocks.reserve_exact(1);
            }
            self.blocks.insert(
                at,
                Block {
                    first: seq - offset,
                    listed: 0,
                    lengths: Default::default(),
                },
            );
            at
        });
        let block = &mut self.blocks[at];
        self.count += usize::from(block.get(offset).is_none());
        block.listed |= 1 << offset;
        block.lengths[offset as usize] = length;
    }

    pub(super) fn get(&self, seq: u32) -> Option<u32> {
        self.blocks[self.position(seq).ok()?].get(seq % BLOCK)
    }

    pub(super) fn len(&self) -> usize {
        self.count
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The numbers with their lengths, ascending.
    pub(super) fn entries(&self) -> impl Iterator<Item = (u32, u32)> {
        self.blocks.iter().flat_map(Block::entries)
    }

    pub(super) fn numbers(&self) -> impl Iterator<Item = u32> {
        self.entries().map(|(seq, _)| seq)
    }

    pub(super) fn number_after(&self, seq: u32) -> Option<u32> {
        let later = self.blocks[self.position(seq).unwrap_or_else(|at| at)..]
            .iter()
            .flat_map(Block::entries);
        later.map(|(next, _)| next).find(|next| *next > seq)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn lengths_answer_as_a_map_does(listed in prop::collection::vec((-50..50i32, any::<u32>()), 0..40)) {
            let (mut lengths, mut map) = (Lengths::default(), BTreeMap::new());
            for (seq, length) in listed {
                lengths.insert(seq.cast_unsigned(), length);
                map.insert(seq.cast_unsigned(), length);
            }
            for seq in (-60..60).map(i32::cast_unsigned) {
                prop_assert_eq!(lengths.get(seq), map.get(&seq).copied());
                prop_assert_eq!(lengths.number_after(seq), map.keys().copied().find(|next| *next > seq));
            }
            prop_assert!(lengths.len() == map.len() && lengths.entries().eq(map));
        }
    }
}
