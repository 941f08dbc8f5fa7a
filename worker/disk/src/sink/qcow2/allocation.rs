//! Places the data of a new qcow2 image in its file, and builds its tables. Pure.
//!
//! ```text
//! header ▸ block map ▸ blocks of data, in the order of their first write ▸ L2 tables ▸ L1 table ▸ refcount blocks ▸ refcount table
//! ```
//! A restore writes in any order. So the file grows by blocks of several clusters, which keeps neighbours together and this map small.
//! A cluster that is never written stays unallocated. It is a hole with the refcount 0, and QEMU uses it later.
//!
//! The block map lets a restore resume, and is no part of the image. For each block of the file, it has the disk's block number plus one.
//! It begins in the header's cluster, and its other clusters have the refcount 0.

use std::collections::BTreeMap;
use std::io;

use tresor_worker_host::extent::{Extent, normalise};

use crate::qcow2::{CLUSTER, COPIED, COUNTS, ENTRIES, Header};

const BLOCK_CLUSTERS: u64 = u16::BITS as u64;
const BLOCK: u64 = BLOCK_CLUSTERS * CLUSTER;
/// Blocks that one L2 table maps.
const TABLE_BLOCKS: u64 = ENTRIES / BLOCK_CLUSTERS;

/// The block map is written in pages, which suit direct I/O. It begins after the header's page.
const PAGE: u64 = 4096;
const MAP_ENTRY: u64 = size_of::<u32>() as u64;

/// The map takes 14 MiB for each TiB of data.
#[derive(Debug)]
pub(super) struct Allocation {
    /// The cluster at which the first block begins.
    data_start: u64,
    /// For each block of the file, its number in the disk.
    order: Vec<u32>,
    /// For each L2 table with data, the numbers that its blocks have in the file.
    tables: BTreeMap<u64, Vec<Option<u32>>>,
    /// For each block of the file, one bit for each written cluster.
    written: Vec<u16>,
}

/// Splits a range of the disk at the borders of blocks.
pub(super) fn blocks(range: Extent) -> impl Iterator<Item = Extent> {
    let numbers = range.offset / BLOCK..range.end().div_ceil(BLOCK);
    numbers
        .map(move |number| range.clip(Extent::new(number * BLOCK, BLOCK)))
        .filter(|part| !part.is_empty())
}

/// Where the file of a disk with `size` bytes has its block map.
pub(super) fn block_map(size: u64) -> Extent {
    Extent::new(PAGE, (size.div_ceil(BLOCK) * MAP_ENTRY).next_multiple_of(PAGE))
}

impl Allocation {
    pub(super) fn new(size: u64) -> Self {
        Self {
            data_start: block_map(size).end().div_ceil(CLUSTER),
            order: Vec::new(),
            tables: BTreeMap::new(),
            written: Vec::new(),
        }
    }

    /// Reads a block map up to its first invalid entry. Also returns the ranges of the disk that these blocks hold, in order.
    ///
    /// ◆ All clusters of these blocks count as written, so the image shows exactly the bytes that the restore compares.
    /// Therefore a wrong entry costs only a download.
    pub(super) fn of_block_map(size: u64, map: &[u8]) -> (Self, Vec<Extent>) {
        let (mut allocation, mut ranges) = (Self::new(size), Vec::new());
        for entry in map.as_chunks().0 {
            let offset = u64::from(u32::from_be_bytes(*entry).wrapping_sub(1)) * BLOCK;
            if offset >= size || allocation.find(offset).is_some() {
                break;
            }
            let block = Extent::between(offset, size.min(offset + BLOCK));
            allocation.allocate(block);
            ranges.push(block);
        }
        (allocation, normalise(ranges))
    }

    /// The pages of the block map that have the blocks from `first` on, and their offset in the file.
    pub(super) fn block_map_from(&self, first: usize) -> (u64, Vec<u8>) {
        let start = first - first % (PAGE / MAP_ENTRY) as usize;
        let mut pages = Vec::from_iter(self.order[start..].iter().flat_map(|number| (number + 1).to_be_bytes()));
        pages.resize(pages.len().next_multiple_of(PAGE as usize), 0);
        (PAGE + start as u64 * MAP_ENTRY, pages)
    }

    pub(super) fn block_count(&self) -> usize {
        self.order.len()
    }

    /// The offset in the file at which the blocks end.
    pub(super) fn data_end(&self) -> u64 {
        self.first_cluster(self.order.len() as u32) * CLUSTER
    }

    fn first_cluster(&self, block: u32) -> u64 {
        self.data_start + u64::from(block) * BLOCK_CLUSTERS
    }

    /// Allocates a range within one block, and returns its offset in the file.
    pub(super) fn allocate(&mut self, part: Extent) -> u64 {
        let (number, within) = (part.offset / BLOCK, part.offset % BLOCK);
        let table = self
            .tables
            .entry(number / TABLE_BLOCKS)
            .or_insert_with(|| vec![None; TABLE_BLOCKS as usize]);
        let block = *table[(number % TABLE_BLOCKS) as usize].get_or_insert_with(|| {
            self.order.push(number as u32);
            self.written.push(0);
            self.written.len() as u32 - 1
        });
        for cluster in within / CLUSTER..(within + part.length).div_ceil(CLUSTER) {
            self.written[block as usize] |= 1 << cluster;
        }
        self.first_cluster(block) * CLUSTER + within
    }

    /// The file offset of a byte of the disk, if its block exists.
    pub(super) fn find(&self, offset: u64) -> Option<u64> {
        let number = offset / BLOCK;
        let block = self.tables.get(&(number / TABLE_BLOCKS))?[(number % TABLE_BLOCKS) as usize]?;
        Some(self.first_cluster(block) * CLUSTER + offset % BLOCK)
    }

    /// Whether a cluster of the file belongs to the block map, or to a block and was never written.
    fn is_free(&self, cluster: u64) -> bool {
        let Some(number) = cluster.checked_sub(self.data_start) else {
            return cluster > 0;
        };
        let bits = self.written.get((number / BLOCK_CLUSTERS) as usize);
        bits.is_some_and(|bits| bits & (1 << (number % BLOCK_CLUSTERS)) == 0)
    }

    fn l2_table(&self, blocks: &[Option<u32>]) -> Vec<u8> {
        let entry = |number: u64| {
            let cluster = self.first_cluster(blocks[(number / BLOCK_CLUSTERS) as usize]?) + number % BLOCK_CLUSTERS;
            (!self.is_free(cluster)).then_some((cluster * CLUSTER) | COPIED)
        };
        table((0..ENTRIES).map(|number| entry(number).unwrap_or(0)))
    }

    /// Passes all tables and the header to `write`, each with its offset in the file. The disk has `size` bytes.
    pub(super) fn write_metadata(&self, size: u64, write: impl Fn(&[u8], u64) -> io::Result<()>) -> io::Result<()> {
        let mut l1 = vec![0; size.div_ceil(ENTRIES * CLUSTER) as usize];
        let l2_start = self.first_cluster(self.written.len() as u32);
        for ((number, blocks), cluster) in self.tables.iter().zip(l2_start..) {
            write(&self.l2_table(blocks), cluster * CLUSTER)?;
            l1[*number as usize] = (cluster * CLUSTER) | COPIED;
        }
        let (l1, l1_cluster) = (table(l1), l2_start + self.tables.len() as u64);
        write(&l1, l1_cluster * CLUSTER)?;

        let start = l1_cluster + l1.len() as u64 / CLUSTER;
        let count = refcount_blocks(start);
        let refcount_table_clusters = start + count..start + count + count.div_ceil(ENTRIES);
        let refcount = |cluster| u16::from(cluster < refcount_table_clusters.end && !self.is_free(cluster));
        for number in 0..count {
            let refcounts = (number * COUNTS..(number + 1) * COUNTS).map(refcount);
            write(
                &Vec::from_iter(refcounts.flat_map(u16::to_be_bytes)),
                (start + number) * CLUSTER,
            )?;
        }
        let offsets = (start..start + count).map(|cluster| cluster * CLUSTER);
        write(&table(offsets), refcount_table_clusters.start * CLUSTER)?;

        let header = Header {
            size,
            l1_cluster,
            refcount_table_clusters,
            ..Header::default()
        };
        write(&header.encode(), 0)
    }
}

/// The refcount blocks for so many other clusters. They also count themselves and their table.
fn refcount_blocks(clusters: u64) -> u64 {
    let mut count = clusters.div_ceil(COUNTS);
    while clusters + count + count.div_ceil(ENTRIES) > count * COUNTS {
        count += 1;
    }
    count
}

/// Encodes entries, and pads them to whole clusters.
fn table(entries: impl IntoIterator<Item = u64>) -> Vec<u8> {
    let mut bytes = Vec::from_iter(entries.into_iter().flat_map(u64::to_be_bytes));
    bytes.resize(bytes.len().next_multiple_of(CLUSTER as usize), 0);
    bytes
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use std::os::unix::fs::FileExt as _;
    use std::process::Command;

    use super::*;

    #[test]
    fn a_block_map_counts_up_to_its_first_invalid_entry() {
        let size = 3 * BLOCK + 512;
        let mut allocation = Allocation::new(size);
        for number in [3, 0, 1] {
            allocation.allocate(Extent::new(number * BLOCK, 512));
        }
        let (offset, map) = allocation.block_map_from(2);
        assert_eq!(Extent::new(offset, map.len() as u64), block_map(size));
        let (read, ranges) = Allocation::of_block_map(size, &map);
        assert_eq!(ranges, [Extent::new(0, 2 * BLOCK), Extent::new(3 * BLOCK, 512)]);
        assert_eq!(read.find(BLOCK + 7), allocation.find(BLOCK + 7));
        // No block, a block beyond the disk, and the first block again.
        for wrong in [0_u32, 5, 4] {
            let mut map = map.clone();
            map[4..8].copy_from_slice(&wrong.to_be_bytes());
            assert_eq!(Allocation::of_block_map(size, &map).1, [Extent::new(3 * BLOCK, 512)]);
        }
    }

    /// The files are sparse. Their lengths pass the point at which a second refcount block is needed.
    #[test]
    fn qemu_finds_no_error_around_the_end_of_a_refcount_block() {
        for scattered in 0..10 {
            let mut allocation = Allocation::new(5 << 40);
            let dense = (COUNTS - allocation.data_start) / BLOCK_CLUSTERS - scattered;
            let offsets = (0..dense)
                .map(|block| block * BLOCK)
                .chain((1..=scattered).map(|number| number << 39));
            offsets.for_each(|offset| _ = allocation.allocate(Extent::new(offset + CLUSTER, 1)));
            let image = tempfile::NamedTempFile::new().unwrap();
            allocation
                .write_metadata(5 << 40, |bytes, offset| image.as_file().write_all_at(bytes, offset))
                .unwrap();
            let checked = Command::new("qemu-img")
                .args(["check", "--output=json", "-f", "qcow2"])
                .arg(image.path())
                .output()
                .unwrap();
            assert!(checked.status.success(), "{scattered}: {checked:?}");
            let report: serde_json::Value = serde_json::from_slice(&checked.stdout).unwrap();
            assert_eq!(report["allocated-clusters"], dense + scattered);
        }
    }
}
