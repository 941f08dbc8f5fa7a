//! Disks whose data are new whenever they are written.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use tresor_benches::error::{BenchError, io};

const PIECE: usize = 4096;
/// What is written at a time, at the most.
const EXTENT_MAX: u64 = 4 << 20;
/// Most changes fall into a part of the disk, one of so many.
const HOT_PART: u64 = 5;

/// Random numbers that are the same for the same seed: SplitMix64.
struct Dice(u64);

impl Dice {
    fn next(&mut self) -> u64 {
        tresor_vocabulary::splitmix::next(&mut self.0)
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound.max(1)
    }
}

/// A raw disk.
pub(crate) struct Disk {
    pub(crate) path: PathBuf,
    file: File,
    size: u64,
    /// Data reach up to here. Behind it is a hole.
    end: u64,
    /// Random bytes of each piece of 4 KiB; the rest of it is zeros.
    dense: usize,
    dice: Dice,
}

impl Disk {
    /// Makes one of holes.
    pub(crate) fn new(path: &Path, size: u64, dense: usize) -> Result<Self, BenchError> {
        let file = File::create(path).map_err(io("create", path))?;
        file.set_len(size).map_err(io("make room in", path))?;
        Ok(Self {
            path: path.to_owned(),
            file,
            size,
            end: 0,
            dense,
            dice: Dice(size),
        })
    }

    /// Writes new data from one place to another.
    pub(crate) fn write(&mut self, from: u64, to: u64) -> Result<(), BenchError> {
        let mut buffer = vec![0; usize::try_from(EXTENT_MAX).expect("some MiB")];
        let mut at = from;
        while at < to {
            let length = usize::try_from((to - at).min(EXTENT_MAX)).expect("some MiB");
            for piece in buffer[..length].chunks_mut(PIECE) {
                let dense = self.dense.min(piece.len());
                for word in piece[..dense].chunks_mut(8) {
                    word.copy_from_slice(&self.dice.next().to_le_bytes()[..word.len()]);
                }
            }
            let written = self.file.write_all_at(&buffer[..length], at);
            written.map_err(io("write", &self.path))?;
            at += length as u64;
        }
        self.end = self.end.max(to);
        Ok(())
    }

    /// What a day changes: so many bytes in extents of 256 KiB and more, four of five in one part of the disk. All replace others, so the disk holds as much
    /// data as before.
    pub(crate) fn change(&mut self, bytes: u64) -> Result<(), BenchError> {
        let mut left = bytes;
        while left > 0 && self.end > 0 {
            let length = ((1 + self.dice.below(16)) * (EXTENT_MAX / 16)).min(self.end);
            let part = if self.dice.below(5) > 0 {
                (self.size / HOT_PART).min(self.end)
            } else {
                self.end
            };
            let grains = part.saturating_sub(length) / PIECE as u64;
            let from = self.dice.below(grains) * PIECE as u64;
            self.write(from, from + length)?;
            left = left.saturating_sub(length);
        }
        Ok(())
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn a_day_changes_a_part_of_the_disk_and_nothing_is_written_twice() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("disk");
        let mut disk = Disk::new(&path, 64 << 20, 64).unwrap();
        disk.write(0, 32 << 20).unwrap();
        let before = std::fs::read(&path).unwrap();
        disk.change(1 << 20).unwrap();
        let after = std::fs::read(&path).unwrap();
        assert_eq!(before.len(), after.len());
        let pairs = before.chunks(PIECE).zip(after.chunks(PIECE));
        let changed = pairs.filter(|(before, after)| before != after).count() * PIECE;
        assert!((256 << 10..8 << 20).contains(&changed), "{changed}");
        assert!(after[..PIECE] != after[PIECE..2 * PIECE]);
    }

    #[test]
    fn changes_leave_the_hole_as_it_is() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("disk");
        let mut disk = Disk::new(&path, 64 << 20, 64).unwrap();
        disk.write(0, 32 << 20).unwrap();
        disk.change(64 << 20).unwrap();
        let after = std::fs::read(&path).unwrap();
        assert!(after[32 << 20..].iter().all(|byte| *byte == 0));
    }
}
