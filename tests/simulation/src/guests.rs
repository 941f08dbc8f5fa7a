//! The items' disks: raw files of VMs that are off during their backups.

use std::path::{Path, PathBuf};

use tresor_testkit::random::Random;

use crate::world::system::now_ms;

pub(crate) const ITEMS: [&str; 2] = ["db", "web"];
const DISK_BYTES: usize = BLOCKS * BLOCK_BYTES;
const BLOCKS: usize = 4;
/// A block has about two chunks.
const BLOCK_BYTES: usize = 64 << 10;
const PAGE_BYTES: usize = 4096;

pub(crate) struct Guests {
    folder: PathBuf,
    /// For each item, all contents that its disk has had, each with the time of its write.
    versions: [Vec<(u64, Vec<u8>)>; ITEMS.len()],
}

/// Data that compress a little, so that they do not look like the work of ransomware.
fn data(random: &mut Random, length: usize) -> Vec<u8> {
    let mut bytes = random.bytes(length);
    for page in bytes.chunks_mut(PAGE_BYTES) {
        page[..PAGE_BYTES / 2].fill(b'.');
    }
    bytes
}

impl Guests {
    pub(crate) fn new(folder: &Path, random: &mut Random) -> Self {
        let mut guests = Self {
            folder: folder.to_owned(),
            versions: Default::default(),
        };
        for item in 0..ITEMS.len() {
            guests.set(item, data(random, DISK_BYTES));
        }
        guests
    }

    pub(crate) fn disk(&self, item: &str) -> PathBuf {
        self.folder.join(format!("{item}.raw"))
    }

    /// Each guest writes new data, a single page, or data that some disk has had before.
    pub(crate) fn write(&mut self, random: &mut Random) {
        for item in 0..ITEMS.len() {
            let (_, mut disk) = self.versions[item].last().unwrap().clone();
            let block = random.place(BLOCKS) * BLOCK_BYTES;
            let written = match random.below(4) {
                0 => data(random, PAGE_BYTES),
                1 => {
                    let versions = random.pick(&self.versions);
                    let (_, earlier) = random.pick(&versions[versions.len().saturating_sub(16)..]);
                    earlier[block..(block + 2 * BLOCK_BYTES).min(DISK_BYTES)].to_vec()
                }
                _ => data(random, BLOCK_BYTES),
            };
            disk[block..][..written.len()].copy_from_slice(&written);
            self.set(item, disk);
        }
    }

    fn set(&mut self, item: usize, disk: Vec<u8>) {
        std::fs::write(self.disk(ITEMS[item]), &disk).unwrap();
        self.versions[item].push((now_ms(), disk));
    }

    /// Whether an item's disk had these contents at a time, or at any time.
    pub(crate) fn had(&self, item: &str, at_ms: Option<u64>, contents: &[u8]) -> bool {
        let item = ITEMS
            .iter()
            .position(|name| *name == item)
            .expect("the story has this item");
        let mut versions = self.versions[item].iter().rev();
        match at_ms {
            Some(at_ms) => versions
                .find(|(written_ms, _)| *written_ms <= at_ms)
                .is_some_and(|(_, disk)| disk == contents),
            None => versions.any(|(_, disk)| disk == contents),
        }
    }
}
