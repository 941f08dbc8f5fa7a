//! Cuts only the changed parts of a segment again.
//!
//! The input is the parent's tiles of a segment, and the grains that may have changed. The module asks for the fewest bytes that give the
//! same tiles as cutting the whole segment. It starts at the last cut before a changed grain. That cut must be strictly before the grain,
//! because the chunk that ended there may now go on. It stops where a new cut meets an old one behind the change, because from there on
//! the rule sees the same bytes in the same state. In a hole, every grain counts as a cut, because no chunk reaches past a zero grain.
//!
//! It reads nothing itself: [`Recut::step`] says what it needs, and [`Recut::supply`] takes the data.

use std::ops::Range;

use bytes::{Bytes, BytesMut};

use super::cut::{Cutter, Tile};
use crate::bounds::GRAIN;

#[doc(hidden)]
pub use crate::released::chunk_recut::*;

/// Read-ahead in grains, past a change and for each further read. It is the mean chunk length, so most changes need one read.
const READ_AHEAD: u32 = 8;

/// What [`Recut`] wants next.
#[derive(Debug, PartialEq, Eq)]
pub enum RecutStep {
    /// The bytes of these grains of the segment; give them to [`Recut::supply`].
    Read(Range<u32>),
    /// Nothing: the tiles are complete.
    Done,
}

/// One segment being cut again.
#[derive(Debug)]
pub struct Recut<'a> {
    cutter: &'a Cutter,
    parent: &'a [Tile],
    /// Where each tile of the parent starts, and where the last ends.
    starts: Vec<u32>,
    /// Ascending, disjoint, not empty.
    changed: Vec<Range<u32>>,
    /// Everything before this grain is decided.
    done: u32,
    /// Parts of the present segment. A part has its bytes if a chunk was read again.
    out: Vec<(Tile, Option<Bytes>)>,
    /// The run being cut: its first undecided grain is `done`.
    run: Option<Run>,
}

#[derive(Debug)]
struct Run {
    /// End of the changes that the run must cover.
    changed_end: u32,
    /// Bytes of grains from `done` on.
    data: BytesMut,
}

impl<'a> Recut<'a> {
    /// Starts a recut. `changed` are ranges of grains in any order. Grains outside the segment are ignored.
    pub fn new(cutter: &'a Cutter, parent: &'a [Tile], changed: &[Range<u32>]) -> Self {
        let mut starts = Vec::with_capacity(parent.len() + 1);
        let mut at = 0;
        starts.push(0);
        for tile in parent {
            at += tile.grains();
            starts.push(at);
        }
        let mut sorted: Vec<_> = changed
            .iter()
            .map(|r| r.start.min(at)..r.end.min(at))
            .filter(|r| r.start < r.end)
            .collect();
        sorted.sort_by_key(|r| r.start);
        let mut merged: Vec<Range<u32>> = Vec::with_capacity(sorted.len());
        for range in sorted {
            match merged.last_mut() {
                Some(last) if range.start <= last.end => last.end = last.end.max(range.end),
                _ => merged.push(range),
            }
        }
        Self {
            cutter,
            parent,
            starts,
            changed: merged,
            done: 0,
            out: Vec::new(),
            run: None,
        }
    }

    /// Says what is needed next.
    pub fn step(&mut self) -> RecutStep {
        let total = *self.starts.last().expect("there is a first start");
        if self.run.is_none() {
            let Some(next) = self.changed.iter().find(|r| r.end > self.done).cloned() else {
                self.keep_until(total);
                return RecutStep::Done;
            };
            let start = self.cut_before(next.start).max(self.done);
            self.keep_until(start);
            self.run = Some(Run {
                changed_end: next.end,
                data: BytesMut::new(),
            });
        }
        let run = self.run.as_ref().expect("a run was just begun");
        let have = self.done + run.data.len() as u32 / GRAIN;
        let want = (run.changed_end.max(have) + READ_AHEAD).min(total);
        RecutStep::Read(have..want)
    }

    /// Takes the bytes last requested, in whole grains. A disk's last grain is padded with zeros.
    ///
    /// # Panics
    /// If nothing was requested, or the length is wrong.
    pub fn supply(&mut self, bytes: &[u8]) {
        let total = *self.starts.last().expect("there is a first start");
        let mut run = self.run.take().expect("bytes were asked for");
        run.data.extend_from_slice(bytes);
        let end = self.done + run.data.len() as u32 / GRAIN;
        let mut tiles = Vec::new();
        self.cutter.cut(&run.data, end == total, &mut tiles);
        for tile in tiles {
            if self.meets(&mut run) {
                return;
            }
            let bytes = run.data.split_to(tile.grains() as usize * GRAIN as usize);
            self.done += tile.grains();
            match tile {
                Tile::Hole { grains } => self.push_hole(grains),
                Tile::Chunk { .. } => self.out.push((tile, Some(bytes.freeze()))),
            }
        }
        if self.done < total && !self.meets(&mut run) {
            self.run = Some(run);
        }
    }

    /// Returns the segment's new tiles. A chunk that was read again has its bytes. Any other chunk is the parent's, with the same offset and length.
    /// Panics unless [`Recut::step`] has returned `Done`.
    pub fn finish(self) -> Vec<(Tile, Option<Bytes>)> {
        assert_eq!(Some(&self.done), self.starts.last(), "asked before it was done");
        self.out
    }

    /// Whether the cut at `done` is past all changes of the run, and is also a cut of the parent.
    fn meets(&self, run: &mut Run) -> bool {
        while let Some(more) = self
            .changed
            .iter()
            .find(|r| r.start < self.done && r.end > run.changed_end)
        {
            run.changed_end = more.end;
        }
        self.done >= run.changed_end && self.is_parents_cut(self.done)
    }

    fn tile_at(&self, grain: u32) -> usize {
        self.starts.partition_point(|start| *start <= grain) - 1
    }

    fn is_parents_cut(&self, grain: u32) -> bool {
        let index = self.tile_at(grain);
        self.starts[index] == grain || matches!(self.parent.get(index), Some(Tile::Hole { .. }))
    }

    /// The last cut from which cutting must begin when `grain` changed.
    fn cut_before(&self, grain: u32) -> u32 {
        if grain == 0 {
            return 0;
        }
        let index = self.tile_at(grain - 1);
        match self.parent[index] {
            Tile::Hole { .. } => grain,
            Tile::Chunk { .. } => self.starts[index],
        }
    }

    fn keep_until(&mut self, end: u32) {
        while self.done < end {
            let index = self.tile_at(self.done);
            let upto = self.starts[index + 1].min(end);
            match self.parent[index] {
                Tile::Hole { .. } => self.push_hole((upto - self.done) as u16),
                // A kept chunk is never split, because `end` is a cut of the parent.
                chunk @ Tile::Chunk { .. } => self.out.push((chunk, None)),
            }
            self.done = upto;
        }
    }

    fn push_hole(&mut self, more: u16) {
        match self.out.last_mut() {
            Some((Tile::Hole { grains }, _)) => *grains += more,
            _ => self.out.push((Tile::Hole { grains: more }, None)),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::cut::tests::{cutter, segment};
    use super::*;
    use crate::chunk::Profile;

    fn whole(cutter: &Cutter, values: &[u8]) -> Vec<Tile> {
        let mut tiles = Vec::new();
        cutter.cut(&segment(values), true, &mut tiles);
        tiles
    }

    /// Runs a recut to its end; returns the tiles and the grains read.
    fn recut(cutter: &Cutter, old: &[u8], new: &[u8], changed: &[Range<u32>]) -> (Vec<Tile>, u32) {
        let parent = whole(cutter, old);
        let mut recut = Recut::new(cutter, &parent, changed);
        let mut read = 0;
        while let RecutStep::Read(range) = recut.step() {
            assert!(!range.is_empty(), "asks for nothing");
            read += range.len() as u32;
            recut.supply(&segment(&new[range.start as usize..range.end as usize]));
        }
        let mut parents_at = 0;
        let parents: Vec<(usize, Tile)> = parent
            .iter()
            .map(|tile| {
                parents_at += tile.grains() as usize;
                (parents_at - tile.grains() as usize, *tile)
            })
            .collect();
        let mut at = 0;
        let mut tiles = Vec::new();
        for (tile, data) in recut.finish() {
            let end = at + tile.grains() as usize;
            match (tile, data) {
                (Tile::Hole { .. }, data) => assert_eq!(data, None),
                (Tile::Chunk { .. }, Some(data)) => assert_eq!(data, segment(&new[at..end])),
                (Tile::Chunk { .. }, None) => {
                    assert!(parents.contains(&(at, tile)), "the parent has it there");
                    assert_eq!(old[at..end], new[at..end], "it did not change");
                }
            }
            at = end;
            tiles.push(tile);
        }
        (tiles, read)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(tresor_testkit::tier::cases(400)))]
        #[test]
        fn cutting_what_changed_equals_cutting_all(
            old in prop::collection::vec(prop_oneof![Just(0_u8), any::<u8>(), any::<u8>()], 1..300),
            writes in prop::collection::vec((0..300_u32, 1..20_u32, prop_oneof![Just(None), any::<u8>().prop_map(Some)]), 0..6),
            which in 0..3_usize,
        ) {
            let mut new = old.clone();
            let mut changed = Vec::new();
            for (start, length, value) in writes {
                let start = start.min(old.len() as u32);
                let end = (start + length).min(old.len() as u32);
                for (i, grain) in new[start as usize..end as usize].iter_mut().enumerate() {
                    // `None`: marked as changed, but rewritten with the same content.
                    *grain = value.map_or(*grain, |v| if v == 0 { 0 } else { v.wrapping_add(i as u8) });
                }
                changed.push(start..end);
            }
            let cutter = cutter(Profile::ALL[which]);
            let (tiles, _) = recut(&cutter, &old, &new, &changed);
            prop_assert_eq!(tiles, whole(&cutter, &new));
        }
    }

    #[test]
    fn one_changed_grain_reads_a_few_chunks_and_not_the_segment() {
        let old: Vec<u8> = (0..1000_u32).map(|v| (v % 251) as u8 | 1).collect();
        let mut new = old.clone();
        new[500] = 2;
        let cutter = cutter(Profile::Grain32k);
        let (tiles, read) = recut(&cutter, &old, &new, &[500..501]);
        assert_eq!(tiles, whole(&cutter, &new));
        assert!(read <= 80, "read {read} grains");
    }

    #[test]
    fn nothing_changed_reads_nothing() {
        let old: Vec<u8> = (0..100).collect();
        let cutter = cutter(Profile::Grain32k);
        assert_eq!(recut(&cutter, &old, &old, &[]), (whole(&cutter, &old), 0));
    }
}
